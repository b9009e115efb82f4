//! How schedulers keep up with their streams: whose reader is behind is offered nothing, and who has taken most of what was sent
//! has room for more.

use std::sync::Arc;

use parking_lot::Mutex;
use proffer_master_core::{Input, StreamId};
use tokio::sync::Notify;

use super::{Driver, Stream};

/// There is room when no more messages wait than these.
const LOW: usize = 1000;
/// A scheduler for whom so many messages wait is behind. More than the master says at once to one that keeps up: of many tasks it is
/// told in portions, and offers of many agents come in one event.
const BEHIND: usize = 10_000;

/// What readers tell the driver.
#[derive(Debug, Clone)]
pub(super) struct Room {
    streams: Arc<Mutex<Vec<StreamId>>>,
    bell: Arc<Notify>,
}

impl Room {
    pub(super) fn new(bell: Arc<Notify>) -> Self {
        Room {
            streams: Arc::default(),
            bell,
        }
    }

    fn put(&self, stream: StreamId) {
        self.streams.lock().push(stream);
        self.bell.notify_one();
    }

    fn take(&self) -> Vec<StreamId> {
        std::mem::take(&mut *self.streams.lock())
    }
}

impl Driver {
    /// The core has more to say on a stream when there is room: not before what waits now is taken, either.
    pub(super) fn go_on_when_read(&self, stream: StreamId) {
        if let Some(Stream::Scheduler(subscriber, _)) = self.streams.get(&stream) {
            let room = self.room.clone();
            subscriber.when_low(LOW, Box::new(move || room.put(stream)));
        }
    }

    /// So many messages wait for a scheduler now.
    pub(super) fn heed_length(&mut self, stream: StreamId, waiting: usize) {
        if waiting >= BEHIND && self.behind.insert(stream) {
            tracing::info!(%stream, waiting, "a scheduler reads its events more slowly than they come; it is offered no more until it has");
            self.inputs.push_back(Input::Behind { stream });
            self.go_on_when_read(stream);
        }
    }

    pub(super) fn hear_readers(&mut self) {
        for stream in self.room.take() {
            self.behind.remove(&stream);
            self.inputs.push_back(Input::Continue { stream });
        }
    }
}
