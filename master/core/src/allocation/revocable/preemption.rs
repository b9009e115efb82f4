//! Recalls: what is lent on an agent is wanted by somebody whose turn it is.
//!
//! Offers that are not answered are rescinded at once. Where that is not enough, the tasks that were launched last are chosen, as
//! few as give back what is wanted; their frameworks are asked by inverse offers to end them, and when the grace is over they
//! are killed. What is wanted counts as held by who wants it from then on, so that it does not want the same from another
//! agent, too.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::v1::{self, DurationInfo, KillPolicy, TimeInfo, Unavailability};

use super::backing::bare;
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

/// A task that is taken back is killed after this, or sooner by its own kill policy: the grace was before.
const KILL_GRACE_MAX: Duration = Duration::from_secs(3);
/// A kill that has not ended a task is told again after this: the message may be lost with a connection.
const KILL_AGAIN: Duration = Duration::from_secs(10);

/// What is taken back on an agent.
#[derive(Debug, Clone)]
pub(super) struct Preemption {
    /// The tasks that have not ended then are killed.
    pub(super) deadline: Timestamp,
    pub(super) killed: bool,
    /// Who wants what; it is charged for it.
    pub(super) promised: Vec<(FrameworkRoleSlot, Resources)>,
    /// The tasks that are to end; a slot may have another task by now.
    tasks: BTreeMap<TaskSlot, (v1::FrameworkId, v1::TaskId)>,
}

impl Preemption {
    /// Whether it is for the claim.
    pub(super) fn is_for(&self, framework_role: FrameworkRoleSlot) -> bool {
        self.promised.iter().any(|(wants, _)| *wants == framework_role)
    }

    /// All that is wanted.
    pub(super) fn promised(&self) -> Resources {
        self.promised.iter().map(|(_, resources)| resources).sum()
    }

    /// Its tasks that have not ended.
    fn left(&self, allocation: &Allocation) -> Vec<TaskSlot> {
        let tasks = self.tasks.iter();
        let holds = |slot: TaskSlot, (framework, id): &(v1::FrameworkId, v1::TaskId)| {
            let task = allocation.tasks.get(slot);
            task.is_some_and(|task| {
                task.held && task.record.id() == *id && allocation.frameworks[task.framework].id == *framework
            })
        };
        tasks
            .filter(|(slot, key)| holds(**slot, key))
            .map(|(slot, _)| *slot)
            .collect()
    }
}

/// What a claim is charged for because it is on its way back to it.
pub(crate) fn promised(allocation: &Allocation, framework_role: FrameworkRoleSlot) -> Resources {
    let preemptions = allocation.revocable.preemptions.values();
    let of = preemptions.flat_map(|recall| &recall.promised);
    of.filter(|(wants, _)| *wants == framework_role)
        .map(|(_, resources)| resources)
        .sum()
}

/// A claim is about to be removed.
pub(crate) fn forget_framework_role(allocation: &mut Allocation, framework_role: FrameworkRoleSlot) {
    allocation.revocable.paces.remove(&framework_role);
    let preemptions = allocation.revocable.preemptions.iter();
    let promising = preemptions
        .filter(|(_, recall)| recall.is_for(framework_role))
        .map(|(agent, _)| *agent);
    let promising: Vec<AgentSlot> = promising.collect();
    for (agent, recall) in &mut allocation.revocable.preemptions {
        recall.promised.retain(|(wants, resources)| {
            if *wants == framework_role {
                allocation.allocator.credit(framework_role, resources);
                allocation.revocable.dirty.insert(*agent);
            }
            *wants != framework_role
        });
    }
    for agent in promising {
        update_lent(allocation, agent);
    }
}

/// Ends the recalls that are done, or that nobody wants any more, and asks who has not been asked; says whether any ended.
pub(super) fn progress(allocation: &mut Allocation, step: &mut Step<'_>, agents: &BTreeSet<AgentSlot>) -> bool {
    let mut ended = false;
    for agent in agents {
        let Some(recall) = allocation.revocable.preemptions.get(agent) else {
            continue;
        };
        let is_done = recall.left(allocation).is_empty();
        if is_done || (!recall.killed && !is_wanted(allocation, *agent, recall)) {
            end(allocation, step, *agent, is_done);
            ended = true;
        } else if !recall.killed {
            ask(allocation, step, *agent);
        }
    }
    ended
}

fn is_wanted(allocation: &Allocation, agent: AgentSlot, recall: &Preemption) -> bool {
    let wants = |framework_role: FrameworkRoleSlot| {
        let state = &allocation.framework_roles[framework_role];
        let framework = &allocation.frameworks[state.framework];
        let there = state.subscribed && !state.suppressed && !framework.removing && framework.stream().is_some();
        there && !allocation.allocator.is_demand_met(framework_role)
    };
    let there = allocation.agents.get(agent).is_some_and(|agent| agent.is_offered());
    there && recall.promised.iter().any(|(framework_role, _)| wants(*framework_role))
}

fn end(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot, done: bool) {
    allocation.timers.cancel(Timer::Preemption(agent));
    let Some(recall) = allocation.revocable.preemptions.remove(&agent) else {
        return;
    };
    if allocation.agents.get(agent).is_some() {
        inverse_offers::rescind_agent(allocation, step, agent, Cause::Preemption);
    }
    if done && !recall.killed {
        allocation.revocable.totals.returned += recall.tasks.len() as u64;
    }
    update_lent(allocation, agent);
    for (framework_role, resources) in recall.promised {
        allocation.allocator.credit(framework_role, &resources);
        if done {
            preemption_rate::came_back(allocation, framework_role, agent);
        }
    }
}

/// Recalls what is wanted on these agents; says whether something is free now.
pub(super) fn recall(allocation: &mut Allocation, step: &mut Step<'_>, agents: &BTreeSet<AgentSlot>) -> bool {
    let mut freed = false;
    for agent in agents {
        let lends =
            allocation.revocable.lending.contains(agent) && !allocation.revocable.preemptions.contains_key(agent);
        if !lends || allocation.agents.get(*agent).is_none() {
            continue;
        }
        let promised = wanted_on(allocation, step.now, *agent);
        if promised.is_empty() {
            continue;
        }
        if rescind_offers(allocation, step, *agent, &promised) {
            freed = true;
        } else {
            begin(allocation, step, *agent, promised);
        }
    }
    freed
}

/// Who wants what of what is lent on an agent.
fn wanted_on(allocation: &mut Allocation, now: Timestamp, agent: AgentSlot) -> Vec<(FrameworkRoleSlot, Resources)> {
    let backing = allocation.agent_usage[agent].backing.clone();
    if backing.is_empty() {
        return Vec::new();
    }
    let grants = allocation.allocator.reclaim(agent, &backing);
    let mut free = allocation.allocator.free(agent).cloned().unwrap_or_default();
    let mut promised = Vec::new();
    for (framework_role, resources) in grants {
        let there = resources.common(&free);
        free = free.without(&there);
        let back = resources.without(&there).common(&backing);
        let back = needed(allocation, framework_role, agent, &there, back);
        if !back.is_empty() && preemption_rate::may_recall(allocation, now, framework_role) {
            promised.push((framework_role, back));
        }
    }
    promised
}

/// What of it is of use to the claim beside what is there: of a declared demand as many shapes as fit, and all where none was declared.
fn needed(
    allocation: &Allocation,
    framework_role: FrameworkRoleSlot,
    agent: AgentSlot,
    there: &Resources,
    back: Resources,
) -> Resources {
    let Some(shapes) = demand::wanted(allocation, framework_role) else {
        return back;
    };
    let all = Quantities::of(&(there.clone() + &back));
    let mut needed = Quantities::default();
    for shape in shapes.iter().filter(|shape| shape.agent.is_none_or(|at| at == agent)) {
        for _ in 0..shape.count {
            let more = needed.plus(&shape.resources);
            if !all.contains(&more) {
                break;
            }
            needed = more;
        }
    }
    let there = Quantities::of(there);
    let mut taken: BTreeMap<String, u64> = BTreeMap::new();
    back.bounded(|entry| {
        let wanted = needed.get(entry.name()).thousandths();
        let taken = taken.entry(entry.name().to_owned()).or_default();
        let left = wanted.saturating_sub(there.get(entry.name()).thousandths() + *taken);
        *taken += left.min(entry.thousandths());
        Some(left)
    })
}

/// Takes back offers of what is wanted, the latest first.
fn rescind_offers(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    agent: AgentSlot,
    promised: &[(FrameworkRoleSlot, Resources)],
) -> bool {
    let mut missing = bare(&promised.iter().map(|(_, resources)| resources).sum());
    let numbers: Vec<OfferNumber> = allocation.agent_usage[agent].offers.iter().rev().copied().collect();
    let mut rescinded = false;
    for number in numbers {
        let lent = bare(&allocation.offers[&number].resources.revocable());
        if !missing.common(&lent).is_empty() {
            missing = missing.without(&lent);
            offers::rescind(allocation, step, number);
            rescinded = true;
        }
    }
    rescinded
}

/// When a task was first heard of, in seconds; one that was not is the latest.
fn started(task: &Task) -> f64 {
    let statuses = task.record.task().statuses;
    let first = statuses.first().and_then(|status| status.timestamp);
    first.unwrap_or(f64::INFINITY)
}

fn begin(
    allocation: &mut Allocation,
    step: &mut Step<'_>,
    agent: AgentSlot,
    promised: Vec<(FrameworkRoleSlot, Resources)>,
) {
    let mut missing = bare(&promised.iter().map(|(_, resources)| resources).sum());
    let tasks = allocation.agents[agent]
        .tasks
        .iter()
        .map(|slot| (*slot, &allocation.tasks[*slot]));
    let tasks = tasks.filter(|(_, task)| task.held);
    let mut tasks: Vec<(f64, TaskSlot, &Task)> = tasks.map(|(slot, task)| (started(task), slot, task)).collect();
    tasks.sort_by(|(one, ..), (other, ..)| other.total_cmp(one));
    let mut chosen = BTreeMap::new();
    for (_, slot, task) in tasks {
        let lent = bare(&task.resources.revocable());
        if !missing.common(&lent).is_empty() {
            missing = missing.without(&lent);
            chosen.insert(
                slot,
                (allocation.frameworks[task.framework].id.clone(), task.record.id()),
            );
        }
    }
    if chosen.is_empty() {
        // What is left of tasks of removed frameworks: it is being killed already.
        return;
    }
    for (framework_role, resources) in &promised {
        allocation.allocator.charge(*framework_role, resources);
    }
    allocation.revocable.totals.recalled += chosen.len() as u64;
    let deadline = step.now.plus(step.config.revocable_grace);
    let recall = Preemption {
        deadline,
        killed: false,
        promised,
        tasks: chosen,
    };
    allocation.revocable.preemptions.insert(agent, recall);
    update_lent(allocation, agent);
    allocation.timers.set(Timer::Preemption(agent), deadline);
    ask(allocation, step, agent);
}

/// Asks the frameworks of the tasks to give back what they hold.
fn ask(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    let recall = &allocation.revocable.preemptions[&agent];
    let window = Unavailability {
        start: TimeInfo {
            nanoseconds: recall.deadline.as_nanos_i64(),
        },
        duration: None,
    };
    let mut asked: BTreeMap<FrameworkSlot, Vec<v1::Resource>> = BTreeMap::new();
    for slot in recall.left(allocation) {
        let task = &allocation.tasks[slot];
        let role = &allocation.framework_roles[task.framework_role].role;
        let lent = task.resources.revocable().allocate(role).to_wire();
        asked.entry(task.framework).or_default().extend(lent);
    }
    for (framework, resources) in asked {
        let key = (agent, framework, Cause::Preemption);
        if allocation.frameworks[framework].stream().is_some() && !inverse_offers::is_asked(allocation, key) {
            let offer = inverse_offers::ask(allocation, step.now, key, window, resources);
            send::event(
                allocation,
                step,
                framework,
                scheduler_events::inverse_offers(vec![offer]),
            );
        }
    }
}

/// The grace of a recall is over, or a kill is to be told again.
pub(crate) fn due(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    let Some(recall) = allocation.revocable.preemptions.get(&agent) else {
        return;
    };
    let (first, left, all) = (!recall.killed, recall.left(allocation), recall.tasks.len());
    if let Some(recall) = allocation.revocable.preemptions.get_mut(&agent) {
        recall.killed = true;
    }
    if first {
        let totals = &mut allocation.revocable.totals;
        totals.killed += left.len() as u64;
        totals.returned += (all - left.len()) as u64;
    }
    for slot in left {
        let task = &mut allocation.tasks[slot];
        task.preempted = true;
        let own = task.record.task().kill_policy.and_then(|policy| policy.grace_period);
        let most = KILL_GRACE_MAX.as_nanos() as i64;
        let grace = own.map_or(most, |own| own.nanoseconds.clamp(0, most));
        let policy = KillPolicy {
            grace_period: Some(DurationInfo { nanoseconds: grace }),
        };
        send::kill(allocation, step, slot, Some(policy));
    }
    allocation
        .timers
        .set(Timer::Preemption(agent), step.now.plus(KILL_AGAIN));
    allocation.revocable.dirty.insert(agent);
}
