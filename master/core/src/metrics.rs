//! Sums about the cluster, for those who watch whether it is well.
//!
//! They are added up when somebody asks, so they cost nothing while nobody does. Agents and tasks are counted outside the
//! core's thread: 100,000 tasks would hold it up for ten milliseconds. Only what would be forgotten is counted as it happens.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::v1::{AgentId, FrameworkId, TaskState};

use crate::calls::LeaderState;
use crate::master::Master;
use crate::state::agent::{Agent, Phase};
use crate::state::framework;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slots, TaskSlot};
use crate::state::task::Task;
use crate::state::time::Timestamp;

/// Thousandths by the names of resources.
pub type Amounts = BTreeMap<String, u64>;

/// A drain is late when it lasts so much longer than the tasks' grace.
const DRAIN_LATE: Duration = Duration::from_secs(60);

/// What a leader knows of the cluster at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterMetrics {
    /// Agents, by where they stand.
    pub agents: AgentCounts,
    /// When they were taken.
    pub at: Timestamp,
    /// The agents that do not answer and are not yet unreachable, and since when.
    pub silent: Vec<(AgentId, Timestamp)>,
    /// Frameworks, by where they stand.
    pub frameworks: FrameworkCounts,
    /// The frameworks that are held back.
    pub held_back: Vec<FrameworkId>,
    /// Tasks that are not forgotten, by state.
    pub tasks: BTreeMap<TaskState, u64>,
    /// Tasks whose framework has no scheduler now.
    pub tasks_unattended: u64,
    /// Tasks that were launched since the election.
    pub tasks_launched: u64,
    /// Tasks that have ended since the election and were acknowledged, by their last state.
    pub tasks_ended: BTreeMap<TaskState, u64>,
    /// Offers that are not answered.
    pub offers: u64,
    /// Offers that were made since the election.
    pub offers_made: u64,
    /// Registry changes that are not committed.
    pub proposals: u64,
    /// Size of the state that frameworks keep.
    pub state_bytes: u64,
    /// The most that it may have.
    pub state_bytes_max: u64,
    /// What the agents have that are not given up.
    pub capacity: Amounts,
    /// What is known of each role that a framework has or an operator gave a quota.
    pub roles: BTreeMap<String, RoleMetrics>,
}

/// How many agents there are. Each is in one of the first four.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AgentCounts {
    /// With a connection.
    pub connected: u64,
    /// Whose connection broke a moment ago.
    pub disconnected: u64,
    /// Not heard of since the election.
    pub recovered: u64,
    /// Given up for now.
    pub unreachable: u64,
    /// Of which operators let nothing be offered.
    pub deactivated: u64,
    /// Not unreachable, and with a broken default network.
    pub network_failed: u64,
    /// Whose disks are full.
    pub disk_full: u64,
    /// On which tasks are being ended.
    pub draining: u64,
    /// Of these, those whose tasks should have ended a minute ago.
    pub draining_late: u64,
}

/// How many frameworks there are. Each is in one of the first three.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FrameworkCounts {
    /// With a scheduler.
    pub connected: u64,
    /// Whose scheduler left.
    pub disconnected: u64,
    /// Not heard of since the election.
    pub recovered: u64,
    /// That are offered less than their share, because they held offers that others waited for, or read too slowly.
    pub held_back: u64,
}

/// What a role has, without the roles below it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RoleMetrics {
    /// In use by tasks and executors.
    pub allocated: Amounts,
    /// In offers that are not answered.
    pub offered: Amounts,
    /// What of its quota is in use, with the roles below it; empty without quota.
    pub consumed: Amounts,
    /// What its quota guarantees.
    pub guarantees: Amounts,
    /// What its quota limits it to.
    pub limits: Amounts,
    /// Frameworks that want offers in this role, and have none.
    pub waiting: u64,
}

/// Sums in which agents and tasks are not counted yet.
#[derive(Debug)]
pub struct PendingMetrics {
    metrics: ClusterMetrics,
    agents: Slots<AgentSlot, Agent>,
    tasks: Slots<TaskSlot, Task>,
    ping_interval: Duration,
}

impl PendingMetrics {
    /// Counts them, as they were then. Any thread may.
    pub fn count(self) -> ClusterMetrics {
        let mut metrics = self.metrics;
        for (_, agent) in self.agents.iter() {
            metrics.agents.add(agent, metrics.at);
            let silent_since = match &agent.phase {
                Phase::Recovered | Phase::Disconnected => Some(agent.away_since),
                // The latest ping may still be on its way.
                Phase::Attached(link) if link.unanswered > 1 => {
                    Some(metrics.at.minus(self.ping_interval * (link.unanswered - 1)))
                }
                Phase::Attached(_) | Phase::Unreachable { .. } => None,
            };
            metrics
                .silent
                .extend(silent_since.map(|since| (agent.id.clone(), since)));
            metrics.agents.disk_full += u64::from(agent.disk_full);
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
    /// Sums about the cluster; none while this master does not lead.
    pub fn metrics(&self, now: Timestamp) -> Option<PendingMetrics> {
        let leader = self.leader.as_deref()?;
        let mut metrics = ClusterMetrics {
            at: now,
            tasks_launched: leader.made.tasks,
            tasks_ended: leader.made.ended_tasks.clone(),
            offers: leader.offers.len() as u64,
            offers_made: leader.made.offers,
            proposals: (leader.proposals.len() + leader.pending.len()) as u64,
            state_bytes: self.registry.state.bytes(),
            state_bytes_max: self.config.state_bytes_max,
            roles: roles(leader),
            ..ClusterMetrics::default()
        };
        for (slot, framework) in leader.frameworks.iter() {
            let known = &mut metrics.frameworks;
            match framework.phase {
                framework::Phase::Connected(_) => known.connected += 1,
                framework::Phase::Away { recovered: true } => known.recovered += 1,
                framework::Phase::Away { recovered: false } => known.disconnected += 1,
            }
            if leader.framework_allocations[slot].trust.last_until().is_some() || framework.is_behind {
                known.held_back += 1;
                metrics.held_back.push(framework.id.clone());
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
        let drain = agent.standing.drain.filter(|drain| !drain.drained());
        if let Some(drain) = drain {
            let grace = drain.config.max_grace_period.map_or(0, |grace| grace.nanoseconds);
            let grace = Duration::from_nanos(u64::try_from(grace).unwrap_or_default());
            let due = Timestamp::from_millis_i64(drain.started_ms)
                .plus(grace)
                .plus(DRAIN_LATE);
            self.draining += 1;
            self.draining_late += u64::from(due < now);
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
    let mut roles: BTreeMap<String, RoleMetrics> = BTreeMap::new();
    for (slot, framework_role) in leader.framework_roles.iter() {
        let offered = offered.remove(&slot).unwrap_or_default();
        let role = roles.entry(framework_role.role.clone()).or_default();
        let is_served = leader.frameworks[framework_role.framework].stream().is_some();
        let is_wanting = is_served
            && framework_role.subscribed
            && !framework_role.suppressed
            && !leader.allocator().is_demand_met(slot);
        role.waiting += u64::from(is_wanting && offered.is_empty());
        let held = leader.allocator().held(slot);
        let allocated = held.iter().map(|(name, held)| {
            let offered = offered.get(name).copied().unwrap_or_default();
            (name, held.saturating_sub(offered))
        });
        add(&mut role.allocated, allocated);
        add(
            &mut role.offered,
            offered.iter().map(|(name, amount)| (name.as_str(), *amount)),
        );
    }
    roles
}
