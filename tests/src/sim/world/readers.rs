//! Schedulers that read more slowly than events come: the core hears of them, as from the real driver.

use proffer_master_core::{Input, StreamId};
use proffer_proto::v1::scheduler::Event as SchedulerEvent;

use super::*;

/// A scheduler that has so many events to read is behind; few, so that it happens.
const BEHIND: u64 = 6;
/// There is room when no more events wait than these.
const LOW: u64 = 1;

/// How a scheduler keeps up with its stream.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// Events that it has not read.
    waiting: u64,
    /// Since this turn the core knows that it is behind.
    behind_since: Option<u64>,
    /// The core hears when there is room.
    is_awaited: bool,
}

impl World {
    /// An event is on its way to a scheduler. One that is behind is offered nothing.
    pub(super) fn reader_gets(&mut self, machine: usize, stream: StreamId, event: &SchedulerEvent) -> Step {
        let (turn, is_slow) = (self.turns, self.features.slow_readers);
        let reader = self.readers.entry(stream).or_default();
        reader.waiting += 1;
        if event.offers.is_some() && reader.behind_since.is_some_and(|since| since < turn) {
            let what = format!(
                "{stream} has {} events to read, and is offered something",
                reader.waiting
            );
            return Err(Violation::new("readers_spared", what));
        }
        if is_slow && reader.waiting >= BEHIND && reader.behind_since.is_none() {
            reader.behind_since = Some(turn);
            reader.is_awaited = true;
            self.report.behind += 1;
            self.process(machine).input(Input::Behind { stream });
        }
        Ok(())
    }

    /// A scheduler has read an event.
    pub(super) fn reader_took(&mut self, stream: StreamId) {
        if let Some(reader) = self.readers.get_mut(&stream) {
            reader.waiting = reader.waiting.saturating_sub(1);
            self.go_on_when_read(stream, false);
        }
    }

    /// The core hears that a stream has room. From then on it may be offered something, until it is behind again.
    pub(super) fn reader_has_room(&mut self, stream: StreamId) {
        self.readers.entry(stream).or_default().behind_since = None;
    }

    /// The core has more to say on a stream, when there is room.
    pub(super) fn go_on_when_read(&mut self, stream: StreamId, is_asked: bool) {
        let reader = self.readers.entry(stream).or_default();
        reader.is_awaited |= is_asked;
        if !reader.is_awaited || reader.waiting > LOW {
            return;
        }
        reader.is_awaited = false;
        let Some(machine) = self.links.get(&stream.0).map(|link| link.machine) else {
            return;
        };
        let delay = self.rng.range(0, 20);
        let input = Box::new(Input::Continue { stream });
        self.master_after(delay, machine, ToMaster::Input { link: stream.0, input });
    }
}
