//! Resource quantities by name, without reservations: the amount type of the allocator's public API.

use std::collections::BTreeMap;

use proffer_proto::resources::{Resources, Scalar};

/// Non-zero amounts in thousandths, by resource name. Each number of a range and each item of a set counts as 1000.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Quantities(BTreeMap<String, u64>);

impl Quantities {
    /// Creates quantities from named amounts, omitting zeros.
    pub fn from_amounts(amounts: impl IntoIterator<Item = (String, Scalar)>) -> Self {
        let amounts = amounts.into_iter().map(|(name, amount)| (name, amount.thousandths()));
        Quantities(amounts.filter(|(_, amount)| *amount > 0).collect())
    }

    /// Sums the resources, ignoring reservations.
    pub fn from_resources(resources: &Resources) -> Self {
        let mut quantities = Self::default();
        quantities.add(resources);
        quantities
    }

    pub fn add(&mut self, resources: &Resources) {
        for entry in resources {
            self.increase(entry.name(), entry.thousandths());
        }
    }

    pub(super) fn increase(&mut self, name: &str, delta: u64) {
        if delta == 0 {
            return;
        }
        match self.0.get_mut(name) {
            Some(sum) => *sum = sum.saturating_add(delta),
            None => {
                self.0.insert(name.to_owned(), delta);
            }
        }
    }

    #[must_use]
    pub fn plus(&self, other: &Self) -> Self {
        let mut sum = self.clone();
        for (name, amount) in other.iter() {
            sum.increase(name, amount);
        }
        sum
    }

    /// Returns true if `self` has at least as much of every kind as `other`.
    pub fn contains(&self, other: &Self) -> bool {
        let mut amounts = other.iter();
        amounts.all(|(name, amount)| self.0.get(name).is_some_and(|available| *available >= amount))
    }

    pub fn get(&self, name: &str) -> Scalar {
        Scalar::from_thousandths(self.0.get(name).copied().unwrap_or(0))
    }

    /// The amounts in thousandths, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, u64)> {
        self.0.iter().map(|(name, amount)| (name.as_str(), *amount))
    }
}
