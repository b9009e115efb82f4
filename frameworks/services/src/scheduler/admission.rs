//! Admission: the one check of a change, for dry runs and for every source of change.
//!
//! An obstacle to the start of instances refuses a change that would stop running ones. Otherwise it is a warning, so
//! that a service can be submitted before its secrets, its agents or its dependencies exist.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_sdk::Context;
use proffer_task_spec::bounds::Bounds;
use proffer_task_spec::resources::Limits;
use proffer_task_spec::task_resources::TaskResources;

use super::change::changed_versions;
use super::errors::{Transient, conflict, unknown_service};
use super::installation_names::installation_of;
use super::secret_changes::{SecretVersion, record_secret_versions};
use super::{Message, Request, RequestError, Services};
use crate::fit::{Misfit, Proposal};
use crate::placeholders::ServicePort;
use crate::spec::{INSTANCES_MAX, ServiceSpec};
use crate::versions::{Change, Versions};

/// The result of a change, before its authorization is complete.
pub(super) struct Draft {
    /// The version to which it applies; 0 for a new service.
    pub(super) version: u64,
    pub(super) needs_masters: bool,
    pub(super) proposal: Proposal,
}

/// The masters' answers about a [`Draft`]. An automatic rollback has none, because it must go ahead.
#[derive(Default)]
pub(crate) struct Facts {
    pub(super) version: Option<u64>,
    pub(super) secret_versions: Vec<SecretVersion>,
    pub(super) unusable_secrets: BTreeMap<String, Rejection>,
    pub(super) misfit: Option<Misfit>,
    /// True if the masters did not respond.
    pub(super) is_incomplete: bool,
}

/// An authorized change, and the result of its admission.
pub(crate) struct Review {
    pub(crate) before: Option<Versions>,
    pub(crate) after: Versions,
    pub(crate) refusal: Option<Rejection>,
    pub(crate) warnings: Vec<String>,
    pub(crate) lacks_secrets: bool,
}

impl Review {
    fn object(&mut self, obstacle: Rejection, is_harmful: bool) {
        if is_harmful && self.refusal.is_none() {
            self.refusal = Some(obstacle);
        } else {
            self.warnings.push(obstacle.to_string());
        }
    }
}

impl Services {
    pub(super) fn draft(&self, request: Request) -> Result<Draft, RequestError> {
        let Request { id, change, caller, .. } = request;
        let current = self.versions.get(&id).map(|stored| &stored.current);
        let spec = if let Change::Spec(mut spec) = change {
            self.fill_in_role(&caller, &mut spec)?;
            spec.keep_autoscaled_count(current.map(|current| &current.spec));
            *spec
        } else {
            self.require_run(&caller, &id)?;
            let stored = &self.versions[&id];
            // A rollback without a target is rejected later, unless it repeats an accepted request.
            let after = stored.with_change(change, u64::MAX, 0);
            after.map_or_else(|| stored.current.spec.clone(), |after| after.current.spec)
        };

        let service = self.plan.services().get(&id).filter(|service| !service.removed);
        let occupied = service
            .map(|service| self.member_agents(service, &[]))
            .unwrap_or_default();
        Ok(Draft {
            version: current.map_or(0, |current| current.version),
            needs_masters: self.catalogue.borrow().connected || !occupied.is_empty(),
            proposal: Proposal {
                role: spec.role_or(self.roles.own()).to_owned(),
                current: current.map(|current| current.spec.clone()),
                occupied,
                spec,
            },
        })
    }

    /// Like [`Self::review`], and fails if the change is refused.
    pub(super) async fn admit(
        &mut self,
        context: &mut Context<Message>,
        request: &Request,
        facts: Facts,
    ) -> Result<Review, RequestError> {
        let review = self.review(context, request, facts).await?;
        match review.refusal {
            Some(refusal) => Err(refusal.into()),
            None => Ok(review),
        }
    }

    /// Authorizes and checks a change, and stores nothing.
    pub(crate) async fn review(
        &mut self,
        context: &mut Context<Message>,
        request: &Request,
        facts: Facts,
    ) -> Result<Review, RequestError> {
        let Request { id, caller, .. } = request;
        let (change, before) = self.authorize(context, caller, id, request.change.clone()).await?;
        let found = before.as_ref().map_or(0, |before| before.current.version);
        check_expected_version(request, found)?;
        if facts.version.is_some_and(|version| version != found) {
            return Err(Transient::Overtaken.into());
        }

        let version = self.version_counters.next(id);
        let mut after = match (&before, change) {
            (None, Change::Spec(spec)) => Versions::first(*spec, version, self.next_sequence(), self.clock.now()),
            (None, _) => return Err(unknown_service(id)),
            (Some(before), change) => changed_versions(before, change, version, self.clock.now())?,
        };
        if needs_validation(&request.change, before.as_ref()) {
            after.current.spec.validate()?;
        }
        if matches!(request.change, Change::Spec(_)) {
            self.link_new_references(caller, before.as_ref(), &mut after);
        }
        record_secret_versions(
            &mut after,
            &facts.secret_versions,
            matches!(request.change, Change::Scale(_)),
        );

        self.check_held_change(context, request, &mut after)?;

        let lacks_secrets = !facts.unusable_secrets.is_empty();
        let mut review = Review {
            before,
            after,
            refusal: None,
            warnings: Vec::new(),
            lacks_secrets,
        };
        if !matches!(request.change, Change::Revert(_)) {
            self.find_obstacles(request, facts, &mut review)?;
        }
        Ok(review)
    }

    fn find_obstacles(&self, request: &Request, facts: Facts, review: &mut Review) -> Result<(), RequestError> {
        let before = review.before.as_ref().map(|before| &before.current);
        let after = &review.after.current;
        let spec = &after.spec;
        let old_count = before.map_or(0, |before| before.spec.instances);
        let replaces = before.is_none_or(|before| before.instance_version != after.instance_version);
        let has_instances = spec.instances > 0 || spec.per_agent;
        if has_instances && (replaces || spec.instances > old_count) {
            self.check_bounds(spec)?;
        }

        // Members restart when their list changes.
        let restarts = replaces || spec.instances != old_count && spec.references().members;
        let runs = self
            .plan
            .services()
            .get(&spec.id)
            .is_some_and(|service| service.alive() > 0);
        let stops_instances = runs && restarts && has_instances;
        if stops_instances && facts.is_incomplete {
            return Err(Transient::NoMaster.into());
        }

        // An upgrade of a package may not add an unusable secret, even to a service that has no instances.
        let installed = before.filter(|before| installation_of(&before.spec).is_some());
        let adds = |name: &String| installed.is_some_and(|before| before.spec.secrets().all(|used| used != name));
        let is_harmful = stops_instances || facts.unusable_secrets.keys().any(adds);

        let mut obstacles = proffer_task_spec::secret_text::explain_unusable(facts.unusable_secrets);
        obstacles.extend(self.unknown_reference(&review.after, &request.companions));
        if let Some(before) = before {
            obstacles.extend(self.removed_port(&before.spec, spec, &request.companions));
            obstacles.extend(self.renamed_volume(&before.spec, spec));
        }
        for obstacle in obstacles {
            review.object(obstacle, is_harmful);
        }
        match facts.misfit {
            Some(Misfit::Successors(obstacle)) => review.object(obstacle, stops_instances && replaces),
            Some(Misfit::Volumes(obstacle)) => review.object(obstacle, true),
            Some(Misfit::Additions(obstacle)) => review.object(obstacle, false),
            None => {}
        }
        Ok(())
    }

    /// Finds a placeholder whose service or port does not exist.
    fn unknown_reference(&self, after: &Versions, companions: &[String]) -> Option<Rejection> {
        let spec = &after.current.spec;
        let exists = |ServicePort { service, port, .. }: &ServicePort| {
            self.versions.get(service).is_some_and(|target| {
                let role = target.current.spec.role_or(self.roles.own());
                let is_linked = after.visible_services.get(service).is_some_and(|linked| linked == role);
                (is_linked || role == spec.role_or(self.roles.own())) && has_port(&target.current.spec, port)
            })
        };
        let mut references = spec.references().services.into_iter();
        let ServicePort { service, port, .. } =
            references.find(|named| !companions.contains(&named.service) && !exists(named))?;
        Some(Rejection::new(
            format!("{{{{service.{service}.{port}}}}}"),
            "names no port of a service that is visible to this one",
            "an existing port; run that service first. If it has another role, you must be allowed to list it",
        ))
    }

    /// Finds a port that the change removes, and without which another service of the role could not restart.
    fn removed_port(&self, old: &ServiceSpec, new: &ServiceSpec, companions: &[String]) -> Option<Rejection> {
        let mut removed = old.ports.iter().filter(|port| !has_port(new, &port.name));
        removed.find_map(|port| {
            let (user, _) = self.plan.services().iter().find(|(id, other)| {
                let mut references = other.references().services.iter();
                references.any(|named| named.service == old.id && named.port == port.name)
                    && other.alive() > 0
                    && self.role_of(other) == old.role_or(self.roles.own())
                    && !companions.contains(id)
            })?;
            let problem = format!("lacks `{}`, which the service `{user}` refers to", port.name);
            Some(Rejection::new(
                "ports",
                problem,
                "that port too, or both services in one file",
            ))
        })
    }

    /// Finds a changed path of a volume. The instances would become ready with an empty one.
    fn renamed_volume(&self, old: &ServiceSpec, new: &ServiceSpec) -> Option<Rejection> {
        let existing = &self
            .plan
            .volume_sets()
            .of_service(&old.id)
            .find(|set| set.has_data())?
            .volumes;
        let exists = |path: &str| existing.iter().any(|volume| volume.path == path);
        let (added, _) = new.persistent_volumes().find(|(volume, _)| !exists(&volume.path))?;
        let (removed, _) = old
            .persistent_volumes()
            .find(|(volume, _)| new.volume_size(&volume.path).is_none())?;
        let problem = format!(
            "has an empty volume at `{}` in place of the data at `{}`",
            added.path, removed.path
        );
        Some(Rejection::new(
            "volumes",
            problem,
            "both volumes; a later change can remove the old one",
        ))
    }

    /// Rejects instances that the masters would not launch, because of their role's task bounds.
    pub(super) fn check_bounds(&self, spec: &ServiceSpec) -> Result<(), Rejection> {
        let bounds = Bounds((*self.admission.bounds()).clone());
        let role = spec.role_or(self.roles.own());
        let task = |cpus, mem, disk, limits| TaskResources {
            cpus,
            mem,
            disk,
            limits,
            ..TaskResources::default()
        };
        bounds.check(role, &task(spec.cpus, spec.mem, spec.disk, spec.limits))?;
        for (index, sidecar) in spec.sidecars.iter().enumerate() {
            let checked = bounds.check(role, &task(sidecar.cpus, sidecar.mem, sidecar.disk, Limits::default()));
            checked.map_err(|rejection| rejection.at(index).within("sidecars"))?;
        }
        let shared_disk = spec.shared_disk.filter(|_| !spec.sidecars.is_empty());
        bounds.check_disk(role, "shared_disk", shared_disk)
    }
}

pub(super) fn check_expected_version(request: &Request, found: u64) -> Result<(), RequestError> {
    let Some(expected) = request.expected.filter(|expected| *expected != found) else {
        return Ok(());
    };
    let id = &request.id;
    Err(conflict(
        "version",
        format!("`{id}` is at version {found}, not {expected}: it was changed concurrently"),
    ))
}

fn has_port(spec: &ServiceSpec, name: &str) -> bool {
    spec.ports.iter().any(|port| port.name == name)
}

/// Returns true if the specification that results from a change must be validated. A stored specification is not
/// rejected by a newer release's stricter rules, unless they concern the change itself.
fn needs_validation(change: &Change, stored: Option<&Versions>) -> bool {
    match change {
        Change::Spec(_) => true,
        Change::Scale(instances) if *instances > INSTANCES_MAX => true,
        Change::Scale(_) => stored.is_some_and(|stored| stored.current.spec.validate().is_ok()),
        // The volumes that a rollback keeps may not suit the restored version.
        Change::Rollback(_) => stored
            .and_then(|stored| stored.restored(change))
            .is_some_and(|past| past.spec.validate().is_ok()),
        Change::Restart | Change::Revert(_) => false,
    }
}
