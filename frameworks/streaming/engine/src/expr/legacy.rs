//! The *legacy functions*: the results of scalar functions before 0.1.3, which corrected them for all planner versions.
//!
//! A retraction is computed again from a stored row, so it cancels its insertion only if every function gives the same
//! result as before. State of an earlier release therefore keeps that release's functions. The planner version cannot
//! identify such state, because 0.1.3 has built state of versions 1 and 2 too. The snapshot's descriptor does.
//!
//! The choice is a thread-local of the planner, which folds constants, and of the worker's dataflow.

use std::cell::Cell;

thread_local! {
static IS_ACTIVE: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_active() -> bool {
    IS_ACTIVE.get()
}

/// Chooses the functions of this thread until the result is dropped.
pub(crate) fn scope(is_active: bool) -> Scope {
    Scope {
        was_active: IS_ACTIVE.replace(is_active),
    }
}

#[must_use]
pub(crate) struct Scope {
    was_active: bool,
}

impl Drop for Scope {
    fn drop(&mut self) {
        IS_ACTIVE.set(self.was_active);
    }
}
