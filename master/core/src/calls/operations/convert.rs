//! Validates reservation and volume operations, and computes the resources that they consume and produce.

use std::collections::BTreeSet;

use proffer_proto::Rejection;
use proffer_proto::resources::{Entry, Resources, Scalar};
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::offer::operation::{self, Type};
use proffer_proto::v1::{self, volume};

use crate::cluster::resource_layout::{self, Conversion};

/// The origin of an operation.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Requester<'a> {
    /// A framework, which may reserve only for the role of its offer.
    Framework {
        role: &'a str,
        principal: Option<&'a str>,
    },
    Operator,
}

/// Returns true if the operation changes reservations or volumes, as opposed to launching tasks.
pub(crate) fn is_conversion(operation: &Operation) -> bool {
    matches!(
        operation.r#type(),
        Type::Reserve | Type::Unreserve | Type::Create | Type::Destroy | Type::GrowVolume | Type::ShrinkVolume
    )
}

/// Validates an operation and returns its *conversion*: the resources that it consumes and those that it produces.
/// `volumes` are the agent's existing volumes, by role and id.
///
/// # Errors
/// The field path is relative to the operation.
pub(crate) fn conversion(
    operation: &Operation,
    requester: Requester<'_>,
    volumes: &BTreeSet<(String, String)>,
) -> Result<Conversion, Rejection> {
    match operation.r#type() {
        Type::Reserve => with_payload("reserve", &operation.reserve, |payload| reserve(payload, requester)),
        Type::Unreserve => with_payload("unreserve", &operation.unreserve, |payload| {
            unreserve(payload, requester)
        }),
        Type::Create => with_payload("create", &operation.create, |payload| {
            create(payload, requester, volumes)
        }),
        Type::Destroy => with_payload("destroy", &operation.destroy, |payload| destroy(payload, requester)),
        Type::GrowVolume => with_payload("grow_volume", &operation.grow_volume, |payload| {
            grow(payload, requester)
        }),
        Type::ShrinkVolume => with_payload("shrink_volume", &operation.shrink_volume, |payload| {
            shrink(payload, requester)
        }),
        other => {
            let problem = format!("is {}", other.as_str_name());
            let accepted = "RESERVE, UNRESERVE, CREATE, DESTROY, GROW_VOLUME or SHRINK_VOLUME";
            Err(Rejection::new("type", problem, accepted))
        }
    }
}

/// Converts the required payload in `field`, and prefixes the field path of a rejection.
fn with_payload<T>(
    field: &str,
    payload: &Option<T>,
    convert: impl FnOnce(&T) -> Result<Conversion, Rejection>,
) -> Result<Conversion, Rejection> {
    let payload = payload.as_ref().ok_or_else(|| Rejection::missing(field))?;
    convert(payload).map_err(|rejection| rejection.within(field))
}

fn reserve(payload: &operation::Reserve, requester: Requester<'_>) -> Result<Conversion, Rejection> {
    let produced = parse_resources(&payload.resources, requester, "resources")?;
    for (index, entry) in produced.iter().enumerate() {
        check_reservable(entry, requester)
            .map_err(|rejection| rejection.within(field_path(&payload.resources, entry, "resources", index)))?;
    }
    if payload.source.is_empty() {
        return Ok(Conversion {
            consumed: produced.clone().unreserve(),
            produced,
            ..Conversion::default()
        });
    }
    let consumed = parse_resources(&payload.source, requester, "source")?;
    check_no_volumes(&consumed, "source")?;
    if consumed.clone().to_declared() != produced.clone().to_declared() {
        let problem = format!("is {consumed}, which differs from the resources to be reserved");
        let accepted = format!("the resources of {produced} with their current reservation");
        return Err(Rejection::new("source", problem, accepted));
    }
    Ok(Conversion {
        consumed,
        produced,
        ..Conversion::default()
    })
}

fn check_reservable(entry: &Entry, requester: Requester<'_>) -> Result<(), Rejection> {
    let innermost = entry.key().reservations().last().filter(|layer| layer.dynamic);
    let Some(innermost) = innermost else {
        let accepted = "the resource in its reserved form: the last of its `reservations` has the type DYNAMIC";
        return Err(Rejection::new("reservations", "has no dynamic reservation", accepted));
    };
    if entry.key().volume_id().is_some() {
        let accepted = "disk space; a persistent volume keeps its reservation";
        return Err(Rejection::new("disk.persistence", "is set", accepted));
    }
    if entry.key().is_revocable() {
        let accepted = "resources that are not revocable";
        return Err(Rejection::new("revocable", "is set", accepted));
    }
    let Requester::Framework { role, principal } = requester else {
        return Ok(());
    };
    if innermost.role != role {
        let problem = format!("reserves for {:?}", innermost.role);
        let accepted = format!("{role:?}, the role that the resources are offered to");
        return Err(Rejection::new("reservations", problem, accepted));
    }
    match (innermost.principal.as_deref(), principal) {
        (Some(requested), expected) if Some(requested) != expected => {
            let accepted = expected.map_or("no principal: the framework has none".to_owned(), |expected| {
                format!("{expected:?}, the framework's, or none")
            });
            let problem = format!("has the principal {requested:?}");
            Err(Rejection::new("reservations", problem, accepted))
        }
        _ => Ok(()),
    }
}

fn unreserve(payload: &operation::Unreserve, requester: Requester<'_>) -> Result<Conversion, Rejection> {
    let consumed = parse_resources(&payload.resources, requester, "resources")?;
    check_no_volumes(&consumed, "resources")?;
    for (index, entry) in consumed.iter().enumerate() {
        let innermost = entry.key().reservations().last();
        if !innermost.is_some_and(|layer| layer.dynamic) {
            let problem = "is not reserved dynamically";
            let accepted = "resources reserved by RESERVE; static reservations are configured on the agent";
            let field = field_path(&payload.resources, entry, "resources", index);
            return Err(Rejection::new("reservations", problem, accepted).within(field));
        }
    }
    Ok(Conversion {
        produced: consumed.clone().unreserve(),
        consumed,
        ..Conversion::default()
    })
}

fn create(
    payload: &operation::Create,
    requester: Requester<'_>,
    volumes: &BTreeSet<(String, String)>,
) -> Result<Conversion, Rejection> {
    let mut names = volumes.clone();
    for (index, message) in payload.volumes.iter().enumerate() {
        let parsed = Resources::from_wire(std::slice::from_ref(message));
        let parsed = parsed.map_err(|rejection| rejection.within(format!("volumes[{index}]")))?;
        for entry in &parsed {
            let at_index = |rejection: Rejection| rejection.within(format!("volumes[{index}]"));
            check_creatable(entry, requester).map_err(at_index)?;
            let name =
                resource_layout::volume_name(entry).ok_or_else(|| at_index(Rejection::missing("disk.persistence")))?;
            if names.contains(&name) {
                let problem = format!(
                    "is {:?}, a volume that role {:?} already has on the agent",
                    name.1, name.0
                );
                return Err(at_index(Rejection::new(
                    "disk.persistence.id",
                    problem,
                    "an id that is unique for the role on the agent",
                )));
            }
            names.insert(name);
        }
    }
    let produced = parse_resources(&payload.volumes, requester, "volumes")?;
    Ok(Conversion {
        consumed: produced.clone().to_plain_disk(),
        produced,
        ..Conversion::default()
    })
}

fn check_creatable(entry: &Entry, requester: Requester<'_>) -> Result<(), Rejection> {
    let disk = entry.key().disk();
    let Some(persistence) = disk.and_then(|disk| disk.persistence.as_ref()) else {
        let accepted = "the volume to create, with `disk.persistence.id`";
        return Err(Rejection::new("disk.persistence", "is missing", accepted));
    };
    if disk.is_some_and(|disk| disk.source.is_some()) {
        let problem = "is set, but volumes on separate disks are not supported";
        return Err(Rejection::new(
            "disk.source",
            problem,
            "volumes on the agent's root disk",
        ));
    }
    if entry.key().is_shared() {
        let problem = "is set, but shared volumes are not supported";
        return Err(Rejection::new(
            "shared",
            problem,
            "volumes that one task uses at a time",
        ));
    }
    if let Requester::Framework { principal, .. } = requester
        && let Some(requested) = &persistence.principal
        && Some(requested.as_str()) != principal
    {
        let accepted = "the framework's principal, or none";
        return Err(Rejection::new(
            "disk.persistence.principal",
            format!("is {requested:?}"),
            accepted,
        ));
    }
    check_mount(entry)?;
    let mode = disk.and_then(|disk| disk.volume.as_ref()).map(v1::Volume::mode);
    if mode != Some(volume::Mode::Rw) {
        let accepted = "RW; a task may still mount the volume as RO";
        return Err(Rejection::new("disk.volume.mode", "is RO", accepted));
    }
    Ok(())
}

/// Validates the mount point of a persistent volume.
pub(crate) fn check_mount(entry: &Entry) -> Result<(), Rejection> {
    if entry.key().volume_id().is_none() {
        return Ok(());
    }
    let Some(volume) = entry.key().disk().and_then(|disk| disk.volume.as_ref()) else {
        return Err(Rejection::missing("disk.volume"));
    };
    if volume.host_path.is_some() || volume.source.is_some() || volume.image.is_some() {
        let accepted = "only `container_path` and `mode`: the agent chooses the volume's location";
        return Err(Rejection::new(
            "disk.volume",
            "sets a host path, source or image",
            accepted,
        ));
    }
    let path = &volume.container_path;
    let is_invalid = path.is_empty() || path.contains('\0') || path.split('/').any(|part| part == "..");
    if is_invalid {
        let problem = format!("is {path:?}");
        let accepted = "an absolute path in the container or a path relative to the sandbox, without `..`";
        return Err(Rejection::new("disk.volume.container_path", problem, accepted));
    }
    Ok(())
}

fn destroy(payload: &operation::Destroy, requester: Requester<'_>) -> Result<Conversion, Rejection> {
    let consumed = parse_resources(&payload.volumes, requester, "volumes")?;
    if let Some(other) = consumed.iter().find(|entry| entry.key().volume_id().is_none()) {
        let problem = format!("contain {}, which is not a persistent volume", other.name());
        return Err(Rejection::new("volumes", problem, "persistent volumes"));
    }
    Ok(Conversion {
        produced: consumed.clone().to_plain_disk(),
        destroyed: consumed.clone(),
        consumed,
    })
}

fn grow(payload: &operation::GrowVolume, requester: Requester<'_>) -> Result<Conversion, Rejection> {
    let (volume, size) = parse_volume(&payload.volume, requester)?;
    let addition = parse_resources(std::slice::from_ref(&payload.addition), requester, "addition")?;
    let space = volume.clone().to_plain_disk();
    let has_same_key = |entry: &Entry| space.iter().all(|expected| expected.key() == entry.key());
    if addition.is_empty() || !addition.iter().all(has_same_key) {
        let accepted = format!("disk space with the same reservation as the volume: {space}");
        return Err(Rejection::new("addition", format!("is {addition}"), accepted));
    }
    let produced = with_size(&payload.volume, size + addition.disk(), requester)?;
    Ok(Conversion {
        consumed: volume + addition,
        produced,
        ..Conversion::default()
    })
}

fn shrink(payload: &operation::ShrinkVolume, requester: Requester<'_>) -> Result<Conversion, Rejection> {
    let (volume, size) = parse_volume(&payload.volume, requester)?;
    let subtract = Scalar::from_f64(payload.subtract.value).map_err(|rejection| rejection.within("subtract.value"))?;
    let new_size = size
        .checked_sub(subtract)
        .filter(|new_size| !new_size.is_zero() && !subtract.is_zero());
    let Some(new_size) = new_size else {
        let accepted = format!("more than 0 and less than {size}, the size of the volume");
        return Err(Rejection::new("subtract.value", format!("is {subtract}"), accepted));
    };
    let freed = with_size(&payload.volume, subtract, requester)?.to_plain_disk();
    Ok(Conversion {
        consumed: volume,
        produced: with_size(&payload.volume, new_size, requester)? + freed,
        ..Conversion::default()
    })
}

fn parse_volume(message: &v1::Resource, requester: Requester<'_>) -> Result<(Resources, Scalar), Rejection> {
    let volume = parse_resources(std::slice::from_ref(message), requester, "volume")?;
    let size = volume.disk();
    match volume.iter().next() {
        Some(entry) if entry.key().volume_id().is_some() && !entry.key().is_shared() => Ok((volume, size)),
        _ => {
            let accepted = "one persistent volume that is not shared";
            Err(Rejection::new("volume", format!("is {volume}"), accepted))
        }
    }
}

fn with_size(message: &v1::Resource, size: Scalar, requester: Requester<'_>) -> Result<Resources, Rejection> {
    let resized = v1::Resource {
        scalar: Some(size.into()),
        ..message.clone()
    };
    parse_resources(&[resized], requester, "volume")
}

fn check_no_volumes(resources: &Resources, field: &str) -> Result<(), Rejection> {
    match resources.iter().find_map(|entry| entry.key().volume_id()) {
        Some(id) => {
            let problem = format!("contain the persistent volume {id:?}");
            let accepted = "resources without volumes; DESTROY the volume first";
            Err(Rejection::new(field, problem, accepted))
        }
        None => Ok(()),
    }
}

/// Parses resources, checks that their allocation role is the framework's, and strips it.
fn parse_resources(list: &[v1::Resource], requester: Requester<'_>, field: &str) -> Result<Resources, Rejection> {
    let resources = Resources::from_wire(list).map_err(|rejection| rejection.within(field))?;
    if resources.is_empty() {
        return Err(Rejection::new(field, "is empty", "one or more resources"));
    }
    if let Requester::Framework { role: expected, .. } = requester {
        let roles = resources.iter().filter_map(|entry| entry.key().allocation_role());
        if let Some(role) = roles.into_iter().find(|role| *role != expected) {
            let problem = format!("are allocated to the role {role:?}");
            let accepted = format!("resources of the offers, which are allocated to {expected:?}");
            return Err(Rejection::new(field, problem, accepted));
        }
    }
    Ok(resources.unallocate())
}

/// Returns the field path of the message that an entry came from, as far as that can be determined.
fn field_path(list: &[v1::Resource], entry: &Entry, field: &str, index: usize) -> String {
    if list.len() == 1 {
        return format!("{field}[0]");
    }
    let position = list.iter().position(|message| {
        Resources::from_wire(std::slice::from_ref(message))
            .is_ok_and(|parsed| parsed.unallocate().iter().any(|expected| expected.key() == entry.key()))
    });
    format!("{field}[{}]", position.unwrap_or(index))
}
