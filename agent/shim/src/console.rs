//! What a supervisor holds open so that agents, one after the other, can attach to its container.
//!
//! A task with a terminal outlives the agent, so the other side of the terminal cannot be the agent's: the supervisor has it, and
//! writes what the task shows to the file of its standard output. An agent takes a copy of the descriptor (`pidfd_getfd`) to type.

use proffer_shim::plan::{CONSOLE, INPUT_PIPE, INPUT_TERMINAL, Plan};

use crate::child::InheritedDescriptors;
use crate::log_rotation;
use crate::syscalls::{self, Descriptor, Errno};

/// All that a terminal holds at most, in reads.
const READS_MAX: u32 = 32;

/// Between the creation of the task and its program.
pub(crate) struct StdinSetup {
    /// The child's end, and ours.
    ends: Option<[Descriptor; 2]>,
    terminal: bool,
}

/// A terminal whose output is written down.
#[derive(Clone, Copy)]
pub(crate) struct Console {
    pub(crate) terminal: Descriptor,
    log: Descriptor,
}

impl StdinSetup {
    pub(crate) fn new(plan: &Plan<'_>) -> Result<Self, Errno> {
        let terminal = plan.input == INPUT_TERMINAL;
        let ends = if terminal || plan.input == INPUT_PIPE {
            Some(syscalls::pair(!terminal)?)
        } else {
            None
        };
        Ok(StdinSetup { ends, terminal })
    }

    /// For the child.
    pub(crate) fn inherited(&self) -> InheritedDescriptors {
        match self.ends {
            Some([theirs, _]) if self.terminal => InheritedDescriptors {
                console: theirs,
                ..InheritedDescriptors::NONE
            },
            Some([theirs, _]) => InheritedDescriptors {
                streams: [theirs, Descriptor(-1), Descriptor(-1)],
                ..InheritedDescriptors::NONE
            },
            None => InheritedDescriptors::NONE,
        }
    }

    /// The program has been executed: keeps what is needed under the number that agents know.
    pub(crate) fn keep(self) -> Option<Console> {
        let [theirs, ours] = self.ends?;
        syscalls::close(theirs);
        if !self.terminal {
            let _ = syscalls::renumber(ours, Descriptor(CONSOLE));
            return None;
        }
        let received = syscalls::receive(ours, &mut [0]).ok()??;
        syscalls::close(ours);
        let &[terminal, log] = received.as_slice() else {
            return None;
        };
        syscalls::renumber(terminal, Descriptor(CONSOLE)).ok()?;
        Some(Console {
            terminal: Descriptor(CONSOLE),
            log,
        })
    }
}

impl Console {
    /// Writes down what the terminal shows now; false when no program has it open any more. Output that does not fit on the
    /// disk is counted as lost: the task does not wait.
    pub(crate) fn pump(&self) -> bool {
        let mut buffer = [0; 4096];
        // More is looked for after signals were.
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

/// Whoever fed the task has come to the end: no agent can attach any more.
pub(crate) fn close_stdin(plan: &Plan<'_>) {
    if plan.input == INPUT_PIPE {
        syscalls::close(Descriptor(CONSOLE));
    }
}
