//! Exact arithmetic on resources.
//!
//! [`Resources`] holds a quantity for each [`Key`], which is a resource's name and properties. A quantity is a
//! fixed-point amount, ranges of numbers, or a set of strings. The entries are normalised (one non-empty entry per key,
//! sorted), so equal resources compare equal. A disk that cannot be split, such as a persistent volume, can be added or
//! subtracted only as a whole.

mod key;
mod ranges;
mod scalar;
#[cfg(test)]
mod tests;
mod text;
mod wire;

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::iter::Sum;
use std::ops::{Add, AddAssign};
use std::sync::Arc;

pub use key::{Key, Kind, Reservation};
pub use ranges::Ranges;
pub use scalar::Scalar;

use crate::roles;
use key::Properties;

/// A set of strings.
pub type Set = BTreeSet<String>;

/// The quantity of a resource.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Quantity {
    /// An amount.
    Scalar(Scalar),
    /// A set of numbers.
    Ranges(Ranges),
    /// A set of strings.
    Set(Set),
}

impl Quantity {
    /// Its type.
    pub fn kind(&self) -> Kind {
        match self {
            Self::Scalar(_) => Kind::Scalar,
            Self::Ranges(_) => Kind::Ranges,
            Self::Set(_) => Kind::Set,
        }
    }

    /// Returns true if the quantity is zero or empty.
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Scalar(amount) => amount.is_zero(),
            Self::Ranges(ranges) => ranges.is_empty(),
            Self::Set(set) => set.is_empty(),
        }
    }

    // `other` always has the same type, because only quantities with equal keys are combined, and the key includes the
    // type.

    fn add(&mut self, other: &Self) {
        match (self, other) {
            (Self::Scalar(ours), Self::Scalar(other)) => *ours += *other,
            (Self::Ranges(ours), Self::Ranges(other)) => *ours = ours.union(other),
            (Self::Set(ours), Self::Set(other)) => ours.extend(other.iter().cloned()),
            _ => {}
        }
    }

    fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Scalar(ours), Self::Scalar(other)) => ours >= other,
            (Self::Ranges(ours), Self::Ranges(other)) => ours.contains(other),
            (Self::Set(ours), Self::Set(other)) => ours.is_superset(other),
            _ => false,
        }
    }

    fn checked_sub(&self, other: &Self) -> Option<Self> {
        Some(match (self, other) {
            (Self::Scalar(ours), Self::Scalar(other)) => Self::Scalar(ours.checked_sub(*other)?),
            _ if !self.contains(other) => return None,
            (Self::Ranges(ours), Self::Ranges(other)) => Self::Ranges(ours.difference(other)),
            (Self::Set(ours), Self::Set(other)) => Self::Set(ours.difference(other).cloned().collect()),
            _ => return None,
        })
    }

    fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Ranges(ours), Self::Ranges(other)) => !ours.intersection(other).is_empty(),
            (Self::Set(ours), Self::Set(other)) => !ours.is_disjoint(other),
            _ => false,
        }
    }
}

/// One kind of resource and its quantity.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Entry {
    key: Key,
    quantity: Quantity,
    /// Number of copies of an indivisible disk; 1 for other resources.
    copies: u64,
}

impl Entry {
    /// The identity of the resource.
    pub fn key(&self) -> &Key {
        &self.key
    }

    /// Its name.
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// The quantity of one copy.
    pub fn quantity(&self) -> &Quantity {
        &self.quantity
    }

    /// The number of copies, which is above 1 for a shared volume with several users.
    pub fn copies(&self) -> u64 {
        self.copies
    }

    /// Returns the amount of a scalar resource. A shared volume counts once.
    pub fn scalar(&self) -> Option<Scalar> {
        match self.quantity {
            Quantity::Scalar(amount) if self.key.is_shared() => Some(amount),
            Quantity::Scalar(amount) => Some(amount.saturating_mul(self.copies)),
            _ => None,
        }
    }

    /// Returns true if the resource is indivisible.
    pub fn is_indivisible(&self) -> bool {
        self.key.indivisible_size().is_some()
    }

    /// Returns the size in thousandths, at most 2^51. One number of a range or one string of a set counts as 1000.
    pub fn thousandths(&self) -> u64 {
        let count = match &self.quantity {
            Quantity::Scalar(_) => return self.scalar().map_or(0, Scalar::thousandths),
            Quantity::Ranges(ranges) => ranges.len(),
            Quantity::Set(set) => set.len() as u64,
        };
        count.saturating_mul(1000).min(Scalar::ACCEPTED_MAX.thousandths())
    }

    /// Returns the part that fits within `bound` thousandths, or `None` if that is empty.
    fn at_most(&self, bound: u64) -> Option<Self> {
        if self.thousandths() <= bound {
            return Some(self.clone());
        }
        if self.key.indivisible_size().is_some() {
            return None;
        }
        let count = bound / 1000;
        let quantity = match &self.quantity {
            Quantity::Scalar(_) => Quantity::Scalar(Scalar::from_thousandths(bound)),
            Quantity::Ranges(ranges) => Quantity::Ranges(ranges.lowest(count)?),
            Quantity::Set(set) => Quantity::Set(set.iter().take(count as usize).cloned().collect()),
        };
        (!quantity.is_empty()).then(|| Self {
            key: self.key.clone(),
            quantity,
            copies: self.copies,
        })
    }

    fn add(&mut self, other: &Self) {
        if self.key.indivisible_size().is_some() {
            self.copies = self.copies.saturating_add(other.copies);
        } else {
            self.quantity.add(&other.quantity);
        }
    }

    fn contains(&self, other: &Self) -> bool {
        if self.key.indivisible_size().is_some() {
            self.copies >= other.copies
        } else {
            self.quantity.contains(&other.quantity)
        }
    }

    /// Returns the intersection of two entries with the same key.
    fn common(&self, other: &Self) -> Option<Self> {
        let mut common = self.clone();
        if self.key.indivisible_size().is_some() {
            common.copies = self.copies.min(other.copies);
            return Some(common);
        }
        common.quantity = match (&self.quantity, &other.quantity) {
            (Quantity::Scalar(ours), Quantity::Scalar(other)) => Quantity::Scalar(*ours.min(other)),
            (Quantity::Ranges(ours), Quantity::Ranges(other)) => Quantity::Ranges(ours.intersection(other)),
            (Quantity::Set(ours), Quantity::Set(other)) => Quantity::Set(ours.intersection(other).cloned().collect()),
            _ => return None,
        };
        (!common.quantity.is_empty()).then_some(common)
    }

    /// Returns the difference, `Some(None)` if that is empty, or `None` if `other` is not contained.
    fn checked_sub(&self, other: &Self) -> Option<Option<Self>> {
        let (quantity, copies) = match self.key.indivisible_size() {
            Some(_) => (self.quantity.clone(), self.copies.checked_sub(other.copies)?),
            None => (self.quantity.checked_sub(&other.quantity)?, self.copies),
        };
        Some((copies > 0 && !quantity.is_empty()).then(|| Self {
            key: self.key.clone(),
            quantity,
            copies,
        }))
    }

    /// Subtracts a contained entry, and returns true if something remains.
    fn subtract(&mut self, other: &Self) -> bool {
        if self.key.indivisible_size().is_some() {
            self.copies -= other.copies;
            return self.copies > 0;
        }
        if let Some(left) = self.quantity.checked_sub(&other.quantity) {
            self.quantity = left;
        }
        !self.quantity.is_empty()
    }
}

/// A normalised multiset of resources.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct Resources {
    /// Sorted by key, with one non-empty entry per key.
    entries: Vec<Entry>,
}

impl Resources {
    /// Creates an empty set.
    pub const fn new() -> Self {
        Self { entries: Vec::new() }
    }

    /// Creates an unreserved, unallocated resource.
    pub fn of(name: &str, quantity: Quantity) -> Self {
        let key = Key {
            name: key::intern(name),
            kind: quantity.kind(),
            properties: None,
            allocation_role: None,
        };
        let mut resources = Self::new();
        resources.insert(Entry {
            key,
            quantity,
            copies: 1,
        });
        resources
    }

    /// Creates an unreserved, unallocated scalar resource.
    pub fn of_scalar(name: &str, amount: Scalar) -> Self {
        Self::of(name, Quantity::Scalar(amount))
    }

    /// Creates an unreserved, unallocated ranges resource.
    pub fn of_ranges(name: &str, ranges: Ranges) -> Self {
        Self::of(name, Quantity::Ranges(ranges))
    }

    /// Returns true if there are no resources.
    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The entries, in the order of their keys.
    pub fn iter(&self) -> std::slice::Iter<'_, Entry> {
        self.entries.iter()
    }

    /// The sum of all amounts of that name, reserved or not.
    pub fn scalar(&self, name: &str) -> Scalar {
        self.named(name).filter_map(Entry::scalar).sum()
    }

    /// The union of all ranges of that name, reserved or not.
    pub fn ranges(&self, name: &str) -> Cow<'_, Ranges> {
        self.named(name)
            .filter_map(|entry| match &entry.quantity {
                Quantity::Ranges(ranges) => Some(Cow::Borrowed(ranges)),
                _ => None,
            })
            .reduce(|sum, ranges| Cow::Owned(sum.union(&ranges)))
            .unwrap_or_default()
    }

    fn named<'a, 'n>(&'a self, name: &'n str) -> impl Iterator<Item = &'a Entry> + use<'a, 'n> {
        self.iter().filter(move |entry| &*entry.key.name == name)
    }

    /// The total of `cpus`.
    pub fn cpus(&self) -> Scalar {
        self.scalar("cpus")
    }

    /// The total of `mem`, in MiB.
    pub fn mem(&self) -> Scalar {
        self.scalar("mem")
    }

    /// The total of `disk`, in MiB.
    pub fn disk(&self) -> Scalar {
        self.scalar("disk")
    }

    /// The total of `gpus`.
    pub fn gpus(&self) -> Scalar {
        self.scalar("gpus")
    }

    /// The union of `ports`.
    pub fn ports(&self) -> Cow<'_, Ranges> {
        self.ranges("ports")
    }

    /// The scalar totals by name, across reservations.
    pub fn scalars(&self) -> BTreeMap<&str, Scalar> {
        let mut sums = BTreeMap::new();
        for entry in self {
            if let Some(amount) = entry.scalar() {
                *sums.entry(entry.name()).or_default() += amount;
            }
        }
        sums
    }

    /// Returns the entries that match a predicate.
    #[must_use]
    pub fn filter(&self, mut wanted: impl FnMut(&Entry) -> bool) -> Self {
        Self {
            entries: self.iter().filter(|entry| wanted(entry)).cloned().collect(),
        }
    }

    /// Returns the resources that are reserved for any role.
    #[must_use]
    pub fn reserved(&self) -> Self {
        self.filter(|entry| entry.key.reservation_role().is_some())
    }

    /// Returns the resources that are reserved for exactly this role.
    #[must_use]
    pub fn reserved_for(&self, role: &str) -> Self {
        self.filter(|entry| entry.key.reservation_role() == Some(role))
    }

    /// Returns the unreserved resources.
    #[must_use]
    pub fn unreserved(&self) -> Self {
        self.filter(|entry| entry.key.reservation_role().is_none())
    }

    /// Returns the resources that may be offered to a role: unreserved, or reserved for the role or an ancestor.
    #[must_use]
    pub fn available_to(&self, role: &str) -> Self {
        self.filter(|entry| match entry.key.reservation_role() {
            None => true,
            Some(reserved) => roles::is_within(role, reserved),
        })
    }

    /// Caps each entry at the thousandths that `bound` returns for it, if any. One number or string counts as 1000.
    /// Ranges keep their lowest numbers and sets their first strings. An indivisible disk is kept whole or dropped.
    #[must_use]
    pub fn bounded(&self, mut bound: impl FnMut(&Entry) -> Option<u64>) -> Self {
        let cap = |entry: &Entry| match bound(entry) {
            Some(bound) => entry.at_most(bound),
            None => Some(entry.clone()),
        };
        Self {
            entries: self.iter().filter_map(cap).collect(),
        }
    }

    /// Returns the revocable resources.
    #[must_use]
    pub fn revocable(&self) -> Self {
        self.filter(|entry| entry.key.is_revocable())
    }

    /// Returns the non-revocable resources.
    #[must_use]
    pub fn non_revocable(&self) -> Self {
        self.filter(|entry| !entry.key.is_revocable())
    }

    /// Returns the shared resources, which several tasks may use at once.
    #[must_use]
    pub fn shared(&self) -> Self {
        self.filter(|entry| entry.key.is_shared())
    }

    /// Returns the resources that are allocated to this role.
    #[must_use]
    pub fn allocated_to(&self, role: &str) -> Self {
        self.filter(|entry| entry.key.allocation_role() == Some(role))
    }

    /// Sets the allocation role.
    #[must_use]
    pub fn allocate(self, role: &str) -> Self {
        let role: Arc<str> = Arc::from(role);
        self.map_keys(|key| key.allocation_role = Some(Arc::clone(&role)))
    }

    /// Clears the allocation role.
    #[must_use]
    pub fn unallocate(self) -> Self {
        self.map_keys(|key| key.allocation_role = None)
    }

    /// Pushes a reservation refinement.
    #[must_use]
    pub fn reserve(self, reservation: &Reservation) -> Self {
        self.map_properties(|properties| properties.reservations.push(reservation.clone()))
    }

    /// Pops the innermost reservation.
    #[must_use]
    pub fn unreserve(self) -> Self {
        self.map_properties(|properties| {
            properties.reservations.pop();
        })
    }

    /// Removes all reservations.
    #[must_use]
    pub fn to_unreserved(self) -> Self {
        self.map_properties(|properties| properties.reservations.clear())
    }

    /// Converts persistent volumes back to reserved disk space.
    #[must_use]
    pub fn to_plain_disk(self) -> Self {
        self.map_properties(Properties::remove_volume)
    }

    /// Removes dynamic reservations and persistent volumes, which gives the resources as the agent declared them.
    #[must_use]
    pub fn to_declared(self) -> Self {
        self.map_properties(|properties| {
            properties.remove_volume();
            while properties.reservations.last().is_some_and(|layer| layer.dynamic) {
                properties.reservations.pop();
            }
        })
    }

    /// Returns the resources that offer operations have created: dynamic reservations and persistent volumes.
    #[must_use]
    pub fn converted(&self) -> Self {
        self.filter(|entry| entry.key.is_converted())
    }

    /// Returns the intersection. Indivisible resources are included whole or not at all.
    #[must_use]
    pub fn common(&self, other: &Self) -> Self {
        let mut common = Self::new();
        for ours in self {
            if let Ok(index) = other.position(&ours.key)
                && let Some(shared) = ours.common(&other.entries[index])
            {
                common.insert(shared);
            }
        }
        common
    }

    /// Marks the resources as revocable.
    #[must_use]
    pub fn to_revocable(self) -> Self {
        self.map_properties(|properties| properties.revocable = true)
    }

    /// Marks the resources as non-revocable.
    #[must_use]
    pub fn to_non_revocable(self) -> Self {
        self.map_properties(|properties| properties.revocable = false)
    }

    /// Subtracts as much of `other` as is contained.
    #[must_use]
    pub fn without(&self, other: &Self) -> Self {
        self.checked_sub(&self.common(other)).unwrap_or_default()
    }

    fn map_properties(self, change: impl Fn(&mut Properties)) -> Self {
        self.map_keys(|key| {
            let mut properties = key.properties.as_deref().cloned().unwrap_or_default();
            change(&mut properties);
            *key = key.clone().with_properties(properties);
        })
    }

    fn map_keys(mut self, change: impl Fn(&mut Key)) -> Self {
        for entry in &mut self.entries {
            change(&mut entry.key);
        }
        // Keys may have lost their order, or become equal.
        self.entries.sort_by(|a, b| a.key.cmp(&b.key));
        self.entries.dedup_by(|next, kept| {
            let same = next.key == kept.key;
            if same {
                kept.add(next);
            }
            same
        });
        self
    }

    /// Returns true if all of `other` is contained.
    pub fn contains(&self, other: &Self) -> bool {
        let mut ours = self.entries.iter();
        other.entries.iter().all(|wanted| {
            ours.find(|entry| entry.key >= wanted.key)
                .is_some_and(|entry| entry.key == wanted.key && entry.contains(wanted))
        })
    }

    /// Returns true if both have the same number, string or unshared volume, which their sum would count only once.
    pub fn overlaps(&self, other: &Self) -> bool {
        other.entries.iter().any(|theirs| {
            self.position(&theirs.key).is_ok_and(|index| {
                let whole = theirs.key.indivisible_size().is_some() && !theirs.key.is_shared();
                whole || self.entries[index].quantity.overlaps(&theirs.quantity)
            })
        })
    }

    /// Returns the difference, or `None` if `other` is not contained.
    #[must_use]
    pub fn checked_sub(&self, other: &Self) -> Option<Self> {
        let mut entries = Vec::new();
        let mut subtrahends = other.entries.iter().peekable();
        for entry in &self.entries {
            let left = match subtrahends.next_if(|next| next.key == entry.key) {
                Some(next) => entry.checked_sub(next)?,
                None => Some(entry.clone()),
            };
            // Allocate lazily, because the remainder of a full agent is empty.
            if let Some(left) = left {
                entries.reserve_exact(self.entries.len() - entries.len());
                entries.push(left);
            }
        }
        subtrahends.next().is_none().then_some(Self { entries })
    }

    /// Subtracts `other` and returns true if it is contained; otherwise changes nothing.
    #[must_use]
    pub fn try_subtract(&mut self, other: &Self) -> bool {
        if !self.contains(other) {
            return false;
        }
        let mut subtrahends = other.entries.iter().peekable();
        self.entries.retain_mut(|entry| {
            let subtrahends = subtrahends.next_if(|next| next.key == entry.key);
            subtrahends.is_none_or(|subtrahends| entry.subtract(subtrahends))
        });
        true
    }

    fn position(&self, key: &Key) -> Result<usize, usize> {
        self.entries.binary_search_by(|entry| entry.key.cmp(key))
    }

    fn insert(&mut self, entry: Entry) {
        if entry.quantity.is_empty() {
            return;
        }
        match self.position(&entry.key) {
            Ok(index) => self.entries[index].add(&entry),
            Err(index) => self.entries.insert(index, entry),
        }
    }
}

impl AddAssign<&Resources> for Resources {
    /// Adds scalars, and takes the union of ranges and sets.
    fn add_assign(&mut self, other: &Resources) {
        let mut cursor = 0;
        for entry in &other.entries {
            // Fast path: the operands usually have the same keys in the same order.
            let next = self.entries.get_mut(cursor);
            if let Some(ours) = next.filter(|ours| ours.key.ptr_eq(&entry.key)) {
                ours.add(entry);
                cursor += 1;
                continue;
            }
            let found = self.entries[cursor..].binary_search_by(|ours| ours.key.cmp(&entry.key));
            cursor += match found {
                Ok(index) => {
                    self.entries[cursor + index].add(entry);
                    index + 1
                }
                Err(index) => {
                    self.entries.insert(cursor + index, entry.clone());
                    index + 1
                }
            };
        }
    }
}

impl AddAssign for Resources {
    fn add_assign(&mut self, other: Resources) {
        *self += &other;
    }
}

impl Add<&Resources> for Resources {
    type Output = Resources;

    fn add(mut self, other: &Resources) -> Resources {
        self += other;
        self
    }
}

impl Add for Resources {
    type Output = Resources;

    fn add(self, other: Resources) -> Resources {
        self + &other
    }
}

impl Sum for Resources {
    fn sum<I: Iterator<Item = Resources>>(all: I) -> Resources {
        all.fold(Resources::new(), Add::add)
    }
}

impl<'a> Sum<&'a Resources> for Resources {
    fn sum<I: Iterator<Item = &'a Resources>>(all: I) -> Resources {
        all.fold(Resources::new(), Add::add)
    }
}

impl<'a> IntoIterator for &'a Resources {
    type Item = &'a Entry;
    type IntoIter = std::slice::Iter<'a, Entry>;

    fn into_iter(self) -> Self::IntoIter {
        self.iter()
    }
}

impl fmt::Display for Resources {
    /// Formats as `cpus:4;ports:[31000-32000]`, with `(role)` after the name of a reserved resource and other
    /// properties in braces.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        text::write(self, f)
    }
}
