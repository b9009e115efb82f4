//! Evaluation of the DEFINE conditions and MEASURES of MATCH_RECOGNIZE. A *term* is a value that they read from a
//! match, such as `LAST(A.price)`. Terms are gathered into columns, over which the conditions are evaluated.
//!
//! Each input row is stored as a *record*: the sort key for equal event times, then each *argument* (a column that
//! terms read). Each value is length-prefixed, and in Arrow's row format.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, Int64Array, TimestampMillisecondArray};
use arrow_buffer::BooleanBuffer;

use super::{ConditionKind, Evaluator, MatchView};
use crate::batch::{DataType, ROWS_MAX, RecordBatch, Schema, SchemaRef, batch_with_rows, type_name};
use crate::operators::aggregate::accumulator::{self, AccumulatorInput};
use crate::operators::groups::{RowFormat, canonical_doubles};
use crate::operators::{OperatorError, Output};
use crate::plan::{Access, Aggregate, Condition, Pattern, Term, Variables};
use crate::state::codec::{Reader, put_bytes};

#[derive(Debug)]
pub(crate) struct Expressions {
    schema: SchemaRef,
    fingerprint: u32,
    order: Vec<usize>,
    order_format: RowFormat,
    arguments: Vec<Argument>,
    /// Each variable's two conditions, with the schemas of their terms. The row condition reads only a row and its
    /// predecessors. The match condition also depends on the variables that earlier rows matched.
    conditions: Vec<[Option<(Condition, SchemaRef)>; 2]>,
    measures: Vec<Term>,
}

/// A stored column.
#[derive(Debug)]
struct Argument {
    column: usize,
    data_type: DataType,
    format: RowFormat,
    null: Box<[u8]>,
}

impl Expressions {
    pub(crate) fn new(input: &Schema, schema: SchemaRef, pattern: &Pattern) -> Expressions {
        let data_type = |column: usize| input.field(column).data_type().clone();
        let argument = |&column: &usize| {
            let format = RowFormat::new([(data_type(column), false)]);
            Argument {
                column,
                data_type: data_type(column),
                null: format.null(),
                format,
            }
        };
        let with_schema = |condition: &Condition| {
            let fields: Vec<_> = condition.terms.iter().map(|term| term.field.clone()).collect();
            (condition.clone(), Arc::new(Schema::new(fields)))
        };
        let conditions = pattern.variables.iter().map(|variable| {
            [&variable.row_condition, &variable.match_condition].map(|condition| condition.as_ref().map(with_schema))
        });
        let order = pattern.order.iter();
        Expressions {
            schema,
            fingerprint: fingerprint(input, pattern),
            order: order.clone().map(|(column, _)| *column).collect(),
            order_format: RowFormat::new(order.map(|(column, descending)| (data_type(*column), descending.0))),
            arguments: pattern.arguments.iter().map(argument).collect(),
            conditions: conditions.collect(),
            measures: pattern.measures.clone(),
        }
    }

    /// Computes a term for each view (a partial or complete match).
    fn column(&self, term: &Term, views: &[MatchView<'_>]) -> ArrayRef {
        let variables = term.variables;
        let Some(argument) = term.argument else {
            let counts = views.iter().map(|view| view.count(variables) as i64);
            return Arc::new(Int64Array::from_iter_values(counts));
        };
        match term.access {
            Access::First(offset) => self.gather(argument, views, |view| view.first(variables, offset)),
            Access::Last(offset) => self.gather(argument, views, |view| view.last(variables, offset)),
            Access::Previous(offset) => {
                self.gather(argument, views, |view| view.last(variables, 0)?.checked_sub(offset))
            }
            Access::Aggregate(ref aggregate) => self.aggregate(aggregate, argument, variables, views),
        }
    }

    /// Reads an argument from one row of each view. It is NULL if there is no such row.
    fn gather(
        &self,
        argument: usize,
        views: &[MatchView<'_>],
        position: impl Fn(&MatchView<'_>) -> Option<usize>,
    ) -> ArrayRef {
        let Argument { format, null, .. } = &self.arguments[argument];
        let values = views.iter().map(|view| match position(view) {
            Some(position) => value(view.record(position), argument),
            None => &null[..],
        });
        format.columns(values).remove(0)
    }

    fn aggregate(
        &self,
        aggregate: &Aggregate,
        argument: usize,
        variables: Variables,
        views: &[MatchView<'_>],
    ) -> ArrayRef {
        let Argument { format, data_type, .. } = &self.arguments[argument];
        let mut accumulator = accumulator::new(aggregate, Some(data_type));
        accumulator.resize(views.len());
        let (mut ranges, mut slots, mut values) = (Vec::new(), Vec::new(), Vec::new());
        for (slot, view) in (0..).zip(views) {
            ranges.extend(view.ranges(variables));
            let positions = ranges.drain(..).rev().flatten();
            values.extend(positions.map(|position| value(view.record(position), argument)));
            slots.resize(values.len(), slot);
            if values.len() >= ROWS_MAX || slot as usize + 1 == views.len() {
                let column = format.columns(values.drain(..)).remove(0);
                accumulator.update(&slots, &AccumulatorInput::unfiltered(Some(&column)));
                slots.clear();
            }
        }
        accumulator.finish(&(0..views.len() as u32).collect::<Vec<_>>())
    }
}

impl Evaluator for Expressions {
    fn fingerprint(&self) -> u32 {
        self.fingerprint
    }

    fn encoder(&self, batch: &RecordBatch) -> impl FnMut(usize, &mut Vec<u8>) {
        let order = self.order.iter().map(|column| canonical_doubles(batch.column(*column)));
        let order = (!self.order.is_empty()).then(|| self.order_format.rows(&order.collect::<Vec<_>>()));
        let encode = |argument: &Argument| {
            argument
                .format
                .rows(std::slice::from_ref(batch.column(argument.column)))
        };
        let arguments: Vec<_> = self.arguments.iter().map(encode).collect();
        move |row, bytes| {
            put_bytes(bytes, order.as_ref().map_or(&[][..], |order| order.row(row).data()));
            for values in &arguments {
                put_bytes(bytes, values.row(row).data());
            }
        }
    }

    fn compare_ties(&self, one: &[u8], other: &[u8]) -> Ordering {
        Reader(one).bytes().cmp(&Reader(other).bytes())
    }

    fn test(
        &mut self,
        variable: usize,
        kind: ConditionKind,
        views: &[MatchView<'_>],
    ) -> Result<BooleanBuffer, OperatorError> {
        let Some((condition, schema)) = &self.conditions[variable][usize::from(kind == ConditionKind::Match)] else {
            return Ok(BooleanBuffer::new_set(views.len()));
        };
        let columns = condition.terms.iter().map(|term| self.column(term, views)).collect();
        let batch = batch_with_rows(schema, columns, views.len())?;
        let results = condition.expr.try_evaluate(&batch)?;
        let values = results.as_boolean().values();
        Ok(results
            .nulls()
            .map_or_else(|| values.clone(), |nulls| values & nulls.inner()))
    }

    fn emit(
        &mut self,
        keys: Vec<ArrayRef>,
        matches: &[MatchView<'_>],
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let mut columns = keys;
        columns.extend(self.measures.iter().map(|term| self.column(term, matches)));
        let times = matches.iter().map(|view| view.time(view.end() - 1));
        columns.push(Arc::new(TimestampMillisecondArray::from_iter_values(times)));
        output.emit(RecordBatch::try_new(Arc::clone(&self.schema), columns)?);
        Ok(())
    }
}

/// Returns the encoded value of an argument in a record.
fn value(record: &[u8], argument: usize) -> &[u8] {
    let mut reader = Reader(record);
    let value = std::iter::from_fn(|| reader.bytes()).nth(argument + 1);
    value.expect("a record has a value for each argument")
}

/// A checksum of the record layout. It covers the column names too, so that the stored values of one column are never
/// read as those of another.
fn fingerprint(input: &Schema, pattern: &Pattern) -> u32 {
    let describe = |column: &usize| {
        let field = input.field(*column);
        format!("{} {},", field.name(), type_name(field.data_type()))
    };
    let order = pattern.order.iter();
    let parts: [String; 3] = [
        pattern.partition.iter().map(describe).collect(),
        order
            .map(|(column, descending)| format!("{}{}", describe(column), descending.0))
            .collect(),
        pattern.arguments.iter().map(describe).collect(),
    ];
    crc32c::crc32c(parts.join(";").as_bytes())
}
