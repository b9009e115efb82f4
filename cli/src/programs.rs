//! The commands that need Linux: set-up, masters, agents, bundled schedulers and local clusters. On other
//! platforms, `programs/unsupported.rs` replaces this module.

mod config;

use std::process::ExitCode;

use clap::Subcommand;
use proffer_errors::with_causes;
use proffer_settings::Origins;

#[cfg(feature = "demo")]
use crate::demo;
use crate::exit::Failure;
use crate::local::guard;
use crate::setup::command as setup;
use crate::{block_on, dev, exit};

#[derive(Debug, Subcommand)]
pub(crate) enum Program {
    /// Set up this machine as the first server of a cluster, and print the commands that join others.
    ///
    /// A server runs a master, an agent and all schedulers under systemd. On an existing server, the command adds only
    /// what is missing, and prints new join commands.
    Init(setup::InitArgs),
    /// Set up this machine as an agent of a cluster, or as a further server.
    Join(setup::JoinArgs),
    /// Start a cluster on this machine and run it until Ctrl-C.
    Dev(dev::DevArgs),
    /// Run a demo: a cluster with a web service, a streaming job, a batch job and injected failures.
    #[cfg(feature = "demo")]
    Demo(demo::DemoArgs),
    /// Remove a test's local cluster when standard input closes (started by the SDK).
    #[command(hide = true)]
    GuardCluster(guard::GuardArgs),
    /// Validate settings files, and show a program's effective settings.
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(flatten)]
    Daemon(Daemon),
    /// Run the services scheduler.
    #[cfg(feature = "services")]
    Services(proffer_services::Args),
    /// Run the scheduler of batch jobs.
    #[cfg(feature = "jobs")]
    Jobs(proffer_jobs::Args),
    /// Run the streaming scheduler.
    #[cfg(feature = "streaming")]
    Streaming(proffer_streaming::scheduler::Args),
    /// Run one worker of a streaming job (started by the streaming framework).
    #[command(hide = true)]
    #[cfg(feature = "streaming")]
    StreamWorker(proffer_streaming::worker::WorkerArgs),
    /// Run the example web service.
    #[command(hide = true)]
    #[cfg(feature = "demo")]
    ExampleWeb(proffer_examples::web::Args),
    /// Run the example framework with a custom executor.
    #[command(hide = true)]
    #[cfg(feature = "demo")]
    ExamplePrimes(proffer_examples::primes::Args),
}

/// The daemons that run on every machine. Their arguments are parsed without building clap's whole command tree, which
/// would stay in memory.
#[derive(Debug, Subcommand)]
pub(crate) enum Daemon {
    /// Run a master.
    Master(Box<proffer_master::Args>),
    /// Run an agent.
    Agent(Box<proffer_agent::Args>),
}

/// Runs a streaming worker, if the arguments ask for one. This bypasses clap, because a job may have many workers, and
/// each would keep clap's whole command tree in memory.
pub(crate) fn run_if_stream_worker() -> Option<ExitCode> {
    #[cfg(feature = "streaming")]
    if std::env::args_os().skip(1).eq(["stream-worker"]) {
        return Some(proffer_streaming::worker::main(
            proffer_streaming::worker::WorkerArgs {},
        ));
    }
    None
}

pub(crate) fn run(command: Program, origins: Origins) -> ExitCode {
    match command {
        Program::Init(args) => block_on(async { Box::pin(setup::init(args)).await.map(|()| ExitCode::SUCCESS) }),
        Program::Join(args) => block_on(async { Box::pin(setup::join(args)).await.map(|()| ExitCode::SUCCESS) }),
        Program::Dev(args) => block_on(async { dev::run(&args).await.map(|()| ExitCode::SUCCESS) }),
        #[cfg(feature = "demo")]
        Program::Demo(args) => block_on(async { demo::run(&args).await.map(|()| ExitCode::SUCCESS) }),
        Program::GuardCluster(args) => block_on(async { guard::run(args).await.map(|()| ExitCode::SUCCESS) }),
        Program::Daemon(Daemon::Master(args)) => {
            program(proffer_master::main_with(proffer_master::Args { origins, ..*args }))
        }
        Program::Daemon(Daemon::Agent(args)) => proffer_agent::main_with(proffer_agent::Args { origins, ..*args }),
        #[cfg(feature = "services")]
        Program::Services(args) => program(proffer_services::main_with(args)),
        #[cfg(feature = "streaming")]
        Program::Streaming(args) => program(proffer_streaming::scheduler::main_with(args)),
        #[cfg(feature = "streaming")]
        Program::StreamWorker(args) => proffer_streaming::worker::main(args),
        #[cfg(feature = "demo")]
        Program::ExampleWeb(args) => program(proffer_examples::web::main_with(args)),
        #[cfg(feature = "demo")]
        Program::ExamplePrimes(args) => program(proffer_examples::primes::main_with(args)),
        #[cfg(feature = "jobs")]
        Program::Jobs(args) => program(proffer_jobs::main_with(args)),
        Program::Config(command) => exit(config::run(command)),
    }
}

fn program(result: anyhow::Result<()>) -> ExitCode {
    exit(result.map_err(Failure::from))
}

impl From<crate::local::LocalError> for Failure {
    fn from(error: crate::local::LocalError) -> Self {
        Failure::failed(with_causes(&error))
    }
}
