//! Evaluation of the DEFINE conditions and MEASURES of MATCH_RECOGNIZE. A *term* is a value that they read from a
//! match, such as `LAST(A.price)`. Terms are gathered into columns, over which the conditions are evaluated.

use std::cmp::Ordering;
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, TimestampMillisecondArray};
use arrow_buffer::BooleanBuffer;

use super::terms::{Argument, Terms};
use super::{ConditionKind, Evaluator, MatchView};
use crate::batch::{RecordBatch, Schema, SchemaRef, batch_with_rows, type_name};
use crate::operators::groups::{RowFormat, canonical_doubles};
use crate::operators::{OperatorError, Output};
use crate::plan::{Condition, Pattern, Progress, Term};
use crate::state::codec::{Reader, put_bytes};

#[derive(Debug)]
pub(crate) struct Expressions {
    schema: SchemaRef,
    fingerprint: u32,
    order: Vec<usize>,
    order_format: RowFormat,
    terms: Terms,
    /// Each variable's two conditions, with the schemas of their terms. The row condition reads only a row and its
    /// neighbours. The match condition also depends on the variables that earlier rows matched.
    conditions: Vec<[Option<(Condition, SchemaRef)>; 2]>,
    measures: Vec<Term>,
}

impl Expressions {
    pub(crate) fn new(input: &Schema, schema: SchemaRef, pattern: &Pattern) -> Expressions {
        let data_type = |column: usize| input.field(column).data_type().clone();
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
            terms: Terms::new(input, pattern),
            conditions: conditions.collect(),
            measures: pattern.measures.clone(),
        }
    }

    fn columns(&self, terms: &[Term], views: &[MatchView<'_>]) -> Result<Vec<ArrayRef>, OperatorError> {
        terms.iter().map(|term| self.terms.column(term, views)).collect()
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
        let arguments: Vec<_> = self.terms.arguments.iter().map(encode).collect();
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
        let batch = batch_with_rows(schema, self.columns(&condition.terms, views)?, views.len())?;
        let results = condition.expr.try_evaluate(&batch)?;
        let values = results.as_boolean().values();
        Ok(results
            .nulls()
            .map_or_else(|| values.clone(), |nulls| values & nulls.inner()))
    }

    fn signatures(&self, views: &[MatchView<'_>]) -> Result<Option<Vec<Vec<u8>>>, OperatorError> {
        let mut signatures = vec![Vec::new(); views.len()];
        for (variable, [_, match_condition]) in self.conditions.iter().enumerate() {
            for term in match_condition.iter().flat_map(|(condition, _)| &condition.terms) {
                self.terms.extend_signatures(term, variable, views, &mut signatures)?;
            }
        }
        Ok(Some(signatures))
    }

    fn emit(
        &mut self,
        keys: Vec<ArrayRef>,
        matches: &[MatchView<'_>],
        output: &mut Output,
    ) -> Result<(), OperatorError> {
        let mut columns = keys;
        columns.extend(self.columns(&self.measures, matches)?);
        let times = matches.iter().map(|view| view.time(view.current()));
        columns.push(Arc::new(TimestampMillisecondArray::from_iter_values(times)));
        output.emit(RecordBatch::try_new(Arc::clone(&self.schema), columns)?);
        Ok(())
    }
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
    // The stored times of one kind of order mean nothing in another.
    let times = match (pattern.rules.progress, pattern.time) {
        (Progress::Watermark, _) => "",
        (Progress::ProcessingTime, _) => ";processing time",
        (Progress::EndOfInput, Some(_)) => ";sort key",
        (Progress::EndOfInput, None) => ";no time",
    };
    crc32c::crc32c((parts.join(";") + times).as_bytes())
}
