//! JSON encoding: one object per row, with the columns in order.

use crate::batch::{RecordBatch, SchemaRef};
use crate::calendar::TimePattern;
use crate::encoding::cells::cells;
use crate::encoding::json_write::{put, put_text};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::encoding::text::Timestamps;
use crate::format::{Encoder, Records};
use crate::options::OptionError;

#[derive(Debug)]
pub(in crate::format) struct JsonEncoder {
    /// The bytes that precede each value: `{"name":` or `,"name":`.
    prefixes: Vec<Vec<u8>>,
    timestamps: Timestamps,
    /// The date or time pattern of each column that has one.
    patterns: Vec<Option<TimePattern>>,
}

impl JsonEncoder {
    pub(in crate::format) fn new(
        schema: &SchemaRef,
        timestamps: Timestamps,
        patterns: &Patterns,
    ) -> Result<JsonEncoder, OptionError> {
        BatchBuilder::new(schema, patterns)?;
        patterns.check(schema)?;
        let name = |(index, name): (usize, &str)| {
            let mut prefix = vec![if index == 0 { b'{' } else { b',' }];
            put_text(name, &mut prefix);
            prefix.push(b':');
            prefix
        };
        let names = schema.fields().iter().map(|field| field.name().as_str());
        Ok(JsonEncoder {
            prefixes: names.enumerate().map(name).collect(),
            timestamps,
            patterns: patterns.by_column(schema),
        })
    }
}

impl Encoder for JsonEncoder {
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records) {
        let cells = cells(batch);
        for row in 0..batch.num_rows() {
            if cells.is_empty() {
                records.bytes.push(b'{');
            }
            for ((cells, name), pattern) in cells.iter().zip(&self.prefixes).zip(&self.patterns) {
                records.bytes.extend_from_slice(name);
                match pattern.as_ref().and_then(|pattern| cells.at(row).format_with(pattern)) {
                    Some(text) => put_text(&text, &mut records.bytes),
                    None => put(self.timestamps, cells.at(row), &mut records.bytes),
                }
            }
            records.bytes.push(b'}');
            records.end();
        }
    }
}
