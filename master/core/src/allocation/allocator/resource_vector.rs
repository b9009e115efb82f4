//! Dense vectors of amounts by resource kind, the allocator's internal representation.
//!
//! Amounts are in thousandths. Each number of a range and each item of a set counts as 1000, so that quota can count
//! ports.

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_proto::resources::{Entry, Resources};

/// The index of CPUs in every vector.
pub(super) const CPUS: usize = 0;
pub(super) const MEM: usize = 1;
const PORTS: usize = 4;
const BUILTIN_KINDS: [&str; 5] = ["cpus", "mem", "disk", "gpus", "ports"];
/// The number of kinds that are stored without a heap allocation.
pub(super) const INLINE_KINDS: usize = 6;

/// Interns resource names as vector indices.
#[derive(Debug)]
pub(super) struct ResourceKinds {
    names: Vec<Arc<str>>,
    custom: BTreeMap<Arc<str>, usize>,
}

impl Default for ResourceKinds {
    fn default() -> Self {
        ResourceKinds {
            names: BUILTIN_KINDS.iter().map(|name| Arc::from(*name)).collect(),
            custom: BTreeMap::new(),
        }
    }
}

impl ResourceKinds {
    pub(super) fn len(&self) -> usize {
        self.names.len()
    }

    pub(super) fn name(&self, kind: usize) -> &str {
        &self.names[kind]
    }

    pub(super) fn find(&self, name: &str) -> Option<usize> {
        let builtin = BUILTIN_KINDS.iter().position(|builtin| *builtin == name);
        builtin.or_else(|| self.custom.get(name).copied())
    }

    pub(super) fn intern(&mut self, name: &str) -> usize {
        if let Some(kind) = self.find(name) {
            return kind;
        }
        let name: Arc<str> = Arc::from(name);
        self.custom.insert(Arc::clone(&name), self.names.len());
        self.names.push(name);
        self.names.len() - 1
    }

    /// Sums the entries that match the predicate.
    pub(super) fn sum(&mut self, resources: &Resources, mut predicate: impl FnMut(&Entry) -> bool) -> ResourceVector {
        let mut sum = ResourceVector::default();
        for entry in resources {
            if predicate(entry) {
                sum.increase(self.intern(entry.name()), entry.thousandths());
            }
        }
        sum
    }

    /// Returns the sum of all entries, and the sum of the plain ones.
    pub(super) fn sum_all_and_plain(&mut self, resources: &Resources) -> (ResourceVector, ResourceVector) {
        let mut sums = (ResourceVector::default(), ResourceVector::default());
        for entry in resources {
            let (kind, amount) = (self.intern(entry.name()), entry.thousandths());
            sums.0.increase(kind, amount);
            if is_plain(entry) {
                sums.1.increase(kind, amount);
            }
        }
        sums
    }
}

/// Returns true if the entry is *plain*: neither reserved nor revocable. Quota applies to plain resources.
pub(crate) fn is_plain(entry: &Entry) -> bool {
    entry.key().reservations().is_empty() && !entry.key().is_revocable()
}

/// Thousandths by resource kind. Arithmetic saturates.
#[derive(Debug, Clone, Default)]
pub(crate) struct ResourceVector {
    pub(super) inline: [u64; INLINE_KINDS],
    pub(super) overflow: Vec<u64>,
}

impl ResourceVector {
    /// Creates a vector with the same amount of every kind.
    pub(super) fn filled(kinds: usize, amount: u64) -> Self {
        ResourceVector {
            inline: [amount; INLINE_KINDS],
            overflow: vec![amount; kinds.saturating_sub(INLINE_KINDS)],
        }
    }

    pub(crate) fn get(&self, kind: usize) -> u64 {
        match self.inline.get(kind) {
            Some(amount) => *amount,
            None => self.overflow.get(kind - INLINE_KINDS).copied().unwrap_or(0),
        }
    }

    pub(super) fn at(&mut self, kind: usize) -> &mut u64 {
        if kind < INLINE_KINDS {
            return &mut self.inline[kind];
        }
        let kind = kind - INLINE_KINDS;
        if self.overflow.len() <= kind {
            self.overflow.resize(kind + 1, 0);
        }
        &mut self.overflow[kind]
    }

    pub(super) fn increase(&mut self, kind: usize, delta: u64) {
        let amount = self.at(kind);
        *amount = amount.saturating_add(delta);
    }

    pub(super) fn decrease(&mut self, kind: usize, delta: u64) {
        let amount = self.at(kind);
        *amount = amount.saturating_sub(delta);
    }

    // The compiler vectorizes these simple loops over the inline array.

    pub(crate) fn add(&mut self, other: &ResourceVector) {
        for kind in 0..INLINE_KINDS {
            self.inline[kind] = self.inline[kind].saturating_add(other.inline[kind]);
        }
        for (kind, other) in other.overflow.iter().enumerate().filter(|(_, other)| **other > 0) {
            self.increase(kind + INLINE_KINDS, *other);
        }
    }

    pub(crate) fn subtract(&mut self, other: &ResourceVector) {
        for kind in 0..INLINE_KINDS {
            self.inline[kind] = self.inline[kind].saturating_sub(other.inline[kind]);
        }
        for (amount, other) in self.overflow.iter_mut().zip(&other.overflow) {
            *amount = amount.saturating_sub(*other);
        }
    }

    pub(crate) fn is_zero(&self) -> bool {
        self.inline == [0; INLINE_KINDS] && self.overflow.iter().all(|amount| *amount == 0)
    }

    /// Returns true if `self` has at least as much of every kind as `other`.
    pub(crate) fn contains(&self, other: &ResourceVector) -> bool {
        let mut all = true;
        for kind in 0..INLINE_KINDS {
            all &= self.inline[kind] >= other.inline[kind];
        }
        all && (other.overflow.iter().enumerate()).all(|(kind, other)| self.get(kind + INLINE_KINDS) >= *other)
    }

    /// Returns the element-wise minimum.
    pub(crate) fn elementwise_min(&self, other: &ResourceVector) -> ResourceVector {
        let mut elementwise_min = self.clone();
        for kind in 0..INLINE_KINDS {
            elementwise_min.inline[kind] = elementwise_min.inline[kind].min(other.inline[kind]);
        }
        for (kind, amount) in elementwise_min.overflow.iter_mut().enumerate() {
            *amount = (*amount).min(other.get(kind + INLINE_KINDS));
        }
        elementwise_min
    }

    /// Returns the amounts of the kinds of which `other` has some.
    pub(crate) fn with_kinds_of(&self, other: &ResourceVector) -> ResourceVector {
        self.iter().filter(|(kind, _)| other.get(*kind) > 0).collect()
    }

    pub(crate) fn add_ports(&mut self, count: u64) {
        self.increase(PORTS, count.saturating_mul(1000));
    }

    pub(crate) fn times(&self, factor: usize) -> ResourceVector {
        let mut product = self.clone();
        for amount in product.inline.iter_mut().chain(&mut product.overflow) {
            *amount = amount.saturating_mul(factor as u64);
        }
        product
    }

    /// Returns how many times `part` fits into `self`.
    pub(crate) fn quotient(&self, part: &ResourceVector) -> usize {
        if !self.contains(part) {
            return 0;
        }
        let quotient = part.iter().map(|(kind, amount)| self.get(kind) / amount).min();
        quotient.map_or(0, |quotient| usize::try_from(quotient).unwrap_or(usize::MAX))
    }

    /// Iterates over the non-zero amounts.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, u64)> + '_ {
        let all = self.inline.iter().chain(&self.overflow).copied().enumerate();
        all.filter(|(_, amount)| *amount > 0)
    }
}

impl FromIterator<(usize, u64)> for ResourceVector {
    fn from_iter<I: IntoIterator<Item = (usize, u64)>>(amounts: I) -> Self {
        let mut vector = ResourceVector::default();
        for (kind, amount) in amounts {
            vector.increase(kind, amount);
        }
        vector
    }
}

impl<'a> std::iter::Sum<&'a ResourceVector> for ResourceVector {
    fn sum<I: Iterator<Item = &'a ResourceVector>>(vectors: I) -> Self {
        let mut sum = ResourceVector::default();
        vectors.for_each(|vector| sum.add(vector));
        sum
    }
}

impl PartialEq for ResourceVector {
    fn eq(&self, other: &Self) -> bool {
        self.contains(other) && other.contains(self)
    }
}

impl Eq for ResourceVector {}
