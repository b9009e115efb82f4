//! Registry changes on their way: what waits for each, and what happens when it is committed or dropped.
//!
//! At most one change of an agent, and one of a framework, is on its way at a time (two where one follows from the
//! other); what comes meanwhile waits in a queue beside it. So a handler never has to reckon with a registry that is
//! about to change under it.

use std::time::Duration;

use proffer_proto::registry::change::Body;
use proffer_proto::{registry as wire, v1};

use crate::cluster::agents::{self, Registration};
use crate::cluster::deferred::Deferred;
use crate::cluster::frameworks::{self, Subscription, Update};
use crate::cluster::{Cluster, drain, event_recording, maintenance, operation_status};
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;

/// When something that could not be proposed is proposed again.
pub(crate) const RETRY: Duration = Duration::from_secs(1);

/// What a proposed change is for.
#[derive(Debug)]
pub(crate) enum Proposal {
    /// A new agent.
    Admit(Box<Registration>, v1::AgentInfo),
    /// A known agent that was unreachable or has changed.
    Return(AgentSlot, Box<Registration>),
    /// An attached agent has other resources.
    Resize(AgentSlot),
    Unreachable(AgentSlot),
    /// An operator says that the agent is gone.
    Gone(AgentSlot, Option<RequestId>),
    /// An operator drains, deactivates or reactivates the agent, or it is drained.
    SetStanding(AgentSlot, Option<RequestId>),
    /// The status of an operation is acknowledged.
    Forget(AgentSlot),
    /// The agent leaves in order.
    Leave(AgentSlot),
    /// A new framework.
    RegisterFramework(Box<Subscription>, v1::FrameworkInfo),
    /// A known framework subscribes again.
    Resubscribe(FrameworkSlot, Box<Subscription>),
    UpdateFramework(FrameworkSlot, Box<Update>),
    /// A framework's stream broke.
    Deadline(FrameworkSlot),
    Remove(FrameworkSlot, Removal),
    /// An operator changes the plan of maintenance.
    Maintain(RequestId),
    /// Nothing waits for it.
    Alone,
}

/// Why a framework is removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    /// Its scheduler asked.
    Teardown(RequestId),
    /// An operator asked.
    Operator(RequestId),
    /// It did not come back in time.
    Timeout,
}

impl Removal {
    pub(crate) fn request(self) -> Option<RequestId> {
        match self {
            Removal::Teardown(request) | Removal::Operator(request) => Some(request),
            Removal::Timeout => None,
        }
    }
}

/// Proposes a change.
pub(crate) fn propose(cluster: &mut Cluster, step: &mut Step<'_>, body: Body, proposal: Proposal) {
    let event = event_recording::event_of(cluster, step, &body, &proposal);
    let id = step.propose(body, event);
    cluster.proposals.insert(id, proposal);
}

/// Proposes an event of something that changes nothing in the registry.
pub(crate) fn note(cluster: &mut Cluster, step: &mut Step<'_>, event: wire::Event) {
    let nothing = Body::ForgetCompleted(wire::ForgetCompleted::default());
    let id = step.propose(nothing, Some(Box::new(event)));
    cluster.proposals.insert(id, Proposal::Alone);
}

/// The change is in the registry.
pub(crate) fn committed(cluster: &mut Cluster, step: &mut Step<'_>, proposal: Proposal) {
    match proposal {
        Proposal::Admit(registration, info) => agents::admitted(cluster, step, *registration, info),
        Proposal::Return(agent, registration) => agents::returned(cluster, step, agent, *registration),
        Proposal::Resize(agent) => agents::resized(cluster, step, agent),
        Proposal::Unreachable(agent) => agents::unreachable(cluster, step, agent),
        Proposal::Gone(agent, request) => agents::gone(cluster, step, agent, request),
        Proposal::SetStanding(agent, request) => drain::committed(cluster, step, agent, request),
        Proposal::Forget(agent) => operation_status::forgotten(cluster, step, agent),
        Proposal::Leave(agent) => agents::left(cluster, step, agent),
        Proposal::RegisterFramework(subscription, info) => frameworks::registered(cluster, step, *subscription, info),
        Proposal::Resubscribe(framework, subscription) => {
            frameworks::resubscribed(cluster, step, framework, *subscription);
        }
        Proposal::UpdateFramework(framework, update) => frameworks::updated(cluster, step, framework, *update),
        Proposal::Deadline(framework) => frameworks::deadline_set(cluster, step, framework),
        Proposal::Remove(framework, removal) => frameworks::removed(cluster, step, framework, removal),
        Proposal::Maintain(request) => maintenance::committed(cluster, step, request),
        Proposal::Alone => {}
    }
}

/// The change will not be committed, although this master still leads: whoever waits is told to try again.
pub(crate) fn dropped(cluster: &mut Cluster, step: &mut Step<'_>, proposal: Proposal) {
    if let Some(request) = proposal.request() {
        step.effects.answer(request, Answer::NotLeader);
    }
    match proposal {
        Proposal::Admit(registration, info) => {
            if let Some(id) = &info.id {
                cluster.admitting.remove(id);
            }
            agents::close(cluster, step, registration.connection);
        }
        Proposal::Return(agent, registration) => {
            agents::close(cluster, step, registration.connection);
            agents::run_deferred(cluster, step, agent);
        }
        Proposal::Resize(agent)
        | Proposal::Unreachable(agent)
        | Proposal::Gone(agent, _)
        | Proposal::SetStanding(agent, _)
        | Proposal::Leave(agent) => {
            drain::dropped(cluster, step, agent);
            agents::retry(cluster, step, agent);
        }
        Proposal::Forget(agent) => agents::retry(cluster, step, agent),
        Proposal::RegisterFramework(subscription, _) => {
            cluster.streams.remove(&subscription.stream);
        }
        Proposal::Resubscribe(framework, subscription) => {
            cluster.streams.remove(&subscription.stream);
            frameworks::run_deferred(cluster, step, framework);
        }
        Proposal::UpdateFramework(framework, _) => frameworks::run_deferred(cluster, step, framework),
        Proposal::Deadline(framework) | Proposal::Remove(framework, _) => {
            frameworks::retry(cluster, step, framework);
        }
        Proposal::Maintain(_) => maintenance::dropped(cluster, step),
        Proposal::Alone => {}
    }
}

impl Proposal {
    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            Proposal::Gone(_, request) | Proposal::SetStanding(_, request) => *request,
            Proposal::RegisterFramework(subscription, _) | Proposal::Resubscribe(_, subscription) => {
                Some(subscription.request)
            }
            Proposal::UpdateFramework(_, update) => Some(update.request),
            Proposal::Remove(_, removal) => removal.request(),
            Proposal::Maintain(request) => Some(*request),
            _ => None,
        }
    }
}

/// Every request that waits for a change.
pub(crate) fn waiting(cluster: &Cluster) -> impl Iterator<Item = RequestId> {
    let proposed = cluster.proposals.values().filter_map(Proposal::request);
    proposed
        .chain(cluster.agent_queues.iter().filter_map(Deferred::request))
        .chain(
            cluster
                .framework_queues
                .iter()
                .filter_map(frameworks::Deferred::request),
        )
        .chain(cluster.maintenance.waiting())
}

/// Proposes to forget the oldest remembered ids beyond the bounds.
pub(crate) fn forget_excess(cluster: &mut Cluster, step: &mut Step<'_>) {
    let excess = step
        .registry
        .excess(step.config.completed_frameworks_max, step.config.gone_agents_max);
    if let Some(excess) = excess {
        propose(cluster, step, Body::ForgetCompleted(excess), Proposal::Alone);
    }
}
