//! Window functions whose results change: over a changelog, or in an order in which new rows can precede old ones.
//!
//! The changes of an epoch are applied at its end. Each changed partition is evaluated before and after that, and the
//! difference is emitted. Results are not stored. With a [`RankLimit`], only the rows within it are evaluated and, if
//! the input is append-only, stored.
//!
//! ```text
//! common block:    format version u8 (2)
//! key group block: for each partition, key · update time u32 · count u32 · rows
//! row:             columns, sort key first · length of the sort key u32 · arrival time u32 · multiplicity i64
//!                  (a delta has only the rows whose multiplicity changed)
//! ```

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, HashMap};

use arrow_array::{ArrayRef, RecordBatch, UInt32Array};

use super::evaluator::{Evaluator, encoded_row};
use crate::batch::{ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::expr::overflow;
use crate::operators::batches::{columns_of, take_columns, types_of};
use crate::operators::groups::RowFormat;
use crate::operators::keyed::Keyed;
use crate::operators::restore;
use crate::operators::ttl::{Expiry, UNKNOWN};
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::{Descending, OverCall, OverFunction, OverSettings, RankLimit};
use crate::state::codec::{Reader, put_bytes};
use crate::state::{Part, Writer};

const FORMAT_VERSION: u8 = 2;
/// The number of rows to evaluate before yielding to other operators.
const ROWS_PER_CALL: usize = 32 * ROWS_MAX;
/// The memory of a stored row without its bytes: its share of a tree node, and the overhead of its allocation.
const ROW_OVERHEAD_BYTES: usize = 64;
/// The memory of the first node of a tree.
const ROOT_BYTES: usize = 320;

/// The rows that the operator stores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Retention {
    /// All rows of a changelog, until they are retracted.
    UntilRetracted,
    /// All rows of append-only input. Each expires the TTL after its arrival.
    All,
    /// The rows of append-only input that are within the limit. A partition expires the TTL after its last row.
    WithinLimit,
}

/// Maintains the results of window functions, and emits their changes.
#[derive(Debug)]
pub(crate) struct UpdatingOver {
    schema: SchemaRef,
    partition: Vec<usize>,
    evaluator: Evaluator,
    /// The format of the sort columns, with which the evaluator's format begins.
    key_format: RowFormat,
    key_columns: Vec<usize>,
    /// The encoding in which output rows are compared.
    output_format: RowFormat,
    limit: Option<RankLimit>,
    retention: Retention,
    /// Without a TTL it is only a clock: a TTL that is set later applies to the stored rows too.
    expiry: Expiry,
    has_ttl: bool,
    partitions: Keyed<Partition>,
    /// The partitions that have pending changes.
    pending: Vec<u32>,
    is_ending: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    /// The columns, beginning with the sort key.
    bytes: Box<[u8]>,
    key_length: u32,
    /// Set only for [`Retention::All`].
    arrived_at: u32,
}

#[derive(Debug, Default)]
struct Partition {
    /// Each row with its multiplicity: insertions minus retractions.
    rows: BTreeMap<Row, i64>,
    row_bytes: usize,
    /// The changes of this epoch.
    pending: Vec<(Row, i64)>,
    /// The rows whose multiplicity changed since the last snapshot.
    dirty: Vec<Row>,
    /// True if any row that sorts after the last one is known to be beyond the limit.
    is_full: bool,
}

impl Row {
    fn key(&self) -> &[u8] {
        &self.bytes[..self.key_length as usize]
    }
}

impl Partition {
    fn add(&mut self, row: Row, delta: i64) {
        let bytes = row.bytes.len();
        match self.rows.entry(row) {
            Entry::Vacant(_) if delta == 0 => {}
            Entry::Vacant(entry) => {
                entry.insert(delta);
                self.row_bytes += bytes;
            }
            Entry::Occupied(entry) if *entry.get() + delta == 0 => {
                entry.remove();
                self.row_bytes -= bytes;
            }
            Entry::Occupied(mut entry) => *entry.get_mut() += delta,
        }
        if self.rows.is_empty() {
            // An emptied tree keeps its first node.
            (self.rows, self.is_full) = (BTreeMap::new(), false);
        }
    }

    fn multiplicity(&self, row: &Row) -> i64 {
        self.rows.get(row).copied().unwrap_or(0)
    }

    /// The sorted rows within `limit`, each with its number of copies.
    fn first_rows(&self, limit: Option<RankLimit>) -> impl Iterator<Item = (&Row, usize)> {
        let (mut count, mut rank, mut dense_rank, mut last_key) = (0, 0, 0, None);
        let rows = self.rows.iter().filter(|(_, multiplicity)| **multiplicity > 0);
        rows.map_while(move |(row, &multiplicity)| {
            if last_key.replace(row.key()) != Some(row.key()) {
                (rank, dense_rank) = (count + 1, dense_rank + 1);
            }
            let copies = match limit.map(|limit| (limit.function, limit.rank)) {
                Some((OverFunction::Number, last)) => multiplicity.min(last - count),
                Some((OverFunction::Rank, last)) if rank > last => 0,
                Some((OverFunction::DenseRank, last)) if dense_rank > last => 0,
                _ => multiplicity,
            };
            count += copies;
            (copies > 0).then_some((row, copies as usize))
        })
    }

    /// Removes the rows beyond `limit`. Snapshots do not record this, because a restore repeats it.
    fn trim(&mut self, limit: Option<RankLimit>) {
        for _ in self.first_rows(limit).count()..self.rows.len() {
            self.row_bytes -= self.rows.pop_last().map_or(0, |(row, _)| row.bytes.len());
            self.is_full = true;
        }
    }

    fn rejects(&self, key: &[u8]) -> bool {
        self.is_full && self.rows.last_key_value().is_none_or(|(last, _)| key > last.key())
    }

    /// Applies the pending changes, and keeps only the rows within `stored_limit`. Returns the number of retractions
    /// that matched no row.
    fn apply(&mut self, stored_limit: Option<RankLimit>) -> usize {
        let mut pending = std::mem::take(&mut self.pending);
        for (row, delta) in &pending {
            self.add(row.clone(), *delta);
        }
        let unmatched = pending
            .iter()
            .filter(|(row, delta)| *delta < 0 && self.multiplicity(row) < 0)
            .count();
        if stored_limit.is_some() {
            self.trim(stored_limit);
            pending.retain(|(row, delta)| *delta < 0 || self.rows.contains_key(row));
        }
        self.dirty.extend(pending.into_iter().map(|(row, _)| row));
        unmatched
    }

    fn serialize(&self, is_base: bool, bytes: &mut Vec<u8>) {
        let rows: Vec<(&Row, i64)> = match is_base {
            true => self.rows.iter().map(|(row, count)| (row, *count)).collect(),
            false => self.dirty.iter().map(|row| (row, self.multiplicity(row))).collect(),
        };
        bytes.extend_from_slice(&(rows.len() as u32).to_le_bytes());
        for (row, multiplicity) in rows {
            put_bytes(bytes, &row.bytes);
            bytes.extend_from_slice(&row.key_length.to_le_bytes());
            bytes.extend_from_slice(&row.arrived_at.to_le_bytes());
            bytes.extend_from_slice(&multiplicity.to_le_bytes());
        }
    }

    fn deserialize(&mut self, reader: &mut Reader<'_>) -> Option<()> {
        for _ in 0..reader.u32()? {
            let bytes = reader.bytes()?;
            let row = Row {
                bytes: bytes.into(),
                key_length: reader.u32().filter(|length| *length as usize <= bytes.len())?,
                arrived_at: reader.u32()?,
            };
            let delta = reader.i64()? - self.multiplicity(&row);
            self.add(row, delta);
        }
        Some(())
    }
}

impl UpdatingOver {
    /// `schema` has the columns of `input`, one column for each call, and the operation column.
    pub(crate) fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        partition: &[usize],
        order: &[(usize, Descending)],
        calls: &[OverCall],
        OverSettings { ttl_ms, limit }: OverSettings,
    ) -> UpdatingOver {
        let (key_format, key_columns) = RowFormat::sorted(input, order, 0);
        UpdatingOver {
            key_format,
            key_columns,
            partition: partition.to_vec(),
            evaluator: Evaluator::new(&changes::without(input), order, calls),
            output_format: RowFormat::for_schema(&changes::without(&schema)),
            schema,
            limit,
            retention: match (changes::has_operation_column(input), limit) {
                (true, _) => Retention::UntilRetracted,
                (false, None) => Retention::All,
                (false, Some(_)) => Retention::WithinLimit,
            },
            expiry: Expiry::new(ttl_ms.unwrap_or(i64::MAX)),
            has_ttl: ttl_ms.is_some(),
            partitions: Keyed::new(&types_of(input, partition)),
            pending: Vec::new(),
            is_ending: false,
        }
    }

    fn stored_limit(&self) -> Option<RankLimit> {
        self.limit.filter(|_| self.retention == Retention::WithinLimit)
    }

    /// Retracts the expired rows.
    fn expire(&mut self) {
        let Some(cutoff) = self.expiry.cutoff() else { return };
        for slot in 0..self.partitions.len() as u32 {
            if self.retention == Retention::WithinLimit && self.partitions.time(slot) <= UNKNOWN {
                self.partitions.touch(slot, self.expiry.now());
            }
            let updated_at = self.partitions.time(slot);
            let partition = &mut self.partitions[slot as usize];
            let is_expired = |(row, _): &(&Row, &i64)| match self.retention {
                Retention::UntilRetracted => false,
                Retention::All => row.arrived_at <= cutoff,
                Retention::WithinLimit => updated_at <= cutoff,
            };
            let expired = partition.rows.iter().filter(is_expired);
            let expired: Vec<(Row, i64)> = expired.map(|(row, count)| (row.clone(), -count)).collect();
            if partition.pending.is_empty() && !expired.is_empty() {
                self.pending.push(slot);
            }
            partition.pending.extend(expired);
        }
    }

    /// The current output columns of some partitions, unless they have no rows.
    fn evaluate(&self, slots: &[u32]) -> Result<Option<Vec<ArrayRef>>, OperatorError> {
        let rows = |slot: &u32| {
            let rows = self.partitions[*slot as usize].first_rows(self.limit);
            rows.flat_map(|(row, copies)| std::iter::repeat_n(&*row.bytes, copies))
        };
        Ok(self.evaluator.evaluate(slots.iter().map(rows))?)
    }

    /// Applies the pending changes of some partitions, and emits the changes of their results.
    fn update(&mut self, slots: &[u32], output: &mut Output) -> Result<(), OperatorError> {
        let before = overflow::uncounted(|| self.evaluate(slots))?;
        let stored_limit = self.stored_limit();
        for slot in slots {
            let unmatched = self.partitions[*slot as usize].apply(stored_limit);
            if !self.partitions[*slot as usize].dirty.is_empty() {
                self.partitions.mark(*slot);
            }
            if unmatched > 0 {
                output.count_unmatched(unmatched, &self.partitions.keys().columns(&[*slot]));
            }
        }
        let after = self.evaluate(slots)?;
        let encoded = [&before, &after].map(|columns| columns.as_ref().map(|columns| self.output_format.rows(columns)));
        let rows = |side: usize| encoded[side].iter().flatten().map(|row| row.data());
        let mut surplus: HashMap<&[u8], i64> = HashMap::new();
        for (side, sign) in [(0, -1), (1, 1)] {
            rows(side).for_each(|row| *surplus.entry(row).or_default() += sign);
        }
        for (side, (columns, operation)) in [(&before, DELETE), (&after, INSERT)].into_iter().enumerate() {
            let Some(columns) = columns else { continue };
            let is_change = |(_, row): &(u32, &[u8])| {
                let surplus = surplus
                    .get_mut(*row)
                    .filter(|count| count.signum() == i64::from(operation));
                surplus.map(|count| *count -= count.signum()).is_some()
            };
            let changed: Vec<u32> = (0..).zip(rows(side)).filter(is_change).map(|(row, _)| row).collect();
            for changed in changed.chunks(ROWS_MAX) {
                let columns = take_columns(columns, &UInt32Array::from(changed.to_vec()))?;
                output.emit(changes::batch(&self.schema, columns, vec![operation; changed.len()])?);
            }
        }
        Ok(())
    }
}

impl Operator for UpdatingOver {
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let slots = self.partitions.locate(&batch, &self.partition);
        let keys = self.key_format.rows(&columns_of(&batch, &self.key_columns));
        let rows = self.evaluator.encode(&batch);
        let (_, operations) = changes::split(batch);
        let (arrived_at, updated_at) = match self.retention {
            Retention::All => (self.expiry.now(), UNKNOWN),
            Retention::WithinLimit if self.has_ttl => (UNKNOWN, self.expiry.now()),
            _ => (UNKNOWN, UNKNOWN),
        };
        for (index, slot) in slots.into_iter().enumerate() {
            self.partitions.touch(slot, updated_at);
            let partition = &mut self.partitions[slot as usize];
            let key = encoded_row(&keys, index);
            if partition.rejects(key) {
                continue;
            }
            if partition.pending.is_empty() {
                self.pending.push(slot);
            }
            let row = Row {
                bytes: encoded_row(&rows, index).into(),
                key_length: key.len() as u32,
                arrived_at,
            };
            let sign = operations.as_ref().map_or(1, |all| all.value(index).signum());
            partition.pending.push((row, sign.into()));
        }
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, OperatorError> {
        Ok((self.retention != Retention::UntilRetracted).then(|| self.expiry.clock(now_ms)))
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), OperatorError> {
        self.expire();
        let mut total = 0;
        while total < ROWS_PER_CALL && !self.pending.is_empty() {
            let (mut slots, mut rows) = (Vec::new(), 0);
            while rows < ROWS_MAX
                && let Some(slot) = self.pending.pop()
            {
                let partition = &self.partitions[slot as usize];
                rows += partition.rows.len() + partition.pending.len();
                slots.push(slot);
            }
            self.update(&slots, output)?;
            total += rows;
        }
        self.is_ending = !self.pending.is_empty();
        Ok(())
    }

    fn is_ending(&self) -> bool {
        self.is_ending
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let is_base = writer.is_base();
        let is_live = |partitions: &Keyed<Partition>, slot: u32| !partitions[slot as usize].rows.is_empty();
        if is_base {
            self.partitions
                .iter_mut()
                .for_each(|partition| partition.dirty = Vec::new());
        }
        self.partitions.write_version(writer, FORMAT_VERSION);
        let slots = self.partitions.slots_to_write(is_base, is_live);
        self.partitions.write(writer, &slots, &[], |partitions, slot, bytes| {
            bytes.extend_from_slice(&partitions.time(slot).to_le_bytes());
            partitions[slot as usize].serialize(is_base, bytes);
            partitions[slot as usize].dirty = Vec::new();
        });
        if self.pending.is_empty() {
            self.partitions.compact(is_live);
        }
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        restore::require_version(part, FORMAT_VERSION)?;
        let stored_limit = self.stored_limit();
        restore::blocks(part, |reader| {
            restore::entries(reader, |reader| {
                let slot = self.partitions.restore_key(reader)? as usize;
                self.partitions.set_time(slot as u32, reader.u32()?);
                self.partitions[slot].deserialize(reader)?;
                if stored_limit.is_some() {
                    self.partitions[slot].trim(stored_limit);
                }
                Some(())
            })
        })
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        let stored = self.partitions.iter().filter(|partition| !partition.rows.is_empty());
        let rows = stored.map(|partition| ROOT_BYTES + partition.rows.len() * ROW_OVERHEAD_BYTES + partition.row_bytes);
        self.partitions.bytes() + rows.sum::<usize>()
    }

    fn state_entries(&self) -> usize {
        let entries = |partition: &Partition| 1 + partition.rows.len() + partition.pending.len();
        self.partitions.iter().map(entries).sum()
    }
}
