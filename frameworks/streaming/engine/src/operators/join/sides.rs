//! The rows of one side of a join that may be taken back, found by the slot of their key, and where that is needed by themselves.

use hashbrown::HashTable;

use crate::key;
use crate::operators::expiry::GONE;

/// No row.
pub(super) const NONE: u32 = u32::MAX;

/// A row, with how often it is there. Within an epoch that may be less than not at all.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) bytes: Box<[u8]>,
    pub(super) slot: u32,
    pub(super) count: i32,
    /// How many partners it has, where rows without one are given out.
    pub(super) partners: i64,
    /// When it came.
    pub(super) since: u32,
    before: u32,
    next: u32,
}

/// The rows of one side. A number of a row that has gone is given again.
#[derive(Debug, Default)]
pub(super) struct Rows {
    rows: Vec<Row>,
    free: Vec<u32>,
    /// The first row of each slot.
    heads: Vec<u32>,
    /// The rows by the hash of their bytes, where rows may be taken back.
    index: Option<HashTable<u32>>,
    bytes: usize,
}

impl Rows {
    pub(super) fn new(taken_back: bool) -> Rows {
        Rows {
            index: taken_back.then(HashTable::new),
            ..Rows::default()
        }
    }

    /// Whether rows may be taken back, so that equal ones are one with a count.
    pub(super) fn is_indexed(&self) -> bool {
        self.index.is_some()
    }

    /// How many different rows there are.
    pub(super) fn len(&self) -> usize {
        self.rows.len() - self.free.len()
    }

    pub(super) fn resize(&mut self, slots: usize) {
        self.heads.resize(slots, NONE);
    }

    pub(super) fn row(&self, number: u32) -> &Row {
        &self.rows[number as usize]
    }

    pub(super) fn row_mut(&mut self, number: u32) -> &mut Row {
        &mut self.rows[number as usize]
    }

    /// The numbers of the rows of a slot.
    pub(super) fn of(&self, slot: u32) -> impl Iterator<Item = u32> {
        let first = self.heads.get(slot as usize).copied().unwrap_or(NONE);
        let there = |number: u32| (number != NONE).then_some(number);
        std::iter::successors(there(first), move |number| there(self.row(*number).next))
    }

    /// The numbers of all rows.
    pub(super) fn all(&self) -> impl Iterator<Item = u32> {
        (0..)
            .zip(&self.rows)
            .filter(|(_, row)| row.count != 0)
            .map(|(number, _)| number)
    }

    /// The number of an equal row of the slot.
    pub(super) fn find(&self, slot: u32, bytes: &[u8]) -> Option<u32> {
        let is_same = |number: &u32| {
            let row = self.row(*number);
            row.slot == slot && *row.bytes == *bytes
        };
        match &self.index {
            Some(index) => index.find(key::hash_bytes(bytes), is_same).copied(),
            None => self.of(slot).find(is_same),
        }
    }

    /// Adds a row that is there so many times; not zero.
    pub(super) fn add(&mut self, slot: u32, bytes: &[u8], count: i32, partners: i64, since: u32) -> u32 {
        let head = self.heads[slot as usize];
        let row = Row {
            bytes: bytes.into(),
            slot,
            count,
            partners,
            since,
            before: NONE,
            next: head,
        };
        self.bytes += bytes.len();
        let number = match self.free.pop() {
            Some(free) => {
                self.rows[free as usize] = row;
                free
            }
            None => {
                self.rows.push(row);
                self.rows.len() as u32 - 1
            }
        };
        if head != NONE {
            self.rows[head as usize].before = number;
        }
        self.heads[slot as usize] = number;
        if let Some(index) = &mut self.index {
            let rows = &self.rows;
            let hash = |number: &u32| key::hash_bytes(&rows[*number as usize].bytes);
            index.insert_unique(key::hash_bytes(bytes), number, hash);
        }
        number
    }

    /// Forgets a row, and returns its bytes.
    pub(super) fn remove(&mut self, number: u32) -> Box<[u8]> {
        let row = &mut self.rows[number as usize];
        let (slot, before, next) = (row.slot, row.before, row.next);
        (row.count, row.since) = (0, GONE);
        let bytes = std::mem::take(&mut row.bytes);
        self.bytes -= bytes.len();
        if let Some(index) = &mut self.index
            && let Ok(entry) = index.find_entry(key::hash_bytes(&bytes), |known| *known == number)
        {
            entry.remove();
        }
        match before {
            NONE => self.heads[slot as usize] = next,
            before => self.rows[before as usize].next = next,
        }
        if next != NONE {
            self.rows[next as usize].before = before;
        }
        self.free.push(number);
        bytes
    }

    /// How many bytes of memory this takes, about.
    pub(super) fn bytes(&self) -> usize {
        let index = self.index.as_ref().map_or(0, |index| index.capacity() * 5);
        self.rows.capacity() * size_of::<Row>() + self.heads.capacity() * 4 + self.bytes + index
    }
}
