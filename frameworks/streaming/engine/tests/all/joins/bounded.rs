//! Joins of a stream with a bounded side, and joins that compare all pairs.

use std::collections::BTreeMap;
use std::time::Duration;
use std::{fs, thread};

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use crate::memory::Memory;
use crate::sql_run::{graph, rows, start};

/// Counts, for each second, the events with their tiers: the first 40 of 50 prices lie in one or two tiers, the others in none.
fn tiers(of_events: &str, of_tiers: &str, from: &str) -> String {
    format!(
        "CREATE SOURCE events (id BIGINT, price AS id % 50, ts AS TO_TIMESTAMP_LTZ(id, 3), WATERMARK FOR ts AS ts)
         WITH (connector = 'generator', kind = 'sequence', {of_events});
         CREATE TABLE tiers (tier BIGINT PRIMARY KEY) WITH (connector = 'generator', kind = 'sequence', {of_tiers});
         CREATE SINK out WITH (connector = 'files', path = '/nowhere') AS
         SELECT COUNT(*) AS pairs, COUNT(tier) AS tiered FROM {from} ON price < 40 AND price BETWEEN 2 * tier AND 2 * tier + 2
         GROUP BY TUMBLE(ts, INTERVAL '1' SECOND)"
    )
}

/// Each second has 20 events of each price, and 19 prices lie in two tiers.
const SECOND: &str = "1380 1180";

fn measure(handle: &Handle, step: &str, of: impl Fn(&proffer_stream_engine::dataflow::OperatorMetrics) -> u64) -> u64 {
    let measures = handle.metrics();
    let found = measures.iter().find(|(name, _)| name == step);
    found.map_or(0, |(_, measures)| of(measures))
}

#[test]
fn an_unbounded_stream_keeps_its_event_time_and_is_not_stored() {
    for from in ["events LEFT JOIN tiers", "tiers RIGHT JOIN events"] {
        let running = start(&tiers("rate = 50000", "rows = 20", from), 2, None);
        running.wait_for("out", 5);
        // One stored column of these events alone would be larger.
        running.wait("the release of the stream's rows", |handle| {
            (1..5_000 * 8).contains(&measure(handle, "out.join", |measures| measures.state_bytes))
        });
        let seconds = running.drain();
        let partial = seconds.iter().filter(|row| *row != SECOND).count();
        assert!(seconds.len() >= 5 && partial <= 1, "{seconds:?}");
    }
}

#[test]
fn restarts_before_and_after_the_end_of_the_bounded_side_change_nothing() {
    let script = tiers(
        "rows = 6000, rate = 12000",
        "rows = 20, rate = 100",
        "events LEFT JOIN tiers",
    );
    let plan = sql::plan(&script).unwrap();
    let (store, memory) = (tempfile::tempdir().unwrap(), Memory::default());
    for workers in [1, 3, 2].into_iter().cycle().take(100) {
        let mut local = Local::new("tiers", workers);
        local.settings.epoch = Duration::from_millis(10);
        local.store = Some(store.path().to_owned());
        let (plan, memories) = (plan.clone(), BTreeMap::from([("out".to_owned(), memory.clone())]));
        let handle = Handle::default();
        let outcome = thread::scope(|scope| {
            let job = scope.spawn(|| local.run(move || graph(&plan, &memories), &handle).unwrap());
            while !job.is_finished() && measure(&handle, "events", |measures| measures.rows_in) < 700 {
                thread::park_timeout(Duration::from_millis(1));
            }
            handle.stop_with_savepoint();
            job.join().unwrap()
        });
        if outcome == Outcome::Finished {
            return assert_eq!(memory.rows(), [SECOND; 6]);
        }
    }
    panic!("the job makes no progress");
}

#[test]
fn a_cross_join_that_takes_many_turns_gives_every_pair_once() {
    for join in ["CROSS JOIN n AS b", "FULL JOIN n AS b ON TRUE"] {
        let script = format!(
            "CREATE SOURCE n (id BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 400);
             CREATE SINK out WITH (connector = 'blackhole') AS SELECT COUNT(*), SUM(a.id * b.id) FROM n AS a {join}"
        );
        assert_eq!(rows(&script, 2), [format!("160000 {}", 79_800_i64.pow(2))]);
    }
}

#[test]
fn unmatched_rows_of_a_full_join_that_no_key_tells_apart_are_both_written() {
    let directory = tempfile::tempdir().unwrap();
    let script = format!(
        "CREATE SOURCE n (id BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 0);
         CREATE SINK out WITH (connector = 'files', path = '{}', operation = 'op') AS
         SELECT * FROM (SELECT COUNT(*) AS a FROM n) AS x FULL JOIN (SELECT COUNT(*) + 1 AS b FROM n) AS y ON a = b",
        directory.path().display()
    );
    let plan = sql::plan(&script).unwrap();
    let outcome = Local::new("full", 1).run(move || plan.graph().unwrap(), &Handle::default());
    assert_eq!(outcome.unwrap(), Outcome::Finished);
    let files = fs::read_dir(directory.path())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let text: String = files.filter_map(|path| fs::read_to_string(path).ok()).collect();
    assert!(
        text.contains(r#""a":0,"b":null"#) && text.contains(r#""a":null,"b":1"#),
        "{text}"
    );
}
