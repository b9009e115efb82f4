//! Tests of the Kafka sink in isolation.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use arrow_array::{Int64Array, StringArray};
use krafka::testing::{ApiKey, Control};
use proffer_stream_engine::batch::{DataType, Field, RecordBatch, Schema, SchemaRef};
use proffer_stream_engine::connect::{ConnectError, Sink, SinkContext, open_sink};
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql;

use super::broker::{Kafka, wait_for};
use crate::script_updates::former_sinks;

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("n", DataType::Int64, false),
        Field::new("name", DataType::Utf8, true),
    ]))
}

fn open(kafka: &Kafka, attempt: u64, others: &[(&str, &str)]) -> Result<Box<dyn Sink>, ConnectError> {
    open_as("job", attempt, &kafka.options(others))
}

pub(super) fn open_as(
    job: &str,
    attempt: u64,
    options: &BTreeMap<String, String>,
) -> Result<Box<dyn Sink>, ConnectError> {
    let context = SinkContext {
        job: job.to_owned(),
        attempt,
        sink: "out".to_owned(),
        index: 0,
        peers: 1,
        restored: 0,
    };
    open_sink(&schema(), options, &context)
}

/// Retries a busy sink, as the dataflow does.
fn patiently<T>(mut ask: impl FnMut() -> Result<T, ConnectError>) -> Result<T, ConnectError> {
    wait_for("an answer", || match ask() {
        Err(ConnectError::Busy) => None,
        answer => Some(answer),
    })
}

fn prepare(sink: &mut dyn Sink, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
    patiently(|| sink.prepare(epoch))
}

pub(super) fn rows(numbers: &[i64]) -> RecordBatch {
    let names = numbers
        .iter()
        .map(|number| (*number > 0).then(|| format!("name {number}")));
    let names = StringArray::from(names.collect::<Vec<_>>());
    let columns: Vec<arrow_array::ArrayRef> = vec![Arc::new(Int64Array::from(numbers.to_vec())), Arc::new(names)];
    RecordBatch::try_new(schema(), columns).unwrap()
}

fn seen(kafka: &Kafka) -> Vec<String> {
    let record = |record: &krafka::ConsumerRecord| {
        format!("{} {}", record.key_str().unwrap_or("-"), record.value_str().unwrap())
    };
    kafka.committed("t").iter().map(record).collect()
}

#[test]
fn an_epoch_is_seen_when_it_is_committed_by_whomever_and_again() {
    for transaction_version in [1, 2] {
        let kafka = Kafka::start(&[("t", 1)]);
        kafka.broker.set_transaction_version(transaction_version);
        let options = [("topic", "t"), ("key", "name")];
        let mut first = open(&kafka, 1, &options).unwrap();
        first.write(&rows(&[1])).unwrap();
        let one = prepare(&mut *first, 1).unwrap().unwrap();
        assert_eq!(prepare(&mut *first, 2).unwrap(), None);
        first.write(&rows(&[2, 0])).unwrap();
        let two = prepare(&mut *first, 3).unwrap().unwrap();
        first.write(&rows(&[3])).unwrap();
        drop(first);
        assert!(seen(&kafka).is_empty());

        let mut second = open(&kafka, 2, &options).unwrap();
        second.commit(&one).unwrap();
        second.commit(&two).unwrap();
        second.commit(&one).unwrap();
        second.sweep().unwrap();
        drop(second);
        let mut third = open(&kafka, 3, &options).unwrap();
        third.commit(&two).unwrap();
        third.sweep().unwrap();
        third.write(&rows(&[4])).unwrap();
        let four = prepare(&mut *third, 4).unwrap().unwrap();
        patiently(|| third.commit(&four)).unwrap();
        let expected = [
            r#"name 1 {"n":1,"name":"name 1"}"#,
            r#"name 2 {"n":2,"name":"name 2"}"#,
            r#"- {"n":0,"name":null}"#,
            r#"name 4 {"n":4,"name":"name 4"}"#,
        ];
        wait_for("all that was committed", || (seen(&kafka) == expected).then_some(()));
        assert!(!kafka.is_held_back("t"));
    }
}

/// With late or lost responses, the worker writes its next snapshot before it learns of the commit.
#[test]
#[ignore = "run by .ci/run engine"]
fn what_a_snapshot_names_can_be_committed_again_and_nothing_else_is_with_it() {
    let late = || Control::Delay(Duration::from_millis(200));
    let lost = || Control::DelayThen(Duration::from_millis(200), Box::new(Control::Disconnect));
    for (transaction_version, answer) in [(1, &late as &dyn Fn() -> Control), (1, &lost), (2, &late), (2, &lost)] {
        let kafka = Kafka::start(&[("t", 1)]);
        kafka.broker.set_transaction_version(transaction_version);
        let mut first = open(&kafka, 1, &[("topic", "t")]).unwrap();
        first.write(&rows(&[1])).unwrap();
        let one = prepare(&mut *first, 1).unwrap().unwrap();
        let answer = answer();
        let answer = std::sync::Mutex::new(Some(answer));
        kafka.broker.on_once(ApiKey::EndTxn, move |_| {
            Control::ApplyThen(Box::new(answer.lock().unwrap().take().unwrap()))
        });
        assert!(matches!(first.commit(&one), Err(ConnectError::Busy)));
        first.write(&rows(&[2])).unwrap();
        let two = prepare(&mut *first, 2).unwrap().unwrap();
        patiently(|| first.commit(&one)).unwrap();
        patiently(|| first.commit(&two)).unwrap();
        first.write(&rows(&[3])).unwrap();
        assert!(prepare(&mut *first, 3).unwrap().is_some());
        drop(first);

        // The snapshot of epoch 2 lists both transactions, and that of epoch 3 is not committed.
        let mut second = open(&kafka, 2, &[("topic", "t")]).unwrap();
        second.commit(&one).unwrap();
        second.commit(&two).unwrap();
        second.sweep().unwrap();
        assert_eq!(prepare(&mut *second, 3).unwrap(), None);
        let expected = [1, 2].map(|n| format!(r#"- {{"n":{n},"name":"name {n}"}}"#));
        assert_eq!(seen(&kafka), expected, "version {transaction_version}");
        assert!(!kafka.is_held_back("t"));
    }
}

/// The test broker cannot list transactions, so the sink tries the ids of earlier attempts.
#[test]
fn a_crash_loop_costs_one_more_request_for_each_restart() {
    let kafka = Kafka::start(&[("t", 1)]);
    let mut first = open(&kafka, 1, &[("topic", "t")]).unwrap();
    first.write(&rows(&[1])).unwrap();
    let in_snapshot = prepare(&mut *first, 1).unwrap().unwrap();
    drop(first);

    let requests = [2, 3, 4, 5, 6].map(|attempt| {
        let mut sink = open(&kafka, attempt, &[("topic", "t")]).unwrap();
        sink.commit(&in_snapshot).unwrap();
        kafka.broker.clear_requests();
        sink.sweep().unwrap();
        let requests = kafka.broker.request_count(ApiKey::InitProducerId);
        assert!(!kafka.is_held_back("t"), "attempt {attempt}");
        sink.write(&rows(&[2])).unwrap();
        assert!(prepare(&mut *sink, 2).unwrap().is_some());
        requests
    });
    assert_eq!(requests[4], requests[3] + 1, "{requests:?}");
}

#[test]
fn a_transaction_is_aborted_after_many_attempts_that_failed_at_their_start() {
    let kafka = Kafka::start(&[("t", 1)]);
    let mut first = open(&kafka, 1, &[("topic", "t")]).unwrap();
    first.write(&rows(&[1])).unwrap();
    assert!(prepare(&mut *first, 1).unwrap().is_some());
    drop(first);
    assert!(kafka.is_held_back("t"));

    open(&kafka, 10, &[("topic", "t")]).unwrap().sweep().unwrap();
    assert!(seen(&kafka).is_empty() && !kafka.is_held_back("t"));
}

#[test]
fn an_old_worker_is_shut_out() {
    let kafka = Kafka::start(&[("t", 1)]);
    let mut old = open(&kafka, 1, &[("topic", "t")]).unwrap();
    old.write(&rows(&[1])).unwrap();
    wait_for("its record", || {
        (!kafka.broker.all_records("t").unwrap().is_empty()).then_some(())
    });
    let mut new = open(&kafka, 2, &[("topic", "t")]).unwrap();
    new.sweep().unwrap();
    assert_eq!(prepare(&mut *new, 1).unwrap(), None);
    old.write(&rows(&[2])).unwrap();
    assert!(prepare(&mut *old, 1).is_err());
    assert!(seen(&kafka).is_empty() && !kafka.is_held_back("t"));
}

#[test]
fn a_transaction_that_waited_for_too_long_is_missed() {
    let kafka = Kafka::start(&[("t", 1)]);
    let mut old = open(&kafka, 1, &[("topic", "t")]).unwrap();
    old.write(&rows(&[1])).unwrap();
    let handle = prepare(&mut *old, 1).unwrap().unwrap();
    drop(old);
    assert!(kafka.broker.abort_transaction("proffer.job.out.1.0.0"));
    let mut new = open(&kafka, 2, &[("topic", "t")]).unwrap();
    let error = new.commit(&handle).unwrap_err().to_string();
    assert!(
        error.starts_with("Kafka has aborted transaction proffer.job.out.1.0.0"),
        "{error}"
    );
    let mut skipping = open(&kafka, 3, &[("topic", "t"), ("lost", "skip")]).unwrap();
    skipping.commit(&handle).unwrap();
}

#[test]
fn brokers_without_transactions_are_told_at_the_start_and_written_at_least_once() {
    let kafka = Kafka::start(&[("t", 1)]);
    kafka.broker.set_api_versions(ApiKey::EndTxn, 90, 91);
    let error = open(&kafka, 1, &[("topic", "t")]).unwrap_err().to_string();
    assert!(error.contains("guarantee = 'at-least-once'"), "{error}");
    let mut sink = open(
        &kafka,
        1,
        &[("topic", "t"), ("guarantee", "at-least-once"), ("key", "n, name")],
    )
    .unwrap();
    sink.write(&rows(&[0])).unwrap();
    assert_eq!(prepare(&mut *sink, 1).unwrap(), None);
    assert_eq!(seen(&kafka), [r#"{"n":0,"name":null} {"n":0,"name":null}"#]);
    let error = open(&kafka, 1, &[("topic", "u"), ("guarantee", "at-least-once")]).unwrap_err();
    assert!(
        error.to_string().starts_with("failed to write to topic u in Kafka at"),
        "{error}"
    );
}

#[test]
fn a_job_fails_before_its_transaction_expires_and_aborts_it() {
    let kafka = Kafka::start(&[("t", 1)]);
    let script = format!(
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 10);
         CREATE SINK out WITH (connector = 'kafka', brokers = '{}', topic = 't', operation = 'op', transaction_timeout_ms = 1000)
         AS SELECT n FROM numbers;",
        kafka.broker.bootstrap_servers()
    );
    let plan = sql::plan(&script).unwrap();
    let mut local = Local::new("job", 1);
    local.settings.epoch = Duration::from_secs(3_600);
    let error = local
        .run(move || plan.graph().unwrap(), &Handle::default())
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("out: a Kafka transaction is about to time out"),
        "{error}"
    );
    assert!(seen(&kafka).is_empty() && !kafka.is_held_back("t"));
}

#[test]
#[ignore = "run by .ci/run engine"]
fn renamed_and_dropped_sinks_commit_their_output_once() {
    let kafka = Kafka::start(&former_sinks::TARGETS.map(|topic| (topic, 1)));
    let brokers = kafka.broker.bootstrap_servers();
    let number = |record: &krafka::ConsumerRecord| former_sinks::number(record.value_str().unwrap());
    former_sinks::check(
        |topic| format!("connector = 'kafka', brokers = '{brokers}', topic = '{topic}'"),
        |topic| kafka.committed(topic).iter().map(number).collect(),
    );
}
