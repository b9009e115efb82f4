//! Captures the log of a test's thread.

use std::cell::RefCell;
use std::fmt::Debug;

use tracing::field::Field;
use tracing::span::{Attributes, Id, Record};
use tracing::{Event, Metadata, Subscriber};

thread_local! {
    static LOG: RefCell<String> = const { RefCell::new(String::new()) };
}

/// Starts capturing.
pub(crate) fn capture() {
    let _ = tracing::subscriber::set_global_default(Capture);
}

/// Counts how often this thread has logged the text.
pub(crate) fn count(text: &str) -> usize {
    LOG.with_borrow(|log| log.matches(text).count())
}

struct Capture;

impl Subscriber for Capture {
    fn event(&self, event: &Event<'_>) {
        event.record(&mut |_: &Field, value: &dyn Debug| LOG.with_borrow_mut(|log| *log += &format!("{value:?}\n")));
    }

    fn enabled(&self, _: &Metadata<'_>) -> bool {
        true
    }

    fn new_span(&self, _: &Attributes<'_>) -> Id {
        Id::from_u64(1)
    }

    fn record(&self, _: &Id, _: &Record<'_>) {}

    fn record_follows_from(&self, _: &Id, _: &Id) {}

    fn enter(&self, _: &Id) {}

    fn exit(&self, _: &Id) {}
}
