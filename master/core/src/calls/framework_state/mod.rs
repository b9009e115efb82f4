//! Framework state: a small, replicated, linearizable key-value store with namespaces.
//!
//! | call | how it works |
//! |---|---|
//! | write | Validated, then proposed. Its expected version is checked when it is applied, so all masters agree on the result |
//! | read | Waits until a majority of masters confirms that this master is still the leader, and is then served from the registry |
//! | watch | Starts as a read, and then reports every applied write |

mod accounts;
mod limits;
mod read;
mod shares;
mod watch;
mod write;

use proffer_proto::internal::registry::change::Body;
use proffer_proto::internal::shares::CAPACITY_KEY;
use proffer_proto::internal::{registry, restore};
use proffer_proto::state::call;
use proffer_proto::{Rejection, state as wire};

pub(crate) use read::{on_read_confirmed, on_read_failed};
pub(crate) use watch::{on_stream_closed, watch};
pub(crate) use write::{Write, on_written};

use crate::calls::{LeaderState, authorization};
use crate::state::caller::Caller;
use crate::state::effect::{Answer, Effects};
use crate::state::input::RequestId;
use crate::state::registry::{Applied, Entry, Registry};
use crate::state::step::Step;

/// The leader's pending reads, watches and writes.
#[derive(Debug, Default)]
pub(crate) struct StateCalls {
    reads: read::Reads,
    watches: watch::Watches,
    shares: shares::StateShares,
    pub(crate) pending_writes: write::PendingWrites,
}

impl StateCalls {
    pub(crate) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        self.reads.requests()
    }

    pub(crate) fn close(self, effects: &mut Effects) {
        self.watches.close(effects);
    }

    pub(crate) fn check(&self, registry: &Registry) -> Result<(), String> {
        self.shares.check(registry)?;
        self.watches.check()
    }
}

/// Authorizes, validates and dispatches a state call.
pub(crate) fn call(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    call: wire::Call,
) {
    if let Err(denial) = authorization::authorize_state_call(step, caller, &call) {
        return step.effects.answer(request, denial);
    }
    let (namespace, body) = match check(step.registry, call) {
        Ok(checked) => checked,
        Err(rejection) => return step.effects.answer(request, Answer::Rejected(rejection)),
    };
    let to_write = |namespace, key, value, expected_version| registry::WriteState {
        namespace,
        key,
        value,
        expected_version,
    };
    match body {
        call::Body::Get(get) if get.key == CAPACITY_KEY => {
            let scheduler = step.registry.access.tenant(caller);
            let capacity = leader.state.shares.capacity(step, &namespace, &scheduler);
            let value = capacity.to_string().into();
            let entry = Some(to_wire(&get.key, &Entry { value, version: 0 }));
            respond(step, request, wire::answer::Body::Got(wire::Got { entry }));
        }
        call::Body::Get(get) if get.key == restore::MARK_ALIAS => {
            let get = wire::Get {
                key: restore::KEY.to_owned(),
            };
            read::enqueue(
                leader,
                step,
                read::Read::Get(request, restore::NAMESPACE.to_owned(), get),
            );
        }
        call::Body::Get(get) => read::enqueue(leader, step, read::Read::Get(request, namespace, get)),
        call::Body::List(list) => {
            read::enqueue(leader, step, read::Read::List(request, caller.clone(), namespace, list))
        }
        call::Body::Put(put) => {
            let change = to_write(namespace, put.key, Some(put.value), put.expected_version);
            write::propose_write(leader, step, request, caller, change);
        }
        call::Body::Delete(delete) => {
            let change = to_write(namespace, delete.key, None, delete.expected_version);
            write::propose_write(leader, step, request, caller, change);
        }
    }
}

/// Counts an applied change, and notifies the watches.
pub(crate) fn on_applied(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    index: u64,
    change: &registry::Change,
    applied: &Applied,
) {
    leader.state.shares.on_applied(step.registry, change, applied);
    watch::on_applied(leader, step, index, change, applied);
}

fn check(registry: &Registry, call: wire::Call) -> Result<(String, call::Body), Rejection> {
    limits::check_namespace(registry, &call.namespace)?;
    let body = call.body.ok_or_else(|| Rejection::missing("body"))?;
    let checked = match &body {
        call::Body::Get(get) if get.key == CAPACITY_KEY || get.key == restore::MARK_ALIAS => Ok(()),
        call::Body::Get(get) => limits::check_key(&get.key).map_err(|rejection| rejection.within("get")),
        call::Body::Put(put) => limits::check_key(&put.key)
            .and_then(|()| limits::check_value(&put.value))
            .and_then(|()| limits::check_secret(&call.namespace, put))
            .map_err(|rejection| rejection.within("put")),
        call::Body::Delete(delete) => limits::check_key(&delete.key).map_err(|rejection| rejection.within("delete")),
        call::Body::List(list) => limits::check_list(list).map_err(|rejection| rejection.within("list")),
    };
    checked.map(|()| (call.namespace, body))
}

/// Returns true if the leader can apply this registry change even if it did not propose the change, because none of its
/// in-memory state depends on it.
pub(crate) fn is_independent(change: &registry::Change) -> bool {
    match &change.body {
        Some(Body::PutMember(_) | Body::RemoveMember(_) | Body::RaiseLevel(_) | Body::WriteState(_)) => true,
        Some(Body::SetAccess(_) | Body::SetPrincipals(_) | Body::SpendToken(_) | Body::RevokeCredential(_)) => true,
        // An empty `ForgetCompleted` changes nothing. It is used to record an event in the history.
        Some(Body::ForgetCompleted(forget)) => *forget == registry::ForgetCompleted::default(),
        _ => false,
    }
}

fn to_wire(key: &str, entry: &Entry) -> wire::Entry {
    wire::Entry {
        key: key.to_owned(),
        value: Some(entry.value.clone()),
        version: entry.version,
    }
}

fn respond(step: &mut Step<'_>, request: RequestId, body: wire::answer::Body) {
    let answer = Box::new(wire::Answer { body: Some(body) });
    step.effects.answer(request, Answer::State(answer));
}
