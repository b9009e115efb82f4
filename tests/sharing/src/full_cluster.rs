//! Seeded scenarios in which services and streaming jobs crash and update, while thousands of batch tasks wait for every
//! free resource. The agents are unlike, and some tasks are bound by memory.

use crate::rng::Rng;
use crate::scenario::{FrameworkKind, Incident, Job, RoleSettings, Scenario};

/// The time at which the batch work arrives. All workloads run by then.
const BATCH_MS: u64 = 2000;
const UNTIL_MS: u64 = 120_000;
const HOUR_MS: u64 = 3_600_000;

pub fn generate(seed: u64) -> Scenario {
    let mut rng = Rng::new(seed);
    let agents = (0..rng.range(4, 6)).map(|_| rng.range(5, 12) as u32).collect();
    let mut scenario = Scenario::new(agents, Vec::new(), UNTIL_MS);
    scenario.memory = scenario.agents.iter().map(|_| 8192 << rng.range(0, 2)).collect();
    scenario.latency_ms = rng.range(1, 20);
    scenario.checks_invariants = true;

    for framework in [
        FrameworkKind::Instances,
        FrameworkKind::Instances,
        FrameworkKind::Streaming,
    ] {
        let is_gang = framework == FrameworkKind::Streaming;
        scenario.jobs.push(Job {
            framework,
            members: if is_gang { rng.range(2, 3) as u32 } else { 1 },
            memory: 256 << rng.range(0, 4),
            backoff_ms: rng.range(0, 2) * 3000,
            ..Job::task("web", 0, rng.range(1, 2) as u32, HOUR_MS)
        });
    }
    add_incidents(&mut scenario, &mut rng);

    // A successor must fit a limit that its predecessor has used up, whatever the shares are.
    let width = scenario.jobs.iter().map(Job::width).sum();
    let web = RoleSettings {
        limit: rng.one_in(2).then_some(width),
        guarantee: if rng.one_in(3) { width } else { 0 },
        ..RoleSettings::default()
    };
    let lab = RoleSettings {
        weight: 100,
        ..RoleSettings::default()
    };
    scenario
        .roles
        .extend([("web".to_owned(), web), ("lab".to_owned(), lab)]);
    add_batch_work(&mut scenario, &mut rng);
    scenario
}

fn add_incidents(scenario: &mut Scenario, rng: &mut Rng) {
    let mut at = 2 * BATCH_MS;
    while at < UNTIL_MS - 20_000 {
        let job = rng.index(scenario.jobs.len());
        let restart = if rng.one_in(3) {
            Incident::Update(job)
        } else {
            Incident::Crash(job)
        };
        scenario.incidents.push((at, restart));
        // The outage begins before the termination is known, during the backoff, or around the successor's launch.
        let outage_at = at - 500 + [0, 500, 2000, 3500][rng.index(4)] + rng.range(0, 80);
        match rng.range(0, 2) {
            0 => scenario.incidents.push((outage_at, Incident::Failover)),
            1 => scenario
                .incidents
                .push((outage_at, Incident::Takeover(scenario.jobs[job].framework))),
            _ => {}
        }
        at += rng.range(9000, 15_000);
    }
}

fn add_batch_work(scenario: &mut Scenario, rng: &mut Rng) {
    let kinds = [FrameworkKind::Batch, FrameworkKind::Shapes, FrameworkKind::Undeclared];
    let shapes = [(1, 6000), (4, 64), (1, 64)];
    for (array, (cpus, memory)) in (0..).zip(shapes) {
        let job = Job {
            framework: kinds[rng.index(kinds.len())],
            array: Some(array),
            memory,
            limit_ms: rng.one_in(2).then_some(8 * HOUR_MS),
            ..Job::task("lab", BATCH_MS, cpus, 8 * HOUR_MS)
        };
        scenario.jobs.extend(vec![job; 1000]);
    }
}
