//! Descriptors that the agent takes from a supervisor: the container's standard input, and the pipe for acknowledgements of output.

use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

use proffer_shim::plan::CONSOLE;
use proffer_shim::record::Acknowledgement;
use rustix::io::Errno;
use rustix::process::{PidfdGetfdFlags, Signal, pidfd_getfd};

use super::container::Container;
use super::{Containerizer, Error, enter, system};
use crate::spec::{ContainerId, WindowSize};

/// Our descriptor of it; dropping it leaves the container's input open.
#[derive(Debug)]
pub struct Console {
    /// Write to it what the container is to read.
    pub input: OwnedFd,
    /// Whether it is a terminal.
    pub terminal: bool,
}

impl Console {
    /// Tells the container that its terminal has another size; nothing without a terminal.
    pub fn resize(&self, size: WindowSize) -> io::Result<()> {
        match self.terminal {
            true => enter::resize(&self.input, size),
            false => Ok(()),
        }
    }
}

impl Containerizer {
    /// Lets an attached container remove a stream's output before `offset`, and makes it keep the rest for the time of `lease`. It has no
    /// effect on a container that is not attached, or has ended.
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
        acknowledge(&container, acknowledgement).map_err(system("acknowledge a container's output"))
    }
}

fn acknowledge(container: &Container, acknowledgement: Acknowledgement) -> io::Result<()> {
    let Some(pipe) = descriptor(container, Acknowledgement::DESCRIPTOR)? else {
        return Ok(());
    };
    match rustix::io::write(pipe, &acknowledgement.to_bytes()) {
        Ok(_) | Err(Errno::PIPE) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}

/// None when the container was not launched with one, or its pipe was ended.
pub(super) fn take(container: &Container) -> io::Result<Option<Console>> {
    Ok(descriptor(container, CONSOLE)?.map(|input| Console {
        terminal: rustix::termios::isatty(input.as_fd()),
        input,
    }))
}

/// A copy of a supervisor's descriptor; none when it has no such descriptor, or has ended.
fn descriptor(container: &Container, number: i32) -> io::Result<Option<OwnedFd>> {
    let Some(supervisor) = container.supervisor() else {
        return Ok(None);
    };
    match pidfd_getfd(supervisor, number, PidfdGetfdFlags::empty()) {
        Ok(descriptor) => Ok(Some(descriptor)),
        Err(Errno::BADF | Errno::SRCH) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Lets the container see the end of its input once nobody else holds it.
pub(super) fn end(container: &Container) -> io::Result<()> {
    let Some(supervisor) = container.supervisor() else {
        return Ok(());
    };
    match rustix::process::pidfd_send_signal(supervisor, Signal::USR1) {
        Err(Errno::SRCH) | Ok(()) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
