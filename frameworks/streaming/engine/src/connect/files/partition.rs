//! Hive-style partition directories for the file sink: `day=2025-03-01/country=AT`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use arrow_array::UInt32Array;
use arrow_cast::display::{ArrayFormatter, FormatOptions};
use arrow_select::take::take_record_batch;

use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{OptionError, Options};

/// The partition columns, with their names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Partitions(Vec<(usize, String)>);

impl Partitions {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Partitions, OptionError> {
        let Some(names) = options.text("partition_by") else {
            return Ok(Partitions(Vec::new()));
        };
        let columns = names.split(',').map(str::trim).map(|name| {
            let index = schema.fields().iter().position(|field| field.name() == name);
            index.map(|index| (index, name.to_owned()))
        });
        let columns: Option<Vec<_>> = columns.collect();
        let names = || {
            schema
                .fields()
                .iter()
                .map(|field| field.name().as_str())
                .collect::<Vec<_>>()
        };
        let expected = || format!("comma-separated column names out of {}", names().join(", "));
        columns
            .map(Partitions)
            .ok_or_else(|| OptionError::new("partition_by", expected()))
    }

    /// Splits a batch by partition directory.
    pub(super) fn split(&self, batch: &RecordBatch) -> Vec<(PathBuf, RecordBatch)> {
        if self.0.is_empty() {
            return vec![(PathBuf::new(), batch.clone())];
        }
        let options = FormatOptions::new()
            .with_null("NULL")
            .with_timestamp_format(Some("%Y-%m-%dT%H:%M:%S%.f"));
        let texts: Vec<_> = self
            .0
            .iter()
            .map(|(column, name)| (name, ArrayFormatter::try_new(batch.column(*column), &options)))
            .collect();
        let mut rows: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        for row in 0..batch.num_rows() {
            let names = texts.iter().map(|(name, texts)| {
                let value = texts
                    .as_ref()
                    .map_or(String::new(), |texts| texts.value(row).to_string());
                format!("{}={}", escaped(name), escaped(&value))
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

/// Percent-encodes a value for use in a path. A result of 100 bytes or more is cut off there, and ends with a hash.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        match byte {
            b'/' | b'%' | b'=' | b'\\' | b'*' | b'?' | 0..0x20 | 0x7f.. => escaped.push_str(&format!("%{byte:02X}")),
            _ => escaped.push(char::from(byte)),
        }
        if escaped.len() >= 100 {
            // The hash keeps truncated values distinct.
            let hash = crate::key::hash_bytes(text.as_bytes());
            return format!("{escaped}~{hash:016x}");
        }
    }
    escaped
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
            Partitions::parse(&batch.schema(), &mut options)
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
