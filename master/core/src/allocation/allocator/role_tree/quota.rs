//! Quota in the role tree: guarantees, headroom and limits.
//!
//! Definitions, for each resource kind:
//! - A role's *need* is its guarantee minus its consumption, but at least the sum of its children's needs. Reservations
//!   that a drain has *stranded* are of no use to the role, so they count only towards its limits.
//! - A role's *own need* is its need minus its children's needs.
//! - The *headroom* is the sum of all own needs: the amount that must stay free so that every guarantee can be met.
//! - A *framework role* (one framework in one role) is *entitled* to the own needs of its role and all ancestors.
//!
//! A framework role is subject to the limits of all roles on its path to the root, so the limit with the least room
//! applies.

use std::collections::BTreeMap;

use super::{BitSet, Node, NodeSlot, ResourceVector, RoleTree};
use crate::allocation::allocator::resource_vector::{CPUS, MEM};
use crate::allocation::allocator::{CPUS_MIN, MEM_MIN};
use crate::state::slots::{FrameworkRoleSlot, Slot};

/// A role's quota, and its unmet part.
#[derive(Debug, Clone, Default)]
pub(super) struct QuotaState {
    is_configured: bool,
    guarantees: ResourceVector,
    limits: Vec<(usize, u64)>,
    /// The sum of the children's needs.
    children_need: ResourceVector,
    need: ResourceVector,
    own_need: ResourceVector,
    has_own_need: bool,
    /// True if the limits leave too little for an offer.
    exhausted: bool,
    /// True if a limit held back a framework role in the subtree.
    limited: bool,
}

impl QuotaState {
    fn remaining_limit(&self, consumed: &ResourceVector, kind: usize) -> Option<u64> {
        let (_, limit) = self.limits.iter().find(|(limited, _)| *limited == kind)?;
        Some(limit.saturating_sub(consumed.get(kind)))
    }

    /// Returns true if the limits leave less than the default minimum offer size.
    fn is_exhausted(&self, consumed: &ResourceVector) -> bool {
        let is_below = |kind, minimum| {
            self.remaining_limit(consumed, kind)
                .is_some_and(|remaining| remaining < minimum)
        };
        !self.limits.is_empty() && is_below(CPUS, CPUS_MIN) && is_below(MEM, MEM_MIN)
    }

    fn recompute(&self, consumed: &ResourceVector, stranded: &ResourceVector) -> (ResourceVector, ResourceVector) {
        let (mut need, mut own_need) = (self.children_need.clone(), ResourceVector::default());
        for (kind, guarantee) in self.guarantees.iter() {
            let usable = consumed.get(kind).saturating_sub(stranded.get(kind));
            let unused = guarantee.saturating_sub(consumed.get(kind));
            // Nothing stays free in place of a stranded reservation if the limit forbids its use.
            let allowed = self.remaining_limit(consumed, kind).unwrap_or(u64::MAX);
            let missing = guarantee.saturating_sub(usable).min(allowed).max(unused);
            let children_need = self.children_need.get(kind);
            *own_need.at(kind) = missing.saturating_sub(children_need);
            *need.at(kind) = missing.max(children_need);
        }
        (need, own_need)
    }
}

impl RoleTree {
    /// Sets or removes a role's guarantees and its limits by resource kind.
    pub(crate) fn set_quota(&mut self, role: &str, quota: Option<(ResourceVector, Vec<(usize, u64)>)>) {
        let node = match (self.find(role), &quota) {
            (Some(node), _) => node,
            (None, Some(_)) => self.role(role),
            (None, None) => return,
        };
        let had_quota = self.nodes[node]
            .quota_state
            .as_ref()
            .is_some_and(|state| state.is_configured);
        if quota.is_none() && !had_quota {
            return;
        }
        if quota.is_some() && !had_quota {
            self.quotas += 1;
            self.retain_node(node);
        }
        // Needs propagate upwards, so every ancestor needs quota state.
        self.update_path(node, |node| {
            node.quota_state.get_or_insert_default();
        });
        let is_configured = quota.is_some();
        if let Some(state) = &mut self.nodes[node].quota_state {
            state.is_configured = is_configured;
            (state.guarantees, state.limits) = quota.unwrap_or_default();
        }
        self.consumed_changed(node, /* decreased */ true);
        self.relax_limit(node);
        if !is_configured {
            self.quotas -= 1;
            self.release_node(node);
        }
    }

    /// Counts an agent's reservation as consumption of the role.
    pub(crate) fn reserve(&mut self, role: &str, amounts: &ResourceVector) {
        let node = self.role(role);
        self.retain_node(node);
        self.update_path(node, |node| node.consumed.add(amounts));
        self.consumed_changed(node, /* decreased */ false);
    }

    /// Reverses `reserve`.
    pub(crate) fn unreserve(&mut self, role: &str, amounts: &ResourceVector) {
        let Some(node) = self.find(role) else { return };
        self.update_path(node, |node| node.consumed.subtract(amounts));
        self.consumed_changed(node, /* decreased */ true);
        self.release_node(node);
    }

    /// Records that the drain of its agent strands a reservation, or no longer does.
    pub(crate) fn set_stranded(&mut self, role: &str, amounts: &ResourceVector, is_stranded: bool) {
        let Some(node) = self.find(role) else { return };
        self.update_path(node, |node| match is_stranded {
            true => node.stranded.add(amounts),
            false => node.stranded.subtract(amounts),
        });
        self.consumed_changed(node, /* decreased */ false);
    }

    pub(crate) fn has_quota(&self) -> bool {
        self.quotas > 0
    }

    /// Returns a role's quota consumption.
    pub(crate) fn consumed(&self, role: &str) -> ResourceVector {
        let node = self.find(role);
        node.map(|node| self.nodes[node].consumed.clone()).unwrap_or_default()
    }

    pub(crate) fn own_need(&self, role: &str) -> Option<&ResourceVector> {
        Some(&self.nodes[self.find(role)?].quota_state.as_ref()?.own_need)
    }

    /// Returns the headroom: the amounts that must stay free to meet every guarantee.
    pub(crate) fn headroom(&self) -> Option<&ResourceVector> {
        self.nodes[self.root].quota_state.as_ref().map(|state| &state.need)
    }

    /// Returns the active framework roles under an unmet guarantee.
    pub(crate) fn under_guarantee(&self) -> &BitSet {
        &self.under_guarantee
    }

    /// Returns the active framework roles whose limits leave less than the default minimum offer size.
    pub(crate) fn exhausted(&self) -> &BitSet {
        &self.exhausted
    }

    /// Returns the unmet guarantees that the framework role is entitled to.
    pub(crate) fn entitled(&self, framework_role: FrameworkRoleSlot) -> ResourceVector {
        let mut entitled = ResourceVector::default();
        let states = self.quota_states(framework_role);
        for (_, state) in states.filter(|(_, state)| state.has_own_need) {
            entitled.add(&state.own_need);
        }
        entitled
    }

    /// Returns true if the framework role's role or an ancestor has a guarantee for this resource kind.
    pub(crate) fn is_guaranteed(&self, framework_role: FrameworkRoleSlot, kind: usize) -> bool {
        self.quota_states(framework_role)
            .any(|(_, state)| state.guarantees.get(kind) > 0)
    }

    /// Returns the room under the framework role's limits, for the first `kinds` resource kinds.
    pub(crate) fn remaining_limit(&self, framework_role: FrameworkRoleSlot, kinds: usize) -> ResourceVector {
        let mut remaining = ResourceVector::filled(kinds, u64::MAX);
        for (node, state) in self.quota_states(framework_role) {
            for (kind, limit) in &state.limits {
                let amount = remaining.at(*kind);
                *amount = (*amount).min(limit.saturating_sub(node.consumed.get(*kind)));
            }
        }
        remaining
    }

    /// Returns the room under the framework role's limits, and the headroom for the guarantees of other roles, once each
    /// framework role has `freed` its amounts.
    pub(crate) fn quota_after(
        &self,
        framework_role: FrameworkRoleSlot,
        kinds: usize,
        freed: &BTreeMap<FrameworkRoleSlot, ResourceVector>,
    ) -> (ResourceVector, ResourceVector) {
        let mut consumed: BTreeMap<NodeSlot, ResourceVector> = BTreeMap::new();
        for (owner, amounts) in freed {
            for slot in self
                .lineage(*owner)
                .filter(|slot| self.nodes[*slot].quota_state.is_some())
            {
                consumed
                    .entry(slot)
                    .or_insert_with(|| self.nodes[slot].consumed.clone())
                    .subtract(amounts);
            }
        }
        let path: Vec<NodeSlot> = self.lineage(framework_role).collect();
        let (mut remaining, mut headroom) = (ResourceVector::filled(kinds, u64::MAX), ResourceVector::default());
        for (slot, node) in self.nodes.iter() {
            let Some(state) = &node.quota_state else { continue };
            let consumed = consumed.get(&slot).unwrap_or(&node.consumed);
            if path.contains(&slot) {
                for (kind, limit) in &state.limits {
                    *remaining.at(*kind) = remaining.get(*kind).min(limit.saturating_sub(consumed.get(*kind)));
                }
            } else if node.parent.is_some_and(|parent| path.contains(&parent)) {
                headroom.add(&state.recompute(consumed, &node.stranded).0);
            }
        }
        (remaining, headroom)
    }

    /// Returns true if no role on the path falls below its guarantee without these amounts.
    pub(crate) fn keeps_guarantees(&self, framework_role: FrameworkRoleSlot, amounts: &ResourceVector) -> bool {
        self.quota_states(framework_role).all(|(node, state)| {
            let is_kept = |(kind, amount): (usize, u64)| {
                let usable = node.consumed.get(kind).saturating_sub(node.stranded.get(kind));
                usable.saturating_sub(amount) >= state.guarantees.get(kind)
            };
            amounts.iter().all(is_kept)
        })
    }

    /// Returns the role on the path whose limit leaves the least of a resource kind. A tie goes to the outermost role.
    pub(crate) fn tightest_limit(&self, framework_role: FrameworkRoleSlot, kind: usize) -> Option<String> {
        let remaining = |(node, state): &(&Node, &QuotaState)| state.remaining_limit(&node.consumed, kind);
        let limited = self
            .quota_states(framework_role)
            .filter(|entry| remaining(entry).is_some());
        let tightest = limited.min_by_key(|entry| (remaining(entry), entry.0.depth))?;
        let path = self.path(self.leaf(framework_role)?);
        let ancestors = path.filter(|node| node.depth <= tightest.0.depth);
        let mut names: Vec<&str> = ancestors.map(|node| node.name.as_str()).collect();
        names.reverse();
        Some(names.join("/"))
    }

    fn quota_states(&self, framework_role: FrameworkRoleSlot) -> impl Iterator<Item = (&Node, &QuotaState)> {
        let path = self.leaf(framework_role).into_iter().flat_map(|leaf| self.path(leaf));
        path.filter_map(|node| Some((node, node.quota_state.as_deref()?)))
    }

    /// Records that a limit held the framework role back, so that it is woken when there is more room.
    pub(crate) fn mark_limited(&mut self, framework_role: FrameworkRoleSlot) {
        let Some(leaf) = self.leaf(framework_role) else { return };
        self.update_path(leaf, |node| {
            if let Some(state) = node.quota_state.as_deref_mut() {
                state.limited |= !state.limits.is_empty();
            }
        });
    }

    /// Moves the framework roles whose limit was relaxed into `into`. Returns true if there were any.
    pub(crate) fn take_relaxed_limits(&mut self, into: &mut BitSet) -> bool {
        let any = !self.relaxed.is_empty();
        if any {
            into.extend(&self.relaxed);
            self.relaxed.clear();
        }
        any
    }

    /// Returns true if an unmet guarantee grew since the last call.
    pub(crate) fn take_headroom_grew(&mut self) -> bool {
        std::mem::take(&mut self.headroom_grew)
    }

    /// Restores the flag that `take_headroom_grew` cleared, after a dry run of the allocator.
    pub(crate) fn set_headroom_grew(&mut self, grew: bool) {
        self.headroom_grew = grew;
    }

    /// Recomputes quota state after the consumption of a node and its ancestors changed.
    pub(super) fn consumed_changed(&mut self, node: NodeSlot, decreased: bool) {
        let mut current = Some(node);
        while let Some(slot) = current {
            current = self.nodes[slot].parent;
            if self.nodes[slot].quota_state.is_some() {
                self.recompute(slot, decreased);
            }
        }
    }

    fn recompute(&mut self, slot: NodeSlot, decreased: bool) {
        let node = &mut self.nodes[slot];
        let Some(state) = node.quota_state.as_deref_mut() else {
            return;
        };
        let (need, own_need) = state.recompute(&node.consumed, &node.stranded);
        let exhausted = state.is_exhausted(&node.consumed);
        let should_relax = decreased && (state.limited || state.exhausted);
        let has_own_need = !own_need.is_zero();
        let flags_changed = has_own_need != state.has_own_need || exhausted != state.exhausted;
        self.headroom_grew |= own_need.iter().any(|(kind, amount)| amount > state.own_need.get(kind));
        state.has_own_need = has_own_need;
        state.exhausted = exhausted;
        state.own_need = own_need;
        let parent = node.parent;
        if state.need != need {
            let old_need = std::mem::replace(&mut state.need, need.clone());
            if let Some(parent_state) = parent.and_then(|parent| self.nodes[parent].quota_state.as_deref_mut()) {
                parent_state.children_need.add(&need);
                parent_state.children_need.subtract(&old_need);
            }
        }
        if flags_changed {
            let mut framework_roles = BitSet::default();
            self.collect_active(slot, &mut framework_roles);
            for framework_role in framework_roles.iter() {
                self.update_quota_flags(FrameworkRoleSlot::from_index(framework_role as u32), true);
            }
        }
        if should_relax {
            self.relax_limit(slot);
        }
    }

    fn relax_limit(&mut self, slot: NodeSlot) {
        if let Some(state) = self.nodes[slot].quota_state.as_deref_mut() {
            state.limited = false;
        }
        let mut framework_roles = std::mem::take(&mut self.relaxed);
        self.collect_active(slot, &mut framework_roles);
        self.relaxed = framework_roles;
    }

    fn collect_active(&self, current: NodeSlot, framework_roles: &mut BitSet) {
        if let Some(framework_role) = self.nodes[current].framework_role {
            framework_roles.set(framework_role.index(), self.nodes[current].active > 0);
        }
        for (_, child) in &self.nodes[current].order {
            self.collect_active(*child, framework_roles);
        }
    }

    /// Updates the framework role's bits in `under_guarantee` and `exhausted`. Both are clear while it is inactive.
    pub(super) fn update_quota_flags(&mut self, framework_role: FrameworkRoleSlot, active: bool) {
        if self.quotas == 0 {
            return;
        }
        let (under_guarantee, exhausted) = self.quota_flags(framework_role, active);
        self.under_guarantee.set(framework_role.index(), under_guarantee);
        self.exhausted.set(framework_role.index(), exhausted);
    }

    /// Returns whether an active framework role is under an unmet guarantee, and under an exhausted limit.
    fn quota_flags(&self, framework_role: FrameworkRoleSlot, active: bool) -> (bool, bool) {
        let states = self.quota_states(framework_role).filter(|_| active);
        states.fold((false, false), |(unmet, exhausted), (_, state)| {
            (unmet || state.has_own_need, exhausted || state.exhausted)
        })
    }

    pub(super) fn check_quota(&self) -> Result<(), String> {
        for (slot, node) in self.nodes.iter() {
            let Some(state) = node.quota_state.as_deref() else {
                continue;
            };
            let mut children_need = ResourceVector::default();
            for child in node.children.values() {
                if let Some(child) = self.nodes[*child].quota_state.as_deref() {
                    children_need.add(&child.need);
                }
            }
            if children_need != state.children_need {
                return Err(format!(
                    "role tree node {slot:?}: the cached sum of its children's unmet quota guarantees differs from the \
                     recomputed sum"
                ));
            }
            if state.recompute(&node.consumed, &node.stranded) != (state.need.clone(), state.own_need.clone()) {
                return Err(format!(
                    "role tree node {slot:?}: the cached unmet quota guarantee differs from the recomputed amount"
                ));
            }
            if state.exhausted != state.is_exhausted(&node.consumed) {
                return Err(format!(
                    "role tree node {slot:?}: the cached `exhausted` flag disagrees with the node's consumption and \
                     quota limit"
                ));
            }
        }
        for leaf in self.leaves.iter().flatten() {
            let Some(framework_role) = self.nodes[*leaf].framework_role else {
                continue;
            };
            let active = self.nodes[*leaf].active > 0;
            let (under_guarantee, exhausted) = self.quota_flags(framework_role, active);
            if self.under_guarantee.contains(framework_role.index()) != under_guarantee {
                return Err(format!(
                    "framework role {framework_role:?}: the cached `under_guarantee` flag disagrees with the quota \
                     state in the role tree"
                ));
            }
            if self.exhausted.contains(framework_role.index()) != exhausted {
                return Err(format!(
                    "framework role {framework_role:?}: the cached `exhausted` flag disagrees with the quota state in \
                     the role tree"
                ));
            }
        }
        Ok(())
    }
}
