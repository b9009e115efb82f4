//! The key options of Kafka sources and sinks: a table's primary key as the default of `key`, and the translation of
//! Flink's `key.format`, `key.fields`, `key.fields-prefix` and `value.fields-include`.
//!
//! Before planner version 3 these options were ignored. Stored jobs keep that behaviour, because their sinks must go on
//! writing the same keys, and tombstones would change their stateful steps.

use super::error::PlanError;
use super::parse::{Declaration, Setting};
use crate::expr::compat;
use crate::plan::DEBEZIUM;

/// Adds the key options of `original` to `native`, which is its translation so far.
pub(super) fn add_options(original: &Declaration, native: &mut Declaration, is_source: bool) -> Result<(), PlanError> {
    if !native.has_option("connector", "kafka")
        || native.has_option("format", DEBEZIUM)
        || !compat::KAFKA_KEYS.applies()
    {
        return Ok(());
    }
    let mut add = |key: &str, value: String, at| {
        if !native.has_option(key, &value) {
            native.options.push(Setting {
                key: key.to_owned(),
                value,
                at,
            });
        }
    };
    let includes = original.option("value.fields-include");
    let is_only_in_key = match includes.map(|setting| (setting.value.to_ascii_uppercase(), setting.at)) {
        Some((value, _)) if value == "EXCEPT_KEY" => true,
        Some((value, at)) if value != "ALL" => return plan_err!(at, "value.fields-include must be ALL or EXCEPT_KEY"),
        _ => false,
    };
    if is_source {
        let at = original.name.span.start;
        let fields = original
            .option("key.fields")
            .map(|setting| setting.value.replace(';', ","));
        let primary_key = primary_key(original);
        if original.primary_key.is_empty() && original.has_option("connector", "upsert-kafka") {
            return plan_err!(at, "a table with the connector upsert-kafka must have a PRIMARY KEY");
        }
        match (fields, primary_key) {
            _ if original.option("key").is_some() => {}
            (Some(key), Some(_)) | (None, Some(key)) => add("key", key, at),
            (Some(key), None) if is_only_in_key => add("key", key, at),
            // The value has all columns, and no tombstone needs them.
            _ => return Ok(()),
        }
    }
    for Setting { key, value, at } in &original.options {
        match (key.as_str(), value.as_str()) {
            ("key.format", "json" | "csv" | "raw") => add("key_format", value.clone(), *at),
            ("key.format", "avro-confluent") => add("key_format", "avro".to_owned(), *at),
            ("key.format", _) => return plan_err!(*at, "key.format must be json, csv, raw or avro-confluent"),
            ("key.fields-prefix", _) => add("key_prefix", value.clone(), *at),
            ("value.fields-include", _) if is_only_in_key => add("value_columns", "except_key".to_owned(), *at),
            (key, _) if is_key_registry(key) => add("registry", value.clone(), *at),
            _ => {}
        }
    }
    Ok(())
}

/// Returns true for Flink's options with the URL of the keys' schema registry.
pub(super) fn is_key_registry(option: &str) -> bool {
    matches!(
        option,
        "key.avro-confluent.url" | "key.avro-confluent.schema-registry.url"
    )
}

/// Returns the primary key as a value of `key`, unless it has a metadata column or a name that the option cannot hold.
fn primary_key(declaration: &Declaration) -> Option<String> {
    let declared = || declaration.columns.iter().map(|column| column.name.value.as_str());
    let names = declaration.primary_key.iter().map(|key| {
        let exact = declared().find(|name| *name == key.value);
        let name = exact.or_else(|| declared().find(|name| name.eq_ignore_ascii_case(&key.value)))?;
        (!name.starts_with("kafka_") && !name.contains(',') && name.trim() == name).then_some(name)
    });
    let names = names.collect::<Option<Vec<_>>>()?;
    (!names.is_empty()).then(|| names.join(","))
}
