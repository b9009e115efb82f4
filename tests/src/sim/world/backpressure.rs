//! Backpressure for slow schedulers, which the core is notified of as by the real driver.

use proffer_master_core::{Input, StreamId};
use proffer_proto::v1::scheduler::Event as SchedulerEvent;

use super::*;

/// The high-water mark of unread events. It is small, so that runs reach it.
const BEHIND: u64 = 6;
/// The low-water mark of unread events.
const LOW: u64 = 1;

/// The backpressure state of a scheduler's stream.
#[derive(Debug, Default)]
pub(super) struct Reader {
    /// Unread events.
    waiting: u64,
    /// The driver iteration in which the core learned of the backpressure.
    behind_since: Option<u64>,
    /// True if the core waits for the queue to drain.
    is_awaited: bool,
}

impl World {
    /// Queues an event for a scheduler, and checks that one under backpressure gets no offers.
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

    /// Notifies the core that a stream has drained, so that offers resume.
    pub(super) fn reader_has_room(&mut self, stream: StreamId) {
        self.readers.entry(stream).or_default().behind_since = None;
    }

    /// Lets the core continue a stream once its queue has drained.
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
