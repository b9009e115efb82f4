//! Framework removal: its tasks are killed, and its id can never subscribe again.

use std::collections::BTreeSet;

use proffer_proto::internal::registry as wire;
use proffer_proto::internal::registry::change::Body;

use super::{Deferred, subscription};
use crate::allocation::{
    self, framework_roles, offers,
    waiting::{self, gangs},
    withheld_resources,
};
use crate::cluster::proposals::{self, Proposal, Removal, propose};
use crate::cluster::{Cluster, executors, pending_updates, tasks};
use crate::state::change_tracking::TrackedChange;
use crate::state::effect::{Answer, Effect};
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;
use crate::state::timers::Timer;
use crate::state::{scheduler_events, send};

pub(crate) fn remove(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, removal: Removal) {
    let framework = &mut cluster.frameworks[slot];
    if framework.change_pending {
        cluster.framework_queues.push(slot, Deferred::Remove(removal));
        return;
    }
    framework.change_pending = true;
    framework.removing = true;
    let change = wire::RemoveFramework {
        framework_id: framework.id.clone(),
        at_ms: step.now.as_millis_i64(),
    };
    framework_roles::update_active(cluster, slot);
    offers::rescind_framework(cluster, step, slot);
    gangs::cancel_for_framework(cluster, step, slot);
    waiting::release_framework(cluster, slot);
    propose(
        cluster,
        step,
        Body::RemoveFramework(change),
        Proposal::RemoveFramework(slot, removal),
    );
}

pub(crate) fn on_removed(cluster: &mut Cluster, step: &mut Step<'_>, slot: FrameworkSlot, removal: Removal) {
    answer_removal(step, removal);
    allocation::deactivate_framework(cluster, step, slot);
    if let Some(stream) = cluster.frameworks[slot].stream() {
        if !matches!(removal, Removal::Teardown(_)) {
            step.effects
                .send_event(stream, scheduler_events::error("Framework has been removed"));
        }
        step.effects.push(Effect::CloseStream { stream });
        cluster.streams.remove(&stream);
    }
    cluster.pending_kills.remove_framework(slot);
    let with_untracked_tasks = pending_updates::remove_framework(cluster, slot);
    let agents: BTreeSet<AgentSlot> = cluster.frameworks[slot]
        .tasks
        .iter()
        .map(|task| cluster.tasks[task].agent)
        .chain(executors::agents_of(cluster, slot))
        .chain(with_untracked_tasks)
        .collect();
    for agent in agents {
        send::shut_down_framework(cluster, step, agent, &cluster.frameworks[slot].id.clone());
    }
    withheld_resources::detach_framework(cluster, slot);
    tasks::orphan_all(cluster, slot);
    executors::detach_framework(cluster, slot);
    cluster.timers.cancel(Timer::Heartbeat(slot));
    cluster.timers.cancel(Timer::FrameworkTimeout(slot));
    cluster.timers.cancel(Timer::Workloads(slot));
    cluster.replays.remove(&slot);
    let queue = cluster.framework_queues.take(slot);
    let Some(framework) = allocation::remove_framework(cluster, slot) else {
        return;
    };
    let info = &framework.info;
    cluster
        .changes
        .track(|| TrackedChange::FrameworkRemoved(Box::new(info.clone())));
    for deferred in queue {
        match deferred {
            Deferred::Subscribe(subscription) => subscription::dispatch(cluster, step, subscription),
            Deferred::Update(update) => {
                if let Err(rejection) = super::find(cluster, step, &framework.id) {
                    step.effects.answer(update.request, Answer::Removed(rejection));
                }
            }
            Deferred::Remove(removal) => answer_removal(step, removal),
        }
    }
    proposals::evict_excess(cluster, step);
}

fn answer_removal(step: &mut Step<'_>, removal: Removal) {
    if let Some(request) = removal.request() {
        step.effects.answer(request, Answer::Accepted);
    }
}
