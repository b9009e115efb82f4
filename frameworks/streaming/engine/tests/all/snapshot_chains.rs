//! Tests of the bytes that snapshots write, and of the memory that a restored one keeps.

mod large_state;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::batch::RecordBatch;
use proffer_stream_engine::dataflow::{Body, Edge, Graph, Vertex, rejected_schema};
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::operators::{Operator, OperatorError, Output};
use proffer_stream_engine::sql;
use proffer_stream_engine::state::manifest::{Manifest, attempt_of};
use proffer_stream_engine::state::store::Store;
use proffer_stream_engine::state::{Part, Writer};

use crate::memory::Memory;
use crate::sql_run;
use crate::updates::left;

/// Runs an attempt until `is_done`, and returns the manifest of its savepoint.
fn attempt(
    store: &Path,
    workers: usize,
    graph: impl Fn() -> Graph + Send + Sync + 'static,
    mut is_done: impl FnMut(&Handle) -> bool,
) -> Manifest {
    let (mut local, handle) = (Local::new("job", workers), Handle::default());
    (local.settings.epoch, local.store) = (Duration::from_millis(1), Some(store.to_owned()));
    thread::scope(|scope| {
        let job = scope.spawn(|| local.run(graph, &handle).unwrap());
        Wait::up_to(Duration::from_secs(120))
            .every_ms(2)
            .blocking("the attempt", || {
                let is_over = job.is_finished() || !handle.metrics().is_empty() && is_done(&handle);
                is_over.then_some(()).ok_or_else(|| format!("{:?}", handle.metrics()))
            });
        handle.stop_with_savepoint();
    });
    let path = fs::read_to_string(store.join("job.current")).unwrap();
    Store::open(store.to_str().unwrap())
        .unwrap()
        .read_manifest(&path)
        .unwrap()
}

/// The counters of all instances of [`Log`].
#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    bases: u32,
    restored: u32,
    written: u32,
}

/// An operator whose state is a counter in key group 0. Each delta has the next number, and a base has `padding` too.
#[derive(Debug)]
struct Log {
    padding: usize,
    count: Option<u32>,
    seen: Arc<Mutex<Seen>>,
}

impl Operator for Log {
    fn owns(&mut self, groups: Range<usize>) {
        self.count = groups.contains(&0).then_some(0);
    }

    fn batch(&mut self, _: usize, _: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn snapshot(&mut self, writer: &mut Writer) -> Result<(), OperatorError> {
        let Some(count) = &mut self.count else { return Ok(()) };
        *count += 1;
        let (seen, padding) = (
            &mut *self.seen.lock().unwrap(),
            usize::from(writer.is_base()) * self.padding,
        );
        (seen.written, seen.bases) = (*count, seen.bases + u32::from(writer.is_base()));
        writer.block(0, |bytes| {
            bytes.extend_from_slice(&count.to_le_bytes());
            bytes.extend_from_slice(&vec![1; padding]);
        });
        Ok(())
    }

    fn restore(&mut self, part: &Part<'_>) -> Result<(), OperatorError> {
        for (_, block) in &part.blocks {
            let number = u32::from_le_bytes(*block.first_chunk().unwrap());
            assert!(
                part.base || Some(number - 1) == self.count,
                "{number} after {:?}",
                self.count
            );
            (self.count, self.seen.lock().unwrap().restored) = (Some(number), number);
        }
        Ok(())
    }

    fn continue_snapshot(&mut self) -> bool {
        true
    }
}

fn log_graph(version: u32, padding: usize, seen: &Arc<Mutex<Seen>>) -> impl Fn() -> Graph + Send + Sync + use<> {
    let seen = Arc::clone(seen);
    let script = format!(
        "SET planner_version = {version}; CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', rate = 0.001);
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s"
    );
    let plan = sql::plan(&script).unwrap();
    move || {
        let (mut graph, seen, count) = (plan.graph().unwrap(), Arc::clone(&seen), None);
        let operators: Vec<Box<dyn Operator>> = vec![Box::new(Log { padding, count, seen })];
        graph.add(Vertex {
            name: "log".to_owned(),
            inputs: vec![Edge::forward(0)],
            outputs: vec![rejected_schema()],
            body: Body::Operator { operators },
        });
        graph
    }
}

/// Runs an attempt that writes `snapshots` more parts, after it has restored all earlier ones.
fn write_log(store: &Path, version: u32, workers: usize, snapshots: u32, seen: &Arc<Mutex<Seen>>) -> (u32, Manifest) {
    let before = *seen.lock().unwrap();
    let is_done = |_: &Handle| seen.lock().unwrap().written >= before.written + snapshots;
    let manifest = attempt(store, workers, log_graph(version, 16 << 20, seen), is_done);
    let after = *seen.lock().unwrap();
    assert_eq!(after.restored, before.written);
    (after.bases - before.bases, manifest)
}

#[test]
#[ignore = "run by .ci/run engine"]
fn small_changes_and_restarts_do_not_rewrite_a_large_state() {
    let (store, seen) = (tempfile::tempdir().unwrap(), Arc::default());
    let (bases, manifest) = write_log(store.path(), 3, 1, 140, &seen);
    assert_eq!(bases, 1);
    let files = fs::read_dir(store.path().join("job/attempt-1")).unwrap().count();
    assert!(manifest.parts.len() < 30 && files < 40, "{files} files: {manifest:?}");
    assert_eq!(write_log(store.path(), 3, 1, 10, &seen).0, 0);
    // Other workers get other key groups.
    assert_eq!(write_log(store.path(), 3, 2, 10, &seen).0, 1);
    assert_eq!(write_log(store.path(), 3, 2, 1, &seen).0, 0);
}

#[test]
fn the_snapshots_of_older_planner_versions_stay_readable_for_older_releases() {
    let (store, seen) = (tempfile::tempdir().unwrap(), Arc::default());
    for _ in 0..2 {
        let (bases, manifest) = write_log(store.path(), 2, 1, 10, &seen);
        let is_plain = manifest.parts.iter().all(|part| !part.participant.contains('\n'));
        assert!(bases > 0 && is_plain, "{manifest:?}");
    }
}

/// Each attempt changes a few rows. The net output of all attempts must be that of one run over all rows.
#[test]
#[ignore = "run by .ci/run engine"]
fn sql_steps_continue_their_snapshots() {
    let directory = tempfile::tempdir().unwrap();
    let (path, store) = (directory.path().join("t.json"), directory.path().join("store"));
    let script = |options: &str| {
        let options = format!("connector = 'files', path = '{}'{options}", path.display());
        format!(
            "CREATE TABLE t (id BIGINT PRIMARY KEY, v BIGINT) WITH ({options});
             CREATE SOURCE s (id BIGINT, v BIGINT) WITH ({options});
             CREATE VIEW groups AS SELECT id % 100 AS g, MAX(v) AS top, COUNT(DISTINCT v) AS n FROM t GROUP BY id % 100;
             CREATE VIEW seen AS SELECT DISTINCT id, v FROM s;
             CREATE SINK out WITH (connector = 'blackhole') AS
             SELECT seen.id, seen.v, top, n FROM groups JOIN seen ON g = seen.id;"
        )
    };
    let memories = BTreeMap::from([("out".to_owned(), Memory::default())]);
    let mut bases: BTreeMap<(String, usize), BTreeSet<Option<u64>>> = BTreeMap::new();
    let changes = [(0..2_000, 0), (5..8, 9_000), (6..9, -9_000), (5..7, 0)];
    for (ids, offset) in changes {
        let (count, mut text) = (ids.clone().count() as u64, String::new());
        ids.for_each(|id| writeln!(text, "{{\"id\":{id},\"v\":{}}}", id + offset).unwrap());
        let mut file = fs::File::options().create(true).append(true).open(&path).unwrap();
        file.write_all(text.as_bytes()).unwrap();
        let (plan, memories) = (sql::plan(&script("")).unwrap(), memories.clone());
        let has_read = |handle: &Handle| {
            let sources = handle
                .metrics()
                .into_iter()
                .filter(|(name, _)| name == "s" || name == "t");
            sources.map(|(_, metrics)| metrics.rows_in).sum::<u64>() == 2 * count
        };
        let manifest = attempt(&store, 2, move || sql_run::graph(&plan, &memories), has_read);
        for part in manifest.parts.iter().filter(|part| part.base && part.length > 1_000) {
            let attempts = bases.entry((part.participant.clone(), part.worker)).or_default();
            attempts.insert(attempt_of(&part.path));
        }
    }
    // The deltas of the first attempt may make one more base due.
    let is_continued = bases.values().all(|attempts| attempts.len() <= 2);
    assert!(bases.len() >= 8 && is_continued, "{bases:?}");
    let expected = sql_run::rows(&script(", bounded = TRUE"), 1);
    assert!(expected.len() > 100);
    assert_eq!(left(&memories["out"].rows()), expected);
}

/// It measures the process, so it runs itself in a new one.
#[cfg(target_os = "linux")]
#[test]
fn the_restored_snapshot_is_released() {
    const IS_ALONE: &str = "PROFFER_TEST_IS_ALONE";
    const STATE_BYTES: usize = 96 << 20;
    if std::env::var_os(IS_ALONE).is_none() {
        let mut command = std::process::Command::new(std::env::current_exe().unwrap());
        let output = command.arg("the_restored_snapshot_is_released").env(IS_ALONE, "1");
        let output = output.output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        return assert!(printed.contains(" 1 passed"), "{printed}");
    }
    let (store, seen) = (tempfile::tempdir().unwrap(), Arc::default());
    attempt(store.path(), 1, log_graph(3, STATE_BYTES, &seen), |_| true);
    let mut heap_kib = 0;
    attempt(store.path(), 1, log_graph(3, STATE_BYTES, &seen), |_| {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
        heap_kib = line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap();
        true
    });
    assert!(seen.lock().unwrap().restored > 0);
    assert!(heap_kib << 10 < STATE_BYTES * 3 / 4, "{heap_kib} KiB");
}
