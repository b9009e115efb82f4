//! Tests of the CPU priority of batch containers. They call `adjust` in place of the agent's timer.

use proffer_agent::container::cgroups::UpdateOutcome;
use proffer_agent::container::containerizer::{ContainerId, ContainerSpec, Limit};
use proffer_skip::wait::Wait;
use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_getcpu, sched_setaffinity};

use crate::containerizer::host::{Host, on_host};

const BURN: &str = "ulimit -t 60; while :; do :; done";
const WAIT: Wait = Wait::up_to(std::time::Duration::from_secs(60)).every_ms(200);

#[derive(Debug, PartialEq)]
enum Priority {
    Idle,
    /// The weight, in thousandths of a CPU.
    Weight(u64),
}

#[test]
fn starved_containers_and_pods_get_their_weights_back() {
    on_host("starved", async |host| {
        if !has_cpu_idle(&host) {
            return;
        }
        let mut service = host.shell("service", BURN);
        service.resources.cpus_limit = Limit::Unlimited;
        let small = batch(&host, "small", BURN, 250);
        let member = batch(&host, "pod.large", BURN, 750);
        let pod = ContainerId("pod".into());
        host.containerizer()
            .upsert_pod_blocking(&pod, &member.resources)
            .unwrap();

        let mut one_cpu = CpuSet::new();
        one_cpu.set(sched_getcpu());
        for spec in [&service, &small, &member] {
            let pid = host.launch(spec).await;
            sched_setaffinity(Pid::from_raw(pid.cast_signed()), &one_cpu).unwrap();
        }
        assert_eq!(priority(&host, "service"), Priority::Weight(1000));
        assert_eq!(priority(&host, "small"), Priority::Idle);

        WAIT.blocking("the normal weights", || {
            host.containerizer().batch_priority().unwrap().adjust(2.0);
            ["small", "pod", "pod/large"].map(|cgroup| priority(&host, cgroup)) == [250, 750, 750].map(Priority::Weight)
        });
        // A new container does not have to starve first.
        host.launch(&batch(&host, "late", "exec sleep 1000", 500)).await;
        assert_eq!(priority(&host, "late"), Priority::Weight(500));

        for id in host.containerizer().containers() {
            host.containerizer().destroy(&id).unwrap();
        }
        host.wait("pod.large").await;
        host.containerizer().forget(&member.id).await.unwrap();
        host.containerizer().forget_pod_blocking(&pod).unwrap();
        host.finish().await;
    });
}

#[test]
fn an_idle_container_can_be_resized_and_stop_being_batch_work() {
    on_host("resized", async |host| {
        if !has_cpu_idle(&host) {
            return;
        }
        let mut spec = batch(&host, "c", "exec sleep 1000", 250);
        host.launch(&spec).await;
        spec.resources.cpus_thousandths = 500;
        for (is_batch, expected) in [(true, Priority::Idle), (false, Priority::Weight(500))] {
            spec.resources.is_batch = is_batch;
            let outcome = host.containerizer().update(&spec.id, &spec.resources).await;
            assert_eq!(outcome.unwrap(), UpdateOutcome::Complete);
            assert_eq!(priority(&host, "c"), expected);
        }
        host.containerizer().destroy(&spec.id).unwrap();
        host.finish().await;
    });
}

fn batch(host: &Host, id: &str, script: &str, cpus_thousandths: u64) -> ContainerSpec {
    let mut spec = host.shell(id, script);
    spec.resources.cpus_thousandths = cpus_thousandths;
    spec.resources.is_batch = true;
    spec
}

fn has_cpu_idle(host: &Host) -> bool {
    let has_file = read(host, "", "cpu.idle").is_some();
    if !has_file {
        proffer_skip::skip!("the kernel has no cpu.idle");
    }
    has_file
}

fn priority(host: &Host, cgroup: &str) -> Priority {
    if read(host, cgroup, "cpu.idle") == Some(1) {
        return Priority::Idle;
    }
    let v1 = read(host, cgroup, "cpu.shares").map(|shares| shares * 1000 / 1024);
    let v2 = read(host, cgroup, "cpu.weight").map(|weight| weight * 10);
    Priority::Weight(v1.or(v2).expect("a weight"))
}

fn read(host: &Host, cgroup: &str, file: &str) -> Option<u64> {
    let mut roots = host.cgroup_roots().into_iter();
    let text = roots.find_map(|root| std::fs::read_to_string(root.join(cgroup).join(file)).ok())?;
    text.trim().parse().ok()
}
