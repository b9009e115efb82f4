mod clock;
mod limits;
mod receipts;
mod results;
mod results_model;
mod retries;
mod starts;
mod teams;

use std::collections::HashMap;

use proffer_units::random::SplitMix64;
use serde_json::{Value, json};

use super::*;
use crate::cause::Cause;
use crate::spec::file;
use crate::status::{JobStatus, RunState};

const MINUTE: Millis = 60_000;
const FAILED: Outcome = Err(Cause::ExitCode(1));

/// A queue with its stored keys and a clock.
#[derive(Default)]
struct World {
    queue: Queue,
    stored: BTreeMap<String, Vec<u8>>,
    now: Millis,
    launches: u64,
}

impl World {
    fn with(job: &str) -> Self {
        let mut world = Self::default();
        world.submit(job);
        world
    }

    fn submit(&mut self, job: &str) {
        self.queue.submit(self.now, parse(job), None).unwrap();
        self.commit(usize::MAX);
    }

    /// Stores the first dirty keys, in the order of a commit.
    fn commit(&mut self, writes: usize) {
        self.queue.mark_shared_names();
        let dirty = std::mem::take(&mut self.queue.dirty).into_iter();
        let mut dirty: Vec<_> = dirty.map(|key| (self.queue.value(&key), key)).collect();
        dirty.sort_by_key(|(value, key)| key.phase(value.is_none()));
        for (value, key) in dirty.into_iter().take(writes) {
            match value {
                Some(value) => self.stored.insert(key.to_string(), value),
                None => self.stored.remove(&key.to_string()),
            };
        }
    }

    fn fail_over_after(&mut self, writes: usize) {
        self.commit(writes);
        let entries = self.stored.iter().map(|(key, value)| (key.as_str(), &value[..]));
        self.queue = Queue::load(self.now, entries).unwrap();
    }

    /// Launches all launchable tasks after a failover, and returns their ids.
    fn launch(&mut self) -> Vec<String> {
        self.fail_over_after(usize::MAX);
        let mut ids = Vec::new();
        for step in self.queue.launchable(self.now) {
            for _ in 0..step.count {
                self.launches += 1;
                let index = self
                    .queue
                    .start(self.now, &step, self.launches.to_string(), "a1".to_owned());
                ids.push(self.queue.run(step.key).task_id(step.step, index));
            }
        }
        self.commit(usize::MAX);
        ids
    }

    fn finish(&mut self, id: &str, outcome: Outcome) {
        self.queue.finish(self.now, id, outcome, "message");
    }

    /// Runs all launchable tasks, and returns them as `STEP.INDEX`.
    fn round(&mut self, outcome: impl Fn(&str) -> Outcome) -> String {
        let mut names = Vec::new();
        for id in self.launch() {
            let parts = AttemptId::parse(&id).unwrap();
            names.push(format!("{}.{}", parts.step, parts.index));
            self.finish(&id, outcome(&names[names.len() - 1]));
        }
        names.join(" ")
    }

    fn tick_at(&mut self, now: Millis) {
        self.now = now;
        self.queue.tick(now);
    }

    /// Ticks once a minute.
    fn pass(&mut self, minutes: Millis) {
        (0..minutes).for_each(|_| self.tick_at(self.now + MINUTE));
    }

    /// Retries a run. `lost` has the attempts whose outputs are gone.
    fn retry_with(&mut self, id: &str, options: Value, lost: &[String]) -> Result<(), String> {
        let (old, options) = (self.target(id).run.unwrap(), serde_json::from_value(options).unwrap());
        let run = self.queue.prepare_retry(old, &options, &lost.iter().cloned().collect());
        let new = self.queue.begin_retry(run.map_err(|error| error.to_string())?);
        self.commit(usize::MAX);
        self.queue.finish_retry(old, new, true);
        Ok(())
    }

    fn retry(&mut self, id: &str) -> Result<(), String> {
        self.retry_with(id, json!({}), &[])
    }

    fn target(&self, id: &str) -> Target {
        self.find(id).unwrap()
    }

    fn find(&self, id: &str) -> Option<Target> {
        self.queue.find(&proffer_sdk::Caller::unrestricted(), id).ok()
    }

    fn status(&self, id: &str) -> JobStatus {
        self.queue.describe(self.now, &self.target(id), true)
    }

    fn summary(&self, id: &str) -> String {
        let status = self.status(id);
        format!("{}: {}", status.state, status.tasks)
    }

    /// The scheduled minute and the state of each run.
    fn runs(&self) -> String {
        let runs = self.queue.list(|_| true).into_iter();
        let runs = runs.filter_map(|run| Some(format!("{} {}", run.scheduled_ms? / MINUTE, run.state)));
        runs.collect::<Vec<_>>().join(", ")
    }
}

fn parse(job: &str) -> JobSpec {
    JobSpec::from_value(file::parse(format!("{{{job}}}").into()).unwrap().into()).unwrap()
}

#[test]
fn retries_back_off_and_depend_on_the_exit_code() {
    let mut world = World::with("name: a, command: x, array: 1-2, retries: 2, retry_on: [1], retry_delay: 10s");
    assert_eq!(
        world.round(|task| if task == "main.1" {
            FAILED
        } else {
            Err(Cause::ExitCode(2))
        }),
        "main.1 main.2"
    );
    for (now, expected) in [
        (9_999, ""),
        (10_000, "main.1"),
        (29_999, ""),
        (30_000, "main.1"),
        (999_999, ""),
    ] {
        world.now = now;
        assert_eq!(world.round(|_| FAILED), expected, "at {now}");
    }
    assert_eq!(world.summary("a"), "failed: 2 failed");
}

#[test]
fn lost_and_preempted_tasks_use_no_retry_but_endless_drops_fail() {
    let mut world = World::with("name: a, command: x");
    for cause in [Cause::Unknown, Cause::Preempted]
        .repeat(20)
        .into_iter()
        .chain([Cause::Dropped; 20])
    {
        world.now += 1000;
        assert_eq!(world.round(|_| Err(cause)), "main.0");
    }
    assert_eq!(world.summary("a"), "failed: 1 failed");
}

#[test]
fn at_most_once_repeats_only_a_launch_that_never_arrived() {
    let mut world = World::with("name: a, command: x, array: 0-2, at_most_once: true");
    world.round(|task| match task {
        "main.0" => Err(Cause::Unknown),
        "main.1" => Err(Cause::Preempted),
        _ => Err(Cause::Dropped),
    });
    assert_eq!(world.round(|_| Ok(())), "main.2");
    assert_eq!(world.summary("a"), "failed: 1 succeeded, 1 failed, 1 unknown");
    let refused = world.retry("a").unwrap_err();
    assert!(refused.contains("at_most_once"), "{refused}");
}

#[test]
fn steps_follow_their_conditions_and_a_retry_evaluates_them_again() {
    let steps =
        "{name: a, command: x, array: 0-1}, {name: b, command: x, after: [a]}, {name: c, command: x, after: [b]},
                 {name: alert, command: x, after_failure: [a, b]}, {name: clean, command: x, always_after: [c]}";
    let mut world = World::with(&format!("name: j, steps: [{steps}]"));
    assert_eq!(
        world.round(|task| if task == "a.1" { FAILED } else { Ok(()) }),
        "a.0 a.1"
    );
    assert_eq!(world.round(|_| Ok(())), "alert.0 clean.0");
    assert_eq!(world.summary("j"), "failed: 3 succeeded, 1 failed, 2 skipped");
    world.retry("j").unwrap();
    assert_eq!(
        [(); 4].map(|()| world.round(|_| Ok(()))),
        ["a.1", "b.0", "c.0", "clean.0"]
    );
    assert_eq!(world.summary("j"), "succeeded: 5 succeeded, 1 skipped");

    world.submit(&format!("name: j, steps: [{steps}]"));
    assert_eq!(
        [(); 4].map(|()| world.round(|_| Ok(()))),
        ["a.0 a.1", "b.0", "c.0", "clean.0"]
    );
    assert_eq!(world.summary("j.2"), "succeeded: 5 succeeded, 1 skipped");
}

#[test]
fn higher_priority_comes_first_and_then_the_older_job() {
    let mut world = World::with("name: old, command: x");
    world.submit("name: new, command: x");
    world.submit("name: urgent, command: x, priority: 1");
    assert_eq!(
        world.launch(),
        ["urgent.1.main.0.1", "old.1.main.0.2", "new.1.main.0.3"]
    );
}

#[test]
fn a_cancellation_survives_a_failover_and_can_be_resumed() {
    let mut world = World::with("name: a, command: x, array: 1-5, parallel: 2, retries: 3");
    let ids = world.launch();
    assert!(world.queue.submit(0, parse("name: a, command: x"), None).is_err());
    world.queue.cancel(0, &world.target("a"));
    assert!(world.launch().is_empty());
    assert_eq!(
        (world.queue.take_kills(), world.queue.take_kills()),
        (ids.clone(), Vec::new())
    );
    world.finish(&ids[0], Ok(()));
    assert_eq!(world.status("a").state, RunState::Cancelling);
    world.finish(&ids[1], Err(Cause::Killed));
    assert_eq!(world.summary("a"), "cancelled: 1 succeeded, 4 cancelled");
    world.retry("a").unwrap();
    assert_eq!(world.round(|_| Ok(())), "main.2 main.3");
}

#[test]
fn a_run_is_cancelled_even_if_a_drain_stops_its_task_first() {
    let mut world = World::with("name: a, command: x");
    let ids = world.launch();
    world.queue.cancel(0, &world.target("a"));
    world.finish(&ids[0], Err(Cause::Preempted));
    assert_eq!(world.summary("a"), "cancelled: 1 cancelled");
}

#[test]
fn a_gang_is_stopped_and_retried_as_a_whole() {
    let mut world = World::with("name: a, command: x, gang: 3, retries: 1, retry_delay: 0");
    for outcome in [Err(Cause::Unknown), FAILED, FAILED] {
        let ids = world.launch();
        world.finish(&ids[0], Ok(()));
        world.finish(&ids[1], outcome);
        assert!(world.launch().is_empty());
        assert_eq!(world.queue.take_kills(), ids[2..]);
        world.finish(&ids[2], Err(Cause::Killed));
    }
    assert_eq!(world.summary("a"), "failed: 1 succeeded, 2 failed");
    world.retry("a").unwrap();
    assert_eq!(world.round(|_| Ok(())), "main.0 main.1 main.2");
}

#[test]
fn a_million_tasks_are_stored_as_ranges() {
    let mut world = World::with("name: a, command: x, array: 1-1000000, parallel: 300");
    let bytes = |world: &World| {
        world
            .stored
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>()
    };
    assert!(bytes(&world) < 600, "{}", bytes(&world));
    for _ in 0..10 {
        world.round(|_| Ok(()));
    }
    world.fail_over_after(usize::MAX);
    assert_eq!(world.summary("a"), "waiting: 3000 succeeded, 997000 waiting");
    assert!(bytes(&world) < 1200, "{}", bytes(&world));
}

#[test]
fn each_overlap_rule_handles_an_unfinished_run() {
    for (overlap, expected) in [
        ("skip", "1 running"),
        ("queue", "1 running, 2 waiting, 3 waiting"),
        ("replace", "1 cancelling, 2 cancelled, 3 waiting"),
        ("allow", "1 running, 2 running, 3 running"),
    ] {
        let mut world = World::with(&format!(
            "name: a, command: x, schedule: {{cron: '* * * * *', overlap: {overlap}}}"
        ));
        for minute in 1..=3 {
            world.tick_at(minute * MINUTE);
            world.launch();
        }
        assert_eq!(world.runs(), expected, "{overlap}");
    }
}

#[test]
fn each_rule_for_missed_runs_handles_an_outage() {
    for (missed, expected) in [
        ("skip", ""),
        ("latest", "30 waiting"),
        ("all", "10 waiting, 20 waiting, 30 waiting"),
    ] {
        let schedule = format!("{{cron: '*/10 * * * *', overlap: queue, missed: {missed}}}");
        let mut world = World::with(&format!("name: a, command: x, schedule: {schedule}"));
        world.tick_at(35 * MINUTE);
        assert_eq!(world.runs(), expected, "{missed}");
        assert_eq!(world.status("a").schedule.unwrap().next_ms[0], 40 * MINUTE);
    }
}

#[test]
fn a_crash_after_any_write_starts_a_scheduled_run_once() {
    for writes in 0..=3 {
        let mut world = World::with("name: a, command: x, schedule: {cron: '* * * * *', overlap: allow}");
        world.tick_at(MINUTE);
        world.fail_over_after(writes);
        world.tick_at(MINUTE + 5000);
        world.fail_over_after(usize::MAX);
        assert_eq!(
            (world.runs().as_str(), world.stored.len()),
            ("1 waiting", 3),
            "{writes}"
        );
    }
}

#[test]
fn any_subset_of_the_keys_of_a_run_can_be_loaded() {
    for subset in 0..8 {
        let mut world = World::with("name: a, command: x");
        world.launch();
        for (bit, key) in ["spec/1", "run/1", "tasks/1/0/0"].into_iter().enumerate() {
            if subset & (1 << bit) == 0 {
                world.stored.remove(key).unwrap();
            }
        }
        world.fail_over_after(0);
        world.commit(usize::MAX);
        let is_whole = subset & 3 == 3;
        assert_eq!(world.find("a").is_some(), is_whole, "{subset}");
        assert_eq!(world.stored.is_empty(), !is_whole, "{subset}");
    }
}

#[test]
fn history_and_unfinished_runs_are_bounded() {
    let mut world = World::default();
    for _ in 0..30 {
        world.submit("name: a, command: x");
        world.round(|_| Ok(()));
    }
    world.tick_at(2 * MINUTE);
    assert!(world.find("a.10").is_none() && world.find("a.11").is_some());
    world.pass(7 * 24 * 60);
    world.commit(usize::MAX);
    assert_eq!(Vec::from_iter(world.stored.keys()), ["number/a@*"]);

    let job = |role: &str, number| parse(&format!("name: j{number}, role: {role}, command: x, array: 1-1000000"));
    let accepted = (0..20).filter(|number| world.queue.submit(0, job("a/x", *number), None).is_ok());
    assert_eq!(accepted.count(), 16);
    assert!(world.queue.check(&job("a", 20)).is_err() && world.queue.check(&job("b", 20)).is_ok());
}

#[test]
fn a_run_number_outlives_its_run_whichever_write_is_the_last() {
    for writes in 0..5 {
        let mut world = World::with("name: a, command: x");
        world.round(|_| Ok(()));
        world.commit(usize::MAX);
        world.pass(7 * 24 * 60 + 2);
        assert!(world.find("a").is_none());
        world.fail_over_after(writes);
        world.submit("name: a, command: x");
        assert_eq!(world.status("a").id, "a.2", "{writes}");
    }
}

#[test]
fn stored_last_numbers_open_and_are_bounded() {
    let fixture = include_bytes!("../../fixtures/last-number.json");
    let mut queue = Queue::load(0, [("number/a", &fixture[..])].into_iter()).unwrap();
    let job = JobId::new;
    assert_eq!(queue.next_number(&job("a", "web")), 31);
    queue.keep_number(0, &job("a", "web"), 31);
    assert_eq!(
        [job("a", "web"), job("a", "db")].map(|job| queue.next_number(&job)),
        [32, 1]
    );
    for name in 0..numbers::LAST_NUMBERS_MAX {
        queue.keep_number(1 + name as Millis, &job(&name.to_string(), "db"), 7);
    }
    let jobs = [job("a", "web"), job("0", "db"), job("1", "db")];
    assert_eq!(jobs.map(|job| queue.next_number(&job)), [32, 1, 8]);
    assert!(queue.value(&Key::Number(job("a", ""))).is_none());
}

#[test]
fn a_run_does_not_own_the_tasks_of_an_earlier_run_with_its_id() {
    let status = World::with("name: a, command: x").status("a.1");
    let owns = |submitted_ms: Option<Millis>| {
        let group = submitted_ms.map(|time| crate::outputs::ledger::group("a.1", time));
        let declaration =
            group.map(|group| proffer_proto::results::Declaration::new(vec![], group, Default::default()));
        crate::status::may_own(
            &status,
            &proffer_proto::v1::Task {
                labels: declaration.map(|declaration| proffer_proto::v1::Labels {
                    labels: declaration.labels().collect(),
                }),
                ..Default::default()
            },
        )
    };
    let times = [Some(status.submitted_ms), Some(status.submitted_ms - 1), None];
    assert_eq!(times.map(owns), [true, false, true]);
}

/// Updates that were not stored are delivered again, as the agents do with unacknowledged ones.
#[test]
fn random_outcomes_and_crashes_finish_every_task_once() {
    for seed in 0..20 {
        let mut random = SplitMix64::new(seed);
        let at_most_once = seed % 2 == 0;
        let rule = if at_most_once {
            "at_most_once: true"
        } else {
            "retries: 2, retry_delay: 0"
        };
        let mut world = World::with(&format!("name: a, command: x, array: 200-299, parallel: 7, {rule}"));
        let mut history: HashMap<u32, Vec<Outcome>> = HashMap::new();
        for _ in 0..1000 {
            world.launch();
            let active: Vec<String> = world.queue.attempts().into_iter().map(|(id, _)| id).collect();
            assert!(active.len() <= 7);
            let Some(id) = active.get(random.next_u64() as usize % active.len().max(1)) else {
                break;
            };
            let outcome = [Ok(()), Ok(()), FAILED, Err(Cause::Unknown)][random.next_u64() as usize % 4];
            history
                .entry(AttemptId::parse(id).unwrap().index)
                .or_default()
                .push(outcome);
            world.finish(id, outcome);
            world.fail_over_after(random.next_u64() as usize % 3);
            world.finish(id, outcome);
        }
        for outcomes in history.values() {
            let count = |wanted| outcomes.iter().filter(|outcome| **outcome == wanted).count();
            let is_final = outcomes.last() == Some(&Ok(())) && count(Ok(())) == 1 && count(FAILED) < 3
                || (count(Ok(())), count(FAILED)) == (0, 3);
            assert!(
                if at_most_once { outcomes.len() == 1 } else { is_final },
                "seed {seed}: {outcomes:?}"
            );
        }
        let (status, succeeded) = (
            world.status("a"),
            history.values().filter(|outcomes| outcomes.contains(&Ok(()))),
        );
        assert_eq!((history.len(), status.tasks.succeeded), (100, succeeded.count() as u64));
        assert!(status.finished_ms.is_some());
    }
}

#[test]
fn the_first_stored_format_is_read() {
    let fixture: BTreeMap<String, Value> = serde_json::from_str(include_str!("../../fixtures/state-1.json")).unwrap();
    let stored = fixture
        .into_iter()
        .map(|(key, value)| (key, value.to_string().into_bytes()));
    let mut world = World {
        stored: stored.collect(),
        now: 10 * MINUTE,
        ..World::default()
    };
    world.fail_over_after(0);
    assert_eq!(
        world.summary("resize"),
        "running: 255 succeeded, 2 failed, 1 running, 42 waiting"
    );
    assert_eq!(
        world.queue.attempts(),
        [("resize.1.main.258.0a1b2c3d4e5f".to_owned(), "agent-1")]
    );
    let failures = &world.status("resize").steps[0].failures;
    assert_eq!(
        failures[0].example.as_ref().unwrap().output.as_deref(),
        Some("no such file")
    );
    assert_eq!(world.round(|_| Ok(())), "main.259");
    assert_eq!(world.summary("hourly.4"), "succeeded: 1 succeeded, 1 skipped");
    assert_eq!(world.status("hourly").schedule.unwrap().next_ms[0], 60 * MINUTE);
}

#[test]
fn only_an_opt_out_of_batch_priority_is_stored() {
    let world = World::with("name: a, command: x");
    assert!(!String::from_utf8_lossy(&world.stored["spec/1"]).contains("latency_sensitive"));

    let fixture = include_str!("../../fixtures/latency-sensitive-spec.json");
    let spec: JobSpec = serde_json::from_str(fixture).unwrap();
    assert_eq!(serde_json::json!(spec)["steps"][0]["latency_sensitive"], true);
}

#[test]
fn failures_by_agent_are_stored_until_the_run_is_retried() {
    let mut world = World::with("name: a, command: x");
    let fixture = include_bytes!("../../fixtures/run-with-agent-failures.json");
    world.stored.insert("run/1".to_owned(), fixture.to_vec());
    let id = world.launch().remove(0);
    world.queue.count_agent_failure(&id, Cause::TimeLimit, None);
    world.finish(&id, Err(Cause::TimeLimit));
    world.fail_over_after(usize::MAX);
    let groups = world.status("a").steps.remove(0).failures_by_agent.into_iter();
    let groups: Vec<_> = groups.map(|group| (group.agent_id, group.attempts)).collect();
    assert_eq!(groups, [("agent-1".to_owned(), 4), ("a1".to_owned(), 1)]);
    world.retry("a").unwrap();
    assert!(world.status("a").steps[0].failures_by_agent.is_empty());
}

/// The finding that the scheduler publishes for its only job.
fn finding(world: &World) -> Option<String> {
    crate::web_ui::workload(&world.queue.overviews(world.now).next().unwrap()).finding
}

#[test]
fn a_failure_is_a_finding_for_an_hour_or_until_a_scheduled_run_succeeds() {
    let mut world = World::with("name: once, command: x");
    assert_eq!(finding(&world).as_deref(), Some("batch-waiting"));
    world.round(|_| FAILED);
    world.tick_at(59 * MINUTE);
    assert_eq!(finding(&world).as_deref(), Some("batch-failed"));
    world.tick_at(60 * MINUTE);
    assert_eq!(finding(&world), None);

    let mut world = World::with("name: daily, command: x, schedule: {cron: '@daily'}");
    assert_eq!(finding(&world), None);
    world.tick_at(1440 * MINUTE);
    world.round(|_| FAILED);
    world.tick_at(2880 * MINUTE);
    assert_eq!(finding(&world).as_deref(), Some("batch-failed"));
    world.round(|_| Ok(()));
    assert_eq!(finding(&world), None);
}

#[test]
fn all_metrics_are_documented() {
    let mut world = World::with("name: daily, command: x, array: 1-3, schedule: {cron: '@daily'}");
    world.tick_at(1440 * MINUTE);
    world.round(|_| Ok(()));
    let page = String::from(crate::metrics::page(true, world.queue.overviews(world.now)));
    for line in [
        r#"proffer_jobs_tasks{name="daily",state="succeeded"} 3"#,
        r#"proffer_jobs_last_success_timestamp_seconds{name="daily"} 86400"#,
        r#"proffer_jobs_next_run_timestamp_seconds{name="daily"} 172800"#,
    ] {
        assert!(page.lines().any(|known| known == line), "{line}: {page}");
    }
    let rows = proffer_http::metrics::table(&page);
    proffer_skip::manual::assert_metrics_are_current("jobs", "--lib metrics", "batch jobs", &rows);
}

#[test]
fn a_task_visits_no_step_of_another_role() {
    let mut world = World::with("name: array, role: a, command: x, array: 1-9, parallel: 1");
    let ids = world.launch();
    for number in 0..20 {
        world.submit(&format!("name: waiting-{number}, role: b, command: x"));
    }
    world.queue.changed.clear();
    world.finish(&ids[0], Ok(()));

    let queue = &world.queue;
    assert_eq!(queue.launchable(0).len(), 21);
    assert_eq!(queue.launchable_among(0, &queue.changed).len(), 1);
    assert_eq!(queue.launchable_in(0, &BTreeSet::from(["a"])).len(), 1);
}
