//! Cluster metrics.
//!
//! Metrics are computed on request, so they cost nothing otherwise. Agents and tasks are counted on another thread,
//! because counting 100,000 tasks would block the state machine for 10 ms. Only totals that cannot be recomputed later,
//! such as tasks launched, are updated as events happen.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::internal::link::problem;
use proffer_proto::v1::{AgentId, FrameworkId, TaskState};

use crate::calls::LeaderState;
use crate::master::Master;
use crate::state::agent::{Agent, Phase};
use crate::state::framework;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slots, TaskSlot};
use crate::state::task::Task;
use crate::state::time::Timestamp;

/// Resource quantities in thousandths of a unit, by resource name.
pub type Amounts = BTreeMap<String, u64>;

/// The findings of workloads for which their schedulers have no metric.
const COUNTED_FINDINGS: [&str; 2] = ["restored", "job-local-state"];

/// A drain is late once it lasts this much longer than its grace period.
const DRAIN_LATE: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterMetrics {
    pub agents: AgentCounts,
    /// The time of the measurement.
    pub at: Timestamp,
    /// Agents that do not respond but are not yet unreachable, and since when.
    pub unresponsive: Vec<(AgentId, Timestamp)>,
    /// The number of problems of agents and their volumes, by kind.
    pub agent_problems: BTreeMap<problem::Kind, u64>,
    /// The work that should have started.
    pub stalls: Vec<crate::Stall>,
    /// The shares that were reached recently.
    pub reached_shares: Vec<crate::ReachedShare>,
    /// The number of published workloads with a finding, for those that have no other metric.
    pub workload_findings: BTreeMap<&'static str, usize>,
    pub frameworks: FrameworkCounts,
    /// The frameworks counted in [`FrameworkCounts::throttled`].
    pub throttled: Vec<FrameworkId>,
    /// Tasks that have not completed, by state.
    pub tasks: BTreeMap<TaskState, u64>,
    /// Tasks whose framework is disconnected.
    pub tasks_unattended: u64,
    /// Tasks launched since the election.
    pub tasks_launched: u64,
    /// Tasks completed (terminal and acknowledged) since the election, by state.
    pub tasks_ended: BTreeMap<TaskState, u64>,
    pub offers: u64,
    /// Offers made since the election.
    pub offers_made: u64,
    /// Pending registry proposals.
    pub proposals: u64,
    /// The size of the framework state.
    pub state_bytes: u64,
    /// The size limit of the framework state.
    pub state_bytes_max: u64,
    /// The resources of all agents that are not unreachable.
    pub capacity: Amounts,
    /// Metrics for each role that has a framework or a quota.
    pub roles: BTreeMap<String, RoleMetrics>,
}

/// Agent counts. The first four are disjoint and cover all agents.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgentCounts {
    pub connected: u64,
    /// Disconnected, and not yet timed out.
    pub disconnected: u64,
    /// Not reregistered since the election.
    pub recovered: u64,
    pub unreachable: u64,
    /// Deactivated by an operator.
    pub deactivated: u64,
    /// Agents that report a broken default container network, excluding unreachable agents.
    pub network_failed: u64,
    /// Agents that report a full disk.
    pub disk_full: u64,
    pub draining: u64,
    /// Draining for more than a minute beyond the grace period.
    pub draining_late: u64,
}

/// Framework counts. The first three are disjoint and cover all frameworks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FrameworkCounts {
    pub connected: u64,
    pub disconnected: u64,
    /// Not resubscribed since the election.
    pub recovered: u64,
    /// Frameworks whose offers are restricted, because they hoard offers or read their events too slowly.
    pub throttled: u64,
}

/// The metrics of one role, excluding its descendants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleMetrics {
    /// In use by tasks and executors.
    pub allocated: Amounts,
    /// In outstanding offers.
    pub offered: Amounts,
    /// Quota consumption, including descendants. Empty without quota.
    pub consumed: Amounts,
    pub guarantees: Amounts,
    pub limits: Amounts,
    /// The number of frameworks that want offers in this role and have none.
    pub waiting: u64,
}

/// Metrics without the agent and task counts, and a snapshot from which `count` computes those.
#[derive(Debug)]
pub struct PendingMetrics {
    metrics: ClusterMetrics,
    agents: Slots<AgentSlot, Agent>,
    tasks: Slots<TaskSlot, Task>,
    ping_interval: Duration,
}

impl PendingMetrics {
    /// Counts the agents and tasks of the snapshot. Can run on any thread.
    pub fn count(self) -> ClusterMetrics {
        let mut metrics = self.metrics;
        for (_, agent) in self.agents.iter() {
            metrics.agents.add(agent, metrics.at);
            let unresponsive_since = match &agent.phase {
                Phase::Recovered | Phase::Disconnected => Some(agent.disconnected_since),
                // The latest ping may still be in flight.
                Phase::Attached(link) if link.unanswered > 1 => {
                    Some(metrics.at.minus(self.ping_interval * (link.unanswered - 1)))
                }
                Phase::Attached(_) | Phase::Unreachable { .. } => None,
            };
            metrics
                .unresponsive
                .extend(unresponsive_since.map(|since| (agent.id.clone(), since)));
            metrics.agents.disk_full += u64::from(agent.has_reported(problem::Kind::DiskFull));
            for problem in agent.problems(metrics.at) {
                *metrics.agent_problems.entry(problem.kind()).or_default() += 1;
            }
            if !matches!(agent.phase, Phase::Unreachable { .. }) {
                add(
                    &mut metrics.capacity,
                    agent.total.iter().map(|entry| (entry.name(), entry.thousandths())),
                );
            }
        }
        for (_, task) in self.tasks.iter() {
            *metrics.tasks.entry(task.state()).or_default() += 1;
        }
        metrics
    }
}

impl Master {
    /// Collects the cluster metrics. Returns `None` on followers.
    pub fn metrics(&self, now: Timestamp) -> Option<PendingMetrics> {
        let leader = self.leader.as_deref()?;
        let count_workloads = |finding: &str| {
            let workloads = leader
                .frameworks
                .iter()
                .flat_map(|(_, framework)| framework.workloads.iter());
            workloads
                .filter(|published| published.workload.finding() == finding)
                .count()
        };
        let mut metrics = ClusterMetrics {
            at: now,
            stalls: leader.waiting.stalls.reported.clone(),
            reached_shares: leader.at_share.recent(now).cloned().collect(),
            workload_findings: COUNTED_FINDINGS
                .map(|finding| (finding, count_workloads(finding)))
                .into(),
            tasks_launched: leader.counters.tasks,
            tasks_ended: leader.counters.ended_tasks.clone(),
            offers: leader.offers.len() as u64,
            offers_made: leader.counters.offers,
            proposals: (leader.proposals.len() + leader.pending.len()) as u64,
            state_bytes: self.registry.state.bytes(),
            state_bytes_max: self.config.state_bytes_max,
            roles: roles(leader),
            ..ClusterMetrics::default()
        };
        for (slot, framework) in leader.frameworks.iter() {
            let counts = &mut metrics.frameworks;
            match framework.phase {
                framework::Phase::Connected(_) => counts.connected += 1,
                framework::Phase::Disconnected { recovered: true } => counts.recovered += 1,
                framework::Phase::Disconnected { recovered: false } => counts.disconnected += 1,
            }
            if leader.framework_allocations[slot].hoarding.penalized_until().is_some() || leader.is_behind(slot) {
                counts.throttled += 1;
                metrics.throttled.push(framework.id.clone());
            }
            if framework.stream().is_none() {
                metrics.tasks_unattended += framework.tasks.len() as u64;
            }
        }
        for quota in self.registry.roles.quotas() {
            let role = metrics.roles.entry(quota.role.clone()).or_default();
            let consumed = leader.allocator().consumed(&quota.role);
            add(&mut role.consumed, consumed.iter());
            for name in quota.guarantees.keys().chain(quota.limits.keys()) {
                role.consumed.entry(name.clone()).or_default();
            }
            role.guarantees.clone_from(&quota.guarantees);
            role.limits.clone_from(&quota.limits);
        }
        Some(PendingMetrics {
            metrics,
            agents: leader.agents.snapshot(),
            tasks: leader.tasks.snapshot(),
            ping_interval: self.config.ping_interval,
        })
    }
}

impl AgentCounts {
    fn add(&mut self, agent: &Agent, now: Timestamp) {
        match agent.phase {
            Phase::Attached(_) => self.connected += 1,
            Phase::Disconnected => self.disconnected += 1,
            Phase::Recovered => self.recovered += 1,
            Phase::Unreachable { .. } => self.unreachable += 1,
        }
        self.deactivated += u64::from(!agent.is_offered());
        let mut attributes = agent.info.attributes.iter();
        let has_failed =
            attributes.any(|attribute| attribute.name == proffer_proto::networks::DEFAULT_FAILED_ATTRIBUTE);
        self.network_failed += u64::from(has_failed && agent.unreachable_since().is_none());
        let drain = agent.drain_state.drain.filter(|drain| !drain.drained());
        if let Some(drain) = drain {
            let grace = drain.config.max_grace_period.map_or(0, |grace| grace.nanoseconds);
            let grace = Duration::from_nanos(u64::try_from(grace).unwrap_or_default());
            let late_at = Timestamp::from_millis_i64(drain.started_ms)
                .plus(grace)
                .plus(DRAIN_LATE);
            self.draining += 1;
            self.draining_late += u64::from(late_at < now);
        }
    }
}

fn add<'a>(sums: &mut Amounts, amounts: impl IntoIterator<Item = (&'a str, u64)>) {
    for (name, amount) in amounts {
        match sums.get_mut(name) {
            Some(sum) => *sum = sum.saturating_add(amount),
            None => drop(sums.insert(name.to_owned(), amount)),
        }
    }
}

fn roles(leader: &LeaderState) -> BTreeMap<String, RoleMetrics> {
    let mut offered: BTreeMap<FrameworkRoleSlot, Amounts> = BTreeMap::new();
    for offer in leader.offers.values() {
        let entries = offer.resources.iter().map(|entry| (entry.name(), entry.thousandths()));
        add(offered.entry(offer.framework_role).or_default(), entries);
    }
    let mut withheld: BTreeMap<FrameworkRoleSlot, Amounts> = BTreeMap::new();
    for record in leader.withheld.values() {
        if let Some((_, slot)) = record.owner {
            let entries = record.resources.iter().map(|entry| (entry.name(), entry.thousandths()));
            add(withheld.entry(slot).or_default(), entries);
        }
    }
    let mut roles: BTreeMap<String, RoleMetrics> = BTreeMap::new();
    for (slot, framework_role) in leader.framework_roles.iter() {
        let offered = offered.remove(&slot).unwrap_or_default();
        let role = roles.entry(framework_role.role.clone()).or_default();
        let is_connected = leader.frameworks[framework_role.framework].stream().is_some();
        let wants_offers = is_connected
            && framework_role.subscribed
            && !framework_role.suppressed
            && !leader.allocator().is_demand_met(slot);
        role.waiting += u64::from(wants_offers && offered.is_empty());
        let held = leader.allocator().held(slot);
        let allocated = held.iter().map(|(name, held)| {
            let unused = [Some(&offered), withheld.get(&slot)].into_iter().flatten();
            (
                name,
                held.saturating_sub(unused.filter_map(|unused| unused.get(name)).sum()),
            )
        });
        add(&mut role.allocated, allocated);
        add(
            &mut role.offered,
            offered.iter().map(|(name, amount)| (name.as_str(), *amount)),
        );
    }
    roles
}
