//! The digests of a version's images. A tag may move, but restarted instances and rollbacks must get the same image.

use std::borrow::Cow;

use super::Services;
use crate::plan::{InstanceId, Service, TaskUpdate};
use crate::spec::ServiceSpec;

impl Services {
    /// Records the first digest that an agent reports for an image of a version.
    pub(super) fn record_digest(&mut self, update: &TaskUpdate) -> Option<()> {
        let digest = update.image.as_ref()?;
        let (instance, main) = InstanceId::from_group_task_id(&update.task_id)?;
        let launch = self.plan.slot_of(&instance, main)?.task.as_ref()?;
        let versions = self.versions.get_mut(&instance.service)?;
        let all = versions.history.iter_mut().chain([&mut versions.current]);
        for version in all.filter(|version| version.instance_version == launch.version) {
            let image = match launch.sidecar(&update.task_id) {
                Some(launched) => {
                    &version
                        .spec
                        .sidecars
                        .iter()
                        .find(|sidecar| sidecar.name == launched.name)?
                        .image
                }
                None => &version.spec.image,
            };
            if let Some(image) = image
                .as_ref()
                .filter(|image| !image.contains('@') && !version.digests.contains_key(*image))
            {
                version.digests.insert(image.clone(), digest.clone());
                self.unsaved_versions.insert(instance.service.clone());
            }
        }
        Some(())
    }

    /// The specification of a service, with the recorded digests in the names of its images.
    pub(super) fn with_pinned_images<'a>(&self, service: &'a Service) -> Cow<'a, ServiceSpec> {
        let digests = self
            .versions
            .get(&service.spec.id)
            .map(|stored| &stored.current.digests);
        let Some(digests) = digests.filter(|digests| !digests.is_empty()) else {
            return Cow::Borrowed(&service.spec);
        };
        let mut spec = service.spec.clone();
        let of_sidecars = spec.sidecars.iter_mut().map(|sidecar| &mut sidecar.image);
        for image in of_sidecars.chain([&mut spec.image]).flatten() {
            if let Some(digest) = digests.get(image) {
                *image = format!("{image}@{digest}");
            }
        }
        Cow::Owned(spec)
    }
}
