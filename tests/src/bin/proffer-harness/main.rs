//! The command line of the test harness: the simulator, the fixture recorder and the programs of scenarios.

mod record;
mod result_executor;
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
    /// Run as a custom executor whose tasks return results of a chosen size.
    ResultExecutor,
    /// Print the specification of a slow streaming job, or run as its worker.
    #[cfg(feature = "streaming")]
    SlowJob,
}

fn main() -> anyhow::Result<ExitCode> {
    match Command::parse() {
        Command::Sim(args) => Ok(sim::main(&args)),
        Command::ResultExecutor => result_executor::run().map(|()| ExitCode::SUCCESS),
        Command::Record(args) => record::run(&args).map(|()| ExitCode::SUCCESS),
        #[cfg(feature = "streaming")]
        Command::SlowJob => Ok(slow_job::main()),
    }
}
