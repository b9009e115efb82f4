//! `proffer kill`: kills a task and waits for it to terminate.

use std::time::{Duration, Instant};

use proffer_proto::v1::{DurationInfo, FrameworkId, KillPolicy, Task, TaskId, master};
use proffer_sdk::operator::OperatorClient;

use super::{ClusterArgs, OrFail, state_name, task_search};
use crate::exit::{Failure, FailureKind};

/// How long to look for a task while agents have not reregistered after an election.
const REREGISTRATION_TIMEOUT: Duration = Duration::from_secs(30);
const SEARCH_INTERVAL: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, clap::Args)]
pub(crate) struct KillArgs {
    /// Task: its id or a unique prefix of it.
    task: String,
    /// Framework of the task, if several frameworks have a task with this id.
    #[arg(long)]
    framework: Option<String>,
    /// Seconds between SIGTERM and SIGKILL; by default the task's own grace period.
    #[arg(long, value_name = "DURATION", value_parser = crate::times::parse_seconds_u32)]
    grace: Option<u32>,
    /// Return immediately instead of waiting until the task has ended.
    #[arg(long)]
    no_wait: bool,
}

impl KillArgs {
    fn call(&self, framework_id: FrameworkId, task_id: TaskId) -> master::Call {
        let kill_policy = self.grace.map(|seconds| KillPolicy {
            grace_period: Some(DurationInfo {
                nanoseconds: i64::from(seconds) * 1_000_000_000,
            }),
        });
        master::Call {
            r#type: Some(master::call::Type::KillTask.into()),
            kill_task: Some(master::call::KillTask {
                framework_id,
                task_id,
                kill_policy,
            }),
            ..master::Call::default()
        }
    }
}

pub(crate) async fn run(cluster: &ClusterArgs, args: &KillArgs) -> Result<(), Failure> {
    let task = match find(cluster, args).await {
        Ok(task) => task,
        Err(failure) => return kill_on_missing_agent(cluster, args, failure).await,
    };
    let mut operator = cluster.operator();
    let call = args.call(task.framework_id.clone(), task.task_id.clone());
    let mut notified_leader = operator.get_master().await.or_fail(cluster)?;
    operator.submit(call.clone()).await.or_fail(cluster)?;
    if args.no_wait {
        return Ok(());
    }
    loop {
        if let Some(state) = terminal_state(cluster, &mut operator, &task).await? {
            eprintln!("task {} of framework {}: {state}", task.task_id, task.framework_id);
            return Ok(());
        }
        // A kill that has not reached the agent is lost with its leader.
        let leader = operator.get_master().await.or_fail(cluster)?;
        if leader.elected_time != notified_leader.elected_time {
            match operator.submit(call.clone()).await {
                Ok(_) => notified_leader = leader,
                // The task has terminated, or this caller may kill it only when the leader knows its role.
                Err(_) => tokio::time::sleep(SEARCH_INTERVAL).await,
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Finds the task. A new leader knows it only after its agent has reregistered.
async fn find(cluster: &ClusterArgs, args: &KillArgs) -> Result<Task, Failure> {
    let mut query = task_search::in_framework(args.framework.as_deref());
    query.id_prefix = Some(args.task.clone());
    query.states = task_search::ACTIVE_STATES.into();
    let can_leave_to_leader = args.no_wait && args.framework.is_some();
    let deadline = Instant::now() + REREGISTRATION_TIMEOUT;
    let mut is_announced = false;
    while !can_leave_to_leader && Instant::now() < deadline {
        let page = task_search::search(cluster, &query, 1).await?;
        if !page.tasks.is_empty() || !task_search::has_outage(&page) {
            break;
        }
        if !std::mem::replace(&mut is_announced, true) {
            eprintln!("proffer: waiting for agents to reregister with the new leading master");
        }
        tokio::time::sleep(SEARCH_INTERVAL).await;
    }
    let record = task_search::find_active(cluster, args.framework.as_deref(), &args.task).await?;
    Ok(record.task)
}

/// Leaves the kill of a task that was not found to the leader, if a missing agent may have the task.
async fn kill_on_missing_agent(cluster: &ClusterArgs, args: &KillArgs, failure: Failure) -> Result<(), Failure> {
    let Some(framework) = args
        .framework
        .as_deref()
        .filter(|_| failure.kind == FailureKind::Unreachable)
    else {
        return Err(failure);
    };
    let call = args.call(framework.into(), args.task.as_str().into());
    if cluster.operator().submit(call).await.is_err() {
        return Err(failure);
    }
    let message = format!(
        "{}. The leading master will kill a task with exactly this id when its agent returns",
        failure.message
    );
    if !args.no_wait {
        return Err(Failure::unreachable(message));
    }
    eprintln!("proffer: {message}");
    Ok(())
}

/// Returns the name of the task's terminal state, or `None` while it may still run.
async fn terminal_state(
    cluster: &ClusterArgs,
    operator: &mut OperatorClient,
    task: &Task,
) -> Result<Option<&'static str>, Failure> {
    let mut query = task_search::in_framework(Some(task.framework_id.as_str()));
    query.id = Some(task.task_id.value.clone());
    query.agent_id = Some(task.agent_id.clone());
    let page = operator.search_all_tasks(&query, 1).await.or_fail(cluster)?;
    Ok(match page.tasks.first() {
        Some(record) => record.ended_at.map(|_| state_name(record.task.state())),
        None if task_search::has_outage(&page) => None,
        None => Some("ended"),
    })
}
