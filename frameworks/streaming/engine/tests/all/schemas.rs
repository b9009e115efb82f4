//! Fuzzing of the Avro and Protobuf decoders and schema parsers, and records that are built to exhaust them.

mod branches;

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proffer_stream_engine::batch::{DataType, Field, Schema};
use proffer_stream_engine::connect::{DELETES, Options, ReadResult};
use proffer_stream_engine::format::{BATCH_BYTES_MAX, Batcher, Columns, Decoding, WriterSchema};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use prost::Message as _;

use crate::memory::texts;

const AVRO: &str = r#"{"type": "record", "name": "R", "fields": [
    {"name": "op", "type": "string"},
    {"name": "after", "type": ["null", "R"]},
    {"name": "n", "type": {"type": "bytes", "logicalType": "decimal", "precision": 9, "scale": 2}},
    {"name": "ts", "type": {"type": "long", "logicalType": "timestamp-millis"}},
    {"name": "t", "type": {"type": "long", "logicalType": "time-micros"}},
    {"name": "day", "type": {"type": "int", "logicalType": "date"}},
    {"name": "a", "type": {"type": "array", "items": ["null", "float", {"type": "enum", "name": "E", "symbols": ["x"]}]}},
    {"name": "m", "type": {"type": "map", "values": "boolean"}}]}"#;
const AVRO_RECORD: &[u8] =
    b"\x02c\x02\x00\x00\x02\x01\x02\x02\x02\x00\x00\x02\x7f\x02\x02\x02\x03\x06\x00\x04\x00\x00\x02\x02k\x01\x00";
const PROTOBUF: &str = r#"syntax = "proto3";
    import "google/protobuf/timestamp.proto"; import "google/type/date.proto"; import "google/type/timeofday.proto";
    import "confluent/type/decimal.proto"; import "confluent/meta.proto";
    message R {
        enum E { X = 0; }
        string op = 1; R after = 2; confluent.type.Decimal n = 3 [(confluent.field_meta) = { params: [{ key: "scale", value: "2" }] }];
        google.protobuf.Timestamp ts = 4; google.type.TimeOfDay t = 5; google.type.Date day = 6; repeated E a = 7;
        repeated MEntry m = 8; /* } */ message MEntry { option map_entry = true; string key = 1; bool value = 2; }
    }"#;
const PROTOBUF_RECORD: &[u8] =
    b"\x00\x0a\x01c\x12\x02\x22\x00\x1a\x05\x0a\x01\x7f\x18\x02\x22\x04\x08\x01\x10\x01\x2a\x02\x08\x01\
    \x32\x06\x08\x01\x10\x02\x18\x03\x3a\x02\x00\x05\x42\x05\x0a\x01k\x10\x01";

/// Decodes payloads that have the schema id 1.
fn decode(format: &str, schema: &WriterSchema, columns: &[Field], payloads: &[&[u8]]) -> ReadResult {
    let columns = Columns::all(&Arc::new(Schema::new(columns.to_vec())));
    let mut options = Options::new([("format".to_owned(), format.to_owned())]);
    let mut batcher = Batcher::new(&Decoding::parse_with_registry(&columns, &mut options).unwrap());
    batcher.add_schema(1, schema);
    let mut result = ReadResult::default();
    for payload in payloads {
        batcher.record(&[&[0, 0, 0, 0, 1], *payload].concat(), String::new, &mut result);
    }
    batcher.finish(&mut result);
    result
}

fn columns_of(schema: &WriterSchema) -> Vec<Field> {
    schema
        .columns(&[0; 6])
        .unwrap_or_else(|_| vec![Field::new("op", DataType::Utf8, true)])
}

fn rows(result: &ReadResult) -> Vec<String> {
    result.batches.iter().flat_map(texts).collect()
}

/// A position, the number of bytes to remove there, and the bytes to insert.
type Edit = (Index, usize, Vec<u8>);

fn edits(bytes: impl Strategy<Value = Vec<u8>>) -> impl Strategy<Value = Vec<Edit>> {
    vec((any::<Index>(), 0..3_usize, bytes), 1..3)
}

fn record_edits() -> impl Strategy<Value = Vec<Edit>> {
    let huge = |low: u8| [&[low][..], &[0xff; 8], &[0x01]].concat();
    edits(prop_oneof![
        vec(0..8_u8, 0..3),
        vec(any::<u8>(), 0..3),
        (0xfe..=0xff_u8).prop_map(huge)
    ])
}

fn mutate(original: &[u8], edits: &[Edit]) -> Vec<u8> {
    let mut bytes = original.to_vec();
    for (at, removed, inserted) in edits {
        let start = at.index(bytes.len() + 1);
        bytes.splice(start..bytes.len().min(start + removed), inserted.iter().copied());
    }
    bytes
}

/// Each record is a row or a dead letter, and none changes the rows around it.
fn check_isolation(format: &str, schema: &WriterSchema, valid: &[u8], mutations: &[Vec<Edit>]) {
    let mutated: Vec<_> = mutations.iter().map(|edits| mutate(valid, edits)).collect();
    let payloads: Vec<&[u8]> = mutated.iter().flat_map(|record| [record.as_slice(), valid]).collect();
    let typed = columns_of(schema);
    let as_type = |data_type: DataType| {
        typed
            .iter()
            .map(|field| field.clone().with_data_type(data_type.clone()))
            .collect()
    };
    for columns in [typed.clone(), as_type(DataType::Utf8), typed[..1].to_vec()] {
        let result = decode(format, schema, &columns, &payloads);
        let batch = arrow_select::concat::concat_batches(&result.batches[0].schema(), &result.batches).unwrap();
        assert_eq!(batch.num_rows() + result.rejected.len(), payloads.len());
        let alone = payloads
            .iter()
            .flat_map(|payload| decode(format, schema, &columns, &[payload]).batches);
        let alone: Vec<_> = alone.collect();
        assert!(alone.len() >= mutations.len());
        assert_eq!(
            batch,
            arrow_select::concat::concat_batches(&batch.schema(), &alone).unwrap()
        );
    }
}

fn config(cases: u32) -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(41),
        failure_persistence: None,
        // PROPTEST_CASES asks for a longer run.
        cases: std::env::var("PROPTEST_CASES").map_or(cases, |cases| cases.parse().unwrap()),
        ..ProptestConfig::default()
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn mutated_records_are_rows_or_dead_letters() {
    let avro = WriterSchema::compile("AVRO", AVRO, &[]);
    let protobuf = WriterSchema::compile("PROTOBUF", PROTOBUF, &[]);
    let mut changes = columns_of(&avro);
    changes.push(Field::new(DELETES, DataType::Boolean, true));
    proptest!(config(64), |(mutations in vec(record_edits(), 16))| {
        check_isolation("avro", &avro, AVRO_RECORD, &mutations);
        check_isolation("protobuf", &protobuf, PROTOBUF_RECORD, &mutations);
        let mutated: Vec<_> = mutations.iter().map(|edits| mutate(AVRO_RECORD, edits)).collect();
        let payloads: Vec<_> = mutated.iter().map(Vec::as_slice).chain([AVRO_RECORD]).collect();
        let result = decode("debezium", &avro, &changes, &payloads);
        prop_assert!((1..=payloads.len()).contains(&result.batches[0].num_rows()));
    });
}

#[test]
fn the_fuzzed_records_are_valid_before_their_mutation() {
    let columns = ["n", "ts", "t", "day", "a", "m"].map(|name| Field::new(name, DataType::Utf8, true));
    let avro = decode(
        "avro",
        &WriterSchema::compile("AVRO", AVRO, &[]),
        &columns,
        &[AVRO_RECORD],
    );
    assert_eq!(
        rows(&avro),
        [r#"1.27 1970-01-01T00:00:00.001Z 00:00:00.000001 1970-01-02 [null,"x"] {"k":true}"#]
    );
    let protobuf = decode(
        "protobuf",
        &WriterSchema::compile("PROTOBUF", PROTOBUF, &[]),
        &columns,
        &[PROTOBUF_RECORD],
    );
    assert_eq!(
        rows(&protobuf),
        [r#"1.27 1970-01-01T00:00:01.000000001Z 01:00:00 0001-02-03 ["X",5] {"k":true}"#],
        "{protobuf:?}"
    );
}

#[test]
fn mutated_schemas_decode_or_reject_their_records() {
    let tokens = [
        "",
        "\"",
        "{",
        "}",
        "[",
        "]",
        "0",
        "-1",
        "99999999999",
        "R",
        "\"R\",",
        "null",
        ";",
        "/*",
        "repeated ",
    ];
    let token = prop::sample::select(tokens.to_vec()).prop_map(|token| token.as_bytes().to_vec());
    let small = PROTOBUF.replace("import \"confluent/meta.proto\";", "").replace(
        "(confluent.field_meta) = { params: [{ key: \"scale\", value: \"2\" }] }",
        "json_name = \"n\"",
    );
    proptest!(config(256), |(edits in edits(token))| {
        for (format, text, record) in [("avro", AVRO, AVRO_RECORD), ("protobuf", small.as_str(), PROTOBUF_RECORD)] {
            let text = String::from_utf8(mutate(text.as_bytes(), &edits)).unwrap();
            let schema = WriterSchema::compile(&format.to_uppercase(), &text, &[]);
            let result = decode(format, &schema, &columns_of(&schema), &[record]);
            prop_assert_eq!(result.batches.len() + result.rejected.len(), 1);
        }
    });
}

#[test]
fn mutated_descriptors_decode_or_reject_their_records() {
    let text =
        "syntax = 'proto2'; message R { enum E { X = 0; } optional string op = 1 [default = 'a']; optional R after = 2;
        oneof choice { bytes n = 3; bytes ts = 4; } repeated E a = 7 [packed = true]; map<string, bool> m = 8; }";
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("r.proto"), text).unwrap();
    let descriptor = protox::Compiler::new([directory.path()])
        .unwrap()
        .open_file("r.proto")
        .unwrap()
        .file_descriptor_set();
    let descriptor = descriptor.file[0].encode_to_vec();
    let decode = |descriptor: &[u8]| {
        let schema = WriterSchema::compile("PROTOBUF", &STANDARD.encode(descriptor), &[]);
        decode("protobuf", &schema, &columns_of(&schema), &[PROTOBUF_RECORD])
    };
    assert_eq!(decode(&descriptor).batches.len(), 1);
    proptest!(config(1_024), |(changes in vec((any::<Index>(), 0..20_u8), 1..3))| {
        let mut mutated = descriptor.clone();
        changes.iter().for_each(|(at, byte)| *at.get_mut(&mut mutated) = *byte);
        let result = decode(&mutated);
        prop_assert_eq!(result.batches.len() + result.rejected.len(), 1);
    });
}

fn avro_field(field_type: &str) -> WriterSchema {
    let text = format!(r#"{{"type": "record", "name": "R", "fields": [{{"name": "v", "type": {field_type}}}]}}"#);
    WriterSchema::compile("AVRO", &text, &[])
}

#[test]
fn records_that_expand_without_bound_are_rejected() {
    let huge = b"\xfe\xff\xff\xff\xff\xff\xff\xff\x7f";
    // Each level doubles the number of values, and none takes a byte.
    let doubling = (0..40).fold(
        r#"{"type": "record", "name": "L0", "fields": []}"#.to_owned(),
        |inner, level| {
            let fields = format!(r#"[{{"name": "a", "type": {inner}}}, {{"name": "b", "type": "L{level}"}}]"#);
            format!(r#"{{"type": "record", "name": "L{}", "fields": {fields}}}"#, level + 1)
        },
    );
    let (too_large, too_deep) = (
        "the record expands to too many values",
        "the record is nested too deeply",
    );
    let cases: [(&str, &[u8], &str); 7] = [
        (r#"{"type": "array", "items": "null"}"#, huge, too_large),
        (&doubling, b"", too_large),
        (r#""R""#, b"", too_deep),
        (r#"["null", "R"]"#, &[2; 100_000], too_deep),
        (r#""string""#, huge, "not an Avro record of its schema"),
        (
            r#"{"type": "map", "values": "long"}"#,
            huge,
            "not an Avro record of its schema",
        ),
        (
            r#"{"type": "fixed", "name": "F", "size": 99999999999999}"#,
            b"",
            "not an Avro record of its schema",
        ),
    ];
    let declared = Arc::new(Schema::new(vec![Field::new("v", DataType::Utf8, true)]));
    for (field_type, payload, expected) in cases {
        let schema = avro_field(field_type);
        assert_eq!(columns_of(&schema)[0].name(), "v");
        // The field is first converted, and then skipped.
        for used in [&[0][..], &[]] {
            let mut options = Options::new([("format".to_owned(), "avro".to_owned())]);
            let mut decoder = Decoding::parse_with_registry(&Columns::new(&declared, used), &mut options)
                .unwrap()
                .decoder();
            decoder.add_schema(1, &schema);
            let error = decoder.record(&[&[0, 0, 0, 0, 1], payload].concat()).unwrap_err();
            assert_eq!((error.to_string().as_str(), decoder.rows()), (expected, 0));
        }
    }
    let nested = format!("syntax = 'proto3'; {}", "message M { /* } */ ".repeat(100_000));
    let error = WriterSchema::compile("PROTOBUF", &nested, &[]).format().unwrap_err();
    assert_eq!(
        error.to_string(),
        "invalid Protobuf schema: the schema is nested more than 32 levels deep"
    );
}

#[test]
fn batches_of_small_records_with_large_values_stay_bounded() {
    let symbol = format!(
        r#"{{"type": "enum", "name": "E", "symbols": ["{}"]}}"#,
        "x".repeat(1 << 19)
    );
    let columns = [Field::new("v", DataType::Utf8, true)];
    let result = decode("avro", &avro_field(&symbol), &columns, &[&[0_u8][..]; 130]);
    let sizes: Vec<_> = result.batches.iter().map(|batch| batch.num_rows()).collect();
    assert_eq!(sizes, [BATCH_BYTES_MAX >> 19, 2]);
    let array = avro_field(&format!(r#"{{"type": "array", "items": {symbol}}}"#));
    let result = decode("avro", &array, &columns, &[&[&[0x7e][..], &[0; 64]].concat()]);
    assert_eq!(result.rejected[0].reason, "the record expands to too many values");
}
