//! The progress of volume growth. Once the disk is reserved, only the agent knows whether the file system has grown.

use std::collections::BTreeMap;

use proffer_proto::lifecycle::{EXECUTOR_ID, Reply, Request};
use proffer_sdk::Context;

use super::{Message, Services};
use crate::catalogue::{ActionKind, PendingAction, ServiceStatus, State};
use crate::inventory::{AgentState, Inventory};
use crate::plan::volume_sets::PersistentVolume;
use crate::plan::{InstanceId, Millis, Phase};

/// The interval between requests for the size of a volume that is still too small.
const POLL_INTERVAL: Millis = 2_000;

/// The agents' reports about the enlarged volumes of running tasks, by task id and volume id.
pub(super) type VolumeSizes = BTreeMap<(String, String), SizeReport>;

#[derive(Debug, Default)]
pub(super) struct SizeReport {
    next_request_at: Millis,
    /// The size that the agent last tried to set.
    bytes: Option<u64>,
    /// The reason why the agent has not reached that size, if resizing failed.
    pending: Option<String>,
}

impl SizeReport {
    /// Why the volume does not have its recorded size. An agent of an older release never reports.
    fn pending_reason(&self, volume: &PersistentVolume) -> Option<&str> {
        // The scheduler and the agent may round fractions of a MiB differently.
        let is_applied = |bytes: u64| (bytes >> 20) as f64 + 1.0 > volume.size;
        match (&self.pending, self.bytes) {
            (Some(reason), _) => Some(reason),
            (None, Some(bytes)) if is_applied(bytes) => None,
            (None, _) => Some("its agent has not confirmed the new size"),
        }
    }
}

impl Services {
    /// Asks agents for the sizes of enlarged volumes, until they have grown.
    pub(super) fn poll_volume_sizes(&mut self, context: &mut Context<Message>) {
        let now = self.clock.now();
        let mut previous = std::mem::take(&mut self.volume_sizes);
        for volume_set in self.plan.volume_sets().all().filter(|volume_set| !volume_set.obsolete) {
            let service = self.plan.services().get(&volume_set.instance.service);
            let slot = service.and_then(|service| service.slots.get(&volume_set.instance.index));
            let running = slot.filter(|slot| matches!(slot.phase, Phase::Running { .. }));
            let Some((service, task)) = service.zip(running.and_then(|slot| slot.task.as_ref())) else {
                continue;
            };
            let is_mounted = |path: &str| service.spec.persistent_volumes().any(|(volume, _)| volume.path == path);
            let volumes = volume_set.volumes.iter();
            for volume in volumes.filter(|volume| volume.has_grown && is_mounted(&volume.path)) {
                let key = (task.task_id.clone(), volume.id.clone());
                let mut report = previous.remove(&key).unwrap_or_default();
                if report.pending_reason(volume).is_some() && report.next_request_at <= now && context.is_connected() {
                    report.next_request_at = now + POLL_INTERVAL;
                    let (task_id, volume_id) = key.clone();
                    let request = Request::GetVolumeSize { task_id, volume_id };
                    context.message(
                        task.agent.agent_id.as_str().into(),
                        EXECUTOR_ID.into(),
                        request.encode(),
                    );
                }
                self.volume_sizes.insert(key, report);
            }
        }
    }

    /// Records a [`Reply::VolumeSize`].
    pub(super) fn record_volume_size(&mut self, context: &mut Context<Message>, reply: Reply) {
        if let Reply::VolumeSize {
            task_id,
            volume_id,
            bytes,
            pending,
        } = reply
            && let Some(report) = self.volume_sizes.get_mut(&(task_id, volume_id))
        {
            (report.bytes, report.pending) = (Some(bytes), pending);
            self.publish_and_arm_timer(context);
        }
    }

    /// Explains in the status of each running instance why one of its volumes is still smaller than specified.
    pub(super) fn explain_volume_growth(&self, status: &mut ServiceStatus) {
        let (spec, version) = (&status.spec, status.instance_version);
        for instance in status
            .instances
            .iter_mut()
            .filter(|instance| instance.volumes.is_some())
        {
            let volume_set = self.plan.volume_sets().of(&InstanceId::new(&spec.id, instance.index));
            let is_running_current_version = instance.state == State::Running && instance.version == Some(version);
            let mut volumes = volume_set
                .iter()
                .filter(|_| is_running_current_version)
                .flat_map(|set| &set.volumes);
            let reason = volumes.find_map(|volume| {
                if let Some(size) = volume.wanted_size(spec) {
                    return Some(growth_reason(
                        volume,
                        size,
                        "its agent has not offered enough free disk",
                    ));
                }
                let report = self.volume_sizes.get(&(instance.task_id.clone()?, volume.id.clone()));
                let unasked = SizeReport::default();
                let report = report.or((volume.growth > 0.0).then_some(&unasked))?;
                Some(growth_reason(volume, volume.size, report.pending_reason(volume)?))
            });
            instance.pending_reason = instance.pending_reason.take().or(reason);
        }

        // The volumes of parked instances grow too, for example for an import. An absent agent is not waited for.
        for location in &status.retained_volumes {
            let is_active = |inventory: &Inventory| inventory.state(&location.agent_id) == Some(AgentState::Active);
            let instance = InstanceId::new(&spec.id, location.index);
            let parked = self
                .plan
                .volume_sets()
                .of(&instance)
                .filter(|set| set.exists && set.move_target.is_none());
            let parked = parked.filter(|_| self.inventory.as_deref().is_none_or(is_active));
            for volume in parked.iter().flat_map(|set| &set.volumes) {
                status
                    .pending
                    .extend(volume.wanted_size(spec).map(|size| PendingAction {
                        index: None,
                        kind: ActionKind::Start,
                        reason: growth_reason(
                            volume,
                            size,
                            &format!("the agent of {instance} has not offered enough free disk"),
                        ),
                        output: None,
                    }));
            }
        }
    }
}

fn growth_reason(volume: &PersistentVolume, size_mib: f64, obstacle: &str) -> String {
    format!(
        "its volume `{}` has not grown to {size_mib} MiB: {obstacle}",
        volume.path
    )
}
