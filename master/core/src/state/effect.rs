//! Effects: the outputs of the state machine. The *driver*, the I/O loop around the state machine, carries them out.

use proffer_proto::internal::link::master_message::Body as ToAgent;
use proffer_proto::internal::{link, quota, registry};
use proffer_proto::v1::{master, scheduler};
use proffer_proto::{access, state};

use crate::state::input::{ConnectionId, ProposalId, ReadId, RequestId, StreamId};
use crate::state::time::Timestamp;
use proffer_proto::Rejection;

/// An action for the driver.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Append the change to the replicated log. The result arrives as `Input::Committed` or `Input::ProposalDropped`.
    Propose {
        /// Identifies the proposal in the result.
        id: ProposalId,
        change: Box<registry::Change>,
    },
    /// Send a message to an agent. Ignored if the stream has ended.
    SendAgent {
        connection: ConnectionId,
        message: Box<link::MasterMessage>,
    },
    /// Close an agent's stream after all earlier messages.
    CloseAgent { connection: ConnectionId },
    /// Send an event to a scheduler. Ignored if the stream has ended.
    SendEvent {
        stream: StreamId,
        event: Box<scheduler::Event>,
    },
    /// Confirm leadership for a linearizable read. The result arrives as `Input::Readable` or `Input::Unreadable`. No
    /// result is needed if leadership is lost.
    Read {
        /// Identifies the read in the result.
        read: ReadId,
    },
    /// Send an event to a watch of the framework state. Ignored if the stream has ended.
    SendState { stream: StreamId, event: Box<state::Event> },
    /// Send an event to a subscribed operator. Ignored if the stream has ended.
    SendOperator {
        stream: StreamId,
        event: Box<master::Event>,
    },
    /// Send `Input::Continue` to the state machine once the scheduler has read most of this stream's backlog, unless
    /// the stream ends first.
    Continue { stream: StreamId },
    /// Close the stream of a scheduler or a watch after all earlier events.
    CloseStream { stream: StreamId },
    /// Respond to a call. Every `RequestId` gets exactly one response, possibly in a later step.
    Answer { request: RequestId, answer: Answer },
    /// Send `Input::Tick` to the state machine at this time. The driver has one timer, so this replaces the previous
    /// time.
    Wake { at: Timestamp },
}

/// The response to an API call.
#[derive(Debug, Clone, PartialEq)]
pub enum Answer {
    /// Success without a body. HTTP 202, or 200 for SUBSCRIBE, UPDATE_FRAMEWORK and operator calls.
    Accepted,
    /// The result of an operator call. HTTP 200.
    Response(Box<master::Response>),
    State(Box<state::Answer>),
    Access(Box<access::Answer>),
    TaskBounds(Box<quota::ListResponse>),
    /// Authentication is required. HTTP 401, gRPC UNAUTHENTICATED.
    Unauthenticated,
    /// The caller is authenticated but lacks a permission. HTTP 403, gRPC PERMISSION_DENIED.
    Forbidden(String),
    /// The call is invalid, so a retry will fail too. HTTP 400.
    Rejected(Rejection),
    /// The call is valid but has no effect, for example because the task has terminated. HTTP 202.
    NoEffect(Rejection),
    /// The framework is not subscribed, and must subscribe before it calls again. HTTP 403.
    NotSubscribed(String),
    /// The call's stream id is missing or is not the framework's current one. HTTP 400.
    WrongStream(String),
    /// The framework was removed, possibly while the call waited. Its id cannot subscribe again. HTTP 409, or an ERROR
    /// event for SUBSCRIBE.
    Removed(Rejection),
    /// The call is valid but conflicts with the current state. gRPC FAILED_PRECONDITION.
    FailedPrecondition(String),
    /// The call is valid but exceeds a capacity limit. gRPC RESOURCE_EXHAUSTED.
    Exhausted(String),
    /// This master is not the leader, or lost leadership before it could respond. The call may or may not have taken
    /// effect. HTTP 307 or 503.
    NotLeader,
}

/// The effects of a step, in the order in which they must be carried out. One buffer is reused for all steps.
#[derive(Debug, Default)]
pub struct Effects {
    list: Vec<Effect>,
}

impl Effects {
    pub fn new() -> Self {
        Self::default()
    }

    /// Removes and returns the effects in order. The buffer keeps its capacity.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Effect> {
        self.list.drain(..)
    }

    pub fn iter(&self) -> std::slice::Iter<'_, Effect> {
        self.list.iter()
    }

    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn push(&mut self, effect: Effect) {
        self.list.push(effect);
    }

    pub(crate) fn answer(&mut self, request: RequestId, answer: Answer) {
        self.push(Effect::Answer { request, answer });
    }

    pub(crate) fn send_event(&mut self, stream: StreamId, event: scheduler::Event) {
        let event = Box::new(event);
        self.push(Effect::SendEvent { stream, event });
    }

    pub(crate) fn send_operator(&mut self, stream: StreamId, event: master::Event) {
        let event = Box::new(event);
        self.push(Effect::SendOperator { stream, event });
    }

    pub(crate) fn send_state(&mut self, stream: StreamId, event: state::event::Body) {
        let event = Box::new(state::Event { body: Some(event) });
        self.push(Effect::SendState { stream, event });
    }

    pub(crate) fn send_agent(&mut self, connection: ConnectionId, body: ToAgent) {
        let message = Box::new(link::MasterMessage { body: Some(body) });
        self.push(Effect::SendAgent { connection, message });
    }
}
