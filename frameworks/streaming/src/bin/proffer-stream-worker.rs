//! The standalone worker program, equivalent to `proffer stream-worker`.

use std::process::ExitCode;

use clap::Parser;
use proffer_streaming::worker::{self, WorkerArgs};

fn main() -> ExitCode {
    worker::main(WorkerArgs::parse())
}
