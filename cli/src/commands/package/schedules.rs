//! The scheduled jobs that run the actions of an installation.

use serde::Serialize;

use super::installation::Installation;
use crate::commands::ClusterArgs;

#[derive(Debug, Serialize)]
#[cfg_attr(not(feature = "jobs"), allow(dead_code))]
pub(super) struct Schedule {
    pub(super) action: String,
    /// The id for `proffer job`.
    pub(super) job: String,
    pub(super) cron: String,
    /// True if it starts no runs, because it is paused or its owner has lost a permission.
    pub(super) stopped: bool,
    /// The result of the latest finished run: `succeeded`, `failed` or `cancelled`.
    pub(super) last_run: Option<&'static str>,
}

#[cfg(feature = "jobs")]
pub(super) fn job_name(installation: &str, action: &str) -> String {
    format!("{installation}-{action}")
}

/// Returns the schedules, or none if the scheduler of batch jobs does not answer.
#[cfg(feature = "jobs")]
pub(super) async fn of(cluster: &ClusterArgs, installation: &Installation) -> Vec<Schedule> {
    use proffer_jobs::status::RunState;

    let package = installation.record().ok().and_then(|record| record.package().ok());
    let Some(package) = package.filter(|package| !package.actions.is_empty()) else {
        return Vec::new();
    };
    let jobs = crate::commands::job::list(cluster).await.unwrap_or_default();
    let find = |action: &proffer_packages::Action| {
        let name = job_name(&installation.name, &action.name);
        let own = jobs
            .iter()
            .filter(|job| job.name == name && job.role == installation.role());
        let (job, schedule) = own.clone().find_map(|job| Some((job, job.schedule.as_ref()?)))?;
        let latest = own.filter(|job| job.finished_ms.is_some()).max_by_key(|job| job.run);
        Some(Schedule {
            action: action.name.clone(),
            job: job.job_id().to_owned(),
            cron: schedule.cron.clone(),
            stopped: schedule.paused || schedule.stop_reason.is_some(),
            last_run: latest.map(|run| match run.state {
                RunState::Succeeded => "succeeded",
                RunState::Cancelled => "cancelled",
                _ => "failed",
            }),
        })
    };
    package.actions.iter().filter_map(find).collect()
}

#[cfg(not(feature = "jobs"))]
pub(super) async fn of(_: &ClusterArgs, _: &Installation) -> Vec<Schedule> {
    Vec::new()
}
