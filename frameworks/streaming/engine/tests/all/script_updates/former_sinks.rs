//! Updates that rename or drop a sink while the snapshot has its staged output.

use std::fs;
use std::path::Path;

use proffer_stream_engine::batch::RecordBatch;
use proffer_stream_engine::connect::{ConnectError, Sink};
use proffer_stream_engine::dataflow::{Body, Graph};
use tempfile::TempDir;

use super::job::Job;

/// The targets that [`check`] writes to.
pub(crate) const TARGETS: [&str; 6] = ["t0", "t1", "t2", "t3", "t4", "t5"];

/// A sink whose commits never return, so that every snapshot has its handles.
#[derive(Debug)]
struct Stalled {
    sink: Box<dyn Sink>,
    /// True if the commit reaches the target, and only the response is lost.
    commits: bool,
}

impl Sink for Stalled {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        self.sink.write(batch)
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.sink.prepare(epoch)
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        if self.commits {
            self.sink.commit(handle)?;
            self.commits = false;
        }
        Err(ConnectError::Busy)
    }

    fn sweep(&mut self) -> Result<(), ConnectError> {
        self.sink.sweep()
    }
}

fn stall(graph: &mut Graph) {
    for mut vertex in std::mem::take(graph).into_vertices() {
        if let Body::Sink { open } = &mut vertex.body
            && vertex.name != "seen"
        {
            let commits = vertex.name.starts_with("committed");
            let inner = std::mem::replace(open, Box::new(|_| Err(ConnectError::Busy)));
            *open = Box::new(move |context| {
                Ok(Box::new(Stalled {
                    sink: inner(context)?,
                    commits,
                }))
            });
        }
        graph.add(vertex);
    }
}

pub(crate) fn number(record: &str) -> i64 {
    serde_json::from_str::<serde_json::Value>(record).unwrap()["n"]
        .as_i64()
        .unwrap()
}

fn files(path: &Path) -> String {
    format!("connector = 'files', path = '{}'", path.display())
}

fn published(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().map(Result::unwrap);
    let entries = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let text: String = entries.map(|entry| fs::read_to_string(entry.path()).unwrap()).collect();
    text.lines().map(str::to_owned).collect()
}

pub(crate) fn numbers(directory: &Path) -> Vec<i64> {
    published(directory).iter().map(|record| number(record)).collect()
}

fn sink(name: &str, options: &str) -> String {
    format!("CREATE SINK {name} WITH ({options}) AS SELECT n FROM input;")
}

/// A job that copies numbers to its sinks. The sink `seen` shows which of them are in a snapshot.
struct Copying {
    job: Job,
    root: TempDir,
    written: i64,
}

impl Copying {
    /// Starts a job whose sinks have staged the number 1.
    fn stalled(sinks: &str) -> Copying {
        let mut copying = Copying {
            job: Job::new(),
            root: TempDir::new().unwrap(),
            written: 0,
        };
        fs::create_dir(copying.root.path().join("input")).unwrap();
        copying.job.resume.omit_script = true;
        copying.run(sinks, stall);
        copying
    }

    /// Runs these sinks until the next number is in a snapshot. Like the scheduler, it remembers the script.
    fn run(&mut self, sinks: &str, edit: fn(&mut Graph)) {
        let [input, seen] = ["input", "seen"].map(|name| self.root.path().join(name));
        let script = format!(
            "CREATE SOURCE input (n BIGINT) WITH ({}); {} {sinks}",
            files(&input.join("*")),
            sink("seen", &files(&seen))
        );
        self.job.kill();
        self.written += 1;
        fs::write(
            input.join(format!("{}.json", self.written)),
            format!("{{\"n\":{}}}\n", self.written),
        )
        .unwrap();
        self.job.start_edited(&script, 2, edit);
        self.job.wait_for(&true, || numbers(&seen).contains(&self.written));
        self.job.resume.previous = Some(proffer_stream_engine::update::Script::new(script, false));
    }

    fn update(&mut self, sinks: &str) {
        self.run(sinks, |_| {});
    }
}

/// Checks a connector, given the options of a sink for each of the [`TARGETS`], and a reader of its column `n`.
pub(crate) fn check(options: impl Fn(&str) -> String, read: impl Fn(&str) -> Vec<i64>) {
    let sinks = |names: &[&str]| -> String {
        names
            .iter()
            .zip(TARGETS)
            .map(|(name, target)| sink(name, &options(target)))
            .collect()
    };
    let rows = || {
        TARGETS.map(|target| {
            let mut rows = read(target);
            rows.sort_unstable();
            rows
        })
    };
    let mut copying = Copying::stalled(&sinks(&[
        "a",
        "b",
        "committed",
        "committed_dropped",
        "dropped",
        "moved",
    ]));
    copying
        .job
        .wait_for(&[vec![], vec![], vec![1], vec![1], vec![], vec![]], rows);
    let elsewhere = copying.root.path().join("elsewhere");
    copying.update(&(sinks(&["b", "c", "renamed"]) + &sink("moved", &files(&elsewhere))));
    copying
        .job
        .wait_for(&[vec![1, 2], vec![1, 2], vec![1, 2], vec![1], vec![1], vec![1]], rows);
    copying.job.wait_for(&vec![2], || numbers(&elsewhere));
}

#[test]
fn renamed_and_dropped_file_sinks_commit_their_output_once() {
    let root = TempDir::new().unwrap();
    check(
        |target| files(&root.path().join(target)),
        |target| numbers(&root.path().join(target)),
    );
}

#[test]
fn a_dropped_sink_publishes_its_open_file() {
    let (mut copying, target) = (Copying::stalled(""), TempDir::new().unwrap());
    copying.update(&sink("out", &format!("{}, roll_ms = 3600000", files(target.path()))));
    assert!(published(target.path()).is_empty());
    copying.update("");
    assert_eq!(numbers(target.path()), [2]);
}

#[cfg(feature = "postgres")]
mod postgres {
    use proffer_test_postgres::Postgres;

    use super::*;

    #[test]
    #[ignore = "run by .ci/run databases"]
    fn renamed_and_dropped_sinks_commit_their_output_once() {
        let Some(postgres) = Postgres::builder().password("s3cret").start() else {
            return;
        };
        postgres.run(
            &TARGETS
                .map(|table| format!("CREATE TABLE {table} (n bigint);"))
                .concat(),
        );
        check(
            |table| format!("{}, table = '{table}'", postgres.options()),
            |table| {
                postgres
                    .run(&format!("TABLE {table}"))
                    .lines()
                    .map(|n| n.parse().unwrap())
                    .collect()
            },
        );
    }

    #[test]
    #[ignore = "run by .ci/run databases"]
    fn a_renamed_sink_emits_the_dead_letters_of_its_staged_output() {
        let Some(postgres) = Postgres::start() else { return };
        postgres.run("CREATE TABLE t (n bigint CHECK (n > 1))");
        let (options, dead) = (format!("{}, table = 't'", postgres.options()), TempDir::new().unwrap());
        let mut copying = Copying::stalled(&sink("a", &options));
        let renamed = sink("b", &format!("{options}, dead_letter = 'dead'"));
        copying.update(&format!("CREATE SINK dead WITH ({}); {renamed}", files(dead.path())));
        copying.job.wait_for(&("2\n".to_owned(), 1), || {
            (postgres.run("TABLE t"), published(dead.path()).len())
        });
    }
}
