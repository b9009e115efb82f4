//! Queries to masters and agents, to explain why tasks have failed or are waiting. The queries block the event loop, so
//! each has a short timeout. A failed query only makes the explanation less detailed.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{FrameworkId, TaskStatus};
use proffer_sdk::Masters;
use proffer_sdk::operator::{AgentClient, AgentTokens, OperatorClient, agent_address};
use proffer_sdk::wait_reason::ClusterSnapshot;
use tokio::time::{Instant, timeout};

const TIMEOUT: Duration = Duration::from_secs(2);

/// The TTL of the cached list of agents.
const AGENTS_TTL: Duration = Duration::from_secs(5);

/// The TTL of the snapshot that explains waits.
const SNAPSHOT_TTL: Duration = Duration::from_secs(1);

const OUTPUT_BYTES_MAX: u64 = 1024;
const OUTPUT_LINES_MAX: usize = 10;

#[derive(Debug)]
pub(super) struct ClusterView {
    masters: Masters,
    operator: OperatorClient,
    /// The last list that the masters returned.
    agents: Vec<Agent>,
    agents_requested_at: Option<Instant>,
    snapshot: Option<(Instant, Option<ClusterSnapshot>)>,
}

impl ClusterView {
    pub(super) fn new(masters: Masters) -> Self {
        Self {
            operator: OperatorClient::new(masters.clone()).timeout(TIMEOUT),
            masters,
            agents: Vec::new(),
            agents_requested_at: None,
            snapshot: None,
        }
    }

    /// Lists the agents again if the cached list has expired.
    pub(super) async fn refresh_agents(&mut self) {
        if self.agents_requested_at.is_none_or(|at| at.elapsed() >= AGENTS_TTL) {
            if let Ok(response) = self.operator.get_agents().await {
                self.agents = response.agents;
            }
            self.agents_requested_at = Some(Instant::now());
        }
    }

    /// Lists the agents again, however new the cached list is.
    pub(super) async fn reload_agents(&mut self) {
        self.agents_requested_at = None;
        self.refresh_agents().await;
    }

    pub(super) fn cached_agents(&self) -> &[Agent] {
        &self.agents
    }

    pub(super) async fn snapshot(&mut self, framework_id: Option<&FrameworkId>) -> Option<&ClusterSnapshot> {
        if self
            .snapshot
            .as_ref()
            .is_none_or(|(at, _)| at.elapsed() >= SNAPSHOT_TTL)
        {
            let snapshot = timeout(TIMEOUT, ClusterSnapshot::fetch(&mut self.operator, framework_id)).await;
            self.snapshot = Some((Instant::now(), snapshot.ok().and_then(Result::ok)));
        }
        self.snapshot.as_ref()?.1.as_ref()
    }

    /// The `disk` limits of the quotas in bytes, by role.
    pub(super) async fn disk_limits(&mut self) -> Option<BTreeMap<String, u64>> {
        let configs = self.operator.get_quota().await.ok()?.configs.into_iter();
        let limits = configs.filter_map(|config| Some((config.role, config.limits.get("disk")?.value)));
        Some(
            limits
                .map(|(role, mebibytes)| (role, (mebibytes * 1_048_576.0) as u64))
                .collect(),
        )
    }

    fn cached_agent(&self, agent_id: &str) -> Option<&Agent> {
        let is_wanted = |agent: &&Agent| agent.agent_info.id.as_ref().is_some_and(|id| id.value == agent_id);
        self.agents.iter().find(is_wanted)
    }

    pub(super) async fn hostname(&mut self, agent_id: &str) -> Option<String> {
        self.refresh_agents().await;
        Some(self.cached_agent(agent_id)?.agent_info.hostname.clone())
    }

    pub(super) fn operator(&mut self) -> &mut OperatorClient {
        &mut self.operator
    }

    pub(super) fn masters(&self) -> &Masters {
        &self.masters
    }

    /// The `host:port` of a registered agent.
    pub(super) async fn address(&mut self, agent_id: &str) -> Option<String> {
        // It may have registered since the list was cached.
        if self.cached_agent(agent_id).is_none() {
            self.agents_requested_at = None;
        }
        self.refresh_agents().await;
        self.cached_agent(agent_id).map(agent_address)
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
}

fn last_lines(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(bytes);
    let lines: Vec<&str> = text.trim_end().lines().collect();
    lines[lines.len().saturating_sub(OUTPUT_LINES_MAX)..].join("\n")
}
