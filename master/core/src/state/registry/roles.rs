//! The registry's quotas, task bounds and weights of roles.

use std::sync::Arc;

use proffer_proto::internal::registry as wire;

use super::SharedMap;

/// The default role weight, in thousandths.
pub const WEIGHT_DEFAULT: u64 = 1000;

/// The quotas and weights that operators have set. Roles with defaults have no entry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Roles {
    quotas: SharedMap<String, Arc<wire::Quota>>,
    weights: SharedMap<String, u64>,
}

impl Roles {
    pub(crate) fn from_wire(quotas: Vec<wire::Quota>, weights: Vec<wire::Weight>) -> Self {
        let mut roles = Roles::default();
        roles.set_quotas(&quotas);
        roles.set_weights(&weights);
        roles
    }

    /// Sorted by role. Includes the records that have only task bounds.
    pub(crate) fn records(&self) -> impl Iterator<Item = &wire::Quota> {
        self.quotas.values().map(|quota| &**quota)
    }

    pub(crate) fn record(&self, role: &str) -> Option<&wire::Quota> {
        self.quotas.get(role).map(|quota| &**quota)
    }

    /// The records with a guarantee or a limit, sorted by role.
    pub(crate) fn quotas(&self) -> impl Iterator<Item = &wire::Quota> {
        self.records().filter(|quota| has_amounts(quota))
    }

    pub(crate) fn quota(&self, role: &str) -> Option<&wire::Quota> {
        self.record(role).filter(|quota| has_amounts(quota))
    }

    /// Returns the task bounds of a role and its ancestors, the nearest first.
    pub(crate) fn task_bounds<'a>(&'a self, role: &'a str) -> impl Iterator<Item = (&'a str, wire::TaskBounds)> {
        let lineage = std::iter::successors(Some(role), |role| Some(role.rsplit_once('/')?.0));
        lineage.filter_map(|role| Some((role, self.record(role)?.task_bounds?)))
    }

    /// Sorted by role.
    pub(crate) fn weights(&self) -> impl Iterator<Item = wire::Weight> {
        self.weights.iter().map(|(role, thousandths)| wire::Weight {
            role: role.clone(),
            thousandths: *thousandths,
        })
    }

    /// In thousandths.
    pub(crate) fn weight(&self, role: &str) -> u64 {
        self.weights.get(role).copied().unwrap_or(WEIGHT_DEFAULT)
    }

    /// Iterates over the roles with a quota or a weight. A role with both appears twice.
    pub(crate) fn configured(&self) -> impl Iterator<Item = &str> {
        let quotas = self.quotas.iter().map(|(role, _)| role.as_str());
        quotas.chain(self.weights.iter().map(|(role, _)| role.as_str()))
    }

    pub(crate) fn set_quotas(&mut self, quotas: &[wire::Quota]) {
        for quota in quotas {
            if !has_amounts(quota) && quota.task_bounds.is_none() {
                self.quotas.remove(&quota.role);
            } else {
                self.quotas.insert(quota.role.clone(), Arc::new(quota.clone()));
            }
        }
    }

    pub(crate) fn set_weights(&mut self, weights: &[wire::Weight]) {
        for weight in weights {
            if weight.thousandths == WEIGHT_DEFAULT {
                self.weights.remove(&weight.role);
            } else {
                self.weights.insert(weight.role.clone(), weight.thousandths);
            }
        }
    }
}

fn has_amounts(quota: &wire::Quota) -> bool {
    !quota.guarantees.is_empty() || !quota.limits.is_empty()
}
