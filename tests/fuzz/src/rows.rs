//! Schemas, options and rows of the streaming engine.

use std::sync::Arc;

use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema, SchemaRef, TIME};
use proffer_stream_engine::connect::Options;
use proffer_stream_engine::format::{Encoding, Records};

/// Returns a nullable column of each SQL type. Their names are the letters from `a`.
pub fn columns() -> Vec<Field> {
    let list = |item| DataType::new_list(item, true);
    let row = [("a", DataType::Utf8), ("b", list(DataType::Float64))];
    let types = [
        DataType::Utf8,
        DataType::Int64,
        DataType::Float64,
        DataType::Int32,
        DataType::Boolean,
        DataType::Decimal128(20, 4),
        DataType::Binary,
        DataType::Date32,
        TIME,
        EVENT_TIME,
        list(DataType::Int64),
        list(list(DataType::Utf8)),
        DataType::Struct(row.map(|(name, kind)| Field::new(name, kind, true)).to_vec().into()),
    ];
    let named = ('a'..).zip(types);
    named.map(|(name, kind)| Field::new(name, kind, true)).collect()
}

pub fn schema(columns: Vec<Field>) -> SchemaRef {
    Arc::new(Schema::new(columns))
}

pub fn format(name: &str) -> Options {
    Options::new([("format".to_owned(), name.to_owned())])
}

/// Encodes rows as JSON, a form in which they can be compared whatever their batches are, and even if they hold NaN.
pub fn to_json(batches: &[RecordBatch]) -> Vec<String> {
    let mut records = Records::default();
    for batch in batches {
        let encoding = Encoding::parse(&batch.schema(), &mut format("json")).unwrap();
        encoding.encoder().encode(batch, &mut records);
    }
    let text = |record: &[u8]| String::from_utf8(record.to_vec()).expect("JSON is UTF-8");
    records.iter().map(text).collect()
}
