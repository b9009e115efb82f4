//! The values of columns in Hive-style partition directories, such as `day=2025-03-01/country=AT`. They stand in for
//! columns that a file lacks. A value in the file takes precedence, because a directory's name can lose information.

use std::path::Path;

use percent_encoding::percent_decode;

use super::Columns;
use super::column_lookup::{ColumnLookup, NameMatch};
use crate::batch::DataType;

/// The directory name of NULL in Hive, Spark and Flink.
pub(crate) const HIVE_NULL: &str = "__HIVE_DEFAULT_PARTITION__";

/// The decoded name and value of each partition directory in a path, outermost first.
pub(crate) fn partition_directories(directory: &Path) -> impl Iterator<Item = (String, Option<Vec<u8>>)> {
    directory.iter().filter_map(|component| {
        let component = component.as_encoded_bytes();
        let (name, value) = component.split_at(memchr::memchr(b'=', component)?);
        let value = Some(&value[1..]).filter(|value| *value != HIVE_NULL.as_bytes());
        let name = percent_decode(name).decode_utf8_lossy().into_owned();
        Some((name, value.map(|value| percent_decode(value).collect())))
    })
}

impl Columns {
    /// Adds the values in the directory of a file. Of two directories with one name, the inner one counts.
    pub(crate) fn in_directory(&self, directory: &Path) -> Columns {
        let mut columns = self.clone();
        for (name, value) in partition_directories(directory) {
            columns.set_partition_value(&name, value);
        }
        columns
    }

    /// Marks the columns that every match of a glob pattern has in its directory. Their values are not known yet.
    pub(crate) fn in_pattern(&self, pattern: &Path) -> Columns {
        let mut columns = self.in_directory(pattern);
        columns.partition_values.values_mut().for_each(|value| *value = None);
        columns
    }

    /// Sets the value of the declared column that `name` matches, if there is one.
    pub(crate) fn set_partition_value(&mut self, name: &str, value: Option<Vec<u8>>) {
        let lookup = ColumnLookup::new(&Columns::all(&self.declared));
        if let NameMatch::Column(index) | NameMatch::CaseInsensitive(index) = lookup.find(name.as_bytes()) {
            let field = self.declared.field(index);
            // Some writers name NULL so. For a string, these are values.
            let is_string = matches!(field.data_type(), DataType::Utf8 | DataType::Binary);
            let value = value.filter(|value| is_string || !matches!(&value[..], b"" | b"NULL"));
            self.partition_values.insert(field.name().clone(), value);
        }
    }

    /// The names of the declared columns that are not partition columns.
    pub(super) fn data_columns(&self) -> impl Iterator<Item = &String> {
        let names = self.declared.fields().iter().map(|field| field.name());
        names.filter(|name| !self.partition_values.contains_key(*name))
    }

    /// For each used column, the text of its value in a record that lacks it.
    pub(crate) fn defaults(&self) -> Vec<Option<Vec<u8>>> {
        let fields = self.wanted.fields().iter();
        let default = |name: &String| self.partition_values.get(name).cloned().flatten();
        fields.map(|field| default(field.name())).collect()
    }
}
