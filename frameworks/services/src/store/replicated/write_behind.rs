//! A write-behind queue for writes to the masters' state whose loss is harmless: restart counts, and deletions of
//! obsolete records.

use std::collections::BTreeMap;

use proffer_sdk::fenced_store::{FencedStore, StoreError};
use proffer_sdk::state::Bytes;
use tokio::sync::{mpsc, oneshot};

/// Applies queued writes in order, in batches.
#[derive(Debug)]
pub(super) struct WriteBehind(mpsc::UnboundedSender<Command>);

#[derive(Debug)]
enum Command {
    /// A put, or a delete if the value is `None`.
    Write(String, Option<Bytes>),
    /// Signals when all earlier writes are done.
    Flush(oneshot::Sender<()>),
}

impl WriteBehind {
    /// Spawns the writer, a Tokio task that still drains the queue after the `WriteBehind` is dropped.
    pub(super) fn start(store: FencedStore) -> Self {
        let (sender, mut commands) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while let Some(command) = commands.recv().await {
                let (mut writes, mut flush_waiters) = (BTreeMap::new(), Vec::new());
                let mut next = Some(command);
                while let Some(command) = next {
                    match command {
                        Command::Write(key, value) => drop(writes.insert(key, value)),
                        Command::Flush(done) => flush_waiters.push(done),
                    }
                    next = commands.try_recv().ok();
                }
                write(&store, writes).await;
                for done in flush_waiters {
                    let _ = done.send(());
                }
            }
        });
        Self(sender)
    }

    pub(super) fn put(&self, key: String, value: Vec<u8>) {
        let _ = self.0.send(Command::Write(key, Some(value.into())));
    }

    pub(super) fn delete(&self, key: String) {
        let _ = self.0.send(Command::Write(key, None));
    }

    /// Waits for all queued writes.
    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        let _ = self.0.send(Command::Flush(done));
        let _ = flushed.await;
    }
}

/// Writes one batch, with the puts first. A put stores a restart count, and a delete removes the record of a terminated
/// task. If the scheduler crashes in between, the next scheduler finds the task's record and counts the restart again.
/// So this order never loses a restart.
async fn write(store: &FencedStore, writes: BTreeMap<String, Option<Bytes>>) {
    let (puts, deletes): (Vec<_>, Vec<_>) = writes.into_iter().partition(|(_, value)| value.is_some());
    for batch in [puts, deletes] {
        if let Err(error) = store.write(&batch).await
            && !matches!(error, StoreError::Replaced)
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(error, "background write to the masters' state failed");
        }
    }
}
