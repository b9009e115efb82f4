//! What one claim may be offered of one agent: the same question for decisions and for explanations.

use proffer_proto::resources::{Entry, Resources};
use proffer_proto::roles::is_below;

use super::hierarchical::{Agent, HierarchicalAllocator};
use super::resource_vector::{Amounts, CPUS, Kinds, MEM, is_plain};
use super::{AgentSlot, CPUS_MIN, FrameworkRoleSlot, MEM_MIN, OfferPreferences, Quantities, Reason, Shape, Slot};
use crate::state::time::Timestamp;

/// Who is served.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Claims below guarantees that are not met, up to these.
    Guaranteed,
    /// All, within what need not be kept free.
    Fair,
}

/// What a claim may have of what is free on an agent.
#[derive(Debug)]
pub(super) enum Grant {
    Whole,
    Part(Resources),
}

/// Why it may have nothing; see [`Reason`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Lack {
    Reserved,
    Refused(Timestamp),
    TooSmall,
    NoShapeFits,
    Limit,
    Headroom,
}

/// A claim's wishes, made ready.
#[derive(Debug)]
pub(super) struct FrameworkRole {
    pub(super) preferences: OfferPreferences,
    minimum: Option<Vec<Amounts>>,
    pub(super) shapes: Option<Vec<(Option<AgentSlot>, Amounts)>>,
}

/// What may be offered, and what kept more from being offered.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) grant: Result<Grant, Lack>,
    pub(super) by_limit: bool,
    pub(super) by_headroom: bool,
}

impl FrameworkRole {
    pub(super) fn new(preferences: OfferPreferences, kinds: &mut Kinds) -> Self {
        let mut dense = |quantities: &Quantities| {
            let mut amounts = Amounts::default();
            for (name, amount) in quantities.iter() {
                amounts.raise(kinds.intern(name), amount);
            }
            amounts
        };
        let minimum = preferences.minimum.as_ref();
        let minimum = minimum.map(|list| list.iter().map(&mut dense).collect());
        let mut ready = |shape: &Shape| (shape.agent, dense(&shape.resources));
        let shapes = preferences.demand.as_ref().map(|shapes| {
            let wanted = shapes.iter().filter(|shape| shape.count > 0);
            wanted.map(&mut ready).collect()
        });
        FrameworkRole {
            preferences,
            minimum,
            shapes,
        }
    }

    /// Whether this much is worth offering.
    pub(super) fn is_enough(&self, amounts: &Amounts) -> bool {
        match &self.minimum {
            None => is_worth_offering(amounts),
            Some(minimum) => {
                !amounts.is_zero() && (minimum.is_empty() || minimum.iter().any(|least| amounts.contains(least)))
            }
        }
    }

    fn fits(&self, agent: AgentSlot, amounts: &Amounts) -> bool {
        let Some(shapes) = &self.shapes else { return true };
        let mut here = shapes.iter().filter(|(at, _)| at.is_none_or(|at| at == agent));
        here.any(|(_, shape)| amounts.contains(shape))
    }

    /// Whether an entry that is not plain is open to the claim.
    fn may_have(&self, entry: &Entry) -> bool {
        let key = entry.key();
        let role = key.reservation_role();
        (self.preferences.revocable || !key.is_revocable())
            && (!self.preferences.plainly_reserved || key.reservations().len() < 2)
            && role
                .is_none_or(|reserved| reserved == self.preferences.role || is_below(&self.preferences.role, reserved))
    }
}

/// To who asks for no minimum of its own.
pub(super) fn is_worth_offering(amounts: &Amounts) -> bool {
    amounts.get(CPUS) >= CPUS_MIN || amounts.get(MEM) >= MEM_MIN
}

impl HierarchicalAllocator {
    /// What is free of a kind and need not be kept free for guarantees.
    pub(super) fn surplus(&self, kind: usize) -> u64 {
        let required = self.roles.required().map_or(0, |required| required.get(kind));
        // What is lent comes back to whom it is kept for.
        let kept = required.saturating_sub(self.lent.get(kind));
        self.available.get(kind).saturating_sub(kept)
    }

    /// What the claim may be offered of the agent, its wishes about agents and its refusal of all that is free aside.
    pub(super) fn offerable(
        &self,
        slot: FrameworkRoleSlot,
        framework_role: &FrameworkRole,
        at: AgentSlot,
        agent: &Agent,
        stage: Stage,
    ) -> Outcome {
        let mut outcome = Outcome {
            grant: Ok(Grant::Whole),
            by_limit: false,
            by_headroom: false,
        };
        let bound = self.bound(slot, agent, stage, &mut outcome);
        if outcome.grant.is_err() {
            return outcome;
        }
        if agent.is_plain {
            let most = match &bound {
                None => &agent.all,
                Some(bound) => &agent.plain.lesser(bound),
            };
            if let Err(reason) = Self::is_of_use(framework_role, at, agent, most, &outcome) {
                outcome.grant = Err(reason);
                return outcome;
            }
            if bound.is_none() {
                return outcome;
            }
        }
        let part = self.part(framework_role, agent, bound);
        outcome.grant = self.accepts(slot, framework_role, at, agent, part, &outcome);
        outcome
    }

    /// How much of each kind of what is plain may be had; `None` for all of it.
    pub(super) fn bound(
        &self,
        framework_role: FrameworkRoleSlot,
        agent: &Agent,
        stage: Stage,
        outcome: &mut Outcome,
    ) -> Option<Amounts> {
        if !self.roles.has_quota() {
            return None;
        }
        let mut bound = self.roles.left(framework_role, self.kinds.len());
        let entitled = if self.roles.needy().contains(framework_role.index()) {
            self.roles.entitled(framework_role)
        } else {
            Amounts::default()
        };
        let (mut cut, mut serves) = (false, false);
        for (kind, free) in agent.plain.iter() {
            let room = if stage == Stage::Guaranteed && self.roles.is_guaranteed(framework_role, kind) {
                entitled.get(kind)
            } else {
                entitled.get(kind).saturating_add(self.surplus(kind))
            };
            let bound = bound.at(kind);
            outcome.by_limit |= *bound < free;
            outcome.by_headroom |= room < free && stage == Stage::Fair;
            *bound = (*bound).min(room);
            cut |= *bound < free;
            serves |= *bound > 0 && entitled.get(kind) > 0;
        }
        if stage == Stage::Guaranteed && !serves {
            outcome.grant = Err(Lack::Headroom);
        }
        cut.then_some(bound)
    }

    /// The entries of what is free that the claim may have, cut to the bound.
    pub(super) fn part(&self, framework_role: &FrameworkRole, agent: &Agent, mut bound: Option<Amounts>) -> Resources {
        agent.free.bounded(|entry| {
            if !is_plain(entry) {
                return (!framework_role.may_have(entry)).then_some(0);
            }
            let left = bound.as_mut()?;
            let kind = self.kinds.find(entry.name())?;
            let (bound, amount) = (left.get(kind), entry.thousandths());
            if amount <= bound || !entry.is_whole() {
                left.lower(kind, amount.min(bound));
            }
            Some(bound)
        })
    }

    /// Whether so much is worth offering and of use.
    fn is_of_use(
        framework_role: &FrameworkRole,
        at: AgentSlot,
        agent: &Agent,
        amounts: &Amounts,
        outcome: &Outcome,
    ) -> Result<(), Lack> {
        let lacking = if !framework_role.is_enough(amounts) {
            Lack::TooSmall
        } else if !framework_role.fits(at, amounts) {
            Lack::NoShapeFits
        } else {
            return Ok(());
        };
        // Was it quota that made it too small?
        let whole = framework_role.is_enough(&agent.all) && framework_role.fits(at, &agent.all);
        Err(match whole {
            true if outcome.by_limit => Lack::Limit,
            true if outcome.by_headroom => Lack::Headroom,
            _ => lacking,
        })
    }

    fn accepts(
        &self,
        slot: FrameworkRoleSlot,
        framework_role: &FrameworkRole,
        at: AgentSlot,
        agent: &Agent,
        part: Resources,
        outcome: &Outcome,
    ) -> Result<Grant, Lack> {
        if part.is_empty() && !outcome.by_limit && !outcome.by_headroom {
            return Err(Lack::Reserved);
        }
        let mut amounts = Amounts::default();
        for entry in &part {
            if let Some(kind) = self.kinds.find(entry.name()) {
                amounts.raise(kind, entry.thousandths());
            }
        }
        Self::is_of_use(framework_role, at, agent, &amounts, outcome)?;
        let refused = self.filters.of_agent(at);
        if refused.refuses(slot, &part) {
            return Err(Lack::Refused(refused.until(slot, &part).unwrap_or_default()));
        }
        Ok(Grant::Part(part))
    }

    /// The limit that leaves the least of what is free.
    fn limit(&self, framework_role: FrameworkRoleSlot, agent: &Agent) -> Option<Reason> {
        let left = self.roles.left(framework_role, self.kinds.len());
        let short = agent.plain.iter().filter(|(kind, free)| left.get(*kind) < *free);
        let (kind, _) = short.min_by_key(|(kind, _)| (left.get(*kind), *kind))?;
        Some(Reason::Limit {
            role: self.roles.tightest(framework_role, kind)?,
            resource: self.kinds.name(kind).to_owned(),
        })
    }

    /// What the claim would be offered of what is free on the agent if no other came before it, or why nothing.
    ///
    /// # Errors
    /// The first reason in the order of [`Reason`]'s variants that holds, but refusals and sizes after limits.
    pub fn verdict(&self, slot: FrameworkRoleSlot, at: AgentSlot) -> Result<Resources, Reason> {
        let agent = self
            .agent(at)
            .filter(|agent| agent.active)
            .ok_or(Reason::AgentInactive)?;
        let framework_role = self.framework_roles.get(slot.index()).and_then(Option::as_ref);
        let framework_role = framework_role
            .filter(|_| self.roles.is_active(slot))
            .ok_or(Reason::FrameworkRoleInactive)?;
        if agent.free.is_empty() {
            return Err(Reason::NothingFree);
        }
        if agent.gpus && !framework_role.preferences.gpus {
            return Err(Reason::Gpus);
        }
        if agent.remote && !framework_role.preferences.regions {
            return Err(Reason::Region);
        }
        if agent.unfit.contains(slot.index()) {
            return Err(Reason::Constraints);
        }
        if let Some(until) = self.filters.of_agent(at).until(slot, &agent.free) {
            return Err(Reason::Refused(until));
        }
        match self.offerable(slot, framework_role, at, agent, Stage::Fair).grant {
            Ok(Grant::Whole) => Ok(agent.free.clone()),
            Ok(Grant::Part(part)) => Ok(part),
            Err(Lack::Reserved) => Err(Reason::Reserved),
            Err(Lack::Refused(until)) => Err(Reason::Refused(until)),
            Err(Lack::TooSmall) => Err(Reason::TooSmall),
            Err(Lack::NoShapeFits) => Err(Reason::NoShapeFits),
            Err(Lack::Headroom) => Err(Reason::Headroom),
            Err(Lack::Limit) => Err(self.limit(slot, agent).unwrap_or(Reason::TooSmall)),
        }
    }
}
