use std::sync::Arc;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

use super::*;
use crate::batch::{DataType, EVENT_TIME, Field, Schema, TIME};
use crate::changes::BEFORE;
use crate::expr::list_of;
use crate::format::json::JsonEncoder;
use crate::format::{Encoder, Records, toast_placeholder};
use crate::operators::rows_of;
use crate::options::Options;

const MONEY: DataType = DataType::Decimal128(12, 2);

/// Decodes a table with the primary key `id` and the column `v`.
fn decoder(data_type: DataType, options: &[(&str, &str)]) -> DebeziumDecoder {
    let fields = vec![
        Field::new("id", DataType::Int64, true),
        Field::new("v", data_type, true),
        Field::new(DELETES, DataType::Boolean, false),
        Field::new(format!("{BEFORE}id"), DataType::Int64, true),
    ];
    let mut options = Options::new(
        options
            .iter()
            .map(|(key, value)| ((*key).to_owned(), (*value).to_owned())),
    );
    let options = DebeziumOptions::parse(&mut options).unwrap();
    DebeziumDecoder::new(&Columns::all(&Arc::new(Schema::new(fields))), &options).unwrap()
}

fn named(name: &str) -> Value {
    json!({"name": format!("io.debezium.{name}")})
}

fn decimal(scale: i32) -> Value {
    json!({"type": "bytes", "name": "org.apache.kafka.connect.data.Decimal", "parameters": {"scale": scale.to_string()}})
}

/// An insert of `v`. A schema that is `null` is left out.
fn insert(mut schema: Value, value: &str) -> String {
    let payload = format!(r#"{{"op": "c", "after": {{"id": 1, "v": {value}}}}}"#);
    if schema.is_null() {
        return payload;
    }
    schema["field"] = "v".into();
    let schema = json!({"type": "struct", "fields": [{"type": "struct", "field": "after", "fields": [schema]}]});
    format!(r#"{{"schema": {schema}, "payload": {payload}}}"#)
}

/// The value of `v` as JSON, or the reason why the record is rejected.
fn read(decoder: &mut DebeziumDecoder, record: &str) -> String {
    if let Err(decode_error) = decoder.record(record.as_bytes()) {
        assert_eq!(decoder.rows(), 0);
        return decode_error.to_string();
    }
    let (batch, mut records) = (decoder.take().project(&[1]).unwrap(), Records::default());
    let mut encoder = JsonEncoder::new(batch.schema_ref(), Timestamps::Iso, &Patterns::default()).unwrap();
    encoder.encode(&batch, &mut records);
    let line = std::str::from_utf8(records.bytes()).unwrap();
    line[r#"{"v":"#.len()..line.len() - 2].to_owned()
}

#[test]
fn changes_insert_replace_and_delete() {
    let mut decoder = decoder(DataType::Int32, &[]);
    for record in [
        r#"{"before": null, "after": {"id": 1, "v": 5}, "op": "c", "ts_ms": 5}"#,
        r#"{"schema": {"type": "struct", "op": "x"}, "payload": {"op": "r", "after": {"ID": 2, "\u0076": 6}}}"#,
        r#"{"op": "u", "before": {"id": 1, "v": "x"}, "after": {"v": 7, "id": 3, "\u0000deletes": true}}"#,
        r#"{"op": "u", "before": {"id": "x"}, "after": {"id": 4}}"#,
        "\0\0\0\0\x07{\"op\": \"d\", \"before\": {\"id\": 2, \"v\": 6}, \"after\": null}",
        r#"{"op": "d", "before": {"id": 3, "v": "x"}}"#,
        r#"{"op": "m", "message": {}}"#,
        r#"{"schema": null, "payload": null}"#,
        "null",
    ] {
        decoder.record(record.as_bytes()).unwrap();
    }
    for key in [
        r#"{"id": 4}"#,
        r#"{"schema": {"type": "struct"}, "payload": {"id": 5}}"#,
        r#"{"other": 6}"#,
        "7",
    ] {
        decoder.tombstone(key.as_bytes());
    }
    decoder.record(br#"{"op": "d", "before": {"id": 1}}"#).unwrap();
    decoder.tombstone(br#"{"id": 1}"#);
    let expected = [
        "1 5 false NULL",
        "2 6 false NULL",
        "3 7 false 1",
        "4 NULL false NULL",
        "2 6 true NULL",
        "3 NULL true NULL",
        "4 NULL true NULL",
        "5 NULL true NULL",
        "1 NULL true NULL",
    ];
    assert_eq!(rows_of(&decoder.take()), expected);
    for (record, reason) in [
        ("{", "not JSON"),
        (r#"{"op": "m"}{"op": "m"}"#, "not JSON"),
        ("\0\0\0\0\x07\x02avro", "not JSON after the schema registry prefix"),
        (r#"{"id": 1}"#, "not a Debezium record: `op` is missing"),
        (r#"{"op": "create"}"#, "unknown `op`"),
        (r#"{"op": "d", "before": null}"#, "the change record has no row"),
        (
            r#"{"op": "c", "after": "{}"}"#,
            "the row of the Debezium record is not a JSON object",
        ),
        (
            r#"{"op": "d", "before": {"id": null, "v": 1}}"#,
            "a deletion lacks the primary key",
        ),
        (r#"{"op": "t"}"#, "the table was truncated"),
    ] {
        let found = read(&mut decoder, record);
        assert!(found.starts_with(reason), "{record}: {found}");
    }
}

#[test]
fn values_have_the_encoding_of_their_own_schema() {
    let bits = json!({"name": "io.debezium.data.Bits", "parameters": {"length": "12"}});
    let connect = |name: &str| json!({"name": format!("org.apache.kafka.connect.data.{name}")});
    let noon = r#""2025-03-01T12:00:00.123Z""#;
    let cases = [
        (
            EVENT_TIME,
            vec![
                (named("time.Timestamp"), "1740830400123", noon),
                (named("time.MicroTimestamp"), "1740830400123456", noon),
                (named("time.NanoTimestamp"), "1740830400123456789", noon),
                (connect("Timestamp"), "1740830400123", noon),
                (named("time.MicroTimestamp"), "-1", r#""1969-12-31T23:59:59.999Z""#),
                (
                    named("time.MicroTimestamp"),
                    "9223372036825200000",
                    r#""9999-12-31T23:59:59.999Z""#,
                ),
                (
                    json!({"type": "string"}),
                    r#""-infinity""#,
                    r#""0001-01-01T00:00:00.000Z""#,
                ),
                (named("time.Date"), "20148", r#""2025-03-01T00:00:00.000Z""#),
                (named("time.MicroTime"), "20148", "v: not a value of TIMESTAMP"),
            ],
        ),
        (
            TIME,
            vec![
                (connect("Time"), "45001500", r#""12:30:01.5""#),
                (named("time.NanoTime"), "1999", r#""00:00:00.000001""#),
                (named("time.MicroTime"), "90000000000", "v: not a value of TIME"),
                (named("time.MicroDuration"), "-1", "v: not a value of TIME"),
            ],
        ),
        (
            DataType::Date32,
            vec![
                (connect("Date"), "-1", r#""1969-12-31""#),
                (json!({"type": "string"}), r#""2025-03-01Z""#, r#""2025-03-01""#),
                (named("time.MicroTimestamp"), "20148", "v: not a value of DATE"),
            ],
        ),
        (
            MONEY,
            vec![
                (decimal(2), r#""/h3A""#, "-1234.56"),
                (decimal(4), r#""/0OfAA==""#, "-1234.56"),
                (decimal(-2), r#""gA==""#, "-12800.00"),
                (decimal(2), r#""1234""#, "-26588.24"),
                (decimal(2), "12.5", "12.50"),
                (decimal(0), r#""AKtUqYzrHwrS""#, "v: not a value of DECIMAL(12, 2)"),
                (
                    json!({"type": "bytes"}),
                    r#""1234""#,
                    "v: not a value of DECIMAL(12, 2)",
                ),
            ],
        ),
        (
            DataType::Int64,
            vec![
                (named("time.MicroTimestamp"), "1740830400123456", "1740830400123456"),
                (decimal(3), r#""A+g=""#, "1"),
                (bits.clone(), r#""AwI=""#, "515"),
            ],
        ),
        (
            DataType::Utf8,
            vec![
                (
                    named("time.MicroTimestamp"),
                    "1740830400123456",
                    r#""2025-03-01T12:00:00.123456""#,
                ),
                (named("time.MicroDuration"), "-90000000000", r#""-25:00:00""#),
                (decimal(3), r#""/w==""#, r#""-0.001""#),
                (
                    decimal(0),
                    r#""AQAAAAAAAAAAAAAAAAAAAAA=""#,
                    r#""340282366920938463463374607431768211456""#,
                ),
                (bits, r#""AwI=""#, r#""001000000011""#),
            ],
        ),
        (
            list_of(MONEY),
            vec![
                (
                    json!({"type": "array", "items": decimal(2)}),
                    r#"["AJY=", null]"#,
                    "[1.50,null]",
                ),
                (
                    json!({"type": "array", "items": decimal(0)}),
                    r#"["AKtUqYzrHwrS"]"#,
                    "v: not a value of ARRAY<DECIMAL(12, 2)>",
                ),
            ],
        ),
    ];
    for (data_type, cases) in cases {
        let mut decoder = decoder(data_type, &[]);
        // The second round finds the schemas in the cache.
        for (schema, value, expected) in cases.iter().chain(&cases) {
            assert_eq!(
                read(&mut decoder, &insert(schema.clone(), value)),
                *expected,
                "{schema}: {value}"
            );
        }
    }
}

#[test]
fn without_a_schema_an_uncertain_value_is_rejected_with_the_remedy() {
    let (micros, typed) = (("timestamps", "microseconds"), |name| ("type.v", name));
    let none = ("timestamps", "milliseconds");
    for (data_type, option, value, expected) in [
        (EVENT_TIME, none, "1740830400000", "2025-03-01T12:00:00.000Z"),
        (EVENT_TIME, none, "253402300799000", "9999-12-31T23:59:59.000Z"),
        (
            EVENT_TIME,
            none,
            "1740830400000000",
            "set 'type.v' to Timestamp, MicroTimestamp or NanoTimestamp",
        ),
        (EVENT_TIME, none, "160000000000000", "set 'type.v'"),
        (EVENT_TIME, micros, "1740830400000000", "2025-03-01T12:00:00.000Z"),
        (EVENT_TIME, micros, "1740830400000", "set 'type.v'"),
        (EVENT_TIME, micros, "1740830400000000000", "set 'type.v'"),
        (list_of(EVENT_TIME), none, "[1740830400000000]", "set 'type.v'"),
        (
            list_of(EVENT_TIME),
            typed("MicroTimestamp"),
            "[1000]",
            "1970-01-01T00:00:00.001Z",
        ),
        (TIME, none, "45001500", "set 'type.v' to Time, MicroTime or NanoTime"),
        (TIME, typed("MicroTime"), "45001500", "00:00:45.0015"),
        (DataType::Date32, none, "20148", "2025-03-01"),
        (MONEY, none, r#""/h3A""#, "decimal.handling.mode=string"),
        (MONEY, typed("Decimal"), r#""/h3A""#, "-1234.56"),
        (MONEY, none, r#""-1234.56""#, "-1234.56"),
        (MONEY, none, r#"{"scale": 5, "value": "BMsv"}"#, "3.14"),
        (DataType::Float64, none, r#""NEGATIVE_INFINITY""#, "-Infinity"),
        (DataType::Float64, none, r#""Infinity""#, "\"Infinity"),
    ] {
        let found = read(&mut decoder(data_type, &[option]), &insert(Value::Null, value));
        assert!(found.contains(expected), "{value}: {found}");
    }
}

#[test]
fn every_form_of_the_placeholder_is_recognised_in_every_type_that_can_hold_it() {
    let row = DataType::Struct(
        vec![
            Field::new("n", DataType::Int32, true),
            Field::new("s", DataType::Utf8, true),
        ]
        .into(),
    );
    let lists = [
        DataType::Utf8,
        DataType::Binary,
        DataType::Int32,
        DataType::Float64,
        DataType::Date32,
        row.clone(),
    ]
    .map(list_of);
    for data_type in [DataType::Utf8, DataType::Binary, row].into_iter().chain(lists) {
        let mut decoder = decoder(data_type.clone(), &[]);
        for form in toast_placeholder::JSON_FORMS.into_iter().chain(["null"]) {
            decoder
                .record(insert(Value::Null, &form.replace(',', ", ")).as_bytes())
                .unwrap();
        }
        let found = toast_placeholder::find_rows(decoder.take().column(1)).map(|rows| rows.count_set_bits());
        assert_eq!(found, Some(toast_placeholder::JSON_FORMS.len()), "{data_type}");
    }
    let found = read(
        &mut decoder(MONEY, &[]),
        &insert(Value::Null, toast_placeholder::JSON_FORMS[0]),
    );
    assert!(found.contains("REPLICA IDENTITY FULL"), "{found}");
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn decimals_are_exact(units in -(10_i128.pow(37))..10_i128.pow(37), shift in 0_u32..120, scale in 0_i8..38) {
        let units: i128 = units >> shift;
        let (mut value, mut expected) = (Vec::new(), Vec::new());
        crate::encoding::text::write_base64(&units.to_be_bytes(), &mut value);
        crate::encoding::text::write_decimal(units, scale, &mut expected);
        let record = insert(decimal(scale.into()), &format!("\"{}\"", String::from_utf8(value).unwrap()));
        prop_assert_eq!(read(&mut decoder(DataType::Decimal128(38, scale), &[]), &record).into_bytes(), expected);
    }

    #[test]
    fn no_record_panics(count: i64, scale: i32, at: prop::sample::Index, byte: u8) {
        let types = [EVENT_TIME, TIME, DataType::Date32, DataType::Utf8, list_of(MONEY)];
        for mut decoder in types.map(|data_type| decoder(data_type, &[])) {
            let schemas = ["time.Timestamp", "time.Time", "time.Date"].map(named);
            let numbers = schemas.map(|schema| insert(schema, &count.to_string()));
            for record in numbers.into_iter().chain([insert(decimal(scale), r#""gA==""#)]) {
                let mut record = record.into_bytes();
                let _ = decoder.record(&record);
                let at = at.index(record.len());
                record[at] = byte;
                let _ = (decoder.record(&record), decoder.record(&record[..at]));
                decoder.tombstone(&record);
            }
            decoder.take();
        }
    }
}
