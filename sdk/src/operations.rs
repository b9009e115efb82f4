//! Offer operations, which create and remove reservations and persistent volumes.
//!
//! The operations in one ACCEPT are applied in order, each to the result of the previous one. A single call can
//! therefore create a volume and use it. The outcome of an operation with an id is delivered to
//! [`Scheduler::operation`](crate::Scheduler::operation).
//!
//! ```
//! use proffer_sdk::operations;
//! use proffer_sdk::proto::v1::offer::operation;
//!
//! # let disk = operations::scalar("disk", 1024.0);
//! let space = operations::reserved(disk, "db");
//! let volume = operations::volume(space.clone(), "table", "data");
//! let operations = vec![
//!     operations::reserve(vec![space]),
//!     operations::named(operations::create(vec![volume.clone()]), "make-table"),
//! ];
//! assert_eq!(operations[1].r#type(), operation::Type::Create);
//! assert_eq!(operations::volume_id(&volume), Some("table"));
//! ```

use std::collections::BTreeMap;

use proffer_proto::v1::offer::{Operation, operation};
use proffer_proto::v1::resource::reservation_info::Type as ReservationType;
use proffer_proto::v1::resource::{DiskInfo, ReservationInfo, disk_info};
use proffer_proto::v1::scheduler::Call;
use proffer_proto::v1::{
    AgentId, OperationId, OperationState, OperationStatus, Resource, TaskInfo, Volume, value, volume,
};

/// The number of operation status updates that are remembered after delivery, in order to drop duplicates.
const DELIVERED_MAX: usize = 1024;

/// Builds an unreserved scalar resource. `disk` and `mem` are in MiB.
pub fn scalar(name: &str, amount: f64) -> Resource {
    Resource {
        name: name.to_owned(),
        r#type: value::Type::Scalar.into(),
        scalar: Some(value::Scalar { value: amount }),
        ..Resource::default()
    }
}

/// Adds a dynamic reservation for a role. If the resource is already reserved, this refines the reservation to a
/// descendant role.
pub fn reserved(mut resource: Resource, role: &str) -> Resource {
    resource.reservations.push(ReservationInfo {
        role: Some(role.to_owned()),
        r#type: Some(ReservationType::Dynamic.into()),
        ..ReservationInfo::default()
    });
    resource
}

/// Turns reserved disk space into a persistent volume mounted at `container_path`. A relative path is resolved against
/// the sandbox.
pub fn volume(mut disk: Resource, id: &str, container_path: &str) -> Resource {
    let source = disk.disk.take().and_then(|disk| disk.source);
    disk.disk = Some(Box::new(DiskInfo {
        persistence: Some(disk_info::Persistence {
            id: id.to_owned(),
            principal: None,
        }),
        volume: Some(Volume {
            container_path: container_path.to_owned(),
            mode: volume::Mode::Rw.into(),
            ..Volume::default()
        }),
        source,
    }));
    disk
}

/// Makes a volume's mount read-only.
pub fn read_only(mut volume: Resource) -> Resource {
    if let Some(mount) = volume.disk.as_mut().and_then(|disk| disk.volume.as_mut()) {
        mount.mode = volume::Mode::Ro.into();
    }
    volume
}

/// Returns the id of a persistent volume.
pub fn volume_id(resource: &Resource) -> Option<&str> {
    Some(&resource.disk.as_ref()?.persistence.as_ref()?.id)
}

/// Removes an amount of a resource from a list, and returns it in pieces that keep their reservations. Persistent
/// volumes are skipped. Returns `None` if there is not enough.
///
/// ```
/// use proffer_sdk::operations::{carve, scalar};
///
/// let mut left = vec![scalar("cpus", 0.5), scalar("cpus", 1.0)];
/// assert_eq!(carve(&mut left, "cpus", 0.7), Some(vec![scalar("cpus", 0.5), scalar("cpus", 0.2)]));
/// assert_eq!(left, [scalar("cpus", 0.8)]);
/// ```
pub fn carve(resources: &mut Vec<Resource>, name: &str, amount: f64) -> Option<Vec<Resource>> {
    let thousandths = |amount: f64| (amount * 1_000.0).round() as u64;
    let mut wanted = thousandths(amount);
    let mut pieces = Vec::new();
    let is_matching = |resource: &&mut Resource| resource.name == name && volume_id(resource).is_none();
    for resource in resources.iter_mut().filter(is_matching) {
        let Some(scalar) = resource.scalar.as_mut() else {
            continue;
        };
        let part = thousandths(scalar.value).min(wanted);
        if part == 0 {
            continue;
        }
        wanted -= part;
        scalar.value = (thousandths(scalar.value) - part) as f64 / 1_000.0;
        let mut piece = resource.clone();
        piece.scalar = Some(value::Scalar {
            value: part as f64 / 1_000.0,
        });
        pieces.push(piece);
    }
    resources.retain(|resource| resource.scalar.as_ref().is_none_or(|scalar| scalar.value > 0.0));
    (wanted == 0).then_some(pieces)
}

/// Sets an operation's id, which must be unique within the framework. The outcome is then reported until it is
/// acknowledged. Launches cannot have an id.
pub fn named(operation: Operation, id: &str) -> Operation {
    Operation {
        id: Some(OperationId { value: id.to_owned() }),
        ..operation
    }
}

/// Builds a RESERVE operation. Pass the resources with their new reservation.
pub fn reserve(resources: Vec<Resource>) -> Operation {
    let source = Vec::new();
    Operation {
        reserve: Some(operation::Reserve { resources, source }),
        ..empty_operation(operation::Type::Reserve)
    }
}

/// Builds an UNRESERVE operation, which removes the innermost reservation.
pub fn unreserve(resources: Vec<Resource>) -> Operation {
    Operation {
        unreserve: Some(operation::Unreserve { resources }),
        ..empty_operation(operation::Type::Unreserve)
    }
}

/// Builds a CREATE operation. Pass the volumes as they should be created.
pub fn create(volumes: Vec<Resource>) -> Operation {
    Operation {
        create: Some(operation::Create { volumes }),
        ..empty_operation(operation::Type::Create)
    }
}

/// Builds a DESTROY operation, which deletes the volumes' data and leaves reserved disk space.
pub fn destroy(volumes: Vec<Resource>) -> Operation {
    Operation {
        destroy: Some(operation::Destroy { volumes }),
        ..empty_operation(operation::Type::Destroy)
    }
}

/// Builds a GROW_VOLUME operation. The added disk space must have the same reservation as the volume.
pub fn grow(volume: Resource, addition: Resource) -> Operation {
    Operation {
        grow_volume: Some(Box::new(operation::GrowVolume { volume, addition })),
        ..empty_operation(operation::Type::GrowVolume)
    }
}

/// Builds a SHRINK_VOLUME operation.
pub fn shrink(volume: Resource, megabytes: f64) -> Operation {
    let subtract = value::Scalar { value: megabytes };
    Operation {
        shrink_volume: Some(Box::new(operation::ShrinkVolume { volume, subtract })),
        ..empty_operation(operation::Type::ShrinkVolume)
    }
}

/// Builds a LAUNCH operation.
pub fn launch(task_infos: Vec<TaskInfo>) -> Operation {
    Operation {
        launch: Some(operation::Launch { task_infos }),
        ..empty_operation(operation::Type::Launch)
    }
}

fn empty_operation(kind: operation::Type) -> Operation {
    Operation {
        r#type: Some(kind.into()),
        ..Operation::default()
    }
}

/// Returns true if the state is terminal.
pub fn is_final(state: OperationState) -> bool {
    use OperationState as State;
    !matches!(
        state,
        State::OperationPending
            | State::OperationUnreachable
            | State::OperationRecovering
            | State::OperationUnsupported
    )
}

/// Pending operations, and recently delivered updates.
#[derive(Debug, Default)]
pub(crate) struct OperationTable {
    open: BTreeMap<String, Option<AgentId>>,
    delivered: Vec<Vec<u8>>,
}

impl OperationTable {
    /// Records the operations in an outgoing ACCEPT.
    pub(crate) fn observe_call(&mut self, call: &Call) {
        for operation in call.accept.iter().flat_map(|accept| &accept.operations) {
            if let Some(id) = &operation.id {
                self.open.insert(id.value.clone(), None);
            }
        }
    }

    /// Records a status. Returns false if one with the same uuid was already delivered.
    pub(crate) fn is_new(&mut self, status: &OperationStatus) -> bool {
        if let Some(id) = &status.operation_id {
            match is_final(status.state()) {
                true => drop(self.open.remove(&id.value)),
                false => {
                    self.open.insert(id.value.clone(), status.agent_id.clone());
                }
            }
        }
        let Some(uuid) = &status.uuid else { return true };
        if self.delivered.contains(&uuid.value) {
            return false;
        }
        if self.delivered.len() >= DELIVERED_MAX {
            self.delivered.remove(0);
        }
        self.delivered.push(uuid.value.clone());
        true
    }

    /// Returns the operations to reconcile after a resubscription.
    pub(crate) fn pending(&self) -> Vec<(OperationId, Option<AgentId>)> {
        let open = self.open.iter();
        open.map(|(id, agent)| (OperationId { value: id.clone() }, agent.clone()))
            .collect()
    }
}
