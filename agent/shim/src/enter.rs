//! The supervisor of an *exec session*: an additional program inside a running container. A supervisor is the shim
//! process that starts a program and waits for it.
//!
//! This supervisor runs in the container's pid namespace, so that it adopts the program's orphans. It stays in the
//! host's other namespaces and in the agent's cgroup. Only its child, which executes the program, joins the container's
//! cgroups and namespaces.
//!
//! The supervisor writes no state or exit file. It kills all its descendants and exits when the program exits, when the
//! agent asks it to stop, when the agent dies, or when the container terminates.

use proffer_shim::plan::Plan;
use proffer_shim::record::{Process, Report, Stage};

use crate::child::{self, ChildLaunch, InheritedDescriptors};
use crate::rootless;
use crate::startup::{read_plan, stage_report};
use crate::supervise::{self, supervise};
use crate::syscalls::{self, Descriptor, Errno};

/// Forks the supervisor into the container's pid namespace. The caller is the *starter*, the shim's fork server. After
/// the fork, the starter switches back to `own_pid_namespace`.
///
/// The supervisor's pid is reported to the agent before the supervisor continues. The agent must always reap the
/// supervisor, or the container's pid namespace cannot terminate.
pub(crate) fn fork(
    container: Descriptor,
    own_pid_namespace: Descriptor,
    report_pipe: Descriptor,
) -> Result<i64, Errno> {
    syscalls::join_namespaces(container, libc::CLONE_NEWPID)?;
    let forked = fork_and_report(report_pipe, Process::default());
    if forked != Ok(0) && syscalls::join_namespaces(own_pid_namespace, libc::CLONE_NEWPID).is_err() {
        // The starter is stuck in the container's pid namespace, where all its later forks would land. Exit, so that
        // the agent launches a new starter.
        syscalls::exit(1);
    }
    forked
}

/// Like [`fork`], for a rootless agent. A process cannot leave a user namespace that it has joined, so a helper process
/// joins the container's user namespace, forks the supervisor and exits. The agent reaps the helper too.
pub(crate) fn fork_rootless(container: Descriptor, report_pipe: Descriptor) -> Result<i64, Errno> {
    if !rootless::has_user_namespaces() {
        return fork_and_report(report_pipe, Process::default());
    }
    let forked = syscalls::fork(libc::CLONE_PARENT);
    if forked != Ok(0) {
        return forked;
    }
    let helper = syscalls::current_process().unwrap_or_default();
    let joined = syscalls::join_namespaces(container, libc::CLONE_NEWUSER | libc::CLONE_NEWPID);
    match joined.and_then(|()| fork_and_report(report_pipe, helper)) {
        Ok(0) => return Ok(0),
        Ok(_) => {}
        Err(errno) => {
            let _ = syscalls::write(report_pipe, &stage_report(helper, Stage::Supervisor, errno).to_bytes());
        }
    }
    syscalls::exit(0)
}

/// Forks the supervisor and reports its pid to the agent. `helper` is the helper process of [`fork_rootless`], if any.
/// The agent must reap the helper too, so the report reuses its `task` field for it.
fn fork_and_report(report_pipe: Descriptor, helper: Process) -> Result<i64, Errno> {
    let is_pipe = true;
    let [barrier_read, barrier_write] = syscalls::pipe_or_socket_pair(is_pipe)?;
    let forked = syscalls::fork(libc::CLONE_PARENT);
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
        let report = Report {
            task: helper,
            ..stage_report(supervisor, Stage::Supervisor, 0)
        };
        let _ = syscalls::write(report_pipe, &report.to_bytes());
    }
    syscalls::close(barrier_read);
    syscalls::close(barrier_write);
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
    supervise::kill_children();
}
