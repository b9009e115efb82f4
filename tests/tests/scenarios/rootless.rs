//! `proffer dev`, `proffer demo` and the SDK's local cluster for a user without privileges.
//!
//! Root drops to `nobody`, with a home directory of the test's own. Any other user runs them as itself.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context as _, ensure};
use proffer::local::cgroups_left;
use proffer_agent::container::cgroups::parse_mounts;
use proffer_http::client::Request;
use proffer_proto::v1::TaskState;
use proffer_tests::cluster::{built, free_port};
use proffer_tests::{Cluster, DEADLINE, require_isolation, until};
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::Value;
use tokio::process::{Child, Command};

use crate::kill::command_lines;
use crate::successful;

const NOBODY: u32 = 65_534;

/// The home directory of an unprivileged user.
struct Home {
    path: PathBuf,
    uid: u32,
    program: PathBuf,
}

impl Home {
    fn new(name: &str) -> anyhow::Result<Self> {
        let uid = if geteuid().is_root() {
            NOBODY
        } else {
            geteuid().as_raw()
        };
        Self::of(uid, name)
    }

    fn of(uid: u32, name: &str) -> anyhow::Result<Self> {
        let path = PathBuf::from(format!("/var/tmp/proffer-test-{}-home-{name}", std::process::id()));
        fs::create_dir(&path)?;
        std::os::unix::fs::chown(&path, Some(uid), None)?;
        let program = built("proffer-under-test")?;
        Ok(Home { path, uid, program })
    }

    /// A command of the user, without the variables of a login session.
    fn command(&self, program: impl AsRef<Path>) -> Command {
        let mut command = Command::new(program.as_ref());
        command.env_clear().env("PATH", "/usr/bin:/bin").env("HOME", &self.path);
        command.current_dir(&self.path).stdin(Stdio::null());
        if self.uid != geteuid().as_raw() {
            command.uid(self.uid).gid(self.uid);
        }
        command
    }

    fn state(&self) -> PathBuf {
        self.path.join(".local/state/proffer/dev")
    }

    /// Returns a shell line that runs `proffer dev` until the returned FIFO is dropped.
    fn dev_line(&self) -> anyhow::Result<(String, File)> {
        let (home, program, port) = (self.path.display(), self.program.display(), free_port()?);
        let input = self.path.join("input");
        rustix::fs::mkfifoat(rustix::fs::CWD, &input, 0o644.into())?;
        fs::set_permissions(&input, fs::Permissions::from_mode(0o644))?;
        let line = format!(
            "cd {home}; HOME={home} {program} dev --listen 127.0.0.1:0 --ports {port}-{port} --resources \
             'cpus:2;mem:1024;disk:1024' --address-file address --until-eof <input 2>log; echo $? >status"
        );
        Ok((line, File::options().read(true).write(true).open(input)?))
    }

    fn has_user_namespaces(&self) -> impl Future<Output = bool> {
        let mut unshare = self.command("unshare");
        let status = unshare.args(["-Urpf", "--mount-proc", "true"]).status();
        async { status.await.is_ok_and(|status| status.success()) }
    }
}

/// A running `proffer dev`. It stops when this is dropped.
struct Dev {
    home: Home,
    input: File,
    master: String,
    /// Its output until it was ready.
    log: String,
}

impl Dev {
    /// Starts it on the host, in these cgroups.
    async fn start(home: Home, cgroups: &[PathBuf]) -> anyhow::Result<(Self, Child)> {
        let (line, input) = home.dev_line()?;
        let mut shell = home.command("sh");
        let mut shell = (shell.args(["-c", &format!("read _; {line}")]).stdin(Stdio::piped())).spawn()?;
        for cgroup in cgroups {
            fs::write(cgroup.join("cgroup.procs"), shell.id().context("it runs")?.to_string())?;
        }
        drop(shell.stdin.take());
        Ok((Self::ready(home, input).await?, shell))
    }

    async fn ready(home: Home, input: File) -> anyhow::Result<Self> {
        let read = |name: &str| fs::read_to_string(home.path.join(name));
        until("dev to start", async || {
            Ok(read("address").is_ok() || read("status").is_ok())
        })
        .await?;
        let log = read("log")?;
        let master = read("address").with_context(|| log.clone())?;
        Ok(Dev {
            home,
            input,
            master,
            log,
        })
    }

    /// The isolators in its one line about them.
    fn not_enforced(&self) -> anyhow::Result<Vec<&str>> {
        let lines = self.log.lines();
        let lines: Vec<&str> = (lines.filter_map(|line| line.strip_prefix("rootless: not enforced: "))).collect();
        ensure!(lines.len() == 1, "{}", self.log);
        Ok(lines[0].split('.').next().unwrap_or_default().split(", ").collect())
    }

    /// Runs a command of the cluster's user, who passes no credential.
    async fn proffer(&self, args: &[&str]) -> anyhow::Result<Output> {
        let mut command = self.home.command(&self.home.program);
        command.args(args).env("PROFFER_MASTER", &self.master);
        if self.home.uid == 0 {
            // The container has its own `/run`.
            let token = self.home.state().join("master/work/admin");
            command.env("PROFFER_CREDENTIAL", format!("@{}", token.display()));
        }
        let output = tokio::time::timeout(DEADLINE, command.kill_on_drop(true).output()).await;
        Ok(output.with_context(|| format!("{args:?}"))??)
    }

    async fn succeed(&self, args: &[&str]) -> anyhow::Result<String> {
        Ok(successful(args, self.proffer(args).await?)?.0)
    }

    async fn shell(&self, line: &str) -> anyhow::Result<String> {
        (self.succeed(&["run", "--cpus=0.1", "--mem=64MiB", "--", "sh", "-c", line])).await
    }

    /// The printed address of one of its processes.
    fn address(&self, name: &str) -> anyhow::Result<&str> {
        let mut lines = self.log.lines();
        let line = lines.find(|line| line.starts_with(&format!("  {name} ")));
        line.and_then(|line| line.split(' ').next_back())
            .with_context(|| format!("no {name} in {}", self.log))
    }

    /// Checks tasks, exec, volumes and checks, which must work with and without namespaces.
    async fn check_workloads(&self) -> anyhow::Result<()> {
        assert_eq!(self.shell("id -u").await?.trim(), self.home.uid.to_string());
        // A daemon in a session of its own does not outlive its task.
        let daemon = format!(
            "sleep 900{}{}",
            std::process::id(),
            self.master.rsplit(':').next().unwrap_or("")
        );
        self.shell(&format!("(setsid {daemon} &); mkdir d; touch d/f; chmod 500 d"))
            .await?;
        assert!(
            !command_lines()
                .iter()
                .any(|line| line.replace('\0', " ").trim() == daemon)
        );

        let spec = self.home.path.join("db.yaml");
        let text = "id: db\ncpus: 0.1\nmem: 64\ncommand: echo kept > data/file; exec sleep 900\n\
                    volumes: [{persistent: {size: 16MiB}, path: data}]\n\
                    readiness: {command: test -s data/file, interval_seconds: 0.1}\n";
        fs::write(&spec, text)?;
        fs::set_permissions(&spec, fs::Permissions::from_mode(0o644))?;
        self.succeed(&["service", "run", "db.yaml", "--wait", "50"]).await?;
        assert_eq!(self.read_volume().await?, "kept\n");

        let image = self
            .proffer(&["run", "--image", "localhost:1/none", "--", "true"])
            .await?;
        let message = String::from_utf8_lossy(&image.stderr);
        assert!(!image.status.success(), "{message}");
        assert!(message.contains("needs an agent that runs as root"), "{message}");
        Ok(())
    }

    async fn read_volume(&self) -> anyhow::Result<String> {
        (self.succeed(&["service", "exec", "db.0", "--", "cat", "data/file"])).await
    }

    /// Stops it, and checks that nothing is left.
    async fn stop(self) -> anyhow::Result<()> {
        drop(self.input);
        let read = |name: &str| fs::read_to_string(self.home.path.join(name)).unwrap_or_default();
        until("dev to stop", async || Ok(read("status").ends_with('\n'))).await?;
        assert_eq!(read("status"), "0\n", "{}", read("log"));
        let state = self.home.state().display().to_string();
        let mut left = command_lines();
        left.retain(|line| line.contains(&state));
        assert!(left.is_empty(), "still there: {left:?}");
        let agent = fs::read_to_string(self.home.state().join("agent-0/log"))?;
        assert!(!agent.contains(" ERROR "), "{agent}");
        let chmod = Command::new("chmod").args(["-R", "u+w"]).arg(&self.home.path).status();
        ensure!(chmod.await?.success());
        Ok(fs::remove_dir_all(&self.home.path)?)
    }
}

/// Cgroups that are delegated to a user, one in each hierarchy that agents use.
struct Delegation(Vec<PathBuf>);

impl Delegation {
    fn new(uid: u32) -> anyhow::Result<Self> {
        let mounted = parse_mounts(&fs::read_to_string("/proc/self/mountinfo")?);
        let mut delegation = Delegation(Vec::new());
        if let Some(root) = mounted.v2.as_ref().filter(|_| mounted.v1.is_empty()) {
            fs::write(root.join("cgroup.subtree_control"), "+cpu +memory +pids")?;
        }
        for mount in mounted.v1.into_iter().map(|(_, mount)| mount).chain(mounted.v2) {
            let cgroup = mount.join(format!("proffer-test-{}-delegated", std::process::id()));
            fs::create_dir_all(&cgroup)?;
            // The files that systemd hands over. The cgroup's own limits stay root's.
            let files = ["", "cgroup.procs", "cgroup.subtree_control", "cgroup.threads", "tasks"];
            for path in files.iter().map(|file| cgroup.join(file)).filter(|path| path.exists()) {
                std::os::unix::fs::chown(path, Some(uid), None)?;
            }
            delegation.0.push(cgroup);
        }
        Ok(delegation)
    }
}

impl Drop for Delegation {
    fn drop(&mut self) {
        for cgroup in &self.0 {
            let _ = fs::remove_dir(cgroup.join("proffer-processes"));
            let _ = fs::remove_dir(cgroup);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn dev_isolates_tasks_in_user_namespaces_and_recovers_them() -> anyhow::Result<()> {
    let home = Home::new("namespaces")?;
    if !home.has_user_namespaces().await {
        proffer_skip::skip!("an ordinary user cannot create user namespaces here");
        return Ok(fs::remove_dir(&home.path)?);
    }
    let (dev, mut shell) = Dev::start(home, &[]).await?;
    let not_enforced = dev.not_enforced()?;
    assert!(not_enforced.contains(&"ports") && !not_enforced.contains(&"namespaces"));
    assert_eq!(dev.shell("echo $PPID; ls -A /tmp").await?, "1\n");
    assert!(
        dev.shell("grep CapEff /proc/self/status")
            .await?
            .ends_with("\t0000000000000000\n")
    );
    dev.check_workloads().await?;
    let terminal = dev.succeed(&["service", "exec", "-t", "db.0", "--", "tty"]).await?;
    assert!(terminal.starts_with("/dev/pts/"), "{terminal}");

    // A new agent process can enter the user namespace that its predecessor created.
    let work_dir = format!("--work-dir={}/agent-0/work", dev.home.state().display());
    let agent = fs::read_dir("/proc")?.flatten().find_map(|entry| {
        let line = fs::read_to_string(entry.path().join("cmdline")).ok()?;
        Pid::from_raw(entry.file_name().to_str()?.parse().ok()?).filter(|_| line.contains(&work_dir))
    });
    kill_process(agent.context("the agent runs")?, Signal::KILL)?;
    let log = dev.home.state().join("agent-0/log");
    let registrations = || Ok::<_, anyhow::Error>(fs::read_to_string(&log)?.matches("registered with the").count());
    until("the agent to return", async || Ok(registrations()? == 2)).await?;
    assert!(fs::read_to_string(&log)?.contains("running=1"));
    assert_eq!(dev.read_volume().await?, "kept\n");
    dev.stop().await?;
    Ok(shell.wait().await.map(drop)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_delegated_cgroup_limits_tasks_and_other_users_are_kept_out() -> anyhow::Result<()> {
    require_isolation!();
    let delegation = Delegation::new(NOBODY)?;
    let (dev, mut shell) = Dev::start(Home::new("delegated")?, &delegation.0).await?;
    let not_enforced = dev.not_enforced()?;
    assert!(!["cpu", "pids"].iter().any(|name| not_enforced.contains(name)));
    let hog = dev
        .proffer(&["run", "--mem=32MiB", "--", "sh", "-c", "head -c 200m /dev/zero | tail"])
        .await?;
    let message = String::from_utf8_lossy(&hog.stderr);
    assert!(!hog.status.success() && message.contains("memory"), "{message}");
    dev.check_workloads().await?;

    // This process is another user, and sends no credential.
    assert_eq!(fs::metadata(dev.home.state())?.mode() & 0o777, 0o700);
    assert!(!dev.log.contains("  dns "), "{}", dev.log);
    for (name, path) in [
        ("master", "/state"),
        ("agent", "/state"),
        ("services", "/v1/endpoints"),
        ("services", "/metrics"),
        ("streaming", "/metrics"),
        ("jobs", "/metrics"),
    ] {
        let response = Request::get(dev.address(name)?, path).within(DEADLINE).send().await?;
        assert_eq!(response.status.as_u16(), 401, "{name} {path}");
    }
    let port = dev.address("services")?.replace(':', "/");
    let request = format!("exec 3<>/dev/tcp/{port}; printf 'GET /v1/endpoints HTTP/1.0\\r\\n\\r\\n' >&3; head -1 <&3");
    let own = dev.home.command("bash").args(["-c", &request]).output().await?;
    assert!(String::from_utf8_lossy(&own.stdout).contains(" 200 "), "{own:?}");

    dev.stop().await?;
    shell.wait().await?;
    let prefix = format!("proffer-test-{}-delegated", std::process::id());
    drop(delegation);
    assert_eq!(cgroups_left(&prefix), Vec::<PathBuf>::new());
    Ok(())
}

/// A task is such a container: it has no capabilities and read-only cgroups. Its seccomp filter, like Docker's, denies
/// namespaces, `clone3` and `pidfd_getfd`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn dev_runs_plain_processes_in_an_unprivileged_container() -> anyhow::Result<()> {
    require_isolation!();
    let isolation = "--isolation=pids,namespaces,filesystem,rlimits,capabilities,user,seccomp";
    let mut cluster = Cluster::builder("rootless-host").agent_arg(isolation).start().await?;
    let mut framework = cluster.framework("containers").await?;
    for (uid, user) in [(NOBODY, "nobody"), (0, "root")] {
        let home = Home::of(uid, user)?;
        let (line, input) = home.dev_line()?;
        let offer = framework.next_offer().await?;
        let task = framework.launch(offer, crate::shell(&line).user(user)).await?;
        let dev = Dev::ready(home, input).await?;
        let not_enforced = dev.not_enforced()?;
        for name in ["cpu", "memory", "pids", "ports", "namespaces", "filesystem"] {
            assert!(not_enforced.contains(&name), "{name}: {not_enforced:?}");
        }
        dev.check_workloads().await?;
        dev.stop().await?;
        framework.wait_for(&task, TaskState::TaskFinished).await?;
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_never_falls_back_on_its_own() -> anyhow::Result<()> {
    let home = Home::new("agent")?;
    let master = format!("--master={}", proffer_tests::cluster::reserved_address()?);
    for (flags, reason) in [
        (&[][..], "an agent needs root"),
        (&["--rootless", "--isolation=ports"], "ports cannot be enforced"),
    ] {
        let mut agent = home.command(&home.program);
        agent.args([
            "agent",
            &master,
            "--listen=127.0.0.1:0",
            "--work-dir=work",
            "--runtime-dir=run",
        ]);
        let output = tokio::time::timeout(DEADLINE, agent.args(flags).kill_on_drop(true).output()).await??;
        let log = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && log.contains(reason), "{log}");
    }
    Ok(fs::remove_dir_all(&home.path)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn the_demo_passes_and_reports_what_it_skips() -> anyhow::Result<()> {
    let home = Home::new("demo")?;
    let mut demo = home.command(&home.program);
    let output = demo.args(["demo", "--requests", "500", "--json"]).output().await?;
    let (summary, progress) = successful(&["demo"], output)?;
    let summary: Value = serde_json::from_str(&summary)?;
    assert_eq!(summary["skipped"], serde_json::json!(["image", "ports"]));
    assert_eq!(summary["requests_answered"], 500);
    assert_eq!(progress.matches("rootless: not enforced: ").count(), 1, "{progress}");
    let state = format!("their files are in {}/.local/state/proffer/", home.path.display());
    assert!(progress.contains(&state), "{progress}");
    Ok(fs::remove_dir_all(&home.path)?)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_local_cluster_of_the_sdk_runs_a_framework_and_leaves_nothing() -> anyhow::Result<()> {
    let home = Home::new("sdk")?;
    // The program that the cluster runs drops the privileges.
    let program = home.path.join("proffer");
    let drop_root = match geteuid().is_root() {
        true => format!("setpriv --reuid {NOBODY} --regid {NOBODY} --clear-groups"),
        false => String::new(),
    };
    let script = format!("#!/bin/sh\nexec {drop_root} {} \"$@\"\n", home.program.display());
    // Another process writes it, because a concurrent fork would inherit the descriptor and make the file busy.
    let mut write = Command::new("sh");
    write.args(["-c", "printf %s \"$1\" > \"$0\"; chmod 755 \"$0\""]);
    ensure!(write.arg(&program).arg(script).status().await?.success());

    let builder = proffer_sdk::testing::LocalCluster::builder().program(program);
    let cluster = builder.agents(2).start().await?;
    let directory = cluster.directory().to_owned();
    assert_eq!(fs::metadata(&directory)?.uid(), home.uid);
    let args: proffer_examples::sleeper::Args = proffer_sdk::clap::Parser::parse_from(["sleeper", "--seconds=0"]);
    let sleeper = proffer_examples::run_embedded(cluster.masters(), "sleeper", args);
    tokio::time::timeout(DEADLINE, sleeper).await??;
    drop(cluster);
    let name = directory.display().to_string();
    assert!(!directory.exists() && !command_lines().iter().any(|line| line.contains(&name)));
    Ok(fs::remove_dir_all(&home.path)?)
}
