//! Tests of CPU, memory, pid and file system isolation.

use std::time::Instant;

use proffer_agent::container::cgroups::UpdateOutcome;
use proffer_agent::container::containerizer::{ContainerId, Limit, Resources};

use crate::containerizer::host::{Host, UID, on_host, until};

const PORT: u16 = 20_110;

#[test]
fn the_cpu_quota_holds_and_can_be_changed() {
    on_host("cpu", async |host| {
        let mut spec = host.shell("c", "while :; do :; done");
        spec.resources.cpus_thousandths = 100;
        host.launch(&spec).await;
        measure_cpu(&host, 0.1).await;
        let resources = Resources {
            cpus_thousandths: 500,
            ..spec.resources.clone()
        };
        host.containerizer().update(&spec.id, &resources).await.unwrap();
        measure_cpu(&host, 0.5).await;
        host.containerizer().destroy(&spec.id).unwrap();
        host.wait("c").await;
        host.finish().await;
    });
}

#[test]
fn revocable_cpus_have_minimal_weight() {
    on_host("lent", async |host| {
        for (name, revocable) in [("firm", 0), ("lent", 1000)] {
            let mut spec = host.shell(name, "sleep 1000");
            spec.resources.cpus_thousandths = 1000;
            spec.resources.cpus_revocable_thousandths = revocable;
            host.launch(&spec).await;
        }
        let weight = |name: &str| {
            let files = host.cgroup_roots().into_iter();
            let files = files.flat_map(|root| ["cpu.shares", "cpu.weight"].map(|file| root.join(name).join(file)));
            let found = files.filter_map(|file| std::fs::read_to_string(file).ok()).next();
            found.expect("a weight").trim().parse::<u64>().unwrap()
        };
        let (firm, lent) = (weight("firm"), weight("lent"));
        assert!(matches!((firm, lent), (1024, 10) | (100, 1)), "{firm} and {lent}");
        for name in ["firm", "lent"] {
            host.containerizer().destroy(&ContainerId(name.into())).unwrap();
            host.wait(name).await;
        }
        host.finish().await;
    });
}

/// Measures over 20 quota periods. A busy machine can only lower the result.
async fn measure_cpu(host: &Host, quota: f64) {
    let id = ContainerId("c".into());
    let usage = || host.containerizer().usage(&id).unwrap();
    // Runtime left from the old quota is used up after two periods.
    let settled = usage().cpu_periods.unwrap() + 2;
    until(
        || (usage().cpu_periods.unwrap() >= settled).then_some(()),
        "the quota settles",
    )
    .await;
    let (start, before) = (Instant::now(), usage());
    let end = before.cpu_periods.unwrap() + 20;
    let after = until(
        || Some(usage()).filter(|usage| usage.cpu_periods.unwrap() >= end),
        "periods pass",
    )
    .await;
    let used = (after.cpu_usec.unwrap() - before.cpu_usec.unwrap()) as f64 / 1e6;
    let share = used / start.elapsed().as_secs_f64();
    eprintln!("quota {quota}: used {share:.3} of a CPU");
    assert!(share > 0.0 && share < quota * 1.2, "quota {quota}, used {share}");
    assert!(after.cpu_user_usec.is_some() && after.cpu_system_usec.is_some());
}

#[test]
fn running_out_of_memory_ends_the_whole_container_and_is_told() {
    on_host("memory", async |host| {
        let script = format!("sleep 1000 & {} & wait; sleep 1000; :", host.payload("c", "memory"));
        let mut spec = host.shell("c", &script);
        spec.resources.memory_bytes = 48 << 20;
        let exit = host.run(&spec).await;
        let oom = exit.oom.unwrap_or_else(|| panic!("{exit:?}: {}", host.output("c")));
        assert_eq!(oom.limit_bytes, 48 << 20);
        assert!(oom.used_bytes > 40 << 20 && oom.used_bytes <= 48 << 20, "{oom:?}");
        assert_eq!((exit.code, exit.signal), (None, Some(9)));
        host.finish().await;
    });
}

#[test]
fn the_memory_limit_can_be_changed() {
    on_host("memory update", async |host| {
        let spec = host.program("c", &["sleep", "1000"]);
        host.launch(&spec).await;
        let limit = || host.containerizer().usage(&spec.id).unwrap().memory_limit_bytes;
        assert_eq!(limit(), Some(256 << 20));
        for memory_limit in [Limit::At(512 << 20), Limit::At(64 << 20)] {
            let resources = Resources {
                memory_limit,
                ..spec.resources.clone()
            };
            host.containerizer().update(&spec.id, &resources).await.unwrap();
            assert_eq!(Some(memory_limit), limit().map(Limit::At));
        }
        host.containerizer().destroy(&spec.id).unwrap();
        host.finish().await;
    });
}

#[test]
fn a_limit_below_what_is_used_ends_nobody_and_holds_back_no_other_change() {
    on_host("memory in use", async |host| {
        let hold = host.payload("c", "hold 100");
        let script = format!("{hold}; {}; sleep 1000", host.payload("c", &format!("bind {PORT}")));
        let mut spec = host.shell("c", &script);
        spec.resources.memory_bytes = 192 << 20;
        host.launch(&spec).await;
        host.output_with("c", "holding\n").await;
        let less = Resources {
            memory_bytes: 64 << 20,
            memory_limit: Limit::At(64 << 20),
            ports: vec![PORT..=PORT],
            ..spec.resources.clone()
        };
        let changed = host.containerizer().update(&spec.id, &less).await.unwrap();
        assert_eq!(changed, UpdateOutcome::Partial);
        let limit = || host.containerizer().usage(&spec.id).unwrap().memory_limit_bytes;
        assert!(limit() > Some(100 << 20) && limit() <= Some(192 << 20), "{:?}", limit());
        std::fs::write(host.sandbox("c").join("go"), "").unwrap();
        host.output_with("c", &format!("tcp4 {PORT} ok\n")).await;
        // It has freed the memory.
        let changed = host.containerizer().update(&spec.id, &less).await.unwrap();
        assert_eq!((changed, limit()), (UpdateOutcome::Complete, Some(64 << 20)));
        host.containerizer().destroy(&spec.id).unwrap();
        host.finish().await;
    });
}

#[test]
fn a_pod_may_get_less_than_a_container_has_that_is_still_there() {
    on_host("pod", async |host| {
        let pod = ContainerId("p".into());
        let hold = |cpus_thousandths| {
            let resources = Resources {
                cpus_thousandths,
                memory_bytes: 256 << 20,
                ..Resources::default()
            };
            host.containerizer().upsert_pod_blocking(&pod, &resources)
        };
        hold(2000).unwrap();
        let spec = host.program("p.c", &["sleep", "1000"]);
        host.launch(&spec).await;
        hold(500).unwrap();
        host.containerizer().destroy(&spec.id).unwrap();
        host.wait("p.c").await;
        host.containerizer().forget(&spec.id).await.unwrap();
        host.containerizer().forget_pod_blocking(&pod).unwrap();
        host.finish().await;
    });
}

#[test]
fn a_fork_bomb_is_contained() {
    on_host("pids", async |host| {
        let mut spec = host.shell("c", "for n in 1 2 3 4 5 6 7 8; do sleep 1000 & done; echo all of them");
        spec.resources.pids_max = Some(5);
        let exit = host.run(&spec).await;
        assert!(
            exit.code != Some(0) && !host.output("c").contains("all of them"),
            "{exit:?} {}",
            host.output("c")
        );
        host.finish().await;
    });
}

#[test]
fn tmp_dev_and_the_processes_are_its_own() {
    on_host("filesystem", async |host| {
        let secret = std::env::temp_dir().join(format!("proffer-test-secret-{}", std::process::id()));
        std::fs::write(&secret, "secret").unwrap();
        // Names that are unique on the host.
        let [in_tmp, in_shm] = ["/tmp", "/dev/shm"].map(|at| format!("{at}/proffer-test-own-{}", std::process::id()));
        let script = format!(
            "[ -e {} ] && echo sees the host; echo x > {in_tmp} && echo writes; ls -d /proc/[0-9]*; \
             echo pid $$; ls /dev; echo y > /dev/null && echo z > {in_shm} && head -c 3 /dev/zero | wc -c; \
             echo w > /dev/w; echo v > {}/v && cat v",
            secret.display(),
            host.sandbox("c").display(),
        );
        let exit = host.run(&host.shell("c", &script)).await;
        std::fs::remove_file(&secret).unwrap();
        let output = host.output("c");
        assert_eq!(exit.code, Some(0), "{output}");
        assert!(
            !output.contains("sees the host") && output.contains("writes"),
            "{output}"
        );
        assert!(
            output.contains("/proc/1\n/proc/2\n") && output.contains("pid 2\n"),
            "{output}"
        );
        assert!(
            output.contains("urandom") && !output.contains("vda") && !output.contains("kmsg"),
            "{output}"
        );
        assert!(output.contains("\n3\n") && output.contains("v\n"), "{output}");
        assert!(output.contains("/dev/w"), "the shell complains: {output}");
        for path in [in_tmp, in_shm] {
            assert!(!std::path::Path::new(&path).exists(), "{path} is the host's");
        }
        host.finish().await;
    });
}

#[test]
fn nobody_has_a_capability_and_groups_are_the_given_ones() {
    on_host("capabilities", async |host| {
        for (id, uid) in [("nobody", UID), ("root", 0)] {
            let mut spec = host.shell(id, "cat /proc/self/status; umask");
            spec.user.uid = uid;
            spec.user.gid = 7;
            spec.user.groups = vec![7, 70_000, 12];
            spec.root_allowed = true;
            std::os::unix::fs::chown(host.sandbox(id), Some(uid), Some(7)).unwrap();
            assert_eq!(host.run(&spec).await.code, Some(0));
            let output = host.output(id);
            let field = |name: &str| -> Vec<&str> {
                let line = output
                    .lines()
                    .find_map(|line| line.strip_prefix(name))
                    .unwrap_or_default();
                line.split_whitespace().collect()
            };
            for set in ["CapInh:", "CapPrm:", "CapEff:", "CapBnd:", "CapAmb:"] {
                assert_eq!(field(set), ["0000000000000000"], "{id} {set}");
            }
            assert_eq!(field("NoNewPrivs:"), ["1"]);
            assert_eq!(field("Uid:"), vec![uid.to_string(); 4]);
            assert_eq!(field("Gid:"), ["7"; 4]);
            assert_eq!(field("Groups:"), ["7", "12", "70000"]);
            assert_eq!(
                (field("SigBlk:"), field("SigIgn:")),
                (vec!["0000000000000000"], vec!["0000000000000000"])
            );
            assert!(output.ends_with("0022\n"), "{output}");
        }
        host.finish().await;
    });
}

#[test]
fn not_even_root_in_a_container_writes_control_files() {
    on_host("control files", async |host| {
        let roots: Vec<_> = host
            .cgroup_roots()
            .iter()
            .map(|root| root.display().to_string())
            .collect();
        let script = format!(
            "for root in {}; do [ -e $root ] && echo neighbours; done; cd /sys/fs/cgroup/pids || cd /sys/fs/cgroup; \
             mkdir new && echo made; echo 2 > cgroup.procs && echo moved; \
             echo 9999 > pids.max && echo raised; [ -e pids.max ] && echo seen; \
             echo x > /proc/sys/kernel/core_pattern && echo pattern; echo x > /proc/sysrq-trigger && echo trigger; \
             mount -t tmpfs x /mnt && echo mounted; mknod /tmp/n b 8 0 && echo device; \
             cat /proc/1/environ > /dev/null && echo supervisor; kill -9 1; echo end",
            roots.join(" ")
        );
        let mut spec = host.shell("c", &script);
        (spec.user.uid, spec.user.gid, spec.root_allowed) = (0, 0, true);
        std::os::unix::fs::chown(host.sandbox("c"), Some(0), Some(0)).unwrap();
        assert_eq!(host.run(&spec).await.code, Some(0));
        let out = std::fs::read_to_string(host.sandbox("c").join("stdout")).unwrap();
        assert_eq!(out, "seen\nend\n", "{}", host.output("c"));
        host.finish().await;
    });
}
