//! The columns of a row that are not in its record's value: where the record was, when, and under which key.

use std::sync::Arc;

use arrow_array::{
    Array, ArrayRef, BinaryArray, BooleanArray, Int32Array, Int64Array, RecordBatchOptions, StringArray,
    TimestampMillisecondArray, make_array, new_null_array,
};
use krafka::ConsumerRecord;

use crate::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema, SchemaRef};
use crate::connect::{DELETES, OptionError};
use crate::format::{Columns, Unfit};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Fact {
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key,
    Headers,
    Deletes,
}

/// The timestamp of a record that has none.
const NO_TIMESTAMP: i64 = -1;

fn fact(name: &str) -> Option<Fact> {
    Some(match name {
        "kafka_topic" => Fact::Topic,
        "kafka_partition" => Fact::Partition,
        "kafka_offset" => Fact::Offset,
        "kafka_timestamp" => Fact::Timestamp,
        "kafka_key" => Fact::Key,
        "kafka_headers" => Fact::Headers,
        DELETES => Fact::Deletes,
        _ => return None,
    })
}

impl Fact {
    fn data_type(self) -> DataType {
        match self {
            Fact::Topic | Fact::Key | Fact::Headers => DataType::Utf8,
            Fact::Partition => DataType::Int32,
            Fact::Offset => DataType::Int64,
            Fact::Timestamp => EVENT_TIME,
            Fact::Deletes => DataType::Boolean,
        }
    }

    fn column(self, data_type: &DataType, records: &[ConsumerRecord]) -> ArrayRef {
        match self {
            Fact::Topic => Arc::new(StringArray::from_iter_values(
                records.iter().map(|record| &*record.topic),
            )),
            Fact::Partition => Arc::new(Int32Array::from_iter_values(
                records.iter().map(|record| record.partition),
            )),
            Fact::Offset => Arc::new(Int64Array::from_iter_values(records.iter().map(|record| record.offset))),
            Fact::Timestamp => {
                let time = |record: &ConsumerRecord| Some(record.timestamp).filter(|time| *time != NO_TIMESTAMP);
                Arc::new(TimestampMillisecondArray::from_iter(records.iter().map(time)))
            }
            Fact::Key if *data_type == DataType::Binary => Arc::new(BinaryArray::from_iter(
                records.iter().map(|record| record.key.as_deref()),
            )),
            Fact::Key => Arc::new(StringArray::from_iter(records.iter().map(ConsumerRecord::key_str))),
            Fact::Headers => Arc::new(StringArray::from_iter_values(records.iter().map(headers))),
            Fact::Deletes => {
                let deletes = records.iter().map(|record| Some(record.is_tombstone()));
                Arc::new(deletes.collect::<BooleanArray>())
            }
        }
    }
}

/// The headers as a JSON object. Of those with one name it has the last.
fn headers(record: &ConsumerRecord) -> String {
    let header = |(name, value): &(String, Option<bytes::Bytes>)| {
        let value = value.as_ref().map(|value| String::from_utf8_lossy(value).into_owned());
        (name.clone(), value.into())
    };
    serde_json::Value::Object(record.headers.iter().map(header).collect()).to_string()
}

/// Where the columns of a row come from.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    schema: SchemaRef,
    /// None where the record's value has the column: these come in order.
    facts: Vec<Option<Fact>>,
}

impl Layout {
    /// Divides the columns of a source into those that its records' values have, which are returned, and the others.
    /// `values_delete` says that the values themselves tell which rows are deleted.
    pub(super) fn new(columns: &Columns, values_delete: bool) -> Result<(Layout, Columns), OptionError> {
        let fact = |name: &str| fact(name).filter(|fact| !values_delete || *fact != Fact::Deletes);
        let declared = columns.declared().fields().iter();
        for field in declared.clone() {
            check(field)?;
        }
        let values: Vec<_> = declared.filter(|field| fact(field.name()).is_none()).cloned().collect();
        let wanted = columns.wanted().fields().iter();
        let place = |name: &str| values.iter().position(|field| field.name() == name);
        let used: Vec<usize> = wanted.clone().filter_map(|field| place(field.name())).collect();
        let layout = Layout {
            schema: Arc::clone(columns.wanted()),
            facts: wanted.map(|field| fact(field.name())).collect(),
        };
        Ok((layout, Columns::new(&Arc::new(Schema::new(values)), &used)))
    }

    /// Whether the values have all columns.
    pub(super) fn is_plain(&self) -> bool {
        self.facts.iter().all(Option::is_none)
    }

    fn place(&self, fact: Fact) -> Option<usize> {
        self.facts.iter().position(|known| *known == Some(fact))
    }

    /// Whether a record deletes a row, and that is wanted.
    pub(super) fn deletes(&self, record: &ConsumerRecord) -> bool {
        record.is_tombstone() && self.place(Fact::Deletes).is_some() && self.check(record).is_ok()
    }

    /// Whether somebody looks at the times of records.
    pub(super) fn has_times(&self) -> bool {
        self.place(Fact::Timestamp).is_some()
    }

    /// Whether what a record has beside its value fits the columns.
    pub(super) fn check(&self, record: &ConsumerRecord) -> Result<(), Unfit> {
        let needed = |place: usize| !self.schema.field(place).is_nullable();
        if record.timestamp == NO_TIMESTAMP && self.place(Fact::Timestamp).is_some_and(needed) {
            return Err(Unfit::new("kafka_timestamp: no value, but the column is NOT NULL"));
        }
        let Some(place) = self.place(Fact::Key) else {
            return Ok(());
        };
        match &record.key {
            Some(_) if *self.schema.field(place).data_type() == DataType::Binary => Ok(()),
            Some(key) if std::str::from_utf8(key).is_err() => Err(Unfit::new("kafka_key: not UTF-8")),
            None if needed(place) => Err(Unfit::new("kafka_key: no value, but the column is NOT NULL")),
            _ => Ok(()),
        }
    }

    /// The rows of records that delete: they have what is beside the value, and nothing else that counts.
    pub(super) fn deletions(&self, records: &[ConsumerRecord]) -> RecordBatch {
        let fields = self.schema.fields().iter().zip(&self.facts);
        let values = fields.filter(|(_, fact)| fact.is_none()).map(|(field, _)| {
            let nothing = new_null_array(field.data_type(), records.len());
            let zeros = || nothing.to_data().into_builder().nulls(None).build().map(make_array);
            match field.is_nullable() {
                true => nothing,
                false => zeros().expect("what is behind a NULL is a value, too"),
            }
        });
        self.put_together(&values.collect::<Vec<_>>(), records)
    }

    /// Puts together what the values have and what was beside them.
    pub(super) fn join(&self, values: &RecordBatch, records: &[ConsumerRecord]) -> RecordBatch {
        self.put_together(values.columns(), records)
    }

    fn put_together(&self, values: &[ArrayRef], records: &[ConsumerRecord]) -> RecordBatch {
        let mut values = values.iter();
        let column = |(fact, field): (&Option<Fact>, &Arc<Field>)| match fact {
            Some(fact) => fact.column(field.data_type(), records),
            None => Arc::clone(values.next().expect("the values have their columns")),
        };
        let columns = self.facts.iter().zip(self.schema.fields()).map(column).collect();
        let rows = RecordBatchOptions::new().with_row_count(Some(records.len()));
        RecordBatch::try_new_with_options(Arc::clone(&self.schema), columns, &rows)
            .expect("the types were checked, and there is a record for each row")
    }
}

fn check(field: &Field) -> Result<(), OptionError> {
    match fact(field.name()) {
        Some(Fact::Key) if *field.data_type() == DataType::Binary => Ok(()),
        Some(fact) if fact.data_type() != *field.data_type() => {
            let expected = format!("the type {}", crate::expr::type_name(&fact.data_type()));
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
