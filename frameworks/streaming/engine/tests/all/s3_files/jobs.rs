//! Tests of whole jobs with S3: kills, rescaling, outages, event time, and other programs as readers of the output.

use std::path::Path;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use super::store::{Bucket, SECRET};
use crate::files::reader::{Reader, open_sink, stage, wait_for, word};
use crate::script_updates::former_sinks;

fn start(script: &str, workers: usize, store: &Path) -> (Handle, JoinHandle<Outcome>) {
    let plan = sql::plan(script).unwrap_or_else(|error| panic!("{error}"));
    let mut local = Local::new("job", workers);
    local.settings.epoch = Duration::from_millis(100);
    local.store = Some(store.to_owned());
    let (handle, graph) = (Handle::default(), move || plan.graph().unwrap());
    (
        handle.clone(),
        thread::spawn(move || local.run(graph, &handle).unwrap()),
    )
}

/// Waits until a vertex has reported a problem since the first `seen` reports.
fn wait_for_problem(handle: &Handle, seen: usize, vertex: &str) -> String {
    wait_for(vertex, || {
        let mut reports = handle.problems().into_iter().skip(seen);
        reports.find_map(|(name, problem)| problem.filter(|_| name.starts_with(vertex)))
    })
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_job_waits_for_a_store_that_is_down_and_copies_each_row_once() {
    let (Some(bucket), store) = (Bucket::create(), tempfile::tempdir().unwrap()) else {
        return;
    };
    let put = |object: i64| {
        let rows = (object * 500..object * 500 + 500).map(|n| format!("{n},{}\n", word(n)));
        bucket.put(&format!("in/{object}.csv"), rows.collect::<String>());
    };
    let script = format!(
        "CREATE SOURCE input (n BIGINT, word VARCHAR) WITH ({}); CREATE SINK output WITH ({}) AS SELECT * FROM input",
        bucket.with("in/*.csv", &[("format", "csv"), ("list_interval_ms", "100")]),
        bucket.with("out", &[])
    );
    (0..10).for_each(put);
    bucket.proxy.set_down(true);
    let (handle, job) = start(&script, 2, store.path());
    for (vertex, action) in [("input", "failed to list s3://"), ("output", "failed to list s3://")] {
        let problem = wait_for_problem(&handle, 0, vertex);
        assert!(problem.starts_with(action) && !problem.contains(SECRET), "{problem}");
    }
    bucket.proxy.set_down(false);
    wait_for("the first upload", || (bucket.proxy.count("put /") > 0).then_some(()));
    let seen = handle.problems().len();
    bucket.proxy.set_down(true);
    (10..15).for_each(put);
    wait_for_problem(&handle, seen, "input");
    bucket.proxy.set_down(false);
    wait_for("output", || bucket.keys("out/").pop());
    handle.kill();
    job.join().unwrap();

    (15..20).for_each(put);
    let (handle, job) = start(&script, 3, store.path());
    wait_for("the start", || handle.metrics().pop());
    handle.drain();
    assert_eq!(job.join().unwrap(), Outcome::Finished);
    Reader::new(&bucket.options("out", &[])).expect_rows(0..10_000);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn objects_that_wait_for_a_reader_hold_back_event_time() {
    let Some(bucket) = Bucket::create() else { return };
    for object in 0..20 {
        bucket.put(
            &format!("in/{object:02}.json"),
            format!("{{\"at\":\"2026-03-01T10:{:02}:00Z\"}}\n", 30 - object),
        );
    }
    let script = format!(
        "CREATE SOURCE input (at TIMESTAMP, WATERMARK FOR at AS at) WITH ({});
         CREATE SINK output WITH (connector = 'blackhole') AS
         SELECT COUNT(*) FROM TABLE(TUMBLE(TABLE input, DESCRIPTOR(at), INTERVAL '1' MINUTE)) GROUP BY window_start, window_end",
        bucket.with("in", &[])
    );
    let job = crate::sql_run::start(&script, 2, None);
    // The last window stays open.
    job.wait_for("output.memory", 19);
    assert_eq!(job.drain(), ["1"; 20]);
}

#[test]
fn stopping_a_job_deletes_its_uncommitted_objects() {
    let Some(bucket) = Bucket::create() else { return };
    let script = format!(
        "CREATE SOURCE input (n BIGINT) WITH (connector = 'generator', rate = 20);
         CREATE SINK out WITH ({}) AS SELECT * FROM input",
        bucket.with("out", &[])
    );
    let mut abandoned = open_sink(&bucket.options("out", &[]), "job", 1);
    let store = tempfile::tempdir().unwrap();
    let (handle, job) = start(&script, 1, store.path());
    stage(&mut *abandoned, 0..1);
    wait_for("output", || bucket.keys("out/").pop());
    handle.stop_with_savepoint();
    assert_eq!(job.join().unwrap(), Outcome::Stopped);
    wait_for("the sweep", || bucket.keys("_staging/").is_empty().then_some(()));
}

#[cfg(feature = "parquet")]
pub(super) mod parquet {
    use std::process::Command;

    use tempfile::TempDir;

    use super::*;

    const ROWS: usize = 6_000;
    /// The values of the partition column, and how they are read back. An empty string is read as NULL.
    const LANDS: [(&str, &str); 6] = [
        ("'AT'", "AT"),
        ("'Zürich 10:30'", "Zürich 10:30"),
        ("'../a=b%2F+&'", "../a=b%2F+&"),
        ("'NULL'", "NULL"),
        ("''", "none"),
        ("NULL", "none"),
    ];

    /// Writes partitioned Parquet with kills and rescaling. Returns a local copy of the bucket.
    fn write_with_kills(bucket: &Bucket) -> TempDir {
        let cases: String = (0..)
            .zip(LANDS)
            .map(|(n, (value, _))| format!(" WHEN {n} THEN {value}"))
            .collect();
        let script = format!(
            "CREATE SOURCE input (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = {ROWS}, splits = 3, rate = 2000);
             CREATE SINK output WITH ({}) AS SELECT n, CASE n % 6{cases} END AS land FROM input",
            bucket.with("out", &[("format", "parquet"), ("partition_by", "land")])
        );
        let directory = tempfile::tempdir().unwrap();
        let store = directory.path().join("snapshots");
        // Each kill follows another kind of request: a copy, an upload, a deletion.
        for (workers, request) in [
            (2, "x-amz-copy-source:"),
            (1, "put /"),
            (3, "delete /"),
            (2, "x-amz-copy-source:"),
        ] {
            let before = bucket.proxy.count(request);
            let (handle, job) = start(&script, workers, &store);
            wait_for(request, || {
                (bucket.proxy.count(request) > before + 14 || job.is_finished()).then_some(())
            });
            handle.kill();
            job.join().unwrap();
        }
        assert_eq!(start(&script, 1, &store).1.join().unwrap(), Outcome::Finished);
        bucket.call::<()>("download", &[directory.path().to_str().unwrap()]);
        directory
    }

    fn expected() -> Vec<String> {
        (0..ROWS).map(|n| format!("{n} {}", LANDS[n % 6].1)).collect()
    }

    #[test]
    #[ignore = "run by .ci/run engine"]
    pub(in super::super) fn duckdb_reads_each_row_once_after_kills_and_rescaling() {
        let Some(bucket) = Bucket::create() else { return };
        let copy = write_with_kills(&bucket);
        let query = format!(
            "SELECT n || ' ' || coalesce(land, 'none') FROM read_parquet('{}/out/**', hive_partitioning = true) ORDER BY n",
            copy.path().display()
        );
        assert!(bucket.call::<Vec<String>>("query", &[&query]) == expected());
    }

    #[test]
    #[ignore = "run by .ci/run long"]
    fn spark_reads_each_row_once_after_kills_and_rescaling() {
        let Some(bucket) = Bucket::create() else { return };
        let Some(home) = std::env::var_os("SPARK_HOME") else {
            return proffer_skip::skip!("SPARK_HOME is not set");
        };
        let copy = write_with_kills(&bucket);
        let query = format!(
            "SELECT n || ' ' || coalesce(land, 'none') FROM parquet.`{}/out` ORDER BY n",
            copy.path().display()
        );
        let output = Command::new(Path::new(&home).join("bin/spark-sql"))
            .args([
                "--master",
                "local[1]",
                "--conf",
                "spark.ui.enabled=false",
                "-S",
                "-e",
                &query,
            ])
            .envs([("SPARK_LOCAL_IP", "127.0.0.1"), ("LC_ALL", "C.UTF-8")])
            .current_dir(&copy)
            .output()
            .unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        let rows = String::from_utf8(output.stdout).unwrap();
        assert!(rows.lines().eq(expected()), "{rows:.500}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn renamed_and_dropped_sinks_commit_their_output_once() {
    let Some(bucket) = Bucket::create() else { return };
    let copy = tempfile::tempdir().unwrap();
    let read = |target: &str| {
        bucket.call::<()>("download", &[copy.path().to_str().unwrap(), target]);
        former_sinks::numbers(&copy.path().join(target))
    };
    former_sinks::check(|target| bucket.with(target, &[]), read);
}
