//! Decoding of Debezium change records whose schemas are in a schema registry. Avro records are converted to Debezium's
//! JSON form, and passed to [`DebeziumDecoder`].

use super::avro::ConnectJsonConverter;
use super::binary::{JsonWriter, SchemaCache, SchemaKind};
use super::json::DebeziumDecoder;
use super::{DecodeError, Decoder, WriterSchema};
use crate::batch::RecordBatch;

#[derive(Debug)]
pub(super) struct DebeziumAvroDecoder {
    changes: DebeziumDecoder,
    converter: Converter,
    /// The size of the converted records in the batch.
    expanded_bytes: usize,
}

#[derive(Debug, Default)]
struct Converter {
    /// `None` for a JSON Schema, whose records need no conversion.
    schemas: SchemaCache<Result<Option<ConnectJsonConverter>, DecodeError>>,
    json: JsonWriter,
    converted: Vec<u8>,
}

impl Converter {
    fn convert<'a>(&'a mut self, record: &'a [u8]) -> Result<&'a [u8], DecodeError> {
        if WriterSchema::id_of(record).is_none() {
            return Ok(record);
        }
        let (converter, payload) = self.schemas.find(record)?;
        let Some(converter) = converter.as_ref().map_err(DecodeError::clone)? else {
            return Ok(record);
        };
        converter.convert(payload, &mut self.json, &mut self.converted)?;
        Ok(&self.converted)
    }
}

impl DebeziumAvroDecoder {
    pub(super) fn new(changes: DebeziumDecoder) -> DebeziumAvroDecoder {
        DebeziumAvroDecoder {
            changes,
            converter: Converter::default(),
            expanded_bytes: 0,
        }
    }
}

impl Decoder for DebeziumAvroDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let converted = self.converter.convert(record)?;
        self.expanded_bytes += converted.len();
        self.changes.record(converted)
    }

    fn tombstone(&mut self, key: &[u8]) {
        // As in JSON, a key that cannot be decoded deletes nothing.
        let converted = self.converter.convert(key).unwrap_or_default();
        self.expanded_bytes += converted.len();
        self.changes.tombstone(converted);
    }

    fn missing_schema(&self, record: &[u8]) -> Option<u32> {
        self.converter.schemas.missing(record)
    }

    fn add_schema(&mut self, id: u32, schema: &WriterSchema) {
        let converter = schema.0.clone().and_then(|kind| match kind {
            SchemaKind::Avro(schema) => Ok(Some(ConnectJsonConverter::new(&schema))),
            #[cfg(feature = "protobuf")]
            SchemaKind::Protobuf(_) => Err(DecodeError::new("Debezium's Protobuf form is not supported")),
            SchemaKind::Json => Ok(None),
        });
        self.converter.schemas.insert(id, converter);
    }

    fn rows(&self) -> usize {
        self.changes.rows()
    }

    fn expanded_bytes(&self) -> usize {
        self.expanded_bytes
    }

    fn take(&mut self) -> RecordBatch {
        self.expanded_bytes = 0;
        self.changes.take()
    }
}
