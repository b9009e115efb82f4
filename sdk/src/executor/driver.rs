//! The driver, which keeps an [`Executor`] subscribed and resends unacknowledged updates.
//!
//! One Tokio task owns the executor and calls its handlers sequentially. Calls to the agent are sent in order from a
//! queue, which is dropped when the subscription ends. The next SUBSCRIBE call lists the unacknowledged tasks and as many
//! of the unacknowledged updates as fit. The others follow it.
//!
//! While too many calls are queued, the driver delivers no events or messages, because their handlers may add calls.

use std::ops::ControlFlow;
use std::time::Duration;

use proffer_proto::v1::executor::{Call, Event, call};
use proffer_units::backoff::Backoff;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::Executor;
use super::connection::{Calls, Events, Failure, subscribe};
use super::context::Context;
use super::options::Options;
use crate::call_backlog::CallBacklog;
use crate::messages;

const BACKOFF_MIN: Duration = Duration::from_millis(100);

/// How long to wait for queued messages at shutdown.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The reason that a run ended unexpectedly.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RunError {
    /// The agent does not know this executor.
    #[error("the agent rejected the executor: {0}")]
    Refused(String),
    /// The agent was unreachable for longer than the recovery timeout.
    #[error("the agent did not recover within the recovery timeout: {0}")]
    AgentLost(String),
    /// The agent ended the subscription permanently.
    #[error("the agent ended the executor's subscription: {0}")]
    Ended(String),
}

/// Runs an executor until it is shut down or stops, and returns it.
///
/// ```no_run
/// # async fn example(executor: impl proffer_sdk::executor::Executor) -> anyhow::Result<()> {
/// use proffer_sdk::executor::{Options, run};
///
/// let executor = run(executor, Options::from_environment()?).await?;
/// # Ok(()) }
/// ```
///
/// # Errors
/// Fails if the agent rejects the executor, ends its subscription permanently, or does not recover in time.
pub async fn run<E: Executor>(executor: E, options: Options) -> Result<E, RunError> {
    let (sender, messages) = messages::channel();
    let driver = Driver {
        context: Context::new(&options, sender),
        executor,
        options,
        messages,
        stop_deadline: None,
        is_shut_down: false,
    };
    driver.run().await
}

struct Driver<E: Executor> {
    executor: E,
    context: Context<E::Message>,
    options: Options,
    messages: messages::Receiver<E::Message>,
    /// Set once the executor is stopping: the time at which the run ends, even if updates are still unacknowledged.
    stop_deadline: Option<Instant>,
    is_shut_down: bool,
}

impl<E: Executor> Driver<E> {
    async fn run(mut self) -> Result<E, RunError> {
        let mut was_registered = false;
        loop {
            let Some((mut events, calls)) = self.subscribe(&mut was_registered).await? else {
                return Ok(self.executor);
            };
            let ended = self.serve(&mut events, &calls).await?;
            self.context.connected = false;
            let ControlFlow::Continue(reason) = ended else {
                return Ok(self.executor);
            };
            tracing::warn!(reason, "lost the subscription to the agent; resubscribing");
            self.executor.disconnected(&mut self.context).await;
        }
    }

    /// Retries until subscribed, and delivers the executor's own messages meanwhile. Returns `None` if the executor
    /// stops.
    async fn subscribe(&mut self, was_registered: &mut bool) -> Result<Option<(Events, Calls)>, RunError> {
        let recovery_deadline = Instant::now() + self.options.recovery_timeout;
        let mut backoff = Backoff::doubling(BACKOFF_MIN, self.options.subscription_backoff_max);
        let mut last_error = String::from("no connection to the agent was established");
        loop {
            let payload = self.context.outbound.subscribe();
            let options = self.options.clone();
            let attempt = subscribe(&options, payload);
            tokio::pin!(attempt);
            let outcome = loop {
                if self.should_exit() {
                    return Ok(None);
                }
                let stop_deadline = self.stop_deadline.unwrap_or(recovery_deadline);
                tokio::select! {
                    outcome = &mut attempt => break outcome,
                    Some(message) = self.messages.recv(), if !self.context.outbound.is_full() => self.message(message).await,
                    () = tokio::time::sleep_until(stop_deadline) => {}
                    () = tokio::time::sleep_until(recovery_deadline) => return Err(self.on_agent_lost(last_error).await),
                }
            };
            match outcome {
                Ok((subscribed, events, calls)) => {
                    tracing::info!(executor_id = self.options.executor_id.value, "subscribed");
                    self.context.connected = true;
                    self.context.subscribed = Some(subscribed.clone());
                    match std::mem::replace(was_registered, true) {
                        true => self.executor.reregistered(&mut self.context).await,
                        false => self.executor.registered(&mut self.context, &subscribed).await,
                    }
                    return Ok(Some((events, calls)));
                }
                Err(Failure::Rejected(reason)) => return Err(RunError::Refused(reason)),
                Err(Failure::Unavailable(reason)) => last_error = reason,
            }
            tracing::debug!(why = last_error, "failed to subscribe");
            let retry_at = (Instant::now() + backoff.next_delay()).min(recovery_deadline);
            while Instant::now() < retry_at && !self.should_exit() {
                let wake_at = self
                    .stop_deadline
                    .map_or(retry_at, |stop_deadline| stop_deadline.min(retry_at));
                tokio::select! {
                    Some(message) = self.messages.recv(), if !self.context.outbound.is_full() => self.message(message).await,
                    () = tokio::time::sleep_until(wake_at) => {}
                }
            }
            if Instant::now() >= recovery_deadline {
                return Err(self.on_agent_lost(last_error).await);
            }
        }
    }

    /// Shuts the executor down, since the agent would now kill it.
    async fn on_agent_lost(&mut self, last_error: String) -> RunError {
        tracing::error!(
            why = last_error,
            "the agent did not recover within the recovery timeout"
        );
        self.executor.shutdown(&mut self.context).await;
        RunError::AgentLost(last_error)
    }

    /// Serves one subscription until the run ends. If the subscription breaks first, returns the reason.
    async fn serve(&mut self, events: &mut Events, calls: &Calls) -> Result<ControlFlow<(), String>, RunError> {
        let backlog = CallBacklog::default();
        let (queue, mut failures, mut sending) = spawn_sender(calls.clone(), backlog.clone());
        loop {
            self.kill_failing_tasks().await;
            self.send_queued(calls, &queue, &backlog);
            if self.should_exit() {
                drop(queue);
                let sent = async { while sending.join_next().await.is_some() {} };
                let _ = tokio::time::timeout(FLUSH_TIMEOUT, sent).await;
                return Ok(ControlFlow::Break(()));
            }
            // Without a deadline, wake up hourly.
            let stop_deadline = self
                .stop_deadline
                .unwrap_or_else(|| Instant::now() + Duration::from_secs(3600));
            let has_capacity = !backlog.is_full();
            tokio::select! {
                event = events.next(), if has_capacity => match event {
                    Ok(event) => self.event(event).await?,
                    Err(Failure::Rejected(reason) | Failure::Unavailable(reason)) => {
                        return Ok(ControlFlow::Continue(reason));
                    }
                },
                Some((call, failure)) = failures.recv() => match failure {
                    Failure::Rejected(reason) => self.on_rejected(&call, &reason),
                    Failure::Unavailable(reason) => return Ok(ControlFlow::Continue(reason)),
                },
                Some(message) = self.messages.recv(), if has_capacity => self.message(message).await,
                () = backlog.wait_for_capacity(), if !has_capacity => {}
                () = tokio::time::sleep_until(stop_deadline) => {}
            }
        }
    }

    async fn event(&mut self, event: Event) -> Result<(), RunError> {
        use proffer_proto::v1::executor::event::Type;
        let (executor, context) = (&mut self.executor, &mut self.context);
        if let Some(launch) = event.launch {
            if context.outbound.add(&launch.task) {
                executor.launch(context, launch.task).await;
            }
        } else if let Some(launch) = event.launch_group {
            let mut tasks = launch.task_group.tasks;
            tasks.retain(|task| context.outbound.add(task));
            if !tasks.is_empty() {
                executor.launch_group(context, tasks).await;
            }
        } else if let Some(kill) = event.kill {
            // A terminated task has already sent its final update.
            if context.task(&kill.task_id).is_some() {
                executor.kill(context, kill.task_id, kill.kill_policy).await;
            }
        } else if let Some(acknowledged) = event.acknowledged {
            context.outbound.acknowledge(&acknowledged.task_id, &acknowledged.uuid);
        } else if let Some(message) = event.message {
            executor.framework_message(context, message.data).await;
        } else if let Some(error) = event.error {
            return Err(RunError::Ended(error.message));
        } else if event.r#type() == Type::Shutdown && !std::mem::replace(&mut self.is_shut_down, true) {
            self.stop_within(self.options.shutdown_grace);
            self.executor.shutdown(&mut self.context).await;
        }
        self.apply_stop_request();
        Ok(())
    }

    async fn message(&mut self, message: E::Message) {
        self.executor.message(&mut self.context, message).await;
        self.apply_stop_request();
    }

    /// Stops the running tasks that have sent an oversized update, because their failure frees their resources.
    async fn kill_failing_tasks(&mut self) {
        while let Some(task_id) = self.context.outbound.next_failing() {
            self.executor.kill(&mut self.context, task_id.clone(), None).await;
            self.context.outbound.fail(&task_id);
            self.apply_stop_request();
        }
    }

    fn on_rejected(&mut self, call: &Call, reason: &str) {
        tracing::error!(kind = ?call.r#type(), reason, "the agent rejected a call");
        if let Some(update) = &call.update {
            self.context.outbound.reject(&update.status, reason);
        }
    }

    fn send_queued(&mut self, calls: &Calls, queue: &mpsc::UnboundedSender<Call>, backlog: &CallBacklog) {
        for status in self.context.outbound.take_unsent_updates() {
            let update = Some(call::Update { status });
            backlog.add();
            // If the sending Tokio task has exited, it has already reported why.
            let _ = queue.send(Call {
                update,
                ..calls.call(call::Type::Update)
            });
        }
        for data in self.context.outbound.take_unsent_messages() {
            let message = Some(call::Message { data });
            backlog.add();
            let _ = queue.send(Call {
                message,
                ..calls.call(call::Type::Message)
            });
        }
    }

    fn apply_stop_request(&mut self) {
        if self.context.stopping {
            self.stop_within(self.options.recovery_timeout);
        }
    }

    fn stop_within(&mut self, timeout: Duration) {
        let at = Instant::now() + timeout;
        self.stop_deadline = Some(self.stop_deadline.map_or(at, |earlier| earlier.min(at)));
    }

    fn should_exit(&self) -> bool {
        let settled = self.context.stopping && self.context.outbound.is_settled();
        settled || self.stop_deadline.is_some_and(|at| at <= Instant::now())
    }
}

/// Spawns a Tokio task that sends calls in order until the agent is unavailable. Dropping the `JoinSet` aborts it.
fn spawn_sender(
    calls: Calls,
    backlog: CallBacklog,
) -> (
    mpsc::UnboundedSender<Call>,
    mpsc::UnboundedReceiver<(Call, Failure)>,
    tokio::task::JoinSet<()>,
) {
    let (sender, mut queue) = mpsc::unbounded_channel::<Call>();
    let (failed, failures) = mpsc::unbounded_channel();
    let mut task = tokio::task::JoinSet::new();
    task.spawn(async move {
        while let Some(call) = queue.recv().await {
            let result = calls.submit(call.clone()).await;
            backlog.remove(1);
            if let Err(failure) = result {
                let is_unavailable = matches!(failure, Failure::Unavailable(_));
                if failed.send((call, failure)).is_err() || is_unavailable {
                    return;
                }
            }
        }
    });
    (sender, failures, task)
}
