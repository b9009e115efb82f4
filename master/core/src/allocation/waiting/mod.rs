//! Resources held for waiting work, which prevents the starvation of large tasks and gangs.
//!
//! A *waiter* is a gang of an ACCEPT, or a request of declared demand. If smaller tasks keep starting and finishing, the
//! resources of a waiter are never free at once. So the first waiter of each framework role gets a *hold*: its members
//! are assigned to agents, its *sites*, and resources that become free there are withheld from offers. They count
//! towards the role's share and quota. Once they suffice, a gang is launched, and a request is sent an offer.
//!
//! | module | job |
//! |---|---|
//! | [`schedule`] | when a pass runs, and what happens between passes |
//! | [`queues`] | the waiters of each framework role, and the order of the roles |
//! | [`pass`], [`start`], [`reserve`] | starts the waiters that fit, and gives holds to those that do not |
//! | [`sites`], [`timeline`] | the choice of agents, from the expected ends of their tasks |
//! | [`hold`] | the resources to withhold at a site |
//! | [`vacancies`], [`successors`] | holds on the resources that long-running tasks have left, and their use |
//! | [`guarantee_pieces`], [`guarantee_preemption`] | keeping a guarantee usable, and restoring it |
//! | [`absent_agents`] | the agents that are expected back |
//! | [`dedicated_offers`], [`gangs`] | the start of a request, and of a gang |
//! | [`expiry`], [`stalls`] | holds behind tasks that never finish, and violations of the invariants |
//! | [`backfill`], [`elastic`], [`rescind`] | lending held resources, and reclaiming resources for a waiter |
//!
//! Nothing here is in the registry. After a failover, frameworks declare their demand and submit their gangs again,
//! and agents report their vacancies.

mod absent_agents;
mod backfill;
mod dedicated_offers;
mod elastic;
mod expiry;
pub(crate) mod gangs;
mod guarantee_pieces;
mod guarantee_preemption;
mod hold;
mod pass;
mod placement;
mod queues;
mod rescind;
mod reserve;
mod schedule;
mod sites;
mod stalls;
mod start;
mod successors;
mod timeline;
pub(crate) mod vacancies;
mod waiter;

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::resources::Resources;

pub(crate) use backfill::{BackfillLease, check_backfill_task};
pub(crate) use dedicated_offers::{Dedication, check_time_limit};
pub(crate) use schedule::{request_scan, schedule};
pub use stalls::{Stall, StallKind};

use crate::allocation::Allocation;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, FrameworkSlot};
use crate::state::time::Timestamp;
use hold::Hold;
use waiter::Waiter;

#[derive(Debug, Default)]
pub(crate) struct Waiting {
    pub(crate) gangs: gangs::Gangs,
    /// The frameworks that have declared demand.
    declaring: BTreeSet<FrameworkSlot>,
    /// The holds, in order of precedence.
    holds: Vec<Hold>,
    pub(crate) vacancies: vacancies::Vacancies,
    pub(crate) pieces: guarantee_pieces::GuaranteePieces,
    /// The last time at which each agent stopped being offered.
    left_at: BTreeMap<AgentSlot, Timestamp>,
    seniority: queues::Seniority,
    pub(crate) declines: dedicated_offers::Declines,
    pub(crate) elastic: elastic::ElasticTasks,
    pub(crate) stalls: stalls::Stalls,
    expiry: expiry::Expiry,
    pacing: schedule::Pacing,
    /// Agents whose free resources may have changed.
    changed: BTreeSet<AgentSlot>,
    /// True during a pass, so that its own changes do not mark agents as changed.
    is_placing: bool,
}

impl Waiting {
    fn is_empty(&self) -> bool {
        self.gangs.waiting.is_empty() && self.declaring.is_empty() && self.holds.is_empty() && self.vacancies.is_empty()
    }

    /// Records that an agent's free resources changed.
    pub(crate) fn mark_changed(&mut self, agent: AgentSlot) {
        if !self.is_placing && !self.is_empty() {
            self.changed.insert(agent);
            self.vacancies.mark_changed(agent);
        }
    }

    /// Records that the waiters changed, or the conditions for starting them.
    pub(crate) fn mark_stale(&mut self) {
        self.pacing.is_stale = true;
    }

    /// Records whether a framework has declared demand.
    pub(crate) fn set_declaring(&mut self, framework: FrameworkSlot, is_declaring: bool) {
        match is_declaring {
            true => self.declaring.insert(framework),
            false => self.declaring.remove(&framework),
        };
        self.mark_stale();
    }

    /// Returns the part that read-only views need.
    pub(crate) fn snapshot(&self) -> Self {
        Waiting {
            stalls: self.stalls.clone(),
            ..Self::default()
        }
    }
}

/// A framework role's hold on one agent.
#[derive(Debug)]
pub(crate) struct Holder {
    pub(crate) framework_role: FrameworkRoleSlot,
    pub(crate) resources: Resources,
    /// The time by which the waiter can start, if the tasks in its way have time limits.
    pub(crate) start_by: Option<Timestamp>,
}

/// Returns the holds with a site on an agent, and its vacancies.
pub(crate) fn holders(allocation: &Allocation, agent: AgentSlot) -> Vec<Holder> {
    let holder = |hold: &Hold| {
        let site = hold.sites.get(&agent)?;
        Some(Holder {
            framework_role: hold.waiter.framework_role,
            resources: site.held(allocation).cloned().unwrap_or_default(),
            start_by: site.start_by,
        })
    };
    let vacant = allocation
        .waiting
        .vacancies
        .keys_on(agent)
        .into_iter()
        .filter_map(|key| {
            Some(Holder {
                framework_role: key.0,
                resources: vacancies::held(allocation, agent, &key)?.clone(),
                start_by: None,
            })
        });
    allocation
        .waiting
        .holds
        .iter()
        .filter_map(holder)
        .chain(vacant)
        .collect()
}

/// Removes all sites from an agent that is no longer offered, but may be back soon.
pub(crate) fn deactivate_agent(allocation: &mut Allocation, agent: AgentSlot, now: Timestamp) {
    allocation.waiting.left_at.insert(agent, now);
    for key in allocation.waiting.vacancies.keys_on(agent) {
        vacancies::release(allocation, agent, &key);
    }
    leave_agent(allocation, agent);
}

/// Removes all sites and vacancies from an agent that is unreachable or gone.
pub(crate) fn remove_agent(allocation: &mut Allocation, agent: AgentSlot) {
    allocation.waiting.left_at.remove(&agent);
    allocation.waiting.pieces.mark_stale();
    vacancies::forget_agent(allocation, agent);
    leave_agent(allocation, agent);
}

fn leave_agent(allocation: &mut Allocation, agent: AgentSlot) {
    let holds = allocation.waiting.holds.iter_mut();
    let sites: Vec<_> = holds.filter_map(|hold| hold.sites.remove(&agent)).collect();
    for mut site in sites {
        site.release(allocation);
        allocation.waiting.mark_stale();
    }
    gangs::finishing::leave_agent(allocation, agent);
    allocation.waiting.changed.remove(&agent);
}

/// Releases the holds of a framework that gets no more offers.
pub(crate) fn release_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    release_where(allocation, |waiter| waiter.framework == framework);
}

/// Drops the state of a framework that is being removed.
pub(crate) fn forget_framework(allocation: &mut Allocation, framework: FrameworkSlot) {
    release_framework(allocation, framework);
    gangs::forget_framework(allocation, framework);
    vacancies::forget_framework(allocation, framework);
    allocation
        .waiting
        .expiry
        .progress
        .retain(|progress| progress.waiter.framework != framework);
    allocation.waiting.set_declaring(framework, false);
    for framework_role in allocation.base.frameworks[framework].framework_roles.values() {
        allocation.waiting.seniority.forget(*framework_role);
        allocation.waiting.declines.forget(*framework_role);
    }
}

fn release_where(allocation: &mut Allocation, is_obsolete: impl Fn(&Waiter) -> bool) {
    let holds = std::mem::take(&mut allocation.waiting.holds).into_iter();
    let (obsolete, kept): (Vec<Hold>, Vec<Hold>) = holds.partition(|hold| is_obsolete(&hold.waiter));
    allocation.waiting.holds = kept;
    for mut hold in obsolete {
        hold.release(allocation);
        allocation.waiting.mark_stale();
    }
}

/// Checks the internal invariants.
///
/// # Errors
/// A description of the first violation.
pub(crate) fn check(allocation: &Allocation) -> Result<(), String> {
    let mut count = allocation.waiting.gangs.finishing.len() + allocation.waiting.vacancies.withheld_count();
    for hold in &allocation.waiting.holds {
        for (agent, site) in &hold.sites {
            if allocation
                .agents
                .get(*agent)
                .is_none_or(|agent| agent.connection().is_none())
            {
                return Err(format!(
                    "{:?} has a site on an agent that is disconnected",
                    hold.waiter.id
                ));
            }
            let Some(number) = site.withheld else { continue };
            if allocation
                .withheld
                .get(&number)
                .is_none_or(|withheld| withheld.agent != *agent)
            {
                return Err(format!(
                    "{:?} lists held resources that are not withheld",
                    hold.waiter.id
                ));
            }
            count += 1;
        }
    }
    if count != allocation.withheld.values().filter(|withheld| withheld.is_held).count() {
        return Err("resources are held for work that is not waiting".to_owned());
    }
    allocation.waiting.gangs.check()
}
