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

/// What a sink does with rows that may be taken back.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Accepts {
    /// It takes none: what was written stays.
    Rows,
    /// It has one row for each key, which these columns make: a later one replaces it, or it is deleted.
    Keys(Vec<usize>),
    /// It writes every change, with what happened.
    Changes,
}

/// Whether a source with these options, which were checked, has an end.
pub fn has_end(options: &BTreeMap<String, String>) -> bool {
    let is = |key: &str, value: &str| options.get(key).is_some_and(|text| text == value);
    match options.get("connector").map(String::as_str) {
        Some("files" | "socket") => is("bounded", "true"),
        Some("generator") => options.contains_key("rows"),
        Some("kafka") => is("end", "latest"),
        _ => false,
    }
}

/// What a sink with these options, which were checked, does with rows that may be taken back.
pub fn accepts(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Accepts {
    let place = |name: &str| schema.index_of(name.trim()).ok();
    match (options.get("connector").map(String::as_str), options.get("key")) {
        (Some("blackhole" | "print"), _) => Accepts::Changes,
        _ if asks_for_changes(options) => Accepts::Changes,
        (Some("kafka"), Some(names)) => Accepts::Keys(names.split(',').filter_map(place).collect()),
        _ => Accepts::Rows,
    }
}

/// Whether a sink was told to write every change, also where its input has an end.
pub fn asks_for_changes(options: &BTreeMap<String, String>) -> bool {
    options.contains_key(OPERATION_OPTION)
}
