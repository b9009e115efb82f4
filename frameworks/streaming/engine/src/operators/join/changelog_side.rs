//! The state of one side of a changelog join, whose inputs both insert and retract rows. Rows are indexed by *slot*,
//! the number (0, 1, 2, …) assigned to their join key. If rows can be retracted, they are also indexed by their
//! content.

use hashbrown::HashTable;

use crate::key;
use crate::operators::groups::Compaction;
use crate::operators::ttl::DELETED;

/// The end of a list.
pub(super) const NONE: u32 = u32::MAX;

/// A row with its multiplicity (`count`): insertions minus retractions. It is temporarily negative if a retraction
/// arrives before its insertion.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) bytes: Box<[u8]>,
    pub(super) slot: u32,
    pub(super) count: i32,
    /// For an outer side: how many rows of the other side match this row.
    pub(super) match_count: i64,
    /// The arrival time, for the TTL.
    pub(super) arrived_at: u32,
    previous: u32,
    next: u32,
}

/// The rows of one side, in a doubly linked list for each key. A row's number is its index in `rows`; the numbers of
/// removed rows are kept in `free` and reused.
#[derive(Debug, Default)]
pub(super) struct SideRows {
    rows: Vec<Row>,
    free: Vec<u32>,
    /// The first row of each slot.
    heads: Vec<u32>,
    /// The rows by content hash, if they can be retracted.
    index: Option<HashTable<u32>>,
    bytes: usize,
}

impl SideRows {
    pub(super) fn new(has_retractions: bool) -> SideRows {
        SideRows {
            index: has_retractions.then(HashTable::new),
            ..SideRows::default()
        }
    }

    /// Returns true if rows can be retracted, so that equal rows share an entry with a count.
    pub(super) fn is_indexed(&self) -> bool {
        self.index.is_some()
    }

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

    /// The row numbers of a slot.
    pub(super) fn in_slot(&self, slot: u32) -> impl Iterator<Item = u32> {
        let first = self.heads.get(slot as usize).copied().unwrap_or(NONE);
        let non_empty = |number: u32| (number != NONE).then_some(number);
        std::iter::successors(non_empty(first), move |number| non_empty(self.row(*number).next))
    }

    pub(super) fn all(&self) -> impl Iterator<Item = u32> {
        (0..)
            .zip(&self.rows)
            .filter(|(_, row)| row.count != 0)
            .map(|(number, _)| number)
    }

    /// Finds an equal row in the slot.
    pub(super) fn find(&self, slot: u32, bytes: &[u8]) -> Option<u32> {
        let is_same = |number: &u32| {
            let row = self.row(*number);
            row.slot == slot && *row.bytes == *bytes
        };
        match &self.index {
            Some(index) => index.find(key::hash_bytes(bytes), is_same).copied(),
            None => self.in_slot(slot).find(is_same),
        }
    }

    /// Adds a row with a non-zero multiplicity.
    pub(super) fn add(&mut self, slot: u32, bytes: &[u8], count: i32, match_count: i64, arrived_at: u32) -> u32 {
        let head = self.heads[slot as usize];
        let row = Row {
            bytes: bytes.into(),
            slot,
            count,
            match_count,
            arrived_at,
            previous: NONE,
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
            self.rows[head as usize].previous = number;
        }
        self.heads[slot as usize] = number;
        if let Some(index) = &mut self.index {
            let rows = &self.rows;
            let hash = |number: &u32| key::hash_bytes(&rows[*number as usize].bytes);
            index.insert_unique(key::hash_bytes(bytes), number, hash);
        }
        number
    }

    /// Removes a row, and returns its bytes.
    pub(super) fn remove(&mut self, number: u32) -> Box<[u8]> {
        let row = &mut self.rows[number as usize];
        let (slot, previous, next) = (row.slot, row.previous, row.next);
        (row.count, row.arrived_at) = (0, DELETED);
        let bytes = std::mem::take(&mut row.bytes);
        self.bytes -= bytes.len();
        if let Some(index) = &mut self.index
            && let Ok(entry) = index.find_entry(key::hash_bytes(&bytes), |entry| *entry == number)
        {
            entry.remove();
        }
        match previous {
            NONE => self.heads[slot as usize] = next,
            previous => self.rows[previous as usize].next = next,
        }
        if next != NONE {
            self.rows[next as usize].previous = previous;
        }
        self.free.push(number);
        bytes
    }

    /// Moves the rows to their new slots, of which there are `slots`, and releases the memory of removed rows.
    pub(super) fn compact(&mut self, compaction: &Compaction, slots: usize) {
        let old = std::mem::replace(self, SideRows::new(self.is_indexed()));
        self.resize(slots);
        for row in old.rows.into_iter().filter(|row| row.count != 0) {
            let slot = compaction.slot(row.slot);
            self.add(slot, &row.bytes, row.count, row.match_count, row.arrived_at);
        }
    }

    /// The number of rows, including removed ones whose numbers are free.
    pub(super) fn entries(&self) -> usize {
        self.rows.len()
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        let index = self.index.as_ref().map_or(0, |index| index.capacity() * 5);
        let numbers = (self.heads.capacity() + self.free.capacity()) * 4;
        self.rows.capacity() * size_of::<Row>() + numbers + self.bytes + index
    }
}
