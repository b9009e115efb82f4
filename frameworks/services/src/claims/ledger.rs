//! The stored part of claims: grants, and the claims that roles keep.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::permissions::ALL;
use proffer_proto::{Rejection, roles};
use serde::{Deserialize, Serialize};

use super::{Claim, WILDCARD};

const GRANTS_MAX: usize = 1_000;

/// The maximum number of host names, listeners and service names that one team keeps.
pub(super) const NAMES_MAX: u64 = 1_000;

/// The maximum number of fixed ports that one team keeps. Other teams cannot use them even as dynamic ports, and an
/// agent offers only 1,000 by default.
pub(super) const PORTS_MAX: u64 = 128;

/// The maximum number of agents on which one service keeps a port.
const AGENTS_MAX: usize = 1_000;

/// The size limit of the kept claims of all teams. The ledger must fit into one value of the masters' state.
pub(super) const KEPT_BYTES_MAX: u64 = 640 << 10;

/// The grants and the kept claims.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ledger {
    /// The roles that may make each claim.
    #[serde(default)]
    grants: BTreeMap<Claim, BTreeSet<String>>,
    /// Oldest first.
    #[serde(default)]
    pub(crate) kept: Vec<Kept>,
}

/// A claim that stays with a role. A port is kept from its first launch, and anything else once a service drops it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Kept {
    pub(crate) claim: Claim,
    pub(crate) role: String,
    /// The service that has used it.
    pub(crate) service: String,
    /// The ids of the agents on which a port is kept. Without any, it is kept on all agents.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) agents: BTreeSet<String>,
}

impl Kept {
    fn is_port(&self) -> bool {
        matches!(self.claim, Claim::Port(_))
    }

    /// An upper bound of its size as JSON.
    fn bytes(&self) -> u64 {
        let agents: usize = self.agents.iter().map(|agent| agent.len() + 3).sum();
        (64 + self.claim.value().len() + 2 * self.role.len() + self.service.len() + agents) as u64
    }
}

impl Ledger {
    pub(crate) fn grants(&self) -> impl Iterator<Item = (&Claim, &str)> {
        let grants = self.grants.iter();
        grants.flat_map(|(claim, roles)| roles.iter().map(move |role| (claim, role.as_str())))
    }

    pub(crate) fn grant(&mut self, claim: Claim, role: &str) -> Result<(), Rejection> {
        roles::check(role, "role")?;
        match claim {
            _ if role == ALL => {
                let accepted = "one role; grant the claim to each role, or leave it without a grant to open it to all";
                Err(Rejection::new(
                    "role",
                    "is \"all\", which means every role only in permissions",
                    accepted,
                ))
            }
            Claim::Port(_) => {
                let accepted = "host, listen or name; `proffer reserve` gives a host port to a role";
                Err(Rejection::new("kind", "is \"port\"", accepted))
            }
            Claim::Listen(_, address) if address != WILDCARD => {
                Err(Rejection::new("value", "has an address", "only a port"))
            }
            _ if self.grants().count() >= GRANTS_MAX => {
                let accepted = format!("up to {GRANTS_MAX} grants in one scheduler");
                Err(Rejection::new("value", "is one grant too many", accepted))
            }
            _ => {
                self.grants.entry(claim).or_default().insert(role.to_owned());
                self.release_excluded();
                Ok(())
            }
        }
    }

    /// Removes a grant, and returns true if it existed.
    pub(crate) fn revoke(&mut self, claim: &Claim, role: &str) -> bool {
        let existed = self.grants.get_mut(claim).is_some_and(|roles| roles.remove(role));
        self.grants.retain(|_, roles| !roles.is_empty());
        self.release_excluded();
        existed
    }

    /// Releases the kept claims that the grants override. They would otherwise win against the granted role's services
    /// once the grant is revoked.
    fn release_excluded(&mut self) {
        let mut kept = std::mem::take(&mut self.kept);
        kept.retain(|kept| self.permits(&kept.claim, &kept.role));
        self.kept = kept;
    }

    /// Returns false if the claim is granted only to other roles. The grant of the longest domain decides.
    pub(crate) fn permits(&self, claim: &Claim, role: &str) -> bool {
        let granted = match claim {
            _ if self.grants.is_empty() => None,
            Claim::Host(host) => {
                let mut domains = std::iter::successors(Some(host.as_str()), |name| Some(name.split_once('.')?.1));
                domains.find_map(|domain| self.grants.get(&Claim::Host(domain.to_owned())))
            }
            Claim::Listen(port, _) => self.grants.get(&Claim::Listen(*port, WILDCARD)),
            Claim::Name(_) | Claim::Port(_) => self.grants.get(claim),
        };
        granted.is_none_or(|granted| granted.iter().any(|granted| roles::is_within(role, granted)))
    }

    /// Keeps host names, listeners and service names as the newest entries.
    pub(crate) fn keep(&mut self, claims: &BTreeSet<Claim>, role: &str, service: &str) {
        self.kept.retain(|kept| !claims.contains(&kept.claim));
        self.kept.extend(claims.iter().map(|claim| Kept {
            claim: claim.clone(),
            role: role.to_owned(),
            service: service.to_owned(),
            agents: BTreeSet::new(),
        }));
    }

    /// Keeps a port on the `current` agents of a service, and on earlier ones up to `instances` in all. `None` stands for
    /// an instance on every agent. Such a service keeps the port on all of them, unless another role had it first.
    pub(crate) fn keep_port(
        &mut self,
        port: u16,
        (role, service): (&str, &str),
        current: &BTreeSet<&str>,
        instances: Option<usize>,
    ) {
        let claim = Claim::Port(port);
        let is_own = |kept: &Kept| kept.claim == claim && kept.role == role && kept.service == service;
        let position = self.kept.iter().position(is_own);
        let earlier = position.map(|position| &self.kept[position].agents);
        let is_contested = self.kept.iter().any(|kept| kept.claim == claim && kept.role != role);
        let mut agents = BTreeSet::new();
        if instances.is_some() || is_contested && !earlier.is_some_and(BTreeSet::is_empty) {
            let count = instances.unwrap_or(AGENTS_MAX).max(current.len()).min(AGENTS_MAX);
            let earlier = earlier.into_iter().flatten().map(String::as_str);
            let all = current
                .iter()
                .copied()
                .chain(earlier.filter(|agent| !current.contains(agent)));
            agents.extend(all.take(count).map(str::to_owned));
        }
        match position {
            Some(position) => self.kept[position].agents = agents,
            None => self.kept.push(Kept {
                claim,
                role: role.to_owned(),
                service: service.to_owned(),
                agents,
            }),
        }
    }

    /// The ports that other roles keep on an agent. With `None`, those that they keep wherever the role might run.
    pub(crate) fn foreign_ports(&self, role: &str, agent: Option<&str>) -> BTreeSet<u16> {
        let (mut own, mut foreign) = (BTreeSet::new(), BTreeSet::new());
        for kept in &self.kept {
            let Claim::Port(port) = kept.claim else { continue };
            let is_here = agent.is_some_and(|agent| kept.agents.contains(agent));
            match kept.role == role {
                true => own.extend((is_here || agent.is_none()).then_some(port)),
                false => foreign.extend((is_here || kept.agents.is_empty()).then_some(port)),
            }
        }
        &foreign - &own
    }

    /// Enforces the limits by evicting each team's oldest entries, and those that are in use last.
    pub(crate) fn evict(&mut self, is_used: impl Fn(&Kept) -> bool) {
        let mut order: Vec<usize> = (0..self.kept.len()).collect();
        order.sort_by_cached_key(|index| is_used(&self.kept[*index]));
        let mut by_team: BTreeMap<Tenant, Vec<usize>> = BTreeMap::new();
        let (mut names, mut ports, mut bytes) = (Usage::default(), Usage::default(), Usage::default());
        for index in order.into_iter().rev() {
            let kept = &self.kept[index];
            let team = Tenant::of_role(&kept.role);
            let (counts, max) = match kept.is_port() {
                true => (&mut ports, PORTS_MAX),
                false => (&mut names, NAMES_MAX),
            };
            if counts.of(&team) < max {
                counts.add(&team, 1);
                bytes.add(&team, kept.bytes());
                by_team.entry(team).or_default().push(index);
            }
        }
        while bytes.total() > KEPT_BYTES_MAX
            && let Some(team) = bytes.largest().cloned()
            && let Some(index) = by_team.get_mut(&team).and_then(Vec::pop)
        {
            bytes.release(&team, self.kept[index].bytes());
        }
        let staying: BTreeSet<usize> = by_team.into_values().flatten().collect();
        let mut indices = 0..;
        self.kept
            .retain(|_| indices.next().is_some_and(|index| staying.contains(&index)));
    }
}
