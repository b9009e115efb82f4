//! Linearizable reads of the framework state.
//!
//! A read is served only after a *leadership check*, in which a majority of masters confirms that this master is still
//! the leader. The check must start after the read arrived. So all reads that arrive during one check wait together for
//! the next check.

use proffer_proto::state::answer::Body;
use proffer_proto::{secrets, state as wire};

use super::{limits, respond, to_wire, watch};
use crate::calls::LeaderState;
use crate::calls::authorization::Permissions;
use crate::calls::authorization::secrets::is_visible_to;
use crate::state::caller::Caller;
use crate::state::effect::{Answer, Effect};
use crate::state::input::{ReadId, RequestId, StreamId};
use crate::state::step::Step;

/// A read that waits for a leadership check.
#[derive(Debug)]
pub(super) enum Read {
    Get(RequestId, String, wire::Get),
    List(RequestId, Caller, String, wire::List),
    Watch(RequestId, StreamId),
}

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The check in progress, and the reads that it covers.
    in_flight: Option<(ReadId, Vec<Read>)>,
    /// The reads that arrived after that check started, and wait for the next one.
    next: Vec<Read>,
}

impl Read {
    fn request(&self) -> RequestId {
        match self {
            Read::Get(request, ..) | Read::List(request, ..) | Read::Watch(request, _) => *request,
        }
    }
}

impl Reads {
    pub(super) fn requests(&self) -> impl Iterator<Item = RequestId> {
        let in_flight = self.in_flight.iter().flat_map(|(_, reads)| reads);
        in_flight.chain(&self.next).map(Read::request)
    }

    /// Removes and returns the reads that this check covers.
    fn take(&mut self, read: ReadId) -> Vec<Read> {
        match self.in_flight.take_if(|(in_flight, _)| *in_flight == read) {
            Some((_, reads)) => reads,
            None => Vec::new(),
        }
    }
}

pub(super) fn enqueue(leader: &mut LeaderState, step: &mut Step<'_>, read: Read) {
    leader.state.reads.next.push(read);
    start_next_check(leader, step);
}

fn start_next_check(leader: &mut LeaderState, step: &mut Step<'_>) {
    let reads = &mut leader.state.reads;
    if reads.in_flight.is_some() || reads.next.is_empty() {
        return;
    }
    *step.leadership_checks += 1;
    let read = ReadId(*step.leadership_checks);
    reads.in_flight = Some((read, std::mem::take(&mut reads.next)));
    step.effects.push(Effect::Read { read });
}

/// Serves the reads of a successful leadership check.
pub(crate) fn on_read_confirmed(leader: &mut LeaderState, step: &mut Step<'_>, read: ReadId) {
    for read in leader.state.reads.take(read) {
        match read {
            Read::Get(request, namespace, get) => self::get(step, request, &namespace, &get),
            Read::List(request, caller, namespace, list) => self::list(step, request, &caller, &namespace, &list),
            Read::Watch(request, stream) => watch::send_initial(leader, step, request, stream),
        }
    }
    start_next_check(leader, step);
}

/// Fails the reads of an unsuccessful leadership check.
pub(crate) fn on_read_failed(leader: &mut LeaderState, step: &mut Step<'_>, read: ReadId) {
    for read in leader.state.reads.take(read) {
        if let Read::Watch(_, stream) = read {
            leader.state.watches.remove(stream);
        }
        step.effects.answer(read.request(), Answer::NotLeader);
    }
    start_next_check(leader, step);
}

fn get(step: &mut Step<'_>, request: RequestId, namespace: &str, get: &wire::Get) {
    if let Err(rejection) = limits::check_namespace(step.registry, namespace) {
        return step.effects.answer(request, Answer::Rejected(rejection));
    }
    let entry = step.registry.state.get(namespace, &get.key);
    let entry = entry.map(|entry| to_wire(&get.key, entry));
    respond(step, request, Body::Got(wire::Got { entry }));
}

fn list(step: &mut Step<'_>, request: RequestId, caller: &Caller, namespace: &str, list: &wire::List) {
    if let Err(rejection) = limits::check_namespace(step.registry, namespace) {
        return step.effects.answer(request, Answer::Rejected(rejection));
    }
    let limit = list.limit.map_or(limits::LIST_DEFAULT, |limit| limit as usize);
    let (mut listed, mut bytes) = (wire::Listed::default(), 0);
    let state = &step.registry.state;
    let permissions = Permissions::of(&step.registry.access, caller);
    for (key, entry) in state.range(namespace, list.prefix(), list.after.as_deref()) {
        if namespace == secrets::NAMESPACE && !is_visible_to(permissions, key) {
            continue;
        }
        let mut entry = to_wire(key, entry);
        entry.value.take_if(|_| list.keys_only());
        bytes += limits::ENTRY_BYTES + key.len() + entry.value.as_ref().map_or(0, bytes::Bytes::len);
        if listed.entries.len() == limit || bytes > limits::LIST_BYTES_MAX {
            listed.more = true;
            break;
        }
        listed.entries.push(entry);
    }
    respond(step, request, Body::Listed(listed));
}
