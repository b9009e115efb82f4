//! The event loop of a worker: handles events from the dataflow, the peers and the committer, and decides when to exit.
//!
//! ```text
//! dataflow ── snapshots ──▶ writer thread ── reports ──▶ shell ── control connection ──▶ worker 0's shell ──▶ committer ──▶ masters
//!    ▲                                                    ▲  │                               │   ▲                │
//!    └────────────────────── orders ─────────────────────────┘◀────── commits, orders ───────┘   └─── committed ──┘
//! ```

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::future::pending;
use std::sync::mpsc as blocking;
use std::thread::Thread;
use std::time::{Duration, Instant};

use proffer_sdk::state::State;
use proffer_stream_engine::dataflow::{End, Event, Graph, Order};
use proffer_stream_engine::job_id;
use proffer_stream_engine::sql::PlannerVersion;
use proffer_stream_engine::state::manifest::Report;
use tokio::sync::mpsc;
use tokio::time::{Interval, MissedTickBehavior, interval, timeout};

use super::commit::CommitRequest;
use super::control_messages::{self, FromCoordinator, ToCoordinator, WorkerMetrics};
use super::coordinator::Effect;
use super::encryption::Duplex;
use super::exit;
use super::http_api::{ControlRequest, HttpError};
use super::lead::{CommittedSnapshot, Lead};
use super::rates::{self, RateMeter, now_ms};
use super::recovery::Ahead;
use crate::assignment::{Assignment, Ended, VertexTotals};
use crate::report::{Exit, Phase, Status, Stop, Trouble, Vertex, WorkerError, worker_error_key};

const BEAT_EVERY: Duration = Duration::from_millis(250);
/// The timeouts for reporting a fatal error, and for the peers to exit.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const PEER_EXIT_TIMEOUT: Duration = Duration::from_secs(2);

/// An input of the event loop.
#[derive(Debug)]
pub(super) enum Input {
    /// The dataflow has started on this thread.
    Began(Thread),
    /// A dataflow event other than a snapshot, which goes to the writer.
    Dataflow(Event),
    /// An epoch is complete on this worker, and is being written.
    Complete(u64),
    /// This worker's part of a snapshot is durable.
    Written(Report),
    DataflowEnded(End),
    /// A problem outside the dataflow has appeared or cleared.
    Trouble {
        place: String,
        text: Option<String>,
    },
    /// A message from a worker to worker 0; `None` if the connection was lost.
    ToCoordinator(usize, Option<ToCoordinator>),
    /// A message from worker 0; `None` if the connection was lost.
    FromCoordinator(Option<FromCoordinator>),
    CommittedSnapshot(CommittedSnapshot),
    /// The job's completion was committed.
    EndKnown,
    /// The progress that a restore had lost is back in the masters' state.
    CaughtUp,
    /// This attempt no longer owns the job.
    Fenced(String),
    /// The snapshot store is not shared.
    Unshared(String),
    /// A thread panicked.
    Defect(String),
    /// An HTTP request.
    Asked(ControlRequest),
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
    pub(super) fn because(exit: Exit, why: impl Into<String>) -> Shutdown {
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

/// The loop's state.
#[derive(Debug)]
pub(super) struct EventLoop {
    assignment: Assignment,
    state: State,
    inputs: mpsc::UnboundedReceiver<Input>,
    tell: mpsc::UnboundedSender<Input>,
    phase: Phase,
    /// Commands for the dataflow. They queue until it starts, because worker 0 may send them while others are still
    /// restoring.
    orders: blocking::Sender<Order>,
    /// True once a stop was requested.
    is_ending: bool,
    dataflow: Option<Thread>,
    /// The time of the dataflow's last event; `None` before the first and after its end.
    dataflow_at: Option<Instant>,
    /// Set on worker 0.
    lead: Option<Lead>,
    /// On worker 0, the connections to the others. Elsewhere, `up` is the one to worker 0.
    down: BTreeMap<usize, mpsc::UnboundedSender<FromCoordinator>>,
    up: Option<mpsc::UnboundedSender<ToCoordinator>>,
    /// The time of the last message from each peer.
    heard: BTreeMap<usize, Instant>,
    looked: Instant,
    gauge: RateMeter,
    /// The inputs of each vertex of the graph, by name.
    edges: BTreeMap<String, Vec<String>>,
    planner: PlannerVersion,
    tally: WorkerMetrics,
    troubles: BTreeMap<String, Trouble>,
    committed: u64,
    committed_at: Instant,
}

impl EventLoop {
    pub(super) fn new(
        assignment: Assignment,
        state: State,
        inputs: mpsc::UnboundedReceiver<Input>,
        tell: mpsc::UnboundedSender<Input>,
        orders: blocking::Sender<Order>,
    ) -> EventLoop {
        let now = Instant::now();
        EventLoop {
            lead: (assignment.index == 0).then(|| Lead::new(&assignment, &state, &tell)),
            state,
            inputs,
            tell,
            phase: Phase::Starting,
            orders,
            is_ending: false,
            dataflow: None,
            dataflow_at: None,
            down: BTreeMap::new(),
            up: None,
            heard: BTreeMap::new(),
            looked: now,
            gauge: RateMeter::new(now),
            edges: BTreeMap::new(),
            planner: PlannerVersion::CURRENT,
            tally: WorkerMetrics::default(),
            troubles: BTreeMap::new(),
            committed: assignment.begin.epoch,
            committed_at: now,
            assignment,
        }
    }

    /// Records the job's graph and planner version.
    pub(super) fn computes(&mut self, graph: &Graph, planner: PlannerVersion) {
        self.edges = graph.names().map(str::to_owned).zip(graph.inputs()).collect();
        self.planner = planner;
    }

    /// Runs the loop until `starting` completes.
    pub(super) async fn during<T>(&mut self, starting: impl Future<Output = T>) -> Result<T, Shutdown> {
        tokio::pin!(starting);
        let mut beat = beat();
        loop {
            tokio::select! {
                done = &mut starting => return Ok(done),
                Some(input) = self.inputs.recv() => self.hear(input)?,
                _ = beat.tick() => self.check_liveness()?,
            }
        }
    }

    /// Attaches the control connections.
    pub(super) fn connect(&mut self, control: Vec<(usize, Box<dyn Duplex>)>) {
        let now = Instant::now();
        self.looked = now;
        for (index, stream) in control {
            self.heard.insert(index, now);
            let tell = self.tell.clone();
            if self.lead.is_some() {
                let sender =
                    control_messages::attach(stream, move |up| drop(tell.send(Input::ToCoordinator(index, up))));
                self.down.insert(index, sender);
            } else {
                self.up = Some(control_messages::attach(stream, move |down| {
                    drop(tell.send(Input::FromCoordinator(down)))
                }));
            }
        }
    }

    /// Runs the loop from the start of the dataflow until the worker must exit.
    pub(super) async fn run(&mut self) -> Shutdown {
        self.phase = if self.is_ending {
            Phase::Draining
        } else {
            Phase::Running
        };
        self.committed_at = Instant::now();
        self.until_over().await
    }

    /// Writes the lost progress back to the masters, and ends the attempt.
    pub(super) async fn catch_up(&mut self, ahead: Ahead) -> Shutdown {
        self.request_commit(CommitRequest::CatchUp(ahead));
        self.until_over().await
    }

    async fn until_over(&mut self) -> Shutdown {
        let Err(over) = self.during(pending::<Infallible>()).await;
        over
    }

    /// Waits for the other workers to exit first, or they would take worker 0 for lost.
    pub(super) async fn wait_for_peers_to_exit(&mut self) {
        self.phase = Phase::Finished;
        let all_gone = async {
            while !self.down.is_empty() {
                match self.inputs.recv().await {
                    Some(Input::ToCoordinator(worker, None)) => drop(self.down.remove(&worker)),
                    Some(Input::Asked(question)) => drop(self.answer(question)),
                    _ => {}
                }
            }
        };
        if timeout(PEER_EXIT_TIMEOUT, all_gone).await.is_err() {
            tracing::warn!("some workers did not exit in time");
        }
    }

    /// Reports the fatal error to the masters, with a short timeout.
    pub(super) async fn fatal_error(&self, exit: Exit, text: String) {
        let words = WorkerError {
            attempt: self.assignment.attempt,
            worker: self.assignment.index,
            code: exit.code(),
            text,
            at_ms: now_ms(),
        };
        let words = serde_json::to_vec(&words).expect("a worker error is serializable");
        let written = self.state.put(worker_error_key(&self.assignment.job), words);
        if !matches!(timeout(REPORT_TIMEOUT, written).await, Ok(Ok(_))) {
            tracing::warn!("failed to report the worker's error to the masters");
        }
    }

    fn hear(&mut self, input: Input) -> Result<(), Shutdown> {
        match input {
            Input::Began(thread) => self.dataflow = Some(thread),
            Input::Dataflow(event) => return self.learn(event),
            Input::Complete(epoch) => self.lead.iter_mut().for_each(|lead| lead.complete(epoch)),
            Input::Written(report) => return self.tell_lead(ToCoordinator::Written(report)),
            Input::DataflowEnded(end) => return self.dataflow_ended(end),
            Input::Trouble { place, text } => {
                self.trouble(place, text);
                // The dataflow may be blocked by the same disk, and then sends no metrics.
                self.tally.troubles = self.troubles.values().cloned().collect();
                return self.tell_lead(ToCoordinator::Tally(self.tally.clone()));
            }
            Input::ToCoordinator(worker, up) => return self.hear_worker(worker, up),
            Input::FromCoordinator(None) => return Err(lost(0, "connection closed")),
            Input::FromCoordinator(Some(down)) => {
                self.heard.insert(0, Instant::now());
                return self.apply_command(down);
            }
            Input::CommittedSnapshot(counted) => {
                let effects = self.lead.as_mut().map(|lead| lead.counted(counted));
                return self.apply_effects(effects.unwrap_or_default());
            }
            Input::EndKnown => return self.apply_effects(vec![Effect::Tell(FromCoordinator::Home)]),
            Input::CaughtUp => {
                let why = "the masters were restored from a backup; the next attempt continues from the newest snapshot in the store";
                return Err(Shutdown::because(Exit::Fenced, why));
            }
            Input::Fenced(why) => {
                tracing::warn!(why, "fenced; exiting");
                return Err(Exit::Fenced.into());
            }
            Input::Unshared(why) => return Err(Shutdown::because(Exit::Usage, why)),
            Input::Defect(text) => return Err(Shutdown::because(Exit::Defect, text)),
            Input::Asked(question) => return self.answer(question),
        }
        Ok(())
    }

    fn learn(&mut self, event: Event) -> Result<(), Shutdown> {
        self.dataflow_at = Some(Instant::now());
        match event {
            Event::Snapshot(_) | Event::Losses(_) => {}
            Event::Trouble { vertex, trouble, .. } => self.trouble(vertex, trouble),
            Event::Measures { epoch, measures } => {
                self.tally = WorkerMetrics {
                    epoch,
                    vertices: self.gauge.take(Instant::now(), measures),
                    troubles: self.troubles.values().cloned().collect(),
                    memory_bytes: rates::memory_bytes(),
                };
                return self.tell_lead(ToCoordinator::Tally(self.tally.clone()));
            }
        }
        Ok(())
    }

    fn dataflow_ended(&mut self, end: End) -> Result<(), Shutdown> {
        self.dataflow_at = None;
        let ended = match end {
            End::Fault(fault) => return Err(Shutdown::because(Exit::Fault, fault)),
            End::Finished => Ended::Finished,
            End::Stopped => Ended::Savepoint,
        };
        self.phase = Phase::Finished;
        exit::expect_peer_exits();
        self.tell_lead(ToCoordinator::Ended(ended))
    }

    fn trouble(&mut self, place: String, text: Option<String>) {
        let Some(text) = text else {
            if self.troubles.remove(&place).is_some() {
                tracing::info!(place, "problem resolved");
            }
            return;
        };
        let worker = self.assignment.index;
        let trouble = self.troubles.entry(place.clone()).or_insert_with(|| {
            tracing::warn!(place, trouble = text, "problem reported");
            Trouble {
                worker,
                place,
                text: String::new(),
                since_ms: now_ms(),
            }
        });
        trouble.text = text;
    }

    fn tell_lead(&mut self, up: ToCoordinator) -> Result<(), Shutdown> {
        if self.lead.is_some() {
            return self.hear_worker(0, Some(up));
        }
        // The connection's reader reports a loss.
        self.up.iter().for_each(|lead| drop(lead.send(up.clone())));
        Ok(())
    }

    fn tell_workers(&self, down: FromCoordinator) {
        for worker in self.down.values() {
            // The connection's reader reports a loss.
            let _ = worker.send(down);
        }
    }

    fn hear_worker(&mut self, worker: usize, up: Option<ToCoordinator>) -> Result<(), Shutdown> {
        let Some(lead) = &mut self.lead else { return Ok(()) };
        let Some(up) = up else {
            self.down.remove(&worker);
            self.heard.remove(&worker);
            return match lead.coordinator.has_ended(worker) {
                true => Ok(()),
                false => Err(lost(worker, "connection closed")),
            };
        };
        if worker > 0 {
            self.heard.insert(worker, Instant::now());
        }
        let effects = lead.hear(worker, up);
        self.apply_effects(effects)
    }

    fn apply_effects(&mut self, effects: Vec<Effect>) -> Result<(), Shutdown> {
        for effect in effects {
            match effect {
                Effect::Tell(down) => {
                    self.tell_workers(down);
                    self.apply_command(down)?;
                }
                Effect::Commit { manifest, savepoint } => self.request_commit(CommitRequest::Snapshot {
                    manifest,
                    planner: self.planner,
                    savepoint,
                }),
                Effect::End(ended) => self.request_commit(CommitRequest::End(ended, self.totals())),
            }
        }
        Ok(())
    }

    /// The current counters of all vertices.
    fn totals(&self) -> Vec<VertexTotals> {
        let tallies = self.lead.iter().flat_map(|lead| &lead.tallies);
        let vertices = rates::sum(tallies.map(|tally| &*tally.vertices), 0);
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

    fn apply_command(&mut self, down: FromCoordinator) -> Result<(), Shutdown> {
        let order = match down {
            FromCoordinator::Beat => return Ok(()),
            FromCoordinator::Home => return Err(Exit::Ended.into()),
            FromCoordinator::Committed(epoch) => {
                (self.committed, self.committed_at) = (epoch, Instant::now());
                Order::Committed(epoch)
            }
            FromCoordinator::EndThrough(epoch) => Order::EndThrough(epoch),
            FromCoordinator::StopBehind(epoch) => Order::StopBehind(epoch),
            FromCoordinator::Drain => Order::Drain,
            FromCoordinator::Stop => Order::Stop,
        };
        self.is_ending |= matches!(order, Order::StopBehind(_) | Order::Drain | Order::Stop);
        if self.is_ending && self.phase == Phase::Running {
            self.phase = Phase::Draining;
        }
        // The dataflow may have ended already.
        let _ = self.orders.send(order);
        self.dataflow.iter().for_each(Thread::unpark);
        Ok(())
    }

    /// Sends heartbeats, and checks the timeouts of the peers and the dataflow.
    fn check_liveness(&mut self) -> Result<(), Shutdown> {
        let tuning = &self.assignment.tuning;
        let silence = Duration::from_millis(tuning.silence_ms);
        let stall = Duration::from_millis(tuning.stall_ms);
        self.tell_workers(FromCoordinator::Beat);
        self.up.iter().for_each(|lead| drop(lead.send(ToCoordinator::Beat)));
        let now = Instant::now();
        // This process was paused, so its peers' silence means nothing.
        if now.duration_since(self.looked) > silence / 2 {
            self.heard.values_mut().for_each(|heard| *heard = now);
        }
        self.looked = now;
        if let Some((worker, _)) = self
            .heard
            .iter()
            .find(|(_, heard)| now.duration_since(**heard) > silence)
        {
            return Err(lost(*worker, "heartbeat timeout"));
        }
        if self.dataflow_at.is_some_and(|at| now.duration_since(at) > stall) {
            let why = format!(
                "the dataflow of worker {} has been blocked for {stall:?}",
                self.assignment.index
            );
            return Err(Shutdown::because(Exit::Stalled, why));
        }
        // An epoch without input shows no progress until it ends.
        let epoch = Duration::from_millis(self.assignment.epoch_ms);
        let computes = matches!(self.phase, Phase::Running | Phase::Draining);
        if let Some(lead) = &mut self.lead
            && lead.stalled_for(computes) > stall + epoch
        {
            return Err(Shutdown::because(
                Exit::Stalled,
                format!("the job has made no progress for {stall:?}"),
            ));
        }
        Ok(())
    }

    fn answer(&mut self, question: ControlRequest) -> Result<(), Shutdown> {
        match question {
            ControlRequest::Status(answer) => drop(answer.send(self.status())),
            ControlRequest::Savepoint(answer) => match self.check() {
                Ok(lead) => {
                    let effects = lead.savepoint(answer);
                    return self.apply_effects(effects);
                }
                Err(refusal) => drop(answer.send(Err(refusal))),
            },
            ControlRequest::Stop(stop, answer) => {
                let effects = self.stop(stop);
                let (answered, effects) = match effects {
                    Ok(effects) => (Ok(()), effects),
                    Err(refusal) => (Err(refusal), Vec::new()),
                };
                let _ = answer.send(answered);
                return self.apply_effects(effects);
            }
        }
        Ok(())
    }

    fn stop(&mut self, stop: Stop) -> Result<Vec<Effect>, HttpError> {
        let lead = self.check()?;
        let stopping = lead.coordinator.stopping();
        let effects = lead.coordinator.stop(stop);
        effects.ok_or_else(|| HttpError::conflict(format!("the job is already stopping, in the mode {stopping:?}")))
    }

    /// Checks that this worker can accept a control request now.
    fn check(&mut self) -> Result<&mut Lead, HttpError> {
        let first = &self.assignment.peers[0];
        match (&mut self.lead, self.phase) {
            (None, _) => Err(HttpError::conflict(format!(
                "send this request to worker 0, at {first}"
            ))),
            (_, Phase::Starting) => Err(HttpError::conflict("the job is not running yet")),
            (_, Phase::Finished) => Err(HttpError::conflict("the job has ended")),
            (Some(lead), _) => Ok(lead),
        }
    }

    /// Sets the inputs of vertices. A combiner is not in the graph: it sits between its vertex and that vertex's input.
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

    fn status(&self) -> Status {
        let own = std::slice::from_ref(&self.tally);
        let tallies = self.lead.as_ref().map_or(own, |lead| &lead.tallies);
        let clock = i64::try_from(now_ms()).unwrap_or(i64::MAX);
        let troubles = tallies.iter().flat_map(|tally| tally.troubles.iter().cloned());
        let mut vertices = rates::sum(tallies.iter().map(|tally| &*tally.vertices), clock);
        self.connect_vertices(&mut vertices);
        Status {
            job: job_id::name(&self.assignment.job).to_owned(),
            attempt: self.assignment.attempt,
            index: self.assignment.index,
            phase: self.phase,
            workers: self.assignment.peers.len(),
            alive: 1 + self.heard.len(),
            epoch: self.tally.epoch,
            committed: self.committed,
            committed_age_ms: u64::try_from(self.committed_at.elapsed().as_millis()).unwrap_or(u64::MAX),
            snapshot: self.lead.as_ref().and_then(|lead| lead.snapshot),
            savepoints: self.lead.as_ref().map_or_else(Vec::new, |lead| lead.savepoints.clone()),
            vertices,
            troubles: troubles.collect(),
            memory_bytes: tallies.iter().map(|tally| tally.memory_bytes).sum(),
        }
    }
}

fn beat() -> Interval {
    let mut beat = interval(BEAT_EVERY);
    beat.set_missed_tick_behavior(MissedTickBehavior::Delay);
    beat
}

fn lost(worker: usize, why: &str) -> Shutdown {
    tracing::warn!(worker, why, "lost a peer; exiting so that the job can restart");
    Exit::PeerLost.into()
}
