//! Reload verification: a proxy that has loaded a new configuration starts new worker processes.
//!
//! nginx acknowledges a reload before it tries the new configuration. If that fails, for example on a port in use, it
//! only logs the error and keeps its old workers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::Instant;

const INTERVAL: Duration = Duration::from_millis(50);

/// The child processes of the process in a PID file.
#[derive(Clone, Debug)]
pub struct Workers {
    pid_file: PathBuf,
}

impl Workers {
    /// Watches the process in `pid_file`.
    pub fn of(pid_file: impl Into<PathBuf>) -> Self {
        Self {
            pid_file: pid_file.into(),
        }
    }

    pub fn pid_file(&self) -> &Path {
        &self.pid_file
    }

    /// The current worker PIDs; `None` if they are unknown or the proxy is a single process.
    pub fn now(&self) -> Option<BTreeSet<u32>> {
        let pid: u32 = std::fs::read_to_string(&self.pid_file).ok()?.trim().parse().ok()?;
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).ok()?;
        let workers: BTreeSet<u32> = children.split_whitespace().filter_map(|pid| pid.parse().ok()).collect();
        Some(workers).filter(|workers| !workers.is_empty())
    }

    /// Waits for a worker that is not in `before`. Returns false on timeout.
    pub async fn updated(&self, before: &BTreeSet<u32>, timeout: Duration) -> bool {
        let deadline = Instant::now() + timeout;
        loop {
            // A restarting proxy briefly has no workers.
            if self.now().is_some_and(|now| now.difference(before).next().is_some()) {
                return true;
            }
            if Instant::now() >= deadline {
                return false;
            }
            tokio::time::sleep(INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn a_process_that_has_no_new_children_has_not_reloaded() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("pid");
        let shell = "trap 'sleep 1000 & echo more' USR1; sleep 1000 & echo first; while :; do wait; done";
        let mut parent = Command::new("/bin/sh")
            .args(["-c", shell])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        std::fs::write(&file, format!("{}\n", parent.id())).unwrap();
        let workers = Workers::of(&file);
        let mut stdout = std::io::BufReader::new(parent.stdout.take().unwrap());
        let mut line = String::new();
        std::io::BufRead::read_line(&mut stdout, &mut line).unwrap();
        let Some(before) = workers.now() else {
            // The kernel may be built without the list of children.
            parent.kill().unwrap();
            parent.wait().unwrap();
            return;
        };
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        assert!(!runtime.block_on(workers.updated(&before, INTERVAL)));
        let pid = rustix::process::Pid::from_child(&parent);
        rustix::process::kill_process(pid, rustix::process::Signal::USR1).unwrap();
        std::io::BufRead::read_line(&mut stdout, &mut line).unwrap();
        assert!(runtime.block_on(workers.updated(&before, Duration::from_secs(20))));
        for child in workers.now().unwrap() {
            let child = rustix::process::Pid::from_raw(child.cast_signed()).unwrap();
            rustix::process::kill_process(child, rustix::process::Signal::KILL).unwrap();
        }
        parent.kill().unwrap();
        parent.wait().unwrap();
    }
}
