//! Publication of the catalogue (the status of all services), and the timer that wakes the plan (the scheduling state
//! machine) at its next timeout.
//!
//! An event costs time only for the *active* services. A mutable access to a service's plan or versions makes it active.
//! It stays so while anything else can change its status, such as a timer or another service.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::Context;

use super::{Message, Services, send_after};
use crate::catalogue::{Catalogue, Instance, ServiceStatus, State, UpdateState, service_status};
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

    /// Publishes the active services, and states their demand. Those that are at rest then cease to be active.
    pub(super) fn publish(&mut self, context: &mut Context<Message>) {
        self.state_demand(context);
        let framework_id = context.framework_id().map(|id| id.value.clone());
        self.update_catalogue(framework_id, context.is_connected());

        let catalogue = self.catalogue.borrow();
        let mut active = std::mem::take(self.plan.active_ids());
        active.retain(|id| {
            catalogue
                .services
                .get(id)
                .is_some_and(|status| !self.is_at_rest(status))
        });
        if cfg!(debug_assertions) {
            self.check_against_rebuild(&catalogue, &active);
        }
        *self.plan.active_ids() = active;
    }

    pub(super) fn update_catalogue(&mut self, framework_id: Option<String>, connected: bool) {
        let mut roles = self.published_roles.iter();
        if roles.any(|(role, missing)| self.roles.missing_permission(role) != *missing) {
            self.published_roles.clear();
            let all = Vec::from_iter(self.plan.services().keys().cloned());
            self.plan.active_ids().extend(all);
        }

        let changes = self.changed_statuses();
        for status in changes.iter().filter_map(|(_, status)| status.as_ref()) {
            self.published_roles
                .insert(status.role.clone(), status.blocked_reason.clone());
        }
        let slots = self.plan.active().flat_map(|service| service.slots.values());
        let unreconciled = slots.filter(|slot| slot.task.is_some() && !slot.is_reconciled).count();
        let unreconciled = u32::try_from(unreconciled).unwrap_or(u32::MAX);

        self.catalogue.send_if_modified(|catalogue| {
            let mut is_changed = !changes.is_empty();
            for (id, status) in changes {
                catalogue.set(id, status);
            }
            is_changed |= assign(&mut catalogue.framework_id, &framework_id);
            is_changed |= assign(&mut catalogue.connected, &connected);
            is_changed |= assign(&mut catalogue.unreconciled, &unreconciled);
            is_changed |= assign(&mut catalogue.outage, &self.plan.outage().cloned());
            is_changed |= assign(&mut catalogue.counts.launched, &self.counts.launched);
            is_changed |= assign(&mut catalogue.counts.launch_us, &self.counts.launch_us);
            is_changed |= std::mem::replace(&mut catalogue.claims, self.claims.clone()) != self.claims;
            is_changed
        });
    }

    /// Returns the new statuses by id. A deleted service has none.
    fn changed_statuses(&mut self) -> Vec<(String, Option<ServiceStatus>)> {
        let published = self.catalogue.borrow();
        // A claim of one service can change the labels that discovery publishes for another.
        let mut restricted = BTreeSet::new();
        if !Arc::ptr_eq(&published.claims.index, &self.claims.index) {
            restricted.extend(published.claims.index.restricted().cloned());
            restricted.extend(self.claims.index.restricted().cloned());
        }

        let ids = Vec::from_iter(self.plan.active_ids().union(&restricted).cloned());
        let changes = ids.into_iter().filter_map(|id| {
            let status = self.status(&id);
            (restricted.contains(&id) || status.as_ref() != published.services.get(&id)).then_some((id, status))
        });
        changes.collect()
    }

    fn status(&self, id: &str) -> Option<ServiceStatus> {
        let planned = self.plan.services().get(id)?;
        let mut status = service_status(
            &self.plan,
            planned,
            self.versions.get(id),
            &self.claims,
            self.roles.own(),
        );
        let service = &mut status;
        service.blocked_reason = self.roles.missing_permission(&service.role);
        service.autoscale = self.autoscale_status(service);
        self.check_outputs.attach_to(service);
        self.refused_binds.attach_to(service);
        service.pending = self.pending_actions(&service.spec.id);
        self.explain_references(service);
        self.explain_volume_growth(service);
        self.explain_holds(service);
        self.explain_old_addresses(planned, service);
        self.attach_verdicts(service);
        Some(status)
    }

    /// Returns true if only a change of its plan or its versions, of claims or of permissions can affect a service.
    fn is_at_rest(&self, status: &ServiceStatus) -> bool {
        let id = &status.spec.id;
        let mut slots = self.plan.services()[id].slots.values();
        let is_serving = |instance: &Instance| instance.state == State::Running && instance.ready && !instance.silent;
        status.update.state == UpdateState::Done
            && status.update.outdated == 0
            && status.pending.is_empty()
            && status.autoscale.is_none()
            && status.instances.iter().all(is_serving)
            && slots.all(|slot| slot.is_reconciled)
            && !self.due_reverts.contains(id)
            && self.plan.is_self_contained(self.stepped_at, id)
    }

    /// Rebuilds services that are at rest: all in unit tests, and otherwise one at a time.
    fn check_against_rebuild(&self, catalogue: &Catalogue, active: &BTreeSet<String>) {
        let count = catalogue.services.len();
        assert_eq!(count, self.plan.services().len());
        let step = if cfg!(test) { 1 } else { count.max(1) };
        let sample = catalogue
            .services
            .iter()
            .skip(self.published_at as usize % step)
            .step_by(step);
        for (id, published) in sample.filter(|(id, _)| !active.contains(*id)) {
            assert_eq!(
                self.status(id).as_ref(),
                Some(published),
                "a service at rest has changed"
            );
        }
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

/// Returns true if the value was different.
fn assign<T: Clone + PartialEq>(target: &mut T, value: &T) -> bool {
    let is_different = target != value;
    target.clone_from(value);
    is_different
}
