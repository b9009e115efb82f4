//! Protobuf in topics.

use std::fs;

use proffer_errors::with_causes;

use super::{COLUMNS, Peers, ROWS, read, read_rows};

const MONEY: &str = r#"syntax = "proto3"; package shop; message Money { sint64 cents = 1; string currency = 2; }"#;
const ALL_TYPES: &str = r#"
    syntax = "proto3";
    package shop;
    import "money.proto";
    import "google/protobuf/timestamp.proto";
    import "google/protobuf/wrappers.proto";
    import "google/type/date.proto";
    message First { int32 i = 1; }
    message Outer {
        map<string, int32> before_the_nested_message = 1;
        message All {
            enum Color { RED = 0; GREEN = 1; }
            bool b = 1; sint32 i = 2; uint64 u = 3; float f = 4; optional string s = 5; bytes y = 6; Color e = 7;
            google.protobuf.Timestamp ts = 8; google.protobuf.Int64Value w = 9; google.type.Date day = 10;
            repeated Money prices = 11; map<int32, Color> m = 12;
            oneof choice { string left_one = 13; int32 right_one = 14; }
            All next = 15;
        }
    }"#;
const ALL_VALUES: &str = "[
    dict(b=True, i=-5, u=2**64-1, f=1.5, s='', y='AP8=', e='GREEN', ts='1969-12-31T23:59:59.999999Z', w=0,
         day=dict(year=2024, month=2, day=29), prices=[dict(cents=-1, currency='EUR'), {}], m={'2': 'RED', '1': 'GREEN'},
         right_one=0, next=dict(i=1)),
    {}]";

fn files() -> String {
    format!("{{'money.proto': {MONEY:?}, 'all.proto': {ALL_TYPES:?}}}")
}

pub(super) fn produce_all_types(peers: &mut Peers) {
    let records = peers.records(&format!(
        "write_protobuf('messages', {}, 'shop.Outer.All', {ALL_VALUES})",
        files()
    ));
    peers.produce("messages", records);
}

pub(super) fn all_types_are_read(peers: &mut Peers) {
    produce_all_types(peers);
    let read = |columns| read_rows(columns, &peers.with("messages", "protobuf"));
    assert_eq!(
        read("b BOOLEAN, i INT, u DECIMAL(20, 0), f DOUBLE, s VARCHAR, y BYTES, e VARCHAR"),
        [
            "true -5 18446744073709551615 1.5  00ff GREEN",
            "false 0 0 0.0 NULL  RED"
        ]
    );
    assert_eq!(
        read("ts TIMESTAMP, w BIGINT, day DATE, left_one VARCHAR, right_one INT"),
        ["-1 0 2024-02-29 NULL 0", "NULL NULL NULL NULL NULL"]
    );
    assert_eq!(
        read("prices ARRAY<ROW<cents BIGINT, currency VARCHAR>>, m VARCHAR, next ROW<i INT, s VARCHAR>"),
        [
            r#"[{cents: -1, currency: EUR}, {cents: 0, currency: }] {"1":"GREEN","2":"RED"} {i: 1, s: NULL}"#,
            "[] {} NULL"
        ]
    );
}

pub(super) fn confluent_reads_what_a_sink_writes(peers: &mut Peers) {
    peers
        .write("proto", COLUMNS, &ROWS, &peers.with("proto", "protobuf"))
        .unwrap();
    let written: Vec<String> = peers.eval(&format!(
        "read_protobuf('proto', 'proffer.Row', {})",
        peers.consume("proto").1
    ));
    let expected = r#"{"a":["1","-2"],"b":false,"d":0.1,"day":"1969-12-31","i":-2147483648,"l":"9223372036854775807","n":"-123456789012345678.91","r":{"inner_row":{"ts":"1970-01-01T00:00:01Z"},"x":1.5},"s":"é\n","t":"23:59:59.999999","ts":"1969-12-31T23:59:59.999Z","y":"AP8="}"#;
    assert_eq!(written, [expected, "{}"]);
    let rows = read_rows(COLUMNS, &peers.bare("proto-json", "json"));
    assert_eq!(read_rows(COLUMNS, &peers.with("proto", "protobuf")), rows);
}

#[test]
fn messages_and_versions_share_a_topic_and_invalid_ones_are_dead_letters() {
    let Some(mut peers) = Peers::start(None) else { return };
    let old = r#"syntax = "proto2"; message A { optional int32 id = 1; optional string s = 2 [default = "none"]; }"#;
    let new = r#"syntax = "proto3"; message A { int64 id = 1; } message B { string s = 1; int64 id = 2; }"#;
    let mut write = |file: &str, text: &str, name: &str, value: &str, as_text: &str| {
        let call = format!("write_protobuf('t', {{{file:?}: {text:?}}}, {name:?}, [{value}], {as_text})");
        peers.records(&call).remove(0)
    };
    let last = write("new.proto", new, "B", "dict(id=4, s='b')", "True");
    let records = [
        // The registry returns this schema as a descriptor in base64.
        write("old.proto", old, "A", "dict(id=1)", "False"),
        write("new.proto", new, "A", "dict(id=2)", "True"),
        write("new.proto", new, "B", "dict(id=2**40, s='too large')", "True"),
        last[..last.len() - 1].to_vec(),
        [&last[..5], &[2, 4]].concat(),
        last,
    ];
    peers.produce("t", records);
    let (rows, rejected) = read("s VARCHAR, id INT", &peers.with("t", "protobuf"));
    assert_eq!(rows, ["none 1", "NULL 2", "b 4"]);
    let expected = [
        "t/0 offset 2: id: not a value of INT",
        "t/0 offset 3: not a Protobuf message of its schema",
        "t/0 offset 4: the message indexes select no message of the record's schema",
    ];
    assert_eq!(rejected, expected);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn schema_files_are_read_and_written() {
    let Some(mut peers) = Peers::start(None) else { return };
    let directory = tempfile::tempdir().unwrap();
    let second = r#"syntax = "proto3"; message A { int32 x = 1; } message B { message C { sint32 i = 7; } }"#;
    for (name, text) in [
        ("money.proto", MONEY),
        ("all.proto", ALL_TYPES),
        ("second.proto", second),
    ] {
        fs::write(directory.path().join(name), text).unwrap();
    }
    let schema = |name: &str, message: &str| {
        format!(
            "schema = '{}/{name}', message = '{message}'",
            directory.path().display()
        )
    };
    let options = |peers: &Peers, topic| {
        format!(
            "{}, {}",
            peers.bare(topic, "protobuf"),
            schema("all.proto", "Outer.All")
        )
    };
    let columns = "u BIGINT, e VARCHAR, w BIGINT, day DATE, prices ARRAY<ROW<cents BIGINT>>";
    let row = r#"{"u":1,"e":"GREEN","w":0,"day":"2024-02-29","prices":[{"cents":-1}]}"#;
    peers.write("bare", columns, &[row], &options(&peers, "bare")).unwrap();
    let call = format!(
        "read_bare_protobuf({}, 'shop.Outer.All', {})",
        files(),
        peers.consume("bare").1
    );
    let expected = r#"{"day":{"day":29,"month":2,"year":2024},"e":"GREEN","prices":[{"cents":"-1"}],"u":"1","w":"0"}"#;
    assert_eq!(peers.eval::<Vec<String>>(&call), [expected]);
    let records = peers.records(&format!(
        "write_bare_protobuf({}, 'shop.Outer.All', [dict(u=2), {{}}])",
        files()
    ));
    peers.produce("bare", records);
    assert_eq!(
        read_rows("u INT, e VARCHAR", &options(&peers, "bare")),
        ["1 GREEN", "2 RED", "0 RED"]
    );

    let sink = format!(
        "{}, {}",
        peers.with("nested", "protobuf"),
        schema("second.proto", "B.C")
    );
    peers.write("nested", "i INT", &[r#"{"i":-3}"#], &sink).unwrap();
    let written: Vec<String> = peers.eval(&format!(
        "read_protobuf('nested', 'B.C', {})",
        peers.consume("nested").1
    ));
    assert_eq!(written, [r#"{"i":-3}"#]);
    assert_eq!(read_rows("i INT", &peers.with("nested", "protobuf")), ["-3"]);

    let with_import = format!("{}, registry = '{}'", options(&peers, "c"), peers.registry);
    let both = r#"{"left_one":"a","right_one":1}"#;
    for (topic, columns, row, sink, expected) in [
        (
            "a",
            "u BIGINT",
            r#"{"u":-1}"#,
            options(&peers, "a"),
            "the schema's field u cannot hold",
        ),
        (
            "b",
            "left_one VARCHAR, right_one INT",
            both,
            options(&peers, "b"),
            "the schema's field right_one cannot hold",
        ),
        ("c", "u BIGINT", row, with_import, "a sink does not register references"),
    ] {
        let error = with_causes(&peers.write(topic, columns, &[row], &sink).unwrap_err());
        assert!(error.contains(expected), "{error}");
    }
}
