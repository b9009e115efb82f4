//! Evaluation of the *terms* of MATCH_RECOGNIZE: the values that DEFINE and MEASURES read from a match, such as
//! `LAST(A.price)`. A term is computed for a batch of *views*, each a partial or complete match with a current row.
//!
//! Each input row is stored as a *record*: the sort key for equal times, then each *argument* (a column that terms
//! read). Each value is length-prefixed, and in Arrow's row format.

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, Int64Array, StringArray};

use super::rows::{MatchView, Ranges};
use crate::batch::{DataType, Field, ROWS_MAX, Schema, batch_with_rows};
use crate::operators::OperatorError;
use crate::operators::aggregate::accumulator::{self, Accumulator, AccumulatorInput};
use crate::operators::groups::RowFormat;
use crate::plan::{Access, Aggregate, Index, Operand, Pattern, Term, Variables};
use crate::state::codec::{Reader, put_bytes};

#[derive(Debug)]
pub(super) struct Terms {
    pub(super) arguments: Vec<Argument>,
    /// The value of CLASSIFIER for each variable.
    classifiers: Vec<String>,
}

/// A stored column.
#[derive(Debug)]
pub(super) struct Argument {
    pub(super) column: usize,
    data_type: DataType,
    pub(super) format: RowFormat,
    null: Box<[u8]>,
}

/// A view, and the position of a row in its partition if there is such a row.
type ViewRow<'a> = (&'a MatchView<'a>, Option<usize>);

/// The argument and the filter of an aggregate.
type AggregateInput = [Option<ArrayRef>; 2];

impl Terms {
    pub(super) fn new(input: &Schema, pattern: &Pattern) -> Terms {
        let argument = |&column: &usize| {
            let data_type = input.field(column).data_type().clone();
            let format = RowFormat::new([(data_type.clone(), false)]);
            Argument {
                column,
                data_type,
                null: format.null(),
                format,
            }
        };
        let classifiers = pattern.variables.iter().map(|variable| variable.classifier.clone());
        Terms {
            arguments: pattern.arguments.iter().map(argument).collect(),
            classifiers: classifiers.collect(),
        }
    }

    /// Computes a term for each view.
    pub(super) fn column(&self, term: &Term, views: &[MatchView<'_>]) -> Result<ArrayRef, OperatorError> {
        if term.is_final {
            let views: Vec<MatchView<'_>> = views.iter().map(|view| view.at_last_row()).collect();
            return self.running_column(term, &views);
        }
        self.running_column(term, views)
    }

    fn running_column(&self, term: &Term, views: &[MatchView<'_>]) -> Result<ArrayRef, OperatorError> {
        match (&term.access, &term.argument) {
            (Access::Row { index, shift }, Some(argument)) => {
                self.navigate(argument, term.variables, *index, *shift, views)
            }
            (Access::Current, Some(argument)) => {
                self.operand(argument, views.iter().map(|view| (view, Some(view.current()))))
            }
            (Access::Aggregate(_), None) if term.filter.is_none() => Ok(counts(term.variables, views)),
            (Access::Aggregate(aggregate), _) if views.iter().any(|view| view.continues) => {
                self.running_aggregate(term, aggregate, views)
            }
            (Access::Aggregate(aggregate), _) => {
                let slots: Vec<u32> = (0..views.len() as u32).collect();
                Ok(self.accumulate(term, aggregate, views)?.finish(&slots))
            }
            (Access::IsMatched, _) | (_, None) => {
                let matched = views.iter().map(|view| Some(view.number > 0));
                Ok(Arc::new(matched.collect::<BooleanArray>()))
            }
        }
    }

    /// Appends to the signature of each partial match all that a term of the condition of `defined` can read from it,
    /// now or after further rows.
    pub(super) fn extend_signatures(
        &self,
        term: &Term,
        defined: usize,
        views: &[MatchView<'_>],
        signatures: &mut [Vec<u8>],
    ) -> Result<(), OperatorError> {
        let variables = term.variables;
        let mut operands = term.argument.iter().chain(&term.filter);
        let reads_classifier = operands.any(|operand| operand.contains(&Operand::Classifier));
        if variables == Variables::MAX && !reads_classifier {
            return Ok(());
        }
        let counts = views.iter().map(|view| view.count(variables));
        match (&term.access, &term.argument) {
            (&Access::Row { index, shift }, Some(argument)) => {
                let indices: Vec<Index> = match index {
                    Index::First(offset) => {
                        let counts = counts.map(|count| count.min(offset + 1).to_le_bytes());
                        counts
                            .zip(&mut *signatures)
                            .for_each(|(count, bytes)| bytes.extend(count));
                        vec![index]
                    }
                    // The row that is tested comes before these rows if it counts as one of the variables.
                    Index::Last(offset) => {
                        let depth = offset + usize::from(variables >> defined & 1 == 0);
                        (0..depth.min(counts.max().unwrap_or(0))).map(Index::Last).collect()
                    }
                };
                for index in indices {
                    append_values(&self.navigate(argument, variables, index, shift, views)?, signatures);
                    // NEXT can reach rows whose variables are still open.
                    if reads_classifier && shift > Some(0) {
                        for (view, bytes) in views.iter().zip(&mut *signatures) {
                            let open = row_of(view, variables, index).map(|row| view.end() - row);
                            let open = open.filter(|distance| Some(distance.cast_signed()) <= shift);
                            bytes.extend(open.unwrap_or(0).to_le_bytes());
                        }
                    }
                }
                // PREV can move from a later row back to one of the last rows.
                if reads_classifier && let Some(shift @ ..0) = shift {
                    for (view, bytes) in views.iter().zip(signatures) {
                        let rows = (view.start..view.end()).rev().take(shift.unsigned_abs());
                        bytes.extend(rows.filter_map(|row| view.variable(row)).map(|variable| variable as u8));
                    }
                }
            }
            (Access::Aggregate(aggregate), _) => {
                let accumulator = self.accumulate(term, aggregate, views)?;
                for (slot, bytes) in signatures.iter_mut().enumerate() {
                    accumulator.serialize(slot, bytes);
                }
            }
            (Access::Current | Access::IsMatched | Access::Row { .. }, _) => {}
        }
        Ok(())
    }

    fn navigate(
        &self,
        argument: &Operand,
        variables: Variables,
        index: Index,
        shift: Option<isize>,
        views: &[MatchView<'_>],
    ) -> Result<ArrayRef, OperatorError> {
        let mut row = None;
        let rows = views.iter().enumerate().map(|(number, view)| {
            let has_new_rows = || new_rows(views, number, variables).next().is_some();
            if !view.continues || matches!(index, Index::Last(_)) && has_new_rows() {
                row = row_of(view, variables, index);
            }
            let Some(shift) = shift else { return (view, row) };
            let shifted = row.and_then(|row| row.checked_add_signed(shift));
            (view, shifted.filter(|row| *row < view.rows.len()))
        });
        self.operand(argument, rows)
    }

    /// Reads an operand from rows. It is NULL if there is no such row.
    fn operand<'a>(
        &self,
        operand: &Operand,
        rows: impl Iterator<Item = ViewRow<'a>>,
    ) -> Result<ArrayRef, OperatorError> {
        Ok(match operand {
            Operand::Stored(argument) => {
                let Argument { format, null, .. } = &self.arguments[*argument];
                let values = rows.map(|(view, row)| row.map_or(&null[..], |row| value(view.record(row), *argument)));
                format.columns(values).remove(0)
            }
            Operand::Classifier => {
                let names = rows.map(|(view, row)| Some(&self.classifiers[view.variable(row?)?]));
                Arc::new(names.collect::<StringArray>())
            }
            Operand::MatchNumber => {
                let numbers = rows.map(|(view, row)| row.map(|_| view.number.cast_signed()));
                Arc::new(numbers.collect::<Int64Array>())
            }
            Operand::Computed(..) => self.compute(operand, &rows.collect::<Vec<_>>())?,
        })
    }

    fn compute(&self, operand: &Operand, rows: &[ViewRow<'_>]) -> Result<ArrayRef, OperatorError> {
        let Operand::Computed(expr, operands) = operand else {
            return self.operand(operand, rows.iter().copied());
        };
        let columns = operands.iter().map(|operand| self.compute(operand, rows));
        let columns: Vec<ArrayRef> = columns.collect::<Result<_, _>>()?;
        let field = |column: &ArrayRef| Field::new("", column.data_type().clone(), true);
        let schema = Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()));
        let values = expr.try_evaluate(&batch_with_rows(&schema, columns, rows.len())?)?;
        let is_missing: BooleanArray = rows.iter().map(|(_, row)| Some(row.is_none())).collect();
        Ok(arrow_select::nullif::nullif(&values, &is_missing)?)
    }

    fn accumulator(&self, term: &Term, aggregate: &Aggregate, slots: usize) -> Box<dyn Accumulator> {
        let data_type = term.argument.as_ref().map(|argument| match argument {
            Operand::Stored(argument) => &self.arguments[*argument].data_type,
            Operand::Classifier => &DataType::Utf8,
            Operand::MatchNumber => &DataType::Int64,
            Operand::Computed(expr, _) => expr.data_type(),
        });
        let mut accumulator = accumulator::new(aggregate, data_type);
        accumulator.resize(slots);
        accumulator
    }

    fn aggregate_input(&self, term: &Term, rows: &[ViewRow<'_>]) -> Result<AggregateInput, OperatorError> {
        let column = |operand: Option<&Operand>| operand.map(|operand| self.compute(operand, rows)).transpose();
        Ok([column(term.argument.as_ref())?, column(term.filter.as_ref())?])
    }

    /// Aggregates the rows of each view into a slot of its own. No view may continue another.
    fn accumulate(
        &self,
        term: &Term,
        aggregate: &Aggregate,
        views: &[MatchView<'_>],
    ) -> Result<Box<dyn Accumulator>, OperatorError> {
        let mut accumulator = self.accumulator(term, aggregate, views.len());
        let (mut rows, mut slots) = (Vec::new(), Vec::new());
        for slot in 0..views.len() {
            append_new_rows(views, slot, term.variables, &mut rows);
            slots.resize(rows.len(), slot as u32);
            if rows.len() >= ROWS_MAX || slot + 1 == views.len() {
                update(&mut *accumulator, &slots, &self.aggregate_input(term, &rows)?);
                rows.clear();
                slots.clear();
            }
        }
        Ok(accumulator)
    }

    /// Computes an aggregate for successive rows of the same matches, and reads each row once.
    fn running_aggregate(
        &self,
        term: &Term,
        aggregate: &Aggregate,
        views: &[MatchView<'_>],
    ) -> Result<ArrayRef, OperatorError> {
        let (mut rows, mut ends) = (Vec::new(), Vec::new());
        for number in 0..views.len() {
            append_new_rows(views, number, term.variables, &mut rows);
            ends.push(rows.len());
        }
        let input = self.aggregate_input(term, &rows)?;
        let mut accumulator = self.accumulator(term, aggregate, views.len());
        let (mut results, mut slot, mut start) = (Vec::<ArrayRef>::new(), 0, 0);
        for ((number, view), end) in (0..).zip(views).zip(ends) {
            slot = if view.continues { slot } else { number };
            let slice = |column: &Option<ArrayRef>| column.as_ref().map(|column| column.slice(start, end - start));
            let result = match results.last() {
                Some(unchanged) if view.continues && start == end => Arc::clone(unchanged),
                _ => {
                    update(
                        &mut *accumulator,
                        &vec![slot; end - start],
                        &input.each_ref().map(slice),
                    );
                    accumulator.finish(&[slot])
                }
            };
            results.push(result);
            start = end;
        }
        let results: Vec<&dyn Array> = results.iter().map(AsRef::as_ref).collect();
        Ok(arrow_select::concat::concat(&results)?)
    }
}

fn update(accumulator: &mut dyn Accumulator, slots: &[u32], [argument, filter]: &AggregateInput) {
    let input = AccumulatorInput {
        filter: filter.as_ref().map(AsArray::as_boolean),
        ..AccumulatorInput::unfiltered(argument.as_ref())
    };
    accumulator.update(slots, &input);
}

/// FIRST reads the whole match, also before its last row is the current one.
fn row_of(view: &MatchView<'_>, variables: Variables, index: Index) -> Option<usize> {
    match index {
        Index::First(offset) => view.at_last_row().first(variables, offset),
        Index::Last(offset) => view.last(variables, offset),
    }
}

/// The rows of `variables` in a view, latest first, without those of the view that it continues.
fn new_rows<'a>(views: &[MatchView<'a>], number: usize, variables: Variables) -> Ranges<'a> {
    let view = &views[number];
    let from = if view.continues {
        views[number - 1].end()
    } else {
        view.start
    };
    view.ranges_from(from, variables)
}

/// Appends [`new_rows`] in their order in the partition.
fn append_new_rows<'a>(views: &'a [MatchView<'a>], number: usize, variables: Variables, rows: &mut Vec<ViewRow<'a>>) {
    let first = rows.len();
    for range in new_rows(views, number, variables) {
        rows.extend(range.rev().map(|row| (&views[number], Some(row))));
    }
    rows[first..].reverse();
}

fn counts(variables: Variables, views: &[MatchView<'_>]) -> ArrayRef {
    let mut count = 0;
    let counts = views.iter().enumerate().map(|(number, view)| {
        let added: usize = new_rows(views, number, variables).map(|range| range.len()).sum();
        count = if view.continues { count + added } else { added };
        count as i64
    });
    Arc::new(Int64Array::from_iter_values(counts))
}

fn append_values(column: &ArrayRef, signatures: &mut [Vec<u8>]) {
    let values = RowFormat::new([(column.data_type().clone(), false)]).rows(std::slice::from_ref(column));
    for (value, bytes) in values.iter().zip(signatures) {
        put_bytes(bytes, value.data());
    }
}

/// Returns the encoded value of an argument in a record.
fn value(record: &[u8], argument: usize) -> &[u8] {
    let mut reader = Reader(record);
    let value = std::iter::from_fn(|| reader.bytes()).nth(argument + 1);
    value.expect("a record has a value for each argument")
}
