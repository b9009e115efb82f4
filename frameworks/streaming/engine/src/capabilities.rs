//! Connector capabilities that follow from the `WITH` options alone, and the planner's interface to the connectors.

use std::collections::BTreeMap;
use std::fmt;

use crate::batch::SchemaRef;
use crate::options::{OptionError, table};

/// The sink option that names the column for the change operation.
pub(crate) const OPERATION_OPTION: &str = table::all::OPERATION.name;
/// The value of the option `format` that makes the `print` sink write a table.
pub(crate) const TABLE_FORMAT: &str = "table";
/// The option that limits the number of rows in a printed table.
pub(crate) const ROWS_OPTION: &str = table::print::ROWS.name;
/// The option that makes a PostgreSQL sink with a `key` write from all workers, instead of from one.
pub(crate) const PARALLEL_OPTION: &str = table::postgres_sink::PARALLEL.name;
/// The option that selects how a PostgreSQL table's values are converted, and its value for jobs of release 0.1.2.
pub(crate) const CONVERSION_OPTION: &str = table::postgres_source::CONVERSION.name;
pub(crate) const LEGACY_CONVERSION: &str = "legacy";
/// The prefix of a `path` in object storage.
pub(crate) const S3_SCHEME: &str = "s3://";

/// Validates connector options at planning time, without I/O.
pub(crate) trait Connectors: fmt::Debug + Sync {
    fn check_source(&self, schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError>;

    fn check_sink(&self, schema: &SchemaRef, options: &BTreeMap<String, String>) -> Result<(), OptionError>;

    /// `key` has the columns of the lookup table's primary key.
    fn check_lookup(
        &self,
        schema: &SchemaRef,
        key: &[usize],
        options: &BTreeMap<String, String>,
    ) -> Result<(), OptionError>;
}

/// The kinds of change that a sink accepts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChangelogMode {
    /// Append-only: a written row is final.
    Rows,
    /// Upserts by these key columns: a later row replaces or deletes an earlier one.
    Keys(Vec<usize>),
    /// A full changelog: every change is written with its operation.
    Changes,
}

pub(crate) fn has_option(options: &BTreeMap<String, String>, key: &str, value: &str) -> bool {
    options.get(key).is_some_and(|text| text == value)
}

/// Returns true if a source with these validated options is bounded.
pub fn has_end(options: &BTreeMap<String, String>) -> bool {
    match options.get("connector").map(String::as_str) {
        _ if is_lookup(options) => true,
        Some("files" | "postgres" | "socket") => has_option(options, "bounded", "true"),
        Some("generator") => options.contains_key("rows"),
        Some("kafka") => has_option(options, "end", "latest"),
        _ => false,
    }
}

/// Returns true if these options declare a lookup table. Such a table is never scanned: joins query it by key.
pub(crate) fn is_lookup(options: &BTreeMap<String, String>) -> bool {
    has_option(options, "lookup", "true")
}

/// Returns the kinds of change that a sink with these validated options accepts.
pub fn accepts(schema: &SchemaRef, options: &BTreeMap<String, String>) -> ChangelogMode {
    let column_index = |name: &str| schema.index_of(name.trim()).ok();
    match (options.get("connector").map(String::as_str), options.get("key")) {
        (Some("blackhole" | "print"), _) => ChangelogMode::Changes,
        _ if asks_for_changes(options) => ChangelogMode::Changes,
        (Some("kafka" | "postgres"), Some(names)) => {
            ChangelogMode::Keys(names.split(',').filter_map(column_index).collect())
        }
        _ => ChangelogMode::Rows,
    }
}

/// Returns the columns by which rows must be routed to a sink, or `None` if each worker writes its own rows. An empty
/// list means that one worker writes all rows.
pub(crate) fn routing_key(schema: &SchemaRef, options: &BTreeMap<String, String>) -> Option<Vec<usize>> {
    let is_postgres = has_option(options, "connector", "postgres");
    match accepts(schema, options) {
        _ if has_option(options, "format", TABLE_FORMAT) => Some(Vec::new()),
        // One writer by default: if a value of a unique column moves between the rows of two workers, their
        // transactions can block each other.
        ChangelogMode::Keys(_) if is_postgres && !has_option(options, PARALLEL_OPTION, "true") => Some(Vec::new()),
        ChangelogMode::Keys(key) if is_postgres => Some(key),
        _ => None,
    }
}

/// Returns true if a sink with these validated options stages output in another system, which a cancelled job must
/// clean up: open Kafka transactions, or objects in S3.
pub fn needs_cleanup(options: &BTreeMap<String, String>) -> bool {
    let is_set_to = |key: &str, value: &str| options.get(key).is_some_and(|text| text.eq_ignore_ascii_case(value));
    is_in_s3(options) || is_set_to("connector", "kafka") && !is_set_to("guarantee", "at-least-once")
}

pub(crate) fn is_in_s3(options: &BTreeMap<String, String>) -> bool {
    options.get("path").is_some_and(|path| path.starts_with(S3_SCHEME))
}

/// Returns true if a sink is configured to write every change, even for bounded input.
pub fn asks_for_changes(options: &BTreeMap<String, String>) -> bool {
    options.contains_key(OPERATION_OPTION)
}
