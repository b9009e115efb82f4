//! What the vertices of one worker share.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;

use proffer_errors::with_causes;

use super::backpressure::Credit;
use super::dropped_rows::Losses;
use super::metrics::Meter;
use super::snapshot_tracker::SnapshotTracker;
use super::source::SourceVertex;
use super::standings::Standings;
use super::{Event, Restore};
use crate::connect::{ConnectError, Sink};

/// What the vertices of one worker share. Cheap to clone.
#[derive(Clone)]
pub(super) struct Shared {
    pub(super) index: usize,
    pub(super) peers: usize,
    pub(super) credit: Rc<Credit>,
    pub(super) tracker: Rc<RefCell<SnapshotTracker>>,
    /// How many operators wait for the world outside. Meanwhile the others do, too: what they gave out would pile up.
    pub(super) held: Rc<Cell<usize>>,
    /// The epoch that sources are to stamp rows with.
    pub(super) epoch: Rc<Cell<u64>>,
    pub(super) reach: Rc<Cell<Reach>>,
    pub(super) restore: Rc<Restore>,
    /// The sources whose rows hold up no watermark.
    pub(super) timeless: Rc<HashSet<String>>,
    pub(super) standings: Rc<Standings>,
    /// Somebody waits for the end of the present epoch.
    pub(super) end_epoch_early: Rc<Cell<bool>>,
    pub(super) meters: Rc<RefCell<Vec<(String, Meter)>>>,
    pub(super) losses: Rc<RefCell<Losses>>,
    pub(super) sinks: Rc<RefCell<Vec<Rc<RefCell<PendingCommits>>>>>,
    /// Until the job runs.
    pub(super) sources: Rc<RefCell<Vec<Rc<RefCell<SourceVertex>>>>>,
    pub(super) acknowledge: Rc<dyn Fn(u32, u64)>,
    /// What nobody can go on with; the first of them ends the worker.
    pub(super) fault: Rc<RefCell<Option<String>>>,
    pub(super) tell: Rc<dyn Fn(Event)>,
}

impl Shared {
    pub(super) fn meter(&self, name: &str) -> Meter {
        let meter = Meter::default();
        self.meters.borrow_mut().push((name.to_owned(), meter.clone()));
        meter
    }

    /// Whether sources may go on.
    pub(super) fn may_read(&self) -> bool {
        self.credit.is_available() && self.held.get() == 0
    }

    pub(super) fn fail(&self, name: &str, fault: impl std::fmt::Display) {
        self.fault
            .borrow_mut()
            .get_or_insert_with(|| format!("{name}: {fault}"));
    }

    /// Something is wrong that may mend itself, or no longer is.
    pub(super) fn trouble(&self, name: &str, trouble: Option<String>) {
        (self.tell)(Event::Trouble {
            vertex: name.to_owned(),
            trouble,
            lasting: false,
        });
    }

    /// Something went wrong at a source or a sink.
    pub(super) fn error(&self, name: &str, what: &str, error: &ConnectError) {
        (self.tell)(Event::Trouble {
            vertex: name.to_owned(),
            trouble: Some(format!("{what}{}", with_causes(error))),
            lasting: matches!(error, ConnectError::Lost { .. }),
        });
    }
}

/// How far sources are to read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Reach {
    /// Everything, for as long as there is something.
    All,
    /// What is there now.
    Present,
    /// Nothing more.
    Nothing,
}

/// A sink with what it has staged and may not show yet.
#[derive(Debug)]
pub(super) struct PendingCommits {
    pub(super) name: String,
    pub(super) sink: Box<dyn Sink>,
    /// By epoch, in order.
    pub(super) handles: Vec<(u64, Vec<u8>)>,
    /// Somebody was told that it cannot commit.
    pub(super) is_failing: bool,
}
