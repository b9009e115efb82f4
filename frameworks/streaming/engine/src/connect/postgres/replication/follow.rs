//! The reader of the logical replication stream. It applies transactions, decides when the buffered rows are sent to the
//! worker as a *chunk*, and confirms committed positions (LSNs) to the server.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::changes::Layout;
use super::config::{OnTruncate, Replication};
use super::definition::Refresh;
use super::halt::Halt;
use super::history::{Anchor, Replay};
use super::output::Status;
use super::pgoutput::{self, Commit, Message, OldTuple, RelationColumn, Value};
use super::position::Lsn;
use super::session::{Control, Session};
use super::slot::flushed_lsn;
use super::walsender::{Incoming, Outgoing, SENDER_TIMEOUT, Walsender};
use crate::connect::ConnectError;

/// The interval of status updates. The server answers each, so the stream is never silent for longer.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The minimum interval between chunks that have no rows and only advance the LSN.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum delay before rows are flushed as a chunk, if the stream never pauses.
const FLUSH_DELAY_MAX: Duration = Duration::from_millis(500);
/// The interval between catalog checks, which detect schema changes that the replication stream does not report.
const CATALOG_INTERVAL: Duration = Duration::from_secs(5);

/// The input of the status updates.
#[derive(Default)]
struct Feedback {
    /// The LSN up to which the server has sent the WAL.
    sent: AtomicU64,
    wants_reply: Notify,
    /// False during the replay. A confirmation would destroy the evidence of a restore.
    may_confirm: AtomicBool,
}

/// The state of one replication stream.
struct Stream<'a> {
    replication: &'a Replication,
    /// The end of the WAL when the stream began.
    backlog_end: Lsn,
    /// The stream stops before the first transaction that commits here or later.
    end: Option<Lsn>,
    /// `None` once the stream has reached the position.
    replay: Option<Replay>,
    /// By the OID of the table or partition: its layout, or the reason why its changes cannot be read.
    layouts: HashMap<u32, Result<Layout, String>>,
    /// The relation that was described directly before the next change.
    described: Option<u32>,
    transaction: Option<Transaction>,
    idle_flushed_at: Option<Instant>,
    /// The start of the current run of transactions without a flush.
    busy_since: Instant,
    checked_at: Instant,
    /// The end of the WAL at the last catalog check.
    checked_lsn: Lsn,
}

pub(super) struct Transaction {
    pub(super) xid: u32,
    /// True once new queries are known to see the transaction.
    pub(super) is_visible: bool,
    /// The number of changes so far.
    changes: u64,
    /// The number of changes that an earlier connection has read.
    skipped: u64,
}

impl Session<'_> {
    /// Applies changes up to `end`, or else until the job is drained or needs a refresh.
    pub(super) async fn replicate(&mut self, replication: &Replication, end: Option<Lsn>) -> Result<(), Halt> {
        let slot = self.check_slot(&replication.slot).await?;
        let anchor = self.check_anchor(slot.confirmed).await?;
        let mut walsender = Walsender::connect(&self.config.database).await?;
        if slot.lacks_failover {
            walsender.enable_failover(&replication.slot).await?;
        }
        let started = walsender.start_replication(replication, anchor.lsn()).await;
        // Checked after the slot is acquired, when no other client can advance it. It also explains a failed start.
        let slot = self.check_slot(&replication.slot).await?;
        started?;
        let mut stream = Stream {
            replication,
            backlog_end: flushed_lsn(&self.client).await?,
            end,
            replay: Replay::new(anchor, slot.confirmed, self.position.lsn),
            layouts: HashMap::new(),
            described: None,
            transaction: None,
            idle_flushed_at: None,
            busy_since: Instant::now(),
            checked_at: Instant::now(),
            checked_lsn: Lsn::NONE,
        };
        let (feedback, control) = (Feedback::default(), self.control.clone());
        feedback.may_confirm.store(stream.replay.is_none(), Ordering::Relaxed);
        let read = tokio::select! {
            // Poll the status sender first: a busy stream uses up Tokio's cooperative budget, and would starve it.
            biased;
            error = send_statuses(&mut walsender.outgoing, &feedback, control) => Err(error.into()),
            read = self.read_stream(&mut walsender.incoming, &mut stream, &feedback) => read,
        };
        if !matches!(read, Err(Halt::Failed(_))) {
            walsender.close().await;
        }
        read
    }

    /// Returns the anchor. If the job has seen no transaction since a load, and the slot has not `confirmed` that
    /// load, nothing proves that the server's history includes it. The table is then refreshed.
    async fn check_anchor(&mut self, confirmed: Lsn) -> Result<Anchor, ConnectError> {
        let is_trusted = std::mem::replace(&mut self.trusts_anchor, true);
        if matches!(self.position.anchor, Some(Anchor::Start(lsn)) if lsn > confirmed && !is_trusted) {
            self.position.refresh = Some(Refresh::Table);
            self.persist(Status::Behind).await?;
        }
        Ok(*self.position.anchor.get_or_insert(Anchor::Start(self.position.lsn)))
    }

    async fn read_stream(
        &mut self,
        incoming: &mut Incoming,
        stream: &mut Stream<'_>,
        feedback: &Feedback,
    ) -> Result<(), Halt> {
        loop {
            if stream.is_between_transactions() && self.between_transactions(stream).await? {
                return Ok(());
            }
            let bytes = self.receive(incoming, stream).await?;
            let message = pgoutput::parse(&bytes).ok_or_else(|| incoming.unexpected())?;
            if let Some(replay) = &mut stream.replay
                && replay.observe(&message).map_err(Halt::Diverged)?
            {
                stream.replay = None;
                feedback.may_confirm.store(true, Ordering::Relaxed);
            }
            match (message, &stream.transaction) {
                (Message::Keepalive { sent, wants_reply }, transaction) => {
                    feedback.sent.store(sent.0, Ordering::Relaxed);
                    if wants_reply {
                        feedback.wants_reply.notify_one();
                    }
                    // This releases the WAL of other tables while this one is idle.
                    if transaction.is_none() {
                        self.position.advance(sent);
                    }
                }
                (Message::Begin(commit), None) => self.begin(commit, stream),
                (Message::Commit { end }, Some(_)) => {
                    self.position.advance(end);
                    stream.transaction = None;
                }
                (Message::Relation { table, columns }, _) => self.describe(table, &columns, stream).await?,
                (Message::Change { table, old, new }, Some(_)) => {
                    self.change(table, old, new, stream)
                        .await?
                        .ok_or_else(|| incoming.unexpected())?;
                    if self.rows.is_full() {
                        self.flush(self.status(stream, Status::CaughtUp)).await;
                    }
                }
                (Message::Truncate { tables }, Some(transaction)) => {
                    stream.described = None;
                    // A truncation is not counted. Repeating it is harmless until a later change is applied.
                    if transaction.changes >= transaction.skipped {
                        self.apply_truncate(&tables, stream.replication.on_truncate).await?;
                    }
                }
                (Message::Ignored, _) => {}
                _ => return Err(incoming.unexpected().into()),
            }
        }
    }

    fn begin(&mut self, commit: Commit, stream: &mut Stream<'_>) {
        self.position.advance(commit.lsn);
        if stream.end.is_some_and(|end| commit.lsn >= end) {
            return;
        }
        self.position.anchor = Some(Anchor::Commit(commit));
        stream.transaction = Some(Transaction {
            xid: commit.xid,
            is_visible: false,
            changes: 0,
            skipped: match commit.lsn < self.position.lsn {
                true => u64::MAX,
                false => self.position.changes,
            },
        });
    }

    /// Handles the description of a relation, which precedes its first change after any DDL.
    async fn describe(
        &mut self,
        relation: u32,
        columns: &[RelationColumn<'_>],
        stream: &mut Stream<'_>,
    ) -> Result<(), Halt> {
        stream.described = Some(relation);
        let may_be_included = self.table.is_partitioned || relation == self.table.definition.table;
        if may_be_included && self.position.lsn >= stream.checked_lsn {
            self.check_catalog(stream).await?;
        }
        if self.table.definition.includes(relation) {
            stream.layouts.insert(relation, Layout::new(&self.table, columns));
        }
        Ok(())
    }

    /// Applies an insert, update or delete, if it is new and belongs to the table. Returns `None` if it is malformed.
    async fn change(
        &mut self,
        relation: u32,
        old: Option<OldTuple<'_>>,
        new: Option<Vec<Value<'_>>>,
        stream: &mut Stream<'_>,
    ) -> Result<Option<()>, Halt> {
        let (definition, described) = (&self.table.definition, stream.described.take());
        let (is_included, Some(transaction)) = (definition.includes(relation), &mut stream.transaction) else {
            return Ok(None);
        };
        let was_read = transaction.changes < transaction.skipped;
        // The count must not depend on the set of partitions, which may differ for the next connection.
        transaction.changes += u64::from(is_included || self.table.is_partitioned);
        if was_read {
            return Ok(Some(()));
        }
        self.position.changes = transaction.changes;
        // With `publish_via_partition_root`, a partition is described, and its changes have the OID of an ancestor. If
        // only one of the two is included, the partition was attached, and detached again.
        if described.is_some_and(|partition| definition.includes(partition) != is_included) {
            self.position.refresh = Some(Refresh::Table);
        }
        let is_new = matches!(&self.position.refresh, Some(Refresh::Partitions(new)) if new.contains(&relation));
        match stream.layouts.get(&relation).filter(|_| is_included && !is_new) {
            // A shared publication has other tables too.
            None => {}
            Some(Ok(layout)) => match layout.change(old, new) {
                Some(change) => self.apply(change, transaction).await?,
                None => return Ok(None),
            },
            // A refresh that keeps the truncated rows would miss a delete.
            Some(Err(reason)) if stream.replication.on_truncate == OnTruncate::Ignore => {
                return Err(Halt::Diverged(reason.clone()));
            }
            Some(Err(_)) => self.position.refresh = Some(Refresh::Table),
        }
        Ok(Some(()))
    }

    async fn apply_truncate(&mut self, relations: &[u32], on_truncate: OnTruncate) -> Result<(), ConnectError> {
        let definition = &self.table.definition;
        match on_truncate {
            _ if !relations.iter().any(|relation| definition.includes(*relation)) => {}
            OnTruncate::Ignore => {}
            OnTruncate::Delete if relations.contains(&definition.table) => self.truncate(),
            // The job does not know which of its rows were in the partition.
            OnTruncate::Delete => self.position.refresh = Some(Refresh::Table),
            // The position stays before the truncation, so every later session stops here too.
            OnTruncate::Stop => {
                self.flush(Status::Behind).await;
                let reason = format!(
                    "it was truncated at {}, and on_truncate is 'stop'; change that option, or {}",
                    self.position.lsn, self.config.reload_remedy
                );
                return Err(ConnectError::permanent(self.config.error_context(), reason));
            }
        }
        Ok(())
    }

    /// Returns true at the end of the stream.
    async fn between_transactions(&mut self, stream: &mut Stream<'_>) -> Result<bool, Halt> {
        if stream.end.is_none() && self.control.borrow().is_draining {
            stream.end = Some(flushed_lsn(&self.client).await?);
        }
        // A transaction that fills at most half a chunk is never split, so snapshots have all or none of it.
        if self.rows.is_half_full() || stream.busy_since.elapsed() >= FLUSH_DELAY_MAX {
            self.flush(self.status(stream, Status::CaughtUp)).await;
            stream.busy_since = Instant::now();
        }
        let is_at_end = stream.end.is_some_and(|end| self.position.lsn >= end);
        if is_at_end || stream.checked_at.elapsed() >= CATALOG_INTERVAL {
            self.check_catalog(stream).await?;
        }
        Ok(is_at_end || stream.end.is_none() && self.position.needs_load())
    }

    async fn check_catalog(&mut self, stream: &mut Stream<'_>) -> Result<(), Halt> {
        stream.checked_lsn = flushed_lsn(&self.client).await?;
        self.check_definition().await?;
        stream.checked_at = Instant::now();
        Ok(())
    }

    /// Returns the next message. Before it waits between transactions, it sends the buffered rows.
    async fn receive(&mut self, incoming: &mut Incoming, stream: &mut Stream<'_>) -> Result<Bytes, ConnectError> {
        if let Some(received) = incoming.copy_data().now_or_never() {
            return received;
        }
        let is_due = stream
            .idle_flushed_at
            .is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL);
        if stream.is_between_transactions() && (is_due || !self.rows.is_empty()) {
            let status = self.status(stream, Status::Idle);
            self.flush(status).await;
            stream.idle_flushed_at = (status == Status::Idle).then(Instant::now);
        }
        let received = timeout(SENDER_TIMEOUT, incoming.copy_data()).await;
        if stream.transaction.is_none() {
            stream.busy_since = Instant::now();
        }
        received.map_err(|_| incoming.timed_out())?
    }

    /// Returns `caught_up` once the load and the backlog are read.
    fn status(&self, stream: &Stream<'_>, caught_up: Status) -> Status {
        match !self.position.needs_load() && self.position.lsn >= stream.backlog_end {
            true => caught_up,
            false => Status::Behind,
        }
    }
}

impl Stream<'_> {
    fn is_between_transactions(&self) -> bool {
        self.transaction.is_none() && self.replay.is_none()
    }
}

/// Sends status updates until the connection fails. They continue under backpressure, so the server does not time out.
async fn send_statuses(
    outgoing: &mut Outgoing,
    feedback: &Feedback,
    mut control: watch::Receiver<Control>,
) -> ConnectError {
    let mut ticks = interval(STATUS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_reply = tokio::select! {
            _ = ticks.tick() => false,
            Ok(()) = control.changed() => false,
            () = feedback.wants_reply.notified() => true,
        };
        // A server that shuts down waits until its whole WAL is confirmed or, if a reply confirms nothing, received.
        let confirms = !is_reply && feedback.may_confirm.load(Ordering::Relaxed);
        let committed = control.borrow().committed.as_ref().map(|position| position.lsn);
        let confirmed = committed.filter(|_| confirms).unwrap_or(Lsn::NONE);
        let received = Lsn(feedback.sent.load(Ordering::Relaxed));
        if let Err(error) = outgoing.status(received, confirmed, !is_reply).await {
            return error;
        }
    }
}
