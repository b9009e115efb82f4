//! Groups rows by keys alone, and gives out at the end of each epoch what has changed: the row that a group had and the one that it
//! has. What happens to a group within an epoch makes one change, or none.
//!
//! ```text
//! common block of a part: 1 u8                                   a part of a version that answered at the end has another length
//! block of a key group:   key · touched u32 · what is computed   for each group; touched is 0 for one that has gone, without more
//! ```

use std::ops::Range;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int8Type, Int64Type};
use arrow_array::{ArrayRef, BooleanArray, RecordBatch};
use arrow_select::interleave::interleave;

use super::combine::Combine;
use super::pane::{Input, Pane, Shape};
use super::{COMBINED, corrupt_state};
use crate::batch::{DataType, ROWS_MAX, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::compare::distinct;
use crate::key;
use crate::operator::{Combiner, Fault, Operator, Output};
use crate::operators::expiry::{Expiry, GONE, UNKNOWN};
use crate::plan::{Aggregate, Function};
use crate::state::codec::Reader;
use crate::state::{Part, Writer};

/// The version of the state.
const FORMAT: u8 = 1;
/// So many groups are given out before others have their turn.
const PART_GROUPS: usize = 16 * ROWS_MAX;
/// So many groups must have gone for it to be worth while to forget them.
const GONE_MIN: usize = 4 * ROWS_MAX;

/// Groups that have changed in this epoch, and what was given out of them before; nothing for those that were not there.
#[derive(Debug)]
struct Noted {
    slots: Vec<u32>,
    before: Option<Vec<ArrayRef>>,
}

/// The operator.
#[derive(Debug)]
pub struct UpdatingAggregate {
    shape: Shape,
    schema: SchemaRef,
    /// The column that says what happened to the rows that come in.
    operation: Option<usize>,
    /// Whether all rows are one group, which is there though none comes.
    is_all: bool,
    owns_all: bool,
    pane: Pane,
    blank: Vec<u8>,
    noted: Vec<Noted>,
    /// Nothing was given out of the groups that were taken over.
    unsaid: bool,
    expiry: Option<Expiry>,
    /// When groups were touched last, where they expire.
    touched: Vec<u32>,
    gone: usize,
    hashes: Vec<u64>,
}

impl UpdatingAggregate {
    /// An operator that gives out rows of `schema` (keys, aggregates, what happened) for rows of `input`. Groups without rows for
    /// `ttl_ms` are forgotten.
    pub fn new(
        input: &SchemaRef,
        schema: SchemaRef,
        keys: &[usize],
        aggregates: &[Aggregate],
        is_all: bool,
        ttl_ms: Option<i64>,
    ) -> UpdatingAggregate {
        let data_type = |column: usize| input.field(column).data_type().clone();
        let operation = changes::are_in(input).then(|| input.fields().len() - 1);
        let mut aggregates: Vec<_> = aggregates
            .iter()
            .map(|aggregate| (aggregate.clone(), aggregate.argument.map(data_type)))
            .collect();
        if operation.is_some() {
            // Whether a group is there is for the number of its rows to say.
            let count = Aggregate {
                function: Function::Count,
                argument: None,
                distinct: false,
                filter: None,
                data_type: DataType::Int64,
            };
            aggregates.push((count, None));
        }
        let shape = Shape {
            keys: keys.to_vec(),
            key_types: keys.iter().map(|&key| data_type(key)).collect(),
            aggregates,
            has_retractions: operation.is_some(),
        };
        UpdatingAggregate {
            pane: Pane::new(&shape),
            blank: Pane::blank(&shape),
            shape,
            schema,
            operation,
            is_all,
            owns_all: false,
            noted: Vec::new(),
            unsaid: false,
            expiry: ttl_ms.map(Expiry::new),
            touched: Vec::new(),
            gone: 0,
            hashes: Vec::new(),
        }
    }

    /// Notes what was given out of the groups that rows have come for, unless that was done in this epoch. There were `known` groups
    /// before them.
    fn note(&mut self, known: usize) {
        let mut changed = Vec::new();
        self.pane.mark_new(&mut changed);
        let is_known = |slot: &u32| {
            let is_gone = self.touched.get(*slot as usize) == Some(&GONE);
            (*slot as usize) < known && !is_gone
        };
        let (before, new): (Vec<u32>, Vec<u32>) = changed.iter().partition(|slot| is_known(slot));
        if let Some(expiry) = &self.expiry {
            self.touched.resize(self.pane.groups.len(), GONE);
            let now = expiry.now();
            changed.iter().for_each(|&slot| self.touched[slot as usize] = now);
        }
        self.note_given(before);
        if !new.is_empty() {
            self.noted.push(Noted {
                slots: new,
                before: None,
            });
        }
    }

    /// Notes what groups are before they change.
    fn note_given(&mut self, slots: Vec<u32>) {
        if !slots.is_empty() {
            let before = Some(self.pane.results(&slots).collect());
            self.noted.push(Noted { slots, before });
        }
    }

    /// Forgets the groups that had no rows for long.
    fn expire(&mut self) {
        let Some(expiry) = &mut self.expiry else { return };
        let Some(over) = expiry.over() else { return };
        let now = expiry.now();
        let mut old = Vec::new();
        for (slot, touched) in (0..).zip(&mut self.touched) {
            match *touched {
                UNKNOWN => *touched = now,
                GONE => {}
                at if at <= over => old.push(slot),
                _ => {}
            }
        }
        for slots in old.chunks(ROWS_MAX) {
            self.note_given(slots.to_vec());
            self.pane.mark_all(slots);
            for &slot in slots {
                self.touched[slot as usize] = GONE;
                self.pane.reset(slot, &self.blank);
            }
        }
    }

    /// Whether groups with these results are there.
    fn are_there(&self, results: &[ArrayRef], rows: usize) -> Option<BooleanArray> {
        if self.is_all || self.operation.is_none() {
            return None;
        }
        let counts = results.last()?.as_primitive::<Int64Type>().values();
        Some((0..rows).map(|row| Some(counts[row] > 0)).collect())
    }

    /// Gives out what has changed of some groups.
    fn give(&mut self, noted: &Noted, output: &mut Output) -> Result<(), Fault> {
        let slots = &noted.slots;
        let after: Vec<ArrayRef> = self.pane.results(slots).collect();
        let is_there = self.are_there(&after, slots.len());
        let is_there = |row: usize| {
            self.touched.get(slots[row] as usize) != Some(&GONE)
                && is_there.as_ref().is_none_or(|there| there.value(row))
        };
        let visible = self.schema.fields().len() - 1 - self.shape.keys.len();
        let (mut places, mut rows, mut operations) = (Vec::new(), Vec::new(), Vec::new());
        let mut add = |of: usize, row: usize, operation: i8| {
            places.push((of, row));
            rows.push(slots[row]);
            operations.push(operation);
        };
        let mut gone = Vec::new();
        match &noted.before {
            None => (0..slots.len())
                .filter(|row| is_there(*row))
                .for_each(|row| add(0, row, INSERT)),
            Some(before) => {
                let was_there = self.are_there(before, slots.len());
                let differs = differing(&before[..visible], &after[..visible], slots.len())?;
                for row in 0..slots.len() {
                    let was = was_there.as_ref().is_none_or(|there| there.value(row));
                    let is = is_there(row);
                    if was && is && !differs[row] {
                        continue;
                    }
                    if was {
                        add(1, row, DELETE);
                    }
                    if is {
                        add(0, row, INSERT);
                    } else {
                        gone.push(slots[row]);
                    }
                }
            }
        }
        if !rows.is_empty() {
            let mut columns = self.pane.groups.columns(&rows);
            for place in 0..visible {
                let now = &after[place];
                let column = match &noted.before {
                    None if rows.len() == slots.len() => Ok(now.clone()),
                    None => interleave(&[&**now], &places),
                    Some(before) => interleave(&[&**now, &*before[place]], &places),
                };
                columns.push(column.map_err(defect)?);
            }
            output.give(changes::batch(&self.schema, columns, operations).map_err(defect)?);
        }
        self.gone += gone.len();
        if self.operation.is_some() {
            // Nothing is left of what was lost by rounding.
            gone.iter().for_each(|&slot| self.pane.reset(slot, &self.blank));
        }
        Ok(())
    }

    /// Forgets the keys of groups that have gone, when these are the most. Nothing may have changed since the last snapshot.
    fn tidy(&mut self) {
        if self.gone < GONE_MIN || self.gone * 2 < self.pane.groups.len() {
            return;
        }
        let all: Vec<u32> = (0..self.pane.groups.len() as u32).collect();
        let mut left = Vec::new();
        for slots in all.chunks(ROWS_MAX) {
            let there = self.written(slots);
            left.extend(slots.iter().zip(there).filter(|(_, touched)| *touched != GONE));
        }
        let mut pane = Pane::new(&self.shape);
        pane.merge(&self.pane, left.iter().map(|(slot, _)| **slot as usize));
        if self.expiry.is_some() {
            self.touched = left.iter().map(|(_, touched)| *touched).collect();
        }
        self.pane = pane;
        self.gone = 0;
    }

    /// What is written down of when groups were touched.
    fn written(&self, slots: &[u32]) -> Vec<u32> {
        let results: Vec<ArrayRef> = match self.operation {
            Some(_) => self.pane.results(slots).collect(),
            None => Vec::new(),
        };
        let there = self.are_there(&results, slots.len());
        let touched = |(row, slot): (usize, &u32)| match &there {
            Some(there) if !there.value(row) => GONE,
            _ => self.touched.get(*slot as usize).copied().unwrap_or(UNKNOWN),
        };
        slots.iter().enumerate().map(touched).collect()
    }

    fn get(&mut self, block: &[u8], is_old: bool) -> Option<()> {
        let mut reader = Reader(block);
        if is_old {
            // The slice of time, of which there was one.
            reader.i64()?;
        }
        while !reader.is_empty() {
            let slot = self.pane.get_key(&mut reader)?;
            let touched = if is_old { UNKNOWN } else { reader.u32()? };
            if self.expiry.is_some() {
                self.touched.resize(self.pane.groups.len(), GONE);
                self.touched[slot as usize] = touched;
            }
            match touched {
                GONE => self.pane.reset(slot, &self.blank),
                _ => self.pane.get_accumulators(slot as usize, &mut reader)?,
            }
        }
        Some(())
    }
}

/// Which rows of some columns are not the same as those of others.
fn differing(one: &[ArrayRef], other: &[ArrayRef], rows: usize) -> Result<Vec<bool>, Fault> {
    let mut differs = vec![false; rows];
    for (one, other) in one.iter().zip(other) {
        let found = distinct(one, other).map_err(defect)?;
        for (differs, found) in differs.iter_mut().zip(found.values()) {
            *differs |= found;
        }
    }
    Ok(differs)
}

fn defect(error: arrow_schema::ArrowError) -> Fault {
    Fault(error.to_string())
}

impl Operator for UpdatingAggregate {
    fn owns(&mut self, groups: Range<usize>) {
        self.owns_all = groups.contains(&usize::from(key::group(0)));
    }

    fn batch(&mut self, port: usize, batch: RecordBatch, _: &mut Output) -> Result<(), Fault> {
        if batch.num_rows() == 0 {
            return Ok(());
        }
        let known = self.pane.groups.len();
        if port == COMBINED {
            let count = self.shape.keys.len();
            let keys: Vec<usize> = (0..count).collect();
            key::hashes(&batch, &keys, &mut self.hashes);
            self.pane.find(&batch.columns()[..count], &self.hashes);
            self.note(known);
            let partials = batch.column(count + 1).as_binary();
            return self
                .pane
                .merge_partials(&self.shape, partials)
                .ok_or_else(corrupt_state);
        }
        key::hashes(&batch, &self.shape.keys, &mut self.hashes);
        let column = |&key: &usize| batch.column(key).clone();
        let keys: Vec<ArrayRef> = self.shape.keys.iter().map(column).collect();
        self.pane.find(&keys, &self.hashes);
        self.note(known);
        let operations = self
            .operation
            .map(|column| batch.column(column).as_primitive::<Int8Type>());
        let input = Input {
            batch: &batch,
            hashes: &self.hashes,
            times: &[],
            operations: operations.map_or(&[], |operations| operations.values()),
        };
        self.pane.compute(&self.shape, &input);
        Ok(())
    }

    fn clock(&mut self, now_ms: i64, _: &mut Output) -> Result<Option<i64>, Fault> {
        Ok(self.expiry.as_mut().map(|expiry| expiry.clock(now_ms)))
    }

    fn end_epoch(&mut self, output: &mut Output) -> Result<(), Fault> {
        if self.is_all && self.owns_all && self.pane.groups.len() == 0 {
            self.pane.find(&[], &[0]);
            self.note(0);
        }
        self.expire();
        if std::mem::take(&mut self.unsaid) {
            let all: Vec<u32> = (0..self.pane.groups.len() as u32).collect();
            let noted = |slots: &[u32]| Noted {
                slots: slots.to_vec(),
                before: None,
            };
            self.noted = all.chunks(ROWS_MAX).map(noted).collect();
        }
        let mut given = 0;
        while given < PART_GROUPS
            && let Some(noted) = self.noted.pop()
        {
            given += noted.slots.len();
            self.give(&noted, output)?;
        }
        Ok(())
    }

    fn is_ending(&self) -> bool {
        !self.noted.is_empty()
    }

    fn combiner(&self) -> Option<Combiner> {
        match self.operation {
            Some(_) => None,
            None => Combine::combiner(&self.shape, None),
        }
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), Fault> {
        let slots = self.pane.take_changed(writer.is_base());
        if slots.is_empty() && !writer.is_base() {
            return Ok(());
        }
        writer.for_owners(|bytes| bytes.push(FORMAT));
        for slots in slots.chunk_by(|(one, _), (other, _)| one == other) {
            let of_group: Vec<u32> = slots.iter().map(|(_, slot)| *slot).collect();
            let touched = self.written(&of_group);
            writer.block(slots[0].0, |bytes| {
                for (slot, touched) in of_group.into_iter().zip(touched) {
                    self.pane.groups.put(slot as usize, bytes);
                    bytes.extend_from_slice(&touched.to_le_bytes());
                    if touched != GONE {
                        self.pane.put_accumulators(slot, bytes);
                    }
                }
            });
        }
        self.tidy();
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), Fault> {
        let is_old = part.common.iter().any(|block| block.len() != 1);
        if part.common.iter().any(|block| block.len() == 1 && block[0] != FORMAT) {
            return Err(Fault("its snapshot is of a later version".to_owned()));
        }
        self.unsaid |= is_old;
        for (_, block) in &part.blocks {
            self.get(block, is_old).ok_or_else(corrupt_state)?;
        }
        Ok(())
    }

    fn state_bytes(&self) -> usize {
        self.pane.bytes() + self.touched.capacity() * 4
    }
}
