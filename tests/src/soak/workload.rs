//! The soak test's load: frameworks, batch jobs, services and streaming jobs that come and go, each with a new name.
//!
//! Each kind runs in rounds at a fixed pace, or more slowly on busy cores. The rounds of 40 minutes fill the longest
//! histories: 1,000 completed frameworks, 5,000 events, 1,000 runs of batch jobs and 100 streaming jobs.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use proffer_proto::v1::{TaskState, TaskStatus};
use proffer_sdk::offers::Matcher;
use proffer_sdk::{Context, Framework, Offers, Options, Scheduler, Task};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::MissedTickBehavior;

use crate::{Caller, DEADLINE};

/// Each framework has its own role below this one.
pub(super) const PARENT_ROLE: &str = "soak";
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of short tasks of a framework or a batch job.
const TASKS: u64 = 2;
/// Each command lists the frameworks, which the master does at low priority. On busy cores that exceeds the default.
const TIMEOUT: &str = "--timeout=50s";
const SCRIPT: &str = "
    CREATE SOURCE bids (auction BIGINT) WITH (connector = 'generator', kind = 'bids', rows = 100);
    CREATE SINK counts WITH (connector = 'blackhole') AS SELECT auction, COUNT(*) AS bids FROM bids GROUP BY auction;";

#[derive(Debug, Clone, Copy)]
enum Kind {
    Framework,
    BatchJob,
    Service,
    StreamingJob,
}

/// The interval between the rounds of each kind.
const PACES: [(Kind, Duration); 4] = [
    (Kind::Framework, Duration::from_secs(1)),
    (Kind::BatchJob, Duration::from_secs(2)),
    (Kind::Service, Duration::from_secs(5)),
    (Kind::StreamingJob, Duration::from_secs(20)),
];

#[derive(Debug)]
pub(super) struct Workload {
    shared: Arc<Shared>,
    running: JoinSet<anyhow::Result<()>>,
}

#[derive(Debug)]
struct Shared {
    user: Caller,
    /// The directory for specifications.
    directory: PathBuf,
    /// The number of tasks in completed rounds.
    tasks: AtomicU64,
    /// The number of completed rounds, indexed by [`Kind`].
    rounds: [AtomicU64; PACES.len()],
    stop: watch::Sender<bool>,
}

impl Workload {
    /// Waits until the schedulers respond, and starts the rounds in the background.
    pub(super) async fn start(user: Caller, directory: &Path) -> anyhow::Result<Self> {
        for command in ["job", "service", "stream"] {
            user.retry(&[command, "ls"]).await?;
        }
        let shared = Arc::new(Shared {
            user,
            directory: directory.to_owned(),
            tasks: AtomicU64::new(0),
            rounds: Default::default(),
            stop: watch::Sender::new(false),
        });
        let mut running = JoinSet::new();
        for (kind, pace) in PACES {
            running.spawn(repeat(shared.clone(), kind, pace));
        }
        Ok(Workload { shared, running })
    }

    pub(super) fn tasks(&self) -> u64 {
        self.shared.tasks.load(Ordering::Relaxed)
    }

    /// Returns true if each kind has completed the rounds that its pace fits into this time.
    pub(super) fn has_completed(&self, time: Duration) -> bool {
        PACES.iter().all(|&(kind, pace)| {
            let completed = self.shared.rounds[kind as usize].load(Ordering::Relaxed);
            completed >= time.div_duration_f64(pace) as u64
        })
    }

    /// Runs for this time. Fails if a round fails or times out.
    pub(super) async fn pass(&mut self, time: Duration) -> anyhow::Result<()> {
        match tokio::time::timeout(time, self.running.join_next()).await {
            Err(_) => Ok(()),
            Ok(None) => bail!("the workload has stopped"),
            Ok(Some(exited)) => exited?,
        }
    }

    /// Waits for the rounds that have begun.
    pub(super) async fn finish(self) -> anyhow::Result<()> {
        self.shared.stop.send_replace(true);
        self.running.join_all().await.into_iter().collect()
    }
}

/// Runs at least one round.
async fn repeat(shared: Arc<Shared>, kind: Kind, pace: Duration) -> anyhow::Result<()> {
    let mut stop = shared.stop.subscribe();
    let mut ticks = tokio::time::interval_at(tokio::time::Instant::now() + pace, pace);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut round = 0;
    loop {
        round += 1;
        let tasks = shared.round(kind, round).await;
        let tasks = tasks.with_context(|| format!("round {round} of {kind:?} failed"))?;
        shared.tasks.fetch_add(tasks, Ordering::Relaxed);
        shared.rounds[kind as usize].store(round, Ordering::Relaxed);
        tokio::select! {
            biased;
            _ = stop.wait_for(|is_stopped| *is_stopped) => return Ok(()),
            _ = ticks.tick() => {}
        }
    }
}

impl Shared {
    /// Returns the number of tasks that ran.
    async fn round(&self, kind: Kind, round: u64) -> anyhow::Result<u64> {
        let name = format!("soak-{round}");
        match kind {
            Kind::Framework => self.framework(&name, round.is_multiple_of(2)).await,
            Kind::BatchJob => {
                let array = format!("--array=1-{TASKS}");
                let run = [
                    "job", "run", TIMEOUT, "--name", &name, &array, "--wait", "--", "echo", "done",
                ];
                self.user.succeed(&run).await.map(|_| TASKS)
            }
            Kind::Service => {
                let spec = format!("{{id: {name}, command: exec sleep 600, update: {{min_ready_seconds: 0}}}}");
                let file = self.write("service.yaml", &spec)?;
                self.user
                    .succeed(&["service", "run", &file, "--wait=50", TIMEOUT])
                    .await?;
                self.user.succeed(&["service", "stop", &name, TIMEOUT]).await.map(|_| 1)
            }
            Kind::StreamingJob => {
                let file = self.write("job.sql", SCRIPT)?;
                let run = ["stream", "run", &file, "--name", &name, TIMEOUT];
                self.user.succeed(&run).await.map(|_| 1)
            }
        }
    }

    async fn framework(&self, name: &str, abandons: bool) -> anyhow::Result<u64> {
        let framework = Framework::new(name)
            .role(format!("{PARENT_ROLE}/{name}"))
            .failover_timeout(FAILOVER_TIMEOUT);
        let scheduler = Transient {
            abandons,
            ..Transient::default()
        };
        let run = proffer_sdk::run(scheduler, Options::new(self.user.masters(), framework));
        let scheduler = tokio::time::timeout(DEADLINE, run).await??;
        ensure!(scheduler.failure.is_none(), "a task failed: {:?}", scheduler.failure);
        Ok(TASKS)
    }

    fn write(&self, name: &str, text: &str) -> anyhow::Result<String> {
        let path = self.directory.join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }
}

/// A scheduler that runs [`TASKS`] tasks in turn, and then leaves.
#[derive(Default)]
struct Transient {
    /// If true, it disconnects while its last task runs, so that the failover timeout removes the framework. Otherwise
    /// it tears the framework down.
    abandons: bool,
    finished: u64,
    failure: Option<TaskStatus>,
}

impl Transient {
    fn abandons_task(&self) -> bool {
        self.abandons && self.finished + 1 == TASKS
    }
}

impl Scheduler for Transient {
    type Message = ();

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let line = match self.abandons_task() {
            true => "exec sleep 600",
            false => "echo done",
        };
        let task = Task::command("short", line).cpus(0.1).mem(32.0);
        if context.tasks().is_empty()
            && let Some(placement) = Matcher::new(&offers).place(task.shape())
        {
            context.launch(placement, task);
            context.suppress();
        }
    }

    async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
        match status.state() {
            TaskState::TaskRunning if self.abandons_task() => context.stop(),
            TaskState::TaskFinished if self.finished + 1 == TASKS => context.teardown(),
            TaskState::TaskFinished => {
                self.finished += 1;
                context.revive();
            }
            // On a busy machine, an offer may be rescinded before its ACCEPT arrives.
            TaskState::TaskDropped => context.revive(),
            state if proffer_sdk::is_over(state) => {
                self.failure = Some(status);
                context.teardown();
            }
            _ => {}
        }
    }
}
