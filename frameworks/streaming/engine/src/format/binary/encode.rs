//! The encoder of Avro and Protobuf records.

use super::{BinaryOptions, RecordType};
use crate::batch::{RecordBatch, SchemaRef};
use crate::encoding::cells::cells;
#[cfg(feature = "protobuf")]
use crate::format::protobuf;
use crate::format::{EncodeError, Encoder, Records, avro};
use crate::options::OptionError;

/// Encodes rows as bare records, without a header. The field is `None` until the schema file is loaded.
#[derive(Debug)]
pub(in crate::format) struct BinaryEncoder(Option<Writer>);

#[derive(Debug)]
enum Writer {
    Avro(avro::RecordWriter),
    #[cfg(feature = "protobuf")]
    Protobuf(protobuf::MessageWriter),
}

impl BinaryEncoder {
    pub(in crate::format) fn new(columns: &SchemaRef, options: &BinaryOptions) -> Result<BinaryEncoder, OptionError> {
        let writer = options.record_type.as_ref().map(|record_type| match record_type {
            RecordType::Avro(schema) => avro::RecordWriter::new(schema, columns).map(Writer::Avro),
            #[cfg(feature = "protobuf")]
            RecordType::Protobuf(message) => protobuf::MessageWriter::new(message, columns).map(Writer::Protobuf),
        });
        Ok(BinaryEncoder(
            writer.transpose().map_err(|reason| options.invalid(&reason))?,
        ))
    }
}

impl Encoder for BinaryEncoder {
    fn encode(&mut self, batch: &RecordBatch, records: &mut Records) {
        let encoded = self.try_encode(batch, records);
        encoded.expect("Avro and Protobuf need `try_encode` for rows that may not fit the schema");
    }

    fn try_encode(&mut self, batch: &RecordBatch, records: &mut Records) -> Result<(), EncodeError> {
        let writer = self
            .0
            .as_ref()
            .ok_or_else(|| EncodeError("cannot encode rows: no schema is loaded".to_owned()))?;
        let (cells, bytes, count) = (cells(batch), records.bytes.len(), records.len());
        let written = (0..batch.num_rows()).try_for_each(|row| {
            match writer {
                Writer::Avro(writer) => writer.write(&cells, row, &mut records.bytes)?,
                #[cfg(feature = "protobuf")]
                Writer::Protobuf(writer) => writer.write(&cells, row, &mut records.bytes)?,
            }
            records.end();
            Ok(())
        });
        if written.is_err() {
            records.bytes.truncate(bytes);
            records.ends.truncate(count);
        }
        written
    }
}

/// Finds a name exactly, or else case-insensitively.
pub(in crate::format) fn find_field<'a>(mut names: impl Iterator<Item = &'a str> + Clone, name: &str) -> Option<usize> {
    let exact = names.clone().position(|other| other == name);
    exact.or_else(|| names.position(|other| other.eq_ignore_ascii_case(name)))
}

/// Returns, for each column, its index among the fields of a schema.
pub(in crate::format) fn field_of_each_column(columns: &SchemaRef, fields: &[&str]) -> Result<Vec<usize>, String> {
    let mut positions = Vec::new();
    for column in columns.fields() {
        let position =
            find_field(fields.iter().copied(), column.name()).filter(|position| !positions.contains(position));
        positions.push(position.ok_or_else(|| format!("the schema has no field for the column {}", column.name()))?);
    }
    Ok(positions)
}

/// Checks that a field name is valid in both Avro and Protobuf.
pub(in crate::format) fn check_identifier(name: &str) -> Result<&str, OptionError> {
    let is_valid = name.starts_with(|first: char| !first.is_ascii_digit())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
    is_valid.then_some(name).ok_or_else(|| {
        let expected = format!("column names of ASCII letters, digits and underscores; rename {name:?} with AS");
        OptionError::new("format", expected)
    })
}
