//! Inputs: the events that the state machine handles. They come from the *driver*, the I/O loop around it.

use std::fmt;

use proffer_proto::internal::shares::Tenant;
use proffer_proto::internal::{link, quota, registry};
use proffer_proto::v1::{master, scheduler};
use proffer_proto::{access, state};

use crate::state::caller::Caller;

macro_rules! id_type {
    ($(#[$doc:meta])* $name:ident, $letter:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, concat!($letter, "{}"), self.0)
            }
        }
    };
}

id_type!(
    /// Identifies the stream between an agent and this master. Assigned by the driver and never reused.
    ConnectionId,
    "c"
);
id_type!(
    /// Identifies a scheduler's event stream or a watch of the framework state. Assigned by the driver and never
    /// reused. The driver maps it to the `mesos-stream-id` header.
    StreamId,
    "s"
);
id_type!(
    /// Identifies a call that awaits a response. Assigned by the driver and never reused.
    RequestId,
    "r"
);
id_type!(
    /// Identifies a proposed registry change. Assigned by the state machine, which never reuses one.
    ProposalId,
    "p"
);

id_type!(
    /// Identifies a leadership check for linearizable reads. Assigned by the state machine, which never reuses one.
    ReadId,
    "g"
);

/// Selects the behaviour for a scheduler where Proffer and Mesos differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Dialect {
    /// A call that has no effect is rejected with the reason.
    #[default]
    Proffer,
    /// For unmodified Mesos v1 clients: a call that has no effect is ignored, framework ids from another cluster are
    /// adopted, ids of terminal tasks may be reused, and REQUEST does nothing.
    Mesos,
}

/// A call of the `Quotas` service.
#[derive(Debug, Clone)]
pub enum QuotaCall {
    ListTaskBounds,
    Update(quota::UpdateRequest),
}

/// One event for the state machine. Messages are boxed, because every input is queued and moved several times.
#[derive(Debug, Clone)]
pub enum Input {
    /// A registry change was committed. Leaders and followers apply it in log order. The driver may itself propose
    /// changes to the list of masters, the registry's format version and the framework state. If a leader gets any
    /// other change that it did not propose, it closes all streams and rebuilds its state from the registry.
    Committed {
        /// The log index, which must increase.
        index: u64,
        /// Set if this master proposed the change in its current term.
        proposal: Option<ProposalId>,
        change: Box<registry::Change>,
    },
    /// A proposal will not be committed, because leadership was lost or the log rejected it.
    ProposalDropped {
        proposal: ProposalId,
    },
    /// This master became the leader, and has applied everything committed before its term.
    BecameLeader {
        /// The prefix of all ids created from now on. No master of the cluster may have used it before. It has the same
        /// character set as a task id.
        incarnation: String,
    },
    LostLeadership,
    /// The first message of an agent's link stream.
    AgentRegister {
        connection: ConnectionId,
        register: Box<link::Register>,
        /// The remote address as `ip:port`, for display.
        address: String,
        /// The id of the agent's client certificate, if any.
        credential: Option<String>,
    },
    /// Any later message of an agent's link stream.
    AgentMessage {
        connection: ConnectionId,
        message: Box<link::AgentMessage>,
    },
    /// An agent's link stream ended. Not needed, but harmless, after `Effect::CloseAgent`.
    AgentDisconnected {
        connection: ConnectionId,
    },
    /// A scheduler's SUBSCRIBE. Events on `stream` follow only after `Answer::Accepted`. After any other response the
    /// stream counts as never opened.
    Subscribe {
        request: RequestId,
        stream: StreamId,
        dialect: Dialect,
        caller: Caller,
        /// The call. The core checks its type.
        call: Box<scheduler::Call>,
    },
    /// Any other call of a scheduler.
    SchedulerCall {
        request: RequestId,
        /// The stream named by `mesos-stream-id`. `None` if the header is missing or the stream is not open.
        stream: Option<StreamId>,
        call: Box<scheduler::Call>,
    },
    /// A scheduler's event stream ended. Not needed, but harmless, after `Effect::CloseStream`.
    SchedulerDisconnected {
        stream: StreamId,
    },
    /// Backpressure: the scheduler lags behind this stream. Its offers are paused until `Continue`.
    Behind {
        stream: StreamId,
    },
    /// The reader has consumed most of the stream's backlog. Follows `Effect::Continue` or `Behind`.
    Continue {
        stream: StreamId,
    },
    /// An operator's SUBSCRIBE. After `Answer::Accepted`, `stream` gets the changes that follow the view that
    /// `Master::view` returns at that moment. After any other response the stream counts as never opened.
    OperatorSubscribe {
        request: RequestId,
        caller: Caller,
        stream: StreamId,
    },
    /// An operator's event stream ended. Not needed, but harmless, after `Effect::CloseStream`.
    OperatorDisconnected {
        stream: StreamId,
    },
    /// An operator's call. SUBSCRIBE is rejected here.
    Operator {
        request: RequestId,
        caller: Caller,
        call: Box<master::Call>,
    },
    /// A call about task bounds.
    Quotas {
        request: RequestId,
        caller: Caller,
        call: Box<QuotaCall>,
    },
    /// An access management call: principals, tokens and permissions.
    Access {
        request: RequestId,
        caller: Caller,
        call: Box<access::Call>,
    },
    /// A call to the framework state store.
    State {
        request: RequestId,
        caller: Caller,
        call: Box<state::Call>,
    },
    /// Starts a watch of the framework state. Events on `stream` follow only after `Answer::Accepted`. After any other
    /// response the stream counts as never opened.
    Watch {
        request: RequestId,
        caller: Caller,
        stream: StreamId,
        /// The keys to watch.
        watch: Box<state::Watch>,
    },
    /// The stream of a watch ended. Not needed, but harmless, after `Effect::CloseStream`.
    WatchEnded {
        stream: StreamId,
    },
    /// Leadership was confirmed after `Effect::Read`, and everything committed before then is applied.
    Readable {
        read: ReadId,
    },
    /// Leadership could not be confirmed for a read.
    Unreadable {
        read: ReadId,
    },
    /// The master's transport has refused a call, because a tenant has reached its share of a limit.
    AtShare {
        tenant: Box<Tenant>,
        limit: &'static str,
        refusal: String,
    },
    /// The master process resumed after a pause. Agents and schedulers get time to reconnect before they time out.
    Resumed,
    /// The clock jumped forward or back, so all timers are wrong. A leader closes all streams and rebuilds its state,
    /// as after an election.
    ClockJumped,
    /// A probe has arrived: an empty request that the driver sends to itself through the request queue, after the delay
    /// from `Master::next_probe`. It advances the clock for offer timeouts.
    Probe,
    /// The last `Effect::Wake` is due. An early or unrequested tick is harmless.
    Tick,
}
