//! PostgreSQL's replication stream, and the values in it. The input is a PostgreSQL type, a column type, a mode,
//! and either a message or the values of an insert.

#![no_main]

use std::sync::LazyLock;

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::{Input, prepare, rows, seed, words};
use proffer_stream_engine::batch::SchemaRef;
use proffer_stream_engine::fuzzing::postgres;

fuzz_target!(init: init(), |data: &[u8]| check(Input(data)));

/// The types `bool`, `bytea`, `int8`, `text`, `oid`, `json`, `float4`, `inet`, `date`, `time`, `timestamp`, `interval`,
/// `timetz`, `numeric`, `uuid` and `jsonb`, and then their array types.
const TYPE_OIDS: [u32; 32] = [
    16, 17, 20, 25, 26, 114, 700, 869, 1082, 1083, 1114, 1186, 1266, 1700, 2950, 3802, 1000, 1001, 1016, 1009, 1028,
    199, 1021, 1041, 1182, 1183, 1115, 1187, 1270, 1231, 2951, 3807,
];
/// The frame before a message of the output plugin: a type, two LSNs and a timestamp.
const FRAME: &[u8] = b"w\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0timetime";

static SCHEMAS: LazyLock<Vec<SchemaRef>> = LazyLock::new(|| {
    let columns = rows::columns().into_iter();
    columns.map(|column| rows::schema(vec![column])).collect()
});

fn init() {
    let messages: [&[u8]; 7] = [
        b"B\0\0\0\0\0\0\0\x09timetime\0\0\0\x07",
        b"C\0\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\x0atimetime",
        b"R\0\0\0\x05public\0t\0d\0\x01\x01id\0\0\0\0\x14\xff\xff\xff\xff",
        b"I\0\0\0\x05N\0\x02t\0\0\0\x01xn",
        b"U\0\0\0\x05K\0\x02b\0\0\0\x011nN\0\x02b\0\0\0\x012u",
        b"D\0\0\0\x05O\0\x01b\0\0\0\0",
        b"T\0\0\0\x02\0\0\0\0\x05\0\0\0\x06",
    ];
    let mut seeds = messages.map(|message| [&[0; 3], FRAME, message].concat()).to_vec();
    let values: [&[u8]; 7] = [
        b"t",
        b"-1.25",
        br"\x00ff",
        b"0044-03-15 12:00:00.5+00 BC",
        b"01:00:00+05:30",
        b"1 year -2 days +03:04:05",
        b"[1]",
    ];
    let array = |value: &[u8]| [b"{\"", value, b"\",NULL}"].concat();
    for selector in 0..16 {
        seeds.push(seed(&[selector, 0, 1], &values));
        seeds.push(seed(&[selector + 16, 0, 1], &values.map(array)));
    }
    prepare(seeds, words(b"infinity NaN NULL [0:1]= 9223372036854775807 mons"));
}

fn check(mut input: Input<'_>) {
    let (type_oid, schema) = (*input.choose(&TYPE_OIDS), input.choose(&SCHEMAS));
    let values = match input.byte() % 2 {
        0 => check_message(input.0),
        _ => check_insert(input.fields().take(8).map(Some).collect()),
    };
    if !values.is_empty()
        && let Some((batch, rejected)) = postgres::decode(type_oid, schema, &values)
    {
        assert_eq!(rows::to_json(&[batch]).len() + rejected, values.len());
    }
}

/// Checks that a valid message is invalid with a byte more or less.
fn check_message(message: &[u8]) -> Vec<Option<&[u8]>> {
    let Some(values) = postgres::parse(message) else {
        return Vec::new();
    };
    let is_ignored = message[0] == b'w' && matches!(message[FRAME.len()], b'O' | b'Y');
    if !is_ignored {
        assert_eq!(postgres::parse(&message[..message.len() - 1]), None);
        assert_eq!(postgres::parse(&[message, &[0]].concat()), None);
    }
    values
}

fn check_insert(values: Vec<Option<&[u8]>>) -> Vec<Option<&[u8]>> {
    let mut message = [FRAME, b"I\0\0\0\x05N\0", &[values.len() as u8]].concat();
    for value in values.iter().flatten() {
        message.extend([b"t", &(value.len() as u32).to_be_bytes()[..], value].concat());
    }
    assert_eq!(postgres::parse(&message).as_ref(), Some(&values));
    values
}
