//! The part of an instance's reservation that its new version does not need. It is released only when the update is
//! done, because a rollback needs it again, and waiting batch tasks would take it at once.
//!
//! It is not stored. After a takeover, the next launch of the instance releases it.

use std::collections::BTreeMap;

use proffer_proto::v1::Resource;
use proffer_proto::v1::offer::Operation;

use super::Services;
use crate::plan::{InstanceId, Launch, Service};
use crate::spec::ServiceSpec;

pub(super) type SurplusReservations = BTreeMap<InstanceId, Surplus>;

#[derive(Debug)]
pub(super) struct Surplus {
    /// The launch that has left the resources unused.
    pub(super) launch: Launch,
    pub(super) resources: Vec<Resource>,
}

impl Services {
    /// The specification whose resources a service keeps, until its update is done.
    pub(super) fn fallback_spec(&self, id: &str) -> Option<&ServiceSpec> {
        self.versions.get(id)?.fallback_spec()
    }

    /// Takes the release of the surplus out of the operations that precede a launch.
    pub(super) fn postpone_release(&mut self, launch: &Launch, operations: &mut Vec<Operation>) {
        let services = self.plan.services();
        self.surplus
            .retain(|instance, _| *instance != launch.instance && services.contains_key(&instance.service));
        if self.fallback_spec(&launch.instance.service).is_none() {
            return;
        }

        let mut resources = Vec::new();
        operations.retain_mut(|operation| {
            let Some(unreserve) = &mut operation.unreserve else {
                return true;
            };
            // Later operations may turn released disk into volumes.
            let is_kept = |resource: &mut Resource| resource.scalar.is_some() && resource.name != "disk";
            resources.extend(unreserve.resources.extract_if(.., is_kept));
            !unreserve.resources.is_empty()
        });
        if !resources.is_empty() {
            let launch = launch.clone();
            self.surplus
                .insert(launch.instance.clone(), Surplus { launch, resources });
        }
    }

    /// Iterates over the surplus of the running instances whose update is done.
    pub(super) fn releasable_surplus(&self) -> impl Iterator<Item = (&Service, &Surplus)> {
        self.surplus.iter().filter_map(|(instance, surplus)| {
            self.plan.slot_of(instance, &surplus.launch.task_id)?;
            let service = self.plan.services().get(&instance.service)?;
            self.fallback_spec(&instance.service)
                .is_none()
                .then_some((service, surplus))
        })
    }
}
