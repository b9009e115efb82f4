//! What the driver is told, by all who work for it.

use proffer_proto::link::AgentMessage;
use proffer_proto::v1;
use tokio::sync::{mpsc, oneshot};

use crate::core::{Core, Input, Rejection};
use crate::spec::ContainerId;

/// What the loop is told.
#[allow(clippy::large_enum_variant, reason = "events are moved once, and most are messages")]
pub(crate) enum Event {
    Input(Input),
    Attached(Stream),
    /// A call of an executor, with where the events of a SUBSCRIBE go.
    Executor {
        token: String,
        /// The container whose program calls, if that matters and the kernel knows.
        container: Option<ContainerId>,
        call: Box<v1::executor::Call>,
        answer: oneshot::Sender<Result<(), Rejection>>,
        events: Option<mpsc::Sender<v1::executor::Event>>,
    },
    /// The oldest change of an executor's limits under way was made.
    Resized,
    /// Looks at the state between two steps.
    Inspect(Box<dyn FnOnce(&Core) + Send>),
    /// Stop and leave the tasks to the next agent process.
    Stop,
}

/// The driver's end of a stream; dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) session: u64,
    pub(crate) outbound: mpsc::Sender<AgentMessage>,
    /// Dropped with the stream, which ends it at once.
    pub(crate) open: oneshot::Sender<()>,
}
