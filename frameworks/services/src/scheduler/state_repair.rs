//! Repair of the stored state after the masters were restored from a backup.

use proffer_sdk::Context;

use super::{Message, Services};

impl Services {
    /// Rewrites any state that the masters have lost. Runs after each reconnection.
    pub(super) async fn repair_state(&mut self, context: &mut Context<Message>) {
        if let Err(error) = self.store.repair().await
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
