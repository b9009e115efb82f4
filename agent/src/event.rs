//! The events that other components send to the driver.

use proffer_proto::link::AgentMessage;
use proffer_proto::v1;
use tokio::sync::{mpsc, oneshot};

use crate::core::{Core, Input, Rejection};
use crate::spec::ContainerId;

#[allow(clippy::large_enum_variant, reason = "events are moved once, and most are messages")]
pub(crate) enum Event {
    Input(Input),
    Connected(Stream),
    /// A call from an executor. `events` is the stream of a SUBSCRIBE.
    Executor {
        token: String,
        /// The caller's container, if it is needed and known.
        container: Option<ContainerId>,
        call: Box<v1::executor::Call>,
        reply: oneshot::Sender<Result<(), Rejection>>,
        events: Option<mpsc::Sender<v1::executor::Event>>,
    },
    /// The oldest pending resize has completed.
    Resized,
    /// Runs a function on the core, between two steps.
    Inspect(Box<dyn FnOnce(&Core) + Send>),
    /// Stop and leave the tasks to the next agent process.
    Stop,
}

/// The driver's end of the stream to the master. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) session: u64,
    pub(crate) outbound: mpsc::Sender<AgentMessage>,
    /// Dropping this ends the stream immediately.
    pub(crate) open: oneshot::Sender<()>,
}
