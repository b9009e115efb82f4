//! The runner of the table, and its interface to a kind of workload.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_tests::{cluster, until};
use rustix::process::Signal;
use serde_json::Value;

use super::site::Site;
use super::{Case, Kind, Outcome, cases};

/// A workload with the name and the role `shop`.
pub(super) trait Workload: Sized {
    /// The command of its scheduler.
    const SCHEDULER: &str;
    /// The path of its status, which has the verdicts.
    const STATUS: &str;

    /// Starts the working version and its traffic. Its tasks use multiples of 0.5 CPUs.
    async fn deploy(site: &mut Site, kind: Kind) -> anyhow::Result<Self>;

    /// Returns the command line that applies an edit of the working version, and waits for the verdict.
    fn command(&self, site: &mut Site, edit: &str, outcome: Outcome) -> anyhow::Result<String>;

    /// Checks that the working version serves, and has all acknowledged writes. Only a pause may need a command first.
    async fn verify(&mut self, site: &mut Site, outcome: Outcome) -> anyhow::Result<()>;
}

/// A step in the life of a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Admission,
    Accepted,
    Proving,
    RollingBack,
    Verdict,
}

pub(super) const STEPS: &[Step] = &[
    Step::Admission,
    Step::Accepted,
    Step::Proving,
    Step::RollingBack,
    Step::Verdict,
];

/// Makes each mistake once, and kills the scheduler at the steps in `kills` in turn. A refused change has only the first
/// step. `PROFFER_MISTAKE` selects the mistakes whose names contain it.
pub(super) async fn run<W: Workload>(kind: Kind, kills: &[Step]) -> anyhow::Result<()> {
    let mut site = Site::start(&format!("mistakes_{kind:?}_{}", kills.len()), W::SCHEDULER).await?;
    let mut workload = W::deploy(&mut site, kind).await?;
    site.fill().await?;

    let selected = std::env::var("PROFFER_MISTAKE").unwrap_or_default();
    // Each kind begins with another step, so that a mistake meets several.
    let mut steps = kills.iter().copied().cycle().skip(kind as usize);
    let mut refusal_steps = steps.clone();
    let mut failures = Vec::new();
    for (name, case) in cases(kind).filter(|(name, _)| name.contains(&selected)) {
        let (_, _, outcome, _) = case;
        let turn = if *outcome == Outcome::Refused {
            &mut refusal_steps
        } else {
            &mut steps
        };
        let kill = turn
            .next()
            .filter(|step| *outcome != Outcome::Refused || *step == Step::Admission);
        if let Err(error) = make(&mut site, &mut workload, case, kill).await {
            failures.push(format!("{name}, with a kill at {kill:?}: {error:#}"));
            workload
                .verify(&mut site, *outcome)
                .await
                .context(failures.join("\n"))?;
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    drop(workload);
    site.stop().await
}

async fn make<W: Workload>(site: &mut Site, workload: &mut W, case: &Case, kill: Option<Step>) -> anyhow::Result<()> {
    let (_, edit, outcome, cause) = *case;
    let line = workload.command(
        site,
        &edit.replace("CLOSED_ADDRESS", &cluster::reserved_address()?),
        outcome,
    )?;
    let old_tasks = site.tasks().await?;
    let old_change = latest_change::<W>(site).await?;

    if kill == Some(Step::Admission) {
        site.scheduler.signal(Signal::STOP);
    }
    let command = site.spawn(&line)?;
    match kill {
        None | Some(Step::Verdict) => {}
        Some(Step::Admission) => {
            // This paces the fault, so that the command's request usually waits in the stopped scheduler.
            tokio::time::sleep(Duration::from_millis(500)).await;
            site.replace_scheduler().await?;
        }
        Some(step) => {
            until("the step", async || {
                let change = latest_change::<W>(site).await?;
                let is_proving = step == Step::Proving && site.tasks().await? != old_tasks;
                Ok(change["id"] != old_change["id"]
                    && (step == Step::Accepted || is_proving || change["state"] != "pending"))
            })
            .await?;
            site.replace_scheduler().await?;
        }
    }
    let mut output = command.wait_with_output().await?;
    // A command that starts slowly finds no scheduler, and has sent nothing.
    if kill == Some(Step::Admission)
        && String::from_utf8_lossy(&output.stderr).contains("no scheduler of the framework")
    {
        output = site.spawn(&line)?.wait_with_output().await?;
    }
    let error = String::from_utf8_lossy(&output.stderr);
    let code = if outcome == Outcome::Refused { 5 } else { 1 };
    ensure!(
        output.status.code() == Some(code) && error.contains(cause),
        "expected `{cause}`: {output:?}"
    );
    if kill == Some(Step::Verdict) {
        site.replace_scheduler().await?;
    }

    let change = latest_change::<W>(site).await?;
    let is_new = change["id"] != old_change["id"];
    let is_expected = match outcome {
        Outcome::Refused => !is_new,
        Outcome::RolledBack | Outcome::GivenUp => is_new && change["state"] == "rolled_back",
        Outcome::Paused => is_new && change["state"] == "failed",
    };
    ensure!(is_expected, "the latest change is {change}: {error}");
    workload.verify(site, outcome).await?;
    if matches!(outcome, Outcome::Refused | Outcome::GivenUp) {
        ensure!(site.tasks().await? == old_tasks, "the old tasks were replaced");
    }
    Ok(())
}

/// The latest requested change, or null.
async fn latest_change<W: Workload>(site: &Site) -> anyhow::Result<Value> {
    let status = site.get(W::STATUS).await?;
    let mut changes = status["changes"].as_array().into_iter().flatten();
    Ok(changes
        .rfind(|change| change["automatic"] == false)
        .cloned()
        .unwrap_or_default())
}
