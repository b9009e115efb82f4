//! `proffer service restart ID.N` and `proffer service replace ID.N`.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::listing::wait_reasons;
use super::{ChangeArgs, path};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::instances::InstanceSelector;
use crate::commands::workload::items;
use crate::exit::Failure;
use crate::output;

/// Polling interval for the status of an instance.
const INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, clap::Args)]
pub(crate) struct ReplaceArgs {
    /// Instance, such as `db.2`.
    #[arg(value_name = "ID.N")]
    instance: InstanceSelector,
    /// Confirm that the data of the instance is destroyed; required if it has persistent volumes.
    #[arg(long)]
    destroy_volumes: bool,
    /// Cancel a replacement that still waits.
    #[arg(long, conflicts_with_all = ["destroy_volumes", "wait"])]
    cancel: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

pub(super) async fn restart(client: &SchedulerClient, id: &str, index: u32, args: &ChangeArgs) -> Result<(), Failure> {
    let accepted = client
        .request("POST", &route(id, index, "restart", false, args), None)
        .await?;
    output::text(&format!("{id}.{index}: restart requested\n"))?;
    wait(client, id, index, &accepted, args).await
}

pub(super) async fn replace(client: &SchedulerClient, args: &ReplaceArgs) -> Result<(), Failure> {
    let id = &args.instance.service;
    let Some(index) = args.instance.index else {
        return Err(Failure::usage(format!(
            "the instance index is missing; name one instance, such as {id}.0"
        )));
    };
    let route = route(id, index, "replace", args.destroy_volumes, &args.change);
    if args.cancel {
        client.request("DELETE", &route, None).await?;
        return Ok(output::text(&format!("{id}.{index}: replacement cancelled\n"))?);
    }
    let accepted = client.request("POST", &route, None).await?;
    output::text(&format!("{id}.{index}: replacement requested\n"))?;
    wait(client, id, index, &accepted, &args.change).await
}

fn route(id: &str, index: u32, action: &str, destroy_volumes: bool, args: &ChangeArgs) -> String {
    let version = args.if_version.map(|version| format!("version={version}"));
    let confirmation = destroy_volumes.then(|| "destroy_volumes=true".to_owned());
    let query: Vec<String> = version.into_iter().chain(confirmation).collect();
    let separator = if query.is_empty() { "" } else { "?" };
    format!("{}/instances/{index}/{action}{separator}{}", path(id), query.join("&"))
}

/// With `--wait`, waits until the instance is ready again. `old` has its task id and volumes before the request.
async fn wait(client: &SchedulerClient, id: &str, index: u32, old: &Value, args: &ChangeArgs) -> Result<(), Failure> {
    let Some(seconds) = args.wait else { return Ok(()) };
    let started = Instant::now();
    loop {
        let service = client.request("GET", &path(id), None).await?;
        let Some(instance) = items(&service["instances"]).find(|instance| instance["index"] == index) else {
            return Err(Failure::failed(format!("{id}.{index} was removed by a scale-down")));
        };
        if has_completed(instance, old) {
            return Ok(output::text(&format!("{id}.{index}: ready\n"))?);
        }
        if started.elapsed() >= Duration::from_secs(seconds) {
            let why: String = wait_reasons(&service).iter().map(|why| format!("; {why}")).collect();
            return Err(Failure::failed(format!(
                "{id}.{index}: timed out after {seconds} s waiting for the new task to be ready; the request stays in \
                 effect{why}"
            )));
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

/// Returns true if the instance is ready with a new task, and after a replacement also with new volumes.
fn has_completed(instance: &Value, old: &Value) -> bool {
    let keeps_volumes = old["volumes"].is_array() && instance["volumes"]["volumes"] == old["volumes"];
    instance["ready"] == true && instance["task_id"] != old["task_id"] && !keeps_volumes
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_crash_with_the_old_volumes_is_not_a_replacement() {
        let instance =
            |task: &str, volume: &str| json!({"ready": true, "task_id": task, "volumes": {"volumes": [volume]}});
        let (restart, replace) = (json!({"task_id": "a"}), json!({"task_id": "a", "volumes": ["v"]}));
        assert!(!has_completed(&instance("a", "v"), &restart));
        assert!(has_completed(&instance("b", "v"), &restart));
        assert!(!has_completed(&instance("b", "v"), &replace));
        assert!(has_completed(&instance("b", "w"), &replace));
    }
}
