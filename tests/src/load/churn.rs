//! Launch throughput load: frameworks that fill every offer with tasks.
//!
//! They are [`Scheduler`]s with the SDK's default options, so the SDK tracks their tasks and acknowledges their updates.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, bail};
use proffer_proto::v1::{
    AgentId, CommandInfo, FrameworkId, Offer, OfferId, TaskId, TaskInfo, TaskState, TaskStatus, value,
};
use proffer_sdk::offers::launch;
use proffer_sdk::{Context, Framework, Masters, Offers, Options, RunError, Scheduler};
use tokio::task::JoinSet;

use super::release_times::{ReleaseTimes, number};

/// The filter duration for the offers that are declined after the launches stop.
const STOPPED_FILTER: Duration = Duration::from_secs(3600);

/// Parameters of the load.
#[derive(Debug, Clone)]
pub struct ChurnOptions {
    pub masters: Masters,
    pub frameworks: usize,
    /// CPUs per task. An agent fits a whole number of tasks.
    pub cpus: f64,
    pub mem_mib: f64,
    /// The mean run time of a task, until [`Churn::set_life`] changes it.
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
    running: JoinSet<Result<(), RunError>>,
}

/// Totals over all frameworks.
#[derive(Debug, Clone, Copy, Default)]
pub struct Counts {
    /// Tasks that were sent to the master.
    pub launched: u64,
    /// ACCEPT calls.
    pub accepts: u64,
    /// Tasks whose `TASK_RUNNING` has arrived.
    pub running: u64,
    /// Tasks whose `TASK_FINISHED` has arrived.
    pub finished: u64,
    /// Tasks that reached any other state, such as `TASK_DROPPED`.
    pub dropped: u64,
    /// Lost subscriptions.
    pub disconnections: u64,
}

#[derive(Debug, Default)]
struct Records {
    launched: AtomicU64,
    accepts: AtomicU64,
    running: AtomicU64,
    finished: AtomicU64,
    dropped: AtomicU64,
    disconnections: AtomicU64,
    life_us: AtomicU64,
    subscribed: AtomicUsize,
    /// No more tasks are launched.
    stopped: AtomicBool,
    /// Offer latencies, from the release of resources to their next offer.
    offered_ms: Mutex<Vec<f64>>,
}

impl Churn {
    /// Subscribes the frameworks, which start launching at once.
    pub fn start(options: &ChurnOptions, freed: &Arc<ReleaseTimes>) -> Self {
        let mut churn = Churn {
            records: Arc::default(),
            running: JoinSet::new(),
        };
        churn.set_life(options.life);
        for index in 0..options.frameworks {
            let filler = Filler {
                name: format!("churn-{index}"),
                options: options.clone(),
                records: churn.records.clone(),
                freed: freed.clone(),
                launched: 0,
            };
            let options = Options::new(options.masters.clone(), Framework::new(&filler.name));
            let run = async move { proffer_sdk::run(filler, options).await.map(drop) };
            churn.running.spawn(run);
        }
        churn
    }

    /// Sets the mean run time of the tasks that are launched from now on.
    pub fn set_life(&self, life: Duration) {
        self.records.life_us.store(life.as_micros() as u64, Ordering::Relaxed);
    }

    pub fn counts(&self) -> Counts {
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Counts {
            launched: count(&self.records.launched),
            accepts: count(&self.records.accepts),
            running: count(&self.records.running),
            finished: count(&self.records.finished),
            dropped: count(&self.records.dropped),
            disconnections: count(&self.records.disconnections),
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
            Ok(Some(ended)) => Ok(ended.context("a framework panicked")??),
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

/// The scheduler of one framework.
struct Filler {
    name: String,
    options: ChurnOptions,
    records: Arc<Records>,
    freed: Arc<ReleaseTimes>,
    launched: u64,
}

impl Scheduler for Filler {
    type Message = ();

    async fn registered(&mut self, _: &mut Context<()>, _: &FrameworkId) {
        self.records.subscribed.fetch_add(1, Ordering::Relaxed);
    }

    async fn offers(&mut self, context: &mut Context<()>, mut offers: Offers) {
        match self.records.stopped.load(Ordering::Relaxed) {
            true => offers.refuse_for(STOPPED_FILTER),
            false => self.fill(context, offers.take_all()),
        }
    }

    async fn update(&mut self, _: &mut Context<()>, status: TaskStatus) {
        let count = |counter: &AtomicU64| counter.fetch_add(1, Ordering::Relaxed);
        match status.state() {
            // Reconciliation reports tasks that have not reached their agents yet.
            TaskState::TaskStaging => {}
            TaskState::TaskRunning => drop(count(&self.records.running)),
            TaskState::TaskFinished => drop(count(&self.records.finished)),
            state => {
                if count(&self.records.dropped) == 0 {
                    eprintln!("the first dropped task: {state:?}, {}", status.message());
                }
            }
        }
    }

    async fn disconnected(&mut self, _: &mut Context<()>) {
        self.records.disconnections.fetch_add(1, Ordering::Relaxed);
    }
}

impl Filler {
    /// Sends one ACCEPT for each agent. All tasks have one size, so a division replaces the SDK's `Matcher`.
    fn fill(&mut self, context: &mut Context<()>, offers: Vec<Offer>) {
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
            let infos: Vec<_> = (0..shares).map(|_| self.task(&agent)).collect();
            self.records.accepts.fetch_add(1, Ordering::Relaxed);
            self.records.launched.fetch_add(shares as u64, Ordering::Relaxed);
            context.accept(ids, vec![launch(infos)], None);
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
        let seconds = self.records.life_us.load(Ordering::Relaxed) as f64 / 1e6 * part;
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
}

fn scalar(offer: &Offer, name: &str) -> f64 {
    let of_name = offer.resources.iter().filter(|resource| resource.name == name);
    of_name
        .filter_map(|resource| resource.scalar.as_ref())
        .map(|scalar| scalar.value)
        .sum()
}
