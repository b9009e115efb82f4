//! Every step that drops a row counts it: by reason for the summary of a local run, and in the metrics that workers
//! report to a scheduler.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::Duration;

use proffer_stream_engine::dataflow::DroppedRows;
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::typed::{
    Collected, Context, Destination, Job, Origin, Process, Record, Side, Timestamp, Window,
};

use crate::sql_run;

const INTERVAL: &str = "l.k = r.k AND r.ts BETWEEN l.ts - INTERVAL '1' SECOND AND l.ts + INTERVAL '1' SECOND";
const WINDOWS: &str = "TUMBLE(input, ts, INTERVAL '1' SECOND)";

/// Queries that wait for the watermark. `l` has the even rows of `input`, and `r` the odd ones.
fn queries() -> Vec<String> {
    let ranked = |rank: &str| format!("SELECT id FROM (SELECT id, {rank} AS n FROM {WINDOWS}) WHERE n = 1");
    vec![
        "SELECT COUNT(*) AS n FROM input GROUP BY k, TUMBLE(ts, INTERVAL '1' SECOND)".to_owned(),
        "SELECT COUNT(*) AS n FROM input GROUP BY k, SESSION(ts, INTERVAL '1' SECOND)".to_owned(),
        format!("SELECT DISTINCT k, window_start, window_end FROM {WINDOWS}"),
        ranked("ROW_NUMBER() OVER (PARTITION BY k, window_start, window_end ORDER BY ts)"),
        "SELECT SUM(id) OVER (PARTITION BY k ORDER BY ts) AS total FROM input".to_owned(),
        format!("SELECT l.id FROM l JOIN r ON {INTERVAL}"),
        format!("SELECT l.id FROM l WHERE NOT EXISTS (SELECT 1 FROM r WHERE {INTERVAL})"),
        "SELECT a.id FROM TUMBLE(l, ts, INTERVAL '1' SECOND) AS a JOIN TUMBLE(r, ts, INTERVAL '1' SECOND) AS b
         ON a.k = b.k AND a.window_start = b.window_start AND a.window_end = b.window_end"
            .to_owned(),
        "SELECT input.id FROM input JOIN versions FOR SYSTEM_TIME AS OF input.ts AS v ON input.k = v.k".to_owned(),
        "SELECT * FROM input MATCH_RECOGNIZE (PARTITION BY k ORDER BY ts MEASURES A.id AS start_id
         PATTERN (A B) WITHIN INTERVAL '1' SECOND DEFINE B AS id > 0)"
            .to_owned(),
    ]
}

/// The number of dropped rows by the counters of the summary, and by the metrics. A source's count of rows without an
/// event time is left out, because it drops none.
fn counts(handle: &Handle) -> (u64, u64) {
    let dropped = handle
        .dropped_rows()
        .into_iter()
        .filter(|dropped| dropped.reason != DroppedRows::TIMELESS);
    let metrics = handle
        .metrics()
        .into_iter()
        .map(|(_, metrics)| metrics.late + metrics.rejected);
    (dropped.map(|dropped| dropped.rows).sum(), metrics.sum())
}

#[test]
#[ignore = "run by .ci/run engine"]
fn late_rows_and_rows_without_a_time_are_counted_also_after_a_restart() {
    let mut problems = Vec::new();
    for (query, restarts) in queries().iter().flat_map(|query| [(query, false), (query, true)]) {
        let directory = tempfile::tempdir().unwrap();
        let [input, versions, store] = ["input.json", "versions.json", "store"].map(|name| directory.path().join(name));
        fs::write(&input, "{\"id\":0,\"k\":1,\"ts\":\"1970-01-01 00:01:40\"}\n").unwrap();
        fs::write(&versions, "{\"k\":1,\"ts\":\"1970-01-01 00:01:40\"}\n").unwrap();
        fs::create_dir(&store).unwrap();
        let script = format!(
            "CREATE SOURCE input (id BIGINT, k BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '10' SECOND)
             WITH (connector = 'files', path = '{}');
             CREATE TABLE versions (k BIGINT PRIMARY KEY, ts TIMESTAMP, WATERMARK FOR ts AS ts)
             WITH (connector = 'files', path = '{}');
             CREATE VIEW l AS SELECT * FROM input WHERE id % 2 = 0;
             CREATE VIEW r AS SELECT * FROM input WHERE id % 2 = 1;
             CREATE SINK out WITH (connector = 'blackhole') AS {query}",
            input.display(),
            versions.display()
        );
        let mut job = sql_run::start(&script, 1, Some(&store));
        job.wait(&format!("the watermark of {query}"), |handle| {
            let mut metrics = handle.metrics().into_iter();
            metrics.any(|(step, metrics)| step == "out" && metrics.watermark_ms > Some(50_000))
        });
        let append = || {
            let rows = "{\"id\":1,\"k\":1,\"ts\":\"1970-01-01 00:00:01\"}\n\
                        {\"id\":2,\"k\":1,\"ts\":\"1970-01-01 00:00:01.5\"}\n\
                        {\"id\":3,\"k\":1}\n";
            File::options()
                .append(true)
                .open(&input)
                .unwrap()
                .write_all(rows.as_bytes())
                .unwrap();
        };
        if restarts {
            job.handle.stop_with_savepoint();
            job.wait_for_stop();
            append();
            // With several workers, a combiner gets the rows first.
            job = sql_run::start(&script, 2, Some(&store));
        } else {
            append();
        }
        job.wait_for("input", if restarts { 3 } else { 4 });
        let handle = job.handle.clone();
        job.drain();
        if counts(&handle) != (3, 3) {
            problems.push(format!(
                "{query} (restarts: {restarts}): {:?} {:?}",
                counts(&handle),
                handle.dropped_rows()
            ));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn table_rows_that_a_join_cannot_store_are_counted() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("rows.json");
    fs::write(&path, "{\"k\":1,\"ts\":\"1970-01-01 00:00:01\"}\n{\"k\":2}\n").unwrap();
    let options = format!(
        "WITH (connector = 'files', path = '{}', bounded = TRUE)",
        path.display()
    );
    let script = format!(
        "CREATE SOURCE input (k BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts) {options};
         CREATE TABLE versions (k BIGINT PRIMARY KEY, ts TIMESTAMP, WATERMARK FOR ts AS ts) {options};
         CREATE SINK out WITH (connector = 'blackhole') AS
         SELECT input.k FROM input JOIN versions FOR SYSTEM_TIME AS OF input.ts AS v ON input.k = v.k WHERE input.k = 1"
    );
    let job = sql_run::start(&script, 1, None);
    let handle = job.handle.clone();
    assert_eq!(job.end()["out"], ["1"]);
    let mut dropped = handle.dropped_rows().into_iter();
    let dropped = dropped
        .find(|dropped| dropped.reason == "the event time is NULL")
        .unwrap();
    assert_eq!((dropped.rows, &*dropped.first), (1, r#"{"k":2,"ts":null}"#));
}

#[derive(Record, Clone)]
struct Event {
    id: i64,
    #[record(event_time)]
    ts: Timestamp,
}

/// Rejects the first event, and emits the others to a side output.
struct Diverting;

impl Process<i64, Event> for Diverting {
    type State = ();
    type Output = Event;

    fn record(&mut self, event: &Event, (): &mut (), context: &mut Context<'_, i64, Event>) {
        match event.id {
            0 => context.reject("the first"),
            _ => context.emit_to(OTHERS, event),
        }
    }
}

const OTHERS: Side<Event> = Side::named("others");

#[test]
fn a_rust_job_counts_rejected_records_and_those_in_no_window_but_not_its_side_outputs() {
    let job = Job::new("job", |flow| {
        let events = |name| {
            let event = |id| Event {
                id,
                ts: Timestamp::from_secs(id),
            };
            flow.source(name, Origin::rows((0..3).map(event)))
                .key_by(|event| event.id)
        };
        let diverted = events("a").process(Diverting);
        diverted
            .side(OTHERS)
            .sink("others", Destination::collect(&Collected::new()));
        diverted.sink("main", Destination::collect(&Collected::new()));
        let windows = events("b").window(Window::hopping(Duration::from_secs(1), Duration::from_secs(2)));
        let first = windows
            .reduce(|first, _| first.clone())
            .map(|window| window.value.clone());
        first.sink("first", Destination::collect(&Collected::new()));
    });
    let handle = Handle::default();
    job.run_in(Local::new("job", 1), &handle).unwrap();
    let mut dropped: Vec<_> = handle
        .dropped_rows()
        .into_iter()
        .map(|dropped| (dropped.reason, dropped.rows))
        .collect();
    dropped.sort();
    assert_eq!(
        dropped,
        [
            ("a function of the job rejected the row".to_owned(), 1),
            (DroppedRows::LATE.to_owned(), 1)
        ]
    );
    assert_eq!(counts(&handle), (2, 2));
}
