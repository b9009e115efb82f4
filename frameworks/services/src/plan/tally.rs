//! Counts and indexes over the slots of a service.
//!
//! They are updated slot by slot, so that the cost of a step does not depend on the number of instances.

use std::collections::{BTreeMap, BTreeSet};

use super::Millis;

/// What is counted of the slots.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    pub(super) standings: BTreeMap<u32, Standing>,
    /// Missing ones, by when they are due.
    pub(super) missing: BTreeSet<(Millis, u32)>,
    /// Of those, the ones for which no offers were asked.
    pub(super) unasked: BTreeSet<(Millis, u32)>,
    /// When time next changes a slot: its task on a silent agent is given up, or its failures expire.
    pub(super) timers: BTreeSet<(Millis, u32)>,
    pub(super) alive: u32,
    pub(super) ready: u32,
    /// Of those that are ready, the ones that requests are to reach.
    pub(super) serving: u32,
    /// Those that are ready and have the version.
    pub(super) current: u32,
    /// The same, by when they became ready.
    pub(super) ready_since: BTreeSet<(Millis, u32)>,
    /// Of those, the ones at wanted indices.
    pub(super) renewed: u32,
    /// Those of older versions of which nothing was heard yet.
    pub(super) outdated_unknown: u32,
    pub(super) outdated_ready: BTreeSet<u32>,
    pub(super) outdated_unready: BTreeSet<u32>,
}

/// How one slot is counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Standing {
    pub(super) missing: Option<Millis>,
    pub(super) timer: Option<Millis>,
    pub(super) alive: bool,
    pub(super) known: bool,
    pub(super) ready: bool,
    pub(super) serving: bool,
    pub(super) current: bool,
    pub(super) ready_since: Option<Millis>,
    pub(super) renewed: bool,
    pub(super) outdated: bool,
}

impl Tally {
    /// Replaces how a slot is counted.
    pub(super) fn count(&mut self, index: u32, new: Standing) {
        let old = match new == Standing::default() {
            true => self.standings.remove(&index),
            false => self.standings.insert(index, new),
        };
        let old = old.unwrap_or_default();
        if old == new {
            return;
        }
        if old.missing != new.missing {
            for set in [&mut self.missing, &mut self.unasked] {
                old.missing.map(|due| set.remove(&(due, index)));
                new.missing.map(|due| set.insert((due, index)));
            }
        }
        old.timer.map(|at| self.timers.remove(&(at, index)));
        new.timer.map(|at| self.timers.insert((at, index)));
        old.ready_since.map(|at| self.ready_since.remove(&(at, index)));
        new.ready_since.map(|at| self.ready_since.insert((at, index)));
        self.alive = self.alive + u32::from(new.alive) - u32::from(old.alive);
        self.ready = self.ready + u32::from(new.ready) - u32::from(old.ready);
        self.serving = self.serving + u32::from(new.serving) - u32::from(old.serving);
        self.current = self.current + u32::from(new.current) - u32::from(old.current);
        self.renewed = self.renewed + u32::from(new.renewed) - u32::from(old.renewed);
        let unknown = |standing: &Standing| u32::from(standing.outdated && !standing.known);
        self.outdated_unknown = self.outdated_unknown + unknown(&new) - unknown(&old);
        self.outdated_ready.remove(&index);
        self.outdated_unready.remove(&index);
        if new.outdated && new.ready {
            self.outdated_ready.insert(index);
        } else if new.outdated && new.known {
            self.outdated_unready.insert(index);
        }
    }
}
