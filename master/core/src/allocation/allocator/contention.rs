//! Who waits for what is in offers that are held too long.
//!
//! The question is answered by the code that decides: the offers are counted as free, a claim is chosen, and all is put
//! back as it was. Nothing is decided by it.

use proffer_proto::resources::Resources;

use super::bitset::Bits;
use super::hierarchical::HierarchicalAllocator;
use super::{AgentSlot, FrameworkRoleSlot, Slot};

/// Which claims are asked.
#[derive(Debug)]
pub(super) enum Among {
    /// Those that are served in the order of the policy.
    Regular,
    /// Those that come after all others.
    Last,
    /// The first, without these.
    RegularBut(Bits),
}

impl Among {
    /// Claims 64 x `index` and on, where `last` are those that come last.
    #[inline]
    pub(super) fn word(&self, last: &Bits, index: usize) -> u64 {
        match self {
            Among::Regular => !last.word(index),
            Among::Last => last.word(index),
            Among::RegularBut(others) => !last.word(index) & !others.word(index),
        }
    }
}

impl HierarchicalAllocator {
    /// The claim was chosen for the agent: if it was so once only, and another would take something too, it comes last from now on.
    pub(super) fn uses_up(&mut self, slot: AgentSlot, framework_role: FrameworkRoleSlot, all: bool) -> bool {
        if !self.once.contains(framework_role.index()) {
            return false;
        }
        let mut own = Bits::default();
        own.insert(framework_role.index());
        let others = Among::RegularBut(own);
        let used_up = self.choose_among(slot, all, &others).is_some();
        if used_up {
            self.once.remove(framework_role.index());
            self.last.insert(framework_role.index());
        }
        used_up
    }

    /// Whether a claim that is not one of these, and not to be served last, would be given something of the agent if these
    /// offers were taken back.
    pub fn is_wanted(
        &mut self,
        slot: AgentSlot,
        offers: &[(FrameworkRoleSlot, &Resources)],
        except: &[FrameworkRoleSlot],
    ) -> bool {
        let mut others = Bits::default();
        for framework_role in except {
            others.insert(framework_role.index());
        }
        let among = Among::RegularBut(others);
        if (0..self.active.words()).all(|index| self.active.word(index) & among.word(&self.last, index) == 0) {
            return false;
        }
        let Some(agent) = self.agent(slot).filter(|agent| agent.active) else {
            return false;
        };
        let mut free = agent.free.clone();
        for (_, resources) in offers {
            free += *resources;
        }
        self.as_if_free(slot, offers, free, |allocator| {
            allocator.choose_among(slot, true, &among).is_some()
        })
    }

    /// Answers a question about an agent of which this much is free, because these offers do not hold it.
    pub(super) fn as_if_free<T>(
        &mut self,
        slot: AgentSlot,
        offers: &[(FrameworkRoleSlot, &Resources)],
        free: Resources,
        ask: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.agent(slot).map(|agent| agent.free.clone()).unwrap_or_default();
        self.stirred |= self.roles.take_eased(&mut self.awake);
        let needs_grew = self.roles.take_needs_grew();
        for (framework_role, resources) in offers {
            self.credit(*framework_role, resources);
        }
        self.put_free(slot, free);
        let answer = ask(self);
        self.put_free(slot, before);
        for (framework_role, resources) in offers {
            self.charge(*framework_role, resources);
        }
        // Whom a limit was eased for meanwhile is asked again, and finds it as before.
        self.roles.take_eased(&mut self.awake);
        self.roles.set_needs_grew(needs_grew);
        answer
    }
}
