//! Submits a change to a service, and optionally waits for the rollout.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::listing::wait_reasons;
use super::local::print;
use super::{ChangeArgs, path};
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;

/// Polling interval for the status of an update.
const INTERVAL: Duration = Duration::from_millis(200);

/// Submits a change and prints the new version.
pub(super) async fn change(
    client: &SchedulerClient,
    id: &str,
    method: &str,
    path_suffix: &str,
    body: Option<Value>,
    args: &ChangeArgs,
) -> Result<(), Failure> {
    let query = args.if_version.map(|version| format!("?version={version}"));
    let path = format!("{}{path_suffix}{}", path(id), query.unwrap_or_default());
    let accepted = client.request(method, &path, body).await?;
    let version = accepted["version"].as_u64().unwrap_or_default();
    let same_as = accepted["again"]
        .as_u64()
        .map(|same_as| format!(", the same as version {same_as}"));
    print(&format!("{id}: version {version}{}\n", same_as.unwrap_or_default()))?;
    match args.wait {
        Some(seconds) => wait(client, id, version, Duration::from_secs(seconds)).await,
        None => Ok(()),
    }
}

/// Waits until a version of a service is rolled out, and fails otherwise. The timeout is extended by the time for which
/// the version's instances must stay ready (`update.min_ready_seconds`).
async fn wait(client: &SchedulerClient, id: &str, version: u64, timeout: Duration) -> Result<(), Failure> {
    let started = Instant::now();
    let (mut min_ready, mut is_announced) = (Duration::ZERO, false);
    let failed = |text: String| Err(Failure::failed(format!("{id}: {text}")));
    loop {
        let service = client.request("GET", &path(id), None).await?;
        let (current, update) = (service["version"].as_u64().unwrap_or_default(), &service["update"]);
        min_ready = update["min_ready_ms"].as_u64().map_or(min_ready, Duration::from_millis);
        let timeout = timeout.saturating_add(min_ready);
        match update["state"].as_str() {
            _ if current != version => match update["reverts"].as_str() {
                Some(reason) => return failed(format!("version {version} was reverted: {reason}")),
                None => return failed(format!("version {version} was superseded by version {current}")),
            },
            Some("done") if is_settled(&service) => {
                return print(&format!(
                    "{id}: {} of {} ready\n",
                    service["ready"], service["spec"]["instances"]
                ));
            }
            Some("paused") => return failed(format!("the update is paused: {}", update["reason"])),
            _ if started.elapsed() >= timeout => {
                let (ready, outdated) = (&service["ready"], &update["outdated"]);
                let why: String = wait_reasons(&service).iter().map(|why| format!("; {why}")).collect();
                return failed(format!(
                    "not done after {} s: {ready} instances are ready, {outdated} still have an older version{why}",
                    timeout.as_secs()
                ));
            }
            _ if !is_announced && update["observed_until_ms"].is_u64() => {
                is_announced = true;
                let seconds = min_ready.as_secs_f64();
                eprintln!("{id}: observing version {version} for {seconds} s (update.min_ready_seconds)");
            }
            _ => tokio::time::sleep(INTERVAL).await,
        }
    }
}

/// Returns true if exactly the wanted number of instances exist and are ready. The update's state is not enough,
/// because scaling changes the number without starting an update.
fn is_settled(service: &Value) -> bool {
    let instances = service["instances"].as_array().map(Vec::len);
    let wanted = service["spec"]["instances"].as_u64();
    service["ready"].as_u64() == wanted && instances.and_then(|count| u64::try_from(count).ok()) == wanted
}
