//! Persistent volume operations of the model frameworks.

use std::collections::BTreeMap;

use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::{Offer, OperationState, OperationStatus, Resource};
use proffer_sdk::operations;

use super::rng::Rng;
use super::wire;

/// An operation is abandoned after this many unreachable reports, because an agent that stopped before it learned its
/// id registers with a new one.
const UNREACHABLE_MAX: u32 = 4;
const VOLUME_MEGABYTES: f64 = 4.0;

/// A requested volume operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum VolumeOperation {
    Create(String),
    Destroy(String),
}

/// A framework's operations with an unknown outcome. They are persisted before they are sent.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    pub(crate) open: BTreeMap<String, VolumeOperation>,
    /// Consecutive unreachable reports for each pending operation.
    unreachable: BTreeMap<String, u32>,
    made: u64,
}

impl Ledger {
    /// Randomly creates a volume on an offer, or destroys the one in it. Returns the volume that exists afterwards.
    pub(crate) fn operate(
        &mut self,
        framework: usize,
        offer: &Offer,
        rng: &mut Rng,
    ) -> (Vec<Operation>, Option<Resource>) {
        let there = offer
            .resources
            .iter()
            .find(|resource| operations::volume_id(resource).is_some());
        let role = offer.allocation_info.as_ref().and_then(|info| info.role.clone());
        let role = role.unwrap_or_default();
        let random_call = rng.one_in(3);
        if let Some(volume) = there {
            if !random_call {
                return (Vec::new(), Some(volume.clone()));
            }
            let id = operations::volume_id(volume).unwrap_or_default().to_owned();
            let space = Resource {
                disk: None,
                ..volume.clone()
            };
            let destroy = operations::destroy(vec![volume.clone()]);
            let destroy = self.named(framework, destroy, VolumeOperation::Destroy(id));
            return (vec![destroy, operations::unreserve(vec![space])], None);
        }
        let is_plain = |resource: &&Resource| resource.name == "disk" && resource.reservations.is_empty();
        let plain: f64 = offer
            .resources
            .iter()
            .filter(is_plain)
            .map(|disk| wire::amount(std::slice::from_ref(disk), "disk"))
            .sum();
        if !random_call || plain < VOLUME_MEGABYTES {
            return (Vec::new(), None);
        }
        self.made += 1;
        let id = format!("f{framework}-{}", self.made);
        let space = operations::reserved(operations::scalar("disk", VOLUME_MEGABYTES), &role);
        let volume = operations::volume(space.clone(), &id, "data");
        let create = operations::create(vec![volume.clone()]);
        let create = self.named(framework, create, VolumeOperation::Create(id));
        (
            vec![operations::reserve(vec![space]), create],
            Some(wire::allocated(volume, &role)),
        )
    }

    fn named(&mut self, framework: usize, operation: Operation, asked: VolumeOperation) -> Operation {
        self.made += 1;
        let id = format!("op{framework}-{}", self.made);
        self.open.insert(id.clone(), asked);
        operations::named(operation, &id)
    }

    /// Handles an operation status. Returns the operation if it has newly finished.
    pub(crate) fn learn(&mut self, status: &OperationStatus) -> Option<VolumeOperation> {
        let id = &status.operation_id.as_ref()?.value;
        if status.state() == OperationState::OperationUnreachable {
            let times = self.unreachable.entry(id.clone()).or_default();
            *times += 1;
            if *times > UNREACHABLE_MAX {
                self.open.remove(id);
            }
            return None;
        }
        self.unreachable.remove(id);
        if !operations::is_final(status.state()) {
            return None;
        }
        let asked = self.open.remove(id)?;
        (status.state() == OperationState::OperationFinished).then_some(asked)
    }
}
