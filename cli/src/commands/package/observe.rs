//! `proffer package logs` and `wait`.

use super::installation::{Installation, InstallationArgs};
use crate::commands::logs::LogOptions;
use crate::commands::service::rollout::{self, Rollout};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::WithinArgs;
use crate::commands::workload::instances::{IndexArgs, InstanceSelector, SidecarArgs};
use crate::commands::workload::{SchedulerArgs, logs};
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct LogsArgs {
    #[command(flatten)]
    installation: InstallationArgs,
    #[command(flatten)]
    index: IndexArgs,
    #[command(flatten)]
    options: LogOptions,
}

#[derive(Debug, clap::Args)]
pub(crate) struct WaitArgs {
    #[command(flatten)]
    installation: InstallationArgs,
    #[command(flatten)]
    within: WithinArgs,
}

/// Returns the installation, unless it is being removed.
async fn current(client: &SchedulerClient, args: &InstallationArgs) -> Result<Installation, Failure> {
    let installation = args.get(client).await?;
    match installation.is_removed() {
        true => Err(Failure::not_found(format!("`{}` is being removed", args.name))),
        false => Ok(installation),
    }
}

pub(super) async fn logs(scheduler: &SchedulerArgs, args: &LogsArgs) -> Result<(), Failure> {
    let installation = current(&SchedulerClient::find(scheduler).await?, &args.installation).await?;
    let (name, index) = (&installation.name, args.index.index);
    let services = installation
        .services()
        .filter(|(_, service)| service.wanted > index.unwrap_or(0));
    let selectors = Vec::from_iter(services.map(|(id, _)| InstanceSelector {
        service: id.clone(),
        index,
    }));
    if selectors.is_empty() {
        return Err(Failure::not_found(format!(
            "`{name}` has no instance {}",
            index.unwrap_or(0)
        )));
    }
    let sidecar = SidecarArgs::default();
    let print = |selector| logs::run_named(scheduler, selector, &sidecar, &args.options, selectors.len() > 1);
    if args.options.follow {
        return futures_util::future::try_join_all(selectors.iter().map(print))
            .await
            .map(drop);
    }
    // One service without output must not hide that of the others.
    let mut result = Ok(());
    for selector in &selectors {
        result = result.and(print(selector).await);
    }
    result
}

pub(super) async fn wait(scheduler: &SchedulerArgs, args: &WaitArgs) -> Result<(), Failure> {
    let client = SchedulerClient::find(scheduler).await?;
    let installation = current(&client, &args.installation).await?;
    installation.check_complete().map_err(Failure::failed)?;
    let removals = installation.removed_services().map(|(id, _)| Rollout::removal(id));
    let rollouts = installation.services().map(|(id, _)| Rollout::latest(id));
    rollout::wait(&client, rollouts.chain(removals).collect(), Some(args.within.within)).await
}
