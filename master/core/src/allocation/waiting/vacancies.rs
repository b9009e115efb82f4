//! Vacancies: holds on the resources that the tasks of a long-running workload have left, for their successors.
//!
//! A task names its workload in a label, and its scheduler declares the size of that workload. The step that frees the
//! task's resources also withholds them, so the scheduler does not race with other frameworks. The workload's waiters
//! can use them like free resources, and are [served first](super::successors). A vacancy ends when a task of the
//! workload takes it, or when the workload's tasks and vacancies exceed the declared size.
//!
//! Each agent keeps a copy of its vacancies, and returns it to the next leader. So they are withheld again before the
//! agent is offered, even if the scheduler was lost together with the leader.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::internal::link::{self, master_message::Body as ToAgent};
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use super::waiter::Waiter;
use crate::allocation::allocator::ResourceVector;
use crate::allocation::member_shape::is_interchangeable;
use crate::allocation::withheld_resources::{self, WithheldResources};
use crate::allocation::{Allocation, framework_roles, quota};
use crate::state::config::PlantedBug;
use crate::state::send;
use crate::state::sequence_numbers::WithheldNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot, TaskSlot};
use crate::state::step::Step;
use crate::state::task::Task;
use crate::state::time::Timestamp;

/// A workload has recovered once a task has run for this long, or it has had no vacancy for this long.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(60);
/// The time that a scheduler has to declare its workloads after it has subscribed.
const DECLARATION_TIMEOUT: Duration = Duration::from_secs(30);

/// A framework role, and the name of one of its workloads.
pub(crate) type WorkloadKey = (FrameworkRoleSlot, Arc<str>);

#[derive(Debug, Default)]
pub(crate) struct Vacancies {
    workloads: BTreeMap<WorkloadKey, Workload>,
    by_agent: BTreeMap<AgentSlot, BTreeMap<WorkloadKey, Vacancy>>,
    subscribed_at: BTreeMap<FrameworkSlot, Timestamp>,
    /// The workloads of the tasks that have terminated in this step, each with the task's launch time.
    terminated: Vec<(WorkloadKey, Timestamp)>,
    /// The workloads that may exceed their size.
    untrimmed: BTreeSet<WorkloadKey>,
    /// The agents whose vacancies may not withhold what they should.
    unfilled: BTreeSet<AgentSlot>,
    /// The agents whose copy is outdated.
    unsent: BTreeSet<AgentSlot>,
}

#[derive(Debug, Default)]
struct Workload {
    /// The resources of one task and the number of tasks, once the current scheduler has declared them.
    size: Option<(Resources, usize)>,
    /// The amounts of the tasks that hold resources.
    running: ResourceVector,
    /// The agents with a vacancy, oldest first.
    agents: Vec<AgentSlot>,
    /// The time of the first termination since the workload was last stable.
    failing_since: Timestamp,
    /// The last time at which it had a vacancy.
    vacant_at: Option<Timestamp>,
}

/// The resources that one workload has left on one agent.
#[derive(Debug, Default)]
struct Vacancy {
    resources: Resources,
    /// The part that is neither offered to the workload nor lent.
    withheld: Option<WithheldNumber>,
    /// The tasks that have left it. The agent reports them too, until their termination is acknowledged.
    predecessors: Vec<v1::TaskId>,
}

impl Vacancies {
    pub(super) fn is_empty(&self) -> bool {
        self.by_agent.is_empty()
    }

    pub(super) fn withheld_count(&self) -> usize {
        let vacancies = self.by_agent.values().flat_map(BTreeMap::values);
        vacancies.filter(|vacancy| vacancy.withheld.is_some()).count()
    }

    pub(super) fn mark_changed(&mut self, agent: AgentSlot) {
        if self.by_agent.contains_key(&agent) {
            self.unfilled.insert(agent);
        }
    }

    /// Has all vacancies checked again, because time has passed or a limit has changed.
    pub(crate) fn mark_all_changed(&mut self) {
        self.unfilled.extend(self.by_agent.keys());
        self.untrimmed
            .extend(self.by_agent.values().flat_map(BTreeMap::keys).cloned());
    }

    /// Sets the size of a workload. A count of 0 ends it.
    pub(crate) fn declare(&mut self, key: WorkloadKey, task: Resources, count: usize) {
        self.edit(&key).size = Some((task, count));
    }

    /// Iterates over the resources of one task of each declared workload of a framework role.
    pub(crate) fn declared(&self, framework_role: FrameworkRoleSlot) -> impl Iterator<Item = &Resources> {
        let from = self.workloads.range((framework_role, Arc::from(""))..);
        from.take_while(move |((owner, _), _)| *owner == framework_role)
            .filter_map(|(_, workload)| workload.size.as_ref())
            .filter_map(|(task, count)| (*count > 0).then_some(task))
    }

    pub(crate) fn is_declared(&self, key: &WorkloadKey) -> bool {
        let size = self.workloads.get(key).and_then(|workload| workload.size.as_ref());
        size.is_some_and(|(_, count)| *count > 0)
    }

    /// Returns the agents on which a workload has a vacancy.
    pub(super) fn agents(&self, key: Option<&WorkloadKey>) -> &[AgentSlot] {
        let workload = key.and_then(|key| self.workloads.get(key));
        workload.map_or(&[], |workload| &workload.agents)
    }

    /// Iterates over all vacancies, each with the time since which its workload has been failing.
    pub(super) fn all(&self) -> impl Iterator<Item = (AgentSlot, &WorkloadKey, Timestamp)> {
        let agents = self.by_agent.iter();
        let keys = agents.flat_map(|(agent, vacancies)| vacancies.keys().map(move |key| (*agent, key)));
        keys.map(|(agent, key)| (agent, key, self.workloads[key].failing_since))
    }

    /// Returns the workloads with a vacancy on an agent.
    pub(super) fn keys_on(&self, agent: AgentSlot) -> Vec<WorkloadKey> {
        let vacancies = self.by_agent.get(&agent).into_iter();
        vacancies.flat_map(BTreeMap::keys).cloned().collect()
    }

    fn get(&self, agent: AgentSlot, key: &WorkloadKey) -> Option<&Vacancy> {
        self.by_agent.get(&agent)?.get(key)
    }

    fn get_mut(&mut self, agent: AgentSlot, key: &WorkloadKey) -> Option<&mut Vacancy> {
        self.by_agent.get_mut(&agent)?.get_mut(key)
    }

    fn edit(&mut self, key: &WorkloadKey) -> &mut Workload {
        self.untrimmed.insert(key.clone());
        self.workloads.entry(key.clone()).or_default()
    }

    /// Adds resources to a workload's vacancy on an agent.
    pub(super) fn grow(&mut self, agent: AgentSlot, key: &WorkloadKey, resources: &Resources, tasks: &[v1::TaskId]) {
        let agents = &mut self.edit(key).agents;
        agents.retain(|other| *other != agent);
        agents.push(agent);
        let vacancy = self.by_agent.entry(agent).or_default().entry(key.clone()).or_default();
        vacancy.resources += resources;
        vacancy.predecessors.extend_from_slice(tasks);
        self.unfilled.insert(agent);
        self.unsent.insert(agent);
    }
}

fn key_of(task: &Task) -> Option<WorkloadKey> {
    Some((task.framework_role, task.workload.clone()?))
}

/// Returns the resources that a vacancy withholds.
pub(super) fn held<'a>(allocation: &'a Allocation, agent: AgentSlot, key: &WorkloadKey) -> Option<&'a Resources> {
    let number = allocation.waiting.vacancies.get(agent, key)?.withheld?;
    Some(&allocation.withheld.get(&number)?.resources)
}

/// Returns the resources that are withheld on an agent for the waiter's workload.
pub(super) fn held_for<'a>(allocation: &'a Allocation, waiter: &Waiter, agent: AgentSlot) -> Option<&'a Resources> {
    held(allocation, agent, waiter.workload.as_ref()?)
}

/// Returns the amounts that are withheld on these agents for the waiter's workload.
pub(super) fn amounts_for(allocation: &Allocation, waiter: &Waiter, agents: &[AgentSlot]) -> ResourceVector {
    let mut sum = ResourceVector::default();
    for held in agents.iter().filter_map(|agent| held_for(allocation, waiter, *agent)) {
        sum.add(&allocation.allocator.amounts(held));
    }
    sum
}

/// Frees the resources of a vacancy until the next [`refill`].
pub(super) fn release(allocation: &mut Allocation, agent: AgentSlot, key: &WorkloadKey) {
    let vacancy = allocation.waiting.vacancies.get_mut(agent, key);
    if let Some(number) = vacancy.and_then(|vacancy| vacancy.withheld.take()) {
        withheld_resources::release(allocation, number);
        allocation.waiting.vacancies.unfilled.insert(agent);
    }
}

/// Takes up to these amounts out of a vacancy, and returns what it did not have.
pub(super) fn shrink(
    allocation: &mut Allocation,
    agent: AgentSlot,
    key: &WorkloadKey,
    mut amounts: ResourceVector,
) -> ResourceVector {
    let Some(vacancy) = allocation.waiting.vacancies.get(agent, key) else {
        return amounts;
    };
    let taken = allocation.allocator.limited_to(&vacancy.resources, amounts.clone());
    if !taken.is_empty() {
        amounts.subtract(&allocation.allocator.amounts(&taken));
        subtract(allocation, agent, key, &taken);
    }
    amounts
}

fn subtract(allocation: &mut Allocation, agent: AgentSlot, key: &WorkloadKey, resources: &Resources) {
    release(allocation, agent, key);
    let vacancies = &mut allocation.waiting.vacancies;
    let Some(vacancy) = vacancies.get_mut(agent, key) else {
        return;
    };
    vacancy.resources = vacancy.resources.without(resources);
    if vacancy.resources.is_empty() {
        return remove(allocation, agent, key);
    }
    vacancies.unsent.insert(agent);
}

fn remove(allocation: &mut Allocation, agent: AgentSlot, key: &WorkloadKey) {
    release(allocation, agent, key);
    let vacancies = &mut allocation.waiting.vacancies;
    vacancies.edit(key).agents.retain(|other| *other != agent);
    vacancies.unsent.insert(agent);
    if let Some(on_agent) = vacancies.by_agent.get_mut(&agent) {
        on_agent.remove(key);
        if on_agent.is_empty() {
            vacancies.by_agent.remove(&agent);
        }
    }
}

/// Lets a new task take its workload's vacancy, before its resources count as in use.
pub(crate) fn on_launched(allocation: &mut Allocation, slot: TaskSlot) {
    let task = &allocation.tasks[slot];
    if let Some(key) = key_of(task) {
        subtract(allocation, task.agent, &key, &task.resources.clone());
    }
}

/// Records that a task has begun or ceased to hold resources.
pub(crate) fn count_running(allocation: &mut Allocation, slot: TaskSlot) {
    let task = &allocation.base.tasks[slot];
    let Some(key) = key_of(task) else { return };
    let amounts = allocation.allocator.amounts(&task.resources);
    let running = &mut allocation.waiting.vacancies.edit(&key).running;
    if task.holds_resources {
        running.add(&amounts);
    } else {
        running.subtract(&amounts);
    }
}

/// Turns the resources that a long-running task has freed into a vacancy, unless they are lost with its agent. The
/// task's state may not be terminal yet. It is idempotent.
pub(crate) fn vacate(allocation: &mut Allocation, slot: TaskSlot) {
    let task = &allocation.tasks[slot];
    let is_connected = allocation.agents[task.agent].connection().is_some();
    let Some(key) = key_of(task).filter(|_| !task.holds_resources && is_connected) else {
        return;
    };
    let task = &mut allocation.base.tasks[slot];
    task.workload = None;

    let vacancies = &mut allocation.waiting.vacancies;
    let id = task.record.id();
    let is_counted = vacancies
        .get(task.agent, &key)
        .is_some_and(|vacancy| vacancy.predecessors.contains(&id));
    let resources = task.resources.filter(is_interchangeable);
    if !is_counted && task.lifetime.is_long_running() && !resources.is_empty() {
        vacancies.grow(task.agent, &key, &resources, &[id]);
        allocation.waiting.declines.forget_workload(&key);
        vacancies.terminated.push((key, task.launched_at));
    }
}

/// Handles the copy of a registering agent. It counts only if `is_new`: this leader has not seen the agent before.
pub(crate) fn on_registered(
    allocation: &mut Allocation,
    now: Timestamp,
    agent: AgentSlot,
    copy: &[link::Vacancy],
    is_new: bool,
) {
    if !copy.is_empty() || allocation.waiting.vacancies.by_agent.contains_key(&agent) {
        allocation.waiting.vacancies.unsent.insert(agent);
    }
    for reported in copy.iter().filter(|_| is_new) {
        let framework = allocation.framework_ids.get(&reported.framework_id).copied();
        let (Some(framework), Ok(resources)) = (framework, Resources::from_wire(&reported.resources)) else {
            continue;
        };
        if proffer_proto::roles::check(&reported.role, "role").is_err() {
            continue;
        }
        let framework_role = framework_roles::get_or_create(allocation, framework, &reported.role);
        let key = (framework_role, Arc::from(reported.workload.as_str()));
        let vacancies = &mut allocation.waiting.vacancies;
        vacancies.grow(agent, &key, &resources, &reported.predecessors);
        let workload = vacancies.edit(&key);
        let failing_since = Timestamp(reported.failing_since_ms).min(now);
        workload.failing_since = workload.failing_since.max(failing_since);
        workload.vacant_at = Some(now);
    }
}

/// Forgets the declarations of a framework's previous scheduler. The vacancies wait for those of the new one.
pub(crate) fn on_subscribed(allocation: &mut Allocation, framework: FrameworkSlot, now: Timestamp) {
    allocation.waiting.vacancies.subscribed_at.insert(framework, now);
    for key in keys_of(allocation, framework) {
        allocation.waiting.vacancies.edit(&key).size = None;
    }
}

fn keys_of(allocation: &Allocation, framework: FrameworkSlot) -> Vec<WorkloadKey> {
    let keys = allocation.waiting.vacancies.workloads.keys();
    let own = keys.filter(|(framework_role, _)| allocation.framework_roles[*framework_role].framework == framework);
    own.cloned().collect()
}

pub(super) fn forget_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    allocation.waiting.vacancies.subscribed_at.remove(&framework);
    for key in keys_of(allocation, framework) {
        for agent in allocation.waiting.vacancies.agents(Some(&key)).to_vec() {
            remove(allocation, agent, &key);
        }
        allocation.waiting.vacancies.workloads.remove(&key);
    }
}

pub(crate) fn forget_agent(allocation: &mut Allocation, agent: AgentSlot) {
    for key in allocation.waiting.vacancies.keys_on(agent) {
        remove(allocation, agent, &key);
    }
}

/// Brings all vacancies up to date. It must run before free resources go to anyone else.
pub(super) fn update(allocation: &mut Allocation, step: &mut Step<'_>) {
    let vacancies = &mut allocation.waiting.vacancies;
    for (key, launched_at) in std::mem::take(&mut vacancies.terminated) {
        let Some(workload) = vacancies.workloads.get_mut(&key) else {
            continue;
        };
        let is_old = |time: Timestamp| step.now.since(time) >= STABLE_AFTER;
        if is_old(launched_at) || workload.vacant_at.is_none_or(is_old) {
            workload.failing_since = step.now;
        }
    }
    while let Some(key) = allocation.waiting.vacancies.untrimmed.pop_first() {
        trim(allocation, step, &key);
    }
    refill(allocation, step);
    for agent in std::mem::take(&mut allocation.waiting.vacancies.unsent) {
        if allocation.agents.get(agent).is_some() {
            send_copy(allocation, step, agent);
        }
    }
}

/// Returns true if the scheduler of a framework role has not had the time to declare its workloads.
fn awaits_declaration(allocation: &Allocation, framework_role: FrameworkRoleSlot, now: Timestamp) -> bool {
    let framework = allocation.framework_roles[framework_role].framework;
    let subscribed_at = allocation.waiting.vacancies.subscribed_at.get(&framework);
    allocation.frameworks[framework].stream().is_none()
        || subscribed_at.is_none_or(|time| now.since(*time) < DECLARATION_TIMEOUT)
}

/// Shrinks a workload's vacancies to its size: first those on agents that are not offered, and then the oldest.
fn trim(allocation: &mut Allocation, step: &Step<'_>, key: &WorkloadKey) {
    let vacancies = &mut allocation.waiting.vacancies;
    let Some(workload) = vacancies.workloads.get_mut(key) else {
        return;
    };
    if workload.agents.is_empty() {
        if workload.running.is_zero() && workload.size.as_ref().is_none_or(|(_, count)| *count == 0) {
            vacancies.workloads.remove(key);
        }
        return;
    }
    workload.vacant_at = Some(step.now);

    let vacancies = &allocation.waiting.vacancies;
    let workload = &vacancies.workloads[key];
    let size = match &workload.size {
        _ if step.config.has_planted_bug(PlantedBug::VacanciesOffered) => ResourceVector::default(),
        Some((task, count)) => allocation.allocator.amounts(task).times(*count),
        None if awaits_declaration(allocation, key.0, step.now) => return,
        None => ResourceVector::default(),
    };
    let mut excess = workload.running.clone();
    for vacancy in workload.agents.iter().filter_map(|agent| vacancies.get(*agent, key)) {
        excess.add(&allocation.allocator.amounts(&vacancy.resources));
    }
    excess.subtract(&size);

    let mut agents = workload.agents.clone();
    agents.sort_by_key(|agent| allocation.allocator.is_agent_active(*agent));
    for agent in agents {
        if size.is_zero() {
            remove(allocation, agent, key);
        } else if !excess.is_zero() {
            excess = shrink(allocation, agent, key, excess);
        }
    }
}

/// Withholds the free resources that belong to the vacancies of changed agents.
pub(super) fn refill(allocation: &mut Allocation, step: &Step<'_>) {
    while let Some(agent) = allocation.waiting.vacancies.unfilled.first().copied() {
        for key in allocation.waiting.vacancies.keys_on(agent) {
            release(allocation, agent, &key);
            let resources = to_withhold(allocation, step, agent, &key);
            if resources.is_empty() {
                continue;
            }
            let owner = (allocation.framework_roles[key.0].framework, key.0);
            let withheld = WithheldResources {
                is_held: true,
                ..WithheldResources::new(agent, Some(owner), resources)
            };
            let number = withheld_resources::withhold(allocation, withheld);
            if let Some(vacancy) = allocation.waiting.vacancies.get_mut(agent, &key) {
                vacancy.withheld = Some(number);
            }
        }
        allocation.waiting.vacancies.unfilled.remove(&agent);
    }
}

fn to_withhold(allocation: &Allocation, step: &Step<'_>, agent: AgentSlot, key: &WorkloadKey) -> Resources {
    let vacancies = &allocation.waiting.vacancies;
    let (Some(vacancy), Some(free)) = (vacancies.get(agent, key), allocation.allocator.free(agent)) else {
        return Resources::new();
    };
    let is_expired = step.now.since(vacancies.workloads[key].failing_since) >= step.config.gang_wait_max;
    if is_expired || !allocation.allocator.is_agent_active(agent) {
        return Resources::new();
    }

    let mut resources = vacancy.resources.clone();
    for offer in allocation
        .offers_on(agent)
        .filter(|offer| offer.framework_role == key.0)
    {
        let request = offer.dedication.as_ref().map(|dedication| &dedication.request);
        if request.is_some_and(|request| request.workload.as_ref() == Some(&key.1)) {
            resources = resources.without(&offer.resources);
        }
    }
    quota::within_limits(allocation, step, key.0, free.common(&resources))
}

fn send_copy(allocation: &mut Allocation, step: &mut Step<'_>, agent: AgentSlot) {
    let base = &allocation.base;
    let Vacancies {
        by_agent, workloads, ..
    } = &mut allocation.waiting.vacancies;
    let mut copy = link::Vacancies::default();
    for (key, vacancy) in by_agent.get_mut(&agent).into_iter().flatten() {
        let framework_role = &base.framework_roles[key.0];
        let framework = &base.frameworks[framework_role.framework];
        vacancy.predecessors.retain(|id| framework.tasks.get(id).is_some());
        copy.vacancies.push(link::Vacancy {
            framework_id: framework.id.clone(),
            role: framework_role.role.clone(),
            workload: key.1.to_string(),
            resources: vacancy.resources.to_wire(),
            failing_since_ms: workloads[key].failing_since.0,
            predecessors: vacancy.predecessors.clone(),
        });
    }
    send::to_agent(base, step, agent, ToAgent::Vacancies(copy));
}
