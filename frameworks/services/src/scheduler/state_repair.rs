//! Repair of the stored state after the masters were restored from a backup.

use std::collections::BTreeMap;

use proffer_sdk::Context;

use super::{Message, Services};
use crate::plan::Plan;
use crate::store::LiveState;
use crate::versions::Versions;

fn live_state<'a>(plan: &'a Plan, services: &'a BTreeMap<String, Versions>) -> LiveState<'a> {
    LiveState {
        services,
        volume_sets: plan.volume_sets().all().collect(),
        launches: plan.launches().collect(),
    }
}

impl Services {
    /// Rewrites any state that the masters have lost. Runs after each reconnection.
    pub(super) async fn repair_state(&mut self, context: &mut Context<Message>) {
        if let Err(error) = self.store.repair(live_state(&self.plan, &self.versions)).await
            && !self.step_down_if_fenced(context, &error)
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(
                error,
                "failed to check for and repair state that the masters lost in a restore from backup"
            );
        }
    }
}

/// After the masters are restored from a backup, their state names the scheduler that was active at backup time, so the
/// current scheduler steps down. Its process keeps a snapshot of the state, with which it repairs the store when it
/// becomes active again.
impl Drop for Services {
    fn drop(&mut self) {
        self.store.save_snapshot(live_state(&self.plan, &self.versions));
    }
}
