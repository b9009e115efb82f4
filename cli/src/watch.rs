//! `--watch`: shows a listing again and again.
//!
//! Each time the command runs anew, in a process of its own, so that every listing can be watched and none has to know.

use std::ffi::OsString;
use std::io::{IsTerminal as _, Write as _};
use std::process::Command;
use std::time::Duration;

use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};

const FLAG: &str = "--watch";
/// Moves to the first line, and removes what is below.
const CLEAR: &str = "\x1b[H\x1b[J";

/// The arguments of this process without the flag.
fn arguments(all: impl Iterator<Item = OsString>) -> Vec<OsString> {
    let is_other = |argument: &OsString| {
        let text = argument.to_string_lossy();
        text != FLAG && !text.strip_prefix(FLAG).is_some_and(|rest| rest.starts_with('='))
    };
    all.skip(1).filter(is_other).collect()
}

/// Runs the command of this process every so often, until it is interrupted or nobody reads any more.
pub(crate) fn run(every: Duration, format: Format) -> Result<(), Failure> {
    let program = std::env::current_exe()?;
    let arguments = arguments(std::env::args_os());
    let separator = match format {
        _ if std::io::stdout().is_terminal() => CLEAR,
        Format::Yaml => "---\n",
        _ => "",
    };
    loop {
        let shown = Command::new(&program).args(&arguments).output()?;
        if shown.status.code() == Some(FailureKind::Usage.code().into()) {
            return Err(Failure::new(
                FailureKind::Usage,
                String::from_utf8_lossy(&shown.stderr).trim(),
            ));
        }
        if !output::bytes(&[separator.as_bytes(), &shown.stdout].concat())? {
            return Ok(());
        }
        std::io::stderr().write_all(&shown.stderr)?;
        std::thread::sleep(every);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_runs_without_the_flag() {
        let given = ["proffer", "tasks", "--watch=5", "--all", "--watch", "--watchful"].map(OsString::from);
        assert_eq!(arguments(given.into_iter()), ["tasks", "--all", "--watchful"]);
    }
}
