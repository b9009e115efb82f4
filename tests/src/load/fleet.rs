//! A fleet of simulated agents, and a ledger of their tasks and updates.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context as _;
use proffer_identity::Authority;
use proffer_proto::resources::Resources;
use proffer_proto::v1::{AgentInfo, TaskState};
use proffer_sdk::Masters;
use tokio::sync::Notify;
use tokio::task::JoinSet;

use super::agent::Agent;
use super::history::History;
use super::link::{self, Connections};
use super::release_times::{self, ReleaseTimes};

/// Parameters of a fleet.
#[derive(Debug, Clone)]
pub struct FleetOptions {
    pub masters: Masters,
    pub agents: usize,
    pub agents_per_connection: usize,
    /// Issues an agent certificate for each connection. Without it, agents use the administrator's token and no TLS.
    pub authority: Option<Arc<Authority>>,
    /// CPUs per agent.
    pub cpus: f64,
    pub mem_mib: f64,
    /// Zero means that no disk is offered.
    pub disk_mib: f64,
    /// Records every task and update, so that losses can be detected.
    pub remembers: bool,
    /// Resends unacknowledged updates on a timer, as the agents of commit 2a75d4a do.
    pub resends: bool,
    /// The number of [finished tasks](super::finished_task) that are dealt out to the agents in turn.
    pub finished_tasks: usize,
    /// The time over which the agents start. Zero starts all at once.
    pub coming: Duration,
    /// Records when tasks release their resources.
    pub freed: Arc<ReleaseTimes>,
}

impl FleetOptions {
    /// Agents with 8 CPUs and 16 GiB each, 100 per connection.
    pub fn new(masters: Masters, agents: usize) -> Self {
        FleetOptions {
            masters,
            agents,
            agents_per_connection: 100,
            authority: None,
            cpus: 8.0,
            mem_mib: 16_384.0,
            disk_mib: 100_000.0,
            remembers: true,
            resends: false,
            finished_tasks: 0,
            coming: Duration::ZERO,
            freed: Arc::new(ReleaseTimes::of(agents)),
        }
    }
}

/// The running agents. Dropping the fleet stops them abruptly, like a power failure.
#[derive(Debug)]
pub struct Fleet {
    agents: usize,
    ledger: Arc<Ledger>,
    _running: JoinSet<()>,
}

/// Records of all agents of a fleet.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    attached: AtomicUsize,
    /// Counts the calls of [`Fleet::begin_round`]; 0 before the first.
    round: AtomicU64,
    /// Agents that registered within this round.
    back: AtomicUsize,
    changed: Notify,
    made: AtomicU64,
    messages_sent: AtomicU64,
    pub(super) resends: bool,
    unacknowledged: AtomicI64,
    pub(super) freed: Arc<ReleaseTimes>,
    forgets: bool,
    /// The latest state of every task.
    tasks: Mutex<BTreeMap<String, TaskState>>,
    /// The id of every update.
    updates: Mutex<Vec<[u8; 16]>>,
}

impl Ledger {
    pub(super) fn made(&self, task: &str, state: TaskState, uuid: [u8; 16]) {
        self.made.fetch_add(1, Ordering::Relaxed);
        self.unacknowledged.fetch_add(1, Ordering::Relaxed);
        if self.forgets {
            return;
        }
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        tasks.insert(task.to_owned(), state);
        self.updates.lock().unwrap_or_else(PoisonError::into_inner).push(uuid);
    }

    /// Counts messages that an agent has sent to the master.
    pub(super) fn sent(&self, count: usize) {
        self.messages_sent.fetch_add(count as u64, Ordering::Relaxed);
    }

    pub(super) fn acknowledged(&self) {
        self.unacknowledged.fetch_sub(1, Ordering::Relaxed);
        self.changed.notify_waiters();
    }

    #[cfg(test)]
    pub(super) fn unacknowledged(&self) -> i64 {
        self.unacknowledged.load(Ordering::Relaxed)
    }

    /// Records a registration of an agent that last registered in round `last`. Returns the current round.
    pub(super) fn attached(&self, last: Option<u64>) -> Option<u64> {
        let round = self.round.load(Ordering::Acquire);
        self.attached.fetch_add(1, Ordering::AcqRel);
        if last != Some(round) {
            self.back.fetch_add(1, Ordering::AcqRel);
        }
        self.changed.notify_waiters();
        Some(round)
    }

    pub(super) fn detached(&self) {
        self.attached.fetch_sub(1, Ordering::AcqRel);
        self.changed.notify_waiters();
    }
}

impl Fleet {
    /// Starts the agents; they register by themselves.
    pub fn start(options: &FleetOptions) -> anyhow::Result<Self> {
        let mut resources = format!("cpus:{};mem:{}", options.cpus, options.mem_mib);
        if options.disk_mib > 0.0 {
            resources += &format!(";disk:{}", options.disk_mib);
        }
        let resources = Resources::parse(&resources).map_err(|rejection| anyhow::anyhow!("{rejection}"))?;
        let ledger = Arc::new(Ledger {
            freed: options.freed.clone(),
            forgets: !options.remembers,
            resends: options.resends,
            ..Ledger::default()
        });
        let masters = options.masters.addresses().to_vec();
        let mut running = JoinSet::new();
        let mut lines = Arc::new(Connections::new(options));
        for index in 0..options.agents {
            if index % options.agents_per_connection == 0 {
                lines = Arc::new(Connections::new(options));
            }
            let info = AgentInfo {
                hostname: release_times::hostname(index),
                port: Some(5051),
                resources: resources.to_wire(),
                ..Default::default()
            };
            let mut agent = Agent::new(index, info, ledger.clone());
            agent.history = History::new((index..options.finished_tasks).step_by(options.agents));
            let after = options.coming.mul_f64(index as f64 / options.agents as f64);
            let run = link::run(agent, lines.clone(), masters.clone(), ledger.clone());
            running.spawn(async move {
                tokio::time::sleep(after).await;
                run.await;
            });
        }
        Ok(Fleet {
            agents: options.agents,
            ledger,
            _running: running,
        })
    }

    /// Starts a new round, in which [`Fleet::all_back`] waits for every agent to register again.
    pub fn begin_round(&self) {
        self.ledger.back.store(0, Ordering::Release);
        self.ledger.round.fetch_add(1, Ordering::AcqRel);
    }

    /// Waits until every agent has registered since the round began.
    pub async fn all_back(&self, deadline: Duration) -> anyhow::Result<()> {
        let what = format!("{} agents to register", self.agents);
        let enough = |ledger: &Ledger| ledger.back.load(Ordering::Acquire) >= self.agents;
        self.until(&what, deadline, enough).await
    }

    /// Waits until every agent has a stream.
    pub async fn all_attached(&self, deadline: Duration) -> anyhow::Result<()> {
        let what = format!("{} agents to be attached", self.agents);
        let enough = |ledger: &Ledger| ledger.attached.load(Ordering::Acquire) == self.agents;
        self.until(&what, deadline, enough).await
    }

    /// Waits until every update was acknowledged.
    pub async fn all_acknowledged(&self, deadline: Duration) -> anyhow::Result<()> {
        let none = |ledger: &Ledger| ledger.unacknowledged.load(Ordering::Acquire) == 0;
        self.until("all updates to be acknowledged", deadline, none).await
    }

    /// The number of unacknowledged updates.
    pub fn unacknowledged(&self) -> i64 {
        self.ledger.unacknowledged.load(Ordering::Relaxed)
    }

    /// The number of messages that all agents have sent.
    pub fn messages_sent(&self) -> u64 {
        self.ledger.messages_sent.load(Ordering::Relaxed)
    }

    /// The number of agents that have registered in this round.
    pub fn back(&self) -> usize {
        self.ledger.back.load(Ordering::Acquire)
    }

    /// The latest state of every task launched on the fleet.
    pub fn tasks(&self) -> BTreeMap<String, TaskState> {
        self.ledger.tasks.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The ids of all generated updates.
    pub fn updates(&self) -> Vec<[u8; 16]> {
        self.ledger
            .updates
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }

    async fn until(&self, what: &str, deadline: Duration, holds: impl Fn(&Ledger) -> bool) -> anyhow::Result<()> {
        let looking = async {
            loop {
                let changed = self.ledger.changed.notified();
                if holds(&self.ledger) {
                    return;
                }
                changed.await;
            }
        };
        let waited = tokio::time::timeout(deadline, looking).await;
        waited.with_context(|| {
            format!(
                "waited {deadline:?} for {what}; {} are attached, {} are back, {} updates are unacknowledged",
                self.ledger.attached.load(Ordering::Acquire),
                self.ledger.back.load(Ordering::Acquire),
                self.ledger.unacknowledged.load(Ordering::Acquire)
            )
        })
    }
}
