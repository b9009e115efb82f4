//! `proffer service restart ID.N` and `proffer service replace ID.N`.

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_control_api::services::{self, Instance, InstanceAccepted, ServiceStatus, UpdateState};
use proffer_pages::text::plain;

use super::rollout::{print_evidence, progress, watch};
use super::run::warn;
use super::{ChangeArgs, path, status};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::decode;
use crate::commands::workload::instances::InstanceSelector;
use crate::commands::workload::wait::Wait;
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
    let accepted = decode(client.change("POST", &route, None).await?)?;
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
        client.change("DELETE", &route, None).await?;
        return Ok(output::text(&format!("{name}: replacement cancelled\n"))?);
    }
    let accepted = decode(client.change("POST", &route, None).await?)?;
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
    warn(id, &old.warnings);
    let Some(seconds) = seconds else { return Ok(()) };
    let mut last_status = ServiceStatus::default();
    let mut had_ready_peers = None;
    let watched = watch(Wait::new(client, seconds), id, |service, document| {
        last_status = service.clone();
        let mut peers = service.instances.iter().filter(|other| Some(other.index) != index);
        let awaits_peers = *had_ready_peers.get_or_insert_with(|| peers.all(|peer| peer.ready && !peer.silent));
        progress(id, old.change.as_ref(), service, document, || {
            judge(service, index, old, awaits_peers)
        })
    });
    let Err(failure) = watched.await else {
        return Ok(output::text(&format!("{}: ready\n", name(id, index)))?);
    };
    if let Some(unready) = selected(&last_status, index).find(|instance| !instance.ready) {
        let is_own = |failure: &services::Failure| unready.failures > 0 && failure.index == unready.index;
        print_evidence(client, &last_status, is_own, unready.task_id.as_deref()).await;
    }
    Err(failure)
}

/// The verdict on a move, or on a request to a scheduler before 0.1.4. Neither has a stored change.
fn judge(service: &ServiceStatus, index: Option<u32>, old: &InstanceAccepted, awaits_peers: bool) -> Verdict {
    let id = &service.spec.id;
    let indices = index
        .into_iter()
        .chain(selected(service, index).map(|instance| instance.index));
    let mut verdicts = indices.map(|index| service.judge_instance(id, index, |instance| !has_completed(instance, old)));
    if let Some(verdict) = verdicts.find(|verdict| verdict.state != ChangeState::Done) {
        return verdict;
    }

    // The other members restart with the new member list, unless one of them must be repaired first.
    if awaits_peers && service.update.state == UpdateState::Rolling {
        return service.judge(id);
    }
    Verdict::new(ChangeState::Done, "")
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
