//! Tests of the S3 sink without a job: staging, commits, the sweep and backpressure.

use std::sync::Arc;

use arrow_array::{Int64Array, StringArray};
use proffer_stream_engine::batch::RecordBatch;
use proffer_stream_engine::connect::ConnectError;
use serde_json::Value;

use super::store::Bucket;
use crate::files::reader::{Reader, finish, open_sink, schema, stage, wait_for};

const JOB: &str = "job.00000000000000aa";

#[test]
pub(super) fn staged_objects_are_invisible_until_committed_and_the_rest_is_swept() {
    let Some(bucket) = Bucket::create() else { return };
    let options = bucket.options("a b+c/out", &[]);
    let counts = || (bucket.keys("a b+c/").len(), bucket.keys("_staging/a b+c/out/").len());
    let mut first = open_sink(&options, JOB, 1);
    let in_snapshot = stage(&mut *first, 0..10);
    stage(&mut *first, 10..15);
    let mut namesake = open_sink(&options, "job.00000000000000bb", 1);
    let of_namesake = stage(&mut *namesake, 20..30);
    let mut other_worker = open_sink(&options, JOB, 2);
    let of_other_worker = stage(&mut *other_worker, 10..20);
    assert_eq!(counts(), (0, 4));

    let mut second = open_sink(&options, JOB, 2);
    for _ in 0..2 {
        finish(|| second.commit(&in_snapshot)).unwrap();
    }
    finish(|| second.sweep()).unwrap();
    assert_eq!(counts(), (1, 2));
    finish(|| other_worker.commit(&of_other_worker)).unwrap();
    finish(|| namesake.commit(&of_namesake)).unwrap();
    Reader::new(&options).expect_rows(0..30);
}

#[test]
pub(super) fn a_repeated_commit_does_not_restore_an_object_that_a_consumer_removed() {
    let Some(bucket) = Bucket::create() else { return };
    let options = bucket.options("", &[("s3.staging_prefix", "_tmp/a")]);
    let mut sink = open_sink(&options, JOB, 1);
    let handle = stage(&mut *sink, 0..10);
    assert_eq!(bucket.keys("_tmp/a/job.out.").len(), 1);
    assert!(Reader::new(&bucket.options("", &[])).read().unwrap().is_empty());
    finish(|| sink.commit(&handle)).unwrap();
    bucket.delete(&bucket.keys("job.out.")[0]);
    let mut restarted = open_sink(&options, JOB, 2);
    finish(|| restarted.commit(&handle)).unwrap();
    assert_eq!(bucket.keys("").len(), 0);
}

#[test]
#[cfg(feature = "avro")]
fn a_batch_with_a_rejected_row_leaves_nothing_in_any_partition() {
    let Some(bucket) = Bucket::create() else { return };
    let schema_file = tempfile::NamedTempFile::new().unwrap();
    let fields = r#"[{"name": "n", "type": "long"}, {"name": "word", "type": "string"}]"#;
    std::fs::write(
        &schema_file,
        format!(r#"{{"type": "record", "name": "R", "fields": {fields}}}"#),
    )
    .unwrap();
    let (avro, schema_path) = (("format", "avro"), schema_file.path().to_str().unwrap());
    let options = bucket.options("out", &[avro, ("schema", schema_path), ("partition_by", "n")]);
    let mut sink = open_sink(&options, JOB, 1);
    let (numbers, words) = (Int64Array::from(vec![7, 8]), StringArray::from(vec![Some("a"), None]));
    let batch = RecordBatch::try_new(schema(), vec![Arc::new(numbers), Arc::new(words)]).unwrap();
    sink.write(&batch).unwrap_err();
    let handle = stage(&mut *sink, 0..2);
    finish(|| sink.commit(&handle)).unwrap();
    Reader::new(&bucket.options("out", &[avro])).expect_rows(0..2);
}

/// A commit handle of version 1.
fn handle(bucket: &str) -> Vec<u8> {
    let mut handle = b"\x01\x01\0\0\0\0\0\0\0".to_vec();
    for text in [bucket, "_staging/a.part", "out/a.json"] {
        handle.extend((text.len() as u32).to_le_bytes().iter().chain(text.as_bytes()));
    }
    handle
}

#[test]
fn a_commit_handle_of_version_1_is_committed_after_the_path_has_changed() {
    let Some((old, new)) = Bucket::create().zip(Bucket::create()) else {
        return;
    };
    old.put("_staging/a.part", "{}");
    let (mut sink, mut handle) = (open_sink(&new.options("elsewhere", &[]), JOB, 2), handle(&old.name));
    finish(|| sink.commit(&handle)).unwrap();
    assert_eq!(old.keys(""), ["out/a.json"]);
    handle[0] = 2;
    assert!(matches!(sink.commit(&handle), Err(ConnectError::Lost { .. })));
}

#[test]
fn a_sink_buffers_a_bounded_amount_while_the_store_is_down() {
    let Some(bucket) = Bucket::create() else { return };
    bucket.proxy.set_down(true);
    let mut sink = open_sink(
        &bucket.options("out", &[("format", "csv"), ("partition_by", "n")]),
        JOB,
        1,
    );
    // Each row has a partition of its own, and so counts as 16 KiB.
    let rows = |start: i64| {
        let numbers = Int64Array::from_iter_values(start..start + 1024);
        RecordBatch::try_new(schema(), vec![Arc::new(numbers), Arc::new(StringArray::new_null(1024))]).unwrap()
    };
    let accepted = (0..20).take_while(|n| sink.write(&rows(n * 1024)).is_ok()).count();
    assert_eq!(accepted, 8);
    let error = finish(|| sink.write(&rows(0))).unwrap_err();
    assert!(error.to_string().starts_with("failed to upload s3://"), "{error}");
}

#[test]
fn a_missing_bucket_is_reported_until_it_is_created() {
    let Some(mut bucket) = Bucket::create() else { return };
    bucket.name.push_str("-later");
    let mut sink = open_sink(&bucket.options("out", &[]), JOB, 1);
    let handle = handle(&bucket.name);
    let error = finish(|| sink.commit(&handle)).unwrap_err();
    assert!(
        matches!(&error, ConnectError::Again { what, .. } if what.contains("NoSuchBucket: ")),
        "{error}"
    );
    assert!(!error.to_string().contains('<'), "{error}");
    bucket.call::<Value>("create", &[]);
    wait_for("the commit", || sink.commit(&handle).ok());
}
