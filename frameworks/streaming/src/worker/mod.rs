//! One worker of a job: a process with one timely worker thread, which runs as a task.
//!
//! 1. It reads the assignment.
//! 2. It connects to the other workers, and reads the snapshot from which the attempt begins, at the same time.
//! 3. It computes, with a snapshot at the end of each epoch.
//! 4. It ends as told, or because the job cannot go on. [`Exit`] has the codes of all ends.
//!
//! Nothing is repaired within a process. A worker that cannot go on ends, and so do all others. Then another attempt
//! begins from the latest snapshot that counts.
//!
//! | module | job |
//! |---|---|
//! | `shell` | the loop that hears of everything |
//! | `lead`, `coordination` | manage the whole job, on worker 0 |
//! | `commit` | tells the masters what counts |
//! | `recovery` | reads the snapshot from which the attempt begins |
//! | `snapshots`, `sharing`, `watchdog` | write snapshots, check that others find them, and report a store that hangs |
//! | `port`, `handshake`, `connections` | connect the workers |
//! | `encryption`, `data_stream` | keep others out of these connections |
//! | `control_messages` | what workers tell each other |
//! | `cleanup` | ends the transactions of a job that was cancelled or has failed |
//! | `pages` | what everybody may ask |
//!
//! A program becomes a worker when it calls [`run`] with the graph of its job:
//! ```no_run
//! use proffer_stream_engine::dataflow::Graph;
//! use proffer_streaming::worker;
//!
//! fn clicks() -> Result<Graph, String> {
//!     Ok(Graph::new())
//! }
//!
//! fn main() -> std::process::ExitCode {
//!     match worker::assignment() {
//!         Ok(assignment) => worker::run(assignment, clicks).into(),
//!         Err(error) => worker::refuse(&error),
//!     }
//! }
//! ```

mod cleanup;
mod commit;
mod connections;
mod control_messages;
mod coordination;
mod data_stream;
mod encryption;
mod exit;
mod handshake;
mod lead;
mod pages;
mod port;
mod rates;
mod recovery;
mod sharing;
mod shell;
mod snapshots;
mod watchdog;

use std::fmt::Display;
use std::process::ExitCode;
use std::sync::Arc;
use std::sync::mpsc as blocking;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_identity::SharedKey;
use proffer_sdk::state::State;
use proffer_sdk::{Masters, program};
use proffer_stream_engine::dataflow::{self, End, Event, Graph, Order, Restore, Settings, WrittenEpoch};
use proffer_stream_engine::sql;
use timely::CommunicationConfig;
use timely::communication::Hooks;
use timely::communication::allocator::zero_copy::initialize::initialize_networking_from_sockets;
use timely::communication::allocator::{AllocatorBuilder, ProcessBuilder};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::connections::{Me, MeshError};
use self::data_stream::DataStream;
use self::handshake::{JOB_BYTES_MAX, Member};
use self::pages::Pages;
use self::port::Door;
use self::recovery::Start;
use self::shell::{Input, Over, Shell};
pub use self::snapshots::SNAPSHOT_WRITE;
use crate::assignment::{ASSIGNMENT_VARIABLE, Assignment, Program, SECRET_VARIABLE};
use crate::report::Exit;

/// How long one call to the masters may take before it is repeated and said to be in trouble.
const MASTERS_WITHIN: Duration = Duration::from_secs(3);
/// The longest token.
const TOKEN_BYTES_MAX: usize = 32;

/// The arguments of one worker: none. What it is to do is in its environment.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "stream-worker",
    about = "Runs one worker of a streaming job; started by the streaming framework as a task"
)]
pub struct WorkerArgs {}

/// Runs the worker that the environment describes, as a process of its own does.
pub fn main(_: WorkerArgs) -> ExitCode {
    let assignment = match assignment() {
        Ok(assignment) => assignment,
        Err(error) => return refuse(&error),
    };
    match assignment.program.clone() {
        Program::Sql(text) | Program::UpdatingSql(text) => {
            let plan = match assignment.program {
                Program::UpdatingSql(_) => sql::plan_accepted(&text),
                _ => sql::plan_at_end(&text),
            };
            // Each part of a worker that needs the graph makes one of the same plan.
            let plan = plan.map_err(|error| error.to_string());
            let graph = move || {
                let plan = plan.as_ref().map_err(Clone::clone)?;
                sharing::check_files(plan)?;
                plan.graph().map_err(|error| error.to_string())
            };
            run(assignment, graph).into()
        }
        Program::Own => refuse(&AssignmentError(
            "program: expected sql: this program defines no job".to_owned(),
        )),
    }
}

/// What is wrong with an assignment, and what would be accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{ASSIGNMENT_VARIABLE}: {0}")]
pub struct AssignmentError(String);

/// Reads this process' assignment from its environment.
///
/// # Errors
/// There is none, or it is wrong.
pub fn assignment() -> Result<Assignment, AssignmentError> {
    let text = std::env::var(ASSIGNMENT_VARIABLE)
        .map_err(|_| AssignmentError("expected the assignment of a worker, as JSON".to_owned()))?;
    let assignment: Assignment = serde_json::from_str(&text).map_err(|error| AssignmentError(error.to_string()))?;
    if !assignment.is_cleanup() {
        check(&assignment)?;
    }
    Ok(assignment)
}

/// Says what is wrong with an assignment, and ends with the code for that.
pub fn refuse(error: &AssignmentError) -> ExitCode {
    log();
    tracing::error!(%error, "worker cannot start");
    Exit::Usage.into()
}

/// Runs a worker of the job whose graph `build` makes, until it ends. All workers of a job must get the same graph. Its
/// scripts get the [planner version of the snapshot](sql::for_state). Blocks, and takes over the panic hook of the process, which is expected to end with the code that is returned.
///
/// Logs to stderr as `PROFFER_STREAM_LOG_LEVEL` says (`info`), unless the process has set up logging before.
pub fn run<E: Display>(assignment: Assignment, build: impl Fn() -> Result<Graph, E> + Send + Sync + 'static) -> Exit {
    log();
    if assignment.is_cleanup() {
        return cleanup::run(&assignment, || build().map_err(|error| error.to_string()));
    }
    let (me, masters) = match check(&assignment) {
        Ok(checked) => checked,
        Err(error) => {
            tracing::error!(%error, "worker cannot start");
            return Exit::Usage;
        }
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "worker cannot start");
            return Exit::Defect;
        }
    };
    let build = move || build().map_err(|error| error.to_string());
    let exit = runtime.block_on(live(assignment, me, masters, Arc::new(build)));
    runtime.shutdown_background();
    tracing::info!(?exit, "worker ends");
    exit
}

fn log() {
    let level = std::env::var("PROFFER_STREAM_LOG_LEVEL").unwrap_or_default();
    program::start_logging(if level.is_empty() { "info" } else { &level });
}

type Build = dyn Fn() -> Result<Graph, String> + Send + Sync;

async fn live(assignment: Assignment, me: Me, masters: Masters, build: Arc<Build>) -> Exit {
    let (tell, inputs) = mpsc::unbounded_channel();
    exit::install_panic_hook(tell.clone());
    let state = State::of(masters, &*assignment.namespace).timeout(MASTERS_WITHIN);
    let (order, orders) = blocking::channel();
    let mut shell = Shell::new(assignment.clone(), state, inputs, tell.clone(), order);
    let over = match start(&mut shell, &assignment, me, build, tell, orders).await {
        Ok(()) => shell.run().await,
        Err(over) => over,
    };
    if let Some(why) = over.last_words {
        tracing::error!(why, exit = ?over.exit, "the job cannot go on");
        shell.last_words(over.exit, why).await;
    }
    if over.exit == Exit::Ended {
        shell.see_off().await;
    }
    over.exit
}

/// Connects, restores, and begins to compute.
async fn start(
    shell: &mut Shell,
    assignment: &Assignment,
    me: Me,
    build: Arc<Build>,
    tell: mpsc::UnboundedSender<Input>,
    orders: blocking::Receiver<Order>,
) -> Result<(), Over> {
    // A mistake in the program is told before anybody waits for peers.
    build().map_err(|error| Over::because(Exit::Program, error))?;
    sharing::check_outlives_task(&assignment.store).map_err(|why| Over::because(Exit::Usage, why))?;
    let begun = Instant::now();
    let deadline = begun + Duration::from_millis(assignment.tuning.connect_ms);
    let address = &assignment.peers[assignment.index];
    let listener = shell.during(port::listen(address, deadline)).await?;
    let listener = listener.map_err(|error| {
        let why = format!("cannot listen on {address}: {error}");
        Over::because(Exit::PeersMissing, why)
    })?;
    let (arrive, mut arrivals) = mpsc::unbounded_channel();
    let pages = Pages {
        token: assignment.token.clone(),
        ask: tell.clone(),
    };
    tokio::spawn(Door::new(me.clone(), arrive, pages).serve(listener));

    let restored = restore(assignment.clone(), deadline, &tell);
    let silence = Duration::from_millis(assignment.tuning.silence_ms);
    let connecting = connections::connect(&me, &assignment.peers, &mut arrivals, deadline, silence);
    let mesh = shell.during(connecting).await?.map_err(no_mesh)?;
    tracing::info!(job = assignment.job, attempt = assignment.attempt, index = assignment.index, peers = assignment.peers.len(), took = ?begun.elapsed(), "connected to all peers");
    shell.connect(mesh.control);
    let begin = compute(assignment, mesh.data, tell, orders)?;
    let restored = shell.during(restored).await?;
    let restored = restored.map_err(|_| Over::because(Exit::Defect, "the thread that reads the snapshot has ended"))?;
    let (restore, state_version) = match restored? {
        Start::Restored(restore, version) => (restore, version),
        Start::Outdated(ahead) => return Err(shell.catch_up(ahead).await),
    };
    let build = move || {
        let (graph, version) = sql::for_state(state_version, &*build).map_err(|mismatch| mismatch.to_string())?;
        Ok((graph?, version))
    };
    let (graph, planner) = build().map_err(|error: String| Over::because(Exit::Program, error))?;
    shell.computes(&graph, planner);
    let build: Arc<Build> = Arc::new(move || build().map(|(graph, _)| graph));
    tracing::info!(epoch = restore.epoch(), took = ?begun.elapsed(), "begins");
    let _ = begin.send((restore, build));
    Ok(())
}

/// Reads the snapshot on a thread of its own.
fn restore(
    assignment: Assignment,
    deadline: Instant,
    tell: &mpsc::UnboundedSender<Input>,
) -> oneshot::Receiver<Result<Start, Over>> {
    let (done, restored) = oneshot::channel();
    let trouble = troubles_of("restore", tell);
    thread::spawn(move || drop(done.send(recovery::restore(&assignment, deadline.into_std(), trouble))));
    restored
}

/// A function that reports the trouble of a place, or its end.
fn troubles_of(place: &'static str, tell: &mpsc::UnboundedSender<Input>) -> impl Fn(Option<String>) + use<> {
    let tell = tell.clone();
    move |text| {
        let place = place.to_owned();
        let _ = tell.send(Input::Trouble { place, text });
    }
}

fn no_mesh(error: MeshError) -> Over {
    let text = with_causes(&error);
    match error {
        MeshError::Refused { newer: true, .. } => {
            tracing::warn!(error = text, "fenced: ends");
            Exit::Fenced.into()
        }
        _ => Over::because(Exit::PeersMissing, text),
    }
}

/// Starts the thread of the dataflow, which waits for its state and graph on the returned channel.
///
/// The connections are read meanwhile: peers that have restored sooner send rows, and TCP ends a connection that takes none.
fn compute(
    assignment: &Assignment,
    sockets: Vec<Option<DataStream>>,
    tell: mpsc::UnboundedSender<Input>,
    orders: blocking::Receiver<Order>,
) -> Result<blocking::Sender<(Restore, Arc<Build>)>, Over> {
    let defect = |error: String| Over::because(Exit::Defect, format!("cannot start the dataflow: {error}"));
    let (builders, guard): (_, Box<dyn std::any::Any + Send>) = if sockets.len() == 1 {
        CommunicationConfig::Thread.try_build().map_err(defect)?
    } else {
        let hooks = Hooks::default();
        let local = ProcessBuilder::new_typed_vector(1, hooks.refill.clone(), hooks.spill.clone());
        let (builders, guard) = initialize_networking_from_sockets(local, sockets, assignment.index, 1, hooks)
            .map_err(|error| defect(error.to_string()))?;
        let builders = builders.into_iter().map(AllocatorBuilder::Tcp);
        (builders.collect(), Box::new(guard))
    };
    let settings = Settings {
        epoch: Duration::from_millis(assignment.epoch_ms),
        epochs_in_flight_max: assignment.tuning.epochs_in_flight_max,
        credit_bytes: assignment.tuning.credit_bytes,
        ..Settings::new(&*assignment.job, assignment.attempt)
    };
    let written = writer(assignment, &tell);
    let (begin, restored) = blocking::channel::<(Restore, Arc<Build>)>();
    let once = Mutex::new(Some((restored, orders)));
    let config = timely::WorkerConfig::default();
    let guards = timely::execute::execute_from(builders, guard, config, move |worker| {
        let taken = once.lock().take();
        let Some((restored, orders)) = taken else { return };
        let Ok((restore, build)) = restored.recv() else { park() };
        let _ = tell.send(Input::Began(thread::current()));
        let (told, written) = (tell.clone(), written.clone());
        let hear = move |event| match event {
            Event::Snapshot(epoch) => {
                let _ = told.send(Input::Complete(epoch.epoch));
                let _ = written.send(epoch);
            }
            event => drop(told.send(Input::Dataflow(event))),
        };
        let troubled = tell.clone();
        let report = move |place: &str, text| {
            let place = place.to_owned();
            let _ = troubled.send(Input::Trouble { place, text });
        };
        let end = match dataflow::retry_opening(move || build(), report) {
            Ok(graph) => dataflow::run(worker, graph, &settings, restore, &orders, hear),
            Err(fault) => End::Fault(fault),
        };
        let _ = tell.send(Input::DataflowEnded(end));
        park();
    });
    // To drop them would be to wait for the threads.
    std::mem::forget(guards.map_err(defect)?);
    Ok(begin)
}

/// Keeps the dataflow's thread until the process ends: the connections to the peers would end with it.
fn park() -> ! {
    loop {
        thread::park();
    }
}

fn writer(assignment: &Assignment, tell: &mpsc::UnboundedSender<Input>) -> blocking::Sender<WrittenEpoch> {
    let done = tell.clone();
    snapshots::writer(assignment, troubles_of("snapshots", tell), move |report| {
        drop(done.send(Input::Written(report)))
    })
}

/// Checks what would otherwise fail later, or worse.
fn check(assignment: &Assignment) -> Result<(Me, Masters), AssignmentError> {
    let wrong = |text: String| Err(AssignmentError(text));
    let Assignment {
        job,
        token,
        peers,
        index,
        ..
    } = assignment;
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if job.is_empty() || job.len() > JOB_BYTES_MAX || job.starts_with('.') || !job.bytes().all(is_plain) {
        return wrong(format!(
            "job: {job:?}: expected 1 to {JOB_BYTES_MAX} of a-z A-Z 0-9 . _ -, and no dot at its beginning"
        ));
    }
    if let Some(peer) = peers.iter().find(|peer| !is_address(peer)) {
        return wrong(format!("peers: {peer:?}: expected host:port"));
    }
    if *index >= peers.len() {
        return wrong(format!(
            "index: {index}: expected less than the number of peers, {}",
            peers.len()
        ));
    }
    if token.is_empty() || token.len() > TOKEN_BYTES_MAX || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return wrong(format!(
            "token: expected 1 to {TOKEN_BYTES_MAX} bytes of printable ASCII"
        ));
    }
    if !(50..=3_600_000).contains(&assignment.epoch_ms) {
        return wrong(format!("epoch_ms: {}: expected 50 to 3600000", assignment.epoch_ms));
    }
    let masters = assignment.masters.parse();
    let masters = masters.map_err(|error| AssignmentError(format!("masters: {error}")))?;
    let member = Member {
        job: job.clone(),
        attempt: assignment.attempt,
        index: *index as u32,
        peers: peers.len() as u32,
    };
    // An older scheduler gives no secret but the token.
    let secret = std::env::var(SECRET_VARIABLE).ok();
    let key = SharedKey::of(secret.as_ref().unwrap_or(token).as_bytes());
    Ok((Me { member, key }, masters))
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}
