//! The processes of a test's local cluster, as `/proc` lists them.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use proffer_sdk::internal::local::guard_protocol::MARKER_VARIABLE;
use rustix::process::{Pid, RawPid, Signal, kill_process};

const EXIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy)]
pub(super) enum Kind {
    /// A master, an agent, a scheduler or a child of theirs.
    Marked,
    /// The supervisor of a container.
    Shim,
    /// A descendant of a shim. A shim is a subreaper, so this includes the daemons of a task.
    Task,
}

/// Kills these processes of the cluster in `directory`, until none is left.
pub(super) async fn kill_all(directory: &Path, kind: Kind) -> io::Result<()> {
    let deadline = Instant::now() + EXIT_TIMEOUT;
    loop {
        let pids = find(directory, kind)?;
        if pids.is_empty() {
            return Ok(());
        }
        if Instant::now() > deadline {
            return Err(io::Error::other(format!("failed to kill the processes {pids:?}")));
        }
        for pid in pids.into_iter().filter_map(Pid::from_raw) {
            // It may have exited.
            let _ = kill_process(pid, Signal::KILL);
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn find(directory: &Path, kind: Kind) -> io::Result<Vec<RawPid>> {
    let parents = parents()?;
    let real_directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
    let shims: Vec<RawPid> = parents
        .keys()
        .copied()
        .filter(|pid| is_shim(*pid, &real_directory))
        .collect();
    let is_task = |pid: &RawPid| {
        let ancestors = std::iter::successors(parents.get(pid), |parent| parents.get(parent));
        // The table is no snapshot, so a reused pid could form a cycle.
        ancestors.take(parents.len()).any(|ancestor| shims.contains(ancestor))
    };
    let all = parents.keys().copied();
    Ok(match kind {
        Kind::Marked => all.filter(|pid| is_marked(*pid, directory)).collect(),
        Kind::Task => all.filter(is_task).collect(),
        Kind::Shim => shims,
    })
}

/// Returns the parent of each process that is not a zombie.
fn parents() -> io::Result<BTreeMap<RawPid, RawPid>> {
    let with_parent = |entry: fs::DirEntry| {
        let pid = entry.file_name().to_str()?.parse().ok()?;
        let stat = fs::read(entry.path().join("stat")).ok()?;
        let stat = String::from_utf8_lossy(&stat);
        // The format is `PID (NAME) STATE PARENT ...`, and the name may contain any character.
        let mut fields = stat.rsplit_once(')')?.1.split_whitespace();
        let state = fields.next()?;
        let parent = fields.next()?.parse().ok()?;
        (state != "Z").then_some((pid, parent))
    };
    Ok(fs::read_dir("/proc")?.flatten().filter_map(with_parent).collect())
}

fn is_marked(pid: RawPid, directory: &Path) -> bool {
    let marker = format!("{MARKER_VARIABLE}={}", directory.display());
    let environment = fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
    environment
        .split(|byte| *byte == 0)
        .any(|variable| variable == marker.as_bytes())
}

/// An agent unpacks the shim's program into its own directory.
fn is_shim(pid: RawPid, directory: &Path) -> bool {
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap_or_default();
    let name = program.file_name().unwrap_or_default();
    program.starts_with(directory) && name.as_encoded_bytes().starts_with(b"shim-")
}
