//! Mixed demand on a large cluster, where the allocator's budget of work limits how often it plans.

use std::time::Duration;

use crate::rng::Rng;
use crate::scenario::{Job, Scenario};
use crate::world;

const AGENT_CPUS: u32 = 16;
/// The mean run time of a task. Run times vary by half of it in each direction.
const TASK_MS: u64 = 60_000;
/// The time at which the roles with larger tasks arrive in the full cluster.
const ARRIVAL_MS: u64 = TASK_MS / 2;
const END_MS: u64 = 3 * TASK_MS;
/// Each role's name, its arrival, the members of its jobs, and the CPUs of each member.
const ROLES: [(&str, u64, u32, u32); 4] = [
    ("small", 0, 1, 2),
    ("medium", ARRIVAL_MS, 1, 6),
    ("large", ARRIVAL_MS, 1, 16),
    ("gangs", ARRIVAL_MS, 32, 8),
];

#[derive(Debug, Clone, Copy)]
pub struct Outcome {
    /// The mean part of the CPUs that tasks use, from two task lengths after the arrival.
    pub utilisation: f64,
    /// The least part of its fair share that a role uses in that time.
    pub least_share: f64,
    /// The master's real time for each second of virtual time.
    pub master_cores: f64,
    pub slowest_step: Duration,
}

/// Runs four roles with equal weights, each with more work than its share can finish.
///
/// # Errors
/// The simulation failed.
pub fn run(agents: u32) -> Result<Outcome, String> {
    let (mut rng, capacity) = (Rng::new(1), agents * AGENT_CPUS);
    let mut jobs = Vec::new();
    for (array, (role, submit_ms, members, cpus)) in (0..).zip(ROLES) {
        let work = if submit_ms == 0 { 2 * capacity } else { capacity };
        jobs.extend((0..work / (members * cpus)).map(|_| Job {
            members,
            array: (members == 1).then_some(array),
            ..Job::task(role, submit_ms, cpus, rng.range(TASK_MS / 2, TASK_MS * 3 / 2))
        }));
    }
    let scenario = Scenario::new(vec![AGENT_CPUS; agents as usize], jobs, END_MS);
    let history = world::run(&scenario)?;
    let from = ARRIVAL_MS + 2 * TASK_MS;
    let used = ROLES.map(|(role, _, _, cpus)| {
        let runs = history.runs.iter().filter(|run| scenario.jobs[run.job].role == role);
        let times = runs.map(|run| run.period.end.min(END_MS).saturating_sub(run.period.start.max(from)));
        (times.sum::<u64>() * u64::from(cpus)) as f64 / ((END_MS - from) * u64::from(capacity)) as f64
    });
    Ok(Outcome {
        utilisation: used.iter().sum(),
        least_share: used.into_iter().fold(1.0, f64::min) * ROLES.len() as f64,
        master_cores: history.master_time.as_secs_f64() * 1000.0 / END_MS as f64,
        slowest_step: history.slowest_step,
    })
}
