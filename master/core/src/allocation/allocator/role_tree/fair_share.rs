//! Fair shares: the dominant shares at which weighted fair sharing settles, by progressive filling of the role tree.
//!
//! Only the *competitors* take part, the framework roles that want more or can give resources back. The allocations of
//! the others are subtracted from the cluster.

use std::collections::{BTreeMap, BTreeSet};

use super::{NodeSlot, RoleTree};
use crate::state::slots::FrameworkRoleSlot;

/// The share of the whole cluster.
const WHOLE: u64 = 1 << 32;

/// A framework role's dominant share, and the one that it is entitled to. Both are scaled by 2^32.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FairShare {
    pub(crate) current: u64,
    pub(crate) target: u64,
    /// True if the role or one of its ancestors is above its own share.
    pub(crate) is_role_above: bool,
}

/// A node with competitors in its subtree.
#[derive(Debug, Default)]
struct Competitor {
    /// The further share that the subtree wants.
    extra: u64,
    children: BTreeSet<NodeSlot>,
}

impl RoleTree {
    /// Returns the fair shares of the competitors. `extras` has the further share that each one wants.
    pub(crate) fn fair_shares(
        &self,
        extras: &BTreeMap<FrameworkRoleSlot, u64>,
    ) -> BTreeMap<FrameworkRoleSlot, FairShare> {
        let mut competitors: BTreeMap<NodeSlot, Competitor> = BTreeMap::new();
        for (framework_role, extra) in extras {
            let mut child = None;
            for slot in self.lineage(*framework_role) {
                let competitor = competitors.entry(slot).or_default();
                competitor.extra = competitor.extra.saturating_add(*extra);
                competitor.children.extend(child.replace(slot));
            }
        }
        let mut shares = BTreeMap::new();
        let mut budgets = Vec::from_iter(
            competitors
                .contains_key(&self.root)
                .then_some((self.root, WHOLE, false)),
        );
        while let Some((slot, target, is_role_above)) = budgets.pop() {
            let current = self.share(slot);
            if let Some(framework_role) = self.nodes[slot].framework_role {
                shares.insert(
                    framework_role,
                    FairShare {
                        current,
                        target,
                        is_role_above,
                    },
                );
                continue;
            }
            let children = self.divide(slot, target, &competitors).into_iter();
            budgets.extend(children.map(|(child, part)| (child, part, is_role_above || current > target)));
        }
        shares
    }

    fn share(&self, slot: NodeSlot) -> u64 {
        self.nodes[slot].held.dominant_share(&self.total)
    }

    /// Divides a node's budget among its competing children, by weight, and gives none more than it wants.
    fn divide(
        &self,
        slot: NodeSlot,
        budget: u64,
        competitors: &BTreeMap<NodeSlot, Competitor>,
    ) -> Vec<(NodeSlot, u64)> {
        let children = &competitors[&slot].children;
        let mut fixed = self.nodes[slot].held.clone();
        children
            .iter()
            .for_each(|child| fixed.subtract(&self.nodes[*child].held));
        let mut remaining = budget.saturating_sub(fixed.dominant_share(&self.total));
        // Roles with different dominant resources can have shares that add up to more than the whole.
        if slot == self.root {
            remaining = remaining.max(children.iter().map(|child| self.share(*child)).sum());
        }
        let cap = |child: NodeSlot| self.share(child).saturating_add(competitors[&child].extra);
        let (tier, weight) = (
            |child: NodeSlot| self.nodes[child].rank.tier,
            |child: NodeSlot| u128::from(self.nodes[child].weight),
        );
        let mut order: Vec<NodeSlot> = children.iter().copied().collect();
        order.sort_by_key(|child| (tier(*child), (u128::from(cap(*child)) << 32) / weight(*child)));
        let mut targets = Vec::new();
        for peers in order.chunk_by(|a, b| tier(*a) == tier(*b)) {
            let mut weights: u128 = peers.iter().map(|child| weight(*child)).sum();
            for child in peers.iter().copied() {
                let part = u64::try_from(u128::from(remaining) * weight(child) / weights).unwrap_or(remaining);
                let target = part.min(cap(child));
                (remaining, weights) = (remaining - target, weights - weight(child));
                targets.push((child, target));
            }
        }
        targets
    }
}
