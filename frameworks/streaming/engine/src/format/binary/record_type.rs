//! The record type of an Avro or Protobuf schema, the loading of schema files, and a limit on the expansion of types.

use std::fs::File;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use super::{BinaryFormat, SCHEMA_BYTES_MAX};
use crate::batch::Field;
#[cfg(feature = "protobuf")]
use crate::format::protobuf;
use crate::format::{DecodeError, avro};

/// An Avro schema, or one message of a Protobuf schema.
#[derive(Debug, Clone)]
pub(in crate::format) enum RecordType {
    Avro(Arc<avro::Schema>),
    #[cfg(feature = "protobuf")]
    Protobuf(prost_reflect::MessageDescriptor),
}

impl RecordType {
    /// Parses a schema. The imports of a Protobuf schema are resolved in the directory of `path`.
    #[cfg_attr(not(feature = "protobuf"), expect(unused_variables))]
    pub(super) fn parse(
        format: BinaryFormat,
        text: &str,
        path: Option<&Path>,
        message: Option<&str>,
    ) -> Result<RecordType, DecodeError> {
        match format {
            BinaryFormat::Avro => Ok(RecordType::Avro(Arc::new(avro::Schema::parse(text)?))),
            #[cfg(feature = "protobuf")]
            BinaryFormat::Protobuf => {
                let file = protobuf::compile(text, &[], path.and_then(Path::parent))?;
                protobuf::message_by_name(&file, message).map(RecordType::Protobuf)
            }
            #[cfg(not(feature = "protobuf"))]
            BinaryFormat::Protobuf => Err(DecodeError::new(format.missing_feature().to_string())),
        }
    }

    /// The columns that hold the fields.
    pub(in crate::format) fn columns(&self) -> Vec<Field> {
        match self {
            RecordType::Avro(schema) => schema.columns(),
            #[cfg(feature = "protobuf")]
            RecordType::Protobuf(message) => protobuf::columns(message),
        }
    }
}

pub(in crate::format) fn read_schema_file(path: &Path) -> Result<String, String> {
    let mut text = String::new();
    let read = File::open(path).and_then(|file| file.take(SCHEMA_BYTES_MAX as u64 + 1).read_to_string(&mut text));
    match read.map_err(|error| error.to_string())? {
        ..=SCHEMA_BYTES_MAX => Ok(text),
        _ => Err(format!("the schema file is larger than {} MiB", SCHEMA_BYTES_MAX >> 20)),
    }
}

/// Limits the expansion of named types into a tree, which can be exponential or infinite.
#[derive(Debug, Default)]
pub(in crate::format) struct TypeBudget {
    fields: usize,
}

impl TypeBudget {
    const FIELDS_MAX: usize = 16_384;
    const DEPTH_MAX: usize = 16;

    /// Reserves budget to expand a type at `depth` into `fields` fields. Returns false if a limit would be exceeded.
    pub(in crate::format) fn try_reserve(&mut self, fields: usize, depth: usize) -> bool {
        let fits = depth < TypeBudget::DEPTH_MAX && self.fields + fields <= TypeBudget::FIELDS_MAX;
        self.fields += if fits { fields } else { 0 };
        fits
    }
}
