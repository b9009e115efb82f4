//! Copies of an agent's work directory.

use super::check;

#[test]
fn a_copy_is_refused_once_the_original_proves_to_be_alive() {
    check(
        "> 0ms a1 registers cpus:4;mem:64 boot=b1 starts=1 journal=new
           propose admit a1
           a1 <- registered as m1-A0001
         > 1ms a1 registers boot=b1 starts=1
           close a1
           a1 <- registered as m1-A0001
         > 2ms a1 registers boot=b2 starts=1+2
           a1 <- ping 1
           close a1
         > 3ms a1 registers boot=b2 starts=1+2
           close a1
         > problems
         > 4ms a1 pongs attached
         > 5ms a1 registers boot=b2 starts=1+2
           a1 <- rejected as a copy: this work directory is a copy of agent m1-A0001, which runs at a1:5051
           close a1
         > problems
           Cloned: a1
         > 21000ms tick
           a1 <- ping 2
         > problems",
    );
}

#[test]
fn a_rebooted_agent_is_admitted_once_its_dead_connection_closes() {
    check(
        "> 0ms a1 registers cpus:4;mem:64 boot=b1 starts=1 journal=new
           propose admit a1
           a1 <- registered as m1-A0001
         > 1ms a1 registers boot=b2 starts=1+2
           a1 <- ping 1
           close a1
         > 2ms a1 disconnects attached
         > 3ms a1 registers boot=b2 starts=1+2
           propose update a1 cpus:4;mem:64
           a1 <- registered as m1-A0001",
    );
}

#[test]
fn a_refused_copy_stays_refused_without_the_original() {
    check(
        "> 0ms a1 registers cpus:4;mem:64 boot=b1 starts=1 journal=new
           propose admit a1
           a1 <- registered as m1-A0001
         > 1ms a1 disconnects
         > 2ms a1 registers boot=b3 starts=1+2+3 journal=copy
           a1 <- rejected as a copy: this work directory was refused, because another machine has a copy of it
           close a1
         > 3ms operator gone a1
           propose gone a1
           answer accepted
         > 4ms a1 registers boot=b3 starts=1+2+3 journal=copy
           a1 <- rejected as a copy: this work directory was refused, because another machine has a copy of it
           close a1",
    );
}

#[test]
fn an_old_copy_is_refused_until_it_gets_a_new_journal() {
    check(
        "> 0ms a1 registers cpus:4;mem:64 boot=b1 starts=1 journal=new
           propose admit a1
           a1 <- registered as m1-A0001
         > 1ms a1 disconnects
         > 2ms a1 registers boot=b1 starts=1+2
           propose update a1 cpus:4;mem:64
           a1 <- registered as m1-A0001
         > 3ms a1 disconnects
         > 4ms a1 registers boot=b2 starts=1+3
           a1 <- rejected as a copy: agent m1-A0001 has registered from another copy of this work directory since this one was last used
           close a1
         > 5ms a1 registers boot=b2 starts=4 journal=new
           propose update a1 cpus:4;mem:64
           a1 <- registered as m1-A0001
         > 6ms a1 disconnects
         > 7ms a1 registers boot=b1 starts=1+2+5
           a1 <- rejected as a copy: agent m1-A0001 has registered from another copy of this work directory since this one was last used
           close a1",
    );
}
