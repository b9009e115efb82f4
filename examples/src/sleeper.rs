//! A small, complete framework: launches tasks that sleep, relaunches interrupted ones, and exits when all have finished.
//!
//! It deletes its state at the end, so the next run starts afresh.

use std::collections::BTreeSet;

use anyhow::bail;
use proffer_sdk::fenced_store::FencedStore;
use proffer_sdk::offers::Matcher;
use proffer_sdk::program::{self, LeadershipTerm, Program, Start};
use proffer_sdk::{Context, Demand, Driver, EndedAttempt, HandlerResult, Offers, Outcome, Scheduler, Task};

/// The prefix of a task's key, which names its attempts, and is stored once the task has finished.
const TASKS: &str = "task/";

/// Launches tasks that sleep.
#[derive(Debug, Clone, clap::Parser)]
#[command(name = "sleeper", version)]
pub struct Args {
    #[command(flatten)]
    pub program: program::Args,
    /// How many tasks to launch.
    #[arg(long, default_value_t = 5)]
    pub tasks: usize,
    /// How long each sleeps, in seconds.
    #[arg(long, default_value_t = 1.0)]
    pub seconds: f64,
}

/// The scheduler.
pub struct Sleeper {
    template: Task,
    unfinished: BTreeSet<String>,
    failure: Option<String>,
    store: FencedStore,
}

impl Scheduler for Sleeper {
    type Message = ();

    fn after_event(&mut self, context: &mut Context<()>) {
        let waiting = self.unfinished.iter().filter(|key| context.attempt(key).is_none());
        context.set_demand(Demand::of(
            context.role(),
            self.template.shape(),
            waiting.count() as u32,
        ));
        if self.failure.is_some() || self.unfinished.is_empty() {
            context.teardown();
        }
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        for key in &self.unfinished {
            if context.attempt(key).is_none()
                && let Some(place) = matcher.place(self.template.shape())
            {
                context.launch_attempt(key, place, self.template.clone());
            }
        }
    }

    async fn attempt_ended(&mut self, _: &mut Context<()>, ended: &EndedAttempt) -> HandlerResult {
        tracing::info!(key = ended.key, "{ended}");
        if ended.outcome == Outcome::Succeeded {
            self.store.put(&ended.key, "finished").await?;
            self.unfinished.remove(&ended.key);
        } else if !ended.outcome.should_repeat() {
            self.failure = Some(ended.to_string());
        }
        Ok(())
    }
}

impl Program for Args {
    type Scheduler = Sleeper;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<Start<Self>> {
        let (attempts, finished) = term.load(&[TASKS]).await?;
        let mut unfinished: BTreeSet<String> = (0..self.tasks).map(|index| format!("{TASKS}{index}")).collect();
        for entry in finished {
            unfinished.remove(&entry.key);
        }
        let command = format!("sleep {}", self.seconds);
        let sleeper = Sleeper {
            template: Task::command("sleep", command).cpus(0.1).mem(32.0),
            unfinished,
            failure: None,
            store: attempts.store(),
        };
        Ok((Driver::new(sleeper, term.options()).with_attempts(attempts), ()))
    }

    async fn torn_down(sleeper: Sleeper) -> anyhow::Result<()> {
        let finished = sleeper.store.state().keys(TASKS).await?;
        let deletions = Vec::from_iter(finished.into_iter().map(|key| (key.name, None)));
        sleeper.store.write(&deletions).await?;
        if let Some(failure) = sleeper.failure {
            bail!("a task did not finish: {failure}");
        }
        tracing::info!(finished = deletions.len(), "done");
        Ok(())
    }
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
        let run = |seconds| crate::run_embedded(cluster.masters(), "sleeper", Args::parse_from(["sleeper", seconds]));

        run("--seconds=0").await?;
        // `sleep` rejects a negative time.
        let failure = run("--seconds=-1").await.unwrap_err().to_string();
        assert!(failure.contains("failed: exited with code 1"), "{failure}");
        Ok(())
    }
}
