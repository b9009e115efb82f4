//! Service changes, from users and from finished or failed updates. Each change is stored before it is passed to the
//! plan, the state machine that decides on launches and kills.

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_proto::Rejection;
use proffer_sdk::{Caller, Context};

use super::admission::{Facts, Review};
use super::launching::OfferDecisions;
use super::{Accepted, Message, Request, RequestError, STORE_RETRY, Services, send_after, shares};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{DesiredService, Effect, Input, Launch, RolloutState};
use crate::spec::OnFailure;
use crate::store::StoreError;
use crate::versions::{Change, Subject, Version, Versions};
use crate::{diff, fit, proxy_labels};

impl Services {
    /// Carries out the writes to the store that an event has caused.
    pub(super) async fn run_deferred_effects(&mut self, context: &mut Context<Message>) {
        self.store_effects(context).await;
        self.decide_changes(context).await;
    }

    async fn store_effects(&mut self, context: &mut Context<Message>) {
        if self.deferred.is_empty() {
            return;
        }
        while let Some(deferred) = self.deferred.pop_front() {
            match deferred {
                Effect::Switch { service, base } => self.store_switch(context, service, base).await,
                Effect::SaveVolumeSet(volume_set) => self.save_volume_set(&volume_set).await,
                Effect::SaveLaunches(launches) => {
                    if let Err(error) = self.store.replace_launches(&launches).await {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(error, "failed to store the changed records of running tasks");
                    }
                }
                Effect::DeleteVolumeSet(id) => {
                    if let Err(error) = self.store.delete_volume_set(&id).await {
                        tracing::warn!(
                            volume_set = id,
                            error = &error as &dyn std::error::Error,
                            "failed to delete the stored record of persistent volumes that were destroyed; retrying"
                        );
                        self.unsaved_volume_sets.insert(id);
                    }
                }
                Effect::Completed { service, version } => self.on_update_done(context, &service, version).await,
                Effect::Failed { service, reason, .. } => {
                    tracing::warn!(service, reason, "service update failed");
                    context.report("update-failed", &service, &reason);
                    self.revert_if_due(context, &service).await;
                }
                other => unreachable!("the services scheduler never defers the effect {other:?}"),
            }
        }
        self.publish_and_arm_timer(context);
    }

    /// Stores the persistent volumes of the placed instances, and then their launches.
    pub(super) async fn save_launches(
        &mut self,
        decisions: &OfferDecisions,
        launches: &[Launch],
    ) -> Result<(), StoreError> {
        for volume_set in decisions.placed.iter().filter_map(|placed| placed.volumes.as_ref()) {
            self.store.save_volume_set(&volume_set.0).await?;
        }
        self.store.save_launches(launches).await
    }

    /// Stores a changed record of an instance's persistent volumes, and then passes it to the plan.
    pub(super) async fn store_volume_set(
        &mut self,
        context: &mut Context<Message>,
        volume_set: VolumeSet,
    ) -> Result<(), StoreError> {
        if let Err(error) = self.store.save_volume_set(&volume_set).await {
            // The write may have been applied nevertheless, so the plan's record is written again.
            self.unsaved_volume_sets.insert(volume_set.id);
            return Err(error);
        }
        self.step(context, Input::VolumeSet(Box::new(volume_set)));
        Ok(())
    }

    /// Stores the record of an instance's persistent volumes.
    async fn save_volume_set(&mut self, volume_set: &VolumeSet) {
        if let Err(error) = self.store.save_volume_set(volume_set).await {
            tracing::warn!(
                volume_set = volume_set.id,
                error = &error as &dyn std::error::Error,
                "failed to store which agent has the persistent volumes of an instance; retrying"
            );
            self.unsaved_volume_sets.insert(volume_set.id.clone());
        }
    }

    /// Retries one failed write of a volume set (an instance's persistent volumes). Otherwise the store could still
    /// list replaced volumes as active, and the next scheduler could choose them and destroy their replacements.
    pub(super) fn retry_volume_set(&mut self, context: &Context<Message>) {
        if context.is_connected()
            && let Some(id) = self.unsaved_volume_sets.pop_first()
        {
            let current = self.plan.volume_sets().all().find(|volume_set| volume_set.id == id);
            self.deferred.push_back(match current {
                Some(volume_set) => Effect::SaveVolumeSet(Box::new(volume_set.clone())),
                None => Effect::DeleteVolumeSet(id),
            });
        }
    }

    /// Stores and applies a blue-green switch. `base` is the first instance index of the version that gets the traffic.
    async fn store_switch(&mut self, context: &mut Context<Message>, id: String, base: u32) {
        let Some(versions) = self.versions.get(&id).cloned() else {
            return;
        };
        let before = versions.base;
        let updated = Versions { base, ..versions };
        match self.store.save_service(&updated).await {
            Ok(()) => {
                tracing::info!(service = id, "switched traffic to the new version");
                self.versions.insert(id.clone(), updated);
                self.step(context, Input::Switched { service: id, base });
            }
            Err(error) if error.is_fenced() => {}
            Err(error) => {
                tracing::error!(
                    service = id,
                    error = &error as &dyn std::error::Error,
                    "failed to store the switch to the new version; retrying"
                );
                let message = Message::SwitchFailed {
                    service: id,
                    base: before,
                };
                send_after(context, STORE_RETRY, message);
            }
        }
    }

    /// Marks a version as stable, and so as a rollback target, after all its instances were ready.
    async fn on_update_done(&mut self, context: &mut Context<Message>, id: &str, version: u64) {
        let Some(versions) = self.versions.get_mut(id) else {
            return;
        };
        tracing::info!(service = id, version, "all instances are ready");
        // Skip a version that is already stable: its instances were only replaced after a failover or for maintenance.
        // Also skip a version without instances, which is untested.
        let spec = &versions.current.spec;
        let is_untested = spec.instances == 0 && !spec.per_agent && !versions.is_stable();
        if versions.current.version != version || versions.stable == Some(version) || is_untested {
            return;
        }
        let previous = versions.history.last().map(|past| past.instance_version);
        let is_deployment = !versions.is_stable() || previous != Some(versions.current.instance_version);
        let updated = versions.marked_stable();
        match self.store.save_service(&updated).await {
            Ok(()) => *versions = updated,
            Err(error) => tracing::warn!(
                service = id,
                error = &error as &dyn std::error::Error,
                "failed to store the service's last stable version, which is the target of a rollback"
            ),
        }
        if is_deployment {
            context.report("deployed", id, &format!("version {version}"));
        }
    }

    /// Rolls back a failed update if the policy says so. If that cannot be stored, the next heartbeat retries.
    pub(super) async fn revert_if_due(&mut self, context: &mut Context<Message>, id: &str) {
        let (Some(versions), Some(service)) = (self.versions.get(id), self.plan.services().get(id)) else {
            return;
        };
        let RolloutState::Failed { reason } = &service.rollout.state else {
            return;
        };
        // Instances of a stable version are also replaced for new addresses, and then there is nothing to revert.
        let is_restored = service.rollout.rollback.is_some() || versions.is_stable();
        if is_restored || service.spec.update.on_failure != OnFailure::Revert || !self.has_working_version(id) {
            return;
        }

        let reason = format!("{reason}{}", self.describe_obstacle(id).unwrap_or_default());
        match self
            .change(
                context,
                Request::automatic(id, Change::Revert(reason)),
                Facts::default(),
            )
            .await
        {
            Ok(accepted) => {
                tracing::info!(service = id, version = accepted.version, "update rolled back");
                context.report("reverted", id, &format!("as version {}", accepted.version));
            }
            Err(RequestError::Rejected(reason)) => tracing::info!(service = id, %reason, "no version to roll back to"),
            Err(RequestError::Unavailable(error)) => {
                tracing::warn!(service = id, %error, "failed to roll back the update; retrying");
                self.due_reverts.insert(id.to_owned());
            }
            Err(error) => tracing::error!(service = id, %error, "failed to roll back the update"),
        }
    }

    /// Returns true if there is a version to roll back to. A version that was replaced during its `min_ready_seconds`
    /// counts while it has a ready instance.
    fn has_working_version(&self, id: &str) -> bool {
        let (Some(versions), Some(service)) = (self.versions.get(id), self.plan.services().get(id)) else {
            return false;
        };
        if versions.revert_ignores_roles() {
            return false;
        }
        // Only a failed move between roles is undone. A later update must not put the service into a role that its
        // author may lack.
        let role = |version: Option<&Version>| version.map(|version| version.spec.role_or(self.roles.own()).to_owned());
        let role_of_target = role(versions.revert_target());
        if role_of_target != role(Some(&versions.current)) && role_of_target != role(versions.history.last()) {
            return false;
        }
        let target = versions.revert_target().map(|target| target.instance_version);
        let mut ready = service.slots.values().filter(|slot| slot.is_ready());
        versions.stable.is_some() || ready.any(|slot| slot.task.as_ref().map(|task| task.version) == target)
    }

    /// Admits and stores a change, and then passes it to the plan.
    pub(super) async fn change(
        &mut self,
        context: &mut Context<Message>,
        request: Request,
        facts: Facts,
    ) -> Result<Accepted, RequestError> {
        if let Some(accepted) = self.earlier_response(&request)? {
            return Ok(accepted);
        }
        let Review {
            before,
            after: mut versions,
            mut warnings,
            ..
        } = self.admit(context, &request, facts).await?;
        let Request { id, caller, .. } = &request;
        let restored = before.as_ref().and_then(|before| before.restored(&request.change));
        if let Some(restored) = restored {
            let kept = diff::differences(Some(&restored.spec), &versions.current.spec);
            warnings.extend(
                kept.iter()
                    .map(|kept| format!("the rollback does not restore `{}`", kept.field)),
            );
        }
        if let Some(before) = &before {
            if versions.repeats(before) && !self.plan.frozen().contains(id) {
                return Ok(Accepted {
                    warnings,
                    ..self.repeat(context, before)
                });
            }
            let sequence = self.next_sequence();
            versions.claimed =
                proxy_labels::renumber(&before.claimed, &before.current.spec, &versions.current.spec, sequence);
        }
        versions.current.author.clone_from(&request.author);
        versions.generated = self.latest_generated_values(context, &versions.current.spec);
        versions.generated.create_missing(&versions.current.spec.generated);

        let version = versions.current.version;
        let accepted = Accepted {
            version,
            instance_version: versions.current.instance_version,
            created: before.is_none(),
            restored_version: restored.map(|restored| restored.version),
            change: request.request_id.as_ref().map(|request| request.id.clone()),
            warnings,
            ..Accepted::default()
        };
        let verdict = match &request.change {
            Change::Revert(reason) => Verdict::new(ChangeState::RolledBack, reason),
            _ => Verdict::new(ChangeState::Superseded, format!("version {version} has replaced it")),
        };
        versions.decide_changes(|subject| (subject == Subject::Version).then(|| verdict.clone()));
        versions.record_change(
            request.request_id.as_ref(),
            self.clock.now(),
            Subject::Version,
            &accepted,
        );

        self.trim_history(&mut versions);
        self.keep_claims(id, Some(&versions.current.spec)).await;
        self.store_versions(&versions).await?;
        self.version_counters.record(id, version);
        self.undecided.insert(id.clone());
        tracing::info!(
            service = id,
            role = versions.current.spec.role_or(self.roles.own()),
            instances = versions.current.spec.instances,
            version,
            instance_version = accepted.instance_version,
            "service updated"
        );
        self.activate_versions(context, caller, id, versions, accepted.created)
            .await;
        if let Some(restore) = context.restore().filter(|_| request.is_from_user()) {
            restore.resolve(id);
        }
        Ok(accepted)
    }

    /// Returns the next sequence number, which orders the creation of services and their claims.
    pub(super) fn next_sequence(&self) -> u64 {
        let all = self.versions.values();
        let sequences = all.flat_map(|versions| versions.claimed.values().chain([&versions.created]));
        sequences.max().map_or(1, |last| last + 1)
    }

    /// Stores the versions of a service. A record that is too large for the store is a rejection.
    pub(super) async fn store_versions(&mut self, versions: &Versions) -> Result<(), RequestError> {
        let Err(error) = self.store.save_service(versions).await else {
            return Ok(());
        };
        Err(match error {
            StoreError::TooLong { bytes, max } => {
                let problem = format!("has {bytes} bytes as JSON");
                Rejection::new("", problem, format!("up to {max}")).into()
            }
            error => error.into(),
        })
    }

    /// Stores the services whose links or image digests have changed. After a failure, the next heartbeat retries.
    pub(super) async fn save_versions(&mut self) {
        while let Some(id) = self.unsaved_versions.pop_first() {
            if let Some(versions) = self.versions.get(&id).cloned()
                && let Err(error) = self.store_versions(&versions).await
            {
                tracing::warn!(service = id, %error, "failed to store the service's links and digests; retrying");
                self.unsaved_versions.insert(id);
                return;
            }
        }
    }

    /// Puts stored versions into effect: updates the claims, the links, the plan and the subscribed roles.
    async fn activate_versions(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        id: &str,
        versions: Versions,
        is_new: bool,
    ) {
        let desired = desired_service(&versions);
        let role = versions.current.spec.role_or(self.roles.own()).to_owned();
        if self.owner(id).is_some_and(|owner| owner != role) {
            self.check_outputs.remove(id);
        }
        self.stored_bytes.insert(id.to_owned(), shares::stored_bytes(&versions));
        self.versions.insert(id.to_owned(), versions);
        self.update_claims(caller, id).await;
        if is_new {
            self.link_pending_references(caller, id, &role);
            self.save_versions().await;
        }
        self.step(context, Input::Put(Box::new(desired)));
        self.update_roles(context).await;
    }

    /// Handles a change that changes nothing. It still retries a paused update, and ends the backoff of failed instances,
    /// because their cause may have been fixed elsewhere.
    fn repeat(&mut self, context: &mut Context<Message>, stored: &Versions) -> Accepted {
        let current = &stored.current;
        let service = self.plan.services().get(&current.spec.id);
        if service.is_some_and(|service| !service.rollout.is_rolling()) {
            let desired = desired_service(&self.versions[&current.spec.id]);
            self.step(context, Input::Put(Box::new(desired)));
        }
        Accepted {
            version: current.version,
            instance_version: current.instance_version,
            unchanged: true,
            ..Accepted::default()
        }
    }

    pub(crate) async fn remove(
        &mut self,
        context: &mut Context<Message>,
        caller: &Caller,
        id: String,
    ) -> Result<(), RequestError> {
        self.require_run(caller, &id)?;
        self.keep_claims(&id, None).await;
        let deleted = match self.copy_generated_to_volumes(context, &id).await {
            Ok(()) => self.store.delete_service(&id).await,
            Err(error) => Err(error),
        };
        deleted?;
        self.versions.remove(&id);
        self.stored_bytes.remove(&id);
        self.update_claims(caller, &id).await;
        tracing::info!(service = id, "removing service");
        context.report("removed", &id, "");
        if let Some(restore) = context.restore() {
            restore.resolve(&id);
        }
        self.step(context, Input::Remove(id));
        Ok(())
    }
}

/// Applies a change to the versions of an existing service. Rejects a rollback whose target is not available.
pub(super) fn changed_versions(
    stored: &Versions,
    change: Change,
    version: u64,
    at_ms: u64,
) -> Result<Versions, Rejection> {
    let is_default_rollback = change == Change::Rollback(None);
    stored.with_change(change, version, at_ms).ok_or_else(|| {
        let numbers: Vec<_> = stored.version_numbers().iter().map(ToString::to_string).collect();
        let accepted = format!("a version in the history: {}", numbers.join(", "));
        let problem = if !is_default_rollback {
            "is not available for a rollback"
        } else if stored.gap_before.is_some() {
            "must be named, because a restore of the masters has lost part of the history"
        } else {
            "is not available for a rollback, because no earlier version has other instances"
        };
        Rejection::new("version", problem, accepted)
    })
}

pub(super) fn desired_service(versions: &Versions) -> DesiredService {
    let current = &versions.current;
    DesiredService {
        spec: current.spec.clone(),
        version: current.version,
        instance_version: current.instance_version,
        rollback_reason: current.rollback_reason.clone(),
        base: versions.base,
        is_stable: versions.is_stable(),
        needs_room: versions
            .revert_target()
            .is_some_and(|old| !fit::fits_in_place(&current.spec, &old.spec)),
    }
}
