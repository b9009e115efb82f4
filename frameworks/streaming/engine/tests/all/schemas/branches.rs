//! Tests of Avro unions, Protobuf's `oneof`, and the Protobuf messages that hold JSON.

use std::fs;

use proffer_stream_engine::connect::{Options, ReadResult};
use proffer_stream_engine::format::{Batcher, Columns, Decoding, EncodeError, Encoding, Records, WriterSchema};
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::sql;

use super::{avro_field, columns_of, rows};

const PAID: &str =
    r#"{"type": "record", "name": "Paid", "namespace": "shop", "fields": [{"name": "amount", "type": "long"}]}"#;
const REFUNDED: &str = r#"{"type": "record", "name": "Refunded", "fields": [{"name": "amount", "type": "long"}]}"#;
const EVENT: &str = "ROW<Paid ROW<amount BIGINT>, Refunded ROW<amount BIGINT>>";
/// A payment and a refund of 10 in the union of [`events`], and NULL.
const EVENTS: [&[u8]; 3] = [b"\x02\x14", b"\x04\x14", b"\0"];

fn events() -> String {
    format!(r#"["null", {PAID}, {REFUNDED}]"#)
}

/// Decodes records as a job with this planner version does.
fn decode_in(version: u32, schema: &WriterSchema, columns: &str, payloads: &[&[u8]]) -> ReadResult {
    let format = schema.format().unwrap();
    let schema_file = if format == "protobuf" {
        ", schema = '/a.proto'"
    } else {
        ""
    };
    let script = format!(
        "SET planner_version = {version};
         CREATE SOURCE s ({columns}) WITH (connector = 'files', path = '/a', format = '{format}'{schema_file});
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT * FROM s"
    );
    let plan = sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
    let Kind::Source(spec) = &plan.nodes[0].kind else {
        panic!("the source comes first")
    };
    let mut options = Options::new(spec.options.clone());
    options.text("schema");
    let mut batcher = Batcher::new(&Decoding::parse_with_registry(&Columns::all(&spec.schema), &mut options).unwrap());
    batcher.add_schema(1, schema);
    let header: &[u8] = if format == "protobuf" {
        &[0, 0, 0, 0, 1, 0]
    } else {
        &[0, 0, 0, 0, 1]
    };
    let mut result = ReadResult::default();
    for payload in payloads {
        batcher.record(&[header, payload].concat(), String::new, &mut result);
    }
    batcher.finish(&mut result);
    assert_eq!(result.rejected, []);
    result
}

fn read(schema: &WriterSchema, columns: &str, payloads: &[&[u8]]) -> Vec<String> {
    rows(&decode_in(3, schema, columns, payloads))
}

/// The columns that `stream peek` declares.
fn declared(schema: &WriterSchema) -> String {
    let columns = columns_of(schema).into_iter();
    let columns = columns.map(|field| {
        format!(
            "{} {}",
            field.name(),
            proffer_stream_engine::batch::type_name(field.data_type())
        )
    });
    columns.collect::<Vec<_>>().join(", ")
}

/// Encodes the decoded rows with a schema file.
fn encode(format: &str, schema: &str, decoded: &ReadResult) -> Result<Vec<Vec<u8>>, EncodeError> {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("schema.proto");
    fs::write(&path, schema).unwrap();
    let options = [("format", format), ("schema", path.to_str().unwrap())];
    let mut options = Options::new(options.map(|(key, value)| (key.to_owned(), value.to_owned())));
    let (batch, mut records) = (&decoded.batches[0], Records::default());
    let encoding = Encoding::parse(&batch.schema(), &mut options).unwrap();
    encoding
        .load_schema()
        .unwrap()
        .encoder()
        .try_encode(batch, &mut records)?;
    Ok(records.iter().map(<[u8]>::to_vec).collect())
}

fn encode_field(field_type: &str, decoded: &ReadResult) -> Result<Vec<Vec<u8>>, EncodeError> {
    let schema = format!(r#"{{"type": "record", "name": "R", "fields": [{{"name": "v", "type": {field_type}}}]}}"#);
    encode("avro", &schema, decoded)
}

#[test]
fn a_union_keeps_its_branch_in_a_row_and_in_json_text() {
    let schema = avro_field(&events());
    assert_eq!(declared(&schema), format!("v {EVENT}"));
    let as_row = [
        "{Paid: {amount: 10}, Refunded: NULL}",
        "{Paid: NULL, Refunded: {amount: 10}}",
        "NULL",
    ];
    for version in [2, 3] {
        assert_eq!(
            rows(&decode_in(version, &schema, &format!("v {EVENT}"), &EVENTS)),
            as_row
        );
    }
    let as_text = [r#"{"Paid":{"amount":10}}"#, r#"{"Refunded":{"amount":10}}"#, "NULL"];
    assert_eq!(read(&schema, "v VARCHAR", &EVENTS), as_text);

    let array = avro_field(&format!(r#"{{"type": "array", "items": {}}}"#, events()));
    let elements: &[u8] = b"\x04\x04\x14\0\0";
    assert_eq!(
        read(&array, &declared(&array), &[elements]),
        [format!("[{}, NULL]", as_row[1])]
    );
    assert_eq!(
        read(&array, "v VARCHAR", &[elements]),
        [format!("[{},null]", as_text[1])]
    );
    let map = avro_field(&format!(r#"{{"type": "map", "values": {}}}"#, events()));
    let entry: &[u8] = b"\x02\x02k\x04\x14\0";
    assert_eq!(
        read(&map, "v VARCHAR", &[entry]),
        [format!(r#"{{"k":{}}}"#, as_text[1])]
    );
    assert_eq!(read(&map, "v ROW<k ROW<amount INT>>", &[entry]), ["{k: {amount: 10}}"]);
}

#[test]
fn earlier_declarations_and_nullable_unions_give_what_they_gave() {
    let schema = avro_field(&events());
    assert_eq!(
        read(&schema, "v ROW<amount INT>", &EVENTS),
        ["{amount: 10}", "{amount: 10}", "NULL"]
    );
    let plain = r#"{"amount":10}"#;
    assert_eq!(
        rows(&decode_in(2, &schema, "v VARCHAR", &EVENTS)),
        [plain, plain, "NULL"]
    );

    let nullable = avro_field(&format!(r#"["null", {PAID}]"#));
    assert_eq!(declared(&nullable), "v ROW<amount BIGINT>");
    assert_eq!(read(&nullable, "v VARCHAR", &EVENTS[..1]), [plain]);
    assert_eq!(
        read(&nullable, "v ROW<amount INT, paid INT>", &EVENTS[..1]),
        ["{amount: 10, paid: NULL}"]
    );

    let scalars = avro_field(r#"["string", "long"]"#);
    let tens: [&[u8]; 2] = [b"\0\x0410", b"\x02\x14"];
    for column in ["v VARCHAR", "v INT"] {
        assert_eq!(read(&scalars, column, &tens), ["10", "10"]);
    }
    assert_eq!(
        read(&scalars, &declared(&scalars), &tens),
        ["{string: 10, long: NULL}", "{string: NULL, long: 10}"]
    );
}

#[test]
fn a_row_of_branches_reads_the_records_from_before_a_union_grew() {
    for (field_type, payload) in [(format!(r#"["null", {PAID}]"#), EVENTS[0]), (PAID.to_owned(), b"\x14")] {
        let rows = read(&avro_field(&field_type), &format!("v {EVENT}"), &[payload]);
        assert_eq!(rows, ["{Paid: {amount: 10}, Refunded: NULL}"]);
    }
}

#[test]
fn branches_with_similar_names_stay_apart() {
    let record = |name: &str, field: &str| {
        format!(r#"{{"type": "record", "name": "{name}", "fields": [{{"name": "{field}", "type": "long"}}]}}"#)
    };
    let ones: [&[u8]; 2] = [b"\0\x02", b"\x02\x02"];
    let namesakes = avro_field(&format!("[{}, {}]", record("a.X", "n"), record("b.X", "n")));
    assert_eq!(
        read(&namesakes, "v VARCHAR", &ones),
        [r#"{"a.X":{"n":1}}"#, r#"{"b.X":{"n":1}}"#]
    );
    assert_eq!(
        read(&namesakes, r#"v ROW<"b.X" ROW<n INT>>"#, &ones),
        ["{b.X: NULL}", "{b.X: {n: 1}}"]
    );

    let union = format!("[{}, {}]", record("Customer", "id"), record("Sale", "customer"));
    assert_eq!(
        read(&avro_field(&union), "v ROW<customer INT>", &ones),
        ["{customer: NULL}", "{customer: 1}"]
    );
    let top_level = WriterSchema::compile("AVRO", &union, &[]);
    assert_eq!(
        read(&top_level, "id INT, customer VARCHAR", &ones),
        ["1 NULL", "NULL 1"]
    );

    let union = format!("[{}, {}]", record("Pin", "pin"), record("Tan", "pin"));
    let codes = avro_field(&union);
    assert_eq!(read(&codes, "v ROW<pin INT>", &ones), ["{pin: 1}", "{pin: 1}"]);
    assert_eq!(
        read(&codes, &declared(&codes), &ones),
        ["{Pin: {pin: 1}, Tan: NULL}", "{Pin: NULL, Tan: {pin: 1}}"]
    );
    let top_level = WriterSchema::compile("AVRO", &union, &[]);
    assert_eq!(
        read(&top_level, &declared(&top_level), &ones),
        ["{pin: 1} NULL", "NULL {pin: 1}"]
    );
}

#[test]
fn a_column_that_is_named_after_the_record_type_gets_the_record() {
    let union = WriterSchema::compile("AVRO", &events(), &[]);
    assert_eq!(declared(&union), "Paid ROW<amount BIGINT>, Refunded ROW<amount BIGINT>");
    let columns = "amount INT, Paid ROW<amount INT>";
    assert_eq!(read(&union, columns, &EVENTS[..2]), ["10 {amount: 10}", "10 NULL"]);
    assert_eq!(
        read(&WriterSchema::compile("AVRO", PAID, &[]), columns, &[b"\x14"]),
        ["10 {amount: 10}"]
    );
    let message = WriterSchema::compile("PROTOBUF", "syntax = 'proto3'; message Paid { int64 amount = 1; }", &[]);
    assert_eq!(read(&message, columns, &[b"\x08\x0a"]), ["10 {amount: 10}"]);
    assert_eq!(read(&message, "Paid ROW<amount INT>", &[b"\x08\x0a"]), ["{amount: 10}"]);
}

#[test]
fn a_union_is_written_with_the_branch_that_was_read() {
    let union =
        format!(r#"["null", {PAID}, {REFUNDED}, {{"type": "record", "name": "Closed", "fields": []}}, "int", "long"]"#);
    let payloads = [&EVENTS[..], &[b"\x06", b"\x08\x02", b"\x0a\x02"]].concat();
    let columns = "v ROW<Paid ROW<amount INT>, Refunded ROW<amount INT>, Closed VARCHAR, \"int\" INT, long BIGINT>";
    assert_eq!(
        encode_field(&union, &decode_in(3, &avro_field(&union), columns, &payloads)).unwrap(),
        payloads
    );

    let both = format!(
        r#"{{"type": "record", "name": "B", "fields": [{{"name": "Paid", "type": {PAID}}}, {{"name": "Refunded", "type": {REFUNDED}}}]}}"#
    );
    let both = decode_in(3, &avro_field(&both), &format!("v {EVENT}"), &[b"\x02\x02"]);
    assert!(encode_field(&events(), &both).is_err());
}

#[test]
fn a_number_is_written_to_the_branch_of_its_own_type() {
    let tenth = 0.1_f64.to_le_bytes();
    let double = decode_in(3, &avro_field(r#""double""#), "v DOUBLE", &[&tenth]);
    assert_eq!(
        encode_field(r#"["float", "double"]"#, &double).unwrap(),
        [[&[2][..], &tenth].concat()]
    );
    let one = decode_in(3, &avro_field(r#""long""#), "v BIGINT", &[b"\x02"]);
    assert_eq!(encode_field(r#"["double", "long"]"#, &one).unwrap(), [b"\x02\x02"]);
    assert_eq!(
        encode_field(r#"["null", "float"]"#, &one).unwrap(),
        [b"\x02\0\0\x80\x3f"]
    );
}

#[test]
fn only_the_member_of_a_oneof_that_is_set_has_a_value() {
    let text = "syntax = 'proto2'; message R { message Empty {}
        oneof event { int32 paid = 1 [default = 5]; int32 refunded = 2; Empty closed = 3; } }";
    let schema = WriterSchema::compile("PROTOBUF", text, &[]);
    let payloads: [&[u8]; 3] = [b"\x08\0", b"\x10\0", b"\x1a\0"];
    let columns = "paid INT, refunded INT, closed VARCHAR";
    let decoded = decode_in(3, &schema, columns, &payloads);
    assert_eq!(rows(&decoded), ["0 NULL NULL", "NULL 0 NULL", "NULL NULL {}"]);
    assert_eq!(encode("protobuf", text, &decoded).unwrap(), payloads);
    assert_eq!(rows(&decode_in(2, &schema, columns, &payloads[1..2])), ["5 0 NULL"]);
}

#[test]
fn struct_value_and_list_value_are_json() {
    let text = "syntax = 'proto3'; import 'google/protobuf/struct.proto'; message R { google.protobuf.Struct s = 1;
        google.protobuf.Value v = 2; google.protobuf.ListValue l = 3; repeated google.protobuf.Value r = 4; }";
    let schema = WriterSchema::compile("PROTOBUF", text, &[]);
    let columns = "s VARCHAR, v VARCHAR, l VARCHAR, r VARCHAR";
    assert_eq!(declared(&schema), columns);
    // As Google's Python package encodes it.
    let payload: &[u8] = b"\x0a\x30\x0a\x2e\x0a\x01\x61\x12\x29\x2a\x27\x0a\x25\x0a\x01\x62\x12\x20\x32\x1e\x0a\x09\x11\0\0\0\0\0\0\
        \xf0\x3f\x0a\x09\x11\0\0\0\0\0\0\xf8\x3f\x0a\x02\x08\0\x0a\x02\x20\x01\x12\x03\x1a\x01\x37\x1a\x05\x0a\x03\x1a\x01\x78\x22\x02\x20\0";
    let decoded = decode_in(3, &schema, columns, &[payload]);
    assert_eq!(rows(&decoded), [r#"{"a":{"b":[1,1.5,null,true]}} "7" ["x"] [false]"#]);
    assert_eq!(encode("protobuf", text, &decoded).unwrap(), [payload]);
    let typed = read(
        &schema,
        "s ROW<a ROW<b ARRAY<INT>>>, v INT, l ARRAY<VARCHAR>",
        &[payload],
    );
    assert_eq!(typed, ["{a: {b: [1, NULL, NULL, NULL]}} 7 [x]"]);
    assert!(rows(&decode_in(2, &schema, "l VARCHAR", &[payload]))[0].starts_with(r#"{"values":[{"null_value":null"#));
}
