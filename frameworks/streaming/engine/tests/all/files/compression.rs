//! Tests of files that are compressed as a whole.

use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;

use flate2::Compression;
use flate2::write::GzEncoder;
use proffer_errors::with_causes;
use proffer_stream_engine::connect::ConnectError;
use proffer_stream_engine::peek::peek;
use ruzstd::encoding::{CompressionLevel, compress_to_vec};

use super::reader::{Reader, options, wait_for, word};

fn lines(rows: Range<i64>) -> String {
    rows.map(|n| format!("{{\"n\":{n},\"word\":\"{}\"}}\n", word(n)))
        .collect()
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

fn zstandard(text: &str) -> Vec<u8> {
    compress_to_vec(text.as_bytes(), CompressionLevel::Fastest)
}

fn reader(path: &Path, more: &[(&str, &str)]) -> Reader {
    Reader::new(&options(&[&[("path", path.to_str().unwrap())], more].concat()))
}

#[test]
fn gzip_and_zstandard_are_read_under_any_name_and_resume() {
    let directory = tempfile::tempdir().unwrap();
    for (name, bytes) in [
        (
            "a.json.zst",
            [zstandard(&lines(0..50)), zstandard(&lines(50..100))].concat(),
        ),
        ("b.json", gzip(&lines(100..200))),
        ("c", zstandard(&lines(200..300))),
        ("d.gz", zstandard(&lines(300..400))),
    ] {
        let path = directory.path().join(name);
        fs::write(&path, bytes).unwrap();
        assert_eq!(crate::peek::query(&path, "n").1.len(), 100, "{name}");
    }
    let mut reader = reader(&directory.path().join("*"), &[]);
    while !reader.step(30).unwrap() {
        reader.restart();
    }
    reader.expect_rows(0..400);
}

#[test]
fn other_compression_is_rejected_with_its_name() {
    let directory = tempfile::tempdir().unwrap();
    let check = |name: &str, bytes: &[u8], format: &str, compression: &str| {
        let path = directory.path().join(name);
        fs::write(&path, bytes).unwrap();
        let cause = format!("compressed with {compression}; decompress it");
        let error = reader(&path, &[("format", format), ("bounded", "true")])
            .read()
            .unwrap_err();
        assert!(matches!(error, ConnectError::Hopeless { .. }), "{name}: {error}");
        assert!(with_causes(&error).contains(&cause), "{}", with_causes(&error));
        assert!(format != "json" || peek(&path).unwrap_err().to_string().contains(&cause));
    };
    check("a", b"BZh91AY&SY\x01\n", "json", "bzip2");
    check("b.json", b"\xfd7zXZ\0\0\x04\n", "json", "xz");
    check("c.csv", b"PK\x03\x04\x14\0\n", "csv", "ZIP");
    check("d.json.snappy", b"\0\0\0\x08\0\0\0\x0a\n", "json", "Snappy");
    if cfg!(feature = "avro") {
        check("e.avro", &zstandard("Obj\x01"), "avro", "Zstandard");
    }
    if cfg!(feature = "parquet") {
        check("f.parquet", &gzip("PAR1"), "parquet", "gzip");
    }
}

#[test]
fn a_rotated_log_is_not_read_again_after_any_compression() {
    for (extension, compressed) in [("zst", zstandard(&lines(0..5))), ("xz", b"\xfd7zXZ\0".to_vec())] {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("a.log.1");
        fs::write(&log, lines(0..5)).unwrap();
        let mut reader = reader(&directory.path().join("a.log*"), &[]);
        reader.expect_rows(0..5);
        let mut copy = File::create(log.with_added_extension(extension)).unwrap();
        copy.write_all(&compressed).unwrap();
        copy.set_modified(fs::metadata(&log).unwrap().modified().unwrap())
            .unwrap();
        fs::remove_file(&log).unwrap();
        fs::write(directory.path().join("a.log"), lines(5..8)).unwrap();
        wait_for("the new log", || (reader.read().unwrap().len() >= 8).then_some(()));
        reader.expect_rows(0..8);
    }
}

#[test]
fn a_position_in_plain_text_does_not_skip_decompressed_rows() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("a.json");
    fs::write(&path, lines(0..5)).unwrap();
    let mut reader = reader(&path, &[]);
    reader.expect_rows(0..5);
    fs::write(&path, gzip(&lines(5..20))).unwrap();
    reader.restart();
    reader.expect_rows(0..20);
}
