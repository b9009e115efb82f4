//! Checkpointing: state is durable before the agent acts on it.
//!
//! [`Checkpoint`] owns the journal (a write-ahead log) and its writer thread. The caller appends records in batches,
//! each with a sequence number, its *ticket*. The ticket is sent back when the batch is as durable as requested.
//! Batches that arrive during a sync share the next sync (group commit), so hundreds of launches per second need only a
//! few dozen syncs.
//!
//! Some records need to survive only an agent crash, not a reboot, so the caller need not wait for a sync. They are
//! synced with the next batch, or shortly after.
//!
//! Only the thread touches the disk, so the caller keeps running if the disk hangs, and can report that. An idle thread
//! probes the disk with a small write.
//!
//! While the disk is full, the thread retries, and everything that needs the journal waits. No task starts and no
//! update is sent, but nothing is lost, and the agent resumes by itself.

pub mod history_log;
mod identity;
pub mod journal;
pub mod layout;
pub mod record;
pub mod state;

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::fs::IFlags;
use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::oneshot;

use history_log::HistoryLog;
use journal::Journal;
use layout::Layout;
use record::{Record, RecordBody};
use state::SavedState;

use crate::storage::file_lock;

/// The maximum delay before written records are synced.
const FLUSH_DELAY: Duration = Duration::from_millis(50);
/// The retry interval on a full disk.
const FULL_DISK_RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// A full disk is logged once per this many retries.
const FULL_LOG_INTERVAL: u32 = 20;
/// The idle time after which the disk is probed.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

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
    batches: mpsc::Sender<Batch>,
    /// The deadline for syncing the written records.
    flush_at: Option<Instant>,
    busy_since: BusySince,
    history: Arc<HistoryLog>,
    /// Holds the lock of the work directory.
    _lock: File,
}

/// The start of the disk operation that the writer thread is in.
type BusySince = Arc<Mutex<Option<Instant>>>;

/// The state of the writer thread.
#[derive(Debug)]
struct Writer {
    journal: Journal,
    layout: Layout,
    busy_since: BusySince,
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
        let lock = File::create(layout.lock()).map_err(prepare(&layout.lock()))?;
        if !file_lock::exclusive(&lock).map_err(prepare(&layout.lock()))? {
            return Err(Error::InUse {
                path: layout.work_dir().display().to_string(),
            });
        }
        let journal = Journal::open(layout)?;
        let (saved, history) = (journal.saved().clone(), Arc::clone(journal.history()));
        identity::store(layout, &saved.agent);
        let busy_since = BusySince::default();
        let writer = Writer {
            journal,
            layout: layout.clone(),
            busy_since: Arc::clone(&busy_since),
        };
        let (batches, incoming) = mpsc::channel();
        std::thread::Builder::new()
            .name("checkpoint".into())
            .stack_size(256 << 10)
            .spawn(move || writer.run(&incoming, &completed))
            .map_err(Error::Thread)?;
        let checkpoint = Self {
            batches,
            flush_at: None,
            busy_since,
            history,
            _lock: lock,
        };
        Ok((checkpoint, saved))
    }

    /// Appends a batch. Its ticket is sent once it has the required durability, unless that is `Nothing`. The writer
    /// fires the `gates` just before it sends the ticket.
    pub fn append(&mut self, records: Vec<Record>, durability: Durability, ticket: u64, gates: Vec<Gate>) {
        match durability {
            // Its sync covers all earlier writes.
            Durability::Durable => self.flush_at = None,
            Durability::Written => self.flush_at = self.flush_at.or_else(|| Some(Instant::now() + FLUSH_DELAY)),
            Durability::Nothing => {}
        }
        // The thread ends early only after it reported a failure, which stops the agent.
        let _ = self.batches.send(Batch {
            records,
            durability,
            ticket,
            gates,
        });
    }

    /// Returns the records of finished tasks.
    pub fn history(&self) -> Arc<HistoryLog> {
        Arc::clone(&self.history)
    }

    pub fn flush_at(&self) -> Option<Instant> {
        self.flush_at
    }

    /// Syncs the written records in the background.
    pub fn flush(&mut self) {
        self.append(Vec::new(), Durability::Durable, 0, Vec::new());
    }

    /// Returns how long the current disk operation has taken so far.
    pub fn pending_for(&self) -> Duration {
        self.busy_since.lock().map_or(Duration::ZERO, |since| since.elapsed())
    }
}

impl Writer {
    fn run(mut self, batches: &mpsc::Receiver<Batch>, completed: &Tickets) {
        loop {
            let received = batches.recv_timeout(PROBE_INTERVAL);
            *self.busy_since.lock() = Some(Instant::now());
            match received {
                Ok(first) => {
                    let group = std::iter::once(first).chain(batches.try_iter()).collect();
                    if let Err(error) = self.write(group, completed) {
                        let _ = completed.send(Err(error));
                        return;
                    }
                }
                // Only the duration matters. A disk that fails stops the agent at its next record.
                Err(mpsc::RecvTimeoutError::Timeout) => drop(self.probe()),
                Err(mpsc::RecvTimeoutError::Disconnected) => return drop(self.journal.sync()),
            }
            *self.busy_since.lock() = None;
        }
    }

    fn write(&mut self, group: Vec<Batch>, completed: &Tickets) -> Result<(), journal::Error> {
        let (mut records, mut waiting) = (Vec::new(), Vec::new());
        for mut batch in group {
            records.append(&mut batch.records);
            waiting.extend((batch.durability > Durability::Nothing).then_some(batch));
        }
        let is_identity = |record: &Record| matches!(record.body, Some(RecordBody::Agent(_)));
        let changes_identity = records.iter().any(is_identity);
        self.append(records)?;
        let first_durable = waiting.iter().position(|batch| batch.durability == Durability::Durable);
        let after_sync = waiting.split_off(first_durable.unwrap_or(waiting.len()));
        complete(waiting, completed);
        if !after_sync.is_empty() {
            self.journal.sync()?;
        }
        if changes_identity {
            identity::store(&self.layout, &self.journal.saved().agent);
        }
        complete(after_sync, completed);
        Ok(())
    }

    /// Appends records, and retries for as long as the disk is full.
    fn append(&mut self, mut records: Vec<Record>) -> Result<(), journal::Error> {
        let mut attempts = 0;
        loop {
            match self.journal.append(&mut records) {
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

    fn probe(&self) -> io::Result<()> {
        let file = File::options().write(true).open(self.layout.lock())?;
        file.write_all_at(b"\n", 0)?;
        file.sync_data()
    }
}

fn complete(mut batches: Vec<Batch>, completed: &Tickets) {
    // Gates go first, because their waiters take longest to get a CPU.
    for gate in batches.iter_mut().flat_map(|batch| batch.gates.drain(..)) {
        let _ = gate.send(());
    }
    for batch in batches.iter().filter(|batch| batch.ticket > 0) {
        let _ = completed.send(Ok(batch.ticket));
    }
}

/// Sets ext4's `TOPDIR` flag, which spreads the frameworks' directories over the disk. Allocating an inode is slow near
/// many recently deleted ones.
fn set_topdir_flag(directory: &Path) {
    let set_topdir_flag = || -> io::Result<()> {
        let directory = File::open(directory)?;
        let flags = rustix::fs::ioctl_getflags(&directory)?;
        Ok(rustix::fs::ioctl_setflags(&directory, flags | IFlags::TOPDIR)?)
    };
    if let Err(error) = set_topdir_flag() {
        tracing::debug!(directory = %directory.display(), %error, "failed to set the TOPDIR flag");
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::mpsc::unbounded_channel;

    use super::*;
    use crate::storage::checkpoint::record::{Agent, Boot};

    fn boot(id: &str) -> Vec<Record> {
        vec![RecordBody::Boot(Boot { id: id.to_owned() }).into()]
    }

    #[test]
    fn tickets_return_in_order_and_a_flush_has_none() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        let (tickets, mut completed) = unbounded_channel();
        let (mut checkpoint, _) = Checkpoint::open(&layout, tickets).unwrap();
        checkpoint.append(boot("1"), Durability::Written, 1, Vec::new());
        assert!(checkpoint.flush_at().is_some());
        checkpoint.flush();
        assert!(checkpoint.flush_at().is_none());
        checkpoint.append(boot("2"), Durability::Written, 2, Vec::new());
        checkpoint.append(boot("3"), Durability::Durable, 3, Vec::new());
        assert!(checkpoint.flush_at().is_none(), "flushed with the third");
        checkpoint.append(boot("4"), Durability::Written, 4, Vec::new());
        for ticket in 1..=4 {
            assert_eq!(completed.blocking_recv().unwrap().unwrap(), ticket);
        }
        assert_eq!(Journal::open(&layout).unwrap().saved().boot.as_deref(), Some("4"));
    }

    #[test]
    fn the_agent_id_survives_the_journal_but_not_the_certificate_too() {
        let directory = tempfile::tempdir().unwrap();
        let layout = Layout::new(directory.path());
        std::fs::write(layout.certificate(), "").unwrap();
        let agent = Agent {
            id: Some("a1".into()),
            cluster: Some("c".to_owned()),
        };
        let (tickets, mut completed) = unbounded_channel();
        let (mut checkpoint, _) = Checkpoint::open(&layout, tickets).unwrap();
        checkpoint.append(
            vec![RecordBody::Agent(agent.clone()).into()],
            Durability::Durable,
            1,
            Vec::new(),
        );
        completed.blocking_recv().unwrap().unwrap();
        std::fs::remove_file(layout.journal()).unwrap();
        assert_eq!(Journal::open(&layout).unwrap().saved().agent, agent);
        std::fs::remove_file(layout.journal()).unwrap();
        std::fs::remove_file(layout.certificate()).unwrap();
        assert_eq!(Journal::open(&layout).unwrap().saved().agent, Agent::default());
    }
}
