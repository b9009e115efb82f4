//! Execution of effects: the actions, such as sending a message or proposing a registry change, that the master's state
//! machine (the core) returns to the event loop (`Driver`).

use std::sync::Arc;
use std::task::Waker;

use proffer_master_core::{Answer, ConnectionId, Effect, Input, ProposalId, RequestId, StreamId};
use proffer_proto::internal::link;
use proffer_proto::{state, v1};

use super::{Driver, PendingReply, Stream, log_entry};
use crate::encoded_event::EncodedEvent;
use crate::faults;
use crate::secrets;
use proffer_http::internal::stream_queue::{SendError, Sent};

/// The approximate size of a batch of proposals. Raft accepts or drops a batch as a whole.
const PROPOSAL_BATCH_BYTES: usize = 256 << 10;
/// The maximum number of *readers* that the driver's thread wakes directly. A reader is the Tokio task that takes a
/// stream's messages from its queue and sends them.
const DIRECT_WAKES_MAX: usize = 4;

impl Driver {
    pub(super) fn execute_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Propose { id, change } => self.proposals.push((id.0, log_entry::encode(&change))),
            Effect::SendAgent { connection, message } => self.send_agent(connection, message),
            Effect::CloseAgent { connection } => {
                self.agents.remove(&connection);
            }
            Effect::SendEvent { stream, event } => self.send_event(stream, event),
            Effect::Continue { stream } => self.resume_when_drained(stream),
            Effect::CloseStream { stream } => {
                self.remove_stream(stream);
            }
            Effect::SendState { stream, event } => self.send_state(stream, *event),
            Effect::SendOperator { stream, event } => self.send_operator(stream, event),
            Effect::Read { read } => self.member.read(read.0),
            Effect::Answer { request, answer } => self.answer(request, answer),
            Effect::Wake { at } => self.wake_at = Some(at),
        }
    }

    /// Submits the core's pending proposals to raft, in batches.
    pub(super) fn propose(&mut self) {
        let mut proposals = std::mem::take(&mut self.proposals).into_iter().peekable();
        while proposals.peek().is_some() {
            let mut bytes = 0;
            let batch: Vec<_> = std::iter::from_fn(|| {
                let fits = |(_, data): &(u64, Vec<u8>)| bytes == 0 || bytes + data.len() <= PROPOSAL_BATCH_BYTES;
                let next = proposals.next_if(fits)?;
                bytes += next.1.len();
                Some(next)
            })
            .collect();
            let numbers: Vec<_> = batch.iter().map(|(number, _)| *number).collect();
            if !self.member.propose_all(batch) {
                let dropped = |number| Input::ProposalDropped {
                    proposal: ProposalId(number),
                };
                self.inputs.extend(numbers.into_iter().map(dropped));
            }
        }
    }

    fn answer(&mut self, request: RequestId, answer: Answer) {
        self.secret_writes.log_result(request, &answer);
        let Some(pending) = self.pending_replies.remove(&request) else {
            return;
        };
        faults::BEFORE_ANSWER.pass();
        let reply = match pending {
            PendingReply::Batched(ticket) => {
                self.flushers.extend(ticket.answer(answer));
                return;
            }
            PendingReply::Single(reply) => reply,
            PendingReply::ForEvents(reply, stream) => {
                let view = self.master.view().filter(|_| answer == Answer::Accepted);
                match view {
                    Some(_) => self.handle_early_close(stream),
                    None => {
                        self.remove_stream(stream);
                    }
                }
                // The caller may have disconnected.
                let _ = reply.send(view.map(Arc::new).ok_or(answer));
                return;
            }
            PendingReply::ForStream(reply, stream) => {
                if answer == Answer::Accepted {
                    self.handle_early_close(stream);
                } else {
                    self.remove_stream(stream);
                }
                reply
            }
        };
        // The caller may have disconnected.
        let _ = reply.send(answer);
    }

    /// Defers waking the Tokio task that writes the stream to its connection (the reader) until the event loop is idle
    /// or has finished a batch. Returns the queue length.
    fn wake_later(&mut self, sent: Result<Sent, SendError>) -> Result<usize, SendError> {
        let Sent { waker, waiting } = sent?;
        self.readers.extend(waker);
        Ok(waiting)
    }

    /// Wakes the readers that have queued messages. Many are woken by one Tokio task on their own runtime, because each
    /// wake from another thread takes a global lock, and may need a system call.
    pub(super) fn wake_readers(&mut self) {
        match &self.transport {
            Some(transport) if self.readers.len() > DIRECT_WAKES_MAX => {
                let readers = self.readers.split_off(0);
                transport.spawn(async move { readers.into_iter().for_each(Waker::wake) });
            }
            _ => self.readers.drain(..).for_each(Waker::wake),
        }
    }

    pub(super) fn broadcast_to_agents(&mut self, message: &link::MasterMessage) {
        let connections: Vec<ConnectionId> = self.agents.keys().copied().collect();
        for connection in connections {
            self.send_agent(connection, Box::new(message.clone()));
        }
    }

    fn send_agent(&mut self, connection: ConnectionId, mut message: Box<link::MasterMessage>) {
        let Some(outbox) = self.agents.get(&connection) else {
            return;
        };
        self.launches.record(&self.master, &message);
        secrets::resolve_references(&self.authorities, &self.master, &mut message);
        let sent = outbox.send(EncodedEvent::new(&*message));
        if let Err(error) = self.wake_later(sent) {
            if error == SendError::TooSlow {
                tracing::warn!(%connection, "disconnecting an agent that reads its stream too slowly");
            }
            self.agents.remove(&connection);
            self.inputs.push_back(Input::AgentDisconnected { connection });
        }
    }

    /// Returns the queue length after a send, or disconnects the stream if the send failed.
    fn finish_send(&mut self, stream: StreamId, reader: &str, sent: Result<Sent, SendError>) -> Option<usize> {
        let result = self.wake_later(sent);
        if result == Err(SendError::TooSlow) {
            tracing::warn!(%stream, reader, "disconnecting a client that reads too slowly");
        }
        if result.is_err() {
            self.disconnect_stream(stream);
        }
        result.ok()
    }

    fn send_event(&mut self, stream: StreamId, event: Box<v1::scheduler::Event>) {
        let Some(Stream::Scheduler(subscriber, _)) = self.streams.open.get(&stream) else {
            return;
        };
        let sent = subscriber.send(event);
        if let Some(pending) = self.finish_send(stream, "scheduler", sent) {
            self.check_queue_length(stream, pending);
        }
    }

    fn send_state(&mut self, stream: StreamId, event: state::Event) {
        let Some(Stream::Watch(outbox)) = self.streams.open.get(&stream) else {
            return;
        };
        let sent = outbox.send(event);
        self.finish_send(stream, "state watch", sent);
    }

    fn send_operator(&mut self, stream: StreamId, event: Box<v1::master::Event>) {
        let Some(Stream::Operator(outbox)) = self.streams.open.get(&stream) else {
            return;
        };
        let sent = outbox.send(EncodedEvent::new(&*event));
        self.finish_send(stream, "operator", sent);
    }
}
