//! Throughput of a master whose demand is a multiple of its capacity.
//!
//! Offers make the load a closed loop: a task is launched only when another has finished. *Demand* is therefore the rate
//! that a master without latency would reach, which is the number of task slots divided by the run time of a task. The
//! frameworks always have tasks to launch. At three times the capacity, two thirds of the slots wait for the master.
//!
//! 1. The demand starts at `--rate` and rises in steps, until the launch rate neither follows it nor improves.
//! 2. The demand is set to `--factor` times the best rate, for `--windows` windows.
//!
//! The best rate is the highest of all steps and windows so far. So a master that gets faster under overload also gets
//! more demand, and its share of the best rate never exceeds 100 %. `proffer status` runs once in each window.

use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use proffer_tests::{Caller, Cluster, bench, credential};

use crate::BENCH;
use crate::measurement::Load;
use crate::queue_delay::QueueDelays;

/// The ratio of successive demands. It bounds the error of the best rate if throughput collapses beyond its peak.
const STEP_RATIO: f64 = 1.25;
const STEPS_MAX: usize = 30;
/// A master keeps up if it reaches this share of the demand.
const KEEPS_UP: f64 = 0.9;
/// A smaller gain over the best rate is noise.
const IMPROVES: f64 = 1.05;
/// The exit codes of `proffer status` for a healthy and an unhealthy cluster.
const STATUS_CODES: [i32; 2] = [0, 7];

#[derive(Debug, Clone, Copy)]
pub(crate) struct Overload {
    factor: u32,
    windows: usize,
    window: Duration,
}

impl Overload {
    /// Returns `None` without `--overload`.
    pub(crate) fn from_arguments() -> anyhow::Result<Option<Self>> {
        let (windows, seconds) = if bench::is_quick() { (2, 3) } else { (5, 60) };
        let overload = Overload {
            factor: bench::number("--factor=")?.unwrap_or(3),
            windows: bench::number("--windows=")?.unwrap_or(windows),
            window: Duration::from_secs(bench::number("--window-seconds=")?.unwrap_or(seconds)),
        };
        ensure!(overload.factor > 0, "--factor must be at least 1");
        Ok(bench::has_flag("--overload").then_some(overload))
    }

    /// Finds the best rate with steps of this length, and then applies the overload.
    pub(crate) async fn run(
        &self,
        cluster: &mut Cluster,
        load: &mut Load,
        first_demand: f64,
        step: Duration,
    ) -> anyhow::Result<()> {
        let address = cluster.addresses();
        let user = Caller::new(credential::PRINCIPAL, &address, credential::token(&address).as_deref())?;
        let administrator = cluster.administrator()?;
        let mut best = best_rate(load, first_demand, step).await?;
        let mut delays = QueueDelays::scrape(&administrator, &address).await?;
        for window in 1..=self.windows {
            let prefix = format!("{}_overload_window_{window}", load.name);
            let print = |name: &str, value: f64, unit: &str| {
                bench::print(BENCH, &format!("{prefix}_{name}"), value, unit, 1);
            };
            let demand = best * f64::from(self.factor);
            load.set_demand(demand);
            let (interval, status) = tokio::join!(load.measure(self.window), time_status(&user, self.window / 3));
            let mut interval = interval?;
            best = best.max(interval.rate());
            print("demand_per_s", demand, "1/s");
            print("share_of_best_percent", interval.rate() / best * 100.0, "%");
            interval.print(&prefix)?;
            print("master_resident_mib", bench::resident_mib(load.master)?, "MiB");
            match status {
                Ok(time) => print("status_s", time.as_secs_f64(), "s"),
                Err(error) => {
                    eprintln!("{error:#}");
                    print("status_failures", 1.0, "1");
                }
            }
            let earlier = std::mem::replace(&mut delays, QueueDelays::scrape(&administrator, &address).await?);
            for (queue, seconds) in delays.means_since(&earlier) {
                print(&format!("queue_delay_{queue}_mean_ms"), seconds * 1e3, "ms");
            }
        }
        bench::print(BENCH, &format!("{}_best_launches_per_s", load.name), best, "1/s", 1);
        Ok(())
    }
}

async fn best_rate(load: &mut Load, mut demand: f64, step: Duration) -> anyhow::Result<f64> {
    let mut best = 0.0;
    for number in 1..=STEPS_MAX {
        // The tasks of the previous step finish first.
        let life = load.set_demand(demand);
        load.churn.pass(life.mul_f64(STEP_RATIO)).await?;
        let mut interval = load.measure(step).await?;
        interval.print(&format!("{}_demand_{demand:.0}", load.name))?;
        let rate = interval.rate();
        let keeps_up = rate >= demand * KEEPS_UP;
        ensure!(
            keeps_up || number > 1,
            "the master reaches only {rate:.0} of the first {demand:.0} launches per second, so its best rate may be at \
             a lower demand; lower --rate"
        );
        if !keeps_up && rate < best * IMPROVES {
            return Ok(rate.max(best));
        }
        best = rate.max(best);
        demand *= STEP_RATIO;
    }
    bail!("the master is not saturated after {STEPS_MAX} steps; raise --rate")
}

/// Runs `proffer status` after a delay, and returns the time from its start to its exit.
async fn time_status(user: &Caller, delay: Duration) -> anyhow::Result<Duration> {
    tokio::time::sleep(delay).await;
    let began = Instant::now();
    let output = user.run(&["status"]).await?;
    ensure!(
        STATUS_CODES.contains(&output.code),
        "`proffer status` failed: {}",
        output.text()
    );
    Ok(began.elapsed())
}
