//! Waits for the scheduler's verdicts on changes to services, and explains a failure.

use std::time::Duration;

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_control_api::services::{self, Accepted, Instance, ServiceStatus};
use serde_json::Value;

use super::listing::{appended_reasons, check_outputs};
use super::manifests::merge_failures;
use super::{path, versions};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::wait::{Awaited, Progress, Wait};
use crate::commands::workload::{last_output, unexpected};
use crate::exit::{Failure, FailureKind};
use crate::output::{self, printable};

/// The rollout of a version of a service, or its removal.
pub(crate) struct Rollout {
    id: String,
    goal: Goal,
    /// The id of the change. A request that changed nothing has none, nor has one to a scheduler before 0.1.4.
    change: Option<String>,
    /// True if standard output is for records, so that progress is not printed.
    pub(super) is_quiet: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Version(u64),
    Latest,
    Removal,
}

/// If there is a timeout, waits until every rollout has finished or failed. They share that timeout.
pub(crate) async fn wait(
    client: &SchedulerClient,
    mut rollouts: Vec<Rollout>,
    timeout_seconds: Option<u64>,
) -> Result<(), Failure> {
    let Some(seconds) = timeout_seconds else { return Ok(()) };
    let wait = Wait::new(client, seconds);
    let mut observation = Duration::ZERO;
    let mut failures = Vec::new();
    for rollout in &rollouts {
        match rollout.finish(client, wait, &mut observation).await {
            Ok(()) => {}
            Err(failure) if matches!(failure.kind, FailureKind::Failed | FailureKind::NotFound) => {
                failures.push(failure)
            }
            Err(failure) => return merge_failures(failures.into_iter().chain([failure]).collect()),
        }
    }
    merge_failures(failures)?;

    // One rollout may have changed an address that the instances of another hold.
    rollouts.retain(|rollout| rollout.goal != Goal::Removal);
    for rollout in rollouts.iter().filter(|_| rollouts.len() > 1) {
        let latest = Rollout {
            is_quiet: true,
            ..Rollout::latest(&rollout.id)
        };
        latest.finish(client, wait, &mut observation).await?;
    }
    Ok(())
}

/// Polls a service until `check` is done. A timeout reports what the instances wait for.
pub(crate) async fn watch<T>(
    wait: Wait<'_>,
    id: &str,
    mut check: impl FnMut(&ServiceStatus, &Value) -> Result<Progress<T>, Failure>,
) -> Result<T, Failure> {
    let explained = |document: Value| {
        let service = ServiceStatus::from_value(document.clone()).map_err(unexpected)?;
        Ok(match check(&service, &document)? {
            Progress::Pending(reason) => Progress::Pending(reason + &appended_reasons(&service)),
            done => done,
        })
    };
    wait.until(id, &path(id), explained).await
}

/// The progress of an accepted change. Without its id, or without verdicts in the status, `otherwise` decides.
pub(super) fn progress(
    id: &str,
    change: Option<&String>,
    service: &ServiceStatus,
    document: &Value,
    otherwise: impl FnOnce() -> Verdict,
) -> Result<Progress<String>, Failure> {
    if let Some(change) = change.filter(|_| !service.removed)
        && let Some(progress) = Awaited::Change(change.clone()).progress(id, document)?
    {
        return Ok(progress);
    }
    let Verdict { state, reason } = otherwise();
    match state {
        ChangeState::Pending => Ok(Progress::Pending(reason)),
        ChangeState::Done => Ok(Progress::Done(reason)),
        _ => Err(Failure::failed(format!("{id}: {}", printable(&reason)))),
    }
}

impl Rollout {
    fn with_goal(id: &str, goal: Goal) -> Self {
        Self {
            id: id.to_owned(),
            goal,
            change: None,
            is_quiet: false,
        }
    }

    pub(crate) fn new(id: &str, version: u64) -> Self {
        Self::with_goal(id, Goal::Version(version))
    }

    pub(super) fn accepted(id: &str, accepted: &Accepted) -> Self {
        Self {
            change: accepted.change.clone(),
            ..Self::new(id, accepted.version)
        }
    }

    /// The rollout of the latest change, which fails if the scheduler reverts that.
    pub(crate) fn latest(id: &str) -> Self {
        Self::with_goal(id, Goal::Latest)
    }

    /// The removal of a deleted service, which finishes when all its instances have stopped.
    pub(crate) fn removal(id: &str) -> Self {
        Self::with_goal(id, Goal::Removal)
    }

    /// The id and the version of the service, if the rollout is that of one version.
    pub(crate) fn target(&self) -> Option<(&str, u64)> {
        let Goal::Version(version) = self.goal else { return None };
        Some((&self.id, version))
    }

    /// Waits for the verdict. The longest `observation` period of all rollouts extends the timeout.
    async fn finish(
        &self,
        client: &SchedulerClient,
        wait: Wait<'_>,
        observation: &mut Duration,
    ) -> Result<(), Failure> {
        let id = &self.id;
        let mut last_status = None;
        let mut unready_task = None;
        let mut is_announced = false;
        let result = loop {
            let watched = watch(wait.extended(*observation), id, |service, document| {
                last_status = Some(service.clone());
                let version = self.version(service);
                let is_unready =
                    |instance: &&Instance| !instance.ready && instance.version == Some(service.instance_version);
                if let Some(unready) = service
                    .instances
                    .iter()
                    .find(is_unready)
                    .filter(|_| service.version == version)
                {
                    unready_task.clone_from(&unready.task_id);
                }

                let period = Duration::from_millis(service.update.min_ready_ms.unwrap_or_default());
                if service.update.observed_until_ms.is_some() && !std::mem::replace(&mut is_announced, true) {
                    eprintln!(
                        "{id}: observing version {version} for {} s (update.min_ready_seconds)",
                        period.as_secs_f64()
                    );
                }
                Ok(
                    match progress(id, self.change.as_ref(), service, document, || self.verdict(service))? {
                        Progress::Done(summary) => Progress::Done(Some(summary)),
                        Progress::Pending(reason) if period <= *observation => Progress::Pending(reason),
                        // The loop continues with the longer timeout.
                        Progress::Pending(_) => {
                            *observation = period;
                            Progress::Done(None)
                        }
                    },
                )
            });
            if let Some(result) = watched.await.transpose() {
                break result;
            }
        };

        match (result, last_status) {
            (Ok(_), _) if self.is_quiet => Ok(()),
            (Ok(summary), _) => Ok(output::text(&format!("{id}: {summary}\n"))?),
            (Err(failure), _) if failure.kind == FailureKind::NotFound && self.goal == Goal::Removal => Ok(()),
            (Err(failure), Some(service)) if failure.kind == FailureKind::Failed && self.goal != Goal::Removal => {
                let history = versions::of(client, id).await.unwrap_or_default();
                let accepted = history
                    .newest_first()
                    .find(|other| other.version == self.version(&service));
                let is_new = |exit: &services::Failure| accepted.is_some_and(|accepted| exit.at_ms >= accepted.at_ms);
                print_evidence(client, &service, is_new, unready_task.as_deref()).await;
                Err(failure)
            }
            (Err(failure), _) => Err(failure),
        }
    }

    /// The awaited version. An automatic rollback does not count as the latest one.
    fn version(&self, service: &ServiceStatus) -> u64 {
        let previous = service.version.saturating_sub(1);
        match self.goal {
            Goal::Version(version) => version,
            _ if service.rollback_after(previous).is_some() && !service.awaits_new_version() => previous,
            _ => service.version,
        }
    }

    /// The verdict on the service as it is now, if it still has the awaited version.
    fn verdict(&self, service: &ServiceStatus) -> Verdict {
        let version = self.version(service);
        let (state, reason) = match (self.goal, service.rollback_after(version)) {
            (Goal::Removal, _) if !service.removed => (ChangeState::Superseded, "it was run again".to_owned()),
            (Goal::Removal, _) => (
                ChangeState::Pending,
                format!(
                    "it is removed, but {} instances have not stopped",
                    service.instances.len()
                ),
            ),
            _ if version == service.version || service.removed => {
                return service
                    .verdicts
                    .verdict
                    .clone()
                    .unwrap_or_else(|| service.judge(&self.id));
            }
            (_, Some(reason)) => (
                ChangeState::RolledBack,
                format!("version {version} was rolled back: {reason}"),
            ),
            (_, None) => (
                ChangeState::Superseded,
                format!("version {version} was superseded by version {}", service.version),
            ),
        };
        Verdict { state, reason }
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

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_without_verdicts_is_judged_by_the_same_rules() {
        let state = |rollout: Rollout, current: u64| {
            let update = json!({"state": "done", "reverts": "it crashed", "rollback_version": 3});
            rollout
                .verdict(&ServiceStatus::from_value(json!({"version": current, "update": update})).unwrap())
                .state
        };
        assert_eq!(state(Rollout::new("a", 2), 5), ChangeState::RolledBack);
        assert_eq!(state(Rollout::latest("a"), 3), ChangeState::RolledBack);
        assert_eq!(state(Rollout::latest("a"), 4), ChangeState::Done);
        assert_eq!(state(Rollout::new("a", 4), 5), ChangeState::Superseded);
        assert_eq!(state(Rollout::removal("a"), 5), ChangeState::Superseded);
    }
}
