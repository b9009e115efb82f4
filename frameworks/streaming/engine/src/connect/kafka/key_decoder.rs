//! Decoding of record keys into the key columns of a Kafka source.

use std::borrow::Cow;
use std::collections::HashMap;

use arrow_array::{Array, ArrayRef, new_null_array};
use arrow_select::interleave::interleave;
use serde::de::IgnoredAny;

use super::key_layout::{KeyFormat, KeyLayout};
use crate::batch::{DataType, RecordBatch, SchemaRef};
use crate::connect::{OptionError, Options};
use crate::format::{Columns, DecodeError, Decoder, Decoding, WriterSchema, split_header};

const JSON: KeyFormat = KeyFormat::Record("json");

/// The validated key options of a source.
#[derive(Debug, Clone)]
pub(super) struct KeyDecoding {
    fields: SchemaRef,
    /// The formats that a key may have, in the order in which they are tried.
    formats: Vec<(KeyFormat, Decoding)>,
    /// True if a record without a key is rejected. Otherwise its key columns are NULL.
    is_required: bool,
}

impl KeyDecoding {
    /// Without `key_format`, a key may have the format `registered` of the values, or one that a sink writes by default.
    pub(super) fn new(
        layout: &KeyLayout,
        registered: Option<&'static str>,
        is_primary_key: bool,
    ) -> Result<KeyDecoding, OptionError> {
        let fields = layout.fields.clone();
        let single_type = match &fields.fields()[..] {
            [field] if !field.data_type().is_nested() => Some(field.data_type()),
            _ => None,
        };
        let formats = match (layout.format, single_type) {
            (Some(format), _) => vec![format],
            (None, Some(DataType::Binary)) => vec![KeyFormat::Text],
            (None, _) => {
                let registered = registered.map(KeyFormat::Record).into_iter();
                registered
                    .chain([JSON])
                    .chain(single_type.map(|_| KeyFormat::Text))
                    .collect()
            }
        };
        let decoding = |format: KeyFormat| {
            let pairs = match (format, single_type) {
                (KeyFormat::Record(name), _) => vec![("format", name)],
                (_, Some(DataType::Utf8 | DataType::Binary)) => vec![("format", "raw")],
                _ => vec![("format", "csv"), ("quote", "")],
            };
            let options = &mut Options::new(pairs.into_iter().map(|(key, value)| (key.to_owned(), value.to_owned())));
            let decoding = match format.needs_registry() {
                true => Decoding::parse_with_registry(&Columns::of_key(&fields), options),
                false => Decoding::parse(&Columns::of_key(&fields), options),
            };
            let decoding = decoding.map_err(|error| OptionError::new("key_format", error.expected))?;
            Ok((format, decoding))
        };
        Ok(KeyDecoding {
            formats: formats.into_iter().map(decoding).collect::<Result<_, OptionError>>()?,
            is_required: is_primary_key || fields.fields().iter().any(|field| !field.is_nullable()),
            fields,
        })
    }

    pub(super) fn decoder(&self) -> KeyDecoder {
        let decoders = self
            .formats
            .iter()
            .map(|(format, decoding)| (*format, decoding.decoder()));
        KeyDecoder {
            fields: self.fields.clone(),
            decoders: decoders.collect(),
            is_required: self.is_required,
            rows: Vec::new(),
            flushed_bytes: 0,
        }
    }
}

/// Decodes keys, and buffers their columns.
#[derive(Debug)]
pub(super) struct KeyDecoder {
    fields: SchemaRef,
    decoders: Vec<(KeyFormat, Box<dyn Decoder>)>,
    is_required: bool,
    /// For each key, the index of its decoder and of its row there. The index after the decoders stands for NULL.
    rows: Vec<(usize, usize)>,
    /// The expanded size of the keys that were taken.
    flushed_bytes: u64,
}

impl KeyDecoder {
    /// See [`Decoder::missing_schema`]. No registry assigns the id 0, but a big-endian number can look like it.
    pub(super) fn missing_schema(&self, key: &[u8]) -> Option<u32> {
        self.decoders[0].1.missing_schema(key).filter(|id| *id != 0)
    }

    pub(super) fn add_schema(&mut self, id: u32, schema: &WriterSchema) {
        self.decoders[0].1.add_schema(id, schema);
    }

    /// Adds a key, or nothing if it is invalid.
    pub(super) fn push(&mut self, key: Option<&[u8]>) -> Result<(), DecodeError> {
        let row = match key {
            Some(key) => self
                .decode(key)
                .map_err(|error| DecodeError::new(format!("key: {error}")))?,
            None if self.is_required => return Err(DecodeError::new("the record has no key")),
            None => (self.decoders.len(), 0),
        };
        self.rows.push(row);
        Ok(())
    }

    fn decode(&mut self, key: &[u8]) -> Result<(usize, usize), DecodeError> {
        let (mut first_error, last) = (None, self.decoders.len() - 1);
        for (index, (format, decoder)) in self.decoders.iter_mut().enumerate() {
            let (has_header, json) = split_header(key).map_or((false, key), |(_, payload)| (true, payload));
            let decoded = match *format {
                JSON if index < last && !json.starts_with(b"{") => continue,
                JSON => check_fields(json, &self.fields).and_then(|()| decoder.record(key)),
                format if format.needs_registry() && index < last && !has_header => continue,
                // This key is no text, so a VARCHAR column must not take it.
                KeyFormat::Text if has_header && first_error.is_some() => break,
                KeyFormat::Raw => raw_text(key, self.fields.field(0).data_type()).and_then(|key| decoder.record(&key)),
                _ => decoder.record(key),
            };
            match decoded {
                Ok(()) => return Ok((index, decoder.rows() - 1)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("the last format is always tried"))
    }

    /// The sum of [`Decoder::expanded_bytes`] over all keys so far. Only the first format can have a schema.
    pub(super) fn expanded_bytes(&self) -> u64 {
        self.flushed_bytes + self.decoders[0].1.expanded_bytes() as u64
    }

    /// Removes the last key.
    pub(super) fn pop(&mut self) {
        self.rows.pop();
    }

    /// Removes the buffered keys, as columns.
    pub(super) fn take(&mut self) -> Vec<ArrayRef> {
        self.flushed_bytes = self.expanded_bytes();
        let batches: Vec<RecordBatch> = self.decoders.iter_mut().map(|(_, decoder)| decoder.take()).collect();
        let rows = std::mem::take(&mut self.rows);
        let columns = self.fields.fields().iter().enumerate().map(|(index, field)| {
            let null = new_null_array(field.data_type(), 1);
            let arrays = batches.iter().map(|batch| batch.column(index)).chain([&null]);
            let arrays: Vec<&dyn Array> = arrays.map(AsRef::as_ref).collect();
            interleave(&arrays, &rows).expect("all decoders have the same columns")
        });
        columns.collect()
    }
}

/// Checks that a JSON key has all fields. The decoder reads a missing one as NULL, which would merge different keys.
fn check_fields(json: &[u8], fields: &SchemaRef) -> Result<(), DecodeError> {
    let members: HashMap<Cow<'_, str>, IgnoredAny> =
        serde_json::from_slice(json).map_err(|_| DecodeError::new("not a JSON object"))?;
    let mut names = fields.fields().iter().map(|field| field.name());
    match names.find(|name| !members.keys().any(|member| member.eq_ignore_ascii_case(name))) {
        Some(name) => Err(DecodeError::new(format!("the field {name} is missing"))),
        None => Ok(()),
    }
}

/// Converts a big-endian integer to text, and returns other keys unchanged.
fn raw_text<'a>(key: &'a [u8], data_type: &DataType) -> Result<Cow<'a, [u8]>, DecodeError> {
    let number = match data_type {
        DataType::Int32 if !key.is_empty() => key.try_into().map(|bytes| i32::from_be_bytes(bytes).into()),
        DataType::Int64 if !key.is_empty() => key.try_into().map(i64::from_be_bytes),
        _ => return Ok(key.into()),
    };
    let number = number.map_err(|_| DecodeError::new("not a big-endian integer of the column's size"))?;
    Ok(number.to_string().into_bytes().into())
}
