//! Masters that were restored from a backup have lost what was written since: the scheduler, which still knows it, writes it again.

use std::collections::BTreeMap;

use proffer_sdk::Context;

use super::{Message, Services};
use crate::plan::Plan;
use crate::store::Known;
use crate::versions::Versions;

fn known<'a>(plan: &'a Plan, services: &'a BTreeMap<String, Versions>) -> Known<'a> {
    Known {
        services,
        volume_sets: plan.volume_sets().all().collect(),
        launches: plan.launches().collect(),
    }
}

impl Services {
    /// Looks whether the masters have all that was written. To be done whenever there may be other masters than before.
    pub(super) async fn restore(&mut self, context: &mut Context<Message>) {
        let known = known(&self.plan, &self.versions);
        if let Err(error) = self.store.mend(known).await
            && !self.is_overtaken(context, &error)
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, "failed to check whether the masters have lost state");
        }
    }
}

/// Restored masters take a scheduler for another one that started after the backup. It ends then, and its process becomes the active one again.
impl Drop for Services {
    fn drop(&mut self) {
        self.store.remember(known(&self.plan, &self.versions));
    }
}
