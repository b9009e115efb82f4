//! The limits that all teams share: one team exhausts each, and another team and the administrator still work.
//!
//! Every row of `docs/reference/limits.md` that is shared by "all teams" needs a [`Row`] in a file below `shares/`.

mod agents;
mod constraints;
mod control_ports;
mod jobs;
mod masters;
mod ports;
mod services;
mod streaming;

use std::any::Any;
use std::fs;
use std::path::Path;

use anyhow::{Context as _, ensure};
use futures_util::future::LocalBoxFuture;
use proffer_tests::{Caller, Cluster, Teams, until};

/// The rows of each file.
const TABLES: &[&[Row]] = &[
    agents::ROWS,
    streaming::ROWS,
    jobs::ROWS,
    constraints::ROWS,
    control_ports::ROWS,
    services::ROWS,
    ports::ROWS,
    masters::ROWS,
    // One line for each file.
];

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// The test of one shared limit.
struct Row {
    /// The start of its first cell in `docs/reference/limits.md`.
    limit: &'static str,
    check: Check,
}

type Outcome<'a, T> = LocalBoxFuture<'a, anyhow::Result<T>>;

enum Check {
    /// Runs on the common cluster.
    Cluster {
        /// Uses the limit as the team `b` until it is refused. The result is kept while the others try.
        exhaust: for<'a> fn(&'a World) -> Outcome<'a, Box<dyn Any>>,
        /// Uses the limit once. It is called for the team `a` and for the administrator.
        works: for<'a> fn(&'a World, &'a Caller) -> Outcome<'a, ()>,
        /// The name of the limit in `proffer status`. A history or a cache refuses nothing, and has none.
        finding: Option<&'static str>,
    },
    /// Another test covers the limit, because it is too large to exhaust here.
    Test {
        /// The path in the repository.
        file: &'static str,
        name: &'static str,
    },
}

/// The common cluster: one master with 32 MiB of state, one agent, and the schedulers of services and of batch jobs.
#[allow(dead_code)]
struct World {
    teams: Teams,
    /// The control port of the services scheduler.
    services: String,
    /// The control port of the scheduler of batch jobs.
    jobs: String,
}

fn rows() -> impl Iterator<Item = &'static Row> {
    TABLES.iter().copied().flatten()
}

#[test]
fn the_table_names_every_shared_limit() -> anyhow::Result<()> {
    let read = |file: &str| fs::read_to_string(Path::new(REPOSITORY).join(file)).with_context(|| file.to_owned());
    let page = read("docs/reference/limits.md")?;
    let table = page.lines().skip_while(|line| !line.ends_with("| shared by |")).skip(2);
    let mut shared = Vec::new();
    for line in table.take_while(|line| line.starts_with('|')) {
        let cells: Vec<&str> = line.trim_matches('|').split('|').map(str::trim).collect();
        match cells[..] {
            [heading, ..] if heading.starts_with("**") => {}
            [limit, _, .., _, sharers] if sharers.contains("all teams") => shared.push(limit),
            [_, _, .., _, sharers] if !sharers.is_empty() => {}
            _ => anyhow::bail!("this row does not say who shares the limit: {line}"),
        }
    }
    let is_tested = |limit: &&&str| rows().any(|row| limit.starts_with(row.limit));
    let untested: Vec<_> = shared.iter().filter(|limit| !is_tested(limit)).collect();
    ensure!(untested.is_empty(), "shared limits without a test: {untested:#?}");
    for row in rows() {
        let matches = shared.iter().filter(|limit| limit.starts_with(row.limit)).count();
        ensure!(matches == 1, "{:?} names {matches} shared limits", row.limit);
        if let Check::Test { file, name } = row.check {
            ensure!(read(file)?.contains(&format!("fn {name}(")), "{file} lacks {name}");
        }
    }
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run teams"]
async fn a_team_at_its_share_leaves_room_for_the_others() -> anyhow::Result<()> {
    let builder = Cluster::builder("teams_shares").master_arg("--state-bytes-max=32MiB");
    let mut teams = Teams::start(builder).await?;
    let (services, jobs) = (teams.start_services().await?, teams.start_jobs().await?);
    let world = World { teams, services, jobs };
    for row in rows() {
        check(&world, row).await.context(row.limit)?;
    }
    world.teams.stop().await
}

async fn check(world: &World, row: &Row) -> anyhow::Result<()> {
    let Check::Cluster {
        exhaust,
        works,
        finding,
    } = row.check
    else {
        return Ok(());
    };
    let Teams { admin, a, b, .. } = &world.teams;
    let _held = exhaust(world).await.context("failed to exhaust the limit")?;
    for caller in [a, admin] {
        let outcome = works(world, caller).await;
        outcome.with_context(|| format!("{} is locked out", caller.name))?;
    }
    let Some(limit) = finding else { return Ok(()) };
    let sentence = format!("The team b has reached its share of {limit}");
    for caller in [admin, b] {
        let is_named = async || Ok(caller.run(&["status"]).await?.stdout.contains(&sentence));
        until(&format!("{sentence:?} for {}", caller.name), is_named).await?;
    }
    let status = a.run(&["status"]).await?.text();
    ensure!(!status.contains("team b"), "another team sees the finding: {status}");
    Ok(())
}
