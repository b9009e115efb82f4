//! Tests of confinement: capabilities, rlimits, Landlock and seccomp.

use std::fs;
use std::os::unix::fs::{PermissionsExt, chown};

use proffer_agent::container::containerizer::{Config, Containerizer, Error, ISOLATORS, Policy, ResourceLimit};
use proffer_agent::container::isolators;

use crate::containerizer::host::{Host, block_on, on_host};

const NET_RAW: u64 = 1 << 13;
const CHOWN: u64 = 1;
/// `RLIMIT_NOFILE`.
const OPEN_FILES: u32 = 7;

fn with_policy<F: Future<Output = ()>>(test: &str, policy: Policy, run: impl FnOnce(Host) -> F) {
    if let Some(host) = Host::with_policy("/tmp", test, policy) {
        block_on(run(host));
    }
}

#[test]
fn a_container_has_the_capabilities_that_it_asks_for_where_they_are_allowed() {
    let policy = Policy {
        capabilities: NET_RAW | CHOWN,
        ..Policy::default()
    };
    with_policy("capabilities", policy, async |host| {
        for (id, uid) in [("user", 65534), ("root", 0)] {
            let mut spec = host.shell(id, "grep ^Cap /proc/self/status; chown 7:7 owned && echo owns");
            (spec.user.uid, spec.root_allowed) = (uid, true);
            (spec.confinement.effective, spec.confinement.bounding) = (CHOWN, NET_RAW | CHOWN);
            fs::write(host.sandbox(id).join("owned"), "").unwrap();
            host.run(&spec).await;
            let output = host.output(id);
            for set in ["CapPrm", "CapEff", "CapAmb"] {
                assert!(
                    output.contains(&format!("{set}:\t{CHOWN:016x}")),
                    "{id} {set}: {output}"
                );
            }
            assert!(
                output.contains(&format!("CapBnd:\t{:016x}", NET_RAW | CHOWN)),
                "{output}"
            );
            assert!(output.contains("owns"), "{output}");
        }
        let mut spec = host.shell("plain", "grep ^Cap /proc/self/status");
        host.run(&spec).await;
        assert_eq!(host.output("plain").matches("0000000000000000").count(), 5);
        spec.id.0 = "greedy".into();
        spec.confinement.bounding = 1 << 21;
        let refused = host.containerizer().launch(&spec).await.unwrap_err();
        assert!(
            refused.reason.contains("SYS_ADMIN is not allowed for tasks"),
            "{refused}"
        );
        host.finish().await;
    });
}

#[test]
fn resource_limits_are_set_and_those_that_cannot_be_are_refused() {
    on_host("rlimits", async |host| {
        let mut spec = host.shell("c", "ulimit -Sn; ulimit -Hn");
        let limit = |soft, hard| ResourceLimit {
            resource: OPEN_FILES,
            soft,
            hard,
        };
        spec.confinement.rlimits = vec![limit(32, 64)];
        host.run(&spec).await;
        assert_eq!(host.output("c"), "32\n64\n");
        spec.id.0 = "refused".into();
        spec.confinement.rlimits = vec![limit(32, u64::MAX - 1)];
        let refused = host.containerizer().launch(&spec).await.unwrap_err();
        assert!(
            refused.reason.contains("RLMT_NOFILE: the hard limit must be at most"),
            "{refused}"
        );
        host.finish().await;
    });
}

#[test]
fn files_change_where_they_may_and_nowhere_else() {
    let name = format!("/var/tmp/proffer-test-landlock-{}", std::process::id());
    let open = |path: &str| {
        fs::create_dir_all(path).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o777)).unwrap();
    };
    let (closed, added) = (format!("{name}/closed"), format!("{name}/added"));
    open(&closed);
    open(&added);
    fs::write(format!("{closed}/file"), "text").unwrap();
    fs::set_permissions(format!("{closed}/file"), fs::Permissions::from_mode(0o666)).unwrap();
    let policy = Policy {
        writable: vec![added.clone().into()],
        ..Policy::default()
    };
    with_policy("landlock", policy, async |host| {
        if !host.enforces("landlock") {
            return host.finish().await;
        }
        for (id, uid) in [("user", 65534), ("root", 0)] {
            let script = format!(
                "cat {closed}/file; echo x > {closed}/new && echo made; echo x >> {closed}/file && echo wrote; \
                 mkdir {closed}/directory && echo directory; rm {closed}/file && echo removed; \
                 mv {added}/nothing {closed}/ ; ln -s x {closed}/link && echo linked; \
                 mkdir a b && echo y > a/f && mv a/f b/f && cat b/f && echo z > /tmp/t && mv /tmp/t t && \
                 echo w > /dev/shm/w && echo v > /dev/null && echo u > {added}/{id} && echo 5 > /proc/self/oom_score_adj && \
                 rm -r a b && echo sandbox"
            );
            let mut spec = host.shell(id, &script);
            (spec.user.uid, spec.root_allowed) = (uid, true);
            chown(host.sandbox(id), Some(uid), None).unwrap();
            host.run(&spec).await;
            let out = fs::read_to_string(host.sandbox(id).join("stdout")).unwrap();
            assert_eq!(out, "texty\nsandbox\n", "{id}: {}", host.output(id));
            assert_eq!(fs::read_to_string(format!("{added}/{id}")).unwrap(), "u\n");
        }
        assert_eq!(fs::read_dir(&closed).unwrap().count(), 1);
        host.finish().await;
    });
    fs::remove_dir_all(name).unwrap();
}

#[test]
fn system_calls_of_no_use_are_denied() {
    let policy = Policy {
        unconfined: true,
        ..Policy::default()
    };
    with_policy("seccomp", policy, async |host| {
        if !host.enforces("seccomp") {
            return host.finish().await;
        }
        let script = |id: &str| {
            format!(
                "{}; unshare -U true && echo namespace; (echo a; echo b) | (read x; read y; echo $x$y); grep ^Seccomp: /proc/self/status",
                host.payload(id, "sockets")
            )
        };
        host.run(&host.shell("c", &script("c"))).await;
        let output = host.output("c");
        for passes in ["1 0", "2 0", "10 0", "16 0"] {
            assert!(output.contains(&format!("\n{passes} passes\n")), "{passes}: {output}");
        }
        for denied in ["2 132", "38 0", "40 0"] {
            assert!(output.contains(&format!("\n{denied} denied\n")), "{denied}: {output}");
        }
        assert!(
            !output.contains("namespace\n") && output.contains("Operation not permitted"),
            "{output}"
        );
        assert!(output.contains("\nab\n") && output.contains("Seccomp:\t2"), "{output}");
        let mut spec = host.shell("free", &script("free"));
        spec.confinement.unconfined = true;
        host.run(&spec).await;
        let output = host.output("free");
        assert!(!output.contains("denied") && output.contains("Seccomp:\t0"), "{output}");
        host.finish().await;
    });
}

/// The numbers come from the kernel's table, not from the filter's. Without the filter, each call would do nothing or
/// fail with another error than `EPERM`.
#[test]
#[cfg(target_arch = "x86_64")]
fn denied_calls_fail_by_the_filter_and_not_by_the_kernel() {
    const CALLS: [(&str, u32); 12] = [
        ("ustat", 136),
        ("sysfs", 139),
        ("mount", 165),
        ("umount2", 166),
        ("quotactl", 179),
        ("clock_settime", 227),
        ("add_key", 248),
        ("request_key", 249),
        ("keyctl", 250),
        ("setns", 308),
        ("pidfd_getfd", 438),
        ("file_setattr", 469),
    ];
    let policy = Policy {
        unconfined: true,
        ..Policy::default()
    };
    with_policy("calls", policy, async |host| {
        if !host.enforces("seccomp") {
            return host.finish().await;
        }
        let tries = CALLS.map(|(name, number)| {
            format!("syscall({number}, -1, -1, -1, -1, -1, -1) < 0 and $! == 1 and print '{name} ';")
        });
        let all = CALLS.map(|(name, _)| format!("{name} ")).concat();
        for (id, unconfined, denied) in [("confined", false, &*all), ("free", true, "")] {
            let mut spec = host.program(id, &["perl", "-e", &tries.concat()]);
            spec.confinement.unconfined = unconfined;
            assert_eq!(host.run(&spec).await.code, Some(0), "{}", host.output(id));
            assert_eq!(host.output(id), denied, "{id}");
        }
        host.finish().await;
    });
}

#[test]
fn a_task_traces_its_own_processes_but_not_its_supervisor_or_another_task() {
    for (disabled, traced) in [
        (&[][..], "child "),
        (&["landlock"], "child "),
        (&["namespaces"], "child "),
        (&["landlock", "namespaces"], ""),
    ] {
        let disable = |config: &mut Config| config.isolation.retain(|name| !disabled.contains(&name.as_str()));
        let Some(host) = Host::configured("/tmp", "tracing", disable) else {
            return;
        };
        block_on(async {
            if !host.enforces("seccomp") || (disabled == ["namespaces"] && !host.enforces("landlock")) {
                return host.finish().await;
            }
            let neighbour = host.program("other", &["sleep", "1000"]);
            let other = host.launch(&neighbour).await;
            let script = format!(
                "sub trace {{ syscall({}, {}, $_[1] + 0, 0, 0) == 0 and print qq($_[0] ) }} \
                 $child = fork or exec 'sleep', 1000; \
                 trace('child', $child); trace('supervisor', getppid); trace('other', {other})",
                libc::SYS_ptrace,
                libc::PTRACE_SEIZE
            );
            let exit = host.run(&host.program("c", &["perl", "-e", &script])).await;
            assert_eq!((exit.code, &*host.output("c")), (Some(0), traced), "{disabled:?}");
            host.containerizer().destroy(&neighbour.id).unwrap();
            host.wait("other").await;
            host.finish().await;
        });
    }
}

#[test]
fn a_program_that_asks_its_supervisor_to_trace_it_keeps_running() {
    on_host("trace me", async |host| {
        let script = format!(
            "syscall({}, 0, 0, 0, 0) == 0 or die; exec 'sh', '-c', 'exit 7'",
            libc::SYS_ptrace
        );
        assert_eq!(
            host.run(&host.program("c", &["perl", "-e", &script])).await.code,
            Some(7)
        );
        host.finish().await;
    });
}

#[test]
fn a_task_can_read_the_state_of_the_clock() {
    on_host("clock", async |host| {
        // A zeroed `struct timex` changes nothing.
        let script = format!(
            r#"$t = "\0" x 512; syscall({}, $t) >= 0 or die $!; $t = "\0" x 512; syscall({}, 0, $t) >= 0 or die $!"#,
            libc::SYS_adjtimex,
            libc::SYS_clock_adjtime
        );
        let spec = host.program("clock", &["perl", "-e", &script]);
        assert_eq!(host.run(&spec).await.code, Some(0), "{}", host.output("clock"));
        host.finish().await;
    });
}

#[test]
fn every_isolator_says_what_enforces_it_and_what_is_left_out_is_warned_of() {
    on_host("notes", async |host| {
        let names: Vec<_> = host.notes().iter().map(|note| note.isolator).collect();
        assert_eq!(names, ISOLATORS);
        assert!(host.notes().iter().all(|note| !note.text.is_empty()));
        let config = Config {
            runtime_dir: host.directory().join("other"),
            cgroup_root: format!("{}-other", host.config().cgroup_root),
            isolation: vec!["cpu".into(), "user".into()],
            ..host.config().clone()
        };
        let (other, notes) = Containerizer::open(config).unwrap();
        let enforced: Vec<_> = notes.iter().filter(|note| note.enforced).collect();
        let names: Vec<_> = enforced.iter().map(|note| note.isolator).collect();
        assert_eq!((names, notes.len()), (vec!["cpu", "user"], ISOLATORS.len()));
        assert!(enforced[0].text.starts_with("cgroup v"), "{:?}", enforced[0]);
        let out = notes.iter().find(|note| note.isolator == "memory").unwrap();
        assert_eq!(out.text, "switched off by --isolation");
        drop(other);
        host.finish().await;
    });
}

#[test]
fn open_files_are_as_many_as_the_agent_was_started_with_unless_a_task_says_otherwise() {
    const STARTED_WITH: &str = "PROFFER_TEST_OPEN_FILES";
    if std::env::var_os(STARTED_WITH).is_some() {
        return on_host("open files", async |host| {
            host.run(&host.shell("c", "ulimit -Sn; ulimit -Hn")).await;
            assert_eq!(host.output("c"), "700\n900\n");
            let own = rustix::process::getrlimit(rustix::process::Resource::Nofile);
            assert_eq!((own.current, own.maximum), (Some(900), Some(900)));
            host.finish().await;
        });
    }
    // In a separate process, because the limit is per process.
    let name =
        "containerizer::confinement::open_files_are_as_many_as_the_agent_was_started_with_unless_a_task_says_otherwise";
    let output = std::process::Command::new("sh")
        .args([
            "-c",
            "ulimit -Sn 700 && ulimit -Hn 900 && exec \"$0\" --exact \"$1\" --nocapture",
        ])
        .arg(std::env::current_exe().unwrap())
        .arg(name)
        .env(STARTED_WITH, "1")
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && text.contains("ok. 1 passed"), "{text}");
}

#[test]
fn what_the_agent_itself_cannot_do_is_refused_at_start() {
    on_host("unenforceable", async |host| {
        let own = fs::read_to_string("/proc/self/status").unwrap();
        let own = own.lines().find_map(|line| line.strip_prefix("CapPrm:")).unwrap();
        let own = u64::from_str_radix(own.trim(), 16).unwrap();
        let Some(missing) = (0..41).find(|number| own >> number & 1 == 0) else {
            proffer_skip::skip!("the agent has every capability");
            return host.finish().await;
        };
        let config = Config {
            runtime_dir: host.directory().join("other"),
            cgroup_root: format!("{}-other", host.config().cgroup_root),
            policy: Policy {
                capabilities: 1 << missing,
                ..Policy::default()
            },
            ..host.config().clone()
        };
        let error = Containerizer::open(config).unwrap_err();
        assert!(
            matches!(&error, Error::Isolation(isolators::Error::Unenforceable { isolator: "capabilities", reason }) if reason.contains("itself")),
            "{error}"
        );
        host.finish().await;
    });
}
