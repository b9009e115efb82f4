//! UPDATE_FRAMEWORK: changes a subscribed framework's `FrameworkInfo` and options.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::internal::link;
use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::v1::{self, scheduler};

use super::{Deferred, framework_info, share, subscription};
use crate::allocation::offer_preferences::SubscriptionOptions;
use crate::allocation::{framework_roles, offers, waiting::gangs};
use crate::cluster::Cluster;
use crate::cluster::proposals::{Proposal, propose};
use crate::state::change_tracking::TrackedChange;
use crate::state::effect::Answer;
use crate::state::input::RequestId;
use crate::state::send;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;

#[derive(Debug)]
pub(crate) struct Update {
    pub(crate) request: RequestId,
    pub(crate) info: v1::FrameworkInfo,
    options: SubscriptionOptions,
}

pub(crate) fn update(
    cluster: &mut Cluster,
    step: &mut Step<'_>,
    slot: FrameworkSlot,
    request: RequestId,
    call: scheduler::call::UpdateFramework,
) {
    let info = call.framework_info;
    let id = &cluster.frameworks[slot].id;
    let checked = match &info.id {
        Some(inner) if inner == id => framework_info::check(&info, call.suppressed_roles, call.offer_constraints),
        _ => {
            let accepted = format!("{:?}, the call's `framework_id`", id.value);
            Err(Rejection::new("framework_info.id", "is missing or differs", accepted))
        }
    };
    match checked {
        Ok(options) => {
            let update = Update { request, info, options };
            dispatch_update(cluster, step, slot, Box::new(update));
        }
        Err(rejection) => {
            let rejection = rejection.within("update_framework");
            step.effects.answer(request, Answer::Rejected(rejection));
        }
    }
}

pub(super) fn dispatch_update(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, update: Box<Update>) {
    let framework = &cluster.frameworks[slot];
    if framework.change_pending {
        cluster.framework_queues.push(slot, Deferred::Update(update));
        return;
    }
    if framework.stream().is_none() {
        let answer = Answer::NotSubscribed("the framework is not subscribed".to_owned());
        return step.effects.answer(update.request, answer);
    }
    if let Err(rejection) = framework_info::check_change(&framework.info, &update.info) {
        let rejection = rejection.within("update_framework.framework_info");
        return step.effects.answer(update.request, Answer::Rejected(rejection));
    }
    if framework.info == update.info {
        return apply_update(cluster, step, slot, *update);
    }
    if let Err(rejection) = share::check(cluster, step, &update.info) {
        let rejection = rejection.within("update_framework");
        return step.effects.answer(update.request, Answer::Rejected(rejection));
    }
    cluster.frameworks[slot].change_pending = true;
    let change = subscription::put_framework(&update.info, step.now);
    propose(cluster, step, change, Proposal::UpdateFramework(slot, update));
}

pub(crate) fn on_updated(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, update: Update) {
    apply_update(cluster, step, slot, update);
    super::run_deferred(cluster, step, slot);
}

fn apply_update(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, update: Update) {
    step.effects.answer(update.request, Answer::Accepted);
    framework_roles::apply_info(cluster, slot, update.info, update.options);
    gangs::leave_roles(cluster, step, slot);
    offers::leave_roles(cluster, step, slot);
    let id = cluster.frameworks[slot].id.clone();
    cluster.changes.track(|| TrackedChange::FrameworkUpdated(id));
    let framework = &cluster.frameworks[slot];
    let agents: BTreeSet<AgentSlot> = framework.tasks.iter().map(|task| cluster.tasks[task].agent).collect();
    for agent in agents {
        let update = link::UpdateFramework {
            framework: framework.info.clone(),
        };
        send::to_agent(cluster, step, agent, ToAgent::UpdateFramework(update));
    }
}
