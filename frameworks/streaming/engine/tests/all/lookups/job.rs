//! A job over a growing file of JSON lines. Its output and its snapshots outlive restarts.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Write as _;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::dataflow::OperatorMetrics;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::sql;
use tempfile::TempDir;

use crate::memory::Memory;
use crate::sql_run;

pub(super) struct Job {
    plan: Plan,
    /// Replace the sinks, if they all are `blackhole`.
    memories: BTreeMap<String, Memory>,
    directory: TempDir,
    pub(super) handle: Handle,
    run: Option<JoinHandle<Result<Outcome, LocalError>>>,
}

impl Job {
    /// Plans `script` after the declaration of the source `input`, which has these columns.
    pub(super) fn new(columns: &str, script: &str) -> Job {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("input.json");
        fs::write(&path, "").unwrap();
        let source = format!(
            "CREATE SOURCE input ({columns}) WITH (connector = 'files', path = '{}');",
            path.display()
        );
        let plan = sql::plan(&format!("{source}\n{script}")).unwrap_or_else(|error| panic!("{error}"));
        let memories = plan.nodes.iter().filter_map(|node| match &node.kind {
            Kind::Sink(sink) if sink.options["connector"] == "blackhole" => {
                Some((node.name.clone(), Memory::default()))
            }
            _ => None,
        });
        Job {
            memories: memories.collect(),
            plan,
            directory,
            handle: Handle::default(),
            run: None,
        }
    }

    pub(super) fn feed<T: AsRef<str>>(&self, lines: impl IntoIterator<Item = T>) {
        let text: String = lines.into_iter().map(|line| format!("{}\n", line.as_ref())).collect();
        let file = File::options()
            .append(true)
            .open(self.directory.path().join("input.json"));
        file.unwrap().write_all(text.as_bytes()).unwrap();
    }

    /// Starts the job from its latest snapshot.
    pub(super) fn start(&mut self, workers: usize) {
        let mut local = Local::new("lookups", workers);
        local.settings.epoch = Duration::from_millis(50);
        local.store = Some(self.directory.path().join("store"));
        fs::create_dir_all(self.directory.path().join("store")).unwrap();
        let (plan, memories) = (self.plan.clone(), self.memories.clone());
        let graph = move || match memories.is_empty() {
            true => plan.graph().unwrap(),
            false => sql_run::graph(&plan, &memories),
        };
        self.handle = Handle::default();
        let handle = self.handle.clone();
        self.run = Some(thread::spawn(move || local.run(graph, &handle)));
    }

    pub(super) fn kill(&mut self) {
        self.handle.kill();
        assert_eq!(self.join().unwrap(), Outcome::Stopped);
    }

    /// Processes the remaining input, and waits until the job has finished.
    pub(super) fn drain(&mut self) {
        self.wait("the end of the job", |job| {
            job.handle.drain();
            job.has_ended()
        });
        assert_eq!(self.join().unwrap(), Outcome::Finished);
    }

    pub(super) fn join(&mut self) -> Result<Outcome, LocalError> {
        self.wait("the end of the job", Job::has_ended);
        self.run.take().unwrap().join().unwrap()
    }

    fn has_ended(&self) -> bool {
        self.run.as_ref().is_none_or(JoinHandle::is_finished)
    }

    pub(super) fn wait(&self, what: &str, is_true: impl Fn(&Job) -> bool) {
        Wait::up_to(Duration::from_secs(90)).every_ms(10).blocking(what, || {
            let has_ended = self.has_ended();
            if is_true(self) {
                return Ok(());
            }
            let state = format!("{:?} {:?}", self.handle.problems(), self.handle.metrics());
            assert!(!has_ended, "the job ended before {what}: {state}");
            Err(state)
        });
    }

    /// Waits until the latest report is a problem that contains `text`, and returns it.
    pub(super) fn wait_for_problem(&self, text: &str) -> String {
        let problems = |job: &Job| job.handle.problems().into_iter().map(|(_, problem)| problem);
        self.wait(text, |job| {
            problems(job)
                .next_back()
                .flatten()
                .is_some_and(|problem| problem.contains(text))
        });
        problems(self)
            .flatten()
            .rfind(|problem| problem.contains(text))
            .unwrap()
    }

    /// Waits until the sink `out` has committed this many rows.
    pub(super) fn wait_for_rows(&self, count: usize) {
        self.wait(&format!("row {count}"), |job| job.rows("out").len() >= count);
    }

    /// The committed rows of a sink, sorted.
    pub(super) fn rows(&self, sink: &str) -> Vec<String> {
        self.memories[sink].rows()
    }

    pub(super) fn measures(&self, vertex: &str) -> OperatorMetrics {
        let mut measures = self.handle.metrics().into_iter();
        measures.find(|(name, _)| name == vertex).unwrap_or_default().1
    }

    pub(super) fn assert_recovered(&self) {
        assert_eq!(self.handle.problems().last().map(|(_, problem)| problem), Some(&None));
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.handle.kill();
        drop(self.run.take().map(JoinHandle::join));
    }
}

pub(super) fn sorted(rows: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut rows: Vec<String> = rows.into_iter().collect();
    rows.sort();
    rows
}
