//! Authorization of calls that name another team's framework, task or secret.

use std::sync::Arc;

use proffer_proto::secrets::{NAMESPACE, SEALED};
use proffer_proto::state::answer::Body;
use proffer_proto::v1::environment::{Variable, variable};
use proffer_proto::v1::{self, scheduler};

use super::authorization::world;
use super::{Words, World};
use crate::{Answer, Caller, Input, TaskScope};

impl World {
    fn answer_to(&mut self, caller: &str, line: &str) -> Answer {
        self.line(&format!("as {caller}"));
        self.answer(&format!("{}ms {line}", self.now))
    }

    /// `ok`, `forbidden`, or the field of a rejection.
    fn outcome(&mut self, caller: &str, line: &str) -> String {
        match self.answer_to(caller, line) {
            Answer::Accepted | Answer::Access(_) | Answer::State(_) => "ok".to_owned(),
            Answer::Forbidden(_) => "forbidden".to_owned(),
            Answer::Rejected(rejection) => rejection.field,
            other => format!("{other:?}"),
        }
    }

    #[track_caller]
    fn expect(&mut self, rows: &[(&str, &str, &str)]) {
        for (caller, line, expected) in rows {
            assert_eq!(self.outcome(caller, line), *expected, "{caller}: {line}\n{}", self.out);
        }
    }
}

/// A cluster that requires authentication, with the teams of anna (role `a`) and bert (role `b`).
fn teams(lines: &[&str]) -> World {
    let mut world = world(&[
        "as admin",
        "0ms access add anna run=a read=a exec=a users=all",
        "0ms access add bert run=b read=b exec=b users=all",
        "0ms access add services run=all users=all",
        "0ms access close",
    ]);
    lines.iter().for_each(|line| world.line(line));
    world
}

/// A shared scheduler with the task `of-a` in the role `a`, and `of-b` in `b`. Each role also has a group on an
/// executor.
fn shared() -> World {
    let mut world = teams(&[
        "as services",
        "1ms f1 subscribes roles=a shared=true timeout=100",
        "1ms a1 registers cpus:8;mem:1024",
    ]);
    for role in ["a", "b"] {
        world.line(&format!("2ms f1 updates roles={role} shared=true timeout=100"));
        let group = format!("group=in-pod-{role}:cpus,1;mem,32 executor=pod-{role}:cpus,1;mem,32");
        for launch in [format!("launch=of-{role}:cpus,1;mem,32"), group] {
            world.line("2ms f1 revives");
            let (offer, _) = world.open_offers("f1").remove(0);
            world.line(&format!("2ms f1 accepts {offer} {launch}"));
        }
    }
    assert_eq!(world.tasks("f1").len(), 4, "{}", world.out);
    world
}

#[test]
fn a_framework_of_the_administrator_is_taken_over_only_with_a_grant_of_its_namespace() {
    for roles in ["roles=b", "role=b"] {
        let mut world = teams(&[&format!("1ms f1 subscribes {roles} timeout=100")]);
        for description in ["roles=a", "role=a", "roles=b", "can=MULTI_ROLE", "roles=a rules=mesos"] {
            let hidden = world.answer_to("anna", &format!("f2 subscribes as=m1-F0001 {description}"));
            let missing = world.answer_to("anna", &format!("f3 subscribes as=m1-F0009 {description}"));
            assert!(matches!(hidden, Answer::Rejected(_)), "{hidden:?}");
            assert_eq!(format!("{hidden:?}"), format!("{missing:?}").replace("F0009", "F0001"));
        }
        let subscribe = "f2 subscribes as=m1-F0001 roles=b timeout=100";
        let hint = "the framework m1-F0001 does not belong to bert; an administrator can run \
                    \"proffer access grant bert --namespace framework/m1-F0001\"";
        assert_eq!(world.answer_to("bert", subscribe), Answer::Forbidden(hint.to_owned()));
        assert!(!world.out.contains("failed over"), "{}", world.out);
        world.expect(&[
            ("admin", "access grant bert namespaces=all,framework", "ok"),
            ("bert", subscribe, "forbidden"),
            ("admin", "access grant bert namespaces=framework/m1-F0001", "ok"),
            ("bert", subscribe, "ok"),
            ("admin", "access revoke bert namespaces=framework/m1-F0001", "ok"),
            ("bert", subscribe, "ok"),
            ("admin", "access grant services namespaces=framework/m1-F0001", "ok"),
            ("services", subscribe, "forbidden"),
            ("admin", "access rm bert", "ok"),
            ("services", subscribe, "ok"),
        ]);
        assert_eq!(world.master.registry().frameworks[0].info.principal(), "services");
    }
}

#[test]
fn in_an_open_cluster_a_framework_goes_to_a_principal_that_may_run_in_its_roles() {
    let mut world = world(&["1ms f1 subscribes role=b timeout=100", "2ms f1 disconnects"]);
    world.expect(&[
        ("admin", "access add anna run=a", "ok"),
        ("admin", "access add bert run=b", "ok"),
        ("anna", "f1 subscribes role=a timeout=100", "framework_id"),
        ("bert", "f1 subscribes role=b timeout=100", "ok"),
        ("admin", "access close", "ok"),
        ("bert", "f1 subscribes role=b timeout=100", "ok"),
    ]);
}

#[test]
fn a_new_principal_of_the_same_name_owns_nothing_outside_of_its_roles() {
    let mut world = teams(&[
        "as bert",
        "1ms f1 subscribes roles=b timeout=100",
        "1ms a1 registers cpus:4;mem:1024",
        "2ms f1 accepts o1 launch=t1:cpus,1;mem,32",
        "as admin",
        "3ms access rm bert",
        "3ms access add bert run=c users=all",
    ]);
    world.expect(&[
        ("bert", "f1 subscribes roles=c timeout=100", "framework_id"),
        ("bert", "access pass exec task=t1", "pass.framework_id"),
        ("bert", "access task framework/m1-F0001 keys=k", "framework_id"),
        ("bert", "state gets framework/f1 k", "forbidden"),
        ("bert", "operator kills f1/t1", "kill_task.framework_id"),
        ("bert", "operator teardown f1", "teardown.framework_id"),
        ("bert", "operator requests f1 GET /", "ask.framework_id"),
        ("bert", "operator explains f1", "explain.framework_id"),
        ("admin", "access grant bert run=b", "ok"),
        ("bert", "f1 subscribes can=MULTI_ROLE timeout=100", "ok"),
        // The framework has left its role, but still has a task there.
        ("admin", "access revoke bert run=b", "ok"),
        ("bert", "f1 subscribes roles=c timeout=100", "framework_id"),
    ]);
}

#[test]
fn an_owner_that_loses_one_role_keeps_its_framework_but_not_the_tasks_of_that_role() {
    let mut world = teams(&[
        "0ms access grant bert run=c",
        "as bert",
        "1ms f1 subscribes roles=c timeout=100",
        "1ms a1 registers cpus:4;mem:1024",
        "2ms f1 accepts o1 launch=t1:cpus,1;mem,32",
    ]);
    world.expect(&[
        ("bert", "access pass exec task=t1", "ok"),
        ("admin", "access revoke bert run=c", "ok"),
        ("bert", "f1 subscribes roles=b timeout=100", "ok"),
        ("bert", "f1 updates roles=b user= timeout=100", "ok"),
        (
            "bert",
            "f1 updates roles=c timeout=100",
            "update_framework.framework_info.roles[0]",
        ),
        ("bert", "access pass exec task=t1", "pass.executor_id"),
        ("bert", "operator teardown f1", "ok"),
    ]);
}

#[test]
fn two_principals_that_choose_one_id_at_once_do_not_share_a_framework() {
    let mut world = teams(&["manual", "as bert", "1ms f1 subscribes as=chosen rules=mesos roles=b"]);
    world.expect(&[("anna", "f2 subscribes as=chosen rules=mesos roles=a", "framework_id")]);
    assert_eq!(world.proposals(), 1);
}

#[test]
fn a_framework_without_roles_is_not_everybodys_to_remove() {
    let mut world = teams(&["as bert", "1ms f1 subscribes can=MULTI_ROLE"]);
    world.expect(&[
        ("anna", "operator teardown f1", "teardown.framework_id"),
        ("bert", "operator teardown f1", "ok"),
    ]);
}

#[test]
fn the_tasks_of_a_shared_scheduler_belong_to_their_roles() {
    let mut world = shared();
    let passes = |world: &mut World| {
        for right in ["read", "exec"] {
            for (caller, task, expected) in [
                ("anna", "of-a", "ok"),
                ("anna", "pod-a", "ok"),
                ("anna", "of-b", "pass.executor_id"),
                ("anna", "pod-b", "pass.executor_id"),
                ("anna", "missing", "pass.executor_id"),
                ("anna", "any", "forbidden"),
                ("bert", "of-b", "ok"),
                ("bert", "pod-a", "pass.executor_id"),
                ("services", "any", "ok"),
            ] {
                world.expect(&[(caller, &format!("access pass {right} task={task}"), expected)]);
            }
        }
    };
    passes(&mut world);
    world.expect(&[
        ("admin", "access add mona manage=a,b", "ok"),
        ("mona", "operator teardown f1", "forbidden"),
        ("anna", "operator teardown f1", "forbidden"),
        ("anna", "operator kills f1/of-b", "kill_task.task_id"),
        ("anna", "operator kills f1/missing", "kill_task.task_id"),
        ("anna", "operator kills f1/of-a", "ok"),
        ("mona", "operator kills f1/of-b", "ok"),
    ]);
    for role in ["a", "b"] {
        for task in [format!("of-{role}"), format!("in-pod-{role}")] {
            world.line(&format!("3ms a1 updates f1/{task} FINISHED #1"));
            world.line(&format!("3ms f1 acknowledges a1 {task} #1"));
        }
        world.line(&format!("3ms a1 exits f1 pod-{role}"));
    }
    assert_eq!(world.tasks("f1"), []);
    passes(&mut world);
}

#[test]
fn after_an_election_a_pass_waits_for_the_agent_and_covers_no_forgotten_role() {
    let mut world = shared();
    world.line("3ms restarts as m2");
    world.expect(&[("bert", "access pass read task=of-b", "NotLeader")]);
    world.line("4ms a1 registers tasks=f1/of-b:RUNNING:cpus,1;mem,32");
    world.expect(&[
        ("bert", "access pass read task=of-b", "ok"),
        // The framework's only role is `b` now, but the sandboxes of `a` are still on the agent.
        ("bert", "access pass read task=of-a", "pass.executor_id"),
        ("bert", "access pass read task=any", "forbidden"),
    ]);
}

#[test]
fn passes_are_renewed_after_the_framework_is_removed() {
    let mut world = teams(&[
        "0ms access add carl run=c users=all",
        "0ms access add rita read=c",
        "as carl",
        "1ms f1 subscribes roles=c",
        "1ms a1 registers cpus:4;mem:1024",
        "2ms f1 accepts o1 launch=t1:cpus,1;mem,32",
        "3ms f1 tears-down",
    ]);
    world.expect(&[
        ("carl", "access pass read task=t1", "ok"),
        ("rita", "access pass read task=t1", "ok"),
        ("rita", "access pass exec task=t1", "forbidden"),
        ("anna", "access pass read task=t1", "pass.framework_id"),
    ]);
}

#[test]
fn a_task_token_has_no_more_than_its_scheduler_has_at_each_moment() {
    let mut world = teams(&["as services", "1ms f1 subscribes roles=a timeout=100"]);
    world.expect(&[
        ("services", "access task app keys=k", "forbidden"),
        ("admin", "access grant services namespaces=app,proffer", "ok"),
        ("services", "access task app keys=k", "ok"),
        ("services", "access task proffer/secrets keys=a/password", "forbidden"),
    ]);
    let task = Caller::Task(Arc::new(TaskScope {
        framework: world.framework_id(),
        namespace: "app".to_owned(),
        keys: vec!["k".to_owned()],
    }));
    for (change, may) in [
        ("revoke services namespaces=app", false),
        ("grant services namespaces=app", true),
        ("rm services", false),
    ] {
        world.expect(&[("admin", &format!("access {change}"), "ok")]);
        world.caller = task.clone();
        let answer = world.answer("1ms state puts app k size=1");
        assert_eq!(matches!(answer, Answer::State(_)), may, "{change}: {answer:?}");
    }
}

fn put(name: &str) -> String {
    let sealed = std::str::from_utf8(SEALED).unwrap();
    format!("state puts {NAMESPACE} {name} value={sealed}x")
}

#[test]
fn secrets_are_managed_by_those_who_may_run_in_their_role() {
    let mut world = teams(&["0ms access add rita read=all manage=all run=c namespaces=all"]);
    let get = |name: &str| format!("state gets {NAMESPACE} {name}");
    let delete = |name: &str| format!("state deletes {NAMESPACE} {name}");
    world.expect(&[
        ("admin", &put("all/ca"), "ok"),
        ("bert", &put("b/password"), "ok"),
        ("anna", &put("a/password"), "ok"),
        ("anna", &put("a/staging/key"), "ok"),
        ("anna", &put("password"), "key"),
        ("services", &put("all/ca"), "forbidden"),
        ("services", &delete("all/ca"), "forbidden"),
        ("services", &get("all/ca"), "ok"),
        ("nobody", &get("a/password"), "Unauthenticated"),
    ]);
    for caller in ["anna", "rita"] {
        for name in ["b/password", "b/missing", "all/ca", "a2/key"] {
            for line in [put(name), format!("{} if=0", put(name)), get(name), delete(name)] {
                world.expect(&[(caller, &line, "forbidden")]);
            }
        }
        world.expect(&[(caller, &format!("w1 watches {NAMESPACE}"), "forbidden")]);
    }
    let list = |world: &mut World, caller: &str, options: &str| {
        let answer = world.answer_to(caller, &format!("state lists {NAMESPACE} {options}"));
        let Answer::State(answer) = answer else {
            panic!("{answer:?}")
        };
        let Some(Body::Listed(listed)) = answer.body else {
            panic!("no list")
        };
        let names: Vec<String> = listed.entries.into_iter().map(|entry| entry.key).collect();
        (names.join(" "), listed.more)
    };
    assert_eq!(
        list(&mut world, "anna", "limit=2"),
        ("a/password a/staging/key".into(), false)
    );
    assert_eq!(list(&mut world, "anna", "prefix=b/"), (String::new(), false));
    assert_eq!(list(&mut world, "bert", "limit=1"), ("b/password".into(), false));
    assert_eq!(list(&mut world, "rita", "").0, "");
    assert_eq!(
        list(&mut world, "admin", "").0,
        "a/password a/staging/key all/ca b/password"
    );
    world.expect(&[("anna", &delete("a/password"), "ok")]);
    assert_eq!(list(&mut world, "anna", "").0, "a/staging/key");
}

#[test]
fn a_task_of_a_shared_scheduler_gets_no_secret_reservation_or_volume_of_another_role() {
    let mut world = teams(&[
        "as admin",
        "1ms a1 registers cpus:8;mem:1024;cpus(b):1;disk(b):100",
        "1ms operator has a1 create:disk(b)#v1,10",
        "1ms a1 applies",
        "as services",
        "1ms f1 subscribes roles=a,b suppressed=b shared=true",
    ]);
    world.expect(&[("bert", &put("b/password"), "ok"), ("anna", &put("a/password"), "ok")]);
    let mut launches = |task: &str, resources: &str, secret: &str| {
        world.line("2ms f1 revives a");
        let (offer, _) = world.open_offers("f1").remove(0);
        assert_eq!(world.offered_role(&offer), Some("a"));
        let line = format!("{offer} do=launch:{task}:{resources}");
        let mut call: scheduler::Call = world.call("f1", "accepts", &Words::of(&line));
        let operation = &mut call.accept.as_mut().unwrap().operations[0];
        let command = operation.launch.as_mut().unwrap().task_infos[0].command.as_mut();
        command.unwrap().environment = Some(v1::Environment {
            variables: vec![Variable {
                name: "PASSWORD".to_owned(),
                r#type: Some(variable::Type::Secret.into()),
                secret: Some(proffer_proto::secrets::reference(secret)),
                value: None,
            }],
        });
        let (request, stream) = (world.request(), world.stream("f1"));
        let call = Box::new(call);
        world.step(Input::SchedulerCall { request, stream, call });
        world.tasks("f1").iter().any(|(id, _)| id == task)
    };
    assert!(launches("t1", "cpus,1", "a/password"));
    assert!(!launches("t2", "cpus,1", "b/password"));
    assert!(!launches("t3", "cpus(b),1", "a/password"));
    assert!(!launches("t4", "cpus,1;disk(b)#v1,10", "a/password"));
    assert_eq!(world.out.matches("exceeds the remaining").count(), 2, "{}", world.out);
    world.line("3ms f1 gangs g1 t5:cpus(b),1 role=a");
    assert_eq!(world.tasks("f1").len(), 1, "{}", world.out);
}
