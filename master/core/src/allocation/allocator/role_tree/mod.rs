//! The role tree: hierarchical weighted fair sharing, like the DRF sorter of Mesos. A *framework role* is one framework
//! in one of its roles, the recipient of offers.
//!
//! The tree has a node for each role, and a leaf for each framework role. The leaves of a role are grouped under one
//! extra node, which is a sibling of the role's child roles. Every node except the root has a rank among its siblings.
//! Under dominant resource fairness (DRF), the rank is the subtree's dominant share divided by its weight. Under strict
//! priority, the weight is compared first.
//!
//! Each node keeps its active children sorted by rank. A walk down the tree finds the next framework role, and a change
//! of one framework role moves one node per level.
//!
//! [`quota`] adds guarantees and limits, and [`fair_share`] computes the shares that this order leads to.

mod fair_share;
mod quota;

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use super::Policy;
use super::bitset::BitSet;
use super::resource_vector::ResourceVector;
use crate::state::registry::WEIGHT_DEFAULT;
use crate::state::slots::{FrameworkRoleSlot, Slot, Slots};
pub(crate) use fair_share::FairShare;
use quota::QuotaState;

/// The value in `RoleTree::only_active` for a subtree with no active framework role, or with several.
const NONE_OR_MANY: u32 = u32::MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct NodeSlot(u32);

impl Slot for NodeSlot {
    fn from_index(index: u32) -> Self {
        NodeSlot(index)
    }

    fn index(self) -> usize {
        self.0 as usize
    }
}

/// The order among siblings: lower tier first, then lower share. The tier is derived from the weight under strict
/// priority, and is 0 under DRF.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    tier: u64,
    share: u64,
}

#[derive(Debug, Clone, Default)]
struct Node {
    parent: Option<NodeSlot>,
    depth: u32,
    rank: Rank,
    weight: u64,
    /// True if an operator set the weight.
    has_explicit_weight: bool,
    /// The number of active framework roles in the subtree. If zero, the node is not in its parent's `order`.
    active: u32,
    /// The XOR of the active framework roles' indices. If only one is active, this is its index.
    active_xor: u32,
    /// The allocation of the subtree.
    held: ResourceVector,
    /// The quota consumption of the subtree: its unreserved, non-revocable allocation plus its reservations.
    consumed: ResourceVector,
    /// The part of `consumed` that is reserved on agents with a drain.
    stranded: ResourceVector,
    /// Set if this role or a descendant has quota.
    quota_state: Option<Box<QuotaState>>,
    order: BTreeSet<(Rank, NodeSlot)>,
    /// Set for leaves.
    framework_role: Option<FrameworkRoleSlot>,
    /// The number of framework roles, weights, quotas and agent reservations in the subtree. The node is removed at
    /// zero.
    references: u32,
    /// The key in the parent's `children`. Empty for the node of a role's own frameworks.
    name: String,
    children: BTreeMap<String, NodeSlot>,
}

#[derive(Debug)]
pub(super) struct RoleTree {
    policy: Policy,
    nodes: Slots<NodeSlot, Node>,
    root: NodeSlot,
    leaves: Vec<Option<NodeSlot>>,
    /// For each node, the index of the only active framework role in its subtree, or `NONE_OR_MANY`. It lets a walk
    /// skip the subtree.
    only_active: Vec<u32>,
    /// The cluster total, the denominator of all shares.
    total: ResourceVector,
    /// True if the total changed since the shares were computed.
    stale: bool,
    /// The number of roles with quota.
    quotas: usize,
    /// Active framework roles under an unmet guarantee.
    under_guarantee: BitSet,
    /// Active framework roles under a limit that leaves too little for an offer.
    exhausted: BitSet,
    /// Framework roles that were held back by a limit which now has more room.
    relaxed: BitSet,
    /// True if an unmet guarantee grew since the last `take_headroom_grew`.
    headroom_grew: bool,
}

impl Default for RoleTree {
    fn default() -> Self {
        RoleTree::new(Policy::default())
    }
}

impl RoleTree {
    pub(super) fn new(policy: Policy) -> Self {
        let mut nodes = Slots::default();
        let root = nodes.insert(Node {
            weight: WEIGHT_DEFAULT,
            ..Node::default()
        });
        RoleTree {
            policy,
            nodes,
            root,
            leaves: Vec::new(),
            only_active: vec![NONE_OR_MANY],
            total: ResourceVector::default(),
            stale: false,
            quotas: 0,
            under_guarantee: BitSet::default(),
            exhausted: BitSet::default(),
            relaxed: BitSet::default(),
            headroom_grew: false,
        }
    }

    fn leaf(&self, framework_role: FrameworkRoleSlot) -> Option<NodeSlot> {
        *self.leaves.get(framework_role.index())?
    }

    /// Adds an inactive framework role with an empty allocation.
    pub(super) fn insert(&mut self, framework_role: FrameworkRoleSlot, role: &str) {
        let current = self.role(role);
        let current = self.child(current, "");
        let leaf = self.add(
            current,
            Node {
                framework_role: Some(framework_role),
                ..Node::default()
            },
        );
        if self.leaves.len() <= framework_role.index() {
            self.leaves.resize(framework_role.index() + 1, None);
        }
        self.leaves[framework_role.index()] = Some(leaf);
        self.retain_node(leaf);
    }

    /// Returns the node of a role, creating it if necessary.
    fn role(&mut self, role: &str) -> NodeSlot {
        let mut current = self.root;
        for name in role.split('/') {
            current = self.child(current, name);
        }
        current
    }

    fn find(&self, role: &str) -> Option<NodeSlot> {
        let mut names = role.split('/');
        names.try_fold(self.root, |current, name| {
            self.nodes[current].children.get(name).copied()
        })
    }

    fn child(&mut self, parent: NodeSlot, name: &str) -> NodeSlot {
        if let Some(child) = self.nodes[parent].children.get(name) {
            return *child;
        }
        let child = self.add(
            parent,
            Node {
                name: name.to_owned(),
                ..Node::default()
            },
        );
        self.nodes[parent].children.insert(name.to_owned(), child);
        child
    }

    fn add(&mut self, parent: NodeSlot, node: Node) -> NodeSlot {
        let slot = self.nodes.insert(Node {
            parent: Some(parent),
            depth: self.nodes[parent].depth + 1,
            weight: WEIGHT_DEFAULT,
            ..node
        });
        if self.only_active.len() <= slot.index() {
            self.only_active.resize(slot.index() + 1, NONE_OR_MANY);
        }
        self.only_active[slot.index()] = NONE_OR_MANY;
        self.nodes[slot].rank = self.rank(slot);
        slot
    }

    /// Increments the reference count of a node and its ancestors.
    fn retain_node(&mut self, node: NodeSlot) {
        self.update_path(node, |node| node.references += 1);
    }

    /// Decrements the reference counts, and removes nodes that reach zero.
    fn release_node(&mut self, node: NodeSlot) {
        self.update_path(node, |node| node.references -= 1);
        let mut current = Some(node);
        while let Some(node) = current {
            let parent = self.nodes[node].parent;
            if let Some(parent) = parent
                && self.nodes[node].references == 0
                && let Some(removed) = self.nodes.remove(node)
                && removed.framework_role.is_none()
            {
                self.nodes[parent].children.remove(&removed.name);
            }
            current = parent;
        }
    }

    /// Removes a framework role, and the roles that become empty.
    pub(super) fn remove(&mut self, framework_role: FrameworkRoleSlot) {
        self.set_active(framework_role, false);
        let Some(leaf) = self.leaf(framework_role) else { return };
        // The caller should have credited everything. Any remainder must not stay charged to the ancestors.
        let node = &self.nodes[leaf];
        let (held, consumed) = (node.held.clone(), node.consumed.clone());
        self.credit(framework_role, &held, &consumed);
        self.leaves[framework_role.index()] = None;
        self.release_node(leaf);
    }

    pub(super) fn is_active(&self, framework_role: FrameworkRoleSlot) -> bool {
        self.leaf(framework_role)
            .is_some_and(|leaf| self.nodes[leaf].active > 0)
    }

    pub(super) fn active(&self) -> usize {
        self.nodes[self.root].active as usize
    }

    /// Returns true if the state changed.
    pub(super) fn set_active(&mut self, framework_role: FrameworkRoleSlot, active: bool) -> bool {
        let Some(leaf) = self.leaf(framework_role) else {
            return false;
        };
        if (self.nodes[leaf].active > 0) == active {
            return false;
        }
        let index = framework_role.index() as u32;
        let mut current = Some(leaf);
        while let Some(slot) = current {
            let node = &mut self.nodes[slot];
            node.active_xor ^= index;
            if active {
                node.active += 1;
            } else {
                node.active -= 1;
            }
            self.only_active[slot.index()] = match node.active {
                1 => node.active_xor,
                _ => NONE_OR_MANY,
            };
            let (parent, entry, is_active) = (node.parent, (node.rank, slot), node.active > 0);
            if let Some(parent) = parent {
                let order = &mut self.nodes[parent].order;
                if is_active {
                    order.insert(entry);
                } else {
                    order.remove(&entry);
                }
            }
            current = parent;
        }
        self.update_quota_flags(framework_role, active);
        true
    }

    /// Adds to a framework role's allocation. `plain` is the part that counts against quota.
    pub(super) fn charge(&mut self, framework_role: FrameworkRoleSlot, all: &ResourceVector, plain: &ResourceVector) {
        if let Some(leaf) = self.leaf(framework_role) {
            self.update_and_reorder_path(leaf, |node| {
                node.held.add(all);
                node.consumed.add(plain);
            });
            self.consumed_changed(leaf, false);
        }
    }

    /// Reverses `charge`.
    pub(super) fn credit(&mut self, framework_role: FrameworkRoleSlot, all: &ResourceVector, plain: &ResourceVector) {
        if let Some(leaf) = self.leaf(framework_role) {
            self.update_and_reorder_path(leaf, |node| {
                node.held.subtract(all);
                node.consumed.subtract(plain);
            });
            self.consumed_changed(leaf, !plain.is_zero());
        }
    }

    pub(super) fn held(&self, framework_role: FrameworkRoleSlot) -> ResourceVector {
        let leaf = self.leaf(framework_role);
        leaf.map(|leaf| self.nodes[leaf].held.clone()).unwrap_or_default()
    }

    /// Sets the weight in thousandths. `None` restores the default.
    pub(super) fn set_weight(&mut self, role: &str, weight: Option<u64>) {
        let node = match (self.find(role), weight) {
            (Some(node), _) => node,
            (None, Some(_)) => self.role(role),
            (None, None) => return,
        };
        let was_weighted = std::mem::replace(&mut self.nodes[node].has_explicit_weight, weight.is_some());
        self.nodes[node].weight = weight.unwrap_or(WEIGHT_DEFAULT).max(1);
        self.reorder(node);
        match (was_weighted, weight) {
            (false, Some(_)) => self.retain_node(node),
            (true, None) => self.release_node(node),
            _ => {}
        }
    }

    /// Sets the cluster total, which invalidates all shares.
    pub(super) fn set_total(&mut self, total: ResourceVector) {
        self.total = total;
        self.stale = true;
    }

    /// Recomputes the shares if the total changed. Nodes with an empty allocation keep their rank.
    pub(super) fn refresh(&mut self) {
        if !std::mem::take(&mut self.stale) {
            return;
        }
        for slot in self.nodes.keys() {
            if self.nodes[slot].rank.share > 0 || !self.nodes[slot].held.is_zero() {
                self.reorder(slot);
            }
        }
    }

    /// Returns the first of the `count` candidates, in rank order, that `predicate` accepts. Calls `predicate` at most
    /// once for each.
    pub(super) fn find_by_rank(
        &self,
        candidates: &BitSet,
        count: usize,
        mut predicate: impl FnMut(FrameworkRoleSlot) -> bool,
    ) -> Option<FrameworkRoleSlot> {
        // With few candidates, sorting them is cheaper than walking the whole tree.
        if count * count <= self.nodes[self.root].active as usize {
            let framework_roles = candidates
                .iter()
                .map(|index| FrameworkRoleSlot::from_index(index as u32));
            let mut leaves: Vec<NodeSlot> = framework_roles
                .filter_map(|framework_role| self.leaf(framework_role))
                .collect();
            leaves.sort_unstable_by(|a, b| self.compare(*a, *b));
            let mut framework_roles = leaves.into_iter().filter_map(|leaf| self.nodes[leaf].framework_role);
            return framework_roles.find(|framework_role| predicate(*framework_role));
        }
        self.walk(self.root, candidates, &mut predicate)
    }

    fn walk(
        &self,
        current: NodeSlot,
        candidates: &BitSet,
        predicate: &mut impl FnMut(FrameworkRoleSlot) -> bool,
    ) -> Option<FrameworkRoleSlot> {
        self.nodes[current].order.iter().find_map(|(_, child)| {
            let only_active = self.only_active[child.index()];
            if only_active == NONE_OR_MANY {
                return self.walk(*child, candidates, predicate);
            }
            let framework_role = FrameworkRoleSlot::from_index(only_active);
            (candidates.contains(only_active as usize) && predicate(framework_role)).then_some(framework_role)
        })
    }

    /// Compares two framework roles in allocation order.
    pub(super) fn compare_roles(&self, a: FrameworkRoleSlot, b: FrameworkRoleSlot) -> Ordering {
        match (self.leaf(a), self.leaf(b)) {
            (Some(a), Some(b)) => self.compare(a, b),
            (a, b) => a.cmp(&b),
        }
    }

    /// Iterates over a framework role's leaf and its ancestors, including the root.
    fn lineage(&self, framework_role: FrameworkRoleSlot) -> impl Iterator<Item = NodeSlot> {
        std::iter::successors(self.leaf(framework_role), |slot| self.nodes[*slot].parent)
    }

    /// Compares two leaves in the order of a tree walk.
    fn compare(&self, mut a: NodeSlot, mut b: NodeSlot) -> Ordering {
        let parent = |slot: NodeSlot| self.nodes[slot].parent.unwrap_or(self.root);
        while self.nodes[a].depth > self.nodes[b].depth {
            a = parent(a);
        }
        while self.nodes[b].depth > self.nodes[a].depth {
            b = parent(b);
        }
        while parent(a) != parent(b) {
            (a, b) = (parent(a), parent(b));
        }
        (self.nodes[a].rank, a).cmp(&(self.nodes[b].rank, b))
    }

    fn rank(&self, slot: NodeSlot) -> Rank {
        let node = &self.nodes[slot];
        let share = node.held.dominant_share(&self.total);
        match self.policy {
            Policy::Priority => Rank {
                tier: u64::MAX - node.weight,
                share,
            },
            Policy::Drf if node.weight == WEIGHT_DEFAULT => Rank { tier: 0, share },
            Policy::Drf => {
                let share = u128::from(share) * u128::from(WEIGHT_DEFAULT) / u128::from(node.weight.max(1));
                let share = u64::try_from(share).unwrap_or(u64::MAX);
                Rank { tier: 0, share }
            }
        }
    }

    /// Recomputes a node's rank and its position among its siblings.
    fn reorder(&mut self, slot: NodeSlot) {
        let rank = self.rank(slot);
        let node = &mut self.nodes[slot];
        let old_rank = std::mem::replace(&mut node.rank, rank);
        if old_rank == rank || node.active == 0 {
            return;
        }
        if let Some(parent) = node.parent {
            let order = &mut self.nodes[parent].order;
            order.remove(&(old_rank, slot));
            order.insert((rank, slot));
        }
    }

    /// Changes the allocation of a node and its ancestors, and reorders them.
    fn update_and_reorder_path(&mut self, node: NodeSlot, mut change: impl FnMut(&mut Node)) {
        let mut current = Some(node);
        while let Some(slot) = current {
            change(&mut self.nodes[slot]);
            current = self.nodes[slot].parent;
            if current.is_some() {
                self.reorder(slot);
            }
        }
    }

    /// Changes a node and its ancestors in a way that does not affect ranks.
    fn update_path(&mut self, node: NodeSlot, mut change: impl FnMut(&mut Node)) {
        let mut current = Some(node);
        while let Some(slot) = current {
            let node = &mut self.nodes[slot];
            change(node);
            current = node.parent;
        }
    }

    /// Iterates over the node and its ancestors, excluding the root.
    fn path(&self, node: NodeSlot) -> impl Iterator<Item = &Node> {
        let parent_of = |node: &&Node| node.parent.map(|parent| &self.nodes[parent]);
        let path = std::iter::successors(Some(&self.nodes[node]), parent_of);
        path.take_while(|node| node.parent.is_some())
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.nodes.iter().count()
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (slot, node) in self.nodes.iter() {
            if !self.stale && node.parent.is_some() && node.rank != self.rank(slot) {
                return Err(format!("the cached rank of role tree node {slot:?} is stale"));
            }
            if let Some(parent) = node.parent {
                let is_active = self.nodes[parent].order.contains(&(node.rank, slot));
                if is_active != (node.active > 0) {
                    return Err(format!(
                        "role tree node {slot:?} is out of order among its parent's sorted children"
                    ));
                }
            }
            for (_, child) in &node.order {
                if self.nodes.get(*child).is_none_or(|child| child.parent != Some(slot)) {
                    return Err(format!(
                        "role tree node {slot:?} lists {child:?} among its sorted children, but is not its parent"
                    ));
                }
            }
            if (node.active == 1) != (self.only_active[slot.index()] != NONE_OR_MANY) {
                return Err(format!(
                    "role tree node {slot:?} has {} active framework roles, but its `only_active` entry must be set if \
                     and only if it has one",
                    node.active
                ));
            }
        }
        self.check_quota()
    }
}
