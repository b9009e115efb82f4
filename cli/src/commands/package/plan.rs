//! The changes to services that an install or an upgrade makes.

use proffer_control_api::services::{Preview, ServiceStatus};
use serde_json::json;

use super::installation::Installation;
use super::{remove, with_hint};
use crate::commands::service::manifests::{Manifests, merge_failures};
use crate::commands::service::rollout::Rollout;
use crate::commands::service::{apply, plan};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::Verdict;
use crate::exit::Failure;
use crate::output::{self, Format};

pub(super) struct Plan<'a> {
    name: String,
    manifests: Manifests,
    previews: Vec<Preview>,
    existing: Option<&'a Installation>,
}

impl<'a> Plan<'a> {
    /// Fails if the scheduler would reject a service, or if its id belongs to another service.
    pub(super) async fn new(
        client: &SchedulerClient,
        name: String,
        manifests: Manifests,
        existing: Option<&'a Installation>,
    ) -> Result<Self, Failure> {
        let mut previews = apply::dry_run(client, &manifests).await?;
        for preview in &mut previews {
            (preview.differences).retain(|difference| !difference.field.starts_with("annotations"));
        }
        let plan = Self {
            name,
            manifests,
            previews,
            existing,
        };
        let taken = plan
            .services()
            .filter(|(id, preview)| plan.version_of(id) == 0 && preview.version.is_some());
        let conflict = |(id, _)| {
            let name = &plan.name;
            Failure::rejected(format!(
                "the service `{id}` exists and is not part of `{name}`; nothing was changed"
            ))
        };
        merge_failures(taken.map(conflict).collect())?;
        Ok(plan)
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The role that the caller or the existing installation has chosen.
    pub(super) fn role(&self) -> Option<&str> {
        self.manifests.services.first()?.spec.role.as_deref()
    }

    fn services(&self) -> impl Iterator<Item = (&String, &Preview)> {
        self.manifests
            .services
            .iter()
            .map(|service| &service.spec.id)
            .zip(&self.previews)
    }

    fn version_of(&self, id: &str) -> u64 {
        self.existing.map_or(0, |existing| existing.version_of(id))
    }

    fn lacks(&self, id: &str) -> bool {
        self.services().all(|(own, _)| own != id)
    }

    /// The services that the package no longer has.
    fn obsolete(&self) -> impl Iterator<Item = (&String, &ServiceStatus)> {
        let services = self.existing.into_iter().flat_map(Installation::services);
        services.filter(|(id, _)| self.lacks(id))
    }

    pub(super) fn verdict(&self) -> Verdict {
        let removals = self.obsolete().map(|_| Verdict::Changed);
        removals.fold(plan::joint_verdict(&self.previews), Verdict::max)
    }

    /// Fails if the scheduler would refuse any service, so that none changes.
    pub(super) fn check_admitted(&self) -> Result<(), Failure> {
        plan::check_admitted(&self.manifests, &self.previews)
    }

    pub(super) fn print_obstacles(&self) {
        plan::print_obstacles(&self.manifests, &self.previews);
    }

    pub(super) fn print(&self, format: Format) -> Result<(), Failure> {
        if format != Format::Table {
            let services = apply::plan_documents(&self.manifests, &self.previews);
            let removes = Vec::from_iter(self.obsolete().map(|(id, _)| id));
            let document = json!({ "name": self.name, "services": services, "removes": removes });
            return Ok(output::document(format, &document)?);
        }
        for (id, preview) in self.services() {
            plan::print(id, preview)?;
            if preview.version.is_some() && !preview.unchanged && preview.differences.is_empty() {
                output::lines(["records the options and templates of the installation".to_owned()])?;
            }
        }
        output::lines(
            self.obsolete()
                .map(|(id, _)| format!("removes {id}, and keeps its data")),
        )?;
        Ok(())
    }

    /// Submits the services, and removes the obsolete ones.
    pub(super) async fn submit(&self, client: &SchedulerClient) -> Result<Vec<Rollout>, Failure> {
        let services = &self.manifests.services;
        let rollouts = apply::submit_each(client, services, services, Format::Table, |id| {
            Some(self.version_of(id))
        })
        .await;
        let repeat = format!("`{}` may be incomplete; repeat the command to finish it", self.name);
        let mut rollouts = rollouts.map_err(|failure| with_hint(failure, &repeat))?;
        for (id, service) in self.obsolete() {
            let removed = remove::delete_service(client, id, service, false).await;
            removed.map_err(|failure| with_hint(failure, &repeat))?;
            rollouts.push(Rollout::removal(id));
        }
        let stopping = self.existing.into_iter().flat_map(Installation::removed_services);
        rollouts.extend(
            stopping
                .filter(|(id, _)| self.lacks(id))
                .map(|(id, _)| Rollout::removal(id)),
        );
        Ok(rollouts)
    }
}
