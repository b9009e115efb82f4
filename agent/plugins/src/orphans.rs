//! Cleanup of plugin processes that have outlived their agent.

use std::collections::HashSet;
use std::fmt::Display;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process_group};

/// How long to wait for killed plugin processes to exit.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Kills the process groups of the plugins that were started with this variable and value.
pub fn kill_orphans(marker: &str, value: &Path) {
    let deadline = Instant::now() + TIMEOUT;
    while Instant::now() < deadline {
        let groups = groups(marker, value);
        if groups.is_empty() {
            return;
        }
        for group in groups {
            // The process group may have exited in the meantime.
            let _ = kill_process_group(group, Signal::KILL);
        }
        thread::sleep(Duration::from_millis(1));
    }
}

/// Returns the process groups of the processes whose environment has the marker variable. Zombies are not found,
/// because their environment is empty.
fn groups(marker: &str, value: &Path) -> HashSet<Pid> {
    let variable = [marker.as_bytes(), b"=", value.as_os_str().as_bytes()].concat();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_marked = |pid: &i32| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|entry| entry == variable)
    };
    let own_group = process_group("self");
    let groups = pids.filter(is_marked).filter_map(process_group);
    groups.filter(|group| Some(*group) != own_group).collect()
}

/// Returns `None` if the process has exited, or its group is outside this PID namespace. The kernel reports such a
/// group as 0, for which `getpgid` and `getpgrp` of rustix have undefined behaviour.
fn process_group(process: impl Display) -> Option<Pid> {
    let stat = std::fs::read(format!("/proc/{process}/stat")).ok()?;
    let stat = String::from_utf8_lossy(&stat);
    // The name is followed by the state, the parent and the group, which is -1 while the process is being removed.
    let (_, fields) = stat.rsplit_once(')')?;
    let group: i32 = fields.split_whitespace().nth(2)?.parse().ok()?;
    Pid::from_raw(group.max(0))
}
