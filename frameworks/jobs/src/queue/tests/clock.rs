//! Schedules under manual control, and stored times under a wrong clock.

use super::*;
use crate::outputs::ledger;

const DAY: Millis = 1440 * MINUTE;

impl World {
    /// Sets the clock after a failover, runs what is due, and returns the scheduled minutes of the new runs.
    fn run_at(&mut self, now: Millis) -> Vec<Millis> {
        self.fail_over_after(usize::MAX);
        self.tick_at(now);
        let unfinished = self.queue.unfinished();
        let minutes = Vec::from_iter(unfinished.filter_map(|(_, run)| Some(run.record.scheduled_ms? / MINUTE)));
        self.round(|_| Ok(()));
        minutes
    }
}

fn scheduled(cron: &str, missed: &str) -> String {
    format!("name: a, command: x, schedule: {{cron: '{cron}', overlap: allow, missed: {missed}}}")
}

#[test]
fn the_latest_run_of_a_schedule_outlasts_the_history() {
    let mut world = World::with(&scheduled("1 0 1 * *", "latest"));
    assert_eq!(world.run_at(MINUTE), [1]);
    world.pass(8 * 24 * 60);
    assert_eq!(world.summary("a.1"), "succeeded: 1 succeeded");

    let run = world.queue.runs.values().next().unwrap();
    let group = ledger::group(&run.id(), run.record.submitted_ms);
    assert_eq!(world.queue.expectation(world.now, &group).lease, ledger::LEASE);
}

#[test]
fn a_schedule_continues_after_its_clock_was_ahead() {
    let mut world = World::with(&scheduled("* * * * *", "latest"));
    for (now, expected) in [(1, &[1][..]), (360, &[360]), (1, &[]), (2, &[2]), (3, &[3])] {
        assert_eq!(world.run_at(now * MINUTE), expected, "{now}");
    }
    // Skew between two schedulers repeats nothing.
    assert!(world.run_at(3 * MINUTE - 30_000).is_empty() && world.run_at(3 * MINUTE).is_empty());
}

#[test]
fn a_fixed_time_is_repeated_only_after_a_step_of_more_than_three_hours() {
    for (cron, minute, expected) in [("0 2 * * *", 120, &[][..]), ("0 4 * * *", 240, &[240])] {
        let mut world = World::with(&scheduled(cron, "latest"));
        assert_eq!(world.run_at(360 * MINUTE), [minute]);
        assert!(world.run_at(0).is_empty());
        assert_eq!(world.run_at(minute * MINUTE), expected, "{cron}");
    }
}

#[test]
fn a_clock_that_was_behind_repeats_no_run() {
    for missed in ["all", "latest"] {
        let mut world = World {
            now: 10 * DAY - 1,
            ..World::default()
        };
        world.submit(&scheduled("@hourly", missed));
        assert_eq!(world.run_at(10 * DAY), [14_400]);
        for now in [9 * DAY + MINUTE, MINUTE, 10 * DAY + 5 * MINUTE] {
            assert!(world.run_at(now).is_empty(), "{missed} {now}");
        }
        assert_eq!(world.run_at(10 * DAY + 60 * MINUTE), [14_460]);
    }
}

#[test]
fn a_wrong_clock_neither_deletes_history_nor_delays_a_retry() {
    let mut world = World::with("name: old, command: x");
    world.round(|_| Ok(()));
    world.pass(120);
    world.submit("name: flaky, command: x, retries: 1, retry_delay: 1min");
    world.tick_at(30 * DAY);
    world.round(|_| FAILED);
    for _ in 0..25 {
        world.submit("name: often, command: x");
        world.round(|_| Ok(()));
    }
    world.tick_at(121 * MINUTE);
    world.pass(1);
    assert_eq!(world.queue.launchable(world.now).len(), 1);
    world.submit("name: often, command: x");
    world.round(|_| Ok(()));
    world.pass(120);
    assert!(world.find("old").is_some() && world.find("often.26").is_some());
}

#[test]
fn a_paused_schedule_starts_runs_only_on_request_and_misses_none() {
    let job = scheduled("*/10 * * * *", "all");
    let mut world = World::with(&job);
    world.queue.set_paused(0, &world.target("a"), true).unwrap();
    world.submit(&job);
    assert!(world.run_at(25 * MINUTE).is_empty());
    world
        .queue
        .start_now(25 * MINUTE, &world.target("a"), Some("anna"))
        .unwrap();
    assert_eq!(world.run_at(25 * MINUTE), [25]);
    world.queue.set_paused(35 * MINUTE, &world.target("a"), false).unwrap();
    assert_eq!(world.run_at(40 * MINUTE), [40]);
    assert!(world.queue.set_paused(0, &world.target("a.1"), true).is_err());

    world.submit("name: b, command: x, schedule: {cron: '30 2 * * *', time_zone: Asia/Tokyo}");
    assert_eq!(
        world.status("b").schedule.unwrap().next_local[0],
        "1970-01-02T02:30:00+09:00"
    );
    world.queue.start_now(world.now, &world.target("b"), None).unwrap();
    let refused = world.queue.start_now(world.now, &world.target("b"), None).unwrap_err();
    assert!(refused.to_string().contains("`b.1` has not finished"));
}
