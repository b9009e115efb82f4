//! The identity of a resource: its name, reservations and all other properties but the quantity.

use std::cmp::Ordering;
use std::hash::{Hash, Hasher};
use std::sync::{Arc, LazyLock};

use prost::Message;

use super::Scalar;
use crate::v1::resource::DiskInfo;
use crate::v1::resource::disk_info::source;

/// The identity of a resource. Quantities are added only if their keys are equal.
///
/// Cheap to clone: the parts are shared.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Key {
    pub(super) name: Arc<str>,
    pub(super) kind: Kind,
    /// `None` for the common case: unreserved, not revocable, not shared, no disk.
    pub(super) properties: Option<Arc<Properties>>,
    pub(super) allocation_role: Option<Arc<str>>,
}

/// The type of a quantity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Kind {
    /// An amount.
    Scalar,
    /// A set of numbers.
    Ranges,
    /// A set of strings.
    Set,
}

/// Interns the common resource names.
pub(super) fn intern(name: &str) -> Arc<str> {
    static COMMON_NAMES: LazyLock<[Arc<str>; 5]> =
        LazyLock::new(|| ["cpus", "mem", "disk", "ports", "gpus"].map(Arc::from));
    let interned = COMMON_NAMES.iter().find(|interned| ***interned == *name);
    interned.cloned().unwrap_or_else(|| Arc::from(name))
}

/// The optional properties of a resource.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) struct Properties {
    pub(super) reservations: Vec<Reservation>,
    pub(super) revocable: bool,
    pub(super) shared: bool,
    pub(super) disk: Option<Disk>,
    /// The size of an indivisible disk: a persistent volume, a mount or a raw device.
    pub(super) indivisible_size: Option<Scalar>,
}

/// One layer in a resource's stack of reservations. Each layer narrows the previous one to a descendant role.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reservation {
    /// The role that the resource is reserved for.
    pub role: String,
    /// True if a framework or operator made it at run time, rather than the agent's configuration.
    pub dynamic: bool,
    /// The principal that made it.
    pub principal: Option<String>,
    /// Free-form labels, sorted.
    pub labels: Vec<(String, Option<String>)>,
    /// An optional name, chosen by its creator.
    pub id: Option<String>,
}

/// The `DiskInfo` of a resource, with a comparable identity.
///
/// As in the v1 API, two disks are equal if they differ only in their mount options and in the principal that created
/// them. `identity` is the comparison key.
#[derive(Debug, Clone)]
pub(super) struct Disk {
    pub(super) info: DiskInfo,
    identity: Vec<u8>,
}

impl Key {
    /// The name of the resource: `cpus`, `mem`, `ports`...
    pub fn name(&self) -> &str {
        &self.name
    }

    /// A fast equality test by pointer. It may return false for equal keys.
    pub(super) fn ptr_eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.name, &other.name)
            && self.kind == other.kind
            && self.properties.is_none()
            && other.properties.is_none()
            && match (&self.allocation_role, &other.allocation_role) {
                (None, None) => true,
                (Some(ours), Some(theirs)) => Arc::ptr_eq(ours, theirs),
                _ => false,
            }
    }

    /// The type of its quantities.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// The reservation stack, outermost first; empty if it is unreserved.
    pub fn reservations(&self) -> &[Reservation] {
        self.properties
            .as_ref()
            .map_or(&[], |properties| &properties.reservations)
    }

    /// The role for which it is reserved, if it is.
    pub fn reservation_role(&self) -> Option<&str> {
        self.reservations().last().map(|reservation| reservation.role.as_str())
    }

    /// Returns true if an offer operation created the resource: it is dynamically reserved, or a persistent volume.
    pub fn is_converted(&self) -> bool {
        let dynamic = self
            .reservations()
            .last()
            .is_some_and(|reservation| reservation.dynamic);
        dynamic || self.volume_id().is_some()
    }

    /// Returns true if it is revocable.
    pub fn is_revocable(&self) -> bool {
        self.properties.as_ref().is_some_and(|properties| properties.revocable)
    }

    /// Returns true if several tasks may use it at once.
    pub fn is_shared(&self) -> bool {
        self.properties.as_ref().is_some_and(|properties| properties.shared)
    }

    /// Its `DiskInfo`, if any.
    pub fn disk(&self) -> Option<&DiskInfo> {
        self.properties.as_ref()?.disk.as_ref().map(|disk| &disk.info)
    }

    /// The id of the persistent volume, if it is one.
    pub fn volume_id(&self) -> Option<&str> {
        self.disk()?
            .persistence
            .as_ref()
            .map(|persistence| persistence.id.as_str())
    }

    /// The role to which it is allocated, if it is.
    pub fn allocation_role(&self) -> Option<&str> {
        self.allocation_role.as_deref()
    }

    pub(super) fn indivisible_size(&self) -> Option<Scalar> {
        self.properties.as_ref()?.indivisible_size
    }

    pub(super) fn with_properties(mut self, properties: Properties) -> Self {
        self.properties = (properties != Properties::default()).then(|| Arc::new(properties));
        self
    }
}

impl Properties {
    /// Turns a persistent volume back into reserved disk space.
    pub(super) fn remove_volume(&mut self) {
        let Some(disk) = self.disk.as_ref().filter(|disk| disk.info.persistence.is_some()) else {
            return;
        };
        self.disk = disk.without_volume();
        self.shared = false;
        if self.disk.as_ref().is_none_or(|disk| !disk.is_indivisible()) {
            self.indivisible_size = None;
        }
    }
}

impl Disk {
    pub(super) fn new(info: DiskInfo) -> Self {
        let mut normalized = info.clone();
        normalized.volume = None;
        if let Some(persistence) = &mut normalized.persistence {
            persistence.principal = None;
        }
        Self {
            identity: normalized.encode_to_vec(),
            info,
        }
    }

    /// Returns the volume's source disk, or `None` for the root disk.
    pub(super) fn without_volume(&self) -> Option<Self> {
        let source = self.info.source.clone()?;
        Some(Self::new(DiskInfo {
            source: Some(source),
            ..DiskInfo::default()
        }))
    }

    pub(super) fn is_indivisible(&self) -> bool {
        use source::Type::{Block, Mount, Raw};
        let source = self.info.source.as_ref().map(|source| source.r#type());
        self.info.persistence.is_some() || matches!(source, Some(Mount | Block | Raw))
    }
}

impl PartialEq for Disk {
    fn eq(&self, other: &Self) -> bool {
        self.identity == other.identity
    }
}

impl Eq for Disk {}

impl PartialOrd for Disk {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Disk {
    fn cmp(&self, other: &Self) -> Ordering {
        self.identity.cmp(&other.identity)
    }
}

impl Hash for Disk {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identity.hash(state);
    }
}
