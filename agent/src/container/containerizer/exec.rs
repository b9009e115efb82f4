//! Exec: runs an additional program in a running container.
//!
//! The program joins the container's cgroups and namespaces and drops the same privileges as the container's own
//! program. Like a container, it gets a supervisor process. If the host has cgroup v2, the program and its descendants
//! are tracked in a child cgroup of the container's cgroup. An exec is not recorded in the agent's journal, and is
//! terminated when the agent exits.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};

use libc::{CLONE_NEWCGROUP, CLONE_NEWIPC, CLONE_NEWNET, CLONE_NEWNS, CLONE_NEWUTS};
use proffer_shim::plan::{Settings, Step, Steps};
use proffer_shim::record::{Process, Report, Stage};
use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::pipe::{PipeFlags, pipe_with};
use rustix::process::Signal;
use rustix::pty::OpenptFlags;
use tokio::sync::watch;

use super::container::{self, Container};
use super::network::c_path;
use super::starter::{read_report, wait_for_child, wait_for_supervisor};
use super::{Inner, LaunchError, launch};
use crate::container::cgroups;
use crate::container::isolators::LaunchPlan;
use crate::spec::{ContainerId, ContainerSpec, Exit, WindowSize};

/// The namespaces to join. The supervisor is already in the pid namespace.
const NAMESPACES: u64 = (CLONE_NEWNS | CLONE_NEWCGROUP | CLONE_NEWUTS | CLONE_NEWIPC | CLONE_NEWNET) as u64;
/// The namespaces to join on a rootless agent. Its containers share the others with the host, and joining those fails.
const ROOTLESS_NAMESPACES: u64 = (CLONE_NEWNS | CLONE_NEWIPC) as u64;
/// The device number of `/dev/ptmx`.
const PTMX: (u32, u32) = (5, 2);

/// The standard streams of an exec'd program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Streams {
    /// One pipe per stream.
    Pipes,
    /// A terminal of this size, from the container's `/dev/pts`.
    Terminal(WindowSize),
}

/// An exec'd program. Dropping it kills the program and its descendants.
#[derive(Debug)]
pub struct ExecProcess {
    /// The write end of the program's standard input. To close the input, take the descriptor and drop it.
    pub input: Option<OwnedFd>,
    /// Standard output. With a terminal, it also carries standard error.
    pub output: Option<OwnedFd>,
    /// Standard error; `None` with a terminal.
    pub errors: Option<OwnedFd>,
    terminal: Option<OwnedFd>,
    supervisor: Arc<OwnedFd>,
    /// The pidfd of the program; `None` if it exited before the pidfd was opened.
    main: Option<OwnedFd>,
    main_pid: u32,
    exit_receiver: watch::Receiver<Option<Exit>>,
}

impl ExecProcess {
    /// Waits until the program and its descendants have exited.
    pub async fn wait(&self) -> Exit {
        let mut exit_receiver = self.exit_receiver.clone();
        match exit_receiver.wait_for(Option::is_some).await {
            Ok(exit) => exit.clone().unwrap_or_default(),
            Err(_closed) => Exit::lost(),
        }
    }

    /// Signals the program's process group. `SIGKILL` reaches all descendants. Succeeds if the program has exited.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        if signal == Signal::KILL.as_raw() {
            // On SIGTERM, the supervisor kills the program and all its descendants.
            let _ = container::signal(&self.supervisor, Signal::TERM);
            return Ok(());
        }
        let Some(main) = self.main.as_ref().filter(|_| self.exit_receiver.borrow().is_none()) else {
            return Ok(());
        };
        if signal == libc::SIGTERM {
            container::allow_group_exit(&self.supervisor);
        }
        container::signal_group(main.as_fd(), self.main_pid, signal)
    }

    /// Resizes the terminal, if there is one.
    pub fn resize(&self, size: WindowSize) -> io::Result<()> {
        match &self.terminal {
            Some(terminal) => resize(terminal, size),
            None => Ok(()),
        }
    }
}

impl Drop for ExecProcess {
    fn drop(&mut self) {
        if self.exit_receiver.borrow().is_none() {
            let _ = container::signal(&self.supervisor, Signal::TERM);
        }
    }
}

/// Waits for the exit of an exec'd program.
pub(super) struct ExitWatcher {
    reports: File,
    supervisor: Arc<OwnedFd>,
    cgroup: Option<ContainerId>,
    exit_sender: watch::Sender<Option<Exit>>,
}

impl ExitWatcher {
    /// Waits for the exit, removes the cgroup, and publishes the result.
    pub(super) async fn watch_exit(self, inner: Weak<Inner>) {
        let exit = container::read_exit(&self.reports).await.ok().flatten();
        let exit = exit.map_or_else(Exit::lost, Exit::from);
        let _ = container::wait_for(&self.supervisor).await;
        container::reap(&self.supervisor);
        if let Some(cgroup) = self.cgroup {
            let removed = tokio::task::spawn_blocking(move || {
                // The agent is shutting down. After a restart, this cgroup is removed together with the container's.
                let Some(inner) = inner.upgrade() else { return Ok(()) };
                // A killed supervisor leaves its processes behind.
                inner.kill_remaining(&cgroup)?;
                remove_cgroup(&inner, &cgroup)
            });
            if let Ok(Err(error)) = removed.await {
                tracing::warn!(%error, "failed to remove the cgroup of an exec'd program");
            }
        }
        let _ = self.exit_sender.send(Some(exit));
    }
}

/// Runs the spec's program in the running container with the spec's ID.
pub(super) fn spawn(
    inner: &Inner,
    spec: &ContainerSpec,
    streams: Streams,
) -> Result<(ExecProcess, ExitWatcher), LaunchError> {
    launch::check(spec).map_err(|(field, reason)| launch::rejected(spec, field, reason))?;
    let not_running = || launch::rejected(spec, "container_id", "the container is not running".into());
    let target = inner.container(&spec.id).map_err(|_| not_running())?;
    if target.exit.initialized() || target.task().is_none() {
        return Err(not_running());
    }
    let Some(record) = inner.edit_records.get(&spec.id) else {
        return spawn_in_container(inner, spec, &target, streams);
    };
    let mut spec = spec.clone();
    record.edits().apply_to_process(&mut spec);
    spawn_in_container(inner, &spec, &target, streams)
}

pub(super) fn spawn_in_container(
    inner: &Inner,
    spec: &ContainerSpec,
    target: &Container,
    streams: Streams,
) -> Result<(ExecProcess, ExitWatcher), LaunchError> {
    let record = inner.edit_records.get(&spec.id);
    let mut launch_plan = LaunchPlan {
        edit_mounts: record.map(|record| record.edits().mounts).unwrap_or_default(),
        ..LaunchPlan::default()
    };
    for isolator in &inner.isolators {
        let restricted = isolator.drop_privileges(spec, &mut launch_plan);
        restricted.map_err(|error| launch::isolation_error(spec, isolator.name(), error))?;
    }
    // The containers of a rootless agent have the host's `/dev`, where only root may open `pts/ptmx`.
    let multiplexer = inner.rootless.as_ref().map_or("dev/pts/ptmx", |_| "dev/ptmx");
    let pairs = open_streams(target, multiplexer, spec.user.uid, streams)
        .map_err(|error| launch::failed(spec, "open the standard streams", &error))?;
    let cgroup =
        create_cgroup(inner, &spec.id).map_err(|error| launch::isolation_error(spec, "cgroups", error.into()))?;
    spawn_program(inner, spec, target, &launch_plan, pairs, cgroup.as_ref()).inspect_err(|_| {
        if let Some(cgroup) = &cgroup {
            let _ = inner.kill_remaining(cgroup);
            let _ = remove_cgroup(inner, cgroup);
        }
    })
}

fn spawn_program(
    inner: &Inner,
    spec: &ContainerSpec,
    target: &Container,
    launch_plan: &LaunchPlan,
    pairs: StreamPairs,
    cgroup: Option<&ContainerId>,
) -> Result<(ExecProcess, ExitWatcher), LaunchError> {
    let failed = |stage: &'static str| move |error: io::Error| launch::failed(spec, stage, &error);
    let plan = encode(inner, spec, launch_plan, pairs.terminal.is_some(), cgroup);
    let bytes = plan.map_err(failed("write the launch plan"))?;
    let plan = launch::write_plan(&bytes).map_err(failed("write the launch plan"))?;
    let main = target.task().ok_or_else(|| io::Error::from(io::ErrorKind::NotFound));
    let main = main.map_err(failed("find the container"))?;
    let program_side = pairs.program_side.each_ref().map(AsFd::as_fd);
    let mut reports = inner
        .starter
        .request_exec(&plan, main, program_side)
        .map_err(failed("send the request to the starter"))?;
    drop(pairs.program_side);
    let report = read_both_reports(&mut reports).map_err(failed("read the supervisor's report"))?;
    if report.errno != 0 {
        wait_for_supervisor(&report);
        let error = io::Error::from_raw_os_error(report.errno);
        let stage = match report.stage {
            Stage::Supervisor => "enter the container".into(),
            Stage::Clone => "create the process".into(),
            stage => launch::describe_stage(spec, &bytes, stage),
        };
        return Err(launch::failed(spec, &stage, &error));
    }
    let pidfds = open_pidfds(report.shim, report.task).map_err(failed("open a pidfd of the supervisor"))?;
    let (supervisor, main) = pidfds;
    let (exit_sender, exit_receiver) = watch::channel(None);
    let program = ExecProcess {
        input: pairs.input,
        output: pairs.output,
        errors: pairs.errors,
        terminal: pairs.terminal,
        supervisor: Arc::new(supervisor),
        main,
        main_pid: report.task.pid,
        exit_receiver,
    };
    let watcher = ExitWatcher {
        reports,
        supervisor: Arc::clone(&program.supervisor),
        cgroup: cgroup.cloned(),
        exit_sender,
    };
    Ok((program, watcher))
}

/// Reads two reports: the supervisor's identity, then its result. EOF after the first means that the container has
/// exited.
fn read_both_reports(reports: &mut File) -> io::Result<Report> {
    let first_report = read_report(reports)?;
    if first_report.stage != Stage::Supervisor || first_report.errno != 0 {
        return Ok(first_report);
    }
    // The helper process of a rootless agent.
    wait_for_child(first_report.task);
    match read_report(reports) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {
            wait_for_supervisor(&first_report);
            Err(io::Error::new(error.kind(), "the container exited in the meantime"))
        }
        report => report,
    }
}

/// Opens both pidfds. The supervisor is our unreaped child, so its pid is stable; the program may have exited.
fn open_pidfds(supervisor: Process, main: Process) -> io::Result<(OwnedFd, Option<OwnedFd>)> {
    let supervisor = container::open_pidfd(supervisor)?.ok_or(io::ErrorKind::NotFound)?;
    Ok((supervisor, container::open_verified(main)?))
}

fn encode(
    inner: &Inner,
    spec: &ContainerSpec,
    launch_plan: &LaunchPlan,
    terminal: bool,
    cgroup: Option<&ContainerId>,
) -> io::Result<Vec<u8>> {
    let mut steps = Steps::default();
    launch::join_cgroups(inner, spec, &mut steps)?;
    match &inner.rootless {
        None => steps.push(&Step::JoinContainer(NAMESPACES)),
        Some(host) if host.has_user_namespaces() => steps.push(&Step::JoinContainer(ROOTLESS_NAMESPACES)),
        Some(_) => {}
    }
    // The exec's own v2 cgroup has no files with limits. As the root of a namespace its path is `/`, which leads
    // programs to the container's files at the top of `/sys/fs/cgroup`.
    let is_v2 = (inner.cgroups.hierarchies().iter()).all(|hierarchy| hierarchy.version == cgroups::Version::V2);
    if is_v2 && inner.rootless.is_none() {
        steps.push(&Step::CreateCgroupNamespace);
    }
    steps.append(&launch_plan.rules);
    steps.push(&Step::WorkingDirectory(&c_path(spec.working_directory())?));
    (0..3).for_each(|stream| steps.push(&Step::Stream(stream)));
    if terminal {
        steps.push(&Step::Terminal);
    }
    steps.append(&launch_plan.privileges);
    steps.append(&launch_plan.confinement);
    let unified = inner.cgroups.unified.as_ref().zip(cgroup);
    let file = |file: &str| {
        let path = unified.map(|(unified, cgroup)| unified.hierarchy().path(cgroup, file));
        path.unwrap_or_default()
    };
    let kill = match unified {
        Some((unified, cgroup)) if unified.hierarchy().has_file(cgroup, "cgroup.kill") => file("cgroup.kill"),
        _ => String::new(),
    };
    let directory = file("");
    let settings = Settings {
        cgroup: directory.as_bytes(),
        cgroup_kill: kill.as_bytes(),
        ..Settings::default()
    };
    launch::encode_plan(&settings, spec, &steps)
}

/// Creates a child of the container's cgroup, so that the container's limits apply.
fn create_cgroup(inner: &Inner, container: &ContainerId) -> Result<Option<ContainerId>, cgroups::Error> {
    let Some(unified) = &inner.cgroups.unified else {
        return Ok(None);
    };
    let name = ContainerId(format!("{container}/enter-{}", uuid::Uuid::new_v4().simple()));
    unified.hierarchy().create(&name)?;
    Ok(Some(name))
}

fn remove_cgroup(inner: &Inner, cgroup: &ContainerId) -> Result<(), super::Error> {
    let Some(unified) = &inner.cgroups.unified else {
        return Ok(());
    };
    unified.hierarchy().remove(cgroup).map_err(super::cgroup_error)
}

/// Both ends of the standard streams.
struct StreamPairs {
    program_side: [OwnedFd; 3],
    // The agent's side, as in `ExecProcess`.
    input: Option<OwnedFd>,
    output: Option<OwnedFd>,
    errors: Option<OwnedFd>,
    terminal: Option<OwnedFd>,
}

fn open_streams(target: &Container, multiplexer: &str, uid: u32, streams: Streams) -> io::Result<StreamPairs> {
    let size = match streams {
        Streams::Terminal(size) => size,
        Streams::Pipes => {
            let pipe = || pipe_with(PipeFlags::CLOEXEC);
            let ((read, write), (output, stdout_writer), (errors, stderr_writer)) = (pipe()?, pipe()?, pipe()?);
            return Ok(StreamPairs {
                input: Some(write),
                output: Some(output),
                errors: Some(errors),
                terminal: None,
                program_side: [read, stdout_writer, stderr_writer],
            });
        }
    };
    let (terminal, program) = open_terminal(target, multiplexer, uid)?;
    resize(&terminal, size)?;
    Ok(StreamPairs {
        program_side: [program.try_clone()?, program.try_clone()?, program],
        input: Some(terminal.try_clone()?),
        output: Some(terminal.try_clone()?),
        errors: None,
        terminal: Some(terminal),
    })
}

/// Opens a terminal in the container's `/dev/pts` and returns the agent's end and the program's. The path is resolved
/// within the container's root, so no symlink can escape.
fn open_terminal(target: &Container, multiplexer: &str, uid: u32) -> io::Result<(OwnedFd, OwnedFd)> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let root = rustix::fs::open(format!("/proc/{}/root", target.task_pid()), flags, Mode::empty())?;
    // Checked after the open, to rule out pid reuse.
    if !target.is_running() {
        return Err(io::ErrorKind::NotFound.into());
    }
    let flags = OFlags::RDWR | OFlags::NOCTTY | OFlags::NONBLOCK | OFlags::CLOEXEC;
    let resolve_flags = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    let terminal = rustix::fs::openat2(&root, multiplexer, flags, Mode::empty(), resolve_flags)?;
    let device = rustix::fs::fstat(&terminal)?.st_rdev;
    if (rustix::fs::major(device), rustix::fs::minor(device)) != PTMX {
        return Err(io::Error::other(format!(
            "cannot allocate a terminal: /{multiplexer} in the container is not the pseudoterminal multiplexer"
        )));
    }
    rustix::pty::unlockpt(&terminal)?;
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let program = rustix::pty::ioctl_tiocgptpeer(&terminal, flags)?;
    rustix::fs::fchown(&program, Some(rustix::fs::Uid::from_raw(uid)), None)?;
    Ok((terminal, program))
}

pub(super) fn resize(terminal: &OwnedFd, size: WindowSize) -> io::Result<()> {
    let size = rustix::termios::Winsize {
        ws_row: size.rows,
        ws_col: size.columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    Ok(rustix::termios::tcsetwinsize(terminal, size)?)
}
