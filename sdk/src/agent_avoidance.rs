//! Avoidance of agents on which tasks fail, that do not respond, or that are due for maintenance.
//!
//! A faulty agent has the most free resources, so without avoidance it would get most tasks. A *workload* is a set of
//! tasks that should behave alike on one agent, such as a service or the tasks of an array.
//!
//! | Event | Effect |
//! |---|---|
//! | A task fails. | For 10 minutes, or until a task succeeds there, the agent is the workload's last resort. |
//! | Three tasks fail in a row. | The workload is *paused* on the agent, as long as it runs without failures on another. So a workload that fails everywhere is not delayed. |
//! | The agent does not respond. | It is the last resort of every workload, until it responds. |
//! | Its maintenance begins within a task's run time. | It is the last resort for that task. |
//!
//! A pause, and the avoidance of an unresponsive agent, last 30 s. Each repetition doubles that, up to 10 minutes.
//!
//! The module reads no clock: `now` is Unix time in milliseconds. Nothing is stored, so a new scheduler learns again.

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

pub use proffer_proto::demand::is_maintenance_due;
use proffer_proto::v1::Offer;

use crate::restart_backoff::delay_ms;

/// The number of consecutive failures that pause a workload on an agent.
const FAILURES_TO_PAUSE: u32 = 3;
/// The time after a failure for which the agent is the last resort.
const LAST_RESORT_MS: u64 = 600_000;
/// The time after a failure for which a retry waits for another agent.
const RETRY_ELSEWHERE_MS: u64 = 30_000;
const PERIOD_MS: u64 = 30_000;
const PERIOD_MAX_MS: u64 = 600_000;
/// Timeouts on one agent within this interval count as one.
const DEBOUNCE_MS: u64 = 1_000;
/// Failures and timeouts are forgotten after this time, because the agent may no longer exist.
const RETENTION_MS: u64 = 3_600_000;

/// The suitability of an agent for a workload. The best one sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Suitability {
    /// Nothing speaks against the agent.
    Preferred,
    /// Use the agent only if no preferred one has room.
    LastResort,
    /// Do not use the agent.
    Paused,
}

/// A scheduler's record of the agents to avoid.
#[derive(Debug, Clone, Default)]
pub struct AgentAvoidance {
    /// By workload, and then by agent id.
    workloads: BTreeMap<String, BTreeMap<String, History>>,
    unresponsive: BTreeMap<String, Period>,
}

/// The history of one workload on one agent.
#[derive(Debug, Clone, Default)]
struct History {
    /// The number of failures since the last success.
    failures: u32,
    failed_at: u64,
    pause: Period,
}

/// A period of avoidance with exponential backoff.
#[derive(Debug, Clone, Default)]
struct Period {
    repetitions: u32,
    since: u64,
    until: u64,
}

impl Period {
    fn begin(&mut self, now: u64) {
        self.repetitions = self.repetitions.saturating_add(1);
        self.since = now;
        self.until = now.saturating_add(delay_ms(self.repetitions, PERIOD_MS, 2.0, PERIOD_MAX_MS));
    }
}

impl History {
    fn has_failed_within(&self, now: u64, period_ms: u64) -> bool {
        self.failures > 0 && now.saturating_sub(self.failed_at) < period_ms
    }
}

/// Returns true if a workload runs, or has succeeded, on an agent without a failure since.
fn works_somewhere(agents: &BTreeMap<String, History>) -> bool {
    agents.values().any(|history| history.failures == 0)
}

impl AgentAvoidance {
    /// Records that a task has started. Unlike a success, this does not clear earlier failures on the agent.
    pub fn record_running(&mut self, workload: &str, agent_id: &str) {
        if self.history(workload, agent_id).is_none() {
            self.record_success(workload, agent_id);
        }
    }

    /// Records that a task has succeeded, or has become ready. This clears the workload's failures on the agent.
    pub fn record_success(&mut self, workload: &str, agent_id: &str) {
        let agents = self.workloads.entry(workload.to_owned()).or_default();
        agents.insert(agent_id.to_owned(), History::default());
    }

    /// Records that a task has failed, or could not be launched. Do not record kills and preemptions.
    pub fn record_failure(&mut self, now: u64, workload: &str, agent_id: &str) {
        let agents = self.workloads.entry(workload.to_owned()).or_default();
        agents.retain(|_, history| history.failures == 0 || history.has_failed_within(now, RETENTION_MS));
        let history = agents.entry(agent_id.to_owned()).or_default();
        history.failures = history.failures.saturating_add(1);
        history.failed_at = now;
        if history.failures >= FAILURES_TO_PAUSE && now >= history.pause.until {
            history.pause.begin(now);
        }
    }

    /// Records that a launch or a task has timed out on an agent, or that the agent has just reconnected.
    pub fn record_unresponsive(&mut self, now: u64, agent_id: &str) {
        self.unresponsive
            .retain(|_, period| now.saturating_sub(period.until) < RETENTION_MS);
        let period = self.unresponsive.entry(agent_id.to_owned()).or_default();
        if period.repetitions == 0 || now.saturating_sub(period.since) >= DEBOUNCE_MS {
            period.begin(now);
        }
    }

    /// Records a sign of life from an agent.
    pub fn record_responsive(&mut self, agent_id: &str) {
        self.unresponsive.remove(agent_id);
    }

    /// Forgets the workloads for which `keep` returns false: those that have ended, or whose tasks have changed.
    pub fn retain_workloads(&mut self, mut keep: impl FnMut(&str) -> bool) {
        self.workloads.retain(|workload, _| keep(workload));
    }

    /// Forgets an agent that is lost or drained, so that no workload stays paused because it once ran there.
    pub fn forget_agent(&mut self, agent_id: &str) {
        for agents in self.workloads.values_mut() {
            agents.remove(agent_id);
        }
    }

    /// Returns true if the agent is avoided because it did not respond.
    pub fn is_unresponsive(&self, now: u64, agent_id: &str) -> bool {
        self.unresponsive.get(agent_id).is_some_and(|period| now < period.until)
    }

    /// Returns the ids of the agents that are avoided because they did not respond.
    pub fn unresponsive_agents(&self, now: u64) -> Vec<&str> {
        let avoided = self.unresponsive.iter().filter(|(_, period)| now < period.until);
        avoided.map(|(agent_id, _)| agent_id.as_str()).collect()
    }

    /// Returns the suitability of an agent, apart from its maintenance.
    pub fn suitability(&self, now: u64, workload: &str, agent_id: &str) -> Suitability {
        let history = self.history(workload, agent_id);
        if history.is_some_and(|history| now < history.pause.until) && works_somewhere(&self.workloads[workload]) {
            Suitability::Paused
        } else if self.is_unresponsive(now, agent_id)
            || history.is_some_and(|history| history.has_failed_within(now, LAST_RESORT_MS))
        {
            Suitability::LastResort
        } else {
            Suitability::Preferred
        }
    }

    /// Splits offers into the preferred ones and the last resort, for a task that runs for `run_time`. Offers of agents
    /// on which the workload is paused are in neither.
    pub fn partition<'a>(
        &self,
        now: u64,
        workload: &str,
        run_time: Duration,
        offers: impl IntoIterator<Item = &'a Offer>,
    ) -> [Vec<&'a Offer>; 2] {
        let (mut preferred, mut last_resort) = (Vec::new(), Vec::new());
        for offer in offers {
            let is_due = (offer.unavailability.iter()).any(|window| is_maintenance_due(window, now, run_time));
            match self.suitability(now, workload, &offer.agent_id.value) {
                Suitability::Paused => {}
                Suitability::Preferred if !is_due => preferred.push(offer),
                Suitability::Preferred | Suitability::LastResort => last_resort.push(offer),
            }
        }
        [preferred, last_resort]
    }

    /// Returns the ids of the agents on which a workload is paused, for the option `avoid` of its request.
    pub fn paused_agents(&self, now: u64, workload: &str) -> Vec<&str> {
        let agents = self.workloads.get(workload).filter(|agents| works_somewhere(agents));
        let paused = (agents.into_iter().flatten()).filter(|(_, history)| now < history.pause.until);
        paused.map(|(agent_id, _)| agent_id.as_str()).collect()
    }

    /// Returns the ids of the agents that a retry should not use, even if it has to wait: those where the workload has
    /// failed in the last 30 s. Use them only if the task fits another agent.
    pub fn recently_failed_agents(&self, now: u64, workload: &str) -> Vec<&str> {
        let agents = self.workloads.get(workload).into_iter().flatten();
        let failed = agents.filter(|(_, history)| history.has_failed_within(now, RETRY_ELSEWHERE_MS));
        failed.map(|(agent_id, _)| agent_id.as_str()).collect()
    }

    /// Returns the next time at which an agent leaves [`paused_agents`](Self::paused_agents) or
    /// [`recently_failed_agents`](Self::recently_failed_agents). Update the demand then.
    pub fn next_expiry(&self, now: u64) -> Option<u64> {
        let histories = self.workloads.values().flat_map(BTreeMap::values);
        let failed = histories.filter(|history| history.failures > 0);
        let ends = failed.flat_map(|history| [history.pause.until, history.failed_at + RETRY_ELSEWHERE_MS]);
        ends.filter(|end| now < *end).min()
    }

    fn history(&self, workload: &str, agent_id: &str) -> Option<&History> {
        self.workloads.get(workload)?.get(agent_id)
    }
}
