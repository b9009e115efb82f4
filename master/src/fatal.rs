//! Aborting the process on a panic in the master's state machine or in raft.
//!
//! After such a panic, the state in memory is untrustworthy but the disk is intact. The process aborts before it sends
//! or writes anything else, and recovers from the log at the next start.
//!
//! The threads that run the state machine and raft, or that write their state to disk, each hold an `OnPanic` guard.

/// A guard that runs its closure during unwinding, before earlier locals of its scope are dropped.
pub(crate) struct OnPanic<F: FnMut()>(pub(crate) F);

impl<F: FnMut()> Drop for OnPanic<F> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            (self.0)();
        }
    }
}

/// Aborts the process. The panic message is already on stderr.
pub(crate) fn abort() {
    tracing::error!(
        "master panicked and is aborting; restart it, no acknowledged data is lost. If it panics again, keep \
         the work directory and the panic message above for a bug report"
    );
    std::process::abort();
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::panic::{AssertUnwindSafe, catch_unwind};

    use super::*;

    /// Records when it is dropped.
    struct DropRecorder<'a>(&'a RefCell<Vec<&'static str>>);

    impl Drop for DropRecorder<'_> {
        fn drop(&mut self) {
            self.0.borrow_mut().push("dropped");
        }
    }

    fn scope(events: &RefCell<Vec<&'static str>>, work: fn()) {
        let _state = DropRecorder(events);
        let _on_panic = OnPanic(|| events.borrow_mut().push("panicked"));
        work();
    }

    #[test]
    fn the_guard_runs_before_the_state_is_dropped() {
        let events = RefCell::default();
        let result = catch_unwind(AssertUnwindSafe(|| scope(&events, || panic!("deliberate test panic"))));
        assert!(result.is_err());
        assert_eq!(*events.borrow(), ["panicked", "dropped"]);
    }

    #[test]
    fn without_a_panic_nothing_happens() {
        let events = RefCell::default();
        scope(&events, || {
            // A panic that is caught inside the scope, like sled's, does not count.
            assert!(catch_unwind(|| panic!("deliberate test panic")).is_err());
        });
        assert_eq!(*events.borrow(), ["dropped"]);
    }
}
