//! Random operator calls: drain, deactivate and reactivate agents, and set quotas.

use proffer_master_core::{Caller, Input};
use proffer_proto::internal::registry;
use proffer_proto::v1::quota::QuotaConfig;
use proffer_proto::v1::{AgentId, master, value};

use super::*;

impl World {
    /// Makes a random call during the fault phase. Afterwards it reactivates all agents.
    pub(super) fn order(&mut self) -> Step {
        let delay = if self.healed { 500 } else { self.rng.range(500, 5_000) };
        self.after(delay, Event::Order);
        let leaders: Vec<usize> = (0..self.machines.len())
            .filter(|machine| self.machines[*machine].leads() && self.machines[*machine].paused.is_none())
            .collect();
        let Some(leader) = self.rng.pick(&leaders) else {
            return Ok(());
        };
        let registry = self.process(leader).core.registry();
        if self.healed && !registry.quotas.is_empty() {
            for role in registry.quotas.into_iter().map(|quota| quota.role) {
                self.give(leader, quota(role, None))?;
            }
        }
        if self.features.quotas && !self.healed && !self.rng.one_in(3) {
            self.report.quotas += 1;
            let role = format!("role-{}", self.rng.range(0, 1));
            let limit = self.rng.range(1, 10);
            let guarantee = self.rng.range(0, limit);
            return self.give(leader, quota(role, Some((guarantee as f64, limit as f64))));
        }
        let known = registry.agents;
        if self.healed {
            let held_back = known.into_iter().filter(|agent| {
                let standing = agent.standing.unwrap_or_default();
                standing != registry::Standing::default()
            });
            for id in held_back.filter_map(|agent| agent.info.id) {
                self.give(leader, reactivate(id))?;
            }
            return Ok(());
        }
        let indices: Vec<usize> = (0..known.len()).collect();
        let picked = self.rng.pick(&indices).and_then(|index| known[index].info.id.clone());
        let Some(id) = picked else { return Ok(()) };
        let call = match self.rng.range(0, 3) {
            0 => {
                self.no_task_lost.drain_ordered(id.clone());
                drain(id, self.rng.one_in(4))
            }
            1 => master::Call {
                r#type: Some(master::call::Type::DeactivateAgent.into()),
                deactivate_agent: Some(master::call::DeactivateAgent { agent_id: id }),
                ..master::Call::default()
            },
            _ => reactivate(id),
        };
        self.give(leader, call)
    }

    /// The outcome does not matter: the call may be rejected, or lost with the leader.
    fn give(&mut self, leader: usize, call: master::Call) -> Step {
        self.note(format_args!("the operator tells machine {leader} {:?}", call.r#type()));
        let request = self.request();
        let call = Box::new(call);
        let caller = Caller::default();
        self.process(leader).input(Input::Operator { request, caller, call });
        self.drive(leader)
    }
}

/// Sets the CPU guarantee and limit of a role. `None` removes the quota.
fn quota(role: String, cpus: Option<(f64, f64)>) -> master::Call {
    let cpus_of = |value: f64| BTreeMap::from([("cpus".to_owned(), value::Scalar { value })]);
    let config = QuotaConfig {
        role,
        guarantees: cpus.map(|(guarantee, _)| cpus_of(guarantee)).unwrap_or_default(),
        limits: cpus.map(|(_, limit)| cpus_of(limit)).unwrap_or_default(),
    };
    master::Call {
        r#type: Some(master::call::Type::UpdateQuota.into()),
        update_quota: Some(master::call::UpdateQuota {
            force: Some(true),
            quota_configs: vec![config],
            ..master::call::UpdateQuota::default()
        }),
        ..master::Call::default()
    }
}

fn drain(agent_id: AgentId, for_good: bool) -> master::Call {
    master::Call {
        r#type: Some(master::call::Type::DrainAgent.into()),
        drain_agent: Some(master::call::DrainAgent {
            agent_id,
            max_grace_period: None,
            mark_gone: Some(for_good),
        }),
        ..master::Call::default()
    }
}

fn reactivate(agent_id: AgentId) -> master::Call {
    master::Call {
        r#type: Some(master::call::Type::ReactivateAgent.into()),
        reactivate_agent: Some(master::call::ReactivateAgent { agent_id }),
        ..master::Call::default()
    }
}
