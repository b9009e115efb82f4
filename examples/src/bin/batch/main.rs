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
    unfinished: std::collections::BTreeMap<String, String>,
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
            let result = format!("{outcome}\n{}", self.unfinished[key]);
            self.store.put(format!("done/{key}"), result).await?;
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
        let text = std::fs::read_to_string(&self.file).map_err(|error| anyhow::anyhow!("{:?}: {error}", self.file))?;
        let (attempts, results) = term.load(&["done/"]).await?;
        let lines = (1..).zip(text.lines()).filter(|(_, text)| !text.trim().is_empty());
        let mut batch = Batch {
            unfinished: lines.map(|(line, text)| (format!("{line:04}"), text.into())).collect(),
            failed: Vec::new(),
            shape: TaskShape::default().cpus(0.1).mem(32.0),
            store: attempts.store(),
        };
        for result in results {
            let line = result.key.trim_start_matches("done/");
            let (outcome, command) = str::from_utf8(&result.value)?.split_once('\n').unwrap_or_default();
            let is_same = batch.unfinished.remove(line).is_some_and(|text| text == command);
            anyhow::ensure!(is_same, "line {line} differs from an earlier run; use a new --name");
            if outcome != "succeeded" {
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
