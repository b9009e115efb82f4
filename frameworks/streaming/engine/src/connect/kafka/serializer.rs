//! Serialization of the keys and values of a Kafka sink.

use std::sync::Arc;

use arrow_array::Array;
use arrow_array::cast::AsArray;
use arrow_array::types::{Int32Type, Int64Type};
use bytes::Bytes;

use super::key_layout::{KeyFormat, KeyLayout};
use super::schema_registry::{Registration, Registry};
use crate::batch::{DataType, RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Options};
use crate::format::{Encoder, Encoding, Records};
use crate::options::table;

/// The options for keys and values.
#[derive(Debug, Clone)]
pub(super) struct SerializerConfig {
    key: Key<Encoding>,
    value: Encoding,
    value_columns: Vec<usize>,
    /// The place of dead letters.
    place: String,
    subjects: Option<Subjects>,
}

/// The source of a record's key.
#[derive(Debug, Clone)]
enum Key<Format> {
    None,
    /// One column, as text or bytes.
    Text(usize),
    /// One integer column, in big-endian bytes.
    BigEndian(usize),
    /// A record of some columns.
    Record(Vec<usize>, Format),
}

/// The schema registry, and the subjects (names) under which it stores the key schema and the value schema.
#[derive(Debug, Clone)]
struct Subjects {
    registry: Registry,
    key: String,
    value: String,
    /// True to register new schemas, false to only look up their ids.
    auto_register: bool,
}

impl SerializerConfig {
    pub(super) fn parse(
        schema: &SchemaRef,
        topic: &str,
        options: &mut Options,
    ) -> Result<SerializerConfig, OptionError> {
        let layout = KeyLayout::parse(schema, options)?;
        let is_value_column = |index: &usize| layout.as_ref().is_none_or(|key| key.is_value_column(*index));
        let value_columns: Vec<usize> = (0..schema.fields().len()).filter(is_value_column).collect();
        let value_schema = schema
            .project(&value_columns)
            .expect("the indices are within the schema");
        let key = layout.map_or(Ok(Key::None), key_encoding)?;
        let value = Encoding::parse(&Arc::new(value_schema), options)?;
        let subjects = match Registry::parse(options)? {
            Some(registry) => Some(Subjects {
                registry,
                key: format!("{topic}-key"),
                value: options
                    .optional(table::registry::SUBJECT)?
                    .unwrap_or_else(|| format!("{topic}-value")),
                auto_register: options.value(table::registry::REGISTER)?,
            }),
            None => None,
        };
        let has_binary_key = matches!(&key, Key::Record(_, encoding) if encoding.binary_format().is_some());
        let has_binary_value = value.binary_format().is_some();
        let expected = match subjects {
            None if has_binary_key => "the URL of a schema registry, because of key_format",
            None if has_binary_value && !value.has_schema_file() => {
                "the URL of a schema registry, unless schema is set"
            }
            Some(_) if !has_binary_key && !has_binary_value => "no value, unless the format is avro or protobuf",
            _ => {
                return Ok(SerializerConfig {
                    key,
                    value,
                    value_columns,
                    place: format!("topic {topic}"),
                    subjects,
                });
            }
        };
        Err(OptionError::new("registry", expected))
    }

    /// Loads the schema file, and starts to register the schemas.
    pub(super) fn open(self) -> Result<Serializer, ConnectError> {
        let subjects = self.subjects.as_ref();
        let key = match self.key {
            Key::None => Key::None,
            Key::Text(column) => Key::Text(column),
            Key::BigEndian(column) => Key::BigEndian(column),
            Key::Record(columns, encoding) => {
                let subject = subjects.map(|subjects| (subjects, &*subjects.key));
                Key::Record(columns, RecordEncoder::open(&encoding, subject)?)
            }
        };
        let value = RecordEncoder::open(&self.value, subjects.map(|subjects| (subjects, &*subjects.value)))?;
        Ok(Serializer {
            key,
            value,
            value_columns: self.value_columns,
            place: self.place,
        })
    }
}

fn key_encoding(
    KeyLayout {
        columns,
        fields,
        format,
        ..
    }: KeyLayout,
) -> Result<Key<Encoding>, OptionError> {
    let name = match (format, &columns[..]) {
        (Some(KeyFormat::Record(name)), _) => name,
        (Some(KeyFormat::Raw), [index]) if fields.field(0).data_type().is_integer() => {
            return Ok(Key::BigEndian(*index));
        }
        (_, [index]) => return Ok(Key::Text(*index)),
        _ => "json",
    };
    let mut options = Options::new([("format".to_owned(), name.to_owned())]);
    Ok(Key::Record(columns, Encoding::parse(&fields, &mut options)?))
}

/// Encodes the keys and values of batches.
#[derive(Debug)]
pub(super) struct Serializer {
    key: Key<RecordEncoder>,
    value: RecordEncoder,
    value_columns: Vec<usize>,
    /// The place of dead letters.
    pub(super) place: String,
}

impl Serializer {
    /// Fails until the schemas are registered. After an error, call it again.
    pub(super) fn poll_ready(&mut self) -> Result<(), ConnectError> {
        if let Key::Record(_, encoder) = &mut self.key {
            encoder.poll_header()?;
        }
        self.value.poll_header().map(drop)
    }

    pub(super) fn values(&mut self, batch: &RecordBatch) -> Result<Vec<Bytes>, ConnectError> {
        let values = batch.project(&self.value_columns);
        let values = values.map_err(|error| ConnectError::permanent("failed to encode Kafka records", error))?;
        self.value.encode(&values, &self.place)
    }

    pub(super) fn keys(&mut self, batch: &RecordBatch) -> Result<Vec<Option<Bytes>>, ConnectError> {
        let encode_error = |error| ConnectError::permanent("failed to encode Kafka record keys", error);
        Ok(match &mut self.key {
            Key::None => vec![None; batch.num_rows()],
            Key::Text(column) => {
                let mut keys = Arc::clone(batch.column(*column));
                if *keys.data_type() != DataType::Binary {
                    let texts = arrow_cast::cast(&keys, &DataType::Utf8).map_err(encode_error)?;
                    keys = arrow_cast::cast(&texts, &DataType::Binary).map_err(encode_error)?;
                }
                let keys = keys.as_binary::<i32>().iter();
                keys.map(|key| key.map(Bytes::copy_from_slice)).collect()
            }
            Key::BigEndian(column) => match batch.column(*column).as_primitive_opt::<Int32Type>() {
                Some(keys) => keys
                    .iter()
                    .map(|key| Some(Bytes::from_owner(key?.to_be_bytes())))
                    .collect(),
                None => {
                    let keys = batch.column(*column).as_primitive::<Int64Type>();
                    keys.iter()
                        .map(|key| Some(Bytes::from_owner(key?.to_be_bytes())))
                        .collect()
                }
            },
            Key::Record(columns, encoder) => {
                let keys = encoder.encode(&batch.project(columns).map_err(encode_error)?, &self.place)?;
                keys.into_iter().map(Some).collect()
            }
        })
    }
}

#[derive(Debug)]
struct RecordEncoder {
    encoder: Box<dyn Encoder>,
    records: Records,
    /// Set if records are in the Confluent wire format.
    registration: Option<Registration>,
}

impl RecordEncoder {
    fn open(encoding: &Encoding, subject: Option<(&Subjects, &str)>) -> Result<RecordEncoder, ConnectError> {
        let invalid = |error| ConnectError::permanent("failed to load the schema", error);
        let encoding = encoding.load_schema().map_err(invalid)?;
        let mut registration = None;
        if let Some((subjects, subject)) = subject
            && let Some(schema) = encoding.schema_definition().map_err(invalid)?
        {
            registration = Some(Registration::start(
                &subjects.registry,
                subject,
                schema,
                subjects.auto_register,
            )?);
        }
        Ok(RecordEncoder {
            encoder: encoding.encoder(),
            records: Records::default(),
            registration,
        })
    }

    fn poll_header(&mut self) -> Result<Vec<u8>, ConnectError> {
        let header = self.registration.as_mut().map(Registration::poll_header).transpose()?;
        Ok(header.unwrap_or_default().to_vec())
    }

    /// Returns records that share one allocation.
    fn encode(&mut self, batch: &RecordBatch, place: &str) -> Result<Vec<Bytes>, ConnectError> {
        let header = self.poll_header()?;
        self.records.clear();
        let encoded = self.encoder.try_encode(batch, &mut self.records);
        encoded.map_err(|error| ConnectError::rejected_row("failed to encode a Kafka record", place, error))?;
        let mut bytes = Vec::with_capacity(self.records.bytes().len() + header.len() * self.records.len());
        for record in self.records.iter() {
            bytes.extend_from_slice(&header);
            bytes.extend_from_slice(record);
        }
        let mut bytes = Bytes::from(bytes);
        Ok(self
            .records
            .iter()
            .map(|record| bytes.split_to(header.len() + record.len()))
            .collect())
    }
}
