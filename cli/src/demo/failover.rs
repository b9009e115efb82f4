//! The demo's master failover: kills the leader under load, and measures the outage and any losses.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use proffer_examples::load::Load;
use proffer_sdk::operator::OperatorClient;

use super::cluster::DemoCluster;
use super::update_tracker::UpdateTracker;
use super::{ErrorContext, STEP_TIMEOUT, announce, failed, with_timeout};
use crate::commands::{all_tasks, is_active};
use crate::exit::Failure;

/// Number of tasks that finish during the election.
pub(crate) const TRACKED_TASKS: usize = 8;

/// Measurements of a master failover.
pub(crate) struct FailoverReport {
    /// The time from killing the leader until another master answered a call.
    pub(crate) api_gap_ms: f64,
    /// Requests that the web service answered while no master was the leader.
    pub(crate) requests_answered: u64,
    /// Requests to the web service whose response was lost while no master was the leader.
    pub(crate) requests_failed: u64,
    /// Tasks that disappeared or failed during the failover.
    pub(crate) tasks_lost: u64,
    /// Tasks whose terminal status update never arrived.
    pub(crate) updates_lost: u64,
    /// The time from restarting the killed master until it served again.
    pub(crate) rejoin_ms: f64,
}

/// Kills the leader, waits for the next, and starts the killed one again.
pub(crate) async fn kill_leader(demo: &mut DemoCluster, load: &Load) -> Result<FailoverReport, Failure> {
    let masters = demo.masters();
    let mut operator = OperatorClient::new(masters.clone()).timeout(STEP_TIMEOUT);
    let mut tracker = UpdateTracker::start(masters, TRACKED_TASKS);
    with_timeout(
        "the tracked tasks to start",
        tracker.wait_for(|counts| counts.started == TRACKED_TASKS),
    )
    .await?;
    let running_before = running(&mut operator, "demo-witness").await?;
    let leader = demo.cluster.leader(STEP_TIMEOUT).await?;

    let before = load.progress();
    announce(format!("kill -9 of the leader, master {leader}"));
    demo.cluster.kill_master(leader);
    let killed = Instant::now();
    let answered = operator.get_master().await;
    let api_gap_ms = killed.elapsed().as_secs_f64() * 1e3;
    answered.context("find another leading master")?;
    let after = load.progress();
    let next = operator.leader().unwrap_or_default().to_owned();
    announce(format!(
        "the master at {next} leads after {api_gap_ms:.0} ms; {} requests were answered meanwhile",
        after.answered - before.answered
    ));

    let started = Instant::now();
    demo.cluster.restart_master(leader).await?;
    let rejoin_ms = started.elapsed().as_secs_f64() * 1e3;
    // A task without a terminal update at the timeout counts as lost.
    let ended = with_timeout(
        "the tracked tasks to finish",
        tracker.wait_for(|counts| counts.ended == TRACKED_TASKS),
    )
    .await;
    let counts = *tracker.counts.borrow();
    if ended.is_ok() {
        let torn_down = with_timeout("the tracking framework to stop", tracker.running)
            .await?
            .context("stop the tracking framework")?;
        torn_down.context("stop the tracking framework")?;
    }
    let missing = missing(&mut operator, &running_before).await?;
    let report = FailoverReport {
        api_gap_ms,
        requests_answered: after.answered - before.answered,
        requests_failed: after.ambiguous - before.ambiguous,
        tasks_lost: missing + counts.failed_count as u64,
        updates_lost: (TRACKED_TASKS - counts.ended) as u64,
        rejoin_ms,
    };
    announce(format!(
        "master {leader} is back after {rejoin_ms:.0} ms; {} tasks lost, {} updates lost",
        report.tasks_lost, report.updates_lost
    ));
    Ok(report)
}

/// Returns the ids of the active tasks, except those of the framework named `excluded_name`.
async fn running(operator: &mut OperatorClient, excluded_name: &str) -> Result<BTreeSet<String>, Failure> {
    let list_failure = |error| failed("list the tasks", error);
    let frameworks = operator.get_frameworks().await.map_err(list_failure)?;
    let excluded: BTreeSet<String> = frameworks
        .frameworks
        .into_iter()
        .filter(|framework| framework.framework_info.name == excluded_name)
        .filter_map(|framework| framework.framework_info.id.map(|id| id.value))
        .collect();
    let tasks = all_tasks(operator.get_tasks().await.map_err(list_failure)?);
    let counted = tasks
        .into_iter()
        .filter(|task| is_active(task) && !excluded.contains(&task.framework_id.value));
    Ok(counted.map(|task| task.task_id.value).collect())
}

/// Counts the tasks in `running_before` that are no longer running, after giving the agents time to reregister.
async fn missing(operator: &mut OperatorClient, running_before: &BTreeSet<String>) -> Result<u64, Failure> {
    let started = Instant::now();
    loop {
        let missing = running_before.difference(&running(operator, "").await?).count() as u64;
        if missing == 0 || started.elapsed() > STEP_TIMEOUT {
            return Ok(missing);
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
