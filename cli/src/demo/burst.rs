//! A demo framework that runs a burst of short tasks to measure launch latency.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proffer_proto::v1::{TaskId, TaskState, TaskStatus};
use proffer_sdk::offers::Matcher;
use proffer_sdk::{Context, Framework, Masters, Offers, Options, Scheduler, Task};

use super::{ErrorContext, with_timeout};
use crate::exit::Failure;

/// Maximum number of concurrent launches.
const IN_FLIGHT_MAX: usize = 2;

struct Burst {
    unlaunched: usize,
    unfinished: usize,
    sent: BTreeMap<TaskId, Instant>,
    launch_us: std::sync::mpsc::Sender<Result<u64, String>>,
}

/// Runs the tasks. Returns the latency of each in microseconds, from accepting the offer until the task runs.
pub(crate) async fn run(masters: Masters, tasks: usize) -> Result<Vec<u64>, Failure> {
    let (launch_us, measured) = std::sync::mpsc::channel();
    let burst = Burst {
        unlaunched: tasks,
        unfinished: tasks,
        sent: BTreeMap::new(),
        launch_us,
    };
    let framework = Framework::new("demo-burst")
        .user("nobody")
        .failover_timeout(Duration::ZERO);
    let options = Options::new(masters, framework);
    with_timeout("the short tasks", proffer_sdk::run(burst, options))
        .await?
        .context("run the short tasks")?;
    measured
        .into_iter()
        .collect::<Result<Vec<u64>, String>>()
        .context("run a short task")
}

impl Scheduler for Burst {
    type Message = ();

    async fn offers(&mut self, context: &mut Context<()>, mut offers: Offers) {
        // Decline the unused resources for a minute. They are offered again anyway when a task ends, because the agent
        // then has more free resources than were declined.
        offers.refuse_for(Duration::from_secs(60));
        let mut matcher = Matcher::new(&offers);
        // Limit concurrency. Otherwise, on a small machine, the result would measure queueing and not the launch.
        while self.unlaunched > 0 && self.sent.len() < IN_FLIGHT_MAX {
            let task = Task::command("burst", "exec true").cpus(0.1).mem(32.0);
            let Some(place) = matcher.place(task.shape()) else {
                return;
            };
            self.unlaunched -= 1;
            let id = context.launch(place, task);
            self.sent.insert(id, Instant::now());
        }
    }

    async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
        let state = status.state();
        if state == TaskState::TaskRunning
            && let Some(sent) = self.sent.remove(&status.task_id)
        {
            let _ = self.launch_us.send(Ok(sent.elapsed().as_micros() as u64));
        }
        if !proffer_sdk::is_terminal(state) {
            return;
        }
        if state != TaskState::TaskFinished {
            let _ = self
                .launch_us
                .send(Err(format!("{} {state:?}: {}", status.task_id, status.message())));
        }
        self.unfinished -= 1;
        if self.unfinished == 0 {
            context.teardown();
        }
    }
}
