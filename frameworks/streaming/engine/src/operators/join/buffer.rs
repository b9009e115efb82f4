//! The hash table of one side of an append-only join.
//!
//! Rows are numbered in arrival order. Each bucket points to its newest row, and each row to the previous row in the
//! bucket, which forms a chain. Old rows are evicted by advancing `first_live`, the oldest row that is
//! still stored. A chain ends at any lower number, so eviction does not have to update links.
//!
//! In an interval join, the bucket also depends on the row's *time slice*. A slice is at least as long as the interval,
//! so a probe visits at most two buckets, however many rows of its key are stored for other times.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use arrow_array::{ArrayRef, RecordBatch};

use super::sealed::Sealed;
use crate::batch::{EventTime, ROWS_MAX};
use crate::operators::OperatorError;
use crate::operators::row_buffer::RowBuffer;

/// The end of a chain. Row numbers start after it.
const NONE: u32 = 0;
pub(super) const FIRST_ROW: u32 = NONE + 1;

#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) hash: u64,
    pub(super) time: EventTime,
    /// The previous row in the same bucket.
    pub(super) older: u32,
    /// The chunk of the row buffer that holds the row.
    chunk: u32,
}

/// The buffered rows of one join side that can still match.
#[derive(Debug)]
pub(super) struct JoinBuffer {
    rows: RowBuffer,
    /// Row `n` is at index `n - first_live`, here and in `matched`.
    links: VecDeque<Link>,
    /// The newest row of each bucket.
    heads: Vec<u32>,
    /// How long a row is kept, in milliseconds after its event time. After that, only late rows of the other side could
    /// match it.
    retention_ms: i64,
    /// A time slice has 2 to this power milliseconds.
    slice_bits: u32,
    /// The chunk that holds all rows, once the buffer is sealed.
    only_chunk: Option<u32>,
    pub(super) sealed: Option<Sealed>,
    /// True for an outer side, whose unmatched rows are emitted when they expire.
    outer: bool,
    /// For an outer side: which rows have matched.
    matched: VecDeque<bool>,
    /// For an outer side: the expiry time of each row.
    expiry_queue: BinaryHeap<Reverse<(EventTime, u32)>>,
    first_live: u32,
    /// The first row that has not been written to a snapshot.
    first_dirty_row: u32,
    /// Rows that an earlier snapshot stored as unmatched, and that have since found a match.
    newly_matched: Vec<u32>,
    /// True if a compaction has invalidated the row numbers in earlier snapshots.
    renumbered: bool,
    /// The size at which to scan for expired rows in the middle of the buffer.
    sweep_threshold: usize,
}

impl JoinBuffer {
    pub(super) fn new(retention_ms: i64, outer: bool) -> JoinBuffer {
        JoinBuffer {
            rows: RowBuffer::new(FIRST_ROW),
            links: VecDeque::new(),
            heads: Vec::new(),
            retention_ms,
            slice_bits: EventTime::BITS - 1,
            only_chunk: None,
            sealed: None,
            outer,
            matched: VecDeque::new(),
            expiry_queue: BinaryHeap::new(),
            first_live: FIRST_ROW,
            first_dirty_row: FIRST_ROW,
            newly_matched: Vec::new(),
            renumbered: false,
            sweep_threshold: 4 * ROWS_MAX,
        }
    }

    /// Creates a buffer that is probed for times that are at most `interval_ms` apart.
    pub(super) fn with_interval(retention_ms: i64, interval_ms: i64, outer: bool) -> JoinBuffer {
        JoinBuffer {
            slice_bits: EventTime::BITS - interval_ms.max(0).leading_zeros(),
            ..JoinBuffer::new(retention_ms, outer)
        }
    }

    /// Drops all rows, and makes every later row expire at once. If a snapshot has rows, the next must replace it.
    pub(super) fn stop_buffering(&mut self) {
        let has_written_rows = self.renumbered || self.first_dirty_row > FIRST_ROW;
        *self = JoinBuffer::new(EventTime::MIN, self.outer);
        self.renumbered = has_written_rows;
    }

    /// Merges and indexes the rows to speed up lookups. Call it after the last row has arrived.
    pub(super) fn seal(&mut self, key: Option<usize>) {
        self.only_chunk = self.rows.merge();
        let rows = self.only_chunk.and(self.rows.batches_from(self.first_live).next());
        self.sealed = rows.and_then(|(first, rows)| Sealed::new(first, &rows, key));
    }

    /// Returns the key hash if all rows appear to have the same one. Checks only the first, middle and last row.
    pub(super) fn uniform_hash(&self) -> Option<u64> {
        let last = self.len().checked_sub(1)?;
        let hash = |offset: usize| self.link(self.first_live + offset as u32).hash;
        (hash(0) == hash(last) && hash(0) == hash(last / 2)).then(|| hash(0))
    }

    /// Returns true if a row with this time could only match late rows.
    pub(super) fn is_expired(&self, time: EventTime, watermark: EventTime) -> bool {
        self.expiry_of(time) <= watermark
    }

    /// Returns true if every row has expired.
    pub(super) fn is_stopped(&self) -> bool {
        self.retention_ms == EventTime::MIN
    }

    pub(super) fn is_outer(&self) -> bool {
        self.outer
    }

    fn expiry_of(&self, time: EventTime) -> EventTime {
        time.saturating_add(self.retention_ms)
    }

    pub(super) fn len(&self) -> usize {
        (self.rows.end() - self.first_live) as usize
    }

    fn index(&self, row: u32) -> usize {
        (row - self.first_live) as usize
    }

    pub(super) fn link(&self, row: u32) -> &Link {
        &self.links[self.index(row)]
    }

    pub(super) fn slice_of(&self, time: EventTime) -> i64 {
        time >> self.slice_bits
    }

    /// The newest row in the bucket of a hash and a time slice. Check it with [`JoinBuffer::contains`].
    pub(super) fn newest(&self, hash: u64, slice: i64) -> u32 {
        self.heads
            .get(bucket(hash, slice, self.heads.len()))
            .copied()
            .unwrap_or(NONE)
    }

    /// Returns true if `row` has not been evicted.
    pub(super) fn contains(&self, row: u32) -> bool {
        row >= self.first_live
    }

    /// Reserves capacity for `additional` rows.
    pub(super) fn reserve(&mut self, additional: usize) -> Result<(), OperatorError> {
        if additional > (u32::MAX - self.rows.end()) as usize {
            self.compact(|_, _| true)?;
        }
        self.links.reserve(additional);
        let slots = (self.len() + additional).next_power_of_two().max(16);
        if 2 * slots <= self.heads.len() {
            return Ok(());
        }
        if u32::try_from(slots).is_err() {
            return Err(OperatorError(
                "a join side exceeds the limit of 2 billion rows per worker".to_owned(),
            ));
        }
        // Reusing the memory saves half of the page faults.
        self.heads.clear();
        self.heads.resize(2 * slots, NONE);
        self.chain_from(self.first_live);
        Ok(())
    }

    /// Links each row from `first` on in as the head of its bucket. The loop is short, so that its cache misses overlap.
    fn chain_from(&mut self, first: u32) {
        let start = self.index(first);
        let heads = &mut self.heads[..];
        let slice_bits = self.slice_bits;
        for (link, row) in self.links.range_mut(start..).zip(first..) {
            let bucket = bucket(link.hash, link.time >> slice_bits, heads.len());
            link.older = std::mem::replace(&mut heads[bucket], row);
        }
    }

    /// Appends rows with their hashes and optional event times. Returns the first new row number.
    pub(super) fn push(
        &mut self,
        batch: RecordBatch,
        hashes: &[u64],
        times: Option<&[i64]>,
    ) -> Result<u32, OperatorError> {
        self.reserve(batch.num_rows())?;
        let first = self.rows.end();
        let (chunk, from) = self.rows.push(batch);
        for row in from.max(self.first_live)..first {
            let index = self.index(row);
            self.links[index].chunk = chunk;
        }
        self.links.extend(hashes.iter().enumerate().map(|(offset, &hash)| Link {
            hash,
            time: times.map_or(0, |times| times[offset]),
            older: NONE,
            chunk,
        }));
        self.chain_from(first);
        if self.outer {
            self.matched.resize(self.links.len(), false);
            for row in first..self.rows.end() {
                self.expiry_queue
                    .push(Reverse((self.expiry_of(self.link(row).time), row)));
            }
        }
        Ok(first)
    }

    /// Gathers the columns of `rows`, which must not be empty.
    pub(super) fn columns(&self, rows: impl Iterator<Item = u32>) -> Vec<ArrayRef> {
        self.rows.columns(&self.locations(rows))
    }

    /// Like [`JoinBuffer::columns`], but takes each column that `known` returns from there.
    pub(super) fn columns_or(
        &self,
        rows: impl Iterator<Item = u32> + Clone,
        known: impl Fn(usize) -> Option<ArrayRef>,
    ) -> Vec<ArrayRef> {
        self.rows.columns_or(&self.locations(rows.clone()), |column| {
            known(column).or_else(|| self.sealed.as_ref()?.column(column, rows.clone()))
        })
    }

    fn locations(&self, rows: impl Iterator<Item = u32>) -> Vec<(u32, u32)> {
        match self.only_chunk {
            Some(chunk) => rows.map(|row| (chunk, row)).collect(),
            None => rows.map(|row| (self.link(row).chunk, row)).collect(),
        }
    }

    pub(super) fn rows(&self) -> impl Iterator<Item = u32> + use<> {
        self.first_live..self.rows.end()
    }

    pub(super) fn is_matched(&self, row: u32) -> bool {
        self.matched[self.index(row)]
    }

    pub(super) fn set_matched(&mut self, row: u32) {
        let index = self.index(row);
        if self.outer && !std::mem::replace(&mut self.matched[index], true) && row < self.first_dirty_row {
            self.newly_matched.push(row);
        }
    }

    /// For an outer side: returns the unmatched rows that have expired by `watermark`, each only once.
    pub(super) fn take_unmatched(&mut self, watermark: EventTime) -> Vec<u32> {
        let mut unmatched = Vec::new();
        while let Some(&Reverse((expires_at, row))) = self.expiry_queue.peek()
            && expires_at <= watermark
        {
            self.expiry_queue.pop();
            let index = self.index(row);
            // Mark the row as matched, so that it is not emitted again.
            unmatched.extend((!std::mem::replace(&mut self.matched[index], true)).then_some(row));
        }
        unmatched.sort_unstable();
        unmatched
    }

    /// Evicts the expired rows at the front of the buffer. Compacts the buffer if most remaining rows have expired too.
    pub(super) fn evict_expired(&mut self, watermark: EventTime) -> Result<(), OperatorError> {
        let expired = self
            .links
            .iter()
            .take_while(|link| self.is_expired(link.time, watermark))
            .count();
        if expired > 0 {
            self.first_live += expired as u32;
            self.links.drain(..expired);
            if self.outer {
                self.matched.drain(..expired);
            }
            self.rows.drop_before(self.first_live);
            self.sealed = None;
        }
        if self.len() < self.sweep_threshold {
            return Ok(());
        }
        let is_live = |row: &u32| !self.is_expired(self.link(*row).time, watermark);
        let live_count = self.rows().filter(is_live).count();
        self.sweep_threshold = (2 * live_count).max(4 * ROWS_MAX);
        if live_count < self.len() / 2 {
            self.compact(|_, end| end > watermark)?;
        }
        Ok(())
    }

    /// Retains the rows for which `keep(hash, expiry time)` is true, and renumbers them. Returns their old numbers.
    pub(super) fn compact(&mut self, keep: impl Fn(u64, EventTime) -> bool) -> Result<Vec<u32>, OperatorError> {
        let mut new = JoinBuffer::new(self.retention_ms, self.outer);
        new.slice_bits = self.slice_bits;
        let keep = |link: &Link| keep(link.hash, self.expiry_of(link.time));
        let rows: Vec<u32> = self.rows().filter(|&row| keep(self.link(row))).collect();
        new.reserve(rows.len())?;
        for rows in rows.chunks(ROWS_MAX) {
            self.rows.drop_before(rows[0]);
            let (hashes, times): (Vec<u64>, Vec<i64>) = rows
                .iter()
                .map(|&row| (self.link(row).hash, self.link(row).time))
                .unzip();
            let schema = self.rows.batches_from(rows[0]).next().map(|(_, batch)| batch.schema());
            let schema = schema.expect("a buffered row belongs to a batch");
            let batch = RecordBatch::try_new(schema, self.columns(rows.iter().copied()));
            let first = new.push(
                batch.expect("the columns match the buffered schema"),
                &hashes,
                Some(&times),
            )?;
            for (row, &previous) in (first..).zip(rows) {
                if self.outer && self.is_matched(previous) {
                    new.set_matched(row);
                }
            }
        }
        new.sweep_threshold = self.sweep_threshold;
        new.first_dirty_row = new.first_live + rows.partition_point(|&row| row < self.first_dirty_row) as u32;
        new.renumbered = self.outer;
        *self = new;
        Ok(rows)
    }

    /// Returns true if the next snapshot must be a base, because a delta would refer to unknown row numbers.
    pub(super) fn is_renumbered(&self) -> bool {
        self.renumbered
    }

    /// Returns the rows to snapshot (all, or the new ones) in batches with their first row number, and marks them as
    /// written.
    pub(super) fn take_dirty_rows(&mut self, all: bool) -> Vec<(u32, RecordBatch)> {
        let from = if all {
            self.first_live
        } else {
            self.first_dirty_row.max(self.first_live)
        };
        self.first_dirty_row = self.rows.end();
        self.renumbered = false;
        self.rows.batches_from(from).collect()
    }

    /// Returns the rows of earlier snapshots that have had their first match since.
    pub(super) fn take_newly_matched(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.newly_matched)
    }

    /// The approximate memory size.
    pub(super) fn bytes(&self) -> usize {
        let links = self.links.capacity() * size_of::<Link>() + self.heads.capacity() * size_of::<u32>();
        let sealed = self.sealed.as_ref().map_or(0, Sealed::bytes);
        self.rows.bytes() + links + sealed + self.matched.capacity() + self.expiry_queue.capacity() * 16
    }
}

/// The factor is odd, so neighbouring slices of one key never share a bucket.
fn bucket(hash: u64, slice: i64, buckets: usize) -> usize {
    let spread = (slice as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    hash.wrapping_add(spread) as usize & buckets.wrapping_sub(1)
}
