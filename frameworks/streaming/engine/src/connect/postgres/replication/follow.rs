//! The reader of the logical replication stream. It applies transactions, decides when the buffered rows are sent to the
//! worker as a *chunk*, and confirms committed positions (LSNs) to the server.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::FutureExt as _;
use tokio::sync::{Notify, watch};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::changes::Layout;
use super::config::Replication;
use super::output::Status;
use super::pgoutput::{self, Message};
use super::position::{Load, Lsn};
use super::session::{Control, Session, divergence_error};
use super::slot::{Slot, flushed_lsn};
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

/// The server's last keepalive.
#[derive(Default)]
struct Keepalive {
    /// The LSN up to which the server has sent the WAL.
    sent: AtomicU64,
    wants_reply: Notify,
}

/// The state of one replication stream.
struct Stream {
    /// The end of the WAL when the stream began.
    backlog_end: Lsn,
    /// The stream stops before the first transaction that commits here or later.
    end: Option<Lsn>,
    layout: Option<Layout>,
    transaction: Option<Transaction>,
    idle_flushed_at: Option<Instant>,
    /// The start of the current run of transactions without a flush.
    busy_since: Instant,
    checked_at: Instant,
}

pub(super) struct Transaction {
    pub(super) xid: u32,
    /// True once new queries are known to see the transaction.
    pub(super) is_visible: bool,
    /// The number of the table's changes so far, including those that an earlier connection has read.
    changes: u64,
}

impl Session<'_> {
    /// Applies changes up to `end`, or else until the job is drained.
    pub(super) async fn replicate(&mut self, replication: &Replication, end: Option<Lsn>) -> Result<(), ConnectError> {
        let (slot, lsn) = (&replication.slot, self.position.lsn);
        let mut walsender = Walsender::connect(&self.config.database).await?;
        let started = walsender.start_replication(replication, lsn).await;
        // Checked after the slot is acquired, when no other client can advance it. It also explains a failed start.
        Slot::check(&self.client, slot, lsn).await?;
        started?;
        let mut stream = Stream {
            backlog_end: flushed_lsn(&self.client).await?,
            end,
            layout: None,
            transaction: None,
            idle_flushed_at: None,
            busy_since: Instant::now(),
            checked_at: Instant::now(),
        };
        let (keepalive, control) = (Keepalive::default(), self.control.clone());
        tokio::select! {
            // Poll the status sender first: a busy stream uses up Tokio's cooperative budget, and would starve it.
            biased;
            error = send_statuses(&mut walsender.outgoing, &keepalive, control) => return Err(error),
            read = self.read_stream(&mut walsender.incoming, &mut stream, &keepalive) => read?,
        }
        walsender.close().await;
        Ok(())
    }

    async fn read_stream(
        &mut self,
        incoming: &mut Incoming,
        stream: &mut Stream,
        keepalive: &Keepalive,
    ) -> Result<(), ConnectError> {
        let oid = self.position.definition.table;
        loop {
            if stream.transaction.is_none() && self.between_transactions(stream).await? {
                return Ok(());
            }
            let bytes = self.receive(incoming, stream).await?;
            match (pgoutput::parse(&bytes), &mut stream.transaction) {
                (Some(Message::Keepalive { sent, wants_reply }), transaction) => {
                    keepalive.sent.store(sent.0, Ordering::Relaxed);
                    if wants_reply {
                        keepalive.wants_reply.notify_one();
                    }
                    // This releases the WAL of other tables while this one is idle.
                    if transaction.is_none() {
                        self.position.advance(sent);
                    }
                }
                (Some(Message::Begin { commit, xid }), None) => {
                    self.position.advance(commit);
                    stream.transaction = stream.end.is_none_or(|end| commit < end).then_some(Transaction {
                        xid,
                        is_visible: false,
                        changes: 0,
                    });
                }
                (Some(Message::Commit { end }), Some(_)) => {
                    self.position.advance(end);
                    stream.transaction = None;
                }
                (Some(Message::Relation { table, columns }), _) if table == oid => {
                    self.check_definition().await?;
                    let layout = Layout::new(&self.table, &columns);
                    stream.layout = Some(layout.map_err(|reason| divergence_error(self.config, &reason))?);
                }
                (Some(Message::Change { table, old, new }), Some(transaction)) if table == oid => {
                    let Some(change) = stream.layout.as_ref().and_then(|layout| layout.change(old, new)) else {
                        return Err(incoming.unexpected());
                    };
                    transaction.changes += 1;
                    if transaction.changes > self.position.changes {
                        self.apply(change, transaction).await?;
                        self.position.changes = transaction.changes;
                    }
                    if self.rows.is_full() {
                        self.flush(self.status(stream, Status::CaughtUp)).await;
                    }
                }
                (Some(Message::Truncate { tables }), _) if tables.contains(&oid) => self.handle_truncate().await?,
                // A shared publication has other tables too.
                (Some(Message::Relation { .. } | Message::Truncate { .. } | Message::Ignored), _)
                | (Some(Message::Change { .. }), Some(_)) => {}
                _ => return Err(incoming.unexpected()),
            }
        }
    }

    /// Returns true at the end of the stream.
    async fn between_transactions(&mut self, stream: &mut Stream) -> Result<bool, ConnectError> {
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
            self.check_definition().await?;
            stream.checked_at = Instant::now();
        }
        Ok(is_at_end)
    }

    /// Returns the next message. Before it waits between transactions, it sends the buffered rows.
    async fn receive(&mut self, incoming: &mut Incoming, stream: &mut Stream) -> Result<Bytes, ConnectError> {
        if let Some(received) = incoming.copy_data().now_or_never() {
            return received;
        }
        let is_due = stream
            .idle_flushed_at
            .is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL);
        if stream.transaction.is_none() && (is_due || !self.rows.is_empty()) {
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
    fn status(&self, stream: &Stream, caught_up: Status) -> Status {
        match self.position.load == Load::Complete && self.position.lsn >= stream.backlog_end {
            true => caught_up,
            false => Status::Behind,
        }
    }

    async fn handle_truncate(&mut self) -> Result<(), ConnectError> {
        let replication = self.config.replication.as_ref();
        if replication.is_some_and(|replication| replication.ignores_truncate) {
            return Ok(());
        }
        self.flush(Status::Behind).await;
        let reason = format!(
            "it was truncated at {}; to keep its old rows in the job, set on_truncate = 'ignore'",
            self.position.lsn
        );
        Err(divergence_error(self.config, &reason))
    }
}

/// Sends status updates until the connection fails. They continue under backpressure, so the server does not time out.
async fn send_statuses(
    outgoing: &mut Outgoing,
    keepalive: &Keepalive,
    mut control: watch::Receiver<Control>,
) -> ConnectError {
    let mut ticks = interval(STATUS_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let is_reply = tokio::select! {
            _ = ticks.tick() => false,
            Ok(()) = control.changed() => false,
            () = keepalive.wants_reply.notified() => true,
        };
        // A server that shuts down waits until its whole WAL is confirmed or, if a reply confirms nothing, received.
        let confirmed = control.borrow().committed.filter(|_| !is_reply).unwrap_or(Lsn::NONE);
        let received = Lsn(keepalive.sent.load(Ordering::Relaxed));
        if let Err(error) = outgoing.status(received, confirmed, !is_reply).await {
            return error;
        }
    }
}
