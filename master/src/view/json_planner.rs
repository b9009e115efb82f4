//! Planning of JSON responses with large lists.
//!
//! serde serializes the response as usual, except that a [`LazyList`] only records its position. Its entries are
//! encoded later, chunk by chunk.
//!
//! An `Entry` refers to one task, agent or framework in a `View`, which is an immutable snapshot of the cluster's
//! state.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use proffer_master_core::view::{Entry, View};
use proffer_proto::v1::master::response::get_agents::Agent;
use prost::Message;
use serde::{Serialize, Serializer};

use super::plan::{EntryEncoder, ResponsePlan};

/// The text that serde writes for a lazy list, which is dropped from the output.
const PLACEHOLDER: &str = "null";

/// A builder that turns a serializable value into a [`ResponsePlan`].
#[derive(Debug, Default)]
pub struct JsonPlanner(RefCell<State>);

#[derive(Debug, Default)]
struct State {
    plan: ResponsePlan,
    /// The number of placeholder bytes still to drop.
    skip: usize,
}

impl JsonPlanner {
    /// Creates a list that is encoded lazily.
    pub fn list(&self, entries: Vec<Entry>, write: &EntryEncoder) -> LazyList<'_> {
        LazyList {
            planner: self,
            entries,
            write: write.clone(),
        }
    }

    /// Plans the response for a value that contains this planner's lists.
    pub fn write(&self, page: &impl Serialize) -> ResponsePlan {
        serde_json::to_writer(self, page).expect("responses have string keys, so serialization cannot fail");
        self.0.take().plan
    }
}

impl io::Write for &JsonPlanner {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.0.borrow_mut();
        let skip = state.skip.min(bytes.len());
        state.skip -= skip;
        state.plan.text(&bytes[skip..]);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A list whose entries are encoded when the response is streamed.
#[derive(Clone)]
pub struct LazyList<'a> {
    planner: &'a JsonPlanner,
    entries: Vec<Entry>,
    write: EntryEncoder,
}

impl std::fmt::Debug for LazyList<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} entries", self.entries.len())
    }
}

impl Serialize for LazyList<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        {
            let mut state = self.planner.0.borrow_mut();
            state.plan.text(b"[");
            state.plan.list(&self.entries, ",", &self.write);
            state.plan.text(b"]");
            state.skip = PLACEHOLDER.len();
        }
        serializer.serialize_unit()
    }
}

/// Returns an encoder that decodes each entry's message and passes it to `encode`.
pub fn entry_encoder<M: Message + Default>(encode: impl Fn(&M, &mut Vec<u8>) + Send + Sync + 'static) -> EntryEncoder {
    each(move |view, entry, out| encode(&decode_entry(view, entry), out))
}

/// Like [`entry_encoder`] for agents, without the protobuf round trip.
pub fn agent_encoder(encode: impl Fn(&Agent, &mut Vec<u8>) + Send + Sync + 'static) -> EntryEncoder {
    each(move |view, entry, out| encode(&view.agent(entry).map(|agent| agent.message()).unwrap_or_default(), out))
}

fn each(write: impl Fn(&View, Entry, &mut Vec<u8>) + Send + Sync + 'static) -> EntryEncoder {
    Arc::new(move |view, entries, out| {
        for (index, entry) in entries.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write(view, *entry, out);
        }
    })
}

/// Returns the message of an entry.
pub fn decode_entry<M: Message + Default>(view: &View, entry: Entry) -> M {
    let mut encoded = Vec::with_capacity(512);
    view.write(entry, &mut encoded);
    M::decode(encoded.as_slice()).unwrap_or_default()
}
