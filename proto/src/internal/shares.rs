//! The rule that divides a shared limit among teams.
//!
//! An eighth of a limit is the *reserve*, which only administrators and the schedulers' own records may use. Of the
//! remainder, a team may hold as much as it leaves free. So one team gets at most half, and a second one half of the
//! rest, whatever the number of teams.

use std::collections::BTreeMap;
use std::fmt;

use crate::access::{Grants, Right};
use crate::permissions::ALL;
use crate::roles;

/// The kind of a scheduler's REPORT about a tenant at its share. Its subject is [`Tenant::name`], and its message is
/// `LIMIT: REFUSAL`. Older masters record it as an ordinary event.
pub const REPORT_KIND: &str = "team-at-share";

/// A read of this key returns the capacity of the namespace, in decimal. No stored key has a control character, and
/// older masters reject the read.
pub const CAPACITY_KEY: &str = "\u{1}capacity";

/// The bytes that an entry of the replicated state counts besides its namespace, key and value.
pub const STATE_ENTRY_BYTES: u64 = 64;

/// The bytes that a task of a shared scheduler can always store in the keys of its token. The scheduler sets them aside.
pub const TASK_STATE_BYTES_MAX: u64 = 64 << 10;

/// The start of the name of a [`Tenant::Principal`]. A role contains no space.
const PRINCIPAL_PREFIX: &str = "principal ";

/// The party whose share a use counts towards.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tenant {
    /// Administrators and the schedulers' own records, which may use the whole limit.
    System,
    /// A top-level role.
    Team(String),
    /// A principal whose roles lie in several teams, or in none.
    Principal(String),
}

impl Tenant {
    /// Returns the team of a role.
    pub fn of_role(role: &str) -> Self {
        Tenant::Team(roles::team(role).to_owned())
    }

    /// Returns the name by which schedulers and agents report it. That of [`Tenant::System`] is empty.
    pub fn name(&self) -> String {
        match self {
            Tenant::System => String::new(),
            Tenant::Team(role) => role.clone(),
            Tenant::Principal(name) => format!("{PRINCIPAL_PREFIX}{name}"),
        }
    }

    /// Parses a [`Tenant::name`] or a role.
    pub fn from_name(name: &str) -> Self {
        match name.strip_prefix(PRINCIPAL_PREFIX) {
            Some(principal) => Tenant::Principal(principal.to_owned()),
            None if name.is_empty() => Tenant::System,
            None => Tenant::of_role(name),
        }
    }

    /// Returns the tenant of a caller. The administrator, and the callers of an open cluster, have no name.
    pub fn of_caller(name: Option<&str>, grants: &Grants) -> Self {
        let is_privileged = grants.has(Right::Admin) || grants.has(Right::Operate) || grants.may_all(Right::Run);
        let Some(name) = name.filter(|_| !is_privileged) else {
            return Tenant::System;
        };
        // A team often lists the roles of others, so the roles in which it runs decide.
        let is_running = grants.has(Right::Run);
        let deciding = grants.rights.iter();
        let deciding = deciding.filter(|grant| !is_running || grant.right() == Right::Run);
        let mut teams = deciding.flat_map(|grant| &grant.roles).map(|role| roles::team(role));
        match teams.next() {
            Some(team) if team != ALL && teams.all(|other| other == team) => Tenant::Team(team.to_owned()),
            _ => Tenant::Principal(name.to_owned()),
        }
    }
}

impl fmt::Display for Tenant {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Tenant::System => formatter.write_str("the administrator"),
            Tenant::Team(role) => write!(formatter, "the team {role}"),
            Tenant::Principal(name) => write!(formatter, "the principal {name}"),
        }
    }
}

/// Returns the most that `tenant` may hold of `limit` while all other tenants together hold `others`.
pub fn share(limit: u64, tenant: &Tenant, others: u64) -> u64 {
    match tenant {
        Tenant::System => limit.saturating_sub(others),
        Tenant::Team(_) | Tenant::Principal(_) => (limit - limit / 8).saturating_sub(others) / 2,
    }
}

/// Returns the limit of which a single team may hold `share`.
pub const fn limit_for_share(share: u64) -> u64 {
    share * 2 + share * 2 / 7
}

/// A refusal because a tenant has used its share.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{tenant} uses {used} of its share of {share}")]
pub struct ShareExceeded {
    /// The refused tenant.
    pub tenant: Tenant,
    /// The amount that it holds.
    pub used: u64,
    /// The most that it may hold now.
    pub share: u64,
}

/// The amounts that tenants hold of one limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    by_tenant: BTreeMap<Tenant, u64>,
    total: u64,
}

impl Usage {
    /// Checks that `tenant` may hold `amount` more of `limit`.
    pub fn check(&self, limit: u64, tenant: &Tenant, amount: u64) -> Result<(), ShareExceeded> {
        let used = self.of(tenant);
        let share = share(limit, tenant, self.total - used);
        match amount == 0 || used.saturating_add(amount) <= share {
            true => Ok(()),
            false => Err(ShareExceeded {
                tenant: tenant.clone(),
                used,
                share,
            }),
        }
    }

    /// Counts an amount, even beyond the share.
    pub fn add(&mut self, tenant: &Tenant, amount: u64) {
        if amount > 0 {
            *self.by_tenant.entry(tenant.clone()).or_default() += amount;
            self.total += amount;
        }
    }

    /// Releases an amount that was added.
    pub fn release(&mut self, tenant: &Tenant, amount: u64) {
        let Some(used) = self.by_tenant.get_mut(tenant) else {
            return;
        };
        let amount = amount.min(*used);
        *used -= amount;
        self.total -= amount;
        if *used == 0 {
            self.by_tenant.remove(tenant);
        }
    }

    /// Returns the amount that a tenant holds.
    pub fn of(&self, tenant: &Tenant) -> u64 {
        self.by_tenant.get(tenant).copied().unwrap_or(0)
    }

    /// Returns the amount that all tenants hold.
    pub fn total(&self) -> u64 {
        self.total
    }

    /// Returns the tenants that hold anything, with their amounts.
    pub fn iter(&self) -> impl Iterator<Item = (&Tenant, u64)> {
        self.by_tenant.iter().map(|(tenant, used)| (tenant, *used))
    }

    /// Returns the tenant that holds the most. A full history or cache evicts from it.
    pub fn largest(&self) -> Option<&Tenant> {
        self.iter().max_by_key(|(_, used)| *used).map(|(tenant, _)| tenant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::Grant;

    fn fill(usage: &mut Usage, limit: u64, tenant: &Tenant) -> u64 {
        while usage.check(limit, tenant, 1).is_ok() {
            usage.add(tenant, 1);
        }
        usage.of(tenant)
    }

    #[test]
    fn each_team_leaves_room_for_the_next_and_the_reserve() {
        let mut usage = Usage::default();
        let held = ["a/x", "b", "c"].map(|role| fill(&mut usage, 256, &Tenant::of_role(role)));
        assert_eq!(held, [112, 56, 28]);
        let refusal = usage.check(256, &Tenant::of_role("c/y"), 1).unwrap_err();
        assert_eq!(refusal.to_string(), "the team c uses 28 of its share of 28");
        for team in 0..100 {
            fill(&mut usage, 256, &Tenant::Team(team.to_string()));
        }
        assert!(fill(&mut usage, 256, &Tenant::System) >= 32);
        assert_eq!(usage.total(), 256);
        usage.release(&Tenant::of_role("a"), 112);
        assert_eq!(usage.largest(), Some(&Tenant::of_role("b")));
    }

    #[test]
    fn a_single_team_gets_the_share_that_a_limit_was_chosen_for() {
        for wanted in 1..3000 {
            assert_eq!(share(limit_for_share(wanted), &Tenant::of_role("a"), 0), wanted);
        }
    }

    #[test]
    fn principals_of_one_team_have_one_share() {
        let tenant = |rights: &[(Right, &[&str])]| {
            let grant = |(right, roles): &(Right, &[&str])| Grant {
                right: *right as i32,
                roles: roles.iter().map(|role| (*role).to_owned()).collect(),
            };
            let grants = Grants {
                rights: rights.iter().map(grant).collect(),
                ..Grants::default()
            };
            Tenant::of_caller(Some("anna"), &grants)
        };
        let (web, anna) = (Tenant::of_role("web"), Tenant::Principal("anna".to_owned()));
        assert_eq!(tenant(&[(Right::List, &[ALL]), (Right::Run, &["web/a", "web/b"])]), web);
        assert_eq!(tenant(&[(Right::Read, &["web"])]), web);
        assert_eq!(tenant(&[(Right::Run, &["ads", "web"])]), anna);
        assert_eq!(tenant(&[(Right::List, &[ALL])]), anna);
        assert_eq!(tenant(&[(Right::Run, &[ALL])]), Tenant::System);
        assert_eq!(Tenant::of_caller(None, &Grants::default()), Tenant::System);
    }
}
