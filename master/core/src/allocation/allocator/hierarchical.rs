//! The allocator that divides by a tree of roles, driven by events.
//!
//! An agent is *dirty* when a decision about it may have changed for any claim: its free resources grew, a refusal about
//! it ended, or it became active. A claim is *awake* when decisions about it may have changed for any agent that has
//! something free: it became active, its wishes changed, or a limit has more room. `allocate` visits the dirty agents
//! with all claims and the idle ones with the claims that are awake, and gives what is free on each to the claim that
//! comes first and may have it.
//!
//! Which claims may have something of an agent is found by words of 64: activity, refusals, GPUs, regions, constraints,
//! exhausted limits and unmet guarantees are rows of bits. Only of what is left is the order of roles asked.

use proffer_proto::resources::{Kind, Resources};
use proffer_proto::v1;

use super::bitset::Bits;
use super::contention::Among;
use super::eligibility::{FrameworkRole, Grant, Stage, is_worth_offering};
use super::offer_filters::Filters;
use super::resource_vector::{Amounts, CPUS, Kinds, MEM, is_plain};
use super::role_tree::Roles;
use super::{
    AgentDescription, AgentOrder, AgentSlot, CPUS_MIN, Decision, FrameworkRoleSlot, MEM_MIN, OfferPreferences, Policy,
    Quantities, Quota, Slot, Turn,
};
use crate::state::time::Timestamp;

/// What a caller said of an agent.
#[derive(Debug, Default, PartialEq)]
struct Facts {
    total: Resources,
    hostname: String,
    attributes: Vec<v1::Attribute>,
    domain: Option<v1::DomainInfo>,
}

impl Facts {
    fn describe(&self) -> AgentDescription<'_> {
        AgentDescription {
            total: &self.total,
            hostname: &self.hostname,
            attributes: &self.attributes,
            domain: self.domain.as_ref(),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Agent {
    facts: Facts,
    /// The amounts of its total.
    scalars: Amounts,
    /// What of its total is reserved, by role.
    reserved: Vec<(String, Amounts)>,
    pub(super) active: bool,
    pub(super) gpus: bool,
    /// In another region than the masters.
    pub(super) remote: bool,
    /// Claims whose constraints do not accept it.
    pub(super) unfit: Bits,
    pub(super) free: Resources,
    /// All that is free.
    pub(super) all: Amounts,
    /// What of it is neither reserved nor revocable...
    pub(super) plain: Amounts,
    /// ...and whether that is all.
    pub(super) is_plain: bool,
    /// What was plain and is lent, so that it can be had back.
    pub(super) lent: Amounts,
    /// Claims that refused all that is free, or more.
    refused: Bits,
    /// The row above is true for what is free now.
    refused_known: bool,
}

impl Agent {
    /// An agent of which nothing is known but what is free.
    pub(super) fn of_free(free: Resources, all: Amounts, plain: Amounts) -> Self {
        Agent {
            is_plain: free.iter().all(is_plain),
            free,
            all,
            plain,
            ..Agent::default()
        }
    }
}

/// The allocator of a master.
///
/// The caller's part: every agent and claim is put before anything else is said of it; what is free on an agent is
/// told after every change (`set_free`), also after decisions, and what a claim holds by `charge` and `credit`: a
/// decision is charged already, so an offer that ends is credited, and what was launched from it charged anew. Quotas
/// and weights are told when the registry has them, for roles of which there may be no claim yet.
#[derive(Debug)]
pub struct HierarchicalAllocator {
    order: AgentOrder,
    region: Option<String>,
    pub(super) kinds: Kinds,
    pub(super) agents: Vec<Option<Agent>>,
    /// The sum of the agents' amounts.
    total: Amounts,
    /// What is free and plain on active agents.
    pub(super) available: Amounts,
    /// What was plain and is lent on active agents.
    pub(super) lent: Amounts,
    pub(super) framework_roles: Vec<Option<FrameworkRole>>,
    pub(super) active: Bits,
    /// Claims that take what may be taken back.
    pub(super) borrowers: Bits,
    gpus: Bits,
    regions: Bits,
    constrained: Bits,
    /// Claims with a minimum of their own.
    choosy: Bits,
    pub(super) roles: Roles,
    pub(super) filters: Filters,
    dirty: Bits,
    /// Active agents with something free.
    idle: Bits,
    pub(super) awake: Bits,
    /// Claims that come after all others...
    pub(super) last: Bits,
    /// ...and those that do so from their next grant on.
    pub(super) once: Bits,
    /// Somebody may want more than when this was asked last.
    pub(super) stirred: bool,
    /// Something was kept free for guarantees that a claim could have had...
    kept_free: bool,
    /// ...when so much need not be kept free.
    surplus_then: Amounts,
    /// Reused.
    candidates: Bits,
    visited: Vec<(u64, AgentSlot, bool)>,
    #[cfg(test)]
    pub(super) grants: Vec<(Stage, Decision)>,
}

impl Default for HierarchicalAllocator {
    fn default() -> Self {
        HierarchicalAllocator::new(Policy::default(), AgentOrder::default())
    }
}

impl HierarchicalAllocator {
    /// An allocator that knows nobody.
    pub fn new(policy: Policy, order: AgentOrder) -> Self {
        HierarchicalAllocator {
            order,
            region: None,
            kinds: Kinds::default(),
            agents: Vec::new(),
            total: Amounts::default(),
            available: Amounts::default(),
            lent: Amounts::default(),
            framework_roles: Vec::new(),
            active: Bits::default(),
            borrowers: Bits::default(),
            gpus: Bits::default(),
            regions: Bits::default(),
            constrained: Bits::default(),
            choosy: Bits::default(),
            roles: Roles::new(policy),
            filters: Filters::default(),
            dirty: Bits::default(),
            idle: Bits::default(),
            awake: Bits::default(),
            last: Bits::default(),
            once: Bits::default(),
            stirred: false,
            kept_free: false,
            surplus_then: Amounts::default(),
            candidates: Bits::default(),
            visited: Vec::new(),
            #[cfg(test)]
            grants: Vec::new(),
        }
    }

    pub(super) fn agent(&self, agent: AgentSlot) -> Option<&Agent> {
        self.agents.get(agent.index())?.as_ref()
    }

    /// What all agents have.
    pub(super) fn total(&self) -> &Amounts {
        &self.total
    }

    /// How many agents the next call of `allocate` looks at.
    #[cfg(test)]
    pub(super) fn looked_at(&mut self) -> usize {
        self.prepare();
        let count = self.visits();
        self.visited.clear();
        count
    }

    /// Everything that is to be looked at again: all idle agents, with all claims.
    pub fn touch(&mut self) {
        self.dirty.extend(&self.idle);
    }

    /// Puts an agent among the idle ones if it belongs there.
    fn sort_in(&mut self, slot: AgentSlot) {
        let idle = self
            .agent(slot)
            .is_some_and(|agent| agent.active && !agent.free.is_empty());
        self.idle.set(slot.index(), idle);
        if !idle {
            self.dirty.remove(slot.index());
        }
    }

    fn is_remote(&self, description: &AgentDescription<'_>) -> bool {
        match (&self.region, description.region()) {
            (Some(home), Some(region)) => home != region,
            _ => false,
        }
    }

    /// Takes what an agent has from the sums.
    fn forget(&mut self, agent: &Agent) {
        self.total.subtract(&agent.scalars);
        if agent.active {
            self.available.subtract(&agent.plain);
            self.lent.subtract(&agent.lent);
        }
        for (role, amounts) in &agent.reserved {
            self.roles.unreserve(role, amounts);
        }
    }

    fn is_unfit(&self, framework_role: usize, description: &AgentDescription<'_>) -> bool {
        let framework_role = self.framework_roles.get(framework_role).and_then(Option::as_ref);
        let constraints = framework_role.and_then(|framework_role| framework_role.preferences.constraints.as_ref());
        constraints.is_some_and(|constraints| !constraints.accept(description))
    }

    /// Asks a claim's constraints about every agent.
    fn constrain(&mut self, framework_role: FrameworkRoleSlot) {
        let index = framework_role.index();
        let known = self.framework_roles.get(index).and_then(Option::as_ref);
        let constraints = known.and_then(|framework_role| framework_role.preferences.constraints.clone());
        let before = self.constrained.contains(index);
        self.constrained.set(index, constraints.is_some());
        if !before && constraints.is_none() {
            return;
        }
        for agent in self.agents.iter_mut().flatten() {
            let unfit = (constraints.as_ref()).is_some_and(|constraints| !constraints.accept(&agent.facts.describe()));
            agent.unfit.set(index, unfit);
        }
    }

    /// Brings what decisions rest on up to date.
    fn prepare(&mut self) {
        self.roles.refresh();
        self.stirred |= self.roles.take_eased(&mut self.awake);
        let needs_grew = self.roles.take_needs_grew();
        if self.kept_free && (needs_grew || self.surplus_grew()) {
            self.kept_free = false;
            self.dirty.extend(&self.idle);
        }
    }

    fn surplus_grew(&self) -> bool {
        (0..self.kinds.len()).any(|kind| self.surplus(kind) > self.surplus_then.get(kind))
    }

    /// Lists the agents to be looked at, in order, each with whether all claims are, and counts them.
    fn visits(&mut self) -> usize {
        let (active, awake) = (&self.active, &self.awake);
        let anyone = (0..awake.words()).any(|index| awake.word(index) & active.word(index) != 0);
        let slot = |index: usize| AgentSlot::from_index(index as u32);
        if anyone {
            let dirty = &self.dirty;
            let both = self.idle.iter();
            self.visited
                .extend(both.map(|index| (0, slot(index), dirty.contains(index))));
        } else {
            self.visited
                .extend(self.dirty.iter().map(|index| (0, slot(index), true)));
        }
        if self.order != AgentOrder::Slot && self.visited.len() > 1 {
            for visit in &mut self.visited {
                let Some(agent) = self.agents[visit.1.index()].as_ref() else {
                    continue;
                };
                let mut used = agent.scalars.clone();
                used.subtract(&agent.all);
                let used = used.dominant_share(&agent.scalars);
                visit.0 = if self.order == AgentOrder::Pack {
                    u64::MAX - used
                } else {
                    used
                };
            }
            self.visited.sort_unstable();
        }
        self.visited.len()
    }

    /// Gives away what is free on an agent.
    fn settle(&mut self, slot: AgentSlot, all: bool, decisions: &mut Vec<Decision>) {
        let first = decisions.len();
        let mut all = all;
        // Reserved parts may go to other claims than the rest, and quota may cut an agent, so one decision may leave
        // something for the next.
        while let Some((stage, framework_role, grant)) = self.choose(slot, all) {
            // What others are cut to may be other numbers and strings now, which they did not refuse.
            all |= self.roles.has_quota();
            let used_up = self.uses_up(slot, framework_role, all);
            let decision = Decision {
                used_up,
                ..self.grant(slot, framework_role, grant)
            };
            self.note(stage, &decision);
            match decisions[first..]
                .iter_mut()
                .find(|made| made.framework_role == framework_role)
            {
                Some(made) => {
                    made.resources += decision.resources;
                    made.used_up |= decision.used_up;
                }
                None => decisions.push(decision),
            }
        }
    }

    /// Tests look at every grant.
    #[cfg_attr(not(test), allow(unused_variables, clippy::unused_self))]
    fn note(&mut self, stage: Stage, decision: &Decision) {
        #[cfg(test)]
        self.grants.push((stage, decision.clone()));
    }

    /// Who is next, and what of: who comes last only if nobody else takes it.
    pub(super) fn choose(&mut self, slot: AgentSlot, all: bool) -> Option<(Stage, FrameworkRoleSlot, Grant)> {
        let chosen = self.choose_among(slot, all, &Among::Regular);
        if chosen.is_some() || self.last.is_empty() {
            return chosen;
        }
        self.choose_among(slot, all, &Among::Last)
    }

    /// Who of some is next: guarantees first.
    pub(super) fn choose_among(
        &mut self,
        slot: AgentSlot,
        all: bool,
        among: &Among,
    ) -> Option<(Stage, FrameworkRoleSlot, Grant)> {
        let guaranteed = if self.roles.needy().is_empty() {
            None
        } else {
            self.choose_in(slot, Stage::Guaranteed, all, among)
        };
        let stage = if guaranteed.is_some() {
            Stage::Guaranteed
        } else {
            Stage::Fair
        };
        let (framework_role, grant) = guaranteed.or_else(|| self.choose_in(slot, Stage::Fair, all, among))?;
        Some((stage, framework_role, grant))
    }

    fn choose_in(
        &mut self,
        slot: AgentSlot,
        stage: Stage,
        all: bool,
        among: &Among,
    ) -> Option<(FrameworkRoleSlot, Grant)> {
        let mut candidates = std::mem::take(&mut self.candidates);
        let count = self.find_candidates(slot, stage, all, among, &mut candidates);
        let mut chosen = None;
        if count > 0 {
            let mut limited = Vec::new();
            let mut kept_free = false;
            let agent = self.agents[slot.index()].as_ref()?;
            let framework_role = self.roles.first(&candidates, count, |at| {
                let Some(framework_role) = &self.framework_roles[at.index()] else {
                    return false;
                };
                let outcome = self.offerable(at, framework_role, slot, agent, stage);
                if outcome.by_limit {
                    limited.push(at);
                }
                kept_free |= outcome.by_headroom;
                chosen = outcome.grant.ok();
                chosen.is_some()
            });
            for framework_role in limited {
                self.roles.keep_back(framework_role);
            }
            self.kept_free |= kept_free;
            self.candidates = candidates;
            return Some((framework_role?, chosen?));
        }
        self.candidates = candidates;
        None
    }

    /// Fills in the claims that may want something of the agent, and counts them.
    fn find_candidates(
        &mut self,
        slot: AgentSlot,
        stage: Stage,
        all: bool,
        among: &Among,
        candidates: &mut Bits,
    ) -> usize {
        let short = self.roles.has_quota() && self.surplus(CPUS) < CPUS_MIN && self.surplus(MEM) < MEM_MIN;
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return 0;
        };
        if !agent.active || agent.free.is_empty() {
            return 0;
        }
        if !agent.refused_known {
            let refusals = self.filters.of_agent(slot);
            refusals.refusing(&agent.free, &mut agent.refused);
            agent.refused_known = true;
        }
        let (gpus, remote, is_plain) = (agent.gpus, agent.remote, agent.is_plain);
        let small = !is_worth_offering(&agent.all);
        let lent = !is_plain && agent.free.iter().all(|entry| entry.key().is_revocable());
        let (needy, exhausted) = (self.roles.needy(), self.roles.exhausted());
        let quota = self.roles.has_quota();
        let mut count = 0;
        let mut kept_free = false;
        candidates.fill(self.active.words(), |index| {
            let mut word = self.active.word(index) & !agent.refused.word(index) & among.word(&self.last, index);
            if word == 0 {
                return 0;
            }
            word &= !agent.unfit.word(index);
            if !all {
                word &= self.awake.word(index);
            }
            if gpus {
                word &= self.gpus.word(index);
            }
            if remote {
                word &= self.regions.word(index);
            }
            if lent {
                word &= self.borrowers.word(index);
            }
            if stage == Stage::Guaranteed {
                word &= needy.word(index);
            }
            if small {
                word &= self.choosy.word(index);
            }
            if quota && is_plain {
                let choosy = self.choosy.word(index);
                word &= !exhausted.word(index) | choosy;
                if short {
                    let open = needy.word(index) | choosy;
                    kept_free |= word & !open != 0;
                    word &= open;
                }
            }
            count += word.count_ones() as usize;
            word
        });
        self.kept_free |= kept_free;
        count
    }

    pub(super) fn grant(&mut self, slot: AgentSlot, framework_role: FrameworkRoleSlot, grant: Grant) -> Decision {
        let agent = self.agents[slot.index()].as_mut().expect("it was chosen for");
        let (resources, all, plain) = match grant {
            Grant::Whole => (
                std::mem::take(&mut agent.free),
                std::mem::take(&mut agent.all),
                std::mem::take(&mut agent.plain),
            ),
            Grant::Part(part) => {
                let (all, plain) = self.kinds.both(&part);
                agent.free = agent.free.checked_sub(&part).expect("it is a part of what is free");
                agent.all.subtract(&all);
                agent.plain.subtract(&plain);
                agent.is_plain = agent.free.iter().all(is_plain);
                (part, all, plain)
            }
        };
        agent.refused_known = false;
        self.available.subtract(&plain);
        self.roles.charge(framework_role, &all, &plain);
        Decision {
            agent: slot,
            framework_role,
            resources,
            used_up: false,
        }
    }
}

fn put<T>(list: &mut Vec<Option<T>>, index: usize, entry: T) -> Option<T> {
    if list.len() <= index {
        list.resize_with(index + 1, || None);
    }
    list[index].replace(entry)
}

impl HierarchicalAllocator {
    /// The region of the masters; agents elsewhere are for claims that know of regions. Without it all agents are near.
    pub fn set_region(&mut self, region: Option<&str>) {
        self.region = region.map(str::to_owned);
        for index in 0..self.agents.len() {
            let Some(agent) = &self.agents[index] else { continue };
            let remote = self.is_remote(&agent.facts.describe());
            if let Some(agent) = &mut self.agents[index] {
                agent.remote = remote;
            }
        }
        self.dirty.extend(&self.idle);
    }

    /// An agent came, or its total (with reservations), its attributes or its domain changed.
    pub fn put_agent(&mut self, slot: AgentSlot, description: &AgentDescription<'_>) {
        let facts = Facts {
            total: description.total.clone(),
            hostname: description.hostname.to_owned(),
            attributes: description.attributes.to_vec(),
            domain: description.domain.cloned(),
        };
        if self.agent(slot).is_some_and(|agent| agent.facts == facts) {
            return;
        }
        let known = self.agents.get_mut(slot.index()).and_then(Option::take);
        if let Some(known) = &known {
            self.forget(known);
        }
        let total = description.total;
        let mut agent = known.unwrap_or_else(|| Agent {
            is_plain: true,
            ..Agent::default()
        });
        agent.scalars = self.kinds.sum(total, |entry| entry.key().kind() == Kind::Scalar);
        agent.reserved.clear();
        for entry in total {
            let Some(role) = entry.key().reservation_role() else {
                continue;
            };
            if entry.key().is_revocable() || agent.reserved.iter().any(|(known, _)| known == role) {
                continue;
            }
            let of_role = |entry: &proffer_proto::resources::Entry| {
                entry.key().reservation_role() == Some(role) && !entry.key().is_revocable()
            };
            agent.reserved.push((role.to_owned(), self.kinds.sum(total, of_role)));
        }
        agent.gpus = !total.gpus().is_zero();
        agent.remote = self.is_remote(description);
        agent.unfit.clear();
        for framework_role in self.constrained.iter() {
            if self.is_unfit(framework_role, description) {
                agent.unfit.insert(framework_role);
            }
        }
        agent.facts = facts;
        self.total.add(&agent.scalars);
        if agent.active {
            self.available.add(&agent.plain);
            self.lent.add(&agent.lent);
        }
        for (role, amounts) in &agent.reserved {
            self.roles.reserve(role, amounts);
        }
        put(&mut self.agents, slot.index(), agent);
        self.stirred = true;
        self.roles.set_total(self.total.clone());
        self.dirty.insert(slot.index());
        self.sort_in(slot);
    }

    /// An agent left. What was held there has been credited.
    pub fn remove_agent(&mut self, slot: AgentSlot) {
        let known = self.agents.get_mut(slot.index()).and_then(Option::take);
        if let Some(known) = known {
            self.forget(&known);
            self.roles.set_total(self.total.clone());
        }
        self.filters.forget_agent(slot);
        self.sort_in(slot);
    }

    /// Nothing of an inactive agent is offered, nor kept free for guarantees.
    pub fn set_agent_active(&mut self, slot: AgentSlot, active: bool) {
        if let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) {
            match (agent.active, active) {
                (false, true) => {
                    self.available.add(&agent.plain);
                    self.lent.add(&agent.lent);
                }
                (true, false) => {
                    self.available.subtract(&agent.plain);
                    self.lent.subtract(&agent.lent);
                }
                _ => {}
            }
            agent.active = active;
            if active {
                self.dirty.insert(slot.index());
            }
        }
        self.sort_in(slot);
    }

    /// What is free on an agent now.
    pub fn set_free(&mut self, slot: AgentSlot, free: Resources) {
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return;
        };
        if agent.free == free {
            return;
        }
        // Where there is quota, what a claim is cut to may be other numbers of what is left, which it did not refuse.
        if self.roles.has_quota() || !agent.free.contains(&free) {
            self.dirty.insert(slot.index());
        }
        self.put_free(slot, free);
        self.sort_in(slot);
    }

    /// A claim came, or its wishes changed; the role stays.
    pub fn put_framework_role(&mut self, framework_role: FrameworkRoleSlot, preferences: OfferPreferences) {
        let index = framework_role.index();
        let before = self.framework_roles.get(index).and_then(Option::as_ref);
        if before.is_some_and(|before| before.preferences == preferences) {
            return;
        }
        self.gpus.set(index, preferences.gpus);
        self.regions.set(index, preferences.regions);
        self.borrowers.set(index, preferences.revocable);
        self.choosy.set(index, preferences.minimum.is_some());
        let role = preferences.role.clone();
        let ready = FrameworkRole::new(preferences, &mut self.kinds);
        match put(&mut self.framework_roles, index, ready) {
            None => self.roles.insert(framework_role, &role),
            Some(_) => self.awake.insert(index),
        }
        self.stirred = true;
        self.constrain(framework_role);
    }

    /// A claim left. What it held has been credited.
    pub fn remove_framework_role(&mut self, framework_role: FrameworkRoleSlot) {
        self.set_framework_role_active(framework_role, false);
        self.revive(framework_role);
        if let Some(entry) = self.framework_roles.get_mut(framework_role.index()) {
            *entry = None;
        }
        self.constrain(framework_role);
        self.roles.remove(framework_role);
        let preferences = [&mut self.gpus, &mut self.regions, &mut self.choosy, &mut self.awake];
        for row in preferences
            .into_iter()
            .chain([&mut self.last, &mut self.once, &mut self.borrowers])
        {
            row.remove(framework_role.index());
        }
    }

    /// Nothing is offered to an inactive claim (suppressed, or its framework is away).
    pub fn set_framework_role_active(&mut self, framework_role: FrameworkRoleSlot, active: bool) {
        if self.roles.set_active(framework_role, active) {
            self.active.set(framework_role.index(), active);
            self.awake.set(framework_role.index(), active);
            self.stirred |= active;
        }
    }

    /// When the claim is served; `Regular` for a new one.
    pub fn set_turn(&mut self, framework_role: FrameworkRoleSlot, turn: Turn) {
        self.stirred |= turn != Turn::Last && self.last.contains(framework_role.index());
        self.last.set(framework_role.index(), turn == Turn::Last);
        self.once.set(framework_role.index(), turn == Turn::Once);
    }

    /// How many claims are active.
    pub fn active_framework_roles(&self) -> usize {
        self.roles.active()
    }

    /// The active claim, if there is exactly one.
    pub fn only_active_framework_role(&self) -> Option<FrameworkRoleSlot> {
        let index = (self.active_framework_roles() == 1).then(|| self.active.iter().next())??;
        Some(FrameworkRoleSlot::from_index(index as u32))
    }

    /// Whether somebody may want more than when this was asked last.
    pub fn take_stirred(&mut self) -> bool {
        std::mem::take(&mut self.stirred)
    }

    /// What the claim could have of these resources of the agent if they were free and nobody came before it; `held` where a
    /// claim is charged for them.
    pub fn view(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        held: Option<FrameworkRoleSlot>,
        resources: &Resources,
    ) -> Option<Resources> {
        let held = held.map(|holder| (holder, resources));
        self.as_if_free(agent, held.as_slice(), resources.clone(), |allocator| {
            allocator.verdict(framework_role, agent).ok()
        })
    }

    /// These resources of the agent, which are not free, are lent: unreserved ones can be had back for guarantees.
    pub fn set_lent(&mut self, agent: AgentSlot, lent: &Resources) {
        let (_, plain) = self.kinds.both(lent);
        self.put_lent(agent, plain);
    }

    /// The claim holds more than was decided here, for example a task that a returning agent told of.
    pub fn charge(&mut self, framework_role: FrameworkRoleSlot, resources: &Resources) {
        let (all, plain) = self.kinds.both(resources);
        self.roles.charge(framework_role, &all, &plain);
    }

    /// The claim holds less.
    pub fn credit(&mut self, framework_role: FrameworkRoleSlot, resources: &Resources) {
        let (all, plain) = self.kinds.both(resources);
        self.roles.credit(framework_role, &all, &plain);
    }

    /// How much the claim holds.
    pub fn held(&self, framework_role: FrameworkRoleSlot) -> Quantities {
        self.named(&self.roles.held(framework_role))
    }

    /// Gives a role a weight in thousandths, at least 1; `None` for the default, 1000.
    pub fn set_weight(&mut self, role: &str, weight: Option<u64>) {
        self.roles.set_weight(role, weight);
    }

    /// Gives a role a quota, or takes it away. What is consumed already stays, even where it is more than the limit.
    pub fn set_quota(&mut self, role: &str, quota: Option<Quota>) {
        let quota = quota.map(|quota| {
            let mut guarantees = Amounts::default();
            for (name, amount) in &quota.guarantees {
                guarantees.raise(self.kinds.intern(name), amount.thousandths());
            }
            let limits = quota.limits.iter();
            let limits = limits.map(|(name, amount)| (self.kinds.intern(name), amount.thousandths()));
            (guarantees, limits.collect())
        });
        self.roles.set_quota(role, quota);
    }

    /// What of its quota a role consumes; also of roles without quota, which count for those above them.
    pub fn consumed(&self, role: &str) -> Quantities {
        self.named(&self.roles.consumed(role))
    }

    /// Until then the claim is not to be offered these resources of the agent, nor a part of them.
    pub fn refuse(
        &mut self,
        framework_role: FrameworkRoleSlot,
        agent: AgentSlot,
        resources: Resources,
        until: Timestamp,
    ) {
        let state = self.agents.get_mut(agent.index()).and_then(Option::as_mut);
        if let Some(state) = state
            && resources.contains(&state.free)
        {
            state.refused.insert(framework_role.index());
        }
        if self.filters.refuse(framework_role, agent, resources, until) {
            // What was refused before it may be offered again.
            self.ask_again(agent);
        }
    }

    /// Forgets what the claim refused.
    pub fn revive(&mut self, framework_role: FrameworkRoleSlot) {
        let agents = self.filters.forget_framework_role(framework_role);
        for agent in &agents {
            if let Some(agent) = self.agents.get_mut(agent.index()).and_then(Option::as_mut) {
                agent.refused.remove(framework_role.index());
            }
        }
        if !agents.is_empty() {
            self.awake.insert(framework_role.index());
            self.stirred = true;
        }
    }

    /// No refusal ends before this.
    pub fn next_expiry(&self) -> Option<Timestamp> {
        self.filters.next_end()
    }

    /// Ends the refusals that are over.
    pub fn expire(&mut self, now: Timestamp) {
        for agent in self.filters.expire(now) {
            self.ask_again(agent);
        }
    }

    /// Decides about everything that may have changed since the last call; one decision for each claim and agent.
    pub fn allocate(&mut self, decisions: &mut Vec<Decision>) {
        self.prepare();
        self.visits();
        if !self.visited.is_empty() {
            self.stirred = true;
            let visited = std::mem::take(&mut self.visited);
            for (_, slot, all) in &visited {
                self.settle(*slot, *all, decisions);
                self.sort_in(*slot);
                self.dirty.remove(slot.index());
            }
            self.visited = visited;
            self.visited.clear();
        }
        self.awake.clear();
        if self.kept_free {
            for kind in 0..self.kinds.len() {
                *self.surplus_then.at(kind) = self.surplus(kind);
            }
        }
    }

    /// What is free on an agent.
    pub fn free(&self, agent: AgentSlot) -> Option<&Resources> {
        Some(&self.agent(agent)?.free)
    }

    /// Whether the claim may hold anything of the agent: that is active, and as its wishes ask.
    pub fn is_open(&self, framework_role: FrameworkRoleSlot, agent: AgentSlot) -> bool {
        self.open(framework_role, agent).is_some()
    }

    /// Whether the claim refused these resources of the agent.
    pub fn refuses(&self, framework_role: FrameworkRoleSlot, agent: AgentSlot, resources: &Resources) -> bool {
        self.filters.of_agent(agent).refuses(framework_role, resources)
    }

    /// Says what is inconsistent inside.
    ///
    /// # Errors
    /// A sentence about the first thing that does not hold.
    pub fn check(&self) -> Result<(), String> {
        let (mut available, mut lent) = (Amounts::default(), Amounts::default());
        for (index, agent) in self.agents.iter().enumerate() {
            let slot = AgentSlot::from_index(index as u32);
            let idle = agent
                .as_ref()
                .is_some_and(|agent| agent.active && !agent.free.is_empty());
            if idle != self.idle.contains(index) {
                return Err(format!("{slot:?} is idle: {idle}, but is not counted so"));
            }
            let Some(agent) = agent else { continue };
            if agent.active {
                available.add(&agent.plain);
                lent.add(&agent.lent);
            }
            let mut refused = Bits::default();
            self.filters.of_agent(slot).refusing(&agent.free, &mut refused);
            if agent.refused_known && !refused.iter().eq(agent.refused.iter()) {
                return Err(format!("who refused {slot:?} is out of date"));
            }
        }
        if available != self.available {
            return Err("what is free is out of date".to_owned());
        }
        if lent != self.lent {
            return Err("what is lent is out of date".to_owned());
        }
        self.filters.check()?;
        self.roles.check()
    }
}

impl HierarchicalAllocator {
    /// Takes over what is free on an agent, and nothing else.
    pub(super) fn put_free(&mut self, slot: AgentSlot, free: Resources) {
        let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) else {
            return;
        };
        let (all, plain) = self.kinds.both(&free);
        if agent.active {
            self.available.subtract(&agent.plain);
            self.available.add(&plain);
        }
        (agent.all, agent.plain) = (all, plain);
        agent.is_plain = free.iter().all(is_plain);
        agent.free = free;
        agent.refused_known = false;
    }

    /// Refusals about an agent ended.
    fn ask_again(&mut self, slot: AgentSlot) {
        self.stirred = true;
        if let Some(agent) = self.agents.get_mut(slot.index()).and_then(Option::as_mut) {
            agent.refused_known = false;
            self.dirty.insert(slot.index());
            self.sort_in(slot);
        }
    }

    fn named(&self, amounts: &Amounts) -> Quantities {
        let mut named = Quantities::default();
        for (kind, amount) in amounts.iter() {
            named.raise(self.kinds.name(kind), amount);
        }
        named
    }
}
