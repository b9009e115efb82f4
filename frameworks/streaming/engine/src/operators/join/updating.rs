//! Changelog join: an equi-join whose inputs may retract rows, or whose outer side is unbounded. A pair is retracted
//! with either of its rows. A NULL-padded row is retracted at its first match.
//!
//! Each change is joined with the other side at once, so a pair may be inserted and retracted within an epoch. When a
//! row's TTL passes, its pairs are retracted, unless the output is append-only.
//!
//! The stored state is:
//!
//! ```text
//! common block:    format version u8 (1) · TTL cutoffs by key group
//! key group block: tag u8 · for each row, row · count i32 · arrival time u32
//!                  (the tag is the side, plus 2 if counts are absolute instead of increments)
//! ```

use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int8Array, RecordBatch, UInt32Array};
use arrow_select::take::take_record_batch;

use super::Shape;
use super::changelog_side::Rows;
use super::probe::{LEFT, Matcher, has_only_hash, split_nulls};
use crate::batch::{BEGINNING, DataType, ROWS_MAX, SchemaRef};
use crate::changes;
use crate::key;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::groups::{Groups, RowFormat};
use crate::operators::restore::corrupt_state;
use crate::operators::ttl::{Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT: u8 = 1;
/// A flag in the tag of a block: counts are absolute, not increments.
const ABSOLUTE_COUNT: u8 = 2;

#[derive(Debug)]
struct Side {
    schema: SchemaRef,
    keys: Vec<usize>,
    outer: bool,
    format: RowFormat,
    rows: Rows,
    /// Changes since the last snapshot: slot, row, count increment and arrival time.
    unwritten: Vec<(u32, Box<[u8]>, i32, u32)>,
    expiry: Option<Expiry>,
}

/// Joins two changelogs.
#[derive(Debug)]
pub struct UpdatingJoin {
    pairs: Matcher,
    /// The output schema. It has no operation column if the output is append-only.
    schema: SchemaRef,
    sides: [Side; 2],
    /// The keys of both sides.
    groups: Groups,
    /// The restored TTL cutoff of each key group.
    restored_watermarks: Option<RestoredWatermarks>,
    ttl_cutoff: i64,
    restored: bool,
    hashes: Vec<u64>,
    slots: Vec<u32>,
}

/// A batch of insertions and retractions, with the operation column split off.
struct Incoming<'a> {
    side: usize,
    batch: &'a RecordBatch,
    slots: &'a [u32],
    signs: &'a [i8],
}

impl UpdatingJoin {
    /// Creates the operator. Each input is a changelog or append-only, and has an optional state TTL.
    pub fn new(shape: &Shape, ttl_ms: [Option<i64>; 2]) -> UpdatingJoin {
        let inputs = [0, 1].map(|side| changes::without(&shape.inputs[side]));
        let plain = changes::without(&shape.schema);
        let side = |side: usize| {
            let types = inputs[side]
                .fields()
                .iter()
                .map(|field| (field.data_type().clone(), false));
            Side {
                schema: Arc::clone(&inputs[side]),
                keys: shape.keys[side].clone(),
                outer: shape.is_outer(side),
                format: RowFormat::new(types),
                rows: Rows::new(changes::are_in(&shape.inputs[side])),
                unwritten: Vec::new(),
                expiry: ttl_ms[side].map(Expiry::new),
            }
        };
        let data_type = |&key: &usize| inputs[LEFT].field(key).data_type().clone();
        let types: Vec<DataType> = shape.keys[LEFT].iter().map(data_type).collect();
        UpdatingJoin {
            // Equal slots already guarantee equal keys.
            pairs: Matcher::new([&inputs[0], &inputs[1]], plain, [&[], &[]], shape.condition.clone()),
            schema: Arc::clone(&shape.schema),
            sides: [side(0), side(1)],
            groups: Groups::new(&types),
            restored_watermarks: None,
            ttl_cutoff: BEGINNING,
            restored: false,
            hashes: Vec::new(),
            slots: Vec::new(),
        }
    }

    /// Emits insertions and retractions.
    fn emit(&self, batch: RecordBatch, signs: Vec<i8>, output: &mut Output) -> Result<(), OperatorError> {
        if !changes::are_in(&self.schema) {
            output.emit(batch);
            return Ok(());
        }
        let columns = batch.columns().to_vec();
        output.emit(changes::batch(&self.schema, columns, signs).map_err(OperatorError::arrow)?);
        Ok(())
    }

    /// Emits rows of one side, padded with NULL for the other.
    fn emit_unmatched(
        &self,
        side: usize,
        columns: Vec<ArrayRef>,
        signs: Vec<i8>,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let mut unmatched = Output::default();
        self.pairs.emit_unmatched(side, columns, signs.len(), &mut unmatched)?;
        for (_, batch) in unmatched.drain() {
            self.emit(batch, signs.clone(), output)?;
        }
        Ok(())
    }

    /// Calls `each` with batches of the pairs between `incoming` and the other side that satisfy the condition.
    fn each_pair(
        &self,
        incoming: &Incoming<'_>,
        mut each: impl FnMut(&RecordBatch, &[(u32, u32)]) -> Result<(), OperatorError>,
    ) -> Result<(), OperatorError> {
        let others = &self.sides[1 - incoming.side];
        let mut found: Vec<(u32, u32)> = Vec::new();
        for (place, &slot) in (0..).zip(incoming.slots) {
            for number in others.rows.of(slot) {
                found.push((place, number));
                if found.len() == ROWS_MAX {
                    self.filter_pairs(incoming, &mut found, &mut each)?;
                }
            }
        }
        self.filter_pairs(incoming, &mut found, &mut each)
    }

    fn filter_pairs(
        &self,
        incoming: &Incoming<'_>,
        found: &mut Vec<(u32, u32)>,
        each: &mut impl FnMut(&RecordBatch, &[(u32, u32)]) -> Result<(), OperatorError>,
    ) -> Result<(), OperatorError> {
        if found.is_empty() {
            return Ok(());
        }
        let others = &self.sides[1 - incoming.side];
        let places = UInt32Array::from_iter_values(found.iter().map(|(place, _)| *place));
        let mine = take_record_batch(incoming.batch, &places).map_err(OperatorError::arrow)?;
        let theirs = found.iter().map(|(_, number)| &*others.rows.row(*number).bytes);
        let theirs = others.format.columns(theirs);
        let columns = match incoming.side {
            LEFT => [mine.columns(), &theirs[..]].concat(),
            _ => [&theirs[..], mine.columns()].concat(),
        };
        let batch = self.pairs.batch(columns, found.len())?;
        match self.pairs.chosen(&batch)? {
            None => each(&batch, found)?,
            Some(chosen) => {
                let places: Vec<u32> = (0..)
                    .zip(chosen.values())
                    .filter(|(_, is)| *is)
                    .map(|(place, _)| place)
                    .collect();
                let left: Vec<(u32, u32)> = places.iter().map(|place| found[*place as usize]).collect();
                let batch = take_record_batch(&batch, &UInt32Array::from(places)).map_err(OperatorError::arrow)?;
                each(&batch, &left)?;
            }
        }
        found.clear();
        Ok(())
    }

    /// Applies changes: emits their pairs, and updates the NULL-padded rows of both sides. `numbers` is set if the
    /// changes are expired rows, which are then removed.
    fn change(
        &mut self,
        incoming: &Incoming<'_>,
        numbers: Option<&[u32]>,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let side = incoming.side;
        let (mine_outer, other_outer) = (self.sides[side].outer, self.sides[1 - side].outer);
        let mut partners = vec![0_i64; if mine_outer { incoming.slots.len() } else { 0 }];
        let mut found_by_others: HashMap<u32, i64> = HashMap::new();
        self.each_pair(incoming, |batch, pairs| {
            let (mut places, mut signs) = (Vec::with_capacity(pairs.len()), Vec::with_capacity(pairs.len()));
            for (pair, &(place, number)) in (0..).zip(pairs) {
                let sign = incoming.signs[place as usize];
                let count = self.sides[1 - side].rows.row(number).count;
                // A row with count 2 makes two pairs. A negative count inverts the sign.
                for _ in 0..count.unsigned_abs() {
                    places.push(pair);
                    signs.push(if count < 0 { -sign } else { sign });
                }
                if let Some(partners) = partners.get_mut(place as usize) {
                    *partners += i64::from(count);
                }
                if other_outer {
                    *found_by_others.entry(number).or_default() += i64::from(sign);
                }
            }
            let is_plain = places.len() == pairs.len() && (0..).zip(&places).all(|(at, place)| at == *place);
            let batch = match is_plain {
                true => batch.clone(),
                false => take_record_batch(batch, &UInt32Array::from(places)).map_err(OperatorError::arrow)?,
            };
            self.emit(batch, signs, output)
        })?;
        self.update_match_counts(1 - side, found_by_others, output)?;
        if mine_outer {
            let (mut places, mut signs) = (Vec::new(), Vec::new());
            for (place, _) in (0..).zip(&partners).filter(|(_, partners)| **partners == 0) {
                places.push(place);
                signs.push(incoming.signs[place as usize]);
            }
            if !places.is_empty() {
                let unmatched =
                    take_record_batch(incoming.batch, &UInt32Array::from(places)).map_err(OperatorError::arrow)?;
                self.emit_unmatched(side, unmatched.columns().to_vec(), signs, output)?;
            }
        }
        match numbers {
            Some(numbers) => numbers
                .iter()
                .for_each(|number| drop(self.sides[side].rows.remove(*number))),
            None => self.store(incoming, &partners),
        }
        Ok(())
    }

    /// Updates the match counts of an outer side. Retracts the NULL-padded rows that now match, and inserts those that
    /// no longer do.
    fn update_match_counts(
        &mut self,
        side: usize,
        found: HashMap<u32, i64>,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let mut found: Vec<(u32, i64)> = found.into_iter().filter(|(_, more)| *more != 0).collect();
        found.sort_unstable();
        let (mut unmatched, mut signs) = (Vec::new(), Vec::new());
        for (number, more) in found {
            let row = self.sides[side].rows.row_mut(number);
            let before = row.partners;
            row.partners += more;
            let sign = match (before == 0, row.partners == 0) {
                (true, false) => -1,
                (false, true) => 1,
                _ => continue,
            };
            for _ in 0..row.count.unsigned_abs() {
                unmatched.push(number);
                signs.push(if row.count < 0 { -sign } else { sign });
            }
        }
        for (numbers, signs) in unmatched.chunks(ROWS_MAX).zip(signs.chunks(ROWS_MAX)) {
            let of_side = &self.sides[side];
            let rows = numbers.iter().map(|number| &*of_side.rows.row(*number).bytes);
            let columns = of_side.format.columns(rows);
            self.emit_unmatched(side, columns, signs.to_vec(), output)?;
        }
        Ok(())
    }

    /// Applies the changes to the stored rows.
    fn store(&mut self, incoming: &Incoming<'_>, partners: &[i64]) {
        let side = &mut self.sides[incoming.side];
        let since = side.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        let rows = side.format.rows(incoming.batch.columns());
        for (place, (row, &slot)) in rows.iter().zip(incoming.slots).enumerate() {
            let (bytes, more) = (row.as_ref(), i32::from(incoming.signs[place]));
            let partners = partners.get(place).copied().unwrap_or(0);
            side.add(slot, bytes, more, partners, since);
            side.unwritten.push((slot, bytes.into(), more, since));
        }
    }

    /// Removes the rows of a side whose TTL has passed.
    fn expire(&mut self, side: usize, output: &mut Output) -> Result<(), OperatorError> {
        let of_side = &mut self.sides[side];
        let Some(expiry) = &mut of_side.expiry else {
            return Ok(());
        };
        let Some(over) = expiry.cutoff() else { return Ok(()) };
        let now = expiry.now();
        let all: Vec<u32> = of_side.rows.all().collect();
        let mut old = Vec::new();
        for number in all {
            let row = of_side.rows.row_mut(number);
            if row.since == UNKNOWN {
                row.since = now;
            } else if row.since <= over {
                old.push(number);
            }
        }
        self.ttl_cutoff = self.ttl_cutoff.max(i64::from(over));
        if !changes::are_in(&self.schema) {
            let rows = &mut self.sides[side].rows;
            old.into_iter().for_each(|number| drop(rows.remove(number)));
            return Ok(());
        }
        for numbers in old.chunks(ROWS_MAX) {
            let of_side = &self.sides[side];
            let bytes = numbers.iter().map(|number| &*of_side.rows.row(*number).bytes);
            let columns = of_side.format.columns(bytes);
            let batch = RecordBatch::try_new(Arc::clone(&of_side.schema), columns).map_err(OperatorError::arrow)?;
            let slots: Vec<u32> = numbers.iter().map(|number| of_side.rows.row(*number).slot).collect();
            let incoming = Incoming {
                side,
                batch: &batch,
                slots: &slots,
                signs: &vec![changes::DELETE; numbers.len()],
            };
            self.change(&incoming, Some(numbers), output)?;
        }
        Ok(())
    }

    /// After a restore, drops the rows that had expired before the snapshot, and recomputes the match counts of outer
    /// sides.
    fn finish_restore(&mut self) -> Result<(), OperatorError> {
        if !std::mem::take(&mut self.restored) {
            return Ok(());
        }
        let restored_watermarks = self.restored_watermarks.take();
        for side in self.sides.iter_mut().filter(|side| side.expiry.is_some()) {
            let all: Vec<u32> = side.rows.all().collect();
            for number in all {
                let row = side.rows.row(number);
                let floor = restored_watermarks.as_ref().map_or(BEGINNING, |restored| {
                    restored.for_hash(self.groups.hash(row.slot as usize))
                });
                if row.since > UNKNOWN && i64::from(row.since) <= floor {
                    side.rows.remove(number);
                }
            }
        }
        for side in [0, 1] {
            if self.sides[side].outer {
                self.count_partners(side)?;
            }
        }
        Ok(())
    }

    fn count_partners(&mut self, side: usize) -> Result<(), OperatorError> {
        let all: Vec<u32> = self.sides[side].rows.all().collect();
        for numbers in all.chunks(ROWS_MAX) {
            let of_side = &self.sides[side];
            let bytes = numbers.iter().map(|number| &*of_side.rows.row(*number).bytes);
            let columns = of_side.format.columns(bytes);
            let batch = RecordBatch::try_new(Arc::clone(&of_side.schema), columns).map_err(OperatorError::arrow)?;
            let slots: Vec<u32> = numbers.iter().map(|number| of_side.rows.row(*number).slot).collect();
            let incoming = Incoming {
                side,
                batch: &batch,
                slots: &slots,
                signs: &[],
            };
            let mut partners = vec![0_i64; numbers.len()];
            self.each_pair(&incoming, |_, pairs| {
                for (place, number) in pairs {
                    partners[*place as usize] += i64::from(self.sides[1 - side].rows.row(*number).count);
                }
                Ok(())
            })?;
            for (number, partners) in numbers.iter().zip(partners) {
                self.sides[side].rows.row_mut(*number).partners = partners;
            }
        }
        Ok(())
    }

    /// Looks up the slots of rows whose keys contain no NULL.
    fn find(&mut self, side: usize, batch: &RecordBatch) {
        let keys = &self.sides[side].keys;
        key::hashes(batch, keys, &mut self.hashes);
        let keys: Vec<ArrayRef> = keys.iter().map(|&key| Arc::clone(batch.column(key))).collect();
        self.groups.slots(&keys, &self.hashes, &mut self.slots);
        let slots = self.groups.len();
        self.sides.iter_mut().for_each(|side| side.rows.resize(slots));
    }

    fn read(&mut self, block: &[u8]) -> Result<(), OperatorError> {
        let (tag, block) = block.split_first().ok_or_else(corrupt_state)?;
        let (side, is_whole) = (usize::from(tag & 1), tag & ABSOLUTE_COUNT != 0);
        let mut reader = Reader(block);
        let mut read = Vec::new();
        while !reader.is_empty() {
            let row = reader.bytes().ok_or_else(corrupt_state)?;
            let (count, since) = reader.u32().zip(reader.u32()).ok_or_else(corrupt_state)?;
            read.push((row, count as i32, since));
        }
        for read in read.chunks(ROWS_MAX) {
            let columns = self.sides[side].format.columns(read.iter().map(|(row, ..)| *row));
            let batch =
                RecordBatch::try_new(Arc::clone(&self.sides[side].schema), columns).map_err(OperatorError::arrow)?;
            self.find(side, &batch);
            let of_side = &mut self.sides[side];
            for (&slot, &(row, count, since)) in self.slots.iter().zip(read) {
                let known = match is_whole {
                    true => of_side.rows.find(slot, row),
                    false => None,
                };
                let before = known.map_or(0, |number| of_side.rows.row(number).count);
                if count != before {
                    of_side.add(slot, row, count - before, 0, since);
                }
            }
        }
        Ok(())
    }
}

impl Side {
    /// Adds `more` to the count of a row.
    fn add(&mut self, slot: u32, bytes: &[u8], more: i32, partners: i64, since: u32) {
        let known = match self.rows.is_indexed() || more < 0 {
            true => self.rows.find(slot, bytes),
            false => None,
        };
        let Some(number) = known else {
            self.rows.add(slot, bytes, more, partners, since);
            return;
        };
        let row = self.rows.row_mut(number);
        row.count += more;
        if row.count == 0 {
            self.rows.remove(number);
        }
    }

    /// Writes the changed rows, or all rows for a base snapshot.
    fn write(&mut self, tag: u8, groups: &Groups, writer: &mut Writer) {
        let unwritten = std::mem::take(&mut self.unwritten);
        let is_whole = self.rows.is_indexed();
        let mut rows: Vec<(u16, &[u8], i32, u32)> = Vec::new();
        let group = |slot: u32| key::group(groups.hash(slot as usize));
        if writer.is_base() {
            let each = self.rows.all().map(|number| self.rows.row(number));
            rows.extend(each.map(|row| (group(row.slot), &*row.bytes, row.count, row.since)));
        } else {
            for (slot, bytes, more, since) in &unwritten {
                let count = match is_whole {
                    true => self
                        .rows
                        .find(*slot, bytes)
                        .map_or(0, |number| self.rows.row(number).count),
                    false => *more,
                };
                rows.push((group(*slot), bytes, count, *since));
            }
        }
        rows.sort_unstable();
        if is_whole {
            rows.dedup_by_key(|(group, bytes, ..)| (*group, *bytes));
        }
        let tag = if is_whole { tag | ABSOLUTE_COUNT } else { tag };
        for rows in rows.chunk_by(|one, other| one.0 == other.0) {
            writer.block(rows[0].0, |bytes| {
                bytes.push(tag);
                for (_, row, count, since) in rows {
                    put_bytes(bytes, row);
                    bytes.extend_from_slice(&count.to_le_bytes());
                    bytes.extend_from_slice(&since.to_le_bytes());
                }
            });
        }
    }
}

/// 1 for each insertion, -1 for each retraction.
fn signs(operations: Option<Int8Array>, rows: usize) -> Vec<i8> {
    match operations {
        Some(operations) => operations.values().iter().map(|operation| operation.signum()).collect(),
        None => vec![changes::INSERT; rows],
    }
}

impl Operator for UpdatingJoin {
    fn batch(&mut self, port: usize, batch: RecordBatch, output: &mut Output) -> Result<(), OperatorError> {
        self.finish_restore()?;
        // A key that contains NULL matches nothing.
        let (batch, unmatched) = split_nulls(batch, &self.sides[port].keys)?;
        if let Some(unmatched) = unmatched.filter(|_| self.sides[port].outer) {
            let (unmatched, operations) = changes::split(unmatched);
            let signs = signs(operations, unmatched.num_rows());
            self.emit_unmatched(port, unmatched.columns().to_vec(), signs, output)?;
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let (batch, operations) = changes::split(batch);
        self.find(port, &batch);
        let slots = std::mem::take(&mut self.slots);
        let incoming = Incoming {
            side: port,
            batch: &batch,
            slots: &slots,
            signs: &signs(operations, batch.num_rows()),
        };
        self.change(&incoming, None, output)?;
        self.slots = slots;
        Ok(())
    }

    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        match self.groups.len() {
            1 if has_only_hash(batch, &self.sides[port].keys, self.groups.hash(0)) => self.sides[1 - port].rows.len(),
            _ => 0,
        }
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        let expiries = self.sides.iter_mut().filter_map(|side| side.expiry.as_mut());
        Ok(expiries.map(|expiry| expiry.clock(now_ms)).max())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.finish_restore()?;
        self.expire(0, output)?;
        self.expire(1, output)
    }

    /// Output rows can have any event time.
    fn watermark_delay_ms(&self) -> i64 {
        i64::MAX
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        self.finish_restore()?;
        let is_new = self.sides.iter().any(|side| !side.unwritten.is_empty());
        let expires = self.sides.iter().any(|side| side.expiry.is_some());
        if !writer.is_base() && !is_new && !expires {
            return Ok(());
        }
        let (owned, ttl_cutoff) = (writer.owned(), self.ttl_cutoff);
        writer.for_owners(|bytes| {
            bytes.push(FORMAT);
            RestoredWatermarks::put(None, owned, ttl_cutoff, bytes);
        });
        for (tag, side) in (0..).zip(&mut self.sides) {
            side.write(tag, &self.groups, writer);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.restored = true;
        let restored_watermarks = self.restored_watermarks.get_or_insert_with(RestoredWatermarks::new);
        for block in &part.common {
            match block.split_first() {
                Some((&FORMAT, floor)) => restored_watermarks.get(floor).ok_or_else(corrupt_state)?,
                _ => {
                    return Err(crate::operators::restore::newer_version());
                }
            }
        }
        part.blocks.iter().try_for_each(|(_, block)| self.read(block))
    }

    fn state_bytes(&self) -> usize {
        self.groups.bytes() + self.sides.iter().map(|side| side.rows.bytes()).sum::<usize>()
    }
}
