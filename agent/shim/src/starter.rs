//! The starter: the shim's fork server. For each request from the agent it forks a *supervisor*, the process that
//! launches and watches one container.
//!
//! A request is one socket message, with a byte for its kind and with file descriptors. There are three kinds:
//!
//! - Launch a container. The descriptors are the launch plan and the pipe for the report to the agent.
//! - Run a program in a running container. The starter joins that container's pid namespace for the fork
//!   ([`crate::enter`]).
//! - Pre-fork a supervisor, which receives its plan later.
//!
//! Requests that are in flight when the agent dies are still executed. An agent abandons a launch by creating the
//! container's `state` file first. The container's program runs only if that has not happened.

use proffer_shim::plan::{Plan, REQUEST_EXEC, REQUEST_LAUNCH_HOST_PIDS, REQUEST_PREFORK};
use proffer_shim::record::{Process, Stage};

use crate::child::InheritedDescriptors;
use crate::startup::{INPUT, install_descriptors, map_plan, stage_report};
use crate::syscalls::{self, Descriptor, Errno};
use crate::{REPORT, enter, rootless, supervise};

/// Serves requests until the agent closes the socket. With `capabilities`, the bounding set is reduced to it once,
/// instead of in every child. The bounding set limits executed programs, not the starter itself.
pub(crate) fn run(capabilities: Option<u64>) -> ! {
    // All descendants inherit the blocked signals, so signals to the agent's process group do not affect them.
    syscalls::reset_signals();
    syscalls::close_from(3);
    // The working directory must not keep any mount busy.
    let _ = syscalls::change_directory(c"/");
    if let Some(mask) = capabilities {
        // On failure each child tries again, and reports the error.
        let _ = syscalls::bound_capabilities(mask);
    }
    let own_pid_namespace = syscalls::open(c"/proc/self/ns/pid", libc::O_RDONLY, 0);
    let ids = rootless::has_user_namespaces().then(rootless::Ids::current);
    let mut kind = [0];
    while let Ok(Some(files)) = syscalls::receive(INPUT, &mut kind) {
        match (kind[0], files.as_slice()) {
            (REQUEST_EXEC, &[plan, report_pipe, container, input, output, errors]) => {
                let inherited = InheritedDescriptors {
                    container,
                    streams: [input, output, errors],
                    ..InheritedDescriptors::NONE
                };
                let forked = match rootless::is_enabled() {
                    true => enter::fork_rootless(container, report_pipe),
                    false => own_pid_namespace.and_then(|own| enter::fork(container, own, report_pipe)),
                };
                match forked {
                    Ok(0) => enter::run(plan, report_pipe, inherited),
                    forked => report_fork_failure(report_pipe, forked),
                }
            }
            (kind, &[input, report_pipe]) => {
                let pids = if kind == REQUEST_LAUNCH_HOST_PIDS {
                    0
                } else {
                    libc::CLONE_NEWPID
                };
                let users = ids.map_or(0, |_| libc::CLONE_NEWUSER);
                match syscalls::fork(libc::CLONE_PARENT | pids | users) {
                    Ok(0) => supervisor(input, report_pipe, kind == REQUEST_PREFORK, ids),
                    forked => report_fork_failure(report_pipe, forked),
                }
            }
            _ => {}
        }
        files.as_slice().iter().for_each(|file| syscalls::close(*file));
    }
    syscalls::exit(0)
}

fn report_fork_failure(report_pipe: Descriptor, forked: Result<i64, Errno>) {
    if let Err(errno) = forked {
        let report = stage_report(Process::default(), Stage::Supervisor, errno);
        let _ = syscalls::write(report_pipe, &report.to_bytes());
    }
}

/// Runs a supervisor. `input` is the plan, or the socket over which the plan arrives. If the supervisor has a new user
/// namespace, `ids` are the user and group IDs to map there.
fn supervisor(input: Descriptor, report_pipe: Descriptor, is_preforked: bool, ids: Option<rootless::Ids>) -> ! {
    let shim = syscalls::current_process().unwrap_or_default();
    match start(input, report_pipe, is_preforked, shim, ids) {
        Ok((plan, state_dir, signals)) => supervise::run(&plan, state_dir, signals, shim),
        Err((stage, errno)) => {
            let _ = syscalls::write(REPORT, &stage_report(shim, stage, errno).to_bytes());
            syscalls::exit(1)
        }
    }
}

/// Closes the starter's descriptors, waits for the plan if necessary, and parses it.
fn start(
    input: Descriptor,
    report_pipe: Descriptor,
    is_preforked: bool,
    shim: Process,
    ids: Option<rootless::Ids>,
) -> Result<(Plan<'static>, Descriptor, Descriptor), (Stage, Errno)> {
    install_descriptors(input, report_pipe).map_err(|errno| (Stage::Plan, errno))?;
    syscalls::close_from(3);
    ids.map_or(Ok(()), rootless::Ids::map)
        .map_err(|errno| (Stage::Clone, errno))?;
    let signals = supervise::detach().map_err(|errno| (Stage::Watch, errno))?;
    if is_preforked {
        let _ = syscalls::write(REPORT, &stage_report(shim, Stage::Supervisor, 0).to_bytes());
        match syscalls::receive(INPUT, &mut [0]) {
            Ok(Some(files)) => {
                let plan = files.as_slice().first().copied().unwrap_or(INPUT);
                syscalls::duplicate(plan, INPUT).map_err(|errno| (Stage::Plan, errno))?;
                syscalls::close(plan);
            }
            // The agent no longer needs this supervisor.
            _ => syscalls::exit(0),
        }
    }
    let plan = map_plan().map_err(|errno| (Stage::Plan, errno))?;
    let state_dir =
        syscalls::open(plan.state_dir(), libc::O_DIRECTORY, 0).map_err(|errno| (Stage::StateDirectory, errno))?;
    Ok((plan, state_dir, signals))
}
