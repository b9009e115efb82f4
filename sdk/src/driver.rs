//! Runs a [`Scheduler`]: keeps it subscribed, and does for it everything that is the same for every framework.
//!
//! One task owns the scheduler and calls its handlers one after the other. What a handler queued is sent in order by a
//! lane of its own; acknowledgements have another, so that a flood of updates does not hold up launches. Both lanes end
//! with their subscription: what was not answered then is settled by reconciliation.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::time::Duration;

use proffer_proto::v1::scheduler::{Call, Event, call};
use proffer_proto::v1::{FrameworkId, FrameworkInfo, Offer, OperationStatus, TaskState, TaskStatus, task_status};
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, MissedTickBehavior};

use crate::backoff::Backoff;
use crate::calls::{CallError, Calls, build};
use crate::connection::{Connector, Disconnected, Events, REMOVED, SubscribeRejected, is_heartbeat};
use crate::forwarded_requests::Requests;
use crate::framework_id_store::FrameworkIdStore;
use crate::offer_gate::{OfferGate, ProbeOutcome};
use crate::offers::accepts;
use crate::outgoing_calls::CallQueues;
use crate::publisher::Publisher;
use crate::reconcile::Reconciler;
use crate::scheduler::{
    Context, ExitMode, Offers, Options, Outbox, Scheduler, Sender, Stopper, filters, outlives_subscription,
};
use crate::tasks::launched;

/// How long the calls that are still queued may take when a run ends.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

/// In the master's words.
const REPLACED: &str = "Framework failed over";

/// Why a run ended without being asked to.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The master refuses the subscription.
    #[error(transparent)]
    Rejected(#[from] SubscribeRejected),
    /// The master ended the subscription for good, for example because another process took over.
    #[error("the master ended the framework's subscription: {0}")]
    Ended(String),
}

impl RunError {
    /// Whether the masters have removed the framework, by its failover timeout or because somebody tore it down: its id is of no
    /// use any more, and subscribing without one gives a new one.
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
            RunError::Ended(why) => why.contains(REMOVED),
        }
    }

    /// Whether another process has subscribed with the framework's id, or [`Context::step_down`] was called.
    pub fn is_replaced(&self) -> bool {
        matches!(self, RunError::Ended(why) if why.contains(REPLACED))
    }
}

/// Runs a scheduler until it stops itself, and gives it back.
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

/// A scheduler that is not running yet; others may be given its [`Sender`] before it does.
#[derive(Debug)]
pub struct Driver<S: Scheduler> {
    scheduler: S,
    context: Context<S::Message>,
    options: Options,
    outbox: mpsc::UnboundedReceiver<Call>,
    messages: mpsc::UnboundedReceiver<S::Message>,
    /// How others want the run to end.
    endings: (Stopper, mpsc::UnboundedReceiver<ExitMode>),
    reconciler: Reconciler,
    gate: OfferGate,
    identity: Option<FrameworkIdStore>,
    requests: Requests,
    /// The framework's present description, by which the control port authorizes requests.
    description: watch::Sender<FrameworkInfo>,
    ticks: Option<tokio::time::Interval>,
    kills_next: Instant,
    /// Updates that the driver itself makes.
    own_updates: VecDeque<TaskStatus>,
    /// Calls that wait for a subscription.
    waiting: Vec<Call>,
    was_registered: bool,
}

impl<S: Scheduler> Driver<S> {
    /// Makes ready to run; needs a tokio runtime.
    pub fn new(scheduler: S, options: Options) -> Self {
        let (outbox, calls) = Outbox::new();
        let (sender, messages) = mpsc::unbounded_channel();
        let (stopper, endings) = mpsc::unbounded_channel();
        let (shortest, longest) = options.reconcile_backoff;
        let ticks = options.tick.map(|interval| {
            let mut ticks = tokio::time::interval_at(Instant::now() + interval, interval);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            ticks
        });
        let context = Context::new(&options, outbox, Sender::new(sender));
        Driver {
            scheduler,
            description: watch::Sender::new(context.framework.clone()),
            context,
            outbox: calls,
            messages,
            endings: (Stopper::new(stopper), endings),
            reconciler: Reconciler::new(
                Instant::now(),
                Backoff::new(shortest, longest),
                options.reconcile_interval,
            ),
            gate: OfferGate::new(options.reconcile_patience, Backoff::new(shortest, longest)),
            identity: options
                .id_kept_as
                .as_ref()
                .map(|name| FrameworkIdStore::new(options.masters.clone(), name)),
            requests: Requests::default(),
            ticks,
            kills_next: Instant::now() + options.kill_interval,
            own_updates: VecDeque::new(),
            waiting: Vec::new(),
            was_registered: false,
            options,
        }
    }

    /// Reaches the scheduler's [`Scheduler::message`].
    pub fn sender(&self) -> Sender<S::Message> {
        self.context.sender()
    }

    /// Tells the masters what the scheduler runs, for the web pages and `proffer status`.
    pub fn publisher(&self) -> Publisher {
        self.context.publisher().clone()
    }

    /// Answers requests that are made through the masters. They have checked that the callers may make them; an extension
    /// [`Caller`](crate::Caller) tells who they are.
    pub fn answer(&mut self, router: axum::Router) {
        self.requests.answer_with(router);
        self.context.publisher().take_requests();
    }

    /// Follows the framework's description.
    #[cfg(feature = "program")]
    pub(crate) fn description(&self) -> watch::Receiver<FrameworkInfo> {
        self.description.subscribe()
    }

    /// Ends the run from elsewhere.
    pub fn stopper(&self) -> Stopper {
        self.endings.0.clone()
    }

    /// Runs the scheduler until it stops itself, and gives it back.
    pub async fn run(self) -> Result<S, RunError> {
        match self.run_to_end().await? {
            (_, ExitMode::StepDown) => Err(RunError::Ended(REPLACED.to_owned())),
            (scheduler, ExitMode::Stop | ExitMode::Teardown) => Ok(scheduler),
        }
    }

    /// The same; also tells how the scheduler wanted to end.
    pub(crate) async fn run_to_end(mut self) -> Result<(S, ExitMode), RunError> {
        let mut connector = Connector::new(self.options.masters.clone());
        loop {
            let (mut events, calls) = match self.subscribe(&mut connector).await? {
                ControlFlow::Continue(subscription) => subscription,
                ControlFlow::Break(ending) => return Ok((self.scheduler, ending)),
            };
            let (queues, outcomes) = CallQueues::start(calls.clone());
            // The stream is kept until the farewell is over: a framework without one is away, and perhaps removed for it.
            let disconnected = match self.serve(&mut events, &queues, outcomes).await? {
                ControlFlow::Break(ending) => match shut_down(queues, &calls, ending).await {
                    Ok(()) => {
                        if let (ExitMode::Teardown, Some(identity)) = (ending, &self.identity) {
                            identity.forget().await;
                        }
                        return Ok((self.scheduler, ending));
                    }
                    Err(disconnected) => disconnected,
                },
                ControlFlow::Continue(disconnected) => disconnected,
            };
            tracing::warn!(reason = disconnected.0, "subscription ended, looking for the leader");
            self.disconnected().await;
        }
    }

    /// Finds the leader and subscribes; the scheduler's own messages and ticks go on meanwhile, and it may want to end.
    async fn subscribe(
        &mut self,
        connector: &mut Connector,
    ) -> Result<ControlFlow<ExitMode, (Events, Calls)>, RunError> {
        let subscribe = call::Subscribe {
            framework_info: self.context.framework.clone(),
            suppressed_roles: self.context.suppressed.iter().cloned().collect(),
            offer_constraints: self.context.constraints.clone(),
        };
        let identity = self.identity.clone();
        let connecting = connect(connector, subscribe, identity.as_ref());
        tokio::pin!(connecting);
        loop {
            match self.context.ending {
                Some(ending @ (ExitMode::Stop | ExitMode::StepDown)) => return Ok(ControlFlow::Break(ending)),
                // There is nothing to tear down.
                Some(ending) if self.context.framework_id.is_none() && identity.is_none() => {
                    return Ok(ControlFlow::Break(ending));
                }
                _ => {}
            }
            tokio::select! {
                subscription = &mut connecting => return match (subscription, self.context.ending) {
                    (Ok((subscription, earlier)), _) => {
                        self.context.framework.id = earlier;
                        Ok(ControlFlow::Continue(subscription))
                    }
                    // Perhaps an earlier TEARDOWN was carried out and its answer lost: nobody takes the framework for alive.
                    (Err(rejected), Some(ending @ ExitMode::Teardown)) => {
                        tracing::warn!(reason = rejected.0, "the master rejected the subscription of the framework that is being torn down");
                        Ok(ControlFlow::Break(ending))
                    }
                    (Err(rejected), _) => Err(rejected.into()),
                },
                Some(message) = self.messages.recv() => self.scheduler.message(&mut self.context, message).await,
                () = tick(&mut self.ticks) => self.scheduler.tick(&mut self.context).await,
                Some(ending) = self.endings.1.recv() => self.context.end(ending),
                Some(call) = self.outbox.recv() => self.keep(call),
            }
            self.keep_queued();
        }
    }

    /// Serves one subscription until it breaks or the scheduler wants to end.
    async fn serve(
        &mut self,
        events: &mut Events,
        queues: &CallQueues,
        mut outcomes: mpsc::UnboundedReceiver<(Call, CallError)>,
    ) -> Result<ControlFlow<ExitMode, Disconnected>, RunError> {
        let publisher = self.publisher();
        publisher.subscribed();
        loop {
            let reconcile_at = self.reconciler.wake_at();
            let gate_at = self.gate.wake_at();
            tokio::select! {
                event = events.next() => match event {
                    Ok(event) => self.event(event, queues).await?,
                    Err(disconnected) => return Ok(ControlFlow::Continue(disconnected)),
                },
                Some((call, error)) = outcomes.recv() => match error {
                    CallError::Rejected(reason) => self.rejected(call, &reason).await,
                    CallError::NotSubscribed(reason) | CallError::Disconnected(reason) => {
                        return Ok(ControlFlow::Continue(Disconnected(reason)));
                    }
                },
                Some(call) = self.outbox.recv() => queues.send(call),
                Some(message) = self.messages.recv() => self.scheduler.message(&mut self.context, message).await,
                () = tick(&mut self.ticks) => self.scheduler.tick(&mut self.context).await,
                Some(ending) = self.endings.1.recv() => self.context.end(ending),
                () = tokio::time::sleep_until(reconcile_at) => {
                    for call in self.reconciler.due(Instant::now(), &self.context.tasks) {
                        queues.send(call);
                    }
                }
                () = tokio::time::sleep_until(gate_at.unwrap_or(reconcile_at)), if gate_at.is_some() => {
                    for call in self.gate.due(Instant::now()) {
                        queues.send(call);
                    }
                    self.release().await;
                }
                () = tokio::time::sleep_until(self.kills_next) => self.kill_again(queues),
                call = publisher.next() => queues.send(call),
            }
            while let Some(status) = self.own_updates.pop_front() {
                self.update(status, queues).await;
            }
            if !self.description.is_closed() && *self.description.borrow() != self.context.framework {
                self.description.send_replace(self.context.framework.clone());
            }
            self.send_queued(queues);
            if let Some(ending) = self.context.ending {
                return Ok(ControlFlow::Break(ending));
            }
        }
    }

    async fn event(&mut self, event: Event, queues: &CallQueues) -> Result<(), RunError> {
        if is_heartbeat(&event) {
            return Ok(());
        }
        let scheduler = &mut self.scheduler;
        let context = &mut self.context;
        if let Some(subscribed) = event.subscribed {
            context.framework_id = Some(subscribed.framework_id.clone());
            self.subscribed(queues).await;
        } else if let Some(offers) = event.offers {
            if let Some(offers) = self.gate.pass(Instant::now(), offers.offers) {
                self.offer(offers).await;
            }
        } else if let Some(rescind) = event.rescind {
            if !self.gate.rescind(&rescind.offer_id) {
                context.outbox.use_up(std::slice::from_ref(&rescind.offer_id));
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
            self.requests.begin(ask, context.outbox.clone());
        } else if let Some(error) = event.error {
            scheduler.error(context, &error.message).await;
            return Err(RunError::Ended(error.message));
        } else {
            tracing::debug!(kind = ?event.r#type(), "ignoring an unsupported event");
        }
        Ok(())
    }

    async fn offer(&mut self, offers: Vec<Offer>) {
        let outbox = self.context.outbox.clone();
        let offers = Offers::new(offers, self.options.decline_filter, outbox);
        self.scheduler.offers(&mut self.context, offers).await;
    }

    /// Hands over the offers that were held back, where that is over.
    async fn release(&mut self) {
        let held = self.gate.release(Instant::now());
        if !held.is_empty() {
            self.offer(held).await;
        }
    }

    async fn subscribed(&mut self, queues: &CallQueues) {
        let context = &mut self.context;
        // A framework that has an id already may have tasks of which this process never heard.
        let takes_over = context.framework.id.is_some();
        context.framework.id = context.framework_id.clone();
        context.connected = true;
        let framework_id = context.framework_id.clone().unwrap_or_default();
        tracing::info!(framework_id = framework_id.value, "subscribed");
        context.reconciled |= !takes_over;
        if let Some(identity) = self.identity.as_ref().filter(|_| !self.was_registered)
            && let Err(error) = identity.keep(&framework_id).await
        {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to store the framework id"
            );
        }
        if std::mem::replace(&mut self.was_registered, true) {
            self.scheduler.reregistered(context).await;
        } else {
            self.scheduler.registered(context, &framework_id).await;
        }
        for call in self.waiting.drain(..) {
            queues.send(call);
        }
        self.reconciler
            .subscribed(Instant::now(), &self.context.tasks, takes_over);
        if !self.context.reconciled {
            let now = Instant::now();
            let probe = self.gate.close(now);
            for call in self.reconciler.due(now, &self.context.tasks).into_iter().chain([probe]) {
                queues.send(call);
            }
        }
        let open = self.context.operations.open();
        if !open.is_empty() {
            queues.send(build::reconcile_operations(open));
        }
        self.kill_again(queues);
    }

    /// Tells the scheduler where it is news, and acknowledges in any case.
    async fn update(&mut self, mut status: TaskStatus, queues: &CallQueues) {
        match self.gate.observe(&status) {
            ProbeOutcome::Task => {}
            ProbeOutcome::Repeat => return queues.send(self.gate.probe()),
            ProbeOutcome::Complete => {
                if !std::mem::replace(&mut self.context.reconciled, true) {
                    self.scheduler.reconciled(&mut self.context).await;
                }
                return self.release().await;
            }
        }
        self.reconciler.answered(&status);
        if self.context.tasks.is_lost_member(&status) {
            status.state = TaskState::TaskDropped.into();
            status.reason = Some(task_status::Reason::GangCancelled.into());
        }
        if self.context.tasks.is_new(&status) {
            self.context.tasks.track(&status);
            self.scheduler.update(&mut self.context, status.clone()).await;
        }
        self.context.tasks.delivered(&status);
        self.send_queued(queues);
        if let (Some(uuid), Some(agent_id)) = (status.uuid, status.agent_id) {
            queues.send(build::acknowledge(agent_id, status.task_id, uuid));
        }
    }

    /// The same for operations.
    async fn operation(&mut self, status: OperationStatus, queues: &CallQueues) {
        if self.context.operations.is_new(&status) {
            self.scheduler.operation(&mut self.context, status.clone()).await;
        }
        self.send_queued(queues);
        if let (Some(uuid), Some(id)) = (status.uuid, status.operation_id) {
            queues.send(build::acknowledge_operation(status.agent_id, id, uuid.value));
        }
    }

    async fn rejected(&mut self, call: Call, reason: &str) {
        if let Some(publish) = &call.publish {
            return self.context.publisher().refused(publish, reason);
        }
        tracing::warn!(kind = ?call.r#type(), reason, "call rejected");
        for (task_id, agent_id) in launched(&call) {
            self.own_updates.push_back(TaskStatus {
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
    }

    async fn disconnected(&mut self) {
        self.context.connected = false;
        self.requests.forget().await;
        self.context.outbox.forget_offers();
        self.gate.disconnected();
        self.scheduler.disconnected(&mut self.context).await;
        self.keep_queued();
    }

    fn kill_again(&mut self, queues: &CallQueues) {
        for call in self.context.tasks.kills() {
            queues.send(call);
        }
        self.kills_next = Instant::now() + self.options.kill_interval;
    }

    /// Sends what the handlers queued.
    fn send_queued(&mut self, queues: &CallQueues) {
        for call in self.take_launches() {
            queues.send(call);
        }
        while let Ok(call) = self.outbox.try_recv() {
            queues.send(call);
        }
    }

    /// Keeps what the handlers queued for the next subscription, as far as it makes sense then.
    fn keep_queued(&mut self) {
        // Their offers are void: reconciliation tells the scheduler that the tasks are gone.
        drop(self.take_launches());
        while let Ok(call) = self.outbox.try_recv() {
            self.keep(call);
        }
    }

    fn keep(&mut self, call: Call) {
        if outlives_subscription(&call) {
            self.waiting.push(call);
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

/// Subscribes with the id that was kept, where there is one and the framework is still there. Gives the id that the framework
/// had before.
async fn connect(
    connector: &mut Connector,
    mut subscribe: call::Subscribe,
    identity: Option<&FrameworkIdStore>,
) -> Result<((Events, Calls), Option<FrameworkId>), SubscribeRejected> {
    if let Some(identity) = identity.filter(|_| subscribe.framework_info.id.is_none()) {
        let kept = identity.read().await;
        let kept =
            kept.map_err(|error| SubscribeRejected(format!("failed to read the stored framework id: {error}")))?;
        subscribe.framework_info.id = kept.clone();
        if kept.is_some() {
            match connector.connect(subscribe.clone()).await {
                Err(rejected) if rejected.is_removed() => {
                    tracing::warn!(
                        reason = rejected.0,
                        "the stored framework was removed; registering a new one"
                    );
                    identity.forget().await;
                    subscribe.framework_info.id = None;
                }
                answered => return Ok((answered?, kept)),
            }
        }
    }
    let earlier = subscribe.framework_info.id.clone();
    Ok((connector.connect(subscribe).await?, earlier))
}

/// Sends what is queued, and TEARDOWN where it is wanted. Fails where that has to be tried again.
async fn shut_down(queues: CallQueues, calls: &Calls, ending: ExitMode) -> Result<(), Disconnected> {
    queues.finish(FLUSH_TIMEOUT).await;
    if ending != ExitMode::Teardown {
        return Ok(());
    }
    match calls.teardown().await {
        Ok(()) => Ok(()),
        // It is gone already.
        Err(CallError::Rejected(reason)) => {
            tracing::warn!(reason, "teardown rejected");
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
