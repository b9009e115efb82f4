//! Pages in JSON whose lists may be long.
//!
//! serde writes a page as it is described. Where a list stands that may be long, only its place is noted: its entries are written
//! when it is their turn.

use std::cell::RefCell;
use std::io;
use std::sync::Arc;

use proffer_master_core::view::{Entry, View};
use proffer_proto::compiled::Compiled;
use proffer_proto::v1::master::response::get_agents::Agent;
use serde::{Serialize, Serializer};

use super::outline::{Outline, Write};

/// What serde writes in the place of a list, and what is left out for it.
const NOTHING: &str = "null";

/// A page while it is described.
#[derive(Debug, Default)]
pub struct Sketch(RefCell<State>);

#[derive(Debug, Default)]
struct State {
    outline: Outline,
    /// So many of the next bytes are left out.
    left_out: usize,
}

impl Sketch {
    /// A list that is written entry by entry.
    pub fn list(&self, entries: Vec<Entry>, write: &Write) -> Listed<'_> {
        Listed {
            sketch: self,
            entries,
            write: write.clone(),
        }
    }

    /// The page, described by something that holds lists of this sketch.
    pub fn write(&self, page: &impl Serialize) -> Outline {
        serde_json::to_writer(self, page).expect("pages have string keys and serialize without failing");
        self.0.take().outline
    }
}

impl io::Write for &Sketch {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut state = self.0.borrow_mut();
        let left_out = state.left_out.min(bytes.len());
        state.left_out -= left_out;
        state.outline.text(&bytes[left_out..]);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The place of a list.
#[derive(Clone)]
pub struct Listed<'a> {
    sketch: &'a Sketch,
    entries: Vec<Entry>,
    write: Write,
}

impl std::fmt::Debug for Listed<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} entries", self.entries.len())
    }
}

impl Serialize for Listed<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        {
            let mut state = self.sketch.0.borrow_mut();
            state.outline.text(b"[");
            state.outline.list(&self.entries, ",", &self.write);
            state.outline.text(b"]");
            state.left_out = NOTHING.len();
        }
        serializer.serialize_unit()
    }
}

/// Writes each entry as `show` makes it of its message.
pub fn shown<M: Compiled>(show: impl Fn(&M, &mut Vec<u8>) + Send + Sync + 'static) -> Write {
    each(move |view, entry, out| show(&decode_entry(view, entry), out))
}

/// The same for agents, whose messages need not be encoded first.
pub fn shown_agents(show: impl Fn(&Agent, &mut Vec<u8>) + Send + Sync + 'static) -> Write {
    each(move |view, entry, out| show(&view.agent(entry).map(|agent| agent.message()).unwrap_or_default(), out))
}

fn each(write: impl Fn(&View, Entry, &mut Vec<u8>) + Send + Sync + 'static) -> Write {
    Arc::new(move |view, entries, out| {
        for (index, entry) in entries.iter().enumerate() {
            if index > 0 {
                out.push(b',');
            }
            write(view, *entry, out);
        }
    })
}

/// The message of an entry.
pub fn decode_entry<M: Compiled>(view: &View, entry: Entry) -> M {
    let mut encoded = Vec::with_capacity(512);
    view.write(entry, &mut encoded);
    M::decode_from(&encoded).unwrap_or_default()
}
