//! The state machine of a pool, a framework that starts and stops workers for another program, its *client*. It does no
//! I/O, and takes the time as an argument.
//!
//! A worker waits, is launched as a task, runs, and ends. If its launch never reaches an agent, the worker waits again.
//!
//! - `ready` is the first event to the client. Requests that arrive earlier are queued.
//! - A worker is removed exactly when its `ended` event is emitted.
//! - `leave`, an eviction notice, comes after `running` and is never withdrawn: the worker is stopped at its deadline.
//! - A task that belongs to no worker is killed.

mod eviction;
mod placement;
#[cfg(test)]
mod tests;
mod updates;
mod worker;

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_proto::v1::{InverseOffer, Offer, OfferId, TaskId, TaskInfo, TaskStatus};
use proffer_sdk::Demand;
use proffer_sdk::agent_avoidance::AgentAvoidance;
use proffer_sdk::offers::Placement;
use proffer_sdk::wait_reason::ClusterSnapshot;

use crate::event::{Event, Reason};
use crate::request::Request;
use crate::spec::Spec;
pub(crate) use eviction::{Drain, millis};
use worker::Worker;
pub(crate) use worker::WorkerTask;

/// Unix time in milliseconds, or a duration.
pub(crate) type Millis = u64;

const WORKERS_MAX: usize = 10_000;
/// The time for which a closing pool waits for its workers, beyond their longest kill grace period.
const CLOSE_MARGIN: Duration = Duration::from_secs(10);

#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) name: String,
    /// Makes the task ids of this process unique.
    pub(crate) nonce: String,
    pub(crate) role: String,
    pub(crate) user: Option<String>,
    /// The default for a worker's field `elastic`.
    pub(crate) elastic: bool,
    pub(crate) elastic_notice: Duration,
    pub(crate) spread: bool,
    pub(crate) revocable: bool,
    /// True if workers keep running after [`Input::Hangup`], so that the next pool process can adopt them.
    pub(crate) recover: bool,
    pub(crate) drain_timeout: Millis,
}

#[derive(Debug)]
pub(crate) enum Input {
    /// The framework is subscribed, and these tasks of an earlier process still run.
    Ready {
        framework_id: String,
        adopted_tasks: Vec<WorkerTask>,
    },
    Requests(Vec<Request>),
    /// The client is gone, or a signal has arrived.
    Hangup,
    Offers(Vec<Offer>),
    InverseOffer(Box<InverseOffer>),
    Update(Box<TaskStatus>),
    Drains(Vec<Drain>),
    /// The state of the cluster, which shows why workers wait.
    Snapshot(Box<ClusterSnapshot>),
    /// The message for all waiting workers, if there is no snapshot.
    Explanation(String),
    Tick,
}

#[derive(Debug)]
pub(crate) enum Effect {
    Emit(Event),
    Launch(Placement, Box<TaskInfo>),
    Kill(TaskId),
    UpdateDemand(Demand),
    AcceptInverseOffer(OfferId),
    /// Declines an inverse offer, which the master repeats after this time.
    DeclineInverseOffer(OfferId, Millis),
    /// Exits, and leaves the tasks running.
    Detach,
    Teardown,
}

#[derive(Debug)]
enum Phase {
    Subscribing { queued: Vec<Input> },
    Open,
    Closing { deadline: Millis },
    Closed,
}

#[derive(Debug)]
pub(crate) struct Pool {
    settings: Settings,
    phase: Phase,
    workers: BTreeMap<String, Worker>,
    /// The worker id of each task id.
    worker_ids: BTreeMap<String, String>,
    avoidance: AgentAvoidance,
    /// The next time at which the demand changes because an agent is no longer avoided.
    avoidance_expiry: Option<Millis>,
    /// A counter that orders `start` requests and makes task ids unique.
    sequence: u64,
    is_demand_stale: bool,
    effects: Vec<Effect>,
}

impl Pool {
    pub(crate) fn new(settings: Settings) -> Self {
        Pool {
            settings,
            phase: Phase::Subscribing { queued: Vec::new() },
            workers: BTreeMap::new(),
            worker_ids: BTreeMap::new(),
            avoidance: AgentAvoidance::default(),
            avoidance_expiry: None,
            sequence: 0,
            is_demand_stale: false,
            effects: Vec::new(),
        }
    }

    /// Applies one input, and returns what must be done, in order.
    pub(crate) fn step(&mut self, now: Millis, input: Input) -> Vec<Effect> {
        self.apply(now, input);
        let has_expired = self.avoidance_expiry.take_if(|expiry| now >= *expiry).is_some();
        if std::mem::take(&mut self.is_demand_stale) || has_expired && self.has_waiting() {
            self.avoidance_expiry = self.avoidance.next_expiry(now);
            self.effects.push(Effect::UpdateDemand(self.demand(now)));
        }
        if matches!(self.phase, Phase::Closing { .. }) && self.workers.is_empty() {
            self.phase = Phase::Closed;
            self.effects.push(Effect::Teardown);
        }
        std::mem::take(&mut self.effects)
    }

    /// Reports all workers as lost, because the framework no longer exists.
    pub(crate) fn abort(&mut self, message: &str) -> Vec<Effect> {
        self.mark_all_lost(message);
        self.phase = Phase::Closed;
        std::mem::take(&mut self.effects)
    }

    pub(crate) fn is_ready(&self) -> bool {
        !matches!(self.phase, Phase::Subscribing { .. })
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    pub(crate) fn has_tasks(&self) -> bool {
        !self.worker_ids.is_empty()
    }

    pub(crate) fn has_waiting(&self) -> bool {
        self.workers.len() > self.worker_ids.len()
    }

    fn apply(&mut self, now: Millis, input: Input) {
        match (&mut self.phase, input) {
            (Phase::Closed, _) => {}
            (
                _,
                Input::Ready {
                    framework_id,
                    adopted_tasks,
                },
            ) => self.on_ready(now, framework_id, adopted_tasks),
            // The task list that arrives with `Input::Ready` reflects all earlier status updates.
            (Phase::Subscribing { .. }, Input::Update(_) | Input::Offers(_) | Input::Tick) => {}
            (Phase::Subscribing { queued }, input) => queued.push(input),
            (_, Input::Requests(requests)) => requests.into_iter().for_each(|request| self.request(now, request)),
            (Phase::Open, Input::Hangup) if self.settings.recover => self.detach(),
            (_, Input::Hangup) => self.close(now),
            (_, Input::Offers(offers)) => self.place(now, &offers),
            (_, Input::InverseOffer(offer)) => self.inverse_offer(now, *offer),
            (_, Input::Update(status)) => self.update(now, &status),
            (_, Input::Drains(drains)) => self.drain(now, &drains),
            (_, Input::Explanation(message)) => self.report_waiting(now, |_, _| message.clone()),
            (_, Input::Snapshot(snapshot)) => self.explain(now, &snapshot),
            (Phase::Closing { deadline }, Input::Tick) if now >= *deadline => {
                self.mark_all_lost("the pool closed before the agent confirmed that the worker has stopped");
            }
            (_, Input::Tick) => self.enforce_deadlines(now),
        }
    }

    fn on_ready(&mut self, now: Millis, framework_id: String, mut adopted_tasks: Vec<WorkerTask>) {
        let Phase::Subscribing { queued } = &mut self.phase else {
            return;
        };
        let queued = std::mem::take(queued);
        self.phase = Phase::Open;
        // An id has two tasks if the client reused it after an agent was lost, and that agent has returned.
        adopted_tasks.sort_by(|a, b| b.start_time.total_cmp(&a.start_time));
        let mut workers = Vec::new();
        for task in adopted_tasks {
            let location = task.location.clone();
            if self.workers.contains_key(&location.id) {
                self.effects.push(Effect::Kill(task.id()));
                continue;
            }
            self.worker_ids.insert(location.task_id.clone(), location.id.clone());
            self.workers.insert(location.id.clone(), Worker::recovered(task));
            workers.push(location);
        }
        self.emit(Event::Ready { framework_id, workers });
        queued.into_iter().for_each(|input| self.apply(now, input));
    }

    fn request(&mut self, now: Millis, request: Request) {
        match request {
            Request::Start { id, spec } => self.start(now, id, spec),
            Request::End { id } => self.stop(&id, Reason::Requested),
            Request::Close => self.close(now),
            Request::Invalid(message) => self.emit(Event::Error { message, fatal: false }),
        }
    }

    fn start(&mut self, now: Millis, id: String, spec: Result<Box<Spec>, String>) {
        if self.workers.contains_key(&id) {
            // An `ended` event would be taken for the end of the existing worker.
            let message = format!("ignored a start: worker {id:?} already exists; wait for its `ended` event");
            return self.emit(Event::Error { message, fatal: false });
        }
        let spec = match spec {
            Ok(_) if !matches!(self.phase, Phase::Open) => Err("the pool is closing".to_owned()),
            Ok(_) if self.workers.len() >= WORKERS_MAX => {
                Err(format!("too many workers: the limit of a pool is {WORKERS_MAX}"))
            }
            spec => spec,
        };
        match spec {
            Ok(spec) => {
                self.sequence += 1;
                self.workers.insert(id, Worker::new(now, self.sequence, spec));
                self.is_demand_stale = true;
            }
            Err(message) => self.remove_worker(&id, Reason::Rejected, None, message),
        }
    }

    /// Kills a worker's task, or withdraws a waiting worker. An unknown id is no error: the worker may have just ended.
    fn stop(&mut self, id: &str, reason: Reason) {
        let Some(worker) = self.workers.get_mut(id) else { return };
        match &mut worker.task {
            None => self.remove_worker(id, reason, None, "withdrawn before its launch".into()),
            Some(task) if task.stop_reason.is_none() => {
                task.stop_reason = Some(reason);
                self.effects.push(Effect::Kill(task.id()));
            }
            Some(_) => {}
        }
    }

    fn close(&mut self, now: Millis) {
        if !matches!(self.phase, Phase::Open) {
            return;
        }
        let grace = self.tasks().map(|task| task.kill_grace).max();
        let timeout = grace.unwrap_or_default() + CLOSE_MARGIN;
        self.phase = Phase::Closing {
            deadline: now + timeout.as_millis() as Millis,
        };
        for id in self.worker_ids_where(|_| true) {
            self.stop(&id, Reason::Requested);
        }
    }

    fn detach(&mut self) {
        // The next pool would not know that a worker has to leave.
        let stays = |task: &WorkerTask| task.is_running && task.notice.is_none();
        for id in self.worker_ids_where(|worker| !worker.task.as_ref().is_some_and(stays)) {
            self.stop(&id, Reason::Requested);
        }
        self.phase = Phase::Closed;
        self.effects.push(Effect::Detach);
    }

    fn mark_all_lost(&mut self, message: &str) {
        for id in self.worker_ids_where(|_| true) {
            self.remove_worker(&id, Reason::Lost, None, message.to_owned());
        }
    }

    fn remove_worker(&mut self, id: &str, reason: Reason, exit_code: Option<i32>, message: String) {
        match self.workers.remove(id).map(|worker| worker.task) {
            Some(Some(task)) => drop(self.worker_ids.remove(&task.location.task_id)),
            Some(None) => self.is_demand_stale = true,
            None => {}
        }
        self.emit(Event::Ended {
            id: id.to_owned(),
            reason,
            exit_code,
            message,
        });
    }

    /// Returns the ids of the matching workers, in the order of their starts.
    fn worker_ids_where(&self, matches: impl Fn(&Worker) -> bool) -> Vec<String> {
        let mut found: Vec<_> = self.workers.iter().filter(|(_, worker)| matches(worker)).collect();
        found.sort_by_key(|(_, worker)| worker.sequence);
        found.into_iter().map(|(id, _)| id.clone()).collect()
    }

    fn tasks(&self) -> impl Iterator<Item = &WorkerTask> {
        self.workers.values().filter_map(|worker| worker.task.as_ref())
    }

    fn emit(&mut self, event: Event) {
        self.effects.push(Effect::Emit(event));
    }
}
