//! Dedicated offers, which carry the resources of a request's tasks to its framework, and the backoff after a framework
//! has not used one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::resources::Resources;
use proffer_proto::{Rejection, v1};

use super::placement::Placement;
use super::vacancies;
use super::waiter::Waiter;
use crate::allocation::allocator::Quantities;
use crate::allocation::demand::Request;
use crate::allocation::offers::{self, NewOffers, Offer};
use crate::allocation::{Allocation, agent_usage};
use crate::state::sequence_numbers::OfferNumber;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot};
use crate::state::step::Step;
use crate::state::time::Timestamp;

/// The first pause of a request with an id or a vacancy after an unused offer. It doubles each time.
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The time for which a plain request holds nothing on an agent after the first unused offer. Its scheduler may only have
/// postponed the decision.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The time for which an unused offer is remembered. After the second one, a plain request holds nothing on that agent
/// for this long, because the agent may violate a constraint that the master does not know.
const MEMORY: Duration = Duration::from_secs(300);

/// The purpose of a dedicated offer.
#[derive(Debug, Clone)]
pub(crate) struct Dedication {
    pub(crate) request: Arc<Request>,
    /// The number of tasks that the offer is for.
    pub(crate) count: usize,
    /// True if the resources are held for another waiter, which relies on the request's time limit.
    pub(crate) is_lent: bool,
    /// True if the resources come from a vacancy of the request's workload.
    is_vacancy: bool,
}

impl Dedication {
    /// Returns the name that the offer carries. Without one, the framework takes it for an ordinary offer.
    pub(crate) fn name(&self) -> Option<&str> {
        self.request
            .name()
            .filter(|_| self.is_vacancy || self.request.id.is_some())
    }

    /// Returns the time limit that the tasks must obey.
    pub(crate) fn time_limit(&self) -> Option<Duration> {
        self.request.time_limit.filter(|_| self.is_lent)
    }
}

/// Checks that a task on lent resources finishes within the time limit of its request.
pub(crate) fn check_time_limit(limit: Duration, info: &v1::TaskInfo) -> Result<(), Rejection> {
    let accepted = format!(
        "at most {} nanoseconds, the time limit of the request that the resources are lent to",
        limit.as_nanos()
    );
    super::backfill::check_completion_time(info, limit, accepted)
}

/// The dedicated offers of one pass.
#[derive(Debug, Default)]
pub(super) struct DedicatedOffers(Vec<OfferNumber>);

impl DedicatedOffers {
    /// Creates one offer for each agent of the placements.
    pub(super) fn create(
        &mut self,
        allocation: &mut Allocation,
        step: &Step<'_>,
        waiter: &Waiter,
        request: &Arc<Request>,
        placements: Vec<Placement>,
        is_lent: impl Fn(AgentSlot) -> bool,
    ) {
        let framework_role = waiter.framework_role;
        for placements in placements.chunk_by(|a, b| a.agent == b.agent) {
            let agent = placements[0].agent;
            let is_vacancy = vacancies::held_for(allocation, waiter, agent).is_some();
            if let Some(key) = &waiter.workload {
                vacancies::release(allocation, agent, key);
            }
            let resources: Resources = placements.iter().map(|placement| &placement.resources).sum();
            allocation.allocator.charge(framework_role, &resources);
            let number = offers::create(allocation, step, framework_role, agent, resources, false);
            let dedication = Dedication {
                request: request.clone(),
                count: placements.len(),
                is_lent: is_lent(agent),
                is_vacancy,
            };
            allocation
                .offers
                .entry(number)
                .and_modify(|offer| offer.dedication = Some(Box::new(dedication)));
            self.0.push(number);
        }
    }

    /// Queues the offers to be sent.
    pub(super) fn announce(self, allocation: &mut Allocation, step: &Step<'_>, new_offers: &mut NewOffers) {
        for number in self.0 {
            let Offer {
                framework_role, agent, ..
            } = allocation.offers[&number];
            if let Some(rest) = supplement(allocation, number) {
                allocation.allocator.charge(framework_role, &rest);
                allocation
                    .offers
                    .entry(number)
                    .and_modify(|offer| offer.resources += &rest);
                agent_usage::hold(allocation, agent, &rest);
                vacancies::refill(allocation, step);
            }
            offers::announce(allocation, number, &allocation.offers[&number], new_offers);
        }
    }
}

/// Returns the further resources for the offer of a plain request, whose shape is only a minimum. An offer that passes
/// for an ordinary one gets all that is free. That of a vacancy gets the predecessor's ports and a share of the free
/// ones, because the request does not state which it needs.
fn supplement(allocation: &mut Allocation, number: OfferNumber) -> Option<Resources> {
    let offer = &allocation.offers[&number];
    let Offer {
        framework_role, agent, ..
    } = *offer;
    let dedication = offer
        .dedication
        .as_ref()
        .filter(|dedication| dedication.request.id.is_none())?;
    let usable = allocation
        .allocator
        .usable_part(framework_role, agent, allocation.allocator.free(agent)?);
    if !dedication.is_vacancy {
        return Some(usable);
    }
    if dedication.request.shape.ports == 0 {
        return None;
    }

    let key = (framework_role, dedication.request.workload.clone()?);
    let sharers = allocation.agent_usage[agent].offers.range(number..).count() as u64;
    let mut ports = usable.bounded(|entry| Some(entry.thousandths() / sharers));
    ports += vacancies::held(allocation, agent, &key).cloned().unwrap_or_default();
    vacancies::release(allocation, agent, &key);
    Some(ports.filter(|entry| entry.name() == "ports"))
}

/// Drops the agents whose free resources the framework of a plain request has filtered, or that are below its minimum.
pub(super) fn unfiltered(
    allocation: &mut Allocation,
    now: Timestamp,
    waiter: &Waiter,
    agents: &[AgentSlot],
) -> Vec<AgentSlot> {
    let Some(request) = waiter.request().filter(|_| waiter.is_plain()) else {
        return agents.to_vec();
    };
    let is_wanted = |agent: &AgentSlot| {
        let (allocator, usable) = (
            &allocation.allocator,
            super::placement::usable(allocation, waiter, *agent),
        );
        waiter.classes[0].shape.select_from(&usable).is_none()
            || vacancies::held_for(allocation, waiter, *agent).is_some()
            || (!allocator.is_filtered(waiter.framework_role, *agent, &usable)
                && allocator.meets_preferences(waiter.framework_role, &usable))
    };
    let (wanted, unwanted): (Vec<AgentSlot>, Vec<AgentSlot>) = agents.iter().copied().partition(is_wanted);
    for agent in unwanted {
        allocation
            .waiting
            .declines
            .record(waiter.framework_role, request, agent, now);
    }
    wanted
}

/// The dedicated offers that frameworks have not used.
#[derive(Debug, Default)]
pub(crate) struct Declines {
    /// The offers that have ended in this step, without a launch so far.
    ended: Vec<(FrameworkRoleSlot, Arc<Request>, AgentSlot)>,
    backoffs: BTreeMap<FrameworkRoleSlot, Vec<Backoff>>,
}

#[derive(Debug)]
struct Backoff {
    request: Arc<Request>,
    agents: BTreeMap<AgentSlot, Decline>,
    last: Timestamp,
    pause: Duration,
}

/// The last unused offer of an agent.
#[derive(Debug, Clone, Copy)]
pub(super) struct Decline {
    at: Timestamp,
    /// True if the agent counts as unsuitable. A plain request must decline it twice for that.
    pub(super) is_final: bool,
}

impl Declines {
    pub(crate) fn on_offer_ended(&mut self, offer: &Offer) {
        if let Some(dedication) = &offer.dedication {
            self.ended
                .push((offer.framework_role, dedication.request.clone(), offer.agent));
        }
    }

    /// Records the launch of a task on an agent, or of a gang member on any agent. An offer for a plain request counts
    /// as used only if the task is as large as the request.
    pub(crate) fn mark_used(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: Option<AgentSlot>,
        launched: &Quantities,
    ) {
        self.ended.retain(|(owner, request, offered)| {
            let is_for_request = request.name().is_some() || launched.contains(&request.quantities);
            *owner != framework_role || agent.is_some_and(|agent| agent != *offered) || !is_for_request
        });
    }

    pub(super) fn record_unused(&mut self, now: Timestamp) {
        for (framework_role, request, agent) in std::mem::take(&mut self.ended) {
            self.record(framework_role, &request, agent, now);
        }
    }

    fn record(&mut self, framework_role: FrameworkRoleSlot, request: &Arc<Request>, agent: AgentSlot, now: Timestamp) {
        let backoffs = self.backoffs.entry(framework_role).or_default();
        backoffs.retain(|backoff| now.since(backoff.last) < MEMORY);
        let backoff = backoffs.iter_mut().find(|backoff| backoff.request.is_same(request));
        let is_repeated = backoff
            .as_ref()
            .is_some_and(|backoff| backoff.agents.contains_key(&agent));
        let decline = Decline {
            at: now,
            is_final: is_repeated || request.id.is_some(),
        };
        let Some(backoff) = backoff else {
            return backoffs.push(Backoff {
                request: request.clone(),
                agents: BTreeMap::from([(agent, decline)]),
                last: now,
                pause: PAUSE_MIN,
            });
        };
        // The offers of one gang are declined one after another, and count once.
        if now.since(backoff.last) >= backoff.pause {
            backoff.pause = PAUSE_MAX.min(2 * backoff.pause);
        }
        (backoff.request, backoff.last) = (request.clone(), now);
        backoff.agents.insert(agent, decline);
    }

    /// Returns the agents that a request avoids, or `None` while it is paused altogether, as a gang is.
    pub(super) fn avoided_agents(
        &self,
        framework_role: FrameworkRoleSlot,
        request: &Request,
        is_successor: bool,
        now: Timestamp,
    ) -> Option<BTreeSet<AgentSlot>> {
        let mut backoffs = self.backoffs.get(&framework_role).into_iter().flatten();
        // A framework that has excluded the agents which it declined needs no pause.
        let is_unchanged = |backoff: &&Backoff| {
            backoff.request.is_same(request) && (request.id.is_none() || backoff.request.avoid == request.avoid)
        };
        let Some(backoff) = backoffs.find(is_unchanged) else {
            return Some(BTreeSet::new());
        };
        let period = |decline: &Decline| {
            if request.id.is_some() || is_successor {
                backoff.pause
            } else if decline.is_final {
                MEMORY
            } else {
                RETRY_DELAY
            }
        };
        let recent = backoff
            .agents
            .iter()
            .filter(|(_, decline)| now.0.abs_diff(decline.at.0) < period(decline).as_millis() as u64);
        let agents: BTreeSet<AgentSlot> = recent.map(|(agent, _)| *agent).collect();
        (!request.is_gang || agents.is_empty()).then_some(agents)
    }

    /// Returns all agents of a request's current backoff.
    pub(super) fn remembered(
        &self,
        framework_role: FrameworkRoleSlot,
        request: &Request,
        now: Timestamp,
    ) -> BTreeMap<AgentSlot, Decline> {
        let backoffs = self.backoffs.get(&framework_role).into_iter().flatten();
        let own = backoffs.filter(|backoff| backoff.request.is_same(request) && now.since(backoff.last) < MEMORY);
        own.flat_map(|backoff| backoff.agents.clone()).collect()
    }

    /// Ends the backoffs of the plain requests that are no longer `declared`. A later one is for another task.
    pub(crate) fn forget_withdrawn(&mut self, framework_role: FrameworkRoleSlot, declared: &[(Arc<Request>, u32)]) {
        if let Some(backoffs) = self.backoffs.get_mut(&framework_role) {
            let is_declared = |request: &Request| declared.iter().any(|(other, _)| other.is_same(request));
            backoffs.retain(|backoff| backoff.request.id.is_some() || is_declared(&backoff.request));
        }
    }

    /// Ends the backoff of a workload, because a task has left it a place that suits it.
    pub(super) fn forget_workload(&mut self, (framework_role, name): &vacancies::WorkloadKey) {
        if let Some(backoffs) = self.backoffs.get_mut(framework_role) {
            backoffs.retain(|backoff| backoff.request.workload.as_ref() != Some(name));
        }
    }

    pub(crate) fn forget(&mut self, framework_role: FrameworkRoleSlot) {
        self.ended.retain(|(owner, ..)| *owner != framework_role);
        self.backoffs.remove(&framework_role);
    }
}
