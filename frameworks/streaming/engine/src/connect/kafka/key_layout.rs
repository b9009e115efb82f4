//! The options that map columns to the key of a record. Sources and sinks share them, so that the same options read
//! back what a sink writes.

use std::sync::Arc;

use crate::batch::{DataType, Schema, SchemaRef};
use crate::connect::{OptionError, Options};
use crate::options::table;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum KeyFormat {
    /// One column, as text or bytes.
    Text,
    /// Like `Text`, but integers are big-endian, as in Flink and in Kafka's own serializers.
    Raw,
    /// A record in the format of this name.
    Record(&'static str),
}

impl KeyFormat {
    /// Returns true if keys begin with the id of a schema in a registry.
    pub(super) fn needs_registry(self) -> bool {
        matches!(self, KeyFormat::Record("avro" | "protobuf"))
    }
}

#[derive(Debug, Clone)]
pub(super) struct KeyLayout {
    /// The indices of the key columns.
    pub(super) columns: Vec<usize>,
    /// The key columns, with the names that they have in a key.
    pub(super) fields: SchemaRef,
    pub(super) format: Option<KeyFormat>,
    /// True if the value has the key columns too.
    pub(super) is_in_value: bool,
}

impl KeyLayout {
    /// Takes `key`. If it is set, also takes `key_format`, `key_prefix` and `value_columns`.
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Option<KeyLayout>, OptionError> {
        let Some(columns) = options.columns(table::kafka::KEY, schema)? else {
            return Ok(None);
        };
        let format = options
            .optional::<String>(table::kafka::KEY_FORMAT)?
            .map(|name| match name.as_str() {
                "text" => KeyFormat::Text,
                "raw" => KeyFormat::Raw,
                "json" => KeyFormat::Record("json"),
                "csv" => KeyFormat::Record("csv"),
                "avro" => KeyFormat::Record("avro"),
                _ => KeyFormat::Record("protobuf"),
            });
        let prefix = options.string(table::kafka::KEY_PREFIX)?;
        let field = |index: &usize| {
            let field = schema.field(*index);
            let name = field.name().strip_prefix(&prefix).filter(|name| !name.is_empty());
            let expected = || OptionError::new("key_prefix", format!("a prefix of the key column {}", field.name()));
            Ok(field.clone().with_name(name.ok_or_else(expected)?))
        };
        let fields = columns.iter().map(field).collect::<Result<Vec<_>, OptionError>>()?;
        let types: Vec<&DataType> = fields.iter().map(|field| field.data_type()).collect();
        match (format, &types[..]) {
            (Some(KeyFormat::Raw), [DataType::Utf8 | DataType::Binary | DataType::Int32 | DataType::Int64]) => {}
            (Some(KeyFormat::Text), [data_type]) if !data_type.is_nested() => {}
            (Some(KeyFormat::Text | KeyFormat::Raw), _) => {
                let expected = "json, csv, avro or protobuf, because text needs a single scalar column, and raw a \
                                single VARCHAR, BYTES, INT or BIGINT column";
                return Err(OptionError::new("key_format", expected));
            }
            _ => {}
        }
        Ok(Some(KeyLayout {
            columns,
            fields: Arc::new(Schema::new(fields)),
            format,
            is_in_value: options.string(table::kafka::VALUE_COLUMNS)? == "all",
        }))
    }

    /// Returns true if the value has the column with this index.
    pub(super) fn is_value_column(&self, index: usize) -> bool {
        self.is_in_value || !self.columns.contains(&index)
    }

    pub(super) fn needs_registry(&self) -> bool {
        self.format.is_some_and(KeyFormat::needs_registry)
    }
}
