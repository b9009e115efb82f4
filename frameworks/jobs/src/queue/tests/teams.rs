//! Names that several teams use, the owners of schedules, and the teams' shares.

use proffer_proto::access::{Grant, Grants, Right};
use proffer_sdk::Caller;
use proffer_sdk::operator::OwnerVerdict;

use super::*;

const MINUTELY: &str = "name: n, command: x, schedule: {cron: '* * * * *', overlap: allow, missed: all}";

fn caller(rights: &[(Right, &str)]) -> Caller {
    let grant = |(right, role): &(Right, &str)| Grant {
        right: (*right).into(),
        roles: vec![(*role).to_owned()],
    };
    let grants = Grants {
        rights: rights.iter().map(grant).collect(),
        ..Grants::default()
    };
    Caller::new("anna", grants)
}

impl World {
    /// The id and the role that a caller gets for an id, or the error.
    fn resolve(&self, caller: &Caller, id: &str) -> String {
        let status = |target| self.queue.qualify(caller, self.queue.describe(0, &target, false));
        let found = self.queue.find(caller, id).map(status);
        found.map_or_else(
            |error| error.to_string(),
            |status| format!("{} in {}", status.id, status.role),
        )
    }

    fn judge_owners(&mut self, verdict: &OwnerVerdict) {
        let checks = self.queue.owner_checks("nobody").into_iter();
        let verdicts = checks.map(|check| (check, verdict.clone())).collect();
        self.queue.apply_verdicts(self.now, "nobody", &verdicts);
    }
}

fn refused() -> OwnerVerdict {
    OwnerVerdict::Refused("anna was removed".to_owned())
}

#[test]
fn a_name_selects_the_callers_own_job_and_is_never_guessed() {
    let mut world = World::with("name: n, role: a/x, command: x");
    world.round(|_| Ok(()));
    world.submit("name: n, role: a/x, command: x");
    let admin = Caller::unrestricted();
    assert_eq!(world.resolve(&admin, "n"), "n.2 in a/x");
    world.submit("name: n, role: b.1, command: x");
    let member = caller(&[(Right::Run, "b.1")]);
    let lister = caller(&[(Right::Run, "b.1"), (Right::List, "all")]);
    let both = caller(&[(Right::Run, "a"), (Right::Run, "b.1")]);
    for (caller, id, expected) in [
        (&member, "n", "n.1 in b.1"),
        (&member, "n.2", "no job or run"),
        (&member, "a/n", "no job or run"),
        (&lister, "n", "n.1 in b.1"),
        (&lister, "n.2", "no job or run"),
        (&lister, "a/n.1", "a/n.1 in a/x"),
        (&admin, "b.1/n", "b.1/n.1 in b.1"),
        (&admin, "a/x/n", "a/n.2 in a/x"),
        (&admin, "a/y/n", "no job or run"),
        (
            &admin,
            "n.2",
            "the name `n` is ambiguous: 2 teams have such a job; choose one with a/n.2 or b.1/n.2",
        ),
        (&both, "n", "the name `n` is ambiguous"),
    ] {
        let resolved = world.resolve(caller, id);
        assert!(resolved.starts_with(expected), "{id}: {resolved}");
    }
    assert_eq!(world.queue.previous_role(&lister, "n").unwrap().as_deref(), Some("b.1"));
    let refusal = world.queue.previous_role(&both, "n").unwrap_err().to_string();
    assert!(refusal.ends_with("--role a/x or --role b.1"), "{refusal}");
    assert!(world.queue.check(&parse("name: n, role: a/y, command: x")).is_err());
}

#[test]
fn schedules_with_one_name_keep_their_runs_and_results_apart() {
    let mut world = World::with(&format!("{MINUTELY}, role: a"));
    world.submit(&format!("{MINUTELY}, role: b"));
    world.tick_at(MINUTE);
    let ids = world.launch();
    world.finish(&ids[1], FAILED);
    world.fail_over_after(usize::MAX);
    assert_eq!(
        ["a/n.1", "b/n.1"].map(|id| world.summary(id)),
        ["running: 1 running", "failed: 1 failed"]
    );
    assert_ne!(world.status("a/n").submitted_ms, world.status("b/n").submitted_ms);
    let published = world.queue.overviews(0).map(|job| crate::web_ui::workload(&job));
    let published = Vec::from_iter(published.map(|job| format!("{} {}", job.name, job.path())));
    assert_eq!(published, ["a/n /v1/jobs/a%2Fn", "b/n /v1/jobs/b%2Fn"]);
    let metrics = String::from(crate::metrics::page(true, world.queue.overviews(0)));
    assert!(
        metrics.contains(r#"proffer_jobs_failed{name="n",team="b"} 1"#),
        "{metrics}"
    );
    assert!(world.stored.contains_key("run/names-of-several-teams"));

    assert!(world.queue.remove(0, &world.target("a/n")).is_err());
    world.finish(&ids[0], Ok(()));
    assert_eq!(world.queue.remove(0, &world.target("a/n")).unwrap(), ["n.1", "n"]);
    world.fail_over_after(usize::MAX);
    assert_eq!(world.status("n").role, "b");
    world.queue.remove(0, &world.target("n")).unwrap();
    world.commit(usize::MAX);
    assert_eq!(Vec::from_iter(world.stored.keys()), ["number/n@a", "number/n@b"]);
    for role in ["a", "c"] {
        world.submit(&format!("name: n, command: x, role: {role}"));
    }
    assert_eq!(["a/n", "c/n"].map(|id| world.status(id).run), [Some(2), Some(1)]);
}

#[test]
fn a_schedule_stops_with_its_owner_and_misses_no_runs() {
    let mut world = World::default();
    world.queue.submit(0, parse(MINUTELY), Some("anna")).unwrap();
    world.queue.are_owners_unchecked = true;
    world.tick_at(MINUTE);
    world.judge_owners(&refused());
    world.fail_over_after(usize::MAX);
    world.judge_owners(&OwnerVerdict::Hidden);
    world.pass(3);
    assert_eq!(
        (world.runs().as_str(), finding(&world).as_deref()),
        ("", Some("batch-stopped"))
    );
    assert!(world.queue.start_now(world.now, &world.target("n"), None).is_err());
    assert!(world.queue.set_paused(world.now, &world.target("n"), false).is_err());
    world.judge_owners(&OwnerVerdict::Allowed);
    world.pass(1);
    world.judge_owners(&refused());
    world.pass(3);
    world
        .queue
        .take_over(world.now, &world.target("n"), Some("alma"))
        .unwrap();
    world.pass(1);
    assert_eq!(world.runs(), "5 waiting, 9 waiting");
    world.queue.start_now(world.now, &world.target("n"), None).unwrap();
    assert_eq!(world.status("n").submitted_by.as_deref(), Some("alma"));
}

#[test]
fn a_schedule_of_an_older_release_gets_an_owner_only_if_that_stops_nothing() {
    let fixture: BTreeMap<String, Value> =
        serde_json::from_str(include_str!("../../../fixtures/state-3.json")).unwrap();
    let mut world = World::default();
    world.stored.extend(
        fixture
            .into_iter()
            .map(|(key, value)| (key, value.to_string().into_bytes())),
    );
    world.fail_over_after(0);
    assert_eq!(world.queue.next_number(&JobId::new("old", "b")), 8);
    world.judge_owners(&refused());
    world.queue.are_owners_unchecked = true;
    world.pass(1);
    assert_eq!(
        ["a/nightly", "b/nightly"].map(|id| world.status(id).run),
        [Some(5), None]
    );
    world.judge_owners(&OwnerVerdict::Allowed);
    world.judge_owners(&refused());
    assert!(world.status("a/nightly").schedule.unwrap().stop_reason.is_some());
}

#[test]
fn a_team_at_its_share_of_the_state_keeps_its_schedules_running() {
    let mut world = World::with(&format!("{MINUTELY}, role: b"));
    world.queue.capacity = Capacity::fixed(1 << 20);
    let job = |role: &str, number| format!("name: j{number}, role: {role}, command: x, array: 1-10000");
    let mut accepted = 0;
    while accepted < 100 && world.queue.check_growth(&parse(&job("b", accepted)), false).is_ok() {
        world.submit(&job("b", accepted));
        accepted += 1;
    }
    assert!((38..45).contains(&accepted), "{accepted}");
    assert!(world.queue.check_growth(&parse(&job("a", 0)), false).is_ok());
    world.queue.capacity = Capacity::fixed(1 << 19);
    assert!(world.queue.check_growth(&parse(&job("b", 99)), true).is_ok());
    world.pass(3);
    assert_eq!(world.runs(), "1 waiting");
    assert!(world.queue.refusals.lock()["b"].contains("proffer job rm"));
}

#[test]
fn the_metrics_omit_only_jobs_of_the_largest_team() {
    let mut world = World::with("name: z, role: a, command: x");
    world.round(|_| Ok(()));
    for number in 0..1000 {
        let job = parse(&format!("name: j{number}, role: b, command: x"));
        world.queue.submit(0, job, None).unwrap();
    }
    let metrics = String::from(crate::metrics::page(true, world.queue.overviews(0)));
    assert!(metrics.contains("proffer_jobs_omitted 1\n") && metrics.contains(r#"{name="z"}"#));
}
