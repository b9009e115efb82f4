//! Requests to restart or replace one instance. A request is stored with its service before the plan (the scheduling
//! state machine) gets it, so it survives a failover.

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_proto::Rejection;
use proffer_sdk::Context;

use super::admission::{Facts, check_expected_version};
use super::message::{InstanceAccepted, InstanceChange};
use super::{Message, Request, RequestError, Services, unknown_service};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{Input, InstanceAction, InstanceId, RolloutState, Service, Slot, StopRequest};
use crate::versions::{Change, Subject, Versions};

impl Services {
    /// Stores or cancels a request.
    pub(crate) async fn change_instance(
        &mut self,
        context: &mut Context<Message>,
        request: Request,
        facts: Facts,
        index: u32,
        change: InstanceChange,
    ) -> Result<InstanceAccepted, RequestError> {
        if let Some(accepted) = self.earlier_response(&request)? {
            return Ok(accepted);
        }
        let id = request.id.clone();
        let instance = InstanceId::new(&id, index);
        let warnings = if change == InstanceChange::CancelReplace {
            self.authorize(context, &request.caller, &id, Change::Restart).await?;
            Vec::new()
        } else {
            self.admit(context, &request, facts).await?.warnings
        };
        let (Some(stored), Some(service)) = (self.versions.get(&id), self.plan.services().get(&id)) else {
            return Err(unknown_service(id));
        };
        check_expected_version(&request, stored.current.version)?;

        let has_state = |index: &u32| {
            service.has_task(*index) || self.plan.volume_sets().of(&InstanceId::new(&id, *index)).is_some()
        };
        let indices: Vec<u32> = match change {
            InstanceChange::Reset { .. } => service.slots.keys().copied().filter(has_state).collect(),
            // A member whose first start is held may have nothing to replace.
            InstanceChange::Replace { force: true, .. } if service.start_hold(instance.index).is_some() => {
                [instance.index].into_iter().filter(has_state).collect()
            }
            _ => vec![instance.index],
        };
        let checked = indices
            .iter()
            .map(|index| self.check_instance_change(service, &InstanceId::new(&id, *index), change));
        let checked = checked.collect::<Result<Vec<_>, _>>()?;
        let others = service
            .stop_requests()
            .filter(|other| indices.binary_search(&other.index).is_err());
        let added = checked.iter().filter(|_| change != InstanceChange::CancelReplace);
        let requests: Vec<StopRequest> = others.chain(added).cloned().collect();
        let destroyed = checked.iter().filter(|request| request.volume_set.is_some());
        let destroyed =
            destroyed.filter_map(|request| self.plan.volume_sets().of(&InstanceId::new(&id, request.index)));
        let accepted = InstanceAccepted {
            task_id: checked.first().and_then(|request| request.task_id.clone()),
            volumes: destroyed
                .flat_map(|set| &set.volumes)
                .map(|volume| volume.id.clone())
                .collect(),
            change: request.request_id.as_ref().map(|request| request.id.clone()),
            warnings,
        };
        let overridden = match change {
            InstanceChange::Replace { force: true, .. } => self.override_hold(service, instance.index),
            _ => Vec::new(),
        };
        let mut updated = Versions {
            stop_requests: requests.clone(),
            ..stored.clone()
        };
        if matches!(change, InstanceChange::Reset { .. }) && service.spec.reports_primary() {
            updated.live_state.primary = Some(updated.base);
        }
        if change == InstanceChange::CancelReplace {
            let cancelled = Verdict::new(ChangeState::Superseded, "the replacement was cancelled");
            updated.decide_changes(|subject| (subject.index() == Some(index)).then(|| cancelled.clone()));
        }
        updated.record_change(
            request.request_id.as_ref(),
            self.clock.now(),
            subject(service, index, change),
            &accepted,
        );
        self.store_versions(&updated).await?;
        self.undecided.insert(id.clone());
        self.versions.insert(id.clone(), updated);
        let kind = match change {
            InstanceChange::Restart => "restart-requested",
            InstanceChange::Replace { .. } => "replace-requested",
            InstanceChange::Reset { .. } => "reset-requested",
            InstanceChange::CancelReplace => "replace-cancelled",
        };
        tracing::info!(%instance, kind, "instance change accepted");
        let text = match change {
            InstanceChange::Reset { .. } => "all instances".to_owned(),
            _ => format!("instance {}", instance.index),
        };
        context.report(kind, &id, &text);
        self.step(context, Input::StopRequests { service: id, requests });
        for (instance, is_empty) in overridden {
            if let Some(current) = self
                .plan
                .volume_sets()
                .of(&instance)
                .filter(|set| set.placed_at_ms.is_none())
            {
                self.store_volume_set(
                    context,
                    VolumeSet {
                        is_empty,
                        ..current.clone()
                    },
                )
                .await?;
                self.step(context, Input::Tick);
            }
        }
        Ok(accepted)
    }

    /// The new values of [`VolumeSet::is_empty`] that lift a member's hold: the members that run have joined, and its
    /// own data does not count.
    fn override_hold(&self, service: &Service, index: u32) -> Vec<(InstanceId, bool)> {
        let voters = service.voters(self.plan.volume_sets());
        let joined = voters
            .empty
            .into_iter()
            .filter(|other| *other != index && service.has_task(*other));
        let own = service
            .holds_replacement(index, self.plan.volume_sets())
            .then_some(index);
        let changed = joined.chain(own);
        changed
            .map(|other| (InstanceId::new(&service.spec.id, other), other == index))
            .collect()
    }

    fn check_instance_change(
        &self,
        service: &Service,
        instance: &InstanceId,
        change: InstanceChange,
    ) -> Result<StopRequest, Rejection> {
        let index = instance.index;
        let reject =
            |problem: &str, accepted: &str| Rejection::new("index", format!("is {index}, {problem}"), accepted);
        let slot = service.slots.get(&index);
        let mut pending = service.stop_requests();
        let replacement = pending.find(|request| request.index == index && request.action == InstanceAction::Replace);
        let (action, volume_set) = match (change, replacement) {
            (InstanceChange::CancelReplace, None) => {
                return Err(reject(
                    "which is not being replaced",
                    "an instance that waits to be replaced",
                ));
            }
            // Too late to cancel: the `before_stop` command may already have made the instance leave its peer group.
            (InstanceChange::CancelReplace, Some(_)) if slot.is_some_and(|slot| slot.killing) => {
                return Err(reject(
                    "which is already stopping",
                    "an instance that waits to be replaced",
                ));
            }
            (InstanceChange::CancelReplace, Some(replacement)) => return Ok(replacement.clone()),
            (InstanceChange::Restart, Some(_)) => {
                return Err(reject(
                    "which is being replaced",
                    "another instance, or cancel the replacement",
                ));
            }
            (InstanceChange::Restart, None) => (InstanceAction::Restart, None),
            (InstanceChange::Replace { .. } | InstanceChange::Reset { .. }, _) => {
                (InstanceAction::Replace, self.plan.volume_sets().of(instance))
            }
        };
        let Some(slot) = slot else {
            let accepted = format!("an index that `proffer service show {}` lists", instance.service);
            return Err(reject("but the service has no such instance", &accepted));
        };
        if slot.task.is_none() && volume_set.is_none() {
            return Err(reject("which has no task", "an instance that has started"));
        }
        let with_data = volume_set.filter(|volume_set| !volume_set.volumes.is_empty());
        let is_confirmed = matches!(
            change,
            InstanceChange::Replace {
                destroy_volumes: true,
                ..
            } | InstanceChange::Reset { destroy_volumes: true }
        );
        let is_reset = matches!(change, InstanceChange::Reset { .. });
        if let Some(volume_set) = with_data.filter(|_| !is_confirmed) {
            let problem = format!(
                "is not set, but replacing {instance} destroys its data on {}",
                volume_set.agent.hostname
            );
            return Err(Rejection::new("destroy_volumes", problem, "true (`--destroy-volumes`)"));
        }
        Ok(StopRequest {
            index,
            action,
            task_id: slot.task.as_ref().map(|task| task.task_id.clone()),
            volume_set: volume_set.map(|volume_set| volume_set.id.clone()),
            // An unconfirmed task may well be ready.
            was_ready: !is_reset && (!slot.is_reconciled || slot.is_ready() && !service.is_silent(slot)),
            is_reset,
        })
    }
}

/// A replacement restarts the other members, so it waits for them. It does not if the service is degraded already,
/// because members are then repaired one by one.
fn subject(service: &Service, index: u32, change: InstanceChange) -> Subject {
    let is_fine = |(other, slot): (&u32, &Slot)| *other == index || slot.is_ready() && !service.is_silent(slot);
    let is_paused = matches!(service.rollout.state, RolloutState::Failed { .. });
    let has_ready_peers = service.references().members && !is_paused && service.slots.iter().all(is_fine);
    match change {
        InstanceChange::Reset { .. } => Subject::AllInstances,
        InstanceChange::Replace { .. } if has_ready_peers => Subject::Member(index),
        _ => Subject::Instance(index),
    }
}
