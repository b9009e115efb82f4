//! Runs every command of a file once. The scheduler may be killed at any time, and started again on any host.
//!
//! Completed commands are remembered. Use another `--name` to run the file again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use proffer_sdk::clap::{self, Parser};
use proffer_sdk::offers::Matcher;
use proffer_sdk::program::{self, LeadershipTerm, Program, retry_while_unavailable};
use proffer_sdk::proto::v1::{FrameworkId, TaskState, TaskStatus};
use proffer_sdk::{Context, Driver, Offers, Scheduler, State, Task, is_over};

/// Runs every command of a file once
#[derive(Parser)]
#[command(name = "batch", version)]
struct Args {
    #[command(flatten)]
    program: program::Args,
    /// File of shell commands, one per line
    #[arg(value_name = "FILE")]
    commands: PathBuf,
}

/// The progress of a command.
#[derive(Debug, PartialEq)]
enum Stage {
    Waiting,
    Running,
    Done,
}

/// The scheduler. It identifies a command by its line number.
struct Batch {
    commands: BTreeMap<usize, (String, Stage)>,
    state: State,
}

impl Batch {
    /// Records a command's result. The write happens before the update is acknowledged, so after a crash either the
    /// result is stored or the next scheduler gets the update again.
    async fn record_result(&mut self, number: usize, state_name: &str) {
        let stored = retry_while_unavailable(|| self.state.put(format!("done/{number}"), state_name.to_owned())).await;
        if let Err(error) = stored {
            tracing::error!(number, %error, "failed to record the result of a command");
        }
    }

    /// Removes the framework when all commands are done.
    fn teardown_if_done(&self, context: &mut Context<()>) {
        if self.commands.values().all(|(_, stage)| *stage == Stage::Done) {
            context.teardown();
        }
    }
}

impl Scheduler for Batch {
    type Message = ();

    async fn registered(&mut self, context: &mut Context<()>, _: &FrameworkId) {
        self.teardown_if_done(context);
    }

    /// The first offers arrive after `update` has reported all tasks of the previous scheduler.
    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        for (number, (command, stage)) in &mut self.commands {
            if *stage != Stage::Waiting {
                continue;
            }
            let task = Task::command(number.to_string(), command.as_str()).cpus(0.1).mem(32.0);
            let Some(place) = matcher.place(task.shape()) else {
                return;
            };
            context.launch(place, task);
            *stage = Stage::Running;
        }
        context.suppress();
    }

    async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
        // A task's id begins with its name.
        let number = status
            .task_id
            .value
            .split('-')
            .next()
            .and_then(|name| name.parse().ok());
        let Some(number) = number.filter(|number| self.commands.contains_key(number)) else {
            return;
        };
        let stage = match status.state() {
            TaskState::TaskFinished => Stage::Done,
            TaskState::TaskFailed | TaskState::TaskError | TaskState::TaskKilled => {
                tracing::warn!(number, why = status.message(), "command failed");
                Stage::Done
            }
            // The task's agent was lost, or the launch never reached the agent, so run the command again.
            state if is_over(state) => Stage::Waiting,
            _ => Stage::Running,
        };
        match stage {
            Stage::Waiting => context.revive(),
            Stage::Running => {}
            Stage::Done => self.record_result(number, status.state().as_str_name()).await,
        }
        if let Some((_, current)) = self.commands.get_mut(&number) {
            *current = stage;
        }
        self.teardown_if_done(context);
    }
}

/// Builds the scheduler when this process becomes the active one.
struct BatchProgram {
    commands: Vec<String>,
}

impl Program for BatchProgram {
    type Scheduler = Batch;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<(Driver<Batch>, ())> {
        let state = term.state().clone();
        let done = retry_while_unavailable(|| state.keys("done/")).await?;
        let done: BTreeSet<String> = done.into_iter().map(|key| key.name).collect();
        let stage = |number| match done.contains(&format!("done/{number}")) {
            true => Stage::Done,
            false => Stage::Waiting,
        };
        let commands = self.commands.iter().cloned().enumerate();
        let commands = commands.map(|(number, command)| (number, (command, stage(number))));
        let commands = commands.collect();
        let batch = Batch { commands, state };
        Ok((Driver::new(batch, term.options()), ()))
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    let text = std::fs::read_to_string(&args.commands)?;
    let commands = text.lines().map(str::to_owned).collect();
    args.program.run(BatchProgram { commands })
}

#[cfg(test)]
mod tests;
