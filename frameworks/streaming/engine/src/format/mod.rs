//! Record formats (JSON, CSV, raw and Debezium): decoding bytes into rows, and encoding rows into bytes.
//!
//! A [`Decoder`] produces rows of a schema that is fixed at planning time. It ignores extra fields, and reads missing
//! ones as NULL. An invalid record is rejected with a [`DecodeError`], and never fails the job. An [`Encoder`] writes
//! rows that the decoder of the same format reads back unchanged.

mod batcher;
mod charset;
mod column_lookup;
mod csv;
mod json;
mod line_reader;
mod lines;
mod raw;
pub(crate) mod toast_placeholder;

use std::fmt;
use std::sync::Arc;

use self::batcher::BlankLines;
pub(crate) use self::batcher::strip_bom;
pub use self::batcher::{BATCH_BYTES_MAX, Batcher};
use self::charset::Charset;
pub use self::json::ArrayLines;
pub use self::line_reader::LineReader;
pub use self::lines::{LinePosition, Lines, Piece};
use crate::batch::{DataType, Field, RecordBatch, SchemaRef};
pub use crate::encoding::json_path::Step;
use crate::encoding::patterns::Patterns;
use crate::encoding::text::Timestamps;
use crate::options::{OptionError, Options};
pub use crate::read_result::DecodeError;

/// Decodes complete records into rows.
pub trait Decoder: fmt::Debug + Send {
    /// Decodes a record. On failure, nothing of it is kept.
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError>;

    /// Reads the column names from the header of a file. Fails if it names none of the declared columns.
    fn header(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let _ = record;
        Ok(())
    }

    /// Processes a tombstone, a record with a key but no value. A changelog format may turn it into a deletion.
    fn tombstone(&mut self, key: &[u8]) {
        let _ = key;
    }

    /// The number of buffered rows.
    fn rows(&self) -> usize;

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
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records);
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
}

impl Columns {
    /// Projects the declared columns to the indices `used`.
    ///
    /// # Panics
    /// If an index is out of range, which is a bug of the planner.
    pub fn new(declared: &SchemaRef, used: &[usize]) -> Columns {
        let wanted = declared.project(used).expect("the used columns are declared");
        Columns {
            declared: Arc::clone(declared),
            wanted: Arc::new(wanted),
        }
    }

    /// All columns of a schema.
    pub fn all(schema: &SchemaRef) -> Columns {
        Columns {
            declared: Arc::clone(schema),
            wanted: Arc::clone(schema),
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
}

impl Format {
    fn parse(options: &mut Options) -> Result<Format, OptionError> {
        match options.text("format").as_deref() {
            None | Some("json") => Ok(Format::Json(Timestamps::parse(options)?, Patterns::parse(options)?)),
            Some("csv") => Ok(Format::Csv(csv::Dialect::parse(options)?)),
            Some("debezium") => Ok(Format::Debezium(json::DebeziumOptions::parse(options)?)),
            Some("raw") => Ok(Format::Raw),
            Some(_) => Err(OptionError::new(
                "format",
                "one of json, csv, raw, parquet in files, or debezium for a TABLE",
            )),
        }
    }

    /// Returns true if files start with a header.
    fn header(&self, options: &mut Options) -> Result<bool, OptionError> {
        match self {
            Format::Csv(_) => options.flag("header", false),
            Format::Json(..) | Format::Debezium(_) | Format::Raw => Ok(false),
        }
    }
}

/// The validated format options of a source.
#[derive(Debug, Clone)]
pub struct Decoding {
    format: Format,
    columns: Columns,
    charset: Option<Charset>,
    record_bytes_max: usize,
    header: bool,
    skipped_lines: u64,
}

impl Decoding {
    /// Parses the options for message-based sources: `format`, that format's options, `encoding` and
    /// `record_bytes_max`.
    pub fn parse(columns: &Columns, options: &mut Options) -> Result<Decoding, OptionError> {
        let expected = "a number of bytes from 1 to 67108864";
        let record_bytes_max = options.parsed("record_bytes_max", expected)?.unwrap_or(1 << 20);
        if !(1..=BATCH_BYTES_MAX).contains(&record_bytes_max) {
            return Err(OptionError::new("record_bytes_max", expected));
        }
        let decoding = Decoding {
            format: Format::parse(options)?,
            columns: columns.clone(),
            charset: Charset::parse(options)?,
            record_bytes_max,
            header: false,
            skipped_lines: 0,
        };
        decoding.try_decoder()?;
        Ok(decoding)
    }

    /// Parses the options for line-based sources, which add `skip_rows` and, for CSV, `header`.
    pub fn parse_lines(columns: &Columns, options: &mut Options) -> Result<Decoding, OptionError> {
        let mut decoding = Decoding::parse(columns, options)?;
        decoding.header = decoding.format.header(options)?;
        decoding.skipped_lines = options.parsed("skip_rows", "a number of lines")?.unwrap_or(0);
        Ok(decoding)
    }

    /// The schema of the decoded rows.
    pub fn schema(&self) -> &SchemaRef {
        self.columns.wanted()
    }

    /// The maximum size of a record.
    pub fn record_bytes_max(&self) -> usize {
        self.record_bytes_max
    }

    /// Returns true if the first line of a file or stream goes to [`Decoder::header`].
    pub fn has_header(&self) -> bool {
        self.header
    }

    /// Returns true if the format carries deletions.
    pub fn has_changes(&self) -> bool {
        matches!(self.format, Format::Debezium(_))
    }

    /// Returns true if a file or stream with this beginning is a JSON array of records. See [`ArrayLines`].
    pub fn is_array(&self, beginning: &[u8]) -> bool {
        matches!(self.format, Format::Json(..)) && json::is_array(beginning)
    }

    /// The number of lines to skip at the start of a file or stream.
    pub fn skipped_lines(&self) -> u64 {
        self.skipped_lines
    }

    /// The character encoding, unless it is UTF-8.
    fn charset(&self) -> Option<Charset> {
        self.charset
    }

    /// The CSV dialect, if quoted fields can contain newlines.
    fn quotes(&self) -> Option<&csv::Dialect> {
        match &self.format {
            Format::Csv(dialect) => Some(dialect).filter(|dialect| dialect.quote().is_some()),
            Format::Json(..) | Format::Debezium(_) | Format::Raw => None,
        }
    }

    /// The blank lines to skip.
    fn blank(&self) -> BlankLines {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => BlankLines::Space,
            Format::Csv(dialect) if self.columns.declared().fields().len() > 1 => dialect.blank(),
            Format::Csv(_) | Format::Raw => BlankLines::Never,
        }
    }

    /// Returns true if records are raw BYTES, in which a byte order mark is data.
    fn is_binary(&self) -> bool {
        let is_bytes = |field: &Arc<Field>| *field.data_type() == DataType::Binary;
        matches!(self.format, Format::Raw) && self.columns.declared().fields().iter().all(is_bytes)
    }

    /// Creates a decoder. Sources wrap it in a [`Batcher`].
    pub fn decoder(&self) -> Box<dyn Decoder> {
        self.try_decoder().expect("the options were validated")
    }

    fn try_decoder(&self) -> Result<Box<dyn Decoder>, OptionError> {
        Ok(match &self.format {
            Format::Json(timestamps, patterns) => {
                Box::new(json::JsonDecoder::new(&self.columns, *timestamps, patterns)?)
            }
            Format::Debezium(options) => Box::new(json::DebeziumDecoder::new(&self.columns, options)?),
            Format::Csv(dialect) => Box::new(csv::CsvDecoder::new(&self.columns, dialect)?),
            Format::Raw => Box::new(raw::RawDecoder::new(&self.columns)?),
        })
    }
}

/// The validated format options of a sink.
#[derive(Debug, Clone)]
pub struct Encoding {
    format: Format,
    schema: SchemaRef,
    header: bool,
}

impl Encoding {
    /// Parses the options for message-based sinks: `format` and that format's options.
    pub fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Encoding, OptionError> {
        let encoding = Encoding {
            format: Format::parse(options)?,
            schema: Arc::clone(schema),
            header: false,
        };
        encoding.try_encoder()?;
        Ok(encoding)
    }

    /// Parses the options for line-based sinks, which add `header` for CSV.
    pub fn parse_lines(schema: &SchemaRef, options: &mut Options) -> Result<Encoding, OptionError> {
        let mut encoding = Encoding::parse(schema, options)?;
        encoding.header = encoding.format.header(options)?;
        Ok(encoding)
    }

    /// Returns true if a file or stream starts with [`Encoder::header`].
    pub fn has_header(&self) -> bool {
        self.header
    }

    /// The file name extension.
    pub fn extension(&self) -> &'static str {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => "json",
            Format::Csv(_) => "csv",
            Format::Raw => "txt",
        }
    }

    /// The HTTP media type.
    pub fn media_type(&self) -> &'static str {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => "application/x-ndjson",
            Format::Csv(_) => "text/csv",
            Format::Raw => "text/plain",
        }
    }

    /// Creates an encoder.
    pub fn encoder(&self) -> Box<dyn Encoder> {
        self.try_encoder().expect("the options were validated")
    }

    fn try_encoder(&self) -> Result<Box<dyn Encoder>, OptionError> {
        Ok(match &self.format {
            Format::Json(timestamps, patterns) => {
                Box::new(json::JsonEncoder::new(&self.schema, *timestamps, patterns)?)
            }
            Format::Debezium(_) => {
                return Err(OptionError::new("format", "one of json, csv, raw, or parquet in files"));
            }
            Format::Csv(dialect) => Box::new(csv::CsvEncoder::new(&self.schema, dialect)?),
            Format::Raw => Box::new(raw::RawEncoder::new(&self.schema)?),
        })
    }
}

/// The former name of [`DecodeError`].
#[deprecated(note = "renamed to `DecodeError`")]
pub type Unfit = DecodeError;

/// The former name of [`LinePosition`].
#[deprecated(note = "renamed to `LinePosition`")]
pub type Mark = LinePosition;
