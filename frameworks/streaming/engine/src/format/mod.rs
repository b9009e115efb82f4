//! Record formats (JSON, CSV, raw, Avro, Protobuf and Debezium): decoding bytes into rows, and encoding rows into bytes.
//!
//! A [`Decoder`] produces rows of a schema that is fixed at planning time. It ignores extra fields, and reads missing
//! ones as NULL. An invalid record is rejected with a [`DecodeError`], and never fails the job. An [`Encoder`] writes
//! rows that the decoder of the same format reads back unchanged.

pub(crate) mod avro;
mod batcher;
mod binary;
mod charset;
mod column_lookup;
mod csv;
mod debezium_avro;
mod decoding;
mod encoding;
mod json;
mod json_mapping;
mod line_reader;
mod lines;
mod partition_values;
#[cfg(feature = "protobuf")]
mod protobuf;
mod raw;
pub(crate) mod toast_placeholder;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub use self::batcher::{BATCH_BYTES_MAX, Batcher};
pub(crate) use self::batcher::{EXPANDED_BYTES_PER_READ, strip_bom};
pub(crate) use self::binary::BinaryFormat;
use self::binary::BinaryOptions;
pub use self::binary::WriterSchema;
#[cfg(feature = "kafka")]
pub(crate) use self::binary::{SCHEMA_BYTES_MAX, split_header};
pub use self::decoding::Decoding;
#[cfg(feature = "kafka")]
pub(crate) use self::encoding::SchemaDefinition;
pub use self::encoding::{EncodeError, Encoding};
pub use self::json::ArrayLines;
use self::json_mapping::JsonMapping;
pub use self::line_reader::LineReader;
pub use self::lines::{LinePosition, Lines, Piece};
pub(crate) use self::partition_values::{HIVE_NULL, partition_directories};
use crate::batch::{RecordBatch, SchemaRef};
#[allow(deprecated)]
pub use crate::deprecated::{Mark, Unfit};
pub use crate::encoding::json_path::Step;
use crate::encoding::patterns::Patterns;
use crate::encoding::text::Timestamps;
use crate::options::{OptionError, Options, table};
pub use crate::read_result::DecodeError;

/// Decodes complete records into rows.
pub trait Decoder: fmt::Debug + Send {
    /// Decodes a record. On failure, nothing of it is kept.
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError>;

    /// Reads the column names from the header of a file. Fails if the header has none of the declared columns.
    fn header(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let _ = record;
        Ok(())
    }

    /// Processes a tombstone, a record with a key but no value. A changelog format may turn it into a deletion.
    fn tombstone(&mut self, key: &[u8]) {
        let _ = key;
    }

    /// Returns the schema id of a record or key if the decoder does not have that schema. Pass the schema to
    /// [`Decoder::add_schema`] first, or else the record is rejected.
    fn missing_schema(&self, record: &[u8]) -> Option<u32> {
        let _ = record;
        None
    }

    /// Adds a schema from the schema registry.
    fn add_schema(&mut self, id: u32, schema: &WriterSchema) {
        let _ = (id, schema);
    }

    /// The number of buffered rows.
    fn rows(&self) -> usize;

    /// The size of the buffered rows in bytes. Only formats whose rows can be much larger than their records report it.
    fn expanded_bytes(&self) -> usize {
        0
    }

    /// Removes the buffered rows, as a batch.
    fn take(&mut self) -> RecordBatch;
}

/// Encodes rows into records.
pub trait Encoder: fmt::Debug + Send {
    /// Appends a header with the column names, if the format has one.
    fn header(&mut self, records: &mut Records) {
        let _ = records;
    }

    /// Appends the rows of a batch, which must have the encoder's schema.
    ///
    /// # Panics
    /// If [`Encoder::try_encode`] would fail.
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records);

    /// Like [`Encoder::encode`], but appends nothing and fails if a value does not fit an Avro or Protobuf schema.
    fn try_encode(&mut self, batch: &RecordBatch, records: &mut Records) -> Result<(), EncodeError> {
        self.encode(batch, records);
        Ok(())
    }
}

/// A buffer of encoded, newline-terminated records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Records {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl Records {
    /// All records with their newlines.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Each record, without its newline.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> {
        let start = |index: usize| if index == 0 { 0 } else { self.ends[index - 1] };
        (0..self.ends.len()).map(move |index| &self.bytes[start(index)..self.ends[index] - 1])
    }

    /// The number of records.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Returns true if there are no records.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Removes all records, and keeps the capacity.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    fn end(&mut self) {
        self.bytes.push(b'\n');
        self.ends.push(self.bytes.len());
    }
}

/// The `declared` columns of a source, and the subset of them that the job uses (`wanted`).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Columns {
    declared: SchemaRef,
    wanted: SchemaRef,
    /// The declared columns that are in the directory of the file, with their values as text.
    partition_values: BTreeMap<String, Option<Vec<u8>>>,
    json_mapping: JsonMapping,
    /// True for the key of a record. In Avro, a key of one column may be a bare value.
    is_key: bool,
}

impl Columns {
    /// Projects the declared columns to the indices `used`.
    ///
    /// # Panics
    /// If an index is out of range, which is a bug of the planner.
    pub fn new(declared: &SchemaRef, used: &[usize]) -> Columns {
        let wanted = declared.project(used).expect("the used columns are declared");
        Columns {
            wanted: Arc::new(wanted),
            ..Columns::all(declared)
        }
    }

    /// All columns of a schema.
    pub fn all(schema: &SchemaRef) -> Columns {
        Columns {
            declared: Arc::clone(schema),
            wanted: Arc::clone(schema),
            partition_values: BTreeMap::new(),
            json_mapping: JsonMapping::Legacy,
            is_key: false,
        }
    }

    /// The columns of a record's key.
    #[cfg(feature = "kafka")]
    pub(crate) fn of_key(schema: &SchemaRef) -> Columns {
        Columns {
            is_key: true,
            ..Columns::all(schema)
        }
    }

    /// The declared columns.
    pub fn declared(&self) -> &SchemaRef {
        &self.declared
    }

    /// The columns of the decoded rows.
    pub fn wanted(&self) -> &SchemaRef {
        &self.wanted
    }
}

impl From<&SchemaRef> for Columns {
    fn from(schema: &SchemaRef) -> Columns {
        Columns::all(schema)
    }
}

impl From<&Columns> for Columns {
    fn from(columns: &Columns) -> Columns {
        columns.clone()
    }
}

/// Checks that the formats support the types of all columns.
pub fn check_types(schema: &SchemaRef) -> Result<(), OptionError> {
    crate::encoding::rows::BatchBuilder::new(schema, &Patterns::default()).map(drop)
}

/// A record format with its options.
#[derive(Debug, Clone)]
enum Format {
    Json(Timestamps, Patterns),
    /// Change data capture; only for sources.
    Debezium(json::DebeziumOptions),
    Csv(csv::Dialect),
    Raw,
    Binary(BinaryOptions),
}

impl Format {
    fn parse(options: &mut Options) -> Result<Format, OptionError> {
        match options.string(table::formats::FORMAT)?.as_str() {
            "json" => Ok(Format::Json(Timestamps::parse(options)?, Patterns::parse(options)?)),
            "csv" => Ok(Format::Csv(csv::Dialect::parse(options)?)),
            "debezium" => Ok(Format::Debezium(json::DebeziumOptions::parse(options)?)),
            "raw" => Ok(Format::Raw),
            "avro" => BinaryOptions::parse(BinaryFormat::Avro, options).map(Format::Binary),
            "protobuf" => BinaryOptions::parse(BinaryFormat::Protobuf, options).map(Format::Binary),
            _ => Err(table::formats::FORMAT.invalid()),
        }
    }

    fn binary(&self) -> Option<&BinaryOptions> {
        match self {
            Format::Binary(options) => Some(options),
            _ => None,
        }
    }

    /// Returns true if files start with a header. Fails for a format whose records are not lines.
    fn parse_header(&self, options: &mut Options) -> Result<bool, OptionError> {
        match self {
            Format::Csv(_) => options.value(table::csv::HEADER),
            Format::Json(..) | Format::Debezium(_) | Format::Raw => Ok(false),
            Format::Binary(binary) => Err(OptionError::new(
                "format",
                format!(
                    "a text format: {} works only with Kafka and files",
                    binary.format.name()
                ),
            )),
        }
    }
}
