//! Schema inference for Debezium change records, from their embedded schema or else from their rows.

use std::collections::HashSet;

use super::{Declaration, InferredColumn, json};
use crate::encoding::json_nested::{Kind, Node};

/// A change record.
struct Change<'a, 'b> {
    operation: &'b str,
    /// The row after the change or, for a delete, the row before it.
    row: &'b Node<'a>,
    schema: Option<&'b Node<'a>>,
}

fn member<'a, 'b>(node: &'b Node<'a>, name: &str) -> Option<&'b Node<'a>> {
    let Kind::Object(members) = &node.kind else { return None };
    let entry = members.iter().find(|(key, _)| key == name);
    entry
        .map(|(_, value)| value)
        .filter(|value| !matches!(value.kind, Kind::Null))
}

fn text<'b>(node: &'b Node<'_>, name: &str) -> Option<&'b str> {
    member(node, name).map(|value| match &value.kind {
        Kind::Text(text) => text,
        _ => value.text,
    })
}

fn fields<'a, 'b>(schema: &'b Node<'a>) -> impl Iterator<Item = (&'b str, &'b Node<'a>)> {
    let fields = match member(schema, "fields").map(|fields| &fields.kind) {
        Some(Kind::List(fields)) => &fields[..],
        _ => &[],
    };
    fields.iter().filter_map(|field| Some((text(field, "field")?, field)))
}

fn parse_change<'a, 'b>(record: &'b Node<'a>) -> Option<Change<'a, 'b>> {
    let envelope = member(record, "payload").unwrap_or(record);
    let row = |name| member(envelope, name).filter(|row| matches!(row.kind, Kind::Object(_)));
    let schema = member(record, "schema").and_then(|schema| fields(schema).find(|(name, _)| *name == "after"));
    Some(Change {
        operation: text(envelope, "op").filter(|operation| ["c", "r", "u", "d"].contains(operation))?,
        row: row("after").or(row("before"))?,
        schema: schema.map(|(_, schema)| schema),
    })
}

/// Infers a table if most records are change records.
pub(super) fn infer(records: &[&Node<'_>]) -> Option<Declaration> {
    let changes: Vec<_> = records.iter().filter_map(|record| parse_change(record)).collect();
    let is_tombstone = |record: &&&Node<'_>| {
        matches!(record.kind, Kind::Null) || record.text.contains("\"payload\"") && member(record, "payload").is_none()
    };
    if changes.len() * 2 <= records.len() - records.iter().filter(is_tombstone).count() {
        return None;
    }
    let rows: Vec<_> = changes.iter().map(|change| change.row).collect();
    let mut declaration = json::infer_from_objects(&rows)?;
    // Use the newest schema, which includes any columns that were added during the sample.
    match changes.iter().rev().find_map(|change| change.schema) {
        Some(schema) => {
            let columns = fields(schema).map(|(name, field)| InferredColumn::new(name, data_type(field)));
            (declaration.columns, declaration.options) = (columns.collect(), Vec::new());
        }
        None => {
            let comment = "The records have no schema: dates, times and decimals may appear as numbers or base64.";
            declaration.comments.push(comment.to_owned());
        }
    }
    for column in &mut declaration.columns {
        if column.pattern.is_some() {
            *column = InferredColumn::new(&column.name, "VARCHAR");
        }
        column.out_of_orderness_ms = None;
    }
    declaration.options.insert(0, ("format", "debezium".to_owned()));
    declaration.key = guess_primary_key(&declaration.columns, &changes);
    Some(declaration)
}

/// Guesses the primary key, which Debezium records do not name. Starts with the column `id` if it exists, and adds
/// columns in order until the inserted rows are unique.
fn guess_primary_key(columns: &[InferredColumn], changes: &[Change<'_, '_>]) -> Vec<String> {
    let names = columns.iter().map(|column| column.name.as_str());
    let is_in_all_rows = |name: &&str| changes.iter().all(|change| member(change.row, name).is_some());
    let mut names: Vec<_> = names.filter(is_in_all_rows).collect();
    names.sort_by_key(|name| !name.eq_ignore_ascii_case("id"));
    let is_unique = |key: &[&str]| {
        let mut present = HashSet::new();
        changes.iter().all(|change| {
            let value = |name: &&str| member(change.row, name).map(|value| value.text);
            let values: Vec<_> = key.iter().map(value).collect();
            match change.operation {
                "c" | "r" => present.insert(values),
                "d" => {
                    present.remove(&values);
                    true
                }
                _ => true,
            }
        })
    };
    // If records were delivered twice, no key is unique.
    let length = (1..=names.len())
        .find(|length| is_unique(&names[..*length]))
        .unwrap_or(1);
    let first = columns.first().map(|column| column.name.as_str());
    let names = names.iter().copied().chain(first.filter(|_| names.is_empty()));
    names.take(length).map(str::to_owned).collect()
}

/// The SQL type for a field of a Kafka Connect schema.
fn data_type(field: &Node<'_>) -> String {
    let name = text(field, "name").unwrap_or_default();
    let parameter = |name| text(member(field, "parameters")?, name)?.parse::<u8>().ok();
    let temporal = name.strip_prefix("io.debezium.time.");
    let logical = temporal.or_else(|| name.strip_prefix("org.apache.kafka.connect.data."));
    match (logical.unwrap_or(name), text(field, "type").unwrap_or_default()) {
        ("Date" | "IsoDate", _) => "DATE",
        ("Timestamp", _) => "TIMESTAMP",
        ("MicroTimestamp" | "NanoTimestamp" | "ZonedTimestamp" | "IsoTimestamp", _) => "TIMESTAMP(6)",
        ("Time" | "MicroTime" | "NanoTime", _) => "TIME",
        ("Decimal", _) => match (parameter("connect.decimal.precision").unwrap_or(38), parameter("scale")) {
            (precision @ 1..=38, Some(scale)) if scale <= precision => return format!("DECIMAL({precision}, {scale})"),
            _ => "VARCHAR",
        },
        ("io.debezium.data.VariableScaleDecimal", _) | (_, "float" | "double" | "float32" | "float64") => "DOUBLE",
        (_, "boolean") => "BOOLEAN",
        (_, "int8" | "int16" | "int32") => "INT",
        (_, "int64") => "BIGINT",
        (_, "bytes") => "BYTES",
        (_, "array") => {
            let element = member(field, "items").map_or("VARCHAR".to_owned(), data_type);
            return format!("ARRAY<{element}>");
        }
        _ => "VARCHAR",
    }
    .to_owned()
}
