//! The Mesos dialect: calls that are accepted from Mesos schedulers but rejected from others.

use super::check;

const ONE: &str = "> given 0ms f1 subscribes rules=mesos
     > given 0ms a1 registers cpus:4;mem:1024
       f1 <- offers o1 a1 cpus:4;mem:1024
    ";

fn go(rest: &str) {
    check(&format!("{ONE}{rest}"));
}

#[test]
fn a_framework_from_another_cluster_keeps_its_id() {
    check(
        "> 0ms f1 subscribes as=old-0001 rules=mesos
           propose put f1
           answer accepted
           f1 <- subscribed as old-0001
         > 1ms f1 subscribes rules=mesos
           f1 <- error: Framework failed over
           close f1
           answer accepted
           f1 <- subscribed as old-0001
         > 2ms f1 tears-down
           propose remove f1
           answer accepted
           close f1
         > 3ms f1 subscribes rules=mesos
           answer rejected: `framework_id` is \"old-0001\": Framework has been removed; accepted: the id of a framework that has not been removed; subscribe without an id to get a new one
         > 4ms f2 subscribes as=a/b rules=mesos
           answer rejected: `framework_id.value` contains '/'; accepted: 1 to 255 bytes without `/`, `\\` and control characters, and not `.` or `..`
         > 5ms f3 subscribes as=old-0002
           answer rejected: `framework_id` is \"old-0002\", which is not a framework of this cluster; accepted: the id of a framework that has not been removed; subscribe without an id to get a new one",
    );
}

#[test]
fn two_schedulers_with_one_id_of_their_own_are_one_framework() {
    check(
        "> manual
         > 0ms f1 subscribes as=old-0001 rules=mesos
           propose put f1
         > 0ms f1 subscribes as=old-0001 rules=mesos
           propose put f1
         > 1ms commit
           answer accepted
           f1 <- subscribed as old-0001
         > 1ms commit
           f1 <- error: Framework failed over
           close f1
           answer accepted
           f1 <- subscribed as old-0001
         > 2ms operator gets GET_FRAMEWORKS
           answer GET_FRAMEWORKS; f1 active=true connected=true recovered=false offers []",
    );
}

#[test]
fn user_and_checkpoint_stay_as_they_were() {
    check(
        "> given 0ms f1 subscribes user=web timeout=60
         > 1ms f1 disconnects
           propose away f1 until 60001ms
         > 2ms f1 subscribes user=root
           propose put f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > 3ms f1 updates user=root
           answer rejected: `update_framework.framework_info.user` changes from \"web\" to \"root\"; accepted: the value from the framework's first subscription",
    );
}

#[test]
fn calls_without_effect_are_told_apart_from_malformed_ones() {
    go("> 1ms f1 kills t1 a1
          answer accepted
          f1 <- update t1 LOST on a1 (reconciliation): the agent does not know the task
        > 1ms f1 says a9 e1 hello
          answer pointless: `message.agent_id` is \"a9\", which is not a known agent; accepted: the id of an admitted agent
        > 1ms f1 shuts-down a9 e1
          answer pointless: `shutdown.agent_id` is \"a9\", which is not a known agent; accepted: the id of an admitted agent
        > 1ms f1 revives other
          answer pointless: `revive.roles[0]` is \"other\", which is not a role of the framework; accepted: a role of the framework
        > 1ms f1 requests cpus,100
          answer accepted
        > 2ms f1 declines
          answer pointless: `decline.offer_ids` is empty; accepted: the ids of one or more offers
        > 3ms f1 declines nothing o1 refuse=1
          answer accepted
        > 1003ms tick
          f1 <- offers o2 a1 cpus:4;mem:1024");
}

#[test]
fn tasks_on_offers_that_do_not_go_together_are_dropped_and_the_offers_are_free() {
    go("> given 0ms a2 registers cpus:4;mem:1024
          f1 <- offers o2 a2 cpus:4;mem:1024
        > 1ms f1 accepts o1 o2 launch=t1:cpus,1 refuse=60
          answer accepted
          f1 <- update t1 LOST on a1 (invalid_offers): `accept.offer_ids[1]` is for a different agent or role than the first offer; accepted: offers of one agent to one role
        > 1001ms tick
          f1 <- offers o3 a1 cpus:4;mem:1024, o4 a2 cpus:4;mem:1024
        > 1002ms f1 accepts o3 o3 launch=t2:cpus,1 refuse=60
          answer accepted
          f1 <- update t2 LOST on a1 (invalid_offers): `accept.offer_ids[1]` is a duplicate of \"m1-O3\"; accepted: each offer once
        > 1003ms f1 accepts launch=t3:cpus,1
          answer accepted
          f1 <- update t3 LOST on a1 (invalid_offers): `accept.offer_ids` is empty; accepted: the ids of one or more offers");
}

#[test]
fn the_id_of_a_task_that_has_ended_may_be_used_again() {
    go("> 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
          answer accepted
          a1 <- launch f1/t1 cpus:4;mem:1024
        > 2ms a1 updates f1/t1 FINISHED #1
          f1 <- update t1 FINISHED on a1 #1
          f1 <- offers o2 a1 cpus:4;mem:1024
        > 3ms f1 accepts o2 launch=t1:cpus,1
          answer accepted
          f1 <- update t1 ERROR on a1 (task_invalid): `accept.operations[0].launch.task_infos[0].task_id` is \"t1\", which the framework has used before; accepted: an id that is new within the framework
        > 4ms f1 acknowledges a1 t1 #1
          answer accepted
          a1 <- acknowledge f1/t1 #1
        > 5ms f1 revives
          answer accepted
          f1 <- offers o3 a1 cpus:4;mem:1024
        > 6ms f1 accepts o3 launch=t1:cpus,1 refuse=0
          answer accepted
          a1 <- launch f1/t1 cpus:1
          f1 <- offers o4 a1 cpus:3;mem:1024");
}

#[test]
fn what_an_operation_made_is_offered_again_at_once() {
    check(
        "> 0ms level 3
         > 0ms f1 subscribes roles=web
           propose put f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > 0ms a1 registers cpus:4;mem:1024
           propose admit a1
           a1 <- registered as m1-A0001
           f1 <- offers o1 a1 cpus{allocated to web}:4;mem{allocated to web}:1024
         > 1ms f1 accepts o1 do=reserve:cpus(web!),3 refuse=30
           answer accepted
           propose lay out a1 #1 [cpus(web){reserved}:3]
           a1 <- layout #1 [cpus(web){reserved}:3]
           f1 <- offers o2 a1 cpus{allocated to web}:1;cpus(web){reserved, allocated to web}:3;mem{allocated to web}:1024
         > 2ms f1 accepts o2 do=launch:t1:cpus(web!),1 refuse=30
           answer accepted
           a1 <- launch f1/t1 cpus(web){reserved, allocated to web}:1
         > 30001ms tick
           a1 <- ping 1
           f1 <- heartbeat",
    );
}

#[test]
fn an_executor_that_runs_takes_nothing_from_the_offer_and_is_named_in_it() {
    go(
        "> 1ms f1 accepts o1 launch=t1:cpus,1;mem,100 executor=e1:cpus,2.5;mem,900 refuse=0
          answer accepted
          a1 <- launch f1/t1 cpus:1;mem:100 on new e1[cpus:2.5;mem:900]
          f1 <- offers o2 a1 cpus:0.5;mem:24 executor e1
        > 2ms f1 accepts o2 launch=t2:cpus,0.1;mem,10 executor=e1:cpus,2.5;mem,900 refuse=0
          answer accepted
          a1 <- launch f1/t2 cpus:0.1;mem:10 on e1[cpus:2.5;mem:900]
          f1 <- offers o3 a1 cpus:0.4;mem:14 executor e1",
    );
}
