//! Recent refusals of teams that have reached their share of a limit, for `proffer status`. The leader notes its own,
//! and those that schedulers and agents report. They are lost in a failover.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::internal::shares::{ShareExceeded, Tenant, Usage};

use crate::state::time::Timestamp;

/// A refusal is shown for this long.
const TTL: Duration = Duration::from_secs(300);
/// The most limits that are noted for one tenant.
const LIMITS_MAX: usize = 32;
const LIMIT_BYTES_MAX: usize = 64;
const REFUSAL_BYTES_MAX: usize = 1024;

/// A limit that all teams share.
#[derive(Debug, Clone, Copy)]
pub struct SharedLimit {
    /// Completes "its share of".
    pub name: &'static str,
    pub max: u64,
    /// The advice in a refusal.
    pub remedy: &'static str,
}

impl SharedLimit {
    /// Returns the text of a refusal.
    pub fn refusal(&self, exceeded: &ShareExceeded) -> String {
        format!("{exceeded} of {}; {}", self.name, self.remedy)
    }
}

/// A tenant that has reached its share of a limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReachedShare {
    pub tenant: Tenant,
    pub limit: String,
    /// The text of the latest refusal.
    pub refusal: String,
    /// The time of the first refusal.
    pub since: Timestamp,
    latest: Timestamp,
}

/// The refusals by tenant. Clones share the storage.
#[derive(Debug, Clone, Default)]
pub(crate) struct AtShare(Arc<BTreeMap<Tenant, Vec<ReachedShare>>>);

impl AtShare {
    /// Checks that a tenant may hold `amount` more of a limit. Otherwise notes the refusal, and returns its text.
    pub(crate) fn check(
        &mut self,
        now: Timestamp,
        (limit, usage): (SharedLimit, &Usage),
        tenant: &Tenant,
        amount: u64,
    ) -> Result<(), String> {
        usage.check(limit.max, tenant, amount).map_err(|exceeded| {
            let refusal = limit.refusal(&exceeded);
            self.note(now, tenant, limit.name, &refusal);
            refusal
        })
    }

    /// Notes a refusal. The administrator has no share.
    pub(crate) fn note(&mut self, now: Timestamp, tenant: &Tenant, limit: &str, refusal: &str) {
        if *tenant == Tenant::System {
            return;
        }
        let limit = &limit[..limit.floor_char_boundary(LIMIT_BYTES_MAX)];
        let refusal = &refusal[..refusal.floor_char_boundary(REFUSAL_BYTES_MAX)];
        let is_recent = |reached: &ReachedShare| now.since(reached.latest) < TTL;
        let by_tenant = Arc::make_mut(&mut self.0);
        if !by_tenant.contains_key(tenant) {
            by_tenant.retain(|_, limits| limits.iter().any(is_recent));
        }
        let limits = by_tenant.entry(tenant.clone()).or_default();
        limits.retain(is_recent);
        let earlier = limits.iter().position(|reached| reached.limit == limit);
        let since = earlier.map_or(now, |position| limits.remove(position).since);
        if limits.len() == LIMITS_MAX {
            limits.remove(0);
        }
        limits.push(ReachedShare {
            tenant: tenant.clone(),
            limit: limit.to_owned(),
            refusal: refusal.to_owned(),
            since,
            latest: now,
        });
    }

    /// Returns the shares that were reached recently.
    pub(crate) fn recent(&self, now: Timestamp) -> impl Iterator<Item = &ReachedShare> {
        let all = self.0.values().flatten();
        all.filter(move |reached| now.since(reached.latest) < TTL)
    }
}
