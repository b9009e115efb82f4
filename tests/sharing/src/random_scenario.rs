//! Seeded random scenarios: mixed sizes, gangs, quotas, role trees, weights, changing agents and failovers.

use crate::rng::Rng;
use crate::scenario::{FrameworkKind, Incident, Job, RoleSettings, Scenario};

const ROLES: [&str; 6] = ["a", "b", "c", "d/x", "d/y", "a/z"];
const SUBMISSIONS_MS: u64 = 120_000;
const UNTIL_MS: u64 = 300_000;

pub fn generate(seed: u64) -> Scenario {
    let mut rng = Rng::new(seed);
    let agents = (0..rng.range(2, 5)).map(|_| agent_cpus(&mut rng)).collect();
    let mut scenario = Scenario::new(agents, Vec::new(), UNTIL_MS);
    scenario.latency_ms = rng.range(1, 20);
    scenario.checks_invariants = true;
    let roles: Vec<&str> = (0..rng.range(2, 4)).map(|_| ROLES[rng.index(ROLES.len())]).collect();
    for role in &roles {
        configure(&mut scenario, &mut rng, role);
    }
    // A backlog of small tasks takes every CPU that is freed and not held.
    if !rng.one_in(3) {
        let kinds = [FrameworkKind::Batch, FrameworkKind::Shapes, FrameworkKind::Undeclared];
        let backlog = Job {
            framework: kinds[rng.index(kinds.len())],
            ..Job::task(roles[0], 0, 2, 0)
        };
        add_array(&mut scenario, &mut rng, backlog, 120);
    }
    for _ in 0..rng.range(3, 15) {
        let role = roles[rng.index(roles.len())];
        add_jobs(&mut scenario, &mut rng, role);
    }
    scenario.jobs.sort_by_key(|job| job.submit_ms);
    if rng.one_in(2) {
        add_incidents(&mut scenario, &mut rng);
    }
    scenario
}

fn agent_cpus(rng: &mut Rng) -> u32 {
    4 << rng.range(0, 2)
}

fn configure(scenario: &mut Scenario, rng: &mut Rng, role: &str) {
    let capacity = u64::from(scenario.agents.iter().sum::<u32>());
    let top_level = role.split('/').next().unwrap_or(role);
    let role = if rng.one_in(2) { role } else { top_level };
    let mut settings = RoleSettings::default();
    if rng.one_in(3) {
        settings.weight = rng.range(2, 3) as u32;
    }
    if role == top_level && rng.one_in(6) {
        settings.guarantee = rng.range(1, capacity / 4) as u32;
    }
    if rng.one_in(4) {
        settings.limit = Some(rng.range(capacity / 4, capacity) as u32);
    }
    scenario.roles.insert(role.to_owned(), settings);
}

fn add_jobs(scenario: &mut Scenario, rng: &mut Rng, role: &str) {
    let cpus = [1, 2, 3, 4, 4, 6, 8, 16][rng.index(8)];
    let mut job = Job::task(role, rng.range(0, SUBMISSIONS_MS), cpus, rng.range(2000, 20_000));
    let count = rng.range(1, 6);
    job.framework = match rng.range(0, 11) {
        0..=5 => FrameworkKind::Batch,
        6..=7 => FrameworkKind::Shapes,
        8 => FrameworkKind::Undeclared,
        9 => FrameworkKind::AcceptGangs,
        10 => FrameworkKind::Services,
        _ => FrameworkKind::Pool,
    };
    let is_gang = job.framework == FrameworkKind::AcceptGangs || job.framework == FrameworkKind::Batch && rng.one_in(2);
    if is_gang {
        (job.members, job.cpus) = (rng.range(2, 5) as u32, cpus.min(8));
        job.limit_ms = rng.one_in(2).then(|| job.run_ms * rng.range(1, 3));
        scenario.jobs.push(job);
    } else if job.framework.is_long_running() {
        (job.run_ms, job.cpus) = (rng.range(UNTIL_MS / 3, UNTIL_MS), cpus.min(4));
        scenario.jobs.extend(vec![job; count as usize]);
    } else {
        add_array(scenario, rng, job, count);
    }
}

fn add_array(scenario: &mut Scenario, rng: &mut Rng, mut job: Job, count: u64) {
    let run_ms_max = rng.range(5000, 25_000);
    job.array = Some(scenario.jobs.len() as u32);
    job.limit_ms = rng.one_in(2).then(|| run_ms_max * rng.range(1, 2));
    for _ in 0..count {
        job.run_ms = rng.range(run_ms_max / 3, run_ms_max);
        scenario.jobs.push(job.clone());
    }
}

fn add_incidents(scenario: &mut Scenario, rng: &mut Rng) {
    let mut at = 0;
    for _ in 0..rng.range(1, 4) {
        at += rng.range(3000, 60_000);
        let incident = match rng.range(0, 3) {
            0 => Incident::AgentJoins(agent_cpus(rng)),
            1 => Incident::AgentDies(rng.index(scenario.agents.len())),
            _ => Incident::Failover,
        };
        scenario.incidents.push((at, incident));
    }
}
