//! The resources that one member of a gang, or one task of declared demand, needs.

use proffer_proto::networks::FIRST_DYNAMIC_PORT;
use proffer_proto::resources::{Entry, Ranges, Resources};

use crate::state::slots::AgentSlot;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct MemberShape {
    /// Restricts the member to one agent.
    pub(crate) agent: Option<AgentSlot>,
    /// The resources, without an allocation role.
    pub(crate) resources: Resources,
    /// The number of additional ports, chosen from the free ones.
    pub(crate) ports: u64,
    /// True if only the amounts of `resources` matter, so that reserved resources serve as well.
    pub(crate) is_amounts: bool,
}

impl MemberShape {
    /// Creates the shape of a request, in which only the number of ports matters.
    pub(crate) fn from_request(agent: Option<AgentSlot>, resources: &Resources) -> Self {
        let is_ports = |entry: &Entry| entry.name() == "ports";
        let ports = resources.iter().filter(|entry| is_ports(entry));
        MemberShape {
            agent,
            resources: resources.filter(|entry| !is_ports(entry)).unallocate(),
            ports: ports.map(|entry| entry.thousandths().div_ceil(1000)).sum(),
            is_amounts: true,
        }
    }

    /// Returns true if the member could use this entry.
    pub(crate) fn can_use(&self, entry: &Entry) -> bool {
        is_interchangeable(entry) || !self.is_amounts && !entry.key().is_revocable()
    }

    /// Selects a member's resources from `available`, or returns `None` if they do not suffice.
    pub(crate) fn select_from(&self, available: &Resources) -> Option<Resources> {
        let (part, is_complete) = self.part_of(available);
        is_complete.then_some(part)
    }

    /// Returns as much of a member's resources as `available` has, and whether that is all of them.
    pub(crate) fn part_of(&self, available: &Resources) -> (Resources, bool) {
        let (part, is_complete) = match self.is_amounts {
            true => self.amounts_of(available),
            false => (available.common(&self.resources), available.contains(&self.resources)),
        };
        if self.ports == 0 {
            return (part, is_complete);
        }
        let unreserved = available.without(&part).unreserved().non_revocable();
        match choose_ports(&unreserved.ports(), self.ports) {
            Some(ports) => (part + &Resources::of_ranges("ports", ports), is_complete),
            None => (part, false),
        }
    }

    /// Returns true if `part` has some of every kind of the member's resources.
    pub(crate) fn has_every_kind(&self, part: &Resources) -> bool {
        let has = |entry: &Entry| part.iter().any(|found| found.name() == entry.name());
        self.resources.iter().all(has)
    }

    /// Takes the amounts from reserved resources first.
    fn amounts_of(&self, available: &Resources) -> (Resources, bool) {
        let needs = self.resources.iter();
        let mut missing: Vec<(&str, u64)> = needs.map(|entry| (entry.name(), entry.thousandths())).collect();
        let mut part = Resources::new();
        for is_reserved in [true, false] {
            part += available.bounded(|entry| {
                let is_due = entry.key().reservations().is_empty() != is_reserved && self.can_use(entry);
                let need = missing
                    .iter_mut()
                    .find(|(name, amount)| *name == entry.name() && *amount > 0);
                let Some((_, amount)) = need.filter(|_| is_due) else {
                    return Some(0);
                };
                let taken = entry.thousandths().min(*amount);
                *amount -= taken;
                Some(taken)
            });
        }
        (part, missing.iter().all(|(_, amount)| *amount == 0))
    }
}

/// Returns true if the entry serves any task that needs its amount. A volume or a labelled reservation belongs to a
/// certain task, so only a member that names it can use it.
pub(crate) fn is_interchangeable(entry: &Entry) -> bool {
    let key = entry.key();
    let mut reservations = key.reservations().iter();
    let is_labelled = reservations.any(|reservation| !reservation.labels.is_empty());
    !(key.is_revocable() || is_labelled || key.volume_id().is_some() || entry.is_indivisible())
}

/// Lower ports are usually offered for tasks that request them by number, so they are the last choice.
fn choose_ports(free: &Ranges, count: u64) -> Option<Ranges> {
    let high = Ranges::from_intervals([(u64::from(FIRST_DYNAMIC_PORT), u16::MAX.into())]).ok()?;
    free.intersection(&high).lowest(count).or_else(|| free.lowest(count))
}
