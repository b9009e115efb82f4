//! A model watcher of the framework state store. It reconnects whenever its stream ends.

use proffer_master_core::StreamId;
use proffer_proto::state::{Event, Watch};

use super::state_client::NAMESPACE;

#[derive(Debug)]
pub(crate) struct Watcher {
    /// The machine that it believes to run the leader.
    pub(crate) target: usize,
    pub(crate) stream: Option<StreamId>,
    /// The events of each stream, oldest stream first.
    pub(crate) seen: Vec<Vec<Event>>,
}

impl Watcher {
    pub(crate) fn new(target: usize) -> Self {
        Watcher {
            target,
            stream: None,
            seen: Vec::new(),
        }
    }

    pub(crate) fn watch(&mut self, stream: StreamId) -> Watch {
        self.stream = Some(stream);
        self.seen.push(Vec::new());
        Watch {
            namespace: NAMESPACE.to_owned(),
            prefix: None,
        }
    }

    pub(crate) fn hear(&mut self, event: Event) {
        if let Some(seen) = self.seen.last_mut() {
            seen.push(event);
        }
    }
}
