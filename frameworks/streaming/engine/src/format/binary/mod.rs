//! The parts that Avro and Protobuf share: options, the Confluent wire format, and the conversion of values.
//!
//! Records of these formats cannot be decoded without their *writer schema*. It comes from a schema file, from the
//! header of an Avro file, or from a schema registry by the id in each record.

mod decode;
mod encode;
mod record_type;
mod rows;
mod values;
mod writer_schema;

use std::path::Path;
use std::sync::Arc;

pub(super) use self::decode::{BinaryDecoder, SchemaCache};
pub(super) use self::encode::{BinaryEncoder, check_identifier, field_of_each_column, find_field};
#[cfg(feature = "protobuf")]
pub(super) use self::record_type::read_schema_file;
pub(super) use self::record_type::{RecordType, TypeBudget};
pub(super) use self::rows::{DEPTH_MAX, InvalidValue, JsonWriter, RowBuilder};
pub(super) use self::values::{MICROS_PER_DAY, exact_double, rescale, twos_complement, unscaled};
pub(super) use self::writer_schema::SchemaKind;
pub use self::writer_schema::WriterSchema;
pub(crate) use self::writer_schema::split_header;
use crate::batch::SchemaRef;
use crate::options::{OptionError, Options, table};

/// The maximum size of a schema's text.
pub(crate) const SCHEMA_BYTES_MAX: usize = 4 << 20;

/// A binary record format. Its records cannot be separated by newlines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BinaryFormat {
    Avro,
    Protobuf,
}

impl BinaryFormat {
    /// The value of the option `format`, which is also the name of the cargo feature.
    pub(crate) fn name(self) -> &'static str {
        match self {
            BinaryFormat::Avro => "avro",
            BinaryFormat::Protobuf => "protobuf",
        }
    }

    pub(super) fn check_feature(self) -> Result<(), OptionError> {
        let is_built = match self {
            BinaryFormat::Avro => cfg!(feature = "avro"),
            BinaryFormat::Protobuf => cfg!(feature = "protobuf"),
        };
        is_built.then_some(()).ok_or_else(|| self.missing_feature())
    }

    fn missing_feature(self) -> OptionError {
        let expected = format!(
            "another format: this program was built without the feature `{}`",
            self.name()
        );
        OptionError::new("format", expected)
    }
}

/// The options of a binary format.
#[derive(Debug, Clone)]
pub(super) struct BinaryOptions {
    pub(super) format: BinaryFormat,
    /// The option `schema`.
    pub(super) path: Option<String>,
    /// The option `message`.
    message: Option<String>,
    /// The type of all records, once it is loaded or derived.
    pub(super) record_type: Option<RecordType>,
    /// The text of that type's schema.
    #[cfg_attr(not(any(feature = "avro", feature = "kafka")), allow(dead_code))]
    pub(super) text: Option<Arc<str>>,
}

impl BinaryOptions {
    /// Does not read the schema file, which may exist only on the workers' machines.
    pub(super) fn parse(format: BinaryFormat, options: &mut Options) -> Result<BinaryOptions, OptionError> {
        format.check_feature()?;
        let path = options.optional(table::binary::SCHEMA)?;
        let has_messages = format == BinaryFormat::Protobuf && path.is_some();
        Ok(BinaryOptions {
            format,
            path,
            message: if has_messages {
                options.optional(table::binary::MESSAGE)?
            } else {
                None
            },
            record_type: None,
            text: None,
        })
    }

    /// Reads the schema file, if there is one.
    pub(super) fn load(&mut self) -> Result<(), OptionError> {
        let Some(path) = &self.path else { return Ok(()) };
        let text = record_type::read_schema_file(Path::new(path)).map_err(|reason| self.invalid(&reason))?;
        let record_type = RecordType::parse(self.format, &text, Some(Path::new(path)), self.message.as_deref());
        self.record_type = Some(record_type.map_err(|error| self.invalid(&error))?);
        self.text = Some(text.into());
        Ok(())
    }

    /// Derives the schema from the columns of a sink, unless there is a schema file.
    pub(super) fn derive(&mut self, columns: &SchemaRef) -> Result<(), OptionError> {
        if self.path.is_some() {
            return Ok(());
        }
        let text = match self.format {
            BinaryFormat::Avro => super::avro::derive_schema(columns.fields())?,
            #[cfg(feature = "protobuf")]
            BinaryFormat::Protobuf => super::protobuf::derive_schema(columns.fields())?,
            #[cfg(not(feature = "protobuf"))]
            BinaryFormat::Protobuf => return Err(self.format.missing_feature()),
        };
        let invalid = |error| OptionError::new("format", format!("columns that this format supports: {error}"));
        self.record_type = Some(RecordType::parse(self.format, &text, None, None).map_err(invalid)?);
        self.text = Some(text.into());
        Ok(())
    }

    fn invalid(&self, reason: &dyn std::fmt::Display) -> OptionError {
        let path = self.path.as_deref().unwrap_or_default();
        OptionError::new(
            "schema",
            format!("a schema file that fits the columns; {path}: {reason}"),
        )
    }
}
