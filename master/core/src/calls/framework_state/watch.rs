//! Watches of the framework state. A watch is a stream that sends the current entries under a key prefix, and then
//! every change to them, in log order.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::registry as log;
use proffer_proto::internal::registry::change::Body as Change;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::state as wire;
use proffer_proto::state::event::Body;

use super::read::{self, Read};
use super::{limits, to_wire};
use crate::calls::{LeaderState, authorization};
use crate::state::at_share::SharedLimit;
use crate::state::caller::Caller;
use crate::state::effect::{Answer, Effect, Effects};
use crate::state::input::{RequestId, StreamId};
use crate::state::registry::{Applied, WriteResult};
use crate::state::step::Step;

const WATCHES: SharedLimit = SharedLimit {
    name: "the watches of the replicated state",
    max: limit_for_share(2048),
    remedy: "watch a prefix instead of single keys",
};

#[derive(Debug)]
struct Watch {
    tenant: Tenant,
    namespace: String,
    prefix: String,
    /// True once the initial entries have been sent.
    started: bool,
    /// True if the stream ended before the watch began.
    ended: bool,
}

/// The watches that are open or about to begin.
#[derive(Debug, Default)]
pub(super) struct Watches {
    streams: BTreeMap<StreamId, Watch>,
    /// The started watches, by namespace.
    by_namespace: BTreeMap<String, BTreeSet<StreamId>>,
    usage: Usage,
}

impl Watches {
    pub(super) fn remove(&mut self, stream: StreamId) {
        let Some(watch) = self.streams.remove(&stream) else {
            return;
        };
        self.usage.release(&watch.tenant, 1);
        if let Some(streams) = self.by_namespace.get_mut(&watch.namespace) {
            streams.remove(&stream);
            if streams.is_empty() {
                self.by_namespace.remove(&watch.namespace);
            }
        }
    }

    pub(super) fn close(self, effects: &mut Effects) {
        for (stream, watch) in self.streams {
            if watch.started {
                effects.push(Effect::CloseStream { stream });
            }
        }
    }

    pub(super) fn check(&self) -> Result<(), String> {
        for (stream, watch) in &self.streams {
            let indexed = self.by_namespace.get(&watch.namespace);
            if indexed.is_some_and(|streams| streams.contains(stream)) != watch.started {
                return Err(format!(
                    "the framework state watch on stream {stream} has started but is not in the namespace index, or is \
                     indexed but has not started"
                ));
            }
        }
        if self.usage.total() != self.streams.len() as u64 {
            return Err("the teams' count of watches of the framework state is wrong".to_owned());
        }
        let indexed: usize = self.by_namespace.values().map(BTreeSet::len).sum();
        if indexed != self.streams.values().filter(|watch| watch.started).count() {
            return Err("a closed watch of the framework state is still in the namespace index".to_owned());
        }
        Ok(())
    }
}

/// Starts a watch. Its initial entries are a linearizable read.
pub(crate) fn watch(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    request: RequestId,
    (caller, stream): (&Caller, StreamId),
    watch: wire::Watch,
) {
    let checked = limits::check_namespace(step.registry, &watch.namespace);
    if let Err(rejection) = checked.and_then(|()| limits::check_prefix(watch.prefix.as_deref())) {
        return step.effects.answer(request, Answer::Rejected(rejection));
    }
    let tenant = step.registry.access.tenant(caller);
    let watches = (WATCHES, &leader.state.watches.usage);
    if let Err(refusal) = leader.cluster.at_share.check(step.now, watches, &tenant, 1) {
        return step.effects.answer(request, Answer::Exhausted(refusal));
    }
    if let Err(denial) = authorization::authorize_watch(leader, step, caller, stream, &watch) {
        return step.effects.answer(request, denial);
    }
    leader.state.watches.usage.add(&tenant, 1);
    let watch = Watch {
        tenant,
        prefix: watch.prefix.unwrap_or_default(),
        namespace: watch.namespace,
        started: false,
        ended: false,
    };
    leader.state.watches.streams.insert(stream, watch);
    read::enqueue(leader, step, Read::Watch(request, stream));
}

/// Sends the initial entries once leadership is confirmed.
pub(super) fn send_initial(leader: &mut LeaderState, step: &mut Step<'_>, request: RequestId, stream: StreamId) {
    let watches = &mut leader.state.watches;
    let Some(watch) = watches.streams.get_mut(&stream) else {
        return;
    };
    if let Err(rejection) = limits::check_namespace(step.registry, &watch.namespace) {
        watches.remove(stream);
        return step.effects.answer(request, Answer::Rejected(rejection));
    }
    step.effects.answer(request, Answer::Accepted);
    if watch.ended {
        return watches.remove(stream);
    }
    watch.started = true;
    for (key, entry) in step.registry.state.range(&watch.namespace, &watch.prefix, None) {
        step.effects.send_state(stream, Body::Put(to_wire(key, entry)));
    }
    step.effects.send_state(stream, Body::Current(wire::Current {}));
    let indexed = watches.by_namespace.entry(watch.namespace.clone()).or_default();
    indexed.insert(stream);
}

pub(crate) fn on_stream_closed(leader: &mut LeaderState, stream: StreamId) {
    leader.access.streams.remove(&stream);
    let watches = &mut leader.state.watches;
    match watches.streams.get_mut(&stream) {
        Some(watch) if !watch.started => watch.ended = true,
        _ => watches.remove(stream),
    }
}

/// Notifies the watches of an applied change.
pub(super) fn on_applied(
    leader: &mut LeaderState,
    step: &mut Step<'_>,
    index: u64,
    change: &log::Change,
    applied: &Applied,
) {
    match (applied, &change.body) {
        (Applied::WriteResult(written), Some(Change::WriteState(write))) => {
            if let Some(event) = write_event(step, index, write, written) {
                notify(&leader.state.watches, step, &write.namespace, &write.key, &event);
            }
        }
        (Applied::Cleared { namespace, keys }, _) => {
            for key in keys {
                notify(&leader.state.watches, step, namespace, key, &deleted_event(key, index));
            }
            close_namespace(&mut leader.state.watches, step, namespace);
        }
        _ => {}
    }
}

fn write_event(step: &Step<'_>, index: u64, write: &log::WriteState, written: &WriteResult) -> Option<Body> {
    match written {
        WriteResult::Put => {
            let entry = step.registry.state.get(&write.namespace, &write.key)?;
            Some(Body::Put(to_wire(&write.key, entry)))
        }
        WriteResult::Deleted => Some(deleted_event(&write.key, index)),
        WriteResult::Unchanged | WriteResult::Conflict(_) => None,
    }
}

fn deleted_event(key: &str, version: u64) -> Body {
    Body::Deleted(wire::Deleted {
        key: key.to_owned(),
        version,
    })
}

fn notify(watches: &Watches, step: &mut Step<'_>, namespace: &str, key: &str, event: &Body) {
    for stream in watches.by_namespace.get(namespace).into_iter().flatten() {
        if watches
            .streams
            .get(stream)
            .is_some_and(|watch| key.starts_with(&watch.prefix))
        {
            step.effects.send_state(*stream, event.clone());
        }
    }
}

fn close_namespace(watches: &mut Watches, step: &mut Step<'_>, namespace: &str) {
    for stream in watches.by_namespace.remove(namespace).unwrap_or_default() {
        watches.remove(stream);
        step.effects.push(Effect::CloseStream { stream });
    }
}
