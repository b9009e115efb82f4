//! What needs no cluster: to look at a plan, and to run a script in this process.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_stream_engine::dataflow::STALL_PREFIX;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::peek::PeekError;
use proffer_stream_engine::sql;
use proffer_streaming::scheduler::JobSpec;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinHandle;

use super::listing::print;
use super::spec::{ParameterArgs, name_of, text};
use super::summary::{Ends, all_rejected, summary};
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

const LOOK_EVERY: Duration = Duration::from_millis(100);
/// For how long something may be wrong that keeps everything from moving.
const GIVE_UP_AFTER: Duration = Duration::from_secs(7);
/// A second SIGINT within this time is a duplicate: `timeout` and other wrappers signal both the process and its group.
const DUPLICATE_SIGNAL_WITHIN: Duration = Duration::from_millis(300);

type Ended = Result<Outcome, LocalError>;

/// Describes a run in this process.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct TryArgs {
    /// SQL script; `-` reads standard input.
    file: PathBuf,
    /// Number of threads.
    #[arg(long, short = 'w', default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    workers: u16,
    /// Directory for snapshots. The next run with it continues where this one ended.
    #[arg(long, value_name = "DIR")]
    store: Option<PathBuf>,
    #[command(flatten)]
    parameters: ParameterArgs,
}

/// Shows what the script of a job computes.
pub(super) fn plan(spec: &JobSpec) -> Result<(), Failure> {
    let Some(script) = &spec.sql else {
        let text = "the job is a program, not a script, so its plan cannot be shown";
        return Err(Failure::new(FailureKind::Rejected, text));
    };
    let tree = sql::explain(script).map_err(|error| Failure::new(FailureKind::Rejected, error))?;
    print(&format!("{}\n", tree.trim_end()))
}

/// Shows how a file is declared as a source.
pub(super) fn peek(file: &Path) -> Result<(), Failure> {
    let failed = |error: PeekError| {
        let kind = match &error {
            PeekError::Io(_) => FailureKind::NotFound,
            PeekError::Unknown(_) => FailureKind::Rejected,
        };
        Failure::new(kind, format!("{}: {error}", file.display()))
    };
    print(&proffer_stream_engine::peek::peek(file).map_err(failed)?)
}

/// Runs a script until its input has ended, or it is interrupted: then it gives what comes of what it has read.
pub(super) async fn run(args: &TryArgs) -> Result<(), Failure> {
    let script = text(&args.file)?;
    let rejected = |error: &dyn std::error::Error| Failure::new(FailureKind::Rejected, with_causes(error));
    let script = args.parameters.fill(&script).map_err(|error| rejected(&error))?;
    let plan = sql::plan_printed(&script).map_err(|error| rejected(&error))?;
    // What is wrong with a connector's options is told before anything begins.
    plan.graph().map_err(|error| rejected(&error))?;
    for endless in plan.endless() {
        eprintln!("warning: {endless}; Ctrl-C ends the input");
    }
    let mut local = Local::new(name_of(&args.file), usize::from(args.workers));
    local.store.clone_from(&args.store);
    let ends = Ends::of(&plan);
    if ends.sinks.is_empty() {
        eprintln!(
            "warning: the script writes nothing: a SELECT prints its rows, and INSERT INTO writes them to a sink"
        );
        return Ok(());
    }
    let handle = Handle::default();
    let running = {
        let handle = handle.clone();
        let graph = move || plan.graph().expect("it was made before from the same plan");
        tokio::task::spawn_blocking(move || local.run(graph, &handle))
    };
    let mut watch = Watch::new(&handle, &ends, args.store.is_some());
    let ended = watch.until_ended(running).await;
    eprint!("{}", printable(&summary(&ends, &handle.measures(), &handle.losses())));
    match ended? {
        Ok(Outcome::Finished) if watch.interrupted.is_none() => match all_rejected(&ends, &handle.measures()) {
            Some(source) => Err(Failure::new(
                FailureKind::Failed,
                format!("{source}: all records were rejected"),
            )),
            None => Ok(()),
        },
        Ok(_) if watch.satisfied => Ok(()),
        Ok(_) => Err(watch.failure()),
        Err(error) => Err(Failure::new(FailureKind::Failed, with_causes(&error))),
    }
}

/// Looks after a run: tells what is wrong, and ends it where nothing comes of it.
struct Watch<'a> {
    handle: &'a Handle,
    ends: &'a Ends,
    /// Another run can go on where this one ends.
    resumes: bool,
    told: usize,
    /// What is wrong at present, by step.
    troubles: BTreeMap<String, String>,
    /// How many rows had moved, and since when no more have.
    moved: (u64, Instant),
    interrupted: Option<Instant>,
    hopeless: Option<String>,
    /// All rows are there that were asked for.
    satisfied: bool,
}

impl<'a> Watch<'a> {
    fn new(handle: &'a Handle, ends: &'a Ends, resumes: bool) -> Watch<'a> {
        Watch {
            handle,
            ends,
            resumes,
            told: 0,
            troubles: BTreeMap::new(),
            moved: (0, Instant::now()),
            interrupted: None,
            hopeless: None,
            satisfied: false,
        }
    }

    async fn until_ended(&mut self, mut running: JoinHandle<Ended>) -> Result<Ended, Failure> {
        let mut interrupts = signal(SignalKind::interrupt())?;
        let mut look = tokio::time::interval(LOOK_EVERY);
        loop {
            tokio::select! {
                ended = &mut running => {
                    self.tell();
                    return Ok(ended.map_err(anyhow::Error::from)?);
                }
                _ = interrupts.recv() => match self.interrupted {
                    None if !self.resumes => self.handle.drain(),
                    Some(first) if first.elapsed() < DUPLICATE_SIGNAL_WITHIN => {}
                    _ => self.handle.stop(),
                },
                _ = look.tick() => {
                    self.tell();
                    self.give_up();
                    continue;
                }
            }
            self.interrupted.get_or_insert_with(Instant::now);
        }
    }

    /// Tells what is wrong and was not told, and what no longer is.
    fn tell(&mut self) {
        let troubles = self.handle.troubles();
        for (step, trouble) in &troubles[self.told..] {
            // A stalled watermark is no reason to give up: rows are still read.
            if step.starts_with(STALL_PREFIX) {
                eprintln!(
                    "{step}: {}",
                    printable(trouble.as_deref().unwrap_or("no longer stalled"))
                );
                continue;
            }
            let (known, text) = match trouble {
                Some(trouble) => (self.troubles.insert(step.clone(), trouble.clone()), trouble.as_str()),
                None => (self.troubles.remove(step), "is well again"),
            };
            // What goes on is said again and again.
            if known.as_deref() != trouble.as_deref() {
                eprintln!("{step}: {}", printable(text));
            }
        }
        self.told = troubles.len();
    }

    /// Ends the run where something will not mend itself, or has kept everything from moving for a while.
    fn give_up(&mut self) {
        let measures = self.handle.measures();
        let rows = measures
            .iter()
            .map(|(_, measures)| measures.rows_in + measures.rejected);
        let rows: u64 = rows.sum();
        let written = |(sink, wanted): &(String, u64)| {
            let found = measures.iter().find(|(name, _)| name == sink);
            found.is_some_and(|(_, measures)| measures.rows_in >= *wanted)
        };
        if !self.satisfied && self.ends.wanted.len() == self.ends.sinks.len() && self.ends.wanted.iter().all(written) {
            self.satisfied = true;
            self.handle.stop();
        }
        if self.troubles.is_empty() || rows != self.moved.0 {
            self.moved = (rows, Instant::now());
        }
        let has_begun = |step: &String| {
            let is_source = self.ends.sources.contains(step);
            let found = measures.iter().find(|(name, _)| name == step);
            is_source && found.is_some_and(|(_, measures)| measures.rows_in + measures.rejected > 0)
        };
        let lasting = self.handle.lasting_trouble();
        // What is waited for without end may still come.
        let waits = || self.troubles.keys().any(|step| self.ends.endless.contains(step));
        let stuck = || {
            let is_interrupted = self.interrupted.is_some();
            let is_long = self.moved.1.elapsed() >= GIVE_UP_AFTER && (is_interrupted || !waits());
            let mut troubles = self.troubles.iter();
            let stuck = troubles.find(|(step, _)| is_long || is_interrupted && !has_begun(step));
            stuck.map(|(step, trouble)| (step.clone(), trouble.clone()))
        };
        if self.hopeless.is_none()
            && let Some((step, trouble)) = lasting.or_else(stuck)
        {
            self.hopeless = Some(format!("{step}: {trouble}"));
            self.handle.stop();
        }
    }

    /// Why it did not run to its end.
    fn failure(&self) -> Failure {
        let why = self.hopeless.as_deref();
        Failure::new(FailureKind::Failed, why.unwrap_or("stopped before the input had ended"))
    }
}
