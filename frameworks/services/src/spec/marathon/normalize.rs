//! Normalization of the loose JSON in Marathon files: `null` for an unset field, and numbers written as strings.

use serde_json::{Number, Value};

/// The fields that hold a number or a list of numbers, at any depth. Fields named `...Seconds` are numeric too.
const NUMERIC_FIELDS: &[&str] = &[
    "instances",
    "cpus",
    "mem",
    "disk",
    "gpus",
    "ports",
    "port",
    "portIndex",
    "containerPort",
    "hostPort",
    "servicePort",
    "size",
    "backoffFactor",
    "maxConsecutiveFailures",
    "minimumHealthCapacity",
    "maximumOverCapacity",
    "httpStatusCodesForReady",
];

/// Removes the fields that are `null`, and parses the strings in numeric fields. Invalid values stay, to be reported.
pub(super) fn normalize(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(normalize),
        Value::Object(fields) => {
            fields.retain(|_, value| !value.is_null());
            for (name, value) in fields {
                match (name.as_str(), value) {
                    // The user chooses these keys, so a key such as `port` does not mark a numeric field.
                    ("env" | "labels", Value::Object(map)) => map.retain(|_, value| !value.is_null()),
                    (name, value) if NUMERIC_FIELDS.contains(&name) || name.ends_with("Seconds") => {
                        parse_numbers(value);
                    }
                    (_, value) => normalize(value),
                }
            }
        }
        _ => {}
    }
}

fn parse_numbers(value: &mut Value) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(parse_numbers),
        Value::String(text) => {
            if let Ok(number) = text.trim().parse::<Number>() {
                *value = Value::Number(number);
            }
        }
        _ => {}
    }
}
