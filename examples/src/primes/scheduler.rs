//! The scheduler: assigns ranges to executors, and stores and sums their results.

use std::collections::BTreeSet;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use anyhow::bail;
use proffer_sdk::fenced_store::FencedStore;
use proffer_sdk::offers::Matcher;
use proffer_sdk::program::{LeadershipTerm, Program, Start};
use proffer_sdk::proto::v1::{CommandInfo, ExecutorInfo, executor_info};
use proffer_sdk::{Context, Demand, Driver, EndedAttempt, HandlerResult, Offers, Outcome, Scheduler, Task, operations};

use super::Args;

/// The prefix of the stored results. The rest of a key is its range.
const COUNTS: &str = "count/";

/// The scheduler. The text of a range is the key of its attempts, and the data of their tasks.
pub struct Primes {
    executor: ExecutorInfo,
    uncounted: BTreeSet<String>,
    sum: u64,
    failure: Option<String>,
    store: FencedStore,
}

impl Primes {
    fn task(&self, range: &str) -> Task {
        Task::on_executor("part", self.executor.clone(), range)
            .cpus(0.1)
            .mem(16.0)
    }

    /// Adds the result of a range, unless it is already counted.
    fn add(&mut self, range: &str, count: &[u8]) {
        if !self.uncounted.remove(range) {
            return;
        }
        match String::from_utf8_lossy(count).parse::<u64>() {
            Ok(primes) => self.sum += primes,
            Err(error) => self.failure = Some(format!("{range}: the result is no number: {error}")),
        }
    }
}

impl Scheduler for Primes {
    type Message = ();

    fn after_event(&mut self, context: &mut Context<()>) {
        let waiting = self.uncounted.iter().filter(|range| context.attempt(range).is_none());
        context.set_demand(Demand::of(
            context.role(),
            self.task("").shape(),
            waiting.count() as u32,
        ));
        if self.failure.is_some() || self.uncounted.is_empty() {
            context.teardown();
        }
    }

    async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        for range in &self.uncounted {
            if context.attempt(range).is_none() {
                let task = self.task(range);
                let Some(place) = matcher.place(task.shape()) else {
                    break;
                };
                context.launch_attempt(range, place, task);
            }
        }
    }

    async fn attempt_ended(&mut self, _: &mut Context<()>, ended: &EndedAttempt) -> HandlerResult {
        let range = &ended.key;
        if ended.outcome == Outcome::Succeeded {
            let count = ended.status.data();
            self.store.put(format!("{COUNTS}{range}"), count.to_vec()).await?;
            self.add(range, count);
        } else if !ended.outcome.should_repeat() {
            self.failure = Some(format!("{range}: {ended}"));
        }
        Ok(())
    }
}

impl Program for Args {
    type Scheduler = Primes;
    type Remote = ();
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<Start<Self>> {
        let (attempts, counts) = term.load(&[COUNTS]).await?;
        let ranges = super::parts(self.below, self.parts.max(1));
        let mut primes = Primes {
            executor: executor(self.executor_command()?),
            uncounted: ranges.iter().map(super::encode_range).collect(),
            sum: 0,
            failure: None,
            store: attempts.store(),
        };
        for count in counts {
            primes.add(&count.key[COUNTS.len()..], &count.value);
        }
        Ok((Driver::new(primes, term.options()).with_attempts(attempts), ()))
    }

    async fn torn_down(primes: Primes) -> anyhow::Result<()> {
        if let Some(failure) = primes.failure {
            bail!("failed to count {failure}");
        }
        tracing::info!(primes = primes.sum, "finished counting");
        Ok(())
    }
}

fn executor(command: String) -> ExecutorInfo {
    // An earlier version's executor may still run, and its id cannot be used with another command.
    let version = BuildHasherDefault::<DefaultHasher>::default().hash_one(&command);
    ExecutorInfo {
        r#type: Some(executor_info::Type::Custom.into()),
        executor_id: format!("primes-{version:x}").into(),
        name: Some("primes".into()),
        command: Some(CommandInfo {
            value: Some(command),
            ..Default::default()
        }),
        resources: vec![operations::scalar("cpus", 0.1), operations::scalar("mem", 32.0)],
        ..Default::default()
    }
}
