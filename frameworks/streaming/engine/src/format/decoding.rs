//! The format options of a source.

use std::sync::Arc;

use super::batcher::SkipBlankLines;
use super::binary::BinaryDecoder;
use super::charset::Charset;
use super::debezium_avro::DebeziumAvroDecoder;
use super::{BinaryFormat, Columns, Decoder, Format, JsonMapping, csv, json, raw};
use crate::batch::{DataType, Field, SchemaRef};
use crate::options::{OptionError, Options, table};

/// The validated format options of a source.
#[derive(Debug, Clone)]
pub struct Decoding {
    pub(super) format: Format,
    columns: Columns,
    /// The character encoding, unless it is UTF-8.
    pub(super) charset: Option<Charset>,
    record_bytes_max: usize,
    header: bool,
    skipped_lines: u64,
    has_registry: bool,
}

impl Decoding {
    /// Parses the options for message-based sources: `format`, that format's options, `encoding` and
    /// `record_bytes_max`.
    pub fn parse(columns: &Columns, options: &mut Options) -> Result<Decoding, OptionError> {
        let decoding = Decoding::parse_format(columns, options, false)?;
        if decoding.binary_format() == Some(BinaryFormat::Protobuf) && !decoding.has_schema_file() {
            return Err(OptionError::new(
                "schema",
                "the path of a .proto file; or registry, for Kafka",
            ));
        }
        Ok(decoding)
    }

    /// Like [`Decoding::parse`], for records in the Confluent wire format. See [`Decoder::missing_schema`].
    pub fn parse_with_registry(columns: &Columns, options: &mut Options) -> Result<Decoding, OptionError> {
        let decoding = Decoding::parse_format(columns, options, true)?;
        match &decoding.format {
            Format::Debezium(_) => BinaryFormat::Avro.check_feature()?,
            Format::Binary(binary) if binary.path.is_none() => {}
            Format::Binary(_) => return Err(OptionError::new("schema", "no value, because registry is set")),
            _ => {
                return Err(OptionError::new(
                    "registry",
                    "no value, unless the format is avro, protobuf or debezium",
                ));
            }
        }
        Ok(decoding)
    }

    fn parse_format(columns: &Columns, options: &mut Options, has_registry: bool) -> Result<Decoding, OptionError> {
        let record_bytes_max = options.value(table::formats::RECORD_BYTES_MAX)?;
        let format = Format::parse(options)?;
        let is_text = !has_registry && format.binary().is_none();
        let mut columns = columns.clone();
        if format.binary().is_some() {
            columns.json_mapping = JsonMapping::parse(options)?;
        }
        let decoding = Decoding {
            format,
            columns,
            charset: if is_text { Charset::parse(options)? } else { None },
            record_bytes_max,
            header: false,
            skipped_lines: 0,
            has_registry,
        };
        decoding.try_decoder()?;
        Ok(decoding)
    }

    /// Parses the options for line-based sources, which add `skip_rows` and, for CSV, `header`.
    pub fn parse_lines(columns: &Columns, options: &mut Options) -> Result<Decoding, OptionError> {
        let mut decoding = Decoding::parse_format(columns, options, false)?;
        decoding.header = decoding.format.parse_header(options)?;
        decoding.skipped_lines = options.value(table::formats::SKIP_ROWS)?;
        Ok(decoding)
    }

    /// Reads the file of the option `schema`, if there is one. Call it on the worker, before [`Decoding::decoder`].
    pub fn load_schema(&self) -> Result<Decoding, OptionError> {
        let mut loaded = self.clone();
        if let Format::Binary(binary) = &mut loaded.format {
            binary.load()?;
        }
        loaded.try_decoder()?;
        Ok(loaded)
    }

    /// Sets the writer schema to that of an Avro file. Fails if it has none of the declared columns.
    #[cfg(feature = "avro")]
    pub(crate) fn with_avro_schema(&self, schema: Arc<super::avro::Schema>) -> Result<Decoding, super::DecodeError> {
        super::avro::RecordReader::new(&schema, &self.columns)?;
        let mut decoding = self.clone();
        if let Format::Binary(binary) = &mut decoding.format {
            binary.record_type = Some(super::binary::RecordType::Avro(schema));
        }
        Ok(decoding)
    }

    /// The decoding of the files in a directory, which may have the values of partition columns in its path.
    pub(crate) fn in_directory(&self, directory: &std::path::Path) -> Decoding {
        Decoding {
            columns: self.columns.in_directory(directory),
            ..self.clone()
        }
    }

    pub(crate) fn binary_format(&self) -> Option<BinaryFormat> {
        self.format.binary().map(|binary| binary.format)
    }

    pub(crate) fn has_schema_file(&self) -> bool {
        self.format.binary().is_some_and(|binary| binary.path.is_some())
    }

    /// The columns that hold the fields of the loaded schema file.
    #[cfg(feature = "kafka")]
    pub(crate) fn schema_columns(&self) -> Vec<Field> {
        let record_type = self.format.binary().and_then(|binary| binary.record_type.as_ref());
        record_type.map(|record_type| record_type.columns()).unwrap_or_default()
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

    /// Returns true if a file or stream with this beginning is a JSON array of records. See [`super::ArrayLines`].
    pub fn is_array(&self, beginning: &[u8]) -> bool {
        matches!(self.format, Format::Json(..)) && json::is_array(beginning)
    }

    /// The number of lines to skip at the start of a file or stream.
    pub fn skipped_lines(&self) -> u64 {
        self.skipped_lines
    }

    /// The CSV dialect, if quoted fields can contain newlines.
    pub(super) fn quoting_dialect(&self) -> Option<&csv::Dialect> {
        match &self.format {
            Format::Csv(dialect) => Some(dialect).filter(|dialect| dialect.quote().is_some()),
            Format::Json(..) | Format::Debezium(_) | Format::Raw | Format::Binary(_) => None,
        }
    }

    /// The blank lines to skip.
    pub(super) fn skip_blank_lines(&self) -> SkipBlankLines {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => SkipBlankLines::Whitespace,
            Format::Csv(dialect) if self.columns.declared().fields().len() > 1 => dialect.skip_blank_lines(),
            Format::Csv(_) | Format::Raw | Format::Binary(_) => SkipBlankLines::Never,
        }
    }

    /// Returns true if records are not text, so that a byte order mark is data.
    pub(super) fn is_binary(&self) -> bool {
        let is_bytes = |field: &Arc<Field>| *field.data_type() == DataType::Binary;
        let is_raw_bytes =
            matches!(self.format, Format::Raw) && self.columns.declared().fields().first().is_some_and(is_bytes);
        is_raw_bytes || self.format.binary().is_some()
    }

    /// Creates a decoder. Sources wrap it in a [`super::Batcher`].
    pub fn decoder(&self) -> Box<dyn Decoder> {
        self.try_decoder().expect("the options were validated")
    }

    fn try_decoder(&self) -> Result<Box<dyn Decoder>, OptionError> {
        Ok(match &self.format {
            Format::Json(timestamps, patterns) => {
                Box::new(json::JsonDecoder::new(&self.columns, *timestamps, patterns)?)
            }
            Format::Debezium(options) => {
                let changes = json::DebeziumDecoder::new(&self.columns, options)?;
                match self.has_registry {
                    true => Box::new(DebeziumAvroDecoder::new(changes)),
                    false => Box::new(changes),
                }
            }
            Format::Binary(binary) => Box::new(BinaryDecoder::new(&self.columns, binary, self.has_registry)?),
            Format::Csv(dialect) => Box::new(csv::CsvDecoder::new(&self.columns, dialect)?),
            Format::Raw => Box::new(raw::RawDecoder::new(&self.columns)?),
        })
    }
}
