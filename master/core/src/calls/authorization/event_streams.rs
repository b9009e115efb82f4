//! Tracks the caller of each event stream, so that the stream can be closed when the permission is revoked.

use proffer_proto::access::Right;

use super::namespaces::{Keys, may_use};
use super::{call_table, permit, schedulers};
use crate::calls::LeaderState;
use crate::state::caller::Caller;
use crate::state::input::StreamId;
use crate::state::step::Step;

/// The reader of an operator stream or of a watch of the framework state.
#[derive(Debug)]
pub(crate) struct Reader {
    pub(crate) caller: Caller,
    /// The watched namespace. `None` for an operator stream.
    watched: Option<String>,
}

impl Reader {
    pub(super) fn new(caller: &Caller, watched: Option<String>) -> Self {
        let caller = caller.clone();
        Reader { caller, watched }
    }
}

/// Streams whose callers are no longer authorized.
#[derive(Debug, Default)]
pub(crate) struct RevokedStreams {
    pub(crate) schedulers: Vec<StreamId>,
    pub(crate) operators: Vec<StreamId>,
    pub(crate) watches: Vec<StreamId>,
}

impl RevokedStreams {
    pub(crate) fn find(leader: &LeaderState, step: &Step<'_>) -> Self {
        let mut revoked = RevokedStreams::default();
        for (_, framework) in leader.frameworks.iter() {
            if let (Some(stream), Some(caller)) = (framework.stream(), &framework.caller)
                && !schedulers::is_still_authorized(&step.registry.access, caller, &framework.info)
            {
                revoked.schedulers.push(stream);
            }
        }
        for (stream, reader) in &leader.access.streams {
            let caller = &reader.caller;
            match &reader.watched {
                Some(namespace) => {
                    if may_use(step, caller, Right::Read, namespace, Keys::Many).is_err() {
                        revoked.watches.push(*stream);
                    }
                }
                None => {
                    let required = call_table::operator(proffer_proto::v1::master::call::Type::Subscribe);
                    if permit(&step.registry.access, caller, required).is_err() {
                        revoked.operators.push(*stream);
                    }
                }
            }
        }
        revoked
    }
}
