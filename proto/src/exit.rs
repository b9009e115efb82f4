//! The decoding of Linux wait statuses, such as `TaskStatus::exit_status`, on any platform.

/// The way in which a process ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Exit {
    /// It exited with this code.
    Code(i32),
    /// This signal terminated it.
    Signal(i32),
}

impl Exit {
    /// Decodes a status of `waitpid(2)`. Returns `None` for a process that was only stopped or continued.
    pub fn from_wait_status(status: i32) -> Option<Exit> {
        match status & 0x7f {
            0 => Some(Exit::Code(status >> 8 & 0xff)),
            0x7f => None,
            signal => Some(Exit::Signal(signal)),
        }
    }

    /// The exit code, or 128 plus the signal, as shells report it.
    pub fn shell_code(self) -> i32 {
        match self {
            Exit::Code(code) => code,
            Exit::Signal(signal) => 128 + signal,
        }
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;
    use std::process::ExitStatus;

    use super::*;

    #[test]
    fn every_status_is_decoded_as_by_the_standard_library() {
        for status in 0..=0xffff {
            let native = ExitStatus::from_raw(status);
            let expected = native.code().map(Exit::Code).or(native.signal().map(Exit::Signal));
            assert_eq!(Exit::from_wait_status(status), expected, "{status:#x}");
        }
    }
}
