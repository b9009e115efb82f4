//! Checkpointing: state is durable before the agent acts on it.
//!
//! [`Checkpoint`] owns the journal (a write-ahead log) and its writer thread. The caller appends records in batches,
//! each with a sequence number, its *ticket*. The ticket is sent back when the batch is as durable as requested.
//! Batches that arrive during a sync share the next sync (group commit), so hundreds of launches per second need only a
//! few dozen syncs.
//!
//! Some records need to survive only an agent crash, not a reboot, so the caller need not wait for a sync. If the
//! writer thread has no backlog, the caller writes them directly, which is cheaper than waking the thread. They are
//! synced with the next batch, or shortly after.
//!
//! While the disk is full, the thread retries, and everything that needs the journal waits. No task starts and no
//! update is sent, but nothing is lost, and the agent resumes by itself.

pub mod journal;
pub mod layout;
pub mod record;
pub mod state;

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::IFlags;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use journal::Journal;
use layout::Layout;
use record::Record;
use state::SavedState;

use crate::storage::file_lock;

/// The maximum delay before written records are synced.
const FLUSH_DELAY: Duration = Duration::from_millis(50);
/// The retry interval on a full disk.
const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A full disk is logged once per this many retries.
const FULL_LOG_INTERVAL: u32 = 20;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("failed to create {path} in the work directory")]
    Prepare { path: String, source: io::Error },
    #[error("another agent uses the work directory {path}: stop it, or use a different --work-dir")]
    InUse { path: String },
    #[error(transparent)]
    Journal(#[from] journal::Error),
    #[error("failed to start the checkpoint thread")]
    Thread(#[source] io::Error),
}

/// The durability that a batch needs before its ticket is returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Durability {
    /// The batch may be lost.
    Nothing,
    /// The batch is written to the file, and so survives a crash of the agent.
    Written,
    /// The batch is synced to disk, and so survives a power loss.
    Durable,
}

/// A completion signal, which fires as soon as its batch has the required durability. A launch waits for this signal
/// before it starts the task's program.
pub type Gate = oneshot::Sender<()>;

/// The channel for completed tickets, or for the fatal error of the journal.
pub type Tickets = UnboundedSender<Result<u64, journal::Error>>;

/// The writing end of the journal.
#[derive(Debug)]
pub struct Checkpoint {
    shared: Arc<Shared>,
    batches: mpsc::Sender<Batch>,
    completed: Tickets,
    /// The deadline for syncing the written records.
    flush_at: Option<Instant>,
    /// Set after a fatal error.
    has_failed: bool,
    /// Holds the lock of the work directory.
    _lock: std::fs::File,
}

/// The state shared with the writer thread.
#[derive(Debug)]
struct Shared {
    journal: Mutex<Journal>,
    /// Batches that the thread has not appended yet.
    queued: AtomicUsize,
}

#[derive(Debug)]
struct Batch {
    records: Vec<Record>,
    durability: Durability,
    ticket: u64,
    gates: Vec<Gate>,
}

impl Checkpoint {
    /// Locks the work directory, reads the journal, and starts the writer thread. `completed` receives the tickets of
    /// completed batches in order, or a fatal error.
    pub fn open(layout: &Layout, completed: Tickets) -> Result<(Self, SavedState), Error> {
        let prepare = |path: &Path| {
            let path = path.display().to_string();
            move |source| Error::Prepare { path, source }
        };
        let sandboxes = layout.sandboxes();
        std::fs::create_dir_all(&sandboxes).map_err(prepare(&sandboxes))?;
        set_topdir_flag(&sandboxes);
        let lock = std::fs::File::create(layout.lock()).map_err(prepare(&layout.lock()))?;
        if !file_lock::exclusive(&lock).map_err(prepare(&layout.lock()))? {
            return Err(Error::InUse {
                path: layout.work_dir().display().to_string(),
            });
        }
        let journal = Journal::open(layout)?;
        let saved = journal.saved().clone();
        let shared = Arc::new(Shared {
            journal: Mutex::new(journal),
            queued: AtomicUsize::new(0),
        });
        let (batches, incoming) = mpsc::channel();
        let (thread_shared, tickets) = (Arc::clone(&shared), completed.clone());
        std::thread::Builder::new()
            .name("checkpoint".into())
            .stack_size(256 << 10)
            .spawn(move || write(&thread_shared, &incoming, &tickets))
            .map_err(Error::Thread)?;
        let checkpoint = Self {
            shared,
            batches,
            completed,
            flush_at: None,
            has_failed: false,
            _lock: lock,
        };
        Ok((checkpoint, saved))
    }

    /// Appends a batch. Returns true if it already has the required durability. Otherwise its ticket is sent later,
    /// unless `durability` is `Nothing`. The writer fires the `gates` just before it sends the ticket.
    pub fn append(&mut self, records: Vec<Record>, durability: Durability, ticket: u64, gates: Vec<Gate>) -> bool {
        match durability {
            // Its sync covers all earlier writes.
            Durability::Durable => self.flush_at = None,
            Durability::Written => self.flush_at = self.flush_at.or_else(|| Some(Instant::now() + FLUSH_DELAY)),
            Durability::Nothing => {}
        }
        let batch = Batch {
            records,
            durability,
            ticket,
            gates,
        };
        self.write_now(batch).unwrap_or_else(|batch| {
            self.enqueue(batch);
            false
        })
    }

    pub fn flush_at(&self) -> Option<Instant> {
        self.flush_at
    }

    /// Syncs the written records in the background.
    pub fn flush(&mut self) {
        self.flush_at = None;
        self.enqueue(Batch {
            records: Vec::new(),
            durability: Durability::Durable,
            ticket: 0,
            gates: Vec::new(),
        });
    }

    /// Writes a batch that needs no sync on the caller's thread. Returns the batch if that would block on earlier
    /// batches, the lock or free space.
    fn write_now(&mut self, mut batch: Batch) -> Result<bool, Batch> {
        if self.has_failed {
            return Ok(false);
        }
        if batch.durability == Durability::Durable || self.shared.queued.load(Ordering::Acquire) > 0 {
            return Err(batch);
        }
        let Some(mut journal) = self.shared.journal.try_lock() else {
            return Err(batch);
        };
        if !journal.fits_preallocated(&batch.records) {
            return Err(batch);
        }
        match journal.append(&mut batch.records) {
            Ok(()) => {}
            Err(error) if error.is_full() => return Err(batch),
            Err(error) => {
                // The driver stops on this error.
                let _ = self.completed.send(Err(error));
                self.has_failed = true;
                return Ok(false);
            }
        }
        for gate in batch.gates {
            let _ = gate.send(());
        }
        Ok(true)
    }

    fn enqueue(&self, batch: Batch) {
        self.shared.queued.fetch_add(1, Ordering::Relaxed);
        // The thread ends early only after it reported a failure, which stops the agent.
        let _ = self.batches.send(batch);
    }
}

impl Shared {
    /// Appends records, and retries for as long as the disk is full.
    fn append(&self, mut records: Vec<Record>) -> Result<(), journal::Error> {
        let mut attempts = 0;
        loop {
            let appended = self.journal.lock().append(&mut records);
            match appended {
                Err(error) if error.is_full() => {
                    if attempts % FULL_LOG_INTERVAL == 0 {
                        let error = proffer_errors::with_causes(&error);
                        tracing::error!(
                            error,
                            "the disk is full: no task is started and no update is sent until there is space"
                        );
                    }
                }
                appended => {
                    if attempts > 0 && appended.is_ok() {
                        tracing::warn!("the disk has space again: resuming");
                    }
                    return appended;
                }
            }
            attempts += 1;
            std::thread::sleep(FULL_DISK_RETRY_INTERVAL);
        }
    }

    /// Syncs the journal without holding its lock.
    fn sync(&self) -> Result<(), journal::Error> {
        let unsynced = self.journal.lock().unsynced();
        if let Some(unsynced) = unsynced {
            unsynced.sync()?;
            self.journal.lock().synced(&unsynced)?;
        }
        Ok(())
    }
}

/// Sets ext4's `TOPDIR` flag, which spreads the frameworks' directories over the disk. Allocating an inode is slow near
/// many recently deleted ones.
fn set_topdir_flag(directory: &Path) {
    let set_topdir_flag = || -> io::Result<()> {
        let directory = std::fs::File::open(directory)?;
        let flags = rustix::fs::ioctl_getflags(&directory)?;
        Ok(rustix::fs::ioctl_setflags(&directory, flags | IFlags::TOPDIR)?)
    };
    if let Err(error) = set_topdir_flag() {
        tracing::debug!(directory = %directory.display(), %error, "failed to set the TOPDIR flag");
    }
}

fn write(shared: &Shared, batches: &mpsc::Receiver<Batch>, completed: &Tickets) {
    while let Ok(first) = batches.recv() {
        let group: Vec<Batch> = std::iter::once(first).chain(batches.try_iter()).collect();
        let needs_sync = group.iter().any(|batch| batch.durability == Durability::Durable);
        let (mut records, mut gates, mut tickets, count) = (Vec::new(), Vec::new(), Vec::new(), group.len());
        for batch in group {
            records.extend(batch.records);
            if batch.durability > Durability::Nothing {
                tickets.push(batch.ticket);
                gates.extend(batch.gates);
            }
        }
        let mut result = shared.append(records);
        shared.queued.fetch_sub(count, Ordering::Release);
        if result.is_ok() && needs_sync {
            result = shared.sync();
        }
        if let Err(error) = result {
            let _ = completed.send(Err(error));
            return;
        }
        // Gates go first, because their waiters take longest to get a CPU.
        for gate in gates {
            let _ = gate.send(());
        }
        for ticket in tickets.into_iter().filter(|ticket| *ticket > 0) {
            if completed.send(Ok(ticket)).is_err() {
                return;
            }
        }
    }
    let _ = shared.sync();
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::storage::checkpoint::record::{Boot, RecordBody};

    fn boot(id: &str) -> Vec<Record> {
        vec![RecordBody::Boot(Boot { id: id.to_owned() }).into()]
    }

    #[test]
    fn what_need_only_be_written_is_there_at_once_and_never_before_what_came_earlier() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let (tickets, mut completed) = unbounded_channel();
        let (mut checkpoint, _) = Checkpoint::open(&layout, tickets).unwrap();
        let boot_of = |checkpoint: &Checkpoint| checkpoint.shared.journal.lock().saved().boot.clone();

        assert!(checkpoint.append(boot("1"), Durability::Written, 1, Vec::new()));
        assert_eq!(boot_of(&checkpoint).as_deref(), Some("1"));
        assert!(checkpoint.flush_at().is_some());

        let shared = Arc::clone(&checkpoint.shared);
        let busy = shared.journal.lock();
        assert!(!checkpoint.append(boot("2"), Durability::Durable, 2, Vec::new()));
        assert!(checkpoint.flush_at().is_none(), "flushed with the second");
        assert!(!checkpoint.append(boot("3"), Durability::Written, 3, Vec::new()));
        drop(busy);
        for ticket in [2, 3] {
            assert_eq!(completed.blocking_recv().unwrap().unwrap(), ticket);
        }
        assert_eq!(boot_of(&checkpoint).as_deref(), Some("3"));
    }

    #[test]
    fn a_flush_is_made_for_nobody_who_waits() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let (tickets, mut completed) = unbounded_channel();
        let (mut checkpoint, _) = Checkpoint::open(&layout, tickets).unwrap();
        assert!(checkpoint.append(boot("1"), Durability::Written, 1, Vec::new()));
        checkpoint.flush();
        assert!(checkpoint.flush_at().is_none());
        assert!(!checkpoint.append(boot("2"), Durability::Durable, 2, Vec::new()));
        assert_eq!(completed.blocking_recv().unwrap().unwrap(), 2);
        assert!(checkpoint.shared.journal.lock().unsynced().is_none());
    }
}
