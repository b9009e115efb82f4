//! The JSON mapping of the v1 API. The input is a message type, and a message in JSON or protobuf.

#![no_main]

use std::collections::{BTreeMap, BTreeSet};

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::{Input, prepare, words};
use proffer_proto::v1::{agent, executor, master, scheduler};
use proffer_proto::{json, required};
use prost::{Message, Name};
use serde::Serialize;
use serde_json::{Value, json};

fuzz_target!(init: init(), |data: &[u8]| {
    let mut input = Input(data);
    (input.choose(&TYPES).check)(input.0);
});

struct MessageType {
    name: fn() -> String,
    check: fn(&[u8]),
    to_protobuf: fn(&[u8]) -> Vec<u8>,
}

const TYPES: [MessageType; 8] = [
    message_type::<scheduler::Call>(),
    message_type::<scheduler::Event>(),
    message_type::<executor::Call>(),
    message_type::<executor::Event>(),
    message_type::<master::Call>(),
    message_type::<master::Response>(),
    message_type::<agent::Call>(),
    message_type::<agent::Response>(),
];

const fn message_type<T: Message + Name + Default + Serialize>() -> MessageType {
    MessageType {
        name: T::full_name,
        check: check::<T>,
        to_protobuf: |text| json::decode::<T>(text).expect("a seed is valid").encode_to_vec(),
    }
}

fn check<T: Message + Name + Default + Serialize>(bytes: &[u8]) {
    let message = match bytes.first() {
        Some(b'{') => json::decode::<T>(bytes),
        _ => required::decode::<T>(bytes.to_vec()),
    };
    let Ok(message) = message else { return };
    let encoded = message.encode_to_vec();
    required::decode::<T>(encoded.clone()).expect("an accepted message has its required fields");

    let parse = |text: &[u8]| serde_json::from_slice::<Value>(text).expect("the output is JSON");
    let (text, mut ascii) = (json::encode(&message), Vec::new());
    json::write_ascii::<T>(&encoded, &mut ascii);
    assert!(ascii.is_ascii());
    let written = parse(&text);
    assert_same(&written, &parse(&ascii));
    assert_same(&written, &parse(&json::to_vec(&message)));
    let again = json::decode::<T>(&text).expect("the output can be read");
    assert_same(&written, &parse(&json::encode(&again)));
}

/// Compares JSON values. Doubles may differ in their last bits, because `serde_json` does not round them exactly.
fn assert_same(left: &Value, right: &Value) {
    match (left, right) {
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            left.iter()
                .zip(right)
                .for_each(|(left, right)| assert_same(left, right));
        }
        (Value::Object(left), Value::Object(right)) if left.len() == right.len() => {
            left.iter().for_each(|(name, left)| assert_same(left, &right[name]));
        }
        (Value::Number(left), Value::Number(right)) if left.is_f64() || right.is_f64() => {
            let bits = |number: &serde_json::Number| number.as_f64().unwrap().to_bits();
            assert!(bits(left).abs_diff(bits(right)) <= 8, "{left} is not {right}");
        }
        _ => assert_eq!(left, right),
    }
}

/// Derives the dictionary, and seeds for each field of each message type, from the JSON Schemas of the API.
fn init() {
    let (mut seeds, mut names) = (Vec::new(), BTreeSet::new());
    for (selector, message) in (0..).zip(&TYPES) {
        let name = (message.name)();
        let schemas = json::schemas(&[&name]);
        for (field, schema) in schemas[&*name]["properties"].as_object().unwrap() {
            for depth in [1, 2, 4] {
                let mut value = example(&json::schema_of(&name), &schemas, 0);
                value[field] = example(schema, &schemas, depth);
                let text = value.to_string().into_bytes();
                seeds.push([vec![selector], (message.to_protobuf)(&text)].concat());
                seeds.push([vec![selector], text].concat());
            }
        }
        let properties = schemas.values().map(|schema| schema["properties"].as_object().unwrap());
        names.extend(properties.flatten().map(|(name, _)| format!("\"{name}\":")));
    }
    let values = br#"null true {} [] "NaN" "-Infinity" 1e308 -0.0 18446744073709551615 -9223372036854775808 "-1.5s"
        \ud83e\udd80 \u0000 "slave_id":"#;
    prepare(seeds, names.iter().map(String::as_bytes).chain(words(values)));
}

/// Builds a value of a schema. Below `depth`, it has only the required fields.
fn example(schema: &Value, schemas: &BTreeMap<&str, Value>, depth: u32) -> Value {
    if let Some(reference) = schema["$ref"].as_str() {
        return example(&schemas[reference.rsplit('/').next().unwrap()], schemas, depth);
    }
    match (schema["type"].as_str(), schema["properties"].as_object()) {
        (_, Some(properties)) => {
            let required = schema["required"].as_array().map_or(&[][..], Vec::as_slice);
            let fields = properties.iter();
            fields
                .filter(|(name, _)| depth > 0 || required.contains(&json!(name)))
                .map(|(name, field)| (name, example(field, schemas, depth.saturating_sub(1))))
                .collect()
        }
        (Some("object"), _) => json!({ "key": example(&schema["additionalProperties"], schemas, depth) }),
        (Some("array"), _) => json!([example(&schema["items"], schemas, depth)]),
        (Some("boolean"), _) => json!(true),
        (Some("integer"), _) => json!(1),
        (Some("number"), _) => json!(0.5),
        _ => {
            let listed = schema["enum"].get(0).or(schema["examples"].get(0));
            listed.cloned().unwrap_or(json!("text"))
        }
    }
}
