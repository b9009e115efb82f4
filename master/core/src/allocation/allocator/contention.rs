//! Contention checks, which test whether another framework would use the resources of an offer that is held too long
//! (*hoarded*). A *framework role* is one framework in one of its roles, the recipient of offers.
//!
//! The check is a dry run of the allocator. It counts the offers as free, chooses a framework role, and restores the
//! previous state.

use proffer_proto::resources::Resources;

use super::bitset::BitSet;
use super::hierarchical::HierarchicalAllocator;
use super::{AgentSlot, FrameworkRoleSlot, Slot};

#[derive(Debug)]
pub(super) enum CandidateFilter {
    /// The framework roles that are served in the order of the allocation policy.
    Regular,
    /// The framework roles that are penalized for hoarding offers, and so are served after all others.
    Penalized,
    /// Like `Regular`, without the framework roles in the set.
    RegularExcept(BitSet),
}

impl CandidateFilter {
    /// Returns the bit mask of the selected framework roles among the 64 that start at `64 * index`.
    #[inline]
    pub(super) fn word(&self, penalized: &BitSet, index: usize) -> u64 {
        match self {
            CandidateFilter::Regular => !penalized.word(index),
            CandidateFilter::Penalized => penalized.word(index),
            CandidateFilter::RegularExcept(others) => !penalized.word(index) & !others.word(index),
        }
    }
}

impl HierarchicalAllocator {
    /// Returns true if an offer on the agent uses up the *trial* of `framework_role`: the one contended offer that it
    /// gets at regular priority after a hoarding penalty. Its priority then returns to `Penalized`.
    pub(super) fn consume_trial(
        &mut self,
        slot: AgentSlot,
        framework_role: FrameworkRoleSlot,
        all_roles: bool,
    ) -> bool {
        if !self.on_trial.contains(framework_role.index()) {
            return false;
        }
        let mut excluded = BitSet::default();
        excluded.insert(framework_role.index());
        let others = CandidateFilter::RegularExcept(excluded);
        let is_trial = self.choose_among(slot, all_roles, &others).is_some();
        if is_trial {
            self.on_trial.remove(framework_role.index());
            self.penalized.insert(framework_role.index());
        }
        is_trial
    }

    /// Returns true if rescinding these offers would give resources of the agent to a framework role that is neither in
    /// `except` nor penalized.
    pub fn is_contended(
        &mut self,
        slot: AgentSlot,
        offers: &[(FrameworkRoleSlot, &Resources)],
        except: &[FrameworkRoleSlot],
    ) -> bool {
        let mut others = BitSet::default();
        for framework_role in except {
            others.insert(framework_role.index());
        }
        let filter = CandidateFilter::RegularExcept(others);
        if (0..self.active.words()).all(|index| self.active.word(index) & filter.word(&self.penalized, index) == 0) {
            return false;
        }
        let Some(agent) = self.agent(slot).filter(|agent| agent.active) else {
            return false;
        };
        let mut free = agent.free.clone();
        for (_, resources) in offers {
            free += *resources;
        }
        let all_roles = true;
        self.simulate_free(slot, offers, free, |allocator| {
            allocator.choose_among(slot, all_roles, &filter).is_some()
        })
    }

    /// Runs `dry_run` as if these offers were rescinded and the agent's free resources were `free`, then restores the
    /// state.
    pub(super) fn simulate_free<T>(
        &mut self,
        slot: AgentSlot,
        offers: &[(FrameworkRoleSlot, &Resources)],
        free: Resources,
        dry_run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let previous_free = self.agent(slot).map(|agent| agent.free.clone()).unwrap_or_default();
        self.demand_changed |= self.roles.take_relaxed_limits(&mut self.dirty_roles);
        let headroom_grew = self.roles.take_headroom_grew();
        for (framework_role, resources) in offers {
            self.credit(*framework_role, resources);
        }
        self.replace_free(slot, free);
        let result = dry_run(self);
        self.replace_free(slot, previous_free);
        for (framework_role, resources) in offers {
            self.charge(*framework_role, resources);
        }
        // The dry run may have recorded that quota limits have more room. The affected framework roles are marked
        // dirty, which is harmless: the next allocation finds their limits unchanged.
        self.roles.take_relaxed_limits(&mut self.dirty_roles);
        self.roles.set_headroom_grew(headroom_grew);
        result
    }
}
