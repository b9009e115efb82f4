//! Metadata columns of a Kafka source: topic, partition, offset, timestamp, key and headers. The engine's internal
//! column [`DELETES`] is filled here too: it is true for a tombstone, a record without a value.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Int32Array, Int64Array, StringArray, TimestampMillisecondArray,
    make_array, new_null_array,
};
use krafka::ConsumerRecord;

use super::key_layout::KeyLayout;
use crate::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema, SchemaRef, batch_with_rows};
use crate::changes::{RECORD_PARTITION, RECORD_TIME};
use crate::connect::{DELETES, OptionError};
use crate::format::{Columns, DecodeError};
use crate::timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MetadataColumn {
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Headers,
    Deletes,
    RecordPartition,
    RecordTime,
}

/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

fn metadata_column(name: &str) -> Option<MetadataColumn> {
    Some(match name {
        "kafka_topic" => MetadataColumn::Topic,
        "kafka_partition" => MetadataColumn::Partition,
        "kafka_offset" => MetadataColumn::Offset,
        "kafka_timestamp" => MetadataColumn::Timestamp,
        "kafka_key" => MetadataColumn::Key,
        "kafka_headers" => MetadataColumn::Headers,
        DELETES => MetadataColumn::Deletes,
        RECORD_PARTITION => MetadataColumn::RecordPartition,
        RECORD_TIME => MetadataColumn::RecordTime,
        _ => return None,
    })
}

impl MetadataColumn {
    fn data_type(self) -> DataType {
        match self {
            MetadataColumn::Topic | MetadataColumn::Key | MetadataColumn::Headers => DataType::Utf8,
            MetadataColumn::Partition => DataType::Int32,
            MetadataColumn::Offset | MetadataColumn::RecordPartition | MetadataColumn::RecordTime => DataType::Int64,
            MetadataColumn::Timestamp => EVENT_TIME,
            MetadataColumn::Deletes => DataType::Boolean,
        }
    }

    fn column(self, data_type: &DataType, records: &[ConsumerRecord]) -> ArrayRef {
        match self {
            MetadataColumn::Topic => Arc::new(StringArray::from_iter_values(
                records.iter().map(|record| &*record.topic),
            )),
            MetadataColumn::Partition => Arc::new(Int32Array::from_iter_values(
                records.iter().map(|record| record.partition),
            )),
            MetadataColumn::Offset => {
                Arc::new(Int64Array::from_iter_values(records.iter().map(|record| record.offset)))
            }
            MetadataColumn::Timestamp => {
                let time = |record: &ConsumerRecord| Some(record.timestamp).filter(|time| *time != NO_TIMESTAMP);
                timestamp::convert(
                    &TimestampMillisecondArray::from_iter(records.iter().map(time)),
                    data_type,
                )
            }
            MetadataColumn::Key if *data_type == DataType::Binary => Arc::new(BinaryArray::from_iter(
                records.iter().map(|record| record.key.as_deref()),
            )),
            MetadataColumn::Key => Arc::new(StringArray::from_iter(records.iter().map(ConsumerRecord::key_str))),
            MetadataColumn::Headers => Arc::new(StringArray::from_iter_values(records.iter().map(headers))),
            MetadataColumn::RecordPartition => {
                let id = |record: &ConsumerRecord| {
                    crate::key::hash_bytes(record.topic.as_bytes()) as i64 ^ i64::from(record.partition)
                };
                Arc::new(Int64Array::from_iter_values(records.iter().map(id)))
            }
            MetadataColumn::RecordTime => Arc::new(Int64Array::from_iter_values(
                records.iter().map(|record| record.timestamp),
            )),
            MetadataColumn::Deletes => {
                let deletes = records.iter().map(|record| Some(record.is_tombstone()));
                Arc::new(deletes.collect::<BooleanArray>())
            }
        }
    }
}

/// The headers as a JSON object. For duplicate names, the last one wins.
fn headers(record: &ConsumerRecord) -> String {
    let header = |(name, value): &(String, Option<bytes::Bytes>)| {
        let value = value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned());
        (name.clone(), value.into())
    };
    serde_json::Value::Object(record.headers.iter().map(header).collect()).to_string()
}

/// Maps each column of the source to the decoded value, to the decoded key or to the record's metadata.
#[derive(Debug, Clone)]
pub(super) struct ColumnLayout {
    schema: SchemaRef,
    /// One entry for each column of `schema`. It is `None` for a column that is decoded from the record value.
    metadata_columns: Vec<Option<MetadataColumn>>,
    /// For each column of `schema`, its index among the key columns.
    key_fields: Vec<Option<usize>>,
    /// True if all rows take the key columns from the key. Otherwise only deletions do.
    rows_use_keys: bool,
}

impl ColumnLayout {
    /// Separates a source's metadata columns from its value columns, which are returned. `format_has_deletes` is true
    /// if the value format itself marks deletions.
    pub(super) fn new(
        columns: &Columns,
        key: Option<&KeyLayout>,
        format_has_deletes: bool,
    ) -> Result<(ColumnLayout, Columns), OptionError> {
        let metadata_column = |name: &str| {
            metadata_column(name)
                .filter(|metadata_column| !format_has_deletes || *metadata_column != MetadataColumn::Deletes)
        };
        let declared = columns.declared().fields().iter();
        for field in declared.clone() {
            check_field(field)?;
        }
        let key_columns = key.iter().flat_map(|key| &key.columns);
        let key_names: Vec<&str> = key_columns
            .map(|index| &**columns.declared().field(*index).name())
            .collect();
        if key_names.iter().any(|name| metadata_column(name).is_some()) {
            return Err(OptionError::new("key", "columns whose names do not begin with kafka_"));
        }
        let key_field = |name: &str| key_names.iter().position(|key| *key == name);
        let rows_use_keys = key.is_some_and(|key| key.format.is_some() || !key.is_in_value);
        let values = declared.enumerate().filter(|(index, field)| {
            metadata_column(field.name()).is_none() && key.is_none_or(|key| key.is_value_column(*index))
        });
        let values: Vec<_> = values.map(|(_, field)| Arc::clone(field)).collect();
        let wanted = columns.wanted().fields().iter();
        let value_index = |name: &str| values.iter().position(|field| field.name() == name);
        let used = wanted
            .clone()
            .filter(|field| !rows_use_keys || key_field(field.name()).is_none());
        let used: Vec<usize> = used.filter_map(|field| value_index(field.name())).collect();
        let layout = ColumnLayout {
            key_fields: wanted.clone().map(|field| key_field(field.name())).collect(),
            rows_use_keys,
            schema: Arc::clone(columns.wanted()),
            metadata_columns: wanted.map(|field| metadata_column(field.name())).collect(),
        };
        Ok((layout, Columns::new(&Arc::new(Schema::new(values)), &used)))
    }

    /// Returns true if rows have only columns of the value.
    pub(super) fn has_only_values(&self) -> bool {
        !self.rows_use_keys && self.metadata_columns.iter().all(Option::is_none)
    }

    pub(super) fn rows_use_keys(&self) -> bool {
        self.rows_use_keys
    }

    /// Returns true if tombstones delete rows.
    pub(super) fn has_deletions(&self) -> bool {
        self.index_of(MetadataColumn::Deletes).is_some()
    }

    fn index_of(&self, metadata_column: MetadataColumn) -> Option<usize> {
        self.metadata_columns
            .iter()
            .position(|column| *column == Some(metadata_column))
    }

    /// Returns true if the record is a tombstone that the table uses as a deletion.
    pub(super) fn is_deletion(&self, record: &ConsumerRecord) -> bool {
        record.is_tombstone() && self.has_deletions() && self.check(record).is_ok()
    }

    /// Returns true if `kafka_timestamp` is used.
    pub(super) fn uses_timestamps(&self) -> bool {
        self.index_of(MetadataColumn::Timestamp).is_some()
    }

    /// Checks that a record's metadata fits the column types.
    pub(super) fn check(&self, record: &ConsumerRecord) -> Result<(), DecodeError> {
        let is_required = |index: usize| !self.schema.field(index).is_nullable();
        if record.timestamp == NO_TIMESTAMP && self.index_of(MetadataColumn::Timestamp).is_some_and(is_required) {
            return Err(DecodeError::new(
                "kafka_timestamp: no value, but the column is NOT NULL",
            ));
        }
        let Some(index) = self.index_of(MetadataColumn::Key) else {
            return Ok(());
        };
        match &record.key {
            Some(_) if *self.schema.field(index).data_type() == DataType::Binary => Ok(()),
            Some(key) if std::str::from_utf8(key).is_err() => Err(DecodeError::new("kafka_key: not UTF-8")),
            None if is_required(index) => Err(DecodeError::new("kafka_key: no value, but the column is NOT NULL")),
            _ => Ok(()),
        }
    }

    /// Builds deletion rows for tombstones. Only their key and metadata columns are meaningful.
    pub(super) fn deletions(&self, keys: &[ArrayRef], records: &[ConsumerRecord]) -> RecordBatch {
        self.build_batch(keys, records, |field| {
            let nulls = new_null_array(field.data_type(), records.len());
            let zeros = || nulls.to_data().into_builder().nulls(None).build().map(make_array);
            match field.is_nullable() {
                true => nulls,
                false => zeros().expect("a NULL array has valid zeroed values"),
            }
        })
    }

    /// Combines decoded values with the metadata of their records, and with their decoded keys if rows use them.
    pub(super) fn rows(&self, keys: &[ArrayRef], values: &RecordBatch, records: &[ConsumerRecord]) -> RecordBatch {
        let mut values = values.columns().iter();
        self.build_batch(keys, records, |_| {
            Arc::clone(values.next().expect("there is a decoded column for each value column"))
        })
    }

    fn build_batch(
        &self,
        keys: &[ArrayRef],
        records: &[ConsumerRecord],
        mut next_value: impl FnMut(&Field) -> ArrayRef,
    ) -> RecordBatch {
        let columns = self.schema.fields().iter().enumerate().map(|(index, field)| {
            match (
                self.metadata_columns[index],
                self.key_fields[index].and_then(|key| keys.get(key)),
            ) {
                (Some(metadata_column), _) => metadata_column.column(field.data_type(), records),
                (None, Some(key)) => Arc::clone(key),
                (None, None) => next_value(field),
            }
        });
        let columns = columns.collect();
        batch_with_rows(&self.schema, columns, records.len())
            .expect("the types were validated, and each row has a record")
    }
}

fn check_field(field: &Field) -> Result<(), OptionError> {
    match metadata_column(field.name()) {
        Some(MetadataColumn::Key) if *field.data_type() == DataType::Binary => Ok(()),
        Some(MetadataColumn::Timestamp) if timestamp::is_timestamp(field.data_type()) => Ok(()),
        Some(metadata_column) if metadata_column.data_type() != *field.data_type() => {
            let expected = format!("the type {}", crate::expr::type_name(&metadata_column.data_type()));
            Err(OptionError::new(field.name(), expected))
        }
        None if field.name().starts_with("kafka_") => {
            let expected =
                "one of kafka_topic, kafka_partition, kafka_offset, kafka_timestamp, kafka_key, kafka_headers";
            Err(OptionError::new(field.name(), expected))
        }
        _ => Ok(()),
    }
}
