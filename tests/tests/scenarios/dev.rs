//! `proffer dev`: a cluster in one command, with the schedulers of services and streaming jobs.

mod guides;
mod platform;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_proto::v1::TaskState;
use proffer_tests::cluster::built;
use proffer_tests::{DEADLINE, TestFramework, require_isolation};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::{proffer, shell, succeed};

/// A running `proffer dev`.
pub(crate) struct Dev {
    child: Child,
    pub(crate) master: String,
    /// The URL of its web pages.
    pages: String,
    /// The ports of all addresses that it printed.
    ports: BTreeSet<u16>,
    /// The addresses of its agents.
    pub(crate) agents: Vec<IpAddr>,
    pub(crate) directory: PathBuf,
}

impl Dev {
    /// Starts it, and waits for its ready message.
    pub(crate) async fn start(name: &str, args: &[&str]) -> anyhow::Result<Self> {
        let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-{name}", std::process::id()));
        let mut child = Command::new(built("proffer-under-test")?)
            .args(["dev", "--listen", "127.0.0.1:0", "--dir"])
            .arg(&directory)
            .args(args)
            .stderr(Stdio::piped())
            .process_group(0)
            .spawn()?;
        let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
        let (mut master, mut pages, mut ports) = (None, String::new(), BTreeSet::new());
        let mut agents = Vec::new();
        while let Some(line) = tokio::time::timeout(DEADLINE, lines.next_line()).await?? {
            if let Some(address) = line.trim().strip_prefix("master  ") {
                master = Some(address.to_owned());
            }
            if let Some(address) = line.strip_suffix(" shows the cluster") {
                pages = address.to_owned();
            }
            let last = line.split_whitespace().last().unwrap_or_default();
            ports.extend(last.parse::<SocketAddr>().map(|address| address.port()));
            if line.starts_with("  agent ") {
                agents.push(last.parse::<SocketAddr>()?.ip());
            }
            if line.contains("Ctrl-C") {
                break;
            }
        }
        // Drain later output, so that it does not block.
        tokio::spawn(async move { while let Ok(Some(_)) = lines.next_line().await {} });
        Ok(Dev {
            child,
            master: master.expect("dev says where its master is"),
            pages,
            ports,
            agents,
            directory,
        })
    }

    /// Stops it, and removes its directory.
    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        let directory = self.directory.clone();
        self.interrupt().await?;
        Ok(std::fs::remove_dir_all(directory)?)
    }

    /// Stops it like Ctrl-C, which signals the whole process group.
    async fn interrupt(mut self) -> anyhow::Result<()> {
        let pid = Pid::from_raw(self.child.id().expect("it runs").cast_signed()).expect("a pid");
        kill_process_group(pid, Signal::INT)?;
        let status = tokio::time::timeout(DEADLINE, self.child.wait()).await??;
        ensure!(status.success(), "{status:?}");
        let directory = self.directory.display().to_string();
        let left: Vec<String> = crate::kill::command_lines();
        let left: Vec<&String> = left.iter().filter(|line| line.contains(&directory)).collect();
        ensure!(left.is_empty(), "still there: {left:?}");
        Ok(())
    }
}

/// After a failure, a kill would leave the cluster's processes running.
impl Drop for Dev {
    fn drop(&mut self) {
        if let Some(pid) = self.child.id().and_then(|pid| Pid::from_raw(pid.cast_signed())) {
            let _ = kill_process_group(pid, Signal::INT);
        }
    }
}

/// The listening ports of the processes whose command line contains this text.
fn listening(text: &str) -> anyhow::Result<BTreeSet<u16>> {
    let mut sockets = BTreeSet::new();
    for process in std::fs::read_dir("/proc")?.flatten() {
        let line = std::fs::read(process.path().join("cmdline")).unwrap_or_default();
        if !String::from_utf8_lossy(&line).contains(text) {
            continue;
        }
        let files = std::fs::read_dir(process.path().join("fd"))
            .into_iter()
            .flatten()
            .flatten();
        let links = files.filter_map(|file| std::fs::read_link(file.path()).ok());
        sockets.extend(links.map(|link| link.display().to_string()));
    }
    let mut ports = BTreeSet::new();
    for table in ["/proc/net/tcp", "/proc/net/tcp6"] {
        for line in std::fs::read_to_string(table)?.lines().skip(1) {
            let fields: Vec<&str> = line.split_whitespace().collect();
            // The state is LISTEN, and the inode the tenth field.
            let is_ours = fields[3] == "0A" && sockets.contains(&format!("socket:[{}]", fields[9]));
            let port = fields[1].rsplit(':').next().unwrap_or_default();
            ports.extend(is_ours.then(|| u16::from_str_radix(port, 16)).transpose()?);
        }
    }
    Ok(ports)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_starts_a_cluster_and_ends_it_with_its_tasks() -> anyhow::Result<()> {
    require_isolation!();
    let resources = "cpus:1;mem:256;ports:[19900-19909]";
    let args = ["--no-schedulers", "--allow-root-tasks", "--resources", resources];
    let dev = Dev::start("dev-alone", &args).await?;
    let info = proffer_sdk::Framework::new("dev").build();
    let mut framework = TestFramework::subscribe(dev.master.parse()?, info).await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("exec sleep 4321.5")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    // The printed URL logs in every browser that opens it.
    let page = dev.pages.strip_prefix(&format!("http://{}", dev.master));
    let page = page.with_context(|| format!("another address: {}", dev.pages))?;
    for _ in 0..2 {
        let entered = Request::get(&dev.master, page).send().await?;
        ensure!(entered.status == 303, "{entered:?}");
    }
    let frameworks = proffer(&dev.master, &["frameworks"]).await?;
    let frameworks = String::from_utf8(frameworks.stdout)?;
    ensure!(!frameworks.contains("services"), "{frameworks}");
    dev.stop().await?;
    ensure!(
        !crate::kill::command_lines().iter().any(|line| line.contains("4321.5")),
        "a task is left"
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn services_and_jobs_run_on_dev_without_further_ado() -> anyhow::Result<()> {
    require_isolation!();
    let resources = "cpus:4;mem:2048;ports:[19910-19929]";
    let dev = Dev::start("dev-schedulers", &["--resources", resources]).await?;
    let file = |name: &str| dev.directory.join(name).display().to_string();
    // The master, the agent, the three schedulers, the DNS server and the agent's DNS forwarder, and nothing else.
    let listening = &listening(&file(""))? | &listening(&dev.master)?;
    ensure!(
        listening == &dev.ports | &BTreeSet::from([53]) && dev.ports.len() == 6,
        "{listening:?} of {:?}",
        dev.ports
    );

    let (hello, _) = succeed(&dev.master, &["run", "--", "echo", "hello"]).await?;
    ensure!(hello == "hello\n", "{hello}");
    let service =
        "{id: web, command: exec sleep 1000, instances: 2, cpus: 0.1, mem: 32, update: {min_ready_seconds: 0}}";
    std::fs::write(file("web.yaml"), service)?;
    succeed(&dev.master, &["service", "run", &file("web.yaml"), "--wait", "30"]).await?;

    std::fs::write(file("clicks.json"), "{\"page\": \"/\"}\n{\"page\": \"/\"}\n")?;
    std::fs::create_dir(file("pages"))?;
    std::fs::set_permissions(file("pages"), std::fs::Permissions::from_mode(0o1777))?;
    let script = format!(
        "CREATE SOURCE clicks (page VARCHAR) WITH (connector = 'files', path = '{}', bounded = TRUE);
         CREATE SINK pages WITH (connector = 'files', path = '${{out}}')
         AS SELECT page, COUNT(*) AS clicks FROM clicks GROUP BY page;",
        file("clicks.json")
    );
    std::fs::write(file("clicks.sql"), script)?;
    let out = format!("out={}", file("pages"));
    let run = |name: &str, out: &str| {
        ["stream", "run", &*file("clicks.sql"), "--name", name, "--set", out].map(str::to_owned)
    };
    let ran = run("clicks", &out);
    succeed(&dev.master, &ran.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    let mut written = String::new();
    for entry in std::fs::read_dir(file("pages"))? {
        let path = entry?.path();
        if path.is_file() {
            written += &std::fs::read_to_string(path)?;
        }
    }
    ensure!(written == "{\"page\":\"/\",\"clicks\":2}\n", "{written}");

    // Output in a worker's private /tmp would be invisible.
    let lost = run("lost", "out=/tmp/pages");
    let output = proffer(&dev.master, &lost.iter().map(String::as_str).collect::<Vec<_>>()).await?;
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(
        !output.status.success() && said.contains("/tmp/pages is in the /tmp of a worker"),
        "{said}"
    );
    dev.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn dev_stops_its_tasks_when_its_master_dies() -> anyhow::Result<()> {
    require_isolation!();
    let args = ["--no-schedulers", "--allow-root-tasks"];
    let mut dev = Dev::start("dev-failure", &args).await?;
    let info = proffer_sdk::Framework::new("dev").build();
    let mut framework = TestFramework::subscribe(dev.master.parse()?, info).await?;
    let offer = framework.next_offer().await?;
    let seconds = format!("600.{}", std::process::id());
    framework.launch(offer, shell(&format!("exec sleep {seconds}"))).await?;
    let task_runs = || crate::kill::command_lines().iter().any(|line| line.contains(&seconds));
    proffer_tests::until("the task to start", async || Ok(task_runs())).await?;

    let master_directory = dev.directory.join("master").display().to_string();
    let master = std::fs::read_dir("/proc")?.flatten().find(|process| {
        let line = std::fs::read_to_string(process.path().join("cmdline"));
        line.is_ok_and(|line| line.contains(&master_directory))
    });
    let pid = master
        .context("no master runs")?
        .file_name()
        .to_string_lossy()
        .parse()?;
    kill_process(Pid::from_raw(pid).context("a pid")?, Signal::KILL)?;

    let status = tokio::time::timeout(DEADLINE, dev.child.wait()).await??;
    ensure!(status.code() == Some(1), "{status}");
    ensure!(!task_runs(), "the task has outlived the cluster");
    Ok(std::fs::remove_dir_all(&dev.directory)?)
}
