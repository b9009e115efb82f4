//! State that outlives a change of the TTL, of the format, or of the shape of a key's sessions and versions.

use std::fs;

use proffer_stream_engine::batch::{BEGINNING, EventTime};

use super::cases::script;
use super::driver::{Driver, Epoch, Rows};

/// The row `id` of the key 1, at a time in milliseconds.
fn row(id: i64, time: i64) -> Rows {
    Rows {
        hot_key: Some(1),
        offset_ms: time,
        ..Rows::new(id..id + 1, 0)
    }
}

/// Runs an epoch in which only `source` has rows.
fn run(driver: &mut Driver<'_>, (source, rows): (&str, &[Rows]), watermark: EventTime, seconds: i64) {
    driver.run(&Epoch {
        rows: &|name| Some(if name == source { rows.to_vec() } else { Vec::new() }),
        watermark,
        seconds,
        is_base: false,
    });
}

fn final_rows(driver: Driver<'_>, seconds: i64) -> Vec<String> {
    let results = driver.finish(seconds).into_iter();
    results
        .map(|(row, count)| format!("{count} × {}", row.trim_start_matches("out: ")))
        .collect()
}

const COUNTS: &str = "SELECT k, COUNT(*) AS n FROM a GROUP BY k";
const LEFT_JOIN: &str = "SELECT a.id, b.id AS partner FROM a LEFT JOIN b ON a.k = b.k";

#[test]
fn expired_state_stays_expired_when_the_ttl_is_added_or_removed() {
    for (query, source, expected) in [(COUNTS, "a", vec!["1 × 1 1"]), (LEFT_JOIN, "b", vec![])] {
        let (with, without) = (
            script("with", &format!("SET state_ttl = '1 s'; {query}")),
            script("without", query),
        );
        for last in [&with, &without] {
            let mut driver = Driver::new(&without);
            run(&mut driver, ("a", &[row(0, 0)]), BEGINNING, 0);
            let mut driver = driver.restarted_as(&with);
            for seconds in [1, 9] {
                run(&mut driver, ("a", &[]), BEGINNING, seconds);
            }
            assert_eq!(driver.results.len(), 0, "{query}");
            let mut driver = driver.restarted_as(last);
            run(&mut driver, (source, &[row(1, 0)]), BEGINNING, 9);
            assert_eq!(final_rows(driver, 9), expected, "{query}");
        }
    }
}

#[test]
fn a_group_emits_its_result_in_an_epoch_that_is_longer_than_the_ttl() {
    let case = script("groups", &format!("SET state_ttl = '1 s'; {COUNTS}"));
    let mut driver = Driver::new(&case);
    driver.epoch_seconds = 10;
    run(&mut driver, ("a", &[row(0, 0)]), BEGINNING, 0);
    assert_eq!(Vec::from_iter(&driver.results), [(&"out: 1 1".to_owned(), &1)]);
    assert_eq!(final_rows(driver, 10), [""; 0]);
}

const SESSIONS: &str = "SELECT k, COUNT(DISTINCT id) AS ids FROM a GROUP BY k, SESSION(ts, INTERVAL '1' SECOND)";

#[test]
fn sessions_that_grow_and_merge_between_snapshots_are_restored() {
    let case = script("sessions", SESSIONS);
    let mut driver = Driver::new(&case);
    let many = |first: i64, time| Rows {
        ids: first..first + 300,
        ..row(0, time)
    };
    for rows in [
        &[many(0, 0), many(300, 2_500), row(600, 9_000)][..],
        &[row(601, 500)],
        &[row(602, 1_500)],
        &[row(603, 3_000)],
    ] {
        run(&mut driver, ("a", rows), BEGINNING, 0);
    }
    assert_eq!(final_rows(driver.restarted(), 0), ["1 × 1 1", "1 × 1 603"]);
}

#[test]
fn recorded_sessions_are_restored() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/state/sessions-1");
    let case = script("sessions", SESSIONS);
    let mut recorded = Driver::new(&case);
    let step = recorded
        .steps
        .iter_mut()
        .find(|step| step.name == "out.session")
        .unwrap();
    // The key 1 has rows at 1 s, 5 s and 5.5 s, and the key 2 has one.
    step.chain = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    let mut driver = recorded.restarted();
    run(&mut driver, ("a", &[row(5, 6_000)]), BEGINNING, 0);
    assert_eq!(final_rows(driver.restarted(), 0), ["1 × 1 1", "1 × 1 3", "1 × 2 1"]);
}

#[test]
fn a_forgotten_key_of_a_temporal_join_does_not_return_with_a_restore() {
    let query = "SELECT a.id, v.id AS version FROM a LEFT JOIN versions FOR SYSTEM_TIME AS OF a.ts AS v ON a.k = v.k";
    let case = script("versions", query);
    let deletion = Rows {
        are_deletions: true,
        ..row(0, 20)
    };
    for (later, expected) in [
        (None, "1 × 0 NULL"),
        (Some(row(2, 90)), "1 × 0 NULL"),
        (Some(row(2, 5)), "1 × 0 2"),
    ] {
        let mut driver = Driver::new(&case);
        run(&mut driver, ("versions", &[row(1, 10)]), BEGINNING, 0);
        run(&mut driver, ("versions", std::slice::from_ref(&deletion)), 30, 0);
        run(&mut driver, ("versions", later.as_slice()), 30, 0);
        for mut driver in [driver.restarted(), driver] {
            run(&mut driver, ("a", &[row(0, 50)]), 30, 0);
            assert_eq!(final_rows(driver, 0), [expected]);
        }
    }
}
