//! Tests of codecs, keys, and topics that change while a source reads them.

use proffer_stream_engine::connect::{ConnectError, ReadResult, Source, Split};
use proffer_test_kafka::{Kafka, Record, wait_for};

use super::{committed, copy, numbered, options};
use crate::kafka::source::open_with;
use crate::memory::texts;
use crate::sinks::{letters, letters_sink, run};

pub(super) fn all_codecs_work_and_keys_go_where_java_puts_them(kafka: &Kafka) {
    for (codec, id) in [("gzip", 1), ("snappy", 2), ("lz4", 3), ("zstd", 4)] {
        let (input, output) = (format!("{codec}-in"), format!("{codec}-out"));
        kafka.create_topic(&input, 5);
        kafka.create_topic(&output, 5);
        let keyed = numbered(0..500).zip(0..).map(|(record, n)| Record {
            key: Some(format!("{n}")),
            ..record
        });
        kafka.produce_with(&input, keyed, &[("compression.type", codec)]);
        let sink = [("topic", &*output), ("key", "n"), ("compression", codec)];
        copy(kafka, &[("topic", &input)], &sink).unwrap();
        assert_eq!(committed(kafka, &output).len(), 500);
        let [mut written, mut copied] = [&input, &output].map(|topic| kafka.consume(topic));
        written.sort();
        copied.sort();
        assert_eq!(written, copied, "{codec}");
        // The codec is in the low bits of the attributes of a batch.
        let segment = kafka.directory().join(format!("broker-0/{output}-0/{:020}.log", 0));
        assert_eq!(std::fs::read(segment).unwrap()[22] & 7, id, "{codec}");
    }
}

pub(super) fn dead_letters_follow_the_limits_of_the_topic(kafka: &Kafka) {
    kafka.create_topic_with(
        "small",
        1,
        &[("max.message.bytes", "2000"), ("cleanup.policy", "compact")],
    );
    let directory = tempfile::tempdir().unwrap();
    let script = |option: &str| {
        format!(
            "CREATE SINK out WITH ({}, key = 'k' {option}) AS
             SELECT n, NULLIF(n, 2) AS k, REPEAT('x', n) AS text FROM (VALUES (1), (2), (1800), (1801), (3000)) AS t (n); {}",
            super::with(kafka, &[("topic", "small")]),
            letters_sink(directory.path())
        )
    };
    let error = run(&script("")).map(drop).unwrap_err();
    assert!(error.contains("add dead_letter"), "{error}");
    run(&script(", dead_letter = 'letters'")).unwrap();
    assert_eq!(committed(kafka, "small"), [1, 1800, 1801]);
    assert_eq!(letters(directory.path()).len(), 2);
}

fn open(kafka: &Kafka, others: &[(&str, &str)]) -> Box<dyn Source> {
    open_with(&options(kafka, others)).unwrap()
}

/// Reads at least `count` rows, and returns their `n`. Errors may be retriable.
fn read(split: &mut dyn Split, count: usize) -> Result<Vec<i64>, ConnectError> {
    let mut intake = ReadResult::default();
    wait_for("rows", || {
        if let Err(error @ ConnectError::Lost { .. }) = split.read(1_000, &mut intake) {
            return Some(Err(error));
        }
        let rows = intake.batches.iter().flat_map(texts);
        let numbers: Vec<i64> = rows
            .map(|row| row.split(' ').next().unwrap().parse().unwrap())
            .collect();
        (numbers.len() >= count).then_some(Ok(numbers))
    })
}

pub(super) fn a_source_follows_a_topic(kafka: &Kafka) {
    kafka.create_topic_with("follow", 1, &[("message.timestamp.type", "LogAppendTime")]);
    kafka.produce("follow", numbered(0..2));
    kafka.produce_aborted("follow", numbered(100..102));
    kafka.produce_with("follow", numbered(2..4), &[("transactional.id", "committed")]);
    let mut source = open(kafka, &[("topic", "follow"), ("look_ms", "100"), ("group", "lag")]);
    let mut split = source.open("follow/0", None).unwrap();
    assert_eq!(read(&mut *split, 4).unwrap(), [0, 1, 2, 3]);

    // The position passes the markers of both transactions.
    wait_for("the group's offset", || {
        read(&mut *split, 0).unwrap();
        split.committed(&split.position());
        (kafka.group_offsets("lag").get("follow/0") == Some(&8)).then_some(())
    });
    // The broker omits an idle partition from its responses. It must still count as fully read, or it holds back event
    // time.
    let idle_since = std::time::Instant::now();
    kafka.set_partitions("follow", 2);
    let second = |record| Record {
        partition: Some(1),
        ..record
    };
    kafka.produce("follow", numbered(4..6).map(second));
    wait_for("the new partition", || {
        (source.discover().unwrap().splits.len() == 2).then_some(())
    });
    assert_eq!(read(&mut *source.open("follow/1", None).unwrap(), 2).unwrap(), [4, 5]);
    wait_for("the end of an idle partition", || {
        (idle_since.elapsed().as_secs() >= 4 && split.is_at_end()).then_some(())
    });
}

pub(super) fn removed_offsets_are_reported_or_skipped(kafka: &Kafka) {
    kafka.create_topic("retained", 1);
    kafka.produce("retained", numbered(0..3));
    let mut source = open(kafka, &[("topic", "retained")]);
    let mut split = source.open("retained/0", None).unwrap();
    read(&mut *split, 3).unwrap();
    let position = split.position();
    kafka.produce("retained", numbered(3..10));
    kafka.delete_records("retained", 0, 8);

    let mut failing = open(kafka, &[("topic", "retained")]);
    let error = read(&mut *failing.open("retained/0", Some(&position)).unwrap(), 1).unwrap_err();
    assert_eq!(
        error.to_string(),
        "offset 3 of partition retained/0 is no longer available: Kafka has deleted 5 unread offsets; with lost = 'skip' \
         the job continues at offset 8"
    );
    let mut skipping = open(kafka, &[("topic", "retained"), ("lost", "skip")]);
    let mut split = skipping.open("retained/0", Some(&position)).unwrap();
    assert_eq!(read(&mut *split, 2).unwrap(), [8, 9]);
}

/// No discovery runs in between, and the new topic reaches the old offsets.
pub(super) fn a_recreated_topic_is_reported_or_read_once(kafka: &Kafka) {
    kafka.create_topic("twice", 1);
    kafka.produce("twice", numbered(0..3));
    let mut sources =
        ["fail", "skip"].map(|lost| open(kafka, &[("topic", "twice"), ("lost", lost), ("look_ms", "3600000")]));
    let [mut failing, mut skipping] = sources.each_mut().map(|source| source.open("twice/0", None).unwrap());
    for split in [&mut failing, &mut skipping] {
        assert_eq!(read(&mut **split, 3).unwrap(), [0, 1, 2]);
    }
    kafka.delete_topic("twice");
    kafka.create_topic("twice", 1);
    kafka.produce("twice", numbered(10..16));
    let error = read(&mut *failing, 1).unwrap_err().to_string();
    assert!(error.contains("twice/0 was deleted and recreated"), "{error}");
    assert_eq!(read(&mut *skipping, 6).unwrap(), Vec::from_iter(10..16));
}
