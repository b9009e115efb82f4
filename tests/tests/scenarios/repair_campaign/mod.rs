//! A seeded campaign of faults and repairs in random order, on real processes.
//!
//! Each [action](actions) causes a fault, or does what an operator does, and then follows the manual or the printed
//! remedy. Meanwhile [clients](workload) keep writing. The campaign fails if an acknowledged write is lost, if
//! [`proffer status`](health) does not explain a lasting outage, or if the cluster is not healthy after an action.
//!
//! `docs/contributing/testing.md` lists the environment variables.

mod actions;
mod campaign;
mod cluster;
mod coverage;
mod health;
mod machine;
mod workload;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use proffer_tests::hosts::can_have_hosts;
use proffer_tests::require_isolation;

use actions::{ACTIONS, Action};
use campaign::{Campaign, Random};
use cluster::{CLIENT, Cluster};
use workload::{Probe, Workload};

/// The timeout of every wait. It covers the longest restart backoff of the schedulers.
const DEADLINE: Duration = Duration::from_secs(120);
/// The programs that the campaign needs besides those of simulated hosts, and their packages on Debian.
const PROGRAMS: [(&str, &str); 5] = [
    ("/usr/bin/etcd", "etcd-server"),
    ("/usr/bin/etcdctl", "etcd-client"),
    ("/usr/bin/redis-server", "redis-server"),
    ("/usr/sbin/xfs_io", "xfsprogs"),
    ("/usr/bin/gcc", "gcc"),
];
/// The actions that need free resources on a certain host. All others happen in a full cluster.
const MOVES: [&str; 3] = ["move", "interrupted-move", "move-member"];
/// The last commands in the transcript of a failed campaign.
const DIAGNOSTICS: &str =
    "set +e; proffer status; proffer masters ls; proffer agents; proffer volumes ls; proffer tasks
    proffer service show db; proffer service show etcd; proffer stream show numbers; proffer events | tail -n 40
    proffer service logs db | tail -n 20; proffer service logs etcd 2>&1 | tail -n 40";

#[test]
#[ignore = "run by .ci/run slow"]
fn a_few_repairs_lose_no_data() -> anyhow::Result<()> {
    let actions = "restore,power-cut,hung-disk,old-master,damaged-journal,lost-certificate,cloned-agent,\
                   missing-volume,move,export-import,lost-schedulers";
    run("repairs", 11, Some(actions))
}

#[test]
#[ignore = "run by .ci/run long"]
fn five_hundred_repairs_lose_no_data() -> anyhow::Result<()> {
    run("many-repairs", 500, None)
}

fn run(name: &str, default_count: usize, default_actions: Option<&str>) -> anyhow::Result<()> {
    require_isolation!();
    if !can_have_hosts() {
        return Ok(());
    }
    if let Some((program, package)) = PROGRAMS.iter().find(|(program, _)| !Path::new(program).exists()) {
        proffer_skip::skip!("{program} is not here (on Debian: apt-get install {package})");
        return Ok(());
    }
    let variable = |name: &str| std::env::var(name).ok();
    let seed = variable("PROFFER_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let count = variable("PROFFER_CAMPAIGN_COUNT").map_or(Ok(default_count), |count| count.parse())?;
    let actions = variable("PROFFER_CAMPAIGN_ACTIONS");
    let plan = plan(seed, count, actions.as_deref().or(default_actions))?;
    let program = match variable("PROFFER_CAMPAIGN_PROGRAM") {
        Some(program) => std::fs::canonicalize(program)?,
        None => proffer_tests::cluster::built("proffer-under-test")?,
    };
    let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-{name}", std::process::id()));
    // The thread moves to the network of the clients.
    let result = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let cluster = Cluster::start(&directory, &program)?;
            Campaign::run(&cluster, seed, |campaign| perform(campaign, seed, &plan))
                .inspect_err(|_| drop(cluster.attempt(CLIENT, DIAGNOSTICS)))
        });
        thread.join().expect("the campaign does not panic")
    });
    result.with_context(|| format!("PROFFER_SEED={seed} failed; the logs are in {}", directory.display()))?;
    Ok(std::fs::remove_dir_all(&directory)?)
}

/// Draws actions without replacement, so that every kind occurs equally often.
fn plan(seed: u64, count: usize, names: Option<&str>) -> anyhow::Result<Vec<&'static Action>> {
    let find = |name: &str| {
        let action = ACTIONS.iter().find(|action| action.name == name);
        action.with_context(|| {
            format!(
                "no action is called `{name}`; accepted: {:?}",
                ACTIONS.map(|action| action.name)
            )
        })
    };
    let kinds: Vec<&Action> = match names {
        Some(names) => names.split(',').map(find).collect::<Result<_, _>>()?,
        None => ACTIONS.iter().collect(),
    };
    let (mut random, mut left) = (Random(!seed), Vec::new());
    let draw = |_| {
        if left.is_empty() {
            left.clone_from(&kinds);
        }
        left.swap_remove(random.below(left.len()))
    };
    Ok((0..count).map(draw).collect())
}

fn perform(campaign: &mut Campaign<'_>, seed: u64, plan: &[&Action]) -> anyhow::Result<()> {
    let start = Instant::now();
    for (number, action) in (1..).zip(plan) {
        let (name, started) = (action.name, Instant::now());
        campaign.cluster.note(&format!("==== action {number}: {name}"));
        let outcome = if MOVES.contains(&name) {
            Workload::with_room(campaign.cluster, || (action.run)(campaign))
        } else {
            (action.run)(campaign)
        };
        let detail = outcome.with_context(|| format!("in action {number}, {name}"))?;
        let settled = campaign.settle();
        settled.with_context(|| format!("after action {number}, {name} ({detail})"))?;
        println!("{number:4} {:5.1} s  {name}: {detail}", started.elapsed().as_secs_f64());
    }
    let count = |probe| campaign.workload.ledger(probe).acknowledged.len();
    println!(
        "seed {seed}: {} actions of {} kinds and {} printed remedies in {} s; acknowledged: {} database writes, \
         {} etcd writes, {} registry writes, {} batch jobs, {} streamed rows",
        plan.len(),
        plan.iter().map(|action| action.name).collect::<BTreeSet<_>>().len(),
        campaign.remedies,
        start.elapsed().as_secs(),
        count(Probe::Database),
        count(Probe::Etcd),
        count(Probe::Registry),
        count(Probe::Launch),
        count(Probe::Stream),
    );
    Ok(())
}

/// Repeats an attempt until it succeeds, for at most [`DEADLINE`]. A costly attempt is repeated less often.
fn retry<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let start = Instant::now();
    loop {
        let attempted = Instant::now();
        match attempt() {
            Err(_) if start.elapsed() < DEADLINE => {}
            result => return result.with_context(|| format!("timed out after {DEADLINE:?} waiting for {what}")),
        }
        std::thread::sleep((4 * attempted.elapsed()).clamp(Duration::from_millis(100), Duration::from_millis(500)));
    }
}
