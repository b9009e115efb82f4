//! Submits changes to services, and optionally waits for their rollouts.

use std::time::Duration;

use serde_json::Value;
use tokio::time::Instant;

use super::listing::{ignored_labels, wait_reasons, wanted};
use super::manifests::merge_failures;
use super::{ChangeArgs, path};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::items;
use crate::exit::{Failure, FailureKind};
use crate::output;

/// Polling interval for the status of an update.
const INTERVAL: Duration = Duration::from_millis(200);

/// The rollout of an accepted version.
pub(crate) struct Rollout {
    id: String,
    version: u64,
    /// The observation period: how long the version's instances must stay ready (`update.min_ready_seconds`).
    min_ready: Duration,
    /// True once the user was notified that the observation period has begun.
    is_announced: bool,
}

/// Submits a change, prints the new version, and with `--wait` waits for its rollout.
pub(super) async fn change(
    client: &SchedulerClient,
    id: &str,
    method: &str,
    path_suffix: &str,
    body: Option<Value>,
    args: &ChangeArgs,
) -> Result<(), Failure> {
    let rollout = submit(client, id, method, path_suffix, body, args.if_version).await?;
    wait(client, vec![rollout], args.wait).await
}

/// Submits a change and prints the new version.
pub(super) async fn submit(
    client: &SchedulerClient,
    id: &str,
    method: &str,
    path_suffix: &str,
    body: Option<Value>,
    if_version: Option<u64>,
) -> Result<Rollout, Failure> {
    let query = if_version.map(|version| format!("?version={version}"));
    let path = format!("{}{path_suffix}{}", path(id), query.unwrap_or_default());
    let accepted = client.request(method, &path, body).await?;
    let version = accepted["version"].as_u64().unwrap_or_default();
    let same_as = accepted["again"]
        .as_u64()
        .map(|same_as| format!(", the same as version {same_as}"));
    output::text(&format!("{id}: version {version}{}\n", same_as.unwrap_or_default()))?;
    for note in ignored_labels(&accepted) {
        eprintln!("{id}: warning: {note}");
    }
    Ok(Rollout {
        id: id.to_owned(),
        version,
        min_ready: Duration::ZERO,
        is_announced: false,
    })
}

/// If there is a timeout, waits until every rollout has finished or failed. They share that timeout.
pub(crate) async fn wait(
    client: &SchedulerClient,
    mut pending: Vec<Rollout>,
    timeout_seconds: Option<u64>,
) -> Result<(), Failure> {
    let Some(timeout) = timeout_seconds.map(Duration::from_secs) else {
        return Ok(());
    };
    let (started, mut failures) = (Instant::now(), Vec::new());
    loop {
        for mut rollout in std::mem::take(&mut pending) {
            let progress = match client.request("GET", &path(&rollout.id), None).await {
                Ok(service) => rollout.check(&service, started.elapsed(), timeout),
                Err(failure) if failure.kind == FailureKind::NotFound => Err(failure),
                Err(failure) => return merge_failures(failures.into_iter().chain([failure]).collect()),
            };
            match progress {
                Ok(true) => {}
                Ok(false) => pending.push(rollout),
                Err(failure) => failures.push(failure),
            }
        }
        if pending.is_empty() {
            return merge_failures(failures);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

impl Rollout {
    /// Returns true if the version is rolled out, and fails if it will not be. The version's observation period extends
    /// the timeout.
    fn check(&mut self, service: &Value, elapsed: Duration, timeout: Duration) -> Result<bool, Failure> {
        let (id, version) = (&self.id, self.version);
        let failed = |text: String| Err(Failure::failed(format!("{id}: {text}")));
        let (current, update) = (service["version"].as_u64().unwrap_or_default(), &service["update"]);
        self.min_ready = update["min_ready_ms"]
            .as_u64()
            .map_or(self.min_ready, Duration::from_millis);
        let timeout = timeout.saturating_add(self.min_ready);
        match update["state"].as_str() {
            _ if current != version => match update["reverts"].as_str() {
                Some(reason) => failed(format!("version {version} was reverted: {reason}")),
                None => failed(format!("version {version} was superseded by version {current}")),
            },
            Some("done") if is_settled(service) && !has_pending_step(service) => {
                output::text(&format!("{id}: {0} of {0} ready\n", service["ready"]))?;
                Ok(true)
            }
            Some("paused") => failed(format!("the update is paused: {}", update["reason"])),
            _ if elapsed >= timeout => {
                let (ready, outdated) = (&service["ready"], &update["outdated"]);
                let why: String = wait_reasons(service).iter().map(|why| format!("; {why}")).collect();
                failed(format!(
                    "not done after {} s: {ready} instances are ready, {outdated} still have an older version{why}",
                    timeout.as_secs()
                ))
            }
            _ => {
                if !self.is_announced && update["observed_until_ms"].is_u64() {
                    self.is_announced = true;
                    let seconds = self.min_ready.as_secs_f64();
                    eprintln!("{id}: observing version {version} for {seconds} s (update.min_ready_seconds)");
                }
                Ok(false)
            }
        }
    }
}

/// Returns true if an `after_ready` step has not succeeded yet.
fn has_pending_step(service: &Value) -> bool {
    items(&service["pending"]).any(|action| action["kind"] == "after_ready")
}

/// Returns true if exactly the wanted number of instances exist and are ready. The update's state is not enough,
/// because scaling changes the number without starting an update.
fn is_settled(service: &Value) -> bool {
    let instances = service["instances"].as_array().map(Vec::len);
    let wanted = wanted(service);
    service["ready"].as_u64() == wanted && instances.and_then(|count| u64::try_from(count).ok()) == wanted
}
