//! A test cluster with authentication that spans several simulated [`Hosts`].
//!
//! The first letter of a process's name gives its kind: `m1` is a master, `a1` an agent, `s1` a services scheduler, `b1` a
//! batch scheduler and `j1` a streaming scheduler.
//!
//! All listen on their default ports. The schedulers serve every role and every user but root.

use std::collections::BTreeMap;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, cgroups_left};
use proffer_identity::{Authority, JoinToken, Kind};
use proffer_sdk::CREDENTIAL_VARIABLE;
use rustix::process::Signal;

use crate::hosts::{Hosts, can_have_hosts};
use crate::{Caller, DEADLINE, cluster, credential, require_isolation, until};

/// The role of [`Site::user`], and the default role of the schedulers.
pub const ROLE: &str = "web";
/// The port of each master.
pub const MASTER_PORT: u16 = 5050;
/// The control port of each services scheduler.
pub const SERVICES_PORT: u16 = 8090;
/// The control port of each batch scheduler.
pub const JOBS_PORT: u16 = 5054;
/// The control port of each streaming scheduler.
pub const STREAMING_PORT: u16 = 5053;

/// Mounts `$0` on `$1`, and runs the other arguments. It first drops the namespace's copies of loop mounts, which would
/// keep the volumes of concurrent tests busy.
const BIND_MOUNT: &str = r#"
    findmnt --raw --noheadings --output SOURCE,TARGET | while read -r source target; do
        case $source in /dev/loop*) umount --lazy "$target";; esac
    done
    mount --bind "$0" "$1" && shift && exec "$@"
"#;

/// The placement of processes on hosts.
#[derive(Debug, Clone, Copy)]
pub struct Layout {
    /// The name of the test.
    pub name: &'static str,
    /// Each host with its processes. A host named `client` is added automatically.
    pub hosts: &'static [(&'static str, &'static [&'static str])],
    /// More flags for every master.
    pub master_flags: &'static [&'static str],
}

impl Layout {
    /// Starts the cluster, and runs a scenario on the host `client`. Skips it where this machine cannot have hosts.
    pub fn run(
        self,
        scenario: impl AsyncFnOnce(&mut Site) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        require_isolation!();
        if !can_have_hosts() {
            return Ok(());
        }
        let directory = PathBuf::from(format!("/var/tmp/proffer-test-{}-{}", std::process::id(), self.name));
        fs::create_dir_all(&directory)?;
        let names: Vec<&str> = self.hosts.iter().map(|(host, _)| *host).chain(["client"]).collect();
        let hosts = Hosts::new(&directory, &names)?;
        let logs = format!("the logs are in {}", directory.display());
        // This thread, and every thread and process that it starts, runs on the client's host.
        let thread = std::thread::spawn(move || {
            hosts.enter("client")?;
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(async {
                let mut site = Site::start_masters(self, hosts, directory).await?;
                let result = match site.start_rest().await {
                    Ok(()) => scenario(&mut site).await,
                    Err(error) => Err(error),
                };
                site.stop(result).await
            })
        });
        thread.join().expect("the scenario does not panic").context(logs)
    }

    /// The processes whose names begin with this letter.
    pub fn all(self, kind: char) -> impl Iterator<Item = &'static str> {
        let processes = self.hosts.iter().flat_map(|(_, processes)| *processes);
        processes.copied().filter(move |process| process.starts_with(kind))
    }

    /// The host of a process, and all processes there.
    pub fn machine(self, process: &str) -> (&'static str, &'static [&'static str]) {
        let found = self.hosts.iter().find(|(_, processes)| processes.contains(&process));
        *found.expect("a process of the layout")
    }
}

/// The hosts and their processes.
#[derive(Debug)]
pub struct Site {
    processes: BTreeMap<&'static str, LocalProcess>,
    /// The processes of [`Site::shell`].
    shells: Vec<LocalProcess>,
    pub layout: Layout,
    pub hosts: Hosts,
    /// The directory of all files. The work directory of a process is `NAME/work`.
    pub directory: PathBuf,
    /// A directory to which every Unix user and every task can write.
    pub data: PathBuf,
    /// The addresses of the masters, as commands take them.
    pub masters: String,
    /// The administrator.
    pub admin: Caller,
    /// The default caller, from `proffer access add tester --role web`.
    pub user: Caller,
    join_token: String,
}

impl Site {
    async fn start_masters(layout: Layout, hosts: Hosts, directory: PathBuf) -> anyhow::Result<Self> {
        let (authority, program) = (Authority::generate(), cluster::built("proffer-under-test")?);
        let address = |name: &str| format!("{}:{MASTER_PORT}", hosts.address(layout.machine(name).0));
        let masters = layout.all('m').map(address).collect::<Vec<_>>().join(",");
        let mut processes = BTreeMap::new();
        for name in layout.all('m') {
            let work = directory.join(name).join("work");
            fs::create_dir_all(&work)?;
            fs::write(work.join("cluster.key"), authority.to_pem())?;
            let mut args = vec![
                "master".to_owned(),
                format!("--listen={}", address(name)),
                format!("--work-dir={}", work.display()),
                format!("--peers={masters}"),
            ];
            args.extend(layout.master_flags.iter().map(|flag| (*flag).to_owned()));
            processes.insert(name, hosts.start(layout.machine(name).0, name, &program, &args)?);
        }
        for process in processes.values_mut() {
            process.address(DEADLINE).await?;
        }
        let first = layout.all('m').next().context("the layout has a master")?;
        let file = directory.join(first).join("work/admin");
        until("the administrator's token", async || Ok(file.exists())).await?;
        let admin = Caller::new("admin", &masters, Some(&format!("@{}", file.display())))?;
        admin.access().close(true).await?;
        let user = admin.add(credential::PRINCIPAL, &["--role", ROLE]).await?;
        credential::set_default(&directory, user.token().context("a principal has a token")?)?;
        let data = directory.join("data");
        for (shared, mode) in [(&data, 0o1777), (&data.join("store"), 0o1733)] {
            fs::create_dir(shared)?;
            fs::set_permissions(shared, Permissions::from_mode(mode))?;
        }
        Ok(Self {
            processes,
            shells: Vec::new(),
            layout,
            hosts,
            directory,
            data,
            masters,
            admin,
            user,
            join_token: JoinToken::new(Kind::Agent, None, None).sign(&authority).to_string(),
        })
    }

    async fn start_rest(&mut self) -> anyhow::Result<()> {
        for name in self.layout.all('a') {
            let home = self.directory.join(name).display().to_string();
            let args = vec![
                "agent".to_owned(),
                format!("--listen={}", self.address(name, 5051)),
                format!("--hostname={}", self.ip(name)),
                format!("--work-dir={home}/work"),
                format!("--runtime-dir={home}/run"),
                format!("--cgroup-root={}-{name}", self.cgroups()),
                format!("--writable={}", self.data.display()),
                "--resources=cpus:4;mem:2048;disk:2048;ports:[31000-31049]".to_owned(),
            ];
            self.start(name, &self.join_token.clone(), args).await?;
        }
        let store = format!("--store={}/store", self.data.display());
        for (letter, kind, command, port, flag) in [
            ('s', "services", "service", SERVICES_PORT, None),
            ('b', "jobs", "job", JOBS_PORT, None),
            ('j', "streaming", "stream", STREAMING_PORT, Some(store)),
        ] {
            if self.layout.all(letter).next().is_none() {
                continue;
            }
            let principal = self.admin.add(kind, &["--scheduler"]).await?;
            let token = principal.token().context("a principal has a token")?;
            for name in self.layout.all(letter) {
                let control = self.address(name, port);
                let args = [kind, "--role", ROLE, "--user=nobody", "--control", &control];
                let uploads = format!("--work-dir={}/{name}/uploads", self.directory.display());
                let args = args.into_iter().map(str::to_owned).chain(flag.clone());
                let args = args.chain((kind == "jobs").then_some(uploads));
                self.start(name, token, args.collect()).await?;
            }
            self.user.retry(&[command, "ls"]).await?;
        }
        self.wait_for_agents().await
    }

    async fn start(&mut self, name: &'static str, token: &str, mut args: Vec<String>) -> anyhow::Result<()> {
        args.push(format!("--master={}", self.masters));
        let program = cluster::built("proffer-under-test")?;
        let mut spec = self.hosts.spec(self.layout.machine(name).0, name, &program, &args);
        spec.environment
            .push((CREDENTIAL_VARIABLE.to_owned(), token.to_owned()));
        self.processes.insert(name, LocalProcess::start(spec)?);
        self.process(name).address(DEADLINE).await?;
        Ok(())
    }

    fn cgroups(&self) -> String {
        format!("proffer-{}-{}", self.layout.name, std::process::id())
    }

    /// The IP address of the host of a process.
    pub fn ip(&self, process: &str) -> String {
        self.hosts.address(self.layout.machine(process).0)
    }

    /// A port on the host of a process, as `host:port`.
    pub fn address(&self, process: &str, port: u16) -> String {
        format!("{}:{port}", self.ip(process))
    }

    /// Starts a shell command on a host, with the token of [`Site::user`]. It is stopped with the site.
    pub fn shell(&mut self, host: &str, name: &str, line: &str) -> anyhow::Result<()> {
        // The shell ignores the arguments that are appended.
        let args = ["-c".to_owned(), line.to_owned()];
        let mut spec = self.hosts.spec(host, name, "/bin/sh".as_ref(), &args);
        spec.environment.extend(credential::environment(&self.masters));
        self.shells.push(LocalProcess::start(spec)?);
        Ok(())
    }

    /// Waits until every agent is active.
    pub async fn wait_for_agents(&self) -> anyhow::Result<()> {
        let mut operator = self.user.operator();
        let all = async || {
            let agents = operator.get_agents().await?.agents;
            Ok(agents.iter().filter(|agent| agent.active).count() == self.layout.all('a').count())
        };
        until("all agents", all).await
    }

    /// The name of the leading master.
    pub async fn leader(&self) -> anyhow::Result<&'static str> {
        let mut operator = self.user.operator();
        operator.get_master().await?;
        let leader = operator.leader().context("a leader has an address")?;
        let is_it = |master: &&str| self.address(master, MASTER_PORT) == leader;
        self.layout.all('m').find(is_it).context("the leader is in the layout")
    }

    /// A process of the layout.
    pub fn process(&mut self, name: &str) -> &mut LocalProcess {
        self.processes.get_mut(name).expect("a process of the layout")
    }

    /// Restarts a process. If it runs, it is stopped gracefully first.
    pub async fn restart(&mut self, name: &str) -> anyhow::Result<()> {
        let process = self.process(name);
        process.signal(Signal::TERM);
        process.wait(DEADLINE).await;
        process.restart()?;
        process.address(DEADLINE).await?;
        Ok(())
    }

    /// From its next start on, a process and its tasks see `source` at `target`. Other processes do not.
    pub fn bind_mount(&mut self, process: &str, source: &Path, target: &Path) {
        let spec = self.process(process).spec_mut();
        let program = std::mem::replace(&mut spec.program, "/usr/bin/unshare".into());
        let paths = [source, target, &program].map(|path| path.display().to_string());
        let wrapper = ["--mount", "sh", "-c", BIND_MOUNT].map(str::to_owned);
        spec.args.splice(0..0, wrapper.into_iter().chain(paths));
    }

    /// Stops everything. After a scenario that passed, it checks that no cgroup is left, and removes the files.
    async fn stop(mut self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        for process in self.shells.iter_mut().rev() {
            process.signal(Signal::TERM);
            process.wait(DEADLINE).await;
        }
        // On this signal an agent removes its containers and cgroups.
        let agents = self.processes.iter_mut().filter(|(name, _)| name.starts_with('a'));
        let mut agents: Vec<&mut LocalProcess> = agents.map(|(_, agent)| agent).collect();
        agents.iter_mut().for_each(|agent| agent.signal(Signal::USR1));
        for agent in agents {
            agent.wait(DEADLINE).await;
        }
        let cgroups = self.cgroups();
        drop(self.processes);
        drop(self.hosts);
        result?;
        let left = cgroups_left(&cgroups);
        ensure!(left.is_empty(), "cgroups are left: {left:?}");
        Ok(fs::remove_dir_all(&self.directory)?)
    }
}
