//! The rows of one side of a join that may still find partners, found by the hash of their key.
//!
//! A row is a number; numbers go up in the order in which rows came. Every slot of the table has the newest row whose hash
//! belongs there, and every row has the one before it. Rows are forgotten from the oldest on, by moving one number: what is
//! older ends every chain, and nothing else has to be told.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use arrow_array::{ArrayRef, RecordBatch};

use crate::batch::{EventTime, ROWS_MAX};
use crate::operator::Fault;
use crate::operators::row_buffer::Pile;

/// Before the first row.
const NONE: u32 = 0;

/// What is known of a row without looking at its columns.
#[derive(Debug, Clone, Copy)]
pub(super) struct Link {
    pub(super) hash: u64,
    pub(super) time: EventTime,
    /// The row before it in its slot.
    older: u32,
    /// The piece of the pile that it is in.
    piece: u32,
}

const NO_LINK: Link = Link {
    hash: 0,
    time: 0,
    older: NONE,
    piece: 0,
};

/// Rows that may still find partners.
#[derive(Debug)]
pub(super) struct Kept {
    pile: Pile,
    /// The row `n` at `n & mask`, as the next two.
    links: Vec<Link>,
    /// The newest row of each slot.
    heads: Vec<u32>,
    /// How long after its time a row may find a partner that is not late.
    reach_ms: i64,
    /// Whether rows without a partner are given out when they are over.
    outer: bool,
    /// Which rows have found a partner, for an outer side.
    matched: Vec<bool>,
    /// When rows are over, for an outer side.
    due: BinaryHeap<Reverse<(EventTime, u32)>>,
    begin: u32,
    /// Rows from here on have not been written down.
    unwritten: u32,
    /// Rows that were written down and have found their first partner since.
    newly_matched: Vec<u32>,
    /// Whether what was written down names rows by numbers that they do not have any more.
    renumbered: bool,
    /// How many rows there must be for it to be worth while to look for those in the middle that are over.
    sweep_at: usize,
}

impl Kept {
    /// Nothing yet.
    pub(super) fn new(reach_ms: i64, outer: bool) -> Kept {
        Kept {
            pile: Pile::new(NONE + 1),
            links: Vec::new(),
            heads: Vec::new(),
            reach_ms,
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

    /// Forgets all rows, and makes every later row expire at once. The next snapshot must replace the earlier ones.
    pub(super) fn close(&mut self) {
        *self = Kept::new(EventTime::MIN, self.outer);
        self.renumbered = true;
    }

    /// Prepares for many lookups after the last row has come.
    pub(super) fn seal(&mut self) {
        if let Some(piece) = self.pile.merge() {
            self.links.iter_mut().for_each(|link| link.piece = piece);
        }
    }

    /// The hash of the key that all rows seem to have, judged by three of them.
    pub(super) fn only_hash(&self) -> Option<u64> {
        let last = self.len().checked_sub(1)?;
        let hash = |place: usize| self.link(self.begin + place as u32).hash;
        (hash(0) == hash(last) && hash(0) == hash(last / 2)).then(|| hash(0))
    }

    /// Whether a row of this time can find no partner any more that is not late.
    pub(super) fn is_over(&self, time: EventTime, watermark: EventTime) -> bool {
        self.end_of(time) <= watermark
    }

    fn end_of(&self, time: EventTime) -> EventTime {
        time.saturating_add(self.reach_ms)
    }

    /// How many rows there are.
    pub(super) fn len(&self) -> usize {
        (self.pile.end() - self.begin) as usize
    }

    fn at(&self, row: u32) -> usize {
        row as usize & (self.links.len() - 1)
    }

    pub(super) fn link(&self, row: u32) -> &Link {
        &self.links[self.at(row)]
    }

    /// The newest row of a hash's slot. Whether it is a row is for [`Kept::has`] to say.
    pub(super) fn newest(&self, hash: u64) -> u32 {
        // There are as many slots as links, of which there may be none.
        let mask = self.heads.len().wrapping_sub(1);
        self.heads.get(hash as usize & mask).copied().unwrap_or(NONE)
    }

    pub(super) fn older(&self, row: u32) -> u32 {
        self.link(row).older
    }

    /// Whether a row that some chain names is still there.
    pub(super) fn has(&self, row: u32) -> bool {
        row >= self.begin
    }

    /// Makes room for more rows.
    pub(super) fn reserve(&mut self, more: usize) -> Result<(), Fault> {
        if u32::try_from(more)
            .ok()
            .and_then(|more| self.pile.end().checked_add(more))
            .is_none()
        {
            self.compact(|_, _| true)?;
        }
        let slots = (self.len() + more).next_power_of_two().max(16);
        if slots <= self.links.len() {
            return Ok(());
        }
        if u32::try_from(slots).is_err() {
            return Err(Fault(
                "a side of it keeps more than 2 billion rows on one worker".to_owned(),
            ));
        }
        let rows = self.begin..self.pile.end();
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

    /// Makes a row the newest of its slot.
    fn chain(&mut self, row: u32) {
        let at = self.at(row);
        let slot = self.links[at].hash as usize & (self.heads.len() - 1);
        self.links[at].older = std::mem::replace(&mut self.heads[slot], row);
    }

    /// Adds rows: with the hash of each and, where they have one, its time. Returns the number of the first.
    pub(super) fn push(&mut self, batch: RecordBatch, hashes: &[u64], times: Option<&[i64]>) -> Result<u32, Fault> {
        self.reserve(batch.num_rows())?;
        let first = self.pile.end();
        let (piece, from) = self.pile.push(batch);
        for row in from.max(self.begin)..first {
            let at = self.at(row);
            self.links[at].piece = piece;
        }
        for (place, (row, &hash)) in (first..).zip(hashes).enumerate() {
            let at = self.at(row);
            self.links[at] = Link {
                hash,
                time: times.map_or(0, |times| times[place]),
                older: NONE,
                piece,
            };
            if self.outer {
                self.matched[at] = false;
                self.due.push(Reverse((self.end_of(self.links[at].time), row)));
            }
            self.chain(row);
        }
        Ok(first)
    }

    /// The columns of some rows, of which there is at least one.
    pub(super) fn columns(&self, rows: impl Iterator<Item = u32>) -> Vec<ArrayRef> {
        let places: Vec<(u32, u32)> = rows.map(|row| (self.link(row).piece, row)).collect();
        self.pile.columns(&places)
    }

    /// All rows.
    pub(super) fn rows(&self) -> impl Iterator<Item = u32> + use<> {
        self.begin..self.pile.end()
    }

    pub(super) fn is_matched(&self, row: u32) -> bool {
        self.matched[self.at(row)]
    }

    /// Learns that a row has found a partner.
    pub(super) fn set_matched(&mut self, row: u32) {
        let at = self.at(row);
        if self.outer && !std::mem::replace(&mut self.matched[at], true) && row < self.unwritten {
            self.newly_matched.push(row);
        }
    }

    /// The rows that are over by a watermark and have found no partner, each only once, for an outer side.
    pub(super) fn take_alone(&mut self, watermark: EventTime) -> Vec<u32> {
        let mut alone = Vec::new();
        while self.due.peek().is_some_and(|Reverse((end, _))| *end <= watermark) {
            if let Some(Reverse((_, row))) = self.due.pop() {
                let at = self.at(row);
                // What has been given out has no need of a partner any more.
                alone.extend((!std::mem::replace(&mut self.matched[at], true)).then_some(row));
            }
        }
        alone.sort_unstable();
        alone
    }

    /// Forgets the rows that are over by a watermark, from the oldest on up to the first that is not; and those behind it, if
    /// they are the most.
    pub(super) fn forget(&mut self, watermark: EventTime) -> Result<(), Fault> {
        let before = self.begin;
        while self.begin < self.pile.end() && self.is_over(self.link(self.begin).time, watermark) {
            self.begin += 1;
        }
        if self.begin > before {
            self.pile.forget_before(self.begin);
        }
        if self.len() < self.sweep_at {
            return Ok(());
        }
        let is_left = |row: &u32| !self.is_over(self.link(*row).time, watermark);
        let left = self.rows().filter(is_left).count();
        self.sweep_at = (2 * left).max(4 * ROWS_MAX);
        if left < self.len() / 2 {
            self.compact(|_, end| end > watermark)?;
        }
        Ok(())
    }

    /// Keeps only some rows, chosen by their hash and when they are over, and gives them new numbers from the first on.
    pub(super) fn compact(&mut self, stays: impl Fn(u64, EventTime) -> bool) -> Result<(), Fault> {
        let mut new = Kept::new(self.reach_ms, self.outer);
        let stays = |link: &Link| stays(link.hash, self.end_of(link.time));
        let rows: Vec<u32> = self.rows().filter(|&row| stays(self.link(row))).collect();
        new.reserve(rows.len())?;
        for rows in rows.chunks(ROWS_MAX) {
            let (hashes, times): (Vec<u64>, Vec<i64>) = rows
                .iter()
                .map(|&row| (self.link(row).hash, self.link(row).time))
                .unzip();
            let schema = self.pile.from(rows[0]).next().map(|(_, batch)| batch.schema());
            let schema = schema.expect("a row that is there has a batch");
            let batch = RecordBatch::try_new(schema, self.columns(rows.iter().copied()));
            let first = new.push(
                batch.expect("the columns are those that were kept"),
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

    /// Whether everything has to be written down again, since changes would name rows that nobody knows.
    pub(super) fn is_renumbered(&self) -> bool {
        self.renumbered
    }

    /// The rows to write down, in batches with the number of their first row: all, or those that are new. They count as written
    /// then.
    pub(super) fn take_unwritten(&mut self, all: bool) -> Vec<(u32, RecordBatch)> {
        let from = if all {
            self.begin
        } else {
            self.unwritten.max(self.begin)
        };
        self.unwritten = self.pile.end();
        self.renumbered = false;
        self.pile.from(from).collect()
    }

    /// The rows that were written down before and have found their first partner since.
    pub(super) fn take_newly_matched(&mut self) -> Vec<u32> {
        std::mem::take(&mut self.newly_matched)
    }

    /// How many bytes of memory this takes, about.
    pub(super) fn bytes(&self) -> usize {
        let links = self.links.capacity() * (size_of::<Link>() + size_of::<u32>());
        self.pile.bytes() + links + self.matched.capacity() + self.due.capacity() * 16
    }
}
