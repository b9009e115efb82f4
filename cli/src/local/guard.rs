//! `proffer guard-cluster`: the process that outlives a test, and removes its local cluster.
//!
//! A test that finishes takes the same path as one that is killed. See [`guard_protocol`].

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use proffer_files::modes;
use proffer_identity::administrators;
use proffer_sdk::internal::local::{AgentOptions, ClusterOptions, LocalError, guard_protocol};
use tokio::task::JoinSet;

use super::mounts;
use super::process_table::{self, Kind};
use crate::exit::Failure;
use crate::preflight;

#[derive(Debug, clap::Args)]
pub(crate) struct GuardArgs {
    /// Directory of the cluster, which must not exist.
    #[arg(long, value_name = "PATH")]
    dir: PathBuf,
    /// Number of masters.
    #[arg(long)]
    masters: usize,
    /// Flags of one agent, as a JSON array.
    #[arg(long, value_name = "JSON", value_parser = parse_agent)]
    agent_flags: Vec<AgentOptions>,
}

pub(crate) async fn run(args: GuardArgs) -> Result<(), Failure> {
    preflight::check_unless_rootless()?;
    let options = ClusterOptions {
        // A build may replace the program's file during the test.
        program: "/proc/self/exe".into(),
        directory: args.dir,
        masters: args.masters,
        master_listen: String::new(),
        master_args: Vec::new(),
        agents: args.agent_flags,
        environment: Vec::new(),
        has_key: true,
        own_process_group: false,
    };
    create_directory(&options.directory).map_err(LocalError::file("create", &options.directory))?;
    options.create_directories()?;
    mounts::replace_overlay(&options)?;

    let keeps_directory = wait_for_test();

    stop(&options).await?;
    if !keeps_directory {
        remove_directory(&options.directory).map_err(LocalError::file("remove", &options.directory))?;
    }
    Ok(())
}

fn parse_agent(json: &str) -> serde_json::Result<AgentOptions> {
    Ok(AgentOptions {
        args: serde_json::from_str(json)?,
        ..AgentOptions::default()
    })
}

/// Fails if the directory exists, so that the guard removes only what it has created.
fn create_directory(directory: &Path) -> io::Result<()> {
    std::fs::create_dir(directory)?;
    // Only root runs tasks as other users.
    let mode = if preflight::is_rootless() {
        modes::PRIVATE_DIRECTORY
    } else {
        modes::PUBLIC_DIRECTORY
    };
    modes::set(directory, mode)
}

/// Reports readiness, and blocks until standard input closes. Returns true if the test asked to keep the directory.
fn wait_for_test() -> bool {
    let ready = if preflight::is_rootless() {
        guard_protocol::READY_ROOTLESS
    } else {
        guard_protocol::READY
    };
    // The test may be dead already.
    let _ = writeln!(io::stdout(), "{ready}");
    let input = io::read_to_string(io::stdin()).unwrap_or_default();
    input.lines().any(|line| line == guard_protocol::KEEP)
}

async fn stop(options: &ClusterOptions) -> Result<(), Failure> {
    process_table::kill_all(&options.directory, Kind::Marked).await?;
    // An agent would wait for the grace period of each task.
    process_table::kill_all(&options.directory, Kind::Task).await?;
    let agents = (0..options.agents.len()).map(|index| clean_up_agent(options.clone(), index));
    let results = JoinSet::from_iter(agents).join_all().await;
    process_table::kill_all(&options.directory, Kind::Shim).await?;
    mounts::unmount_below(&options.directory)?;
    Ok(results.into_iter().collect::<Result<(), _>>()?)
}

async fn clean_up_agent(options: ClusterOptions, index: usize) -> Result<(), LocalError> {
    if options.clean_up_agent(index).await.is_ok() {
        return Ok(());
    }
    // The killed agent holds the lock of its directory until its last thread has exited.
    tokio::time::sleep(Duration::from_secs(2)).await;
    options.clean_up_agent(index).await
}

fn remove_directory(directory: &Path) -> io::Result<()> {
    if preflight::is_rootless() {
        make_writable(directory);
    }
    std::fs::remove_dir_all(directory)?;
    if rustix::process::geteuid().is_root() {
        // Root's masters link their tokens below /run. Without addresses, this only removes dangling links.
        let _ = administrators::link(directory, &[]);
    }
    Ok(())
}

/// Tasks may leave read-only directories, which only root could empty.
fn make_writable(directory: &Path) {
    let _ = modes::set(directory, modes::PRIVATE_DIRECTORY);
    for entry in std::fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            make_writable(&entry.path());
        }
    }
}
