//! Launch throughput load: frameworks that fill every offer with tasks and acknowledge every update.
//!
//! Unlike [`super::Flood`], they keep no per-task state, so they take little CPU from the master. They do not
//! resubscribe: a lost subscription is an error.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use proffer_proto::v1::scheduler::{Event, event};
use proffer_proto::v1::{AgentId, CommandInfo, Offer, OfferId, TaskId, TaskInfo, TaskState, TaskStatus, value};
use proffer_sdk::offers::launch;
use proffer_sdk::{CallError, Calls, Masters, connect};
use tokio::task::JoinSet;

use super::release_times::{ReleaseTimes, number};

/// The filter duration. It matters only after the launches stop, when offers are declined.
const REFUSE_SECONDS: f64 = 3600.0;

/// Parameters of the load.
#[derive(Debug, Clone)]
pub struct ChurnOptions {
    pub masters: Masters,
    pub frameworks: usize,
    /// CPUs per task. An agent fits a whole number of tasks.
    pub cpus: f64,
    pub mem_mib: f64,
    /// The mean run time of a task.
    pub life: Duration,
    /// Relative jitter of the run time, so that tasks launched together do not finish together.
    pub spread: f64,
    /// This many initial tasks get a partial run time, as in a steady state.
    pub old: u64,
}

/// The running frameworks.
#[derive(Debug)]
pub struct Churn {
    records: Arc<Records>,
    running: JoinSet<anyhow::Result<()>>,
}

/// Totals over all frameworks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    pub launched: u64,
    /// ACCEPT calls.
    pub accepts: u64,
    /// Status updates received.
    pub updates: u64,
    /// Status updates that were acknowledged successfully.
    pub acknowledged: u64,
}

#[derive(Debug, Default)]
struct Records {
    launched: AtomicU64,
    accepts: AtomicU64,
    updates: AtomicU64,
    acknowledged: AtomicU64,
    subscribed: AtomicUsize,
    /// No more tasks are launched.
    stopped: AtomicBool,
    /// Offer latencies, from the release of resources to their next offer.
    offered_ms: Mutex<Vec<f64>>,
}

impl Churn {
    /// Subscribes the frameworks, which start launching at once.
    pub fn start(options: &ChurnOptions, freed: &Arc<ReleaseTimes>) -> Self {
        let records = Arc::new(Records::default());
        let mut running = JoinSet::new();
        for index in 0..options.frameworks {
            let name = format!("churn-{index}");
            running.spawn(run(name, options.clone(), records.clone(), freed.clone()));
        }
        Churn { records, running }
    }

    pub fn counts(&self) -> Counts {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            launched: count(&self.records.launched),
            accepts: count(&self.records.accepts),
            updates: count(&self.records.updates),
            acknowledged: count(&self.records.acknowledged),
        }
    }

    /// The number of subscribed frameworks.
    pub fn subscribed(&self) -> usize {
        self.records.subscribed.load(Ordering::Relaxed)
    }

    /// Returns the offer latencies since the last call, in milliseconds.
    pub fn take_offered_ms(&self) -> Vec<f64> {
        std::mem::take(&mut *self.records.offered_ms.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Stops launching tasks.
    pub fn stop(&self) {
        self.records.stopped.store(true, Ordering::Relaxed);
    }

    /// Runs for this time. Fails if a framework exits.
    pub async fn pass(&mut self, time: Duration) -> anyhow::Result<()> {
        match tokio::time::timeout(time, self.running.join_next()).await {
            Err(_) => Ok(()),
            Ok(None) => bail!("there are no frameworks"),
            Ok(Some(ended)) => ended.context("a framework panicked")?,
        }
    }
}

impl Records {
    fn offered(&self, offered_ms: Vec<f64>) {
        let mut all = self.offered_ms.lock().unwrap_or_else(PoisonError::into_inner);
        all.extend(offered_ms);
    }
}

/// The fraction of the mean run time within which the share `many` of the running tasks finishes.
fn left_of_life(many: f64, spread: f64) -> f64 {
    match many <= 1.0 - spread {
        true => many,
        false => 1.0 + spread - (4.0 * spread * (1.0 - many)).sqrt(),
    }
}

struct Session {
    calls: Calls,
    /// Calls in flight.
    unanswered: FuturesUnordered<BoxFuture<'static, Result<(), CallError>>>,
    records: Arc<Records>,
    freed: Arc<ReleaseTimes>,
    options: ChurnOptions,
    name: String,
    launched: u64,
}

async fn run(
    name: String,
    options: ChurnOptions,
    records: Arc<Records>,
    freed: Arc<ReleaseTimes>,
) -> anyhow::Result<()> {
    let info = proffer_sdk::Framework::new(&name).build();
    let (mut events, calls) = connect(&options.masters, info).await?;
    records.subscribed.fetch_add(1, Ordering::Relaxed);
    let mut session = Session {
        calls,
        unanswered: FuturesUnordered::new(),
        records,
        freed,
        options,
        name,
        launched: 0,
    };
    loop {
        tokio::select! {
            event = events.next() => session.handle(event.context("a framework lost its subscription")?)?,
            Some(answered) = session.unanswered.next() => answered.context("a call was not accepted")?,
        }
    }
}

impl Session {
    fn handle(&mut self, event: Event) -> anyhow::Result<()> {
        match event.r#type() {
            event::Type::Offers => {
                let offers = event.offers.map(|offers| offers.offers).unwrap_or_default();
                self.offers(offers);
            }
            event::Type::Update => {
                let status = event.update.context("an UPDATE has a status")?.status;
                self.update(status)?;
            }
            event::Type::Error => bail!("a framework got an error: {event:?}"),
            _ => {}
        }
        Ok(())
    }

    fn offers(&mut self, offers: Vec<Offer>) {
        let now = tokio::time::Instant::now();
        let mut agents: BTreeMap<AgentId, (Vec<OfferId>, usize)> = BTreeMap::new();
        let mut offered_ms = Vec::new();
        for offer in offers {
            let shares = (scalar(&offer, "cpus") / self.options.cpus).round() as usize;
            if let Some(agent) = number(&offer.hostname) {
                let free = self.freed.take(agent, shares);
                offered_ms.extend(free.iter().map(|since| (now - *since).as_secs_f64() * 1e3));
            }
            let (ids, all) = agents.entry(offer.agent_id).or_default();
            ids.push(offer.id);
            *all += shares;
        }
        self.records.offered(offered_ms);
        for (agent, (ids, shares)) in agents {
            if self.records.stopped.load(Ordering::Relaxed) {
                self.call(|calls| async move { calls.decline(ids, Some(filters())).await });
                continue;
            }
            let infos: Vec<_> = (0..shares).map(|_| self.task(&agent)).collect();
            self.records.accepts.fetch_add(1, Ordering::Relaxed);
            self.records.launched.fetch_add(shares as u64, Ordering::Relaxed);
            self.call(|calls| async move { calls.accept(ids, vec![launch(infos)], Some(filters())).await });
        }
    }

    fn task(&mut self, agent: &AgentId) -> TaskInfo {
        self.launched += 1;
        // A low-discrepancy sequence keeps runs comparable.
        let place = (self.launched as f64 * 0.618_033_988_75).fract() * 2.0 - 1.0;
        let part = match self.records.launched.load(Ordering::Relaxed) < self.options.old {
            true => left_of_life((1.0 + place) / 2.0, self.options.spread),
            false => 1.0 + place * self.options.spread,
        };
        let seconds = self.options.life.as_secs_f64() * part;
        let resource = |name: &str, amount: f64| proffer_proto::v1::Resource {
            name: name.to_owned(),
            r#type: value::Type::Scalar as i32,
            scalar: Some(value::Scalar { value: amount }),
            ..Default::default()
        };
        TaskInfo {
            name: self.name.clone(),
            task_id: TaskId {
                value: format!("{}-{}", self.name, self.launched),
            },
            agent_id: agent.clone(),
            resources: vec![
                resource("cpus", self.options.cpus),
                resource("mem", self.options.mem_mib),
            ],
            command: Some(CommandInfo {
                value: Some(format!("sleep {seconds:.3}")),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    fn update(&self, status: TaskStatus) -> anyhow::Result<()> {
        self.records.updates.fetch_add(1, Ordering::Relaxed);
        ensure!(
            matches!(status.state(), TaskState::TaskRunning | TaskState::TaskFinished),
            "a task did not run: {status:?}"
        );
        let (uuid, agent) = (status.uuid.context("a uuid")?, status.agent_id.context("an agent")?);
        let records = self.records.clone();
        self.call(|calls| async move {
            match calls.acknowledge(agent, status.task_id, uuid).await {
                Ok(()) => records.acknowledged.fetch_add(1, Ordering::Relaxed),
                // A duplicate of an update that was already acknowledged.
                Err(CallError::Rejected(_)) => 0,
                Err(error) => return Err(error),
            };
            Ok(())
        });
        Ok(())
    }

    /// Makes a call concurrently. Awaiting it would make this framework a slow consumer of events.
    fn call<F>(&self, call: impl FnOnce(Calls) -> F)
    where
        F: Future<Output = Result<(), CallError>> + Send + 'static,
    {
        self.unanswered.push(call(self.calls.clone()).boxed());
    }
}

fn scalar(offer: &Offer, name: &str) -> f64 {
    let of_name = offer.resources.iter().filter(|resource| resource.name == name);
    of_name
        .filter_map(|resource| resource.scalar.as_ref())
        .map(|scalar| scalar.value)
        .sum()
}

fn filters() -> proffer_proto::v1::Filters {
    proffer_proto::v1::Filters {
        refuse_seconds: Some(REFUSE_SECONDS),
    }
}
