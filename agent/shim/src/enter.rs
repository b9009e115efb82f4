//! The supervisor of an exec session, which runs an additional program inside a running container.
//!
//! This supervisor runs in the container's pid namespace, so that it adopts the program's orphans. It stays in the
//! host's other namespaces and in the agent's cgroup. Only its child, which executes the program, joins the container's
//! cgroups and namespaces.
//!
//! The supervisor writes no state or exit file. It kills all its descendants and exits when the program exits, when the
//! agent requests it or dies, or when the container terminates.

use std::ffi::CStr;

use proffer_shim::plan::Plan;
use proffer_shim::record::{Process, Report, Stage, Text, number};

use crate::child::{self, ChildLaunch, InheritedDescriptors};
use crate::startup::{read_plan, stage_report};
use crate::supervise::{self, supervise};
use crate::syscalls::{self, Descriptor, Errno};

/// Forks the supervisor into the container's pid namespace. The caller, which is the shim's resident process (the
/// *starter*), then switches back to `own_pid_namespace`.
///
/// The supervisor's pid is reported to the agent before the supervisor continues. The agent must always reap the
/// supervisor, or the container's pid namespace cannot terminate.
pub(crate) fn fork(
    container: Descriptor,
    own_pid_namespace: Descriptor,
    report_pipe: Descriptor,
) -> Result<i64, Errno> {
    let [barrier_read, barrier_write] = syscalls::pair(true)?;
    let joined = syscalls::join(container, libc::CLONE_NEWPID);
    let forked = joined.and_then(|()| syscalls::fork(libc::CLONE_PARENT));
    if forked == Ok(0) {
        syscalls::close(barrier_write);
        // Blocks until the parent closes its end.
        let _ = syscalls::read(barrier_read, &mut [0]);
        syscalls::close(barrier_read);
        return forked;
    }
    if let Ok(pid) = forked {
        let supervisor = Process {
            pid: pid as u32,
            start_time: 0,
        };
        let _ = syscalls::write(report_pipe, &stage_report(supervisor, Stage::Supervisor, 0).to_bytes());
    }
    syscalls::close(barrier_read);
    syscalls::close(barrier_write);
    if joined.is_ok() && syscalls::join(own_pid_namespace, libc::CLONE_NEWPID).is_err() {
        // The starter is stuck in the container's pid namespace, where all its later forks would land. Exit, so that
        // the agent launches a new starter.
        syscalls::exit(1);
    }
    forked
}

/// Runs the supervisor of an exec session.
pub(crate) fn run(plan: Descriptor, report_pipe: Descriptor, inherited: InheritedDescriptors) -> ! {
    let shim = syscalls::current_process().unwrap_or_default();
    let exit_with_error = |report_pipe: Descriptor, stage: Stage, errno: Errno| -> ! {
        let _ = syscalls::write(report_pipe, &stage_report(shim, stage, errno).to_bytes());
        syscalls::exit(1)
    };
    let plan = match read_plan(plan, report_pipe) {
        Ok(plan) => plan,
        Err(errno) => exit_with_error(report_pipe, Stage::Plan, errno),
    };
    syscalls::close(report_pipe);
    let watch = supervise::detach().and_then(|signals| {
        let mut watch = supervise::watch(&plan, signals)?;
        watch.agent = Some(crate::REPORT);
        ChildLaunch::new(&plan, None, inherited, shim).map(|task| (watch, task))
    });
    let (watch, task) = match watch {
        Ok(ready) => ready,
        Err(errno) => exit_with_error(crate::REPORT, Stage::Watch, errno),
    };
    let main = match child::start(&task) {
        Ok(pid) => pid,
        Err((stage, errno)) => exit_with_error(crate::REPORT, stage, errno),
    };
    // Close our copies, so that readers see end of file when the program exits.
    inherited.streams.iter().for_each(|stream| syscalls::close(*stream));
    crate::report(Report {
        errno: 0,
        stage: Stage::Exec,
        shim,
        task: task.process(),
    });
    let (status, _) = supervise(&plan, &watch, main, (None, &mut None), &kill_all);
    let mut text = supervise::begin_exit_record(status);
    text.push(b"end\n");
    let _ = syscalls::write(crate::REPORT, text.as_bytes());
    syscalls::exit(0)
}

/// Kills all processes of the exec session: through its cgroup if it has one, and otherwise by killing each child of
/// the supervisor.
fn kill_all(plan: &Plan<'_>) {
    if !plan.cgroup_kill().is_empty() && syscalls::write_file(plan.cgroup_kill(), b"1").is_ok() {
        return;
    }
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
    for child in children.split(|byte| *byte == b' ').filter_map(number) {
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
