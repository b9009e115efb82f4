//! Formats: turn the bytes of records into rows, and rows into bytes.
//!
//! A [`Decoder`] makes rows of a schema that is known when the job is planned. It ignores what a record has beyond
//! that. A missing value is NULL. A record that is no row is refused with an [`Unfit`], and no record stops the job. An
//! [`Encoder`] writes rows so that the decoder of the same format reads the same values.

mod batcher;
mod charset;
mod csv;
mod json;
mod lines;
mod names;
mod raw;
mod reader;
pub(crate) mod unavailable;

use std::fmt;
use std::sync::Arc;

use self::batcher::Blank;
pub(crate) use self::batcher::unmarked;
pub use self::batcher::{BATCH_BYTES_MAX, Batcher};
use self::charset::Charset;
pub use self::json::ArrayLines;
pub use self::lines::{Lines, Mark, Piece};
pub use self::reader::LineReader;
use crate::batch::{DataType, Field, RecordBatch, SchemaRef};
pub use crate::encoding::json_path::Step;
use crate::encoding::patterns::Patterns;
use crate::encoding::text::Timestamps;
pub use crate::intake::Unfit;
use crate::options::{OptionError, Options};

/// Makes rows of records, each of which comes whole and by itself.
pub trait Decoder: fmt::Debug + Send {
    /// Takes a record. Where it is no row, nothing is kept of it.
    fn record(&mut self, record: &[u8]) -> Result<(), Unfit>;

    /// Takes the names of the columns from the first record of a file, where it is said that they are there. Refuses one that
    /// has none of them.
    fn header(&mut self, record: &[u8]) -> Result<(), Unfit> {
        let _ = record;
        Ok(())
    }

    /// Takes the key of a record without a value. A format of changes may make a deletion of it.
    fn tombstone(&mut self, key: &[u8]) {
        let _ = key;
    }

    /// How many rows there are.
    fn rows(&self) -> usize;

    /// Takes the rows that there are, as a batch.
    fn take(&mut self) -> RecordBatch;
}

/// Makes records of rows.
pub trait Encoder: fmt::Debug + Send {
    /// Appends a record with the names of the columns, for formats that have such.
    fn header(&mut self, records: &mut Records) {
        let _ = records;
    }

    /// Appends the rows of a batch, which has the schema that the encoder was made for.
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records);
}

/// Records one behind the other, each with a newline at its end, as in a file.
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
        let begin = |place: usize| if place == 0 { 0 } else { self.ends[place - 1] };
        (0..self.ends.len()).map(move |place| &self.bytes[begin(place)..self.ends[place] - 1])
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    /// Forgets them, and keeps the memory.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    fn end(&mut self) {
        self.bytes.push(b'\n');
        self.ends.push(self.bytes.len());
    }
}

/// The columns of a source: those that its records were declared with, and those of them that are wanted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Columns {
    declared: SchemaRef,
    wanted: SchemaRef,
}

impl Columns {
    /// The columns `used` of those that were declared.
    ///
    /// # Panics
    /// If there is none of such a number: a mistake of whoever plans.
    pub fn new(declared: &SchemaRef, used: &[usize]) -> Columns {
        let wanted = declared.project(used).expect("the used columns were declared");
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

    /// The columns that the records have.
    pub fn declared(&self) -> &SchemaRef {
        &self.declared
    }

    /// The columns that rows are to have.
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

/// Checks that all columns have types that formats have.
pub fn check_types(schema: &SchemaRef) -> Result<(), OptionError> {
    crate::encoding::rows::Rows::new(schema, &Patterns::default()).map(drop)
}

/// What the records of a source or a sink are, as its options say.
#[derive(Debug, Clone)]
enum Format {
    Json(Timestamps, Patterns),
    /// How rows of a database have changed; it is only read.
    Debezium(json::DebeziumOptions),
    Csv(csv::Settings),
    Raw,
}

impl Format {
    fn parse(options: &mut Options) -> Result<Format, OptionError> {
        match options.text("format").as_deref() {
            None | Some("json") => Ok(Format::Json(Timestamps::parse(options)?, Patterns::parse(options)?)),
            Some("csv") => Ok(Format::Csv(csv::Settings::parse(options)?)),
            Some("debezium") => Ok(Format::Debezium(json::DebeziumOptions::parse(options)?)),
            Some("raw") => Ok(Format::Raw),
            Some(_) => Err(OptionError::new(
                "format",
                "one of json, csv, raw, parquet in files, or debezium for a TABLE",
            )),
        }
    }

    /// Whether the first line of a file has the names of the columns.
    fn header(&self, options: &mut Options) -> Result<bool, OptionError> {
        match self {
            Format::Csv(_) => options.flag("header", false),
            Format::Json(..) | Format::Debezium(_) | Format::Raw => Ok(false),
        }
    }
}

/// How the records of a source are read: its options, checked.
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
    /// For records that come one by one. Takes `format`, the options of that format, `encoding` and `record_bytes_max`.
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

    /// For records that are the lines of files or streams: takes also `skip_rows`, and `header` where the format has one.
    pub fn parse_lines(columns: &Columns, options: &mut Options) -> Result<Decoding, OptionError> {
        let mut decoding = Decoding::parse(columns, options)?;
        decoding.header = decoding.format.header(options)?;
        decoding.skipped_lines = options.parsed("skip_rows", "a number of lines")?.unwrap_or(0);
        Ok(decoding)
    }

    /// The columns of the rows.
    pub fn schema(&self) -> &SchemaRef {
        self.columns.wanted()
    }

    /// How long a record may be, in bytes.
    pub fn record_bytes_max(&self) -> usize {
        self.record_bytes_max
    }

    /// Whether the first line of a file or stream is no row, but for [`Decoder::header`].
    pub fn has_header(&self) -> bool {
        self.header
    }

    /// Whether records say themselves which rows are deleted.
    pub fn has_changes(&self) -> bool {
        matches!(self.format, Format::Debezium(_))
    }

    /// Whether a file or stream that begins so is an array, whose elements are the records: see [`ArrayLines`].
    pub fn is_array(&self, beginning: &[u8]) -> bool {
        matches!(self.format, Format::Json(..)) && json::is_array(beginning)
    }

    /// How many lines at the beginning of a file or stream are passed over.
    pub fn skipped_lines(&self) -> u64 {
        self.skipped_lines
    }

    /// How characters are written, where it is not UTF-8.
    fn charset(&self) -> Option<Charset> {
        self.charset
    }

    /// How fields are told apart, where a newline in quotes does not end a line.
    fn quotes(&self) -> Option<&csv::Settings> {
        match &self.format {
            Format::Csv(settings) => Some(settings).filter(|settings| settings.quote().is_some()),
            Format::Json(..) | Format::Debezium(_) | Format::Raw => None,
        }
    }

    /// Which lines are no records, because nothing is in them.
    fn blank(&self) -> Blank {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => Blank::Space,
            Format::Csv(settings) if self.columns.declared().fields().len() > 1 => settings.blank(),
            Format::Csv(_) | Format::Raw => Blank::Never,
        }
    }

    /// Whether records are BYTES, in which a byte order mark is data.
    fn is_binary(&self) -> bool {
        let is_bytes = |field: &Arc<Field>| *field.data_type() == DataType::Binary;
        matches!(self.format, Format::Raw) && self.columns.declared().fields().iter().all(is_bytes)
    }

    /// Makes a decoder. Sources use a [`Batcher`] around it.
    pub fn decoder(&self) -> Box<dyn Decoder> {
        self.try_decoder().expect("the options were checked")
    }

    fn try_decoder(&self) -> Result<Box<dyn Decoder>, OptionError> {
        Ok(match &self.format {
            Format::Json(timestamps, patterns) => {
                Box::new(json::JsonDecoder::new(&self.columns, *timestamps, patterns)?)
            }
            Format::Debezium(options) => Box::new(json::DebeziumDecoder::new(&self.columns, options)?),
            Format::Csv(settings) => Box::new(csv::CsvDecoder::new(&self.columns, settings)?),
            Format::Raw => Box::new(raw::RawDecoder::new(&self.columns)?),
        })
    }
}

/// How the records of a sink are written: its options, checked.
#[derive(Debug, Clone)]
pub struct Encoding {
    format: Format,
    schema: SchemaRef,
    header: bool,
}

impl Encoding {
    /// For records that go one by one. Takes `format` and the options of that format.
    pub fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Encoding, OptionError> {
        let encoding = Encoding {
            format: Format::parse(options)?,
            schema: Arc::clone(schema),
            header: false,
        };
        encoding.try_encoder()?;
        Ok(encoding)
    }

    /// For records that are the lines of files or streams: takes also `header`, where the format has one.
    pub fn parse_lines(schema: &SchemaRef, options: &mut Options) -> Result<Encoding, OptionError> {
        let mut encoding = Encoding::parse(schema, options)?;
        encoding.header = encoding.format.header(options)?;
        Ok(encoding)
    }

    /// Whether a file or stream begins with what [`Encoder::header`] writes.
    pub fn has_header(&self) -> bool {
        self.header
    }

    /// What the names of files with such records end with.
    pub fn extension(&self) -> &'static str {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => "json",
            Format::Csv(_) => "csv",
            Format::Raw => "txt",
        }
    }

    /// What such records are called in the headers of HTTP.
    pub fn media_type(&self) -> &'static str {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => "application/x-ndjson",
            Format::Csv(_) => "text/csv",
            Format::Raw => "text/plain",
        }
    }

    /// Makes an encoder.
    pub fn encoder(&self) -> Box<dyn Encoder> {
        self.try_encoder().expect("the options were checked")
    }

    fn try_encoder(&self) -> Result<Box<dyn Encoder>, OptionError> {
        Ok(match &self.format {
            Format::Json(timestamps, patterns) => {
                Box::new(json::JsonEncoder::new(&self.schema, *timestamps, patterns)?)
            }
            Format::Debezium(_) => {
                return Err(OptionError::new("format", "one of json, csv, raw, or parquet in files"));
            }
            Format::Csv(settings) => Box::new(csv::CsvEncoder::new(&self.schema, settings)?),
            Format::Raw => Box::new(raw::RawEncoder::new(&self.schema)?),
        })
    }
}
