//! The raw format: each record is the value of a single VARCHAR or BYTES column. A file source can have partition
//! columns after it.

use super::{Columns, DecodeError, Decoder, Encoder, Records};
use crate::batch::{DataType, Field, RecordBatch, SchemaRef};
use crate::encoding::cells::{Cell, cells};
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::{BatchBuilder, Values};
use crate::encoding::text;
use crate::options::OptionError;

#[derive(Debug)]
pub(super) struct RawDecoder {
    rows: BatchBuilder,
    is_text: bool,
    /// The index of the record among the used columns. A job that only counts rows does not use it.
    column: Option<usize>,
}

#[derive(Debug)]
pub(super) struct RawEncoder;

/// Returns the column that holds the record.
fn record_column(columns: &Columns) -> Result<&Field, OptionError> {
    let is_only = |first: &&Field| columns.data_columns().all(|name| name == first.name());
    match columns.declared().fields().first().map(AsRef::as_ref).filter(is_only) {
        Some(field) if matches!(field.data_type(), DataType::Utf8 | DataType::Binary) => Ok(field),
        _ => Err(OptionError::new(
            "format",
            "a single VARCHAR or BYTES column for the raw format",
        )),
    }
}

impl RawDecoder {
    pub(super) fn new(columns: &Columns) -> Result<RawDecoder, OptionError> {
        let field = record_column(columns)?;
        Ok(RawDecoder {
            rows: BatchBuilder::new(columns.wanted(), &Patterns::default())?.with_defaults(columns.defaults()),
            is_text: *field.data_type() == DataType::Utf8,
            column: columns.wanted().index_of(field.name()).ok(),
        })
    }
}

impl Decoder for RawDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        if self.is_text {
            text::utf8(record)?;
        }
        if let Some(column) = self.column
            && let Values::Texts(texts) | Values::Bytes(texts) = &mut self.rows.column(column).values
        {
            texts.put(record);
        }
        self.rows.end().inspect_err(|_| self.rows.roll_back())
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
        record_column(&schema.into())?;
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
