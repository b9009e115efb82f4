//! Submits changes to services, and optionally waits for their rollouts.

use std::time::Duration;

use proffer_control_api::services::{self, Accepted, Instance, ServiceStatus, State, UpdateState};
use serde::Serialize;
use serde_json::Value;
use tokio::time::Instant;

use super::listing::{appended_reasons, check_outputs, outdated_secrets};
use super::manifests::merge_failures;
use super::{ChangeArgs, path, status, versions};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::last_output;
use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};

/// The range of the polling interval for the status of a service.
const INTERVAL_MIN: Duration = Duration::from_millis(200);
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// The rollout of an accepted version, or the removal of a service.
#[derive(Default)]
pub(crate) struct Rollout {
    id: String,
    version: u64,
    is_removal: bool,
    /// True if `version` follows the latest change.
    follows_changes: bool,
    /// True if standard output is for records, so that progress is not printed.
    is_quiet: bool,
    /// The observation period: how long the version's instances must stay ready (`update.min_ready_seconds`).
    min_ready: Duration,
    /// True once the user was notified that the observation period has begun.
    is_announced: bool,
    /// True once the version was reported as rolled out.
    has_finished: bool,
    /// The task of this version that was last seen unready.
    unready_task: Option<String>,
}

/// A request that makes a new version of a service.
pub(super) struct Change<'a> {
    pub(super) id: &'a str,
    pub(super) method: &'a str,
    pub(super) path_suffix: &'a str,
    pub(super) body: Option<Value>,
    pub(super) if_version: Option<u64>,
}

/// The record of `run` in the formats other than `table`.
#[derive(Serialize)]
struct Submitted<'a> {
    id: &'a str,
    version: u64,
    created: bool,
    unchanged: bool,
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
    let change = Change {
        id,
        method,
        path_suffix,
        body,
        if_version: args.if_version,
    };
    wait(client, vec![change.submit(client, Format::Table).await?], args.wait).await
}

impl Change<'_> {
    /// Submits the change and prints the new version.
    pub(super) async fn submit(self, client: &SchedulerClient, format: Format) -> Result<Rollout, Failure> {
        let (id, query) = (self.id, self.if_version.map(|version| format!("?version={version}")));
        let path = format!("{}{}{}", path(id), self.path_suffix, query.unwrap_or_default());
        let accepted: Accepted = client.call(self.method, &path, self.body).await?;
        let Accepted {
            version,
            created,
            unchanged,
            ..
        } = accepted;
        let note = match accepted.restored_version {
            _ if unchanged => ", unchanged".to_owned(),
            Some(restored) => format!(", the same as version {restored}"),
            None => String::new(),
        };
        match format {
            Format::Table => output::lines([format!("{id}: version {version}{note}")])?,
            _ => output::record(
                format,
                &Submitted {
                    id,
                    version,
                    created,
                    unchanged,
                },
            )?,
        };
        for note in accepted.ignored_labels {
            eprintln!("{id}: warning: {note}");
        }
        Ok(Rollout {
            is_quiet: format != Format::Table,
            ..Rollout::new(id, version)
        })
    }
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
    let (started, mut finished, mut failures) = (Instant::now(), Vec::new(), Vec::new());
    loop {
        let earlier = finished.len();
        for mut rollout in std::mem::take(&mut pending) {
            let progress = match status(client, &rollout.id).await {
                Ok(service) => {
                    rollout.follow(&service);
                    let progress = rollout.check(&service, started.elapsed(), timeout);
                    if progress.is_err() && !rollout.is_removal {
                        rollout.print_evidence(client, &service).await;
                    }
                    progress
                }
                Err(failure) if failure.kind == FailureKind::NotFound && rollout.is_removal => Ok(true),
                Err(failure) if failure.kind == FailureKind::NotFound => Err(failure),
                Err(failure) => return merge_failures(failures.into_iter().chain([failure]).collect()),
            };
            match progress {
                Ok(true) => finished.push(rollout),
                Ok(false) => pending.push(rollout),
                Err(failure) => failures.push(failure),
            }
        }
        if pending.is_empty() && (earlier == 0 || !failures.is_empty()) {
            return merge_failures(failures);
        }
        if pending.is_empty() {
            // A later rollout may have changed an address that the instances of an earlier one hold.
            pending = std::mem::take(&mut finished);
        }
        sleep_between_polls(started).await;
    }
}

/// Sleeps for a tenth of the time since a wait `started`, within the range of the polling interval. A status can have
/// hundreds of kilobytes, so a long wait polls less often.
pub(crate) async fn sleep_between_polls(started: Instant) {
    tokio::time::sleep((started.elapsed() / 10).clamp(INTERVAL_MIN, INTERVAL_MAX)).await;
}

impl Rollout {
    pub(crate) fn new(id: &str, version: u64) -> Self {
        Self {
            id: id.to_owned(),
            version,
            ..Self::default()
        }
    }

    /// The rollout of the latest change, which fails if the scheduler reverts that.
    pub(crate) fn latest(id: &str) -> Self {
        Self {
            follows_changes: true,
            ..Self::new(id, 0)
        }
    }

    fn follow(&mut self, service: &ServiceStatus) {
        if self.follows_changes && self.version != service.version {
            let previous = service.version.saturating_sub(1);
            let latest = service.rollback_after(previous).map_or(service.version, |_| previous);
            (self.version, self.has_finished) = (latest, false);
        }
    }

    /// The removal of a deleted service, which finishes when all its instances have stopped.
    pub(crate) fn removal(id: &str) -> Self {
        Self {
            is_removal: true,
            ..Self::new(id, 0)
        }
    }

    /// The id and the version of the service. `None` for a removal.
    pub(crate) fn target(&self) -> Option<(&str, u64)> {
        (!self.is_removal).then_some((self.id.as_str(), self.version))
    }

    /// Returns true if the version is rolled out, and fails if it will not be. The version's observation period extends
    /// the timeout.
    fn check(&mut self, service: &ServiceStatus, elapsed: Duration, timeout: Duration) -> Result<bool, Failure> {
        let (id, version, current, update) = (&self.id, self.version, service.version, &service.update);
        let failed = |text: String| Err(Failure::failed(format!("{id}: {text}")));
        self.min_ready = update.min_ready_ms.map_or(self.min_ready, Duration::from_millis);
        let is_unready = |instance: &&Instance| !instance.ready && instance.version == Some(service.instance_version);
        let unready = service
            .instances
            .iter()
            .filter(is_unready)
            .find_map(|instance| instance.task_id.clone());
        if current == version && unready.is_some() {
            self.unready_task = unready;
        }
        let timeout = timeout.saturating_add(self.min_ready);
        let timed_out = |state: String| {
            let why = appended_reasons(service);
            failed(format!("not done after {} s: {state}{why}", timeout.as_secs()))
        };
        match update.state {
            _ if self.is_removal && !service.removed => failed("it was run again".to_owned()),
            _ if self.is_removal && elapsed >= timeout => {
                let count = service.instances.len();
                timed_out(format!("it is removed, but {count} instances have not stopped"))
            }
            _ if self.is_removal => Ok(false),
            _ if service.removed => failed("it was removed".to_owned()),
            _ if self.follows_changes && service.awaits_new_version() && elapsed < timeout => Ok(false),
            // The version was rolled out before another replaced it.
            _ if current != version && self.has_finished => Ok(true),
            _ if current != version => match service.rollback_after(version) {
                Some(reason) => failed(format!("version {version} was reverted: {reason}")),
                None => failed(format!("version {version} was superseded by version {current}")),
            },
            UpdateState::Done if is_settled(service) && !service.has_pending_changes() => {
                let unreachable = || service.ready().find_map(|instance| loopback_only(service, instance));
                if let Some(reason) = outdated_secrets(service).or_else(unreachable) {
                    return failed(reason);
                }
                if !std::mem::replace(&mut self.has_finished, true) && !self.is_quiet {
                    output::text(&format!("{id}: {0} of {0} ready\n", service.ready))?;
                }
                Ok(true)
            }
            UpdateState::Paused => failed(format!(
                "the update is paused: {:?}",
                update.reason.as_deref().unwrap_or_default()
            )),
            _ if elapsed >= timeout => {
                let (ready, outdated) = (service.ready, update.outdated);
                let stopping = service
                    .instances
                    .iter()
                    .filter(|instance| instance.state == State::Ending);
                let stopping = match stopping.count() {
                    0 => String::new(),
                    count => format!(", {count} have not stopped"),
                };
                timed_out(format!(
                    "{ready} instances are ready, {outdated} still have an older version{stopping}"
                ))
            }
            _ => {
                if !self.is_announced && update.observed_until_ms.is_some() {
                    self.is_announced = true;
                    let seconds = self.min_ready.as_secs_f64();
                    eprintln!("{id}: observing version {version} for {seconds} s (update.min_ready_seconds)");
                }
                Ok(false)
            }
        }
    }

    async fn print_evidence(&self, client: &SchedulerClient, service: &ServiceStatus) {
        let history = versions::of(client, &self.id).await.unwrap_or_default();
        let accepted = history.newest_first().find(|other| other.version == self.version);
        let is_new = |failure: &services::Failure| accepted.is_some_and(|accepted| failure.at_ms >= accepted.at_ms);
        print_evidence(client, service, is_new, self.unready_task.as_deref()).await;
    }
}

/// Explains a failed wait with the output of checks, and that of the latest relevant failure or else of an unready task.
pub(super) async fn print_evidence(
    client: &SchedulerClient,
    service: &ServiceStatus,
    is_relevant: impl Fn(&services::Failure) -> bool,
    unready_task: Option<&str>,
) {
    let failure = service.recent_failures.iter().find(|failure| is_relevant(failure));
    if let Some(task) = failure.map(|failure| failure.task_id.as_str()).or(unready_task) {
        last_output::print(client.scheduler(), task).await;
    }
    check_outputs(service).iter().for_each(|line| eprintln!("{line}"));
}

/// Describes an instance that clients cannot reach at its published address.
pub(super) fn loopback_only(service: &ServiceStatus, instance: &Instance) -> Option<String> {
    let warning = instance.warning.as_ref().filter(|_| instance.loopback_only)?;
    Some(format!("{} is unreachable: {warning}", service.name_of(instance)))
}

/// Returns true if exactly the wanted number of instances exist and are ready. The update's state is not enough,
/// because scaling changes the number without starting an update.
fn is_settled(service: &ServiceStatus) -> bool {
    service.ready == service.wanted && u32::try_from(service.instances.len()) == Ok(service.wanted)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_removal_fails_at_its_timeout_or_if_the_service_returns() {
        let check = |removed: bool, seconds| {
            let service = ServiceStatus::from_value(json!({"removed": removed, "instances": [{}]})).unwrap();
            let result = Rollout::removal("a").check(&service, Duration::from_secs(seconds), Duration::from_secs(5));
            result.map_err(|failure| failure.message)
        };
        assert_eq!(check(true, 4), Ok(false));
        assert!(check(true, 5).unwrap_err().contains("1 instances have not stopped"));
        assert_eq!(check(false, 0), Err("a: it was run again".to_owned()));
    }

    #[test]
    fn only_a_version_before_the_rollback_was_reverted() {
        let check = |mut rollout: Rollout, current: u64| {
            let update = json!({"state": "done", "reverts": "it crashed", "rollback_version": 3});
            let service = ServiceStatus::from_value(json!({"version": current, "update": update})).unwrap();
            rollout.is_quiet = true;
            rollout.follow(&service);
            (rollout.check(&service, Duration::ZERO, Duration::MAX)).map_err(|failure| failure.message)
        };
        let reverted = Err("a: version 2 was reverted: it crashed".to_owned());
        assert_eq!(check(Rollout::new("a", 2), 5), reverted);
        assert_eq!(check(Rollout::latest("a"), 3), reverted);
        assert_eq!(check(Rollout::latest("a"), 4), Ok(true));
        let superseded = Err("a: version 4 was superseded by version 5".to_owned());
        assert_eq!(check(Rollout::new("a", 4), 5), superseded);
    }
}
