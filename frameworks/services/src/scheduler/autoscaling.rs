//! Autoscaling: passes samples to the autoscaler of a service, and carries out its decisions.
//!
//! A decision changes `instances` in the stored current version. It creates no version, so it neither pushes old
//! versions out of the history nor conflicts with a user's conditional change.

use std::collections::HashMap;

use proffer_sdk::Context;

use super::message::LoadSamples;
use super::{Message, Services};
use crate::autoscaler::{AutoscaleStatus, Autoscaler, Decision, Observation, Sample};
use crate::catalogue::ServiceStatus;
use crate::plan::{Input, Millis, Service, Slot};
use crate::versions::Subject;

/// The autoscaler of each service and the result of its latest round, by service id.
pub(super) type Autoscalers = HashMap<String, (Autoscaler, AutoscaleStatus)>;

impl Services {
    pub(super) async fn autoscale(&mut self, context: &mut Context<Message>, samples: LoadSamples) {
        let (id, now) = (&samples.service, self.clock.now());
        let (Some(service), Some(versions)) = (self.plan.services().get(id), self.versions.get(id)) else {
            return;
        };
        // The policy may have changed since the samples were taken.
        let policy = service.spec.autoscale.as_ref();
        let Some(policy) = policy.filter(|policy| policy.target == samples.target) else {
            return;
        };
        // After a failover a stable version is `rolling` until all its instances are ready. That must not pause
        // scaling.
        let is_updating = service.outdated() > 0 || service.rollout.is_rolling() && !versions.is_stable();
        let paused = match () {
            () if !context.is_connected() => Some("paused while the scheduler has no master"),
            () if self.plan.outage().is_some() => Some("paused while most agents are unresponsive"),
            () if is_updating => Some("paused while instances are being updated or moved"),
            () => None,
        };
        let age = Millis::try_from(samples.taken_at.elapsed().as_millis()).unwrap_or(Millis::MAX);
        let observe = |slot| observe(service, slot, &samples, now.saturating_sub(age));
        let instances: Vec<Observation> = service.desired_slots().map(observe).collect();
        let (autoscaler, status) = self.autoscalers.entry(id.clone()).or_default();
        let (latest, decision) = autoscaler.decide(now, policy, &instances, paused);
        *status = AutoscaleStatus {
            sample_error: first_error(service, &samples),
            changes: status.changes,
            ..latest
        };
        if let Some(decision) = decision {
            self.apply_decision(context, id, decision).await;
        }
        self.publish_and_arm_timer(context);
    }

    /// Stores and applies a new number of instances. If the write fails, the next round repeats the decision.
    async fn apply_decision(&mut self, context: &mut Context<Message>, id: &str, decision: Decision) {
        let Some(mut versions) = self.versions.get(id).cloned() else {
            return;
        };
        let Decision {
            from,
            to,
            value,
            target,
            ..
        } = decision;
        if to > from
            && let Err(rejection) = self.check_bounds(&versions.current.spec)
        {
            let (_, status) = self.autoscalers.entry(id.to_owned()).or_default();
            status.reason = format!("it does not scale to {to} instances, because {rejection}");
            return;
        }
        versions.current.spec.instances = to;
        versions.record_change(None, self.clock.now(), Subject::Version, &());
        versions.autoscaled = Some(decision);
        let result = self.store.save_service(&versions).await;
        let (_, status) = self.autoscalers.entry(id.to_owned()).or_default();
        if let Err(error) = result {
            status.reason = format!("failed to store the change to {to} instances; retrying");
            if !error.is_fenced() {
                let error = &error as &dyn std::error::Error;
                tracing::warn!(
                    service = id,
                    error,
                    "failed to store the autoscaler's new instance count; retrying"
                );
            }
            return;
        }
        status.changes += 1;
        tracing::info!(service = id, from, to, value, target, "service autoscaled");
        let message = format!("from {from} to {to} instances at a load of {value:.2}, with a target of {target}");
        context.report("scaled", id, &message);
        self.versions.insert(id.to_owned(), versions);
        self.undecided.insert(id.to_owned());
        let service = id.to_owned();
        self.step(context, Input::Scaled { service, instances: to });
    }

    /// The autoscaling status of a service, if it has a policy.
    pub(super) fn autoscale_status(&self, service: &ServiceStatus) -> Option<AutoscaleStatus> {
        let (id, policy) = (&service.spec.id, service.spec.autoscale.as_ref()?);
        let latest = self.autoscalers.get(id).map(|(_, status)| status.clone());
        let latest = latest.unwrap_or_else(|| AutoscaleStatus {
            reason: "no samples have been taken yet".to_owned(),
            ..AutoscaleStatus::default()
        });
        Some(AutoscaleStatus {
            target: policy.target_value(),
            last_decision: self.versions.get(id)?.autoscaled.clone(),
            ..latest
        })
    }
}

fn observe(service: &Service, slot: &Slot, samples: &LoadSamples, at_ms: Millis) -> Observation {
    match (&slot.task, slot.ready_since()) {
        (None, _) if slot.failures == 0 => Observation::Unplaced,
        (Some(task), Some(since_ms)) if !service.is_silent(slot) => {
            let value = samples.values.get(&task.task_id).and_then(|value| value.as_ref().ok());
            let sample = value.map(|value| Sample { value: *value, at_ms });
            Observation::Ready { since_ms, sample }
        }
        _ => Observation::Unready,
    }
}

/// Describes the failed sample of the instance with the lowest index.
fn first_error(service: &Service, samples: &LoadSamples) -> Option<String> {
    service.desired_slots().find_map(|slot| {
        let task = slot.task.as_ref()?;
        let error = samples.values.get(&task.task_id)?.as_ref().err()?;
        Some(format!("{}: {error}", task.instance))
    })
}
