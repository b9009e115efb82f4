//! Each team's share of the masters' limits.

use std::sync::Arc;

use proffer_proto::internal::shares::{CAPACITY_KEY, REPORT_KIND, Tenant, share};
use proffer_proto::internal::{link, shares};
use proffer_proto::v1::{master, scheduler};
use proffer_proto::{secrets, state};

use super::World;
use super::authorization::caller;
use crate::view::Visibility;
use crate::{Answer, Caller, Config, Effect, Input, StreamId, TaskScope, Timestamp};

const STATE_BYTES: u64 = 1 << 20;

/// Starts a master with the teams `a` and `b`, and the shared scheduler `f1`.
fn teams(config: Config) -> World {
    let mut world = World::new(Config {
        state_bytes_max: STATE_BYTES,
        ..config
    });
    world.effects_of(
        "0ms level 4
         0ms access add anna run=a list=a namespaces=own/anna
         0ms access add bert run=b list=b namespaces=own/bert
         0ms access add bea run=b/dev namespaces=own/bea
         0ms access add shared run=all namespaces=shared
         as shared
         0ms f1 subscribes can=MULTI_ROLE roles=a,b shared=true user=nobody
         0ms f1 publishes asks=yes",
    );
    world
}

impl World {
    /// Returns the response to an input, or `None` if it is pending.
    fn response_to(&mut self, input: Input) -> Option<Answer> {
        self.last.clear();
        self.step(input);
        self.last.iter().find_map(|effect| match effect {
            Effect::Answer { answer, .. } => Some(answer.clone()),
            _ => None,
        })
    }

    fn may_put(&mut self, namespace: &str, key: &str, size: u64) -> bool {
        match self.answer(&format!("0ms state puts {namespace} {key} size={size}")) {
            Answer::State(_) => true,
            Answer::Exhausted(_) => false,
            other => panic!("{other:?}"),
        }
    }

    /// Writes until even an empty value is refused, and returns the growth of the state.
    fn fill(&mut self, who: &str, namespace: &str) -> u64 {
        self.caller = caller(who);
        let before = self.master.registry.state.bytes();
        for size in [100_000, 10_000, 1000, 0] {
            while self.may_put(namespace, &format!("k{}", self.index), size) {}
        }
        self.master.registry.state.bytes() - before
    }

    fn capacity(&mut self, who: &str, namespace: &str) -> u64 {
        self.caller = caller(who);
        let answer = self.answer(&format!("0ms state gets {namespace} {CAPACITY_KEY}"));
        let Answer::State(answer) = answer else {
            panic!("{answer:?}")
        };
        let Some(state::answer::Body::Got(got)) = answer.body else {
            panic!("{answer:?}")
        };
        std::str::from_utf8(&got.entry.unwrap().value.unwrap())
            .unwrap()
            .parse()
            .unwrap()
    }

    /// Restores the registry from a snapshot, and elects the master again.
    fn restore(&mut self) {
        self.step(Input::LostLeadership);
        self.master.restore(self.master.registry());
        let incarnation = format!("m{}", self.number());
        self.step(Input::BecameLeader { incarnation });
    }

    /// Returns the reached shares that a caller sees, as `TEAM: LIMIT`.
    fn reached(&self, who: &str) -> Vec<String> {
        let visibility = Visibility::of(self.master.access(), &caller(who));
        let view = self.master.view().unwrap().with_visibility(visibility);
        let reached = view.reached_shares(Timestamp(self.now));
        reached
            .map(|reached| format!("{}: {}", reached.tenant.name(), reached.limit))
            .collect()
    }

    /// Sends a request to `f1`, and returns true if it is forwarded.
    fn may_ask(&mut self, who: &str, path: &str, bytes: usize) -> bool {
        let ask = master::call::Ask {
            framework_id: self.framework_id(),
            method: "GET".to_owned(),
            path: path.to_owned(),
            body: Some(vec![0; bytes]),
            ..master::call::Ask::default()
        };
        let call = Box::new(master::Call {
            r#type: Some(master::call::Type::Ask.into()),
            ask: Some(ask),
            ..master::Call::default()
        });
        let (request, caller) = (self.request(), caller(who));
        self.response_to(Input::Operator { request, caller, call }).is_none()
    }

    /// Makes a scheduler's call with a changed payload.
    fn call_with(&mut self, line: &str, change: impl FnOnce(&mut scheduler::Call)) -> Option<Answer> {
        let mut input = self.input(line).unwrap();
        let Input::SchedulerCall { call, .. } = &mut input else {
            panic!("{line}")
        };
        change(call);
        self.response_to(input)
    }
}

#[test]
fn a_team_has_one_share_of_the_state_also_after_a_restore() {
    let mut world = teams(Config::default());
    let held = world.fill("bert", "own/bert/x");
    assert!((0..100).contains(&(STATE_BYTES * 7 / 16 - held)), "{held}");
    assert_eq!(world.reached("admin"), ["b: the replicated state"]);
    assert!(world.reached("bert").len() == 1 && world.reached("anna").is_empty());
    world.line("as bert");
    world.line("0ms f2 subscribes role=b user=nobody");
    for _ in 0..2 {
        assert_eq!(world.fill("bea", "own/bea"), 0);
        assert_eq!(world.fill("bert", "own/bert/y") + world.fill("bert", "framework/f2"), 0);
        let mut input = world.state("puts", &format!("{} b/token", secrets::NAMESPACE));
        if let Input::State { call, .. } = &mut input
            && let Some(state::call::Body::Put(put)) = &mut call.body
        {
            put.value = [secrets::SEALED, &[0; 100]].concat().into();
        }
        assert!(matches!(world.response_to(input), Some(Answer::Exhausted(_))));
        world.restore();
    }
    assert!(world.fill("anna", "own/anna") > STATE_BYTES / 5);
    for team in 0..20 {
        world.line("as admin");
        world.line(&format!("0ms access add t{team} run=t{team} namespaces=t{team}"));
        world.fill(&format!("t{team}"), &format!("t{team}"));
    }
    assert!(world.fill("shared", "shared") > STATE_BYTES / 8 - 100);
}

#[test]
fn uncommitted_writes_count_and_a_removed_framework_frees_its_state() {
    let mut world = teams(Config::default());
    world.effects_of("as bert\n0ms f2 subscribes role=b user=nobody");
    let held = world.fill("bert", "framework/f2");
    world.line("0ms f2 tears-down");
    world.line("manual");
    let mut put = |key: &str| world.effects_of(&format!("0ms state puts own/bert {key} size={}", held * 2 / 3));
    assert!(put("k1")[0].starts_with("propose"));
    assert!(put("k2")[0].contains("the team b uses"));
}

#[test]
fn a_team_that_held_most_of_the_state_before_the_upgrade_keeps_writing() {
    let mut world = teams(Config::default());
    world.line("as admin");
    assert!(world.may_put("own/bert", "old", STATE_BYTES * 9 / 10));
    world.restore();
    let grown = world.fill("bert", "own/bert");
    assert!((STATE_BYTES / 50..=STATE_BYTES / 40).contains(&grown), "{grown}");
    assert!(world.may_put("own/bert", "old", 10));
    world.fill("bert", "own/bert");
    assert!(world.master.registry.state.bytes() <= STATE_BYTES * 7 / 16);
}

#[test]
fn the_capacity_of_a_shared_scheduler_gives_its_teams_their_share_of_the_cluster() {
    let mut world = teams(Config::default());
    assert_eq!(world.capacity("shared", "shared"), STATE_BYTES);
    let held = world.fill("bert", "own/bert");
    let team = Tenant::of_role("a");
    let in_scheduler = share(world.capacity("shared", "shared"), &team, 0);
    assert!(in_scheduler.abs_diff(share(STATE_BYTES, &team, held)) <= 1);
    assert_eq!(world.capacity("anna", "own/anna"), 2 * share(STATE_BYTES, &team, held));
}

#[test]
fn a_task_of_a_shared_scheduler_uses_the_reserve_only_for_small_values() {
    let mut world = teams(Config::default());
    world.caller = Caller::Task(Arc::new(TaskScope {
        framework: world.framework_id(),
        namespace: "shared".to_owned(),
        keys: vec!["commit".to_owned(), "error".to_owned()],
    }));
    let task = world.caller.clone();
    assert!(world.may_put("shared", "commit", 300_000) && !world.may_put("shared", "error", 300_000));
    assert!(world.may_put("shared", "commit", 10));
    world.line("as admin");
    assert!(world.may_put("full", "k", STATE_BYTES * 7 / 8));
    world.caller = task;
    assert!(world.may_put("shared", "commit", shares::TASK_STATE_BYTES_MAX - 1000));
    assert!(!world.may_put("shared", "error", 2000));
}

#[test]
fn long_polls_uploads_and_other_requests_have_separate_shares() {
    let mut world = teams(Config::default());
    for (path, bytes, expected) in [("/d?index=1&wait=9", 0, 1024), ("/up", 1_000_000, 8), ("/ls", 0, 247)] {
        let forwarded = (0..2000).take_while(|_| world.may_ask("bert", path, bytes)).count();
        assert_eq!(forwarded, expected, "{path}");
        assert!(!world.may_ask("bea", path, bytes));
        assert!(world.may_ask("anna", path, bytes) && world.may_ask("admin", path, bytes));
    }
    assert_eq!(world.reached("bert").len(), 3);
    world.line("30000ms tick");
    assert!(world.may_ask("bert", "/up", 1_000_000));
    world.line("300000ms tick");
    assert!(world.reached("bert").is_empty());
}

#[test]
#[ignore = "run by .ci/run master"]
fn a_team_has_a_share_of_the_event_streams_and_watches() {
    let mut world = teams(Config::default());
    let mut may_subscribe = |who: &str| {
        let (request, caller, stream) = (world.request(), caller(who), StreamId(world.number()));
        world.response_to(Input::OperatorSubscribe {
            request,
            caller,
            stream,
        }) == Some(Answer::Accepted)
    };
    assert_eq!((0..200).take_while(|_| may_subscribe("bert")).count(), 100);
    assert!(may_subscribe("anna") && may_subscribe("admin"));
    let mut may_watch = |who: &str| {
        world.caller = caller(who);
        let input = world.watch("w1", "watches", &format!("own/{who}"));
        world.response_to(input) == Some(Answer::Accepted)
    };
    assert_eq!((0..5000).take_while(|_| may_watch("bert")).count(), 2048);
    assert!(may_watch("anna") && may_watch("admin"));
}

#[test]
fn a_team_beyond_its_share_of_published_workloads_gets_summaries() {
    let mut world = teams(Config::default());
    world.effects_of("as bert\n0ms f2 subscribes role=b user=nobody");
    for (role, name) in (0..600).map(|number| ("b", number)).chain([("a", 600)]) {
        // The last ones of the team `b` come from its own scheduler.
        let scheduler = if (500..600).contains(&name) { "f2" } else { "f1" };
        let answer = world.call_with(&format!("{scheduler} publishes s{name} role={role}"), |call| {
            call.publish.as_mut().unwrap().subjects[0].details = Some("x".repeat(60_000));
        });
        assert_eq!(answer, Some(Answer::Accepted));
    }
    let response = world.master.view().unwrap().read(master::call::Type::GetSubjects);
    let published = response.unwrap().get_subjects.unwrap().subjects;
    let has_details = |name: &str| {
        let workload = published.iter().find(|published| published.subject.name == name);
        workload.unwrap().subject.details.is_some()
    };
    assert_eq!(["s0", "s599", "s600"].map(has_details), [true, false, true]);
    assert_eq!(world.reached("admin"), ["b: the bytes of published workloads"]);
}

#[test]
fn the_reports_of_one_team_do_not_use_the_rate_limit_of_another() {
    let mut world = teams(Config::default());
    world.effects_of("0ms f1 publishes shop role=a\n0ms f1 publishes loop role=b");
    let mut is_recorded = |name: &str| world.effects_of(&format!("0ms f1 reports deployed {name}")).len() > 1;
    assert_eq!((0..200).filter(|_| is_recorded("loop")).count(), 100);
    assert!(is_recorded("shop"));
}

#[test]
fn schedulers_and_agents_report_only_the_teams_that_they_serve() {
    let mut world = teams(Config::default());
    world.effects_of("as bert\n0ms f2 subscribes role=b user=nobody\n0ms a1 registers cpus:1;mem:32");
    for (scheduler, team, limit) in [("f1", "a/x", "one"), ("f2", "a", "forged"), ("f2", "b", "two")] {
        world.line(&format!("0ms {scheduler} reports {REPORT_KIND} {team} {limit}"));
    }
    let body = Some(link::agent_message::Body::AtShare(link::AtShare {
        tenant: Some("principal lena".to_owned()),
        limit: Some("three".to_owned()),
        refusal: None,
    }));
    let (connection, message) = (world.agents["a1"].0.unwrap(), Box::new(link::AgentMessage { body }));
    world.step(Input::AgentMessage { connection, message });
    assert_eq!(world.reached("admin"), ["a: one", "b: two", "principal lena: three"]);
    assert_eq!(world.reached("anna"), ["a: one"]);
}

#[test]
fn a_team_has_a_share_of_the_frameworks_and_their_roles() {
    let mut world = teams(Config::default());
    let mut subscribe = |who: &str, name: &str, team: &str, count: usize| {
        let roles = Vec::from_iter((0..count).map(|child| format!("{team}/{child}"))).join(",");
        world.caller = caller(who);
        world.answer(&format!(
            "0ms {name} subscribes can=MULTI_ROLE user=nobody roles={roles}"
        ))
    };
    assert_eq!(subscribe("bert", "f2", "b", 200), Answer::Accepted);
    for framework in ["f2", "f3"] {
        let refused = subscribe("bert", framework, "b", 10_001);
        assert!(
            format!("{refused:?}").contains("the team b uses 200 of its share of 10000"),
            "{refused:?}"
        );
    }
    assert_eq!(subscribe("bert", "f2", "b", 100), Answer::Accepted);
    assert_eq!(subscribe("anna", "f4", "a", 1), Answer::Accepted);
}

#[test]
fn a_team_evicts_only_its_own_completed_frameworks() {
    let mut world = teams(Config {
        completed_frameworks_max: 4,
        ..Config::default()
    });
    for number in 2..12 {
        let (who, role) = if number == 2 { ("anna", "a") } else { ("bert", "b") };
        world.effects_of(&format!(
            "as {who}\n0ms f{number} subscribes role={role} user=nobody\n0ms f{number} tears-down"
        ));
    }
    let is_kept = |name: &str| world.master.registry.is_completed(&world.id(name).into());
    assert_eq!(["f2", "f8", "f9", "f11"].map(is_kept), [true, false, true, true]);
}

#[test]
fn each_team_of_a_framework_has_its_own_waiting_gangs() {
    let mut world = teams(Config::default());
    let mut may_wait = |role: &str, number: usize| {
        let line = format!("0ms f1 gangs g{number} t{number}:cpus,1;mem,32 wait=60000 role={role}");
        world.answer(&line) == Answer::Accepted
    };
    assert_eq!((0..100).take_while(|number| may_wait("b", *number)).count(), 64);
    assert!(may_wait("a", 100));
}
