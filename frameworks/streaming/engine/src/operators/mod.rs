//! The [`Operator`] trait, and the operators that execute a plan.

pub mod aggregate;
mod batches;
pub mod consolidate;
pub mod deduplicate;
mod distinct_texts;
pub mod final_rows;
pub(crate) mod groups;
pub mod join;
mod keyed;
pub(crate) mod merge;
pub(crate) mod migration;
mod operator;
pub mod over;
pub(crate) mod partition_order;
pub(crate) mod pattern;
pub(crate) mod restore;
pub(crate) mod row_buffer;
pub(crate) mod row_codec;
pub mod session;
mod snapshot;
pub mod stateless;
#[cfg(test)]
pub(crate) mod testing;
pub mod top;
pub(crate) mod ttl;
pub mod unnest;
#[cfg(test)]
mod updating_tests;
pub(crate) mod upsert;

pub use self::operator::{Combiner, Operator, OperatorError, Output};
pub(crate) use self::operator::{NULL_KEY, NULL_TIME, TOO_LATE, UNKNOWN_VALUE, UNMATCHED_RETRACTION, Warning};
#[allow(deprecated)]
pub use crate::deprecated::{deliver, first, settle};

/// Formats the rows of a batch, for tests.
#[cfg(test)]
pub(crate) fn rows_of(batch: &crate::batch::RecordBatch) -> Vec<String> {
    use arrow_cast::display::{ArrayFormatter, FormatOptions};
    let options = FormatOptions::default().with_null("NULL");
    let columns: Vec<_> = batch
        .columns()
        .iter()
        .map(|column| match column.data_type() {
            // Timestamps as numbers are short, and match the tests' reference results.
            arrow_schema::DataType::Timestamp(..) => arrow_cast::cast(column, &arrow_schema::DataType::Int64).unwrap(),
            _ => column.clone(),
        })
        .collect();
    let formatters: Vec<_> = columns
        .iter()
        .map(|column| ArrayFormatter::try_new(column, &options).unwrap())
        .collect();
    (0..batch.num_rows())
        .map(|row| {
            let values: Vec<_> = formatters
                .iter()
                .map(|formatter| formatter.value(row).to_string())
                .collect();
            values.join(" ")
        })
        .collect()
}
