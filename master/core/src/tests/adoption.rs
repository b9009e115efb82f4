//! Adoption of the volumes that an agent has and the registry lacks.

use super::check;

#[test]
fn a_new_agent_is_offered_with_its_volumes() {
    check(
        "> 0ms level 3
         > given 0ms f1 subscribes roles=web
         > 0ms a1 registers cpus:4;mem:64;disk:100 has=disk(web!)#v1,20
           propose admit a1
           propose lay out a1 #1 [disk(web){reserved, volume v1}:20]
           a1 <- registered as m1-A0001
           a1 <- layout #1 [disk(web){reserved, volume v1}:20] created v1
           f1 <- offers o1 a1 cpus{allocated to web}:4;disk{allocated to web}:80;disk(web){reserved, volume v1, allocated to web}:20;mem{allocated to web}:64
         > 1ms a1 registers has=disk(web!)#v1,20 version=1
           f1 <- rescind o1
           close a1
           a1 <- registered as m1-A0001
           a1 <- layout #1 [disk(web){reserved, volume v1}:20] created v1
           f1 <- offers o2 a1 cpus{allocated to web}:4;disk{allocated to web}:80;disk(web){reserved, volume v1, allocated to web}:20;mem{allocated to web}:64",
    );
}

#[test]
fn the_reservations_of_running_tasks_are_adopted_with_their_volume() {
    check(
        "> 0ms level 3
         > given 0ms f1 subscribes roles=web
         > 0ms a1 registers cpus:4;mem:64;disk:100
           propose admit a1
           a1 <- registered as m1-A0001
           f1 <- offers o1 a1 cpus{allocated to web}:4;disk{allocated to web}:100;mem{allocated to web}:64
         > 1ms a1 registers has=disk(web!)#v1,20 version=7 tasks=f1/t1:RUNNING:cpus(web!),1;disk(web!)#v1,20
           f1 <- rescind o1
           close a1
           propose lay out a1 #8 [cpus(web){reserved}:1;disk(web){reserved, volume v1}:20]
           a1 <- registered as m1-A0001
           a1 <- layout #8 [cpus(web){reserved}:1;disk(web){reserved, volume v1}:20] created v1
           f1 <- offers o2 a1 cpus{allocated to web}:3;disk{allocated to web}:80;mem{allocated to web}:64",
    );
}

#[test]
fn a_volume_that_is_being_destroyed_is_not_adopted() {
    check(
        "> 0ms level 3
         > 0ms a1 registers cpus:4;mem:64;disk:100 has=disk(web!)#v1,20
           propose admit a1
           propose lay out a1 #1 [disk(web){reserved, volume v1}:20]
           a1 <- registered as m1-A0001
           a1 <- layout #1 [disk(web){reserved, volume v1}:20] created v1
         > 1ms operator has a1 destroy:disk(web!)#v1,20
           propose lay out a1 #2 [disk(web){reserved}:20] without [disk(web){reserved, volume v1}:20]
           a1 <- layout #2 [disk(web){reserved}:20] without [disk(web){reserved, volume v1}:20]
           answer accepted
         > 2ms a1 registers has=disk(web!)#v1,20 version=1
           close a1
           a1 <- registered as m1-A0001
           a1 <- layout #2 [disk(web){reserved}:20] without [disk(web){reserved, volume v1}:20]",
    );
}

#[test]
fn a_layout_that_is_older_than_the_agents_gets_a_newer_version() {
    check(
        "> 0ms level 3
         > 0ms a1 registers cpus:4;mem:64;disk:100 has=disk(web!)#v1,20
           propose admit a1
           propose lay out a1 #1 [disk(web){reserved, volume v1}:20]
           a1 <- registered as m1-A0001
           a1 <- layout #1 [disk(web){reserved, volume v1}:20] created v1
         > 1ms a1 registers has=disk(web!)#v1,20 version=9
           close a1
           propose lay out a1 #10 [disk(web){reserved, volume v1}:20]
           a1 <- registered as m1-A0001
           a1 <- layout #10 [disk(web){reserved, volume v1}:20] created v1",
    );
}

#[test]
fn a_volume_is_stranded_until_it_fits() {
    check(
        "> 0ms level 3
         > 0ms a1 registers cpus:4;mem:64;disk:100
           propose admit a1
           a1 <- registered as m1-A0001
         > 1ms operator has a1 reserve:disk(db!),90
           propose lay out a1 #1 [disk(db){reserved}:90]
           a1 <- layout #1 [disk(db){reserved}:90]
           answer accepted
         > 2ms a1 registers has=disk(web!)#v1,20 version=1
           close a1
           a1 <- registered as m1-A0001
           a1 <- layout #1 [disk(db){reserved}:90]
         > problems
           VolumeStranded: disk(web){reserved, volume v1}:20
         > 3ms operator has a1 unreserve:disk(db!),10
           propose lay out a1 #2 [disk(db){reserved}:80]
           a1 <- layout #2 [disk(db){reserved}:80]
           answer accepted
         > 4ms a1 applies
           close a1
         > 5ms a1 registers has=disk(web!)#v1,20 version=2
           propose lay out a1 #3 [disk(db){reserved}:80;disk(web){reserved, volume v1}:20]
           a1 <- registered as m1-A0001
           a1 <- layout #3 [disk(db){reserved}:80;disk(web){reserved, volume v1}:20] created v1
         > problems
         > 6ms a1 registers cpus:4;mem:64;disk:10 has=disk(web!)#v1,20 version=3
           close a1
           propose update a1 cpus:4;disk:10;mem:64
           a1 <- registered as m1-A0001
           a1 <- layout #3 [disk(db){reserved}:80;disk(web){reserved, volume v1}:20] created v1
         > problems
           VolumeStranded: disk(web){reserved, volume v1}:20",
    );
}

#[test]
fn a_created_volume_is_recorded_until_it_is_destroyed() {
    check(
        "> 0ms level 3
         > 0ms a1 registers cpus:4;mem:64;disk:100
           propose admit a1
           a1 <- registered as m1-A0001
         > 1ms operator has a1 reserve:disk(web!),20
           propose lay out a1 #1 [disk(web){reserved}:20]
           a1 <- layout #1 [disk(web){reserved}:20]
           answer accepted
         > 2ms operator has a1 create:disk(web!)#v1,20
           propose lay out a1 #2 [disk(web){reserved, volume v1}:20]
           a1 <- layout #2 [disk(web){reserved, volume v1}:20]
           answer accepted
         > 3ms a1 applies created=v1
           propose lay out a1 #2 [disk(web){reserved, volume v1}:20]
         > 4ms a1 applies created=v1
         > 5ms a1 registers
           close a1
           a1 <- registered as m1-A0001
           a1 <- layout #2 [disk(web){reserved, volume v1}:20] created v1
         > 6ms operator has a1 destroy:disk(web!)#v1,20
           propose lay out a1 #3 [disk(web){reserved}:20] without [disk(web){reserved, volume v1}:20]
           a1 <- layout #3 [disk(web){reserved}:20] without [disk(web){reserved, volume v1}:20]
           answer accepted
         > 7ms operator has a1 create:disk(web!)#v1,20
           propose lay out a1 #4 [disk(web){reserved, volume v1}:20] without [disk(web){reserved, volume v1}:20]
           a1 <- layout #4 [disk(web){reserved, volume v1}:20] without [disk(web){reserved, volume v1}:20]
           answer accepted",
    );
}

#[test]
fn frameworks_learn_of_the_tasks_of_an_agent_that_the_registry_lacked() {
    check(
        "> given 0ms f1 subscribes
         > 1ms a1 registers cpus:1 tasks=f1/t1:RUNNING:cpus,1
           propose admit a1
           a1 <- registered as m1-A0001
           f1 <- update t1 RUNNING on a1 (agent_reregistered): the agent has reregistered",
    );
}

#[test]
fn a_restored_reservation_loses_the_ports_that_tasks_use_without_it() {
    check(
        "> 0ms level 3
         > given 0ms f1 subscribes roles=web
         > 0ms a1 registers cpus:4;mem:64;ports:[1-4]
           propose admit a1
           a1 <- registered as m1-A0001
           f1 <- offers o1 a1 cpus{allocated to web}:4;mem{allocated to web}:64;ports{allocated to web}:[1-4]
         > 1ms operator has a1 reserve:ports(db!),[1-3]
           f1 <- rescind o1
           propose lay out a1 #1 [ports(db){reserved}:[1-3]]
           f1 <- offers o2 a1 cpus{allocated to web}:4;mem{allocated to web}:64;ports{allocated to web}:[4-4]
           a1 <- layout #1 [ports(db){reserved}:[1-3]]
           answer accepted
         > 2ms a1 registers has= version=7 tasks=f1/t1:RUNNING:ports(web!),[1-1]+f1/t2:RUNNING:ports,[2-2]
           f1 <- rescind o2
           close a1
           propose lay out a1 #8 [ports(db){reserved}:[3-3];ports(web){reserved}:[1-1]]
           a1 <- registered as m1-A0001
           a1 <- layout #8 [ports(db){reserved}:[3-3];ports(web){reserved}:[1-1]]
           f1 <- offers o3 a1 cpus{allocated to web}:4;mem{allocated to web}:64;ports{allocated to web}:[4-4]",
    );
}
