//! Standard input and terminals of containers.
//!
//! A task outlives the agent. Therefore the *supervisor*, the shim process that watches the container, holds the stdin
//! pipe or the terminal's master side open. It also copies the terminal's output to the stdout file. To send input, an
//! agent duplicates the supervisor's descriptor with `pidfd_getfd`, even after a restart.

use proffer_shim::plan::{CONSOLE, INPUT_PIPE, INPUT_TERMINAL, Plan};

use crate::child::InheritedDescriptors;
use crate::log_rotation;
use crate::syscalls::{self, Descriptor, Errno};

/// Enough reads to drain a full terminal buffer.
const READS_MAX: u32 = 32;

/// The channel that connects the supervisor to the child until `execve`: either the stdin pipe, or a socket over which
/// the child sends its new terminal.
pub(crate) struct StdinSetup {
    /// The child's end of the channel, and then the supervisor's end. `None` if standard input is a file.
    ends: Option<[Descriptor; 2]>,
    terminal: bool,
}

/// A terminal and the log file for its output.
#[derive(Clone, Copy)]
pub(crate) struct Console {
    pub(crate) terminal: Descriptor,
    log: Descriptor,
}

impl StdinSetup {
    pub(crate) fn new(plan: &Plan<'_>) -> Result<Self, Errno> {
        let terminal = plan.input == INPUT_TERMINAL;
        let ends = if terminal || plan.input == INPUT_PIPE {
            Some(syscalls::pipe_or_socket_pair(!terminal)?)
        } else {
            None
        };
        Ok(StdinSetup { ends, terminal })
    }

    /// Returns the descriptors for the child.
    pub(crate) fn inherited(&self) -> InheritedDescriptors {
        match self.ends {
            Some([child_end, _]) if self.terminal => InheritedDescriptors {
                console: child_end,
                ..InheritedDescriptors::NONE
            },
            Some([child_end, _]) => InheritedDescriptors {
                streams: [child_end, Descriptor(-1), Descriptor(-1)],
                ..InheritedDescriptors::NONE
            },
            None => InheritedDescriptors::NONE,
        }
    }

    /// Moves the stdin pipe or the terminal to descriptor number `CONSOLE`, where agents look for it. Called after the
    /// child's `execve`. Returns a `Console` only for a terminal.
    pub(crate) fn into_console(self) -> Option<Console> {
        let [child_end, supervisor_end] = self.ends?;
        syscalls::close(child_end);
        if !self.terminal {
            let _ = syscalls::move_descriptor(supervisor_end, Descriptor(CONSOLE));
            return None;
        }
        let received = syscalls::receive(supervisor_end, &mut [0]).ok()??;
        syscalls::close(supervisor_end);
        let &[terminal, log] = received.as_slice() else {
            return None;
        };
        syscalls::move_descriptor(terminal, Descriptor(CONSOLE)).ok()?;
        Some(Console {
            terminal: Descriptor(CONSOLE),
            log,
        })
    }
}

impl Console {
    /// Copies the available terminal output to the log. Returns false once no process has the terminal open. Output
    /// that does not fit on the disk is counted as lost, and does not block the task.
    pub(crate) fn copy_output(&self) -> bool {
        let mut buffer = [0; 4096];
        // The loop is bounded, so that signals are handled between bursts.
        for _ in 0..READS_MAX {
            match syscalls::read(self.terminal, &mut buffer) {
                Ok(length @ 1..) => {
                    let written = syscalls::write_some(self.log, &buffer[..length]).unwrap_or(0);
                    log_rotation::count_lost(length - written);
                }
                Err(libc::EAGAIN) => return true,
                Err(libc::EINTR) => {}
                Ok(_) | Err(_) => return false,
            }
        }
        true
    }
}

/// Closes the stdin pipe, so that the task sees end of file. No agent can attach afterwards.
pub(crate) fn close_stdin(plan: &Plan<'_>) {
    if plan.input == INPUT_PIPE {
        syscalls::close(Descriptor(CONSOLE));
    }
}
