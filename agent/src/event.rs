//! The events that other components send to the driver, the event loop that runs the agent's state machine (the core).

use proffer_http::internal::stream_queue::{Outbox, QueueLimits, Reader, outbox};
use proffer_proto::internal::link::AgentMessage;
use proffer_proto::v1;
use tokio::sync::{mpsc, oneshot};

use crate::core::{Core, Input, Rejection};
use crate::spec::ContainerId;

#[allow(clippy::large_enum_variant, reason = "events are moved once, and most are messages")]
pub(crate) enum Event {
    Input(Input),
    Connected(Stream),
    /// A call from an executor. For SUBSCRIBE, `events` is the channel for the executor's event stream.
    Executor {
        token: String,
        /// The container in which the caller runs, if it was looked up and found.
        container: Option<ContainerId>,
        call: Box<v1::executor::Call>,
        reply: oneshot::Sender<Result<(), Rejection>>,
        events: Option<ExecutorStream>,
    },
    /// The oldest pending change of an executor container's resource limits has completed.
    Resized,
    /// Runs a function that reads the core's state, after the current event has been handled.
    Inspect(Box<dyn FnOnce(&Core) + Send>),
    /// Signals when the journal has processed the records of all earlier events.
    JournalBarrier(oneshot::Sender<()>),
    /// Stop the agent and leave the tasks running for the next agent process.
    Stop,
}

impl Event {
    /// Returns the event that runs a query on the core, and the channel for the query's result.
    pub(crate) fn inspect<T: Send + 'static>(
        query: impl FnOnce(&Core) -> T + Send + 'static,
    ) -> (Self, oneshot::Receiver<T>) {
        let (reply, response) = oneshot::channel();
        (
            Event::Inspect(Box::new(move |core| drop(reply.send(query(core))))),
            response,
        )
    }
}

/// The driver's end of the stream to the master. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) session: u64,
    pub(crate) outbound: mpsc::Sender<AgentMessage>,
    /// The connection task closes the stream as soon as this sender is dropped.
    pub(crate) open: oneshot::Sender<()>,
}

/// The sending end of a custom executor's event stream.
pub(crate) struct ExecutorStream {
    pub(crate) events: Outbox<v1::executor::Event>,
    /// Completes when the reader is dropped.
    pub(crate) disconnected: oneshot::Receiver<()>,
}

impl ExecutorStream {
    /// The unread events at which the stream is closed.
    const LIMITS: QueueLimits = QueueLimits {
        messages: 1024,
        bytes: 64 << 20,
    };

    pub(crate) fn new() -> (Self, Reader<v1::executor::Event>) {
        let (guard, disconnected) = oneshot::channel();
        let (events, reader) = outbox(Self::LIMITS, move || drop(guard));
        (Self { events, disconnected }, reader)
    }
}
