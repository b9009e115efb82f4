//! Each team's share of the framework state.
//!
//! Administrators and the schedulers of all teams may use the whole limit. Such a scheduler divides the *capacity* of
//! its namespace among its teams itself.

use std::collections::BTreeMap;

use proffer_proto::internal::registry::Change;
use proffer_proto::internal::shares::{ShareExceeded, Tenant, Usage, share};

use super::accounts::Accounts;
use crate::state::registry::{Applied, Registry};
use crate::state::step::Step;

#[derive(Debug, Default)]
pub(super) struct StateShares {
    accounts: Option<Accounts>,
    /// The limits of the accounts that held more than any team can reach when this leader counted them. Only an
    /// upgrade or an administrator can cause that. They may grow by a quarter of what was free, so that their work
    /// continues.
    ceilings: BTreeMap<Tenant, u64>,
}

impl StateShares {
    pub(super) fn on_applied(&mut self, registry: &Registry, change: &Change, applied: &Applied) {
        self.accounts
            .take_if(|accounts| !accounts.update(registry, change, applied));
    }

    /// Returns the account of an entry, with its use and its share. `pending` is the growth of uncommitted writes.
    /// `writer` is a team or a principal.
    pub(super) fn standing(
        &mut self,
        step: &Step<'_>,
        (namespace, key): (&str, &str),
        writer: &Tenant,
        pending: &Usage,
    ) -> ShareExceeded {
        let limit = step.config.state_bytes_max;
        let reachable = share(limit, writer, 0);
        let accounts = self.accounts.get_or_insert_with(|| {
            let accounts = Accounts::count(step.registry);
            let allowance = limit.saturating_sub(accounts.usage.total()) / 4;
            for (tenant, used) in accounts.usage.iter().filter(|(_, used)| *used > reachable) {
                self.ceilings.entry(tenant.clone()).or_insert(used + allowance);
            }
            accounts
        });
        let tenant = accounts.owner(step.registry, namespace, key);
        if accounts.usage.of(&tenant) <= reachable {
            self.ceilings.remove(&tenant);
        }
        let used = accounts.usage.of(&tenant) + pending.of(&tenant);
        let others = accounts.usage.total() + pending.total() - used;
        let ceiling = self.ceilings.get(&tenant).copied();
        let share = ceiling.unwrap_or_else(|| share(limit, writer, others));
        ShareExceeded { tenant, used, share }
    }

    /// Returns the limit that a scheduler divides among the teams in its namespace, by the rule of all shared limits.
    pub(super) fn capacity(&mut self, step: &Step<'_>, namespace: &str, scheduler: &Tenant) -> u64 {
        let state = &step.registry.state;
        let own = state.bytes_of(namespace);
        if *scheduler == Tenant::System {
            // Seven eighths of the result are what the other namespaces leave of seven eighths of the limit.
            let others = state.bytes() - own;
            return step.config.state_bytes_max.saturating_sub(others + others.div_ceil(7));
        }
        let standing = self.standing(step, (namespace, ""), scheduler, &Usage::default());
        let room = (standing.share + own).saturating_sub(standing.used);
        // A team's own scheduler has no second team to leave half to.
        if matches!(scheduler, Tenant::Team(_)) {
            2 * room
        } else {
            room
        }
    }

    pub(super) fn check(&self, registry: &Registry) -> Result<(), String> {
        let Some(accounts) = &self.accounts else { return Ok(()) };
        let counted = Accounts::count(registry).usage;
        if counted != accounts.usage {
            return Err(format!(
                "the teams hold {counted:?} of the framework state, not {:?}",
                accounts.usage
            ));
        }
        Ok(())
    }
}
