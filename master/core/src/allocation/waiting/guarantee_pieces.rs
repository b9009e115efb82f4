//! The pieces in which unused guarantees are kept free.
//!
//! The allocator keeps the amount of an unused guarantee free, but anywhere: two single CPUs on two agents are of no use
//! to a task that needs both. So the amount is divided into *pieces* of the size of the role's tasks, and each piece is
//! assigned to an agent, where other roles cannot have it. A piece that fits nowhere accumulates on one agent.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::roles::is_within;

use crate::allocation::Allocation;
use crate::allocation::allocator::{Pieces, ResourceVector};
use crate::state::slots::AgentSlot;
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// The agents, tasks and requests that updates may visit in a millisecond.
const WORK_PER_MILLISECOND: usize = 50;

#[derive(Debug, Default)]
pub(crate) struct GuaranteePieces {
    /// The last task size of each role with a guarantee. It still applies while the role declares nothing.
    sizes: BTreeMap<String, ResourceVector>,
    updated_at: Timestamp,
    /// The work of the last update.
    work: usize,
}

impl GuaranteePieces {
    /// Lets the next update run at once.
    pub(crate) fn mark_stale(&mut self) {
        self.work = 0;
    }
}

/// Assigns the pieces of all unused guarantees to agents.
pub(super) fn update(allocation: &mut Allocation, step: &Step<'_>) {
    let state = &mut allocation.waiting.pieces;
    if step.now.0.abs_diff(state.updated_at.0) < (state.work / WORK_PER_MILLISECOND) as u64 {
        return;
    }
    let mut previous_sizes = std::mem::take(&mut state.sizes);
    let mut next = GuaranteePieces {
        updated_at: step.now,
        ..GuaranteePieces::default()
    };
    let mut pieces = Pieces::new();
    for quota in step.registry.roles.quotas() {
        next.work += 1;
        let role = &quota.role;
        let unused = allocation.allocator.unused_guarantee(role);
        let size = largest_task(allocation, role, &unused, &mut next.work);
        let Some(size) = size.or_else(|| previous_sizes.remove(role)) else {
            continue;
        };
        next.work += assign(allocation, role, &size, unused.quotient(&size), &mut pieces);
        next.sizes.insert(role.clone(), size);
    }
    allocation.waiting.pieces = next;
    if allocation.allocator.set_pieces(pieces) {
        allocation.waiting.mark_stale();
    }
}

/// Returns the guaranteed kinds of the role's largest declared task that fits into its unused guarantee.
fn largest_task(
    allocation: &Allocation,
    role: &str,
    unused: &ResourceVector,
    work: &mut usize,
) -> Option<ResourceVector> {
    if unused.is_zero() {
        return None;
    }
    let allocator = &allocation.allocator;
    let mut sizes = Vec::new();
    for (slot, framework_role) in allocation.framework_roles.iter() {
        *work += 1;
        if !is_within(&framework_role.role, role) {
            continue;
        }
        let demand = allocation.framework_allocations[framework_role.framework].demand.iter();
        let requests = demand.flat_map(|demand| &demand.requests).map(|(request, _)| request);
        let requested = requests
            .filter(|request| request.is_for(&framework_role.role) && !request.is_any_offers)
            .map(|request| &request.shape.resources);
        let tasks = requested.chain(allocation.waiting.vacancies.declared(slot));
        sizes.extend(tasks.map(|task| allocator.amounts(task).with_kinds_of(unused)));
    }
    *work += sizes.len();
    let fitting = sizes.into_iter().filter(|size| unused.quotient(size) > 0);
    fitting.max_by_key(|size| allocator.dominant_share(size))
}

/// Adds `count` pieces of a role to `pieces`, and returns the work.
fn assign(allocation: &Allocation, role: &str, size: &ResourceVector, mut count: usize, pieces: &mut Pieces) -> usize {
    if count == 0 {
        return 0;
    }
    let allocator = &allocation.allocator;
    let active = allocation
        .agents
        .iter()
        .filter(|(slot, _)| allocator.is_agent_active(*slot));
    let mut rooms: Vec<Room> = active
        .map(|(agent, _)| Room::new(allocation, role, agent, pieces))
        .collect();

    // A piece should outlive the hosts of the role's tasks. Beyond that it stays out of the way of large tasks.
    let sites: BTreeSet<_> = allocation
        .waiting
        .holds
        .iter()
        .flat_map(|hold| hold.sites.keys())
        .collect();
    rooms.sort_by_cached_key(|room| {
        (
            room.own_tasks,
            sites.contains(&room.agent),
            room.free.quotient(size),
            room.agent,
        )
    });
    for room in &mut rooms {
        count -= room.take(size, room.free.quotient(size).min(count));
    }
    rooms.sort_by_cached_key(|room| Reverse(room.free.times(1000).quotient(size)));
    for room in &mut rooms {
        count -= room.take(size, room.capacity.quotient(size).min(count));
    }

    for room in rooms.iter().filter(|room| !room.taken.is_zero()) {
        let piece = (role.to_owned(), room.taken.clone());
        pieces.entry(room.agent).or_default().push(piece);
    }
    rooms
        .iter()
        .map(|room| 1 + allocation.agents[room.agent].tasks.len())
        .sum()
}

/// The resources of an agent that can take the pieces of one role.
struct Room {
    agent: AgentSlot,
    /// The amounts that are free, or can be preempted.
    free: ResourceVector,
    /// The amounts that will be free when all tasks have finished that ever will.
    capacity: ResourceVector,
    own_tasks: usize,
    taken: ResourceVector,
}

impl Room {
    fn new(allocation: &Allocation, role: &str, agent: AgentSlot, pieces: &Pieces) -> Self {
        let allocator = &allocation.allocator;
        let mut free = allocator.headroom_on(agent);
        let mut capacity = allocator.amounts(&allocation.agents[agent].total.unreserved());
        let mut own_tasks = 0;
        for task in allocation.tasks_on(agent) {
            if task.holds_resources && task.lifetime.is_long_running() {
                capacity.subtract(&allocator.amounts(&task.resources.unreserved()));
                own_tasks += usize::from(is_within(&allocation.framework_roles[task.framework_role].role, role));
            }
        }
        for (_, amounts) in pieces.get(&agent).into_iter().flatten() {
            free.subtract(amounts);
            capacity.subtract(amounts);
        }
        Room {
            agent,
            free,
            capacity,
            own_tasks,
            taken: ResourceVector::default(),
        }
    }

    /// Takes `count` pieces, and returns that number.
    fn take(&mut self, size: &ResourceVector, count: usize) -> usize {
        let amounts = size.times(count);
        self.free.subtract(&amounts);
        self.capacity.subtract(&amounts);
        self.taken.add(&amounts);
        count
    }
}
