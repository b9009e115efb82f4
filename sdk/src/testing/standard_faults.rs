//! The standard faults: their settings and their seeded order.

mod injector;
mod view;

use std::process::Command;
use std::time::{Duration, Instant};

use self::injector::Injector;
use super::local_cluster::{LOST_AFTER, TIMEOUT};
use super::{Fault, LocalCluster, LocalClusterError};

const SEED_VARIABLE: &str = "PROFFER_FAULT_SEED";

/// A test that takes a scheduler program through the [standard faults](Fault), in a seeded order.
///
/// Each fault must hit a running task, so let some tasks wait for [`LocalCluster::faults_over_file`]. The framework must
/// subscribe again after each fault, replace lost and drained tasks, and kill the duplicates when a lost agent returns.
/// A task with a persistent volume may wait for its agent. One agent is held back as a spare for the replacements.
///
/// ```no_run
/// # async fn example() -> anyhow::Result<()> {
/// use std::process::Command;
///
/// use proffer_sdk::testing::{LocalCluster, StandardFaults};
///
/// LocalCluster::for_faults().run(async |cluster| {
///     let task = format!("until [ -e {:?} ]; do sleep 0.1; done", cluster.faults_over_file());
///     StandardFaults::new(Command::new("target/debug/mine").arg(task)).run(cluster).await?;
///     // Check the framework's results here.
///     Ok(())
/// }).await
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct StandardFaults<'a> {
    command: &'a Command,
    faults: Vec<Fault>,
    seed: Option<u64>,
    is_endless: bool,
    waits_for_agents: bool,
    lost_after: Duration,
    timeout: Duration,
}

/// The record of [`StandardFaults`] that a framework has passed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct FaultReport {
    /// The seed that repeats the order.
    pub seed: u64,
    /// The faults in their order.
    pub faults: Vec<Fault>,
    /// The index of the last active [scheduler](LocalCluster::scheduler).
    pub scheduler: usize,
}

impl<'a> StandardFaults<'a> {
    /// Creates the test for a program that exits with 0 once its work is done. The command is started several times, by
    /// [`LocalCluster::start_scheduler`].
    pub fn new(command: &'a Command) -> Self {
        StandardFaults {
            command,
            faults: Fault::STANDARD.to_vec(),
            seed: None,
            is_endless: false,
            waits_for_agents: false,
            lost_after: LOST_AFTER,
            timeout: TIMEOUT,
        }
    }

    /// Expects a program that never exits. It still runs when [`run`](Self::run) returns.
    pub fn endless(mut self) -> Self {
        self.is_endless = true;
        self
    }

    /// Expects every task to wait for its lost or drained agent, as one with a persistent volume does.
    pub fn waits_for_agents(mut self) -> Self {
        self.waits_for_agents = true;
        self
    }

    /// Sets the seed of the order. The default is `PROFFER_FAULT_SEED`, or else random.
    pub fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Injects only these faults. A fault may be listed several times.
    pub fn faults(mut self, faults: impl IntoIterator<Item = Fault>) -> Self {
        self.faults = faults.into_iter().collect();
        self
    }

    /// Declares how long the scheduler waits for an unreachable task, if it does not follow `PROFFER_LOST_AFTER`.
    pub fn lost_after(mut self, lost_after: Duration) -> Self {
        self.lost_after = lost_after;
        self
    }

    /// Sets the timeout of each wait for the framework. The default is 60 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Starts the scheduler, injects the faults, creates [`LocalCluster::faults_over_file`], and waits until the
    /// scheduler has exited. Prints the seed, and the duration of each fault. No other framework may run tasks meanwhile.
    ///
    /// # Errors
    /// The framework does not recover from a fault, finishes before the last one, fails, or leaves tasks running.
    pub async fn run(self, cluster: &mut LocalCluster) -> Result<FaultReport, LocalClusterError> {
        if cluster.agent_ids().len() < 2 || !cluster.has_short_timeouts {
            return Err(cluster
                .failure("the standard faults need two agents and short timeouts; use `LocalCluster::for_faults`"));
        }
        let seed = self.seed.or_else(default_seed);
        let seed = seed.ok_or_else(|| cluster.failure(format!("{SEED_VARIABLE} must be an unsigned integer")))?;
        let faults = shuffled(self.faults.clone(), seed);
        eprintln!("standard faults: {SEED_VARIABLE}={seed} repeats this order");

        let mut injector = Injector::start(&self, cluster).await?;
        for &fault in &faults {
            let started = Instant::now();
            injector.inject(fault).await.map_err(|error| match error {
                LocalClusterError::Operation { reason, logs } => LocalClusterError::Fault {
                    fault,
                    seed,
                    reason,
                    logs,
                },
                other => other,
            })?;
            eprintln!("  {fault}: recovered after {:.1} s", started.elapsed().as_secs_f64());
        }
        let scheduler = injector.finish().await?;
        Ok(FaultReport {
            seed,
            faults,
            scheduler,
        })
    }
}

/// Returns `None` if the variable is invalid.
fn default_seed() -> Option<u64> {
    match std::env::var_os(SEED_VARIABLE) {
        Some(text) => text.to_str()?.parse().ok(),
        None => Some(uuid::Uuid::new_v4().as_u64_pair().1 % 1_000_000),
    }
}

/// A Fisher-Yates shuffle. It has its own generator, so that a seed keeps its order in every version.
fn shuffled(mut faults: Vec<Fault>, seed: u64) -> Vec<Fault> {
    let mut state = seed;
    for last in (1..faults.len()).rev() {
        // Knuth's linear congruential generator, of which only the high bits are random.
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        faults.swap(last, (state >> 33) as usize % (last + 1));
    }
    faults
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;

    #[test]
    fn a_seed_repeats_its_order_and_seeds_reach_every_order() {
        let order = |seed| shuffled(Fault::STANDARD.to_vec(), seed);
        assert_eq!(order(7), order(7));
        let orders: HashSet<_> = (0..20_000).map(order).collect();
        assert_eq!(orders.len(), 720);
    }
}
