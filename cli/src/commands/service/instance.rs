//! `proffer service restart ID.N` and `proffer service replace ID.N`.

use std::time::Duration;

use proffer_control_api::services::{self, Instance, InstanceAccepted, ServiceStatus};
use proffer_pages::text::plain;
use tokio::time::Instant;

use super::listing::appended_reasons;
use super::run::{loopback_only, print_evidence, sleep_between_polls};
use super::{ChangeArgs, path, status};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::instances::InstanceSelector;
use crate::exit::Failure;
use crate::output;

#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceArgs {
    /// Instance, such as `db.2`, or with `--all` a service.
    #[arg(value_name = "ID.N")]
    instance: InstanceSelector,
    /// Confirm that the data of the instance is destroyed; required if it has persistent volumes.
    #[arg(long)]
    destroy_volumes: bool,
    /// Replace all instances at once, so that the service starts over without data.
    #[arg(long)]
    all: bool,
    /// Replace a member even if members without data could then outvote those with data.
    #[arg(long, conflicts_with = "all")]
    force: bool,
    /// Cancel a replacement that still waits.
    #[arg(long, conflicts_with_all = ["destroy_volumes", "wait", "all", "force"])]
    cancel: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(super) async fn restart(client: &SchedulerClient, id: &str, index: u32, args: &ChangeArgs) -> Result<(), Failure> {
    let route = format!("{}/restart{}", instance_path(id, index), query(&[], args));
    let accepted = client.call("POST", &route, None).await?;
    output::text(&format!("{id}.{index}: restart requested\n"))?;
    wait(client, id, Some(index), &accepted, args.wait).await
}

pub(super) async fn replace(client: &SchedulerClient, args: &ReplaceArgs) -> Result<(), Failure> {
    let InstanceSelector { service: id, index } = &args.instance;
    let subject = match (index, args.all) {
        (Some(index), false) => instance_path(id, *index),
        (None, true) => path(id),
        (Some(_), true) => {
            return Err(Failure::usage(format!(
                "--all replaces every instance; name the service {id}"
            )));
        }
        (None, false) => return Err(missing_index(id)),
    };
    let flags = [("destroy_volumes", args.destroy_volumes), ("force", args.force)];
    let (route, name) = (
        format!("{subject}/replace{}", query(&flags, &args.change)),
        name(id, *index),
    );
    if args.cancel {
        client.request("DELETE", &route, None).await?;
        return Ok(output::text(&format!("{name}: replacement cancelled\n"))?);
    }
    let accepted = client.call("POST", &route, None).await?;
    output::text(&format!("{name}: replacement requested\n"))?;
    let service = status(client, id).await?;
    if let Some(reason) = selected(&service, *index).find_map(|instance| instance.held.as_ref()) {
        output::text(&format!("{name}: {}\n", plain(reason)))?;
    }
    wait(client, id, *index, &accepted, args.change.wait).await
}

pub(super) fn missing_index(id: &str) -> Failure {
    Failure::usage(format!(
        "the instance index is missing; name one instance, such as {id}.0"
    ))
}

pub(super) fn instance_path(id: &str, index: u32) -> String {
    format!("{}/instances/{index}", path(id))
}

fn name(id: &str, index: Option<u32>) -> String {
    index.map_or_else(|| id.to_owned(), |index| format!("{id}.{index}"))
}

/// The instance with this index, or all instances.
pub(super) fn selected(service: &ServiceStatus, index: Option<u32>) -> impl Iterator<Item = &Instance> {
    (service.instances.iter()).filter(move |instance| index.is_none_or(|index| instance.index == index))
}

fn query(flags: &[(&str, bool)], args: &ChangeArgs) -> String {
    let version = args.if_version.map(|version| format!("version={version}"));
    let flags = flags
        .iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| format!("{name}=true"));
    let query: Vec<String> = version.into_iter().chain(flags).collect();
    let separator = if query.is_empty() { "" } else { "?" };
    format!("{separator}{}", query.join("&"))
}

/// With a timeout in `seconds`, waits until one or all instances are ready again. `old` has the task id and the volumes
/// before the request.
pub(super) async fn wait(
    client: &SchedulerClient,
    id: &str,
    index: Option<u32>,
    old: &InstanceAccepted,
    seconds: Option<u64>,
) -> Result<(), Failure> {
    let Some(seconds) = seconds else { return Ok(()) };
    let (started, name) = (Instant::now(), name(id, index));
    loop {
        let service = status(client, id).await?;
        if index.is_some() && selected(&service, index).next().is_none() {
            return Err(Failure::failed(format!("{name} was removed by a scale-down")));
        }
        if selected(&service, index).all(|instance| has_completed(instance, old)) {
            if let Some(reason) = selected(&service, index).find_map(|instance| loopback_only(&service, instance)) {
                return Err(Failure::failed(reason));
            }
            return Ok(output::text(&format!("{name}: ready\n"))?);
        }
        if started.elapsed() >= Duration::from_secs(seconds) {
            let why = appended_reasons(&service);
            if let Some(unready) = selected(&service, index).find(|instance| !instance.ready) {
                let is_own = |failure: &services::Failure| unready.failures > 0 && failure.index == unready.index;
                print_evidence(client, &service, is_own, unready.task_id.as_deref()).await;
            }
            return Err(Failure::failed(format!(
                "{name}: timed out after {seconds} s waiting for the new task to be ready; the request stays in \
                 effect{why}"
            )));
        }
        sleep_between_polls(started).await;
    }
}

/// Returns true if the instance is ready with a new task, and after a replacement also with new volumes.
fn has_completed(instance: &Instance, old: &InstanceAccepted) -> bool {
    let first = instance.volumes.as_ref().and_then(|location| location.volumes.first());
    instance.ready && instance.task_id != old.task_id && first.is_none_or(|volume| !old.volumes.contains(volume))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_crash_with_the_old_volumes_is_not_a_replacement() {
        let instance = |task: &str, volume: &str| {
            serde_json::from_value(json!({"ready": true, "task_id": task, "volumes": {"volumes": [volume]}})).unwrap()
        };
        let [restart, replace] = [json!({"task_id": "a"}), json!({"task_id": "a", "volumes": ["v"]})]
            .map(|accepted| serde_json::from_value(accepted).unwrap());
        assert!(!has_completed(&instance("a", "v"), &restart));
        assert!(has_completed(&instance("b", "v"), &restart));
        assert!(!has_completed(&instance("b", "v"), &replace));
        assert!(has_completed(&instance("b", "w"), &replace));
    }
}
