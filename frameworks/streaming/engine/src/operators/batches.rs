//! Batch helpers that operators share.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, UInt32Array};
use arrow_schema::ArrowError;
use arrow_select::take::{take, take_record_batch};

use crate::batch::{DataType, RecordBatch, SchemaRef};

pub(super) fn columns_of(batch: &RecordBatch, columns: &[usize]) -> Vec<ArrayRef> {
    columns.iter().map(|&column| Arc::clone(batch.column(column))).collect()
}

pub(super) fn types_of(schema: &SchemaRef, columns: &[usize]) -> Vec<DataType> {
    let data_type = |&column: &usize| schema.field(column).data_type().clone();
    columns.iter().map(data_type).collect()
}

/// Gathers rows by index from a batch that has at least one column.
pub(super) fn take_rows(batch: &RecordBatch, rows: Vec<u32>) -> RecordBatch {
    take_record_batch(batch, &UInt32Array::from(rows)).expect("the indices are within the batch")
}

/// Gathers rows by index from each column. A NULL index yields NULL.
pub(super) fn take_columns(columns: &[ArrayRef], rows: &UInt32Array) -> Result<Vec<ArrayRef>, ArrowError> {
    columns.iter().map(|column| take(column, rows, None)).collect()
}

/// Splits a batch by the key of each row. The parts are in key order.
pub(super) fn split_by<K: Ord>(batch: &RecordBatch, keys: impl Iterator<Item = K>) -> Vec<(K, RecordBatch)> {
    let mut rows: BTreeMap<K, Vec<u32>> = BTreeMap::new();
    for (row, key) in (0..).zip(keys) {
        rows.entry(key).or_default().push(row);
    }
    let part = |rows: Vec<u32>| match rows.len() == batch.num_rows() {
        true => batch.clone(),
        false => take_rows(batch, rows),
    };
    rows.into_iter().map(|(key, rows)| (key, part(rows))).collect()
}
