//! Constructors for the protocol messages of model agents and frameworks.

use proffer_proto::v1::{CommandInfo, FrameworkId, FrameworkInfo, Resource, TaskId, framework_info, resource, value};

/// The cluster-wide identity of a task.
pub(crate) type TaskKey = (FrameworkId, TaskId);

pub(crate) fn scalar(name: &str, amount: f64) -> Resource {
    Resource {
        name: name.to_owned(),
        r#type: value::Type::Scalar.into(),
        scalar: Some(value::Scalar { value: amount }),
        ..Resource::default()
    }
}

pub(crate) fn ports(begin: u64, end: u64) -> Resource {
    Resource {
        name: "ports".to_owned(),
        r#type: value::Type::Ranges.into(),
        ranges: Some(value::Ranges {
            range: vec![value::Range { begin, end }],
        }),
        ..Resource::default()
    }
}

pub(crate) fn amount(resources: &[Resource], name: &str) -> f64 {
    resources
        .iter()
        .filter(|resource| resource.name == name)
        .filter_map(|resource| resource.scalar.as_ref())
        .map(|scalar| scalar.value)
        .sum()
}

pub(crate) fn first_port(resources: &[Resource]) -> Option<u64> {
    let ranges = resources
        .iter()
        .find(|resource| resource.name == "ports")?
        .ranges
        .as_ref()?;
    ranges.range.first().map(|range| range.begin)
}

/// Marks a resource as allocated to a role.
pub(crate) fn allocated(mut resource: Resource, role: &str) -> Resource {
    resource.allocation_info = Some(resource::AllocationInfo {
        role: Some(role.to_owned()),
    });
    resource
}

/// Marks a resource as statically reserved for a role.
pub(crate) fn reserved(mut resource: Resource, role: &str) -> Resource {
    resource.reservations.push(resource::ReservationInfo {
        r#type: Some(resource::reservation_info::Type::Static.into()),
        role: Some(role.to_owned()),
        ..resource::ReservationInfo::default()
    });
    resource
}

pub(crate) fn framework_info(index: usize, failover_seconds: f64) -> FrameworkInfo {
    use framework_info::capability::Type;
    let capability = |kind: Type| framework_info::Capability {
        r#type: Some(kind.into()),
    };
    let mut capabilities = vec![capability(Type::PartitionAware), capability(Type::MultiRole)];
    if index % 2 == 1 {
        capabilities.push(capability(Type::RevocableResources));
    }
    FrameworkInfo {
        user: "nobody".to_owned(),
        name: format!("model-{index}"),
        failover_timeout: Some(failover_seconds),
        checkpoint: Some(true),
        roles: vec![role(index)],
        capabilities,
        ..FrameworkInfo::default()
    }
}

/// The role of the framework with this index.
pub(crate) fn role(index: usize) -> String {
    format!("role-{}", index % 2)
}

pub(crate) fn shell(value: &str) -> CommandInfo {
    CommandInfo {
        value: Some(value.to_owned()),
        ..CommandInfo::default()
    }
}
