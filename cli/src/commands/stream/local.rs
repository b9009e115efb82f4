//! Stream commands that need no cluster: `peek` and `try`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_errors::with_causes;
use proffer_stream_engine::dataflow::STALL_PREFIX;
use proffer_stream_engine::internal::sinks::preview;
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::peek::{PeekError, peek_topic};
use proffer_stream_engine::plan::Plan;
use proffer_stream_engine::sql;
use proffer_stream_engine::update::{self, PROGRESS_PREFIX, Resume};
use proffer_units::unix_time;
use tokio::task::JoinHandle;

use super::listing::print;
use super::spec::{ParameterArgs, name_of, text};
use super::summary::{Connectors, fully_rejected_source, summary};
use crate::exit::{Failure, FailureKind};
use crate::output::printable;
use crate::platform;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a problem, such as an unreachable source, may block all progress before the run is aborted.
const STALL_TIMEOUT: Duration = Duration::from_secs(7);
/// The minimum interval between lines about the progress of a rebuild or reload.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// A second SIGINT within this time is ignored as a duplicate: timeout(1) and other wrappers signal both the process
/// and its group.
const DUPLICATE_SIGNAL_WITHIN: Duration = Duration::from_millis(300);

type RunResult = Result<Outcome, LocalError>;

/// Arguments of `proffer stream try`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct TryArgs {
    /// SQL script; `-` reads standard input.
    file: PathBuf,
    /// Number of threads.
    #[arg(long, short = 'w', default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    workers: u16,
    /// Print the rows of each sink instead of writing them, and use no replication slot or consumer group.
    #[arg(long, conflicts_with = "store")]
    preview: bool,
    /// Directory for snapshots. The next run with it continues where this one ended.
    #[arg(long, value_name = "DIR")]
    store: Option<PathBuf>,
    /// Continue from the snapshot in --store even if the changed script loses state.
    #[arg(long, requires = "store")]
    allow_state_loss: bool,
    /// Load this table again, and correct the sinks; can be repeated.
    #[arg(long = "reload", value_name = "TABLE", requires = "store")]
    reloads: Vec<String>,
    #[command(flatten)]
    parameters: ParameterArgs,
}

/// Prints the statement that declares a file or a Kafka topic as a source.
pub(super) fn peek(input: &Path, options: &[(String, String)]) -> Result<(), Failure> {
    let failed = |error: PeekError| {
        let kind = match &error {
            PeekError::Io(_) => FailureKind::NotFound,
            PeekError::Unknown(_) => FailureKind::Rejected,
        };
        Failure::new(kind, format!("{}: {error}", input.display()))
    };
    let statement = match input.to_str().filter(|url| url.starts_with("kafka://")) {
        Some(url) => peek_topic(url, options).map_err(Failure::rejected)?,
        None if options.is_empty() => proffer_stream_engine::peek::peek(input).map_err(failed)?,
        None => return Err(Failure::rejected("--option applies only to kafka://HOST:PORT/TOPIC")),
    };
    print(&statement)
}

/// Runs a script until its input ends. On an interrupt it emits the results of the input read so far.
pub(super) async fn run(args: &TryArgs) -> Result<(), Failure> {
    let script = text(&args.file)?;
    let rejected = |error: &dyn std::error::Error| Failure::rejected(with_causes(error));
    let script = args.parameters.fill(&script).map_err(|error| rejected(&error))?;
    let mut local = Local::new(name_of(&args.file), usize::from(args.workers));
    local.store.clone_from(&args.store);
    let plan = match sql::plan_printed(&script) {
        Ok(plan) => plan,
        Err(error) => plan_for_state(&local, script).await.ok_or_else(|| rejected(&error))?,
    };
    // Report invalid connector options before the run starts.
    plan.graph().map_err(|error| rejected(&error))?;
    let mut resume = Resume::default();
    resume.allow_state_loss = args.allow_state_loss;
    let request = u64::try_from(unix_time::now().as_millis()).unwrap_or(u64::MAX);
    for table in &args.reloads {
        update::check_reload(&plan, table, args.allow_state_loss).map_err(Failure::rejected)?;
        resume.reloads.insert(table.clone(), request);
    }
    if let Some(options) = proffer_stream_engine::internal::ignored_options(&plan) {
        eprintln!("warning: {}", printable(options));
    }
    for endless in plan.endless() {
        eprintln!("warning: {endless}; Ctrl-C ends the input");
    }
    let connectors = Connectors::of(&plan);
    if connectors.sinks.is_empty() {
        eprintln!(
            "warning: the script writes nothing: a SELECT prints its rows, and INSERT INTO writes them to a sink"
        );
        return Ok(());
    }
    if args.preview {
        eprintln!("preview: the sinks write only to this terminal");
        for table in update::captured_tables(&plan) {
            eprintln!("preview: {table} is read once, without its later changes");
        }
    }
    let build = if args.preview { preview } else { Plan::graph };
    let handle = Handle::default();
    let running = {
        let handle = handle.clone();
        let graph = move || {
            let mut graph = build(&plan).expect("the same plan produced a graph above");
            graph.resume_with(resume.clone());
            graph
        };
        tokio::task::spawn_blocking(move || local.run(graph, &handle))
    };
    let mut monitor = RunMonitor::new(&handle, &connectors, args.store.is_some());
    let result = monitor.wait_for_end(running).await;
    eprint!(
        "{}",
        printable(&summary(&connectors, &handle.metrics(), &handle.dropped_rows()))
    );
    match result? {
        Ok(Outcome::Finished) if monitor.interrupted.is_none() => {
            match fully_rejected_source(&connectors, &handle.metrics()) {
                Some(source) => Err(Failure::failed(format!("{source}: all records were rejected"))),
                None => Ok(()),
            }
        }
        Ok(_) if monitor.has_reached_limits => Ok(()),
        Ok(_) => Err(monitor.failure()),
        Err(error) => Err(Failure::failed(with_causes(&error))),
    }
}

/// Plans a script with the planner version of the job's state, which may accept what the newest version rejects.
async fn plan_for_state(local: &Local, script: String) -> Option<Plan> {
    let local = local.clone();
    let plan = move || {
        let version = local.planner_version().ok()??;
        let (plan, _) = sql::with_version(Some(version), || sql::plan_printed(&script)).ok()?;
        plan.ok()
    };
    tokio::task::spawn_blocking(plan).await.ok()?
}

/// Monitors a local run: prints problems, and stops the run when it is stuck.
struct RunMonitor<'a> {
    handle: &'a Handle,
    connectors: &'a Connectors,
    /// True if a later run can resume from this one's snapshots.
    is_resumable: bool,
    reported_count: usize,
    /// The current problem of each step (source, operator or sink), by the step's name.
    problems: BTreeMap<String, String>,
    /// The sources whose pause was printed.
    paused: BTreeSet<String>,
    /// The number of rows processed, and when it last changed.
    progress: (u64, Instant),
    /// The time of the last progress line of a rebuild or reload.
    progress_printed: Option<Instant>,
    interrupted: Option<Instant>,
    fatal_problem: Option<String>,
    /// True once every sink with a row limit has reached it.
    has_reached_limits: bool,
}

impl<'a> RunMonitor<'a> {
    fn new(handle: &'a Handle, connectors: &'a Connectors, is_resumable: bool) -> RunMonitor<'a> {
        RunMonitor {
            handle,
            connectors,
            is_resumable,
            reported_count: 0,
            problems: BTreeMap::new(),
            paused: BTreeSet::new(),
            progress: (0, Instant::now()),
            progress_printed: None,
            interrupted: None,
            fatal_problem: None,
            has_reached_limits: false,
        }
    }

    async fn wait_for_end(&mut self, mut running: JoinHandle<RunResult>) -> Result<RunResult, Failure> {
        let mut interrupts = platform::interrupts()?;
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        loop {
            tokio::select! {
                result = &mut running => {
                    self.report_problems();
                    return Ok(result.map_err(anyhow::Error::from)?);
                }
                _ = interrupts.recv() => match self.interrupted {
                    None if !self.is_resumable => self.handle.drain(),
                    Some(first) if first.elapsed() < DUPLICATE_SIGNAL_WITHIN => {}
                    _ => self.handle.stop(),
                },
                _ = ticker.tick() => {
                    self.report_problems();
                    self.stop_if_done_or_stuck();
                    continue;
                }
            }
            self.interrupted.get_or_insert_with(Instant::now);
        }
    }

    /// Prints problems that are new or resolved.
    fn report_problems(&mut self) {
        let problems = self.handle.problems();
        for (step, problem) in &problems[self.reported_count..] {
            // A stalled watermark is no reason to give up: rows are still read.
            if step.starts_with(STALL_PREFIX) {
                eprintln!("{step}: {}", problem.as_deref().unwrap_or("no longer stalled"));
                continue;
            }
            if step.starts_with(PROGRESS_PREFIX) {
                if problem.is_none() || self.progress_printed.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
                    self.progress_printed = Some(Instant::now());
                    eprintln!("{step}: {}", problem.as_deref().unwrap_or("done"));
                }
                continue;
            }
            let (previous, text) = match problem {
                Some(problem) => (self.problems.insert(step.clone(), problem.clone()), problem.as_str()),
                None => (self.problems.remove(step), "recovered"),
            };
            // An ongoing problem is reported repeatedly; print it once.
            if previous.as_deref() != problem.as_deref() {
                eprintln!("{step}: {text}");
            }
        }
        self.reported_count = problems.len();
        for (source, text) in self.handle.paused_sources() {
            if self.paused.insert(source.clone()) {
                eprintln!("{source} is paused: {text}");
            }
        }
    }

    /// Stops the run if all row limits are reached, a problem is permanent, or a problem has blocked progress for too
    /// long.
    fn stop_if_done_or_stuck(&mut self) {
        let metrics = self.handle.metrics();
        let rows = metrics.iter().map(|(_, metrics)| metrics.rows_in + metrics.rejected);
        let rows: u64 = rows.sum();
        let written = |(sink, row_limits): &(String, u64)| {
            let found = metrics.iter().find(|(name, _)| name == sink);
            found.is_some_and(|(_, metrics)| metrics.rows_in >= *row_limits)
        };
        if !self.has_reached_limits
            && self.connectors.row_limits.len() == self.connectors.sinks.len()
            && self.connectors.row_limits.iter().all(written)
        {
            self.has_reached_limits = true;
            self.handle.stop();
        }
        if self.problems.is_empty() || rows != self.progress.0 {
            self.progress = (rows, Instant::now());
        }
        let has_read_rows = |step: &String| {
            let is_source = self.connectors.sources.contains(step);
            let found = metrics.iter().find(|(name, _)| name == step);
            is_source && found.is_some_and(|(_, metrics)| metrics.rows_in + metrics.rejected > 0)
        };
        let permanent = self.handle.permanent_problem();
        // An unbounded source may still recover.
        let may_recover = || {
            self.problems
                .keys()
                .any(|step| self.connectors.unbounded.contains(step))
        };
        let stuck = || {
            let is_interrupted = self.interrupted.is_some();
            let is_overdue = self.progress.1.elapsed() >= STALL_TIMEOUT && (is_interrupted || !may_recover());
            let mut problems = self.problems.iter();
            let stuck = problems.find(|(step, _)| is_overdue || is_interrupted && !has_read_rows(step));
            stuck.map(|(step, problem)| (step.clone(), problem.clone()))
        };
        if self.fatal_problem.is_none()
            && let Some((step, problem)) = permanent.or_else(stuck)
        {
            self.fatal_problem = Some(format!("{step}: {problem}"));
            self.handle.stop();
        }
    }

    /// Returns the reason that the run stopped early.
    fn failure(&self) -> Failure {
        let reason = self.fatal_problem.as_deref();
        Failure::failed(reason.unwrap_or("stopped before the input had ended"))
    }
}
