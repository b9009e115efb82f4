//! The results of runs on the agents, and the rounds of calls that maintain them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::internal::results::{ResultsRequest, ResultsResponse};
use proffer_proto::results;
use proffer_proto::roles::team;
use proffer_proto::v1::TaskStatus;
use proffer_proto::v1::task_status::Reason;
use proffer_sdk::{Caller, Context, Masters, Publisher};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::results_quota::RESULTS_DISK;
use super::{Jobs, Request, now};
use crate::cause::{self, Cause};
use crate::outputs::ledger::{self, Ledger};
use crate::outputs::{self, KeptResults, KnownAgent, Removal};
use crate::queue::RunKey;
use crate::run::Run;

const ROUND_INTERVAL: Duration = Duration::from_secs(60);
/// The pause between rounds while results change, or work waits for them.
const ROUND_INTERVAL_MIN: Duration = Duration::from_secs(5);

/// The ids of the known agents, and the responses of those that were called. `None` if the masters did not respond.
type Round = Option<(BTreeSet<String>, Vec<(String, ResultsResponse)>)>;

#[derive(Debug, Default)]
pub(super) struct Results {
    pub(super) ledger: Ledger,
    /// At most one round of calls to the agents.
    round: JoinSet<Round>,
    /// `None` if a round is due now.
    next_round_at: Option<Instant>,
}

impl Results {
    pub(super) fn request_round_soon(&mut self) {
        self.next_round_at = self.next_round_at.min(Some(Instant::now() + ROUND_INTERVAL_MIN));
    }
}

pub(super) fn group_of(run: &Run) -> String {
    ledger::group(&run.id(), run.record.submitted_ms)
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
    pub(super) fn observe_results(&mut self, publisher: &Publisher, status: &mut TaskStatus) -> Option<()> {
        let bytes = results::bytes(status);
        let has_logs = cause::outcome(status)?.is_err_and(Cause::has_output);
        let lacks_room = status.reason() == Reason::ContainerLimitationDisk
            && (cause::is_refusal(status) || status.exit_status == Some(0));
        if bytes.is_none() && !has_logs && !lacks_room {
            return None;
        }

        self.results.request_round_soon();
        let run = self.queue.run(self.queue.find_attempt(&status.task_id.value)?.0);
        let role = run.spec.role();
        if lacks_room {
            let id = self.queue.run_argument(run);
            let text = format!("an agent has no room; `proffer job show {id}` names the runs to clean");
            publisher.report_share(team(role), RESULTS_DISK, &text);

            // The readers of this run may not be allowed to list other roles.
            let remedy = self.cleaning_remedy(role, |other| other == role);
            status.message = Some(format!("{}; {remedy}", status.message()));
        }
        if bytes.is_some() || has_logs {
            let agent_id = &status.agent_id.as_ref()?.value;
            self.results
                .ledger
                .add(agent_id, group_of(run), role, bytes.unwrap_or(0));
        }
        Some(())
    }

    /// Applies the last round of calls to the agents, and starts the next one when it is due.
    pub(super) fn renew_results(&mut self, context: &Context<Request>) {
        let Self { results, queue, .. } = self;
        // Agents must not delete outputs for a change that a failover would undo.
        if !queue.dirty.is_empty() {
            return;
        }
        let mut is_urgent = std::mem::take(&mut queue.has_released_results);
        if let Some(joined) = results.round.try_join_next() {
            let round = joined.expect("a round is never aborted, and a panic in it is a bug");
            if round.as_ref().is_none_or(|(_, responses)| !responses.is_empty()) {
                results.request_round_soon();
            }
            if let Some((known, responses)) = round {
                let reconcile = |agent_id: &str, group: &str, tasks| queue.reconcile_outputs(agent_id, group, tasks);
                is_urgent |= results
                    .ledger
                    .finish_round(Instant::now(), &known, responses, reconcile);
            }
        }
        if is_urgent {
            results.next_round_at = None;
        }

        let is_due = results.round.is_empty() && results.next_round_at.is_none_or(|at| at <= Instant::now());
        if let Some(framework_id) = context.framework_id().filter(|_| is_due) {
            results.next_round_at = Some(Instant::now() + ROUND_INTERVAL);
            let requests = results
                .ledger
                .begin_round(Instant::now(), |group| queue.expectation(now(), group));
            let masters = self.cluster.masters().clone();
            results
                .round
                .spawn(round(masters, framework_id.value.clone(), requests));
        }
    }

    /// Starts a round if outputs of a run lack their agent, and may be on one with a new id. Returns true in that case.
    pub(crate) async fn search_outputs(&mut self, caller: &Caller, id: &str) -> bool {
        let key = self.queue.find(caller, id).ok().and_then(|target| target.run);
        let Some(run) = key.map(|key| self.queue.run(key)).filter(|run| run.output_count() > 0) else {
            return false;
        };
        self.cluster.reload_agents().await;
        let agents = self.cluster.cached_agents().iter().map(KnownAgent::from);
        let up = BTreeSet::from_iter(agents.filter(|agent| agent.may_be_up).map(|agent| agent.id));
        let group = group_of(run);
        let is_searching = run.output_holders().any(|holder| !up.contains(holder))
            && up.iter().any(|agent_id| self.results.ledger.may_find(agent_id, &group));
        if is_searching {
            self.results.next_round_at = None;
        }
        is_searching
    }

    pub(crate) fn kept_results(&self, caller: &Caller, agent_id: Option<&str>) -> KeptResults {
        let ledger = &self.results.ledger;
        let mut kept = KeptResults {
            bytes_by_role: ledger.bytes_by_role().clone(),
            runs: Vec::new(),
        };
        kept.bytes_by_role.retain(|role, _| caller.lists_in(role));
        let Some(agent_id) = agent_id else { return kept };
        for run in self.queue.with_results().filter(|run| caller.lists_in(run.spec.role())) {
            if run.output_holders().any(|holder| holder == agent_id) || ledger.holds(agent_id, &group_of(run)) {
                kept.runs.push(format!("{}.{}", run.spec.job_id(), run.record.number));
            }
        }
        for lost in self.lost_results() {
            if caller.lists_in(&lost.role) && ledger.holds(agent_id, &lost.group) {
                kept.runs.push(lost.run_id);
            }
        }
        kept
    }

    /// Locates the results of finished runs.
    pub(super) fn plan_removal(&self, context: &Context<Request>, keys: &[RunKey]) -> Removal {
        let runs = || keys.iter().map(|key| self.queue.run(*key));
        let groups = Vec::from_iter(runs().map(group_of));
        let holders = groups.iter().flat_map(|group| self.results.ledger.holders(group));
        Removal {
            run_id: runs().next_back().map(Run::id).unwrap_or_default(),
            framework_id: context.framework_id().cloned().unwrap_or_default().value,
            holders: holders.chain(runs().flat_map(Run::output_holders)).cloned().collect(),
            groups,
        }
    }

    /// Asks the agents again after a removal.
    pub(crate) fn refresh_results(&mut self, agent_ids: &BTreeSet<String>) {
        for agent_id in agent_ids {
            self.results.ledger.record_removal(agent_id);
        }
        self.results.next_round_at = None;
    }
}
