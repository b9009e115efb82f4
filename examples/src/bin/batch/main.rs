use std::collections::BTreeMap;

use proffer_sdk::clap::{self, Parser};
use proffer_sdk::offers::{Matcher, TaskShape};
use proffer_sdk::program::{self, LeadershipTerm, Program};
use proffer_sdk::{Context, Demand, Driver, EndedAttempt, HandlerResult, Offers, Outcome, Scheduler, Task};

/// Runs every command of a file once
#[derive(Parser, Clone)]
#[command(name = "batch", version)]
struct Args {
    #[command(flatten)]
    program: program::Args,
    /// File of shell commands, one per line
    file: std::path::PathBuf,
}

/// The scheduler. The key of a command is its line number.
struct Batch {
    unfinished: BTreeMap<String, String>,
    failed: Vec<String>,
    shape: TaskShape,
    store: proffer_sdk::fenced_store::FencedStore,
}

impl Scheduler for Batch {
    type Message = ();

    fn after_event(&mut self, context: &mut Context<()>) {
        let waiting = self.unfinished.keys().filter(|line| context.attempt(line).is_none());
        context.set_demand(Demand::of(context.role(), &self.shape, waiting.count() as u32));
        if self.unfinished.is_empty() {
            context.teardown();
        }
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        for (line, command) in &self.unfinished {
            if context.attempt(line).is_none() {
                let Some(place) = matcher.place(&self.shape) else { break };
                context.launch_attempt(line, place, Task::command(line, command));
            }
        }
    }

    async fn attempt_ended(&mut self, _: &mut Context<()>, ended: &EndedAttempt) -> HandlerResult {
        let EndedAttempt { key, outcome, .. } = ended;
        tracing::info!("line {key}: {ended}");
        if outcome.should_repeat() || !self.unfinished.contains_key(key) {
            return Ok(());
        }
        if outcome.may_have_run() {
            self.store.put(format!("done/{key}"), outcome.to_string()).await?;
        }
        if *outcome != Outcome::Succeeded {
            self.failed.push(format!("line {key}: {ended}"));
        }
        self.unfinished.remove(key);
        Ok(())
    }
}

impl Program for Args {
    type Scheduler = Batch;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<(Driver<Batch>, ())> {
        let text = std::fs::read_to_string(&self.file)?;
        let (attempts, results) = term.load(&["done/"]).await?;
        let keys = (1..).map(|line| format!("{line:04}"));
        let mut batch = Batch {
            unfinished: keys.zip(text.lines().map(str::to_owned)).collect(),
            failed: Vec::new(),
            shape: TaskShape::default().cpus(0.1).mem(32.0),
            store: attempts.store(),
        };
        for result in results {
            let line = result.key.trim_start_matches("done/");
            if batch.unfinished.remove(line).is_some() && result.value != "succeeded" {
                batch.failed.push(format!("line {line}: failed earlier"));
            }
        }
        Ok((Driver::new(batch, term.options()).with_attempts(attempts), ()))
    }

    async fn torn_down(batch: Batch) -> anyhow::Result<()> {
        anyhow::ensure!(batch.failed.is_empty(), batch.failed.join("\n"));
        Ok(())
    }
}

fn main() -> anyhow::Result<()> {
    let args = Args::parse();
    args.program.run(args.clone())
}

#[cfg(test)]
mod tests;
