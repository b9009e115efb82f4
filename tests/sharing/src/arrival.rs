//! The arrival experiments: a new role with a backlog arrives in a full cluster of 8 agents with 16 CPUs.

use crate::rng::Rng;
use crate::scenario::{FrameworkKind, Job, Scenario};
use crate::world;

/// The mean run time of a task. Run times vary by half of it in each direction.
pub const TASK_MS: u64 = 20_000;
const ARRIVAL_MS: u64 = 30_000;
const OBSERVED_MS: u64 = 5 * TASK_MS;
const SHARE_CPUS: u32 = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Arrival {
    pub name: &'static str,
    /// The framework that fills the cluster, with tasks of 2 CPUs or pool workers of 4.
    incumbent: FrameworkKind,
    newcomer: FrameworkKind,
    members: u32,
    cpus: u32,
}

pub const ARRIVALS: [Arrival; 8] = {
    use FrameworkKind::{AcceptGangs, Batch, Pool, Shapes, Undeclared};
    [
        Arrival::new("tasks_of_2", Batch, Batch, 1, 2),
        Arrival::new("tasks_of_4", Batch, Batch, 1, 4),
        Arrival::new("tasks_of_8", Batch, Batch, 1, 8),
        Arrival::new("gangs", Batch, Batch, 4, 4),
        Arrival::new("against_pool", Pool, Batch, 1, 2),
        Arrival::new("tasks_of_8_against_pool", Pool, Batch, 1, 8),
        Arrival::new("shapes_of_8", Undeclared, Shapes, 1, 8),
        Arrival::new("accept_gangs", Shapes, AcceptGangs, 4, 4),
    ]
};

impl Arrival {
    const fn new(
        name: &'static str,
        incumbent: FrameworkKind,
        newcomer: FrameworkKind,
        members: u32,
        cpus: u32,
    ) -> Self {
        Arrival {
            name,
            incumbent,
            newcomer,
            members,
            cpus,
        }
    }

    pub fn scenario(&self, seed: u64) -> Scenario {
        let mut rng = Rng::new(seed);
        let mut run_ms = || rng.range(TASK_MS / 2, TASK_MS * 3 / 2);
        let until_ms = ARRIVAL_MS + OBSERVED_MS;
        let mut jobs = match self.incumbent {
            FrameworkKind::Pool => vec![Job::task("old", 0, 4, 2 * until_ms); 32],
            _ => (0..600).map(|_| Job::task("old", 0, 2, run_ms())).collect(),
        };
        for job in &mut jobs {
            (job.framework, job.array) = (self.incumbent, Some(0));
        }
        jobs.extend((0..600 / (self.members * self.cpus)).map(|_| Job {
            framework: self.newcomer,
            members: self.members,
            array: (self.members == 1).then_some(1),
            ..Job::task("new", ARRIVAL_MS, self.cpus, run_ms())
        }));
        Scenario::new(vec![16; 8], jobs, until_ms)
    }

    /// Returns the time until the new role has 90 % of its share, or `None` if five task lengths are not enough.
    ///
    /// # Errors
    /// The simulation failed.
    pub fn time_to_share_ms(&self, seed: u64) -> Result<Option<u64>, String> {
        let scenario = self.scenario(seed);
        let history = world::run(&scenario)?;
        let own = || history.runs.iter().filter(|run| scenario.jobs[run.job].role == "new");
        let used_at = |now: &u64| own().filter(|run| run.period.contains(now)).count() as u32 * self.cpus;
        let mut starts = own().map(|run| run.period.start);
        let reached = starts.find(|now| used_at(now) * 10 >= SHARE_CPUS * 9);
        Ok(reached.map(|now| now - ARRIVAL_MS))
    }
}
