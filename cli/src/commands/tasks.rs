//! `proffer tasks`: lists tasks.

use std::collections::BTreeMap;

use proffer_proto::v1::master::response::GetAgents;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{AgentId, Task, TaskStatus};
use serde::Serialize;

use super::resources::{self, ResourcesField};
use super::{ClusterArgs, OrFail, OutputArgs, agents, all_tasks, is_active, print_list, state_name};
use crate::exit::Failure;
use crate::output::{OptionalText, columns, optional};

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct TasksArgs {
    /// Include tasks that have ended.
    #[arg(long, short)]
    all: bool,
    /// Show only tasks of this agent: its id, a unique prefix of the id, or its host name.
    #[arg(long, value_name = "AGENT")]
    agent: Option<String>,
}

#[derive(Debug, Serialize)]
struct TaskRow {
    id: String,
    name: String,
    framework_id: String,
    agent_id: String,
    hostname: OptionalText,
    state: &'static str,
    resources: ResourcesField,
    message: OptionalText,
}

columns!(row: TaskRow {
    "ID" => row.id,
    "FRAMEWORK" => row.framework_id,
    "AGENT" => row.agent_id,
    "HOST" => row.hostname,
    "STATE" => row.state,
    "RESOURCES" => row.resources,
    "MESSAGE" => row.message,
});

pub(crate) async fn run(cluster: &ClusterArgs, output: &OutputArgs, args: &TasksArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let agents = operator.get_agents().await.or_fail(cluster)?;
    let agent = match &args.agent {
        Some(text) => Some(agents::find_any(&agents, text)?),
        None => None,
    };
    let hosts = hosts(&agents);
    let tasks = operator.get_tasks().await.or_fail(cluster)?;
    let rows: Vec<TaskRow> = all_tasks(tasks)
        .iter()
        .filter(|task| args.all || is_active(task))
        .filter(|task| agent.as_ref().is_none_or(|agent| task.agent_id == *agent))
        .map(|task| row(task, &hosts))
        .collect();
    print_list(output, &rows, &operator)
}

/// Returns the host name of each agent.
fn hosts(agents: &GetAgents) -> BTreeMap<AgentId, String> {
    let hosts = agents::all(agents).filter_map(|info| Some((info.id.clone()?, info.hostname.clone())));
    hosts.collect()
}

/// Returns the status message, with a check's output if the caller may see it.
fn message(status: &TaskStatus) -> String {
    let is_check_update = matches!(
        status.reason(),
        Reason::TaskCheckStatusUpdated | Reason::TaskHealthCheckStatusUpdated
    );
    match status.data() {
        output @ [_, ..] if is_check_update => format!("{}: {}", status.message(), String::from_utf8_lossy(output)),
        _ => status.message().to_owned(),
    }
}

fn row(task: &Task, hosts: &BTreeMap<AgentId, String>) -> TaskRow {
    TaskRow {
        id: task.task_id.value.clone(),
        name: task.name.clone(),
        framework_id: task.framework_id.value.clone(),
        agent_id: task.agent_id.value.clone(),
        hostname: hosts.get(&task.agent_id).cloned().into(),
        state: state_name(task.state()),
        resources: resources::field(&task.resources),
        message: optional(task.statuses.last().map(message).unwrap_or_default()),
    }
}
