//! Offer filters and their expiry: the resources that a framework role has declined on an agent. A *framework role* is
//! one framework in one of its roles, the recipient of offers.
//!
//! Filters are grouped by agent and then by the declined resources. Most framework roles decline the same resources,
//! because they were offered the same, so one comparison with the free resources covers the whole group.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use proffer_proto::resources::Resources;

use super::bitset::BitSet;
use crate::state::slots::{AgentSlot, FrameworkRoleSlot, Slot};
use crate::state::time::Timestamp;

/// The maximum number of filters per framework role and agent. Beyond it, the filter that expires first is evicted.
const FILTERS_PER_PAIR_MAX: usize = 8;

/// The filters of one agent that cover identical resources.
#[derive(Debug)]
struct FilterGroup {
    resources: Resources,
    /// A hash of `resources`, for fast comparison.
    hash: u64,
    framework_roles: BitSet,
    /// Expiry times, sorted by framework role.
    until: Vec<(FrameworkRoleSlot, Timestamp)>,
}

#[derive(Debug, Default)]
pub(super) struct AgentFilters {
    groups: Vec<FilterGroup>,
    /// A lower bound for the next expiry.
    earliest_expiry: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(super) struct OfferFilters {
    agents: Vec<AgentFilters>,
    /// Agents with filters, ordered by their earliest possible expiry.
    expiries: BTreeSet<(Timestamp, AgentSlot)>,
    /// The number of filters of each framework role.
    counts: Vec<u32>,
}

static NO_FILTERS: AgentFilters = AgentFilters {
    groups: Vec::new(),
    earliest_expiry: None,
};

fn hash(resources: &Resources) -> u64 {
    // The hasher's keys are fixed, and the value affects only the speed of comparisons, so the core stays
    // deterministic.
    let mut hasher = DefaultHasher::new();
    resources.hash(&mut hasher);
    hasher.finish()
}

impl FilterGroup {
    fn position(&self, framework_role: FrameworkRoleSlot) -> Option<usize> {
        if !self.framework_roles.contains(framework_role.index()) {
            return None;
        }
        self.until.binary_search_by_key(&framework_role, |entry| entry.0).ok()
    }

    fn until(&self, framework_role: FrameworkRoleSlot) -> Option<Timestamp> {
        self.position(framework_role).map(|position| self.until[position].1)
    }

    fn put(&mut self, framework_role: FrameworkRoleSlot, until: Timestamp) {
        match self.until.binary_search_by_key(&framework_role, |entry| entry.0) {
            Ok(position) => self.until[position].1 = until,
            Err(position) => self.until.insert(position, (framework_role, until)),
        }
        self.framework_roles.insert(framework_role.index());
    }

    /// Returns true if the framework role had a filter in this group.
    fn remove_role(&mut self, framework_role: FrameworkRoleSlot) -> bool {
        let Some(position) = self.position(framework_role) else {
            return false;
        };
        self.until.remove(position);
        self.framework_roles.remove(framework_role.index());
        true
    }
}

impl AgentFilters {
    /// Returns true if a filter of the framework role covers these resources.
    pub(super) fn is_filtered(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> bool {
        let mut by_framework_role = self
            .groups
            .iter()
            .filter(|group| group.framework_roles.contains(framework_role.index()));
        by_framework_role.any(|group| group.resources.contains(resources))
    }

    /// Returns the latest expiry of the framework role's filters that cover these resources.
    pub(super) fn until(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> Option<Timestamp> {
        let covering = self.groups.iter().filter(|group| group.resources.contains(resources));
        covering.filter_map(|group| group.until(framework_role)).max()
    }

    /// Returns the framework roles with a filter that expires before `until`.
    pub(super) fn expiring_before(&self, until: Timestamp) -> Vec<FrameworkRoleSlot> {
        if self
            .earliest_expiry
            .is_none_or(|earliest_expiry| earliest_expiry >= until)
        {
            return Vec::new();
        }
        let all = self.groups.iter().flat_map(|group| &group.until);
        all.filter(|(_, expiry)| *expiry < until)
            .map(|(framework_role, _)| *framework_role)
            .collect()
    }

    /// Fills the set with the framework roles whose filters cover these resources.
    pub(super) fn collect_filtered_roles(&self, resources: &Resources, framework_roles: &mut BitSet) {
        framework_roles.clear();
        for group in &self.groups {
            if group.resources.contains(resources) {
                framework_roles.extend(&group.framework_roles);
            }
        }
    }

    fn first_expiry(&self) -> Option<Timestamp> {
        let expiries = self.groups.iter().flat_map(|group| &group.until);
        expiries.map(|entry| entry.1).min()
    }
}

impl OfferFilters {
    /// Adds a filter. Returns true if an older filter was evicted, so that its resources may be offered again.
    pub(super) fn add_filter(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        resources: Resources,
        until: Timestamp,
    ) -> bool {
        if self.agents.len() <= agent.index() {
            self.agents.resize_with(agent.index() + 1, AgentFilters::default);
        }
        let for_agent = &mut self.agents[agent.index()];
        let covers = |old: &FilterGroup| {
            let covered = old.until(framework_role).is_some_and(|expiry| expiry >= until);
            covered && old.resources.contains(&resources)
        };
        if for_agent.groups.iter().any(covers) {
            return false;
        }
        let (mut dropped, mut retained, mut first) = (0, 0, None);
        for (index, old) in for_agent.groups.iter_mut().enumerate() {
            let Some(expiry) = old.until(framework_role) else {
                continue;
            };
            if expiry <= until && resources.contains(&old.resources) {
                old.remove_role(framework_role);
                dropped += 1;
                continue;
            }
            retained += 1;
            if first.is_none_or(|(_, earliest)| expiry < earliest) {
                first = Some((index, expiry));
            }
        }
        let evicted = first.filter(|_| retained >= FILTERS_PER_PAIR_MAX);
        if let Some((first, _)) = evicted {
            for_agent.groups[first].remove_role(framework_role);
            dropped += 1;
        }
        if dropped > 0 {
            for_agent.groups.retain(|group| !group.until.is_empty());
        }
        let hash = hash(&resources);
        let mut groups = for_agent.groups.iter_mut();
        match groups.find(|group| group.hash == hash && group.resources == resources) {
            Some(group) => group.put(framework_role, until),
            None => {
                let mut group = FilterGroup {
                    resources,
                    hash,
                    framework_roles: BitSet::default(),
                    until: Vec::new(),
                };
                group.put(framework_role, until);
                for_agent.groups.push(group);
            }
        }
        if self.counts.len() <= framework_role.index() {
            self.counts.resize(framework_role.index() + 1, 0);
        }
        self.counts[framework_role.index()] = self.counts[framework_role.index()] + 1 - dropped;
        // A full scan is needed only if a removed filter may have been the first to expire.
        let earliest_expiry = for_agent.earliest_expiry;
        if dropped > 0 {
            let first = for_agent.first_expiry();
            self.set_earliest_expiry(agent, first);
        } else if earliest_expiry.is_none_or(|earliest_expiry| until < earliest_expiry) {
            self.set_earliest_expiry(agent, Some(until));
        }
        evicted.is_some()
    }

    fn set_earliest_expiry(&mut self, agent: AgentSlot, earliest_expiry: Option<Timestamp>) {
        let for_agent = &mut self.agents[agent.index()];
        if for_agent.earliest_expiry == earliest_expiry {
            return;
        }
        if let Some(before) = std::mem::replace(&mut for_agent.earliest_expiry, earliest_expiry) {
            self.expiries.remove(&(before, agent));
        }
        if let Some(earliest_expiry) = earliest_expiry {
            self.expiries.insert((earliest_expiry, agent));
        }
    }

    pub(super) fn for_agent(&self, agent: AgentSlot) -> &AgentFilters {
        self.agents.get(agent.index()).unwrap_or(&NO_FILTERS)
    }

    /// Removes the filters of a framework role, and returns the affected agents.
    pub(super) fn remove_framework_role(&mut self, framework_role: FrameworkRoleSlot) -> Vec<AgentSlot> {
        let mut agents = Vec::new();
        let Some(count) = self.counts.get_mut(framework_role.index()) else {
            return agents;
        };
        if std::mem::take(count) == 0 {
            return agents;
        }
        for index in 0..self.agents.len() {
            let for_agent = &mut self.agents[index];
            let mut found = false;
            for group in &mut for_agent.groups {
                found |= group.remove_role(framework_role);
            }
            if !found {
                continue;
            }
            for_agent.groups.retain(|group| !group.until.is_empty());
            let agent = AgentSlot::from_index(index as u32);
            agents.push(agent);
            if self.agents[index].groups.is_empty() {
                self.set_earliest_expiry(agent, None);
            }
        }
        agents
    }

    pub(super) fn remove_agent(&mut self, agent: AgentSlot) {
        let Some(for_agent) = self.agents.get_mut(agent.index()) else {
            return;
        };
        for (framework_role, _) in for_agent.groups.drain(..).flat_map(|group| group.until) {
            self.counts[framework_role.index()] -= 1;
        }
        self.set_earliest_expiry(agent, None);
    }

    #[cfg(test)]
    pub(super) fn is_filtered(
        &self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        resources: &Resources,
    ) -> bool {
        self.for_agent(agent).is_filtered(framework_role, resources)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.counts.iter().sum::<u32>() as usize
    }

    /// Returns a lower bound for the next expiry.
    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.expiries.first().map(|(until, _)| *until)
    }

    /// Removes expired filters, and returns the affected agents.
    pub(super) fn expire(&mut self, now: Timestamp) -> Vec<AgentSlot> {
        let mut agents = Vec::new();
        while let Some(&(until, agent)) = self.expiries.first()
            && until <= now
        {
            let for_agent = &mut self.agents[agent.index()];
            let mut any_expired = false;
            for group in &mut for_agent.groups {
                let (framework_roles, counts) = (&mut group.framework_roles, &mut self.counts);
                group.until.retain(|(framework_role, until)| {
                    let is_expired = *until <= now;
                    if is_expired {
                        framework_roles.remove(framework_role.index());
                        counts[framework_role.index()] -= 1;
                        any_expired = true;
                    }
                    !is_expired
                });
            }
            for_agent.groups.retain(|group| !group.until.is_empty());
            let first = for_agent.first_expiry();
            self.set_earliest_expiry(agent, first);
            if any_expired {
                agents.push(agent);
            }
        }
        agents
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let mut counts = vec![0; self.counts.len()];
        for (index, for_agent) in self.agents.iter().enumerate() {
            let agent = AgentSlot::from_index(index as u32);
            let first = for_agent.first_expiry();
            if first.is_some() != for_agent.earliest_expiry.is_some() || first < for_agent.earliest_expiry {
                return Err(format!(
                    "the cached earliest expiry of the offer filters of agent {agent:?} is stale"
                ));
            }
            if for_agent
                .earliest_expiry
                .is_some_and(|earliest_expiry| !self.expiries.contains(&(earliest_expiry, agent)))
            {
                return Err(format!(
                    "the offer filters of agent {agent:?} have an expiry time that is missing from the expiry queue"
                ));
            }
            for group in &for_agent.groups {
                if group.framework_roles.len() != group.until.len() {
                    return Err(format!(
                        "an offer filter group of agent {agent:?} does not have exactly one expiry time for each \
                         framework role"
                    ));
                }
                for (framework_role, _) in &group.until {
                    counts[framework_role.index()] += 1;
                }
            }
        }
        if counts != self.counts {
            return Err("the offer filter counts are inconsistent".to_owned());
        }
        Ok(())
    }
}
