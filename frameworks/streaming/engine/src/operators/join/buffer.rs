//! The hash table of one side of an append-only join.
//!
//! Rows are numbered in arrival order. Each bucket points to its newest row, and each row to the previous one in the
//! bucket. Old rows are evicted by advancing `begin`: a smaller number ends a chain, so no link needs an update.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use arrow_array::{ArrayRef, RecordBatch};

use crate::batch::{EventTime, ROWS_MAX};
use crate::operators::OperatorError;
use crate::operators::row_buffer::RowBuffer;

/// The end of a chain. Row numbers start after it.
const NONE: u32 = 0;

/// The hash table entry of a row.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) hash: u64,
    pub(super) time: EventTime,
    /// The previous row in the same bucket.
    older: u32,
    /// The chunk of the row buffer that holds the row.
    chunk: u32,
}

const NO_LINK: Link = Link {
    hash: 0,
    time: 0,
    older: NONE,
    chunk: 0,
};

/// The buffered rows of one join side that can still match.
#[derive(Debug)]
pub(super) struct JoinBuffer {
    rows: RowBuffer,
    /// A ring buffer with row `n` at `n & mask`, like `matched`.
    links: Vec<Link>,
    /// The newest row of each bucket.
    heads: Vec<u32>,
    /// How long after its event time a row can match a row that is not late.
    retention_ms: i64,
    /// True for an outer side, whose unmatched rows are emitted when they expire.
    outer: bool,
    /// For an outer side: which rows have matched.
    matched: Vec<bool>,
    /// For an outer side: the expiry time of each row.
    due: BinaryHeap<Reverse<(EventTime, u32)>>,
    begin: u32,
    /// The first row that is in no snapshot yet.
    unwritten: u32,
    /// Rows of earlier snapshots that have had their first match since.
    newly_matched: Vec<u32>,
    /// True if a compaction has invalidated the row numbers in earlier snapshots.
    renumbered: bool,
    /// The size at which to scan for expired rows in the middle of the buffer.
    sweep_at: usize,
}

impl JoinBuffer {
    pub(super) fn new(retention_ms: i64, outer: bool) -> JoinBuffer {
        JoinBuffer {
            rows: RowBuffer::new(NONE + 1),
            links: Vec::new(),
            heads: Vec::new(),
            retention_ms,
            outer,
            matched: Vec::new(),
            due: BinaryHeap::new(),
            begin: NONE + 1,
            unwritten: NONE + 1,
            newly_matched: Vec::new(),
            renumbered: false,
            sweep_at: 4 * ROWS_MAX,
        }
    }

    /// Drops all rows, and makes every later row expire at once. The next snapshot must replace the earlier ones.
    pub(super) fn close(&mut self) {
        *self = JoinBuffer::new(EventTime::MIN, self.outer);
        self.renumbered = true;
    }

    /// Optimizes for lookups, after the last row has arrived.
    pub(super) fn seal(&mut self) {
        if let Some(chunk) = self.rows.merge() {
            self.links.iter_mut().for_each(|link| link.chunk = chunk);
        }
    }

    /// The hash that all rows appear to share, judged by a sample of three.
    pub(super) fn only_hash(&self) -> Option<u64> {
        let last = self.len().checked_sub(1)?;
        let hash = |place: usize| self.link(self.begin + place as u32).hash;
        (hash(0) == hash(last) && hash(0) == hash(last / 2)).then(|| hash(0))
    }

    /// Returns true if a row with this time could only match late rows.
    pub(super) fn is_expired(&self, time: EventTime, watermark: EventTime) -> bool {
        self.end_of(time) <= watermark
    }

    fn end_of(&self, time: EventTime) -> EventTime {
        time.saturating_add(self.retention_ms)
    }

    pub(super) fn len(&self) -> usize {
        (self.rows.end() - self.begin) as usize
    }

    fn at(&self, row: u32) -> usize {
        row as usize & (self.links.len() - 1)
    }

    pub(super) fn link(&self, row: u32) -> &Link {
        &self.links[self.at(row)]
    }

    /// The newest row in the bucket of a hash. Check it with [`JoinBuffer::has`].
    pub(super) fn newest(&self, hash: u64) -> u32 {
        // There are as many buckets as links, possibly none.
        let mask = self.heads.len().wrapping_sub(1);
        self.heads.get(hash as usize & mask).copied().unwrap_or(NONE)
    }

    pub(super) fn older(&self, row: u32) -> u32 {
        self.link(row).older
    }

    /// Returns true if `row` has not been evicted.
    pub(super) fn has(&self, row: u32) -> bool {
        row >= self.begin
    }

    /// Reserves capacity for `more` rows.
    pub(super) fn reserve(&mut self, more: usize) -> Result<(), OperatorError> {
        if u32::try_from(more)
            .ok()
            .and_then(|more| self.rows.end().checked_add(more))
            .is_none()
        {
            self.compact(|_, _| true)?;
        }
        let slots = (self.len() + more).next_power_of_two().max(16);
        if slots <= self.links.len() {
            return Ok(());
        }
        if u32::try_from(slots).is_err() {
            return Err(OperatorError(
                "a join side exceeds the limit of 2 billion rows per worker".to_owned(),
            ));
        }
        let rows = self.begin..self.rows.end();
        let mut links = vec![NO_LINK; slots];
        let mut matched = vec![false; if self.outer { slots } else { 0 }];
        for row in rows.clone() {
            let (from, to) = (self.at(row), row as usize & (slots - 1));
            links[to] = self.links[from];
            if self.outer {
                matched[to] = self.matched[from];
            }
        }
        (self.links, self.matched) = (links, matched);
        self.heads = vec![NONE; slots];
        for row in rows {
            self.chain(row);
        }
        Ok(())
    }

    /// Links a row in as the head of its bucket.
    fn chain(&mut self, row: u32) {
        let at = self.at(row);
        let slot = self.links[at].hash as usize & (self.heads.len() - 1);
        self.links[at].older = std::mem::replace(&mut self.heads[slot], row);
    }

    /// Appends rows with their hashes and optional event times. Returns the number of the first.
    pub(super) fn push(
        &mut self,
        batch: RecordBatch,
        hashes: &[u64],
        times: Option<&[i64]>,
    ) -> Result<u32, OperatorError> {
        self.reserve(batch.num_rows())?;
        let first = self.rows.end();
        let (chunk, from) = self.rows.push(batch);
        for row in from.max(self.begin)..first {
            let at = self.at(row);
            self.links[at].chunk = chunk;
        }
        for (place, (row, &hash)) in (first..).zip(hashes).enumerate() {
            let at = self.at(row);
            self.links[at] = Link {
                hash,
                time: times.map_or(0, |times| times[place]),
                older: NONE,
                chunk,
            };
            if self.outer {
                self.matched[at] = false;
                self.due.push(Reverse((self.end_of(self.links[at].time), row)));
            }
            self.chain(row);
        }
        Ok(first)
    }

    /// Gathers the columns of `rows`, which must not be empty.
    pub(super) fn columns(&self, rows: impl Iterator<Item = u32>) -> Vec<ArrayRef> {
        let places: Vec<(u32, u32)> = rows.map(|row| (self.link(row).chunk, row)).collect();
        self.rows.columns(&places)
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = u32> + use<> {
        self.begin..self.rows.end()
    }

    pub(super) fn is_matched(&self, row: u32) -> bool {
        self.matched[self.at(row)]
    }

    pub(super) fn set_matched(&mut self, row: u32) {
        let at = self.at(row);
        if self.outer && !std::mem::replace(&mut self.matched[at], true) && row < self.unwritten {
            self.newly_matched.push(row);
        }
    }

    /// For an outer side: returns the unmatched rows that have expired by `watermark`, each only once.
    pub(super) fn take_unmatched(&mut self, watermark: EventTime) -> Vec<u32> {
        let mut unmatched = Vec::new();
        while self.due.peek().is_some_and(|Reverse((end, _))| *end <= watermark) {
            if let Some(Reverse((_, row))) = self.due.pop() {
                let at = self.at(row);
                // Mark the row as matched, so that it is not emitted again.
                unmatched.extend((!std::mem::replace(&mut self.matched[at], true)).then_some(row));
            }
        }
        unmatched.sort_unstable();
        unmatched
    }

    /// Evicts the expired rows at the front of the buffer. Compacts the buffer if most remaining rows have expired too.
    pub(super) fn forget(&mut self, watermark: EventTime) -> Result<(), OperatorError> {
        let before = self.begin;
        while self.begin < self.rows.end() && self.is_expired(self.link(self.begin).time, watermark) {
            self.begin += 1;
        }
        if self.begin > before {
            self.rows.drop_before(self.begin);
        }
        if self.len() < self.sweep_at {
            return Ok(());
        }
        let is_left = |row: &u32| !self.is_expired(self.link(*row).time, watermark);
        let left = self.rows().filter(is_left).count();
        self.sweep_at = (2 * left).max(4 * ROWS_MAX);
        if left < self.len() / 2 {
            self.compact(|_, end| end > watermark)?;
        }
        Ok(())
    }

    /// Retains the rows for which `stays(hash, expiry time)` is true, and renumbers them.
    pub(super) fn compact(&mut self, stays: impl Fn(u64, EventTime) -> bool) -> Result<(), OperatorError> {
        let mut new = JoinBuffer::new(self.retention_ms, self.outer);
        let stays = |link: &Link| stays(link.hash, self.end_of(link.time));
        let rows: Vec<u32> = self.rows().filter(|&row| stays(self.link(row))).collect();
        new.reserve(rows.len())?;
        for rows in rows.chunks(ROWS_MAX) {
            let (hashes, times): (Vec<u64>, Vec<i64>) = rows
                .iter()
                .map(|&row| (self.link(row).hash, self.link(row).time))
                .unzip();
            let schema = self.rows.from(rows[0]).next().map(|(_, batch)| batch.schema());
            let schema = schema.expect("a buffered row belongs to a batch");
            let batch = RecordBatch::try_new(schema, self.columns(rows.iter().copied()));
            let first = new.push(
                batch.expect("the columns match the buffered schema"),
                &hashes,
                Some(&times),
            )?;
            for (row, &before) in (first..).zip(rows) {
                if self.outer && self.is_matched(before) {
                    new.set_matched(row);
                }
            }
        }
        new.sweep_at = self.sweep_at;
        new.unwritten = new.begin + rows.partition_point(|&row| row < self.unwritten) as u32;
        new.renumbered = self.outer;
        *self = new;
        Ok(())
    }

    /// Returns true if the next snapshot must be a base, because a delta would refer to unknown row numbers.
    pub(super) fn is_renumbered(&self) -> bool {
        self.renumbered
    }

    /// Returns the rows to snapshot (all, or the new ones) in batches with their first row number, and marks them as
    /// written.
    pub(super) fn take_unwritten(&mut self, all: bool) -> Vec<(u32, RecordBatch)> {
        let from = if all {
            self.begin
        } else {
            self.unwritten.max(self.begin)
        };
        self.unwritten = self.rows.end();
        self.renumbered = false;
        self.rows.from(from).collect()
    }

    /// Returns the rows of earlier snapshots that have had their first match since.
    pub(super) fn take_newly_matched(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.newly_matched)
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        let links = self.links.capacity() * (size_of::<Link>() + size_of::<u32>());
        self.rows.bytes() + links + self.matched.capacity() + self.due.capacity() * 16
    }
}
