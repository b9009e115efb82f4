//! A job whose script can be replaced.

use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::dataflow::Graph;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::sql;
use proffer_stream_engine::update::Resume;
use tempfile::TempDir;

pub(crate) struct Job {
    pub(crate) store: TempDir,
    pub(crate) resume: Resume,
    pub(crate) handle: Handle,
    thread: Option<JoinHandle<Result<Outcome, LocalError>>>,
}

impl Job {
    pub(crate) fn new() -> Job {
        Job {
            store: TempDir::new().unwrap(),
            resume: Resume::default(),
            handle: Handle::default(),
            thread: None,
        }
    }

    /// Kills the job if it runs, and continues from its newest snapshot.
    pub(crate) fn start(&mut self, script: &str, workers: usize) {
        self.start_edited(script, workers, |_| {});
    }

    pub(crate) fn start_edited(&mut self, script: &str, workers: usize, edit: fn(&mut Graph)) {
        self.kill();
        let plan = sql::plan(script).unwrap_or_else(|error| panic!("{error}"));
        let mut local = Local::new("job", workers);
        local.settings.epoch = Duration::from_millis(30);
        local.store = Some(self.store.path().to_owned());
        local.through_bytes = true;
        self.handle = Handle::default();
        let (handle, resume) = (self.handle.clone(), self.resume.clone());
        let graph = move || {
            let mut graph = plan.graph().unwrap();
            graph.resume_with(resume.clone());
            edit(&mut graph);
            graph
        };
        self.thread = Some(thread::spawn(move || local.run(graph, &handle)));
    }

    pub(crate) fn kill(&mut self) {
        self.handle.kill();
        self.thread.take().map(|thread| thread.join().unwrap().unwrap());
    }

    /// Starts the job, which must refuse the script.
    pub(crate) fn refusal(&mut self, script: &str) -> String {
        self.start(script, 1);
        let has_ended = || self.thread.as_ref().unwrap().is_finished();
        Wait::up_to(Duration::from_secs(90)).blocking("the refusal", has_ended);
        self.thread.take().unwrap().join().unwrap().unwrap_err().to_string()
    }

    /// Waits until `found` gives `expected`, after this run has committed a snapshot.
    #[track_caller]
    pub(crate) fn wait_for<T: PartialEq + std::fmt::Debug>(&mut self, expected: &T, mut found: impl FnMut() -> T) {
        let mut restored = None;
        Wait::up_to(Duration::from_secs(90))
            .every_ms(20)
            .blocking("the rows", || {
                if self.thread.as_ref().unwrap().is_finished() {
                    panic!("the job has ended: {:?}", self.thread.take().unwrap().join());
                }
                let committed = self.handle.committed();
                let has_committed = committed > 0 && committed > *restored.get_or_insert(committed) + 1;
                match found() {
                    found if has_committed && found == *expected => Ok(()),
                    found => Err(format!(
                        "expected {expected:?}, found {found:?}; {:?}",
                        self.handle.problems()
                    )),
                }
            });
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.handle.kill();
        self.thread.take().map(JoinHandle::join);
    }
}
