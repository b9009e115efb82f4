//! The supervisor, the shim process that watches one container: it starts the task, waits for the container to
//! terminate, and writes the exit status to the `exit` file.
//!
//! When the task's main process exits, the remaining processes are killed. The exception is a graceful stop, which the
//! agent announces with SIGUSR2: the whole process group then gets the grace period. The reason is that the main
//! process may be a shell that exits immediately, while the server that it started is still shutting down.

use std::ffi::CStr;

use proffer_shim::plan::Plan;
use proffer_shim::record::{Oom, Process, Report, Stage, Text, keyed, number};

use crate::child::{self, ChildLaunch};
use crate::console::{Console, StdinSetup, close_stdin};
use crate::log_rotation::{Logs, lost_bytes};
use crate::syscalls::{self, Descriptor, Errno, check};

/// How often to check for remaining members of the process group during a graceful stop.
const GROUP_POLL_MILLISECONDS: libc::c_int = 100;

/// The descriptors that the supervisor polls.
pub(crate) struct Watch {
    signals: Descriptor,
    /// An eventfd for OOM notifications from cgroup v1.
    oom: Option<Descriptor>,
    /// For an exec session (an additional program in a running container), the pipe to the agent. When the pipe closes,
    /// the session's processes are killed. `None` for a container, which outlives the agent.
    pub(crate) agent: Option<Descriptor>,
}

pub(crate) fn run(plan: &Plan<'static>, state_dir: Descriptor, signals: Descriptor, shim: Process) -> ! {
    let mut report = Report {
        errno: 0,
        stage: Stage::Watch,
        shim,
        task: Process::default(),
    };
    let ready = watch(plan, signals).and_then(|watch| Ok((watch, StdinSetup::new(plan)?)));
    let (watch, input) = match ready {
        Ok(ready) => ready,
        Err(errno) => fail(state_dir, report, errno),
    };
    let mut logs = match Logs::open(plan) {
        Ok(logs) => logs,
        Err(errno) => {
            report.stage = Stage::Logs;
            fail(state_dir, report, errno)
        }
    };
    let mut inherited = input.inherited();
    if let Some(logs) = &logs {
        [inherited.streams[1], inherited.streams[2]] = logs.write_ends();
    }
    let task = match ChildLaunch::new(plan, Some(state_dir), inherited, shim) {
        Ok(task) => task,
        Err(errno) => fail(state_dir, report, errno),
    };
    let main = match child::start(&task) {
        Ok(pid) => pid,
        Err((stage, errno)) => {
            report.stage = stage;
            fail(state_dir, report, errno)
        }
    };
    let console = input.into_console();
    report.stage = Stage::Exec;
    report.task = task.process();
    crate::report(report);
    if let Some(logs) = &logs {
        logs.close_write_ends();
    }
    let _mounts = open_mount_namespace(report.task);
    let (status, oom_seen) = supervise(plan, &watch, main, (console, &mut logs), &kill_all);
    if let Some(console) = console {
        console.copy_output();
    }
    if let Some(logs) = &mut logs {
        logs.finish();
    }
    let text = exit_record(plan, status, oom_seen || is_out_of_memory(&watch), logs.as_ref());
    // If the agent that started this container is alive, it receives the exit status through the pipe and persists it.
    // The `exit` file is then needed only by a restarted agent, and is written without fsync.
    let durable = syscalls::write(crate::REPORT, text.as_bytes()).is_err();
    let replace = true;
    let _ = syscalls::write_record(state_dir, (c"exit.tmp", c"exit"), text.as_bytes(), (durable, replace));
    syscalls::exit(0)
}

fn fail(state_dir: Descriptor, mut report: Report, errno: Errno) -> ! {
    report.errno = errno;
    let mut text = Text::<128>::default();
    text.push(b"proffer-exit 1\n")
        .line(b"failed", Some(errno.unsigned_abs().into()))
        .push(b"end\n");
    let (durable, replace) = (agent_is_gone(), true);
    let _ = syscalls::write_record(state_dir, (c"exit.tmp", c"exit"), text.as_bytes(), (durable, replace));
    crate::report(report);
    syscalls::exit(1)
}

/// Holds the task's mount namespace open. The kernel then destroys the namespace when the supervisor exits, and does
/// not delay the task's exit with that work.
fn open_mount_namespace(task: Process) -> Option<Descriptor> {
    let mut path = Text::<64>::default();
    path.push(b"/proc/").number(task.pid.into()).push(b"/ns/mnt\0");
    let path = CStr::from_bytes_with_nul(path.as_bytes()).ok()?;
    // Fails if the task has already exited.
    syscalls::open(path, libc::O_RDONLY, 0).ok()
}

/// Starts a new session and becomes a subreaper. Returns a signalfd.
pub(crate) fn detach() -> Result<Descriptor, Errno> {
    // SAFETY: plain system calls with numbers; the signal set is initialised before it is used.
    unsafe {
        libc::setsid();
        // The supervisor of a rootless agent stays dumpable, so that the agent can duplicate its descriptors.
        if !crate::rootless::is_enabled() {
            check(libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0))?;
        }
        check(libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))?;
        libc::umask(0);
        let mut set: libc::sigset_t = std::mem::zeroed();
        libc::sigaddset(&mut set, libc::SIGCHLD);
        libc::sigaddset(&mut set, libc::SIGTERM);
        libc::sigaddset(&mut set, libc::SIGUSR1);
        libc::sigaddset(&mut set, libc::SIGUSR2);
        check(libc::signalfd(-1, &set, libc::SFD_CLOEXEC | libc::SFD_NONBLOCK)).map(Descriptor)
    }
}

pub(crate) fn watch(plan: &Plan<'_>, signals: Descriptor) -> Result<Watch, Errno> {
    let oom = if plan.oom_event_control().is_empty() {
        None
    } else {
        Some(watch_oom(plan)?)
    };
    Ok(Watch {
        signals,
        oom,
        agent: None,
    })
}

/// Linux, Documentation/admin-guide/cgroup-v1/memory.rst, section 9.
fn watch_oom(plan: &Plan<'_>) -> Result<Descriptor, Errno> {
    // SAFETY: a plain system call with numbers.
    let event = check(unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) })?;
    let control = syscalls::open(plan.oom_control(), libc::O_RDONLY, 0)?;
    let mut line = Text::<64>::default();
    line.number(event as u64).push(b" ").number(control.0 as u64);
    syscalls::write_file(plan.oom_event_control(), line.as_bytes())?;
    syscalls::close(control);
    Ok(Descriptor(event))
}

/// Runs until no process of the container is left. Returns the main process's wait status, and whether an OOM event was
/// seen.
pub(crate) fn supervise(
    plan: &Plan<'_>,
    watch: &Watch,
    main: i32,
    (mut console, logs): (Option<Console>, &mut Option<Logs>),
    kill_all: &dyn Fn(&Plan<'_>),
) -> (i32, bool) {
    let mut status = None;
    let mut oom_seen = false;
    let mut agent = watch.agent;
    let (mut is_stopping, mut main_has_exited) = (false, false);
    loop {
        if agent.is_some_and(is_pipe_closed) {
            (agent, is_stopping) = (None, false);
            kill_all(plan);
        }
        if let Some(event) = watch.oom
            && syscalls::read(event, &mut [0; 8]).is_ok()
        {
            (oom_seen, is_stopping) = (true, false);
            kill_all(plan);
        }
        if console.is_some_and(|console| !console.copy_output()) {
            console = None;
        }
        let mut signal = [0; size_of::<libc::signalfd_siginfo>()];
        while syscalls::read(watch.signals, &mut signal).is_ok() {
            // `ssi_signo` comes first.
            match i32::from_ne_bytes([signal[0], signal[1], signal[2], signal[3]]) {
                libc::SIGTERM => {
                    is_stopping = false;
                    kill_all(plan);
                }
                libc::SIGUSR1 => close_stdin(plan),
                libc::SIGUSR2 => is_stopping = true,
                _ => {}
            }
        }
        let children_left = reap(main, &mut status);
        let mut timeout = logs.as_ref().and_then(Logs::timeout).unwrap_or(-1);
        match status {
            Some(status) if !children_left => return (status, oom_seen),
            // Read pending signals once more, so that an announced graceful stop is seen before the rest are killed.
            Some(_) if !main_has_exited => {
                main_has_exited = true;
                continue;
            }
            // Poll, because members of the group that are not our children send no SIGCHLD.
            Some(_) if is_stopping && syscalls::process_group_exists(main) => timeout = GROUP_POLL_MILLISECONDS,
            Some(_) => kill_all(plan),
            None if !children_left => return (libc::SIGKILL, oom_seen),
            None => {}
        }
        wait(
            watch,
            agent,
            console,
            logs.as_ref().map_or([None; 3], Logs::pipes),
            timeout,
        );
        if let Some(logs) = logs {
            logs.copy_output();
        }
    }
}

/// Reaps exited children. Returns true if any children remain.
fn reap(main: i32, main_status: &mut Option<i32>) -> bool {
    loop {
        let mut status = 0;
        // SAFETY: `status` is valid for writing.
        match unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG | libc::__WALL) } {
            0 => return true,
            pid if pid > 0 && libc::WIFSTOPPED(status) => release_tracee(pid, libc::WSTOPSIG(status)),
            pid if pid > 0 => {
                if pid == main {
                    *main_status = Some(status);
                }
            }
            _ => return false,
        }
    }
}

/// Lets a child continue that has made the supervisor its tracer (`PTRACE_TRACEME`), and was then stopped by a signal.
fn release_tracee(pid: i32, signal: i32) {
    // A tracee gets SIGTRAP after `execve`, which would kill it.
    let signal = libc::c_long::from(if signal == libc::SIGTRAP { 0 } else { signal });
    // SAFETY: this request ignores the address, and takes a number as its data.
    unsafe { libc::ptrace(libc::PTRACE_DETACH, pid, std::ptr::null_mut::<libc::c_void>(), signal) };
}

fn wait(
    watch: &Watch,
    agent: Option<Descriptor>,
    console: Option<Console>,
    [output, errors, acknowledgements]: [Option<Descriptor>; 3],
    milliseconds: libc::c_int,
) {
    let poll_entry = |descriptor: Option<Descriptor>, events| libc::pollfd {
        // `poll` ignores a negative descriptor.
        fd: descriptor.map_or(-1, |descriptor| descriptor.0),
        events,
        revents: 0,
    };
    // `poll` reports a closed pipe to the agent without any requested event.
    let mut entries = [
        poll_entry(Some(watch.signals), libc::POLLIN),
        poll_entry(watch.oom, libc::POLLIN),
        poll_entry(agent, 0),
        poll_entry(console.map(|console| console.terminal), libc::POLLIN),
        poll_entry(output, libc::POLLIN),
        poll_entry(errors, libc::POLLIN),
        poll_entry(acknowledgements, libc::POLLIN),
    ];
    // SAFETY: the pointer and the count are an array's.
    unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as libc::nfds_t, milliseconds) };
}

pub(crate) fn kill_all(plan: &Plan<'_>) {
    // SAFETY: plain system calls with numbers. Process 1 of the container's own pid namespace reaches that namespace only.
    unsafe {
        if plan.pid_namespace && libc::getpid() == 1 {
            libc::kill(-1, libc::SIGKILL);
            return;
        }
    }
    let killed = !plan.cgroup_kill().is_empty() && syscalls::write_file(plan.cgroup_kill(), b"1").is_ok();
    if killed {
        return;
    }
    match plan.cgroup_procs().is_empty() {
        true => kill_children(),
        false => kill_cgroup_members(plan.cgroup_procs()),
    }
}

/// The fallback without cgroups. The supervisor is a subreaper, so every descendant becomes its child in the end.
pub(crate) fn kill_children() {
    let Ok(Process { pid, .. }) = syscalls::current_process() else {
        return;
    };
    let mut path = Text::<64>::default();
    path.push(b"/proc/").number(pid.into());
    path.push(b"/task/").number(pid.into()).push(b"/children\0");
    let mut buffer = [0; 4096];
    let Ok(path) = CStr::from_bytes_with_nul(path.as_bytes()) else {
        return;
    };
    // Children that are missed, or are adopted later, are killed after the next one is reaped.
    let Ok(children) = syscalls::read_file(path, &mut buffer) else {
        return;
    };
    // A pid without its trailing space was cut off.
    let children = children.split_inclusive(|byte| *byte == b' ');
    for child in children.filter_map(|child| number(child.strip_suffix(b" ")?)) {
        let mut path = Text::<64>::default();
        path.push(b"/proc/").number(child).push(b"\0");
        let Ok(path) = CStr::from_bytes_with_nul(path.as_bytes()) else {
            continue;
        };
        if let Ok(process) = syscalls::open(path, libc::O_DIRECTORY, 0) {
            syscalls::kill(process);
            syscalls::close(process);
        }
    }
}

/// The fallback for kernels before 5.14, which lack `cgroup.kill`. Processes forked in the meantime are killed after
/// the next child exits.
fn kill_cgroup_members(procs: &CStr) {
    let mut buffer = [0; 4096];
    let Ok(text) = syscalls::read_file(procs, &mut buffer) else {
        return;
    };
    for pid in text.split(|byte| *byte == b'\n').filter_map(number) {
        if pid > 1 && pid <= i32::MAX as u64 {
            // SAFETY: a plain system call with numbers.
            unsafe { libc::kill(pid as i32, libc::SIGKILL) };
        }
    }
}

/// Checks for an OOM event that arrived after the last poll.
fn is_out_of_memory(watch: &Watch) -> bool {
    watch
        .oom
        .is_some_and(|event| syscalls::read(event, &mut [0; 8]).is_ok())
}

pub(crate) fn begin_exit_record(status: i32) -> Text<512> {
    let mut text = Text::default();
    text.push(b"proffer-exit 1\n");
    if libc::WIFEXITED(status) {
        text.line(b"code", Some(libc::WEXITSTATUS(status) as u64));
    } else {
        text.line(b"signal", Some(libc::WTERMSIG(status) as u64));
    }
    text
}

fn exit_record(plan: &Plan<'_>, status: i32, oom_seen: bool, logs: Option<&Logs>) -> Text<512> {
    let mut buffer = [0; 4096];
    let mut read_metric = |path: &CStr, key: &[u8]| -> Option<u64> {
        if path.is_empty() {
            return None;
        }
        let text = syscalls::read_file(path, &mut buffer).ok()?;
        if key.is_empty() { number(text) } else { keyed(text, key) }
    };
    let oom = Oom::of(
        oom_seen,
        read_metric(plan.oom_events(), b"oom"),
        read_metric(plan.oom_control(), b"oom_kill").or_else(|| read_metric(plan.oom_events(), b"oom_kill")),
    );
    let mut text = begin_exit_record(status);
    if oom == Oom::Limit {
        text.push(b"oom\n");
        text.line(b"limit", read_metric(plan.memory_limit(), b""));
    } else if oom == Oom::Outside {
        text.push(b"oom-outside\n");
    }
    text.line(b"peak", read_metric(plan.memory_peak(), b""));
    text.line(b"cpu", read_metric(plan.cpu_stat(), b"usage_usec"));
    text.line(b"output", logs.and_then(Logs::stored_bytes));
    text.line(b"output-lost", lost_bytes());
    text.push(b"end\n");
    text
}

fn agent_is_gone() -> bool {
    is_pipe_closed(crate::REPORT)
}

/// Returns true if the agent has closed its end of the pipe, which it holds as long as it lives.
fn is_pipe_closed(pipe: Descriptor) -> bool {
    let mut pipe = [libc::pollfd {
        fd: pipe.0,
        events: 0,
        revents: 0,
    }];
    // SAFETY: the pointer and the count are an array's.
    let ready = unsafe { libc::poll(pipe.as_mut_ptr(), 1, 0) };
    ready != 0
}
