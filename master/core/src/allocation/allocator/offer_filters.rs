//! Offer filters and their expiry: the resources that a framework role has declined on an agent.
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
    refused: Vec<FilterGroup>,
    /// A lower bound for the next expiry.
    soonest: Option<Timestamp>,
}

#[derive(Debug, Default)]
pub(super) struct OfferFilters {
    agents: Vec<AgentFilters>,
    /// Agents with filters, ordered by their earliest possible expiry.
    ends: BTreeSet<(Timestamp, AgentSlot)>,
    /// The number of filters of each framework role.
    counts: Vec<u32>,
}

static NO_FILTERS: AgentFilters = AgentFilters {
    refused: Vec::new(),
    soonest: None,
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
    fn drop_framework_role(&mut self, framework_role: FrameworkRoleSlot) -> bool {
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
    pub(super) fn refuses(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> bool {
        let mut by_framework_role = self
            .refused
            .iter()
            .filter(|refused| refused.framework_roles.contains(framework_role.index()));
        by_framework_role.any(|refused| refused.resources.contains(resources))
    }

    /// Returns the latest expiry of the framework role's filters that cover these resources.
    pub(super) fn until(&self, framework_role: FrameworkRoleSlot, resources: &Resources) -> Option<Timestamp> {
        let covering = self
            .refused
            .iter()
            .filter(|refused| refused.resources.contains(resources));
        covering.filter_map(|refused| refused.until(framework_role)).max()
    }

    /// Returns the framework roles with a filter that expires before `until`.
    pub(super) fn ending_before(&self, until: Timestamp) -> Vec<FrameworkRoleSlot> {
        if self.soonest.is_none_or(|soonest| soonest >= until) {
            return Vec::new();
        }
        let all = self.refused.iter().flat_map(|refused| &refused.until);
        all.filter(|(_, end)| *end < until)
            .map(|(framework_role, _)| *framework_role)
            .collect()
    }

    /// Fills the set with the framework roles whose filters cover these resources.
    pub(super) fn refusing(&self, resources: &Resources, framework_roles: &mut BitSet) {
        framework_roles.clear();
        for refused in &self.refused {
            if refused.resources.contains(resources) {
                framework_roles.extend(&refused.framework_roles);
            }
        }
    }

    fn first_expiry(&self) -> Option<Timestamp> {
        let ends = self.refused.iter().flat_map(|refused| &refused.until);
        ends.map(|entry| entry.1).min()
    }
}

impl OfferFilters {
    /// Adds a filter. Returns true if an older filter was evicted, so that its resources may be offered again.
    pub(super) fn refuse(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        resources: Resources,
        until: Timestamp,
    ) -> bool {
        if self.agents.len() <= agent.index() {
            self.agents.resize_with(agent.index() + 1, AgentFilters::default);
        }
        let of_agent = &mut self.agents[agent.index()];
        let covers = |old: &FilterGroup| {
            let covered = old.until(framework_role).is_some_and(|end| end >= until);
            covered && old.resources.contains(&resources)
        };
        if of_agent.refused.iter().any(covers) {
            return false;
        }
        let (mut dropped, mut kept, mut first) = (0, 0, None);
        for (index, old) in of_agent.refused.iter_mut().enumerate() {
            let Some(end) = old.until(framework_role) else { continue };
            if end <= until && resources.contains(&old.resources) {
                old.drop_framework_role(framework_role);
                dropped += 1;
                continue;
            }
            kept += 1;
            if first.is_none_or(|(_, least)| end < least) {
                first = Some((index, end));
            }
        }
        let evicted = first.filter(|_| kept >= FILTERS_PER_PAIR_MAX);
        if let Some((first, _)) = evicted {
            of_agent.refused[first].drop_framework_role(framework_role);
            dropped += 1;
        }
        if dropped > 0 {
            of_agent.refused.retain(|refused| !refused.until.is_empty());
        }
        let hash = hash(&resources);
        let mut same = of_agent.refused.iter_mut();
        match same.find(|refused| refused.hash == hash && refused.resources == resources) {
            Some(refused) => refused.put(framework_role, until),
            None => {
                let mut refused = FilterGroup {
                    resources,
                    hash,
                    framework_roles: BitSet::default(),
                    until: Vec::new(),
                };
                refused.put(framework_role, until);
                of_agent.refused.push(refused);
            }
        }
        if self.counts.len() <= framework_role.index() {
            self.counts.resize(framework_role.index() + 1, 0);
        }
        self.counts[framework_role.index()] = self.counts[framework_role.index()] + 1 - dropped;
        // A full scan is needed only if a removed filter may have been the first to expire.
        let soonest = of_agent.soonest;
        if dropped > 0 {
            let first = of_agent.first_expiry();
            self.set_soonest(agent, first);
        } else if soonest.is_none_or(|soonest| until < soonest) {
            self.set_soonest(agent, Some(until));
        }
        evicted.is_some()
    }

    fn set_soonest(&mut self, agent: AgentSlot, soonest: Option<Timestamp>) {
        let of_agent = &mut self.agents[agent.index()];
        if of_agent.soonest == soonest {
            return;
        }
        if let Some(before) = std::mem::replace(&mut of_agent.soonest, soonest) {
            self.ends.remove(&(before, agent));
        }
        if let Some(soonest) = soonest {
            self.ends.insert((soonest, agent));
        }
    }

    pub(super) fn of_agent(&self, agent: AgentSlot) -> &AgentFilters {
        self.agents.get(agent.index()).unwrap_or(&NO_FILTERS)
    }

    /// Removes the filters of a framework role, and returns the affected agents.
    pub(super) fn forget_framework_role(&mut self, framework_role: FrameworkRoleSlot) -> Vec<AgentSlot> {
        let mut agents = Vec::new();
        let Some(count) = self.counts.get_mut(framework_role.index()) else {
            return agents;
        };
        if std::mem::take(count) == 0 {
            return agents;
        }
        for index in 0..self.agents.len() {
            let of_agent = &mut self.agents[index];
            let mut found = false;
            for refused in &mut of_agent.refused {
                found |= refused.drop_framework_role(framework_role);
            }
            if !found {
                continue;
            }
            of_agent.refused.retain(|refused| !refused.until.is_empty());
            let agent = AgentSlot::from_index(index as u32);
            agents.push(agent);
            if self.agents[index].refused.is_empty() {
                self.set_soonest(agent, None);
            }
        }
        agents
    }

    pub(super) fn forget_agent(&mut self, agent: AgentSlot) {
        let Some(of_agent) = self.agents.get_mut(agent.index()) else {
            return;
        };
        for (framework_role, _) in of_agent.refused.drain(..).flat_map(|refused| refused.until) {
            self.counts[framework_role.index()] -= 1;
        }
        self.set_soonest(agent, None);
    }

    #[cfg(test)]
    pub(super) fn refuses(&self, framework_role: FrameworkRoleSlot, agent: AgentSlot, resources: &Resources) -> bool {
        self.of_agent(agent).refuses(framework_role, resources)
    }

    #[cfg(test)]
    pub(super) fn len(&self) -> usize {
        self.counts.iter().sum::<u32>() as usize
    }

    /// Returns a lower bound for the next expiry.
    pub(super) fn next_expiry(&self) -> Option<Timestamp> {
        self.ends.first().map(|(until, _)| *until)
    }

    /// Removes expired filters, and returns the affected agents.
    pub(super) fn expire(&mut self, now: Timestamp) -> Vec<AgentSlot> {
        let mut agents = Vec::new();
        while let Some(&(until, agent)) = self.ends.first()
            && until <= now
        {
            let of_agent = &mut self.agents[agent.index()];
            let mut ended = false;
            for refused in &mut of_agent.refused {
                let (framework_roles, counts) = (&mut refused.framework_roles, &mut self.counts);
                refused.until.retain(|(framework_role, until)| {
                    let over = *until <= now;
                    if over {
                        framework_roles.remove(framework_role.index());
                        counts[framework_role.index()] -= 1;
                        ended = true;
                    }
                    !over
                });
            }
            of_agent.refused.retain(|refused| !refused.until.is_empty());
            let first = of_agent.first_expiry();
            self.set_soonest(agent, first);
            if ended {
                agents.push(agent);
            }
        }
        agents
    }

    pub(super) fn check(&self) -> Result<(), String> {
        let mut counts = vec![0; self.counts.len()];
        for (index, of_agent) in self.agents.iter().enumerate() {
            let agent = AgentSlot::from_index(index as u32);
            let first = of_agent.first_expiry();
            if first.is_some() != of_agent.soonest.is_some() || first < of_agent.soonest {
                return Err(format!(
                    "offer filters of {agent:?} expire before their scheduled expiry"
                ));
            }
            if of_agent
                .soonest
                .is_some_and(|soonest| !self.ends.contains(&(soonest, agent)))
            {
                return Err(format!("offer filters of {agent:?} have no scheduled expiry"));
            }
            for refused in &of_agent.refused {
                if refused.framework_roles.len() != refused.until.len() {
                    return Err(format!("an offer filter group of {agent:?} has an inconsistent size"));
                }
                for (framework_role, _) in &refused.until {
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
