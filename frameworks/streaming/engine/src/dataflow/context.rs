//! The context that all vertices (sources, operators and sinks) of one worker share.

use std::cell::{Cell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;

use proffer_errors::with_causes;

use super::backpressure::{Credit, Gate};
use super::dropped_rows::{DroppedRowCounters, DroppedRows};
use super::former_sinks::FormerSinks;
use super::metrics::Meter;
use super::migration::Migration;
use super::snapshot_tracker::SnapshotTracker;
use super::source::SourceVertex;
use super::source_progress::ProgressBoard;
use super::{Event, Restore, Settings};
use crate::connect::{ConnectError, Rejected, Sink, SinkContext};
use crate::operators::{Output, Warning};

/// The shared context of a worker. Cheap to clone.
#[derive(Clone)]
pub(super) struct WorkerContext {
    /// The name of the job.
    pub(super) job: Rc<str>,
    pub(super) index: usize,
    /// The number of workers. `index` is this worker's index among them.
    pub(super) peers: usize,
    /// Credit-based flow control: sources pause while too many bytes are in flight.
    pub(super) credit: Rc<Credit>,
    pub(super) tracker: Rc<RefCell<SnapshotTracker>>,
    /// The number of operators that are blocked on external I/O. While any is blocked, all others pause too, or their
    /// output would pile up.
    pub(super) blocked: Rc<Cell<usize>>,
    /// The epoch of the operator that was last found blocked.
    pub(super) blocked_epoch: Rc<Cell<u64>>,
    /// The backpressure gates of the asynchronous operators downstream. Each vertex has its own list, and pauses while
    /// any of its gates is closed.
    pub(super) gates: Vec<Rc<Gate>>,
    /// The current epoch: the sequence number of the interval between two snapshots. Sources stamp new rows with it.
    pub(super) epoch: Rc<Cell<u64>>,
    pub(super) read_limit: Rc<Cell<ReadLimit>>,
    /// The restored snapshot. It is empty once the dataflow is built.
    pub(super) restore: Rc<RefCell<Restore>>,
    pub(super) restored_epoch: u64,
    /// The names of the sources that never hold back the watermark, such as lookup tables.
    pub(super) without_watermark: Rc<HashSet<String>>,
    pub(super) source_progress: Rc<ProgressBoard>,
    pub(super) migration: Rc<Migration>,
    /// Set by a source that waits for the end of the current epoch.
    pub(super) end_epoch_early: Rc<Cell<bool>>,
    pub(super) meters: Rc<RefCell<Vec<(String, Meter)>>>,
    /// The counters of dropped or altered rows.
    pub(super) dropped_rows: Rc<RefCell<DroppedRowCounters>>,
    pub(super) sinks: Rc<RefCell<Vec<Rc<RefCell<PendingCommits>>>>>,
    pub(super) former_sinks: Rc<RefCell<FormerSinks>>,
    /// Used only while the dataflow is built.
    pub(super) sources: Rc<RefCell<Vec<Rc<RefCell<SourceVertex>>>>>,
    /// Returns flow-control credit to a sender, given its worker index and the number of bytes received.
    pub(super) acknowledge: Rc<dyn Fn(u32, u64)>,
    /// The first fatal error, which stops the worker.
    pub(super) fatal_error: Rc<RefCell<Option<String>>>,
    pub(super) report_event: Rc<dyn Fn(Event)>,
}

impl WorkerContext {
    pub(super) fn meter(&self, name: &str) -> Meter {
        let meter = Meter::default();
        self.meters.borrow_mut().push((name.to_owned(), meter.clone()));
        meter
    }

    /// Takes the warnings of the vertex `name`, and counts their rows by reason and in its metrics.
    pub(super) fn count_warnings(&self, name: &str, meter: &Meter, output: &mut Output) {
        if let Some((rows, first)) = crate::expr::overflow::take() {
            output.warn(DroppedRows::OVERFLOW, rows, first);
        }
        for Warning { reason, rows, first } in output.warnings.drain(..) {
            meter.update(|metrics| match reason {
                DroppedRows::LATE => metrics.late += rows,
                DroppedRows::SUPERSEDED | DroppedRows::UNKNOWN_VALUE => {}
                _ => metrics.rejected += rows,
            });
            self.dropped_rows.borrow_mut().add(name, reason, rows, || {
                if reason != DroppedRows::LATE {
                    tracing::warn!(
                        step = name,
                        reason,
                        first,
                        "an operator skipped rows or emitted incomplete rows"
                    );
                }
                first
            });
        }
    }

    /// Counts the rows that the sink `name` has rejected, by reason.
    pub(super) fn count_rejected(&self, name: &str, rejected: &[Rejected]) {
        for Rejected { reason, place, record } in rejected {
            let first = || {
                tracing::warn!(step = name, reason, place, "a sink rejected a row");
                format!("{place}: {}", String::from_utf8_lossy(record))
            };
            self.dropped_rows.borrow_mut().add(name, reason, 1, first);
        }
    }

    pub(super) fn sink_context(&self, name: &str, settings: &Settings) -> SinkContext {
        SinkContext {
            job: crate::job_id::public(&settings.job).to_owned(),
            attempt: settings.attempt,
            sink: name.to_owned(),
            index: self.index,
            peers: self.peers,
            restored: self.restored_epoch,
        }
    }

    pub(super) fn may_read(&self) -> bool {
        self.credit.is_available() && !self.is_paused()
    }

    /// Returns true if the vertex must not emit rows now.
    pub(super) fn is_paused(&self) -> bool {
        self.is_paused_in(u64::MAX)
    }

    /// Like `is_paused`, for the rows of `epoch`. Epochs before that of a blocked sink continue, because the sink may be
    /// waiting for their commit.
    pub(super) fn is_paused_in(&self, epoch: u64) -> bool {
        let is_blocked = self.blocked.get() > 0 && epoch >= self.blocked_epoch.get();
        is_blocked || self.gates.iter().any(|gate| gate.is_closed())
    }

    pub(super) fn fail(&self, name: &str, error: impl std::fmt::Display) {
        self.fatal_error
            .borrow_mut()
            .get_or_insert_with(|| format!("{name}: {error}"));
    }

    /// Reports a transient problem, or with `None` its recovery.
    pub(super) fn report_problem(&self, name: &str, problem: Option<String>) {
        (self.report_event)(Event::Trouble {
            vertex: name.to_owned(),
            trouble: problem,
            lasting: false,
        });
    }

    /// Reports an error of a connector.
    pub(super) fn report_error(&self, name: &str, prefix: &str, error: &ConnectError) {
        let text = format!("{prefix}{}", with_causes(error));
        (self.report_event)(Event::Trouble {
            vertex: name.to_owned(),
            trouble: Some(text),
            lasting: matches!(error, ConnectError::Lost { .. }),
        });
    }
}

/// The limit up to which sources read their input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ReadLimit {
    Unlimited,
    /// Sources read up to the current end of their input, and then finish.
    Drain,
    /// Sources read nothing more.
    Stop,
}

/// A sink with its staged, uncommitted output.
#[derive(Debug)]
pub(super) struct PendingCommits {
    pub(super) name: String,
    pub(super) sink: Box<dyn Sink>,
    /// The commit handles of the staged output, each with its epoch, in epoch order.
    pub(super) handles: Vec<(u64, Vec<u8>)>,
    /// True if a commit failure has been reported.
    pub(super) is_failing: bool,
}
