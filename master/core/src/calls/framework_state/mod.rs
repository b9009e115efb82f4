//! The replicated state of frameworks: a small linearizable key-value store, by namespace.
//!
//! | call | how it works |
//! |---|---|
//! | write | It is checked, then proposed. Its condition is decided when it is applied, so every master decides the same. Then its caller gets the answer |
//! | read | It waits until the group confirms that this master led after the read came. Then it is answered from the registry |
//! | watch | It begins as a read. Then it reports every write that is applied |

mod limits;
mod read;
mod watch;
mod write;

use proffer_proto::registry::change::Body;
use proffer_proto::state::call;
use proffer_proto::{Rejection, registry, state as wire};

pub(crate) use read::{readable, unreadable};
pub(crate) use watch::{applied, ended, watch};
pub(crate) use write::{Write, dropped, written};

use crate::calls::{LeaderState, authorization};
use crate::state::caller::Caller;
use crate::state::effect::{Answer, Effects};
use crate::state::input::RequestId;
use crate::state::registry::Entry;
use crate::state::step::Step;

/// What a leader knows of the state beside the registry.
#[derive(Debug, Default)]
pub(crate) struct State {
    reads: read::Reads,
    watches: watch::Watches,
    pub(crate) under_way: write::UnderWay,
}

impl State {
    /// Every request that waits for a read.
    pub(crate) fn waiting(&self) -> impl Iterator<Item = RequestId> {
        self.reads.requests()
    }

    /// Closes all watches.
    pub(crate) fn close(self, effects: &mut Effects) {
        self.watches.close(effects);
    }

    /// Says what is inconsistent inside.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.watches.check()
    }
}

/// A call about the state.
pub(crate) fn call(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    caller: &Caller,
    call: wire::Call,
) {
    if let Err(refusal) = authorization::state(step, caller, &call) {
        return step.effects.answer(request, refusal);
    }
    let (namespace, body) = match check(step.registry, call) {
        Ok(checked) => checked,
        Err(rejection) => return step.effects.answer(request, Answer::Rejected(rejection)),
    };
    match body {
        call::Body::Get(get) => read::ask(leader, step, read::Read::Get(request, namespace, get)),
        call::Body::List(list) => read::ask(leader, step, read::Read::List(request, caller.clone(), namespace, list)),
        call::Body::Put(put) => write::put(leader, step, request, namespace, put),
        call::Body::Delete(delete) => write::delete(leader, step, request, namespace, delete),
    }
}

fn check(registry: &crate::state::registry::Registry, call: wire::Call) -> Result<(String, call::Body), Rejection> {
    limits::namespace(registry, &call.namespace)?;
    let body = call.body.ok_or_else(|| Rejection::missing("body"))?;
    let checked = match &body {
        call::Body::Get(get) => limits::key(&get.key).map_err(|rejection| rejection.within("get")),
        call::Body::Put(put) => limits::key(&put.key)
            .and_then(|()| limits::value(&put.value))
            .and_then(|()| limits::secret(&call.namespace, put))
            .map_err(|rejection| rejection.within("put")),
        call::Body::Delete(delete) => limits::key(&delete.key).map_err(|rejection| rejection.within("delete")),
        call::Body::List(list) => limits::list(list).map_err(|rejection| rejection.within("list")),
    };
    checked.map(|()| (call.namespace, body))
}

/// Whether the change may come without a proposal of the core: nothing that a leader knows beside the registry is made of it.
pub(crate) fn is_apart(change: &registry::Change) -> bool {
    match &change.body {
        Some(Body::PutMember(_) | Body::RemoveMember(_) | Body::RaiseLevel(_) | Body::WriteState(_)) => true,
        Some(Body::SetAccess(_) | Body::SetPrincipals(_) | Body::SpendToken(_) | Body::RevokeCredential(_)) => true,
        // It comes with an event.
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

fn answer(step: &mut Step<'_>, request: RequestId, body: wire::answer::Body) {
    let answer = Box::new(wire::Answer { body: Some(body) });
    step.effects.answer(request, Answer::State(answer));
}
