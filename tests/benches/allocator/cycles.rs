//! Allocator fixtures for the benchmark: clusters with roles, filters and quotas.

use std::hint::black_box;
use std::time::{Duration, Instant};

use proffer_master_core::Timestamp;
use proffer_master_core::allocator::{
    AgentDescription, AgentSlot, Decision, FrameworkRoleSlot, HierarchicalAllocator, OfferPreferences, Quota, Slot,
};
use proffer_proto::resources::{Ranges, Resources, Scalar};

const TOTAL: &str = "cpus:24;mem:4096;disk:4096;ports:[31000-32000]";
const USED: &str = "cpus:12;mem:2048;disk:2048";
/// The number of port ranges in use on each agent.
const FRAGMENTS: u64 = 16;

/// A cluster as the allocator sees it.
pub(crate) struct Cluster {
    pub(crate) allocator: HierarchicalAllocator,
    pub(crate) agents: u32,
    pub(crate) claims: u32,
    decisions: Vec<Decision>,
}

fn agent(index: u32) -> AgentSlot {
    AgentSlot::from_index(index)
}

fn claim(index: u32) -> FrameworkRoleSlot {
    FrameworkRoleSlot::from_index(index)
}

/// The used resources of an agent.
fn used() -> Resources {
    let intervals = (0..FRAGMENTS).map(|fragment| (31_000 + fragment * 60, 31_029 + fragment * 60));
    let ports = Ranges::from_intervals(intervals).expect("ascending");
    Resources::parse(USED).expect("resources") + &Resources::of_ranges("ports", ports)
}

impl Cluster {
    /// Creates half-used agents and active framework roles.
    pub(crate) fn new(agents: u32, claims: u32, role: impl Fn(u32) -> String) -> Self {
        let mut cluster = Cluster {
            allocator: HierarchicalAllocator::default(),
            agents,
            claims,
            decisions: Vec::new(),
        };
        for index in 0..claims {
            cluster.put_framework_role(index, role(index));
        }
        cluster.put_agents(true);
        cluster
    }

    pub(crate) fn put_framework_role(&mut self, index: u32, role: String) {
        let preferences = OfferPreferences {
            role,
            ..OfferPreferences::default()
        };
        self.allocator.put_framework_role(claim(index), preferences);
        self.allocator.set_framework_role_active(claim(index), true);
    }

    pub(crate) fn put_agents(&mut self, half_used: bool) {
        let total = Resources::parse(TOTAL).expect("resources");
        let used = if half_used { used() } else { Resources::new() };
        let free = total.checked_sub(&used).expect("a part");
        for index in 0..self.agents {
            let description = AgentDescription {
                total: &total,
                hostname: "host",
                attributes: &[],
                domain: None,
            };
            self.allocator.put_agent(agent(index), &description);
            if half_used {
                self.allocator.charge(claim(index * 7919 % self.claims), &used);
            }
            self.allocator.set_free(agent(index), free.clone());
            self.allocator.set_agent_active(agent(index), true);
        }
    }

    /// Runs a full allocation cycle. Returns its duration and the number of decisions.
    pub(crate) fn cycle(&mut self) -> (Duration, usize) {
        self.allocator.touch();
        self.decide()
    }

    /// Runs an incremental allocation.
    pub(crate) fn decide(&mut self) -> (Duration, usize) {
        self.decisions.clear();
        let began = Instant::now();
        self.allocator.allocate(&mut self.decisions);
        let spent = began.elapsed();
        black_box(&self.decisions);
        (spent, self.decisions.len())
    }

    /// Returns all allocated resources to the allocator.
    pub(crate) fn give_back(&mut self) {
        for decision in self.decisions.drain(..) {
            self.allocator.credit(decision.framework_role, &decision.resources);
            self.allocator.set_free(decision.agent, decision.resources);
        }
    }

    /// Sets permanent offer filters on this many per thousand (framework role, agent) pairs.
    pub(crate) fn refuse(&mut self, of_thousand: u32) {
        for on in 0..self.agents {
            let free = self.allocator.free(agent(on)).expect("it is known").clone();
            for by in 0..self.claims {
                // Spread evenly, and differently on each agent.
                if (by * 7 + on * 13) % 1000 < of_thousand {
                    self.allocator
                        .add_filter(claim(by), agent(on), free.clone(), Timestamp(u64::MAX));
                }
            }
        }
    }

    /// A guarantee and an equal limit for each role.
    pub(crate) fn put_quota(&mut self, role: impl Fn(u32) -> String) {
        let amounts = [("cpus", 12), ("mem", 2048)].map(|(name, value)| (name.to_owned(), Scalar::from_whole(value)));
        let limits = [("ports".to_owned(), Scalar::from_whole(1001))];
        for index in 0..self.claims {
            let quota = Quota {
                guarantees: amounts.iter().cloned().collect(),
                limits: amounts.iter().cloned().chain(limits.iter().cloned()).collect(),
            };
            self.allocator.set_quota(&role(index), Some(quota));
        }
    }

    /// Measures the time from a task's end to the allocation of its resources, and restores the state.
    pub(crate) fn event(&mut self, number: u32) -> Duration {
        let on = agent(number.wrapping_mul(7919) % self.agents);
        let by = claim(on.index() as u32 * 7919 % self.claims);
        let task = Resources::parse("cpus:1;mem:128;ports:[31000-31001]").expect("resources");
        let free = self.allocator.free(on).expect("it is known").clone();
        let grown = free.clone() + &task;
        self.decisions.clear();
        let began = Instant::now();
        self.allocator.credit(by, &task);
        self.allocator.set_free(on, grown);
        self.allocator.allocate(&mut self.decisions);
        let spent = began.elapsed();
        assert_eq!(self.decisions.len(), 1, "one agent is offered");
        for decision in self.decisions.drain(..) {
            self.allocator.credit(decision.framework_role, &decision.resources);
        }
        self.allocator.charge(by, &task);
        self.allocator.set_free(on, free);
        spent
    }
}
