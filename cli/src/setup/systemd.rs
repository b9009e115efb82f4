//! The packaged units, and calls of systemd's commands.

use std::path::Path;
use std::process::{Command, Stdio};

use super::programs::Program;
use crate::exit::Failure;

/// The path of the program in the embedded units.
pub(super) const LOCAL_EXECUTABLE: &str = "/usr/local/bin/proffer";

macro_rules! unit {
    ($name:literal) => {
        (
            concat!("systemd/system/", $name),
            include_str!(concat!("../../../packaging/systemd/", $name)),
        )
    };
}

/// The files that an installation with Cargo lacks, by their paths below `/usr/local/lib`.
pub(super) const FILES: [(&str, &str); 8] = [
    (
        "sysusers.d/proffer.conf",
        include_str!("../../../packaging/proffer.sysusers"),
    ),
    unit!("proffer-prepare@.service"),
    unit!("proffer-master.service"),
    unit!("proffer-agent.service"),
    unit!("proffer-tasks.service"),
    unit!("proffer-services.service"),
    unit!("proffer-jobs.service"),
    unit!("proffer-streaming.service"),
];

/// Returns true if systemd is the init system, as sd_booted(3) does.
pub(super) fn is_booted() -> bool {
    Path::new("/run/systemd/system").is_dir()
}

pub(super) fn is_active(program: Program) -> bool {
    run("systemctl", &["is-active", &program.unit()]).is_ok()
}

/// Returns the last lines of a program's log, or nothing if there is no journal.
pub(super) fn log_tail(program: Program) -> String {
    let unit = program.unit();
    let lines = run("journalctl", &["--unit", &unit, "--lines=8", "--output=cat", "--quiet"]);
    lines
        .map(|lines| format!("\nthe end of `journalctl -u {unit}`:\n{lines}"))
        .unwrap_or_default()
}

/// Runs a command, and returns its standard output.
pub(super) fn run(program: &str, arguments: &[&str]) -> Result<String, Failure> {
    let output = Command::new(program).args(arguments).stdin(Stdio::null()).output()?;
    if !output.status.success() {
        return Err(Failure::failed(String::from_utf8_lossy(&output.stderr).trim()));
    }
    Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}
