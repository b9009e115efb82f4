//! Proposed registry changes, and what happens when each is committed or *dropped*, that is, fails to commit.
//!
//! Changes are serialized for each agent and each framework: while one is uncommitted, later requests are queued. So a
//! handler never sees a registry entry that is about to change. One dependent change may be pending with the first.

use std::time::Duration;

use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;

use crate::cluster::agents::{self, Registration};
use crate::cluster::deferred::Deferred;
use crate::cluster::frameworks::{self, Subscription, Update};
use crate::cluster::{Cluster, drain, event_recording, maintenance, resource_layout};
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;

/// The delay before a dropped proposal is retried.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The purpose of a pending proposal.
#[derive(Debug)]
pub(crate) enum Proposal {
    /// A new agent.
    Admit(Box<Registration>),
    /// A reregistering agent that was unreachable, has changed, or has volumes to adopt.
    Reregister(AgentSlot, Box<Registration>),
    /// A connected agent reported new total resources.
    Resize(AgentSlot),
    MarkUnreachable(AgentSlot),
    MarkGone(AgentSlot, Option<RequestId>),
    /// A drain starts or finishes, or the agent is deactivated or reactivated.
    SetDrainState(AgentSlot, Option<RequestId>),
    /// An operation is removed from a layout, or volumes are confirmed. The resources stay as they are.
    AmendLayout(AgentSlot),
    /// The agent shuts down gracefully.
    Unregister(AgentSlot),
    /// A new framework.
    RegisterFramework(Box<Subscription>),
    /// A known framework subscribes again.
    Resubscribe(FrameworkSlot, Box<Subscription>),
    UpdateFramework(FrameworkSlot, Box<Update>),
    /// The failover deadline of a disconnected framework.
    SetDeadline(FrameworkSlot),
    RemoveFramework(FrameworkSlot, Removal),
    /// An operator changes the maintenance schedule.
    SetMaintenance(RequestId),
    /// The commit needs no further action.
    NoFollowUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    Teardown(RequestId),
    Operator(RequestId),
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

pub(crate) fn propose(cluster: &mut Cluster, step: &mut Step<'_>, body: Body, proposal: Proposal) {
    let event = event_recording::for_proposal(cluster, step, &body, &proposal);
    let id = step.propose(body, event);
    cluster.proposals.insert(id, proposal);
}

/// Records an event in the replicated history, by proposing an empty registry change that carries it.
pub(crate) fn record_event(cluster: &mut Cluster, step: &mut Step<'_>, event: wire::Event) {
    let empty_change = Body::ForgetCompleted(wire::ForgetCompleted::default());
    let id = step.propose(empty_change, Some(Box::new(event)));
    cluster.proposals.insert(id, Proposal::NoFollowUp);
}

pub(crate) fn on_committed(cluster: &mut Cluster, step: &mut Step<'_>, proposal: Proposal) {
    match proposal {
        Proposal::Admit(registration) => agents::on_admitted(cluster, step, *registration),
        Proposal::Reregister(agent, registration) => agents::resume_reregistration(cluster, step, agent, *registration),
        Proposal::Resize(agent) => agents::on_resized(cluster, step, agent),
        Proposal::MarkUnreachable(agent) => agents::on_marked_unreachable(cluster, step, agent),
        Proposal::MarkGone(agent, request) => agents::on_marked_gone(cluster, step, agent, request),
        Proposal::SetDrainState(agent, request) => drain::on_committed(cluster, step, agent, request),
        Proposal::AmendLayout(agent) => {
            resource_layout::load_committed(cluster, step, agent);
            agents::run_deferred(cluster, step, agent);
        }
        Proposal::Unregister(agent) => agents::on_unregistered(cluster, step, agent),
        Proposal::RegisterFramework(subscription) => frameworks::on_registered(cluster, step, *subscription),
        Proposal::Resubscribe(framework, subscription) => {
            frameworks::on_resubscribed(cluster, step, framework, *subscription);
        }
        Proposal::UpdateFramework(framework, update) => frameworks::on_updated(cluster, step, framework, *update),
        Proposal::SetDeadline(framework) => frameworks::on_deadline_committed(cluster, step, framework),
        Proposal::RemoveFramework(framework, removal) => frameworks::on_removed(cluster, step, framework, removal),
        Proposal::SetMaintenance(request) => maintenance::on_committed(cluster, step, request),
        Proposal::NoFollowUp => {}
    }
}

/// Handles a proposal that was dropped although this master still leads. Waiting callers are asked to retry.
pub(crate) fn on_dropped(cluster: &mut Cluster, step: &mut Step<'_>, proposal: Proposal) {
    if let Some(request) = proposal.request() {
        step.effects.answer(request, Answer::NotLeader);
    }
    match proposal {
        Proposal::Admit(registration) => {
            if let Some(id) = &registration.register.agent.id {
                cluster.admitting.remove(id);
            }
            agents::close(cluster, step, registration.connection);
        }
        Proposal::Reregister(agent, registration) => {
            agents::close(cluster, step, registration.connection);
            agents::on_proposal_dropped(cluster, step, agent);
        }
        Proposal::Resize(agent)
        | Proposal::MarkUnreachable(agent)
        | Proposal::MarkGone(agent, _)
        | Proposal::SetDrainState(agent, _)
        | Proposal::Unregister(agent) => {
            drain::on_dropped(cluster, step, agent);
            agents::on_proposal_dropped(cluster, step, agent);
        }
        Proposal::AmendLayout(agent) => agents::on_proposal_dropped(cluster, step, agent),
        Proposal::RegisterFramework(subscription) => {
            cluster.streams.remove(&subscription.stream);
        }
        Proposal::Resubscribe(framework, subscription) => {
            cluster.streams.remove(&subscription.stream);
            frameworks::run_deferred(cluster, step, framework);
        }
        Proposal::UpdateFramework(framework, _) => frameworks::run_deferred(cluster, step, framework),
        Proposal::SetDeadline(framework) | Proposal::RemoveFramework(framework, _) => {
            frameworks::on_proposal_dropped(cluster, step, framework);
        }
        Proposal::SetMaintenance(_) => maintenance::run_deferred(cluster, step),
        Proposal::NoFollowUp => {}
    }
}

impl Proposal {
    /// Returns the `FrameworkInfo` that the proposal stores.
    pub(crate) fn framework_info(&self) -> Option<&proffer_proto::v1::FrameworkInfo> {
        match self {
            Proposal::RegisterFramework(subscription) | Proposal::Resubscribe(_, subscription) => {
                Some(&subscription.info)
            }
            Proposal::UpdateFramework(_, update) => Some(&update.info),
            _ => None,
        }
    }

    pub(crate) fn request(&self) -> Option<RequestId> {
        match self {
            Proposal::MarkGone(_, request) | Proposal::SetDrainState(_, request) => *request,
            Proposal::RegisterFramework(subscription) | Proposal::Resubscribe(_, subscription) => {
                Some(subscription.request)
            }
            Proposal::UpdateFramework(_, update) => Some(update.request),
            Proposal::RemoveFramework(_, removal) => removal.request(),
            Proposal::SetMaintenance(request) => Some(*request),
            _ => None,
        }
    }
}

/// Returns all requests that wait for a registry change.
pub(crate) fn unanswered_requests(cluster: &Cluster) -> impl Iterator<Item = RequestId> {
    let proposed = cluster.proposals.values().filter_map(Proposal::request);
    proposed
        .chain(cluster.agent_queues.iter().filter_map(Deferred::request))
        .chain(
            cluster
                .framework_queues
                .iter()
                .filter_map(frameworks::Deferred::request),
        )
        .chain(cluster.maintenance.requests())
}

/// Proposes to evict the oldest completed frameworks and gone agents beyond the limits.
pub(crate) fn evict_excess(cluster: &mut Cluster, step: &mut Step<'_>) {
    let excess = step
        .registry
        .excess(step.config.completed_frameworks_max, step.config.gone_agents_max);
    if let Some(excess) = excess {
        propose(cluster, step, Body::ForgetCompleted(excess), Proposal::NoFollowUp);
    }
}
