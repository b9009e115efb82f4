//! Avro schemas, values and container files. The input is a mode, a codec, a choice of columns, a cut, a schema, and
//! then blocks or raw bytes.

#![no_main]

use std::fs::{self, File};

use libfuzzer_sys::fuzz_target;
use proffer_fuzz::{Input, prepare, rows, scratch, seed, words};
use proffer_stream_engine::batch::{RecordBatch, SchemaRef};
use proffer_stream_engine::connect::ReadResult;
use proffer_stream_engine::format::{Columns, Decoding, Encoding, Records, WriterSchema};
use proffer_stream_engine::fuzzing::avro::{self, Source};

fuzz_target!(init: init(), |data: &[u8]| check(Input(data)));

const SYNC: &[u8] = b"sync-marker-0123";
const CODECS: [&str; 4] = ["null", "deflate", "snappy", "zstandard"];

fn init() {
    let examples: [(&str, &[u8]); 10] = [
        (r#"["null","string","double"]"#, b"\x02\x04hi"),
        (r#"{"type":"array","items":"long"}"#, b"\x04\x02\x03\0"),
        (r#"{"type":"map","values":"float"}"#, b"\x01\x0c\x02k\0\0\x80\x3f\0"),
        (r#"{"type":"enum","name":"n.E","symbols":["X","12"]}"#, b"\x02"),
        (r#"{"type":"fixed","name":"F","size":2}"#, b"ab"),
        (
            r#"{"type":"bytes","logicalType":"decimal","precision":9,"scale":2}"#,
            b"\x04\x01\x02",
        ),
        (r#"{"type":"long","logicalType":"timestamp-micros"}"#, b"\x80\x80\x01"),
        (r#"{"type":"int","logicalType":"date"}"#, b"\x80\x01"),
        (r#"["null","R"]"#, b"\x02\0\0"),
        (r#"{"type":"array","items":"null"}"#, b"\x06\0"),
    ];
    let mut seeds = Vec::new();
    for (index, (kind, value)) in (0..).zip(examples) {
        let fields = format!(r#"{{"name":"a","type":{kind}}},{{"name":"x","aliases":["e"],"type":"boolean"}}"#);
        let schema = format!(r#"{{"type":"record","name":"R","fields":[{fields}]}}"#).into_bytes();
        let block = [&[2], value, &[1], value, &[0]].concat();
        let (header, body) = (header(&schema, "null"), blocks([&block[..], &block], "null"));
        seeds.push(seed(&[0, index, 0, 100], &[&schema, &block]));
        seeds.push([seed(&[1, 0, 1, 200], &[&schema]), body.clone()].concat());
        seeds.push([seed(&[2, 0, 1, 50], &[""]), header, body].concat());
    }
    let list =
        br#""null" "boolean" "int" "long" "float" "double" "bytes" "string" "record" "enum" "fixed" "array" "map"
        "namespace":"n", "default":1, "time-millis" "time-micros" "timestamp-millis" "timestamp-nanos"
        "connect.name":"io.debezium.time.NanoTime", {"name":"b","type":"null"}, {"name":"c","type":"R"},
        {"type":"record","name":"S","fields":[]} {"type":"array","items": {"name":"m","type":"#;
    let numbers: [&[u8]; 3] = [SYNC, b"\xfe\xff\x07", b"\xff\xff\xff\xff\xff\xff\xff\xff\xff\x01"];
    prepare(seeds, words(list).map(<[u8]>::trim_ascii).chain(numbers));
}

fn check(mut input: Input<'_>) {
    let (mode, codec) = (
        input.byte() % 3,
        CODECS.get(usize::from(input.byte())).unwrap_or(&"null"),
    );
    let (infers_columns, cut, schema) = (input.byte().is_multiple_of(2), input.byte(), input.field());
    let columns = match infers_columns {
        true => WriterSchema::compile("AVRO", &String::from_utf8_lossy(schema), &[]).columns(&[]),
        false => Ok(rows::columns()),
    };
    let Ok(columns) = columns.map(rows::schema) else { return };
    let Ok(decoding) = Decoding::parse(&Columns::all(&columns), &mut rows::format("avro")) else {
        return;
    };
    let file = match mode {
        0 => [header(schema, codec), blocks(input.fields().take(3), codec)].concat(),
        1 => [&header(schema, codec), input.0].concat(),
        _ => input.0.to_vec(),
    };
    let Some(whole) = read(&file, &decoding) else { return };
    let expected = rows::to_json(&whole.batches);

    // A source that tails the growing file, and is restored from its position twice, reads the same.
    let (mut source, mut parts) = (Source::default(), ReadResult::default());
    let start = &file[..file.len() * usize::from(cut) / 256];
    let limits = [(start, false, (4, 1)), (&file, false, (3, 2)), (&file, true, (16, 16))];
    for (bytes, is_final, limits) in limits {
        source
            .read((open(bytes), is_final), &decoding, limits, &mut parts)
            .unwrap();
    }
    assert_eq!(rows::to_json(&parts.batches), expected);
    assert_eq!(rejections(&parts), rejections(&whole));

    if !expected.is_empty()
        && let Some(file) = write(&columns, &whole.batches)
        && let Some(again) = read(&file, &decoding)
    {
        assert_eq!(rows::to_json(&again.batches), expected, "{:?}", again.rejected);
    }
}

/// Reads a whole file. Returns `None` if its header is invalid, or if it has too many records for a fast check.
fn read(file: &[u8], decoding: &Decoding) -> Option<ReadResult> {
    let mut result = ReadResult::default();
    let is_at_end = Source::default().read((open(file), true), decoding, (12, 16), &mut result);
    is_at_end.ok()?.then_some(result)
}

fn rejections(result: &ReadResult) -> Vec<(&String, &String)> {
    let rejected = result.rejected.iter();
    rejected.map(|record| (&record.reason, &record.place)).collect()
}

/// Writes rows as a sink does, if Avro allows the names of their columns.
fn write(columns: &SchemaRef, batches: &[RecordBatch]) -> Option<Vec<u8>> {
    let encoding = Encoding::parse(columns, &mut rows::format("avro")).ok()?;
    let (mut encoder, mut records) = (encoding.encoder(), Records::default());
    for batch in batches {
        encoder.try_encode(batch, &mut records).unwrap();
    }
    avro::write(&encoding, &records)
}

fn open(bytes: &[u8]) -> File {
    let path = scratch().join("file.avro");
    fs::write(&path, bytes).unwrap();
    File::open(path).unwrap()
}

fn header(schema: &[u8], codec: &str) -> Vec<u8> {
    let metadata = [b"avro.schema", schema, b"avro.codec", codec.as_bytes()].map(with_length);
    [b"Obj\x01\x04", &metadata.concat()[..], &[0], SYNC].concat()
}

/// Compresses and frames blocks. The first byte of each is its record count.
fn blocks<'a>(blocks: impl IntoIterator<Item = &'a [u8]>, codec: &str) -> Vec<u8> {
    let frame = |mut block: Input<'_>| {
        let count = long(block.byte().into());
        [
            count,
            with_length(&avro::compress(codec, block.0).unwrap()),
            SYNC.to_vec(),
        ]
        .concat()
    };
    blocks.into_iter().map(Input).flat_map(frame).collect()
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&long(bytes.len() as u64), bytes].concat()
}

fn long(number: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    prost::encoding::encode_varint(number << 1, &mut bytes);
    bytes
}
