//! Offer constraints and resource demand, which let the master offer only usable agents.
//!
//! Demand tells the master how many tasks of each *shape* the scheduler wants to launch. A shape is the resources of
//! one task. A *missing* instance is one that has no task.

use proffer_proto::Rejection;
use proffer_proto::limits::SHAPES_MAX;
use proffer_proto::v1::Request;
use proffer_proto::v1::scheduler::{AttributeConstraint, OfferConstraints};
use proffer_sdk::offer_constraints::{self, Attribute};

use crate::spec::{Constraint, Operator, ServiceSpec};

/// The maximum number of constraint groups, one for each service. With more services, no constraints are sent and the
/// master offers all agents.
const GROUPS_MAX: usize = 64;

/// Builds offer constraints that match every agent whose attributes suit at least one of the `missing` services.
/// Returns `None` if any agent could be suitable.
pub fn constraints<'a>(role: &str, missing: impl IntoIterator<Item = &'a ServiceSpec>) -> Option<OfferConstraints> {
    let groups: Vec<Vec<_>> = missing.into_iter().map(service_constraints).collect();
    let is_unconstrained = groups.is_empty() || groups.len() > GROUPS_MAX || groups.iter().any(Vec::is_empty);
    (!is_unconstrained).then(|| offer_constraints::constraints([(role, groups)]))
}

fn service_constraints(spec: &ServiceSpec) -> Vec<AttributeConstraint> {
    spec.constraints.iter().filter_map(to_attribute_constraint).collect()
}

fn to_attribute_constraint(constraint: &Constraint) -> Option<AttributeConstraint> {
    let attribute = match constraint.attribute.as_str() {
        "@agent" => return None,
        "hostname" | "@hostname" => Attribute::hostname(),
        "@region" => Attribute::region(),
        "@zone" => Attribute::zone(),
        name => Attribute::named(name),
    };
    match &constraint.operator {
        Operator::Like(pattern) => Some(attribute.matches(pattern)),
        Operator::Unlike(pattern) => Some(attribute.differs_from(pattern)),
        // The master compares only text attributes, and this attribute may be a number. So the offer constraint
        // requires only that the attribute exists.
        _ => (!matches!(constraint.attribute.as_str(), "hostname" | "@hostname")).then(|| attribute.exists()),
    }
}

/// The missing instances as resource shapes with counts; empty if there are too many shapes.
///
/// The master counts a launched task against the first shape that fits into the task. Larger shapes are listed first,
/// so that each task is counted against its own shape.
pub fn demand<'a>(missing: impl IntoIterator<Item = (&'a ServiceSpec, u32)>) -> Vec<Request> {
    let mut shapes: Vec<(Shape<'a>, u32)> = Vec::new();
    for (spec, count) in missing {
        let shape = shape(spec);
        match shapes.iter_mut().find(|(existing, _)| *existing == shape) {
            Some((_, existing)) => *existing = existing.saturating_add(count),
            None => shapes.push((shape, count)),
        }
        if shapes.len() > SHAPES_MAX {
            return Vec::new();
        }
    }
    shapes.sort_by(|(a, _), (b, _)| b.partial_cmp(a).unwrap_or(std::cmp::Ordering::Equal));
    let requests = shapes.iter().map(|(shape, count)| request(shape, *count));
    requests.collect::<Result<_, _>>().unwrap_or_default()
}

/// Returns the [`demand`] of several roles. The result is empty if there are too many shapes.
pub(crate) fn demand_by_role<'a>(
    missing: impl IntoIterator<Item = (&'a str, Vec<(&'a ServiceSpec, u32)>)>,
) -> Vec<Request> {
    let mut all = Vec::new();
    for (role, specs) in missing {
        let requests = demand(specs);
        if requests.is_empty() || all.len() + requests.len() > SHAPES_MAX {
            return Vec::new();
        }
        all.extend(
            requests
                .into_iter()
                .map(|request| offer_constraints::demand_for(role, request)),
        );
    }
    all
}

/// CPUs, memory, disk, the number of ports, and the extended resources (GPUs and custom resources) by name.
type Shape<'a> = (f64, f64, f64, usize, Vec<(&'a str, f64)>);

fn shape(spec: &ServiceSpec) -> Shape<'_> {
    let (total, extended) = (spec.total(), spec.extended_resources().collect());
    (
        total.cpus,
        total.mem,
        total.disk.unwrap_or_default(),
        spec.ports.len(),
        extended,
    )
}

fn request((cpus, mem, disk, ports, extended): &Shape<'_>, count: u32) -> Result<Request, Rejection> {
    let mut text = format!("cpus:{cpus};mem:{mem}");
    for (name, amount) in extended {
        text.push_str(&format!(";{name}:{amount}"));
    }
    if *disk > 0.0 {
        text.push_str(&format!(";disk:{disk}"));
    }
    if *ports > 0 {
        // Only the number of ports matters.
        text.push_str(&format!(";ports:[1-{ports}]"));
    }
    offer_constraints::demand(&text, count)
}
