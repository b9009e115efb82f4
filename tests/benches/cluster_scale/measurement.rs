//! Throughput and CPU time of a running load over one interval.

use std::time::{Duration, Instant};

use anyhow::ensure;
use proffer_tests::bench;
use proffer_tests::load::{Churn, Counts, Fleet};

use crate::BENCH;

/// The agents and frameworks that keep a master busy.
pub(crate) struct Load {
    /// The prefix of the results.
    pub(crate) name: String,
    /// The master's pid.
    pub(crate) master: u32,
    /// The number of tasks that fit on all agents.
    pub(crate) slots: u64,
    pub(crate) churn: Churn,
    pub(crate) fleet: Fleet,
}

/// The increase of each counter over an interval.
pub(crate) struct Interval {
    pub(crate) seconds: f64,
    /// The lower of the numbers of tasks that started and that finished. A backlog of either does not count as work.
    pub(crate) launches: f64,
    pub(crate) master_seconds: f64,
    pub(crate) offered_ms: Vec<f64>,
    load_seconds: f64,
    tasks_per_accept: f64,
    agent_messages: f64,
    dropped: f64,
    disconnections: f64,
}

/// Counters at one point in time.
struct Mark {
    at: Instant,
    counts: Counts,
    agent_messages: u64,
    master_seconds: f64,
    load_seconds: f64,
}

impl Load {
    /// Sets the run time of tasks so that a master without latency would launch `rate` tasks per second. Returns it.
    pub(crate) fn set_demand(&self, rate: f64) -> Duration {
        let life = Duration::from_secs_f64(self.slots as f64 / rate);
        self.churn.set_life(life);
        life
    }

    pub(crate) async fn measure(&mut self, time: Duration) -> anyhow::Result<Interval> {
        drop(self.churn.take_offered_ms());
        let before = self.mark()?;
        self.churn.pass(time).await?;
        let after = self.mark()?;
        let since = |count: fn(&Counts) -> u64| (count(&after.counts) - count(&before.counts)) as f64;
        Ok(Interval {
            seconds: (after.at - before.at).as_secs_f64(),
            launches: since(|counts| counts.running).min(since(|counts| counts.finished)),
            master_seconds: after.master_seconds - before.master_seconds,
            offered_ms: self.churn.take_offered_ms(),
            load_seconds: after.load_seconds - before.load_seconds,
            tasks_per_accept: since(|counts| counts.launched) / since(|counts| counts.accepts).max(1.0),
            agent_messages: (after.agent_messages - before.agent_messages) as f64,
            dropped: since(|counts| counts.dropped),
            disconnections: since(|counts| counts.disconnections),
        })
    }

    fn mark(&self) -> anyhow::Result<Mark> {
        Ok(Mark {
            at: Instant::now(),
            counts: self.churn.counts(),
            agent_messages: self.fleet.messages_sent(),
            master_seconds: bench::processor_seconds(self.master)?,
            load_seconds: bench::processor_seconds(std::process::id())?,
        })
    }
}

impl Interval {
    /// Launches per second.
    pub(crate) fn rate(&self) -> f64 {
        self.launches / self.seconds
    }

    /// Prints the results. Fails if no task was launched.
    pub(crate) fn print(&mut self, prefix: &str) -> anyhow::Result<()> {
        let (launches, seconds) = (self.launches, self.seconds);
        let print = |name: &str, value: f64, unit: &str| {
            bench::print(BENCH, &format!("{prefix}_{name}"), value, unit, launches as usize);
        };
        print("launches_per_s", self.rate(), "1/s");
        print("dropped_tasks", self.dropped, "1");
        print("lost_subscriptions", self.disconnections, "1");
        ensure!(launches > 0.0 && !self.offered_ms.is_empty(), "no task was launched");
        print("launches_per_accept", self.tasks_per_accept, "1");
        print("agent_messages_per_launch", self.agent_messages / launches, "1");
        print("master_processors", self.master_seconds / seconds, "1");
        print("load_processors", self.load_seconds / seconds, "1");
        print("master_us_per_launch", self.master_seconds * 1e6 / launches, "us");
        print("load_us_per_launch", self.load_seconds * 1e6 / launches, "us");
        let name = format!("{prefix}_freed_to_offered");
        bench::print_percentiles(BENCH, &name, "ms", &mut self.offered_ms);
        Ok(())
    }
}
