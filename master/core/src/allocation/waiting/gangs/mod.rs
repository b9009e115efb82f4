//! The gangs of ACCEPT calls. A *gang* is a set of tasks, its *members*, that are launched atomically on one or many
//! agents.
//!
//! ```text
//! ACCEPT with a gang --enough members fit--> (launched: all in one step)
//! ACCEPT with a gang --too few fit--> waiting --enough fit--> (launched)
//! waiting --deadline; a member is killed; the framework leaves--> (cancelled: none is launched, each gets an update)
//! ```
//!
//! *Launched* means that all members become tasks in one step, and the messages to their agents are sent together. From
//! then on they are ordinary tasks, which can fail, for example if an agent is lost before its message arrives. If the
//! gang has the option `together`, such a failure kills the other members.
//!
//! Gangs are not in the registry, so a failover loses them. Reconciliation shows the framework that the members are not
//! running, and it resubmits the gang.

mod cancel;
pub(super) mod finishing;
mod launch;
mod startup;
mod status;
mod submit;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::v1;

pub(crate) use cancel::{cancel_for_framework, cancel_unplaced, kill_member, leave_roles};
pub(super) use launch::launch;
pub(super) use startup::forget_framework;
pub(crate) use startup::task_state_changed;
pub(crate) use status::status;
pub(crate) use submit::{GangSubmission, submit};

use startup::StartingGang;

use super::waiter::{Class, Waiter, WaiterId};
use crate::allocation::Allocation;
use crate::allocation::member_shape::MemberShape;
use crate::state::sequence_numbers::GangNumber;
use crate::state::slots::{FrameworkRoleSlot, FrameworkSlot};
use crate::state::time::Timestamp;

#[derive(Debug, Default)]
pub(crate) struct Gangs {
    last_number: u64,
    /// The waiting gangs, oldest first.
    pub(crate) waiting: BTreeMap<GangNumber, Gang>,
    /// The members of waiting gangs, by framework.
    members: BTreeMap<FrameworkSlot, BTreeMap<v1::TaskId, GangNumber>>,
    /// The launched gangs that have the option `together`, until all their members are running.
    starting: BTreeMap<GangNumber, StartingGang>,
    pub(crate) finishing: finishing::Finishing,
    /// Frameworks whose gang held resources without launching, each with the end of its cooldown. Until then, its gangs
    /// may not hold resources.
    cooldowns: BTreeMap<FrameworkSlot, Timestamp>,
}

#[derive(Debug)]
pub(crate) struct Gang {
    pub(crate) id: String,
    framework: FrameworkSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    /// The members, grouped by shape, in placement order.
    classes: Vec<(Arc<MemberShape>, Vec<v1::TaskInfo>)>,
    /// The number of members that must fit for the gang to launch.
    minimum: usize,
    /// The longest `max_completion_time` with its grace period, if all members have one.
    time_limit: Option<Duration>,
    /// The long-running workload, if all members belong to it.
    workload: Option<Arc<str>>,
    submitted_at: Timestamp,
    pub(super) deadline: Timestamp,
    /// If true, a member that terminates before all are running causes the others to be killed.
    together: bool,
    /// True if the gang has ever held resources.
    has_held: bool,
    /// The largest number of members that were placed at once.
    max_placed: usize,
}

impl Gangs {
    pub(crate) fn waiting_for_framework(&self, framework: FrameworkSlot) -> Vec<GangNumber> {
        let gangs = self.waiting.iter().filter(|(_, gang)| gang.framework == framework);
        gangs.map(|(number, _)| *number).collect()
    }

    /// Returns the waiting gang that contains a task.
    pub(crate) fn gang_of_task(&self, framework: FrameworkSlot, task: &v1::TaskId) -> Option<GangNumber> {
        self.members.get(&framework)?.get(task).copied()
    }

    /// Returns true if the gang may launch, but may not hold resources while it waits.
    pub(super) fn is_in_cooldown(&self, number: GangNumber, now: Timestamp) -> bool {
        let until = self
            .waiting
            .get(&number)
            .and_then(|gang| self.cooldowns.get(&gang.framework));
        until.is_some_and(|until| *until > now)
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (number, gang) in &self.waiting {
            if gang
                .members()
                .any(|info| self.gang_of_task(gang.framework, &info.task_id) != Some(*number))
            {
                return Err(format!(
                    "a member of gang {} is missing from the gang member index",
                    gang.id
                ));
            }
        }
        Ok(())
    }

    fn insert(&mut self, gang: Gang) -> GangNumber {
        self.last_number += 1;
        let number = GangNumber(self.last_number);
        let members = self.members.entry(gang.framework).or_default();
        members.extend(gang.members().map(|info| (info.task_id.clone(), number)));
        self.waiting.insert(number, gang);
        number
    }

    fn remove(&mut self, number: GangNumber) -> Option<Gang> {
        let gang = self.waiting.remove(&number)?;
        for info in gang.members() {
            self.remove_member(gang.framework, &info.task_id);
        }
        Some(gang)
    }

    fn remove_member(&mut self, framework: FrameworkSlot, task: &v1::TaskId) {
        if let Some(members) = self.members.get_mut(&framework) {
            members.remove(task);
            if members.is_empty() {
                self.members.remove(&framework);
            }
        }
    }
}

impl Gang {
    fn members(&self) -> impl Iterator<Item = &v1::TaskInfo> {
        self.classes.iter().flat_map(|(_, members)| members)
    }

    pub(super) fn waiter(&self, allocation: &Allocation, number: GangNumber) -> Waiter {
        let class =
            |(shape, members): &(Arc<MemberShape>, Vec<_>)| Class::new(allocation, shape.clone(), members.len());
        Waiter {
            id: WaiterId::Gang(number),
            framework: self.framework,
            framework_role: self.framework_role,
            workload: self.workload.clone().map(|name| (self.framework_role, name)),
            classes: self.classes.iter().map(class).collect(),
            minimum: Some(self.minimum),
            time_limit: self.time_limit,
            is_possible: true,
            declined: Default::default(),
            expired: Default::default(),
            is_demoted: false,
        }
    }
}

/// Records what the holds of gangs have achieved, for the cooldown and for the message at the deadline.
pub(super) fn record_progress(allocation: &mut Allocation) {
    let waiting = &mut allocation.waiting;
    for hold in &waiting.holds {
        if let Some(gang) = hold
            .waiter
            .gang()
            .and_then(|number| waiting.gangs.waiting.get_mut(&number))
        {
            gang.has_held |= hold.sites.values().any(|site| site.has_progress);
            gang.max_placed = gang.max_placed.max(hold.placed_with_lent());
        }
    }
}

/// Releases the hold of a gang.
fn release(allocation: &mut Allocation, number: GangNumber) {
    super::release_where(allocation, |waiter| waiter.gang() == Some(number));
    allocation.waiting.mark_stale();
}
