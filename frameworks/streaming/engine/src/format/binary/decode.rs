//! The decoder of Avro and Protobuf records. Records with different writer schemas (the schemas that they were encoded
//! with) go into the same batch, so rows keep their order.

use super::{BinaryFormat, BinaryOptions, RecordType, RowBuilder, WriterSchema, split_header};
use crate::batch::RecordBatch;
#[cfg(feature = "protobuf")]
use crate::format::protobuf;
use crate::format::{Columns, DecodeError, Decoder, avro};
use crate::options::OptionError;

/// The cache limit of a decoder: at most this many schemas, and this many Protobuf message types for each schema.
const CACHED_MAX: usize = 256;

#[derive(Debug)]
pub(in crate::format) struct BinaryDecoder {
    format: BinaryFormat,
    columns: Columns,
    rows: RowBuilder,
    readers: Readers,
}

#[derive(Debug)]
enum Readers {
    /// Records have no header, and all have the same type.
    Fixed(Option<Reader>),
    /// Records are in the Confluent wire format.
    Registry(SchemaCache<RegisteredSchema>),
}

/// The encoded indexes that select one message type of a Protobuf schema. They are empty for Avro.
type MessageIndexes = Box<[u8]>;

#[derive(Debug)]
struct RegisteredSchema {
    schema: WriterSchema,
    readers: Vec<(MessageIndexes, Result<Reader, DecodeError>)>,
}

#[derive(Debug)]
enum Reader {
    Avro(avro::RecordReader),
    #[cfg(feature = "protobuf")]
    Protobuf(protobuf::MessageReader),
}

impl Reader {
    fn new(record_type: &RecordType, columns: &Columns) -> Result<Reader, DecodeError> {
        match record_type {
            RecordType::Avro(schema) => avro::RecordReader::new(schema, columns).map(Reader::Avro),
            #[cfg(feature = "protobuf")]
            RecordType::Protobuf(message) => protobuf::MessageReader::new(message, columns).map(Reader::Protobuf),
        }
    }

    #[inline]
    fn read(&self, value: &[u8], rows: &mut RowBuilder) -> Result<(), DecodeError> {
        rows.append(value.len(), |rows| match self {
            Reader::Avro(reader) => reader.read(value, rows),
            #[cfg(feature = "protobuf")]
            Reader::Protobuf(reader) => reader.read(value, rows),
        })
    }
}

impl BinaryDecoder {
    pub(in crate::format) fn new(
        columns: &Columns,
        options: &BinaryOptions,
        has_registry: bool,
    ) -> Result<BinaryDecoder, OptionError> {
        let reader = options
            .record_type
            .as_ref()
            .map(|record_type| Reader::new(record_type, columns));
        Ok(BinaryDecoder {
            format: options.format,
            columns: columns.clone(),
            rows: RowBuilder::new(columns)?,
            readers: match has_registry {
                true => Readers::Registry(SchemaCache::default()),
                false => Readers::Fixed(reader.transpose().map_err(|error| options.invalid(&error))?),
            },
        })
    }
}

impl RegisteredSchema {
    #[cold]
    fn add_reader(&mut self, indexes: &[u8], format: BinaryFormat, columns: &Columns) -> usize {
        let reader = self.schema.format().and_then(|found| match found == format.name() {
            true => Reader::new(&self.schema.record_type(indexes)?, columns),
            false => Err(DecodeError::new(format!(
                "the record's registered schema is of another format; reading it needs format = '{found}'"
            ))),
        });
        self.readers.truncate(CACHED_MAX - 1);
        self.readers.push((indexes.into(), reader));
        self.readers.len() - 1
    }
}

impl Decoder for BinaryDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        let (reader, value) = match &mut self.readers {
            Readers::Fixed(Some(reader)) => (&*reader, record),
            Readers::Fixed(None) => return Err(DecodeError::new("cannot decode the record: no schema is loaded")),
            Readers::Registry(schemas) => {
                let (registered, payload) = schemas.find(record)?;
                let (indexes, value) = registered.schema.split_indexes(payload)?;
                let index = registered
                    .readers
                    .iter()
                    .position(|(known, _)| known.iter().eq(indexes));
                let index = index.unwrap_or_else(|| registered.add_reader(indexes, self.format, &self.columns));
                (registered.readers[index].1.as_ref().map_err(DecodeError::clone)?, value)
            }
        };
        reader.read(value, &mut self.rows)
    }

    fn missing_schema(&self, record: &[u8]) -> Option<u32> {
        match &self.readers {
            Readers::Fixed(_) => None,
            Readers::Registry(schemas) => schemas.missing(record),
        }
    }

    fn add_schema(&mut self, id: u32, schema: &WriterSchema) {
        if let Readers::Registry(schemas) = &mut self.readers {
            let (schema, readers) = (schema.clone(), Vec::new());
            schemas.insert(id, RegisteredSchema { schema, readers });
        }
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn expanded_bytes(&self) -> usize {
        self.rows.bytes()
    }

    fn take(&mut self) -> RecordBatch {
        self.rows.take()
    }
}

/// A least-recently-used cache by schema id. The most recently used entry comes first, because most records have the
/// schema of the previous record.
#[derive(Debug)]
pub(in crate::format) struct SchemaCache<T>(Vec<(u32, T)>);

impl<T> Default for SchemaCache<T> {
    fn default() -> SchemaCache<T> {
        SchemaCache(Vec::new())
    }
}

impl<T> SchemaCache<T> {
    /// The schema id of a record, unless it is cached.
    #[inline]
    pub(in crate::format) fn missing(&self, record: &[u8]) -> Option<u32> {
        WriterSchema::id_of(record).filter(|id| self.0.iter().all(|(known, _)| known != id))
    }

    pub(in crate::format) fn insert(&mut self, id: u32, entry: T) {
        self.0.truncate(CACHED_MAX - 1);
        self.0.insert(0, (id, entry));
    }

    /// Returns the entry for the schema of a record, and the record's payload.
    #[inline]
    pub(in crate::format) fn find<'a>(&mut self, record: &'a [u8]) -> Result<(&mut T, &'a [u8]), DecodeError> {
        let no_header = || DecodeError::new("not in the Confluent wire format: the schema id is missing");
        let (id, payload) = split_header(record).ok_or_else(no_header)?;
        let index = self.0.iter().position(|(known, _)| *known == id);
        let index =
            index.ok_or_else(|| DecodeError::new("the schema registry does not know the record's schema id"))?;
        if index > 0 {
            self.0[..=index].rotate_right(1);
        }
        Ok((&mut self.0[0].1, payload))
    }
}
