//! `proffer service move ID.N`. The scheduler prepares the target and stops the instance. This command then copies the
//! volumes, and commits the move.

use std::time::Duration;

use proffer_pages::text::plain;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::instance::{INTERVAL, instance_path, missing_index, selected, wait};
use super::path;
use crate::commands::volumes::{VolumeRef, check_readable, copy};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::instances::InstanceSelector;
use crate::commands::workload::{SchedulerArgs, items, percent_encoded};
use crate::commands::{ClusterArgs, OrFail, agents};
use crate::exit::Failure;
use crate::output;

/// The default time to wait for the target's volumes and for the instance to stop.
const STOP_TIMEOUT_SECONDS: u64 = 600;

#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// Instance, such as `db.0`.
    #[arg(value_name = "ID.N")]
    instance: InstanceSelector,
    /// Id or host name of the target agent.
    #[arg(long, value_name = "AGENT", required_unless_present = "cancel")]
    to: Option<String>,
    /// Cancel an unfinished move, so that the instance runs with its original volumes.
    #[arg(long, conflicts_with_all = ["to", "wait"])]
    cancel: bool,
    /// Cancel even if the original volumes are lost or unreachable. That may destroy the only copy.
    #[arg(long, requires = "cancel")]
    destroy_volumes: bool,
    /// Also wait until the instance is ready. Limits that wait, and the one for its stop, to this number of seconds.
    #[arg(long, value_name = "SECONDS")]
    wait: Option<u64>,
}

pub(super) async fn run(scheduler: &SchedulerArgs, args: &MoveArgs) -> Result<(), Failure> {
    let id = &args.instance.service;
    let index = args.instance.index.ok_or_else(|| missing_index(id))?;
    let (client, cluster) = (SchedulerClient::find(scheduler).await?, &scheduler.cluster);
    let route = format!("{}/move", instance_path(id, index));
    let Some(to) = &args.to else {
        if !args.destroy_volumes {
            check_source(&client, cluster, id, index).await?;
        }
        client.request("DELETE", &route, None).await?;
        return Ok(output::text(&format!("{id}.{index}: move cancelled\n"))?);
    };
    let agent_id = agents::find(&cluster.operator().get_agents().await.or_fail(cluster)?, to)?.value;
    client
        .request("POST", &format!("{route}?to={}", percent_encoded(&agent_id)), None)
        .await?;
    let transfer = async {
        let timeout = Duration::from_secs(args.wait.unwrap_or(STOP_TIMEOUT_SECONDS));
        let Some((role, instance)) = await_stop(&client, id, index, &agent_id, timeout).await? else {
            return Ok("is already on");
        };
        for (from, to) in volumes(&role, &instance["volumes"]).zip(volumes(&role, &instance["move"]["to"])) {
            let copied = copy(cluster, &from, &to).await?;
            output::text(&format!(
                "{id}.{index}: copied and verified {} ({} bytes, {})\n",
                from.id, copied.bytes, copied.digest
            ))?;
        }
        let commit = format!(
            "{route}/commit?id={}",
            instance["move"]["id"].as_str().unwrap_or_default()
        );
        client.request("POST", &commit, None).await.map(|_| "moved to")
    };
    let outcome = transfer.await.map_err(|failure: Failure| {
        let remedy = format!(
            "run `proffer service move {id}.{index} --to {to}` again, or `proffer service move {id}.{index} --cancel`"
        );
        Failure::new(
            failure.kind,
            format!("failed to move {id}.{index}: {}; {remedy}", failure.message),
        )
    })?;
    output::text(&format!("{id}.{index}: {outcome} {to}\n"))?;
    wait(&client, id, Some(index), &json!({}), args.wait).await
}

/// Fails if the target of a move may have the only copy of the data.
async fn check_source(client: &SchedulerClient, cluster: &ClusterArgs, id: &str, index: u32) -> Result<(), Failure> {
    let service = client.request("GET", &path(id), None).await?;
    let instance = selected(&service, Some(index)).next().unwrap_or(&Value::Null);
    if instance["move"]["stage"] != "copying" {
        return Ok(());
    }
    let role = service["role"].as_str().unwrap_or_default();
    for (from, to) in volumes(role, &instance["volumes"]).zip(volumes(role, &instance["move"]["to"])) {
        check_readable(cluster, &from).await.map_err(|failure| {
            let message = format!(
                "the move is not cancelled, because its target may have the only copy: {}; save that with `proffer \
                 volumes export {} {} --role {role} FILE`, and then run `proffer service move {id}.{index} --cancel \
                 --destroy-volumes`",
                failure.message, to.agent_id, to.id
            );
            Failure::new(failure.kind, message)
        })?;
    }
    Ok(())
}

/// Waits until the volumes can be copied, and returns the service's role and the instance's status. Returns `None` if
/// the instance is on the target already.
async fn await_stop(
    client: &SchedulerClient,
    id: &str,
    index: u32,
    agent_id: &str,
    timeout: Duration,
) -> Result<Option<(String, Value)>, Failure> {
    let (started, mut last_reason) = (Instant::now(), String::new());
    loop {
        let service = client.request("GET", &path(id), None).await?;
        let instance = selected(&service, Some(index)).next().unwrap_or(&Value::Null);
        if instance["volumes"]["agent_id"] == agent_id {
            return Ok(None);
        }
        if instance["move"]["to"]["agent_id"] != agent_id {
            return Err(Failure::failed("the move was cancelled, or the instance was removed"));
        }
        if instance["move"]["stage"] == "copying" {
            let role = service["role"].as_str().unwrap_or_default();
            return Ok(Some((role.to_owned(), instance.clone())));
        }
        let reason = plain(instance["waits_for"].as_str().unwrap_or("it is stopping")).to_string();
        if started.elapsed() >= timeout {
            return Err(Failure::failed(format!(
                "timed out after {} s: {reason}; the instance will still stop, and stay stopped",
                timeout.as_secs()
            )));
        }
        if reason != last_reason {
            output::text(&format!("{id}.{index}: {reason}\n"))?;
            last_reason = reason;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn volumes<'a>(role: &'a str, location: &'a Value) -> impl Iterator<Item = VolumeRef> + 'a {
    items(&location["volumes"]).map(move |id| VolumeRef {
        agent_id: location["agent_id"].as_str().unwrap_or_default().to_owned(),
        role: role.to_owned(),
        id: id.as_str().unwrap_or_default().to_owned(),
    })
}
