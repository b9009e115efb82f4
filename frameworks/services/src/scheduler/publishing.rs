//! Publication of the catalogue (the status of all services), and the timer that wakes the plan (the scheduling state
//! machine) at its next timeout.

use std::time::Duration;

use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::Context;

use super::{Message, Services, send_after};
use crate::catalogue::Catalogue;
use crate::plan::Millis;

/// The number of launch latencies kept.
const LATENCIES_MAX: usize = 1_024;

/// The minimum interval between catalogues, so that a burst of updates is coalesced.
const PUBLISH_INTERVAL_MS: Millis = 5;

impl Services {
    /// Publishes the catalogue and arms the timer.
    pub(super) fn publish_and_arm_timer(&mut self, context: &mut Context<Message>) {
        let now = self.clock.now();
        let publish_at = self.published_at + PUBLISH_INTERVAL_MS;
        let is_throttled = now < publish_at;
        // Skip the publication while the plan's changes are still waiting to be stored, because they will change the
        // catalogue again.
        if !is_throttled && self.deferred.is_empty() {
            self.published_at = now;
            self.publish(context);
        }
        // The plan's timeouts are suspended while there is no master.
        let wake_at = self
            .plan
            .wake_at(self.stepped_at)
            .filter(|_| context.is_connected())
            .into_iter()
            .chain(is_throttled.then_some(publish_at))
            .min();
        if let Some(wake_at) = wake_at {
            self.arm_timer(context, now, wake_at);
        }
    }

    /// Publishes the catalogue, and states the demand, which also takes a pass over the instances.
    pub(super) fn publish(&mut self, context: &mut Context<Message>) {
        self.state_demand(context);
        let framework_id = context.framework_id().map(|id| id.value.clone());
        let mut catalogue = Catalogue::build(
            &self.plan,
            &self.versions,
            &self.claims,
            self.roles.own(),
            framework_id,
            context.is_connected(),
            &self.counts,
        );
        for service in catalogue.services.values_mut() {
            service.blocked_reason = self.roles.missing_permission(&service.role);
            service.autoscale = self.autoscale_status(service);
            self.check_outputs.attach_to(service);
            self.refused_binds.attach_to(service);
            service.pending = self.pending_actions(&service.spec.id);
            self.explain_references(service);
            self.explain_volume_growth(service);
            self.explain_holds(service);
            self.explain_old_addresses(service);
        }
        self.catalogue.send_if_modified(|current| {
            let changed = *current != catalogue;
            *current = catalogue;
            changed
        });
    }

    fn arm_timer(&mut self, context: &mut Context<Message>, now: Millis, wake_at: Millis) {
        if let Some((expires_at, timer)) = &self.timer {
            if *expires_at <= wake_at && *expires_at > now {
                return;
            }
            timer.abort();
        }
        let delay = Duration::from_millis(wake_at.saturating_sub(now));
        self.timer = Some((wake_at, send_after(context, delay, Message::Wake)));
    }

    pub(super) fn record_latency(&mut self, status: &TaskStatus) {
        let is_running = status.state() == TaskState::TaskRunning;
        if is_running && let Some(placed) = self.placed.remove(&status.task_id.value) {
            let latency_us = u64::try_from(placed.elapsed().as_micros()).unwrap_or(u64::MAX);
            if self.counts.launch_us.len() == LATENCIES_MAX {
                self.counts.launch_us.remove(0);
            }
            self.counts.launch_us.push(latency_us);
        }
    }
}
