//! Changes of what is wanted, by users and by what became of an update: kept first, told to the plan then.

use proffer_proto::Rejection;
use proffer_sdk::{Asker, Context};

use super::launching::Answer;
use super::{Accepted, ChangeError, Message, Request, Services};
use crate::plan::volume_sets::VolumeSet;
use crate::plan::{Input, Launch, Put};
use crate::proxy_labels;
use crate::spec::{INSTANCES_MAX, OnFailure};
use crate::store::StoreError;
use crate::versions::{Change, Version, Versions};

/// What became of an update, and is to be kept.
#[derive(Debug)]
pub(super) enum Deferred {
    /// Another side of a service is to serve.
    Switch {
        service: String,
        base: u32,
    },
    /// What is known of persistent volumes.
    VolumeSet(Box<VolumeSet>),
    /// Launches whose agents have changed.
    Launches(Vec<Launch>),
    /// Persistent volumes are no more.
    NoHome(String),
    Settled {
        service: String,
        version: u64,
    },
    Stuck {
        service: String,
        reason: String,
        reverts: bool,
    },
}

impl Services {
    /// Keeps what the plan has found.
    pub(super) async fn finish(&mut self, context: &mut Context<Message>) {
        if self.deferred.is_empty() {
            return;
        }
        while let Some(deferred) = self.deferred.pop_front() {
            match deferred {
                Deferred::Switch { service, base } => self.switch(context, service, base).await,
                Deferred::VolumeSet(volume_set) => self.save_volume_set(&volume_set).await,
                Deferred::Launches(launches) => {
                    if let Err(error) = self.store.replace_launches(&launches).await {
                        let error = &error as &dyn std::error::Error;
                        tracing::warn!(error, "cannot save the new names of agents");
                    }
                }
                Deferred::NoHome(id) => {
                    if let Err(error) = self.store.delete_volume_set(&id).await {
                        tracing::warn!(
                            volume_set = id,
                            error = &error as &dyn std::error::Error,
                            "cannot save that volumes were destroyed"
                        );
                    }
                }
                Deferred::Settled { service, version } => self.settled(context, &service, version).await,
                Deferred::Stuck {
                    service,
                    reason,
                    reverts,
                } => self.stuck(context, service, reason, reverts).await,
            }
        }
        self.settle(context);
    }

    /// Keeps launches, and first where the volumes of their instances are going to lie.
    pub(super) async fn keep_launches(&mut self, answer: &Answer, launches: &[Launch]) -> Result<(), StoreError> {
        for volume_set in answer.placed.iter().filter_map(|placed| placed.residence.as_ref()) {
            self.store.save_volume_set(&volume_set.0).await?;
        }
        self.store.launching(launches).await
    }

    /// What is lost of this is found out again: that volumes are there, or are to be destroyed.
    async fn save_volume_set(&mut self, volume_set: &VolumeSet) {
        if let Err(error) = self.store.save_volume_set(volume_set).await {
            tracing::warn!(
                volume_set = volume_set.id,
                error = &error as &dyn std::error::Error,
                "cannot save where volumes are"
            );
        }
    }

    /// All instances of a new version are ready, beside those of the old one: they serve from now on.
    async fn switch(&mut self, context: &mut Context<Message>, id: String, base: u32) {
        let Some(versions) = self.versions.get(&id).cloned() else {
            return;
        };
        let before = versions.base;
        let renewed = Versions { base, ..versions };
        match self.store.keep_service(&renewed).await {
            Ok(()) => {
                tracing::info!(service = id, "the new version serves");
                self.versions.insert(id.clone(), renewed);
                self.step(context, Input::Switched { service: id, base });
            }
            Err(error) if self.is_overtaken(context, &error) => {}
            Err(error) => {
                tracing::error!(
                    service = id,
                    error = &error as &dyn std::error::Error,
                    "new version does not serve"
                );
                let sender = context.sender();
                tokio::spawn(async move {
                    tokio::time::sleep(super::STORE_RETRY).await;
                    let _ = sender.send(Message::Unswitched {
                        service: id,
                        base: before,
                    });
                });
            }
        }
    }

    /// All instances of a service were ready: it may go back to this version.
    async fn settled(&mut self, context: &mut Context<Message>, id: &str, version: u64) {
        let Some(versions) = self.versions.get_mut(id) else {
            return;
        };
        tracing::info!(service = id, version, "all instances are ready");
        // A takeover or a maintenance deploys nothing, and a version without instances has not been tried.
        let is_untried = versions.current.spec.instances == 0 && !versions.is_stable();
        if versions.current.version != version || versions.stable == Some(version) || is_untried {
            return;
        }
        let previous = versions.history.last().map(|past| past.instance_version);
        let deploys = !versions.is_stable() || previous != Some(versions.current.instance_version);
        let renewed = versions.settled();
        match self.store.keep_service(&renewed).await {
            Ok(()) => *versions = renewed,
            Err(error) => tracing::warn!(
                service = id,
                error = &error as &dyn std::error::Error,
                "cannot save the version"
            ),
        }
        if deploys {
            context.report("deployed", id, &format!("version {version}"));
        }
    }

    /// An update made no progress: the version before comes back, where the specification wants that.
    async fn stuck(&mut self, context: &mut Context<Message>, id: String, reason: String, reverts: bool) {
        tracing::warn!(service = id, reason, "update failed");
        context.report("update-failed", &id, &reason);
        let versions = self.versions.get(&id);
        let policy = versions.map(|versions| versions.current.spec.update.on_failure);
        if reverts || policy != Some(OnFailure::Revert) || !self.has_working_version(&id) {
            return;
        }
        let request = Request {
            id: id.clone(),
            change: Change::Revert(reason),
            expected: None,
            author: None,
            asker: Asker::unrestricted(),
        };
        match self.change(context, request).await {
            Ok(accepted) => {
                tracing::info!(service = id, version = accepted.version, "update reverted");
                context.report("reverted", &id, &format!("by version {}", accepted.version));
            }
            Err(ChangeError::Rejected(reason)) => {
                tracing::info!(service = id, %reason, "there is no version to go back to")
            }
            Err(error) => tracing::error!(
                service = id,
                error = &error as &dyn std::error::Error,
                "update not reverted"
            ),
        }
    }

    /// Whether a service has a version to revert to. One that was replaced during its observation does, while an instance of it is ready.
    fn has_working_version(&self, id: &str) -> bool {
        let (Some(versions), Some(service)) = (self.versions.get(id), self.plan.services().get(id)) else {
            return false;
        };
        // Only a failed move is undone. A later update must not put the service into a role that its author may lack.
        let role = |version: Option<&Version>| version.map(|version| version.spec.role_or(self.roles.own()).to_owned());
        let role_of_target = role(versions.revert_target());
        if role_of_target != role(Some(&versions.current)) && role_of_target != role(versions.history.last()) {
            return false;
        }
        let target = versions.revert_target().map(|target| target.instance_version);
        let mut ready = service.slots.values().filter(|slot| slot.is_ready());
        versions.stable.is_some() || ready.any(|slot| slot.task.as_ref().map(|task| task.version) == target)
    }

    pub(super) async fn change(
        &mut self,
        context: &mut Context<Message>,
        request: Request,
    ) -> Result<Accepted, ChangeError> {
        let Request {
            id,
            change,
            expected,
            author,
            asker,
        } = request;
        let (change, known) = self.admit(context, &asker, &id, change).await?;
        let known = known.as_ref();
        let found = known.map_or(0, |versions| versions.current.version);
        if let Some(expected) = expected.filter(|expected| *expected != found) {
            return Err(ChangeError::Conflict { id, expected, found });
        }
        let (version, now) = (self.numbers.get(&id).map_or(1, |last| last + 1), self.clock.now());
        // What was accepted once is not refused by the stricter rules of a later version, unless they are about what changes.
        let is_checked = match &change {
            Change::Spec(_) => true,
            Change::Scale(instances) if *instances > INSTANCES_MAX => true,
            Change::Scale(_) => known.is_some_and(|known| known.current.spec.validate().is_ok()),
            Change::Restart | Change::Rollback(_) | Change::Revert(_) => false,
        };
        let again = known.and_then(|known| known.target(&change));
        let all = self.versions.values();
        let sequences = all.flat_map(|versions| versions.claimed.values().chain([&versions.created]));
        let sequence = sequences.max().map_or(1, |last| last + 1);
        let mut versions = match (known, change) {
            (None, Change::Spec(spec)) => Versions::first(*spec, version, sequence, now),
            (None, _) => return Err(ChangeError::Unknown(id)),
            (Some(known), change) => {
                let after = known.after(change, version, now);
                after.ok_or_else(|| {
                    let numbers: Vec<_> = known.numbers().iter().map(ToString::to_string).collect();
                    let accepted = format!("one that is remembered: {}", numbers.join(", "));
                    Rejection::new("version", "is none to go back to", accepted)
                })?
            }
        };
        versions.current.by = author;
        if let Some(known) = known {
            versions.claimed =
                proxy_labels::renumber(&known.claimed, &known.current.spec, &versions.current.spec, sequence);
        }
        if is_checked {
            versions.current.spec.validate()?;
        }
        if let Err(error) = self.store.keep_service(&versions).await {
            self.is_overtaken(context, &error);
            return Err(match error {
                StoreError::TooLong { bytes, max } => {
                    let problem = format!("has {bytes} bytes as JSON");
                    Rejection::new("", problem, format!("up to {max}")).into()
                }
                error => error.into(),
            });
        }
        self.numbers.insert(id.clone(), version);
        let accepted = Accepted {
            version,
            instance_version: versions.current.instance_version,
            created: known.is_none(),
            again,
        };
        tracing::info!(
            service = id,
            role = versions.current.spec.role_or(self.roles.own()),
            instances = versions.current.spec.instances,
            version,
            instance_version = accepted.instance_version,
            "service wanted"
        );
        let put = put_of(&versions);
        let role = versions.current.spec.role_or(self.roles.own());
        let has_moved = self.owner(&id).is_some_and(|owner| owner != role);
        if has_moved {
            self.check_outputs.remove(&id);
        }
        self.versions.insert(id, versions);
        self.sends_constraints = true;
        self.step(context, Input::Put(Box::new(put)));
        self.update_roles(context).await;
        if has_moved {
            // Instances that were missing already need offers for the new role.
            self.ask(context);
        }
        Ok(accepted)
    }

    pub(super) async fn remove(
        &mut self,
        context: &mut Context<Message>,
        asker: &Asker,
        id: String,
    ) -> Result<(), ChangeError> {
        self.require_run(asker, &id)?;
        if let Err(error) = self.store.drop_service(&id).await {
            self.is_overtaken(context, &error);
            return Err(error.into());
        }
        self.versions.remove(&id);
        tracing::info!(service = id, "service not wanted any more");
        context.report("removed", &id, "");
        self.step(context, Input::Remove(id));
        Ok(())
    }
}

/// What the plan is told of a service.
pub(super) fn put_of(versions: &Versions) -> Put {
    let current = &versions.current;
    Put {
        spec: current.spec.clone(),
        version: current.version,
        instance_version: current.instance_version,
        reverts: current.reverts.clone(),
        base: versions.base,
        is_stable: versions.is_stable(),
    }
}
