//! The starter: a fork server that creates the supervisor process of every container, and exits with the agent.
//!
//! The agent sends the starter a request with a *launch plan* (the steps that set up a container) and a pipe, on which
//! the new supervisor reports its result.
//!
//! One *standby* supervisor is forked in advance, so that a launch need not wait for the fork.

use std::fs::File;
use std::io::{self, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_shim::plan::{REQUEST_EXEC, REQUEST_LAUNCH_HOST_PIDS, REQUEST_LAUNCH_PRIVATE_PIDS, REQUEST_PREFORK};
use proffer_shim::record::{Process, Report};
use rustix::io::Errno;
use rustix::net::{
    AddressFamily, SendAncillaryBuffer, SendAncillaryMessage, SendFlags, SocketFlags, SocketType, sendmsg, socketpair,
};
use rustix::pipe::{PipeFlags, pipe_with};

#[derive(Debug)]
pub(super) struct StarterSettings {
    pub(super) program: PathBuf,
    /// The shim's argument: the rootless mode, or the capability bounding set shared by all containers.
    pub(super) argument: Option<String>,
    /// A detached mount (the shared `/dev`) that the starter inherits. Launch plans may attach copies of it.
    pub(super) shared_mount: Option<OwnedFd>,
}

/// Sends requests to the starter process, and respawns it if it was killed.
#[derive(Debug)]
pub(super) struct Starter {
    /// Declared first, so that it is dropped before `process`: the starter process may still be forking the standby.
    standby: Mutex<Option<StandbySupervisor>>,
    settings: StarterSettings,
    process: Mutex<StarterProcess>,
}

impl Starter {
    pub(super) fn open(settings: StarterSettings) -> io::Result<Self> {
        let process = Mutex::new(StarterProcess::start(&settings)?);
        Ok(Starter {
            standby: Mutex::default(),
            settings,
            process,
        })
    }

    /// Forks a standby supervisor, unless one exists. Only containers with their own pid namespace use the standby.
    pub(super) fn prefork(&self) {
        let mut standby = self.standby.lock();
        if standby.is_none() {
            let forked = self.fork_standby();
            *standby = forked
                .inspect_err(|error| tracing::debug!(%error, "failed to fork a standby supervisor"))
                .ok();
        }
    }

    fn fork_standby(&self) -> io::Result<StandbySupervisor> {
        let kind = SocketType::SEQPACKET;
        let (plans, supervisor_end) = socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        let reports = self.send_request(REQUEST_PREFORK, supervisor_end.as_fd(), &[])?;
        Ok(StandbySupervisor {
            plans: Some(plans),
            reports: Some(reports),
        })
    }

    /// Requests the launch of a container. Returns the pipe on which its supervisor reports, which stays open while the
    /// supervisor lives.
    pub(super) fn request_launch(&self, private_pids: bool, plan: &File) -> io::Result<File> {
        let kind = if private_pids {
            REQUEST_LAUNCH_PRIVATE_PIDS
        } else {
            REQUEST_LAUNCH_HOST_PIDS
        };
        let standby = if private_pids { self.standby.lock().take() } else { None };
        match standby.and_then(|standby| standby.send_plan(plan)) {
            Some(reports) => Ok(reports),
            None => self.send_request(kind, plan.as_fd(), &[]),
        }
    }

    /// Requests an exec in the container whose main process has the pidfd `container`.
    pub(super) fn request_exec(
        &self,
        plan: &File,
        container: BorrowedFd<'_>,
        streams: [BorrowedFd<'_>; 3],
    ) -> io::Result<File> {
        let [input, output, errors] = streams;
        self.send_request(REQUEST_EXEC, plan.as_fd(), &[container, input, output, errors])
    }

    fn send_request(&self, kind: u8, input: BorrowedFd<'_>, extra_fds: &[BorrowedFd<'_>]) -> io::Result<File> {
        let (read_report, report_writer) = pipe_with(PipeFlags::CLOEXEC)?;
        let files = [&[input, report_writer.as_fd()], extra_fds].concat();
        let mut process = self.process.lock();
        match send(process.socket.as_fd(), kind, &files) {
            Err(Errno::PIPE | Errno::CONNRESET) => {
                tracing::warn!("the helper process that starts containers was killed; restarting it");
                *process = StarterProcess::start(&self.settings)?;
                send(process.socket.as_fd(), kind, &files)?;
            }
            result => result?,
        }
        Ok(File::from(read_report))
    }
}

/// A supervisor that waits for its plan.
#[derive(Debug)]
struct StandbySupervisor {
    plans: Option<OwnedFd>,
    reports: Option<File>,
}

impl StandbySupervisor {
    /// Sends the plan and returns the report pipe, or `None` if the supervisor was killed.
    fn send_plan(mut self, plan: &File) -> Option<File> {
        send(
            self.plans.as_ref()?.as_fd(),
            REQUEST_LAUNCH_PRIVATE_PIDS,
            &[plan.as_fd()],
        )
        .ok()?;
        let mut reports = self.reports.take()?;
        read_report(&mut reports)
            .ok()
            .filter(|report| report.errno == 0)
            .map(|_| reports)
    }
}

/// Closing the socket makes the supervisor exit. It is our child, so it must be reaped.
impl Drop for StandbySupervisor {
    fn drop(&mut self) {
        self.plans = None;
        if let Some(report) = self.reports.as_mut().and_then(|reports| read_report(reports).ok()) {
            wait_for_supervisor(&report);
        }
    }
}

pub(super) fn read_report(reports: &mut File) -> io::Result<Report> {
    let mut message = [0; Report::BYTES];
    reports.read_exact(&mut message)?;
    Ok(Report::from_bytes(message))
}

/// Reaps a supervisor that is about to exit.
pub(super) fn wait_for_supervisor(report: &Report) {
    wait_for_child(report.shim);
}

/// Reaps a child that is about to exit. Does nothing for pid 0.
pub(super) fn wait_for_child(child: Process) {
    if let Some(pid) = i32::try_from(child.pid).ok().and_then(rustix::process::Pid::from_raw) {
        let _ = rustix::process::waitpid(Some(pid), rustix::process::WaitOptions::empty());
    }
}

#[derive(Debug)]
struct StarterProcess {
    socket: OwnedFd,
    /// Dropped after the socket, whose closing makes the process exit.
    _process: ReapOnDrop,
}

impl StarterProcess {
    fn start(settings: &StarterSettings) -> io::Result<Self> {
        let kind = SocketType::SEQPACKET;
        let (socket, input) = socketpair(AddressFamily::UNIX, kind, SocketFlags::CLOEXEC, None)?;
        Ok(StarterProcess {
            socket,
            _process: ReapOnDrop(retry_while_busy(|| spawn(settings, &input))?),
        })
    }
}

#[derive(Debug)]
struct ReapOnDrop(Child);

impl Drop for ReapOnDrop {
    fn drop(&mut self) {
        let _ = self.0.wait();
    }
}

fn send(socket: BorrowedFd<'_>, kind: u8, files: &[BorrowedFd<'_>]) -> Result<(), Errno> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(6))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(files));
    sendmsg(socket, &[IoSlice::new(&[kind])], &mut control, SendFlags::NOSIGNAL).map(drop)
}

/// Retries an execution of the shim. A child that another thread is spawning may briefly hold the freshly written binary
/// open for writing.
pub(super) fn retry_while_busy<T>(mut execute: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..100 {
        match execute() {
            Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {
                thread::sleep(Duration::from_millis(2));
            }
            result => return result,
        }
    }
    execute()
}

/// Uses no `Command` option that forces a `fork`, whose cost grows with the agent's memory.
fn spawn(settings: &StarterSettings, input: &OwnedFd) -> io::Result<Child> {
    let shared = settings.shared_mount.as_ref().map(OwnedFd::try_clone).transpose()?;
    Command::new(&settings.program)
        .args(&settings.argument)
        .env_clear()
        .stdin(input.try_clone()?)
        .stdout(Stdio::null())
        .stderr(shared.map_or_else(Stdio::null, Stdio::from))
        .spawn()
}
