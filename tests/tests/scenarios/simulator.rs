//! Simulator tests: all invariants hold under seeded faults, and the checkers detect injected bugs.
//!
//! For longer campaigns, run `cargo run --release -p proffer-tests --bin proffer-harness -- sim --forever`. To trace one seed,
//! run `cargo run -p proffer-tests --bin proffer-harness -- sim --seed 17 --trace`.

use std::sync::Mutex;

use proffer_master_core::PlantedBug as CoreBug;
use proffer_replication::PlantedBug;
use proffer_tests::sim::overload::{self, OverloadOptions};
use proffer_tests::sim::{Campaign, Options, Planted, SimFailure, run};

/// The number of seeds in CI. The search for injected bugs uses the same ones.
const SEEDS: u64 = 300;

fn threads() -> usize {
    std::thread::available_parallelism().map_or(2, usize::from)
}

/// Runs the seeds, and panics if one violates an invariant.
fn simulate(seeds: std::ops::Range<u64>) -> Campaign {
    let first = Mutex::new(None);
    let campaign = Campaign::run(seeds, &Options::default(), threads(), |failure| {
        first
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner)
            .get_or_insert_with(|| failure.to_string());
    });
    if let Some(failure) = first.into_inner().unwrap() {
        panic!("{} seeds failed, the first:\n{failure}", campaign.violations);
    }
    eprintln!("{}violations 0", campaign.report);
    campaign
}

#[test]
fn every_invariant_holds_in_a_short_simulation() {
    const SHORT: u64 = 30;
    let report = simulate(SEEDS..SEEDS + SHORT).report;
    assert!(report.leader_kills > SHORT / 2 && report.tasks > 4 * SHORT, "{report}");
}

#[test]
#[ignore = "run by .ci/run simulator"]
fn every_invariant_holds_under_seeded_faults() {
    let report = simulate(0..SEEDS).report;
    // Guards against a simulation that exercises too little.
    assert!(report.leader_kills > SEEDS, "{report}");
    assert!(report.refused_links > SEEDS / 4, "{report}");
    assert!(report.terms > 2 * SEEDS, "{report}");
    assert!(report.tasks > 8 * SEEDS, "{report}");
    assert!(report.preempted > SEEDS / 10, "{report}");
    assert!(report.operations > SEEDS, "{report}");
    assert!(report.state_calls > 30 * SEEDS, "{report}");
    assert!(report.state_refused > SEEDS, "{report}");
    assert!(report.group_changes > SEEDS, "{report}");
    assert!(report.snapshots > SEEDS / 2, "{report}");
    assert!(report.wiped > SEEDS / 100, "{report}");
    assert!(report.gangs > SEEDS / 2, "{report}");
    assert!(report.dedicated > SEEDS / 4, "{report}");
    assert!(report.grouped > SEEDS, "{report}");
    assert!(report.entrusted > SEEDS / 2, "{report}");
    assert!(report.damaged > SEEDS / 100, "{report}");
    assert!(report.granted > SEEDS / 20, "{report}");
    assert!(report.quotas > SEEDS / 20, "{report}");
    assert!(report.refused > SEEDS, "{report}");
    assert!(report.behind > SEEDS / 20, "{report}");
}

#[test]
#[ignore = "run by .ci/run master"]
fn a_seed_replays_the_same_history() {
    for seed in [3, 8, 1_000_003] {
        let hash = || match run(seed, &Options::default()) {
            Ok(report) => report.trace_hash,
            Err(failure) => panic!("{failure}"),
        };
        assert_eq!(hash(), hash(), "seed {seed}");
    }
}

/// The runs that fail with an injected bug.
fn failures(planted: Planted, options: &Options) -> impl Iterator<Item = Box<SimFailure>> {
    let with = Options {
        planted: Some(planted),
        ..options.clone()
    };
    let failures = (0..SEEDS).filter_map(move |seed| run(seed, &with).err());
    failures.inspect(move |failure| {
        let violation = &failure.violation;
        eprintln!(
            "{planted:?} is seen with seed {} by {}: {}",
            failure.seed, violation.checker, violation.what
        );
    })
}

/// Checks that one of `checkers` reports the first failing run, and that the runs up to it pass without the bug.
fn is_found(planted: Planted, checkers: &[&str], options: &Options) {
    let Some(failure) = failures(planted, options).next() else {
        panic!("no seed shows {planted:?}");
    };
    assert!(checkers.contains(&failure.violation.checker), "{failure}");
    for seed in 0..=failure.seed {
        if let Err(failure) = run(seed, options) {
            panic!("without {planted:?}: {failure}");
        }
    }
}

/// Options with little load besides the masters.
fn bare() -> Options {
    Options {
        agents: 1,
        frameworks: 1,
        tasks: 2,
        ..Options::default()
    }
}

/// The member's own check also detects this at a restart, from a snapshot of a group that excludes it.
#[test]
#[ignore = "run by .ci/run master"]
fn a_removed_leader_that_stays_is_found() {
    let planted = Planted::Member(PlantedBug::RemovedLeaderStays);
    is_found(planted, &["no_removed_leader", "no_panic", "masters_run"], &bare());
}

/// The member's own check also detects this when a leader knows of entries that its log lacks. raft-rs may panic on its
/// inconsistent log.
#[test]
#[ignore = "run by .ci/run master"]
fn votes_and_acknowledgements_before_they_are_durable_are_found() {
    let planted = Planted::Member(PlantedBug::VoteBeforeDurable);
    let checkers = [
        "one_leader_a_term",
        "committed_never_lost",
        "state_linearizable",
        "masters_run",
        "no_panic",
    ];
    is_found(planted, &checkers, &bare());
}

/// The receiver's own check rejects the snapshot. Otherwise the new member would never catch up.
#[test]
fn a_snapshot_that_its_receiver_ignores_is_found() {
    let planted = Planted::Member(PlantedBug::SnapshotIgnored);
    is_found(planted, &["masters_run", "progress_after_heal"], &bare());
}

#[test]
#[ignore = "run by .ci/run master"]
fn one_follower_with_a_refused_link_does_not_depose_the_leader() {
    let options = Options {
        only_refused_link: true,
        ..bare()
    };
    for seed in 0..30 {
        let report = run(seed, &options).unwrap_or_else(|failure| panic!("{failure}"));
        assert!(report.refused_links > 0, "seed {seed}: {report}");
    }
    is_found(Planted::Member(PlantedBug::PreVoteSkipped), &["leader_kept"], &options);
}

#[test]
#[ignore = "run by .ci/run master"]
fn stale_reads_are_found() {
    let options = Options {
        state_clients: 10,
        state_calls: 30,
        faults_ms: 12_000,
        ..bare()
    };
    is_found(
        Planted::Member(PlantedBug::StaleRead),
        &["state_linearizable"],
        &options,
    );
}

/// The master's own check also detects this: it refuses to start with a log that is shorter than its applied index.
#[test]
#[ignore = "run by .ci/run master"]
fn a_disk_that_lies_about_its_syncs_is_found() {
    let checkers = [
        "one_leader_a_term",
        "committed_never_lost",
        "state_linearizable",
        "masters_run",
        "no_panic",
    ];
    is_found(Planted::LyingDisk, &checkers, &bare());
}

#[test]
fn a_lost_acknowledgement_is_found() {
    let checkers = ["updates_not_lost", "results_intact"];
    is_found(Planted::LostAcknowledgement, &checkers, &Options::default());
}

/// A run stops at its first violation, and some bugs violate several invariants. So it is enough that some run is
/// stopped by the expected checker. The first test shows that these seeds pass without the bugs.
#[test]
#[ignore = "run by .ci/run simulator"]
fn each_promise_of_the_core_has_a_checker_that_sees_it_broken() {
    for (bug, checker) in [
        (CoreBug::RescindLeaksResources, "resources_conserved"),
        (CoreBug::OfferIdsReused, "offers_exclusive"),
        (CoreBug::LaunchedEverywhere, "no_task_twice"),
        (CoreBug::TasksLostOnDisconnect, "no_task_lost"),
        (CoreBug::ResultsOvertaken, "results_intact"),
        (CoreBug::AdmittedTooEarly, "durable_before_visible"),
        (CoreBug::RemovedAtOnce, "frameworks_kept"),
        (CoreBug::VolumesDestroyed, "volumes_kept"),
        (CoreBug::FollowersSkipChanges, "states_equal"),
        (CoreBug::AcknowledgementsDropped, "progress_after_heal"),
        (CoreBug::UpdatesNotRetried, "progress_after_heal"),
        (CoreBug::LimitsIgnored, "resources_conserved"),
        (CoreBug::PartialGangs, "gangs_whole"),
        (CoreBug::SlowReadersFlooded, "readers_spared"),
        (CoreBug::InvalidCallsAccepted, "nonsense_refused"),
    ] {
        let is_seen =
            failures(Planted::Core(bug), &Options::default()).any(|failure| failure.violation.checker == checker);
        assert!(is_seen, "{checker} never sees {bug:?}");
    }
}

/// Runs the overload, and returns the names of the requirements that it misses.
fn missed_under_overload(old_agents_percent: usize, admission_control: bool) -> Vec<&'static str> {
    let options = OverloadOptions {
        old_agents_percent,
        admission_control,
    };
    let report = overload::run(options).unwrap();
    eprintln!("{options:?}: {report:?}");
    report.violations().iter().map(|violation| violation.checker).collect()
}

#[test]
#[ignore = "run by .ci/run master"]
fn a_master_keeps_its_rate_at_three_times_its_capacity() {
    for old_agents_percent in [0, 50] {
        assert_eq!(missed_under_overload(old_agents_percent, true), [""; 0]);
    }
}

#[test]
#[ignore = "run by .ci/run master"]
fn overload_is_detected_with_agent_retries_and_no_admission_control() {
    assert_eq!(missed_under_overload(100, false), ["rate_sustained", "backlog_bounded"]);
}
