//! Makes pairs: finds for each row of a batch those of the other side that may be its partners, makes the columns of many pairs
//! at once, and keeps those that are true.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::Float64Type;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, UInt32Array, new_null_array};
use arrow_buffer::{BooleanBuffer, NullBuffer};
use arrow_select::filter::{filter_record_batch, prep_null_mask_filter};
use arrow_select::take::take;

use super::kept::Kept;
use crate::batch::{DataType, EventTime, ROWS_MAX, SchemaRef};
use crate::compare;
use crate::expr::Expr;
use crate::key;
use crate::operator::{Fault, Output};

/// The left side of a join.
pub(super) const LEFT: usize = 0;

/// A batch of one side whose rows look for partners, none of which has a key that is NULL.
#[derive(Debug)]
pub(super) struct Seekers<'a> {
    pub(super) side: usize,
    pub(super) batch: &'a RecordBatch,
    pub(super) hashes: &'a [u64],
    /// The rows' times and how much later a partner may be: at least, and at most. None where times do not matter.
    pub(super) near: Option<(&'a [i64], i64, i64)>,
    /// Rows of the other side that are over by this watermark are no partners, even if they are still there.
    pub(super) watermark: EventTime,
}

/// What a pair is made of, and when it is one.
#[derive(Debug)]
pub(super) struct Pairs {
    schema: SchemaRef,
    /// How many columns are the left side's.
    left: usize,
    /// Columns of the output that must be equal and may not be, though the hashes of the keys are.
    unproven: Vec<(usize, usize)>,
    condition: Option<Expr>,
    /// Rows of the seekers, each with the row of the other side that is looked at next.
    candidates: Vec<(u32, u32)>,
    found: Vec<(u32, u32)>,
}

impl Pairs {
    /// Pairs of rows of two schemas, as rows of a third, which has the columns of the one and then those of the other.
    pub(super) fn new(
        inputs: [&SchemaRef; 2],
        schema: SchemaRef,
        keys: [&[usize]; 2],
        condition: Option<Expr>,
    ) -> Pairs {
        let left = inputs[0].fields().len();
        let equal = keys[0].iter().zip(keys[1]).map(|(one, other)| (*one, left + other));
        let proven = match keys {
            [&[one], &[other]] => {
                let (one, other) = (inputs[0].field(one).data_type(), inputs[1].field(other).data_type());
                one == other && proves(one)
            }
            _ => false,
        };
        Pairs {
            left,
            unproven: equal.filter(|_| !proven).collect(),
            condition,
            schema,
            candidates: Vec::new(),
            found: Vec::new(),
        }
    }

    /// Gives out all pairs of the seekers with rows of the other side. Those that have found a partner are marked there, and in
    /// `matched`, unless it is empty.
    pub(super) fn find(
        &mut self,
        seekers: &Seekers<'_>,
        others: &mut Kept,
        matched: &mut [bool],
        output: &mut Output,
    ) -> Result<(), Fault> {
        let newest = seekers.hashes.iter().map(|&hash| others.newest(hash));
        let mut candidates = std::mem::take(&mut self.candidates);
        candidates.clear();
        candidates.extend((0..).zip(newest).filter(|(_, row)| others.has(*row)));
        // One step of all chains after the other: the rows' places in memory are far apart, and waited for together.
        while !candidates.is_empty() {
            // No branch depends on these loads, so their cache misses overlap.
            let links = candidates.iter().map(|(_, row)| others.link(*row));
            std::hint::black_box(links.fold(0, |sum, link| sum ^ link.hash ^ link.time as u64));
            candidates.retain_mut(|(seeker, row)| {
                let link = others.link(*row);
                let place = *seeker as usize;
                if link.hash == seekers.hashes[place] && !others.is_over(link.time, seekers.watermark) {
                    let near = seekers.near.is_none_or(|(times, least, most)| {
                        let later = link.time.saturating_sub(times[place]);
                        least <= later && later <= most
                    });
                    if near {
                        self.found.push((*seeker, *row));
                    }
                }
                *row = others.older(*row);
                others.has(*row)
            });
            if self.found.len() >= ROWS_MAX {
                self.give(seekers, others, matched, output)?;
            }
        }
        self.candidates = candidates;
        self.give(seekers, others, matched, output)
    }

    /// Gives out those of the pairs found that are true.
    fn give(
        &mut self,
        seekers: &Seekers<'_>,
        others: &mut Kept,
        matched: &mut [bool],
        output: &mut Output,
    ) -> Result<(), Fault> {
        if self.found.is_empty() {
            return Ok(());
        }
        let rows = UInt32Array::from_iter_values(self.found.iter().map(|(seeker, _)| *seeker));
        let mine = seekers.batch.columns().iter().map(|column| take(column, &rows, None));
        let mut columns = mine.collect::<Result<Vec<_>, _>>().map_err(defect)?;
        let theirs = others.columns(self.found.iter().map(|(_, row)| *row));
        if seekers.side == LEFT {
            columns.extend(theirs);
        } else {
            columns.splice(0..0, theirs);
        }
        let batch = self.batch(columns, self.found.len())?;
        let chosen = self.chosen(&batch)?;
        for (pair, (seeker, row)) in self.found.drain(..).enumerate() {
            if chosen.as_ref().is_none_or(|chosen| chosen.value(pair)) {
                others.set_matched(row);
                if let Some(matched) = matched.get_mut(seeker as usize) {
                    *matched = true;
                }
            }
        }
        output.give(match chosen {
            Some(chosen) => filter_record_batch(&batch, &chosen).map_err(defect)?,
            None => batch,
        });
        Ok(())
    }

    pub(super) fn batch(&self, columns: Vec<ArrayRef>, rows: usize) -> Result<RecordBatch, Fault> {
        let options = RecordBatchOptions::new().with_row_count(Some(rows));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &options).map_err(defect)
    }

    /// Which pairs are true; none where all are.
    pub(super) fn chosen(&self, pairs: &RecordBatch) -> Result<Option<BooleanArray>, Fault> {
        let mut chosen: Option<BooleanArray> = None;
        for &(one, other) in &self.unproven {
            let equal = equal(pairs.column(one), pairs.column(other))?;
            chosen = Some(match chosen {
                Some(chosen) => both(&chosen, &equal),
                None => equal,
            });
        }
        if let Some(condition) = &self.condition {
            let holds = condition.evaluate(pairs);
            let holds = holds
                .as_boolean_opt()
                .ok_or_else(|| Fault(format!("{condition} is not a condition")))?;
            let holds = match holds.null_count() {
                0 => holds.clone(),
                _ => prep_null_mask_filter(holds),
            };
            chosen = Some(match chosen {
                Some(chosen) => both(&chosen, &holds),
                None => holds,
            });
        }
        Ok(chosen.filter(|chosen| chosen.true_count() < chosen.len()))
    }

    /// Gives out rows of one side without a partner: with NULL for the columns of the other.
    pub(super) fn give_alone(
        &self,
        side: usize,
        columns: Vec<ArrayRef>,
        rows: usize,
        output: &mut Output,
    ) -> Result<(), Fault> {
        let fields = self.schema.fields();
        let nulls = |fields: &[Arc<crate::batch::Field>]| -> Vec<ArrayRef> {
            let column = |field: &Arc<crate::batch::Field>| new_null_array(field.data_type(), rows);
            fields.iter().map(column).collect()
        };
        let columns = match side {
            LEFT => [columns, nulls(&fields[self.left..])].concat(),
            _ => [nulls(&fields[..self.left]), columns].concat(),
        };
        output.give(self.batch(columns, rows)?);
        Ok(())
    }
}

/// Whether the keys of all rows have one hash.
pub(super) fn has_only_hash(batch: &RecordBatch, keys: &[usize], hash: u64) -> bool {
    let mut hashes = Vec::new();
    key::hashes(batch, keys, &mut hashes);
    hashes.iter().all(|other| *other == hash)
}

/// Whether different values of a type have different hashes.
fn proves(data_type: &DataType) -> bool {
    matches!(
        data_type,
        DataType::Int64 | DataType::Int32 | DataType::Timestamp(..) | DataType::Float64 | DataType::Boolean
    )
}

/// Where both are true; neither has a NULL.
fn both(one: &BooleanArray, other: &BooleanArray) -> BooleanArray {
    (one.values() & other.values()).into()
}

/// Whether values without NULL are equal, as their hashes see it.
fn equal(one: &ArrayRef, other: &ArrayRef) -> Result<BooleanArray, Fault> {
    if let (Some(one), Some(other)) = (
        one.as_primitive_opt::<Float64Type>(),
        other.as_primitive_opt::<Float64Type>(),
    ) {
        let equal = |row: usize| {
            let (one, other) = (one.value(row), other.value(row));
            one == other || (one.is_nan() && other.is_nan())
        };
        return Ok(BooleanBuffer::collect_bool(one.len(), equal).into());
    }
    compare::equal(one, other).map_err(defect)
}

/// Splits rows with a NULL in one of some columns off: returns the others, and them.
pub(super) fn split_nulls(batch: RecordBatch, columns: &[usize]) -> Result<(RecordBatch, Option<RecordBatch>), Fault> {
    let nulls = columns.iter().fold(None, |nulls: Option<NullBuffer>, &column| {
        NullBuffer::union(nulls.as_ref(), batch.column(column).nulls())
    });
    let Some(nulls) = nulls.filter(|nulls| nulls.null_count() > 0) else {
        return Ok((batch, None));
    };
    let valid = BooleanArray::new(nulls.into_inner(), None);
    split(&batch, &valid).map(|(valid, null)| (valid, Some(null)))
}

/// Splits a batch in the rows for which something is true, and the others.
pub(super) fn split(batch: &RecordBatch, chosen: &BooleanArray) -> Result<(RecordBatch, RecordBatch), Fault> {
    let others = BooleanArray::new(!chosen.values(), None);
    let part = |chosen: &BooleanArray| filter_record_batch(batch, chosen).map_err(defect);
    Ok((part(chosen)?, part(&others)?))
}

pub(super) fn defect(error: arrow_schema::ArrowError) -> Fault {
    Fault(error.to_string())
}
