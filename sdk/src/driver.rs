//! The driver, which keeps a [`Scheduler`] subscribed and handles the work common to all frameworks.
//!
//! One Tokio task owns the scheduler and calls its handlers sequentially. Calls to the master are sent in order from
//! one queue. Acknowledgements of status updates use a second queue, so that a burst of updates does not delay
//! launches. Both queues are dropped when the subscription ends. After resubscribing, task reconciliation reveals the
//! outcome of any unanswered calls.
//!
//! While too many calls are unanswered, the driver delivers no events, messages or ticks, because their handlers could
//! make more calls.

mod restores;
mod store;

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use futures_util::FutureExt as _;
use proffer_proto::v1::scheduler::{Call, Event, call};
use proffer_proto::v1::{FrameworkId, FrameworkInfo, Offer, OperationStatus, TaskState, TaskStatus, task_status};
use proffer_units::backoff::Backoff;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};

use crate::attempts::Attempts;
use crate::batch::Batch;
use crate::call_backlog::CALLS_MAX;
use crate::calls::{CallError, Calls, build};
use crate::connection::{Connector, Disconnected, Events, REMOVED_MESSAGE, SubscribeRejected, is_heartbeat};
use crate::fenced_store::FencedStore;
use crate::forwarded_requests::Requests;
use crate::framework_id_store::FrameworkIdStore;
use crate::leadership::Fence;
use crate::messages::{self, Sender};
use crate::offer_gate::{OfferGate, ProbeOutcome};
use crate::offers::{accepts, filters};
use crate::outgoing_calls::CallQueues;
use crate::publisher::Publisher;
use crate::reconcile::Reconciler;
use crate::restore::Restore;
use crate::scheduler::{Context, ExitMode, Offers, Options, Outbox, Scheduler, Stopper, outlives_subscription};
use crate::tasks::{is_over, launched_tasks};

/// How long to wait for queued calls at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of events in a batch, which bounds how long the batch delays messages and ticks.
const BATCH_EVENTS_MAX: usize = 256;

/// The text that masters send to a replaced scheduler.
const REPLACED_MESSAGE: &str = "Framework failed over";

/// The reason that a run ended unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The master rejected the subscription.
    #[error(transparent)]
    Rejected(#[from] SubscribeRejected),
    /// The master ended the subscription permanently, for example because another process took over.
    #[error("the master ended the framework's subscription: {0}")]
    Ended(String),
}

impl RunError {
    /// Returns true if the framework was removed, by its failover timeout or by a teardown. Its id can never be used
    /// again. Subscribe without an id to get a new one.
    ///
    /// ```
    /// use proffer_sdk::{RunError, SubscribeRejected};
    ///
    /// let rejected = SubscribeRejected("`framework_id` is \"f-1\": Framework has been removed; accepted: another one".into());
    /// assert!(RunError::from(rejected).is_removed());
    /// assert!(!RunError::Ended("Framework failed over".into()).is_removed());
    /// ```
    pub fn is_removed(&self) -> bool {
        match self {
            RunError::Rejected(rejected) => rejected.is_removed(),
            RunError::Ended(reason) => reason.contains(REMOVED_MESSAGE),
        }
    }

    /// Returns true if another process subscribed with the framework's id, or if [`Context::step_down`] was called.
    pub fn is_replaced(&self) -> bool {
        matches!(self, RunError::Ended(reason) if reason.contains(REPLACED_MESSAGE))
    }
}

/// Runs a scheduler until it stops, and returns it.
///
/// ```no_run
/// # async fn example(scheduler: impl proffer_sdk::Scheduler) -> anyhow::Result<()> {
/// use proffer_sdk::{Framework, Options, run};
///
/// let scheduler = run(scheduler, Options::new("127.0.0.1:5050".parse()?, Framework::new("sleeper"))).await?;
/// # Ok(()) }
/// ```
pub async fn run<S: Scheduler>(scheduler: S, options: Options) -> Result<S, RunError> {
    Driver::new(scheduler, options).run().await
}

/// A scheduler that has not started yet. Use it to obtain a [`Sender`] or other handles before the run.
#[derive(Debug)]
pub struct Driver<S: Scheduler> {
    scheduler: S,
    context: Context<S::Message>,
    options: Options,
    outbox: mpsc::UnboundedReceiver<Call>,
    messages: messages::Receiver<S::Message>,
    /// The channel on which other Tokio tasks ask the driver to stop: its sender and its receiver.
    exit_requests: (Stopper, mpsc::UnboundedReceiver<ExitMode>),
    reconciler: Reconciler,
    /// Holds offers back after a failover, until the scheduler knows all of its tasks.
    gate: OfferGate,
    id_store: Option<FrameworkIdStore>,
    store: Option<FencedStore>,
    /// The check of the lease, if the scheduler was elected.
    pub(crate) fence: Option<Fence>,
    restores: Option<restores::RestoreWatch>,
    /// The HTTP requests that the masters have forwarded to this scheduler.
    requests: Requests,
    /// The current `FrameworkInfo`. The scheduler's HTTP port uses it to authorize requests.
    framework_info: watch::Sender<FrameworkInfo>,
    ticks: Option<tokio::time::Interval>,
    next_kill_retry: Instant,
    /// Status updates that the driver generates itself, for the tasks of a rejected ACCEPT.
    synthetic_updates: VecDeque<TaskStatus>,
    batch: Batch,
    /// Calls waiting for a subscription.
    deferred_calls: Vec<Call>,
    /// The number of calls that did not fit into `deferred_calls`.
    dropped_calls: usize,
    was_registered: bool,
}

impl<S: Scheduler> Driver<S> {
    /// Creates a driver. Must be called inside a Tokio runtime.
    pub fn new(scheduler: S, options: Options) -> Self {
        let (outbox, calls) = Outbox::new();
        let (sender, messages) = messages::channel();
        let (stopper, exit_requests) = mpsc::unbounded_channel();
        let (min_delay, max_delay) = options.reconcile_backoff;
        let ticks = options.tick.map(|interval| {
            let mut ticks = tokio::time::interval_at(Instant::now() + interval, interval);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        });
        let context = Context::new(&options, outbox, sender);
        Driver {
            scheduler,
            framework_info: watch::Sender::new(context.framework.clone()),
            context,
            outbox: calls,
            messages,
            exit_requests: (Stopper::new(stopper), exit_requests),
            reconciler: Reconciler::new(
                Instant::now(),
                Backoff::doubling(min_delay, max_delay),
                options.reconcile_interval,
            ),
            gate: OfferGate::new(options.reconcile_patience, Backoff::doubling(min_delay, max_delay)),
            id_store: options
                .id_kept_as
                .as_ref()
                .map(|name| FrameworkIdStore::new(options.masters.clone(), name)),
            store: None,
            fence: None,
            restores: None,
            requests: Requests::default(),
            ticks,
            next_kill_retry: Instant::now() + options.kill_interval,
            synthetic_updates: VecDeque::new(),
            batch: Batch::default(),
            deferred_calls: Vec::new(),
            dropped_calls: 0,
            was_registered: false,
            options,
        }
    }

    /// Returns a sender that delivers to [`Scheduler::message`].
    pub fn sender(&self) -> Sender<S::Message> {
        self.context.sender()
    }

    /// Returns a handle that publishes the scheduler's workloads to the masters, for the web UI and `proffer status`.
    pub fn publisher(&self) -> Publisher {
        self.context.publisher().clone()
    }

    /// Serves requests that the masters forward to this scheduler. The masters authorize each request first, and the
    /// [`Caller`](crate::Caller) extension identifies its sender.
    pub fn answer(&mut self, router: axum::Router) {
        self.requests.set_router(router);
        self.context.publisher().enable_requests();
    }

    #[cfg(feature = "program")]
    pub(crate) fn framework_info(&self) -> watch::Receiver<FrameworkInfo> {
        self.framework_info.subscribe()
    }

    /// Returns a handle that stops the run from another Tokio task.
    pub fn stopper(&self) -> Stopper {
        self.exit_requests.0.clone()
    }

    /// Runs the scheduler until it stops, and returns it.
    pub async fn run(self) -> Result<S, RunError> {
        match self.run_to_end().await? {
            (_, ExitMode::StepDown) => Err(RunError::Ended(REPLACED_MESSAGE.to_owned())),
            (scheduler, ExitMode::Stop | ExitMode::Teardown) => Ok(scheduler),
        }
    }

    pub(crate) async fn run_to_end(mut self) -> Result<(S, ExitMode), RunError> {
        self.begin_restore().await;
        let mut connector = Connector::new(self.options.masters.clone());
        loop {
            let (mut events, calls) = match self.subscribe(&mut connector).await? {
                ControlFlow::Continue(subscription) => subscription,
                ControlFlow::Break(exit_mode) => return Ok((self.scheduler, exit_mode)),
            };
            if !self.repair_store().await {
                continue;
            }
            if let Err(error) = self.outlive_restore().await {
                tracing::warn!(error, "failed to check whether the masters were restored from a backup");
            }
            let (queues, failures) = CallQueues::start(calls.clone());
            // Keep the stream open during shutdown. Otherwise the framework counts as disconnected and may be removed.
            let disconnected = match self.serve(&mut events, &queues, failures).await? {
                ControlFlow::Break(exit_mode) => match shut_down(queues, &calls, exit_mode).await {
                    Ok(()) => {
                        if let (ExitMode::Teardown, Some(id_store)) = (exit_mode, &self.id_store) {
                            id_store.delete().await;
                        }
                        if let (ExitMode::Teardown, Some(attempts)) = (exit_mode, &mut self.context.attempts) {
                            attempts.clear().await;
                        }
                        return Ok((self.scheduler, exit_mode));
                    }
                    Err(disconnected) => disconnected,
                },
                ControlFlow::Continue(disconnected) => disconnected,
            };
            tracing::warn!(
                reason = disconnected.0,
                "lost the subscription to the master; looking for the leader to resubscribe"
            );
            self.on_disconnected().await;
        }
    }

    /// Finds the leader and subscribes. Meanwhile the scheduler still receives messages and ticks, and may stop.
    async fn subscribe(
        &mut self,
        connector: &mut Connector,
    ) -> Result<ControlFlow<ExitMode, (Events, Calls)>, RunError> {
        let subscribe = call::Subscribe {
            framework_info: self.context.framework.clone(),
            suppressed_roles: self.context.suppressed.iter().cloned().collect(),
            offer_constraints: self.context.constraints.clone(),
        };
        let id_store = self.id_store.clone();
        let fence = self.fence.clone().filter(|_| self.was_registered);
        let connecting = async {
            // A process that was frozen or cut off must not take the subscription from its successor.
            if let Some(fence) = fence
                && is_overtaken(fence).await
            {
                return None;
            }
            Some(connect(connector, subscribe, id_store.as_ref()).await)
        };
        tokio::pin!(connecting);
        loop {
            self.step_down_if_fenced();
            match self.context.exit_mode {
                Some(exit_mode @ (ExitMode::Stop | ExitMode::StepDown)) => return Ok(ControlFlow::Break(exit_mode)),
                // There is nothing to tear down.
                Some(exit_mode) if self.context.framework_id.is_none() && id_store.is_none() => {
                    return Ok(ControlFlow::Break(exit_mode));
                }
                _ => {}
            }
            tokio::select! {
                subscription = &mut connecting => return match (subscription, self.context.exit_mode) {
                    (None, _) => Ok(ControlFlow::Break(ExitMode::StepDown)),
                    (Some(Ok((subscription, previous_id))), _) => {
                        self.context.framework.id = previous_id;
                        Ok(ControlFlow::Continue(subscription))
                    }
                    // An earlier TEARDOWN may have succeeded and lost its response. Either way the framework is gone.
                    (Some(Err(rejected)), Some(exit_mode @ ExitMode::Teardown)) => {
                        tracing::warn!(
                            reason = rejected.0,
                            "the master rejected the resubscription during teardown; assuming that the framework is \
                             already removed"
                        );
                        Ok(ControlFlow::Break(exit_mode))
                    }
                    (Some(Err(rejected)), _) => Err(rejected.into()),
                },
                Some(message) = self.messages.recv() => self.scheduler.message(&mut self.context, message).await,
                () = tick(&mut self.ticks) => self.scheduler.tick(&mut self.context).await,
                Some(exit_mode) = self.exit_requests.1.recv() => self.context.end(exit_mode),
                Some(call) = self.outbox.recv() => self.defer(call),
            }
            self.defer_queued();
        }
    }

    /// Serves one subscription until it breaks or the scheduler stops.
    async fn serve(
        &mut self,
        events: &mut Events,
        queues: &CallQueues,
        mut failures: mpsc::Receiver<(Call, CallError)>,
    ) -> Result<ControlFlow<ExitMode, Disconnected>, RunError> {
        let publisher = self.publisher();
        publisher.subscribed();
        loop {
            let reconcile_at = self.reconciler.wake_at();
            let gate_at = self.gate.wake_at();
            let revive_at = self.context.demand.wake_at();
            let attempts_at = self.context.attempts.as_ref().and_then(Attempts::wake_at);
            let restore_at = self.restore_poll_at();
            let has_capacity = !queues.backlog().is_full();
            tokio::select! {
                event = events.next() => match event {
                    Ok(event) => self.handle_event(event, queues).await?,
                    Err(disconnected) => return Ok(ControlFlow::Continue(disconnected)),
                },
                Some((call, error)) = failures.recv() => match error {
                    CallError::Rejected(reason) => self.on_rejected(call, &reason).await,
                    CallError::NotSubscribed(reason) | CallError::Disconnected(reason) => {
                        return Ok(ControlFlow::Continue(Disconnected(reason)));
                    }
                },
                Some(call) = self.outbox.recv() => self.send(call, queues),
                Some(message) = self.messages.recv(), if has_capacity => self.scheduler.message(&mut self.context, message).await,
                () = tick(&mut self.ticks), if has_capacity => self.scheduler.tick(&mut self.context).await,
                () = queues.backlog().wait_for_capacity(), if !has_capacity => {}
                Some(exit_mode) = self.exit_requests.1.recv() => self.context.end(exit_mode),
                () = tokio::time::sleep_until(reconcile_at), if has_capacity => {
                    for call in self.reconciler.due(Instant::now(), &self.context.tasks) {
                        queues.send(call);
                    }
                }
                () = tokio::time::sleep_until(gate_at.unwrap_or(reconcile_at)), if gate_at.is_some() => {
                    for call in self.gate.due(Instant::now()) {
                        queues.send(call);
                    }
                    self.release_held_offers().await;
                }
                () = tokio::time::sleep_until(self.next_kill_retry), if has_capacity => self.resend_kills(queues),
                () = tokio::time::sleep_until(revive_at.unwrap_or(reconcile_at)), if revive_at.is_some() => {}
                () = tokio::time::sleep_until(attempts_at.unwrap_or(reconcile_at)), if attempts_at.is_some() && self.context.connected => {
                    self.deliver_results().await;
                }
                () = tokio::time::sleep_until(restore_at.unwrap_or(reconcile_at)), if restore_at.is_some() => self.poll_restore().await,
                call = publisher.next() => queues.send(call),
            }
            while let Some(status) = self.synthetic_updates.pop_front() {
                self.update(status, queues).await;
            }
            if let Some(disconnected) = self.complete_batch(events, queues).await? {
                return Ok(ControlFlow::Continue(disconnected));
            }
            if self.context.connected && self.context.exit_mode.is_none() {
                self.scheduler.after_event(&mut self.context);
            }
            // The demand follows the launches, which lower the master's counts.
            self.send_queued(queues).await;
            self.context.sync_demand();
            if !self.framework_info.is_closed() && *self.framework_info.borrow() != self.context.framework {
                self.framework_info.send_replace(self.context.framework.clone());
            }
            self.send_queued(queues).await;
            self.acknowledge_results(queues).await;
            self.step_down_if_fenced();
            if let Some(exit_mode) = self.context.exit_mode {
                return Ok(ControlFlow::Break(exit_mode));
            }
        }
    }

    /// If a batch has begun, adds the events that have already arrived, delivers its offers, flushes it, and
    /// acknowledges its updates.
    async fn complete_batch(
        &mut self,
        events: &mut Events,
        queues: &CallQueues,
    ) -> Result<Option<Disconnected>, RunError> {
        if !self.batch.is_open {
            return Ok(None);
        }
        self.batch.linger().await;
        for _ in 0..BATCH_EVENTS_MAX {
            if self.context.exit_mode.is_some() {
                break;
            }
            match events.next().now_or_never() {
                Some(Ok(event)) => self.handle_event(event, queues).await?,
                // The batch is completed in the next subscription.
                Some(Err(disconnected)) => return Ok(Some(disconnected)),
                None => break,
            }
            self.send_queued(queues).await;
        }
        let (started, batch) = (Instant::now(), std::mem::take(&mut self.batch));
        if !batch.offers.is_empty() && self.context.exit_mode.is_none() {
            self.deliver_offers(batch.offers).await;
        }
        self.scheduler.flush(&mut self.context).await;
        self.send_queued(queues).await;
        if !self.step_down_if_fenced() {
            batch.acknowledgements.into_iter().for_each(|call| queues.send(call));
        }
        self.batch = Batch::after(started.elapsed());
        Ok(None)
    }

    async fn handle_event(&mut self, event: Event, queues: &CallQueues) -> Result<(), RunError> {
        if is_heartbeat(&event) {
            return Ok(());
        }
        let scheduler = &mut self.scheduler;
        let context = &mut self.context;
        if let Some(subscribed) = event.subscribed {
            context.framework_id = Some(subscribed.framework_id.clone());
            context.demand.subscribed(subscribed.master_info.as_ref());
            self.on_subscribed(queues).await;
        } else if let Some(offers) = event.offers {
            match self.gate.pass_or_hold(Instant::now(), offers.offers) {
                Some(offers) if self.options.batch_updates => self.batch.add_offers(offers),
                Some(offers) => self.deliver_offers(offers).await,
                None => {}
            }
        } else if let Some(rescind) = event.rescind {
            if !self.gate.rescind(&rescind.offer_id) && !self.batch.rescind(&rescind.offer_id) {
                context.outbox.mark_used(std::slice::from_ref(&rescind.offer_id));
                scheduler.rescinded(context, rescind.offer_id).await;
            }
        } else if let Some(update) = event.update {
            self.update(update.status, queues).await;
        } else if let Some(update) = event.update_operation_status {
            self.operation(update.status, queues).await;
        } else if let Some(message) = event.message {
            scheduler.executor_message(context, message).await;
        } else if let Some(failure) = event.failure {
            scheduler.failure(context, failure).await;
        } else if let Some(offers) = event.inverse_offers {
            scheduler.inverse_offers(context, offers.inverse_offers).await;
        } else if let Some(ask) = event.ask {
            self.requests.spawn(ask, context.outbox.clone());
        } else if let Some(error) = event.error {
            scheduler.error(context, &error.message).await;
            return Err(RunError::Ended(error.message));
        } else {
            tracing::debug!(kind = ?event.r#type(), "ignoring an unsupported event");
        }
        Ok(())
    }

    async fn deliver_offers(&mut self, offers: Vec<Offer>) {
        let offers = self.usable_offers(offers).await;
        let outbox = self.context.outbox.clone();
        let offers = Offers::new(offers, self.options.decline_filter, outbox);
        self.scheduler.offers(&mut self.context, offers).await;
    }

    /// Delivers the held offers once the gate opens.
    async fn release_held_offers(&mut self) {
        let held = self.gate.release(Instant::now());
        if !held.is_empty() {
            self.deliver_offers(held).await;
        }
    }

    async fn on_subscribed(&mut self, queues: &CallQueues) {
        let context = &mut self.context;
        // A framework that already has an id may have tasks that this process does not know.
        let is_failover = context.framework.id.is_some();
        context.framework.id = context.framework_id.clone();
        context.connected = true;
        let framework_id = context.framework_id.clone().unwrap_or_default();
        tracing::info!(framework_id = framework_id.value, "subscribed");
        context.reconciled |= !is_failover;
        for known in context.attempts.iter_mut().flat_map(Attempts::subscribed) {
            context.tasks.insert(known);
        }
        if std::mem::replace(&mut self.was_registered, true) {
            self.scheduler.reregistered(context).await;
        } else {
            self.store_framework_id().await;
            self.scheduler.registered(&mut self.context, &framework_id).await;
        }
        for call in std::mem::take(&mut self.deferred_calls) {
            queues.send(call);
        }
        if let dropped @ 1.. = std::mem::take(&mut self.dropped_calls) {
            tracing::warn!(
                dropped,
                "dropped MESSAGE and REPORT calls while there was no subscription"
            );
        }
        self.reconciler
            .subscribed(Instant::now(), &self.context.tasks, is_failover);
        if !self.context.reconciled {
            let now = Instant::now();
            let probe = self.gate.close(now);
            for call in self.reconciler.due(now, &self.context.tasks).into_iter().chain([probe]) {
                queues.send(call);
            }
        }
        let open = self.context.operations.pending();
        if !open.is_empty() {
            queues.send(build::reconcile_operations(open));
        }
        self.resend_kills(queues);
    }

    async fn store_framework_id(&mut self) {
        if let (Some(id_store), Some(framework_id)) = (&self.id_store, &self.context.framework_id)
            && let Err(error) = id_store.store(framework_id).await
        {
            let error = &error as &dyn std::error::Error;
            tracing::error!(error, "failed to store the framework id");
        }
    }

    /// Delivers an update unless it is a duplicate. Acknowledges it, unless it is the result of an attempt or the
    /// scheduler steps down.
    async fn update(&mut self, mut status: TaskStatus, queues: &CallQueues) {
        match self.gate.observe(&status) {
            ProbeOutcome::Task => {}
            ProbeOutcome::Repeat => return queues.send(self.gate.probe()),
            ProbeOutcome::Complete => {
                if !std::mem::replace(&mut self.context.reconciled, true) {
                    self.scheduler.reconciled(&mut self.context).await;
                }
                return self.release_held_offers().await;
            }
        }
        if !self.may_deliver(&status).await {
            return;
        }
        self.reconciler.record_update(&status);
        if self.context.tasks.is_cancelled_gang_member(&status) {
            status.state = TaskState::TaskDropped.into();
            status.reason = Some(task_status::Reason::GangCancelled.into());
        }

        let is_killed = self.context.tasks.has_pending_kill(&status.task_id);
        if self.context.tasks.is_new(&status) {
            self.deliver_update(&status).await;
        }
        self.context.tasks.delivered(&status);
        let attempts = self.context.attempts.as_mut();
        let is_result = attempts.is_some_and(|attempts| attempts.observe(&status, is_killed));
        if is_result {
            self.deliver_results().await;
        }
        self.send_queued(queues).await;

        let acknowledgement = acknowledgement(status).filter(|_| !is_result && !self.step_down_if_fenced());
        if self.options.batch_updates {
            self.batch.add_update(acknowledgement);
        } else if let Some(call) = acknowledgement {
            queues.send(call);
        }
    }

    /// Passes a new update to the scheduler, and kills the task if nobody waits for it.
    async fn deliver_update(&mut self, status: &TaskStatus) {
        self.context.tasks.track(status);
        self.context.demand.observe_update();
        let attempts = self.context.attempts.as_ref();
        let is_obsolete = attempts.is_some_and(|attempts| attempts.is_obsolete(&status.task_id));
        if !is_obsolete {
            self.scheduler.update(&mut self.context, status.clone()).await;
        }

        let may_continue = !is_over(status.state()) && status.state() != TaskState::TaskKilling;
        // An attempt that a restore has lost looks obsolete.
        let is_unwanted = is_obsolete && !self.context.restore.as_ref().is_some_and(Restore::has_holds);
        // A replaced process does not know the tasks of its successor.
        if may_continue && (is_unwanted || self.scheduler.has_abandoned(&status.task_id)) && !self.step_down_if_fenced()
        {
            self.context.kill(&status.task_id);
        }
    }

    /// Like [`Self::update`], for operations.
    async fn operation(&mut self, status: OperationStatus, queues: &CallQueues) {
        if self.context.operations.is_new(&status) {
            self.scheduler.operation(&mut self.context, status.clone()).await;
        }
        self.send_queued(queues).await;
        if let (Some(uuid), Some(id)) = (status.uuid, status.operation_id)
            && !self.step_down_if_fenced()
        {
            queues.send(build::acknowledge_operation(status.agent_id, id, uuid.value));
        }
    }

    async fn on_rejected(&mut self, call: Call, reason: &str) {
        if let Some(publish) = &call.publish {
            return self.context.publisher().on_rejected(publish, reason);
        }
        tracing::warn!(kind = ?call.r#type(), reason, "the master rejected a scheduler call");
        self.context.demand.observe_rejection(&call);
        // One role that the master does not know must not keep the others suppressed.
        if let Some(revive) = call.revive.as_ref().filter(|revive| revive.roles.len() > 1) {
            for role in &revive.roles {
                if !self.context.suppressed.contains(role) {
                    self.context.revive_roles(vec![role.clone()]);
                }
            }
        }
        for (task_id, agent_id) in launched_tasks(&call) {
            self.synthetic_updates.push_back(TaskStatus {
                task_id: task_id.clone(),
                state: TaskState::TaskDropped.into(),
                source: Some(task_status::Source::Master.into()),
                reason: Some(task_status::Reason::InvalidOffers.into()),
                agent_id: Some(agent_id.clone()).filter(|id| !id.value.is_empty()),
                message: Some(reason.to_owned()),
                ..Default::default()
            });
        }
        self.scheduler.rejected(&mut self.context, &call, reason).await;
        // The offers are still open, so their resources would never be offered again.
        if let Some(accept) = call.accept.filter(|accept| !accept.offer_ids.is_empty()) {
            self.context.decline(accept.offer_ids, None);
        }
    }

    async fn on_disconnected(&mut self) {
        self.context.connected = false;
        self.requests.cancel_all().await;
        self.context.outbox.forget_offers();
        self.gate.disconnected();
        self.batch.offers.clear();
        self.scheduler.disconnected(&mut self.context).await;
        self.defer_queued();
    }

    fn resend_kills(&mut self, queues: &CallQueues) {
        self.context.tasks.kills().for_each(|call| queues.send(call));
        self.next_kill_retry = Instant::now() + self.options.kill_interval;
    }

    async fn send_queued(&mut self, queues: &CallQueues) {
        self.save_launches().await;
        for call in self.take_launches() {
            self.send(call, queues);
        }
        while let Ok(call) = self.outbox.try_recv() {
            self.send(call, queues);
        }
    }

    fn send(&mut self, call: Call, queues: &CallQueues) {
        self.context.demand.observe_call(&call);
        queues.send(call);
    }

    /// Keeps the queued calls that will still be valid in the next subscription.
    fn defer_queued(&mut self) {
        // The offers of pending launches are no longer valid. Reconciliation reports the tasks as gone.
        drop(self.take_launches());
        if let Some(attempts) = &mut self.context.attempts {
            attempts.cancel_launches("the scheduler had no subscription");
        }
        while let Ok(call) = self.outbox.try_recv() {
            self.defer(call);
        }
    }

    /// Keeps a call for the next subscription, if it is still valid then. An outage has no time limit, so the scheduler
    /// is not paused; instead, best-effort calls beyond `CALLS_MAX` are dropped.
    fn defer(&mut self, call: Call) {
        let is_best_effort = matches!(call.r#type(), call::Type::Message | call::Type::Report);
        if is_best_effort && self.deferred_calls.len() >= CALLS_MAX {
            self.dropped_calls += 1;
        } else if outlives_subscription(&call) {
            self.deferred_calls.push(call);
        }
    }

    fn take_launches(&mut self) -> Vec<Call> {
        let launches = std::mem::take(&mut self.context.launches);
        let calls = accepts(launches, Some(filters(self.options.decline_filter)));
        for call in &calls {
            self.context.tasks.observe_call(call);
        }
        calls
    }
}

/// Returns the call that acknowledges an update, unless the update needs none.
fn acknowledgement(status: TaskStatus) -> Option<Call> {
    Some(build::acknowledge(status.agent_id?, status.task_id, status.uuid?))
}

/// Checks the lease in a Tokio task of its own. The check locks the store's connection while it looks for the leader. If
/// it were suspended while a handler runs, a handler that uses the store would deadlock.
async fn is_overtaken(fence: Fence) -> bool {
    let mut check = JoinSet::new();
    check.spawn(async move { fence.is_overtaken().await });
    matches!(check.join_next().await, Some(Ok(true)))
}

/// Subscribes with the stored framework id, unless there is none or the framework was removed. Also returns the
/// previous id.
async fn connect(
    connector: &mut Connector,
    mut subscribe: call::Subscribe,
    id_store: Option<&FrameworkIdStore>,
) -> Result<((Events, Calls), Option<FrameworkId>), SubscribeRejected> {
    if let Some(id_store) = id_store.filter(|_| subscribe.framework_info.id.is_none()) {
        let stored_id = id_store.read().await;
        let stored_id =
            stored_id.map_err(|error| SubscribeRejected(format!("failed to read the stored framework id: {error}")))?;
        subscribe.framework_info.id = stored_id.clone();
        if stored_id.is_some() {
            match connector.connect(subscribe.clone()).await {
                Err(rejected) if rejected.is_removed() => {
                    tracing::warn!(
                        reason = rejected.0,
                        "the masters have removed the framework with the stored id; registering a new one"
                    );
                    id_store.delete().await;
                    subscribe.framework_info.id = None;
                }
                result => return Ok((result?, stored_id)),
            }
        }
    }
    let previous_id = subscribe.framework_info.id.clone();
    Ok((connector.connect(subscribe).await?, previous_id))
}

/// Flushes the queues and sends TEARDOWN if requested. An error means that the teardown must be retried.
async fn shut_down(queues: CallQueues, calls: &Calls, exit_mode: ExitMode) -> Result<(), Disconnected> {
    queues.flush(FLUSH_TIMEOUT).await;
    if exit_mode != ExitMode::Teardown {
        return Ok(());
    }
    match calls.teardown().await {
        Ok(()) => Ok(()),
        // The framework is already gone.
        Err(CallError::Rejected(reason)) => {
            tracing::warn!(
                reason,
                "the master rejected the teardown; assuming that the framework is already removed"
            );
            Ok(())
        }
        Err(error) => Err(Disconnected(error.to_string())),
    }
}

async fn tick(ticks: &mut Option<tokio::time::Interval>) {
    match ticks {
        Some(ticks) => {
            ticks.tick().await;
        }
        None => std::future::pending().await,
    }
}
