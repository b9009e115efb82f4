//! Gang scheduling. A *gang* is a set of tasks, its *members*, that are launched atomically on one or many agents.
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
//! While a gang waits, the resources for its members are *held*: they are not offered, and they count towards
//! the gang's role. Freed resources go to gangs first, oldest first, so two gangs cannot deadlock by holding half each.
//! Meanwhile, held resources are lent to short tasks: see [`backfill`].
//!
//! Gangs are not in the registry, so a failover loses them. Reconciliation shows the framework that the members are not
//! running, and it resubmits the gang.

mod accumulate;
mod backfill;
mod cancel;
mod launch;
mod placement;
mod rescind;
mod schedule;
mod startup;
mod status;
mod submit;

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::networks::FIRST_DYNAMIC_PORT;
use proffer_proto::resources::{Ranges, Resources};
use proffer_proto::v1;

pub(crate) use backfill::{BackfillLease, check_backfill_task};
pub(crate) use cancel::{cancel_for_framework, cancel_unplaced, kill_member, leave_roles};
pub(crate) use placement::leave_agent;
pub(crate) use schedule::{request_full_scan, schedule_gangs};
pub(crate) use startup::{forget_framework, task_state_changed};
pub(crate) use status::{holders, status};
pub(crate) use submit::{GangSubmission, submit};

use startup::StartingGang;

use crate::allocation::Allocation;
use crate::state::sequence_numbers::{GangNumber, WithheldNumber};
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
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
    /// Agents whose free resources may have changed.
    changed: BTreeSet<AgentSlot>,
    /// True if the next pass must scan all agents.
    full_scan: bool,
    /// True while gangs are being placed, so that their own changes do not mark agents as changed.
    placing: bool,
    /// Frameworks whose gang held resources without launching, each with the end of its cooldown. Until then, its gangs
    /// may not hold resources.
    cooldowns: BTreeMap<FrameworkSlot, Timestamp>,
}

#[derive(Debug)]
pub(crate) struct Gang {
    pub(crate) id: String,
    pub(crate) framework: FrameworkSlot,
    pub(crate) framework_role: FrameworkRoleSlot,
    /// Sorted by size, largest first.
    pub(crate) members: Vec<Member>,
    /// The number of members that must fit for the gang to launch.
    pub(crate) minimum: usize,
    submitted_at: Timestamp,
    pub(crate) deadline: Timestamp,
    /// If true, a member that terminates before all are running causes the others to be killed.
    together: bool,
    /// The resources held for the gang (withheld from offers), by agent.
    withheld: BTreeMap<AgentSlot, WithheldNumber>,
    /// True if the gang has ever held resources.
    has_held: bool,
    /// The largest number of members that were placed at once.
    max_placed: usize,
}

#[derive(Debug)]
pub(crate) struct Member {
    pub(crate) info: v1::TaskInfo,
    shape: MemberShape,
    /// Equal for members of the same shape.
    shape_class: usize,
    pub(crate) placement: Option<Placement>,
    /// The agent on which an unplaced member accumulates resources.
    accumulating_on: Option<AgentSlot>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberShape {
    /// Restricts the member to one agent.
    pub(crate) agent: Option<AgentSlot>,
    /// The resources, without an allocation role.
    pub(crate) resources: Resources,
    /// The number of additional ports, chosen from the free ones.
    pub(crate) ports: u64,
}

/// The agent and the resources chosen for a member.
#[derive(Debug)]
pub(crate) struct Placement {
    pub(crate) agent: AgentSlot,
    resources: Resources,
    /// False if some of the resources are still lent to backfill tasks.
    pub(crate) held: bool,
}

impl Gangs {
    /// Records that an agent's free resources changed.
    pub(crate) fn mark_changed(&mut self, agent: AgentSlot) {
        if !self.placing && !self.waiting.is_empty() {
            self.changed.insert(agent);
        }
    }

    pub(crate) fn waiting_for_framework(&self, framework: FrameworkSlot) -> Vec<GangNumber> {
        let gangs = self.waiting.iter().filter(|(_, gang)| gang.framework == framework);
        gangs.map(|(number, _)| *number).collect()
    }

    /// Returns the waiting gang that contains a task.
    pub(crate) fn gang_of_task(&self, framework: FrameworkSlot, task: &v1::TaskId) -> Option<GangNumber> {
        self.members.get(&framework)?.get(task).copied()
    }

    /// Checks the internal invariants.
    ///
    /// # Errors
    /// A description of the first violation.
    pub(crate) fn check(&self, allocation: &Allocation) -> Result<(), String> {
        let mut withheld = 0;
        for gang in self.waiting.values() {
            if gang.held_count() >= gang.minimum {
                return Err(format!(
                    "gang {} is still waiting, although its minimum number of members have resources",
                    gang.id
                ));
            }
            withheld += gang.withheld.len();
            for (agent, number) in &gang.withheld {
                let Some(held) = allocation
                    .withheld
                    .get(number)
                    .filter(|withheld| withheld.agent == *agent)
                else {
                    return Err(format!(
                        "gang {} lists resources as withheld from offers on an agent, but the allocator has no such \
                         record",
                        gang.id
                    ));
                };
                let placements = gang
                    .placements()
                    .filter(|placement| placement.agent == *agent && placement.held);
                let used: Resources = placements.map(|placement| &placement.resources).sum();
                if !held.resources.contains(&used) || allocation.agents[*agent].connection().is_none() {
                    return Err(format!(
                        "gang {} has members placed on an agent that is disconnected, or that has too few resources \
                         withheld from offers for them",
                        gang.id
                    ));
                }
            }
            for placement in gang.placements() {
                if placement.held && !gang.withheld.contains_key(&placement.agent) {
                    return Err(format!(
                        "gang {} is placed on an agent, but has no resources allocated there",
                        gang.id
                    ));
                }
            }
            let indexed = self.members.get(&gang.framework);
            if gang
                .members
                .iter()
                .any(|member| indexed.is_none_or(|indexed| !indexed.contains_key(&member.info.task_id)))
            {
                return Err(format!(
                    "a member of gang {} is missing from the gang member index",
                    gang.id
                ));
            }
        }
        let for_gangs = allocation
            .withheld
            .values()
            .filter(|withheld| withheld.is_for_gang)
            .count();
        if for_gangs != withheld {
            return Err("resources are held for a gang that is not waiting".to_owned());
        }
        Ok(())
    }

    fn insert(&mut self, gang: Gang) -> GangNumber {
        self.last_number += 1;
        let number = GangNumber(self.last_number);
        let members = self.members.entry(gang.framework).or_default();
        members.extend(gang.members.iter().map(|member| (member.info.task_id.clone(), number)));
        self.waiting.insert(number, gang);
        number
    }

    fn remove(&mut self, number: GangNumber) -> Option<Gang> {
        let gang = self.waiting.remove(&number)?;
        for member in &gang.members {
            self.remove_member(gang.framework, &member.info.task_id);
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
    fn placements(&self) -> impl Iterator<Item = &Placement> {
        self.members.iter().filter_map(|member| member.placement.as_ref())
    }

    pub(crate) fn placed_count(&self) -> usize {
        self.placements().count()
    }

    /// Returns the number of placed members whose resources are all held.
    pub(crate) fn held_count(&self) -> usize {
        self.placements().filter(|placement| placement.held).count()
    }
}

impl MemberShape {
    /// Selects a member's resources from `resources`, or returns `None` if they do not suffice.
    fn select_from(&self, resources: &Resources) -> Option<Resources> {
        if !resources.contains(&self.resources) {
            return None;
        }
        if self.ports == 0 {
            return Some(self.resources.clone());
        }
        let unreserved = resources.checked_sub(&self.resources)?.unreserved().non_revocable();
        let free = unreserved.ports();
        // Lower ports are usually offered for tasks that request them by number, so they are the last choice.
        let high = free.intersection(&Ranges::from_intervals([(u64::from(FIRST_DYNAMIC_PORT), u16::MAX.into())]).ok()?);
        let chosen = high.lowest(self.ports).or_else(|| free.lowest(self.ports))?;
        Some(self.resources.clone() + &Resources::of_ranges("ports", chosen))
    }
}
