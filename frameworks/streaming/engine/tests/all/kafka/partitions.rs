//! Tests of the life cycle of partitions, through whole jobs.

use krafka::Record;
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql;
use proffer_stream_engine::update::{Resume, SourceReset};

use super::broker::{Kafka, wait_for};
use crate::sql_run::{Running, start};
use crate::updates::left;

/// A record at the start of a second.
fn event(topic: &str, partition: i32, second: i64) -> Record {
    let at = second * 1_000;
    Record::new(topic, format!(r#"{{"at":{at}}}"#))
        .partition(partition)
        .timestamp(at)
}

/// Counts the rows of each second.
fn counts(kafka: &Kafka, options: &str) -> String {
    format!(
        "CREATE SOURCE s (at TIMESTAMP, WATERMARK FOR at AS at - INTERVAL '0.5' SECOND)
         WITH (connector = 'kafka', brokers = '{}', {options});
         CREATE SINK out WITH (connector = 'blackhole') AS
         SELECT window_start, COUNT(*) AS n FROM TUMBLE(s, at, INTERVAL '1' SECOND) GROUP BY window_start, window_end",
        kafka.broker.bootstrap_servers()
    )
}

fn stop_with_savepoint(running: Running) {
    // The next run gets a new sink, so no snapshot in flight may have a handle of this one.
    let committed = running.handle.committed();
    running.wait("a snapshot", |handle| handle.committed() > committed + 12);
    running.handle.stop_with_savepoint();
    running.wait_for_stop();
}

#[test]
fn a_new_job_that_starts_at_the_latest_offsets_reads_no_old_record() {
    let kafka = Kafka::start(&[("t", 2)]);
    kafka.write([event("t", 0, 1), event("t", 1, 1)]);
    let running = start(
        &counts(&kafka, "topic = 't', start = 'latest', end = 'latest'"),
        3,
        None,
    );
    assert!(running.end()["out"].is_empty());
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_watermark_waits_for_the_discovery_of_an_added_partition() {
    for workers in [1, 3] {
        let kafka = Kafka::start(&[("t", 1)]);
        kafka.write([event("t", 0, 1), event("t", 0, 3)]);
        let running = start(&counts(&kafka, "topic = 't', look_ms = 600000"), workers, None);
        running.wait_for("out", 1);
        kafka.broker.add_partitions("t", 2);
        kafka.write([event("t", 1, 3), event("t", 1, 9), event("t", 0, 9)]);
        running.wait_for("out", 2);
        assert_eq!(running.drain(), ["1000 1", "3000 2", "9000 2"]);
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_skipped_partition_holds_nothing_back_leaves_the_state_and_may_return() {
    let kafka = Kafka::start(&[("a", 2), ("b", 1)]);
    let store = tempfile::tempdir().unwrap();
    kafka.write([event("a", 0, 1), event("a", 1, 1), event("b", 0, 5)]);
    let skipping = counts(&kafka, "topic = 'a,b', look_ms = 50, lost = 'skip'");
    let running = start(&skipping, 1, Some(store.path()));
    running.wait_for("s", 3);
    kafka.broker.delete_topic("a");
    running.wait_for_commits("out", 1);
    kafka.broker.create_topic("a", 1);
    kafka.write([event("a", 0, 5)]);
    running.wait_for("s", 4);
    stop_with_savepoint(running);

    let running = start(&counts(&kafka, "topic = 'a,b'"), 2, Some(store.path()));
    running.wait("the start", |handle| !handle.metrics().is_empty());
    assert_eq!(running.drain(), ["5000 2"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_blocked_drain_can_be_stopped_and_resumed() {
    let kafka = Kafka::start(&[("a", 1), ("b", 1)]);
    let store = tempfile::tempdir().unwrap();
    kafka.write([event("a", 0, 1), event("b", 0, 1)]);
    let running = start(&counts(&kafka, "topic = 'a,b', look_ms = 50"), 2, Some(store.path()));
    running.wait_for("s", 2);
    kafka.broker.delete_topic("a");
    running.wait("the loss", |handle| handle.permanent_problem().is_some());
    assert!(running.handle.permanent_problem().unwrap().1.contains("lost = 'skip'"));
    running.handle.drain();
    stop_with_savepoint(running);

    kafka.write([event("b", 0, 1), event("b", 0, 5)]);
    let running = start(&counts(&kafka, "topic = 'a,b', lost = 'skip'"), 2, Some(store.path()));
    running.wait_for("out", 1);
    assert_eq!(running.drain(), ["1000 3", "5000 1"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_key_that_moved_keeps_its_newest_record_after_a_restart() {
    let kafka = Kafka::start(&[("t", 2)]);
    let store = tempfile::tempdir().unwrap();
    let script = format!(
        "CREATE TABLE t (id INT PRIMARY KEY, v INT, twice AS 2 * v) WITH (connector = 'kafka', brokers = '{}', topic = 't');
         CREATE SINK out WITH (connector = 'print') AS SELECT id, SUM(twice) AS total FROM t GROUP BY id",
        kafka.broker.bootstrap_servers()
    );
    let version = |id: i32, partition, v: i64| {
        Record::new("t", format!(r#"{{"id":{id},"v":{v}}}"#))
            .key(id.to_string())
            .partition(partition)
            .timestamp(v)
    };
    kafka.write([version(1, 1, 5), version(2, 1, 5).without_value()]);
    let running = start(&script, 1, Some(store.path()));
    running.wait_for("t", 2);
    stop_with_savepoint(running);

    kafka.write([version(1, 0, 4), version(2, 0, 4)]);
    kafka.write([version(3, 0, 4), version(3, 1, 3)]);
    let running = start(&script, 2, Some(store.path()));
    running.wait_for("t", 4);
    assert_eq!(left(&running.drain()), ["3 8"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_key_that_moved_keeps_its_newest_row_and_its_versions_in_each_kind_of_table() {
    for format in ["json", "debezium"] {
        let kafka = Kafka::start(&[("t", 2), ("s", 1)]);
        let connection = format!("connector = 'kafka', brokers = '{}'", kafka.broker.bootstrap_servers());
        let script = format!(
            "CREATE TABLE t (id INT PRIMARY KEY, v INT, kafka_timestamp TIMESTAMP, at AS FLOOR(kafka_timestamp TO SECOND),
                             WATERMARK FOR at AS at - INTERVAL '1' HOUR)
             WITH ({connection}, topic = 't', format = '{format}');
             CREATE SOURCE s (id INT, at TIMESTAMP, WATERMARK FOR at AS at - INTERVAL '1' HOUR) WITH ({connection}, topic = 's');
             CREATE SINK newest WITH (connector = 'print') AS SELECT id, SUM(v) AS v FROM t GROUP BY id;
             CREATE SINK joined WITH (connector = 'print') AS
             SELECT s.id, s.at, t.v FROM s JOIN t FOR SYSTEM_TIME AS OF s.at ON s.id = t.id"
        );
        let row = |id: i32, partition, time: i64| {
            let row = format!(r#"{{"id":{id},"v":{time}}}"#);
            let record = match format {
                "json" => Record::new("t", row).key(id.to_string()),
                _ => Record::new("t", format!(r#"{{"op":"u","after":{row}}}"#)).key(format!(r#"{{"id":{id}}}"#)),
            };
            record.partition(partition).timestamp(time)
        };

        // The new partition is read first. Key 1 is updated, 2 deleted, 3 created again, and 4 updated within a second.
        kafka.write([
            row(1, 1, 3_000),
            row(2, 1, 3_000).without_value(),
            row(3, 1, 3_000),
            row(4, 1, 3_900),
        ]);
        let running = start(&script, 2, None);
        running.wait("the new partition", |handle| {
            handle
                .metrics()
                .iter()
                .any(|(name, step)| name == "t/order" && step.rows_in == 4)
        });
        kafka.write([
            row(1, 0, 1_000),
            row(2, 0, 1_000),
            row(3, 0, 1_000).without_value(),
            row(4, 0, 3_100),
        ]);
        for at in [2_000, 5_000] {
            kafka.write([1, 2, 3, 4].map(|id| Record::new("s", format!(r#"{{"id":{id},"at":{at}}}"#))));
        }

        running.handle.drain();
        let sinks = running.end();
        assert_eq!(left(&sinks["newest"]), ["1 3000", "3 3000", "4 3900"], "{format}");
        let joined = [
            "1 2000 1000",
            "1 5000 3000",
            "2 2000 1000",
            "3 5000 3000",
            "4 5000 3900",
        ];
        assert_eq!(sinks["joined"], joined, "{format}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_reset_moves_the_selected_partitions() {
    for (to, partition, expected) in [
        ("earliest", None, Ok(5)),
        ("latest", None, Ok(0)),
        ("1970-01-01T00:00:02Z", None, Ok(3)),
        ("1", Some("t/0"), Ok(2)),
        ("9", Some("t/0"), Err("has the offsets 0 to 2, not 9")),
        ("0", Some("t/7"), Err("no partition t/7")),
    ] {
        let kafka = Kafka::start(&[("t", 2)]);
        let store = tempfile::tempdir().unwrap();
        let run = |resume: Resume| {
            let plan = sql::plan(&counts(&kafka, "topic = 't,gone', lost = 'skip'")).unwrap();
            let mut local = Local::new("job", 1);
            local.store = Some(store.path().to_owned());
            let handle = Handle::default();
            let graph = move || {
                let mut graph = plan.graph().unwrap();
                graph.resume_with(resume.clone());
                graph
            };
            (handle.clone(), std::thread::spawn(move || local.run(graph, &handle)))
        };
        let read = |handle: &Handle| handle.metrics().first().map(|(_, source)| source.rows_in);
        kafka.write([event("t", 0, 1), event("t", 0, 2), event("t", 1, 1), event("t", 1, 2)]);
        let (handle, job) = run(Resume::default());
        wait_for("the records", || read(&handle).filter(|rows| *rows == 4));
        handle.stop_with_savepoint();
        job.join().unwrap().unwrap();

        kafka.write([event("t", 1, 3)]);
        let mut reset = SourceReset::default();
        reset.source = "s".to_owned();
        reset.to = Some(to.to_owned());
        reset.partition = partition.map(str::to_owned);
        let mut resume = Resume::default();
        resume.resets.push(reset);
        let (handle, job) = run(resume);
        wait_for("the start", || {
            (job.is_finished() || read(&handle).is_some()).then_some(())
        });
        handle.drain();
        match (job.join().unwrap(), expected) {
            (Ok(_), Ok(rows)) => assert_eq!(read(&handle), Some(rows), "{to}"),
            (Err(error), Err(text)) => assert!(error.to_string().contains(text), "{error}"),
            (outcome, _) => panic!("{to}: {outcome:?}"),
        }
    }
}
