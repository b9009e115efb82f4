//! What goes on around the dataflow of a worker: one loop that hears of everything, tells the peers, and decides how the worker
//! ends.
//!
//! ```text
//! dataflow ── snapshots ──▶ writer thread ── reports ──▶ shell ── control connection ──▶ worker 0's shell ──▶ committer ──▶ masters
//!    ▲                                                    ▲  │                               │   ▲                │
//!    └────────────────────── orders ─────────────────────────┘◀────── commits, orders ───────┘   └── what counts ─┘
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

use super::commit::Wish;
use super::control_messages::{self, Down, Tally, Up};
use super::coordination::Effect;
use super::encryption::Duplex;
use super::exit;
use super::lead::{Counted, Lead};
use super::pages::{Question, Refusal};
use super::rates::{self, Gauge, now_ms};
use super::recovery::Ahead;
use crate::assignment::{Assignment, Ended, VertexTotals};
use crate::report::{Exit, Phase, Status, Stop, Trouble, Vertex, WorkerError, worker_error_key};

const BEAT_EVERY: Duration = Duration::from_millis(250);
/// How long the masters have to take the last words of a worker, and the peers to go home.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(2);
const HOME_WITHIN: Duration = Duration::from_secs(2);

/// Everything that the loop hears of.
#[derive(Debug)]
pub(super) enum Input {
    /// The dataflow begins on this thread.
    Began(Thread),
    /// What the dataflow tells, but for snapshots, which go to the writer.
    Dataflow(Event),
    /// An epoch is complete here, and goes to the writer.
    Complete(u64),
    /// It was written.
    Written(Report),
    /// The dataflow has ended.
    DataflowEnded(End),
    /// Something beside the dataflow is wrong, or no longer is.
    Trouble { place: String, text: Option<String> },
    /// A worker told worker 0 something; nothing, if its connection is gone.
    Up(usize, Option<Up>),
    /// Worker 0 told this worker something; nothing, if its connection is gone.
    Down(Option<Down>),
    /// A snapshot came to count.
    Counted(Counted),
    /// It is written that the job has ended.
    EndKnown,
    /// The masters have again what a restore had lost.
    CaughtUp,
    /// Somebody else has the job.
    Fenced(String),
    /// Nobody else finds the snapshots.
    Unshared(String),
    /// A thread panicked.
    Defect(String),
    /// Somebody asks over HTTP.
    Asked(Question),
}

/// How the worker is to end.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Over {
    pub(super) exit: Exit,
    /// What the masters are to be told; none where there is nothing to say of the job.
    pub(super) last_words: Option<String>,
}

impl Over {
    /// The job cannot go on because of something that somebody may have to mend.
    pub(super) fn because(exit: Exit, why: impl Into<String>) -> Over {
        Over {
            exit,
            last_words: Some(why.into()),
        }
    }
}

impl From<Exit> for Over {
    fn from(exit: Exit) -> Over {
        Over { exit, last_words: None }
    }
}

/// The loop's state.
#[derive(Debug)]
pub(super) struct Shell {
    assignment: Assignment,
    state: State,
    inputs: mpsc::UnboundedReceiver<Input>,
    tell: mpsc::UnboundedSender<Input>,
    phase: Phase,
    /// Orders wait here until the dataflow begins: worker 0 gives them while others still restore.
    orders: blocking::Sender<Order>,
    /// The job was told to end.
    is_ending: bool,
    dataflow: Option<Thread>,
    /// When the dataflow last said something; none before it did, and when it has ended.
    dataflow_at: Option<Instant>,
    /// On worker 0.
    lead: Option<Lead>,
    /// On worker 0 the connections to the others; elsewhere that to worker 0.
    down: BTreeMap<usize, mpsc::UnboundedSender<Down>>,
    up: Option<mpsc::UnboundedSender<Up>>,
    /// When those at the other ends were last heard.
    heard: BTreeMap<usize, Instant>,
    looked: Instant,
    gauge: Gauge,
    /// The inputs of each vertex of the graph, by name.
    edges: BTreeMap<String, Vec<String>>,
    planner: PlannerVersion,
    tally: Tally,
    troubles: BTreeMap<String, Trouble>,
    committed: u64,
    committed_at: Instant,
}

impl Shell {
    pub(super) fn new(
        assignment: Assignment,
        state: State,
        inputs: mpsc::UnboundedReceiver<Input>,
        tell: mpsc::UnboundedSender<Input>,
        orders: blocking::Sender<Order>,
    ) -> Shell {
        let now = Instant::now();
        Shell {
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
            gauge: Gauge::new(now),
            edges: BTreeMap::new(),
            planner: PlannerVersion::CURRENT,
            tally: Tally::default(),
            troubles: BTreeMap::new(),
            committed: assignment.begin.epoch,
            committed_at: now,
            assignment,
        }
    }

    /// Hears what the job is made of.
    pub(super) fn computes(&mut self, graph: &Graph, planner: PlannerVersion) {
        self.edges = graph.names().map(str::to_owned).zip(graph.inputs()).collect();
        self.planner = planner;
    }

    /// Goes on until `starting` is done.
    pub(super) async fn during<T>(&mut self, starting: impl Future<Output = T>) -> Result<T, Over> {
        tokio::pin!(starting);
        let mut beat = beat();
        loop {
            tokio::select! {
                done = &mut starting => return Ok(done),
                Some(input) = self.inputs.recv() => self.hear(input)?,
                _ = beat.tick() => self.look()?,
            }
        }
    }

    /// Talks to the peers from now on.
    pub(super) fn connect(&mut self, control: Vec<(usize, Box<dyn Duplex>)>) {
        let now = Instant::now();
        self.looked = now;
        for (index, stream) in control {
            self.heard.insert(index, now);
            let tell = self.tell.clone();
            if self.lead.is_some() {
                let sender = control_messages::attach(stream, move |up| drop(tell.send(Input::Up(index, up))));
                self.down.insert(index, sender);
            } else {
                self.up = Some(control_messages::attach(stream, move |down| {
                    drop(tell.send(Input::Down(down)))
                }));
            }
        }
    }

    /// The dataflow has begun. Goes on until the worker is to end.
    pub(super) async fn run(&mut self) -> Over {
        self.phase = if self.is_ending {
            Phase::Draining
        } else {
            Phase::Running
        };
        self.committed_at = Instant::now();
        self.until_over().await
    }

    /// Writes to the masters what they have lost, and ends the attempt.
    pub(super) async fn catch_up(&mut self, ahead: Ahead) -> Over {
        self.wish(Wish::CatchUp(ahead));
        self.until_over().await
    }

    async fn until_over(&mut self) -> Over {
        let Err(over) = self.during(pending::<Infallible>()).await;
        over
    }

    /// Lets the others end first: to them, worker 0 would be lost.
    pub(super) async fn see_off(&mut self) {
        self.phase = Phase::Finished;
        let all_gone = async {
            while !self.down.is_empty() {
                match self.inputs.recv().await {
                    Some(Input::Up(worker, None)) => drop(self.down.remove(&worker)),
                    Some(Input::Asked(question)) => drop(self.answer(question)),
                    _ => {}
                }
            }
        };
        if timeout(HOME_WITHIN, all_gone).await.is_err() {
            tracing::warn!("some workers did not end in time");
        }
    }

    /// Writes down why the attempt could not go on, if the masters answer soon.
    pub(super) async fn last_words(&self, exit: Exit, text: String) {
        let words = WorkerError {
            attempt: self.assignment.attempt,
            worker: self.assignment.index,
            code: exit.code(),
            text,
            at_ms: now_ms(),
        };
        let words = serde_json::to_vec(&words).expect("words can be written as JSON");
        let written = self.state.put(worker_error_key(&self.assignment.job), words);
        if !matches!(timeout(LAST_WORDS_WITHIN, written).await, Ok(Ok(_))) {
            tracing::warn!("the masters did not take the last words of this worker");
        }
    }

    fn hear(&mut self, input: Input) -> Result<(), Over> {
        match input {
            Input::Began(thread) => self.dataflow = Some(thread),
            Input::Dataflow(event) => return self.learn(event),
            Input::Complete(epoch) => self.lead.iter_mut().for_each(|lead| lead.complete(epoch)),
            Input::Written(report) => return self.tell_lead(Up::Written(report)),
            Input::DataflowEnded(end) => return self.dataflow_ended(end),
            Input::Trouble { place, text } => {
                self.trouble(place, text);
                // The dataflow may be blocked by the same disk, and then sends no measures.
                self.tally.troubles = self.troubles.values().cloned().collect();
                return self.tell_lead(Up::Tally(self.tally.clone()));
            }
            Input::Up(worker, up) => return self.hear_worker(worker, up),
            Input::Down(None) => return Err(lost(0, "has ended")),
            Input::Down(Some(down)) => {
                self.heard.insert(0, Instant::now());
                return self.obey(down);
            }
            Input::Counted(counted) => {
                let effects = self.lead.as_mut().map(|lead| lead.counted(counted));
                return self.carry_out(effects.unwrap_or_default());
            }
            Input::EndKnown => return self.carry_out(vec![Effect::Tell(Down::Home)]),
            Input::CaughtUp => {
                let why = "the masters were restored from a backup; the next attempt continues from the newest snapshot in the store";
                return Err(Over::because(Exit::Fenced, why));
            }
            Input::Fenced(why) => {
                tracing::warn!(why, "fenced: ends");
                return Err(Exit::Fenced.into());
            }
            Input::Unshared(why) => return Err(Over::because(Exit::Usage, why)),
            Input::Defect(text) => return Err(Over::because(Exit::Defect, text)),
            Input::Asked(question) => return self.answer(question),
        }
        Ok(())
    }

    fn learn(&mut self, event: Event) -> Result<(), Over> {
        self.dataflow_at = Some(Instant::now());
        match event {
            Event::Snapshot(_) | Event::Losses(_) => {}
            Event::Trouble { vertex, trouble, .. } => self.trouble(vertex, trouble),
            Event::Measures { epoch, measures } => {
                self.tally = Tally {
                    epoch,
                    vertices: self.gauge.take(Instant::now(), measures),
                    troubles: self.troubles.values().cloned().collect(),
                    memory_bytes: rates::memory_bytes(),
                };
                return self.tell_lead(Up::Tally(self.tally.clone()));
            }
        }
        Ok(())
    }

    fn dataflow_ended(&mut self, end: End) -> Result<(), Over> {
        self.dataflow_at = None;
        let ended = match end {
            End::Fault(fault) => return Err(Over::because(Exit::Fault, fault)),
            End::Finished => Ended::Finished,
            End::Stopped => Ended::Savepoint,
        };
        self.phase = Phase::Finished;
        exit::go_home();
        self.tell_lead(Up::Ended(ended))
    }

    fn trouble(&mut self, place: String, text: Option<String>) {
        let Some(text) = text else {
            if self.troubles.remove(&place).is_some() {
                tracing::info!(place, "no longer troubled");
            }
            return;
        };
        let worker = self.assignment.index;
        let trouble = self.troubles.entry(place.clone()).or_insert_with(|| {
            tracing::warn!(place, trouble = text, "troubled");
            Trouble {
                worker,
                place,
                text: String::new(),
                since_ms: now_ms(),
            }
        });
        trouble.text = text;
    }

    fn tell_lead(&mut self, up: Up) -> Result<(), Over> {
        if self.lead.is_some() {
            return self.hear_worker(0, Some(up));
        }
        // Where the connection is gone, its reader says so.
        self.up.iter().for_each(|lead| drop(lead.send(up.clone())));
        Ok(())
    }

    fn tell_workers(&self, down: Down) {
        for worker in self.down.values() {
            // Where the connection is gone, its reader says so.
            let _ = worker.send(down);
        }
    }

    fn hear_worker(&mut self, worker: usize, up: Option<Up>) -> Result<(), Over> {
        let Some(lead) = &mut self.lead else { return Ok(()) };
        let Some(up) = up else {
            self.down.remove(&worker);
            self.heard.remove(&worker);
            return match lead.crew.has_ended(worker) {
                true => Ok(()),
                false => Err(lost(worker, "has ended")),
            };
        };
        if worker > 0 {
            self.heard.insert(worker, Instant::now());
        }
        let effects = lead.hear(worker, up);
        self.carry_out(effects)
    }

    fn carry_out(&mut self, effects: Vec<Effect>) -> Result<(), Over> {
        for effect in effects {
            match effect {
                Effect::Tell(down) => {
                    self.tell_workers(down);
                    self.obey(down)?;
                }
                Effect::Commit { manifest, savepoint } => self.wish(Wish::Count {
                    manifest,
                    planner: self.planner,
                    savepoint,
                }),
                Effect::End(ended) => self.wish(Wish::End(ended, self.totals())),
            }
        }
        Ok(())
    }

    /// What the steps of the job have done by now.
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

    fn wish(&self, wish: Wish) {
        if let Some(lead) = &self.lead {
            lead.wish(wish);
        }
    }

    fn obey(&mut self, down: Down) -> Result<(), Over> {
        let order = match down {
            Down::Beat => return Ok(()),
            Down::Home => return Err(Exit::Ended.into()),
            Down::Committed(epoch) => {
                (self.committed, self.committed_at) = (epoch, Instant::now());
                Order::Committed(epoch)
            }
            Down::EndThrough(epoch) => Order::EndThrough(epoch),
            Down::StopBehind(epoch) => Order::StopBehind(epoch),
            Down::Drain => Order::Drain,
            Down::Stop => Order::Stop,
        };
        self.is_ending |= matches!(order, Order::StopBehind(_) | Order::Drain | Order::Stop);
        if self.is_ending && self.phase == Phase::Running {
            self.phase = Phase::Draining;
        }
        // A dataflow that has ended needs no orders.
        let _ = self.orders.send(order);
        self.dataflow.iter().for_each(Thread::unpark);
        Ok(())
    }

    /// Says to the others that this worker is alive, and looks whether they are.
    fn look(&mut self) -> Result<(), Over> {
        let tuning = &self.assignment.tuning;
        let silence = Duration::from_millis(tuning.silence_ms);
        let stall = Duration::from_millis(tuning.stall_ms);
        self.tell_workers(Down::Beat);
        self.up.iter().for_each(|lead| drop(lead.send(Up::Beat)));
        let now = Instant::now();
        // Who was stopped itself has heard nobody, and that tells nothing of them.
        if now.duration_since(self.looked) > silence / 2 {
            self.heard.values_mut().for_each(|heard| *heard = now);
        }
        self.looked = now;
        if let Some((worker, _)) = self
            .heard
            .iter()
            .find(|(_, heard)| now.duration_since(**heard) > silence)
        {
            return Err(lost(*worker, "is silent"));
        }
        if self.dataflow_at.is_some_and(|at| now.duration_since(at) > stall) {
            let why = format!("the dataflow of worker {} hangs since {stall:?}", self.assignment.index);
            return Err(Over::because(Exit::Stalled, why));
        }
        // In an epoch in which nothing is read, nothing moves until it ends.
        let epoch = Duration::from_millis(self.assignment.epoch_ms);
        let computes = matches!(self.phase, Phase::Running | Phase::Draining);
        if let Some(lead) = &mut self.lead
            && lead.stands_still(computes) > stall + epoch
        {
            return Err(Over::because(Exit::Stalled, format!("nothing has moved for {stall:?}")));
        }
        Ok(())
    }

    fn answer(&mut self, question: Question) -> Result<(), Over> {
        match question {
            Question::Status(answer) => drop(answer.send(self.status())),
            Question::Savepoint(answer) => match self.check() {
                Ok(lead) => {
                    let effects = lead.savepoint(answer);
                    return self.carry_out(effects);
                }
                Err(refusal) => drop(answer.send(Err(refusal))),
            },
            Question::Stop(stop, answer) => {
                let effects = self.stop(stop);
                let (answered, effects) = match effects {
                    Ok(effects) => (Ok(()), effects),
                    Err(refusal) => (Err(refusal), Vec::new()),
                };
                let _ = answer.send(answered);
                return self.carry_out(effects);
            }
        }
        Ok(())
    }

    fn stop(&mut self, stop: Stop) -> Result<Vec<Effect>, Refusal> {
        let lead = self.check()?;
        let stopping = lead.crew.stopping();
        let effects = lead.crew.stop(stop);
        effects.ok_or_else(|| Refusal::conflict(format!("the job is ending already, by {stopping:?}")))
    }

    /// Whether the job can be told something here and now.
    fn check(&mut self) -> Result<&mut Lead, Refusal> {
        let first = &self.assignment.peers[0];
        match (&mut self.lead, self.phase) {
            (None, _) => Err(Refusal::conflict(format!("expected at worker 0, {first}"))),
            (_, Phase::Starting) => Err(Refusal::conflict("the job does not run yet")),
            (_, Phase::Finished) => Err(Refusal::conflict("the job has ended")),
            (Some(lead), _) => Ok(lead),
        }
    }

    /// Sets the inputs of vertices. A combiner is not in the graph: it lies between its vertex and that one's input.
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

fn lost(worker: usize, why: &str) -> Over {
    tracing::warn!(worker, why, "lost a peer: ends, so that the job can start anew");
    Exit::PeerLost.into()
}
