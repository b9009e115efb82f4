//! The probe phase of a hash join: looks up the rows of an incoming batch in the hash table of the other side, builds
//! the columns of the candidate pairs, and filters the pairs by the join condition.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, UInt32Array, new_null_array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_schema::FieldRef;
use arrow_select::filter::{filter_record_batch, prep_null_mask_filter};

use super::JoinSpec;
use super::buffer::{JoinBuffer, Link};
use crate::batch::{DataType, EventTime, ROWS_MAX, SchemaRef, batch_with_rows};
use crate::compare;
use crate::expr::Expr;
use crate::key;
use crate::operators::batches::{take_columns, types_of};
use crate::operators::{OperatorError, Output};

pub(super) const LEFT: usize = 0;

/// A batch that probes the other side. Its keys contain no NULL.
#[derive(Debug)]
pub(super) struct ProbeBatch<'a> {
    pub(super) side: usize,
    pub(super) batch: &'a RecordBatch,
    pub(super) hashes: &'a [u64],
    /// For an interval join: the event time of each row of the batch, and the minimum and maximum by which the time of
    /// a matching row may exceed it.
    pub(super) time_bounds: Option<(&'a [i64], i64, i64)>,
    /// Rows that have expired by this watermark do not match, even if they are still buffered.
    pub(super) watermark: EventTime,
}

/// Builds and filters the output rows of a join.
#[derive(Debug)]
pub(super) struct Matcher {
    schema: SchemaRef,
    left_width: usize,
    /// Pairs of key columns that must be compared, because equal hashes do not imply equal values.
    keys_to_compare: Vec<(usize, usize)>,
    /// The left and the right key column, if equal hashes imply identical values. Only one of them is gathered.
    pub(super) shared_key: Option<[usize; 2]>,
    condition: Option<Expr>,
    /// For each probing row whose hash chain is not exhausted: its index in the batch, and the index of the next
    /// buffered row to test.
    candidates: Vec<(u32, u32)>,
    /// The links of the candidates.
    links: Vec<Link>,
    hash_matches: Vec<(u32, u32)>,
}

impl Matcher {
    /// A matcher for pairs whose keys are known to be equal. `schema` has the columns of `left`, then those of the right
    /// input.
    pub(super) fn new(left: &SchemaRef, schema: &SchemaRef, condition: Option<&Expr>) -> Matcher {
        Matcher {
            schema: Arc::clone(schema),
            left_width: left.fields().len(),
            keys_to_compare: Vec::new(),
            shared_key: None,
            condition: condition.cloned(),
            candidates: Vec::new(),
            links: Vec::new(),
            hash_matches: Vec::new(),
        }
    }

    /// A matcher for pairs whose key hashes are equal, but whose keys may differ.
    pub(super) fn comparing_keys(spec: &JoinSpec) -> Matcher {
        let mut matcher = Matcher::new(&spec.inputs[LEFT], &spec.schema, spec.condition.as_ref());
        let [left, right] = [0, 1].map(|side| types_of(&spec.inputs[side], &spec.keys[side]));
        if left != right || !matches!(&left[..], [key] if has_injective_hash(key)) {
            let keys = spec.keys[0].iter().zip(&spec.keys[1]);
            matcher.keys_to_compare = keys.map(|(left, right)| (*left, matcher.left_width + right)).collect();
        } else if left != [DataType::Float64] {
            matcher.shared_key = Some([spec.keys[0][0], spec.keys[1][0]]);
        }
        matcher
    }

    /// Emits all matches between `probe` and `other_side`. `other_side` records which of its rows matched. `matched`
    /// records which probing rows matched, unless that slice is empty.
    pub(super) fn probe(
        &mut self,
        probe: &ProbeBatch<'_>,
        other_side: &mut JoinBuffer,
        matched: &mut [bool],
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        if other_side.len() == 0 {
            return Ok(());
        }
        if let (Some(sealed), Some(key)) = (&other_side.sealed, self.shared_key)
            && sealed.find(probe.batch.column(key[probe.side]), &mut self.hash_matches)
        {
            return self.emit(probe, other_side, matched, output);
        }
        self.start_chains(probe, other_side);
        while !self.candidates.is_empty() {
            match probe.time_bounds {
                None => self.advance_chains(probe, other_side, |_, _| true),
                Some((times, min_offset, max_offset)) => self.advance_chains(probe, other_side, |row, time| {
                    let offset = time.saturating_sub(times[row]);
                    (min_offset <= offset) & (offset <= max_offset) & !other_side.is_expired(time, probe.watermark)
                }),
            }
            if self.hash_matches.len() >= ROWS_MAX {
                self.emit(probe, other_side, matched, output)?;
            }
        }
        self.emit(probe, other_side, matched, output)
    }

    /// Makes the newest row of each bucket that may hold a match a candidate.
    fn start_chains(&mut self, probe: &ProbeBatch<'_>, other_side: &JoinBuffer) {
        let rows = (0..).zip(probe.hashes);
        self.candidates.clear();
        if let Some((times, min_offset, max_offset)) = probe.time_bounds {
            for ((row, &hash), time) in rows.zip(times) {
                let [first, last] =
                    [min_offset, max_offset].map(|offset| other_side.slice_of(time.saturating_add(offset)));
                self.candidates
                    .extend((first..=last).map(|slice| (row, other_side.newest(hash, slice))));
            }
        } else {
            self.candidates
                .extend(rows.map(|(row, &hash)| (row, other_side.newest(hash, 0))));
        }
        let mut kept = 0;
        for index in 0..self.candidates.len() {
            let candidate = self.candidates[index];
            self.candidates[kept] = candidate;
            kept += usize::from(other_side.contains(candidate.1));
        }
        self.candidates.truncate(kept);
    }

    /// Tests one row of every chain. No branch depends on a loaded link, so the cache misses of many chains overlap.
    fn advance_chains(
        &mut self,
        probe: &ProbeBatch<'_>,
        other_side: &JoinBuffer,
        is_in_bounds: impl Fn(usize, EventTime) -> bool,
    ) {
        self.links.clear();
        self.links
            .extend(self.candidates.iter().map(|(_, row)| *other_side.link(*row)));
        let (mut found, mut kept) = (self.hash_matches.len(), 0);
        self.hash_matches.resize(found + self.candidates.len(), (0, 0));
        for (index, link) in self.links.iter().enumerate() {
            let (probe_row, row) = self.candidates[index];
            let is_match =
                (link.hash == probe.hashes[probe_row as usize]) & is_in_bounds(probe_row as usize, link.time);
            self.hash_matches[found] = (probe_row, row);
            found += usize::from(is_match);
            self.candidates[kept] = (probe_row, link.older);
            kept += usize::from(other_side.contains(link.older));
        }
        self.hash_matches.truncate(found);
        self.candidates.truncate(kept);
    }

    /// Emits the candidate pairs that satisfy the join condition.
    fn emit(
        &mut self,
        probe: &ProbeBatch<'_>,
        other_side: &mut JoinBuffer,
        matched: &mut [bool],
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        if self.hash_matches.is_empty() {
            return Ok(());
        }
        let rows = UInt32Array::from_iter_values(self.hash_matches.iter().map(|(probe_row, _)| *probe_row));
        let mut columns = take_columns(probe.batch.columns(), &rows)?;
        let build_columns = other_side.columns_or(self.hash_matches.iter().map(|(_, row)| *row), |column| {
            let key = self.shared_key.filter(|key| key[1 - probe.side] == column)?;
            Some(Arc::clone(&columns[key[probe.side]]))
        });
        if probe.side == LEFT {
            columns.extend(build_columns);
        } else {
            columns.splice(0..0, build_columns);
        }
        let batch = self.batch(columns, self.hash_matches.len())?;
        let mask = self.filter_mask(&batch)?;
        if matched.is_empty() && !other_side.is_outer() {
            self.hash_matches.clear();
        }
        for (pair, (probe_row, row)) in self.hash_matches.drain(..).enumerate() {
            if mask.as_ref().is_none_or(|mask| mask.value(pair)) {
                other_side.set_matched(row);
                if let Some(matched) = matched.get_mut(probe_row as usize) {
                    *matched = true;
                }
            }
        }
        output.emit(match mask {
            Some(mask) => filter_record_batch(&batch, &mask)?,
            None => batch,
        });
        Ok(())
    }

    pub(super) fn batch(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, OperatorError> {
        Ok(batch_with_rows(&self.schema, columns, rows)?)
    }

    /// Evaluates key equality and the condition. Returns `None` if all pairs pass.
    pub(super) fn filter_mask(&self, pairs: &RecordBatch) -> Result<Option<BooleanArray>, OperatorError> {
        let mut masks = Vec::new();
        for &(left, right) in &self.keys_to_compare {
            masks.push(equal(pairs.column(left), pairs.column(right))?);
        }
        if let Some(condition) = &self.condition {
            let passes = condition.try_evaluate(pairs)?;
            let passes = passes
                .as_boolean_opt()
                .ok_or_else(|| OperatorError(format!("join condition {condition} is not BOOLEAN")))?;
            masks.push(match passes.null_count() {
                0 => passes.clone(),
                _ => prep_null_mask_filter(passes),
            });
        }
        // No mask contains NULL.
        let mask = masks
            .into_iter()
            .reduce(|all, mask| (all.values() & mask.values()).into());
        Ok(mask.filter(|mask| mask.true_count() < mask.len()))
    }

    /// Pads unmatched rows of one side with NULL for the other side.
    pub(super) fn pad(&self, side: usize, columns: &[ArrayRef], rows: usize) -> Result<RecordBatch, OperatorError> {
        let (left, right) = self.schema.fields().split_at(self.left_width);
        let null = |field: &FieldRef| new_null_array(field.data_type(), rows);
        let columns = match side {
            LEFT => columns.iter().cloned().chain(right.iter().map(null)).collect(),
            _ => left.iter().map(null).chain(columns.iter().cloned()).collect(),
        };
        self.batch(columns, rows)
    }

    /// Emits unmatched rows of one side, padded with NULL.
    pub(super) fn emit_unmatched(
        &self,
        side: usize,
        rows: &RecordBatch,
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        output.emit(self.pad(side, rows.columns(), rows.num_rows())?);
        Ok(())
    }
}

/// Returns true if the keys of all rows have this hash.
pub(super) fn has_uniform_hash(batch: &RecordBatch, keys: &[usize], hash: u64) -> bool {
    let mut hashes = Vec::new();
    key::hashes(batch, keys, &mut hashes);
    hashes.iter().all(|other| *other == hash)
}

/// Returns true if the hash is injective for a type.
fn has_injective_hash(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Int64 | DataType::Int32 | DataType::Timestamp(..) | DataType::Float64 | DataType::Boolean
    )
}

/// Compares arrays without NULL, consistently with their hashes.
fn equal(left: &ArrayRef, right: &ArrayRef) -> Result<BooleanArray, OperatorError> {
    if let (Some(left), Some(right)) = (
        left.as_primitive_opt::<Float64Type>(),
        right.as_primitive_opt::<Float64Type>(),
    ) {
        let equal = |row: usize| {
            let (left, right) = (left.value(row), right.value(row));
            left == right || (left.is_nan() && right.is_nan())
        };
        return Ok(BooleanBuffer::collect_bool(left.len(), equal).into());
    }
    Ok(compare::equal(left, right)?)
}

/// Splits a batch into the rows without and with NULL in `columns`.
pub(super) fn split_nulls(
    batch: RecordBatch,
    columns: &[usize],
) -> Result<(RecordBatch, Option<RecordBatch>), OperatorError> {
    let nulls = columns.iter().fold(None, |nulls: Option<NullBuffer>, &column| {
        NullBuffer::union(nulls.as_ref(), batch.column(column).nulls())
    });
    let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0) else {
        return Ok((batch, None));
    };
    let valid = BooleanArray::new(nulls.into_inner(), None);
    split(&batch, &valid).map(|(valid, null)| (valid, Some(null)))
}

/// Splits a batch into the rows that `mask` selects and the others.
pub(super) fn split(batch: &RecordBatch, mask: &BooleanArray) -> Result<(RecordBatch, RecordBatch), OperatorError> {
    let others = BooleanArray::new(!mask.values(), None);
    Ok((filter_record_batch(batch, mask)?, filter_record_batch(batch, &others)?))
}
