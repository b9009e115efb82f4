//! Recovery, timeouts and cleanup of transactions. Each check has a topic and a job of the same name.

use std::thread;
use std::time::Duration;

use proffer_stream_engine::connect::{ConnectError, Sink};
use proffer_stream_engine::job_id;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_test_kafka::{Kafka, wait_for};

use super::{committed, options, run, with};
use crate::kafka::sink::{open_as, rows};

/// Retries until the sink returns a final result.
pub(super) fn settled<T>(mut ask: impl FnMut() -> Result<T, ConnectError>) -> Result<T, ConnectError> {
    wait_for("the sink", || match ask() {
        Err(ConnectError::Busy | ConnectError::Again { .. }) => None,
        answer => Some(answer),
    })
}

pub(super) fn open(kafka: &Kafka, name: &str, attempt: u64, others: &[(&str, &str)]) -> Box<dyn Sink> {
    let options = options(kafka, &[&[("topic", name)], others].concat());
    settled(|| open_as(name, attempt, &options)).unwrap()
}

pub(super) fn stage(sink: &mut dyn Sink, numbers: &[i64]) -> Vec<u8> {
    sink.write(&rows(numbers)).unwrap();
    settled(|| sink.prepare(1)).unwrap().unwrap()
}

pub(super) fn a_later_attempt_commits_what_was_prepared(kafka: &Kafka, name: &str, version: u8) {
    kafka.create_topic(name, 2);
    let mut first = open(kafka, name, 1, &[]);
    // Enough commits to use each transactional id again.
    let mut last = Vec::new();
    for n in 0..6 {
        last = stage(&mut *first, &[n]);
        settled(|| first.commit(&last)).unwrap();
    }
    let handle: serde_json::Value = serde_json::from_slice(&last).unwrap();
    assert_eq!(handle["own_epoch"], version == 2);
    let named = [last, stage(&mut *first, &[6, 7])];
    stage(&mut *first, &[100]);
    assert!(kafka.consume(name).len() <= 6);

    // The second attempt finds both already committed.
    for attempt in [2, 3] {
        let mut later = open(kafka, name, attempt, &[]);
        for handle in &named {
            settled(|| later.commit(handle)).unwrap();
        }
        settled(|| later.sweep()).unwrap();
        assert_eq!(committed(kafka, name), Vec::from_iter(0..8));
    }
}

pub(super) fn timeouts_lose_no_row_silently(kafka: &Kafka, name: &str) {
    kafka.create_topic(name, 1);
    let short = [("transaction_timeout_ms", "3000")];
    let is_aborted = |attempt: u64| {
        let id = format!("proffer.{name}.out.{attempt}.0.0");
        wait_for("a timeout", || (!kafka.transactions()[&id]).then_some(()));
    };
    // On a busy machine the transaction may expire before it is prepared.
    let (attempt, mut sink, handle) = (1..20)
        .find_map(|attempt| {
            let mut sink = open(kafka, name, attempt, &short);
            sink.write(&rows(&[1])).unwrap();
            let handle = settled(|| sink.prepare(1)).ok()??;
            Some((attempt, sink, handle))
        })
        .unwrap();
    let mut unprepared = open(kafka, name, 20, &short);
    unprepared.write(&rows(&[2])).unwrap();
    let began = std::time::Instant::now();
    is_aborted(attempt);

    // If no snapshot was committed with it, none will be.
    let error = sink.check_expiry().unwrap_err().to_string();
    assert!(error.contains("transaction_timeout_ms"), "{error}");
    // If one was, this attempt fails, and so does the next.
    let error = settled(|| sink.commit(&handle)).unwrap_err().to_string();
    assert!(error.starts_with("Kafka has aborted transaction"), "{error}");
    settled(|| sink.prepare(2)).unwrap_err();
    let mut next = open(kafka, name, 21, &[]);
    assert_eq!(settled(|| next.commit(&handle)).unwrap_err().to_string(), error);
    let mut skipping = open(kafka, name, 22, &[("lost", "skip")]);
    settled(|| skipping.commit(&handle)).unwrap();

    // An epoch that outlasts its transaction gets no handle.
    wait_for("its age", || (began.elapsed() > Duration::from_secs(4)).then_some(()));
    is_aborted(20);
    settled(|| unprepared.prepare(1)).unwrap_err();
    assert_eq!(committed(kafka, name), [0; 0]);
}

fn script(kafka: &Kafka, topic: &str, source: &str) -> String {
    format!(
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', {source});
         CREATE SINK out WITH ({}, key = 'n') AS SELECT n FROM numbers;",
        with(kafka, &[("topic", topic)])
    )
}

/// Runs a job until `is_due`, and interrupts it.
fn interrupt(local: Local, script: &str, is_due: impl Fn(&Handle) -> bool, how: fn(&Handle)) {
    let handle = Handle::default();
    thread::scope(|scope| {
        let job = scope.spawn(|| run(local, script, &handle));
        wait_for("progress", || (job.is_finished() || is_due(&handle)).then_some(()));
        how(&handle);
        assert_eq!(job.join().unwrap().unwrap(), Outcome::Stopped);
    });
}

pub(super) fn interrupted_runs_show_each_row_once(kafka: &Kafka, name: &str) {
    kafka.create_topic(name, 3);
    let store = tempfile::tempdir().unwrap();
    let local = |workers| {
        let mut local = Local::new(job_id::new(name, [0xab, 0xcd]), workers);
        local.settings.epoch = Duration::from_millis(50);
        local.store = Some(store.path().to_owned());
        local
    };
    let slow = script(kafka, name, "rows = 20000, rate = 100");
    let mut epoch = 0;
    for (workers, how) in [(2, Handle::kill as fn(&Handle)), (3, Handle::kill), (1, Handle::stop)] {
        let reached = std::cell::Cell::new(0);
        let is_due = |handle: &Handle| {
            reached.set(handle.committed());
            reached.get() > epoch + 8
        };
        interrupt(local(workers), &slow, is_due, how);
        epoch = reached.get();
    }
    let before = committed(kafka, name);
    assert!(!before.is_empty() && before.is_sorted_by(|a, b| a < b), "{before:?}");
    let ended = run(local(2), &script(kafka, name, "rows = 20000"), &Handle::default());
    assert_eq!(ended.unwrap(), Outcome::Finished);
    assert!(committed(kafka, name).into_iter().eq(0..20_000));
    assert!(
        kafka
            .transactions()
            .contains_key(&format!("proffer.{name}.00000000000000ab.out.2.2.0"))
    );
}

pub(super) fn a_fresh_start_aborts_what_a_killed_run_left(kafka: &Kafka, name: &str) {
    kafka.create_topic(name, 1);
    kafka.create_topic("elsewhere", 1);
    let mut killed = [1, 7].map(|attempt| open(kafka, name, attempt, &[]));
    for sink in &mut killed {
        stage(&mut **sink, &[100]);
        stage(&mut **sink, &[101]);
    }
    let mut namesake = open(kafka, name, 9, &[("topic", "elsewhere")]);
    let handle = stage(&mut *namesake, &[5]);
    let ended = run(
        Local::new(name, 2),
        &script(kafka, name, "rows = 3"),
        &Handle::default(),
    );
    assert_eq!(ended.unwrap(), Outcome::Finished);
    settled(|| namesake.commit(&handle)).unwrap();
    assert_eq!(committed(kafka, name), [0, 1, 2]);
    assert_eq!(committed(kafka, "elsewhere"), [5]);
}

pub(super) fn a_stopped_run_outlasts_its_transactional_ids(kafka: &Kafka, name: &str) {
    kafka.create_topic(name, 1);
    let store = tempfile::tempdir().unwrap();
    let mut local = Local::new(name, 1);
    local.settings.epoch = Duration::from_millis(200);
    local.store = Some(store.path().to_owned());
    let slow = script(kafka, name, "rows = 20000, rate = 100");
    interrupt(local.clone(), &slow, |handle| handle.committed() > 3, Handle::stop);

    // The second run continues a finished one.
    for _ in 0..2 {
        kafka.forget_transactions();
        let ended = run(local.clone(), &script(kafka, name, "rows = 20000"), &Handle::default());
        assert_eq!(ended.unwrap(), Outcome::Finished);
        assert!(committed(kafka, name).into_iter().eq(0..20_000));
    }
}
