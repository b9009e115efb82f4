//! GROUP BY without a window. It emits a changelog: at the end of each epoch (the interval between two snapshots), it
//! retracts the old row and inserts the new row of every group whose result changed. A *slot* is the index of a group.
//!
//! A snapshot has one block that is common to all keys, and blocks for each key group:
//!
//! ```text
//! common block:    format version u8 (1; 2 over a changelog, where sums may have a longer encoding)
//!                  (any other length: an older format, from when results were emitted only at the end)
//! key group block: for each group, key · update time u32 · accumulators
//!                  (a deleted group has the update time 0 and no accumulators)
//! ```

use std::ops::Range;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int8Type, Int64Type};
use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_select::interleave::interleave;

use super::PARTIALS_PORT;
use super::combine::Combine;
use super::pane::{AggregateSpec, Input, Pane};
use crate::batch::{BEGINNING, DataType, ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::compare::distinct;
use crate::expr::overflow;
use crate::key;
use crate::operators::batches::columns_of;
use crate::operators::restore::{check_version, corrupt_state};
use crate::operators::ttl::{DELETED, Expiry, UNKNOWN};
use crate::operators::{Combiner, Operator, OperatorError, Output};
use crate::plan::{Aggregate, Function};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// The versions of the state format, for append-only input and for a changelog. Each can read both.
const FORMAT_VERSION: u8 = 1;
const CHANGELOG_FORMAT_VERSION: u8 = 2;
/// The number of groups to emit before yielding to other operators.
const GROUPS_PER_CALL: usize = 16 * ROWS_MAX;

/// Groups that changed in this epoch, with their previous results. `before` is `None` for new groups.
#[derive(Debug)]
struct ChangedGroups {
    slots: Vec<u32>,
    before: Option<Vec<ArrayRef>>,
}

/// Aggregates by key, and emits the changed results at the end of each epoch.
#[derive(Debug)]
pub struct UpdatingAggregate {
    spec: AggregateSpec,
    schema: SchemaRef,
    /// The index of the column that marks each input row as an insertion or a retraction; `None` for append-only input.
    operation: Option<usize>,
    /// True for an aggregate without GROUP BY, which emits one row even for empty input.
    is_scalar: bool,
    /// True on the one worker that emits the row of such an aggregate.
    owns_scalar_group: bool,
    /// The groups and their accumulators. A group has a timestamp unless it is deleted.
    pane: Pane,
    empty_state: Vec<u8>,
    previous_results: Vec<ChangedGroups>,
    /// True if the restored groups were never emitted, because an older version emitted only at the end of the input.
    has_unemitted: bool,
    expiry: Option<Expiry>,
    /// An upper bound on the number of deleted groups.
    deleted_count: usize,
    hashes: Vec<u64>,
}

impl UpdatingAggregate {
    /// Creates the operator. `schema` has the keys, the aggregates and the operation column. Groups expire `ttl_ms`
    /// after their last row.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        keys: &[usize],
        aggregates: &[Aggregate],
        is_scalar: bool,
        ttl_ms: Option<i64>,
    ) -> UpdatingAggregate {
        let operation = changes::has_operation_column(input).then(|| input.fields().len() - 1);
        let mut spec = AggregateSpec::new(input, keys, aggregates, operation.is_some());
        if operation.is_some() {
            // A hidden COUNT(*) shows when a group becomes empty.
            let count = Aggregate {
                function: Function::Count,
                argument: None,
                distinct: false,
                filter: None,
                data_type: DataType::Int64,
            };
            spec.aggregates.push((count, None));
        }
        UpdatingAggregate {
            pane: Pane::new(&spec),
            empty_state: Pane::empty_state(&spec),
            spec,
            schema,
            operation,
            is_scalar,
            owns_scalar_group: false,
            previous_results: Vec::new(),
            has_unemitted: false,
            expiry: ttl_ms.map(Expiry::new),
            deleted_count: 0,
            hashes: Vec::new(),
        }
    }

    /// Saves the previous results of the groups that the current batch changes for the first time in this epoch.
    fn save_previous(&mut self) {
        let Pane { groups, slots, .. } = &mut self.pane;
        let changed = groups.mark_all(slots).to_vec();
        let (before, new): (Vec<u32>, Vec<u32>) = changed.iter().partition(|slot| groups.has_time(**slot));
        let now = self.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        let updated = if self.expiry.is_some() { &*slots } else { &changed };
        for &slot in updated {
            groups.set_time(slot, now);
        }
        self.save_results(before);
        if !new.is_empty() {
            self.previous_results.push(ChangedGroups {
                slots: new,
                before: None,
            });
        }
    }

    /// Saves the current results of `slots`, before they change.
    fn save_results(&mut self, slots: Vec<u32>) {
        if !slots.is_empty() {
            let before = Some(overflow::uncounted(|| self.pane.results(&slots).collect()));
            self.previous_results.push(ChangedGroups { slots, before });
        }
    }

    /// Deletes the groups whose TTL has passed.
    fn expire(&mut self) {
        let mut expired = self.pane.groups.expired(self.expiry.as_mut());
        let now = self.expiry.as_ref().map_or(UNKNOWN, Expiry::now);
        // In an epoch that is longer than the TTL, a group must first emit its result.
        for slot in Vec::from_iter(expired.extract_if(.., |slot| self.pane.groups.is_changed(*slot))) {
            self.pane.groups.set_time(slot, now);
        }
        for slots in expired.chunks(ROWS_MAX) {
            self.save_results(slots.to_vec());
            slots.iter().for_each(|slot| self.delete(*slot));
        }
    }

    fn delete(&mut self, slot: u32) {
        self.pane.groups.touch(slot, DELETED);
        self.pane.reset(slot, &self.empty_state);
    }

    /// Returns which groups are not empty, or `None` if groups cannot become empty.
    fn non_empty(&self, results: &[ArrayRef], rows: usize) -> Option<BooleanArray> {
        if self.is_scalar || self.operation.is_none() {
            return None;
        }
        let counts = results.last()?.as_primitive::<Int64Type>().values();
        Some((0..rows).map(|row| Some(counts[row] > 0)).collect())
    }

    /// Reports the groups that have lost a row or a value which they never had.
    fn report_unmatched(&self, slots: &[u32], results: &[ArrayRef], output: &mut Output) {
        let Some(counts) = self.operation.and(results.last()) else {
            return;
        };
        let groups = slots.iter().zip(counts.as_primitive::<Int64Type>().values());
        let mut unmatched = groups.filter(|(slot, count)| **count < 0 || self.pane.has_unmatched(**slot));
        if let Some((first, _)) = unmatched.next() {
            output.count_unmatched(1 + unmatched.count(), &self.pane.groups.keys().columns(&[*first]));
        }
    }

    /// Emits the changelog rows for `previous_results`.
    fn emit(&mut self, previous_results: &ChangedGroups, output: &mut Output) -> Result<(), OperatorError> {
        let slots = &previous_results.slots;
        let after: Vec<ArrayRef> = self.pane.results(slots).collect();
        self.report_unmatched(slots, &after, output);
        let exists = self.non_empty(&after, slots.len());
        let exists =
            |row: usize| self.pane.groups.has_time(slots[row]) && exists.as_ref().is_none_or(|mask| mask.value(row));
        let visible = self.schema.fields().len() - 1 - self.spec.keys.len();
        let (mut indices, mut rows, mut operations) = (Vec::new(), Vec::new(), Vec::new());
        let mut add = |source: usize, row: usize, operation: i8| {
            indices.push((source, row));
            rows.push(slots[row]);
            operations.push(operation);
        };
        let mut deleted = Vec::new();
        match &previous_results.before {
            None => (0..slots.len()).for_each(|row| match exists(row) {
                true => add(0, row, INSERT),
                false => deleted.push(slots[row]),
            }),
            Some(before) => {
                let existed_before = self.non_empty(before, slots.len());
                let differs = rows_differ(&before[..visible], &after[..visible], slots.len())?;
                for row in 0..slots.len() {
                    let had_row = existed_before.as_ref().is_none_or(|mask| mask.value(row));
                    let has_row = exists(row);
                    if had_row && has_row && !differs[row] {
                        continue;
                    }
                    if had_row {
                        add(1, row, DELETE);
                    }
                    if has_row {
                        add(0, row, INSERT);
                    } else {
                        deleted.push(slots[row]);
                    }
                }
            }
        }
        if !rows.is_empty() {
            let mut columns = self.pane.groups.keys().columns(&rows);
            for index in 0..visible {
                let now = &after[index];
                let column = match &previous_results.before {
                    None if rows.len() == slots.len() => Ok(now.clone()),
                    None => interleave(&[&**now], &indices),
                    Some(before) => interleave(&[&**now, &*before[index]], &indices),
                };
                columns.push(column?);
            }
            output.emit(changes::batch(&self.schema, columns, operations)?);
        }
        self.deleted_count += deleted.len();
        deleted.into_iter().for_each(|slot| self.delete(slot));
        Ok(())
    }

    /// Drops the keys of deleted groups once they are the majority. Call only directly after a snapshot.
    fn compact(&mut self) {
        // A compaction copies the values of all groups, and the next change of a group writes them again.
        if self.deleted_count * 2 <= self.pane.groups.len() || self.deleted_count * 4 <= self.pane.entries() {
            return;
        }
        let groups = &self.pane.groups;
        let live = (0..groups.len()).filter(|slot| groups.has_time(*slot as u32));
        let mut pane = Pane::new(&self.spec);
        pane.merge(&self.pane, live.clone());
        for (new, old) in (0..).zip(live) {
            pane.groups.set_time(new, groups.time(old as u32));
        }
        self.pane = pane;
        self.deleted_count = 0;
    }

    fn deserialize(&mut self, block: &[u8], is_old_format: bool) -> Option<()> {
        let mut reader = Reader(block);
        if is_old_format {
            // Skip the start of the only slice.
            reader.i64()?;
        }
        while !reader.is_empty() {
            let slot = self.pane.deserialize_key(&mut reader)?;
            let updated_at = if is_old_format { UNKNOWN } else { reader.u32()? };
            self.deleted_count += usize::from(updated_at == DELETED);
            self.pane.groups.set_time(slot, updated_at);
            match updated_at {
                DELETED => self.pane.reset(slot, &self.empty_state),
                _ => self.pane.deserialize_accumulators(slot as usize, &mut reader)?,
            }
        }
        Some(())
    }
}

/// Returns, for each row, whether it differs between two sets of columns.
fn rows_differ(one: &[ArrayRef], other: &[ArrayRef], rows: usize) -> Result<Vec<bool>, OperatorError> {
    let mut differs = vec![false; rows];
    for (one, other) in one.iter().zip(other) {
        let found = distinct(one, other)?;
        for (differs, found) in differs.iter_mut().zip(found.values()) {
            *differs |= found;
        }
    }
    Ok(differs)
}

impl Operator for UpdatingAggregate {
    fn owns(&mut self, groups: Range<usize>) {
        self.owns_scalar_group = groups.contains(&usize::from(key::group(0)));
    }

    fn batch(&mut self, port: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        if port == PARTIALS_PORT {
            let count = self.spec.keys.len();
            let keys: Vec<usize> = (0..count).collect();
            key::hashes(&batch, &keys, &mut self.hashes);
            self.pane.find(&batch.columns()[..count], &self.hashes);
            self.save_previous();
            let partials = batch.column(count + 1).as_binary();
            return self.pane.merge_partials(&self.spec, partials).ok_or_else(corrupt_state);
        }
        key::hashes(&batch, &self.spec.keys, &mut self.hashes);
        self.pane.find(&columns_of(&batch, &self.spec.keys), &self.hashes);
        self.save_previous();
        let operations = self
            .operation
            .map(|column| batch.column(column).as_primitive::<Int8Type>());
        let input = Input {
            batch: &batch,
            hashes: &self.hashes,
            times: &[],
            operations: operations.map_or(&[], |operations| operations.values()),
        };
        self.pane.accumulate(&self.spec, &input);
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        Ok(self.expiry.as_mut().map(|expiry| expiry.clock(now_ms)))
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        if self.is_scalar && self.owns_scalar_group && self.pane.groups.is_empty() {
            self.pane.find(&[], &[0]);
            self.save_previous();
        }
        self.expire();
        if std::mem::take(&mut self.has_unemitted) {
            let all: Vec<u32> = (0..self.pane.groups.len() as u32).collect();
            let previous_results = |slots: &[u32]| ChangedGroups {
                slots: slots.to_vec(),
                before: None,
            };
            self.previous_results = all.chunks(ROWS_MAX).map(previous_results).collect();
        }
        let mut emitted = 0;
        while emitted < GROUPS_PER_CALL
            && let Some(previous_results) = self.previous_results.pop()
        {
            emitted += previous_results.slots.len();
            self.emit(&previous_results, output)?;
        }
        Ok(())
    }

    fn is_ending(&self) -> bool {
        !self.previous_results.is_empty()
    }

    fn combiner(&self) -> Option<Combiner> {
        match self.operation {
            Some(_) => None,
            None => Combine::combiner(&self.spec, None, Arc::new(BEGINNING.into())),
        }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let version = self.operation.map_or(FORMAT_VERSION, |_| CHANGELOG_FORMAT_VERSION);
        if writer.is_base() || !self.pane.groups.changed().is_empty() {
            writer.header(|bytes| bytes.push(version));
            self.pane.snapshot_with_times(writer);
            self.compact();
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        let is_old_format =
            check_version(part, FORMAT_VERSION).or_else(|_| check_version(part, CHANGELOG_FORMAT_VERSION))?;
        self.has_unemitted |= is_old_format;
        for (_, block) in &part.blocks {
            self.deserialize(block, is_old_format).ok_or_else(corrupt_state)?;
        }
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        !self.has_unemitted
    }

    fn state_bytes(&self) -> usize {
        self.pane.bytes()
    }

    fn state_entries(&self) -> usize {
        self.pane.entries()
    }
}
