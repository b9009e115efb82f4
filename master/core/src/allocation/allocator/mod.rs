//! The allocator: decides which framework is offered which resources.
//!
//! It tracks agents, roles, offer filters and *framework roles*. A framework role is one framework in one of its roles,
//! the recipient of offers. The caller reports every change. `allocate` revisits only the agents and framework roles
//! that a change may affect, so it costs nothing if nothing has changed. The resources of a decision count towards the
//! recipient's allocation immediately.
//!
//! Some items are public only for the benchmark and for replaying decisions. Use [`Master::step`](crate::Master::step)
//! to drive a master.
//!
//! # Eligibility
//!
//! A framework role is offered all free resources of an agent that it may use: unreserved ones, and those reserved for
//! its role or an ancestor. An agent is skipped if:
//!
//! - the framework's preferences exclude it (GPUs, region, offer constraints);
//! - its free resources are below the minimum offer size;
//! - the framework has requested specific task sizes (*shapes*), and none of them fits;
//! - an offer filter covers its free resources.
//!
//! # Quota
//!
//! A role's *consumption* is the unreserved allocation of the role and its descendants, plus their reservations, used
//! or not. Revocable resources do not count. Every resource kind can have a guarantee and a limit. One port or one set
//! item counts as 1.
//!
//! - *Limit*: no offer takes a role's consumption above its limit. Offers are cut to fit.
//! - *Guarantee*: the unmet part of every guarantee is kept free as *headroom*. Framework roles under an unmet
//!   guarantee are served first. In that first stage they get no more than the guaranteed amount of each guaranteed
//!   resource kind. The rest is then shared fairly.

mod bitset;
mod constraints;
mod contention;
mod dominant_share;
mod eligibility;
mod explain;
mod guarantees;
mod hierarchical;
mod lending;
mod offer_filters;
mod quantities;
mod resource_vector;
mod role_tree;
#[cfg(test)]
mod tests;
mod waiting_queries;

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::{domain, v1};

pub use crate::state::config::{AgentOrder, Policy};
pub use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slot};
pub use constraints::Constraints;
pub(crate) use guarantees::Pieces;
pub use hierarchical::HierarchicalAllocator;
pub(crate) use lending::can_be_lent;
pub use quantities::Quantities;
pub(crate) use resource_vector::{ResourceVector, is_plain};
pub(crate) use role_tree::FairShare;

use crate::state::time::Timestamp;

/// The default minimum offer size is this many thousandths of a CPU, or `MEM_MIN` of memory.
const CPUS_MIN: u64 = 10;
/// In thousandths of a megabyte.
const MEM_MIN: u64 = 32_000;

/// A decision to offer free resources of an agent to a framework role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    pub agent: AgentSlot,
    pub framework_role: FrameworkRoleSlot,
    /// The resources, without an allocation role.
    pub resources: Resources,
    /// True if this offer uses up the recipient's trial. After a penalty for holding offers too long, a framework role
    /// gets only one offer that another framework role would also take (priority `Trial`).
    pub is_trial: bool,
}

/// The properties of an agent that allocation depends on.
#[derive(Debug, Clone, Copy)]
pub struct AgentDescription<'a> {
    /// All resources, free or not.
    pub total: &'a Resources,
    /// The host name, for offer constraints.
    pub hostname: &'a str,
    /// The attributes, for offer constraints.
    pub attributes: &'a [v1::Attribute],
    pub domain: Option<&'a v1::DomainInfo>,
}

impl<'a> AgentDescription<'a> {
    pub fn region(&self) -> Option<&'a str> {
        domain::region(self.domain?)
    }

    pub fn zone(&self) -> Option<&'a str> {
        domain::zone(self.domain?)
    }
}

/// The conditions that offers to a framework role must meet.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OfferPreferences {
    /// The role; a path such as `ads/batch`.
    pub role: String,
    /// The minimum offer size: an offer must contain at least one of these. `None` selects the allocator's default.
    pub minimum: Option<Vec<Quantities>>,
    /// The framework is GPU-aware, and may be offered agents with GPUs.
    pub gpus: bool,
    /// The framework is region-aware, and may be offered agents outside the masters' region.
    pub regions: bool,
    /// The framework accepts revocable resources.
    pub revocable: bool,
    /// The framework cannot read refined reservations, so they are not offered.
    pub no_refinement: bool,
    /// Only agents that satisfy these constraints are offered.
    pub constraints: Option<Arc<Constraints>>,
    /// Declared demand: only agents on which one of these shapes fits are offered, so an empty list stops all offers.
    /// `None` if no demand was declared. The caller lowers the counts as demand is met.
    pub demand: Option<Vec<Shape>>,
}

/// A framework role's place in the allocation order, which overrides its share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OfferPriority {
    /// Served in policy order.
    #[default]
    Regular,
    /// Served in policy order for one contended agent, and as `Penalized` afterwards.
    Trial,
    /// Served after all others.
    Penalized,
}

/// A unit of declared demand: a set of resources and a count.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shape {
    /// Restricts the shape to one agent.
    pub agent: Option<AgentSlot>,
    /// The minimum resources.
    pub resources: Quantities,
    /// The number of instances wanted. A shape with count zero is ignored.
    pub count: u32,
}

/// A role's guarantees and limits. A missing resource kind has no guarantee, or no limit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quota {
    /// The amounts that are kept free for the role until it consumes them, by resource kind.
    pub guarantees: BTreeMap<String, Scalar>,
    /// The maximum consumption, by resource kind.
    pub limits: BTreeMap<String, Scalar>,
}

/// The reason why an agent is not offered to a framework role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The role is suppressed, or the framework is disconnected.
    FrameworkRoleInactive,
    /// The agent is not offered to any framework.
    AgentInactive,
    /// All resources are allocated or offered.
    NothingFree,
    /// All free resources are reserved for other roles, or are revocable and the framework does not accept those.
    Reserved,
    /// The agent has GPUs and the framework is not GPU-aware.
    Gpus,
    /// The agent is in another region and the framework is not region-aware.
    Region,
    /// The agent does not satisfy the offer constraints.
    Constraints,
    /// An offer filter applies until this time.
    Filtered(Timestamp),
    /// The free resources are below the minimum offer size.
    TooSmall,
    /// No shape of the declared demand fits.
    NoShapeFits,
    /// A role's limit leaves too little for an offer.
    Limit {
        /// The role that has the limit.
        role: String,
        /// The kind of resource that is limited.
        resource: String,
    },
    /// The headroom for other roles' guarantees leaves too little for an offer.
    Headroom,
}
