//! Tests of watermarks and late rows while sources are idle.

use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use flate2::Compression;
use flate2::write::GzEncoder;

use crate::sql_run::{rows, run, start};

const MINUTE: u64 = 60_000;

/// Counts the rows of each minute.
fn counts(path: &str, more: &str) -> String {
    format!(
        "CREATE SOURCE t (at TIMESTAMP, WATERMARK FOR at AS at - INTERVAL '1' SECOND)
         WITH (connector = 'files', path = '{path}'{more});
         CREATE SINK out WITH (connector = 'blackhole') AS
         SELECT window_start, COUNT(*) AS n FROM TUMBLE(t, at, INTERVAL '1' MINUTE) GROUP BY window_start, window_end"
    )
}

fn lines(times: impl IntoIterator<Item = u64>) -> String {
    times.into_iter().fold(String::new(), |mut text, at| {
        writeln!(text, "{{\"at\":{at}}}").unwrap();
        text
    })
}

/// Moves a complete file in, last written two seconds ago. It is compressed if its name ends with `.gz`.
fn land(directory: &Path, name: &str, times: impl IntoIterator<Item = u64>) {
    let mut bytes = lines(times).into_bytes();
    if name.ends_with("gz") {
        let mut packed = GzEncoder::new(Vec::new(), Compression::fast());
        packed.write_all(&bytes).unwrap();
        bytes = packed.finish().unwrap();
    }
    let hidden = directory.join(format!(".{name}"));
    let mut file = fs::File::create(&hidden).unwrap();
    file.write_all(&bytes).unwrap();
    file.set_modified(SystemTime::now() - Duration::from_secs(2)).unwrap();
    fs::rename(hidden, directory.join(name)).unwrap();
}

fn append(path: &Path, times: impl IntoIterator<Item = u64>) {
    let mut log = fs::File::options().create(true).append(true).open(path).unwrap();
    log.write_all(lines(times).as_bytes()).unwrap();
}

/// Six rows in one minute, the last of which closes the previous window.
fn minute(number: u64) -> impl Iterator<Item = u64> {
    (0..6).map(move |row| number * MINUTE + row * 10_000)
}

#[test]
fn a_log_that_pauses_for_longer_than_it_may_loses_no_row() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.json");
    fs::write(&path, lines([1_000, 2_000])).unwrap();
    let running = start(&counts(path.to_str().unwrap(), ", idle_ms = 10"), 2, None);
    running.wait_for("t", 2);
    // The pause itself is under test.
    let since = Instant::now();
    running.wait("the end of the pause", |_| {
        since.elapsed() >= Duration::from_millis(100)
    });
    append(&path, [3_000, MINUTE + 1, 2 * MINUTE + 1_001]);
    running.wait_for("t", 5);
    assert_eq!(running.drain(), ["0 3", "120000 1", "60000 1"]);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn files_that_land_close_their_windows_and_those_that_land_together_lose_no_row() {
    let cases = ["json", "json.gz"].into_iter().flat_map(|kind| [(kind, 1), (kind, 3)]);
    std::thread::scope(|scope| {
        for (kind, workers) in cases {
            scope.spawn(move || {
                let dir = tempfile::tempdir().unwrap();
                let running = start(&counts(dir.path().join("*").to_str().unwrap(), ""), workers, None);
                running.wait("an epoch", |handle| handle.committed() > 1);
                for burst in [0..1, 1..2, 2..8, 8..12] {
                    let windows = burst.end - 1;
                    burst.for_each(|number| land(dir.path(), &format!("{number}.{kind}"), minute(number)));
                    running.wait_for("t", 6 * (windows + 1));
                    running.wait_for("out", windows);
                }
                let rows = running.drain();
                let is_whole = rows.len() == 12 && rows.iter().all(|row| row.ends_with(" 6"));
                assert!(is_whole, "{kind}, {workers} workers: {rows:?}");
            });
        }
    });
}

#[test]
fn a_rotated_log_holds_back_no_window() {
    for (old, new) in [("a.log.1", "a.log"), ("a-2026-03-01.log", "a-2026-03-02.log")] {
        let dir = tempfile::tempdir().unwrap();
        land(dir.path(), old, minute(0));
        append(&dir.path().join(new), [5_000]);
        let running = start(&counts(dir.path().join("*").to_str().unwrap(), ""), 2, None);
        running.wait_for("t", 7);
        append(&dir.path().join(new), minute(1));
        running.wait_for("out", 1);
        assert_eq!(running.drain(), ["0 7", "60000 6"]);
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_slow_log_beside_others_is_named_and_loses_no_row() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    let running = start(&counts(path("*.log").to_str().unwrap(), ""), 3, None);
    append(&path("web1.log"), [0, 5_000]);
    running.wait_for("t", 2);
    // One overlaps the slow log. The other continues it, but then grows.
    append(&path("web2.log"), (0..4).flat_map(minute));
    append(&path("web3.log"), [6_000]);
    running.wait_for("t", 27);
    append(&path("web3.log"), [3 * MINUTE + 50_000]);
    append(&path("web1.log"), [20_000]);
    let stalls = || {
        let troubles = running.handle.problems().into_iter();
        let stalls = troubles.filter(|(step, _)| step == "event time of t");
        stalls.map(|(_, text)| text).collect::<Vec<_>>()
    };
    running.wait("a stall", |_| !stalls().is_empty());
    let expected = format!(
        "stalled at 1970-01-01T00:00:19Z: file {} has no newer rows, while other input is ahead; \
         set the source option idle_ms to stop waiting for it",
        path("web1.log").display()
    );
    assert_eq!(stalls(), [Some(expected)]);
    append(&path("web1.log"), [30_000, 3 * MINUTE + 50_000]);
    running.wait("the end of the stall", |_| stalls().last() == Some(&None));
    assert_eq!(running.drain(), ["0 11", "120000 6", "180000 8", "60000 6"]);
}

#[test]
fn workers_without_files_hold_back_no_window() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.json");
    fs::write(&path, lines([0, 1, MINUTE + 1_000])).unwrap();
    let running = start(&counts(path.to_str().unwrap(), ""), 4, None);
    running.wait_for("out.window", 1);
    assert_eq!(running.drain(), ["0 2", "60000 1"]);
}

#[test]
fn a_source_that_rests_holds_back_no_other() {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    for (name, times) in [("quiet", vec![5]), ("busy", vec![0, 1, MINUTE + 1_000])] {
        fs::write(path(name), lines(times)).unwrap();
    }
    let source = |name: &str| {
        format!(
            "CREATE SOURCE {name} (at TIMESTAMP, WATERMARK FOR at AS at - INTERVAL '1' SECOND)
             WITH (connector = 'files', path = '{}', idle_ms = 10);",
            path(name)
        )
    };
    let script = format!(
        "{}{}
         CREATE VIEW both AS SELECT at FROM quiet UNION ALL SELECT at FROM busy;
         CREATE SINK out WITH (connector = 'blackhole') AS
         SELECT window_start, COUNT(*) AS n FROM TUMBLE(both, at, INTERVAL '1' MINUTE) GROUP BY window_start, window_end",
        source("quiet"),
        source("busy")
    );
    for workers in [1, 2] {
        let running = start(&script, workers, None);
        running.wait_for("out.window", 1);
        assert_eq!(running.drain(), ["0 3", "60000 1"], "{workers} workers");
    }
}

/// Lateness must depend only on the data, because users test their scripts with files.
#[test]
#[ignore = "run by .ci/run engine"]
fn the_same_file_has_the_same_late_rows_in_every_run() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.json");
    // One row every 20 ms for ten minutes, and one that is five minutes late.
    let times = (0..30_000).map(|row| row * 20);
    let (before, behind) = (times.clone().take(20_000), times.skip(20_000));
    fs::write(&path, lines(before.chain([100_000]).chain(behind))).unwrap();
    let script = counts(path.to_str().unwrap(), ", bounded = TRUE");
    let first = rows(&script, 1);
    assert_eq!(first.len(), 10);
    assert!(first.iter().all(|row| row.ends_with(" 3000")), "it is late: {first:?}");
    for _ in 0..20 {
        assert_eq!(rows(&script, 1), first);
    }
}

#[test]
fn bounded_input_closes_all_windows() {
    let dir = tempfile::tempdir().unwrap();
    for file in 0..3 {
        land(dir.path(), &format!("{file}.gz"), [file * MINUTE, file * MINUTE + 1]);
    }
    let script = counts(dir.path().join("*").to_str().unwrap(), ", bounded = TRUE, idle_ms = 1");
    for workers in [1, 2, 5] {
        assert_eq!(
            run(&script, workers)["out"],
            ["0 2", "120000 2", "60000 2"],
            "{workers} workers"
        );
    }
}

const YEAR_2099: u64 = 4_070_908_800_000;

#[test]
#[ignore = "run by .ci/run engine"]
fn a_row_in_the_future_makes_no_other_late() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.json");
    append(&path, [YEAR_2099]);
    let running = start(&counts(path.to_str().unwrap(), ""), 2, None);
    running.wait_for("t", 1);
    append(&path, minute(0).chain([YEAR_2099]));
    running.wait_for("t", 8);
    append(&path, minute(1));
    running.wait_for("out", 1);
    let counted = running.handle.dropped_rows();
    assert_eq!((&*counted[0].reason, counted[0].rows), ("far in the future", 2));
    assert_eq!(running.drain(), ["0 6", "4070908800000 2", "60000 6"]);
}

#[test]
fn data_with_future_dates_closes_its_windows() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("t.json");
    append(&path, (0..3).map(|number| YEAR_2099 + number * 60 * MINUTE));
    let running = start(&counts(path.to_str().unwrap(), ""), 2, None);
    running.wait_for("out", 2);
    assert_eq!(running.drain().len(), 3);
}
