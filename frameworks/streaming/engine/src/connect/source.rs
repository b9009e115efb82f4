//! Where rows come from. A source has splits (files, partitions), each of which one worker reads at a time, and which can be
//! read again from a position.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use super::{ConnectError, Intake};

/// Wakes the worker that reads a source, from any thread: there may be something to read.
#[derive(Clone)]
pub struct Waker(Arc<dyn Fn() + Send + Sync>);

impl Waker {
    /// Calls `wake` to wake.
    pub fn new(wake: impl Fn() + Send + Sync + 'static) -> Waker {
        Waker(Arc::new(wake))
    }

    /// Wakes nobody.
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

/// What a source is told about the worker that reads it.
#[derive(Debug, Clone)]
pub struct SourceContext {
    /// Which of the job's workers this is, from 0.
    pub index: usize,
    /// How many workers the job has.
    pub peers: usize,
    /// Wakes this worker.
    pub waker: Waker,
}

/// The splits that a source has now.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Discovered {
    /// The names of all splits; each worker hears of all and opens those that are its own. A name stays the same for as long
    /// as a position in it means anything.
    pub splits: Vec<String>,
    /// No other split will ever be there.
    pub complete: bool,
}

/// A source of a job on one worker. Its methods do not block for longer than a disk does.
pub trait Source: fmt::Debug + Send {
    /// Learns, before anything else, which splits this worker is to go on with: earlier attempts have begun and not ended them.
    /// They are opened once they are among those that [`Source::discover`] tells.
    fn begun(&mut self, splits: &[&str]) {
        let _ = splits;
    }

    /// Learns, after [`Source::begun`], how far earlier attempts have read all splits, also those of other workers and those that have ended.
    fn read_before(&mut self, positions: &[(&str, &[u8])]) {
        let _ = positions;
    }

    /// Looks which splits there are. Called at the start and, until they are complete, about every 100 ms.
    fn discover(&mut self) -> Result<Discovered, ConnectError>;

    /// Learns that the job drains: the next [`Source::discover`] is the last, and must name all splits that are there now. Asked
    /// again, about every 20 ms, until it returns true.
    fn prepare_last_look(&mut self) -> bool {
        true
    }

    /// What is not there yet, though the job was told to read it: told as a trouble, while the source waits for it.
    fn missing(&self) -> Option<String> {
        None
    }

    /// When the listing began that [`Source::discover`] returned last, for a source whose workers each list the splits themselves.
    /// A worker does not follow the event time of others until it has listed the splits after them.
    fn listed_at(&self) -> Option<Instant> {
        None
    }

    /// Whether a split is expected to give more rows once it is at its end. Asked after each [`Source::discover`].
    fn outlook(&self, split: &str) -> Outlook {
        let _ = split;
        Outlook::Open
    }

    /// Names a split in messages: `file /srv/a.log`.
    fn describe(&self, split: &str) -> String {
        format!("split {split}")
    }

    /// Begins to read a split: behind `position`, or where the source's options say for one that is new.
    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError>;
}

/// Whether a split that is at its end is expected to give more rows. It is read on in any case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Outlook {
    /// It may grow, so it holds back event time.
    Open,
    /// It appeared complete. It holds back event time until another split appears whose rows continue it.
    Landed,
    /// Its writer has moved on to another split. It does not hold back event time.
    Rotated,
}

/// One split that is being read.
pub trait Split: fmt::Debug + Send {
    /// Reads what is there, about `rows_max` rows at most, in batches that have at most that many.
    fn read(&mut self, rows_max: usize, intake: &mut Intake) -> Result<Progress, ConnectError>;

    /// The position behind everything that was read so far; opened there, a split goes on with the next row.
    fn position(&self) -> Vec<u8>;

    /// Whether everything was given that was there when the split was opened. Asked while there is more: what comes without end
    /// need not be waited for.
    fn has_caught_up(&self) -> bool {
        false
    }

    /// Whether it is known that there is nothing more now. Asked behind [`Progress::Waiting`]: a split that still waits for an answer is not at
    /// its end, and holds back event time.
    fn is_at_end(&self) -> bool {
        true
    }

    /// Learns that the job is to end: what is there now is read, what comes later is not. The split ends at the next
    /// [`Progress::Waiting`] in any case; one that never has nothing must end by itself.
    fn drain(&mut self) {}

    /// Learns that everything up to `position`, as it was said before, is in a snapshot that counts: it is not read again.
    /// Called for the newest such position only.
    fn committed(&mut self, position: &[u8]) {
        let _ = position;
    }
}

/// Whether a split has more.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// There may be more at once.
    More,
    /// There is nothing now; the source wakes its worker when there is, or is asked again within 20 ms.
    Waiting,
    /// There never will be more.
    End,
}
