//! A demo framework whose tasks finish during a master election, to detect lost status updates.

use std::collections::BTreeSet;
use std::time::Duration;

use proffer_proto::v1::{TaskId, TaskState, TaskStatus};
use proffer_sdk::offers::Matcher;
use proffer_sdk::{Context, Framework, Masters, Offers, Options, RunError, Scheduler, Task};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// The command of each task. It runs about as long as an election takes.
const TASK: &str = "exec sleep 0.8";

/// Counts of received status updates.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct UpdateCounts {
    /// Tasks that have started.
    pub(crate) started: usize,
    /// Tasks with a terminal update.
    pub(crate) ended: usize,
    /// Tasks that ended in a state other than `TASK_FINISHED`.
    pub(crate) failed_count: usize,
}

/// A handle to the running framework. The framework stops when its last task has terminated.
#[derive(Debug)]
pub(crate) struct UpdateTracker {
    pub(crate) counts: watch::Receiver<UpdateCounts>,
    pub(crate) running: JoinHandle<Result<TrackerScheduler, RunError>>,
}

impl UpdateTracker {
    /// Starts the framework, which launches `tasks` tasks.
    pub(crate) fn start(masters: Masters, tasks: usize) -> Self {
        let (counts_sender, counts) = watch::channel(UpdateCounts::default());
        let scheduler = TrackerScheduler {
            unlaunched: tasks,
            tasks,
            started: BTreeSet::new(),
            ended: BTreeSet::new(),
            counts_sender,
        };
        let framework = Framework::new("demo-witness")
            .user("nobody")
            .failover_timeout(Duration::from_secs(60));
        let running = tokio::spawn(proffer_sdk::run(scheduler, Options::new(masters, framework)));
        UpdateTracker { counts, running }
    }

    /// Waits until the counts meet a condition.
    pub(crate) async fn wait_for(&mut self, condition: impl FnMut(&UpdateCounts) -> bool) {
        // If the framework stopped early, its join handle reports why.
        let _ = self.counts.wait_for(condition).await;
    }
}

#[derive(Debug)]
pub(crate) struct TrackerScheduler {
    unlaunched: usize,
    tasks: usize,
    started: BTreeSet<TaskId>,
    ended: BTreeSet<TaskId>,
    counts_sender: watch::Sender<UpdateCounts>,
}

impl Scheduler for TrackerScheduler {
    type Message = ();

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        while self.unlaunched > 0 {
            // It requests no CPUs, because the batch job has taken them all.
            let task = Task::command("witness", TASK).mem(16.0);
            let Some(place) = matcher.place(task.shape()) else {
                return;
            };
            context.launch(place, task);
            self.unlaunched -= 1;
        }
        context.suppress();
    }

    async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
        let state = status.state();
        let has_failed = proffer_sdk::is_terminal(state) && state != TaskState::TaskFinished;
        if state == TaskState::TaskRunning || proffer_sdk::is_terminal(state) {
            self.started.insert(status.task_id.clone());
        }
        if proffer_sdk::is_terminal(state) {
            self.ended.insert(status.task_id);
        }
        self.counts_sender.send_modify(|counts| {
            counts.started = self.started.len();
            counts.ended = self.ended.len();
            counts.failed_count += usize::from(has_failed);
        });
        if self.ended.len() == self.tasks {
            context.teardown();
        }
    }
}
