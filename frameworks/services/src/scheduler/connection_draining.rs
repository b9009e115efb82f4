//! Connection draining: a ready instance is removed from discovery, and killed only after clients have had time to
//! notice.
//!
//! The drain is not stored: after a failover, the next scheduler chooses the same instance to kill, and drains it
//! again.

use std::time::Duration;

use proffer_sdk::Context;

use super::{Message, Services, send_after};

impl Services {
    /// Kills a task after `drain_ms`.
    pub(super) fn drain(&mut self, context: &mut Context<Message>, task_id: String, grace_ms: u64, drain_ms: u64) {
        tracing::info!(task_id, drain_ms, "draining instance");
        self.draining.insert(task_id.clone());
        let delay = Duration::from_millis(drain_ms);
        send_after(context, delay, Message::Drained { task_id, grace_ms });
    }

    /// Kills a task after its drain period, unless it has already terminated.
    pub(super) fn kill_after_drain(&mut self, context: &mut Context<Message>, task_id: &str, grace_ms: u64) {
        if self.draining.remove(task_id) {
            self.kill(context, task_id, grace_ms);
        }
    }
}
