//! Arrow record batches, the unit of data in a job, and the column types of SQL. Schemas are known at planning time.

use std::fmt::Write as _;

use arrow_array::Array as _;
pub use arrow_array::RecordBatch;
use arrow_cast::display::{ArrayFormatter, FormatOptions};
pub use arrow_schema::{DataType, Field, Schema, SchemaRef, TimeUnit};

/// A point in event time, or a watermark: milliseconds since the Unix epoch.
pub type EventTime = i64;

/// The initial watermark.
pub const BEGINNING: EventTime = i64::MIN;
/// The watermark after the last row.
pub const END: EventTime = i64::MAX;

/// The usual maximum number of rows in a batch.
pub const ROWS_MAX: usize = 4_096;

/// Limit on the text of a row or of a rejected record in diagnostics.
pub(crate) const ROW_TEXT_BYTES_MAX: usize = 4_096;

/// The type of event times in batches.
pub const EVENT_TIME: DataType = DataType::Timestamp(TimeUnit::Millisecond, None);

/// The type TIMESTAMP(6): microseconds since the Unix epoch.
pub const TIMESTAMP_MICROS: DataType = DataType::Timestamp(TimeUnit::Microsecond, None);

/// The type TIME: microseconds since midnight, up to and including 24:00:00.
pub const TIME: DataType = DataType::Time64(TimeUnit::Microsecond);

/// The memory of a batch's rows. It counts only the sliced range of a buffer, which other batches may share.
pub(crate) fn sliced_bytes(batch: &RecordBatch) -> usize {
    let columns = batch.columns().iter();
    columns
        .map(|column| column.to_data().get_slice_memory_size().unwrap_or(0))
        .sum()
}

/// Returns the SQL name of a type.
pub fn type_name(data_type: &DataType) -> String {
    match data_type {
        DataType::Boolean => "BOOLEAN".into(),
        DataType::Int32 => "INT".into(),
        DataType::Int64 => "BIGINT".into(),
        DataType::Float64 => "DOUBLE".into(),
        DataType::Utf8 => "VARCHAR".into(),
        DataType::Timestamp(TimeUnit::Millisecond, None) => "TIMESTAMP".into(),
        &TIMESTAMP_MICROS => "TIMESTAMP(6)".into(),
        DataType::Decimal128(precision, scale) => format!("DECIMAL({precision}, {scale})"),
        DataType::Duration(TimeUnit::Millisecond) => "INTERVAL".into(),
        DataType::Null => "NULL".into(),
        DataType::Date32 => "DATE".into(),
        &TIME => "TIME".into(),
        DataType::Binary => "BYTES".into(),
        DataType::List(item) => format!("ARRAY<{}>", type_name(item.data_type())),
        DataType::Struct(fields) => {
            let fields = fields
                .iter()
                .map(|field| format!("{} {}", field.name(), type_name(field.data_type())));
            format!("ROW<{}>", fields.collect::<Vec<_>>().join(", "))
        }
        other => other.to_string(),
    }
}

/// Formats a row as a JSON object, truncated if it is long.
pub(crate) fn row_text(batch: &RecordBatch, columns: std::ops::Range<usize>, row: usize) -> String {
    let mut text = "{".to_owned();
    for column in columns {
        let (schema, array) = (batch.schema_ref(), batch.column(column));
        let separator = if text.len() > 1 { "," } else { "" };
        let _ = write!(text, "{separator}{}:", quoted(schema.field(column).name()));
        let formatter = ArrayFormatter::try_new(array, &FormatOptions::default().with_null("null"));
        let value = formatter.map_or_else(|_| "null".to_owned(), |formatter| formatter.value(row).to_string());
        let is_unquoted = match array.data_type() {
            DataType::Utf8 | DataType::Binary | DataType::Timestamp(..) | DataType::Date32 | &TIME => {
                array.is_null(row)
            }
            _ => true,
        };
        text.push_str(&if is_unquoted { value } else { quoted(&value) });
    }
    text.push('}');
    text.truncate(text.floor_char_boundary(ROW_TEXT_BYTES_MAX));
    text
}

fn quoted(text: &str) -> String {
    serde_json::to_string(text).unwrap_or_default()
}

/// The schema of dead letters: records that could not be decoded or were rejected.
pub fn rejected_schema() -> SchemaRef {
    SchemaRef::new(Schema::new(vec![
        Field::new("source", DataType::Utf8, false),
        Field::new("reason", DataType::Utf8, false),
        Field::new("place", DataType::Utf8, false),
        Field::new("record", DataType::Utf8, false),
        Field::new("at", EVENT_TIME, false),
    ]))
}

/// Builds a batch with an explicit row count, which a batch without columns needs.
pub(crate) fn batch_with_rows(
    schema: &SchemaRef,
    columns: Vec<arrow_array::ArrayRef>,
    rows: usize,
) -> Result<RecordBatch, arrow_schema::ArrowError> {
    let options = arrow_array::RecordBatchOptions::new().with_row_count(Some(rows));
    RecordBatch::try_new_with_options(schema.clone(), columns, &options)
}
