//! Translation of requests from network handlers into inputs of the master's state machine (the core).
//!
//! For a request that expects a reply, the event loop (`Driver`) stores the reply channel under a request id, which the
//! core returns with its response.

use proffer_master_core::{Caller, Input, RequestId, StreamId};

use super::{ClosedStream, Driver, PendingReply, Prober, Request, Stream};

impl Driver {
    /// Handles a request. During shutdown it is dropped, which the caller sees as an error.
    pub(super) fn accept(&mut self, request: Request) {
        if self.stopping.is_some() && !matches!(request, Request::Closed(_)) {
            return;
        }
        match request {
            Request::Subscribe {
                caller,
                stream,
                stream_id,
                dialect,
                call,
                subscriber,
                reply,
            } => {
                let request = self.register_reply(PendingReply::ForStream(reply, stream));
                self.streams
                    .scheduler_ids
                    .insert(stream_id.clone(), (stream, caller.clone()));
                self.streams
                    .open
                    .insert(stream, Stream::Scheduler(subscriber, stream_id));
                self.inputs.push_back(Input::Subscribe {
                    request,
                    stream,
                    dialect,
                    caller,
                    call,
                });
                self.handle_early_close(stream);
            }
            Request::SchedulerCall {
                caller,
                stream,
                call,
                reply,
            } => {
                let request = self.register_reply(PendingReply::Single(reply));
                let stream = self.resolve_stream(stream, &caller);
                self.inputs.push_back(Input::SchedulerCall { request, stream, call });
            }
            Request::SchedulerCalls { caller, stream, calls } => {
                let stream = self.resolve_stream(stream, &caller);
                for (ticket, call) in calls {
                    let request = self.register_reply(PendingReply::Batched(ticket));
                    self.inputs.push_back(Input::SchedulerCall { request, stream, call });
                }
            }
            Request::OperatorSubscribe {
                caller,
                stream,
                outbox,
                reply,
            } => {
                let request = self.register_reply(PendingReply::ForEvents(reply, stream));
                self.streams.open.insert(stream, Stream::Operator(outbox));
                self.inputs.push_back(Input::OperatorSubscribe {
                    request,
                    caller,
                    stream,
                });
                self.handle_early_close(stream);
            }
            Request::Operator { caller, call, reply } => {
                let request = self.register_reply(PendingReply::Single(reply));
                self.inputs.push_back(Input::Operator { request, caller, call });
            }
            Request::Quotas { caller, call, reply } => {
                let request = self.register_reply(PendingReply::Single(reply));
                self.inputs.push_back(Input::Quotas { request, caller, call });
            }
            Request::AgentRegister {
                connection,
                register,
                address,
                credential,
                outbox,
                ..
            } => {
                let is_disconnected = outbox.is_reader_dropped();
                self.inputs.push_back(Input::AgentRegister {
                    connection,
                    register,
                    address,
                    credential,
                });
                // The agent may have disconnected while its registration was queued.
                if is_disconnected {
                    self.inputs.push_back(Input::AgentDisconnected { connection });
                } else {
                    self.agents.insert(connection, outbox);
                }
            }
            Request::AgentMessages {
                connection, messages, ..
            } => {
                if self.agents.contains_key(&connection) {
                    let input = |message| Input::AgentMessage { connection, message };
                    self.inputs.extend(messages.into_iter().map(input));
                }
            }
            Request::Closed(closed) => self.handle_closed_stream(closed),
            Request::Access { caller, call, reply } => {
                let request = self.register_reply(PendingReply::Single(reply));
                self.inputs.push_back(Input::Access { request, caller, call });
            }
            Request::State { caller, call, reply } => {
                let request = self.register_reply(PendingReply::Single(reply));
                let logs_state = self.audits_state_of(&caller);
                self.secret_writes.record(request, &caller, &call, logs_state);
                self.inputs.push_back(Input::State { request, caller, call });
            }
            Request::StateCalls { caller, calls } => {
                let logs_state = self.audits_state_of(&caller);
                for (ticket, call) in calls {
                    let request = self.register_reply(PendingReply::Batched(ticket));
                    self.secret_writes.record(request, &caller, &call, logs_state);
                    let (caller, call) = (caller.clone(), Box::new(call));
                    self.inputs.push_back(Input::State { request, caller, call });
                }
            }
            Request::Watch {
                caller,
                stream,
                watch,
                outbox,
                reply,
            } => {
                let request = self.register_reply(PendingReply::ForStream(reply, stream));
                self.streams.open.insert(stream, Stream::Watch(outbox));
                self.inputs.push_back(Input::Watch {
                    request,
                    caller,
                    stream,
                    watch,
                });
                self.handle_early_close(stream);
            }
            Request::View { reply } => self.views.push(reply),
            Request::Masters { call, reply } => self.masters_call(call, reply),
            Request::Metrics { reply } => {
                // The caller may have disconnected.
                let _ = reply.send(self.metrics());
            }
            Request::LocalBackup { reply } => drop(reply.send(self.local_backup())),
            Request::Backup { reply } => {
                // The caller may have disconnected.
                let _ = reply.send(self.backup());
            }
            Request::Handshake { peer, reply } => {
                // The caller may have disconnected.
                let _ = reply.send(self.handle_handshake(peer));
            }
            Request::Join { new_member, reply } => self.join(new_member, reply),
            Request::SpendToken { spend, reply } => self.spend_token(spend, reply),
            Request::BroadcastToAgents(message) => self.broadcast_to_agents(&message),
            Request::AtShare { tenant, limit, refusal } => {
                self.inputs.push_back(Input::AtShare { tenant, limit, refusal })
            }
            Request::Probe => {
                self.prober.iter_mut().for_each(Prober::arrived);
                self.inputs.push_back(Input::Probe);
            }
            Request::Stop => self.begin_shutdown(),
        }
    }

    /// Handles a stream that its peer closed.
    pub(super) fn handle_closed_stream(&mut self, closed: ClosedStream) {
        match closed {
            ClosedStream::Agent(connection) => {
                if self.agents.remove(&connection).is_some() {
                    self.inputs.push_back(Input::AgentDisconnected { connection });
                }
            }
            ClosedStream::Scheduler(stream) | ClosedStream::Watch(stream) | ClosedStream::Operator(stream) => {
                self.disconnect_stream(stream)
            }
        }
    }

    fn audits_state_of(&self, caller: &Caller) -> bool {
        let schedulers = self.streams.scheduler_ids.values().map(|(_, scheduler)| scheduler);
        self.secret_writes.logs_state_of(caller, schedulers)
    }

    /// Resolves a scheduler's stream id, if the stream belongs to the caller.
    fn resolve_stream(&self, stream_id: Option<String>, caller: &Caller) -> Option<StreamId> {
        let (stream, owner) = self.streams.scheduler_ids.get(&stream_id?)?;
        owner.is_same(caller).then_some(*stream)
    }

    pub(super) fn remove_stream(&mut self, stream: StreamId) -> Option<Stream> {
        let removed = self.streams.open.remove(&stream);
        self.streams.lagging.remove(&stream);
        if let Some(Stream::Scheduler(_, stream_id)) = &removed {
            self.streams.scheduler_ids.remove(stream_id);
        }
        removed
    }

    /// Removes a stream, and reports the disconnect to the core.
    pub(super) fn disconnect_stream(&mut self, stream: StreamId) {
        let input = match self.remove_stream(stream) {
            Some(Stream::Scheduler(..)) => Input::SchedulerDisconnected { stream },
            Some(Stream::Watch(_)) => Input::WatchEnded { stream },
            Some(Stream::Operator(_)) => Input::OperatorDisconnected { stream },
            None => return,
        };
        self.inputs.push_back(input);
    }

    /// Reports a disconnect to the core if the client has already closed the stream, possibly before the core knew the
    /// stream.
    pub(super) fn handle_early_close(&mut self, stream: StreamId) {
        let is_disconnected = match self.streams.open.get(&stream) {
            Some(Stream::Scheduler(subscriber, _)) => subscriber.is_disconnected(),
            Some(Stream::Watch(outbox)) => outbox.is_reader_dropped(),
            Some(Stream::Operator(outbox)) => outbox.is_reader_dropped(),
            None => false,
        };
        if is_disconnected {
            self.disconnect_stream(stream);
        }
    }

    fn register_reply(&mut self, waiting: PendingReply) -> RequestId {
        let request = RequestId(self.next_request);
        self.next_request += 1;
        self.pending_replies.insert(request, waiting);
        request
    }
}
