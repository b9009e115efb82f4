//! Holds: resources that accumulate for declared demand, their backfill, and the preemption of elastic tasks.

use std::time::Duration;

use proffer_proto::demand::{self, RequestOptions};
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use super::successors::{Script, has, lacks};
use super::{Words, World, check};
use crate::state::task::Lifetime;
use crate::{Config, StallKind, Timestamp};

impl World {
    /// Parses the request `cpus,4;mem,100/x2/id:solve/gang/limit:60000`, with the options `count`, `on` and `role`.
    pub(super) fn wanted(&self, text: &str, words: &Words<'_>) -> v1::Request {
        let option = |key: &str| words.options.get(key);
        let mut parts = text.split('/');
        let resources = Resources::parse(&parts.next().expect("a shape").replace(',', ":")).expect("resources");
        let resources = match option("role") {
            Some(role) => resources.allocate(role),
            None => resources,
        };
        let mut request = v1::Request {
            agent_id: option("on").map(|agent| self.id(agent).into()),
            resources: resources.to_wire(),
            count: option("count").map(|count| count.parse().expect("a number")),
        };
        let mut options = RequestOptions::default();
        for part in parts {
            match part.split_once(':').unwrap_or((part, "")) {
                ("id", id) => options.id = Some(id.to_owned()),
                ("limit", millis) => {
                    options.time_limit = Some(Duration::from_millis(millis.parse().expect("a number")))
                }
                ("avoid", agent) => options.avoid.push(self.id(agent).into()),
                ("workload", name) => options.workload = Some(name.to_owned()),
                ("size", size) => options.workload_size = Some(size.parse().expect("a number")),
                ("gang", _) => options.gang = true,
                ("hosts", _) => options.one_per_host = true,
                ("spread", _) => options.spread = true,
                ("count-only", _) => options.count_only = true,
                ("any", _) => options.any_offers = true,
                (count, _) => request.count = Some(count[1..].parse().expect("a count")),
            }
        }
        options.write(&mut request);
        request
    }
}

/// Returns the label that a task's name stands for.
pub(super) fn labels_of(task: &str) -> Option<v1::Labels> {
    let (key, value) = match task.trim_end_matches(char::is_numeric) {
        "service" => (demand::LONG_RUNNING, "true"),
        "shop" => (demand::WORKLOAD, "shop"),
        "preemptible" => (demand::PREEMPTIBLE, "true"),
        "elastic" => (demand::ELASTIC, "5000"),
        _ => return None,
    };
    let (key, value) = (key.to_owned(), Some(value.to_owned()));
    Some(v1::Labels {
        labels: vec![v1::Label { key, value }],
    })
}

#[test]
fn resources_accumulate_for_a_large_task_of_the_role_below_its_share() {
    check(
        "> given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 1ms f1 accepts o1 launch=t1:cpus,1+t2:cpus,1+t3:cpus,1+t4:cpus,1
           answer accepted
           a1 <- launch f1/t1 cpus{allocated to a}:1, f1/t2 cpus{allocated to a}:1, f1/t3 cpus{allocated to a}:1, f1/t4 cpus{allocated to a}:1
         > 1ms f1 requests cpus,1/x100
           answer accepted
         > given 2ms f2 subscribes roles=b suppressed=b
         > 2ms f2 requests cpus,3
           answer accepted
         > 2ms f2 revives
           answer accepted
         > 3ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
         > 4ms a1 updates f1/t2 FINISHED #2
           f1 <- update t2 FINISHED on a1 #2
         > 5ms operator explains f1
           answer EXPLAIN; f1 a: GANG 1 a1 [cpus:2;mem:1024] by f2 b 1 [cpus:2]
         > 5ms operator explains f2
           answer EXPLAIN; f2 b: GANG 1 a1 [mem:1024] by f2 b 1 [cpus:2]
         > 6ms a1 updates f1/t3 FINISHED #3
           f1 <- update t3 FINISHED on a1 #3
           f2 <- offers o2 a1 cpus{allocated to b}:3;mem{allocated to b}:1024",
    );
}

#[test]
fn nothing_is_held_behind_a_long_running_task() {
    check(
        "> given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 1ms f1 accepts o1 launch=service1:cpus,1+t1:cpus,3
           answer accepted
           a1 <- launch f1/service1 cpus{allocated to a}:1, f1/t1 cpus{allocated to a}:3
         > 1ms f1 requests cpus,4 cpus,1/x100
           answer accepted
         > 2ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
           f1 <- offers o2 a1 cpus{allocated to a}:3;mem{allocated to a}:1024",
    );
}

#[test]
fn a_declined_agent_is_not_held_again() {
    check(
        "> given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 1ms f1 accepts o1 launch=t1:cpus,2+t2:cpus,2
           answer accepted
           a1 <- launch f1/t1 cpus{allocated to a}:2, f1/t2 cpus{allocated to a}:2
         > 1ms f1 requests cpus,4 cpus,1/x100
           answer accepted
         > 2ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
         > 3ms a1 updates f1/t2 FINISHED #2
           f1 <- update t2 FINISHED on a1 #2
           f1 <- offers o2 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 4ms f1 accepts o2 launch=t3:cpus,2 refuse=0
           answer accepted
           a1 <- launch f1/t3 cpus{allocated to a}:2
           f1 <- offers o3 a1 cpus{allocated to a}:2;mem{allocated to a}:1024
         > 5ms f1 declines o3 refuse=1
           answer accepted
         > 1005ms tick
           f1 <- offers o4 a1 cpus{allocated to a}:2;mem{allocated to a}:1024",
    );
}

#[test]
fn a_task_borrows_held_resources_only_if_it_ends_before_the_start() {
    check(
        "> given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 1ms f1 accepts o1 launch=t1:cpus,2 max=60000
           answer accepted
           a1 <- launch f1/t1 cpus{allocated to a}:2
         > 2ms f1 requests cpus,4/id:wide cpus,1/id:long/limit:70000 cpus,1/id:short/limit:50000
           answer accepted
           f1 <- offers o2 a1 cpus{allocated to a}:1 for short lent until 50002ms
         > 3ms operator explains f1
           answer EXPLAIN; f1 a: GANG 1 a1 [mem:1024] until 60001ms by f1 a 1 [cpus:1] until 60001ms
         > 4ms f1 accepts o2 launch=t2:cpus,1 max=50001 refuse=0
           answer accepted
           f1 <- update t2 ERROR on a1 (task_invalid): `accept.operations[0].launch.task_infos[0].max_completion_time.nanoseconds` is 50001000000; accepted: at most 50000000000 nanoseconds, the time limit of the request that the resources are lent to
         > 2000ms tick
           f1 <- offers o3 a1 cpus{allocated to a}:1 for short lent until 52000ms
         > 2001ms f1 accepts o3 launch=t3:cpus,1 max=50000
           answer accepted
           a1 <- launch f1/t3 cpus{allocated to a}:1
         > 2002ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
         > 2003ms a1 updates f1/t3 FINISHED #2
           f1 <- update t3 FINISHED on a1 #2
           f1 <- offers o4 a1 cpus{allocated to a}:4 for wide",
    );
}

#[test]
fn a_long_task_may_use_what_the_first_waiter_will_not_need() {
    check(
        "> given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 1ms f1 accepts o1 launch=t1:cpus,2 max=60000
           answer accepted
           a1 <- launch f1/t1 cpus{allocated to a}:2
         > 2ms f1 requests cpus,3/id:wide cpus,1/x2/id:long
           answer accepted
           f1 <- offers o2 a1 cpus{allocated to a}:1 for long",
    );
}

#[test]
fn gangs_of_two_roles_run_one_after_the_other() {
    check(
        "> given 0ms f1 subscribes roles=a suppressed=a
         > given 0ms a1 registers cpus:4;mem:1024
         > given 0ms a2 registers cpus:4;mem:1024
         > given 0ms f2 subscribes roles=b suppressed=b
         > 1ms f1 requests cpus,4/x2/id:first/gang
           answer accepted
         > 1ms f2 requests cpus,4/x2/id:second/gang
           answer accepted
         > 1ms f1 revives
           answer accepted
           f1 <- offers o1 a1 cpus{allocated to a}:4 for first, o2 a2 cpus{allocated to a}:4 for first
         > 1ms f2 revives
           answer accepted
         > 2ms f1 gangs g1 t1:cpus,4@a1 t2:cpus,4@a2 offers=o1,o2
           answer accepted
           a1 <- launch f1/t1 cpus{allocated to a}:4
           a2 <- launch f1/t2 cpus{allocated to a}:4
         > 3ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
         > 4ms a2 updates f1/t2 FINISHED #2
           f1 <- update t2 FINISHED on a2 #2
           f2 <- offers o3 a1 cpus{allocated to b}:4 for second, o4 a2 cpus{allocated to b}:4 for second",
    );
}

#[test]
fn a_gang_obeys_its_options() {
    check(
        "> given 0ms f1 subscribes roles=a suppressed=a
         > given 0ms a1 registers cpus:4;mem:1024
         > given 0ms a2 registers cpus:4;mem:1024
         > given 0ms a3 registers cpus:4;mem:1024
         > 1ms f1 requests cpus,1/x2/id:apart/gang/hosts/avoid:a1 cpus,1/x2/id:packed/gang cpus,1/x2/id:spread/gang/spread
           answer accepted
         > 1ms f1 revives
           answer accepted
           f1 <- offers o1 a2 cpus{allocated to a}:1 for apart, o2 a3 cpus{allocated to a}:1 for apart, o3 a2 cpus{allocated to a}:2 for packed, o4 a1 cpus{allocated to a}:1 for spread, o5 a3 cpus{allocated to a}:1 for spread, o6 a1 cpus{allocated to a}:3;mem{allocated to a}:1024, o7 a2 cpus{allocated to a}:1;mem{allocated to a}:1024, o8 a3 cpus{allocated to a}:2;mem{allocated to a}:1024",
    );
}

#[test]
fn a_gang_within_its_limit_is_offered_and_a_larger_one_holds_nothing() {
    check(
        "> given 0ms f1 subscribes roles=a suppressed=a
         > given 0ms a1 registers cpus:4;mem:1024
         > given 0ms a2 registers cpus:4;mem:1024
         > 0ms level 3
         > 0ms operator quotas a=/cpus,6
           propose quotas a [] to [cpus:6]
           answer accepted
         > 1ms f1 requests cpus,4/x2/id:large/gang cpus,3/x2/id:fits/gang
           answer accepted
         > 1ms f1 revives
           answer accepted
           f1 <- offers o1 a1 cpus{allocated to a}:3 for fits, o2 a2 cpus{allocated to a}:3 for fits",
    );
}

#[test]
fn elastic_tasks_leave_until_their_role_has_its_share() {
    check(
        "> given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 1ms f1 accepts o1 launch=elastic1:cpus,1+elastic2:cpus,1+elastic3:cpus,1+elastic4:cpus,1
           answer accepted
           a1 <- launch f1/elastic1 cpus{allocated to a}:1, f1/elastic2 cpus{allocated to a}:1, f1/elastic3 cpus{allocated to a}:1, f1/elastic4 cpus{allocated to a}:1
         > 1ms f1 suppresses
           answer accepted
         > given 2ms f2 subscribes roles=b suppressed=b
         > 2ms f2 requests cpus,1/x10/id:new
           answer accepted
         > 2ms f2 revives
           answer accepted
           f1 <- update elastic1 STAGING on a1: the task must leave, because its role is above its fair share and another role is waiting
           f1 <- update elastic2 STAGING on a1: the task must leave, because its role is above its fair share and another role is waiting
         > 5002ms tick
           a1 <- kill f1/elastic1
           a1 <- kill f1/elastic2
         > 5003ms a1 updates f1/elastic1 KILLED #1
           f1 <- update elastic1 KILLED on a1 #1 (container_preempted)
           f2 <- offers o2 a1 cpus{allocated to b}:1 for new",
    );
}

#[test]
fn no_elastic_task_leaves_for_a_role_that_gets_its_lent_resources_back() {
    let reservation: &[&str] = &["a1 registers cpus:2;cpus(web):2"];
    let guarantee: &[&str] = &["operator quotas web=cpus,2/ force=yes", "a1 registers cpus:4"];
    for lending in [reservation, guarantee] {
        let full_cluster = || {
            let mut script = Script::new(&["f3 subscribes roles=pool can=REVOCABLE_RESOURCES"]);
            script.run(lending);
            script.run(&[
                "f3 accepts o1 o2 launch=elastic1:cpus,1+elastic2:cpus,1+t1:cpus~,2",
                "f3 suppresses",
            ]);
            script
        };
        let mut script = full_cluster();
        let effects = script.run(&["f1 requests cpus,1/id:new", "f1 revives"]) + &script.wait(1);
        has(effects.clone(), "f3 <- inverse offers");
        lacks(effects, "must leave");

        // A role that has lent nothing still needs an elastic task to leave.
        has(
            full_cluster().run(&["f2 requests cpus,1/id:new", "f2 revives"]),
            "must leave",
        );
    }
}

#[test]
fn a_launch_that_waits_for_a_commit_does_not_use_up_later_demand() {
    check(
        "> 0ms level 3
         > given 0ms f1 subscribes roles=a
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > manual
         > 1ms f1 accepts o1 do=reserve:cpus(a!),1+launch:t1:cpus(a!),1 refuse=0
           answer accepted
           propose lay out a1 #1 [cpus(a){reserved}:1]
         > 2ms f1 requests cpus,1
           answer accepted
         > 3ms commit
           a1 <- layout #1 [cpus(a){reserved}:1]
           a1 <- launch f1/t1 cpus(a){reserved, allocated to a}:1
           f1 <- offers o2 a1 cpus{allocated to a}:3;mem{allocated to a}:1024
         > 4ms operator explains f1
           answer EXPLAIN; f1 a: OFFERED 1",
    );
}

#[test]
fn one_role_may_have_any_offers_beside_declared_demand() {
    check(
        "> given 0ms f1 subscribes roles=a
         > 1ms f1 requests cpus,8 cpus,1/any
           answer accepted
         > given 2ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus{allocated to a}:4;mem{allocated to a}:1024
         > 3ms f1 requests cpus,1/id:x cpus,2/id:x
           answer rejected: `request.requests[1].options.id` is \"x\", which an earlier request has; accepted: an id that is unique within the call
         > 3ms f1 requests cpus,1/gang
           answer rejected: `request.requests[0].options.id` is missing; accepted: an id beside `gang` and `time_limit_ms`",
    );
}

#[test]
fn a_small_task_does_not_split_the_resources_of_a_finishing_gang() {
    check(
        "> given 0ms f1 subscribes roles=a suppressed=a
         > given 0ms a1 registers cpus:4;mem:1024
         > given 0ms a2 registers cpus:4;mem:1024
         > given 0ms a3 registers cpus:8;mem:1024
         > 1ms f1 gangs g0 t0:cpus,8
           answer accepted
           a3 <- launch f1/t0 cpus{allocated to a}:8
         > 1ms f1 gangs g1 t1:cpus,4 t2:cpus,4
           answer accepted
           a1 <- launch f1/t1 cpus{allocated to a}:4
           a2 <- launch f1/t2 cpus{allocated to a}:4
         > 2ms f1 requests cpus,8/id:first cpus,4/x2/id:next/gang cpus,1/id:small
           answer accepted
         > 2ms f1 revives
           answer accepted
         > 3ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
         > 5ms a2 updates f1/t2 FINISHED #2
           f1 <- update t2 FINISHED on a2 #2
           f1 <- offers o1 a1 cpus{allocated to a}:4 for next, o2 a2 cpus{allocated to a}:4 for next",
    );
}

#[test]
fn a_hold_behind_a_task_that_does_not_finish_expires() {
    let mut world = World::new(Config {
        gang_wait_max: Duration::from_secs(10),
        ..Config::default()
    });
    for line in [
        "0ms f1 subscribes roles=a",
        "0ms a1 registers cpus:4;mem:1024",
        "0ms f1 accepts o1 launch=t1:cpus,2",
        "0ms f1 requests cpus,4/id:wide cpus,1/id:small",
    ] {
        world.line(line);
    }
    let first_offer = (1..40).find(|second| {
        world.line(&format!("{second}000ms tick"));
        world.out.contains("for small")
    });
    // Half of the cluster may be idle for twice the limit.
    assert!(
        first_offer.is_some_and(|second| (20..25).contains(&second)),
        "{}",
        world.out
    );
}

#[test]
fn a_hold_beyond_its_share_yields_to_work_that_cannot_borrow_and_returns_later() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms f1 subscribes roles=a",
        "0ms a1 registers cpus:4;mem:1024",
        "0ms f1 accepts o1 launch=t1:cpus,1 max=9000000",
        "0ms f1 requests cpus,2/x2/id:whole/gang",
        "0ms f2 subscribes roles=b suppressed=b",
        "0ms f2 requests cpus,1/x9/id:small",
        "0ms f2 revives",
    ] {
        world.line(line);
    }
    let first_offer = (1..40).find(|second| {
        world.line(&format!("{second}000ms tick"));
        world.out.contains("for small")
    });
    assert!(
        first_offer.is_some_and(|second| (20..25).contains(&second)),
        "{}",
        world.out
    );
    world.line("30000ms f2 tears-down");
    world.line("30000ms f1 declines o3");
    world.line("30000ms a1 updates f1/t1 FINISHED #1");
    world.line("30000ms f1 declines o4");
    assert!(world.out.contains("for whole"), "{}", world.out);
}

#[test]
fn a_hold_that_yields_to_another_role_keeps_back_the_later_tasks_of_its_own() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms f1 subscribes roles=a",
        "0ms a1 registers cpus:4;mem:1024",
        "0ms f1 accepts o1 launch=t1:cpus,1 max=9000000",
        "0ms f1 requests cpus,2/x2/id:whole/gang cpus,1/x9/id:late/limit:36000000",
        "0ms f2 subscribes roles=b suppressed=b",
        "0ms f2 requests cpus,1/x2/id:other",
        "0ms f2 revives",
    ] {
        world.line(line);
    }
    let offers_to = |world: &World, framework: &str| world.out.matches(&format!("{framework} <- offers")).count();
    let before = offers_to(&world, "f1");
    for second in 1..25 {
        world.line(&format!("{second}000ms tick"));
    }
    assert!(world.out.contains("for other"), "{}", world.out);
    world.line("25000ms f2 tears-down");
    world.line("26000ms tick");
    assert_eq!(offers_to(&world, "f1"), before, "{}", world.out);

    world.line(
        "27000ms f1 requests cpus,2/x2/id:whole/gang cpus,1/x9/id:late/limit:36000000 cpus,1/id:short/limit:1000",
    );
    assert!(
        world.out.contains("for short") && !world.out.contains("for late"),
        "{}",
        world.out
    );
}

#[test]
fn a_gang_keeps_its_place_while_agents_reregister() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms f1 subscribes roles=a suppressed=a timeout=60",
        "0ms a1 registers cpus:4;mem:1024",
        "0ms a2 registers cpus:4;mem:1024",
        "1ms leads m2",
        "2ms f1 subscribes roles=a suppressed=a timeout=60",
        "2ms f1 requests cpus,4/x2/id:whole/gang cpus,1/x9/id:small",
        "2ms f1 revives",
        "3ms a1 registers",
        "4ms a2 registers",
    ] {
        world.line(line);
    }
    assert!(
        world.out.contains("for whole") && !world.out.contains("for small"),
        "{}",
        world.out
    );
}

#[test]
fn a_gang_keeps_its_hold_while_an_agent_restarts() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms f1 subscribes roles=a suppressed=a",
        "0ms a1 registers cpus:4;mem:1024",
        "0ms a2 registers cpus:4;mem:1024",
        "1ms f1 gangs g1 t1:cpus,1@a1",
        "2ms f1 requests cpus,4/x2/id:whole/gang cpus,1/x9/id:small",
        "2ms f1 revives",
        "3ms a2 disconnects",
        "3000ms tick",
    ] {
        world.line(line);
    }
    assert!(!world.out.contains("for small"), "{}", world.out);
    world.line("31000ms tick");
    assert!(world.out.contains("for small"), "{}", world.out);
}

#[test]
fn elastic_tasks_move_to_free_resources_that_a_gang_cannot_use() {
    let mut world = World::new(Config::default());
    for line in [
        "0ms f1 subscribes roles=a",
        "0ms a1 registers cpus:4;mem:1024",
        "0ms f1 accepts o1 launch=elastic1:cpus,2+elastic2:cpus,2",
        "0ms a2 registers cpus:4;mem:1024",
        "0ms f1 accepts o2 launch=elastic3:cpus,2+elastic4:cpus,2 on=a2",
        "0ms f1 suppresses",
        "0ms a3 registers cpus:4;mem:1024",
        "1ms f2 subscribes roles=b suppressed=b",
        "1ms f2 requests cpus,2/x3/id:apart/gang/hosts",
        "1ms f2 revives",
    ] {
        world.line(line);
    }
    assert_eq!(world.out.matches("the task must leave").count(), 2, "{}", world.out);
}

#[test]
fn an_idle_cluster_with_unused_offers_is_reported_until_a_task_starts() {
    let mut world = World::new(Config {
        ping_interval: Duration::from_secs(600),
        ..Config::default()
    });
    world.line("0ms f1 subscribes roles=a");
    world.line("0ms f1 requests cpus,8/id:oversized");
    world.line("0ms a1 registers cpus:4;mem:1024");
    let mut stalls_after = |line: &str, seconds: std::ops::Range<u64>| {
        world.line(&format!("{}000ms {line}", seconds.start));
        for second in seconds {
            world.line(&format!("{second}001ms tick"));
        }
        let stalls = world.master.view().expect("it leads").stalls();
        stalls
            .into_iter()
            .map(|stall| (stall.kind, stall.role))
            .collect::<Vec<_>>()
    };
    assert_eq!(stalls_after("tick", 1..50), []);
    assert_eq!(stalls_after("f1 requests cpus,1/id:fits", 50..70), []);
    assert_eq!(stalls_after("tick", 70..95), [(StallKind::Idle, "a".to_owned())]);
    assert_eq!(stalls_after("f1 accepts o1 launch=t1:cpus,1", 95..110), []);
}

#[test]
fn the_first_waiter_for_each_set_of_agents_gets_a_hold() {
    // Forty requests wait for the first agent, because of a constraint or of their size.
    for special in ["cpus,4/avoid:a2", "cpus,1;mem,9000"] {
        let mut script = Script::new(&[
            "a1 registers cpus:4;mem:9000",
            "a2 registers cpus:4;mem:1024",
            "f2 gangs g1 t1:cpus,4;mem,9000@a1",
            "f2 gangs g2 t2:cpus,2@a2",
            "f2 gangs g3 t3:cpus,2@a2",
        ]);
        let queue: String = (0..40).map(|number| format!("{special}/id:s{number} ")).collect();
        script.run(&[
            &format!("f2 requests {queue}cpus,4/id:urgent cpus,1/x99/id:sweep"),
            "f2 revives",
        ]);
        lacks(script.run(&["a2 updates f2/t2 FINISHED #1"]), "offers");
        has(script.run(&["a2 updates f2/t3 FINISHED #2"]), "a2 cpus:4 for urgent");
    }
}

#[test]
fn nothing_is_held_that_the_blocking_tasks_free_anyway() {
    for (agent, running, offered) in [
        ("cpus:8;mem:1600", "t1:cpus,4;mem,1000", 4),
        ("cpus:8;mem:1600", "t1:cpus,4;mem,1000 t2:cpus,1;mem,10", 3),
        ("cpus:12;mem:2500", "t1:cpus,4;mem,1000 t2:cpus,4;mem,1000", 4),
        // The blocking task frees only one of the four CPUs.
        ("cpus:8;mem:1600", "t1:cpus,1;mem,1000", 4),
    ] {
        let mut script = Script::new(&[&format!("a1 registers {agent}"), &format!("f2 gangs g1 {running}")]);
        let offers = script.run(&[
            "f2 requests cpus,4;mem,1000/x9/id:align cpus,1;mem,10/x9/id:small",
            "f2 revives",
        ]);
        has(offers, &format!("a1 cpus:{offered};mem:{offered}0 for small"));
    }
}

#[test]
fn a_task_is_expected_to_end_after_its_grace_period() {
    let ends_by = v1::Label {
        key: demand::ENDS_BY.to_owned(),
        value: Some("5000".to_owned()),
    };
    let grace_period = Some(v1::DurationInfo {
        nanoseconds: 600_000_000_000,
    });
    let task = v1::Task {
        labels: Some(v1::Labels { labels: vec![ends_by] }),
        kill_policy: Some(v1::KillPolicy { grace_period }),
        ..v1::Task::default()
    };
    assert_eq!(Lifetime::new(&task), Lifetime::Until(Timestamp(605_000)));
}

#[test]
fn a_task_with_a_port_is_a_service_unless_its_labels_say_otherwise() {
    let (preemptible, finite) = ((demand::PREEMPTIBLE, "true"), (demand::LONG_RUNNING, "false"));
    for (labels, expected) in [
        (vec![], Lifetime::LongRunning),
        (vec![preemptible], Lifetime::Unknown),
        (vec![finite], Lifetime::Unknown),
        (vec![preemptible, (demand::LONG_RUNNING, "true")], Lifetime::LongRunning),
        (vec![finite, (demand::WORKLOAD, "shop")], Lifetime::LongRunning),
    ] {
        let label = |(key, value): &(&str, &str)| v1::Label {
            key: (*key).to_owned(),
            value: Some((*value).to_owned()),
        };
        let task = v1::Task {
            labels: Some(v1::Labels {
                labels: labels.iter().map(label).collect(),
            }),
            discovery: Some(Default::default()),
            ..v1::Task::default()
        };
        assert_eq!(Lifetime::new(&task), expected, "{labels:?}");
    }
}
