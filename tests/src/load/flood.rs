//! Failover load: a framework that keeps a number of tasks running, and acknowledges and records every update.
//!
//! It resubscribes automatically. An ACCEPT in flight may be lost with its master. Tasks without an update are then
//! reconciled, and do not count as lost, because they never ran.

use std::collections::{HashMap, HashSet, VecDeque};
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use proffer_proto::v1::scheduler::{Event, event};
use proffer_proto::v1::{AgentId, FrameworkId, FrameworkInfo, Offer, TaskId, TaskState, TaskStatus};
use proffer_sdk::offers::{Matcher, launch};
use proffer_sdk::{CallError, Calls, Disconnected, Masters, Task, connect};
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::Instant;

const CALLS_IN_FLIGHT_MAX: usize = 64;
/// The filter duration for unused resources. A finished task frees more, which bypasses the filter.
const REFUSE_SECONDS: f64 = 10.0;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The interval of reconciliation, and the time without an update after which a task is reconciled.
const RECONCILE_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of tasks in one reconciliation.
const RECONCILE_TASKS_MAX: usize = 10_000;

/// Parameters of the framework.
#[derive(Debug, Clone)]
pub struct FloodOptions {
    pub masters: Masters,
    pub name: String,
    /// The number of tasks to keep alive.
    pub wanted: usize,
    /// The number of tasks to launch per offer.
    pub per_offer: usize,
    /// The command of each task. Agents of a [`super::Fleet`] understand `sleep SECONDS`.
    pub line: String,
}

/// A running framework.
#[derive(Debug)]
pub struct Flood {
    records: Arc<Records>,
    running: JoinHandle<anyhow::Result<()>>,
}

#[derive(Debug)]
struct Records {
    wanted: AtomicUsize,
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    framework_id: Option<FrameworkId>,
    subscriptions: u64,
    launched: u64,
    /// Tasks that may be alive.
    alive: HashMap<String, Alive>,
    /// The number of running tasks.
    running: usize,
    /// Tasks whose ACCEPT may have been lost, in reconciliation order.
    unsure: VecDeque<(Instant, String)>,
    /// Tasks with a terminal update.
    ended: HashSet<String>,
    /// The ids of received updates.
    heard: HashSet<Vec<u8>>,
    /// True if offers arrived since the last periodic check.
    had_offers: bool,
    offered_at: Option<Instant>,
    /// Offers of this subscription and of earlier ones are ignored for the first-offer time.
    offers_of: u64,
}

/// The last known state of a live task.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Alive {
    Silent,
    Heard,
    Running,
}

impl Inner {
    fn change(&mut self, task: &str, news: Alive) {
        let Some(known) = self.alive.get_mut(task) else { return };
        self.running += usize::from(news == Alive::Running);
        self.running -= usize::from(*known == Alive::Running);
        *known = news;
    }

    fn end(&mut self, task: &str) {
        self.change(task, Alive::Heard);
        self.alive.remove(task);
    }

    /// The tasks to reconcile now. They are queued again in case no update arrives.
    fn unsure(&mut self, now: Instant) -> Vec<(TaskId, Option<AgentId>)> {
        let mut asked = Vec::new();
        while asked.len() < RECONCILE_TASKS_MAX
            && let Some((since, _)) = self.unsure.front()
            && *since + RECONCILE_INTERVAL <= now
            && let Some((_, task)) = self.unsure.pop_front()
        {
            if self.alive.get(&task) == Some(&Alive::Silent) {
                asked.push((TaskId { value: task.clone() }, None));
                self.unsure.push_back((now, task));
            }
        }
        asked
    }

    /// A task of an earlier subscription that has no update may be lost.
    fn subscribed(&mut self, id: FrameworkId) {
        self.framework_id = Some(id);
        self.subscriptions += 1;
        let now = Instant::now();
        let silent = self.alive.iter().filter(|(_, news)| **news == Alive::Silent);
        self.unsure = silent.map(|(task, _)| (now, task.clone())).collect();
    }

    /// Handles a failed ACCEPT. After a rejection the tasks were not launched; otherwise the outcome is unknown.
    fn failed(&mut self, tasks: Vec<String>, error: &CallError) {
        let now = Instant::now();
        for task in tasks {
            match error {
                CallError::Disconnected(_) => self.unsure.push_back((now, task)),
                CallError::Rejected(_) | CallError::NotSubscribed(_) => self.end(&task),
            }
        }
    }
}

impl Flood {
    /// Subscribes and runs in the background.
    pub fn start(options: FloodOptions) -> Self {
        let records = Arc::new(Records {
            wanted: AtomicUsize::new(options.wanted),
            inner: Mutex::default(),
        });
        let info = proffer_sdk::Framework::new(&options.name).build();
        let running = tokio::spawn(run(options, info, records.clone()));
        Flood { records, running }
    }

    /// Its id, once it has one.
    pub fn framework_id(&self) -> Option<FrameworkId> {
        self.records.inner().framework_id.clone()
    }

    /// The number of subscriptions so far.
    pub fn subscriptions(&self) -> u64 {
        self.records.inner().subscriptions
    }

    /// The number of tasks launched so far.
    pub fn launched(&self) -> u64 {
        self.records.inner().launched
    }

    pub fn count_running(&self) -> usize {
        self.records.inner().running
    }

    /// Sets the number of tasks to keep alive.
    pub fn want(&self, tasks: usize) {
        self.records.wanted.store(tasks, Ordering::Release);
    }

    /// Makes [`Flood::first_offer`] wait for an offer of the next subscription.
    pub fn forget_offers(&self) {
        let mut inner = self.records.inner();
        (inner.offered_at, inner.offers_of) = (None, inner.subscriptions);
    }

    /// The time of the first offer in a subscription after [`Flood::forget_offers`].
    pub async fn first_offer(&self, deadline: Duration) -> anyhow::Result<Instant> {
        self.until("offers", deadline, |inner| inner.offered_at).await
    }

    /// Waits until this many tasks run.
    pub async fn running(&self, tasks: usize, deadline: Duration) -> anyhow::Result<()> {
        self.until(&format!("{tasks} running tasks"), deadline, |inner| {
            (inner.running >= tasks).then_some(())
        })
        .await
    }

    /// Waits until no task is alive. The desired number must be zero.
    pub async fn all_ended(&self, deadline: Duration) -> anyhow::Result<()> {
        self.until("all tasks to end", deadline, |inner| {
            inner.alive.is_empty().then_some(())
        })
        .await
    }

    /// Returns the updates that were never received.
    pub fn unheard<'a>(&self, updates: impl IntoIterator<Item = &'a [u8; 16]>) -> Vec<[u8; 16]> {
        let inner = self.records.inner();
        let lost = updates
            .into_iter()
            .filter(|uuid| !inner.heard.contains(uuid.as_slice()));
        lost.copied().collect()
    }

    /// Returns the tasks that are recorded neither as alive nor as terminated.
    pub fn unknown(&self, tasks: impl IntoIterator<Item = String>) -> Vec<String> {
        let inner = self.records.inner();
        let known = |task: &String| inner.alive.contains_key(task) || inner.ended.contains(task);
        tasks.into_iter().filter(|task| !known(task)).collect()
    }

    async fn until<T>(&self, what: &str, deadline: Duration, find: impl Fn(&Inner) -> Option<T>) -> anyhow::Result<T> {
        let looking = async {
            loop {
                if let Some(found) = find(&self.records.inner()) {
                    return found;
                }
                // Polls, because the state changes tens of thousands of times a second.
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        let waited = tokio::time::timeout(deadline, looking).await;
        waited.with_context(|| {
            let inner = self.records.inner();
            format!(
                "waited {deadline:?} for {what}; {} tasks are alive, {} run, {} have ended, {} subscriptions",
                inner.alive.len(),
                inner.running,
                inner.ended.len(),
                inner.subscriptions
            )
        })
    }
}

impl Drop for Flood {
    fn drop(&mut self) {
        self.running.abort();
    }
}

impl Records {
    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn run(options: FloodOptions, mut info: FrameworkInfo, records: Arc<Records>) -> anyhow::Result<()> {
    let calls_in_flight = Arc::new(Semaphore::new(CALLS_IN_FLIGHT_MAX));
    loop {
        let (mut events, calls) = connect(&options.masters, info.clone()).await?;
        info.id = Some(calls.framework_id().clone());
        records.inner().subscribed(calls.framework_id().clone());
        let session = Session {
            options: &options,
            records: &records,
            calls,
            calls_in_flight: calls_in_flight.clone(),
        };
        let mut ask = tokio::time::interval(RECONCILE_INTERVAL);
        let Disconnected(reason) = loop {
            tokio::select! {
                event = events.next() => match event {
                    Ok(event) => session.handle(event).await?,
                    Err(disconnected) => break disconnected,
                },
                _ = ask.tick() => session.look().await,
            }
        };
        tracing::debug!(reason, "subscribes again");
    }
}

struct Session<'a> {
    options: &'a FloodOptions,
    records: &'a Arc<Records>,
    calls: Calls,
    calls_in_flight: Arc<Semaphore>,
}

impl Session<'_> {
    async fn handle(&self, event: Event) -> anyhow::Result<()> {
        match event.r#type() {
            event::Type::Offers => {
                self.offers(event.offers.map(|offers| offers.offers).unwrap_or_default())
                    .await
            }
            event::Type::Update => {
                let status = event.update.context("an UPDATE has a status")?.status;
                self.update(status).await;
            }
            _ => {}
        }
        Ok(())
    }

    async fn offers(&self, offers: Vec<Offer>) {
        {
            let mut inner = self.records.inner();
            inner.had_offers = true;
            if inner.subscriptions > inner.offers_of {
                inner.offered_at.get_or_insert_with(Instant::now);
            }
        }
        let mut unused = Vec::new();
        for offer in offers {
            let infos = self.choose(&offer);
            if infos.is_empty() {
                unused.push(offer.id);
                continue;
            }
            let records = self.records.clone();
            self.begin(|calls| async move {
                let tasks = infos.iter().map(|info| info.task_id.value.clone()).collect();
                let accepted = calls.accept(vec![offer.id], vec![launch(infos)], Some(filters()));
                if let Err(error) = accepted.await {
                    records.inner().failed(tasks, &error);
                }
            })
            .await;
        }
        if !unused.is_empty() {
            let _ = self.calls.decline(unused, Some(filters())).await;
        }
    }

    /// Creates the tasks to launch on one offer, and records them.
    fn choose(&self, offer: &Offer) -> Vec<proffer_proto::v1::TaskInfo> {
        let mut inner = self.records.inner();
        let wanted = self.records.wanted.load(Ordering::Acquire);
        let count = wanted.saturating_sub(inner.alive.len()).min(self.options.per_offer);
        if count == 0 {
            return Vec::new();
        }
        let mut matcher = Matcher::new([offer]);
        let mut infos = Vec::new();
        for _ in 0..count {
            let name = format!("{}-{}", self.options.name, inner.launched);
            let task = Task::command(&self.options.name, &self.options.line);
            let task = task.cpus(0.1).mem(32.0).with_id(&name);
            let Some(placement) = matcher.place(task.shape()) else {
                break;
            };
            infos.push(task.at(&placement));
            inner.launched += 1;
            inner.alive.insert(name, Alive::Silent);
        }
        infos
    }

    async fn update(&self, status: TaskStatus) {
        let state = status.state();
        // Unknown to the master: its ACCEPT or its launch was lost.
        let over = proffer_sdk::is_terminal(state) || state == TaskState::TaskUnknown;
        {
            let mut inner = self.records.inner();
            if over {
                inner.end(&status.task_id.value);
                if status.uuid.is_some() {
                    inner.ended.insert(status.task_id.value.clone());
                }
            } else {
                let news = match state {
                    TaskState::TaskRunning => Alive::Running,
                    _ => Alive::Heard,
                };
                inner.change(&status.task_id.value, news);
            }
            if let Some(uuid) = &status.uuid {
                inner.heard.insert(uuid.clone());
            }
        }
        let (Some(uuid), Some(agent_id)) = (status.uuid, status.agent_id) else {
            return;
        };
        // If the acknowledgement is lost, the agent retries the update.
        self.begin(|calls| async move {
            let _ = calls.acknowledge(agent_id, status.task_id, uuid).await;
        })
        .await;
    }

    /// Makes a call concurrently, once a permit is free.
    async fn begin<F>(&self, call: impl FnOnce(Calls) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let Ok(place) = self.calls_in_flight.clone().acquire_owned().await else {
            return;
        };
        let call = call(self.calls.clone());
        tokio::spawn(async move {
            call.await;
            drop(place);
        });
    }

    /// Reconciles tasks that may be lost, and revives offers if tasks are missing and none arrive.
    async fn look(&self) {
        let (unsure, is_short) = {
            let mut inner = self.records.inner();
            let wanted = self.records.wanted.load(Ordering::Acquire);
            let is_short = !std::mem::take(&mut inner.had_offers) && inner.alive.len() < wanted;
            (inner.unsure(Instant::now()), is_short)
        };
        if !unsure.is_empty() {
            let _ = self.calls.reconcile(unsure).await;
        }
        if is_short {
            let _ = self.calls.revive(Vec::new()).await;
        }
    }
}

fn filters() -> proffer_proto::v1::Filters {
    proffer_proto::v1::Filters {
        refuse_seconds: Some(REFUSE_SECONDS),
    }
}
