//! Conversion of resources to the legacy format, for frameworks without the MULTI_ROLE or RESERVATION_REFINEMENT
//! capability. Such frameworks compare resources field by field, so fields that they do not know must be removed.
//! They also expect a reservation in the `role` field.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use proffer_proto::roles;
use proffer_proto::v1::framework_info::capability::Type as Capability;
use proffer_proto::v1::resource::ReservationInfo;
use proffer_proto::v1::resource::reservation_info::Type as ReservationType;
use proffer_proto::v1::scheduler::Event;
use proffer_proto::v1::{FrameworkInfo, Resource};

/// The resource formats that a stream's framework supports. UPDATE_FRAMEWORK can change them.
#[derive(Debug, Clone)]
pub(super) struct ResourceFormats(Arc<Capabilities>);

#[derive(Debug)]
struct Capabilities {
    allocation: AtomicBool,
    refinement: AtomicBool,
}

impl ResourceFormats {
    /// Derives the formats from a framework's capabilities.
    pub(super) fn of(info: &FrameworkInfo) -> Self {
        Self(Arc::new(Capabilities {
            allocation: AtomicBool::new(has_capability(info, Capability::MultiRole)),
            refinement: AtomicBool::new(has_capability(info, Capability::ReservationRefinement)),
        }))
    }

    /// Applies changed capabilities.
    pub(super) fn update(&self, info: &FrameworkInfo) {
        let Capabilities { allocation, refinement } = &*self.0;
        allocation.store(has_capability(info, Capability::MultiRole), Ordering::Relaxed);
        refinement.store(
            has_capability(info, Capability::ReservationRefinement),
            Ordering::Relaxed,
        );
    }

    /// Converts an event's resources to the supported formats.
    pub(super) fn apply(&self, event: &mut Event) {
        let keeps_allocation = self.0.allocation.load(Ordering::Relaxed);
        let keeps_refinement = self.0.refinement.load(Ordering::Relaxed);
        if keeps_allocation && keeps_refinement {
            return;
        }
        if let Some(offers) = event.offers.as_mut().filter(|_| !keeps_allocation) {
            for offer in &mut offers.offers {
                offer.allocation_info = None;
            }
        }
        for resources in resource_lists(event) {
            if !keeps_allocation {
                for resource in &mut *resources {
                    resource.allocation_info = None;
                }
            }
            if !keeps_refinement {
                // The legacy format has a single reservation, so it cannot express a refined one.
                resources.retain(|resource| resource.reservations.len() < 2);
                resources.iter_mut().for_each(to_legacy_role);
            }
        }
    }
}

fn has_capability(info: &FrameworkInfo, capability: Capability) -> bool {
    let mut declared = info.capabilities.iter();
    declared.any(|declared| declared.r#type == Some(capability as i32))
}

/// Returns all resource lists in an event.
fn resource_lists(event: &mut Event) -> impl Iterator<Item = &mut Vec<Resource>> {
    let offers = event.offers.iter_mut().flat_map(|offers| &mut offers.offers);
    let inverse = event.inverse_offers.iter_mut();
    let inverse = inverse.flat_map(|offers| &mut offers.inverse_offers);
    let limitation = event
        .update
        .iter_mut()
        .filter_map(|update| update.status.limitation.as_mut());
    let operation = event.update_operation_status.iter_mut();
    offers
        .map(|offer| &mut offer.resources)
        .chain(inverse.map(|offer| &mut offer.resources))
        .chain(limitation.map(|limitation| &mut limitation.resources))
        .chain(operation.map(|operation| &mut operation.status.converted_resources))
}

/// Rewrites a reservation as the legacy `role` and `reservation` fields.
#[allow(deprecated)]
fn to_legacy_role(resource: &mut Resource) {
    let Some(reservation) = resource.reservations.pop() else {
        resource.role = Some(roles::ANY.to_owned());
        return;
    };
    let is_dynamic = reservation.r#type == Some(ReservationType::Dynamic as i32);
    resource.role = reservation.role.clone();
    resource.reservation = is_dynamic.then(|| {
        Box::new(ReservationInfo {
            role: None,
            r#type: None,
            ..reservation
        })
    });
}

#[cfg(test)]
mod tests {
    use proffer_proto::json;
    use proffer_proto::v1::scheduler::{Event, event};

    use super::*;

    fn told(capabilities: &str, resource: &str) -> String {
        let info = format!(r#"{{"user": "u", "name": "n", "capabilities": [{capabilities}]}}"#);
        let info: FrameworkInfo = json::decode(info.as_bytes()).unwrap();
        let mut update = event::UpdateOperationStatus::default();
        let resource = format!(r#"{{"name":"cpus","type":"SCALAR",{resource}"scalar":{{"value":1}}}}"#);
        update.status.converted_resources = vec![json::decode(resource.as_bytes()).unwrap()];
        let mut event = Event {
            update_operation_status: Some(update),
            ..Event::default()
        };
        ResourceFormats::of(&info).apply(&mut event);
        let told = &event.update_operation_status.unwrap().status.converted_resources;
        let told = told
            .first()
            .map(|resource| String::from_utf8(json::encode(resource)).unwrap());
        let told = told.unwrap_or_default();
        told.replace(r#"{"name":"cpus","type":"SCALAR","scalar":{"value":1.0}"#, "")
    }

    #[test]
    fn each_capability_keeps_its_form() {
        let both = r#""allocation_info":{"role":"a"},"reservations":[{"type":"STATIC","role":"a"}],"#;
        let multi_role = told(r#"{"type":"MULTI_ROLE"}"#, both);
        assert_eq!(multi_role, r#","role":"a","allocation_info":{"role":"a"}}"#);
        let refinement = told(r#"{"type":"RESERVATION_REFINEMENT"}"#, both);
        assert_eq!(refinement, r#","reservations":[{"role":"a","type":"STATIC"}]}"#);
        assert_eq!(told("", both), r#","role":"a"}"#);
        assert_eq!(told("", ""), r#","role":"*"}"#);
    }

    #[test]
    fn what_the_older_form_cannot_say_is_left_out() {
        let refined = r#""reservations":[{"type":"STATIC","role":"a"},{"type":"DYNAMIC","role":"a/b"}],"#;
        assert_eq!(told("", refined), "");
        let dynamic = r#""reservations":[{"type":"DYNAMIC","role":"a","principal":"p"}],"#;
        assert_eq!(told("", dynamic), r#","role":"a","reservation":{"principal":"p"}}"#);
    }
}
