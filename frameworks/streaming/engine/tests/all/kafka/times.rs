//! Tests of record timestamps, and of event time during a broker outage.

use std::time::{Duration, Instant};

use krafka::Record;

use super::broker::Kafka;
use crate::sql_run::{rows, start};

fn record(time: i64) -> Record {
    Record::new("t", "{}").partition(0).timestamp(time)
}

fn source(kafka: &Kafka, options: &str) -> String {
    format!(
        "CREATE SOURCE t (kafka_timestamp TIMESTAMP, WATERMARK FOR kafka_timestamp AS kafka_timestamp - INTERVAL '1' SECOND)
         WITH (connector = 'kafka', brokers = '{}', topic = 't'{options});
         CREATE SINK out WITH (connector = 'blackhole') AS ",
        kafka.broker.bootstrap_servers()
    )
}

const COUNTS: &str = "SELECT window_start, COUNT(*) AS n FROM TUMBLE(t, kafka_timestamp, INTERVAL '1' MINUTE)
                      GROUP BY window_start, window_end";

#[test]
fn an_outage_makes_no_row_late() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write([record(1_000)]);
    let running = start(&(source(&kafka, ", idle_ms = 20") + COUNTS), 1, None);
    running.wait_for("t", 1);
    kafka.broker.crash(0);
    // The outage itself is under test.
    let since = Instant::now();
    running.wait("the end of the outage", |_| {
        since.elapsed() >= Duration::from_millis(200)
    });
    kafka.broker.restart(0);
    kafka.write([record(2_000), record(3_000), record(62_000)]);
    running.wait_for("t", 4);
    assert_eq!(running.drain(), ["0 3", "60000 1"]);
}

#[test]
fn a_record_without_a_time_has_none() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write([record(5), record(-1)]);
    let script = source(&kafka, ", end = 'latest'") + "SELECT kafka_timestamp FROM t";
    assert_eq!(rows(&script, 1), ["5", "NULL"]);
}

#[test]
fn times_of_the_brokers_are_asked_of_them() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.write([record(5), record(9)]);
    // Simulate a broker with `LogAppendTime`.
    let asked = || {
        kafka.broker.with_state(|state| {
            let lookups = &state.list_offsets_lookups;
            lookups.iter().filter(|lookup| lookup.timestamp >= 0).count()
        })
    };
    let script = source(&kafka, ", end = 'latest'") + "SELECT kafka_timestamp FROM t";
    assert_eq!((rows(&script, 1), asked()), (vec!["5".to_owned(), "9".to_owned()], 0));
    kafka.broker.with_state(|state| {
        for batch in &mut state.partition_mut("t", 0).unwrap().log {
            let mut bytes = batch.to_vec();
            bytes[22] |= 8;
            let sum = crc32c::crc32c(&bytes[21..]);
            bytes[17..21].copy_from_slice(&sum.to_be_bytes());
            *batch = bytes.into();
        }
    });
    assert_eq!(rows(&script, 1), ["5", "9"]);
    assert!(asked() > 0);
    let before = asked();
    let without = source(&kafka, ", end = 'latest'").replace(
        "kafka_timestamp TIMESTAMP, WATERMARK FOR kafka_timestamp AS kafka_timestamp - INTERVAL '1' SECOND",
        "n BIGINT",
    );
    assert_eq!(rows(&(without + "SELECT n FROM t"), 1), ["NULL", "NULL"]);
    assert_eq!(asked(), before);
}
