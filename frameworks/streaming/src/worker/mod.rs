//! The worker process of a job. It runs as a task, and executes the dataflow on one thread, using the `timely` library.
//!
//! An *attempt* is one execution of a job, and an *epoch* is the interval between two snapshots. Worker 0 coordinates
//! the others. Each worker goes through these steps:
//!
//! 1. It reads its assignment.
//! 2. It connects to the other workers, and meanwhile restores the attempt's snapshot.
//! 3. It processes data, and writes a snapshot at the end of each epoch.
//! 4. It exits on request or after a failure, with one of the [`Exit`] codes.
//!
//! There is no recovery within a process. If one worker fails, all exit, and a new attempt starts from the latest
//! committed snapshot.
//!
//! | module | contents |
//! |---|---|
//! | `event_loop` | the main loop |
//! | `lead`, `coordinator` | snapshot coordination on worker 0 |
//! | `commit` | snapshot commits in the masters' state |
//! | `recovery` | restoring the attempt's snapshot |
//! | `snapshots`, `shared_store`, `watchdog` | writing snapshots, checking that the store is shared, and detecting a hung store |
//! | `pieces` | reading and writing large state |
//! | `port`, `handshake`, `connections` | the connection mesh |
//! | `encryption`, `data_stream` | authentication and TLS between workers |
//! | `control_messages` | messages to and from worker 0 |
//! | `cleanup` | ending the transactions that earlier attempts left open |
//! | `probing` | checking the connectors of an update |
//! | `rates`, `memory` | metrics |
//! | `http_api` | the status and control API |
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
mod coordinator;
mod data_stream;
mod encryption;
mod event_loop;
mod exit;
mod handshake;
mod http_api;
mod lead;
mod memory;
mod pieces;
mod port;
mod probing;
mod rates;
mod recovery;
mod shared_store;
mod snapshots;
mod watchdog;

use std::cell::Cell;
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
use proffer_stream_engine::dataflow::{self, End, Event, Graph, Restore, Settings, WorkerCommand, WrittenEpoch};
use proffer_stream_engine::internal;
use timely::CommunicationConfig;
use timely::communication::Hooks;
use timely::communication::allocator::zero_copy::initialize::initialize_networking_from_sockets;
use timely::communication::allocator::{AllocatorBuilder, ProcessBuilder};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use self::connections::{LocalWorker, MeshError};
use self::data_stream::DataStream;
use self::event_loop::{EventLoop, Input, Shutdown};
use self::handshake::{JOB_BYTES_MAX, WorkerId};
use self::http_api::HttpApi;
use self::pieces::RetryingStore;
use self::port::Acceptor;
use self::recovery::Start;
pub use self::snapshots::SNAPSHOT_WRITE;
use crate::assignment::{ASSIGNMENT_VARIABLE, Assignment, SECRET_VARIABLE};
use crate::report::Exit;
use crate::resume;

/// The timeout of a request to the masters, after which it is retried and reported as a problem.
const MASTERS_TIMEOUT: Duration = Duration::from_secs(3);
/// The size limit of the bearer token for control requests.
const TOKEN_BYTES_MAX: usize = 32;

/// A worker has no arguments. Its assignment is in its environment.
#[derive(Debug, Clone, clap::Parser)]
#[command(
    name = "stream-worker",
    about = "Run one worker of a streaming job; the streaming scheduler starts this as a task"
)]
pub struct WorkerArgs {}

/// The entry point of a SQL worker.
pub fn main(_: WorkerArgs) -> ExitCode {
    let mut assignment = match assignment() {
        Ok(assignment) => assignment,
        Err(error) => return refuse(&error),
    };
    resume::remove_guard(&mut assignment.program);
    // Planned once, so that every graph that this process builds comes from the same plan.
    let Some(plan) = assignment.program.plan().map_err(|error| error.to_string()).transpose() else {
        let text = "program: expected a SQL script, because this worker executable defines no Rust job";
        return refuse(&AssignmentError(text.to_owned()));
    };
    let graph = move || {
        let plan = plan.as_ref().map_err(Clone::clone)?;
        shared_store::check_files(plan)?;
        plan.graph().map_err(|error| error.to_string())
    };
    run(assignment, graph).into()
}

/// An invalid assignment.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{ASSIGNMENT_VARIABLE}: {0}")]
pub struct AssignmentError(String);

/// Reads this process's assignment from its environment.
///
/// # Errors
/// The assignment is missing or invalid.
pub fn assignment() -> Result<Assignment, AssignmentError> {
    let text = std::env::var(ASSIGNMENT_VARIABLE)
        .map_err(|_| AssignmentError("expected the assignment of a worker, as JSON".to_owned()))?;
    let assignment: Assignment = serde_json::from_str(&text).map_err(|error| AssignmentError(error.to_string()))?;
    if !assignment.is_cleanup() {
        validate(&assignment)?;
    }
    Ok(assignment)
}

/// Logs an invalid assignment, and returns the exit code.
pub fn refuse(error: &AssignmentError) -> ExitCode {
    init_logging();
    tracing::error!(%error, "failed to start the worker");
    Exit::Usage.into()
}

/// Runs a worker of the graph from `build`, which must be the same on all workers. SQL scripts in the graph get the
/// [planner version of the snapshot](proffer_stream_engine::sql::with_version).
///
/// This function blocks, and replaces the panic hook. The process
/// should exit with the returned code.
///
/// Logs to stderr at the level in `PROFFER_STREAM_LOG_LEVEL` (default `info`), unless logging is already set up.
pub fn run<E: Display>(assignment: Assignment, build: impl Fn() -> Result<Graph, E> + Send + Sync + 'static) -> Exit {
    init_logging();
    if assignment.is_cleanup() {
        return cleanup::run(&assignment, || build().map_err(|error| error.to_string()));
    }
    let (identity, masters) = match validate(&assignment) {
        Ok(checked) => checked,
        Err(error) => {
            tracing::error!(%error, "failed to start the worker");
            return Exit::Usage;
        }
    };
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => {
            tracing::error!(%error, "failed to start the worker");
            return Exit::Defect;
        }
    };
    let build = move || build().map_err(|error| error.to_string());
    let exit = runtime.block_on(run_worker(assignment, identity, masters, Arc::new(build)));
    runtime.shutdown_background();
    tracing::info!(?exit, "worker exiting");
    exit
}

fn init_logging() {
    let level = std::env::var("PROFFER_STREAM_LOG_LEVEL").unwrap_or_default();
    program::start_logging(if level.is_empty() { "info" } else { &level });
}

type Build = dyn Fn() -> Result<Graph, String> + Send + Sync;

async fn run_worker(assignment: Assignment, identity: LocalWorker, masters: Masters, build: Arc<Build>) -> Exit {
    let (input_tx, inputs) = mpsc::unbounded_channel();
    exit::install_panic_hook(input_tx.clone());
    let signal_tx = input_tx.clone();
    tokio::spawn(async move {
        crate::platform::terminated().await;
        let _ = signal_tx.send(Input::Terminated);
    });
    let state = State::of(masters, &*assignment.namespace).timeout(MASTERS_TIMEOUT);
    let (commands_tx, commands) = blocking::channel();
    let mut event_loop = EventLoop::new(assignment.clone(), state, inputs, input_tx.clone(), commands_tx);
    let shutdown = match start(&mut event_loop, &assignment, identity, build, input_tx, commands).await {
        Ok(()) => event_loop.run().await,
        Err(shutdown) => shutdown,
    };
    // Peers exit when this worker's connections close. That must not replace its exit code.
    exit::expect_peer_exits();
    if let Some(why) = shutdown.fatal_error {
        tracing::error!(why, exit = ?shutdown.exit, "the job failed");
        event_loop.report_fatal_error(shutdown.exit, why).await;
    }
    if shutdown.exit == Exit::Ended {
        event_loop.wait_for_peers_to_exit().await;
    }
    shutdown.exit
}

/// Connects to the peers, restores the snapshot and starts the dataflow.
async fn start(
    event_loop: &mut EventLoop,
    assignment: &Assignment,
    identity: LocalWorker,
    build: Arc<Build>,
    input_tx: mpsc::UnboundedSender<Input>,
    commands: blocking::Receiver<WorkerCommand>,
) -> Result<(), Shutdown> {
    // Report an invalid program before waiting for peers.
    build().map_err(|error| Shutdown::fatal(Exit::Program, error))?;
    shared_store::check_outlives_task(&assignment.store).map_err(|why| Shutdown::fatal(Exit::Usage, why))?;
    let started_at = Instant::now();
    let deadline = started_at + Duration::from_millis(assignment.tuning.connect_ms);
    let address = &assignment.peers[assignment.index];
    let listener = event_loop.run_until(port::listen(address, deadline)).await?;
    let listener = listener.map_err(|error| {
        let why = format!("failed to listen on {address}: {error}");
        Shutdown::fatal(Exit::PeersMissing, why)
    })?;
    let (incoming_tx, mut incoming) = mpsc::unbounded_channel();
    let http_api = HttpApi {
        token: assignment.token.clone(),
        requires_tls: std::env::var_os(crate::assignment::REQUIRE_TLS_VARIABLE).is_some_and(|value| value == "true"),
        input_tx: input_tx.clone(),
    };
    tokio::spawn(Acceptor::new(identity.clone(), incoming_tx, http_api).serve(listener));

    let restored = restore(assignment.clone(), deadline, Arc::clone(&build), &input_tx);
    let silence = Duration::from_millis(assignment.tuning.silence_ms);
    let connecting = connections::connect(&identity, &assignment.peers, &mut incoming, deadline, silence);
    let mesh = event_loop.run_until(connecting).await?.map_err(mesh_failure)?;
    tracing::info!(job = assignment.job, attempt = assignment.attempt, index = assignment.index, peers = assignment.peers.len(), took = ?started_at.elapsed(), "connected to all peers");
    event_loop.connect(mesh.control);
    let pieces = Arc::new(RetryingStore::new(assignment, &input_tx));
    let begin = spawn_dataflow(assignment, mesh.data, input_tx, commands)?;
    event_loop.run_until(probing::before_start(assignment)).await??;
    let restored = event_loop.run_until(restored).await?;
    let restored =
        restored.map_err(|_| Shutdown::fatal(Exit::Defect, "the thread that reads the snapshot has stopped"))?;
    let (mut restore, state_version) = match restored? {
        Start::Restored(restore, version) => (restore, version),
        Start::Outdated(lost_progress) => return Err(event_loop.repair_commit_entry(lost_progress).await),
    };
    let rules = internal::StateRules::of(&restore, state_version);
    let rules = rules.map_err(|error| Shutdown::fatal(Exit::Program, error))?;
    let build = move || rules.build(&*build);
    let (_, planner) = build().map_err(|error: String| Shutdown::fatal(Exit::Program, error))?;
    event_loop.set_planner(planner);
    restore.continue_with(planner);
    internal::attach_store(&mut restore, pieces, &assignment.job);
    let build: Arc<Build> = Arc::new(move || build().map(|(graph, _)| graph));
    tracing::info!(epoch = restore.epoch(), took = ?started_at.elapsed(), "starting the dataflow");
    let _ = begin.send((restore, build));
    Ok(())
}

/// Restores the snapshot on a new thread.
fn restore(
    assignment: Assignment,
    deadline: Instant,
    build: Arc<Build>,
    input_tx: &mpsc::UnboundedSender<Input>,
) -> oneshot::Receiver<Result<Start, Shutdown>> {
    let (done, restored) = oneshot::channel();
    let report_problem = problem_reporter("restore", input_tx);
    thread::spawn(move || {
        drop(done.send(recovery::restore(
            &assignment,
            deadline.into_std(),
            &*build,
            report_problem,
        )))
    });
    restored
}

/// Returns a callback that reports or clears a problem of the component `place`.
fn problem_reporter(place: &'static str, input_tx: &mpsc::UnboundedSender<Input>) -> impl Fn(Option<String>) + use<> {
    let input_tx = input_tx.clone();
    move |text| {
        let place = place.to_owned();
        let _ = input_tx.send(Input::Problem { place, text });
    }
}

fn mesh_failure(error: MeshError) -> Shutdown {
    let text = with_causes(&error);
    match error {
        MeshError::Refused { newer: true, .. } => {
            tracing::warn!(error = text, "fenced by a newer attempt of the job; exiting");
            Exit::Fenced.into()
        }
        _ => Shutdown::fatal(Exit::PeersMissing, text),
    }
}

/// Starts the dataflow thread, which waits for its state and graph on the returned channel.
///
/// The connections are read meanwhile, because peers that restore sooner send rows, and TCP times out a connection that
/// is not read.
fn spawn_dataflow(
    assignment: &Assignment,
    sockets: Vec<Option<DataStream>>,
    input_tx: mpsc::UnboundedSender<Input>,
    commands: blocking::Receiver<WorkerCommand>,
) -> Result<blocking::Sender<(Restore, Arc<Build>)>, Shutdown> {
    let defect = |error: String| Shutdown::fatal(Exit::Defect, format!("failed to start the dataflow: {error}"));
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
    let written = writer(assignment, &input_tx);
    let (begin, restored) = blocking::channel::<(Restore, Arc<Build>)>();
    let channels = Mutex::new(Some((restored, commands)));
    let config = timely::WorkerConfig::default();
    let guards = timely::execute::execute_from(builders, guard, config, move |worker| {
        let taken = channels.lock().take();
        let Some((restored, commands)) = taken else { return };
        let Ok((mut restore, build)) = restored.recv() else {
            park()
        };
        let graph = migrated_graph(&*build, &mut restore).unwrap_or_else(|refusal| {
            let _ = input_tx.send(Input::Refused(refusal));
            park()
        });
        let edges = graph.names().map(str::to_owned).zip(graph.inputs()).collect();
        let _ = input_tx.send(Input::Started(thread::current(), edges, internal::readiness(&graph)));
        let (event_tx, written) = (input_tx.clone(), written.clone());
        let on_event = move |event| match event {
            Event::Snapshot(epoch) => {
                let _ = event_tx.send(Input::Complete(epoch.epoch));
                let _ = written.send(epoch);
            }
            event => drop(event_tx.send(Input::Dataflow(event))),
        };
        let problem_tx = input_tx.clone();
        let report = move |place: &str, text| {
            let place = place.to_owned();
            let _ = problem_tx.send(Input::Problem { place, text });
        };
        // Later graphs serve only to open a source or sink again, so they need no migration.
        let first = Cell::new(Some(graph));
        let end = match dataflow::retry_opening(move || first.take().map_or_else(&*build, Ok), report) {
            Ok(graph) => dataflow::run(worker, graph, &settings, restore, &commands, on_event),
            Err(fault) => End::Fault(fault),
        };
        let _ = input_tx.send(Input::DataflowEnded(end));
        park();
    });
    // Dropping the guards would join the threads.
    std::mem::forget(guards.map_err(defect)?);
    Ok(begin)
}

/// Builds the graph, and adapts it and the snapshot to each other.
fn migrated_graph(build: &Build, restore: &mut Restore) -> Result<Graph, String> {
    let mut graph = build()?;
    let mut resume = resume::from_environment()?;
    // Other teams may run as the job's Unix user.
    resume.omit_script = true;
    graph.resume_with(resume);
    graph.migrate(restore)
}

/// Parks the dataflow thread until the process exits, because returning would close the connections to the peers.
fn park() -> ! {
    loop {
        thread::park();
    }
}

fn writer(assignment: &Assignment, input_tx: &mpsc::UnboundedSender<Input>) -> blocking::Sender<WrittenEpoch> {
    let done = input_tx.clone();
    snapshots::writer(assignment, problem_reporter("snapshots", input_tx), move |report| {
        drop(done.send(Input::Written(report)))
    })
}

/// Validates the assignment.
fn validate(assignment: &Assignment) -> Result<(LocalWorker, Masters), AssignmentError> {
    let invalid = |text: String| Err(AssignmentError(text));
    let Assignment {
        job,
        token,
        peers,
        index,
        ..
    } = assignment;
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte);
    if job.is_empty() || job.len() > JOB_BYTES_MAX || job.starts_with('.') || !job.bytes().all(is_allowed) {
        return invalid(format!(
            "job: {job:?}: expected 1 to {JOB_BYTES_MAX} of a-z A-Z 0-9 . _ -, without a leading dot"
        ));
    }
    if let Some(peer) = peers.iter().find(|peer| !is_address(peer)) {
        return invalid(format!("peers: {peer:?}: expected host:port"));
    }
    if *index >= peers.len() {
        return invalid(format!(
            "index: {index}: expected less than the number of peers, {}",
            peers.len()
        ));
    }
    if token.is_empty() || token.len() > TOKEN_BYTES_MAX || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return invalid(format!(
            "token: expected 1 to {TOKEN_BYTES_MAX} bytes of printable ASCII"
        ));
    }
    if !(50..=3_600_000).contains(&assignment.epoch_ms) {
        return invalid(format!("epoch_ms: {}: expected 50 to 3600000", assignment.epoch_ms));
    }
    let masters = assignment.masters.parse();
    let masters = masters.map_err(|error| AssignmentError(format!("masters: {error}")))?;
    let worker_id = WorkerId {
        job: job.clone(),
        attempt: assignment.attempt,
        index: *index as u32,
        peers: peers.len() as u32,
    };
    // An older scheduler sets no secret, so the token is used.
    let secret = std::env::var(SECRET_VARIABLE).ok();
    let key = SharedKey::of(secret.as_ref().unwrap_or(token).as_bytes());
    Ok((LocalWorker { worker_id, key }, masters))
}

fn is_address(text: &str) -> bool {
    text.rsplit_once(':')
        .is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0))
}
