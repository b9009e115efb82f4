//! The real resources that back revocable ones.
//!
//! A framework that borrows resources holds, for example, `cpus{revocable}`, which is not part of any agent's total.
//! The same amount of the agent's real resources is set aside as the *backing*, and counts as neither free nor
//! allocated. The backing is chosen when the resources are lent. A new leader learns only the revocable amounts from
//! the agents, so it chooses the backing again: reserved resources first, then unreserved ones.

use proffer_proto::resources::{Entry, Resources};

use crate::allocation::agent_usage::{AgentUsage, saturating_sub};
use crate::allocation::allocator::can_be_lent;

/// Strips reservations and revocability, so that revocable resources can be compared with their backing.
pub(super) fn normalize(resources: &Resources) -> Resources {
    resources.clone().to_unreserved().to_non_revocable()
}

/// Selects the amounts of `wanted` from `supply`, reserved resources first.
pub(super) fn select_backing(supply: &Resources, wanted: &Resources) -> Resources {
    let mut wanted = normalize(wanted);
    let mut picked = Resources::new();
    let (reserved, plain): (Vec<&Entry>, Vec<&Entry>) = supply
        .iter()
        .filter(|entry| can_be_lent(entry))
        .partition(|entry| entry.key().reservation_role().is_some());
    for entry in reserved.into_iter().chain(plain) {
        let same_key = supply.filter(|other| other.key() == entry.key());
        let part = normalize(&same_key).common(&wanted);
        if part.is_empty() {
            continue;
        }
        wanted = wanted.without(&part);
        let layers = entry.key().reservations().iter();
        picked += &layers.fold(part, |part, layer| part.reserve(layer));
    }
    picked
}

impl AgentUsage {
    /// Returns true if the agent has revocable resources in use, or backing for them.
    pub(crate) fn is_lending(&self) -> bool {
        !self.backing.is_empty() || self.used.iter().any(|entry| entry.key().is_revocable())
    }

    /// Adds backing for revocable resources that lack it, and replaces backing that is no longer available.
    pub(crate) fn add_backing(&mut self, total: &Resources) {
        let idle = saturating_sub(total, &self.used.non_revocable());
        if !idle.contains(&self.backing) {
            self.backing = self.backing.common(&idle);
        }
        let missing = normalize(&self.used.revocable()).without(&normalize(&self.backing));
        if !missing.is_empty() {
            self.backing += &select_backing(&idle.without(&self.backing), &missing);
        }
    }

    /// Releases excess backing, reserved resources first.
    pub(super) fn release_excess_backing(&mut self) {
        let excess = normalize(&self.backing).without(&normalize(&self.used.revocable()));
        if !excess.is_empty() {
            self.backing = self.backing.without(&select_backing(&self.backing, &excess));
        }
    }
}
