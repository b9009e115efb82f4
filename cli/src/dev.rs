//! `proffer dev`: a local cluster with the schedulers of the bundled frameworks.

mod access;
mod addresses;
mod agents;
pub(crate) mod schedulers;

use std::collections::BTreeSet;
use std::fs::File;
use std::ops::RangeInclusive;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use proffer_files::{atomic, modes};
use proffer_master::access::administrator;
use proffer_proto::permissions::shell_word;
use rustix::process::Signal;

use crate::credentials::{Contexts, DEFAULT_MASTER, LOCAL};
use crate::exit::Failure;
use crate::local::{ClusterOptions, ClusterProcesses, mounts, program_for_all, rootless};
use crate::preflight;
use addresses::Subnet;
use schedulers::{SchedulerOptions, Schedulers};

const ROOT_DIRECTORY: &str = "/var/tmp/proffer-dev";
/// Default user of the schedulers' tasks, because agents reject root tasks.
const TASK_USER: &str = "nobody";
const AGENT_START_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, clap::Args)]
pub(crate) struct DevArgs {
    /// Directory for the state of the cluster. The next `proffer dev` continues from there.
    ///
    /// The default is `~/.local/state/proffer/dev`, or `/var/tmp/proffer-dev` for root.
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// Address of the first master; further masters use the next ports.
    #[arg(long, default_value = "127.0.0.1:5050", value_name = "IP:PORT")]
    pub(crate) listen: String,
    /// Number of masters; a group of three survives the loss of one.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=9))]
    pub(crate) masters: u16,
    /// Number of agents; each has its own loopback address.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=50))]
    pub(crate) agents: u8,
    /// Resources of each agent, such as `cpus:2;mem:1024`; by default an even share of the machine, and at least 1 CPU.
    #[arg(long)]
    pub(crate) resources: Option<String>,
    /// Ports that the agents divide among themselves, for tasks that accept any port.
    #[arg(long, default_value = "31000-31999", value_name = "FIRST-LAST", value_parser = agents::parse_ports)]
    pub(crate) ports: RangeInclusive<u16>,
    /// Allow tasks that run as root.
    #[arg(long)]
    pub(crate) allow_root_tasks: bool,
    /// More directories in which tasks may write; they may always write below /var/tmp.
    #[arg(long, value_delimiter = ',', value_name = "DIR")]
    pub(crate) writable: Vec<std::path::PathBuf>,
    /// Do not start the bundled schedulers.
    #[arg(long)]
    pub(crate) no_schedulers: bool,
    /// Directory of local images: `NAME:TAG.tar` from `docker save`, OCI layouts `NAME/`, and `.aci` files.
    #[arg(long, value_name = "DIR")]
    pub(crate) image_dir: Option<PathBuf>,
    /// File that receives the addresses of the masters once the cluster is ready.
    #[arg(long, value_name = "FILE")]
    pub(crate) address_file: Option<PathBuf>,
    /// Also stop when standard input closes, so that the cluster does not outlive the program that started it.
    #[arg(long)]
    pub(crate) until_eof: bool,
    /// More flags for every agent, such as `-- --host-volumes /srv`; see `proffer agent --help`.
    #[arg(last = true, value_name = "AGENT_FLAGS")]
    pub(crate) agent_flags: Vec<String>,
}

impl DevArgs {
    /// Without root there is no DNS server: tasks could not reach it on port 53, and it would answer other users.
    fn has_dns(&self) -> bool {
        cfg!(feature = "services") && !self.no_schedulers && !preflight::is_rootless()
    }

    /// Returns the default user of the schedulers' tasks, or `None` if tasks may run as root.
    fn task_user(&self) -> Option<&'static str> {
        (!self.allow_root_tasks && !rootless::is_container_root()).then_some(TASK_USER)
    }
}

/// Starts the cluster and runs until it is interrupted.
pub(crate) async fn run(args: &DevArgs) -> Result<(), Failure> {
    preflight::check_unless_rootless()?;
    let (started, is_rootless) = (Instant::now(), preflight::is_rootless());
    let (directory, is_default) = create_directory(args.dir.as_deref(), is_rootless)?;
    let _lock = lock_against_cleanup(&directory);
    #[cfg(feature = "streaming")]
    let _store_lock = match is_rootless {
        true => None,
        false => lock_against_cleanup(create_snapshot_store()?),
    };
    let subnet = Subnet::open(&directory, is_default)?;
    let program = match is_rootless {
        true => std::env::current_exe()?,
        false => program_for_all(&directory)?,
    };
    let options = ClusterOptions {
        program: program.clone(),
        directory: directory.clone(),
        masters: usize::from(args.masters),
        master_listen: args.listen.clone(),
        master_args: Vec::new(),
        agents: agents::options(args, &subnet)?,
        environment: Vec::new(),
        has_key: true,
        own_process_group: true,
    };
    mounts::replace_overlay(&options)?;
    let mut cluster = ClusterProcesses::start(options).await?;
    let mut schedulers = match args.no_schedulers {
        true => None,
        false => {
            let options = SchedulerOptions {
                names: schedulers::NAMES,
                program: &program,
                directory: &directory,
                user: args.task_user(),
                dns: args.has_dns().then(|| subnet.dns()),
                is_rootless,
            };
            Some(Schedulers::start(&cluster.masters(), options).await?)
        }
    };
    let leader = cluster.leader(Duration::from_secs(10)).await?;
    if is_rootless {
        eprintln!("{}", rootless::notice(&cluster)?);
    }
    eprintln!("{} shows the cluster", cluster.pages(leader));
    eprintln!("ready after {} ms", started.elapsed().as_millis());
    for (index, address) in cluster.master_addresses().iter().enumerate() {
        match (args.masters, index == leader) {
            (1, _) => eprintln!("  master  {address}"),
            (_, true) => eprintln!("  master {index} {address} (leads)"),
            (_, false) => eprintln!("  master {index} {address}"),
        }
    }
    for (index, address) in cluster.agent_addresses().iter().enumerate() {
        eprintln!("  agent {index} {address}");
    }
    for (name, address) in schedulers.iter().flat_map(Schedulers::addresses) {
        eprintln!("  {name} {address}");
    }
    if args.has_dns() {
        eprintln!("  dns     {}", subnet.dns());
    }
    eprintln!("  state   {}", directory.display());
    let token = cluster.master_work_directory(0).join(administrator::FILE);
    if token.exists() {
        eprintln!("  token   {} (for curl and other programs)", token.display());
    }
    let masters = cluster.masters().to_string();
    // If the user has logged in to another cluster, later commands go to that cluster unless `--master` selects the
    // local one.
    let has_context = Contexts::load().is_ok_and(|all| all.current().is_some_and(|current| current.name != LOCAL));
    let mut flag = String::new();
    if masters != DEFAULT_MASTER || has_context {
        flag = format!(" --master {}", shell_word(&masters));
        eprintln!("  for other commands: export PROFFER_MASTER={}", shell_word(&masters));
    }
    eprintln!("try `proffer run{flag} -- echo hello` in another terminal; Ctrl-C stops the cluster and its tasks");
    if let Some(path) = &args.address_file {
        atomic::write_atomically(path, &masters)
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    }
    let result = tokio::select! {
        result = watch(&mut cluster, &mut schedulers) => result,
        () = end_of_input(), if args.until_eof => Ok(()),
    };
    eprintln!("stopping");
    if let Some(schedulers) = schedulers {
        schedulers.stop().await;
    }
    // The masters forget the volumes of an agent that leaves.
    let members = agents::stateful_addresses(&cluster).await;
    cluster.stop_keeping(&members).await;
    result
}

/// Creates the cluster's directory. Returns it, and whether it is the default one.
fn create_directory(chosen: Option<&Path>, is_rootless: bool) -> Result<(PathBuf, bool), Failure> {
    let default = match is_rootless {
        true => rootless::state_path("dev"),
        false => Ok(ROOT_DIRECTORY.into()),
    };
    let is_default = chosen.is_none() || chosen == default.as_deref().ok();
    let directory = chosen.map_or(default, |chosen| Ok(chosen.to_owned()))?;
    match is_rootless {
        true => rootless::create_private_directory(&directory)?,
        false => modes::create_directory(&directory, modes::PUBLIC_DIRECTORY)
            .map_err(|error| Failure::failed(format!("cannot create {}: {error}", directory.display())))?,
    }
    Ok((directory, is_default))
}

/// Waits until standard input closes. It has a thread of its own, because the runtime's shutdown would wait for the read.
async fn end_of_input() {
    let (sender, closed) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || sender.send(std::io::copy(&mut std::io::stdin(), &mut std::io::sink())));
    let _ = closed.await;
}

/// Creates the default snapshot store of streaming jobs, whose workers may run as any user.
#[cfg(feature = "streaming")]
fn create_snapshot_store() -> Result<&'static Path, Failure> {
    use proffer_stream_engine::state::SHARED_STORE_MODE;
    let store = Path::new(proffer_streaming::scheduler::STORE);
    let created = modes::create_directory(store, SHARED_STORE_MODE).and_then(|()| modes::set(store, SHARED_STORE_MODE));
    created.map(|()| store).map_err(|error| {
        let text = format!("failed to make {} writable for all users: {error}", store.display());
        Failure::failed(text)
    })
}

/// `systemd-tmpfiles` deletes old files below `/var/tmp`, but skips a directory with a BSD lock: tmpfiles.d(5).
fn lock_against_cleanup(directory: &Path) -> Option<File> {
    File::open(directory).ok().filter(|file| file.try_lock_shared().is_ok())
}

/// Returns on an interrupt. Restarts a killed agent. Fails when an agent exits otherwise or the masters lose their quorum.
async fn watch(cluster: &mut ClusterProcesses, schedulers: &mut Option<Schedulers>) -> Result<(), Failure> {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut exited = BTreeSet::new();
    loop {
        tokio::select! {
            _ = terminate.recv() => return Ok(()),
            _ = interrupt.recv() => return Ok(()),
            () = tokio::time::sleep(Duration::from_millis(500)) => {}
        }
        if let Some(schedulers) = schedulers {
            schedulers.check();
        }
        let masters = cluster.master_addresses().len();
        for index in 0..masters {
            if !cluster.master_at(index).is_running() && exited.insert(index) {
                eprintln!(
                    "master {index} exited; its log is {}",
                    cluster.master_at(index).log_file().display()
                );
            }
            // The remaining masters have no quorum.
            if (masters - exited.len()) * 2 <= masters {
                return Err(exit_failure(
                    &format!("master {index}"),
                    &cluster.master_at(index).log_tail(),
                ));
            }
        }
        for index in 0..cluster.agent_addresses().len() {
            let agent = cluster.agent(index);
            match agent.try_wait() {
                None => {}
                Some(status) if status.signal() == Some(Signal::KILL.as_raw()) => {
                    eprintln!("agent {index} was killed; restarting it");
                    agent.restart()?;
                    agent.address(AGENT_START_TIMEOUT).await?;
                }
                Some(_) => return Err(exit_failure(&format!("agent {index}"), &agent.log_tail())),
            }
        }
    }
}

fn exit_failure(what: &str, log: &str) -> Failure {
    Failure::failed(format!("{what} exited unexpectedly; the end of its log:\n{log}"))
}
