//! Hive-style partition directories for the file sink: `day=2025-03-01/country=AT`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use arrow_array::UInt32Array;
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_select::take::take_record_batch;

use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{OptionError, Options};

/// The directory name of a missing value in Hive, Spark and Flink.
const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// The escaping of values in directory names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Escaping {
    /// For local directories: names are ASCII, and NULL is `NULL`.
    Ascii,
    /// For S3, as Spark reads it: names are UTF-8, and NULL and the empty string are [`HIVE_NULL`].
    Hive,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Partitions {
    /// The index and name of each partition column.
    columns: Vec<(usize, String)>,
    escaping: Escaping,
}

impl Partitions {
    pub(super) fn parse(
        schema: &SchemaRef,
        escaping: Escaping,
        options: &mut Options,
    ) -> Result<Partitions, OptionError> {
        let indices = options.columns("partition_by", schema)?.unwrap_or_default();
        let with_name = |index: usize| (index, schema.field(index).name().clone());
        let columns = indices.into_iter().map(with_name).collect();
        Ok(Partitions { columns, escaping })
    }

    /// Splits a batch by partition directory.
    pub(super) fn split(&self, batch: &RecordBatch) -> Vec<(PathBuf, RecordBatch)> {
        if self.columns.is_empty() {
            return vec![(PathBuf::new(), batch.clone())];
        }
        let options = FormatOptions::new()
            .with_null(if self.escaping == Escaping::Hive { "" } else { "NULL" })
            .with_timestamp_format(Some("%Y-%m-%dT%H:%M:%S%.f"));
        let texts: Vec<_> = self
            .columns
            .iter()
            .map(|(column, name)| (name, ArrayFormatter::try_new(batch.column(*column), &options)))
            .collect();
        let mut rows: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for row in 0..batch.num_rows() {
            let names = texts.iter().map(|(name, texts)| {
                let value = texts
                    .as_ref()
                    .map_or(String::new(), |texts| texts.value(row).to_string());
                format!("{}={}", self.escaping.escape(name), self.escaping.escape(&value))
            });
            let directory = names.collect::<Vec<_>>().join("/");
            rows.entry(directory).or_default().push(row as u32);
        }
        if let [(directory, _)] = rows.iter().collect::<Vec<_>>()[..] {
            return vec![(directory.into(), batch.clone())];
        }
        rows.into_iter()
            .map(|(directory, rows)| {
                let rows = take_record_batch(batch, &UInt32Array::from(rows));
                (directory.into(), rows.expect("the indices are within the batch"))
            })
            .collect()
    }
}

impl Escaping {
    /// Percent-encodes a value for use in a path. A result of 100 bytes or more is cut off there, and ends with a hash.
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
                if escaped.len() >= 100 {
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
            Partitions::parse(&batch.schema(), Escaping::Ascii, &mut options)
        };
        let found = parse("land").unwrap().split(&batch);
        let found: Vec<_> = found
            .iter()
            .map(|(directory, rows)| (directory.to_str().unwrap(), rows.num_rows()))
            .collect();
        assert_eq!(found, [("land=..%2Fa", 2), ("land=NULL", 1)]);
        assert_eq!(parse("land, n").unwrap().split(&batch).len(), 3);
        assert_eq!(
            parse("country").unwrap_err().expected,
            "comma-separated column names out of n, land"
        );
    }
}
