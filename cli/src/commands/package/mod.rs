//! `proffer package`: installs and manages packages, which are templates of services.

mod action;
mod backups;
mod connect;
mod deploy;
mod installation;
mod listing;
mod live_state;
mod observe;
mod plan;
mod privileges;
mod remove;
mod schedules;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::ExitCode;

use proffer_packages::{Error, Package, suggestion};

use crate::commands::OutputArgs;
use crate::commands::service::OnScheduler;
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::RoleFilter;
use crate::exit::Failure;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum PackageCommand {
    /// List installed and built-in packages.
    Ls {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        #[command(flatten)]
        format: OutputArgs,
        #[command(flatten)]
        role: RoleFilter,
        /// List only the built-in packages, which needs no cluster.
        #[arg(long, conflicts_with = "role")]
        built_in: bool,
    },
    /// Show the options and actions of a package, and for an installed one its state and how to connect.
    Show {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        #[command(flatten)]
        format: OutputArgs,
        /// Name of an installation or a built-in package, or a path with a `/`.
        #[arg(value_name = "NAME|DIRECTORY")]
        package: String,
        /// Role of the installation, if several roles have one of this name.
        #[arg(long, conflicts_with = "built_in")]
        role: Option<String>,
        /// Show the built-in package even if one of this name is installed, which needs no cluster.
        #[arg(long)]
        built_in: bool,
    },
    /// Run the services of a package.
    Install(OnScheduler<deploy::InstallArgs>),
    /// Change the options or the templates of an installed package.
    Upgrade(OnScheduler<deploy::UpgradeArgs>),
    /// Show what an install or an upgrade would change, without changing it.
    Plan(OnScheduler<deploy::PlanArgs>),
    /// Print the output of the services of an installed package.
    Logs(OnScheduler<observe::LogsArgs>),
    /// Wait until all services of an installed package are rolled out and ready.
    Wait(OnScheduler<observe::WaitArgs>),
    /// Print a client configuration for an installed package, with its passwords.
    Connect(OnScheduler<connect::ConnectArgs>),
    /// Run or schedule an action of an installed package, such as a backup, and exit with its exit code.
    Run(Box<OnScheduler<action::RunArgs>>),
    /// List the backups in a directory or an S3 bucket.
    Backups(backups::BackupsArgs),
    /// Stop and delete the services of an installed package, and keep their data.
    #[command(alias = "remove")]
    Rm(OnScheduler<remove::RemoveArgs>),
}

pub(crate) async fn run(command: PackageCommand) -> Result<ExitCode, Failure> {
    let result = match command {
        PackageCommand::Ls {
            scheduler,
            format,
            role,
            built_in,
        } => listing::ls((!built_in).then_some(&scheduler), format.output, &role).await,
        PackageCommand::Show {
            scheduler,
            format,
            package,
            role,
            built_in,
        } => {
            listing::show(
                (!built_in).then_some(&scheduler),
                format.output,
                &package,
                role.as_deref(),
            )
            .await
        }
        PackageCommand::Install(OnScheduler { scheduler, args }) => deploy::install(&scheduler, &args).await.map(drop),
        PackageCommand::Upgrade(OnScheduler { scheduler, args }) => deploy::upgrade(&scheduler, &args).await.map(drop),
        PackageCommand::Plan(OnScheduler { scheduler, args }) => {
            let exit_code = args.exit_code;
            return Ok(exit_code.of(deploy::plan(&scheduler, args).await?));
        }
        PackageCommand::Logs(OnScheduler { scheduler, args }) => observe::logs(&scheduler, &args).await,
        PackageCommand::Wait(OnScheduler { scheduler, args }) => observe::wait(&scheduler, &args).await,
        PackageCommand::Rm(OnScheduler { scheduler, args }) => remove::run(&scheduler, &args).await,
        PackageCommand::Connect(OnScheduler { scheduler, args }) => connect::run(&scheduler, &args).await,
        PackageCommand::Run(run) => return Box::pin(action::run(&run.scheduler, &run.args)).await,
        PackageCommand::Backups(args) => backups::list(&args).await,
    };
    result.map(|()| ExitCode::SUCCESS)
}

/// The names of the built-in packages, and of the installations if the scheduler responds.
pub(crate) async fn names(scheduler: &SchedulerArgs) -> BTreeSet<String> {
    let installed =
        async { installation::Installation::all(&SchedulerClient::find_registered(scheduler).await?).await };
    let installed = installed
        .await
        .unwrap_or_default()
        .into_iter()
        .map(|installation| installation.name);
    installed.chain(Package::built_in_names().map(str::to_owned)).collect()
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Read { .. } => Self::not_found(error),
            Error::File { .. } => Self::rejected(error),
            Error::Option { .. } | Error::Parameter { .. } | Error::Name(_) => Self::usage(error),
        }
    }
}

/// Returns true if an argument names a directory. A plain name never does, whatever the working directory contains.
fn is_path(source: &str) -> bool {
    source.contains('/') || source == "." || source == ".."
}

/// Loads a built-in package or a directory.
fn load(source: &str) -> Result<Package, Failure> {
    if is_path(source) {
        return Ok(Package::read(Path::new(source))?);
    }
    Package::built_in(source)?.ok_or_else(|| {
        let hint = suggestion(source, Package::built_in_names());
        let names = Package::built_in_names().collect::<Vec<_>>().join(", ");
        Failure::not_found(format!(
            "no package is named `{source}`{hint}; built in: {names}. For a directory, write ./{source}"
        ))
    })
}

/// Adds a line of advice to a failure.
fn with_hint(failure: Failure, line: &str) -> Failure {
    Failure::new(failure.kind, format!("{failure}\n{line}"))
}
