//! The driver's use of a [`FencedStore`]: stepping down, repairs after a restore, and attempts.

use proffer_proto::v1::scheduler::{Subject, subject};
use tokio::time::Instant;

use super::{Driver, acknowledgement};
use crate::attempts::{Attempts, EndedAttempt};
use crate::fenced_store::{FencedStore, StoreError};
use crate::offers::{Launch, filters};
use crate::outgoing_calls::CallQueues;
use crate::scheduler::{ExitMode, Scheduler};
use crate::state::StateError;

const UNHANDLED_RESULT: &str = "result";

impl<S: Scheduler> Driver<S> {
    /// Lets the driver look after the scheduler's store. It [steps down](crate::Context::step_down) after any handler
    /// in which a write found that another process has taken over. It also [repairs](FencedStore::repair) the store
    /// at the start of each subscription.
    #[must_use]
    pub fn with_store(mut self, store: FencedStore) -> Self {
        self.fence = Some(store.fence.clone());
        self.store = Some(store);
        self
    }

    /// Enables [attempts](crate::attempts). This includes [`with_store`](Self::with_store) for their store.
    #[must_use]
    pub fn with_attempts(mut self, attempts: Attempts) -> Self {
        let store = attempts.store();
        self.context.attempts = Some(attempts);
        self.with_store(store)
    }

    /// Steps down if the store is fenced. Returns true if this process is no longer active, in which case it leaves its
    /// updates unacknowledged for its successor.
    pub(super) fn step_down_if_fenced(&mut self) -> bool {
        if self.store.as_ref().is_some_and(FencedStore::is_replaced) {
            self.context.step_down();
        }
        self.context.exit_mode == Some(ExitMode::StepDown)
    }

    /// Writes again what the masters have lost in a restore. Returns false if the new subscription must not be used,
    /// because the leader is gone again or another process has taken over.
    pub(super) async fn repair_store(&mut self) -> bool {
        let Some(store) = &self.store else { return true };
        match store.repair().await {
            Ok(false) => {}
            Ok(true) => {
                self.store_framework_id().await;
                self.scheduler.store_repaired(&mut self.context).await;
            }
            Err(StoreError::Replaced) => return false,
            Err(StoreError::State {
                source: StateError::Unavailable(_) | StateError::Unknown(_),
                ..
            }) => return false,
            Err(error) => tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to check for and repair state that the masters lost in a restore from backup"
            ),
        }
        true
    }

    /// Stores the attempts among the pending launches. If that fails, drops their launches and declines their offers.
    pub(super) async fn save_launches(&mut self) {
        let context = &mut self.context;
        let Some(attempts) = &mut context.attempts else { return };
        let cancelled = attempts.save_launches().await;

        let is_cancelled = |launch: &Launch| matches!(launch, Launch::Task(task) if cancelled.contains(&task.task_id));
        let dropped = context.launches.extract_if(.., |(_, launch)| is_cancelled(launch));
        let mut offer_ids = Vec::from_iter(dropped.flat_map(|(placement, _)| placement.offer_ids));
        offer_ids.retain(|id| !context.launches.iter().any(|(other, _)| other.offer_ids.contains(id)));
        offer_ids.sort_by(|left, right| left.value.cmp(&right.value));
        offer_ids.dedup();
        if !offer_ids.is_empty() {
            context.decline(offer_ids, Some(filters(self.options.decline_filter)));
        }
    }

    /// Gives up the lost attempts whose grace period is over, and passes the results that are due to the scheduler.
    pub(super) async fn deliver_results(&mut self) {
        let Some(attempts) = &mut self.context.attempts else {
            return;
        };
        for task_id in attempts.give_up_lost() {
            self.context.kill(&task_id);
        }

        let now = Instant::now();
        while !self.step_down_if_fenced()
            && let Some((result, attempt)) = self.context.attempts_mut().take_result(now)
        {
            match self.scheduler.attempt_ended(&mut self.context, &result).await {
                Ok(()) => {
                    self.context
                        .publisher()
                        .withdraw(UNHANDLED_RESULT, &result.status.task_id.value);
                    self.context.attempts_mut().accept_result(result);
                }
                Err(error) => {
                    let error = &*error as &dyn std::error::Error;
                    tracing::warn!(
                        key = result.key,
                        error,
                        "failed to handle the result of an attempt; retrying"
                    );
                    self.context.publisher().publish(unhandled(&result));
                    self.context.attempts_mut().retry_result(result, attempt);
                }
            }
            if self.options.batch_updates {
                self.batch.add_update(None);
            }
        }
    }

    /// Deletes the attempts whose results the scheduler has accepted, and acknowledges their updates.
    pub(super) async fn acknowledge_results(&mut self, queues: &CallQueues) {
        if self.step_down_if_fenced() {
            return;
        }
        let Some(attempts) = &mut self.context.attempts else {
            return;
        };
        let results = attempts.delete_handled().await.into_iter();
        for call in results.filter_map(|result| acknowledgement(result.status)) {
            queues.send(call);
        }
    }
}

/// Describes a result whose handler fails, for `proffer status`. The error stays in the log, because it may be secret.
fn unhandled(result: &EndedAttempt) -> Subject {
    Subject {
        kind: UNHANDLED_RESULT.into(),
        name: result.status.task_id.value.clone(),
        condition: Some(subject::Condition::Bad.into()),
        finding: Some("job-restarts".into()),
        text: Some(format!(
            "The scheduler fails to handle the result of task {}.",
            result.status.task_id
        )),
        reason: Some("It retries every second, and its log has the error.".into()),
        ..Subject::default()
    }
}
