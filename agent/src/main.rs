//! The standalone agent binary.

use std::process::ExitCode;

use clap::Parser;

/// Runs tasks in isolated containers for the leading master.
#[derive(Debug, Parser)]
#[command(name = "proffer-agent", version = proffer_settings::version::full())]
struct Command {
    #[command(flatten)]
    args: proffer_agent::Args,
}

fn main() -> ExitCode {
    proffer_settings::record_commit!();
    let (command, origins) = proffer_settings::parse::<Command>();
    proffer_agent::main_with(proffer_agent::Args {
        origins,
        ..command.args
    })
}
