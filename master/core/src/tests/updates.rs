//! Status updates and their acknowledgement; messages between schedulers and executors.

use super::check;

#[test]
fn updates_are_passed_on_and_acknowledged() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 STARTING #1
           f1 <- update t1 STARTING on a1 #1
         > 3ms a1 updates f1/t1 STARTING #1
         > 4ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 5ms f1 acknowledges a1 t1 #1
           answer accepted
         > 6ms a1 updates f1/t1 RUNNING #2
           f1 <- update t1 RUNNING on a1 #2
         > 7ms f1 acknowledges a1 t1 #2
           answer accepted
           a1 <- acknowledge f1/t1 #2
         > 8ms operator gets GET_TASKS
           answer GET_TASKS; t1 TASK_RUNNING on a1
         > 9ms a1 updates f1/t1 FINISHED #3
           f1 <- update t1 FINISHED on a1 #3
           f1 <- offers o2 a1 cpus:4;mem:1024
         > 10ms f1 acknowledges a1 t1 #3
           answer accepted
           a1 <- acknowledge f1/t1 #3
         > 11ms operator gets GET_TASKS
           answer GET_TASKS; completed t1 TASK_FINISHED on a1
         > 12ms a1 updates f1/t1 FINISHED #3
           a1 <- acknowledge f1/t1 #3
         > 13ms f1 acknowledges a1 t1 #3
           answer accepted
           a1 <- acknowledge f1/t1 #3",
    );
}

#[test]
fn what_a_task_held_is_offered_as_soon_as_its_container_is_gone() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 RUNNING #1
           f1 <- update t1 RUNNING on a1 #1
         > 3ms a1 frees f1/t1
           f1 <- offers o2 a1 cpus:4;mem:1024
         > 4ms a1 frees f1/t1
         > 4ms a1 frees f1/unknown
         > 4ms operator gets GET_TASKS
           answer GET_TASKS; t1 TASK_RUNNING on a1
         > 5ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 6ms a1 updates f1/t1 FINISHED #2
           f1 <- update t1 FINISHED on a1 #2
         > 7ms f1 acknowledges a1 t1 #2
           answer accepted
           a1 <- acknowledge f1/t1 #2
         > 8ms a1 frees f1/t1",
    );
}

#[test]
fn only_the_agent_that_has_a_task_frees_it() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a2 registers cpus:4;mem:1024
           propose admit a2
           a2 <- registered as m1-A0002
           f1 <- offers o2 a2 cpus:4;mem:1024
         > 3ms a2 frees f1/t1",
    );
}

#[test]
fn the_first_terminal_state_that_is_heard_of_frees_the_resources() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 STARTING #1 latest=FAILED
           f1 <- update t1 STARTING on a1 #1
           f1 <- offers o2 a1 cpus:4;mem:1024
         > 3ms f1 reconciles
           answer accepted
         > 4ms f1 reconciles t1
           answer accepted
           f1 <- update t1 STARTING on a1 (reconciliation): the latest state of the task
         > 5ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 6ms a1 updates f1/t1 FAILED #2
           f1 <- update t1 FAILED on a1 #2
         > 7ms f1 acknowledges a1 t1 #2
           answer accepted
           a1 <- acknowledge f1/t1 #2",
    );
}

#[test]
fn a_wrong_acknowledgement_is_rejected() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > given 0ms a2 registers cpus:4;mem:1024
           f1 <- offers o2 a2 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 RUNNING #1
           f1 <- update t1 RUNNING on a1 #1
         > 3ms f1 acknowledges a1 t1 #9
           answer pointless: `acknowledge.uuid` does not match an unacknowledged update; accepted: the `status.uuid` of the task's latest update
         > 4ms f1 acknowledges a2 t1 #1
           answer pointless: `acknowledge.agent_id` is \"m1-A0002\", but the task is on another agent; accepted: \"m1-A0001\"
         > 5ms f1 acknowledges a1 t9 #1
           answer accepted
           a1 <- acknowledge f1/t9 #1
         > 6ms f1 acknowledges a9 t9 #1
           answer accepted",
    );
}

#[test]
fn an_acknowledgement_for_an_agent_that_is_away_is_asked_for_again() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
           f1 <- offers o2 a1 cpus:4;mem:1024
         > 3ms a1 disconnects
           f1 <- rescind o2
         > 4ms f1 acknowledges a1 t1 #1
           answer accepted
         > 5ms a1 registers tasks=f1/t1:FINISHED:cpus,4;mem,1024:#1
           a1 <- registered as m1-A0001
           f1 <- offers o3 a1 cpus:4;mem:1024
         > 6ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
         > 7ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1",
    );
}

#[test]
fn an_update_of_a_framework_that_is_not_known_shuts_it_down() {
    check(
        "> given 0ms a1 registers cpus:4;mem:1024
         > 1ms a1 updates fx/t1 RUNNING #1
           a1 <- shut down fx",
    );
}

#[test]
fn an_update_of_a_task_that_is_not_known_is_the_frameworks_to_judge() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms a1 updates f1/t1 RUNNING #1
           f1 <- update t1 RUNNING on a1 #1
         > 2ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1",
    );
}

#[test]
fn ended_tasks_are_remembered_up_to_a_bound() {
    check(
        "> config completed_tasks_max=1
         > given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,1;mem,32+t2:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32, f1/t2 cpus:1;mem:32
         > 2ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
           f1 <- offers o2 a1 cpus:3;mem:992
         > 3ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 4ms a1 updates f1/t2 FINISHED #2
           f1 <- update t2 FINISHED on a1 #2
         > 5ms f1 acknowledges a1 t2 #2
           answer accepted
           a1 <- acknowledge f1/t2 #2
         > 6ms operator gets GET_TASKS
           answer GET_TASKS; completed t2 TASK_FINISHED on a1",
    );
}

#[test]
fn kill_reaches_the_agent_now_or_when_it_is_back() {
    check(
        "> given 0ms f1 subscribes can=PARTITION_AWARE
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,1;mem,32+t2:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32, f1/t2 cpus:1;mem:32
         > 2ms f1 kills t1
           answer accepted
           a1 <- kill f1/t1
         > 3ms f1 kills t1 a1
           answer accepted
           a1 <- kill f1/t1
         > 4ms f1 kills t1 a2
           answer pointless: `kill.agent_id` is \"a2\", but the task is on another agent; accepted: \"m1-A0001\", or none
         > 5ms f1 kills t9 a1
           answer accepted
           f1 <- update t9 GONE on a1 (reconciliation): the agent does not know the task
         > 6ms f1 kills t9
           answer accepted
           f1 <- update t9 UNKNOWN (reconciliation): the task is not known
         > 7ms operator kills f1/t1
           answer accepted
           a1 <- kill f1/t1
           propose note task-killed t1
         > 8ms operator kills f1/t9
           answer rejected: `kill_task.task_id` is \"t9\", which is not a running task of the framework; accepted: the id of a task that has not ended
         > 9ms operator kills f9/t1
           answer rejected: `kill_task.framework_id` is \"f9\", which is not a framework of this cluster; accepted: the id of a framework that has not been removed; subscribe without an id to get a new one
         > 10ms a1 disconnects
         > 11ms f1 kills t2
           answer accepted
         > 12ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32:#1+f1/t2:RUNNING:cpus,1;mem,32:#2
           a1 <- registered as m1-A0001
           a1 <- kill f1/t1
           a1 <- kill f1/t2
         > 13ms a1 updates f1/t1 KILLED #3
           f1 <- update t1 KILLED on a1 #3
           f1 <- offers o2 a1 cpus:3;mem:992
         > 14ms f1 kills t1
           answer accepted
           f1 <- update t1 KILLED on a1 #3",
    );
}

#[test]
fn messages_reach_the_other_side() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 says a1 e1 hello
           answer accepted
           a1 <- message for e1: hello
         > 2ms a1 says f1 e1 hi
           f1 <- message of e1: hi
         > 3ms f1 shuts-down a1 e1
           answer accepted
           a1 <- shut down executor e1
         > 4ms a1 exits f1 e1
           f1 <- failure a1 executor e1
         > 5ms f1 says a9 e1 hello
           answer pointless: `message.agent_id` is \"a9\", which is not a known agent; accepted: the id of an admitted agent
         > 6ms f1 shuts-down a9 e1
           answer pointless: `shutdown.agent_id` is \"a9\", which is not a known agent; accepted: the id of an admitted agent
         > 7ms f1 requests
           answer accepted
         > 8ms a1 says f9 e1 hi",
    );
}

#[test]
fn an_acknowledgement_that_was_lost_on_the_way_is_sent_again() {
    check(
        "> given 0ms f1 subscribes
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 RUNNING #1
           f1 <- update t1 RUNNING on a1 #1
         > 3ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 4ms a1 updates f1/t1 RUNNING #1
           a1 <- acknowledge f1/t1 #1
         > 5ms f1 acknowledges a1 t1 #1
           answer accepted
         > 6ms a1 registers tasks=f1/t1:RUNNING:cpus,4;mem,1024:#1
           close a1
           a1 <- registered as m1-A0001
         > 7ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 8ms f1 acknowledges a1 t1 #1
           answer accepted",
    );
}

#[test]
fn what_the_master_says_of_a_task_has_what_the_agent_said() {
    check(
        "> given 0ms f1 subscribes can=PARTITION_AWARE
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,4;mem,1024
           answer accepted
           a1 <- launch f1/t1 cpus:4;mem:1024
         > 2ms a1 updates f1/t1 RUNNING #1 checked=healthy
           f1 <- update t1 RUNNING healthy on a1 #1
         > 3ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1
         > 4ms a1 disconnects
         > 75004ms tick
           f1 <- heartbeat
           propose unreachable a1
           f1 <- update t1 UNREACHABLE healthy on a1 (agent_removed) since 75004ms: the agent is unreachable
           f1 <- failure a1
         > 75005ms f1 reconciles t1
           answer accepted
           f1 <- update t1 UNREACHABLE healthy on a1 (reconciliation) since 75004ms: the agent is unreachable
         > 75006ms a1 registers tasks=f1/t1:RUNNING:cpus,4;mem,1024
           propose reachable a1
           a1 <- registered as m1-A0001
           f1 <- update t1 RUNNING healthy on a1 (agent_reregistered): the agent has reregistered
         > 75007ms f1 reconciles t1
           answer accepted
           f1 <- update t1 RUNNING healthy on a1 (reconciliation): the latest state of the task
         > 75008ms a1 disconnects
         > 150008ms tick
           f1 <- heartbeat
           propose unreachable a1
           f1 <- update t1 UNREACHABLE healthy on a1 (agent_removed) since 150008ms: the agent is unreachable
           f1 <- failure a1
         > 150009ms a1 registers tasks=f1/t1:RUNNING:cpus,4;mem,1024:unhealthy
           propose reachable a1
           a1 <- registered as m1-A0001
           f1 <- update t1 RUNNING unhealthy on a1 (agent_reregistered): the agent has reregistered
         > 150010ms operator gone a1
           propose gone a1
           answer accepted
           a1 <- rejected as gone: agent m1-A0001 was marked gone by an operator
           close a1
           f1 <- update t1 GONE_BY_OPERATOR unhealthy on a1 (agent_removed_by_operator): the agent was marked gone by an operator
           f1 <- failure a1",
    );
}

#[test]
fn a_new_leader_says_what_the_agent_listed() {
    check(
        "> given 0ms f1 subscribes can=PARTITION_AWARE timeout=1000
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms a1 disconnects
           f1 <- rescind o1
         > 75001ms tick
           f1 <- heartbeat
           propose unreachable a1
           f1 <- failure a1
         > 75002ms restarts as m2
           propose away f1 until 1075002ms
         > 75003ms f1 subscribes can=PARTITION_AWARE timeout=1000
           propose back f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > 75004ms a1 registers tasks=f1/t1:RUNNING:cpus,4;mem,1024:healthy
           propose reachable a1
           a1 <- registered as m1-A0001
           f1 <- update t1 RUNNING healthy on a1 (agent_reregistered): the agent has reregistered",
    );
}
