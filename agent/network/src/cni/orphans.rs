//! Plugins whose agent was killed: they go on, and would connect a container that the next agent is taking from its networks.

use std::collections::HashSet;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, getpgid, getpgrp, kill_process_group};

/// Tells plugins apart by their agent: another one on this host has other records.
pub(super) const VARIABLE: &str = "PROFFER_NETWORKS";
/// A process that the kernel does not let go of is not waited for any longer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Ends the plugins that agents with these records started, with all that they started in turn.
pub(crate) fn kill_orphans(records: &Path) {
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until {
        let groups = groups(records);
        if groups.is_empty() {
            return;
        }
        for group in groups {
            // It may have ended meanwhile.
            let _ = kill_process_group(group, Signal::KILL);
        }
        thread::sleep(Duration::from_millis(1));
    }
}

/// The groups of their processes. One that has ended shows no variables.
fn groups(records: &Path) -> HashSet<Pid> {
    let variable = [VARIABLE.as_bytes(), b"=", records.as_os_str().as_bytes()].concat();
    let processes = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let is_theirs = |pid: &i32| {
        let variables = std::fs::read(format!("/proc/{pid}/environ")).unwrap_or_default();
        variables.split(|byte| *byte == 0).any(|own| own == variable)
    };
    let groups = pids
        .filter(is_theirs)
        .filter_map(|pid| getpgid(Pid::from_raw(pid)).ok());
    groups.filter(|group| *group != getpgrp()).collect()
}
