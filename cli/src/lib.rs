//! The `proffer` command: the cluster's command-line client, local clusters, and the demo.
//!
//! It is also a multi-call binary that contains the master, the agent and the bundled schedulers, so a machine needs
//! only one file. The cargo features `services`, `jobs`, `streaming` and `demo` add the parts beyond the resource manager.
//! On macOS and Windows it is only the client.

// Much code is unused on other platforms, so only the Linux build reports dead code.
#![cfg_attr(not(target_os = "linux"), allow(dead_code))]

/// Shadows the standard macro, to keep untrusted control characters in messages from reaching the terminal.
macro_rules! eprintln {
    ($($argument:tt)+) => {
        $crate::output::message(format_args!($($argument)+))
    };
}

mod cluster_selection;
mod command_line;
mod commands;
mod completions;
mod credentials;
#[cfg(all(target_os = "linux", feature = "demo"))]
mod demo;
#[cfg(target_os = "linux")]
mod dev;
mod exit;
#[cfg(test)]
mod grammar_tests;
mod help;
#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
#[cfg(target_os = "linux")]
pub mod local;
#[cfg(test)]
mod manual_tests;
mod multicall;
mod near_miss;
mod output;
mod platform;
#[cfg(target_os = "linux")]
pub mod preflight;
#[cfg_attr(not(target_os = "linux"), path = "programs/unsupported.rs")]
mod programs;
#[cfg(target_os = "linux")]
mod setup;
mod suggestion;
mod times;
mod ui_url;
mod watch;

use std::process::ExitCode;

use clap::{Parser, Subcommand};

use commands::{ClusterArgs, ListArgs, Listing, OnCluster, OutputArgs};
pub use exit::{Failure, FailureKind};
use programs::{Daemon, Program};

#[derive(Debug, Parser)]
#[command(
    name = "proffer",
    version = proffer_settings::version::full(),
    about = "A two-level resource manager for Linux clusters",
    propagate_version = true
)]
struct Cli {
    /// Context to use instead of the current one; the flag may also follow the command.
    #[arg(long = "context", value_name = "NAME")]
    global_context: Option<String>,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check cluster health and list problems. Exit codes: 0 healthy, 7 unhealthy, 3 no master reachable.
    Status(OnCluster<commands::status::StatusArgs>),
    /// Open the cluster's web UI in a browser.
    Open(OnCluster<commands::open::OpenArgs>),
    /// Show a live overview of agents, frameworks and tasks until Ctrl-C.
    Top(OnCluster<commands::top::TopArgs>),
    /// Run one command on the cluster, show its output, and exit with its exit code.
    Run(Box<OnCluster<commands::run::RunArgs>>),
    /// List agents; drain, deactivate or remove one.
    #[command(args_conflicts_with_subcommands = true)]
    Agents {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(subcommand)]
        command: Option<commands::agents::AgentsCommand>,
    },
    /// Schedule, start and stop maintenance of machines.
    #[command(subcommand)]
    Maintenance(commands::maintenance::MaintenanceCommand),
    /// List frameworks; remove one.
    #[command(args_conflicts_with_subcommands = true)]
    Frameworks {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Include completed frameworks.
        #[arg(long, short)]
        all: bool,
        #[command(subcommand)]
        command: Option<commands::frameworks::FrameworksCommand>,
    },
    /// List cluster events, such as agent registrations and deployments.
    Events(Listing<commands::events::EventsArgs>),
    /// List tasks.
    Tasks(Listing<commands::tasks::TasksArgs>),
    /// List outstanding offers.
    Offers(ListArgs),
    /// List roles.
    Roles(ListArgs),
    /// Show and set quotas: guarantees and limits of roles.
    #[command(subcommand)]
    Quota(commands::quota::QuotaCommand),
    /// Show and set the weights of roles.
    #[command(subcommand)]
    Weights(commands::weights::WeightsCommand),
    /// List revocable resources in use, and pending preemptions.
    #[command(alias = "lent")]
    Revocable(ListArgs),
    /// Explain why a framework or role gets no more offers, or why a service or job does not run.
    Why(Listing<commands::why::WhyArgs>),
    /// Reserve free resources of an agent for a role.
    Reserve(OnCluster<commands::reservations::ReserveArgs>),
    /// Release reserved resources.
    Unreserve(OnCluster<commands::reservations::UnreserveArgs>),
    /// List, create and change persistent volumes: directories on agents that outlive tasks.
    #[command(subcommand)]
    Volumes(commands::volumes::VolumesCommand),
    /// Print the output of a task, or of all tasks of a workload, role or agent.
    Logs(OnCluster<commands::logs::LogsArgs>),
    /// Show the resource usage of tasks: CPU, memory, processes, disk and network.
    Stats(Listing<commands::stats::StatsArgs>),
    /// Run a program in the container of a task.
    Exec(OnCluster<commands::exec::ExecArgs>),
    /// Connect this terminal to the input and output of a running task.
    Attach(OnCluster<commands::attach::AttachArgs>),
    /// Kill a task.
    Kill(OnCluster<commands::kill::KillArgs>),
    /// List, add and remove masters; transfer leadership; back up and restore.
    #[command(subcommand)]
    Masters(commands::masters::MastersCommand),
    /// Log in to a cluster: read a token from standard input, and store it with the masters in a context.
    Login(cluster_selection::ClusterSelection),
    /// Delete the stored token of a context.
    Logout(cluster_selection::ClusterSelection),
    /// Show your name and permissions.
    Whoami {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        format: commands::FormatArgs,
    },
    /// List, switch, rename and remove contexts: the clusters that you have logged in to.
    #[command(subcommand)]
    Context(commands::context::ContextCommand),
    /// Manage principals, permissions, join tokens and the cluster key.
    #[command(subcommand)]
    Access(commands::access::AccessCommand),
    /// Manage secrets, such as passwords, that tasks reference by name.
    #[command(subcommand)]
    Secret(commands::secret::SecretCommand),
    /// Read and write the replicated state of frameworks.
    #[command(subcommand)]
    State(commands::state::StateCommand),
    /// Run and manage long-running services.
    #[command(subcommand)]
    #[cfg(feature = "services")]
    Service(commands::service::ServiceCommand),
    /// Install and manage packages of services, such as Kafka or PostgreSQL.
    #[command(subcommand)]
    #[cfg(feature = "services")]
    Package(commands::package::PackageCommand),
    /// Run and manage batch and scheduled jobs.
    #[command(subcommand)]
    #[cfg(feature = "jobs")]
    Job(commands::job::JobCommand),
    /// Run and manage streaming jobs.
    #[command(subcommand)]
    #[cfg(feature = "streaming")]
    Stream(commands::stream::StreamCommand),
    /// Start and stop workers for another program, which speaks JSON lines on standard input and output.
    #[cfg(feature = "pool")]
    Pool(OnCluster<commands::pool::PoolArgs>),
    /// Print shell completions.
    Completions(completions::CompletionsArgs),
    #[command(flatten)]
    Program(Program),
}

/// Returns the tree of commands and their flags.
pub fn command() -> clap::Command {
    command_line::command()
}

/// Parses the process's arguments and runs the command.
pub fn main() -> ExitCode {
    platform::prepare_process();
    if let Some(code) = programs::run_if_stream_worker() {
        return code;
    }
    #[cfg(feature = "services")]
    if let Some(code) = proffer_packages::isolation::enable() {
        return code;
    }
    let command_line::Parsed { cli, origins, watch } = command_line::parse(multicall::arguments(std::env::args_os()));
    if let Some((seconds, format)) = watch {
        return exit(watch::run(std::time::Duration::from_secs(seconds), format));
    }
    match cli.command {
        Command::Program(program) => programs::run(program, origins),
        // An unoptimized build copies the future in each frame, which can overflow the stack.
        command => block_on(Box::pin(run_async(command))),
    }
}

fn exit(result: Result<(), Failure>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Runs a command in a new runtime, and meanwhile refreshes the addresses of the current context.
fn block_on(execution: impl Future<Output = Result<ExitCode, Failure>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build();
    let result = runtime.map_err(Failure::from).and_then(|runtime| {
        cluster_selection::warn_about_expiry();
        runtime.block_on(async {
            cluster_selection::check_single_cluster().await?;
            let refresh = cluster_selection::AddressRefresh::start();
            let result = execution.await;
            if let Some(refresh) = refresh {
                refresh.finish().await;
            }
            result
        })
    });
    result.unwrap_or_else(|failure| failure.report())
}

async fn run_async(command: Command) -> Result<ExitCode, Failure> {
    let result = match command {
        // These commands choose their own exit code.
        Command::Run(run) => return commands::run::run(&run.cluster, &run.args).await,
        Command::Exec(OnCluster { cluster, args }) => return commands::exec::run(&cluster, &args).await,
        #[cfg(feature = "services")]
        Command::Service(command) => return commands::service::run(command).await,
        #[cfg(feature = "services")]
        Command::Package(command) => return commands::package::run(command).await,
        Command::Status(OnCluster { cluster, args }) => return commands::status::run(&cluster, &args).await,
        Command::Attach(OnCluster { cluster, args }) => return commands::attach::run(&cluster, &args).await,
        Command::Open(OnCluster { cluster, args }) => commands::open::run(&cluster, &args).await,
        Command::Top(OnCluster { cluster, args }) => commands::top::run(&cluster, &args).await,
        Command::Agents {
            cluster,
            output,
            command: None,
        } => commands::agents::list(&cluster, &output).await,
        Command::Agents {
            command: Some(command), ..
        } => commands::agents::run(command).await,
        Command::Maintenance(command) => commands::maintenance::run(command).await,
        Command::Frameworks {
            command: Some(command), ..
        } => commands::frameworks::run(command).await,
        Command::Frameworks {
            cluster, output, all, ..
        } => commands::frameworks::list(&cluster, &output, all).await,
        Command::Events(Listing { cluster, output, args }) => commands::events::run(&cluster, &output, &args).await,
        Command::Tasks(Listing { cluster, output, args }) => commands::tasks::run(&cluster, &output, &args).await,
        Command::Offers(ListArgs { cluster, output }) => commands::offers::run(&cluster, &output).await,
        Command::Roles(ListArgs { cluster, output }) => commands::roles::run(&cluster, &output).await,
        Command::Quota(command) => commands::quota::run(command).await,
        Command::Weights(command) => commands::weights::run(command).await,
        Command::Revocable(ListArgs { cluster, output }) => commands::revocable::run(&cluster, &output).await,
        Command::Why(Listing { cluster, output, args }) => commands::why::run(&cluster, &output, &args).await,
        Command::Reserve(OnCluster { cluster, args }) => commands::reservations::reserve(&cluster, &args).await,
        Command::Unreserve(OnCluster { cluster, args }) => commands::reservations::unreserve(&cluster, &args).await,
        Command::Volumes(command) => commands::volumes::run(command).await,
        Command::Logs(OnCluster { cluster, args }) => commands::logs::run(&cluster, &args).await,
        Command::Stats(Listing { cluster, output, args }) => commands::stats::run(&cluster, &output, &args).await,
        Command::Kill(OnCluster { cluster, args }) => commands::kill::run(&cluster, &args).await,
        Command::Masters(command) => commands::masters::run(command).await,
        Command::Access(command) => commands::access::run(command).await,
        Command::Login(selection) => commands::login::login(&selection).await,
        Command::Logout(selection) => commands::login::logout(&selection),
        Command::Whoami { cluster, format } => commands::login::whoami(&cluster, &format).await,
        Command::Context(command) => commands::context::run(command),
        Command::Secret(command) => commands::secret::run(command).await,
        Command::State(command) => commands::state::run(command).await,
        #[cfg(feature = "streaming")]
        Command::Stream(command) => return commands::stream::run(command).await,
        #[cfg(feature = "pool")]
        Command::Pool(OnCluster { cluster, args }) => commands::pool::run(&cluster, &args).await,
        #[cfg(feature = "jobs")]
        Command::Job(command) => return commands::job::run(command).await,
        Command::Completions(args) => completions::run(command_line::command(), &args).await,
        Command::Program(_) => unreachable!("`main` runs the programs"),
    };
    result.map(|()| ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_command_names_two_arguments_alike() {
        command_line::command().debug_assert();
    }

    /// The commands without `--output`, grouped by what they print. A new command must have the option or be listed
    /// here.
    const WITHOUT_FORMATS: [&str; 4] = [
        // Nothing, or progress and confirmations.
        "agents drain, agents deactivate, agents reactivate, agents gone, maintenance schedule, maintenance unschedule, \
         maintenance start, maintenance stop, frameworks rm, weights set, reserve, unreserve, volumes create, volumes destroy, \
         volumes grow, volumes shrink, volumes export, volumes import, kill, login, logout, context use, context rm, context rename, \
         access rm, access grant, access revoke, access require-auth, access allow-anonymous, \
         access rotate-key, secret put, secret rm, state put, state rm, service rm, service wait, stream rm, stream wait, package wait, service update, service scale, \
         service restart, service replace, service rollback, stream run, stream rescale, stream restart, stream update, \
         stream reload, stream reset, stream drain, stream stop, stream cancel, package install, package upgrade, package rm, config check, job wait, \
         job cancel, job retry, job download, job clean, job pause, job resume, job rm, job take-over, \
         service move, service link, service claims grant, service claims revoke, service claims release, masters accept-backup",
        // The output of a program or script, or a screen.
        "run, exec, attach, service exec, package run, stream try, top",
        // One token, address, or text in a format of its own.
        "open, access add, access renew, access key, access ca, service render, service template, stream peek, \
         package connect, completions, pool, job run, job start, job status",
        // Logs.
        "init, join, dev, master, agent, services, jobs, streaming",
    ];

    fn check_formats(path: &str, command: &clap::Command) {
        for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
            check_formats(format!("{path} {}", below.get_name()).trim(), below);
        }
        if command.is_subcommand_required_set() {
            return;
        }
        let mut exempt = WITHOUT_FORMATS.iter().flat_map(|names| names.split(", "));
        let output = command.get_arguments().find(|flag| flag.get_short() == Some('o'));
        let output = output.filter(|flag| flag.get_long() == Some("output"));
        assert_eq!(output.is_none(), exempt.any(|name| name == path), "proffer {path}");
        if let Some(output) = output {
            let formats = output.get_possible_values();
            let formats: Vec<&str> = formats.iter().map(|format| format.get_name()).collect();
            assert_eq!(formats, ["table", "json", "jsonl", "yaml", "wide"], "proffer {path}");
        }
    }

    #[test]
    fn every_command_that_prints_data_has_all_formats() {
        check_formats("", &command_line::command());
    }
}
