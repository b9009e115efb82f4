//! The format options of a sink.

use std::sync::Arc;

use super::binary::BinaryEncoder;
use super::{BinaryFormat, Encoder, Format, Records, csv, json, raw};
use crate::batch::SchemaRef;
use crate::encoding::cells::Cell;
use crate::options::{OptionError, Options};

/// A row that does not fit the schema of an Avro or Protobuf sink.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct EncodeError(pub(super) String);

impl EncodeError {
    pub(super) fn mismatch(field: &str, cell: Cell<'_>) -> EncodeError {
        let value = match cell {
            Cell::Null => "NULL",
            Cell::Nested(..) => "an element or field of the column's value",
            _ => "the column's value",
        };
        EncodeError(format!("the schema's field {field} cannot hold {value}"))
    }
}

/// A schema in the form in which a schema registry stores it.
#[cfg(feature = "kafka")]
#[derive(Debug, Clone)]
pub(crate) struct SchemaDefinition {
    pub(crate) format: BinaryFormat,
    pub(crate) text: Arc<str>,
    /// The encoded message indexes, which follow the schema id in each Protobuf record.
    pub(crate) indexes: Vec<u8>,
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
        let mut format = Format::parse(options)?;
        if let Format::Binary(binary) = &mut format {
            super::check_types(schema)?;
            binary.derive(schema)?;
        }
        let encoding = Encoding {
            format,
            schema: Arc::clone(schema),
            header: false,
        };
        encoding.try_encoder()?;
        Ok(encoding)
    }

    /// Parses the options for line-based sinks, which add `header` for CSV.
    pub fn parse_lines(schema: &SchemaRef, options: &mut Options) -> Result<Encoding, OptionError> {
        let mut encoding = Encoding::parse(schema, options)?;
        encoding.header = encoding.format.parse_header(options)?;
        Ok(encoding)
    }

    /// Reads the file of the option `schema`, if there is one. Call it on the worker, before [`Encoding::encoder`].
    pub fn load_schema(&self) -> Result<Encoding, OptionError> {
        let mut loaded = self.clone();
        if let Format::Binary(binary) = &mut loaded.format {
            binary.load()?;
        }
        loaded.try_encoder()?;
        Ok(loaded)
    }

    pub(crate) fn binary_format(&self) -> Option<BinaryFormat> {
        self.format.binary().map(|binary| binary.format)
    }

    #[cfg(feature = "kafka")]
    pub(crate) fn has_schema_file(&self) -> bool {
        self.format.binary().is_some_and(|binary| binary.path.is_some())
    }

    /// The text of the derived or loaded Avro schema.
    #[cfg(feature = "avro")]
    pub(crate) fn avro_schema(&self) -> Option<&str> {
        let binary = self.format.binary()?;
        binary.text.as_deref().filter(|_| binary.format == BinaryFormat::Avro)
    }

    /// The derived or loaded schema, or `None` for a text format.
    #[cfg(feature = "kafka")]
    pub(crate) fn schema_definition(&self) -> Result<Option<SchemaDefinition>, OptionError> {
        let Format::Binary(binary @ super::BinaryOptions { text: Some(text), .. }) = &self.format else {
            return Ok(None);
        };
        let indexes = match &binary.record_type {
            #[cfg(feature = "protobuf")]
            Some(super::binary::RecordType::Protobuf(message)) => super::protobuf::registered_indexes(message),
            _ => Some(Vec::new()),
        };
        let expected = "a schema that imports only built-in files, because a sink does not register references";
        Ok(Some(SchemaDefinition {
            format: binary.format,
            text: Arc::clone(text),
            indexes: indexes.ok_or_else(|| OptionError::new("schema", expected))?,
        }))
    }

    /// Returns true if a file or stream starts with [`Encoder::header`].
    pub fn has_header(&self) -> bool {
        self.header
    }

    /// The bytes that start a file or stream. Empty if there is no header.
    pub(crate) fn header_line(&self) -> Vec<u8> {
        let mut records = Records::default();
        if self.header {
            self.encoder().header(&mut records);
        }
        records.bytes
    }

    /// The file name extension.
    pub fn extension(&self) -> &'static str {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => "json",
            Format::Csv(_) => "csv",
            Format::Raw => "txt",
            Format::Binary(_) if self.binary_format() == Some(BinaryFormat::Avro) => "avro",
            Format::Binary(_) => "pb",
        }
    }

    /// The HTTP media type.
    pub fn media_type(&self) -> &'static str {
        match &self.format {
            Format::Json(..) | Format::Debezium(_) => "application/x-ndjson",
            Format::Csv(_) => "text/csv",
            Format::Raw => "text/plain",
            Format::Binary(_) => "application/octet-stream",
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
                return Err(OptionError::new(
                    "format",
                    "one of json, csv, raw, avro, protobuf, or parquet in files",
                ));
            }
            Format::Csv(dialect) => Box::new(csv::CsvEncoder::new(&self.schema, dialect)?),
            Format::Raw => Box::new(raw::RawEncoder::new(&self.schema)?),
            Format::Binary(binary) => Box::new(BinaryEncoder::new(&self.schema, binary)?),
        })
    }
}
