//! The columns that the partition directories of a file add to its declaration.

use std::path::Path;

use super::{Declaration, InferredColumn};
use crate::encoding::text;
use crate::format::partition_directories;

/// Declares each partition column that the file lacks.
pub(super) fn declare(path: &Path, declaration: &mut Declaration) {
    // Change records carry whole rows.
    if !declaration.key.is_empty() {
        return;
    }
    for (name, value) in partition_directories(path.parent().unwrap_or(path)) {
        let is_declared = |column: &InferredColumn| column.name.to_lowercase() == name.to_lowercase();
        if !declaration.columns.iter().any(is_declared) {
            declaration.columns.push(InferredColumn {
                comment: Some("from the directory".to_owned()),
                ..InferredColumn::new(&name, sql_type(&value.unwrap_or_default()))
            });
        }
    }
}

fn sql_type(value: &[u8]) -> &'static str {
    // A number with a leading zero may be a code.
    if text::parse_integer(value).is_some_and(|number| number.to_string().as_bytes() == value) {
        "BIGINT"
    } else if value.contains(&b'-') && text::parse_date(value).is_some() {
        "DATE"
    } else if text::parse_timestamp(value).is_some() {
        "TIMESTAMP"
    } else {
        "VARCHAR"
    }
}
