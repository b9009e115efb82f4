//! Instance index ranges for blue-green deployments.
//!
//! Instance indices normally start at 0. A blue-green update uses two ranges of indices, called *sides*: one starts at
//! 0, and the other at [`SECOND_SIDE_START`]. The version that gets traffic runs on the serving side, and the next
//! version on the standby side. At the *switch*, the two sides swap roles. The serving side is stored with the
//! service's versions before any task is killed, so that a restarted scheduler does not treat the new instances as
//! surplus.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use crate::spec::INSTANCES_MAX;

use super::Millis;

/// The first index of the second side. It is above every index of the first side, including those of the surge
/// instances of a rolling update.
pub const SECOND_SIDE_START: u32 = 2 * INSTANCES_MAX + 1;

/// The blue-green state of a service.
#[derive(Clone, Debug, Default)]
pub(super) struct BlueGreen {
    /// The first index of the serving side.
    base: u32,
    /// True while the standby side has the next version and waits for the switch.
    awaits_switch: bool,
    /// True once the switch was requested.
    is_switch_requested: bool,
    /// After a switch, the old version keeps running on the standby side until this time.
    retire_at: Option<Millis>,
}

/// The desired index ranges of both sides.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexRanges {
    serving: Range<u32>,
    standby: Range<u32>,
    /// The indices of a per-agent service, which can have gaps.
    sparse: Option<Arc<BTreeSet<u32>>>,
}

impl IndexRanges {
    pub(super) fn sparse(indices: Arc<BTreeSet<u32>>) -> Self {
        Self {
            sparse: Some(indices),
            ..Self::default()
        }
    }

    pub(super) fn contains(&self, index: u32) -> bool {
        let is_listed = self.sparse.as_ref().is_some_and(|sparse| sparse.contains(&index));
        self.serving.contains(&index) || self.standby.contains(&index) || is_listed
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u32> + use<> {
        let sparse = self.sparse.as_deref().cloned().unwrap_or_default();
        self.serving.clone().chain(self.standby.clone()).chain(sparse)
    }
}

impl BlueGreen {
    pub(super) fn new(base: u32) -> Self {
        Self {
            base,
            ..Self::default()
        }
    }

    /// Sets the serving side after a change of the service.
    pub(super) fn apply_desired(&mut self, base: u32) {
        self.base = base;
        self.is_switch_requested = false;
    }

    /// Returns true if the index is on the serving side.
    pub(super) fn serves(&self, index: u32) -> bool {
        index / SECOND_SIDE_START == self.base / SECOND_SIDE_START
    }

    /// All indices of the serving side.
    pub(super) fn serving_side(&self) -> Range<u32> {
        self.base..self.base + SECOND_SIDE_START
    }

    /// The first index of the side that does not serve.
    pub(super) fn standby_base(&self) -> u32 {
        if self.base == 0 { SECOND_SIDE_START } else { 0 }
    }

    /// The index ranges for `wanted` instances, plus `extra` surge instances on the serving side.
    pub(super) fn ranges(&self, wanted: u32, extra: u32) -> IndexRanges {
        let standby = if self.awaits_switch { wanted } else { 0 };
        IndexRanges {
            serving: self.base..self.base + wanted + extra,
            standby: self.standby_base()..self.standby_base() + standby,
            sparse: None,
        }
    }

    /// The indices of the side that waits for the switch.
    pub(super) fn standby_indices(&self, wanted: u32) -> impl Iterator<Item = u32> + use<> {
        self.standby_base()..self.standby_base() + wanted
    }

    pub(super) fn awaits_switch(&self) -> bool {
        self.awaits_switch
    }

    /// Sets whether the standby side has a next version that waits for the switch. Returns true if the value changed.
    pub(super) fn set_awaits_switch(&mut self, awaits_switch: bool) -> bool {
        if awaits_switch {
            // The standby side may still run the version from before the previous switch. That version must now stop,
            // to make room.
            self.retire_at = None;
        }
        std::mem::replace(&mut self.awaits_switch, awaits_switch) != awaits_switch
    }

    pub(super) fn is_switch_requested(&self) -> bool {
        self.is_switch_requested
    }

    pub(super) fn begin_switch(&mut self) {
        self.is_switch_requested = true;
    }

    /// Makes the side that starts at `base` the serving side. The old version may keep running until `until`.
    pub(super) fn switch(&mut self, base: u32, until: Option<Millis>) {
        if self.base != base {
            self.base = base;
            self.awaits_switch = false;
            self.retire_at = until;
        }
        self.is_switch_requested = false;
    }

    /// When the old side is stopped.
    pub(super) fn retires_at(&self) -> Option<Millis> {
        self.retire_at
    }

    /// Returns true if the index is on the old side, and that may still run.
    pub(super) fn is_retiring(&self, index: u32) -> bool {
        self.retire_at.is_some() && !self.serves(index)
    }

    /// Returns true, once, when the old side's time has expired.
    pub(super) fn take_expired_retirement(&mut self, now: Millis) -> bool {
        self.retire_at.take_if(|until| *until <= now).is_some()
    }
}
