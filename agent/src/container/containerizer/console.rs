//! Access to two descriptors that a container's supervisor process holds: the container's standard input, and the pipe
//! for output acknowledgements. The agent duplicates them with pidfd_getfd(2).
//!
//! An *attached* container is one whose output is subject to backpressure: its supervisor keeps output until a reader
//! has acknowledged it.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use proffer_shim::plan::CONSOLE;
use proffer_shim::record::Acknowledgement;
use rustix::fs::{FileType, Mode, OFlags};
use rustix::io::Errno;
use rustix::process::{PidfdGetfdFlags, Signal, pidfd_getfd};

use super::container::Container;
use super::{Containerizer, Error, exec, system_error};
use crate::spec::{ContainerId, WindowSize};

/// A duplicate of a container's input descriptor. Dropping it leaves the input open.
#[derive(Debug)]
pub struct Console {
    /// The write end of the container's standard input.
    pub input: OwnedFd,
    pub terminal: bool,
}

impl Console {
    /// Resizes the terminal, if there is one.
    pub fn resize(&self, size: WindowSize) -> io::Result<()> {
        match self.terminal {
            true => exec::resize(&self.input, size),
            false => Ok(()),
        }
    }
}

impl Containerizer {
    /// Tells the supervisor of an attached container that the reader has received `stdout` or `stderr` up to `offset`.
    /// The supervisor may then discard the output before `offset`, and keeps later output for at least the duration
    /// `lease`. Does nothing if the container is not attached or has exited.
    pub fn acknowledge_output(
        &self,
        id: &ContainerId,
        is_stderr: bool,
        offset: u64,
        lease: Duration,
    ) -> Result<(), Error> {
        let Ok(container) = self.inner.container(id) else {
            return Ok(());
        };
        let acknowledgement = Acknowledgement {
            is_stderr,
            offset,
            lease_millis: u32::try_from(lease.as_millis()).unwrap_or(u32::MAX),
        };
        acknowledge(&container, acknowledgement).map_err(system_error("acknowledge a container's output"))
    }
}

fn acknowledge(container: &Container, acknowledgement: Acknowledgement) -> io::Result<()> {
    let Some(pipe) = duplicate_fd(container, Acknowledgement::DESCRIPTOR)? else {
        return Ok(());
    };
    match rustix::io::write(pipe, &acknowledgement.to_bytes()) {
        Ok(_) | Err(Errno::PIPE) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// Duplicates the container's standard input. Returns `None` if the container has none, or it was closed.
pub(super) fn open(container: &Container) -> io::Result<Option<Console>> {
    Ok(duplicate_fd(container, CONSOLE)?.map(|input| Console {
        terminal: rustix::termios::isatty(input.as_fd()),
        input,
    }))
}

/// Duplicates a supervisor's descriptor. Returns `None` if the descriptor or the supervisor is gone.
fn duplicate_fd(container: &Container, number: i32) -> io::Result<Option<OwnedFd>> {
    let Some(supervisor) = container.supervisor() else {
        return Ok(None);
    };
    match pidfd_getfd(supervisor, number, PidfdGetfdFlags::empty()) {
        Ok(fd) => Ok(Some(fd)),
        Err(Errno::BADF | Errno::SRCH) => Ok(None),
        Err(Errno::PERM | Errno::NOSYS) => reopen_pipe(container, number),
        Err(errno) => Err(errno.into()),
    }
}

/// Opens a supervisor's pipe for writing through `/proc`, for a rootless agent to which seccomp or Yama denies
/// pidfd_getfd(2). A terminal cannot be opened that way.
fn reopen_pipe(container: &Container, number: i32) -> io::Result<Option<OwnedFd>> {
    let path = format!("/proc/{}/fd/{number}", container.supervisor_pid());
    let flags = OFlags::WRONLY | OFlags::NONBLOCK | OFlags::NOCTTY | OFlags::CLOEXEC;
    let opened = rustix::fs::open(path, flags, Mode::empty());
    // Check only after the open that the supervisor is alive, which proves that its pid was not reused.
    if container.supervisor_exits_within(0)? {
        return Ok(None);
    }
    match opened {
        Ok(pipe) if FileType::from_raw_mode(rustix::fs::fstat(&pipe)?.st_mode).is_fifo() => Ok(Some(pipe)),
        Ok(_) => Err(io::Error::other(
            "attaching to a terminal needs the system call pidfd_getfd, which this host denies",
        )),
        // The descriptors of a process that is exiting belong to root.
        Err(Errno::NOENT | Errno::NXIO | Errno::SRCH | Errno::ACCESS) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Makes the supervisor close its copy of the input, so that the container reads EOF once all copies are closed.
pub(super) fn close_input(container: &Container) -> io::Result<()> {
    container
        .supervisor()
        .map_or(Ok(()), |shim| super::container::signal(shim, Signal::USR1))
}
