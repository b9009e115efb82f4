//! Connector capabilities that follow from the `WITH` options alone, and the planner's interface to the connectors.

use std::collections::BTreeMap;
use std::fmt;

use crate::batch::SchemaRef;
use crate::options::OptionError;

/// The sink option that names the column for the change operation.
pub(crate) const OPERATION_OPTION: &str = "operation";
/// The value of the option `format` that makes the `print` sink write a table.
pub(crate) const TABLE_FORMAT: &str = "table";
/// The option that limits the number of rows in a printed table.
pub(crate) const ROWS_OPTION: &str = "rows";

/// Validates connector options at planning time, without I/O.
pub(crate) trait Connectors: fmt::Debug + Sync {
    fn check_source(&self, schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError>;

    fn check_sink(&self, schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError>;
}

/// The kinds of change that a sink accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Accepts {
    /// Append-only: a written row is final.
    Rows,
    /// Upserts by these key columns: a later row replaces or deletes an earlier one.
    Keys(Vec<usize>),
    /// A full changelog: every change is written with its operation.
    Changes,
}

/// Returns true if a source with these validated options is bounded.
pub fn has_end(options: &BTreeMap<String, String>) -> bool {
    let has_option = |key: &str, value: &str| options.get(key).is_some_and(|text| text == value);
    match options.get("connector").map(String::as_str) {
        Some("files" | "socket") => has_option("bounded", "true"),
        Some("generator") => options.contains_key("rows"),
        Some("kafka") => has_option("end", "latest"),
        _ => false,
    }
}

/// Returns the kinds of change that a sink with these validated options accepts.
pub fn accepts(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Accepts {
    let column_index = |name: &str| schema.index_of(name.trim()).ok();
    match (options.get("connector").map(String::as_str), options.get("key")) {
        (Some("blackhole" | "print"), _) => Accepts::Changes,
        _ if asks_for_changes(options) => Accepts::Changes,
        (Some("kafka"), Some(names)) => Accepts::Keys(names.split(',').filter_map(column_index).collect()),
        _ => Accepts::Rows,
    }
}

/// Returns true if a sink is configured to write every change, even for bounded input.
pub fn asks_for_changes(options: &BTreeMap<String, String>) -> bool {
    options.contains_key(OPERATION_OPTION)
}
