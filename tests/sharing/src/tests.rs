//! The allocator's sharing quality and liveness, on fixed seeds.

use std::ops::Range;

use proffer_master_core::PlantedBug;

use crate::arrival::{ARRIVALS, TASK_MS};
use crate::checkers::successors_start;
use crate::reference::Policy;
use crate::replay::Replay;
use crate::scenario::Scenario;
use crate::{checkers, full_cluster, generator, large_cluster, random_scenario, world};

/// The seeds of the random scenarios. The search for planted bugs uses the same ones.
const SEEDS: Range<u64> = 0..20;

/// The seeds that `PROFFER_SHARING_SEEDS` names as `FROM..TO`, or the default.
fn seeds(default: Range<u64>) -> Range<u64> {
    std::env::var("PROFFER_SHARING_SEEDS").map_or(default, |text| {
        let range = text.split_once("..");
        let range = range.and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
        range.expect("PROFFER_SHARING_SEEDS is FROM..TO")
    })
}

fn violations(scenario: &Scenario) -> Vec<String> {
    match world::run(scenario) {
        Ok(history) => checkers::check(scenario, &history)
            .iter()
            .map(ToString::to_string)
            .collect(),
        Err(problem) => vec![problem],
    }
}

/// Describes a scenario and its history, in the order of time.
fn timeline(scenario: &Scenario) -> String {
    let history = world::run(scenario).unwrap_or_default();
    let describe = |index: usize| {
        let job = &scenario.jobs[index];
        let (framework, role, limit) = (job.framework, &job.role, job.limit_ms);
        format!(
            "job {index} {framework:?} {role} {}x{} limit {limit:?}",
            job.members, job.cpus
        )
    };
    let incidents = scenario.incidents.iter();
    let mut lines: Vec<_> = incidents.map(|(at, incident)| (*at, format!("{incident:?}"))).collect();
    for wait in &history.waits {
        lines.push((wait.period.start, format!("waits {}", describe(wait.job))));
    }
    for run in &history.runs {
        let task = format!("{} on agent {}", describe(run.job), run.agent);
        lines.push((run.period.start, format!("start {task} until {}", run.period.end)));
        lines.push((run.period.end, format!("stop  {task}")));
    }
    lines.sort_by_key(|(at, _)| *at);
    let lines: String = lines.iter().map(|(at, line)| format!("{at:>7} {line}\n")).collect();
    format!("agents {:?}\nroles {:?}\n{lines}", scenario.agents, scenario.roles)
}

#[test]
#[ignore = "run by .ci/run master"]
fn random_scenarios_keep_the_invariants() {
    let seeds = seeds(SEEDS);
    if seeds.end == seeds.start + 1 {
        eprintln!("{}", timeline(&random_scenario::generate(seeds.start)));
    }
    let found = seeds.flat_map(|seed| {
        let found = violations(&random_scenario::generate(seed)).into_iter();
        found.map(move |violation| format!("seed {seed}: {violation}\n"))
    });
    let found: String = found.collect();
    assert!(found.is_empty(), "{found}");
}

#[test]
fn successors_start_in_a_full_cluster() {
    for seed in seeds(0..6) {
        let scenario = full_cluster::generate(seed);
        let started = successors_start::check(&scenario, &world::run(&scenario).unwrap());
        assert!(
            matches!(started, Ok(3..)),
            "seed {seed}: {started:?}\n{:?}",
            scenario.incidents
        );
    }
}

#[test]
fn the_checker_of_successors_catches_its_planted_bug() {
    let is_caught = (0..6).any(|seed| {
        let mut scenario = full_cluster::generate(seed);
        scenario.planted = Some(PlantedBug::VacanciesOffered);
        successors_start::check(&scenario, &world::run(&scenario).unwrap()).is_err()
    });
    assert!(is_caught);
}

#[test]
fn each_checker_catches_its_planted_bug() {
    for (bug, checker) in [
        (PlantedBug::HeldForever, "never_idle"),
        (PlantedBug::NothingHeld, "no_starvation"),
    ] {
        let is_caught = SEEDS.clone().any(|seed| {
            let mut scenario = random_scenario::generate(seed);
            (scenario.planted, scenario.checks_invariants) = (Some(bug), false);
            violations(&scenario).iter().any(|found| found.starts_with(checker))
        });
        assert!(is_caught, "{checker} never sees {bug:?}");
    }
}

#[test]
#[ignore = "run by .ci/run master"]
fn a_new_role_reaches_its_share_within_two_task_lengths() {
    for arrival in ARRIVALS {
        let time = arrival.time_to_share_ms(1).unwrap();
        assert!(
            time.is_some_and(|time| time <= 2 * TASK_MS),
            "{}: {time:?}",
            arrival.name
        );
    }
}

#[test]
#[ignore = "run by .ci/run master"]
fn whole_agent_tasks_get_most_of_their_share_beside_gangs_and_small_tasks() {
    let outcome = large_cluster::run(100).unwrap();
    assert!(outcome.utilisation > 0.9 && outcome.least_share > 0.6, "{outcome:?}");
}

/// Rare situations, such as demand that can never start beside demand that can.
#[test]
fn selected_scenarios_keep_the_invariants() {
    for seed in [42, 113, 181, 216] {
        assert_eq!(violations(&random_scenario::generate(seed)), [""; 0], "seed {seed}");
    }
}

/// Returns the mean ratios to EASY of the utilisation, and of the longest wait of the widest jobs.
fn ratios_to_easy(replay: Replay, jobs: usize, seeds: Range<u64>) -> (f64, f64) {
    let (mut utilisation, mut widest_wait) = (0.0, 0.0);
    let count = (seeds.end - seeds.start) as f64;
    for seed in seeds {
        let jobs = replay.jobs(&generator::generate(seed, jobs, replay.capacity()));
        let easy = replay.reference(Policy::Easy, &jobs);
        let ratios = replay.simulate(&jobs).unwrap().relative_to(&easy);
        utilisation += ratios.utilisation / count;
        widest_wait += ratios.widest_wait_max / count;
    }
    (utilisation, widest_wait)
}

/// With several roles, a wide job waits for its role's share and not for its turn, so it may wait longer.
#[test]
#[ignore = "run by .ci/run master"]
fn job_logs_run_as_well_as_with_easy_backfilling() {
    for (roles, widest_wait_max) in [(1, 1.1), (3, 1.3)] {
        let replay = Replay {
            roles,
            compression: 1200,
            ..Replay::default()
        };
        let (utilisation, widest_wait) = ratios_to_easy(replay, 400, 1..4);
        assert!(utilisation >= 0.98, "{roles} roles: {utilisation}");
        assert!(widest_wait <= widest_wait_max, "{roles} roles: {widest_wait}");
    }
}

#[test]
fn skipping_idle_time_delays_no_job_noticeably() {
    let (utilisation, widest_wait) = ratios_to_easy(Replay::default(), 40, 1..3);
    assert!(
        utilisation >= 0.98 && widest_wait <= 1.1,
        "{utilisation}, {widest_wait}"
    );
}
