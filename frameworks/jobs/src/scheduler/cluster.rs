//! Queries to masters and agents, to explain why tasks have failed or are waiting. The queries block the event loop, so
//! each has a short timeout. A failed query only makes the explanation less detailed.

use std::collections::HashMap;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{FrameworkId, Resource, TaskState, TaskStatus};
use proffer_sdk::Masters;
use proffer_sdk::operator::{AgentClient, AgentTokens, OperatorClient, agent_address};
use proffer_sdk::unschedulable::{Obstacle, Summary};
use proffer_task_spec::agent_metadata::AgentMetadata;
use tokio::time::{Instant, timeout};

use crate::spec::TaskSpec;

const TIMEOUT: Duration = Duration::from_secs(2);

/// The TTL of the cached list of agents.
const AGENTS_TTL: Duration = Duration::from_secs(1);

const OUTPUT_BYTES_MAX: u64 = 1024;
const OUTPUT_LINES_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct ClusterView {
    masters: Masters,
    operator: OperatorClient,
    agents: Option<(Instant, Option<Vec<Agent>>)>,
    /// The last statuses of failed and killed tasks, from the latest list of tasks.
    statuses: HashMap<String, TaskStatus>,
}

impl ClusterView {
    pub(super) fn new(masters: Masters) -> Self {
        Self {
            operator: OperatorClient::new(masters.clone()).timeout(TIMEOUT),
            masters,
            agents: None,
            statuses: HashMap::new(),
        }
    }

    async fn agents(&mut self) -> Option<&[Agent]> {
        if self.agents.as_ref().is_none_or(|(at, _)| at.elapsed() >= AGENTS_TTL) {
            let agents = self.operator.get_agents().await.ok().map(|response| response.agents);
            self.agents = Some((Instant::now(), agents));
        }
        self.agents.as_ref()?.1.as_deref()
    }

    pub(super) fn masters(&self) -> &Masters {
        &self.masters
    }

    /// The `host:port` of a registered agent.
    pub(super) async fn address(&mut self, agent_id: &str) -> Option<String> {
        let find = |agents: &[Agent]| {
            let is_wanted = |agent: &&Agent| agent.agent_info.id.as_ref().is_some_and(|id| id.value == agent_id);
            agents.iter().find(is_wanted).map(agent_address)
        };
        if let Some(address) = find(self.agents().await?) {
            return Some(address);
        }
        // It may have registered since the list was cached.
        self.agents = None;
        find(self.agents().await?)
    }

    /// Replaces a failure that reconciliation reported with the agent's original status update. Only the original has
    /// the exit status and the reason, which decide whether the task is retried.
    pub(super) async fn original_status(
        &mut self,
        framework_id: Option<&FrameworkId>,
        status: TaskStatus,
    ) -> TaskStatus {
        let is_failure = |status: &TaskStatus| matches!(status.state(), TaskState::TaskFailed | TaskState::TaskKilled);
        if status.reason() != Reason::Reconciliation || !is_failure(&status) {
            return status;
        }
        if !self.statuses.contains_key(&status.task_id.value)
            && let Ok(listed) = self.operator.get_tasks().await
        {
            let tasks = listed.tasks.into_iter().chain(listed.completed_tasks);
            let own = tasks.filter(|task| Some(&task.framework_id) == framework_id);
            let last = own.filter_map(|mut task| Some((task.task_id.value, task.statuses.pop().filter(is_failure)?)));
            self.statuses = last.collect();
        }
        match self.statuses.remove(&status.task_id.value) {
            Some(original) => TaskStatus {
                task_id: status.task_id,
                agent_id: status.agent_id,
                ..original
            },
            None => status,
        }
    }

    /// The last lines of a task's standard error or, if that is empty, of its standard output.
    pub(super) async fn last_output(
        &mut self,
        framework_id: Option<&FrameworkId>,
        status: &TaskStatus,
    ) -> Option<String> {
        let (framework_id, agent_id, task_id) = (framework_id?, status.agent_id.as_ref()?, &status.task_id.value);
        let address = self.address(&agent_id.value).await?;
        let tokens = AgentTokens::new(&self.masters, agent_id.clone()).within(framework_id, &task_id.as_str().into());
        let read = async {
            let mut agent = AgentClient::connect_with(&address, tokens).await.ok()?;
            for name in ["stderr", "stdout"] {
                let path = format!("/frameworks/{framework_id}/executors/{task_id}/runs/latest/{name}");
                let size = agent.read_file(&path, 0, Some(0)).await.ok()?.size;
                if size > 0 {
                    let tail = agent.read_file(&path, size.saturating_sub(OUTPUT_BYTES_MAX), Some(OUTPUT_BYTES_MAX));
                    return Some(last_lines(&tail.await.ok()?.data));
                }
            }
            Some(String::new())
        };
        timeout(TIMEOUT, read).await.ok()?
    }

    /// Explains why fewer than `count` tasks fit on the agents' free resources. Returns `None` if they fit.
    pub(super) async fn shortage(&mut self, task: &TaskSpec, count: u32) -> Option<String> {
        let agents = self.agents().await?;
        let (scalars, violated) = (task.scalars(), task.violated_constraint());
        let (mut summary, mut room) = (Summary::default(), 0.0);
        for agent in agents {
            let parse = |resources: &[Resource]| Resources::from_wire(resources).unwrap_or_default();
            let (total, allocated) = (parse(&agent.total_resources), parse(&agent.allocated_resources));
            let free = |name: &str| (total.scalar(name).as_f64() - allocated.scalar(name).as_f64()).max(0.0);
            let fitting = |name: &str, amount: f64| (free(name) / amount + 1e-9).floor();
            if !agent.active || agent.deactivated() {
                summary.add(Obstacle::Unavailable("not active"));
            } else if let Some(constraint) = violated(&AgentMetadata::from_agent_info(&agent.agent_info)) {
                let (singular, plural) = (
                    format!("does not meet {constraint}"),
                    format!("do not meet {constraint}"),
                );
                summary.add(Obstacle::Rule { singular, plural });
            } else if let Some((name, amount)) = scalars.iter().find(|(name, amount)| fitting(name, **amount) < 1.0) {
                summary.add_shortage(name, *amount, free(name));
            } else {
                room += scalars
                    .iter()
                    .map(|(name, amount)| fitting(name, *amount))
                    .fold(f64::MAX, f64::min);
            }
        }
        match room {
            0.0 => Some(summary.to_string()),
            _ => (room < count.into()).then(|| format!("the agents have room for {room} of the {count} members")),
        }
    }
}

fn last_lines(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..].join("\n")
}
