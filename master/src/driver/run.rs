//! The main loop of the driver, the thread that owns the master's state machine (the core) and its raft member.

use std::sync::{Arc, mpsc as blocking};
use std::time::Duration;

use proffer_master_core::Input;
use proffer_replication::Role;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until};

use super::slow_steps::StepTimer;
use super::{ClosedStream, Driver, Error, EventCursor, Request, Stopping};
use crate::fatal;
use crate::peers::Event;

/// The maximum number of requests, and of peer events, in a batch.
const BATCH_MAX: usize = 512;
/// The tasks that write queued messages to connections are woken after this many steps of the core, which bounds the
/// latency that batching adds.
const STEPS_PER_WAKE: u32 = 128;
/// How long a stopping leader waits for a successor, or for its proposals to commit.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// A timer that fires this late indicates that the process was paused.
const PAUSE_THRESHOLD: Duration = Duration::from_secs(2);

/// The driver's input channels.
pub(super) struct Inbox {
    pub(super) requests: mpsc::Receiver<Request>,
    pub(super) ended: mpsc::UnboundedReceiver<ClosedStream>,
    pub(super) peers: mpsc::Receiver<Event>,
}

impl Driver {
    /// Runs until stopped or a fatal error occurs. Signals `ready` once the registry is restored and, in a group of
    /// one, this master is the leader.
    pub(super) async fn run(mut self, mut inbox: Inbox, ready: blocking::Sender<()>) -> Result<(), Error> {
        let mut requests = Vec::with_capacity(BATCH_MAX);
        let mut events = Vec::with_capacity(BATCH_MAX);
        let mut closed_streams = Vec::new();
        // This guard aborts the process on a panic. It is declared last and so dropped first: after a panic, no stream
        // is closed and nothing is written.
        let _fatal = fatal::OnPanic(fatal::abort);
        self.begin().await?;
        // The caller may have given up.
        let _ = ready.send(());
        loop {
            let wake = self.wake_at.map(|at| self.clock.until(at));
            let (must_tick, next_tick) = (self.must_tick(), self.ticks.next());
            tokio::select! {
                count = inbox.requests.recv_many(&mut requests, BATCH_MAX) => {
                    if count == 0 {
                        break;
                    }
                }
                Some(event) = inbox.peers.recv() => events.push(event),
                Some(closed) = inbox.ended.recv() => closed_streams.push(closed),
                () = self.notify.notified() => {}
                () = sleep(wake.unwrap_or_default()), if wake.is_some() => {}
                () = sleep_until(next_tick), if must_tick => {}
            }
            while events.len() < BATCH_MAX
                && let Ok(event) = inbox.peers.try_recv()
            {
                events.push(event);
            }
            while requests.len() < BATCH_MAX
                && let Ok(request) = inbox.requests.try_recv()
            {
                requests.push(request);
            }
            while let Ok(closed) = inbox.ended.try_recv() {
                closed_streams.push(closed);
            }
            if !closed_streams.is_empty() {
                // Handle the messages that were queued before the stream closed, but none that arrive meanwhile.
                let queued = inbox.requests.len();
                inbox.requests.recv_many(&mut requests, queued).await;
            }
            self.poll_writer()?;
            self.resume_drained_streams();
            for event in events.drain(..) {
                self.handle_peer_event(event)?;
            }
            self.tick();
            self.sync_clock();
            if self
                .wake_at
                .is_some_and(|at| self.clock.now().since(at) >= PAUSE_THRESHOLD)
            {
                self.inputs.push_back(Input::Resumed);
            }
            for request in requests.drain(..) {
                self.accept(request);
            }
            for closed in closed_streams.drain(..) {
                self.handle_closed_stream(closed);
            }
            if self.wake_at.is_some_and(|at| at <= self.clock.now()) {
                self.wake_at = None;
                self.inputs.push_back(Input::Tick);
            }
            self.run_until_idle()?;
            if self.may_stop() {
                break;
            }
        }
        self.stop()
    }

    /// Runs until a single-master group has elected itself and reconciled the registry.
    pub(super) async fn begin(&mut self) -> Result<(), Error> {
        self.check_level()?;
        self.publish_access();
        self.peers.leader(None);
        self.group_changed();
        self.run_until_idle()?;
        while self.member.is_alone() && (!self.master.is_leader() || self.group.is_reconciling()) {
            self.notify.notified().await;
            self.poll_writer()?;
            self.run_until_idle()?;
        }
        Ok(())
    }

    /// Reports durable writes to the raft member.
    pub(super) fn poll_writer(&mut self) -> Result<(), Error> {
        let number = self.writer.written().number()?;
        if number > self.written {
            self.written = number;
            self.member.written(number);
        }
        Ok(())
    }

    fn handle_peer_event(&mut self, event: Event) -> Result<(), Error> {
        match event {
            Event::Message(message) => {
                let from = message.from;
                if self.leader == Some(from) && from != self.me.member {
                    self.is_leader.send_replace(false);
                }
                if let Err(error) = self.member.receive(*message) {
                    tracing::debug!(from, refusal = %error, "ignoring a message from another master");
                }
            }
            Event::Unreachable(id) => self.member.unreachable(id),
            Event::SnapshotSent { id, whole } => self.member.snapshot_sent(id, whole),
        }
        Ok(())
    }

    fn must_tick(&self) -> bool {
        !self.member.is_alone() || self.group.is_busy() || self.stopping.is_some()
    }

    /// Ticks raft if a tick is due.
    fn tick(&mut self) {
        if !self.must_tick() || !self.ticks.take() {
            return;
        }
        if self.overload.allows_tick() {
            self.member.tick();
            self.tick_group();
        } else {
            self.member.send_heartbeat();
        }
    }

    /// Adjusts the clock towards wall-clock time.
    fn sync_clock(&mut self) {
        if !self.clock.sync() {
            return;
        }
        self.wake_at = None;
        if self.master.is_leader() {
            tracing::warn!("system clock jumped; agents and frameworks must resubscribe");
            self.step(Input::ClockJumped);
        }
    }

    /// Processes inputs and raft outcomes until none are left.
    pub(super) fn run_until_idle(&mut self) -> Result<(), Error> {
        loop {
            let must_tick = self.must_tick();
            let mut steps = 0;
            while let Some(input) = self.inputs.pop_front() {
                self.step(input);
                steps += 1;
                if steps % STEPS_PER_WAKE == 0 {
                    self.wake_readers();
                }
                if must_tick && self.ticks.is_due() {
                    self.tick();
                    break;
                }
            }
            self.propose();
            let mut outcomes = std::mem::take(&mut self.outcomes);
            self.member.drive(&mut outcomes)?;
            let is_idle = outcomes.is_empty();
            for outcome in outcomes.drain(..) {
                self.handle_raft_outcome(outcome)?;
            }
            self.outcomes = outcomes;
            if is_idle && self.inputs.is_empty() && !self.take_snapshot() {
                break;
            }
        }
        if self.registry_writer.has_failed() {
            let index = self.member.applied();
            self.registry_writer.rebuild(index, self.master.image());
        }
        self.registry_writer.submit();
        self.publish_views();
        for flusher in self.flushers.drain(..) {
            flusher.flush();
        }
        self.wake_readers();
        if let (Some(prober), Some(pause)) = (&mut self.prober, self.master.next_probe()) {
            prober.send_after(pause);
        }
        Ok(())
    }

    /// Replies to pending view requests, and wakes callers that wait for events.
    fn publish_views(&mut self) {
        let latest = EventCursor {
            event: self.master.last_event(),
            is_leader: self.master.is_leader(),
        };
        self.latest
            .send_if_modified(|current| std::mem::replace(current, latest) != latest);
        if self.views.is_empty() {
            return;
        }
        let view = self.master.view().map(Arc::new);
        for reply in self.views.drain(..) {
            // The caller may have disconnected.
            let _ = reply.send(view.clone());
        }
    }

    pub(super) fn step(&mut self, input: Input) {
        let now = self.clock.now();
        let mut effects = std::mem::take(&mut self.effects);
        let timer = StepTimer::begin(&input);
        {
            let _span = tracing::trace_span!("step", now = now.0).entered();
            // Inputs may contain secrets.
            tracing::trace!(input = timer.kind);
            self.master.step(now, input, &mut effects);
        }
        let count = effects.len();
        for effect in effects.drain() {
            self.execute_effect(effect);
        }
        self.launches.write();
        timer.end(count);
        self.effects = effects;
    }

    /// Starts a graceful shutdown: transfers leadership if possible, or else waits for proposals to commit.
    pub(super) fn begin_shutdown(&mut self) {
        let transfers_leadership = self.member.transfer_leadership(None);
        if transfers_leadership {
            tracing::info!("transferring leadership before shutdown");
        }
        self.stopping = Some(Stopping {
            transfers_leadership,
            at: Instant::now() + SHUTDOWN_TIMEOUT,
        });
    }

    fn may_stop(&self) -> bool {
        let Some(stopping) = &self.stopping else { return false };
        let is_done = if stopping.transfers_leadership {
            self.leader.is_some_and(|leader| leader != self.me.member)
        } else {
            let status = self.member.status();
            status.role != Role::Leader || status.committed == status.last
        };
        is_done || Instant::now() >= stopping.at
    }

    pub(super) fn stop(&mut self) -> Result<(), Error> {
        self.pending_replies.clear();
        self.agents.clear();
        self.streams.clear();
        self.registry_writer.stop();
        self.writer.stop()?;
        tracing::info!(applied = self.member.applied(), "driver stopped");
        Ok(())
    }
}
