//! `proffer package rm`.

use proffer_control_api::services::{ServiceStatus, StoredSpec};
use proffer_proto::permissions::shell_word;

use super::installation::InstallationArgs;
use super::{schedules, with_hint};
use crate::commands::service::path;
use crate::commands::service::rollout::{self, Rollout};
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::RemovalArgs;
use crate::exit::{Failure, FailureKind};
use crate::output;

#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    #[command(flatten)]
    installation: InstallationArgs,
    /// Also destroy the persistent volumes, with their data.
    #[arg(long)]
    destroy_data: bool,
    #[command(flatten)]
    removal: RemovalArgs,
}

pub(super) async fn run(scheduler: &SchedulerArgs, args: &RemoveArgs) -> Result<(), Failure> {
    let (client, name) = (SchedulerClient::find(scheduler).await?, &args.installation.name);
    let reinstall = "to destroy the data of a removed package, install it again under the same name and role first";
    let installation = match args.installation.get(&client).await {
        Err(failure) if args.destroy_data && failure.kind == FailureKind::NotFound => {
            Err(with_hint(failure, reinstall))
        }
        other => other,
    }?;
    let mut removed = installation.removed_services();
    if let Some((id, service)) = removed.find(|(_, service)| needs_policy_change(service, args.destroy_data)) {
        let text = match service.spec.persistence.scale_down == policy(true) {
            true => format!("`{id}` is already being removed, and its data will be destroyed"),
            false => format!("`{id}` is already being removed, and keeps its data; {reinstall}"),
        };
        return Err(Failure::rejected(text));
    }
    let keeps_data = !args.destroy_data && installation.services().any(|(_, status)| has_data(status));
    for (id, status) in installation.services() {
        let removed = delete_service(&client, id, status, args.destroy_data).await;
        removed.map_err(|failure| with_hint(failure, &format!("`{id}` was not removed; repeat the command")))?;
        let data = match (has_data(status), args.destroy_data) {
            (false, _) => "",
            (true, true) => "; its volumes are destroyed when its instances have stopped",
            (true, false) => {
                "; its volumes and reservations are kept for the next installation with this name and role"
            }
        };
        output::lines([format!("{id}: removed{data}")])?;
    }
    if keeps_data && let Ok(record) = installation.record() {
        let overrides = installation.live_overrides(&record).unwrap_or(record.overrides);
        let options = overrides
            .iter()
            .map(|(key, value)| format!(" --set {}", shell_word(&format!("{key}={value}"))));
        let (role, options) = (shell_word(installation.role()), options.collect::<String>());
        output::lines([format!(
            "to use the data again, install with: --name {name} --role {role}{options}"
        )])?;
    }
    for schedule in schedules::of(&scheduler.cluster, &installation).await {
        let (action, job) = (schedule.action, schedule.job);
        eprintln!("the schedule of `{action}` remains, and its runs will fail; `proffer job cancel {job}` deletes it");
    }
    let services = installation.services().chain(installation.removed_services());
    rollout::wait(
        &client,
        services.map(|(id, _)| Rollout::removal(id)).collect(),
        args.removal.wait,
    )
    .await
}

/// Deletes a service. The scheduler applies `persistence.scale_down` to its volumes, so this sets that field first.
pub(super) async fn delete_service(
    client: &SchedulerClient,
    id: &str,
    status: &ServiceStatus,
    destroy_data: bool,
) -> Result<(), Failure> {
    if needs_policy_change(status, destroy_data) {
        let stored: StoredSpec = client.call("GET", &format!("{}/spec", path(id)), None).await?;
        if stored.redacted {
            let text = format!("setting the volume policy of `{id}` needs the permission `read` for its role");
            return Err(Failure::rejected(text));
        }
        let mut spec = stored.spec.document;
        spec["persistence"]["scale_down"] = policy(destroy_data).into();
        let path = format!("{}?version={}", path(id), stored.version);
        client.request("PUT", &path, Some(spec)).await?;
    }
    match client.request("DELETE", &path(id), None).await {
        Err(failure) if needs_policy_change(status, destroy_data) => {
            let note = format!("`{id}` now has persistence.scale_down: {}", policy(destroy_data));
            Err(with_hint(failure, &note))
        }
        deleted => deleted.map(drop),
    }
}

fn policy(destroy_data: bool) -> &'static str {
    if destroy_data { "delete" } else { "keep" }
}

fn needs_policy_change(status: &ServiceStatus, destroy_data: bool) -> bool {
    has_data(status) && status.spec.persistence.scale_down != policy(destroy_data)
}

/// Returns true if the service has persistent volumes, or has kept some from an earlier version.
fn has_data(status: &ServiceStatus) -> bool {
    let locations = status.instances.iter().filter_map(|instance| instance.volumes.as_ref());
    status.spec.volumes.iter().any(|volume| volume.persistent.is_some())
        || locations
            .chain(&status.retained_volumes)
            .any(|location| !location.volumes.is_empty())
}
