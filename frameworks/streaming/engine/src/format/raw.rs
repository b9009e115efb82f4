//! The raw format: each record is the value of a single VARCHAR or BYTES column.

use super::{Columns, DecodeError, Decoder, Encoder, Records};
use crate::batch::{DataType, RecordBatch, SchemaRef};
use crate::encoding::cells::{Cell, cells};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::{BatchBuilder, Values};
use crate::encoding::text;
use crate::options::OptionError;

#[derive(Debug)]
pub(super) struct RawDecoder {
    rows: BatchBuilder,
    is_text: bool,
}

#[derive(Debug)]
pub(super) struct RawEncoder;

fn check(schema: &SchemaRef) -> Result<(), OptionError> {
    match schema.fields().iter().as_slice() {
        [field] if matches!(field.data_type(), DataType::Utf8 | DataType::Binary) => Ok(()),
        _ => Err(OptionError::new(
            "format",
            "a single VARCHAR or BYTES column for the raw format",
        )),
    }
}

impl RawDecoder {
    pub(super) fn new(columns: &Columns) -> Result<RawDecoder, OptionError> {
        check(columns.declared())?;
        Ok(RawDecoder {
            rows: BatchBuilder::new(columns.wanted(), &Patterns::default())?,
            is_text: *columns.declared().field(0).data_type() == DataType::Utf8,
        })
    }
}

impl Decoder for RawDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        if self.is_text {
            text::utf8(record)?;
        }
        // A job that only counts rows uses no column.
        if !self.rows.schema().fields().is_empty()
            && let Values::Texts(texts) | Values::Bytes(texts) = &mut self.rows.column(0).values
        {
            texts.put(record);
        }
        self.rows.end()
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn take(&mut self) -> RecordBatch {
        self.rows.take()
    }
}

impl RawEncoder {
    pub(super) fn new(schema: &SchemaRef) -> Result<RawEncoder, OptionError> {
        check(schema)?;
        Ok(RawEncoder)
    }
}

impl Encoder for RawEncoder {
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records) {
        let cells = cells(batch);
        for row in 0..batch.num_rows() {
            match cells.first().map(|cells| cells.at(row)) {
                Some(Cell::Text(text)) => records.bytes.extend_from_slice(text.as_bytes()),
                Some(Cell::Bytes(bytes)) => records.bytes.extend_from_slice(bytes),
                _ => {}
            }
            records.end();
        }
    }
}
