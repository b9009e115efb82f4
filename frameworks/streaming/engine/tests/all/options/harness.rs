//! Jobs with real sources and sinks, which run with and without an option.

use std::fs;
use std::path::{Path, PathBuf};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use proffer_errors::with_causes;
use proffer_skip::wait::Wait;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::sql;

/// An observation of a job, or the reason why the job did not work.
pub(crate) type Observed = Result<String, String>;

/// Checks that `job` observes `expected` with these options, and something else without them. It gets them with a
/// leading comma. `ids` names them for the test `coverage`.
#[track_caller]
pub(crate) fn check(ids: &str, options: &str, expected: &str, job: impl Fn(&str) -> Observed) {
    for id in ids.split(' ') {
        assert!(options.contains(id.split_once('/').unwrap().1), "{options} lacks {id}");
    }
    assert_eq!(job(&format!(", {options}")).as_deref(), Ok(expected), "with {options}");
    assert_ne!(job("").as_deref(), Ok(expected), "without {options}");
}

pub(crate) struct Job {
    pub(crate) handle: Handle,
    thread: Option<JoinHandle<Result<Outcome, LocalError>>>,
    _store: tempfile::TempDir,
}

impl Job {
    pub(crate) fn start(script: &str, workers: usize) -> Result<Job, String> {
        let plan = sql::plan(script).map_err(|error| error.to_string())?;
        let store = tempfile::tempdir().unwrap();
        let mut local = Local::new("job", workers);
        local.settings.epoch = Duration::from_millis(20);
        local.store = Some(store.path().to_owned());
        let handle = Handle::default();
        let shared = handle.clone();
        let thread = thread::spawn(move || local.run(move || plan.graph().unwrap(), &shared));
        Ok(Job {
            handle,
            thread: Some(thread),
            _store: store,
        })
    }

    /// Waits until the job finishes, fails or reports a failure.
    pub(crate) fn finish(mut self) -> Result<(), String> {
        let thread = self.thread.take().unwrap();
        wait("the end of the job", || {
            let mut problems = self.handle.problems().into_iter().filter_map(|(_, problem)| problem);
            let failure = problems.find(|problem| problem.contains("failed"));
            failure.map(Err).or(thread.is_finished().then_some(Ok(())))
        })?;
        thread.join().unwrap().map(drop).map_err(|error| with_causes(&error))
    }

    pub(crate) fn wait_for_snapshots(&self, count: u64) {
        let last = self.handle.committed() + count;
        wait("snapshots", || (self.handle.committed() >= last).then_some(()));
    }

    pub(crate) fn drain(self) -> Result<(), String> {
        self.wait_for_snapshots(1);
        self.handle.drain();
        self.finish()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.handle.kill();
    }
}

#[track_caller]
pub(crate) fn wait<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    Wait::up_to(Duration::from_secs(60)).every_ms(2).blocking(what, poll)
}

/// Reads a bounded source, and returns its sorted rows as CSV.
pub(crate) fn read(columns: &str, options: &str) -> Observed {
    read_while(columns, options, Job::finish)
}

/// Like [`read`]. `drive` supplies the input, and ends the job.
pub(crate) fn read_while(columns: &str, options: &str, drive: impl FnOnce(Job) -> Result<(), String>) -> Observed {
    let output = tempfile::tempdir().unwrap();
    let path = output.path().display();
    let script = format!(
        "CREATE SOURCE s ({columns}) WITH ({options});
         CREATE SINK o WITH (connector = 'files', path = '{path}', format = 'csv') AS SELECT * FROM s"
    );
    drive(Job::start(&script, 1)?)?;
    Ok(lines(output.path()))
}

/// Writes expressions of `n`, which is 0 and 1, to a sink.
pub(crate) fn write(expressions: &str, options: &str) -> Result<(), String> {
    let script = format!(
        "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 2);
         CREATE SINK o WITH ({options}) AS SELECT {expressions} FROM s"
    );
    Job::start(&script, 1)?.finish()
}

/// The visible files below a directory, in order.
pub(crate) fn files(path: &Path) -> Vec<PathBuf> {
    if path.is_file() {
        return vec![path.to_owned()];
    }
    let entries = fs::read_dir(path).into_iter().flatten().flatten();
    let visible = entries.filter(|entry| !entry.file_name().to_string_lossy().starts_with('.'));
    let mut paths = Vec::from_iter(visible.flat_map(|entry| files(&entry.path())));
    paths.sort();
    paths
}

/// The sorted lines of those files, separated by spaces.
pub(crate) fn lines(path: &Path) -> String {
    let bytes = Vec::from_iter(files(path).iter().flat_map(|file| fs::read(file).unwrap()));
    let text = String::from_utf8_lossy(&bytes);
    let mut lines = Vec::from_iter(text.lines());
    lines.sort_unstable();
    lines.join(" ")
}
