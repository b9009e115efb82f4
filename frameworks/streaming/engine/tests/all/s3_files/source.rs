//! Tests of the S3 source without a job: formats, positions, listings and objects that change.

use std::io::Write as _;
use std::ops::Range;

use flate2::Compression;
use flate2::write::GzEncoder;
use md5::{Digest as _, Md5};
use proffer_stream_engine::connect::ConnectError;

use super::store::Bucket;
use crate::files::reader::{Reader, finish, open_sink, stage, wait_for, word};

const OFTEN: (&str, &str) = ("list_interval_ms", "100");

fn lines(rows: Range<i64>) -> String {
    rows.map(|n| format!("{{\"n\":{n},\"word\":\"{}\"}}\n", word(n)))
        .collect()
}

fn gzip(text: &str) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(text.as_bytes()).unwrap();
    encoder.finish().unwrap()
}

fn e_tag(content: &str) -> String {
    let digits: Vec<_> = Md5::digest(content).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("\"{}\"", digits.concat())
}

/// Restarts the reader when it has read at least `rows` rows.
fn restart_after(reader: &mut Reader, rows: usize) {
    wait_for("rows", || {
        (reader.step(1).unwrap() || reader.rows.len() >= rows).then_some(())
    });
    reader.restart();
}

#[test]
pub(super) fn every_format_is_written_and_read_and_resumes_inside_an_object() {
    let Some(bucket) = Bucket::create() else { return };
    let directory = tempfile::tempdir().unwrap();
    let proto = directory.path().join("row.proto");
    std::fs::write(
        &proto,
        "syntax = \"proto3\"; message Row { int64 n = 1; string word = 2; }",
    )
    .unwrap();
    let formats: &[&[(&str, &str)]] = &[
        &[("format", "json")],
        &[("format", "csv"), ("header", "true")],
        #[cfg(feature = "parquet")]
        &[("format", "parquet")],
        #[cfg(feature = "avro")]
        &[("format", "avro")],
        #[cfg(feature = "protobuf")]
        &[("format", "protobuf"), ("schema", proto.to_str().unwrap())],
    ];
    for format in formats {
        let options = bucket.options(format[0].1, format);
        let mut sink = open_sink(&options, "job", 1);
        let handle = stage(&mut *sink, 0..30_000);
        finish(|| sink.commit(&handle)).unwrap();
        let mut reader = Reader::new(&options);
        restart_after(&mut reader, 5_000);
        assert!(reader.rows.len() < 30_000);
        reader.expect_rows(0..30_000);
    }
}

#[test]
fn gzip_and_json_arrays_are_converted() {
    let Some(bucket) = Bucket::create() else { return };
    bucket.put("in/a.json.gz", gzip(&lines(0..9_000)));
    bucket.put(
        "in/b.json",
        format!("[{}]", lines(9_000..9_010).trim().replace('\n', ",")),
    );
    let mut reader = Reader::new(&bucket.options("in", &[]));
    restart_after(&mut reader, 100);
    reader.expect_rows(0..9_010);
}

#[test]
fn a_stored_split_of_version_1_resumes_with_a_range_request() {
    let Some(bucket) = Bucket::create() else { return };
    let (text, offset) = (lines(0..30_000), lines(0..20_000).len() as u64);
    bucket.put("a b.json", &text);
    let split = format!("s3://{}/a b.json//v1 {} {}", bucket.name, text.len(), e_tag(&text));
    let mut reader = Reader::new(&bucket.options("a b.json", &[]));
    reader
        .positions
        .insert(split, [&offset.to_le_bytes()[..], b"\0"].concat());
    reader.expect_rows(20_000..30_000);
    assert_eq!(bucket.proxy.count(&format!("range: bytes={offset}-")), 1);
    // The first range, for the kind of the file, and two from the position on.
    assert_eq!(bucket.proxy.count("range: bytes="), 3);
}

#[test]
pub(super) fn paths_select_objects() {
    let Some(bucket) = Bucket::create() else { return };
    let keys = [
        "in/a.json",
        "in/b.txt",
        "in/_x=1/c.json",
        "in/x/y/d.json",
        "in/.e.json",
        "in/_tmp/f.json",
        "inner/g.json",
    ];
    for (n, key) in (0..).zip(keys) {
        bucket.put(key, lines(n..n + 1));
    }
    bucket.put("in/x/", "");
    for (path, expected) in [
        ("in", &[0, 1, 2, 3][..]),
        ("in/a.json", &[0]),
        ("in/*", &[0, 1]),
        ("in*/?.json", &[0, 6]),
        ("in/**/*.json", &[0, 2, 3]),
        ("in/_tmp/*", &[5]),
        ("", &[0, 1, 2, 3, 6]),
    ] {
        let mut reader = Reader::new(&bucket.options(path, &[("bounded", "true")]));
        assert_eq!(reader.read().unwrap(), expected, "{path}");
    }
    let error = Reader::new(&bucket.options("i", &[("bounded", "true")]))
        .read()
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        format!("no object matches s3://{}/i yet", bucket.name)
    );
}

#[test]
pub(super) fn partition_values_are_read_from_keys() {
    let Some(bucket) = Bucket::create() else { return };
    bucket.put("in/word=Zürich 10%3A30+%252F/a.json", "{\"n\":1}");
    bucket.put("in/word=__HIVE_DEFAULT_PARTITION__/n=2/a.json", "{}");
    bucket.put("in/_temporary/0/word=a/a.json", "{\"n\":3}");
    for path in ["in", "in/**/*.json"] {
        let mut reader = Reader::new(&bucket.options(path, &[]));
        reader.read().unwrap();
        assert_eq!(reader.rows, [(1, Some("Zürich 10:30+%2F".to_owned())), (2, None)]);
    }
    if cfg!(feature = "parquet") {
        let parquet = ("format", "parquet");
        let options = bucket.options(
            "out",
            &[parquet, ("partition_by", "word"), ("partition_layout", "hive")],
        );
        let mut sink = open_sink(&options, "job", 1);
        let handle = stage(&mut *sink, 0..5);
        finish(|| sink.commit(&handle)).unwrap();
        Reader::new(&bucket.options("out", &[parquet])).expect_rows(0..5);
    }
}

#[test]
fn listing_is_rate_limited_except_for_a_drain() {
    let Some(bucket) = Bucket::create() else { return };
    let mut reader = Reader::new(&bucket.options("in", &[("list_interval_ms", "3600000")]));
    assert!(reader.read().unwrap().is_empty());
    assert!(reader.source.missing().is_some());
    bucket.put("in/a.json", lines(0..3));
    assert!((0..100).all(|_| reader.read().unwrap().is_empty()));
    assert_eq!(bucket.proxy.count("list-type=2"), 1);
    wait_for("the last listing", || reader.source.prepare_last_look().then_some(()));
    reader.expect_rows(0..3);
    assert_eq!(bucket.proxy.count("list-type=2"), 2);
}

#[test]
fn a_damaged_object_fails_a_bounded_source_and_is_skipped_once_removed_otherwise() {
    let Some(bucket) = Bucket::create() else { return };
    for n in 0..6 {
        bucket.put(&format!("in/{n}.gz"), "not gzip at all");
    }
    bucket.put("in/z.json", lines(0..3) + "oops\n");
    let error = Reader::new(&bucket.options("in", &[("bounded", "true")]))
        .read()
        .unwrap_err();
    assert!(
        matches!(&error, ConnectError::Hopeless { what, .. } if what.contains(".gz: the file is corrupt")),
        "{error}"
    );

    let mut reader = Reader::new(&bucket.options("in", &[OFTEN]));
    wait_for("the valid object", || {
        (matches!(reader.step(10), Err(ConnectError::Lost { .. })) && reader.rows.len() == 3).then_some(())
    });
    let location = format!("s3://{}/in/z.json:{} (line 4)", bucket.name, lines(0..3).len());
    assert_eq!(reader.rejected.remove(0).place, location);
    (0..6).for_each(|n| bucket.delete(&format!("in/{n}.gz")));
    wait_for("the removal", || reader.read().ok());
    assert_eq!(reader.rejected.len(), 6);
}

#[test]
pub(super) fn a_replaced_object_is_never_mixed_with_its_old_content() {
    let Some(bucket) = Bucket::create() else { return };
    bucket.put("a.json", lines(0..9_000));
    let mut reader = Reader::new(&bucket.options("a.json", &[OFTEN]));
    wait_for("rows", || {
        (reader.step(1).unwrap() || !reader.rows.is_empty()).then_some(())
    });
    let read = reader.rows.len() as i64;
    bucket.put("a.json", lines(10_000..19_000));
    reader.restart();
    let numbers = wait_for("the new content", || reader.read().ok());
    assert!(numbers.into_iter().eq((0..read).chain(10_000..19_000)));
    let [rejected] = &reader.rejected[..] else {
        panic!("{:?}", reader.rejected)
    };
    assert!(rejected.reason.contains("removed or replaced"), "{rejected:?}");
}

#[test]
#[ignore = "run by .ci/run long"]
fn listings_have_several_pages() {
    let Some(bucket) = Bucket::create() else { return };
    let options = bucket.options("out", &[("partition_by", "n")]);
    let mut sink = open_sink(&options, "job", 1);
    let handle = stage(&mut *sink, 0..1_010);
    stage(&mut *sink, 0..1_010);
    let mut restarted = open_sink(&options, "job", 2);
    finish(|| restarted.commit(&handle)).unwrap();
    finish(|| restarted.sweep()).unwrap();
    assert_eq!(bucket.keys("_staging/").len(), 0);
    Reader::new(&bucket.options("out", &[])).expect_rows(0..1_010);
}
