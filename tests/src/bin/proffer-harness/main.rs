//! The command line of the test harness: the simulator, the fixture recorder and a streaming job for scenarios.

mod record;
mod sim;
#[cfg(feature = "streaming")]
mod slow_job;

use std::process::ExitCode;

use clap::Parser;

#[derive(Debug, Parser)]
#[command(about = "Tools of the test harness")]
enum Command {
    /// Run the deterministic simulator of groups of masters.
    Sim(sim::Args),
    /// Record the work directory of a released master.
    Record(record::Args),
    /// Print the specification of a slow streaming job, or run as its worker.
    #[cfg(feature = "streaming")]
    SlowJob,
}

fn main() -> anyhow::Result<ExitCode> {
    match Command::parse() {
        Command::Sim(args) => Ok(sim::main(&args)),
        Command::Record(args) => record::run(&args).map(|()| ExitCode::SUCCESS),
        #[cfg(feature = "streaming")]
        Command::SlowJob => Ok(slow_job::main()),
    }
}
