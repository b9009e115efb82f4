//! The handle of a launched container: pidfds of its processes, and its exit status.
//!
//! Each container has a *supervisor* (the shim), a process that starts the container's *main process* (the task's
//! program), waits for it, and outlives the agent.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;

use parking_lot::Mutex;
use proffer_shim::record::{self, Process};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, WaitId, WaitIdOptions};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::OnceCell;

use crate::spec::{ContainerId, Exit};

/// A launched or recovered container that has not been removed yet.
#[derive(Debug)]
pub(super) struct Container {
    pub(super) id: ContainerId,
    /// `None` if the container had already exited when the agent recovered it.
    processes: Option<Processes>,
    pub(super) exit: OnceCell<Exit>,
    /// Serializes resource updates.
    pub(super) updating: Mutex<()>,
    /// The stop signal, if the agent had to emulate it with `SIGKILL` because the main process, as pid 1, had no
    /// handler for it. The exit status then names this signal instead of `SIGKILL`. See [`super::stop`].
    pub(super) reported_stop_signal: OnceLock<i32>,
}

#[derive(Debug)]
struct Processes {
    shim: OwnedFd,
    shim_pid: u32,
    /// The pidfd of the main process; `None` if that process exited before the pidfd was opened.
    task: Option<OwnedFd>,
    task_pid: u32,
    /// The pipe on which the supervisor reports the container's exit. Only the agent process that launched the
    /// container has it. While the pipe is open, the supervisor relies on the agent to store the exit durably.
    reports: Option<File>,
}

impl Container {
    /// Opens pidfds of the supervisor and the main process. Returns `None` if the supervisor is gone.
    pub(super) fn adopt(
        id: &ContainerId,
        (shim, task): (Process, Process),
        reports: Option<File>,
    ) -> io::Result<Option<Self>> {
        let shim_pid = shim.pid;
        let shim = match &reports {
            // The supervisor is a child of this process, so its pid cannot be reused until it is reaped.
            Some(_) => open_pidfd(shim)?,
            None => open_verified(shim)?,
        };
        let Some(shim) = shim else { return Ok(None) };
        let processes = Processes {
            shim,
            shim_pid,
            task: open_verified(task)?,
            task_pid: task.pid,
            reports,
        };
        Ok(Some(Self::new(id, Some(processes), None)))
    }

    /// Creates the handle of a container that has already exited.
    pub(super) fn exited(id: &ContainerId, exit: Exit) -> Self {
        Self::new(id, None, Some(exit))
    }

    fn new(id: &ContainerId, processes: Option<Processes>, exit: Option<Exit>) -> Self {
        Container {
            id: id.clone(),
            processes,
            exit: OnceCell::new_with(exit),
            updating: Mutex::default(),
            reported_stop_signal: OnceLock::new(),
        }
    }

    pub(super) fn task_pid(&self) -> u32 {
        self.processes.as_ref().map_or(0, |processes| processes.task_pid)
    }

    pub(super) fn supervisor_pid(&self) -> u32 {
        self.processes.as_ref().map_or(0, |processes| processes.shim_pid)
    }

    /// Returns the supervisor's pidfd.
    pub(super) fn supervisor(&self) -> Option<&OwnedFd> {
        self.processes.as_ref().map(|processes| &processes.shim)
    }

    /// Returns the main process's pidfd.
    pub(super) fn task(&self) -> Option<BorrowedFd<'_>> {
        self.processes.as_ref()?.task.as_ref().map(AsFd::as_fd)
    }

    /// Returns true if the main process has not exited.
    pub(super) fn is_running(&self) -> bool {
        let no_wait = Timespec { tv_sec: 0, tv_nsec: 0 };
        self.task().is_some_and(|task| {
            let mut ready = [PollFd::from_borrowed_fd(task, PollFlags::IN)];
            rustix::event::poll(&mut ready, Some(&no_wait)) == Ok(0)
        })
    }

    /// Waits until all processes but the supervisor have exited, and returns the reported exit. `None` means that the
    /// supervisor has exited too, and the exit file must be read.
    pub(super) async fn wait_for_exit(&self) -> io::Result<Option<record::Exit>> {
        let Some(processes) = &self.processes else {
            return Ok(None);
        };
        if let Some(reports) = &processes.reports
            && let Some(exit) = read_exit(reports).await?
        {
            return Ok(Some(exit));
        }
        wait_for(&processes.shim).await?;
        reap(&processes.shim);
        Ok(None)
    }

    /// Waits up to `seconds` for the supervisor to exit, and returns true if it did.
    pub(super) fn supervisor_exits_within(&self, seconds: i64) -> io::Result<bool> {
        let Some(processes) = &self.processes else {
            return Ok(true);
        };
        let timeout = Timespec {
            tv_sec: seconds,
            tv_nsec: 0,
        };
        let mut ready = [PollFd::new(&processes.shim, PollFlags::IN)];
        let has_exited = rustix::io::retry_on_intr(|| rustix::event::poll(&mut ready, Some(&timeout)))? > 0;
        if has_exited {
            reap(&processes.shim);
        }
        Ok(has_exited)
    }

    /// Signals the main process's group. The group may then outlive the main process.
    pub(super) fn signal_group(&self, signal: i32) -> io::Result<()> {
        let (Some(supervisor), Some(task)) = (self.supervisor(), self.task()) else {
            return Ok(());
        };
        allow_group_exit(supervisor);
        signal_group(task, self.task_pid(), signal)
    }

    /// Asks the supervisor to kill everything.
    pub(super) fn terminate(&self) -> io::Result<()> {
        self.supervisor().map_or(Ok(()), |shim| signal(shim, Signal::TERM))
    }
}

/// Signals the process group of `leader`, whose pidfd prevents signalling a reused pid. Succeeds if it has exited.
pub(super) fn signal_group(leader: BorrowedFd<'_>, pid: u32, signal: i32) -> io::Result<()> {
    match proffer_shim::pidfd::signal_group(leader, pid, signal) {
        Err(error) if error.raw_os_error() == Some(Errno::SRCH.raw_os_error()) => Ok(()),
        result => result,
    }
}

/// Tells a supervisor to let the process group outlive the main process. Supervisors of older agents block this signal.
pub(super) fn allow_group_exit(supervisor: &OwnedFd) {
    // Fails only if it has exited.
    let _ = rustix::process::pidfd_send_signal(supervisor, Signal::USR2);
}

/// Reaps a process if it is our child. After an agent restart, the supervisors of older containers are not.
pub(super) fn reap(process: &OwnedFd) {
    let _ = rustix::process::waitid(
        WaitId::PidFd(process.as_fd()),
        WaitIdOptions::EXITED | WaitIdOptions::NOHANG,
    );
}

/// Waits for a process to exit.
pub(super) async fn wait_for(process: &OwnedFd) -> io::Result<()> {
    // The replacement is unsafe because the descriptor might be closed; this one is borrowed from its owner.
    #[allow(deprecated)]
    let process = AsyncFd::with_interest(process.as_fd(), Interest::READABLE)?;
    process.readable().await?.retain_ready();
    Ok(())
}

/// Reads the exit report. Returns `None` if the supervisor exited without one.
pub(super) async fn read_exit(reports: &File) -> io::Result<Option<record::Exit>> {
    rustix::io::ioctl_fionbio(reports, true)?;
    #[allow(deprecated)]
    let reports = AsyncFd::with_interest(reports.as_fd(), Interest::READABLE)?;
    let mut message = [0; 1024];
    // A pipe write of this size is atomic.
    let read = |reports: &BorrowedFd<'_>| Ok(rustix::io::read(reports, &mut message)?);
    let length = reports.async_io(Interest::READABLE, read).await?;
    let text = std::str::from_utf8(&message[..length]).ok();
    Ok(text.and_then(record::Exit::parse))
}

pub(super) fn open_pidfd(process: Process) -> io::Result<Option<OwnedFd>> {
    let Some(pid) = i32::try_from(process.pid).ok().and_then(Pid::from_raw) else {
        return Ok(None);
    };
    match rustix::process::pidfd_open(pid, PidfdFlags::empty()) {
        Ok(pidfd) => Ok(Some(pidfd)),
        Err(Errno::SRCH | Errno::INVAL) => Ok(None),
        Err(errno) => Err(errno.into()),
    }
}

/// Opens a pidfd, then compares the start time to rule out pid reuse.
pub(super) fn open_verified(process: Process) -> io::Result<Option<OwnedFd>> {
    let Some(pidfd) = open_pidfd(process)? else {
        return Ok(None);
    };
    let mut stat = [0; 1024];
    // A single read: `/proc` files report no length, so `fs::read` would use many small reads.
    match File::open(format!("/proc/{}/stat", process.pid)).and_then(|mut file| file.read(&mut stat)) {
        Ok(length) if proffer_shim::record::start_time(&stat[..length]) == Some(process.start_time) => Ok(Some(pidfd)),
        Ok(_) => Ok(None),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) if error.raw_os_error() == Some(Errno::SRCH.raw_os_error()) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Signals a process. Succeeds if it has exited.
pub(super) fn signal(process: &OwnedFd, signal: Signal) -> io::Result<()> {
    match rustix::process::pidfd_send_signal(process, signal) {
        Err(Errno::SRCH) | Ok(()) => Ok(()),
        Err(errno) => Err(errno.into()),
    }
}
