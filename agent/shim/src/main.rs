//! The shim, the program that starts and supervises containers for the agent.
//!
//! Usage: `proffer-shim [--capabilities=HEX | --rootless=MODE]`, with a socket to the agent as standard input.
//!
//! The program is static and single-threaded, and does not allocate. It executes *launch plans*, the agent's lists of
//! setup steps for a container, with raw system calls. It has three kinds of processes:
//!
//! 1. The agent spawns the *starter* once. The starter reads launch requests from the socket, and forks a supervisor
//!    for each. It uses `CLONE_PARENT`, so each supervisor is a child of the agent. Starting a container therefore
//!    needs neither a fork of the agent nor an `execve` of the shim. One pre-forked supervisor always waits for the
//!    next plan. The starter exits with the agent.
//! 2. The *supervisor* is pid 1 of the container's pid namespace. It stays in the host's other namespaces, and outside
//!    the container's cgroups. It reaps processes. When the main process exits or memory runs out, it kills the
//!    remaining processes and writes the exit status to a file. It keeps working while the agent is down. If it is
//!    killed, the kernel kills the container with it.
//! 3. The *child* (`CLONE_VFORK`) executes the steps of the plan, and then the task's program.
//!
//! A program that enters a running container has a special supervisor ([`enter`]) inside the container's pid namespace.
//!
//! `proffer-shim --users` creates a user namespace, and waits until the agent has opened it ([`user_namespace`]).
//! `proffer-shim --probe` tests what a [`rootless`] agent can do on this host.
//!
//! There is no `std` runtime (`no_main`). The program installs no signal handlers and prints nothing. A failed step is
//! reported as an errno.
#![no_main]

mod child;
mod console;
mod enter;
mod log_rotation;
mod rootless;
mod sandboxing;
mod starter;
mod startup;
mod supervise;
mod syscalls;
mod time_index_file;
mod user_namespace;
mod volumes;

use std::ffi::CStr;

use proffer_shim::plan::{
    CAPABILITIES_ARGUMENT, FORMAT_MARK, PROBE_ARGUMENT, ROOTLESS_NAMESPACES_ARGUMENT, ROOTLESS_PLAIN_ARGUMENT,
    USER_NAMESPACE_ARGUMENT,
};
use proffer_shim::record::Report;
use syscalls::Descriptor;

/// The supervisor's standard output, which is the report pipe to the agent.
const REPORT: Descriptor = Descriptor(1);

/// The plan format version, embedded in the binary. The agent's build script checks that it matches the agent's.
static MARK: [u8; FORMAT_MARK.len()] = FORMAT_MARK;

/// The entry point, called by the C runtime.
///
/// # Safety
/// `arguments` are `count` C strings that live as long as the process.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn main(count: libc::c_int, arguments: *const *const libc::c_char) -> libc::c_int {
    // Keeps the linker from removing the version marker.
    std::hint::black_box(&MARK);
    // The shim takes at most one argument.
    let argument = (count > 1).then(|| {
        // SAFETY: `count` is greater than one.
        unsafe { CStr::from_ptr(*arguments.add(1)) }
    });
    match argument.and_then(|argument| argument.to_str().ok()) {
        Some(USER_NAMESPACE_ARGUMENT) => user_namespace::create_and_wait(),
        Some(PROBE_ARGUMENT) => rootless::probe(),
        Some(ROOTLESS_NAMESPACES_ARGUMENT) => rootless::enable(/* has_user_namespaces */ true),
        Some(ROOTLESS_PLAIN_ARGUMENT) => rootless::enable(/* has_user_namespaces */ false),
        _ => {}
    }
    starter::run(argument.and_then(capabilities))
}

fn capabilities(argument: &CStr) -> Option<u64> {
    let digits = argument.to_bytes().strip_prefix(CAPABILITIES_ARGUMENT.as_bytes())?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

fn report(report: Report) {
    // If the agent has died, the restarted agent reads the `state` and `exit` files instead.
    let _ = syscalls::write(REPORT, &report.to_bytes());
}
