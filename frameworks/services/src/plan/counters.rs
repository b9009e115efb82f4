//! Incremental counters and indexes over the slots of a service. A slot is the state of one instance index, with or
//! without a task.
//!
//! The counters are updated slot by slot, so that handling an event takes the same time for any number of instances. A
//! *surge* instance is an additional one that runs during a rolling update.

use std::collections::{BTreeMap, BTreeSet};

use super::Millis;

#[derive(Clone, Debug, Default)]
pub(super) struct SlotCounters {
    pub(super) summaries: BTreeMap<u32, SlotSummary>,
    /// The instances without a task, as (end of the restart backoff, instance index).
    pub(super) missing: BTreeSet<(Millis, u32)>,
    /// The subset of `missing` for which offers have not been requested.
    pub(super) unrequested: BTreeSet<(Millis, u32)>,
    /// The next timer of each slot, as (time, instance index): the replacement of a task on an unresponsive agent, or
    /// the expiry of its failure count.
    pub(super) timers: BTreeSet<(Millis, u32)>,
    pub(super) alive: u32,
    pub(super) ready: u32,
    /// Ready instances that get traffic.
    pub(super) serving: u32,
    /// Ready instances with the current version.
    pub(super) current: u32,
    /// The `current` instances, by the time at which they became ready.
    pub(super) ready_since: BTreeSet<(Millis, u32)>,
    /// The number of `current` instances that are not surge instances.
    pub(super) updated: u32,
    /// The number of outdated instances that a previous scheduler launched, and whose state the master has not
    /// confirmed yet.
    pub(super) outdated_unreconciled: u32,
    pub(super) outdated_ready: BTreeSet<u32>,
    pub(super) outdated_unready: BTreeSet<u32>,
}

/// One slot's contribution to the counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotSummary {
    pub(super) missing: Option<Millis>,
    pub(super) timer: Option<Millis>,
    pub(super) alive: bool,
    pub(super) is_reconciled: bool,
    pub(super) ready: bool,
    pub(super) serving: bool,
    pub(super) current: bool,
    pub(super) ready_since: Option<Millis>,
    pub(super) updated: bool,
    pub(super) outdated: bool,
}

impl SlotCounters {
    /// Replaces a slot's contribution.
    pub(super) fn update_slot(&mut self, index: u32, new: SlotSummary) {
        let old = match new == SlotSummary::default() {
            true => self.summaries.remove(&index),
            false => self.summaries.insert(index, new),
        };
        let old = old.unwrap_or_default();
        if old == new {
            return;
        }
        if old.missing != new.missing {
            for set in [&mut self.missing, &mut self.unrequested] {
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
        self.updated = self.updated + u32::from(new.updated) - u32::from(old.updated);
        let unknown = |summary: &SlotSummary| u32::from(summary.outdated && !summary.is_reconciled);
        self.outdated_unreconciled = self.outdated_unreconciled + unknown(&new) - unknown(&old);
        self.outdated_ready.remove(&index);
        self.outdated_unready.remove(&index);
        if new.outdated && new.ready {
            self.outdated_ready.insert(index);
        } else if new.outdated && new.is_reconciled {
            self.outdated_unready.insert(index);
        }
    }
}
