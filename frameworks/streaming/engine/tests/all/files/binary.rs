//! Tests of Avro container files and length-delimited Protobuf files, against fastavro and Google's protobuf package.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use proffer_errors::with_causes;
use proffer_stream_engine::connect::ConnectError;
use proptest::prelude::*;
use proptest::sample::Index;
use proptest::test_runner::RngSeed;
use tempfile::TempDir;

use super::reader::{Options, Reader, batch, open_sink, options, stage, wait_for, word};

const PROTO: &str = "syntax = \"proto3\"; message Row { int64 n = 1; string word = 2; }";
const SYNC: &[u8] = b"0123456789abcdef";
const NAMES: [&str; 6] = [
    "null.avro",
    "deflate.avro",
    "snappy.avro",
    "zstandard.avro",
    "rows.pb",
    "bzip2.avro",
];

/// The files of `binary.py`, in the order of [`NAMES`].
static FILES: LazyLock<Option<[Vec<u8>; 6]>> = LazyLock::new(|| {
    let directory = directory();
    python("write", directory.path())?;
    Some(NAMES.map(|name| fs::read(directory.path().join(name)).unwrap()))
});

fn directory() -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("row.proto"), PROTO).unwrap();
    directory
}

fn python(action: &str, directory: &Path) -> Option<Vec<u8>> {
    let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
        proffer_skip::skip!("PROFFER_PYTHON names no Python with fastavro and protobuf");
        return None;
    };
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/files/binary.py");
    let output = Command::new(python)
        .args([script, action])
        .arg(directory)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Some(output.stdout)
}

/// The options for a path whose extension selects the format.
fn format_options(directory: &TempDir, path: &str, more: &[(&str, &str)]) -> Options {
    let text = |name: &str| directory.path().join(name).display().to_string();
    let format: &[(&str, &str)] = match path.ends_with(".pb") {
        true => &[("format", "protobuf"), ("schema", &text("row.proto"))],
        false => &[("format", "avro")],
    };
    options(&[format, &[("path", &text(path))], more].concat())
}

/// Writes a file, and returns a bounded reader of it.
fn reader(directory: &TempDir, name: &str, bytes: &[u8]) -> Reader {
    fs::write(directory.path().join(name), bytes).unwrap();
    Reader::new(&format_options(directory, name, &[("bounded", "true")]))
}

/// The offset of each block of an Avro file, and then the size of the file.
fn block_offsets(file: &[u8]) -> Vec<usize> {
    (SYNC.len()..=file.len())
        .filter(|end| file[..*end].ends_with(SYNC))
        .collect()
}

#[test]
fn avro_files_with_differing_codecs_and_schemas_resume_inside_blocks() {
    let (Some(files), directory) = (&*FILES, directory()) else {
        return;
    };
    for (name, bytes) in NAMES.iter().zip(files).take(4) {
        fs::write(directory.path().join(name), bytes).unwrap();
    }
    let mut reader = Reader::new(&format_options(&directory, "*.avro", &[("bounded", "true")]));
    while !reader.step(7).unwrap() {
        reader.restart();
    }
    reader.rows.sort();
    let expected: Vec<_> = (0..400).map(|n| (n, (n < 300).then(|| format!("w{n}")))).collect();
    assert_eq!((reader.rows, reader.rejected), (expected, vec![]));
}

#[test]
fn large_enum_symbols_shorten_a_read_and_lose_no_row() {
    let symbol = "x".repeat(512 << 10);
    let schema = format!(
        r#"{{"type": "record", "name": "R", "fields": [{{"name": "n", "type": "long"}},
            {{"name": "word", "type": {{"type": "enum", "name": "E", "symbols": ["{symbol}"]}}}}]}}"#
    );
    // Avro writes a positive number as the varint of its double.
    let write_long = |number: usize, file: &mut Vec<u8>| prost::encoding::encode_varint(2 * number as u64, file);
    let records = Vec::from_iter((0..20_u8).map(|n| [2 * n, 0]));
    for records_per_block in [1, 20] {
        let mut file = b"Obj\x01\x02\x16avro.schema".to_vec();
        write_long(schema.len(), &mut file);
        file.extend_from_slice(schema.as_bytes());
        file.push(0);
        file.extend_from_slice(SYNC);
        for block in records.chunks(records_per_block) {
            write_long(block.len(), &mut file);
            write_long(block.as_flattened().len(), &mut file);
            file.extend_from_slice(block.as_flattened());
            file.extend_from_slice(SYNC);
        }

        let directory = directory();
        let mut reader = reader(&directory, "a.avro", &file);
        for rows in [8, 16] {
            reader.step(4_096).unwrap();
            assert_eq!(reader.rows.len(), rows);
        }
        reader.restart();
        assert_eq!(reader.read().unwrap(), (0..20).collect::<Vec<_>>());
        assert!(reader.rows.iter().all(|(_, word)| word.as_ref() == Some(&symbol)));
    }
}

#[test]
fn protobuf_files_resume_between_messages() {
    let (Some(files), directory) = (&*FILES, directory()) else {
        return;
    };
    let mut reader = reader(&directory, "rows.pb", &files[4]);
    while !reader.step(30).unwrap() {
        reader.restart();
    }
    let expected: Vec<_> = (0..100).map(|n| (n, Some("w".repeat(n as usize * 3)))).collect();
    assert_eq!((reader.rows, reader.rejected), (expected, vec![]));
}

#[test]
fn a_stored_position_of_version_1_is_restored() {
    let (Some(files), directory) = (&*FILES, directory()) else {
        return;
    };
    let mut reader = reader(&directory, "null.avro", &files[0]);
    let split = reader.source.discover().unwrap().splits.remove(0);
    let offset = block_offsets(&files[0])[0] as u64;
    let position = [&b"\x01"[..], &offset.to_le_bytes(), b"\x03\0\0\0\0\0\0\0", b"\0"].concat();
    reader.positions.insert(split.clone(), position);
    assert_eq!(reader.read().unwrap(), (3..100).collect::<Vec<_>>());
    assert!(reader.source.open(&split, Some(&[2; 18])).is_err());
}

#[test]
fn a_damaged_avro_block_is_one_dead_letter_and_later_blocks_are_read() {
    let (Some(files), directory) = (&*FILES, directory()) else {
        return;
    };
    for (index, name) in NAMES.iter().enumerate().take(4) {
        let (mut bytes, offsets) = (files[index].clone(), block_offsets(&files[index]));
        bytes[offsets[0] + 2..offsets[0] + 14].fill(0xff);
        let mut reader = reader(&directory, name, &bytes);
        while !reader.step(1).unwrap() {
            reader.restart();
        }
        let (numbers, end) = (reader.read().unwrap(), index as i64 * 100 + 100);
        assert!(
            numbers.len() < 100 && numbers.iter().copied().eq(numbers[0]..end),
            "{name}: {numbers:?}"
        );
        let [rejected] = &reader.rejected[..] else {
            panic!("{name}: {:?}", reader.rejected)
        };
        assert!(
            rejected.reason.starts_with("skipped a damaged Avro block"),
            "{rejected:?}"
        );
        assert!(
            rejected.place.ends_with(&format!("{name}:{}", offsets[0])),
            "{rejected:?}"
        );
    }
}

#[test]
fn an_incomplete_frame_is_awaited_if_the_file_is_followed_and_rejected_otherwise() {
    let (Some(files), directory) = (&*FILES, directory()) else {
        return;
    };
    for (name, bytes) in [("null.avro", &files[0]), ("rows.pb", &files[4])] {
        let mut bounded = reader(&directory, name, &bytes[..bytes.len() - 20]);
        assert!((50..100).contains(&bounded.read().unwrap().len()));
        let [rejected] = &bounded.rejected[..] else {
            panic!("{:?}", bounded.rejected)
        };
        assert!(rejected.reason.contains("the file ends inside"), "{rejected:?}");

        let mut file = File::create(directory.path().join(name)).unwrap();
        let mut following = Reader::new(&format_options(&directory, name, &[]));
        for piece in bytes.chunks(97) {
            file.write_all(piece).unwrap();
            following.read().unwrap();
        }
        assert_eq!(following.read().unwrap(), (0..100).collect::<Vec<_>>());
        assert_eq!(following.rejected, []);
    }
}

#[test]
fn invalid_protobuf_messages_are_dead_letters_with_their_offsets() {
    let directory = directory();
    let oversized = [&b"\x14"[..], &[0; 20]].concat();
    let parts: [&[u8]; 6] = [
        b"\x02\x08\x01",
        b"\x02\x12\x09",
        &oversized,
        b"\x02\x08\x02",
        &[0xff; 5],
        b"\x02\x08\x03",
    ];
    fs::write(directory.path().join("a.pb"), parts.concat()).unwrap();
    let mut reader = Reader::new(&format_options(&directory, "a.pb", &[("record_bytes_max", "10")]));
    assert_eq!(reader.read().unwrap(), [1, 2]);
    let offsets = reader
        .rejected
        .iter()
        .map(|rejected| rejected.place.rsplit(':').next().unwrap());
    assert_eq!(offsets.collect::<Vec<_>>(), ["3", "6", "30"]);
    assert_eq!(reader.rejected[1].reason, "longer than 10 bytes");
    assert_eq!(
        reader.rejected[2].reason,
        "invalid length prefix; the rest of the file is skipped"
    );
}

#[test]
fn an_unusable_avro_header_fails_a_bounded_source() {
    let (Some(files), directory) = (&*FILES, directory()) else {
        return;
    };
    for (bytes, reason) in [
        (
            &files[5][..],
            r#"the Avro codec "bzip2" is not one of null, deflate, snappy, zstandard"#,
        ),
        (b"{\"n\":1}\n", "not an Avro container file"),
        (b"Obj\x01\x02\xfe\xff\xff\xff\x0f", "larger than 16 MiB"),
        (&files[0][..30], "the file ends inside its header"),
    ] {
        let mut reader = reader(&directory, "a.avro", bytes);
        let is_fatal = |error: &ConnectError| matches!(error, ConnectError::Hopeless { .. });
        let error = wait_for("a fatal error", || Some(reader.read().unwrap_err()).filter(is_fatal));
        assert!(with_causes(&error).ends_with(reason), "{}", with_causes(&error));
    }
}

#[test]
fn other_libraries_read_the_committed_part_of_written_files() {
    let directory = directory();
    let out = directory.path().join("out").display().to_string();
    let codecs = [
        ("deflate", "deflate"),
        ("none", "null"),
        ("", "protobuf"),
        ("snappy", "snappy"),
        ("zstd", "zstandard"),
    ];
    for (option, codec) in codecs {
        let common = [("path", out.as_str()), ("roll_ms", "3600000")];
        let options = match codec {
            "protobuf" => format_options(&directory, ".pb", &common),
            _ => format_options(&directory, ".avro", &[&common[..], &[("compression", option)]].concat()),
        };
        let mut sink = open_sink(&options, codec, 1);
        let handles = [stage(&mut *sink, 0..10), stage(&mut *sink, 10..14_000)];
        sink.write(&batch(14_000..14_010)).unwrap();
        let mut restarted = open_sink(&options, codec, 2);
        handles.iter().for_each(|handle| restarted.commit(handle).unwrap());
        restarted.sweep().unwrap();
    }
    let Some(output) = python("read", directory.path()) else {
        return;
    };
    let mut rows: Vec<(String, i64, String)> = serde_json::from_slice(&output).unwrap();
    rows.sort();
    let expected = codecs.map(|(_, codec)| (0..14_000).map(move |n| (codec.to_owned(), n, word(n))));
    assert!(rows.into_iter().eq(expected.into_iter().flatten()));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(41), ..ProptestConfig::default() })]

    #[test]
    fn damaged_files_end_without_a_panic(file in 0..5_usize, changes in prop::collection::vec(any::<(Index, u8)>(), 1..4)) {
        let (Some(files), directory) = (&*FILES, directory()) else { return Ok(()) };
        let mut bytes = files[file].clone();
        for (index, byte) in changes {
            *index.get_mut(&mut bytes) = byte;
        }
        let mut reader = reader(&directory, NAMES[file], &bytes);
        // An Avro file cannot lose rows silently.
        if let (Ok(numbers), true) = (reader.read(), NAMES[file].ends_with(".avro")) {
            prop_assert!(numbers.len() == 100 || !reader.rejected.is_empty());
        }
    }
}
