//! The command-line arguments and entry point of the streaming scheduler.

use std::path::PathBuf;

use proffer_sdk::program;

use super::startup::listen_with;
use super::{Config, Error, STORE, Standby, worker};

/// Run the streaming scheduler
#[derive(Clone, Debug, clap::Parser)]
#[command(
    name = "proffer-streaming",
    version,
    mut_args(program::workload_help("jobs", "workers"))
)]
pub struct Args {
    /// The flags that all schedulers share.
    #[command(flatten)]
    pub program: program::Args,
    /// Default directory or bucket for snapshots. Unless all agents share it, each job stays on one host
    #[arg(long, env = "PROFFER_STREAMING_STORE", value_name = "PATH", default_value = STORE)]
    pub store: String,
    /// Path on the agents of the SQL worker, `proffer` or `proffer-stream-worker`; the path of this program by default
    #[arg(long, env = "PROFFER_STREAMING_WORKER", value_name = "PATH")]
    pub worker: Option<PathBuf>,
}

/// Runs the scheduler on a new runtime until SIGTERM or SIGINT. Jobs keep running after it exits.
///
/// Logs to stderr, unless the process has set up logging before.
///
/// # Errors
/// An argument is invalid, or the scheduler fails.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    program::main(
        &args.program,
        start_standby(build_config(&args), args.program.allow_plaintext),
    )?;
    Ok(())
}

async fn start_standby(config: Config, allow_plaintext: Option<program::AllowPlaintext>) -> Result<Standby, Error> {
    tracing::info!(masters = %config.masters, name = config.name, role = config.role, "starting the streaming scheduler");
    listen_with(config, allow_plaintext).await
}

fn build_config(args: &Args) -> Config {
    let program = args.program.clone();
    let mut config = Config {
        name: program.name,
        role: program.role,
        user: program.user,
        failover_timeout: program.failover_timeout,
        control: program.control,
        store: args.store.clone(),
        ..Config::new(program.master)
    };
    if let Some(worker) = &args.worker {
        config.worker = worker::command(worker);
    }
    config
}
