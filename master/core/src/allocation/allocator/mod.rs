//! The allocator decides who is offered what.
//!
//! It knows agents, claims, roles and refusals. A *claim* is one role of one framework, with what it wants and holds.
//! The allocator hears of every change and remembers which decisions it may affect. `allocate` looks only at those, so
//! a step in which nothing changed costs nothing. What it decides counts as held by the claim from then on.
//!
//! Some items are public only for the benchmark, and for replaying decisions. [`Master::step`](crate::Master::step)
//! drives a master.
//!
//! # What may be offered
//!
//! A claim is offered everything that is free on an agent and open to it: resources that are not reserved, and those
//! reserved for its role or one above. It is offered nothing of an agent that
//!
//! - its wishes exclude (GPUs, region, constraints);
//! - has too little free;
//! - has no room for any shape of its declared demand;
//! - it refused, with as much or more.
//!
//! # Quota
//!
//! A role *consumes* what its claims and those of the roles below hold unreserved, and what is reserved for these
//! roles, used or not. Revocable resources do not count. All kinds of resources can have guarantees and limits. One
//! port, or one string of a set, counts as 1.
//!
//! - *Limit*: no offer makes a role consume more than its limit. An agent is cut to fit.
//! - *Guarantee*: what guarantees still lack is kept free for their roles. A claim below an unmet guarantee is served
//!   before all others, but of guaranteed kinds gets only what is guaranteed. Then the rest is shared fairly.

mod bitset;
mod constraints;
mod contention;
mod dominant_share;
mod eligibility;
mod explain;
mod gang_capacity;
mod hierarchical;
mod lending;
mod offer_filters;
mod quantities;
mod resource_vector;
mod role_tree;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::{domain, v1};

pub use crate::state::config::{AgentOrder, Policy};
pub use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slot};
pub use constraints::Constraints;
pub use hierarchical::HierarchicalAllocator;
pub use quantities::Quantities;

use crate::state::time::Timestamp;

/// The least that is offered to who asks for no other minimum: this many thousandths of a processor...
const CPUS_MIN: u64 = 10;
/// ...or this many thousandths of a megabyte.
const MEM_MIN: u64 = 32_000;

/// These free resources of the agent go to the claim.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// Where they are.
    pub agent: AgentSlot,
    /// Who is to be offered them.
    pub framework_role: FrameworkRoleSlot,
    /// Without allocation role.
    pub resources: Resources,
    /// It uses up the claim's `Once`: another would have taken some of it.
    pub used_up: bool,
}

/// What an agent is.
#[derive(Debug, Clone, Copy)]
pub struct AgentDescription<'a> {
    /// All it has, free or not.
    pub total: &'a Resources,
    /// Its name, for constraints.
    pub hostname: &'a str,
    /// Its attributes, for constraints.
    pub attributes: &'a [v1::Attribute],
    /// Where it is.
    pub domain: Option<&'a v1::DomainInfo>,
}

impl<'a> AgentDescription<'a> {
    /// Its region, if it told.
    pub fn region(&self) -> Option<&'a str> {
        domain::region(self.domain?)
    }

    /// Its zone, if it told.
    pub fn zone(&self) -> Option<&'a str> {
        domain::zone(self.domain?)
    }
}

/// What a claim may be offered at all.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OfferPreferences {
    /// The role; a path such as `ads/batch`.
    pub role: String,
    /// Nothing below all of these is offered; the allocator's default where there is none.
    pub minimum: Option<Vec<Quantities>>,
    /// Agents with GPUs are only offered to claims that know what to do with them.
    pub gpus: bool,
    /// Agents in another region than the masters are only offered to claims that know of regions.
    pub regions: bool,
    /// What may be taken back is only offered to claims that know of that.
    pub revocable: bool,
    /// Resources that were reserved again, for a role below the first one, are not offered: the claim could not read them.
    pub plainly_reserved: bool,
    /// Only agents that these accept are offered.
    pub constraints: Option<Arc<Constraints>>,
    /// Declared demand: only agents on which one of these shapes fits are offered; with an empty list nothing is. `None`
    /// where nothing was declared. It is for the caller to lower the counts as demand is met.
    pub demand: Option<Vec<Shape>>,
}

/// When a claim is served, beside its share.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Turn {
    /// In the order of the policy.
    #[default]
    Regular,
    /// In the order of the policy for one agent that another wants, too; from then on as `Last`.
    Once,
    /// After all claims whose turn is another.
    Last,
}

/// Some resources that a claim waits for, so many times.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Shape {
    /// Of this agent only.
    pub agent: Option<AgentSlot>,
    /// What is wanted at least.
    pub resources: Quantities,
    /// How often; a shape that is wanted zero times is not looked at.
    pub count: u32,
}

/// What a role may have and is to have. A kind without guarantee has none, a kind without limit has no bound.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quota {
    /// By kind of resource, what is kept free for the role until it has it.
    pub guarantees: BTreeMap<String, Scalar>,
    /// By kind of resource, the most that the role may have.
    pub limits: BTreeMap<String, Scalar>,
}

/// Why a claim is not offered an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// The claim is suppressed, or its framework is away.
    FrameworkRoleInactive,
    /// Nothing of the agent is offered to anybody.
    AgentInactive,
    /// Everything is in use, or in offers.
    NothingFree,
    /// All that is free is reserved for other roles, or may be taken back while the claim does not want such resources.
    Reserved,
    /// The agent has GPUs and the claim does not know of them.
    Gpus,
    /// The agent is in another region and the claim does not know of regions.
    Region,
    /// The claim's constraints do not accept the agent.
    Constraints,
    /// The claim refused it, until then.
    Refused(Timestamp),
    /// What is free is less than the claim's minimum.
    TooSmall,
    /// No shape of the declared demand fits.
    NoShapeFits,
    /// What the limit of a role leaves is not worth offering.
    Limit {
        /// The role that has the limit.
        role: String,
        /// The kind of resource that is limited.
        resource: String,
    },
    /// What is not kept free for the guarantees of others is not worth offering.
    Headroom,
}
