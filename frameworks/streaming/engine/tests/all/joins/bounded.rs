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
#[ignore = "run by .ci/run engine"]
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
    assert_eq!(with_restarts(&script), [SECOND; 6]);
}

/// Runs a job to its end, and restarts it with another number of workers after every 700 rows of `events`.
fn with_restarts(script: &str) -> Vec<String> {
    let plan = sql::plan(script).unwrap();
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
            return memory.rows();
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

/// A lookup in an ended side takes another path if its keys are unique and dense, or if its texts repeat.
#[test]
#[ignore = "run by .ci/run engine"]
fn every_kind_of_build_side_gives_the_same_pairs() {
    const BUILD: i64 = 5_000;
    type Key = fn(i64) -> i64;
    let keys: [(&str, Key); 5] = [
        ("id - 2000", |id| id - 2_000),
        ("CAST(id AS INT)", |id| id),
        ("id / 2", |id| id / 2),
        ("id * 1000", |id| id * 1_000),
        ("(id - 2500) * 3000000000000000", |id| {
            (id - 2_500) * 3_000_000_000_000_000
        }),
    ];
    for (key, key_of) in keys {
        let probe_key = if key.contains("INT") {
            "CAST(id - 3000 AS INT)"
        } else {
            "id - 3000"
        };
        let script = format!(
            "CREATE SOURCE b (id BIGINT, k AS {key}, few AS NULLIF('t' || CAST(id % 3 AS VARCHAR), 't0'),
                 many AS CAST(id AS VARCHAR)) WITH (connector = 'generator', kind = 'sequence', rows = {BUILD});
             CREATE SOURCE p (id BIGINT, k AS {probe_key})
             WITH (connector = 'generator', kind = 'sequence', rows = 7000, rate = 30000);
             CREATE SINK out WITH (connector = 'blackhole') AS
             SELECT p.k AS pk, b.k AS bk, few, many FROM p FULL JOIN b ON p.k = b.k"
        );
        let probes = -3_000..4_000;
        let unmatched = probes.clone().filter(|k| (0..BUILD).all(|id| key_of(id) != *k));
        let mut expected: Vec<String> = unmatched.map(|k| format!("{k} NULL NULL NULL")).collect();
        expected.extend((0..BUILD).map(|id| {
            let (k, few) = (key_of(id), ["NULL", "t1", "t2"][id as usize % 3]);
            match probes.contains(&k) {
                true => format!("{k} {k} {few} {id}"),
                false => format!("NULL {k} {few} {id}"),
            }
        }));
        expected.sort();
        let mut found = rows(&script, 1);
        found.sort();
        assert!(found == expected, "{key}");
    }
}

#[test]
fn a_join_of_two_bounded_inputs_survives_restarts() {
    let script =
        "CREATE SOURCE a (id BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1500, rate = 6000);
         CREATE SOURCE events (id BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 6000, rate = 12000);
         CREATE SINK out WITH (connector = 'files', path = '/nowhere') AS
         SELECT COUNT(*) AS pairs, COUNT(a.id) AS a, COUNT(e.id) AS e
         FROM a FULL JOIN events AS e ON a.id = e.id % 2000 + 500";
    assert_eq!(with_restarts(script), ["6500 3500 6000"]);
}

#[test]
fn short_texts_that_differ_only_in_length_or_in_their_last_byte_are_different_groups() {
    let script =
        "CREATE SOURCE n (id BIGINT, t AS REPEAT('x', CAST(id % 18 AS INT)) || REPEAT('y', CAST(id / 18 % 2 AS INT)))
         WITH (connector = 'generator', kind = 'sequence', rows = 18000);
         CREATE SINK out WITH (connector = 'blackhole') AS
         SELECT COUNT(*), MIN(n), MAX(n) FROM (SELECT t, COUNT(*) AS n FROM n GROUP BY t) AS g";
    assert_eq!(rows(script, 1), ["36 500 500"]);
}

#[test]
fn streams_with_a_constantly_false_where_join_to_no_rows() {
    let script = |condition: &str| {
        format!(
            "CREATE SOURCE n (id BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 1000);
             CREATE SINK out WITH (connector = 'blackhole') AS SELECT a.id FROM n a, n b, n c, n d WHERE {condition}"
        )
    };
    let running = start(
        &script("a.id = b.id AND b.id = c.id AND c.id = d.id AND 1 = 0"),
        1,
        None,
    );
    running.wait_for("n", 10);
    assert_eq!(running.drain(), [""; 0]);

    let error = sql::plan(&script("a.id = b.id AND 1 = 1")).unwrap_err();
    assert!(error.to_string().contains("cross join"), "{error}");
}
