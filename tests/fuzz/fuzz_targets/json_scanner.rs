//! The streaming engine's JSON scanner, and the decoder of the JSON format. The input is a mode and a text.

#![no_main]

use std::io::Read as _;
use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::{Input, prepare, rows, seed, words};
use proffer_stream_engine::arrow_array::cast::AsArray as _;
use proffer_stream_engine::arrow_array::types::{Float64Type, Int64Type};
use proffer_stream_engine::format::{ArrayLines, Columns, Decoding, Step};
use proffer_stream_engine::fuzzing::json;
use serde_json::Value;

fuzz_target!(init: init(), |data: &[u8]| {
    let mut input = Input(data);
    match input.byte() % 3 {
        0 => check_records(input),
        1 => check_number(input.0),
        _ => check_value(input.0),
    }
});

/// A column of each type.
static ALL_TYPES: LazyLock<Decoding> = LazyLock::new(|| decoding(&(0..rows::columns().len()).collect::<Vec<_>>()));
/// The VARCHAR column `a`, which accepts every value.
static TEXT: LazyLock<Decoding> = LazyLock::new(|| decoding(&[0]));
static BIGINT: LazyLock<Decoding> = LazyLock::new(|| decoding(&[1]));
static DOUBLE: LazyLock<Decoding> = LazyLock::new(|| decoding(&[2]));

fn decoding(used: &[usize]) -> Decoding {
    let columns = Columns::new(&rows::schema(rows::columns()), used);
    Decoding::parse(&columns, &mut rows::format("json")).unwrap()
}

fn init() {
    let records = [
        r#"{"a":"é\n\ud83e\udd80","b":-12,"c":1.5e3,"d":"7","e":true,"z":[{}]}"#,
        r#"{"f":12.3456,"g":"AP8=","h":"2024-02-29","i":"23:59:59.5","j":"2024-02-29T12:00:00.123+01:00"}"#,
        r#"{ "k": [1, null], "l": [["x"], []], "m": {"a": "y", "b": [0.5]} }"#,
        r#"{"é":1,"A":2}"#,
    ];
    let seeds = records.into_iter().flat_map(|record| {
        let array = format!("\x02[{record},\n2]");
        [seed(&[0], &[record, record]), array.into_bytes()]
    });
    let list = br#"null true false \u \ud800 \udc00 \" \\ "a": ,"b": 9223372036854775807 9007199254740993 e-308 "NaN""#;
    prepare(seeds.chain([b"\x01-12345678.90123".to_vec()]), words(list));
}

/// Parses with `serde_json`. The outer `None` means that it has hit a limit that is not part of the grammar.
fn oracle(text: &[u8]) -> Option<Option<Value>> {
    let is_limit = |error: String| error.starts_with("number out of range") || error.starts_with("recursion limit");
    match serde_json::from_slice(text) {
        Err(error) if is_limit(error.to_string()) => None,
        parsed => Some(parsed.ok()),
    }
}

fn check_value(bytes: &[u8]) {
    let Ok(text) = str::from_utf8(bytes) else { return };
    let parsed = json::parse(text);
    let Some(expected) = oracle(bytes) else { return };
    assert_eq!(parsed, expected);
    let Some(expected) = expected else {
        let steps = [Step::Index(0), Step::Key("a".to_owned())];
        for path in [&steps[..0], &steps[..1], &steps[1..], &steps] {
            assert_eq!(json::find(text, path, true).or(json::find(text, path, false)), None);
        }
        return;
    };
    check_paths(text, &expected);
    if let Value::Array(elements) = expected {
        let mut lines = String::new();
        ArrayLines::new(bytes).read_to_string(&mut lines).unwrap();
        let lines = lines.lines().filter(|line| !line.trim().is_empty());
        assert_eq!(
            lines.map(|line| line.parse().unwrap()).collect::<Vec<Value>>(),
            elements
        );
    }
}

/// Looks up the last child at each of the first levels.
fn check_paths(text: &str, mut value: &Value) {
    let mut steps = Vec::new();
    while steps.len() < 4 {
        let found = json::find(text, &steps, value.is_array() || value.is_object());
        match value {
            Value::Null => assert_eq!(found, None),
            Value::String(expected) => assert_eq!(found.as_ref(), Some(expected)),
            _ => assert_eq!(found.unwrap().parse::<Value>().unwrap(), *value),
        }
        let element = value.as_array().and_then(|list| list.iter().enumerate().next_back());
        let member = value.as_object().and_then(|object| object.iter().next_back());
        let child = element.map(|(index, child)| (Step::Index(index), child));
        let Some((step, child)) = child.or(member.map(|(name, child)| (Step::Key(name.clone()), child))) else {
            return;
        };
        steps.push(step);
        value = child;
    }
}

/// Compares numbers with the standard library, which rounds exactly.
fn check_number(bytes: &[u8]) {
    let Some(Some(Value::Number(_))) = oracle(bytes) else {
        return;
    };
    let text = str::from_utf8(bytes).unwrap().trim();
    let read = |decoding: &Decoding| {
        let (mut decoder, record) = (decoding.decoder(), format!(r#"{{"b":{text},"c":{text}}}"#));
        decoder.record(record.as_bytes()).ok().map(|()| decoder.take())
    };
    let double = read(&DOUBLE).map(|row| row.column(0).as_primitive::<Float64Type>().value(0).to_bits());
    let expected = text.parse::<f64>().ok().filter(|number| number.is_finite());
    assert_eq!(double, expected.map(f64::to_bits));
    let integer = read(&BIGINT).map(|row| row.column(0).as_primitive::<Int64Type>().value(0));
    if !text.contains('.') {
        assert_eq!(integer, text.parse().ok());
    }
}

/// Checks that records do not influence each other, although the decoder learns their shape, and that rows round-trip.
fn check_records(input: Input<'_>) {
    let (mut shared, mut text, mut separate) = (ALL_TYPES.decoder(), TEXT.decoder(), Vec::new());
    for record in input.fields().take(4) {
        let mut decoder = ALL_TYPES.decoder();
        let result = decoder.record(record);
        assert_eq!(shared.record(record), result);
        if result.is_ok() {
            separate.push(decoder.take());
        }
        let is_accepted = text.record(record).is_ok();
        // A zero byte starts the prefix of a schema registry.
        if let Some(expected) = oracle(record).filter(|_| record.first() != Some(&0)) {
            assert_eq!(is_accepted, expected.is_some_and(|value| value.is_object()));
        }
    }
    if separate.is_empty() {
        return;
    }
    let written = rows::to_json(&[shared.take()]);
    assert_eq!(written, rows::to_json(&separate));
    for record in &written {
        assert_ne!(oracle(record.as_bytes()), Some(None), "{record} is not JSON");
        assert_eq!(shared.record(record.as_bytes()), Ok(()), "{record}");
    }
    assert_eq!(rows::to_json(&[shared.take()]), written);
}
