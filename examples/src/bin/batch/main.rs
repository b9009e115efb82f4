//! Runs every command of a file once. The scheduler may be killed at any time, and started again on any host.

use std::collections::{BTreeMap, BTreeSet};

use proffer_sdk::clap::{self, Parser};
use proffer_sdk::offers::{Matcher, TaskShape};
use proffer_sdk::program::{self, LeadershipTerm, Program, retry_while_unavailable};
use proffer_sdk::proto::v1::{FrameworkId, TaskState, TaskStatus};
use proffer_sdk::{Context, Demand, Driver, Offers, Scheduler, State, Task, is_over};

/// Runs every command of a file once
#[derive(Parser)]
#[command(name = "batch", version)]
struct Args {
    #[command(flatten)]
    program: program::Args,
    /// File of shell commands, one per line
    file: std::path::PathBuf,
}

/// The scheduler. It identifies a command by its line number, which begins the id of its task.
struct Batch {
    unfinished: BTreeMap<usize, String>,
    waiting: BTreeSet<usize>,
    shape: TaskShape,
    state: State,
}

impl Batch {
    fn declare_demand_or_finish(&self, context: &mut Context<()>) {
        context.set_demand(Demand::of(context.role(), &self.shape, self.waiting.len() as u32));
        if self.unfinished.is_empty() {
            context.teardown();
        }
    }
}

impl Scheduler for Batch {
    type Message = ();

    async fn registered(&mut self, context: &mut Context<()>, _: &FrameworkId) {
        self.declare_demand_or_finish(context);
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        while let Some(place) = matcher.place(&self.shape) {
            let Some(line) = self.waiting.pop_first() else { break };
            context.launch(place, Task::command(line.to_string(), &self.unfinished[&line]));
        }
        self.declare_demand_or_finish(context);
    }

    async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
        let (name, _) = status.task_id.value.split_once('-').unwrap_or_default();
        let Ok(line) = name.parse() else { return };
        self.waiting.remove(&line);
        let state = status.state();
        if let TaskState::TaskFinished | TaskState::TaskFailed | TaskState::TaskError | TaskState::TaskKilled = state {
            tracing::info!(line, ?state, why = status.message(), "command ended");
            let stored = retry_while_unavailable(|| self.state.put(format!("done/{line}"), state.as_str_name()));
            stored.await.expect("failed to store a result");
            self.unfinished.remove(&line);
        } else if is_over(state) && self.unfinished.contains_key(&line) {
            // The agent was lost, or the launch never reached it.
            self.waiting.insert(line);
        }
        self.declare_demand_or_finish(context);
    }
}

struct Commands(String);

impl Program for Commands {
    type Scheduler = Batch;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<(Driver<Batch>, ())> {
        let state = term.state().clone();
        let mut unfinished: BTreeMap<usize, String> = self.0.lines().map(str::to_owned).enumerate().collect();
        for key in retry_while_unavailable(|| state.keys("done/")).await? {
            unfinished.remove(&key.name["done/".len()..].parse()?);
        }
        let batch = Batch {
            waiting: unfinished.keys().copied().collect(),
            unfinished,
            shape: TaskShape::default().cpus(0.1).mem(32.0),
            state,
        };
        Ok((Driver::new(batch, term.options()), ()))
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    args.program.run(Commands(std::fs::read_to_string(&args.file)?))
}

#[cfg(test)]
mod tests;
