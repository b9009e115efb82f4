//! File locks that keep a second agent out of a directory.

use std::fs::File;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

/// How long to wait for a lock. A lock can briefly outlive its agent: a child process that the agent was spawning when
/// it died holds the descriptor until its `execve`.
const LOCK_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(5);

/// Locks a file for as long as it is open. Returns false if another agent still holds the lock after the timeout.
pub(crate) fn exclusive(file: &File) -> io::Result<bool> {
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match flock(file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => return Ok(true),
            Err(Errno::WOULDBLOCK) if Instant::now() < deadline => thread::sleep(RETRY_INTERVAL),
            Err(Errno::WOULDBLOCK) => return Ok(false),
            Err(error) => return Err(error.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn locking_waits_for_a_child_that_inherited_the_lock() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("lock");
        let first = File::create(&path).unwrap();
        assert!(exclusive(&first).unwrap());
        let second = File::create(&path).unwrap();
        assert!(!exclusive(&second).unwrap(), "the first file holds the lock");
        let mut started = Command::new("/bin/sh")
            .args(["-c", "read line; exec <&-"])
            .stdin(Stdio::piped())
            .stdout(Stdio::from(first))
            .spawn()
            .unwrap();
        assert!(flock(&second, FlockOperation::NonBlockingLockExclusive).is_err());
        drop(started.stdin.take());
        assert!(exclusive(&second).unwrap());
        started.wait().unwrap();
    }
}
