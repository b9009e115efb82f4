//! The open sessions of each key, and their timers.
//!
//! A session is identified by its slot, an index into `sessions`. The slots of closed sessions are reused. Each session
//! has one timer, which is not moved when the session is extended. If the timer fires before the session's current end,
//! it is set again.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::batch::EventTime;
use crate::operators::groups::Compaction;

const NONE: u32 = u32::MAX;

#[derive(Debug, Clone, Copy)]
struct Session {
    first: EventTime,
    last: EventTime,
    key: u32,
    /// The slot of the key's next session, or [`NONE`].
    next: u32,
    /// Incremented when the slot is closed, to invalidate old timers.
    generation: u32,
    since_snapshot: Change,
}

/// The change of a session since its last snapshot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Change {
    Unchanged,
    Extended,
    /// The session is new, or has absorbed another one.
    Created,
}

/// The sessions that have not fired.
#[derive(Debug, Default)]
pub(super) struct OpenSessions {
    gap: i64,
    sessions: Vec<Session>,
    free: Vec<u32>,
    /// The slot of each key's first session. The sessions of a key form a linked list.
    heads: Vec<u32>,
    keys_in_use: usize,
    /// A min-heap of (firing time, slot, generation).
    timers: BinaryHeap<Reverse<(EventTime, u32, u32)>>,
    merges: Vec<(u32, u32)>,
}

impl OpenSessions {
    pub(super) fn new(gap: i64) -> OpenSessions {
        OpenSessions {
            gap,
            ..OpenSessions::default()
        }
    }

    pub(super) fn slots(&self) -> usize {
        self.sessions.len()
    }

    pub(super) fn keys_in_use(&self) -> usize {
        self.keys_in_use
    }

    pub(super) fn key_of(&self, slot: u32) -> u32 {
        self.sessions[slot as usize].key
    }

    pub(super) fn bounds(&self, slot: u32) -> (i64, i64) {
        let session = self.sessions[slot as usize];
        (session.first, session.last.saturating_add(self.gap))
    }

    pub(super) fn last_millisecond(&self, slot: u32) -> EventTime {
        self.bounds(slot).1 - 1
    }

    pub(super) fn sessions(&self, key: u32) -> impl Iterator<Item = u32> + '_ {
        let non_empty = |slot: u32| (slot != NONE).then_some(slot);
        let head = self.heads.get(key as usize).copied().and_then(non_empty);
        std::iter::successors(head, move |&slot| non_empty(self.sessions[slot as usize].next))
    }

    /// Adds a row to a new or existing session, and returns its slot. Returns `None` if the row is late, because its
    /// session would have fired at `effective_watermark`.
    pub(super) fn add_row(&mut self, key: u32, time: EventTime, effective_watermark: EventTime) -> Option<u32> {
        let mut found = None;
        let mut slot = self.heads.get(key as usize).copied().unwrap_or(NONE);
        while slot != NONE {
            let session = self.sessions[slot as usize];
            let is_within_gap =
                time <= session.last.saturating_add(self.gap) && session.first <= time.saturating_add(self.gap);
            if is_within_gap && self.last_millisecond(slot) > effective_watermark {
                match found {
                    None => found = Some(slot),
                    Some(into) => self.merge(into, slot),
                }
            }
            slot = session.next;
        }
        if let Some(slot) = found {
            let session = &mut self.sessions[slot as usize];
            session.first = session.first.min(time);
            session.last = session.last.max(time);
            session.since_snapshot = session.since_snapshot.max(Change::Extended);
            return Some(slot);
        }
        (time.saturating_add(self.gap) - 1 > effective_watermark).then(|| self.open_session(key, time, time))
    }

    fn merge(&mut self, into: u32, from: u32) {
        let Session { first, last, .. } = self.sessions[from as usize];
        let session = &mut self.sessions[into as usize];
        session.first = session.first.min(first);
        session.last = session.last.max(last);
        session.since_snapshot = Change::Created;
        self.close(from);
        self.merges.push((into, from));
    }

    fn open_session(&mut self, key: u32, first: EventTime, last: EventTime) -> u32 {
        let keys = key as usize + 1;
        if self.heads.len() < keys {
            self.heads.resize(keys, NONE);
        }
        let next = self.heads[key as usize];
        self.keys_in_use += usize::from(next == NONE);
        let session = |generation| Session {
            first,
            last,
            key,
            next,
            generation,
            since_snapshot: Change::Created,
        };
        let slot = match self.free.pop() {
            Some(slot) => {
                let reused = &mut self.sessions[slot as usize];
                *reused = session(reused.generation);
                slot
            }
            None => {
                self.sessions.push(session(0));
                self.sessions.len() as u32 - 1
            }
        };
        self.heads[key as usize] = slot;
        self.set_timer(slot);
        slot
    }

    fn set_timer(&mut self, slot: u32) {
        let generation = self.sessions[slot as usize].generation;
        self.timers
            .push(Reverse((self.last_millisecond(slot), slot, generation)));
    }

    /// Returns the merges since the last call, in order, as (into, from). The caller frees the `from` slots.
    pub(super) fn take_merges(&mut self) -> Vec<(u32, u32)> {
        std::mem::take(&mut self.merges)
    }

    /// Unlinks a session from its key. The caller frees its slot.
    pub(super) fn close(&mut self, slot: u32) {
        let Session { key, next, .. } = self.sessions[slot as usize];
        let head = &mut self.heads[key as usize];
        if *head == slot {
            *head = next;
            self.keys_in_use -= usize::from(next == NONE);
        } else {
            let previous = self
                .sessions(key)
                .find(|&other| self.sessions[other as usize].next == slot);
            if let Some(previous) = previous {
                self.sessions[previous as usize].next = next;
            }
        }
        self.sessions[slot as usize].generation += 1;
    }

    /// Releases the slot of a closed session for reuse.
    pub(super) fn free(&mut self, slot: u32) {
        self.free.push(slot);
    }

    /// Returns the sessions whose last millisecond the watermark has reached. The caller closes them.
    pub(super) fn take_due(&mut self, watermark: EventTime) -> Vec<u32> {
        let mut fired = Vec::new();
        while let Some(&Reverse((due, slot, generation))) = self.timers.peek()
            && due <= watermark
        {
            self.timers.pop();
            if self.sessions[slot as usize].generation != generation {
                continue;
            }
            if self.last_millisecond(slot) > watermark {
                self.set_timer(slot);
            } else {
                fired.push(slot);
            }
        }
        fired
    }

    /// Returns how a session has changed, and marks it as written.
    pub(super) fn take_change(&mut self, slot: u32) -> Change {
        std::mem::replace(&mut self.sessions[slot as usize].since_snapshot, Change::Unchanged)
    }

    /// Renumbers the keys. Those that `compaction` removes must have no sessions.
    pub(super) fn renumber_keys(&mut self, compaction: &Compaction) {
        for key in 0..self.heads.len() as u32 {
            for slot in self.sessions(key).collect::<Vec<_>>() {
                self.sessions[slot as usize].key = compaction.slot(key);
            }
        }
        compaction.apply(&mut self.heads);
    }

    /// Serializes the bounds of a session.
    pub(super) fn serialize(&self, slot: u32, bytes: &mut Vec<u8>) {
        let Session { first, last, .. } = self.sessions[slot as usize];
        bytes.extend_from_slice(&first.to_le_bytes());
        bytes.extend_from_slice(&last.to_le_bytes());
    }

    /// Restores a session of `key`, and returns its slot. It is the successor of all restored sessions within its
    /// bounds: it takes the slot of the latest, and the others are returned as its merges.
    pub(super) fn restore(&mut self, key: u32, first: EventTime, last: EventTime) -> u32 {
        let bounds = |slot: u32| (self.sessions[slot as usize].first, self.sessions[slot as usize].last);
        let is_within = |slot: &u32| first <= bounds(*slot).0 && bounds(*slot).1 <= last;
        let mut earlier: Vec<u32> = self.sessions(key).filter(is_within).collect();
        earlier.sort_unstable_by_key(|slot| bounds(*slot).1);
        let Some(slot) = earlier.pop() else {
            return self.open_session(key, first, last);
        };
        earlier.into_iter().for_each(|from| self.merge(slot, from));
        let session = &mut self.sessions[slot as usize];
        (session.first, session.last) = (first, last);
        slot
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        self.sessions.capacity() * size_of::<Session>()
            + self.timers.capacity() * 16
            + self.heads.capacity() * 4
            + self.free.capacity() * 4
    }
}
