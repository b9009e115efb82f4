//! The launcher of containers: `proffer-shim [--capabilities=HEX] <&orders`. It lives as long as the agent.
//!
//! The program is static and single-threaded, and does not allocate. It runs raw system calls on the bytes of launch
//! plans. It has three kinds of processes:
//!
//! 1. The agent spawns the *starter* once. The starter takes orders from a socket and creates a supervisor for each, as
//!    its own sibling (`CLONE_PARENT`: a child of the agent). So a container costs no `execve` of the launcher and no
//!    copy of the agent's process. One supervisor always waits for the next plan. The starter ends with the agent.
//! 2. The *supervisor* is process 1 of the container's pid namespace. It is in the host's other namespaces, and outside
//!    the container's cgroups. It reaps processes, kills the rest when the main process ends or memory runs out, and
//!    writes the record of the exit. It needs no agent. If it is killed, the kernel kills the container with it.
//! 3. The *child* (`CLONE_VFORK`) carries out the steps of the plan and becomes the program.
//!
//! A program that enters a running container has a supervisor of its own kind ([`enter`]), inside the container's pid
//! namespace.
//!
//! `proffer-shim --users` is a process in a user namespace, until the agent holds that namespace ([`user_namespace`]).
//!
//! There is no `std` runtime (`no_main`). The program handles no signals and prints nothing. An error of any step
//! returns as a number.
#![no_main]

mod child;
mod console;
mod enter;
mod log_rotation;
mod sandboxing;
mod starter;
mod supervise;
mod syscalls;
mod user_namespace;
mod volumes;

use std::ffi::CStr;

use proffer_shim::plan::{CAPABILITIES_ARGUMENT, FORMAT_MARK, USERS_ARGUMENT};
use proffer_shim::record::Report;
use syscalls::Descriptor;

/// What the supervisor says goes to its standard output, which is a pipe to the agent.
const REPORT: Descriptor = Descriptor(1);

/// Read by the agent's build.
static MARK: [u8; FORMAT_MARK.len()] = FORMAT_MARK;

/// Entered by the C runtime.
///
/// # Safety
/// `arguments` are `count` C strings that live as long as the process.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn main(count: libc::c_int, arguments: *const *const libc::c_char) -> libc::c_int {
    // Otherwise it would be left out of the binary.
    std::hint::black_box(&MARK);
    // There is one argument only that it has.
    let argument = (count > 1).then(|| {
        // SAFETY: there are more than one, as promised.
        unsafe { CStr::from_ptr(*arguments.add(1)) }
    });
    if argument.is_some_and(|argument| argument.to_bytes() == USERS_ARGUMENT.as_bytes()) {
        user_namespace::hold();
    }
    starter::run(argument.and_then(capabilities))
}

fn capabilities(argument: &CStr) -> Option<u64> {
    let digits = argument.to_bytes().strip_prefix(CAPABILITIES_ARGUMENT.as_bytes())?;
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

fn report(report: Report) {
    // An agent that has died meanwhile finds the records.
    let _ = syscalls::write(REPORT, &report.to_bytes());
}
