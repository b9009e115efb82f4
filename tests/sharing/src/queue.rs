//! The simulator's event queue, ordered by virtual time and then by insertion.

use std::collections::BTreeMap;

#[derive(Debug)]
pub struct Queue<E> {
    events: BTreeMap<(u64, u64), E>,
    sequence: u64,
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Queue {
            events: BTreeMap::new(),
            sequence: 0,
        }
    }
}

impl<E> Queue<E> {
    pub fn add(&mut self, at: u64, event: E) {
        self.sequence += 1;
        self.events.insert((at, self.sequence), event);
    }

    /// Removes the next event, and returns it with its time.
    pub fn pop(&mut self) -> Option<(u64, E)> {
        self.events.pop_first().map(|((at, _), event)| (at, event))
    }
}
