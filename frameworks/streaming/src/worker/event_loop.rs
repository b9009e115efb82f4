//! The event loop of a worker: handles events from the dataflow, the other workers and the committer (the Tokio task
//! that records snapshots at the masters), and decides when to exit.
//!
//! A snapshot is taken at the end of each *epoch*. The dataflow passes its snapshot to the writer thread, which stores
//! it and reports to this loop. The loop forwards the report over the control connection to worker 0, whose committer
//! writes to the masters. Commits and commands return over the same connection, and the loop passes them to the
//! dataflow.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::Arc;
use std::sync::mpsc as blocking;
use std::thread::Thread;
use std::time::{Duration, Instant};

use proffer_http::HttpError;
use proffer_sdk::state::State;
use proffer_stream_engine::dataflow::{End, Event, PAUSE_PREFIX, WorkerCommand};
use proffer_stream_engine::sql::PlanVersion;
use proffer_stream_engine::state::manifest::Report;
use proffer_stream_engine::update::PROGRESS_PREFIX;
use proffer_stream_engine::{internal, job_id};
use proffer_units::unix_time;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

use super::commit::CommitRequest;
use super::control_messages::{self, FromCoordinator, ToCoordinator, WorkerMetrics};
use super::coordinator::Effect;
use super::encryption::Duplex;
use super::exit;
use super::http_api::{ControlRequest, conflict};
use super::lead::{CommittedSnapshot, Leader};
use super::memory::{self, MemoryMeter};
use super::rates::{self, RateMeter, now_ms};
use super::recovery::LostProgress;
use crate::assignment::{Assignment, Ended, VertexTotals};
use crate::diagnostics::{Diagnostics, DroppedCount, Readiness};
use crate::report::{Exit, PIECES_PLACE, Phase, Status, Stop, Vertex, WorkerError, WorkerProblem, worker_error_key};
use crate::worker_summary::{DetailedStatus, WorkerSummary};

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for reporting a fatal error.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The time to wait for the other workers to exit.
const PEER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An input of the event loop.
#[derive(Debug)]
pub(super) enum Input {
    /// The dataflow has started on this thread. The map has the inputs of each vertex.
    Started(Thread, BTreeMap<String, Vec<String>>, Arc<internal::Readiness>),
    /// The graph cannot continue from the snapshot, and would not in another attempt either.
    Refused(String),
    /// A piece of the snapshot cannot be read.
    RestoreFailed(Shutdown),
    /// A dataflow event. Snapshots do not arrive here, but go directly to the writer thread.
    Dataflow(Event),
    /// An epoch is complete on this worker, and is being written.
    Complete(u64),
    /// This worker's part of a snapshot is durable.
    Written(Report),
    DataflowEnded(End),
    /// A problem outside the dataflow has appeared, or has cleared if `text` is `None`. `place` names the affected
    /// component.
    Problem {
        place: String,
        text: Option<String>,
    },
    /// A message from a worker to worker 0; `None` if the connection was lost.
    ToCoordinator(usize, Option<ToCoordinator>),
    /// A message from worker 0; `None` if the connection was lost.
    FromCoordinator(Option<FromCoordinator>),
    CommittedSnapshot(CommittedSnapshot),
    /// The job's completion was committed.
    CompletionCommitted,
    /// The masters were restored from an older backup, and the job's later progress has now been written back to them.
    CommitEntryRepaired,
    /// A newer attempt (execution of the job) has replaced this one.
    Fenced(String),
    /// The workers' hosts do not share the snapshot store.
    StoreNotShared(String),
    Panicked(String),
    /// The process got SIGTERM, as when its agent is drained.
    Terminated,
    HttpRequest(ControlRequest),
}

/// The reason for the worker to exit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shutdown {
    pub(super) exit: Exit,
    /// The fatal error to report to the masters, if any.
    pub(super) fatal_error: Option<String>,
}

impl Shutdown {
    /// A failure that may need an operator.
    pub(super) fn fatal(exit: Exit, why: impl Into<String>) -> Shutdown {
        Shutdown {
            exit,
            fatal_error: Some(why.into()),
        }
    }
}

impl From<Exit> for Shutdown {
    fn from(exit: Exit) -> Shutdown {
        Shutdown {
            exit,
            fatal_error: None,
        }
    }
}

#[derive(Debug)]
pub(super) struct EventLoop {
    assignment: Assignment,
    state: State,
    inputs: mpsc::UnboundedReceiver<Input>,
    input_tx: mpsc::UnboundedSender<Input>,
    phase: Phase,
    /// Commands for the dataflow. They queue until it starts, because worker 0 may send them while others are still
    /// restoring.
    dataflow_commands: blocking::Sender<WorkerCommand>,
    /// True once a stop was requested.
    is_stopping: bool,
    is_terminated: bool,
    dataflow: Option<Thread>,
    readiness: Arc<internal::Readiness>,
    /// The time of the dataflow's last event; `None` before the first and after its end.
    last_dataflow_event: Option<Instant>,
    /// The coordinator's state. Only worker 0 has it.
    lead: Option<Leader>,
    /// The senders of the control connections. Worker 0 uses `to_workers`, and the other workers use `to_coordinator`.
    to_workers: BTreeMap<usize, mpsc::UnboundedSender<FromCoordinator>>,
    to_coordinator: Option<mpsc::UnboundedSender<ToCoordinator>>,
    /// The time of the last message from each peer.
    last_heard: BTreeMap<usize, Instant>,
    last_liveness_check: Instant,
    rate_meter: RateMeter,
    memory_meter: MemoryMeter,
    /// The inputs of each vertex of the graph, by name.
    edges: BTreeMap<String, Vec<String>>,
    planner: PlanVersion,
    metrics: WorkerMetrics,
    problems: BTreeMap<String, WorkerProblem>,
    committed: u64,
    committed_at: Instant,
}

impl EventLoop {
    pub(super) fn new(
        assignment: Assignment,
        state: State,
        inputs: mpsc::UnboundedReceiver<Input>,
        input_tx: mpsc::UnboundedSender<Input>,
        dataflow_commands: blocking::Sender<WorkerCommand>,
    ) -> EventLoop {
        let now = Instant::now();
        EventLoop {
            lead: (assignment.index == 0).then(|| Leader::new(&assignment, &state, &input_tx)),
            state,
            inputs,
            input_tx,
            phase: Phase::Starting,
            dataflow_commands,
            is_stopping: false,
            is_terminated: false,
            dataflow: None,
            readiness: Arc::default(),
            last_dataflow_event: None,
            to_workers: BTreeMap::new(),
            to_coordinator: None,
            last_heard: BTreeMap::new(),
            last_liveness_check: now,
            rate_meter: RateMeter::new(now),
            memory_meter: MemoryMeter::new(assignment.index, now),
            edges: BTreeMap::new(),
            planner: PlanVersion::CURRENT,
            metrics: WorkerMetrics::default(),
            problems: BTreeMap::new(),
            committed: assignment.begin.epoch,
            committed_at: now,
            assignment,
        }
    }

    pub(super) fn set_planner(&mut self, planner: PlanVersion) {
        self.planner = planner;
    }

    /// Runs the loop until `starting` completes.
    pub(super) async fn run_until<T>(&mut self, starting: impl Future<Output = T>) -> Result<T, Shutdown> {
        tokio::pin!(starting);
        let mut heartbeat = heartbeat_interval();
        loop {
            tokio::select! {
                done = &mut starting => return Ok(done),
                Some(input) = self.inputs.recv() => self.handle(input)?,
                _ = heartbeat.tick() => self.check_liveness()?,
            }
        }
    }

    /// Attaches the control connections.
    pub(super) fn connect(&mut self, control: Vec<(usize, Box<dyn Duplex>)>) {
        let now = Instant::now();
        self.last_liveness_check = now;
        for (index, stream) in control {
            self.last_heard.insert(index, now);
            let input_tx = self.input_tx.clone();
            if self.lead.is_some() {
                let sender = control_messages::attach(stream, move |message| {
                    drop(input_tx.send(Input::ToCoordinator(index, message)))
                });
                self.to_workers.insert(index, sender);
            } else {
                self.to_coordinator = Some(control_messages::attach(stream, move |command| {
                    drop(input_tx.send(Input::FromCoordinator(command)))
                }));
            }
        }
    }

    /// Writes the lost progress back to the masters, and ends the attempt.
    pub(super) async fn repair_commit_entry(&mut self, lost_progress: LostProgress) -> Shutdown {
        self.request_commit(CommitRequest::RepairCommitEntry(lost_progress));
        self.run().await
    }

    /// Runs the loop until the worker must exit.
    pub(super) async fn run(&mut self) -> Shutdown {
        let Err(shutdown) = self.run_until(pending::<Infallible>()).await;
        shutdown
    }

    /// Waits for the other workers to exit first, or they would take worker 0 for lost.
    pub(super) async fn wait_for_peers_to_exit(&mut self) {
        self.phase = Phase::Finished;
        let all_exited = async {
            while !self.to_workers.is_empty() {
                match self.inputs.recv().await {
                    Some(Input::ToCoordinator(worker, None)) => drop(self.to_workers.remove(&worker)),
                    Some(Input::HttpRequest(request)) => drop(self.on_control_request(request)),
                    _ => {}
                }
            }
        };
        if timeout(PEER_EXIT_TIMEOUT, all_exited).await.is_err() {
            tracing::warn!("some workers did not exit in time");
        }
    }

    /// Reports the fatal error to the masters, with a short timeout.
    pub(super) async fn report_fatal_error(&self, exit: Exit, text: String) {
        let error = WorkerError {
            attempt: self.assignment.attempt,
            worker: self.assignment.index,
            code: exit.code(),
            text,
            at_ms: now_ms(),
        };
        let error = serde_json::to_vec(&error).expect("a worker error is serializable");
        let written = self.state.put(worker_error_key(&self.assignment.job), error);
        if !matches!(timeout(REPORT_TIMEOUT, written).await, Ok(Ok(_))) {
            tracing::warn!("failed to report the worker's error to the masters");
        }
    }

    fn handle(&mut self, input: Input) -> Result<(), Shutdown> {
        match input {
            Input::Started(thread, edges, readiness) => {
                self.dataflow = Some(thread);
                self.edges = edges;
                self.readiness = readiness;
                self.phase = if self.is_stopping {
                    Phase::Draining
                } else {
                    Phase::Running
                };
            }
            Input::Refused(why) => return Err(Shutdown::fatal(Exit::Program, why)),
            Input::RestoreFailed(shutdown) => return Err(shutdown),
            Input::Dataflow(event) => return self.on_dataflow_event(event),
            Input::Complete(epoch) => self.lead.iter_mut().for_each(|lead| lead.on_epoch_complete(epoch)),
            Input::Written(report) => return self.send_to_coordinator(ToCoordinator::Written(report)),
            Input::DataflowEnded(end) => return self.on_dataflow_end(end),
            Input::Problem { place, text } => {
                self.set_problem(place, text);
                // The dataflow may be blocked by the same disk, and then sends no metrics.
                self.metrics.troubles = self.problems.values().cloned().collect();
                return self.send_to_coordinator(ToCoordinator::Metrics(Box::new(self.metrics.clone())));
            }
            Input::ToCoordinator(worker, message) => return self.on_worker_message(worker, message),
            Input::FromCoordinator(None) => return Err(peer_lost(0, "connection closed")),
            Input::FromCoordinator(Some(command)) => {
                self.last_heard.insert(0, Instant::now());
                return self.apply_command(command);
            }
            Input::CommittedSnapshot(snapshot) => {
                let effects = self.lead.as_mut().map(|lead| lead.on_committed(snapshot));
                return self.apply_effects(effects.unwrap_or_default());
            }
            Input::CompletionCommitted => return self.apply_effects(vec![Effect::Broadcast(FromCoordinator::Exit)]),
            Input::CommitEntryRepaired => {
                let why = "the masters were restored from a backup; the next attempt continues from the newest snapshot in the store";
                return Err(Shutdown::fatal(Exit::Fenced, why));
            }
            Input::Fenced(why) => {
                tracing::warn!(why, "this worker is fenced and may no longer commit snapshots; exiting");
                return Err(Exit::Fenced.into());
            }
            Input::StoreNotShared(why) => return Err(Shutdown::fatal(Exit::Usage, why)),
            Input::Panicked(text) => return Err(Shutdown::fatal(Exit::Defect, text)),
            Input::Terminated => {
                self.is_terminated = true;
                self.check_termination()?;
                return self.send_to_coordinator(ToCoordinator::Terminated);
            }
            Input::HttpRequest(request) => return self.on_control_request(request),
        }
        Ok(())
    }

    fn on_dataflow_event(&mut self, event: Event) -> Result<(), Shutdown> {
        self.last_dataflow_event = Some(Instant::now());
        match event {
            Event::Snapshot(_) => {}
            Event::Losses(dropped_rows) => {
                self.metrics.diagnostics.dropped_rows = dropped_rows.into_iter().map(DroppedCount::from).collect();
            }
            Event::Trouble { vertex, trouble, .. } if vertex.starts_with(PAUSE_PREFIX) => {
                let (paused, source) = (
                    &mut self.metrics.diagnostics.paused_sources,
                    &vertex[PAUSE_PREFIX.len()..],
                );
                paused.remove(source);
                paused.extend(trouble.map(|text| (source.to_owned(), text)));
            }
            // Worker 0 must know of a migration before its commit, or it would look complete too early.
            Event::Trouble { vertex, trouble, .. } if vertex.starts_with(PROGRESS_PREFIX) => {
                return self.handle(Input::Problem {
                    place: vertex,
                    text: trouble,
                });
            }
            Event::Trouble { vertex, trouble, .. } => self.set_problem(vertex, trouble),
            Event::Measures { epoch, measures } => {
                let (now, heap_bytes) = (Instant::now(), memory::process_bytes("RssAnon:"));
                let vertices = self.rate_meter.sample(now, measures);
                self.metrics = WorkerMetrics {
                    epoch,
                    diagnostics: Diagnostics {
                        memory_need: Some(self.memory_meter.sample(now, heap_bytes, &vertices)),
                        partitions: self.readiness.splits(),
                        readiness: Some(Readiness {
                            has_published: self.readiness.has_published(),
                            is_working: self.readiness.is_working(),
                        }),
                        ..std::mem::take(&mut self.metrics.diagnostics)
                    },
                    vertices,
                    troubles: self.problems.values().cloned().collect(),
                    memory_bytes: memory::process_bytes("VmRSS:"),
                };
                return self.send_to_coordinator(ToCoordinator::Metrics(Box::new(self.metrics.clone())));
            }
        }
        Ok(())
    }

    fn on_dataflow_end(&mut self, end: End) -> Result<(), Shutdown> {
        self.last_dataflow_event = None;
        let ended = match end {
            End::Fault(fault) => return Err(Shutdown::fatal(Exit::Fault, fault)),
            End::Finished => Ended::Finished,
            End::Stopped => Ended::Savepoint,
        };
        self.phase = Phase::Finished;
        exit::expect_peer_exits();
        self.send_to_coordinator(ToCoordinator::Ended(ended))
    }

    fn set_problem(&mut self, place: String, text: Option<String>) {
        let is_progress = place.starts_with(PROGRESS_PREFIX);
        let Some(text) = text else {
            match self.problems.remove(&place) {
                Some(_) if is_progress => tracing::info!(place, "migration step finished"),
                Some(_) => tracing::info!(place, "problem resolved"),
                None => {}
            }
            return;
        };
        let worker = self.assignment.index;
        let problem = self.problems.entry(place.clone()).or_insert_with(|| {
            match is_progress {
                true => tracing::info!(place, "migration step started"),
                false => tracing::warn!(place, problem = text, "a component of the job reported a problem"),
            }
            WorkerProblem {
                worker,
                place,
                text: String::new(),
                since_ms: now_ms(),
            }
        });
        problem.text = text;
    }

    fn send_to_coordinator(&mut self, message: ToCoordinator) -> Result<(), Shutdown> {
        if self.lead.is_some() {
            return self.on_worker_message(0, Some(message));
        }
        // The connection's reader reports a loss.
        self.to_coordinator
            .iter()
            .for_each(|lead| drop(lead.send(message.clone())));
        Ok(())
    }

    fn broadcast(&self, command: FromCoordinator) {
        for worker in self.to_workers.values() {
            // The connection's reader reports a loss.
            let _ = worker.send(command);
        }
    }

    fn on_worker_message(&mut self, worker: usize, message: Option<ToCoordinator>) -> Result<(), Shutdown> {
        let Some(lead) = &mut self.lead else { return Ok(()) };
        let Some(message) = message else {
            self.to_workers.remove(&worker);
            self.last_heard.remove(&worker);
            return match lead.coordinator.has_ended(worker) {
                true => Ok(()),
                false => Err(peer_lost(worker, "connection closed")),
            };
        };
        if worker > 0 {
            self.last_heard.insert(worker, Instant::now());
        }
        let effects = lead.on_message(worker, message);
        self.apply_effects(effects)
    }

    fn apply_effects(&mut self, effects: Vec<Effect>) -> Result<(), Shutdown> {
        for effect in effects {
            match effect {
                Effect::Broadcast(command) => {
                    self.broadcast(command);
                    self.apply_command(command)?;
                }
                Effect::Commit { manifest, savepoint } => self.request_commit(CommitRequest::Snapshot {
                    manifest,
                    planner: self.planner,
                    savepoint,
                }),
                Effect::End(ended) => {
                    if let Some(lead) = &self.lead {
                        lead.request_commit(CommitRequest::Publication(lead.coordinator.final_epoch()));
                    }
                    let dropped_rows = self.diagnostics().dropped_rows;
                    self.request_commit(CommitRequest::End(ended, self.totals(), dropped_rows));
                }
            }
        }
        Ok(())
    }

    /// The current counters of all vertices.
    fn totals(&self) -> Vec<VertexTotals> {
        let worker_metrics = self.lead.iter().flat_map(|lead| &lead.worker_metrics);
        let vertices = rates::sum(worker_metrics.map(|metrics| &*metrics.vertices), 0);
        let total = |vertex: Vertex| VertexTotals {
            name: vertex.name,
            rows_in: vertex.rows_in,
            rows_out: vertex.rows_out,
            bytes_in: vertex.bytes_in,
            rejected: vertex.rejected,
            late: vertex.late,
        };
        vertices.into_iter().map(total).collect()
    }

    fn request_commit(&self, request: CommitRequest) {
        if let Some(lead) = &self.lead {
            lead.request_commit(request);
        }
    }

    fn apply_command(&mut self, command: FromCoordinator) -> Result<(), Shutdown> {
        let order = match command {
            FromCoordinator::Heartbeat => return Ok(()),
            FromCoordinator::Exit => return Err(Exit::Ended.into()),
            FromCoordinator::Committed(epoch) => {
                (self.committed, self.committed_at) = (epoch, Instant::now());
                WorkerCommand::Committed(epoch)
            }
            FromCoordinator::EndThrough(epoch) => WorkerCommand::EndThrough(epoch),
            FromCoordinator::StopAfter(epoch) => WorkerCommand::StopBehind(epoch),
            FromCoordinator::Drain => WorkerCommand::Drain,
            FromCoordinator::Stop => WorkerCommand::Stop,
        };
        self.is_stopping |= matches!(
            order,
            WorkerCommand::StopBehind(_) | WorkerCommand::Drain | WorkerCommand::Stop
        );
        if self.is_stopping && self.phase == Phase::Running {
            self.phase = Phase::Draining;
        }
        // The dataflow may have ended already.
        let _ = self.dataflow_commands.send(order);
        self.dataflow.iter().for_each(Thread::unpark);
        Ok(())
    }

    /// A terminated worker uses its grace period to stop the job with a savepoint, unless none can be expected.
    fn check_termination(&self) -> Result<(), Shutdown> {
        if self.is_terminated && (self.metrics.vertices.is_empty() || self.problems.contains_key("masters")) {
            tracing::warn!("terminated before a savepoint was possible; exiting so that the job can restart");
            return Err(Exit::PeerLost.into());
        }
        Ok(())
    }

    /// Sends heartbeats, and checks the timeouts of the peers and the dataflow.
    fn check_liveness(&mut self) -> Result<(), Shutdown> {
        self.check_termination()?;
        let tuning = &self.assignment.tuning;
        let silence = Duration::from_millis(tuning.silence_ms);
        let stall = Duration::from_millis(tuning.stall_ms);
        self.broadcast(FromCoordinator::Heartbeat);
        self.to_coordinator
            .iter()
            .for_each(|lead| drop(lead.send(ToCoordinator::Heartbeat)));
        let now = Instant::now();
        // This process was paused, so its peers' silence means nothing.
        if now.duration_since(self.last_liveness_check) > silence / 2 {
            self.last_heard.values_mut().for_each(|last_heard| *last_heard = now);
        }
        self.last_liveness_check = now;
        if let Some((worker, _)) = self
            .last_heard
            .iter()
            .find(|(_, last_heard)| now.duration_since(**last_heard) > silence)
        {
            return Err(peer_lost(*worker, "heartbeat timeout"));
        }
        // The dataflow waits for the store, and a restart would only repeat that.
        if self.problems.contains_key(PIECES_PLACE) {
            self.last_dataflow_event = self.last_dataflow_event.and(Some(now));
        }
        if self
            .last_dataflow_event
            .is_some_and(|at| now.duration_since(at) > stall)
        {
            let why = format!(
                "the dataflow of worker {} has been blocked for {stall:?}",
                self.assignment.index
            );
            return Err(Shutdown::fatal(Exit::Stalled, why));
        }
        // An epoch without input shows no progress until it ends.
        let epoch = Duration::from_millis(self.assignment.epoch_ms);
        let is_running = matches!(self.phase, Phase::Running | Phase::Draining);
        if let Some(lead) = &mut self.lead
            && lead.stalled_for(is_running) > stall + epoch
        {
            return Err(Shutdown::fatal(
                Exit::Stalled,
                format!("the job has made no progress for {stall:?}"),
            ));
        }
        Ok(())
    }

    fn on_control_request(&mut self, request: ControlRequest) -> Result<(), Shutdown> {
        match request {
            ControlRequest::Status(reply) => drop(reply.send(self.detailed_status())),
            ControlRequest::Savepoint(reply) => match self.require_coordinator() {
                Ok(lead) => {
                    let effects = lead.savepoint(reply);
                    return self.apply_effects(effects);
                }
                Err(error) => drop(reply.send(Err(error))),
            },
            ControlRequest::Stop(stop, reply) => {
                let effects = self.stop(stop);
                let (result, effects) = match effects {
                    Ok(effects) => (Ok(()), effects),
                    Err(error) => (Err(error), Vec::new()),
                };
                let _ = reply.send(result);
                return self.apply_effects(effects);
            }
        }
        Ok(())
    }

    fn stop(&mut self, stop: Stop) -> Result<Vec<Effect>, HttpError> {
        let lead = self.require_coordinator()?;
        let mode = serde_json::json!(lead.coordinator.stopping());
        let effects = lead.coordinator.stop(stop);
        effects.ok_or_else(|| conflict(format!("the job is already stopping in another mode: {mode}")))
    }

    /// Checks that this worker can accept a control request now.
    fn require_coordinator(&mut self) -> Result<&mut Leader, HttpError> {
        let first = &self.assignment.peers[0];
        match (&mut self.lead, self.phase) {
            (None, _) => Err(conflict(format!("send this request to worker 0, at {first}"))),
            (_, Phase::Starting) => Err(conflict("the job is not running yet")),
            (_, Phase::Finished) => Err(conflict("the job has ended")),
            (Some(lead), _) => Ok(lead),
        }
    }

    /// Sets the inputs of vertices. A combiner (a pre-aggregation, named `<vertex>/combined`) is not in the graph. It
    /// sits between its vertex and that vertex's input.
    fn connect_vertices(&self, vertices: &mut [Vertex]) {
        let mut edges = self.edges.clone();
        for vertex in vertices {
            vertex.inputs = edges.remove(&vertex.name).unwrap_or_else(|| {
                let combined = vertex
                    .name
                    .strip_suffix("/combined")
                    .and_then(|name| edges.get_mut(name));
                combined.map_or_else(Vec::new, |inputs| std::mem::replace(inputs, vec![vertex.name.clone()]))
            });
        }
    }

    fn detailed_status(&self) -> DetailedStatus {
        let clock = unix_time::milliseconds(unix_time::now());
        let per_worker = self.lead.iter().flat_map(|lead| &lead.worker_metrics).map(|metrics| {
            let mut vertices = rates::sum(std::iter::once(&*metrics.vertices), clock);
            self.connect_vertices(&mut vertices);
            WorkerSummary::of(&vertices, metrics.memory_bytes)
        });
        // Progress travels between the workers like a problem, so it also suspends the stall watchdog.
        let mut status = self.status();
        let progress = status
            .troubles
            .extract_if(.., |problem| problem.place.starts_with(PROGRESS_PREFIX));
        DetailedStatus {
            progress: progress.collect(),
            status,
            per_worker: per_worker.collect(),
            diagnostics: self.diagnostics(),
        }
    }

    /// The metrics of all workers on worker 0, and of this worker on the others.
    fn worker_metrics(&self) -> &[WorkerMetrics] {
        let local_metrics = std::slice::from_ref(&self.metrics);
        self.lead.as_ref().map_or(local_metrics, |lead| &lead.worker_metrics)
    }

    fn diagnostics(&self) -> Diagnostics {
        Diagnostics::of_job(self.worker_metrics().iter().map(|metrics| &metrics.diagnostics))
    }

    fn status(&self) -> Status {
        let worker_metrics = self.worker_metrics();
        let clock = unix_time::milliseconds(unix_time::now());
        let troubles = worker_metrics
            .iter()
            .flat_map(|metrics| metrics.troubles.iter().cloned());
        let mut vertices = rates::sum(worker_metrics.iter().map(|metrics| &*metrics.vertices), clock);
        self.connect_vertices(&mut vertices);
        // A worker reports its vertices once it has restored their state, and opened its connectors.
        let is_restoring =
            self.phase == Phase::Running && worker_metrics.iter().any(|metrics| metrics.vertices.is_empty());
        Status {
            job: job_id::name(&self.assignment.job).to_owned(),
            attempt: self.assignment.attempt,
            index: self.assignment.index,
            phase: if is_restoring { Phase::Starting } else { self.phase },
            workers: self.assignment.peers.len(),
            alive: 1 + self.last_heard.len(),
            epoch: self.metrics.epoch,
            committed: self.committed,
            committed_age_ms: u64::try_from(self.committed_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            snapshot: self.lead.as_ref().and_then(|lead| lead.snapshot),
            savepoints: self.lead.as_ref().map_or_else(Vec::new, |lead| lead.savepoints.clone()),
            vertices,
            troubles: troubles.collect(),
            memory_bytes: worker_metrics.iter().map(|metrics| metrics.memory_bytes).sum(),
        }
    }
}

fn heartbeat_interval() -> Interval {
    let mut heartbeat = interval(HEARTBEAT_INTERVAL);
    heartbeat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    heartbeat
}

fn peer_lost(worker: usize, why: &str) -> Shutdown {
    tracing::warn!(
        worker,
        why,
        "lost the connection to another worker; exiting so that the job can restart"
    );
    Exit::PeerLost.into()
}
