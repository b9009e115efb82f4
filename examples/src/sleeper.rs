//! A small, complete framework: launches tasks that sleep, relaunches lost ones, and exits when all have finished.
//!
//! It does not store its framework id, so each run is a new framework.

use std::collections::HashSet;

use anyhow::{Context as _, ensure};
use proffer_proto::v1::{FrameworkId, TaskId, TaskState, TaskStatus};
use proffer_sdk::offers::Matcher;
use proffer_sdk::{Context, Demand, Framework, Masters, Offers, Options, Scheduler, Task, is_over};

/// Launches tasks that sleep.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "sleeper", version)]
pub struct Args {
    /// The masters, as `host:port,host:port`.
    #[arg(long, default_value = "127.0.0.1:5050", env = "PROFFER_MASTER")]
    pub master: Masters,
    /// How many tasks to launch.
    #[arg(long, default_value_t = 5)]
    pub tasks: usize,
    /// How long each sleeps, in seconds.
    #[arg(long, default_value_t = 1.0)]
    pub seconds: f64,
    /// The role whose resources it uses.
    #[arg(long, default_value = "*")]
    pub role: String,
}

struct Sleeper {
    template: Task,
    waiting: u32,
    running: HashSet<TaskId>,
    finished: usize,
    failure: Option<String>,
}

impl Sleeper {
    fn declare_demand(&self, context: &mut Context<()>) {
        context.set_demand(Demand::of(context.role(), self.template.shape(), self.waiting));
    }
}

impl Scheduler for Sleeper {
    type Message = ();

    async fn registered(&mut self, context: &mut Context<()>, framework_id: &FrameworkId) {
        tracing::info!(framework_id = framework_id.value, "registered");
        self.declare_demand(context);
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        while self.waiting > 0
            && let Some(place) = matcher.place(self.template.shape())
        {
            let task = self.template.clone().with_fresh_id();
            self.running.insert(context.launch(place, task));
            self.waiting -= 1;
        }
        self.declare_demand(context);
    }

    async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
        tracing::info!(
            task_id = status.task_id.value,
            state = status.state().as_str_name(),
            "update"
        );
        if !is_over(status.state()) || !self.running.remove(&status.task_id) {
            return;
        }
        match status.state() {
            TaskState::TaskFinished => self.finished += 1,
            TaskState::TaskLost | TaskState::TaskDropped | TaskState::TaskGone | TaskState::TaskUnknown => {
                self.waiting += 1;
                self.declare_demand(context);
            }
            state => self.failure = Some(format!("{}: {}", state.as_str_name(), status.message())),
        }
        if self.failure.is_some() || (self.waiting == 0 && self.running.is_empty()) {
            context.teardown();
        }
    }
}

/// Runs the framework until all its tasks are done.
///
/// # Errors
/// The master rejects the framework, or a task fails in a way that a retry would not fix.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let command = format!("sleep {}", args.seconds);
    let sleeper = Sleeper {
        template: Task::command("sleep", command).cpus(0.1).mem(32.0),
        waiting: args.tasks.try_into()?,
        running: HashSet::new(),
        finished: 0,
        failure: None,
    };
    let options = Options::new(args.master, Framework::new("sleeper").role(args.role));
    let sleeper = proffer_sdk::run(sleeper, options)
        .await
        .context("the framework failed")?;
    tracing::info!(finished = sleeper.finished, "done");
    ensure!(
        sleeper.failure.is_none(),
        "a task ended with {}",
        sleeper.failure.unwrap_or_default()
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use proffer_sdk::testing::LocalCluster;

    use super::*;

    #[tokio::test]
    async fn tasks_finish_on_a_real_cluster_and_a_failure_is_reported() -> anyhow::Result<()> {
        // Outside of this repository, `LocalCluster::start()` finds the installed program.
        let program = std::env::current_exe()?.with_file_name("../proffer-under-test");
        if !program.exists() {
            proffer_skip::skip!("proffer-under-test is not built; `cargo test --workspace` builds it");
            return Ok(());
        }
        let cluster = LocalCluster::builder().program(program).start().await?;
        let args = |seconds| Args {
            master: cluster.masters(),
            seconds,
            ..Args::parse_from(["sleeper"])
        };

        run(args(0.0)).await?;
        // `sleep` rejects a negative time.
        let failure = run(args(-1.0)).await.unwrap_err().to_string();
        assert!(failure.contains("TASK_FAILED"), "{failure}");
        Ok(())
    }
}
