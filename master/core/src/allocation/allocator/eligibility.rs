//! Offer eligibility: which of an agent's free resources a framework role may be offered. Allocation and EXPLAIN share
//! this code. A *framework role* is one framework in one of its roles, the recipient of offers. *Plain* resources are
//! neither reserved nor revocable.

use proffer_proto::resources::{Entry, Resources};
use proffer_proto::roles::is_below;

use super::hierarchical::{Agent, HierarchicalAllocator};
use super::resource_vector::{CPUS, MEM, ResourceKinds, ResourceVector, is_plain};
use super::{AgentSlot, CPUS_MIN, FrameworkRoleSlot, MEM_MIN, OfferPreferences, Quantities, Reason, Shape, Slot};
use crate::state::time::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Serves the framework roles whose quota guarantee is not met yet, up to that guarantee.
    Guaranteed,
    /// Serves all framework roles from the resources that are not kept free for quota guarantees.
    Fair,
}

/// The part of an agent's free resources that a framework role may be offered.
#[derive(Debug)]
pub(super) enum Grant {
    Whole,
    Part(Resources),
}

/// The reason why nothing may be offered. `Limit` and `Headroom` come from quota: see [`Eligibility`].
#[derive(Debug, Clone, Copy)]
pub(super) enum Ineligible {
    Reserved,
    Filtered(Timestamp),
    TooSmall,
    NoShapeFits,
    Limit,
    Headroom,
}

/// A framework role's offer preferences, with amounts converted to dense vectors.
#[derive(Debug)]
pub(super) struct FrameworkRole {
    pub(super) preferences: OfferPreferences,
    /// The minimum offer sizes, of which an offer must contain one.
    minimum: Option<Vec<ResourceVector>>,
    /// The task sizes (*shapes*) that the framework has requested, each optionally bound to one agent.
    pub(super) shapes: Option<Vec<(Option<AgentSlot>, ResourceVector)>>,
}

/// The resources to grant, and whether a quota limit or the *headroom* (the amount kept free for unmet quota
/// guarantees) reduced them.
#[derive(Debug)]
pub(super) struct Eligibility {
    pub(super) grant: Result<Grant, Ineligible>,
    pub(super) reduced_by_limit: bool,
    pub(super) reduced_by_headroom: bool,
}

impl Eligibility {
    /// All free resources, before any check.
    pub(super) const WHOLE: Self = Eligibility {
        grant: Ok(Grant::Whole),
        reduced_by_limit: false,
        reduced_by_headroom: false,
    };
}

impl FrameworkRole {
    pub(super) fn new(preferences: OfferPreferences, kinds: &mut ResourceKinds) -> Self {
        let mut to_vector = |quantities: &Quantities| {
            let mut amounts = ResourceVector::default();
            for (name, amount) in quantities.iter() {
                amounts.increase(kinds.intern(name), amount);
            }
            amounts
        };
        let minimum = preferences.minimum.as_ref();
        let minimum = minimum.map(|list| list.iter().map(&mut to_vector).collect());
        let mut to_dense_shape = |shape: &Shape| (shape.agent, to_vector(&shape.resources));
        let shapes = preferences.demand.as_ref().map(|shapes| {
            let wanted = shapes.iter().filter(|shape| shape.count > 0);
            wanted.map(&mut to_dense_shape).collect()
        });
        FrameworkRole {
            preferences,
            minimum,
            shapes,
        }
    }

    /// Returns true if the amounts meet the minimum offer size.
    pub(super) fn meets_minimum(&self, amounts: &ResourceVector) -> bool {
        match &self.minimum {
            None => meets_default_minimum(amounts),
            Some(minimum) => {
                !amounts.is_zero() && (minimum.is_empty() || minimum.iter().any(|required| amounts.contains(required)))
            }
        }
    }

    fn fits(&self, agent: AgentSlot, amounts: &ResourceVector) -> bool {
        let Some(shapes) = &self.shapes else { return true };
        let mut local_shapes = shapes
            .iter()
            .filter(|(agent_slot, _)| agent_slot.is_none_or(|agent_slot| agent_slot == agent));
        local_shapes.any(|(_, shape)| amounts.contains(shape))
    }

    /// Returns true if the framework role may use this reserved or revocable entry.
    fn may_use(&self, entry: &Entry) -> bool {
        let key = entry.key();
        let role = key.reservation_role();
        (self.preferences.revocable || !key.is_revocable())
            && (!self.preferences.no_refinement || key.reservations().len() < 2)
            && role
                .is_none_or(|reserved| reserved == self.preferences.role || is_below(&self.preferences.role, reserved))
    }
}

pub(super) fn meets_default_minimum(amounts: &ResourceVector) -> bool {
    amounts.get(CPUS) >= CPUS_MIN || amounts.get(MEM) >= MEM_MIN
}

impl HierarchicalAllocator {
    /// Returns the free amount of a resource kind that is not set aside for guarantees.
    pub(super) fn surplus(&self, kind: usize) -> u64 {
        let required = self.roles.headroom().map_or(0, |required| required.get(kind));
        // Resources that are lent as revocable can be preempted at any time, so they count as part of the headroom.
        let headroom = required.saturating_sub(self.lent.get(kind));
        self.available.get(kind).saturating_sub(headroom)
    }

    /// Computes what the framework role may be offered on the agent. The caller must already have checked the GPU,
    /// region and constraint preferences, and the offer filters that cover all free resources.
    pub(super) fn offerable(
        &self,
        slot: FrameworkRoleSlot,
        framework_role: &FrameworkRole,
        agent_slot: AgentSlot,
        agent: &Agent,
        stage: Stage,
    ) -> Eligibility {
        let mut eligibility = Eligibility::WHOLE;
        let bound = self.quota_bound(slot, agent_slot, agent, stage, &mut eligibility);
        if eligibility.grant.is_err() {
            return eligibility;
        }
        if agent.is_plain {
            let max_amounts = match &bound {
                None => &agent.free_amounts,
                Some(bound) => &agent.free_plain.elementwise_min(bound),
            };
            if let Err(reason) =
                Self::check_size_and_demand(framework_role, agent_slot, agent, max_amounts, &eligibility)
            {
                eligibility.grant = Err(reason);
                return eligibility;
            }
            if bound.is_none() {
                return eligibility;
            }
        }
        let part = self.usable_within_bound(framework_role, agent, bound);
        eligibility.grant = self.check_grant(slot, framework_role, agent_slot, agent, part, &eligibility);
        eligibility
    }

    /// Returns the quota's bound on each kind of plain resource, or `None` if quota allows all that is free.
    pub(super) fn quota_bound(
        &self,
        framework_role: FrameworkRoleSlot,
        agent_slot: AgentSlot,
        agent: &Agent,
        stage: Stage,
        eligibility: &mut Eligibility,
    ) -> Option<ResourceVector> {
        if !self.roles.has_quota() {
            return None;
        }
        let mut bound = self.roles.remaining_limit(framework_role, self.kinds.len());
        // A role that wants no offers can still launch a gang.
        let is_inactive = !self.active.contains(framework_role.index());
        let entitled = if is_inactive || self.roles.under_guarantee().contains(framework_role.index()) {
            self.roles.entitled(framework_role)
        } else {
            ResourceVector::default()
        };
        // A role may take the pieces of others for its own guarantee, or two guarantees could block each other.
        let beside_pieces = self.kept_for_others(framework_role, agent_slot).map(|kept| {
            let mut rest = self.headroom_on(agent_slot);
            rest.subtract(&kept);
            rest
        });
        let (mut is_reduced, mut serves_guarantee) = (false, false);
        for (kind, free) in agent.free_plain.iter() {
            let allowed = if stage == Stage::Guaranteed && self.roles.is_guaranteed(framework_role, kind) {
                entitled.get(kind)
            } else {
                entitled.get(kind).saturating_add(self.surplus(kind))
            };
            let allowed = beside_pieces
                .as_ref()
                .map_or(allowed, |rest| allowed.min(rest.get(kind).max(entitled.get(kind))));
            let bound = bound.at(kind);
            eligibility.reduced_by_limit |= *bound < free;
            eligibility.reduced_by_headroom |= allowed < free && stage == Stage::Fair;
            *bound = (*bound).min(allowed);
            is_reduced |= *bound < free;
            serves_guarantee |= *bound > 0 && entitled.get(kind) > 0;
        }
        if stage == Stage::Guaranteed && !serves_guarantee {
            eligibility.grant = Err(Ineligible::Headroom);
        }
        is_reduced.then_some(bound)
    }

    /// Returns the free resources that the framework role may use, cut to the bound.
    pub(super) fn usable_within_bound(
        &self,
        framework_role: &FrameworkRole,
        agent: &Agent,
        mut bound: Option<ResourceVector>,
    ) -> Resources {
        agent.free.bounded(|entry| {
            if !is_plain(entry) {
                return (!framework_role.may_use(entry)).then_some(0);
            }
            let remaining = bound.as_mut()?;
            let kind = self.kinds.find(entry.name())?;
            let (bound, amount) = (remaining.get(kind), entry.thousandths());
            if amount <= bound || !entry.is_indivisible() {
                remaining.decrease(kind, amount.min(bound));
            }
            Some(bound)
        })
    }

    /// Checks the amounts against the minimum offer size and the declared demand.
    fn check_size_and_demand(
        framework_role: &FrameworkRole,
        agent_slot: AgentSlot,
        agent: &Agent,
        amounts: &ResourceVector,
        eligibility: &Eligibility,
    ) -> Result<(), Ineligible> {
        let reason = if !framework_role.meets_minimum(amounts) {
            Ineligible::TooSmall
        } else if !framework_role.fits(agent_slot, amounts) {
            Ineligible::NoShapeFits
        } else {
            return Ok(());
        };
        // Blame quota if the uncut resources would have passed.
        let unreduced_passes =
            framework_role.meets_minimum(&agent.free_amounts) && framework_role.fits(agent_slot, &agent.free_amounts);
        Err(match unreduced_passes {
            true if eligibility.reduced_by_limit => Ineligible::Limit,
            true if eligibility.reduced_by_headroom => Ineligible::Headroom,
            _ => reason,
        })
    }

    fn check_grant(
        &self,
        slot: FrameworkRoleSlot,
        framework_role: &FrameworkRole,
        agent_slot: AgentSlot,
        agent: &Agent,
        part: Resources,
        eligibility: &Eligibility,
    ) -> Result<Grant, Ineligible> {
        if part.is_empty() && !eligibility.reduced_by_limit && !eligibility.reduced_by_headroom {
            return Err(Ineligible::Reserved);
        }
        let amounts = self.amounts(&part);
        Self::check_size_and_demand(framework_role, agent_slot, agent, &amounts, eligibility)?;
        let filters = self.filters.for_agent(agent_slot);
        if filters.is_filtered(slot, &part) {
            return Err(Ineligible::Filtered(filters.until(slot, &part).unwrap_or_default()));
        }
        Ok(Grant::Part(part))
    }

    /// Returns the quota limit that leaves the least room for the agent's free resources.
    fn limit_reason(&self, framework_role: FrameworkRoleSlot, agent: &Agent) -> Option<Reason> {
        let remaining = self.roles.remaining_limit(framework_role, self.kinds.len());
        let limited_kinds = agent
            .free_plain
            .iter()
            .filter(|(kind, free)| remaining.get(*kind) < *free);
        let (kind, _) = limited_kinds.min_by_key(|(kind, _)| (remaining.get(*kind), *kind))?;
        Some(Reason::Limit {
            role: self.roles.tightest_limit(framework_role, kind)?,
            resource: self.kinds.name(kind).to_owned(),
        })
    }

    /// Returns what the framework role would be offered on the agent if it were served first.
    ///
    /// # Errors
    /// The first [`Reason`] that applies, in the order of its variants, except that limits precede filters and sizes.
    pub fn check_eligibility(&self, slot: FrameworkRoleSlot, agent_slot: AgentSlot) -> Result<Resources, Reason> {
        let agent = self
            .agent(agent_slot)
            .filter(|agent| agent.active)
            .ok_or(Reason::AgentInactive)?;
        let framework_role = self.framework_role(slot);
        let framework_role = framework_role
            .filter(|_| self.roles.is_active(slot))
            .ok_or(Reason::FrameworkRoleInactive)?;
        if agent.free.is_empty() {
            return Err(Reason::NothingFree);
        }
        if agent.has_gpus && !framework_role.preferences.gpus {
            return Err(Reason::Gpus);
        }
        if agent.is_remote && !framework_role.preferences.regions {
            return Err(Reason::Region);
        }
        if agent.rejected_by.contains(slot.index()) {
            return Err(Reason::Constraints);
        }
        if let Some(until) = self.filters.for_agent(agent_slot).until(slot, &agent.free) {
            return Err(Reason::Filtered(until));
        }
        match self
            .offerable(slot, framework_role, agent_slot, agent, Stage::Fair)
            .grant
        {
            Ok(Grant::Whole) => Ok(agent.free.clone()),
            Ok(Grant::Part(part)) => Ok(part),
            Err(Ineligible::Reserved) => Err(Reason::Reserved),
            Err(Ineligible::Filtered(until)) => Err(Reason::Filtered(until)),
            Err(Ineligible::TooSmall) => Err(Reason::TooSmall),
            Err(Ineligible::NoShapeFits) => Err(Reason::NoShapeFits),
            Err(Ineligible::Headroom) => Err(Reason::Headroom),
            Err(Ineligible::Limit) => Err(self.limit_reason(slot, agent).unwrap_or(Reason::TooSmall)),
        }
    }
}
