//! The results of runs on the agents: the renewal of their leases, and the roles that have no room for more.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::internal::results::{ResultsRequest, ResultsResponse};
use proffer_proto::results;
use proffer_proto::roles::is_within;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::{Context, Masters};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::{Jobs, Request, now};
use crate::outputs::ledger::{self, Ledger};
use crate::outputs::{self, KnownAgent, Removal};
use crate::queue::RunKey;
use crate::run::Run;

const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// The pause before the next round if a round has learned of a wrong lease, or has failed.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(5);
const QUOTAS_TTL: Duration = Duration::from_secs(2);

/// The ids of the known agents, and the responses of those that were called. `None` if the masters did not respond.
type Round = Option<(BTreeSet<String>, Vec<(String, ResultsResponse)>)>;

#[derive(Debug, Default)]
pub(super) struct Results {
    ledger: Ledger,
    /// At most one round of calls to the agents.
    round: JoinSet<Round>,
    next_round_at: Option<Instant>,
    /// The agents that the next round must call.
    stale_agents: BTreeSet<String>,
    /// The `disk` limits of the quotas in bytes, by role.
    limits: BTreeMap<String, u64>,
    limits_requested_at: Option<Instant>,
}

pub(super) fn group_of(run: &Run) -> String {
    ledger::group(&run.id(), run.record.submitted_ms)
}

/// Returns true if an agent has refused a task, because its team has filled its share of the disk.
pub(super) fn is_refusal(status: &TaskStatus) -> bool {
    status.state() == TaskState::TaskDropped && status.reason() == Reason::ContainerLimitationDisk
}

async fn round(
    masters: Masters,
    framework_id: String,
    mut requests: BTreeMap<String, Option<ResultsRequest>>,
) -> Round {
    let mut known = BTreeSet::new();
    let request = |agent: &KnownAgent| {
        known.insert(agent.id.clone());
        requests
            .remove(&agent.id)
            .unwrap_or_else(|| Some(ResultsRequest::default()))
    };
    let mut responses = Vec::new();
    for (agent, response) in outputs::call_agents(&masters, &framework_id, request).await.ok()? {
        match response {
            Ok(response) => responses.push((agent.id, response)),
            Err(error) if agent.may_be_up => {
                tracing::warn!(
                    agent_id = agent.id,
                    error,
                    "failed to renew the results on an agent; trying again"
                );
            }
            Err(_) => {}
        }
    }
    Some((known, responses))
}

impl Jobs {
    /// Accounts for the update of an active attempt, and adds the remedy to one that reports a lack of room.
    pub(super) fn observe_results(&mut self, status: &mut TaskStatus) -> Option<()> {
        let bytes = results::bytes(status);
        let lacks_room =
            is_refusal(status) || status.reason() == Reason::ContainerLimitationDisk && status.exit_status == Some(0);
        if bytes.is_none() && !lacks_room {
            return None;
        }
        let run = self.queue.run(self.queue.find_attempt(&status.task_id.value)?.0);
        let (group, role) = (group_of(run), run.spec.role().to_owned());
        let (ledger, agent_id) = (&mut self.results.ledger, &status.agent_id.as_ref()?.value);
        if is_refusal(status) {
            ledger.mark_full(agent_id, &role);
        }
        match bytes {
            Some(bytes) => ledger.add(agent_id, group, &role, bytes),
            None => status.message = Some(format!("{}; {}", status.message(), ledger.remedy(&role))),
        }
        Some(())
    }

    /// Applies the last round of calls to the agents, and starts the next one when it is due.
    pub(super) fn renew_results(&mut self, context: &Context<Request>) {
        if let Some(joined) = self.results.round.try_join_next() {
            let round = joined.expect("a round is never aborted, and a panic in it is a bug");
            let has_responses = round.as_ref().is_none_or(|(_, responses)| !responses.is_empty());
            if let Some((known, responses)) = round {
                self.results.ledger.update(Instant::now(), &known, responses);
            }
            let pause = match has_responses
                && self
                    .requests()
                    .values()
                    .flatten()
                    .any(|request| !request.leases.is_empty())
            {
                true => ROUND_INTERVAL_MIN,
                false => ROUND_INTERVAL,
            };
            self.results.next_round_at = Some(Instant::now() + pause);
        }
        let is_due =
            !self.results.stale_agents.is_empty() || self.results.next_round_at.is_none_or(|at| at <= Instant::now());
        if let Some(framework_id) = context
            .framework_id()
            .filter(|_| is_due && self.results.round.is_empty())
        {
            let mut requests = self.requests();
            for agent_id in std::mem::take(&mut self.results.stale_agents) {
                requests.entry(agent_id).or_default().get_or_insert_default();
            }
            let masters = self.cluster.masters().clone();
            self.results
                .round
                .spawn(round(masters, framework_id.value.clone(), requests));
        }
    }

    fn requests(&self) -> BTreeMap<String, Option<ResultsRequest>> {
        let run_of = |group: &str| {
            let (name, number, submitted_ms) = ledger::parse_group(group)?;
            self.queue.find_submitted(name, number, submitted_ms)
        };
        let lease = |group: &str| match run_of(group) {
            Some(run) => ledger::lease(now(), run.record.finished.map(|(_, time)| time)),
            None => Duration::ZERO,
        };
        self.results.ledger.requests(Instant::now(), lease)
    }

    /// Finds the roles whose steps with outputs must wait: those at a quota limit, and those that every agent refuses.
    pub(super) async fn check_room(&mut self) {
        let has_outputs = |run: &Run| run.spec.steps.iter().any(|step| !step.outputs.is_empty());
        let runs = self.queue.unfinished().filter(|(_, run)| has_outputs(run));
        let roles: BTreeSet<String> = runs.map(|(_, run)| run.spec.role().to_owned()).collect();
        if !roles.is_empty() {
            self.refresh_limits().await;
        }
        let full_roles: BTreeSet<String> = roles
            .into_iter()
            .filter(|role| self.lack_of_room(role).is_some())
            .collect();
        self.queue.full_roles = full_roles;
    }

    async fn refresh_limits(&mut self) {
        let results = &mut self.results;
        if !results.ledger.is_empty() && results.limits_requested_at.is_none_or(|at| at.elapsed() >= QUOTAS_TTL) {
            if let Some(limits) = self.cluster.disk_limits().await {
                results.limits = limits;
            }
            results.limits_requested_at = Some(Instant::now());
        }
        if !results.ledger.full_agents().is_empty() {
            self.cluster.refresh_agents().await;
        }
    }

    fn lack_of_room(&self, role: &str) -> Option<String> {
        let Results { ledger, limits, .. } = &self.results;
        let is_reached =
            |(owner, limit): &(&String, &u64)| is_within(role, owner) && ledger.bytes(owner) >= (**limit).max(1);
        if let Some((owner, _)) = limits.iter().find(is_reached) {
            return Some(format!(
                "the kept results of role {owner} have reached the `disk` limit of its quota"
            ));
        }
        let full = ledger.full_agents().remove(role)?;
        let agents = self.cluster.cached_agents().iter().filter(|agent| agent.active);
        let mut ids = agents.filter_map(|agent| agent.agent_info.id.as_ref());
        ids.all(|id| full.contains(id.value.as_str()))
            .then(|| "the kept results of its team fill the team's share of the disk on every agent".to_owned())
    }

    /// The reason why a role's steps with outputs wait, with the remedy.
    pub(super) async fn explain_room(&mut self, role: &str) -> Option<String> {
        self.refresh_limits().await;
        Some(format!(
            "{}; {}, or an administrator can grant more disk",
            self.lack_of_room(role)?,
            self.results.ledger.remedy(role)
        ))
    }

    /// Locates the results of finished runs.
    pub(super) fn plan_removal(&self, context: &Context<Request>, keys: &[RunKey]) -> Removal {
        let runs = || keys.iter().map(|key| self.queue.run(*key));
        let groups = Vec::from_iter(runs().map(group_of));
        let holders = groups.iter().flat_map(|group| self.results.ledger.holders(group));
        let sandboxes = runs()
            .flat_map(|run| &run.steps)
            .flat_map(|progress| progress.sandboxes.values());
        Removal {
            run_id: runs().next_back().map(Run::id).unwrap_or_default(),
            framework_id: context.framework_id().cloned().unwrap_or_default().value,
            holders: holders
                .chain(sandboxes.map(|(_, agent_id)| agent_id))
                .cloned()
                .collect(),
            groups,
        }
    }

    /// Asks the agents again on which a removal may have made room.
    pub(crate) fn refresh_results(&mut self, groups: &[String]) {
        let Results {
            ledger, stale_agents, ..
        } = &mut self.results;
        stale_agents.extend(groups.iter().flat_map(|group| ledger.holders(group)).cloned());
        stale_agents.extend(ledger.full_agents().into_values().flatten().map(str::to_owned));
    }
}
