//! The [`Source`] and [`Split`] traits. A source consists of *splits*, such as files or Kafka partitions. Each split is
//! read by one worker at a time. Snapshots store a *position* for each split, from which reading resumes after a
//! restart.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use super::{ConnectError, ReadResult};

/// Wakes the worker of a source from any thread, when data may be available.
#[derive(Clone)]
pub struct Waker(Arc<dyn Fn() + Send + Sync>);

impl Waker {
    /// Creates a waker that calls `wake`.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Waker {
        Waker(Arc::new(wake))
    }

    /// A waker that does nothing.
    pub fn none() -> Waker {
        Waker::new(|| {})
    }

    /// Wakes the worker. Cheap, and may be called more often than needed.
    pub fn wake(&self) {
        (self.0)();
    }
}

impl fmt::Debug for Waker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Waker")
    }
}

/// The worker on which a source is opened.
#[derive(Debug, Clone)]
pub struct SourceContext {
    /// The index of this worker.
    pub index: usize,
    /// The number of workers.
    pub peers: usize,
    /// Wakes this worker.
    pub waker: Waker,
}

/// The result of split discovery.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discovered {
    /// The names of all splits. Every worker discovers all splits, and opens only those that are assigned to it.
    /// Positions are stored under these names, so a split must keep its name across restarts.
    pub splits: Vec<String>,
    /// True if no further splits will appear.
    pub complete: bool,
}

impl Discovered {
    /// The result for a source that always has one split.
    pub(super) fn single(name: &str) -> Discovered {
        let splits = vec![name.to_owned()];
        Discovered { splits, complete: true }
    }
}

/// The validated options of a built-in source.
pub(super) trait SourceFactory {
    /// Opens the source on a worker.
    fn open(self: Box<Self>, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError>;

    /// Runs the source's [probe](super::probe). Returns a message if it works, but has no input.
    fn probe(self: Box<Self>) -> Result<Option<String>, ConnectError> {
        super::probe::discover(self)
    }
}

/// One worker's instance of a source. Methods may block only about as long as disk I/O.
pub trait Source: fmt::Debug + Send {
    /// Passes the names of the job and of this source, for messages that contain a command. Called first.
    fn set_names(&mut self, job: &str, source: &str) {
        let _ = (job, source);
    }

    /// Restore hook, called before the others if the job needs the whole input again. Returns true if the source reads
    /// it again by itself, although its splits are opened at their stored positions. Otherwise these are discarded.
    ///
    /// The job commits no snapshot until all splits [have caught up](Split::has_caught_up).
    fn reload(&mut self) -> bool {
        false
    }

    /// Checks that the input exists, unless the job continues at stored positions.
    ///
    /// # Errors
    /// The job must not start without the missing input.
    fn check_input(&self) -> Result<(), ConnectError> {
        Ok(())
    }

    /// Restore hook for a [reset](crate::update::SourceReset), called before [`Source::begun`]. Returns the new positions
    /// of `splits`. The job forgets a split that gets none. May block as long as opening the source.
    fn seek(&mut self, splits: &[&str], to: &str) -> Result<BTreeMap<String, Vec<u8>>, ConnectError> {
        let _ = (splits, to);
        Ok(BTreeMap::new())
    }

    /// Restore hook: passes the splits that this worker had begun but not finished in the restored
    /// snapshot. The worker opens each of them once [`Source::discover`] returns it. Not called for a new source.
    fn begun(&mut self, splits: &[&str]) {
        let _ = splits;
    }

    /// Restore hook, called after [`Source::begun`]: passes the stored position of every split that was read before the
    /// restart, including finished splits and those of other workers.
    fn read_before(&mut self, positions: &[(&str, &[u8])]) {
        let _ = positions;
    }

    /// Lists the splits. Called at the start, and then about every 100 ms until the list is complete.
    /// [`ConnectError::Busy`] means that the first listing is not finished yet.
    fn discover(&mut self) -> Result<Discovered, ConnectError>;

    /// Prepares the final split discovery (the "last look") of a job that is draining: reading its existing input, and
    /// then finishing. Returns true once the next [`Source::discover`] will return all splits that exist now. Polled
    /// about every 20 ms until then.
    fn prepare_last_look(&mut self) -> bool {
        true
    }

    /// A status message if the configured input does not exist yet, such as a path without matching files.
    fn missing(&self) -> Option<String> {
        None
    }

    /// The time at which the latest [`Source::discover`] began to list the splits, or `None` if all workers always see
    /// the same splits.
    ///
    /// A worker without input adopts the watermark of the other workers, but only if this time is later than the last
    /// time that any worker discovered a new split. Otherwise the worker may not have seen one of its own new splits
    /// yet, and the rows of that split would be late.
    fn listed_at(&self) -> Option<Instant> {
        None
    }

    /// Returns true if the latest [`Source::discover`] has returned all splits that existed at `time`. The watermark
    /// waits for that, so a source that returns false should list its splits soon.
    fn has_listed_since(&mut self, time: Instant) -> bool {
        let _ = time;
        true
    }

    /// Predicts whether more data will be appended to a split; see [`Growth`]. Called after each [`Source::discover`].
    fn growth(&self, split: &str) -> Growth {
        let _ = split;
        Growth::Possible
    }

    /// Describes a split for messages: `file /srv/a.log`.
    fn describe(&self, split: &str) -> String {
        format!("split {split}")
    }

    /// Opens a split at its stored `position`. A new split has none, and starts where the source's options specify.
    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError>;
}

/// A prediction of whether a split will grow after its current end. It affects only the watermark; reading continues
/// anyway.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Growth {
    /// The split may grow, so it holds back the watermark.
    Possible,
    /// The split arrived complete. It holds back the watermark until another split appears whose event times continue
    /// its own.
    Complete,
    /// Its writer has moved on to another split. It does not hold back event time.
    Rotated,
}

/// The reader of one split.
pub trait Split: fmt::Debug + Send {
    /// Reads up to about `rows_max` available rows, in batches no larger than that.
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError>;

    /// The position after the last row read. A split that is opened there continues with the next row.
    fn position(&self) -> Vec<u8>;

    /// The position as a number for users, such as a Kafka offset or the bytes that were read.
    fn offset(&self) -> Option<u64> {
        None
    }

    /// The reason for which the last read has returned [`Progress::End`].
    fn end_reason(&self) -> EndReason {
        EndReason::Complete
    }

    /// Returns true once all data that existed when the split was opened has been read. This lets a job stop waiting
    /// for a split that never runs dry.
    fn has_caught_up(&self) -> bool {
        false
    }

    /// Returns true if no more data is known to be available. Called after [`Progress::Waiting`]: a split that is
    /// waiting for a response is not at its end, and holds back event time.
    fn is_at_end(&self) -> bool {
        true
    }

    /// Signals a drain: read the data that exists now, and nothing later. The split ends at the next
    /// [`Progress::Waiting`]; one that never returns that must end by itself, with [`EndReason::Drained`].
    fn drain(&mut self) {}

    /// Signals that a committed snapshot covers everything up to `position`, which will not be read again. Called only
    /// for the newest such position.
    fn committed(&mut self, position: &[u8]) {
        let _ = position;
    }
}

/// The status of a split after a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// More data may be available immediately.
    More,
    /// No data is available now. The split is polled again within 20 ms, or when the source wakes its worker.
    Waiting,
    /// The split has ended.
    End,
}

/// The reason for the end of a split.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum EndReason {
    /// The split will never have more rows, and is not opened again.
    Complete,
    /// The job is draining. If the drain is interrupted, the split continues at its position.
    Drained,
    /// The split no longer exists. The job forgets it, and may discover its name again.
    Vanished,
}

impl EndReason {
    pub(crate) fn drained_if(can_continue: bool) -> EndReason {
        if can_continue {
            EndReason::Drained
        } else {
            EndReason::Complete
        }
    }
}
