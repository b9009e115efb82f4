//! The agents that a step must not use now. Each step of a run is one workload of the SDK's [`AgentAvoidance`].

use std::collections::BTreeMap;

use proffer_proto::resources::Resources;
use proffer_proto::v1::AgentId;
use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_sdk::agent_avoidance::AgentAvoidance;
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::first_violated;

use crate::Millis;
use crate::queue::{Launchable, Queue};

/// The time after which an agent's attributes may have changed.
const MISMATCH_TTL_MS: Millis = 60_000;

#[derive(Debug, Default)]
pub(super) struct Avoidance {
    pub(super) history: AgentAvoidance,
    /// By step id and agent id, when the master last chose an agent that violates a constraint that it cannot test.
    mismatches: BTreeMap<String, BTreeMap<String, Millis>>,
}

impl Avoidance {
    /// The agents that the step avoids after failures: those where it is paused and, if its next task is a retry, those
    /// where it has just failed. None are avoided unless the step fits the other agents.
    pub(super) fn failed_agents(&self, now: Millis, step: &Launchable, agents: &[Agent]) -> Vec<&str> {
        let (now, id) = (now.unsigned_abs(), step.id());
        let paused = self.history.paused_agents(now, &id);
        let mut all = paused.clone();
        if let Some(delay_ms) = step.retry_delay_ms {
            // The delay must not use up the time in which the retry waits for another agent.
            all.extend(self.history.recently_failed_agents(now.saturating_sub(delay_ms), &id));
            all.sort_unstable();
            all.dedup();
        }
        let is_usable = |avoided: &Vec<&str>| avoided.is_empty() || fits_elsewhere(step, avoided, agents);
        [all, paused].into_iter().find(is_usable).unwrap_or_default()
    }

    /// The agents that the master must not choose for the step.
    pub(super) fn request_exclusions(&self, now: Millis, step: &Launchable, agents: &[Agent]) -> Vec<AgentId> {
        let mismatches = self.mismatches.get(&step.id()).into_iter().flat_map(BTreeMap::keys);
        let failed = self.failed_agents(now, step, agents).into_iter();
        failed
            .chain(mismatches.map(String::as_str))
            .map(AgentId::from)
            .collect()
    }

    pub(super) fn record_mismatch(&mut self, now: Millis, step: &Launchable, agent_id: &str) {
        let agents = self.mismatches.entry(step.id()).or_default();
        agents.insert(agent_id.to_owned(), now);
    }

    /// Forgets finished runs, and mismatches that may be outdated.
    pub(super) fn prune(&mut self, now: Millis, queue: &Queue) {
        self.history.retain_workloads(|id| queue.is_unfinished_step(id));
        self.mismatches.retain(|_, agents| {
            agents.retain(|_, since| now - *since < MISMATCH_TTL_MS);
            !agents.is_empty()
        });
    }
}

/// Returns true if one task, or all members of a gang, would fit on the other agents if those were idle.
fn fits_elsewhere(step: &Launchable, avoided: &[&str], agents: &[Agent]) -> bool {
    let spec = step.step_spec();
    let (scalars, violated) = (spec.task.scalars(), first_violated(&spec.task.constraints));
    let most = if spec.task.is_one_per_host() { 1.0 } else { f64::MAX };
    let mut missing = f64::from(spec.gang.unwrap_or(1));
    let is_available = |agent: &&Agent| agent.active && !agent.deactivated() && !agent.disk_full();
    agents.iter().filter(is_available).any(|agent| {
        let metadata = AgentMetadata::from_agent_info(&agent.agent_info);
        let obstacle = spec
            .task
            .container
            .obstacle(Some(step.spec.role()), &agent.agent_info.attributes);
        if !avoided.contains(&metadata.agent_id.as_str()) && obstacle.is_none() && violated(&metadata).is_none() {
            let total = Resources::from_wire(&agent.total_resources).unwrap_or_default();
            let fitting = |(name, amount): (&String, &f64)| (total.scalar(name).as_f64() / amount + 1e-9).floor();
            missing -= scalars.iter().map(fitting).fold(most, f64::min);
        }
        missing <= 0.0
    })
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::AgentInfo;
    use serde_json::{Value, json};

    use super::*;
    use crate::spec::JobSpec;

    /// The agents that a step avoids after it has run on `good` and failed on `bad`. Each agent has two CPUs.
    fn avoided(mut job: Value, failures: u32, now: Millis, retry_delay_ms: Option<u64>) -> Vec<String> {
        let agents = ["bad", "good"].map(|id| Agent {
            active: true,
            agent_info: AgentInfo {
                id: Some(id.into()),
                hostname: id.to_owned(),
                ..AgentInfo::default()
            },
            total_resources: Resources::parse("cpus:2;mem:1024").unwrap().to_wire(),
            ..Agent::default()
        });
        (job["name"], job["command"]) = ("a".into(), "x".into());
        let mut queue = Queue::default();
        queue.submit(0, JobSpec::from_value(job).unwrap(), None).unwrap();
        let step = Launchable {
            retry_delay_ms,
            ..queue.launchable(0).remove(0)
        };
        let mut avoidance = Avoidance::default();
        avoidance.history.record_running(&step.id(), "good");
        for _ in 0..failures {
            avoidance.history.record_failure(0, &step.id(), "bad");
        }
        avoidance.prune(now, &queue);
        let avoided = avoidance.failed_agents(now, &step, &agents);
        avoided.into_iter().map(str::to_owned).collect()
    }

    #[test]
    fn a_retry_waits_for_another_agent_however_long_its_delay() {
        assert!(avoided(json!({}), 1, 1000, None).is_empty());
        assert_eq!(avoided(json!({}), 1, 1000, Some(1000)), ["bad"]);
        assert_eq!(avoided(json!({}), 1, 300_000, Some(300_000)), ["bad"]);
        assert!(avoided(json!({}), 1, 31_000, Some(1000)).is_empty());
    }

    #[test]
    fn an_agent_is_not_avoided_if_the_step_needs_it() {
        for (job, is_avoided) in [
            (json!({}), true),
            (json!({ "gang": 2 }), true),
            (json!({ "gang": 3 }), false),
            (json!({ "gang": 2, "constraints": [["hostname", "UNIQUE"]] }), false),
            (json!({ "constraints": [["hostname", "LIKE", "bad"]] }), false),
        ] {
            assert_eq!(avoided(job.clone(), 3, 0, None).len(), usize::from(is_avoided), "{job}");
        }
    }
}
