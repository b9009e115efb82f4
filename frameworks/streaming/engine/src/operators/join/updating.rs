//! Changelog join: an equi-join whose output is a changelog, a stream of insertions and retractions of rows. This join
//! is used if an input can retract rows, or for an outer join of unbounded inputs. A pair is retracted when either of
//! its rows is retracted. A NULL-padded row is retracted when it gets its first match.
//!
//! Each change is joined with the other side at once, so a pair may be inserted and retracted between two snapshots.
//! When a row's time to live (TTL) passes, its pairs are retracted, unless the output is append-only.
//!
//! A snapshot has one common block, and blocks for each key group:
//!
//! ```text
//! common block:    format version u8 (1, or 2 if both sides may have rows with a NULL key) · TTL cutoffs by key group
//! key group block: tag u8 · for each row, row · count i32 · arrival time u32
//!                  (the tag is the side, plus 2 if counts are absolute instead of increments)
//! ```

use std::collections::HashMap;
use std::sync::Arc;

use arrow_array::{Array, Int8Array, RecordBatch, UInt32Array};
use arrow_select::filter::filter_record_batch;
use arrow_select::take::take_record_batch;

use super::JoinSpec;
use super::changelog_side::SideRows;
use super::probe::{LEFT, Matcher, has_uniform_hash, split_nulls};
use crate::batch::{BEGINNING, ROWS_MAX, SchemaRef};
use crate::changes;
use crate::key;
use crate::operators::aggregate::restored_watermarks::RestoredWatermarks;
use crate::operators::batches::{columns_of, types_of};
use crate::operators::groups::RowFormat;
use crate::operators::keyed::Keyed;
use crate::operators::restore::{corrupt_state, newer_version};
use crate::operators::ttl::{Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

/// The version of the state format.
const FORMAT_VERSION: u8 = 1;
/// The version of a FULL JOIN that stores rows with a NULL key. Releases that know only version 1 would pair them.
const NULL_KEYS_VERSION: u8 = 2;
/// A flag in the tag of a block: counts are absolute, not increments.
const ABSOLUTE_COUNT: u8 = 2;

#[derive(Debug)]
struct Side {
    schema: SchemaRef,
    keys: Vec<usize>,
    outer: bool,
    format: RowFormat,
    rows: SideRows,
    /// Changes since the last snapshot: slot, row, count increment and arrival time.
    dirty_rows: Vec<(u32, Box<[u8]>, i32, u32)>,
    /// The slots and rows of this epoch's retractions that came before their insertions.
    early_retractions: Vec<(u32, Box<[u8]>)>,
    expiry: Option<Expiry>,
}

/// Joins two changelogs.
#[derive(Debug)]
pub struct UpdatingJoin {
    matcher: Matcher,
    /// The output schema. It has no operation column if the output is append-only.
    schema: SchemaRef,
    sides: [Side; 2],
    /// The keys of both sides.
    groups: Keyed,
    /// The TTL cutoff of each key group in the restored snapshot. Cutoffs are stored like watermarks.
    restored_cutoffs: RestoredWatermarks,
    ttl_cutoff: i64,
    needs_finish_restore: bool,
    has_null_keys: bool,
    /// True if an input has become a changelog or append-only since the restored snapshot.
    has_changed_input: bool,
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
    pub fn new(spec: &JoinSpec, ttl_ms: [Option<i64>; 2]) -> UpdatingJoin {
        let inputs = [0, 1].map(|side| changes::without(&spec.inputs[side]));
        let side = |side: usize| Side {
            schema: Arc::clone(&inputs[side]),
            keys: spec.keys[side].clone(),
            outer: spec.is_outer(side),
            format: RowFormat::for_schema(&inputs[side]),
            rows: SideRows::new(changes::has_operation_column(&spec.inputs[side])),
            dirty_rows: Vec::new(),
            early_retractions: Vec::new(),
            expiry: ttl_ms[side].map(Expiry::new),
        };

        UpdatingJoin {
            matcher: Matcher::new(&inputs[LEFT], &changes::without(&spec.schema), spec.condition.as_ref()),
            schema: Arc::clone(&spec.schema),
            sides: [side(0), side(1)],
            groups: Keyed::new(&types_of(&inputs[LEFT], &spec.keys[LEFT])),
            restored_cutoffs: RestoredWatermarks::default(),
            ttl_cutoff: BEGINNING,
            needs_finish_restore: false,
            has_null_keys: false,
            has_changed_input: false,
        }
    }

    fn emit(&self, batch: RecordBatch, signs: Vec<i8>, output: &mut Output) -> Result<(), OperatorError> {
        if !changes::has_operation_column(&self.schema) {
            output.emit(batch);
            return Ok(());
        }
        let columns = batch.columns().to_vec();
        output.emit(changes::batch(&self.schema, columns, signs)?);
        Ok(())
    }

    /// Calls `visit` with batches of the pairs between `incoming` and the other side that satisfy the condition.
    fn for_each_pair(
        &self,
        incoming: &Incoming<'_>,
        mut visit: impl FnMut(&RecordBatch, &[(u32, u32)]) -> Result<(), OperatorError>,
    ) -> Result<(), OperatorError> {
        let other_side = &self.sides[1 - incoming.side];
        let mut found: Vec<(u32, u32)> = Vec::new();
        let mut nullable_keys = columns_of(incoming.batch, &self.sides[incoming.side].keys);
        nullable_keys.retain(|key| key.null_count() > 0);
        for (index, &slot) in (0..).zip(incoming.slots) {
            if nullable_keys.iter().any(|key| key.is_null(index as usize)) {
                continue;
            }
            for number in other_side.rows.in_slot(slot) {
                found.push((index, number));
                if found.len() == ROWS_MAX {
                    self.filter_pairs(incoming, &mut found, &mut visit)?;
                }
            }
        }
        self.filter_pairs(incoming, &mut found, &mut visit)
    }

    fn filter_pairs(
        &self,
        incoming: &Incoming<'_>,
        found: &mut Vec<(u32, u32)>,
        visit: &mut impl FnMut(&RecordBatch, &[(u32, u32)]) -> Result<(), OperatorError>,
    ) -> Result<(), OperatorError> {
        if found.is_empty() {
            return Ok(());
        }
        let other_side = &self.sides[1 - incoming.side];
        let indices = UInt32Array::from_iter_values(found.iter().map(|(index, _)| *index));
        let incoming_rows = take_record_batch(incoming.batch, &indices)?;
        let stored_columns = found.iter().map(|(_, number)| &*other_side.rows.row(*number).bytes);
        let stored_columns = other_side.format.columns(stored_columns);
        let columns = match incoming.side {
            LEFT => [incoming_rows.columns(), &stored_columns[..]].concat(),
            _ => [&stored_columns[..], incoming_rows.columns()].concat(),
        };
        let batch = self.matcher.batch(columns, found.len())?;
        match self.matcher.filter_mask(&batch)? {
            None => visit(&batch, found)?,
            Some(mask) => {
                let matches: Vec<(u32, u32)> = mask.values().set_indices().map(|pair| found[pair]).collect();
                visit(&filter_record_batch(&batch, &mask)?, &matches)?;
            }
        }
        found.clear();
        Ok(())
    }

    /// Applies changes: emits their pairs, and updates the NULL-padded rows of both sides. `numbers` is set if the
    /// changes are expired rows, which are then removed.
    fn apply_changes(
        &mut self,
        incoming: &Incoming<'_>,
        numbers: Option<&[u32]>,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let side = incoming.side;
        let (is_outer, other_is_outer) = (self.sides[side].outer, self.sides[1 - side].outer);
        let mut match_count = vec![0_i64; if is_outer { incoming.slots.len() } else { 0 }];
        let mut match_deltas: HashMap<u32, i64> = HashMap::new();
        self.for_each_pair(incoming, |batch, pairs| {
            let (mut indices, mut signs) = (Vec::with_capacity(pairs.len()), Vec::with_capacity(pairs.len()));
            for (pair, &(index, number)) in (0..).zip(pairs) {
                let sign = incoming.signs[index as usize];
                let count = self.sides[1 - side].rows.row(number).count;
                // A row with count 2 makes two pairs. A negative count inverts the sign.
                for _ in 0..count.unsigned_abs() {
                    indices.push(pair);
                    signs.push(if count < 0 { -sign } else { sign });
                }
                if let Some(match_count) = match_count.get_mut(index as usize) {
                    *match_count += i64::from(count);
                }
                if other_is_outer {
                    *match_deltas.entry(number).or_default() += i64::from(sign);
                }
            }
            let is_identity =
                indices.len() == pairs.len() && (0..).zip(&indices).all(|(position, index)| position == *index);
            let batch = match is_identity {
                true => batch.clone(),
                false => take_record_batch(batch, &UInt32Array::from(indices))?,
            };
            self.emit(batch, signs, output)
        })?;
        self.update_match_counts(1 - side, match_deltas, output)?;
        if is_outer {
            let (mut indices, mut signs) = (Vec::new(), Vec::new());
            for (index, _) in (0..).zip(&match_count).filter(|(_, match_count)| **match_count == 0) {
                indices.push(index);
                signs.push(incoming.signs[index as usize]);
            }
            if !indices.is_empty() {
                let unmatched = take_record_batch(incoming.batch, &UInt32Array::from(indices))?;
                self.emit(self.matcher.pad(side, unmatched.columns(), signs.len())?, signs, output)?;
            }
        }
        match numbers {
            Some(numbers) => numbers
                .iter()
                .for_each(|number| drop(self.sides[side].rows.remove(*number))),
            None => self.store(incoming, &match_count),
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
        let mut found: Vec<(u32, i64)> = found.into_iter().filter(|(_, delta)| *delta != 0).collect();
        found.sort_unstable();
        let (mut unmatched, mut signs) = (Vec::new(), Vec::new());
        for (number, delta) in found {
            let row = self.sides[side].rows.row_mut(number);
            let previous = row.match_count;
            row.match_count += delta;
            let sign = match (previous == 0, row.match_count == 0) {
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
            let state = &self.sides[side];
            let rows = numbers.iter().map(|number| &*state.rows.row(*number).bytes);
            let columns = state.format.columns(rows);
            self.emit(self.matcher.pad(side, &columns, signs.len())?, signs.to_vec(), output)?;
        }
        Ok(())
    }

    /// Applies the changes to the stored rows.
    fn store(&mut self, incoming: &Incoming<'_>, match_count: &[i64]) {
        let side = &mut self.sides[incoming.side];
        let arrived_at = side.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        let rows = side.format.rows(incoming.batch.columns());
        for (index, (row, &slot)) in rows.iter().zip(incoming.slots).enumerate() {
            let (bytes, delta) = (row.as_ref(), i32::from(incoming.signs[index]));
            let match_count = match_count.get(index).copied().unwrap_or(0);
            if side.add(slot, bytes, delta, match_count, arrived_at) < 0 && delta < 0 {
                side.early_retractions.push((slot, bytes.into()));
            }
            side.dirty_rows.push((slot, bytes.into(), delta, arrived_at));
        }
    }

    /// Removes the rows of a side whose TTL has passed.
    fn expire(&mut self, side: usize, output: &mut Output) -> Result<(), OperatorError> {
        let state = &mut self.sides[side];
        let Some(expiry) = &mut state.expiry else {
            return Ok(());
        };
        let Some(cutoff) = expiry.cutoff() else { return Ok(()) };
        let now = expiry.now();
        let all: Vec<u32> = state.rows.all().collect();
        let mut expired = Vec::new();
        for number in all {
            let row = state.rows.row_mut(number);
            if row.arrived_at == UNKNOWN {
                row.arrived_at = now;
            } else if row.arrived_at <= cutoff {
                expired.push(number);
            }
        }
        self.ttl_cutoff = self.ttl_cutoff.max(i64::from(cutoff));
        if !changes::has_operation_column(&self.schema) {
            let rows = &mut self.sides[side].rows;
            expired.into_iter().for_each(|number| drop(rows.remove(number)));
            return Ok(());
        }
        for numbers in expired.chunks(ROWS_MAX) {
            let (batch, slots) = self.sides[side].load(numbers)?;
            let incoming = Incoming {
                side,
                batch: &batch,
                slots: &slots,
                signs: &vec![changes::DELETE; numbers.len()],
            };
            self.apply_changes(&incoming, Some(numbers), output)?;
        }
        Ok(())
    }

    /// After a restore, drops the rows that had expired before the snapshot, and recomputes the match counts of outer
    /// sides.
    fn finish_restore(&mut self) -> Result<(), OperatorError> {
        if !std::mem::take(&mut self.needs_finish_restore) {
            return Ok(());
        }
        let restored_cutoffs = std::mem::take(&mut self.restored_cutoffs);
        // This also applies if an update has removed the TTL.
        for side in &mut self.sides {
            let all: Vec<u32> = side.rows.all().collect();
            for number in all {
                let row = side.rows.row(number);
                let floor = restored_cutoffs.for_hash(self.groups.keys().hash(row.slot as usize));
                if row.arrived_at > UNKNOWN && i64::from(row.arrived_at) <= floor {
                    side.rows.remove(number);
                }
            }
        }
        for side in [0, 1] {
            if self.sides[side].outer {
                self.recount_matches(side)?;
            }
        }
        Ok(())
    }

    fn recount_matches(&mut self, side: usize) -> Result<(), OperatorError> {
        let all: Vec<u32> = self.sides[side].rows.all().collect();
        for numbers in all.chunks(ROWS_MAX) {
            let (batch, slots) = self.sides[side].load(numbers)?;
            let incoming = Incoming {
                side,
                batch: &batch,
                slots: &slots,
                signs: &[],
            };
            let mut match_count = vec![0_i64; numbers.len()];
            self.for_each_pair(&incoming, |_, pairs| {
                for (index, number) in pairs {
                    match_count[*index as usize] += i64::from(self.sides[1 - side].rows.row(*number).count);
                }
                Ok(())
            })?;
            for (number, match_count) in numbers.iter().zip(match_count) {
                self.sides[side].rows.row_mut(*number).match_count = match_count;
            }
        }
        Ok(())
    }

    /// Drops the keys without rows once they are the majority. Call only directly after a snapshot.
    fn compact(&mut self) {
        let [left, right] = self.sides.each_mut().map(|side| &mut side.rows);
        if self.groups.len() <= 2 * left.len().max(right.len()) {
            return;
        }
        let has_rows = |_: &Keyed, slot: u32| left.in_slot(slot).chain(right.in_slot(slot)).next().is_some();
        if let Some(compaction) = self.groups.compact_unmarked(has_rows) {
            left.compact(&compaction, self.groups.len());
            right.compact(&compaction, self.groups.len());
        }
    }

    /// Looks up the slots of rows.
    fn find(&mut self, side: usize, batch: &RecordBatch) -> Vec<u32> {
        let keys = &self.sides[side].keys;
        self.has_null_keys |= keys.iter().any(|key| batch.column(*key).null_count() > 0);
        let slots = self.groups.locate(batch, keys);
        self.sides
            .iter_mut()
            .for_each(|side| side.rows.resize(self.groups.len()));
        slots
    }

    fn read(&mut self, block: &[u8]) -> Result<(), OperatorError> {
        let (tag, block) = block.split_first().ok_or_else(corrupt_state)?;
        let (side, is_absolute) = (usize::from(tag & 1), tag & ABSOLUTE_COUNT != 0);
        self.has_changed_input |= is_absolute != self.sides[side].rows.is_indexed();
        let mut reader = Reader(block);
        let mut read = Vec::new();
        while !reader.is_empty() {
            let row = reader.bytes().ok_or_else(corrupt_state)?;
            let (count, arrived_at) = reader.u32().zip(reader.u32()).ok_or_else(corrupt_state)?;
            read.push((row, count as i32, arrived_at));
        }
        for read in read.chunks(ROWS_MAX) {
            let columns = self.sides[side].format.columns(read.iter().map(|(row, ..)| *row));
            let batch = RecordBatch::try_new(Arc::clone(&self.sides[side].schema), columns)?;
            let slots = self.find(side, &batch);
            let state = &mut self.sides[side];
            for (&slot, &(row, count, arrived_at)) in slots.iter().zip(read) {
                let existing = match is_absolute {
                    true => state.rows.find(slot, row),
                    false => None,
                };
                let previous = existing.map_or(0, |number| state.rows.row(number).count);
                if count != previous {
                    state.add(slot, row, count - previous, 0, arrived_at);
                }
            }
        }
        Ok(())
    }
}

impl Side {
    /// Decodes stored rows. Returns them with their slots.
    fn load(&self, numbers: &[u32]) -> Result<(RecordBatch, Vec<u32>), OperatorError> {
        let rows = numbers.iter().map(|number| self.rows.row(*number));
        let columns = self.format.columns(rows.clone().map(|row| &*row.bytes));
        let batch = RecordBatch::try_new(Arc::clone(&self.schema), columns)?;
        Ok((batch, rows.map(|row| row.slot).collect()))
    }

    fn report_unmatched(&mut self, output: &mut Output) {
        let early = std::mem::take(&mut self.early_retractions);
        let stored = early.iter().filter_map(|(slot, bytes)| self.rows.find(*slot, bytes));
        let mut unmatched = stored.map(|number| self.rows.row(number)).filter(|row| row.count < 0);
        if let Some(first) = unmatched.next() {
            output.count_unmatched(
                1 + unmatched.count(),
                &self.format.columns(std::iter::once(&*first.bytes)),
            );
        }
    }

    /// Adds `delta` to the count of a row, and returns the new count.
    fn add(&mut self, slot: u32, bytes: &[u8], delta: i32, match_count: i64, arrived_at: u32) -> i32 {
        let existing = match self.rows.is_indexed() || delta < 0 {
            true => self.rows.find(slot, bytes),
            false => None,
        };
        let Some(number) = existing else {
            self.rows.add(slot, bytes, delta, match_count, arrived_at);
            return delta;
        };
        let row = self.rows.row_mut(number);
        row.count += delta;
        let count = row.count;
        if count == 0 {
            self.rows.remove(number);
        }
        count
    }

    /// Writes the changed rows, or all rows for a base snapshot.
    fn write(&mut self, tag: u8, groups: &Keyed, writer: &mut Writer) {
        let dirty_rows = std::mem::take(&mut self.dirty_rows);
        let is_absolute = self.rows.is_indexed();
        let mut rows: Vec<(u16, &[u8], i32, u32)> = Vec::new();
        let group = |slot: u32| key::group(groups.keys().hash(slot as usize));
        if writer.is_base() {
            let stored = self.rows.all().map(|number| self.rows.row(number));
            rows.extend(stored.map(|row| (group(row.slot), &*row.bytes, row.count, row.arrived_at)));
        } else {
            for (slot, bytes, delta, arrived_at) in &dirty_rows {
                let count = match is_absolute {
                    true => self
                        .rows
                        .find(*slot, bytes)
                        .map_or(0, |number| self.rows.row(number).count),
                    false => *delta,
                };
                rows.push((group(*slot), bytes, count, *arrived_at));
            }
        }
        rows.sort_unstable();
        if is_absolute {
            rows.dedup_by_key(|(group, bytes, ..)| (*group, *bytes));
        }
        let tag = if is_absolute { tag | ABSOLUTE_COUNT } else { tag };
        for rows in rows.chunk_by(|one, other| one.0 == other.0) {
            writer.block(rows[0].0, |bytes| {
                bytes.push(tag);
                for (_, row, count, arrived_at) in rows {
                    put_bytes(bytes, row);
                    bytes.extend_from_slice(&count.to_le_bytes());
                    bytes.extend_from_slice(&arrived_at.to_le_bytes());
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
        // A key that contains NULL matches nothing. Such a row is stored only so that its TTL can retract it.
        let side = &self.sides[port];
        let (batch, unmatched) = match side.outer && side.expiry.is_some() {
            true => (batch, None),
            false => split_nulls(batch, &side.keys)?,
        };
        if let Some(unmatched) = unmatched.filter(|_| self.sides[port].outer) {
            let (unmatched, operations) = changes::split(unmatched);
            let signs = signs(operations, unmatched.num_rows());
            self.emit(self.matcher.pad(port, unmatched.columns(), signs.len())?, signs, output)?;
        }
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let (batch, operations) = changes::split(batch);
        let slots = self.find(port, &batch);
        let incoming = Incoming {
            side: port,
            batch: &batch,
            slots: &slots,
            signs: &signs(operations, batch.num_rows()),
        };
        self.apply_changes(&incoming, None, output)
    }

    fn fan_out(&self, port: usize, batch: &RecordBatch) -> usize {
        match self.groups.len() {
            1 if has_uniform_hash(batch, &self.sides[port].keys, self.groups.keys().hash(0)) => {
                self.sides[1 - port].rows.len()
            }
            _ => 0,
        }
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        let expiries = self.sides.iter_mut().filter_map(|side| side.expiry.as_mut());
        Ok(expiries.map(|expiry| expiry.clock(now_ms)).max())
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.finish_restore()?;
        self.sides.iter_mut().for_each(|side| side.report_unmatched(output));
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
        let is_new = self.sides.iter().any(|side| !side.dirty_rows.is_empty());
        let expires = self.sides.iter().any(|side| side.expiry.is_some());
        if !writer.is_base() && !is_new && !expires {
            return Ok(());
        }
        let (owned, ttl_cutoff) = (writer.owned(), self.ttl_cutoff);
        writer.header(|bytes| {
            let is_ambiguous = self.has_null_keys && self.sides.iter().all(|side| side.outer);
            bytes.push(if is_ambiguous {
                NULL_KEYS_VERSION
            } else {
                FORMAT_VERSION
            });
            RestoredWatermarks::default().serialize(owned, ttl_cutoff, bytes);
        });
        for (tag, side) in (0..).zip(&mut self.sides) {
            side.write(tag, &self.groups, writer);
        }
        self.compact();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        self.needs_finish_restore = true;
        for block in &part.common {
            match block.split_first() {
                Some((&(FORMAT_VERSION | NULL_KEYS_VERSION), floor)) => {
                    self.restored_cutoffs.deserialize(floor).ok_or_else(corrupt_state)?;
                }
                _ => return Err(newer_version()),
            }
        }
        part.blocks.iter().try_for_each(|(_, block)| self.read(block))
    }

    /// Rows that were stored without a TTL get their arrival time now, which only a base records.
    fn continue_snapshot(&mut self) -> bool {
        if self.has_changed_input {
            return false;
        }
        let mut expiring = self.sides.iter().filter(|side| side.expiry.is_some());
        expiring.all(|side| {
            side.rows
                .all()
                .all(|number| side.rows.row(number).arrived_at != UNKNOWN)
        })
    }

    fn state_bytes(&self) -> usize {
        let dirty_rows = self.sides.iter().flat_map(|side| &side.dirty_rows);
        let dirty_rows = dirty_rows.map(|change| size_of_val(change) + change.1.len());
        let rows = self.sides.iter().map(|side| side.rows.bytes());
        self.groups.bytes() + rows.chain(dirty_rows).sum::<usize>()
    }

    fn state_entries(&self) -> usize {
        self.groups.len() + self.sides.iter().map(|side| side.rows.entries()).sum::<usize>()
    }
}
