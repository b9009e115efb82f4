//! Test helpers that run the example scripts and read their output.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::Duration;

use proffer_skip::wait::Wait;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::plan::Plan;
use proffer_stream_engine::sql;

const DEADLINE: Duration = Duration::from_secs(60);

/// A planned example script.
pub(crate) struct Script(Plan);

impl Script {
    /// Reads a script, with values for its parameters.
    pub(crate) fn read(name: &str, values: &[(&str, String)]) -> Script {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("streaming").join(name);
        let values = values.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let script = sql::substitute(&fs::read_to_string(path).unwrap(), &values.collect());
        let plan = script.and_then(|script| sql::plan(&script));
        Script(plan.unwrap_or_else(|error| panic!("{error}")))
    }

    /// Runs the script to completion.
    pub(crate) fn run(&self, local: Local, handle: &Handle) -> Outcome {
        let plan = self.0.clone();
        local.run(move || plan.graph().unwrap(), handle).unwrap()
    }
}

/// Returns a local runner with short epochs, so that tests need not wait.
pub(crate) fn quick(workers: usize) -> Local {
    let mut local = Local::new("example", workers);
    local.settings.epoch = Duration::from_millis(20);
    local
}

/// Runs an unbounded job while `meanwhile` runs, then drains it.
pub(crate) fn follow(run: impl FnOnce(&Handle) -> Outcome + Send, meanwhile: impl FnOnce()) {
    let handle = Handle::default();
    thread::scope(|scope| {
        let running = scope.spawn(|| run(&handle));
        until("the job runs", || running.is_finished() || !handle.metrics().is_empty());
        meanwhile();
        handle.drain();
        assert_eq!(running.join().unwrap(), Outcome::Finished);
    });
}

#[track_caller]
pub(crate) fn until(what: &str, done: impl FnMut() -> bool) {
    Wait::up_to(DEADLINE).every_ms(2).blocking(what, done);
}

/// Returns the sorted lines of all committed files in a directory.
pub(crate) fn lines(directory: &Path) -> Vec<String> {
    let mut lines = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten() {
        let path = entry.unwrap().path();
        let hidden = path.file_name().unwrap().to_string_lossy().starts_with('.');
        if !hidden && path.is_file() {
            lines.extend(fs::read_to_string(path).unwrap().lines().map(str::to_owned));
        }
    }
    lines.sort();
    lines
}
