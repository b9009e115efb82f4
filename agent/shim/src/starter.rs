//! The starter: takes the agent's orders and creates a supervisor for each.
//!
//! An order is one message: a byte that says whether the container has a pid namespace of its own, and two descriptors, the plan
//! and the pipe for what the supervisor says. A third kind of order enters a container that runs, whose pid namespace the starter
//! joins for the moment of the fork ([`crate::enter`]), and a fourth one creates a supervisor before there is a plan. Orders that are
//! still under way when the agent dies are carried out; the records decide whether their programs run.

use proffer_shim::plan::{ORDER_ENTER, ORDER_HOST_PIDS, ORDER_WAIT, PLAN_BYTES_MAX, Plan};
use proffer_shim::record::{Process, Report, Stage};

use crate::child::InheritedDescriptors;
use crate::syscalls::{self, Descriptor, Errno};
use crate::{REPORT, enter, supervise};

/// The socket of the orders, and in a supervisor the plan, or before it the socket over which it comes.
const INPUT: Descriptor = Descriptor(0);

/// Ends with the agent, whose end of the socket is closed then. `capabilities` are those that a plan may leave, where the agent
/// says so: the bounding set, which limits programs and not this one, is then brought down to them once for all.
pub(crate) fn run(capabilities: Option<u64>) -> ! {
    // Inherited by all: a signal to the agent's process group is none of theirs.
    syscalls::reset_signals();
    syscalls::close_from(3);
    // No directory may be kept in use.
    let _ = syscalls::change_directory(c"/");
    if let Some(kept) = capabilities {
        // Otherwise each child tries, and says why it failed.
        let _ = syscalls::bound_capabilities(kept);
    }
    let own_pids = syscalls::open(c"/proc/self/ns/pid", libc::O_RDONLY, 0);
    let mut kind = [0];
    while let Ok(Some(files)) = syscalls::receive(INPUT, &mut kind) {
        match (kind[0], files.as_slice()) {
            (ORDER_ENTER, &[plan, report_pipe, container, input, output, errors]) => {
                let inherited = InheritedDescriptors {
                    container,
                    streams: [input, output, errors],
                    ..InheritedDescriptors::NONE
                };
                match own_pids.and_then(|own_pids| enter::fork(container, own_pids, report_pipe)) {
                    Ok(0) => enter::run(plan, report_pipe, inherited),
                    forked => report_fork_failure(report_pipe, forked),
                }
            }
            (kind, &[input, report_pipe]) => {
                let namespace = if kind == ORDER_HOST_PIDS { 0 } else { libc::CLONE_NEWPID };
                match syscalls::fork(libc::CLONE_PARENT | namespace) {
                    Ok(0) => supervisor(input, report_pipe, kind == ORDER_WAIT),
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
        let report = failure(Process::default(), Stage::Supervisor, errno);
        let _ = syscalls::write(report_pipe, &report.to_bytes());
    }
}

/// `input` is the plan, or the socket over which it comes.
fn supervisor(input: Descriptor, report_pipe: Descriptor, waits: bool) -> ! {
    let shim = syscalls::current_process().unwrap_or_default();
    match start(input, report_pipe, waits, shim) {
        Ok((plan, state_dir, signals)) => supervise::run(&plan, state_dir, signals, shim),
        Err((stage, errno)) => {
            let _ = syscalls::write(REPORT, &failure(shim, stage, errno).to_bytes());
            syscalls::exit(1)
        }
    }
}

/// Lets go of the starter's descriptors, waits for the plan where it has to, and reads it.
fn start(
    input: Descriptor,
    report_pipe: Descriptor,
    waits: bool,
    shim: Process,
) -> Result<(Plan<'static>, Descriptor, Descriptor), (Stage, Errno)> {
    install_descriptors(input, report_pipe).map_err(|errno| (Stage::Plan, errno))?;
    syscalls::close_from(3);
    let signals = supervise::detach().map_err(|errno| (Stage::Watch, errno))?;
    if waits {
        let _ = syscalls::write(REPORT, &failure(shim, Stage::Supervisor, 0).to_bytes());
        match syscalls::receive(INPUT, &mut [0]) {
            Ok(Some(files)) => {
                let plan = files.as_slice().first().copied().unwrap_or(INPUT);
                syscalls::duplicate(plan, INPUT).map_err(|errno| (Stage::Plan, errno))?;
                syscalls::close(plan);
            }
            // The agent needs it no more.
            _ => syscalls::exit(0),
        }
    }
    let plan = map_plan().map_err(|errno| (Stage::Plan, errno))?;
    let state_dir =
        syscalls::open(plan.state_dir(), libc::O_DIRECTORY, 0).map_err(|errno| (Stage::StateDirectory, errno))?;
    Ok((plan, state_dir, signals))
}

/// Puts plan and pipe in their places, and reads the plan.
pub(crate) fn read_plan(plan: Descriptor, report_pipe: Descriptor) -> Result<Plan<'static>, Errno> {
    install_descriptors(plan, report_pipe)?;
    map_plan()
}

/// The pipe first: what fails from then on can be said.
fn install_descriptors(input: Descriptor, report_pipe: Descriptor) -> Result<(), Errno> {
    syscalls::duplicate(report_pipe, REPORT)?;
    syscalls::duplicate(input, INPUT)
}

fn map_plan() -> Result<Plan<'static>, Errno> {
    Plan::parse(syscalls::map(INPUT, PLAN_BYTES_MAX)?).ok_or(libc::EINVAL)
}

pub(crate) fn failure(shim: Process, stage: Stage, errno: Errno) -> Report {
    Report {
        errno,
        stage,
        shim,
        task: Process::default(),
    }
}
