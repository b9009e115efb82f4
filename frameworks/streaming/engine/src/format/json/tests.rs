//! Differential tests of the JSON decoder against `serde_json`.

use std::sync::Arc;

use proptest::prelude::*;
use serde_json::Value as Json;

use super::{JsonDecoder, JsonEncoder};
use crate::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema, SchemaRef};
use crate::encoding::patterns::Patterns;
use crate::encoding::text::{self, Timestamps};
use crate::expr::{Value, type_name};
use crate::format::{Columns, Decoder, Encoder, Records};

fn schema(columns: &[(&str, DataType, bool)]) -> SchemaRef {
    let fields = columns
        .iter()
        .map(|(name, kind, nullable)| Field::new(*name, kind.clone(), *nullable));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

fn nullable() -> SchemaRef {
    schema(&[
        ("id", DataType::Int64, true),
        ("x", DataType::Float64, true),
        ("a long name", DataType::Utf8, true),
        ("é\n", DataType::Int32, true),
        ("ok", DataType::Boolean, true),
    ])
}

fn decoder(schema: &SchemaRef) -> JsonDecoder {
    JsonDecoder::new(&Columns::all(schema), Timestamps::Milliseconds, &Patterns::default()).unwrap()
}

fn bare(text: &str) -> &str {
    std::str::from_utf8(text::strip_decoration(text.as_bytes())).unwrap()
}

/// The expected column value for a JSON value.
fn expected(json: Option<&Json>, data_type: &DataType) -> Result<Value, ()> {
    Ok(match (json, data_type) {
        (None | Some(Json::Null), _) => Value::Null,
        (Some(Json::Number(number)), DataType::Int64) => Value::BigInt(number.as_i64().ok_or(())?),
        (Some(Json::Number(number)), DataType::Int32) => Value::Int(
            number
                .as_i64()
                .and_then(|number| i32::try_from(number).ok())
                .ok_or(())?,
        ),
        (Some(Json::Number(number)), DataType::Float64) => Value::Double(number.as_f64().ok_or(())?),
        (Some(Json::String(text)), DataType::Int64) => Value::BigInt(bare(text).parse().map_err(drop)?),
        (Some(Json::String(text)), DataType::Int32) => Value::Int(bare(text).parse().map_err(drop)?),
        (Some(Json::String(text)), DataType::Float64) => Value::Double(bare(text).parse().map_err(drop)?),
        (Some(Json::String(text)), DataType::Utf8) => Value::Text(text.clone()),
        (Some(Json::String(text)), DataType::Boolean) => {
            Value::Boolean(text::parse_boolean(bare(text).as_bytes()).ok_or(())?)
        }
        (Some(Json::Bool(value)), DataType::Boolean) => Value::Boolean(*value),
        // The raw text, which serde_json does not preserve.
        (Some(_), DataType::Utf8) => Value::Null,
        _ => return Err(()),
    })
}

/// Numbers that serde_json does not reformat, which would show in a VARCHAR.
fn number() -> impl Strategy<Value = String> {
    prop_oneof![
        any::<i64>().prop_map(|number| number.to_string()),
        (0_i64..1_000).prop_map(|number| number.to_string()),
        any::<u64>().prop_map(|number| number.to_string()),
        (-1_000_000_000_i64..1_000_000_000, 1_u32..9).prop_map(|(number, scale)| {
            format!("{:.*}", scale as usize, number as f64 / 10_f64.powi(scale as i32))
        }),
        "-?[0-9]{1,3}[eE][+-]?[0-9]{1,2}",
        "-?(0|[1-9][0-9]{0,25})(\\.[0-9]{1,25})?",
        "[-+.0-9eE]{1,6}",
    ]
}

fn string() -> impl Strategy<Value = String> {
    prop_oneof![
        any::<String>().prop_map(|text| Json::String(text).to_string()),
        "[a-z0-9 ]{0,20}".prop_map(|text| format!("\"{text}\"")),
        "\"([ -~é€🦀]|\\\\[\"\\\\/bfnrtu]|\\\\u[0-9a-fA-F]{4}|\\\\ud83e\\\\udd80){0,9}\"",
    ]
}

fn value() -> impl Strategy<Value = String> {
    let leaf = prop_oneof![
        4 => number(),
        4 => string(),
        1 => Just("true".to_owned()),
        1 => Just("false".to_owned()),
        1 => Just("null".to_owned()),
        1 => "[a-z]{1,5}",
    ];
    leaf.prop_recursive(3, 12, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(|values| format!("[{}]", values.join(","))),
            prop::collection::vec((string(), inner), 0..4).prop_map(|members| object(&members, "")),
        ]
    })
}

fn object(members: &[(String, String)], space: &str) -> String {
    let members: Vec<_> = members
        .iter()
        .map(|(name, value)| format!("{space}{name}{space}:{space}{value}{space}"))
        .collect();
    format!("{space}{{{space}{}}}{space}", members.join(","))
}

fn record() -> impl Strategy<Value = String> {
    let name = prop_oneof![
        3 => Just("\"id\"".to_owned()),
        3 => Just("\"x\"".to_owned()),
        2 => Just("\"a long name\"".to_owned()),
        1 => Just("\"a long\\u0020name\"".to_owned()),
        1 => Just("\"a long nam\"".to_owned()),
        1 => Just("\"é\\n\"".to_owned()),
        2 => Just("\"ok\"".to_owned()),
        2 => string(),
    ];
    let space = prop_oneof![4 => Just(""), 1 => Just(" "), 1 => Just("\t\r\n ")];
    (prop::collection::vec((name, value()), 0..8), space).prop_map(|(members, space)| object(&members, space))
}

/// Truncates, duplicates or alters part of a record.
fn broken() -> impl Strategy<Value = Vec<u8>> {
    (record(), any::<prop::sample::Index>(), any::<u8>(), 0..4).prop_map(|(record, at, byte, how)| {
        let mut bytes = record.into_bytes();
        let at = at.index(bytes.len());
        match how {
            0 => bytes.truncate(at),
            1 => bytes[at] = byte,
            2 => bytes.insert(at, byte),
            _ => drop(bytes.remove(at)),
        }
        bytes
    })
}

fn check(record: &[u8]) {
    // serde_json reads `-0` as a float, which is not a BIGINT.
    if record.windows(2).any(|bytes| bytes == b"-0") {
        return;
    }
    let schema = nullable();
    let mut decoder = decoder(&schema);
    decoder.record(b"{\"id\":1,\"a long name\":\"before\"}").unwrap();
    let read = decoder.record(record);
    let judged: Result<Json, _> = serde_json::from_slice(record);
    let text = String::from_utf8_lossy(record);
    let Ok(json) = judged else {
        let error = judged.unwrap_err();
        // A number out of the DOUBLE range is valid unless a DOUBLE column reads it.
        assert!(
            read.is_err() || error.to_string().contains("out of range"),
            "{text}: {error}"
        );
        assert_eq!(decoder.rows(), if read.is_err() { 1 } else { 2 });
        return;
    };
    let Some(members) = json.as_object() else {
        assert_eq!(read.unwrap_err().to_string(), "not a JSON object", "{text}");
        return;
    };
    // A DOUBLE does not show whether its fraction was all zeros.
    if ["id", "é\n"]
        .iter()
        .any(|name| members.get(*name).is_some_and(Json::is_f64))
    {
        return;
    }
    let values: Result<Vec<_>, ()> = schema
        .fields()
        .iter()
        .map(|field| expected(members.get(field.name()), field.data_type()))
        .collect();
    decoder.record(b"{\"id\":2,\"a long name\":\"after\"}").unwrap();
    let batch = decoder.take();
    match (read, values) {
        (Ok(()), Ok(values)) => {
            assert_eq!(batch.num_rows(), 3);
            for (column, value) in values.iter().enumerate() {
                let found = Value::from_array(batch.column(column), 1);
                let json = members.get(schema.field(column).name());
                assert!(same(&found, value, json), "{text}: {found:?} is not {value:?}");
            }
        }
        (Err(decode_error), Err(())) => {
            assert!(
                decode_error.to_string().contains(": not a value of "),
                "{text}: {decode_error}"
            );
            assert_eq!(batch.num_rows(), 2);
        }
        // Of duplicate members the last one wins, but each must have the right type.
        (Err(_), Ok(_)) => assert!(
            text.matches("\":").count() > members.len() || text.contains(' '),
            "{text}"
        ),
        (Ok(()), Err(())) => panic!("{text}: was taken"),
    }
    let last = batch.num_rows() - 1;
    assert_eq!(Value::from_array(batch.column(2), 0), Value::Text("before".into()));
    assert_eq!(Value::from_array(batch.column(2), last), Value::Text("after".into()));
}

fn same(found: &Value, expected: &Value, json: Option<&Json>) -> bool {
    match (found, expected) {
        (Value::Text(found), Value::Null) => serde_json::from_str::<Json>(found).ok().as_ref() == json,
        // serde_json is sometimes off by one ULP.
        (Value::Double(found), Value::Double(expected)) => found.to_bits().abs_diff(expected.to_bits()) <= 1,
        _ => found == expected,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(20))]

    /// The decoder repeatedly relearns the shape from earlier records.
    #[test]
    fn decoding_is_independent_of_earlier_records(records in prop::collection::vec(record(), 1..5), order in prop::collection::vec(0_usize..5, 0..200)) {
        let mut all = decoder(&nullable());
        let mut expected = Vec::new();
        for place in order {
            let record = records[place % records.len()].as_bytes();
            let mut alone = decoder(&nullable());
            prop_assert_eq!(all.record(record), alone.record(record));
            expected.push(alone.take());
        }
        let expected = arrow_select::concat::concat_batches(&nullable(), &expected).unwrap();
        prop_assert_eq!(all.take(), expected);
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn values_are_those_that_serde_json_reads(record in record()) {
        check(record.as_bytes());
    }

    #[test]
    fn a_double_is_the_one_that_is_nearest(number in number()) {
        if let Ok(expected) = number.parse::<f64>() && serde_json::from_str::<Json>(&number).is_ok() {
            let mut decoder = decoder(&nullable());
            decoder.record(format!("{{\"x\":{number}}}").as_bytes()).unwrap();
            prop_assert_eq!(Value::from_array(decoder.take().column(1), 0), Value::Double(expected));
        }
    }

    #[test]
    fn json_that_serde_json_rejects_is_rejected(record in broken()) {
        check(&record);
    }

    #[test]
    fn rows_are_read_as_they_were_written(
        rows in prop::collection::vec((any::<Option<i64>>(), any::<Option<f64>>(), any::<Option<String>>(), any::<Option<i32>>(), any::<Option<bool>>()), 0..9),
    ) {
        let schema = nullable();
        let batch = RecordBatch::try_new(schema.clone(), vec![
            Arc::new(rows.iter().map(|row| row.0).collect::<arrow_array::Int64Array>()),
            Arc::new(rows.iter().map(|row| row.1).collect::<arrow_array::Float64Array>()),
            Arc::new(rows.iter().map(|row| row.2.as_deref()).collect::<arrow_array::StringArray>()),
            Arc::new(rows.iter().map(|row| row.3).collect::<arrow_array::Int32Array>()),
            Arc::new(rows.iter().map(|row| row.4).collect::<arrow_array::BooleanArray>()),
        ]).unwrap();
        let mut records = Records::default();
        JsonEncoder::new(&schema, Timestamps::Milliseconds, &Patterns::default()).unwrap().encode(&batch, &mut records);
        prop_assert_eq!(records.len(), rows.len());
        let mut decoder = decoder(&schema);
        for record in records.iter() {
            serde_json::from_slice::<Json>(record).unwrap();
            decoder.record(record).unwrap();
        }
        prop_assert_eq!(decoder.take(), batch);
    }
}

#[test]
fn missing_and_mistyped_values_name_their_column() {
    let schema = schema(&[
        ("at", EVENT_TIME, false),
        ("price", DataType::Decimal128(6, 2), true),
        ("day", DataType::Date32, true),
    ]);
    let mut decoder = decoder(&schema);
    let mistyped = [1, 2].map(|column| {
        let field = schema.field(column);
        format!("{}: not a value of {}", field.name(), type_name(field.data_type()))
    });
    for (record, reason) in [
        (&br#"{"price":1}"#[..], "at: no value, but the column is NOT NULL"),
        (br#"{"at":null}"#, "at: no value, but the column is NOT NULL"),
        (br#"{"at":"yesterday"}"#, "at: not a value of TIMESTAMP"),
        (br#"{"at":1,"price":12345.6}"#, &mistyped[0]),
        (br#"{"at":1,"day":"2025-02-30"}"#, &mistyped[1]),
        (br#"[{"at":1}]"#, "not a JSON object"),
        (br#"{"at":1}}"#, "not JSON"),
        (br#"{"at":1,}"#, "not JSON"),
        (b"", "not JSON"),
        (b"{\"at\":1,\"other\":\"\xff\"}", "not UTF-8"),
    ] {
        let decode_error = decoder.record(record).unwrap_err();
        assert_eq!(decode_error.to_string(), reason, "{}", String::from_utf8_lossy(record));
    }
    decoder
        .record(br#"{"day":"2025-03-01","new":[{}],"price":"12.345","at":"2025-03-01T00:00:00Z"}"#)
        .unwrap();
    let batch = decoder.take();
    assert_eq!(batch.num_rows(), 1);
    let mut records = Records::default();
    let mut encoder = JsonEncoder::new(&schema, Timestamps::Iso, &Patterns::default()).unwrap();
    encoder.encode(&batch, &mut records);
    assert_eq!(
        std::str::from_utf8(records.bytes()).unwrap(),
        "{\"at\":\"2025-03-01T00:00:00.000Z\",\"price\":12.35,\"day\":\"2025-03-01\"}\n"
    );
}

#[test]
fn whole_numbers_may_have_a_fraction_of_zeros_as_pandas_writes_them() {
    let schema = schema(&[
        ("qty", DataType::Int32, true),
        ("id", DataType::Int64, true),
        ("at", EVENT_TIME, true),
    ]);
    let mut decoder = decoder(&schema);
    decoder
        .record(br#"{"qty":5.0,"id":-123456789012345678.00,"at":7.0}"#)
        .unwrap();
    decoder.record(br#"{"qty":" 5","id":"+7","at":" 7 "}"#).unwrap();
    for record in [
        r#"{"qty":5.5}"#,
        r#"{"id":12345678901234567890.0}"#,
        r#"{"id":"+-7"}"#,
        r#"{"id":""}"#,
    ] {
        decoder.record(record.as_bytes()).unwrap_err();
    }
    let batch = decoder.take();
    let row = |row| {
        batch
            .columns()
            .iter()
            .map(move |column| Value::from_array(column, row))
            .collect::<Vec<_>>()
    };
    assert_eq!(
        row(0),
        [
            Value::Int(5),
            Value::BigInt(-123_456_789_012_345_678),
            Value::Timestamp(7)
        ]
    );
    assert_eq!(row(1), [Value::Int(5), Value::BigInt(7), Value::Timestamp(7)]);
    assert_eq!(batch.num_rows(), 2);
}

#[test]
fn the_case_of_names_does_not_matter_unless_two_columns_differ_by_nothing_else() {
    let all = schema(&[
        ("id", DataType::Int64, true),
        ("Größe", DataType::Int64, true),
        ("a", DataType::Int64, true),
        ("A", DataType::Int64, true),
    ]);
    let mut decoder = JsonDecoder::new(
        &Columns::new(&all, &[0, 1, 2]),
        Timestamps::Milliseconds,
        &Patterns::default(),
    )
    .unwrap();
    for (record, expected) in [
        (r#"{"ID":1,"GRÖSSE":0,"größe":2,"A":3}"#, [Some(1), Some(2), None]),
        (r#"{"ID":1,"id":4,"a":3}"#, [Some(4), None, Some(3)]),
        (r#"{"id":4,"ID":1,"a":3}"#, [Some(4), None, Some(3)]),
    ] {
        // Once to learn the shape, and once on the fast path.
        for _ in 0..2 {
            decoder.record(record.as_bytes()).unwrap();
            let batch = decoder.take();
            let found = batch.columns().iter().map(|column| Value::from_array(column, 0));
            let expected = expected.map(|value| value.map_or(Value::Null, Value::BigInt));
            assert!(found.eq(expected), "{record}");
        }
    }
}

#[test]
fn deep_nesting_is_rejected_before_a_stack_overflow() {
    let schema = nullable();
    for open in ["[", "{\"a\":"] {
        let record = format!("{{\"a\":{}", open.repeat(1_000_000));
        assert_eq!(
            decoder(&schema).record(record.as_bytes()).unwrap_err().to_string(),
            "not JSON"
        );
    }
}

/// Prints the cost of a million lines. Run it in a release build with `--ignored --nocapture`.
#[test]
#[ignore = "run by .ci/run measure"]
fn cost_of_lines() {
    let lines: Vec<String> = (0..1_000_000_u64)
        .map(|n| {
            let hash = crate::key::mix(n + 1);
            let (auction, bidder, price) = (hash % 10_000, hash >> 20 & 0xffff, 1 + (hash >> 40 & 0xf_ffff));
            let (ts, channel, url) = (1_732_000_000_000 + n / 100, hash % 100, hash as u32);
            format!(
                r#"{{"auction":{auction},"bidder":{bidder},"price":{price},"ts":{ts},"channel":"ch-{channel}","url":"https://x.org/{url:08x}"}}"#
            )
        })
        .collect();
    let all = [
        ("auction", DataType::Int64, false),
        ("ts", EVENT_TIME, false),
        ("bidder", DataType::Int64, false),
        ("price", DataType::Int64, false),
        ("channel", DataType::Utf8, true),
        ("url", DataType::Utf8, true),
    ];
    for columns in [2, 6] {
        let mut decoder = decoder(&schema(&all[..columns]));
        let start = cpu_seconds();
        for line in &lines {
            decoder.record(line.as_bytes()).unwrap();
            if decoder.rows() == crate::batch::ROWS_MAX {
                decoder.take();
            }
        }
        eprintln!(
            "{columns} columns: {:.4} CPU seconds per million",
            cpu_seconds() - start
        );
    }
}

fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
