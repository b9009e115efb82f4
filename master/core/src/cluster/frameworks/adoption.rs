//! Adoption of the frameworks that registered after the backup from which the masters were restored.
//!
//! An agent must shut down the tasks of an unknown framework. After a restore, the framework is registered again from
//! the agent's report instead. Its scheduler then has the same time to resubscribe as after an election.

use proffer_proto::internal::link::Register;
use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::restore::{self, Mark};
use proffer_proto::v1::{FrameworkId, TaskState};

use super::subscription::put_framework;
use crate::cluster::Cluster;
use crate::state::agent::Phase;
use crate::state::change_tracking::TrackedChange;
use crate::state::step::Step;

/// Returns the change that adopts one framework of a registering agent, if any is left.
pub(crate) fn next_change(step: &Step<'_>, register: &Register) -> Option<Body> {
    let is_lost = |id: &FrameworkId| {
        // The agent reports the tasks of a framework that was removed after the backup as being killed.
        let mut tasks = register.tasks.iter().filter(|task| task.framework_id == *id);
        !step.registry.frameworks.contains_key(id)
            && !step.registry.is_completed(id)
            && tasks.any(|task| task.state() != TaskState::TaskKilling)
    };
    let lost = register
        .frameworks
        .iter()
        .find(|info| info.id.as_ref().is_some_and(is_lost))?;
    is_restored(step).then(|| put_framework(lost, step.now))
}

/// Loads the frameworks whose adoption is committed.
pub(crate) fn load_committed(cluster: &mut Cluster, step: &mut Step<'_>, register: &Register) {
    for id in register.frameworks.iter().filter_map(|info| info.id.as_ref()) {
        if !cluster.framework_ids.contains_key(id)
            && let Some(stored) = step.registry.frameworks.get(id)
        {
            super::recover_one(cluster, step, id, stored);
            cluster.changes.track(|| TrackedChange::FrameworkAdded(id.clone()));
        }
    }
}

/// Returns true if an agent that is expected back may still report an unknown framework.
pub(super) fn is_pending(cluster: &Cluster, step: &Step<'_>) -> bool {
    cluster.agents.iter().any(|(_, agent)| agent.phase == Phase::Recovered) && is_restored(step)
}

fn is_restored(step: &Step<'_>) -> bool {
    let entry = step.registry.state.get(restore::NAMESPACE, restore::KEY);
    let mark = entry.and_then(|entry| Mark::decode(&entry.value));
    mark.is_some_and(|mark| mark.is_recent(step.now.as_millis_i64()))
}
