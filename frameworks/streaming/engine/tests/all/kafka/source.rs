//! Tests of the Kafka source in isolation.

use std::collections::BTreeMap;
use std::time::Duration;

use krafka::Record;
use krafka::testing::{ApiKey, Control};
use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema};
use proffer_stream_engine::connect::{
    ConnectError, Progress, ReadResult, Rejected, Source, SourceContext, Split, Waker, open_source,
};
use proffer_stream_engine::format::Columns;
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql;

use super::broker::{Kafka, wait_for};
use crate::memory::texts;

pub(super) fn open(kafka: &Kafka, others: &[(&str, &str)]) -> Result<Box<dyn Source>, ConnectError> {
    open_with(&kafka.options(others))
}

pub(super) fn open_with(options: &BTreeMap<String, String>) -> Result<Box<dyn Source>, ConnectError> {
    let fields = [
        ("n", DataType::Int64),
        ("kafka_topic", DataType::Utf8),
        ("kafka_partition", DataType::Int32),
        ("kafka_offset", DataType::Int64),
        ("kafka_timestamp", EVENT_TIME),
        ("kafka_key", DataType::Utf8),
        ("kafka_headers", DataType::Utf8),
    ];
    let schema = Schema::new(fields.map(|(name, kind)| Field::new(name, kind, name != "n")).to_vec());
    let columns = Columns::all(&schema.into());
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    open_source(&columns, options, &context)
}

/// Reads until the expected number of rows has arrived.
fn read(split: &mut dyn Split, rows: usize) -> (Vec<String>, Vec<Rejected>) {
    let mut intake = ReadResult::default();
    wait_for("a record", || {
        split.read(3, &mut intake).unwrap();
        let count: usize = intake.batches.iter().map(RecordBatch::num_rows).sum();
        (count + intake.rejected.len() >= rows).then_some(())
    });
    (intake.batches.iter().flat_map(texts).collect(), intake.rejected)
}

fn record(topic: &str, partition: i32, value: &str) -> Record {
    Record::new(topic, value.to_owned()).partition(partition).timestamp(5)
}

fn number(topic: &str, partition: i32, number: i64) -> Record {
    record(topic, partition, &format!(r#"{{"n":{number}}}"#))
}

#[test]
fn rows_know_where_they_were_and_what_is_no_row_is_told_with_its_place() {
    let kafka = Kafka::start(&[("t", 2)]);
    kafka.write([
        number("t", 1, 7).key("k").header("h", "1"),
        record("t", 1, "{\"n\":"),
        record("t", 1, "").without_value().key("k"),
        number("t", 1, 8).key(vec![0xff]),
        number("t", 1, 9),
    ]);
    let mut source = open(&kafka, &[("topic", "t")]).unwrap();
    assert_eq!(source.discover().unwrap().splits, ["t/0", "t/1"]);
    let mut split = source.open("t/1", None).unwrap();
    let (rows, rejected) = read(&mut *split, 5);
    assert_eq!(rows, [r#"7 t 1 0 5 k {"h":"1"}"#, "9 t 1 4 5 NULL {}"]);
    let places: Vec<_> = rejected.iter().map(|rejected| &*rejected.place).collect();
    assert_eq!(places, ["t/1 offset 1", "t/1 offset 2", "t/1 offset 3"]);
    assert_eq!(rejected[1].reason, "the record has no value");
    assert_eq!(rejected[2].reason, "kafka_key: not UTF-8");

    let position = split.position();
    kafka.write([number("t", 1, 10)]);
    let mut again = open(&kafka, &[("topic", "t")]).unwrap();
    let mut split = again.open("t/1", Some(&position)).unwrap();
    assert_eq!(read(&mut *split, 1).0, ["10 t 1 5 5 NULL {}"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn new_partitions_are_found_and_those_that_vanish_are_missed() {
    let kafka = Kafka::start(&[("a1", 1), ("a2", 1), ("b1", 1)]);
    let options = [("topic_pattern", "a[0-9]"), ("look_ms", "10"), ("start", "latest")];
    kafka.write([number("a1", 0, 1), number("a2", 0, 2)]);
    let mut source = open(&kafka, &options).unwrap();
    assert_eq!(source.discover().unwrap().splits, ["a1/0", "a2/0"]);
    let mut splits: BTreeMap<_, _> = ["a1/0", "a2/0"]
        .map(|name| (name, source.open(name, None).unwrap()))
        .into();
    for split in splits.values_mut() {
        wait_for("the end of a partition", || {
            assert_eq!(split.read(10, &mut ReadResult::default()).unwrap(), Progress::Waiting);
            (!split.position().is_empty()).then_some(())
        });
    }
    // A partition that is added later is read from its beginning.
    kafka.broker.add_partitions("a1", 2);
    kafka.broker.create_topic("a3", 1);
    kafka.write([number("a1", 1, 3), number("a3", 0, 4), number("a2", 0, 5)]);
    wait_for("new partitions", || {
        (source.discover().unwrap().splits == ["a1/0", "a1/1", "a2/0", "a3/0"]).then_some(())
    });
    for (name, row) in [("a1/1", "3 a1 1 0 5 NULL {}"), ("a3/0", "4 a3 0 0 5 NULL {}")] {
        assert_eq!(read(&mut *source.open(name, None).unwrap(), 1).0, [row]);
    }
    assert_eq!(
        read(&mut **splits.get_mut("a2/0").unwrap(), 1).0,
        ["5 a2 0 1 5 NULL {}"]
    );

    kafka.broker.delete_topic("a1");
    let missed = |split: &mut dyn Split, text: &str| {
        wait_for("trouble", || {
            let error = split.read(10, &mut ReadResult::default()).err()?;
            (matches!(error, ConnectError::Lost { .. }) && error.to_string().contains(text)).then_some(())
        });
    };
    let gone = &mut **splits.get_mut("a1/0").unwrap();
    missed(gone, "partition a1/0 no longer exists");
    let position = gone.position();
    kafka.write([number("a2", 0, 6)]);
    assert_eq!(
        read(&mut **splits.get_mut("a2/0").unwrap(), 1).0,
        ["6 a2 0 2 5 NULL {}"]
    );

    // A restored source reports it as missing too, and its positions are invalid in a recreated topic.
    let mut later = open(&kafka, &options).unwrap();
    later.begun(&["a1/0", "b1/0"]);
    assert_eq!(later.discover().unwrap().splits, ["a1/0", "a2/0", "a3/0"]);
    let mut split = later.open("a1/0", Some(&position)).unwrap();
    missed(&mut *split, "partition a1/0 no longer exists");
    kafka.broker.create_topic("a1", 1);
    kafka.write([number("a1", 0, 7)]);
    missed(&mut *split, "recreated");
    let mut skipping = open(&kafka, &[&options[..], &[("lost", "skip")]].concat()).unwrap();
    let mut split = skipping.open("a1/0", Some(&position)).unwrap();
    assert_eq!(read(&mut *split, 1).0, ["7 a1 0 0 5 NULL {}"]);
}

#[test]
fn a_source_begins_and_ends_where_it_is_told_and_a_group_follows() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write((1..=4).map(|n| number("t", 0, n).timestamp(n * 1_000)));
    let options = [
        ("topic", "t"),
        ("start", "1970-01-01T00:00:03Z"),
        ("end", "latest"),
        ("group", "g"),
    ];
    let mut source = open(&kafka, &options).unwrap();
    assert!(source.discover().unwrap().complete);
    let mut split = source.open("t/0", None).unwrap();
    let (rows, _) = read(&mut *split, 1);
    assert!(rows[0].starts_with("3 "), "{rows:?}");
    kafka.write([number("t", 0, 5)]);
    let mut intake = ReadResult::default();
    wait_for("the end", || {
        (split.read(10, &mut intake).unwrap() == Progress::End).then_some(())
    });
    assert!(intake.batches.iter().flat_map(texts).all(|row| !row.starts_with("5 ")));
    split.committed(&split.position());
    wait_for("the group's offset", || {
        (kafka.broker.committed_offset("g", "t", 0) == Some(4)).then_some(())
    });
}

#[test]
fn a_partition_that_is_drained_gives_what_is_there_and_ends() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write((0..100).map(|n| number("t", 0, n)));
    let mut source = open(&kafka, &[("topic", "t")]).unwrap();
    let mut split = source.open("t/0", None).unwrap();
    split.drain();
    let mut intake = ReadResult::default();
    let end = wait_for("the end", || {
        let progress = split.read(7, &mut intake).unwrap();
        (progress != Progress::More).then_some(progress)
    });
    assert_eq!(end, Progress::End);
    assert_eq!(intake.batches.iter().map(RecordBatch::num_rows).sum::<usize>(), 100);
}

#[test]
fn a_topic_that_came_just_before_the_end_is_found() {
    let kafka = Kafka::start(&[("a1", 1)]);
    let mut source = open(&kafka, &[("topic_pattern", "a[0-9]")]).unwrap();
    assert_eq!(source.discover().unwrap().splits, ["a1/0"]);
    kafka.broker.create_topic("a2", 1);
    wait_for("the last look", || source.prepare_last_look().then_some(()));
    assert_eq!(source.discover().unwrap().splits, ["a1/0", "a2/0"]);
}

#[test]
fn a_topic_that_is_not_there_is_named_at_the_start() {
    let kafka = Kafka::start(&[]);
    let mut source = open(&kafka, &[("topic", "t")]).unwrap();
    let error = source.check_input().unwrap_err().to_string();
    assert!(
        error.starts_with("topic t does not exist in Kafka at 127.0.0.1:"),
        "{error}"
    );

    // A restored source keeps its partitions, and only reports the topic.
    source.begun(&["t/0"]);
    assert_eq!(source.discover().unwrap().splits, ["t/0"]);
    assert_eq!(source.missing(), Some(error));
}

#[test]
#[ignore = "run by .ci/run engine"]
fn an_outage_is_reported_with_its_cause_and_ends() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write([number("t", 0, 1)]);
    let mut source = open(&kafka, &[("topic", "t")]).unwrap();
    let mut split = source.open("t/0", None).unwrap();
    read(&mut *split, 1);
    kafka.broker.crash(0);
    let error = wait_for("a trouble", || split.read(1, &mut ReadResult::default()).err());
    assert!(matches!(error, ConnectError::Again { .. }), "{error}");
    assert!(
        error
            .to_string()
            .starts_with("failed to read partition t/0 from Kafka at 127.0.0.1:"),
        "{error}"
    );
    kafka.broker.restart(0);
    wait_for("its end", || split.read(1, &mut ReadResult::default()).ok());
    kafka.write([number("t", 0, 2)]);
    assert_eq!(read(&mut *split, 1).0, ["2 t 0 1 5 NULL {}"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn fetches_that_take_longer_than_the_request_timeout_get_through() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write([number("t", 0, 1)]);
    kafka
        .broker
        .on(ApiKey::Fetch, |_| Control::Delay(Duration::from_millis(10_500)));
    let mut source = open(&kafka, &[("topic", "t")]).unwrap();
    let (mut split, mut intake) = (source.open("t/0", None).unwrap(), ReadResult::default());
    wait_for("the record", || {
        split.read(1, &mut intake).ok().filter(|_| !intake.batches.is_empty())
    });
    assert_eq!(texts(&intake.batches[0]), ["1 t 0 0 5 NULL {}"]);
}

#[test]
fn keys_of_type_bytes_are_copied_as_they_are() {
    let kafka = Kafka::start(&[("in", 1), ("out", 1)]);
    kafka.write([number("in", 0, 1).key(vec![0xff, 0])]);
    let with = format!("connector = 'kafka', brokers = '{}'", kafka.broker.bootstrap_servers());
    let script = format!(
        "CREATE SOURCE keyed (n BIGINT, kafka_key BYTES) WITH ({with}, topic = 'in', end = 'latest');
         CREATE SINK copies WITH ({with}, topic = 'out', key = 'k') AS SELECT n, kafka_key AS k FROM keyed;"
    );
    let plan = sql::plan(&script).unwrap();
    Local::new("keys", 1)
        .run(move || plan.graph().unwrap(), &Handle::default())
        .unwrap();
    assert_eq!(kafka.committed("out")[0].key.as_deref(), Some(&[0xff, 0][..]));
}

#[test]
#[cfg(feature = "avro")]
fn large_enum_symbols_shorten_a_read_of_a_partition() {
    let symbol = "x".repeat(512 << 10);
    let schema = format!(
        r#"{{"type": "record", "name": "R", "fields": [
            {{"name": "word", "type": {{"type": "enum", "name": "E", "symbols": ["{symbol}"]}}}}]}}"#
    );
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("row.avsc");
    std::fs::write(&path, schema).unwrap();
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write((0..20).map(|_| record("t", 0, "\0")));

    let options = kafka.options(&[("topic", "t"), ("format", "avro"), ("schema", path.to_str().unwrap())]);
    let columns = Columns::all(&Schema::new(vec![Field::new("word", DataType::Utf8, true)]).into());
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = open_source(&columns, &options, &context).unwrap();
    assert_eq!(source.discover().unwrap().splits, ["t/0"]);
    let mut split = source.open("t/0", None).unwrap();
    let mut total = 0;
    wait_for("all rows", || {
        let mut result = ReadResult::default();
        split.read(4_096, &mut result).unwrap();
        let rows: usize = result.batches.iter().map(RecordBatch::num_rows).sum();
        assert!(rows <= 8 && result.rejected.is_empty(), "{rows} {:?}", result.rejected);
        total += rows;
        (total == 20).then_some(())
    });
}
