//! Preemption: reclaims revocable resources when the allocator would grant them to their owner.
//!
//! Outstanding revocable offers are rescinded first. If that is not enough, the most recently launched tasks are chosen
//! as *victims* until they cover the need. Their frameworks get inverse offers, which ask them to stop the tasks, and
//! the tasks are killed after the grace period. The *preemptor* is the framework that wants the resources. The
//! resources count towards the preemptor's allocation immediately, so that it does not also preempt the same amount on
//! another agent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::{self, Unavailability};

use super::backing::normalize;
use super::{preemption_rate, update_lent};
use crate::allocation::allocator::Quantities;
use crate::allocation::inverse_offers::{self, Cause};
use crate::allocation::{Allocation, demand, offers};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::Task;
use crate::state::time::Timestamp;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

/// The retry interval for kills, which can be lost with a connection.
const KILL_RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub(super) struct Preemption {
    /// The time at which the remaining tasks are killed.
    pub(super) deadline: Timestamp,
    pub(super) killed: bool,
    /// The preemptors, each with the resources that it will get. These already count towards its allocation.
    pub(super) promised: Vec<(FrameworkRoleSlot, Resources)>,
    /// The victims. Their ids are stored because a slot may be reused for another task.
    tasks: BTreeMap<TaskSlot, (v1::FrameworkId, v1::TaskId)>,
}

impl Preemption {
    /// Returns true if the framework role is one of the preemptors.
    pub(super) fn is_for(&self, framework_role: FrameworkRoleSlot) -> bool {
        self.promised.iter().any(|(preemptor, _)| *preemptor == framework_role)
    }

    pub(super) fn promised(&self) -> Resources {
        self.promised.iter().map(|(_, resources)| resources).sum()
    }

    /// Returns the victims that still hold resources.
    fn remaining_victims(&self, allocation: &Allocation) -> Vec<TaskSlot> {
        let tasks = self.tasks.iter();
        let holds_resources = |slot: TaskSlot, (framework, id): &(v1::FrameworkId, v1::TaskId)| {
            let task = allocation.tasks.get(slot);
            task.is_some_and(|task| {
                task.holds_resources
                    && task.record.id() == *id
                    && allocation.frameworks[task.framework].id == *framework
            })
        };
        tasks
            .filter(|(slot, key)| holds_resources(**slot, key))
            .map(|(slot, _)| *slot)
            .collect()
    }
}

/// Returns the resources charged to a framework role for preemptions in progress.
pub(crate) fn promised_to(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> Resources {
    let preemptions = allocation.revocable.preemptions.values();
    let promises = preemptions.flat_map(|preemption| &preemption.promised);
    promises
        .filter(|(preemptor, _)| *preemptor == framework_role)
        .map(|(_, resources)| resources)
        .sum()
}

/// Removes a framework role, which is about to be deleted, from all preemptions that it has started.
pub(crate) fn forget_framework_role(allocation: &mut Allocation, framework_role: FrameworkRoleSlot) {
    allocation.revocable.rates.remove(&framework_role);
    let preemptions = allocation.revocable.preemptions.iter();
    let affected_agents = preemptions
        .filter(|(_, preemption)| preemption.is_for(framework_role))
        .map(|(agent, _)| *agent);
    let affected_agents: Vec<AgentSlot> = affected_agents.collect();
    for (agent, preemption) in &mut allocation.revocable.preemptions {
        preemption.promised.retain(|(preemptor, resources)| {
            if *preemptor == framework_role {
                allocation.allocator.credit(framework_role, resources);
                allocation.revocable.dirty.insert(*agent);
            }
            *preemptor != framework_role
        });
    }
    for agent in affected_agents {
        update_lent(allocation, agent);
    }
}

/// Ends preemptions that are complete or no longer needed, and sends missing inverse offers. Returns true if one ended.
pub(super) fn advance(allocation: &mut Allocation, step: &mut Step<'_>, agents: &BTreeSet<AgentSlot>) -> bool {
    let mut ended = false;
    for agent in agents {
        let Some(preemption) = allocation.revocable.preemptions.get(agent) else {
            continue;
        };
        let is_done = preemption.remaining_victims(allocation).is_empty();
        if is_done || (!preemption.killed && !is_contended(allocation, *agent, preemption)) {
            finish(allocation, step, *agent, is_done);
            ended = true;
        } else if !preemption.killed {
            send_inverse_offers(allocation, step, *agent);
        }
    }
    ended
}

fn is_contended(allocation: &Allocation, agent: AgentSlot, preemption: &Preemption) -> bool {
    let still_wants = |framework_role: FrameworkRoleSlot| {
        let state = &allocation.framework_roles[framework_role];
        let framework = &allocation.frameworks[state.framework];
        let is_active = state.subscribed && !state.suppressed && !framework.removing && framework.stream().is_some();
        is_active && !allocation.allocator.is_demand_met(framework_role)
    };
    let is_offered = allocation.agents.get(agent).is_some_and(|agent| agent.is_offered());
    is_offered
        && preemption
            .promised
            .iter()
            .any(|(framework_role, _)| still_wants(*framework_role))
}

fn finish(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot, done: bool) {
    allocation.timers.cancel(Timer::Preemption(agent));
    let Some(preemption) = allocation.revocable.preemptions.remove(&agent) else {
        return;
    };
    if allocation.agents.get(agent).is_some() {
        inverse_offers::rescind_agent(allocation, step, agent, Cause::Preemption);
    }
    if done && !preemption.killed {
        allocation.revocable.totals.returned += preemption.tasks.len() as u64;
    }
    update_lent(allocation, agent);
    for (framework_role, resources) in preemption.promised {
        allocation.allocator.credit(framework_role, &resources);
        if done {
            preemption_rate::on_completed(allocation, framework_role, agent);
        }
    }
}

/// Starts the necessary preemptions on these agents. Returns true if resources were freed immediately.
pub(super) fn preempt(allocation: &mut Allocation, step: &mut Step<'_>, agents: &BTreeSet<AgentSlot>) -> bool {
    let mut freed = false;
    for agent in agents {
        let is_lending =
            allocation.revocable.lending.contains(agent) && !allocation.revocable.preemptions.contains_key(agent);
        if !is_lending || allocation.agents.get(*agent).is_none() {
            continue;
        }
        let promised = find_preemptors(allocation, step.now, *agent);
        if promised.is_empty() {
            continue;
        }
        if rescind_offers(allocation, step, *agent, &promised) {
            freed = true;
        } else {
            start(allocation, step, *agent, promised);
        }
    }
    freed
}

/// Returns the framework roles that would preempt lent resources on an agent, and the amounts.
fn find_preemptors(
    allocation: &mut Allocation,
    now: Timestamp,
    agent: AgentSlot,
) -> Vec<(FrameworkRoleSlot, Resources)> {
    let backing = allocation.agent_usage[agent].backing.clone();
    if backing.is_empty() {
        return Vec::new();
    }
    let grants = allocation.allocator.simulate_reclaim(agent, &backing);
    let mut free = allocation.allocator.free(agent).cloned().unwrap_or_default();
    let mut promised = Vec::new();
    for (framework_role, resources) in grants {
        let already_free = resources.common(&free);
        free = free.without(&already_free);
        let reclaimed = resources.without(&already_free).common(&backing);
        let reclaimed = needed_part(allocation, framework_role, agent, &already_free, reclaimed);
        if !reclaimed.is_empty() && preemption_rate::may_preempt(allocation, now, framework_role) {
            promised.push((framework_role, reclaimed));
        }
    }
    promised
}

/// Returns the part of `reclaimed` that the framework role needs in addition to `already_free`: enough for the shapes
/// of its declared demand that fit, or everything if it declared none.
fn needed_part(
    allocation: &Allocation,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    already_free: &Resources,
    reclaimed: Resources,
) -> Resources {
    let Some(shapes) = demand::unmet_shapes(allocation, framework_role) else {
        return reclaimed;
    };
    let total = Quantities::from_resources(&(already_free.clone() + &reclaimed));
    let mut needed = Quantities::default();
    for shape in shapes
        .iter()
        .filter(|shape| shape.agent.is_none_or(|pinned| pinned == agent))
    {
        for _ in 0..shape.count {
            let next = needed.plus(&shape.resources);
            if !total.contains(&next) {
                break;
            }
            needed = next;
        }
    }
    let already_free = Quantities::from_resources(already_free);
    let mut taken: BTreeMap<String, u64> = BTreeMap::new();
    reclaimed.bounded(|entry| {
        let wanted = needed.get(entry.name()).thousandths();
        let taken = taken.entry(entry.name().to_owned()).or_default();
        let shortfall = wanted.saturating_sub(already_free.get(entry.name()).thousandths() + *taken);
        *taken += shortfall.min(entry.thousandths());
        Some(shortfall)
    })
}

/// Rescinds revocable offers that cover the promised resources, newest first.
fn rescind_offers(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    agent: AgentSlot,
    promised: &[(FrameworkRoleSlot, Resources)],
) -> bool {
    let mut missing = normalize(&promised.iter().map(|(_, resources)| resources).sum());
    let numbers: Vec<OfferNumber> = allocation.agent_usage[agent].offers.iter().rev().copied().collect();
    let mut rescinded = false;
    for number in numbers {
        let lent = normalize(&allocation.offers[&number].resources.revocable());
        if !missing.common(&lent).is_empty() {
            missing = missing.without(&lent);
            offers::rescind(allocation, step, number);
            rescinded = true;
        }
    }
    rescinded
}

/// Returns the timestamp of a task's first status, in seconds. A task without a status counts as the newest.
fn start_time(task: &Task) -> f64 {
    let statuses = task.record.task().statuses;
    let first = statuses.first().and_then(|status| status.timestamp);
    first.unwrap_or(f64::INFINITY)
}

fn start(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    agent: AgentSlot,
    promised: Vec<(FrameworkRoleSlot, Resources)>,
) {
    let mut missing = normalize(&promised.iter().map(|(_, resources)| resources).sum());
    let tasks = allocation.agents[agent]
        .tasks
        .iter()
        .map(|slot| (*slot, &allocation.tasks[*slot]));
    let tasks = tasks.filter(|(_, task)| task.holds_resources);
    let mut tasks: Vec<(f64, TaskSlot, &Task)> = tasks.map(|(slot, task)| (start_time(task), slot, task)).collect();
    tasks.sort_by(|(a, ..), (b, ..)| b.total_cmp(a));
    let mut victims = BTreeMap::new();
    for (_, slot, task) in tasks {
        let lent = normalize(&task.resources.revocable());
        if !missing.common(&lent).is_empty() {
            missing = missing.without(&lent);
            victims.insert(
                slot,
                (allocation.frameworks[task.framework].id.clone(), task.record.id()),
            );
        }
    }
    if victims.is_empty() {
        // Only orphans of removed frameworks remain, and they are already being killed.
        return;
    }
    for (framework_role, resources) in &promised {
        allocation.allocator.charge(*framework_role, resources);
    }
    allocation.revocable.totals.preempted += victims.len() as u64;
    let deadline = step.now.plus(step.config.revocable_grace);
    let preemption = Preemption {
        deadline,
        killed: false,
        promised,
        tasks: victims,
    };
    allocation.revocable.preemptions.insert(agent, preemption);
    update_lent(allocation, agent);
    allocation.timers.set(Timer::Preemption(agent), deadline);
    send_inverse_offers(allocation, step, agent);
}

fn send_inverse_offers(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    let preemption = &allocation.revocable.preemptions[&agent];
    let window = Unavailability {
        start: preemption.deadline.to_wire(),
        duration: None,
    };
    let mut by_framework: BTreeMap<FrameworkSlot, Vec<v1::Resource>> = BTreeMap::new();
    for slot in preemption.remaining_victims(allocation) {
        let task = &allocation.tasks[slot];
        let role = &allocation.framework_roles[task.framework_role].role;
        let lent = task.resources.revocable().allocate(role).to_wire();
        by_framework.entry(task.framework).or_default().extend(lent);
    }
    for (framework, resources) in by_framework {
        let key = (agent, framework, Cause::Preemption);
        if allocation.frameworks[framework].stream().is_some() && !inverse_offers::exists(allocation, key) {
            let offer = inverse_offers::create(allocation, step.now, key, window, resources);
            send::event(
                allocation,
                step,
                framework,
                scheduler_events::inverse_offers(vec![offer]),
            );
        }
    }
}

/// Kills the victims when the grace period ends, and retries the kills.
pub(crate) fn on_deadline(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    let Some(preemption) = allocation.revocable.preemptions.get(&agent) else {
        return;
    };
    let (first, remaining_victims, total) = (
        !preemption.killed,
        preemption.remaining_victims(allocation),
        preemption.tasks.len(),
    );
    if let Some(preemption) = allocation.revocable.preemptions.get_mut(&agent) {
        preemption.killed = true;
    }
    if first {
        let totals = &mut allocation.revocable.totals;
        totals.killed += remaining_victims.len() as u64;
        totals.returned += (total - remaining_victims.len()) as u64;
    }
    for slot in remaining_victims {
        allocation.tasks[slot].preempted = true;
        send::kill_preempted(allocation, step, slot);
    }
    allocation
        .timers
        .set(Timer::Preemption(agent), step.now.plus(KILL_RETRY_INTERVAL));
    allocation.revocable.dirty.insert(agent);
}
