//! PostgreSQL entry points for the targets in `tests/fuzz`.

use tokio_postgres::types::Type;

use super::super::catalog::TableColumn;
use super::super::decode::{ColumnDecoder, Conversion};
use super::pgoutput::{self, Message, Value};
use crate::batch::{RecordBatch, SchemaRef};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;

/// Parses a message of the replication stream, and returns the values of its tuples.
pub fn parse(bytes: &[u8]) -> Option<Vec<Option<&[u8]>>> {
    let Message::Change { old, new, .. } = pgoutput::parse(bytes)? else {
        return Some(Vec::new());
    };
    let values = old.map(|old| old.values).into_iter().chain(new).flatten();
    let content = |value| match value {
        Value::Binary(bytes) | Value::Text(bytes) => Some(bytes),
        Value::Null | Value::Unchanged => None,
    };
    Some(values.map(content).collect())
}

/// Converts values to rows of one column. Returns them with the number of rejected values, if the types are compatible.
pub fn decode(type_oid: u32, schema: &SchemaRef, values: &[Option<&[u8]>]) -> Option<(RecordBatch, usize)> {
    let source = TableColumn::built_in(&Type::from_oid(type_oid)?);
    let mut decoder = ColumnDecoder::new(&source, schema.field(0), Conversion::Exact).ok()?;
    let mut rows = BatchBuilder::new(schema, &Patterns::default()).ok()?;
    let mut rejected = 0;
    for value in values {
        if decoder.append(&mut rows, 0, *value).and_then(|()| rows.end()).is_err() {
            rows.roll_back();
            rejected += 1;
        }
    }
    Some((rows.take(), rejected))
}
