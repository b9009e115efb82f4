//! The queues that send a running scheduler's calls in order. Acknowledgements have their own queue.
//!
//! If the master supports batching calls on a gRPC stream, the calls are pipelined and still arrive in order. A call
//! that needs a separate request is a barrier: it is sent after all earlier calls have completed, and later calls wait
//! for it.
//!
//! The queues have no limit of their own. Their calls count towards the subscription's `CallBacklog`, which pauses the
//! scheduler's inputs.

use std::collections::VecDeque;
use std::time::Duration;

use proffer_proto::v1::scheduler::{Call, call};
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::call_backlog::CallBacklog;
use crate::calls::{CallError, Calls, PendingCall};

/// The maximum number of unanswered calls from each queue.
const IN_FLIGHT_MAX: usize = 4096;
/// The maximum number of failed calls that the scheduler has not seen. Sending pauses at this limit.
const FAILURES_MAX: usize = 256;

pub(crate) type FailedCall = (Call, CallError);

/// The two queues of one subscription. They are dropped when the subscription ends.
pub(crate) struct CallQueues {
    ordered: mpsc::UnboundedSender<Call>,
    acknowledgements: mpsc::UnboundedSender<Call>,
    senders: JoinSet<()>,
    backlog: CallBacklog,
}

impl CallQueues {
    pub(crate) fn start(calls: Calls) -> (Self, mpsc::Receiver<FailedCall>) {
        let (failures, failure_receiver) = mpsc::channel(FAILURES_MAX);
        let mut senders = JoinSet::new();
        let mut spawn_queue = || {
            let (sender, queue) = mpsc::unbounded_channel::<Call>();
            let queue_sender = CallSender {
                calls: calls.clone(),
                backlog: calls.backlog(),
                failures: failures.clone(),
                in_flight: VecDeque::new(),
            };
            senders.spawn(async move {
                // `run` has already reported any error through `failures`.
                let _ = queue_sender.run(queue).await;
            });
            sender
        };
        let (ordered, acknowledgements) = (spawn_queue(), spawn_queue());
        let queues = CallQueues {
            ordered,
            acknowledgements,
            senders,
            backlog: calls.backlog(),
        };
        (queues, failure_receiver)
    }

    pub(crate) fn send(&self, call: Call) {
        let queue_sender = match call.r#type() {
            call::Type::Acknowledge | call::Type::AcknowledgeOperationStatus => &self.acknowledgements,
            _ => &self.ordered,
        };
        self.backlog.add();
        // If the sender has exited, it has reported why and the subscription is about to end.
        let _ = queue_sender.send(call);
    }

    pub(crate) fn backlog(&self) -> &CallBacklog {
        &self.backlog
    }

    /// Flushes the queues, up to the timeout.
    pub(crate) async fn flush(self, timeout: Duration) {
        let CallQueues {
            ordered,
            acknowledgements,
            mut senders,
            ..
        } = self;
        drop((ordered, acknowledgements));
        let all_sent = async { while senders.join_next().await.is_some() {} };
        if tokio::time::timeout(timeout, all_sent).await.is_err() {
            tracing::warn!("timed out sending the scheduler's queued calls to the master");
        }
    }
}

struct CallSender {
    calls: Calls,
    backlog: CallBacklog,
    failures: mpsc::Sender<FailedCall>,
    /// The calls that await a response, oldest first.
    in_flight: VecDeque<(Call, PendingCall)>,
}

struct SubscriptionEnded;

impl CallSender {
    async fn run(mut self, mut queue: mpsc::UnboundedReceiver<Call>) -> Result<(), SubscriptionEnded> {
        while let Some(first) = queue.recv().await {
            let mut next = Some(first);
            while let Some(call) = next {
                // UPDATE_FRAMEWORK is a barrier too. It takes effect only once the masters have committed it, and later
                // calls may depend on the roles or the offer suppression that it sets.
                if self.calls.may_reorder(&call) || call.update_framework.is_some() {
                    self.drain_to(0).await?;
                    self.enqueue(call);
                    self.drain_to(0).await?;
                } else {
                    self.enqueue(call);
                    self.drain_to(IN_FLIGHT_MAX).await?;
                }
                next = queue.try_recv().ok();
            }
            self.drain_to(0).await?;
        }
        Ok(())
    }

    fn enqueue(&mut self, call: Call) {
        let pending = self.calls.enqueue(call.clone());
        // The call stream counts it from here on.
        self.backlog.remove(1);
        self.in_flight.push_back((call, pending));
    }

    /// Waits until at most `limit` calls are unanswered.
    async fn drain_to(&mut self, limit: usize) -> Result<(), SubscriptionEnded> {
        while self.in_flight.len() > limit
            && let Some((call, pending)) = self.in_flight.pop_front()
        {
            if let Err(error) = self.calls.await_response(pending).await {
                let is_fatal = !error.is_rejection();
                if self.failures.send((call, error)).await.is_err() || is_fatal {
                    return Err(SubscriptionEnded);
                }
            }
        }
        Ok(())
    }
}
