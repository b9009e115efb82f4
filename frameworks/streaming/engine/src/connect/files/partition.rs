//! Hive-style partition directories for the file sink: `day=2025-03-01/country=AT`.

use std::collections::BTreeMap;

use arrow_array::UInt32Array;
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_select::take::take_record_batch;

use crate::batch::{DataType, RecordBatch, SchemaRef};
use crate::connect::{OptionError, Options};
use crate::format::HIVE_NULL;
use crate::options::table;

/// An escaped name or value is cut off at this length.
const ESCAPED_BYTES_MAX: usize = 100;

/// The escaping of values in directory names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Escaping {
    /// For local directories of the legacy layout: names are ASCII, and NULL is `NULL`.
    Ascii,
    /// As Spark reads it: names are UTF-8, and NULL and the empty string are [`HIVE_NULL`].
    Hive,
}

/// The destination of rows with the same partition values.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Partition {
    /// Relative to the sink's `path`.
    pub(super) directory: String,
    /// The columns that the files omit and whose values the directory's name loses: empty and long strings.
    pub(super) exact_values: Vec<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Partitions {
    /// The index and name of each partition column.
    columns: Vec<(usize, String)>,
    escaping: Escaping,
    /// The columns of the files, if these omit the partition columns.
    data_columns: Option<Vec<usize>>,
}

impl Partitions {
    /// Parses `partition_by` and `partition_layout`. `parquet_schema` is the schema of the files if they are Parquet.
    /// The layout `hive` removes the partition columns from it, because pyarrow fails on a column that is in both.
    pub(super) fn parse(
        schema: &SchemaRef,
        legacy_escaping: Escaping,
        parquet_schema: Option<&mut SchemaRef>,
        options: &mut Options,
    ) -> Result<Partitions, OptionError> {
        let indices = options
            .columns(table::file_sink::PARTITION_BY, schema)?
            .unwrap_or_default();
        let is_hive = options.string(table::file_sink::PARTITION_LAYOUT)? == "hive";
        let with_name = |index: &usize| (*index, schema.field(*index).name().clone());
        let mut partitions = Partitions {
            columns: indices.iter().map(with_name).collect(),
            escaping: if is_hive { Escaping::Hive } else { legacy_escaping },
            data_columns: None,
        };
        if let Some(parquet_schema) = parquet_schema.filter(|_| is_hive && !indices.is_empty()) {
            let data_columns = data_columns(schema, &indices)?;
            *parquet_schema = schema.project(&data_columns).expect("the columns exist").into();
            partitions.data_columns = Some(data_columns);
        }
        Ok(partitions)
    }

    /// Splits a batch by partition. The parts have the columns of the files.
    pub(super) fn split(&self, batch: &RecordBatch) -> Vec<(Partition, RecordBatch)> {
        if self.columns.is_empty() {
            return vec![(Partition::default(), batch.clone())];
        }
        let rows = self.rows_by_partition(batch);
        let data = match &self.data_columns {
            Some(columns) => batch.project(columns).expect("the batch has the sink's columns"),
            None => batch.clone(),
        };
        let part = |rows: Vec<u32>| match rows.len() == data.num_rows() {
            true => data.clone(),
            false => take_record_batch(&data, &UInt32Array::from(rows)).expect("the indices are within the batch"),
        };
        let parts = rows.into_iter();
        parts.map(|(partition, rows)| (partition, part(rows))).collect()
    }

    fn rows_by_partition(&self, batch: &RecordBatch) -> BTreeMap<Partition, Vec<u32>> {
        let options = FormatOptions::new()
            .with_null(if self.escaping == Escaping::Hive { "" } else { "NULL" })
            .with_timestamp_format(Some("%Y-%m-%dT%H:%M:%S%.f"));
        let columns = self.columns.iter().map(|(index, name)| {
            let column = batch.column(*index);
            (
                name,
                self.escaping.escape(name),
                column,
                ArrayFormatter::try_new(column, &options),
            )
        });
        let columns: Vec<_> = columns.collect();
        let mut rows: BTreeMap<Partition, Vec<u32>> = BTreeMap::new();
        for row in 0..batch.num_rows() {
            let (mut names, mut exact_values) = (Vec::new(), Vec::new());
            for (name, escaped_name, column, texts) in &columns {
                let value = texts
                    .as_ref()
                    .map_or(String::new(), |texts| texts.value(row).to_string());
                let escaped = self.escaping.escape(&value);
                let is_lossy = escaped.len() >= ESCAPED_BYTES_MAX || (value.is_empty() && column.is_valid(row));
                if is_lossy && self.data_columns.is_some() {
                    exact_values.push(((*name).clone(), value));
                }
                names.push(format!("{escaped_name}={escaped}"));
            }
            let directory = names.join("/");
            rows.entry(Partition {
                directory,
                exact_values,
            })
            .or_default()
            .push(row as u32);
        }
        rows
    }
}

/// The columns that remain in the files. Fails if readers could not restore the others from the directories.
fn data_columns(schema: &SchemaRef, partition_columns: &[usize]) -> Result<Vec<usize>, OptionError> {
    let invalid = |expected: String| Err(OptionError::new("partition_by", expected));
    for field in partition_columns.iter().map(|index| schema.field(*index)) {
        let name = field.name();
        if *field.data_type() == DataType::Binary || field.data_type().is_nested() {
            return invalid(format!(
                "no BYTES, ARRAY or ROW column for Parquet; convert {name} to VARCHAR"
            ));
        }
        if name.starts_with(['_', '.']) {
            return invalid(format!(
                "no name that starts with _ or a dot, because readers of Parquet skip such directories; rename {name} with AS"
            ));
        }
    }
    let all = 0..schema.fields().len();
    let remaining: Vec<_> = all.filter(|index| !partition_columns.contains(index)).collect();
    match remaining.is_empty() {
        true => invalid("fewer columns, because a Parquet file needs one that is not a partition column".to_owned()),
        false => Ok(remaining),
    }
}

impl Escaping {
    /// Percent-encodes a value for use in a path. A result that is cut off ends with a hash.
    fn escape(self, text: &str) -> String {
        let is_hive = self == Escaping::Hive;
        match text {
            "" if is_hive => return HIVE_NULL.to_owned(),
            // Escape the first letter, because DuckDB would read the plain word as NULL.
            _ if is_hive && text.eq_ignore_ascii_case("null") => {
                return format!("%{:02X}{}", text.as_bytes()[0], &text[1..]);
            }
            _ => {}
        }
        let mut escaped = String::new();
        for character in text.chars() {
            let is_special = match character {
                '/' | '%' | '=' | '\\' | '*' | '?' | '\0'..' ' | '\x7f' => true,
                ':' | '#' | '[' | ']' | '{' | '}' => is_hive,
                _ => !is_hive && !character.is_ascii(),
            };
            let mut buffer = [0; 4];
            let bytes = character.encode_utf8(&mut buffer).as_bytes();
            for byte in &bytes[..if is_special { bytes.len() } else { 1 }] {
                match is_special {
                    true => escaped.push_str(&format!("%{byte:02X}")),
                    false => escaped.push(character),
                }
                if escaped.len() >= ESCAPED_BYTES_MAX {
                    // The hash keeps truncated values distinct.
                    let hash = crate::key::hash_bytes(text.as_bytes());
                    return format!("{escaped}~{hash:016x}");
                }
            }
        }
        escaped
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{ArrayRef, Int64Array, StringArray};

    use super::*;

    #[test]
    fn rows_go_to_the_directories_of_their_values() {
        let columns: [(&str, ArrayRef); 2] = [
            ("n", Arc::new(Int64Array::from(vec![1, 2, 3]))),
            (
                "land",
                Arc::new(StringArray::from(vec![Some("../a"), None, Some("../a")])),
            ),
        ];
        let batch = RecordBatch::try_from_iter(columns).unwrap();
        let parse = |names: &str| {
            let mut options = Options::new([("partition_by".to_owned(), names.to_owned())]);
            Partitions::parse(&batch.schema(), Escaping::Ascii, None, &mut options)
        };
        let found = parse("land").unwrap().split(&batch);
        let found: Vec<_> = found
            .iter()
            .map(|(partition, rows)| (partition.directory.as_str(), rows.num_rows()))
            .collect();
        assert_eq!(found, [("land=..%2Fa", 2), ("land=NULL", 1)]);
        assert_eq!(parse("land, n").unwrap().split(&batch).len(), 3);
        assert_eq!(
            parse("country").unwrap_err().expected,
            "comma-separated column names out of n, land"
        );
    }
}
