//! The event types of the simulator.

use proffer_master_core::{ConnectionId, Input, StreamId};
use proffer_proto::internal::link::MasterMessage;
use proffer_proto::state;
use proffer_proto::v1::scheduler::{Call, Event as SchedulerEvent};

use crate::sim::agent::AgentEvent;

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// For a master process. It is dropped if the process has exited, and deferred while it is paused.
    Master {
        machine: usize,
        incarnation: u64,
        what: ToMaster,
    },
    MasterStart {
        machine: usize,
    },
    /// The process is killed.
    Crash {
        machine: usize,
    },
    /// Most machines lose power.
    Outage,
    /// A paused process resumes.
    Resume {
        machine: usize,
        incarnation: u64,
    },
    /// A batch has been written.
    DiskDone {
        machine: usize,
        incarnation: u64,
    },
    DiskMended {
        machine: usize,
    },
    /// A removed member is shut down.
    Retire {
        machine: usize,
        member: u64,
    },
    NetworkMended,
    ToAgent {
        agent: usize,
        connection: ConnectionId,
        message: Box<MasterMessage>,
    },
    ToFramework {
        framework: usize,
        stream: StreamId,
        event: Box<SchedulerEvent>,
    },
    ToWatcher {
        watcher: usize,
        stream: StreamId,
        event: Box<state::Event>,
    },
    WatchConnect {
        watcher: usize,
    },
    WatchNotices {
        watcher: usize,
        stream: StreamId,
    },
    /// A connection times out if its peer is still silent.
    LinkTimesOut {
        link: u64,
    },
    AgentConnect {
        agent: usize,
    },
    AgentNotices {
        agent: usize,
        connection: ConnectionId,
    },
    AgentStart {
        agent: usize,
    },
    /// An event on an agent's machine.
    Agent {
        agent: usize,
        event: AgentEvent,
    },
    FrameworkConnect {
        framework: usize,
    },
    FrameworkNotices {
        framework: usize,
        stream: StreamId,
    },
    FrameworkTimer {
        framework: usize,
    },
    FrameworkStart {
        framework: usize,
    },
    /// A state store client makes its next call, or retries one that no master accepted.
    StateNext {
        client: usize,
    },
    /// A write exceeded the store's size limit.
    StateRefused {
        client: usize,
        attempt: u64,
    },
    StateAnswered {
        client: usize,
        attempt: u64,
        answer: Box<state::Answer>,
    },
    /// The client learns that its call had no effect.
    StateNotTaken {
        client: usize,
        attempt: u64,
    },
    /// The client's call times out.
    StateGivenUp {
        client: usize,
        attempt: u64,
    },
    /// The operator changes the group.
    Operator,
    /// The operator drains, deactivates or reactivates an agent.
    Order,
    Fault,
    Heal,
}

/// An event for a running master.
#[derive(Debug)]
pub(crate) enum ToMaster {
    RaftTick,
    /// The core's timer.
    Wake {
        at: u64,
    },
    /// An encoded message of another master.
    Message {
        from: usize,
        bytes: Vec<u8>,
    },
    SnapshotSent {
        id: u64,
        whole: bool,
    },
    Unreachable {
        id: u64,
    },
    /// The member's connection closed, and a new one was refused.
    Down {
        id: u64,
    },
    Written {
        number: Option<u64>,
    },
    /// An input from an agent's or scheduler's connection.
    Input {
        link: u64,
        input: Box<Input>,
    },
    /// A connection has closed.
    LinkEnded {
        input: Box<Input>,
    },
    Call {
        framework: usize,
        stream: StreamId,
        call: Box<Call>,
    },
    /// An invalid scheduler call.
    InvalidCall {
        stream: StreamId,
        call: Box<Call>,
    },
    State {
        client: usize,
        attempt: u64,
        call: Box<state::Call>,
    },
}
