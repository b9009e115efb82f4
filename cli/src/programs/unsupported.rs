//! The commands that need Linux, on other platforms. They accept any arguments, and fail with an explanation.

use std::ffi::OsString;
use std::process::ExitCode;

use clap::Subcommand;
use proffer_settings::Origins;

use crate::platform::linux_only;

#[derive(Debug, Subcommand)]
pub(crate) enum Program {
    /// Set up the first server of a cluster (Linux only).
    Init(Ignored),
    /// Join this machine to a cluster (Linux only).
    Join(Ignored),
    /// Start a cluster on this machine (Linux only).
    Dev(Ignored),
    /// Run a demo (Linux only).
    Demo(Ignored),
    /// Run a master (Linux only).
    Master(Ignored),
    /// Run an agent (Linux only).
    Agent(Ignored),
    /// Run the services scheduler (Linux only).
    Services(Ignored),
    /// Run the scheduler of batch jobs (Linux only).
    Jobs(Ignored),
    /// Run the streaming scheduler (Linux only).
    Streaming(Ignored),
    /// Validate the settings files of these programs (Linux only).
    Config(Ignored),
}

#[derive(Debug, clap::Args)]
pub(crate) struct Ignored {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Daemon {}

pub(crate) fn run_if_stream_worker() -> Option<ExitCode> {
    None
}

pub(crate) fn run(command: Program, _origins: Origins) -> ExitCode {
    let name = match command {
        Program::Init(_) => "init",
        Program::Join(_) => "join",
        Program::Dev(_) => "dev",
        Program::Demo(_) => "demo",
        Program::Master(_) => "master",
        Program::Agent(_) => "agent",
        Program::Services(_) => "services",
        Program::Jobs(_) => "jobs",
        Program::Streaming(_) => "streaming",
        Program::Config(_) => "config",
    };
    linux_only(name).report()
}
