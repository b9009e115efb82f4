//! Tests against Apache Kafka and its Java clients (`tests/kafka`). A broker takes seconds to start, so each test has
//! many checks.

mod debezium;
mod permissions;
mod records;
mod security;
mod transactions;

use std::collections::BTreeMap;
use std::ops::Range;

use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::sql;
use proffer_test_kafka::{Kafka, Record, wait_for};

use super::broker::options_at;

#[test]
#[ignore = "run by .ci/run kafka"]
fn transactions_of_both_protocol_versions_show_each_row_once() {
    let Some(kafka) = Kafka::builder().start() else { return };
    for version in [2, 1] {
        kafka.set_transaction_version(version);
        let name = |check: &str| format!("{check}{version}");
        transactions::a_later_attempt_commits_what_was_prepared(&kafka, &name("later"), version);
        transactions::timeouts_lose_no_row_silently(&kafka, &name("timeout"));
        transactions::interrupted_runs_show_each_row_once(&kafka, &name("runs"));
    }
    transactions::a_stopped_run_outlasts_its_transactional_ids(&kafka, "forgotten");
    transactions::a_fresh_start_aborts_what_a_killed_run_left(&kafka, "fresh");
}

#[test]
#[ignore = "run by .ci/run kafka"]
fn records_pass_between_jobs_and_java_clients() {
    let Some(certificates) = security::Certificates::new() else {
        return;
    };
    let Some(kafka) = certificates.configure(Kafka::builder()).start() else {
        return;
    };
    records::all_codecs_work_and_keys_go_where_java_puts_them(&kafka);
    records::dead_letters_follow_the_limits_of_the_topic(&kafka);
    records::a_source_follows_a_topic(&kafka);
    records::removed_offsets_are_reported_or_skipped(&kafka);
    records::a_recreated_topic_is_reported_or_read_once(&kafka);
    security::tls_and_logins_work(&kafka, &certificates);
}

fn options(kafka: &Kafka, others: &[(&str, &str)]) -> BTreeMap<String, String> {
    options_at(kafka.bootstrap(), others)
}

/// The options as the text of a `WITH` clause.
fn with(kafka: &Kafka, others: &[(&str, &str)]) -> String {
    let options = options(kafka, others).into_iter();
    let options: Vec<_> = options.map(|(name, value)| format!("'{name}' = '{value}'")).collect();
    options.join(", ")
}

fn run(local: Local, script: &str, handle: &Handle) -> Result<Outcome, LocalError> {
    let plan = sql::plan(script).unwrap();
    local.run(move || plan.graph().unwrap(), handle)
}

/// Copies the column `n` between two topics.
fn copy(kafka: &Kafka, source: &[(&str, &str)], sink: &[(&str, &str)]) -> Result<Outcome, LocalError> {
    let (source, sink) = (with(kafka, source), with(kafka, sink));
    let script = format!(
        "CREATE SOURCE numbers (n BIGINT) WITH ({source}, end = 'latest');
         CREATE SINK copies WITH ({sink}) AS SELECT n FROM numbers;"
    );
    run(Local::new("copy", 1), &script, &Handle::default())
}

fn numbered(numbers: Range<i64>) -> impl Iterator<Item = Record> {
    numbers.map(|n| Record::new(format!(r#"{{"n":{n}}}"#)))
}

/// The sorted values of `n` that the Java consumer sees, once no transaction is open.
fn committed(kafka: &Kafka, topic: &str) -> Vec<i64> {
    wait_for("the end of all transactions", || {
        kafka.open_transactions().is_empty().then_some(())
    });
    let number = |record: Record| serde_json::from_str::<serde_json::Value>(&record.value?).ok()?["n"].as_i64();
    let mut numbers: Vec<_> = kafka
        .consume(topic)
        .into_iter()
        .map(|record| number(record).unwrap())
        .collect();
    numbers.sort_unstable();
    numbers
}
