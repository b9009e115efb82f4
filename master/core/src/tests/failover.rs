//! Master failover: a new leader serves the registry immediately, and learns the rest from reconnecting agents and
//! schedulers.

use super::check;

#[test]
fn what_comes_back_needs_no_write_and_is_offered_at_once() {
    check(
        "> given 0ms f1 subscribes timeout=100
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > given 0ms a2 registers cpus:4;mem:1024
           f1 <- offers o2 a2 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32
         > 100ms restarts as m2
           propose away f1 until 100100ms
         > 101ms operator gets GET_AGENTS
           answer GET_AGENTS; without 2 of 2 agents; a1 recovered; a2 recovered
         > 102ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32
           a1 <- registered as m1-A0001
         > 103ms f1 subscribes timeout=100
           propose back f1
           answer accepted
           f1 <- subscribed as m1-F0001
           f1 <- offers o1 a1 cpus:3;mem:992
         > 104ms a2 registers
           a2 <- registered as m1-A0002
           f1 <- offers o2 a2 cpus:4;mem:1024",
    );
}

#[test]
fn an_agent_that_is_missing_at_the_election_has_longer_than_one_that_leaves() {
    check(
        "> given 0ms a1 registers cpus:4
         > given 0ms a2 registers cpus:4
         > 1ms a2 disconnects
         > 100ms restarts as m2
         > 101ms a1 registers
           a1 <- registered as m1-A0001
         > 102ms a1 disconnects
         > 75102ms tick
           propose note agent-away a2
           propose unreachable a1
         > 600099ms tick
         > 600100ms tick
           propose unreachable a2",
    );
}

#[test]
fn an_agent_that_was_unreachable_before_the_election_still_is() {
    check(
        "> given 0ms f1 subscribes timeout=100 can=PARTITION_AWARE
         > given 0ms a1 registers cpus:4;mem:64
           f1 <- offers o1 a1 cpus:4;mem:64
         > 1ms f1 accepts o1 launch=t1:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32
         > 2ms a1 disconnects
         > 75002ms tick
           f1 <- heartbeat
           propose unreachable a1
           f1 <- update t1 UNREACHABLE on a1 (agent_removed) since 75002ms: the agent is unreachable
           f1 <- failure a1
         > 80000ms restarts as m2
           propose away f1 until 180000ms
         > 80001ms f1 subscribes timeout=100 can=PARTITION_AWARE
           propose back f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > 80002ms f1 reconciles t1@a1
           answer accepted
           f1 <- update t1 UNREACHABLE on a1 (reconciliation) since 75002ms: the agent is unreachable
         > 80003ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32
           propose reachable a1
           a1 <- registered as m1-A0001
           f1 <- update t1 RUNNING on a1 (agent_reregistered): the agent has reregistered
           f1 <- offers o1 a1 cpus:3;mem:32",
    );
}

#[test]
fn calls_that_the_old_leader_took_are_the_frameworks_to_repeat() {
    check(
        "> given 0ms f1 subscribes timeout=100
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32
         > 2ms a1 disconnects
         > 3ms f1 kills t1
           answer accepted
         > 100ms restarts as m2
           propose away f1 until 100100ms
         > 101ms f1 subscribes timeout=100
           propose back f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > 103ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32
           a1 <- registered as m1-A0001
           f1 <- offers o1 a1 cpus:3;mem:992
         > 104ms f1 kills t1
           answer accepted
           a1 <- kill f1/t1
         > 105ms f1 reconciles t1 t2@a1
           answer accepted
           f1 <- update t1 RUNNING on a1 (reconciliation): the latest state of the task
           f1 <- update t2 LOST on a1 (reconciliation): the agent does not know the task",
    );
}

#[test]
fn offers_of_the_old_leader_launch_nothing() {
    check(
        "> manual
         > 0ms f1 subscribes timeout=100
           propose put f1
         > 0ms commit
           answer accepted
           f1 <- subscribed as m1-F0001
         > 0ms a1 registers cpus:4;mem:1024
           propose admit a1
         > 0ms commit
           a1 <- registered as m1-A0001
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 100ms leads m2
           close a1
           close f1
           propose away f1 until 100100ms
         > 100ms commit
         > 101ms f1 subscribes timeout=100
           propose back f1
         > 101ms commit
           answer accepted
           f1 <- subscribed as m1-F0001
         > 102ms a1 registers
           a1 <- registered as m1-A0001
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 103ms f1 accepts m1-O1 launch=t1:cpus,1;mem,32
           answer accepted
           f1 <- update t1 LOST on a1 (invalid_offers): `accept.offer_ids[0]` is \"m1-O1\", which is not an outstanding offer
         > 104ms f1 accepts o1 launch=t1:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32",
    );
}

#[test]
fn an_update_that_was_not_acknowledged_is_told_by_the_new_leader() {
    check(
        "> given 0ms f1 subscribes timeout=100
         > given 0ms a1 registers cpus:4;mem:1024
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 1ms f1 accepts o1 launch=t1:cpus,1;mem,32
           answer accepted
           a1 <- launch f1/t1 cpus:1;mem:32
         > 2ms a1 updates f1/t1 FINISHED #1
           f1 <- update t1 FINISHED on a1 #1
           f1 <- offers o2 a1 cpus:4;mem:1024
         > 100ms restarts as m2
           propose away f1 until 100100ms
         > 101ms a1 registers tasks=f1/t1:FINISHED:cpus,1;mem,32:#1
           a1 <- registered as m1-A0001
         > 102ms a1 updates f1/t1 FINISHED #1
         > 103ms f1 subscribes timeout=100
           propose back f1
           answer accepted
           f1 <- subscribed as m1-F0001
           f1 <- update t1 FINISHED on a1 #1
           f1 <- offers o1 a1 cpus:4;mem:1024
         > 104ms f1 acknowledges a1 t1 #1
           answer accepted
           a1 <- acknowledge f1/t1 #1",
    );
}

#[test]
fn an_agent_that_was_unreachable_is_back_even_if_its_first_stream_breaks() {
    check(
        "> given 0ms f1 subscribes timeout=100 can=PARTITION_AWARE
         > given 0ms a1 registers cpus:4;mem:64
           f1 <- offers o1 a1 cpus:4;mem:64
         > 2ms a1 disconnects
           f1 <- rescind o1
         > 75002ms tick
           f1 <- heartbeat
           propose unreachable a1
           f1 <- failure a1
         > 80000ms restarts as m2
           propose away f1 until 180000ms
         > 80001ms f1 subscribes timeout=100 can=PARTITION_AWARE
           propose back f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > manual
         > 80003ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32
           propose reachable a1
         > 80004ms a1 disconnects
         > 80005ms a1 registers tasks=f1/t1:RUNNING:cpus,1;mem,32
         > 80006ms commit
           a1 <- registered as m1-A0001
           f1 <- update t1 RUNNING on a1 (agent_reregistered): the agent has reregistered
           f1 <- offers o1 a1 cpus:3;mem:32",
    );
}

#[test]
fn answers_say_that_agents_are_missing_until_they_are_back() {
    check(
        "> given 0ms a1 registers cpus:4
         > given 0ms a2 registers cpus:4
         > 1ms operator gets GET_TASKS
           answer GET_TASKS
         > 2ms restarts as m2
         > 3ms operator gets GET_TASKS
           answer GET_TASKS; without 2 of 2 agents
         > 4ms a1 registers
           a1 <- registered as m1-A0001
         > 5ms operator gets GET_QUOTA
           answer GET_QUOTA; without 1 of 2 agents
         > 6ms operator gets GET_VERSION
           answer GET_VERSION; 0.1.0
         > 7ms a2 registers
           a2 <- registered as m1-A0002
         > 8ms operator gets GET_TASKS
           answer GET_TASKS",
    );
}

/// Checks a transcript that begins after three agents were admitted.
fn with_three_agents(rest: &str) {
    let admitted = (1..=3).map(|n| {
        format!(
            "> 0ms a{n} registers cpus:4
               propose admit a{n}
               a{n} <- registered as m1-A000{n}\n"
        )
    });
    check(&(admitted.collect::<String>() + rest));
}

#[test]
fn once_most_agents_are_back_the_others_have_the_ordinary_timeout() {
    with_three_agents(
        "> 100ms restarts as m2
         > 101ms a1 registers
           a1 <- registered as m1-A0001
         > 5000ms a2 registers
           a2 <- registered as m1-A0002
         > 79999ms tick
           propose note agent-away a3
           a1 <- ping 1
           a2 <- ping 1
         > 80000ms tick
           propose unreachable a3",
    );
}

#[test]
fn an_election_does_not_restart_the_timeout_of_an_agent() {
    with_three_agents(
        "> 100ms a3 disconnects
         > 10100ms tick
           propose note agent-away a3
         > 30000ms leads m2
           close a1
           close a2
         > 60000ms leads m3
         > 60001ms a1 registers
           a1 <- registered as m1-A0001
         > 60002ms a2 registers
           a2 <- registered as m1-A0002
         > 75101ms tick
           a1 <- ping 1
           a2 <- ping 1
         > 75102ms tick
           propose unreachable a3",
    );
}

#[test]
fn an_absence_that_has_ended_is_not_held_against_an_agent() {
    with_three_agents(
        "> 100ms a3 disconnects
         > 10100ms tick
           propose note agent-away a3
         > 11000ms a3 registers
           a3 <- registered as m1-A0003
           propose note agent-back a3
         > 60000ms leads m2
           close a1
           close a2
           close a3
         > 60001ms a1 registers
           a1 <- registered as m1-A0001
         > 60002ms a2 registers
           a2 <- registered as m1-A0002
         > 135001ms tick
           propose note agent-away a3
           a1 <- ping 1
           a2 <- ping 1
         > 135002ms tick
           propose unreachable a3",
    );
}

#[test]
fn a_failover_timeout_that_ends_while_no_master_leads_begins_again() {
    check(
        "> given 0ms f1 subscribes timeout=100
         > 0ms f1 disconnects
           propose away f1 until 100000ms
         > 99000ms restarts as m2
           propose away f1 until 109000ms
         > 900000ms restarts as m3
           propose away f1 until 1000000ms",
    );
}

#[test]
fn nobody_times_out_right_after_a_pause_of_the_master() {
    check(
        "> given 0ms a1 registers cpus:4
         > 0ms a1 disconnects
         > 0ms f1 subscribes timeout=20
           propose put f1
           answer accepted
           f1 <- subscribed as m1-F0001
         > 0ms f1 disconnects
           propose away f1 until 20000ms
         > 100000ms resumed
         > 100000ms tick
           propose note agent-away a1
         > 110000ms tick
           propose unreachable a1
           propose remove f1",
    );
}
