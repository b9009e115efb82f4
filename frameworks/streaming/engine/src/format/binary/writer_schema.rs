//! Schemas from a schema registry, and the Confluent wire format, in which records refer to them.
//!
//! A record is a zero byte, the schema id as a big-endian `u32`, and the payload. In Protobuf, the payload begins with
//! the *message indexes*, which select one message of the schema.

use std::sync::Arc;

use super::{BinaryFormat, RecordType};
use crate::batch::Field;
#[cfg(feature = "protobuf")]
use crate::format::protobuf;
use crate::format::{DecodeError, avro};

/// A compiled schema from a schema registry. See [`crate::format::Decoder::add_schema`].
#[derive(Debug, Clone)]
pub struct WriterSchema(pub(in crate::format) Result<SchemaKind, DecodeError>);

#[derive(Debug, Clone)]
pub(in crate::format) enum SchemaKind {
    Avro(Arc<avro::Schema>),
    #[cfg(feature = "protobuf")]
    Protobuf(prost_reflect::FileDescriptor),
    Json,
}

/// Splits a record into its schema id and its payload.
#[inline]
pub(crate) fn split_header(record: &[u8]) -> Option<(u32, &[u8])> {
    match *record {
        [0, a, b, c, d, ref payload @ ..] => Some((u32::from_be_bytes([a, b, c, d]), payload)),
        _ => None,
    }
}

impl WriterSchema {
    /// Compiles a schema whose type is `AVRO`, `PROTOBUF` or `JSON`. `references` are the names and texts of the
    /// schemas that it uses, in dependency order. If the schema is invalid, its records are rejected with the reason.
    pub fn compile(schema_type: &str, text: &str, references: &[(String, String)]) -> WriterSchema {
        WriterSchema(match schema_type {
            "AVRO" if cfg!(feature = "avro") => {
                let references: Vec<_> = references.iter().map(|(_, text)| text.as_str()).collect();
                avro::Schema::parse_with_references(text, &references).map(|schema| SchemaKind::Avro(Arc::new(schema)))
            }
            #[cfg(feature = "protobuf")]
            "PROTOBUF" => protobuf::compile(text, references, None).map(SchemaKind::Protobuf),
            "JSON" => Ok(SchemaKind::Json),
            _ => Err(DecodeError::new(match schema_type {
                "AVRO" => "this program was built without the feature `avro`",
                "PROTOBUF" => "this program was built without the feature `protobuf`",
                _ => "the record's schema is neither Avro, Protobuf nor JSON",
            })),
        })
    }

    /// The schema id of a record in the Confluent wire format.
    pub fn id_of(record: &[u8]) -> Option<u32> {
        split_header(record).map(|(id, _)| id)
    }

    /// The value of the option `format` that reads this schema's records.
    pub fn format(&self) -> Result<&'static str, DecodeError> {
        Ok(match self.0.as_ref().map_err(DecodeError::clone)? {
            SchemaKind::Avro(_) => BinaryFormat::Avro.name(),
            #[cfg(feature = "protobuf")]
            SchemaKind::Protobuf(_) => BinaryFormat::Protobuf.name(),
            SchemaKind::Json => "json",
        })
    }

    /// The columns that hold the fields of a record with this schema.
    pub fn columns(&self, record: &[u8]) -> Result<Vec<Field>, DecodeError> {
        let payload = split_header(record).map_or(record, |(_, payload)| payload);
        Ok(self.record_type(self.split_indexes(payload)?.0)?.columns())
    }

    /// Splits a payload into the message indexes, which only Protobuf has, and the value.
    #[inline]
    pub(super) fn split_indexes<'a>(&self, payload: &'a [u8]) -> Result<(&'a [u8], &'a [u8]), DecodeError> {
        match self.0 {
            #[cfg(feature = "protobuf")]
            Ok(SchemaKind::Protobuf(_)) => protobuf::split_indexes(payload),
            _ => Ok(payload.split_at(0)),
        }
    }

    #[cfg_attr(not(feature = "protobuf"), expect(unused_variables))]
    pub(super) fn record_type(&self, indexes: &[u8]) -> Result<RecordType, DecodeError> {
        match self.0.as_ref().map_err(DecodeError::clone)? {
            SchemaKind::Avro(schema) => Ok(RecordType::Avro(Arc::clone(schema))),
            #[cfg(feature = "protobuf")]
            SchemaKind::Protobuf(file) => protobuf::message_by_indexes(file, indexes).map(RecordType::Protobuf),
            SchemaKind::Json => Err(DecodeError::new("the record's schema is a JSON Schema")),
        }
    }

    /// Returns a function that converts a record to the output of Kafka Connect's JSON converter, if this is Avro.
    #[cfg(feature = "kafka")]
    pub(crate) fn connect_json(&self) -> Option<impl Fn(&[u8]) -> Option<String> + use<>> {
        let Ok(SchemaKind::Avro(schema)) = &self.0 else {
            return None;
        };
        let records = avro::ConnectJsonConverter::new(schema);
        Some(move |record: &[u8]| {
            let (mut json, mut output) = (super::JsonWriter::default(), Vec::new());
            records.convert(split_header(record)?.1, &mut json, &mut output).ok()?;
            String::from_utf8(output).ok()
        })
    }
}
