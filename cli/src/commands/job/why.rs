//! `proffer why JOB`: the reasons why the steps of a run are not running.

use proffer_jobs::status::{JobStatus, StepState, StepStatus};
use serde::Serialize;

use super::{JobScheduler, decode, listing, path};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::{ClusterArgs, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, Format, columns};

#[derive(Serialize)]
struct ReasonRow {
    job: String,
    step: String,
    why: String,
}

columns!(row: ReasonRow {
    "JOB" => row.job,
    "STEP" => row.step,
    "WHY" => row.why,
});

/// Asks the default scheduler for a job or a run.
pub(crate) async fn default_status(cluster: &ClusterArgs, id: &str) -> Result<JobStatus, Failure> {
    let client = SchedulerClient::find_registered(&JobScheduler::default_of(cluster).args()).await?;
    decode(client.request("GET", &path(id), None).await?)
}

pub(crate) async fn why(cluster: &ClusterArgs, output: &OutputArgs, id: &str) -> Result<(), Failure> {
    let job = default_status(cluster, id).await?;
    let mut rows = Vec::new();
    for step in job.steps.iter().filter(|_| job.run.is_some()) {
        rows.extend(reasons(step).map(|why| ReasonRow {
            job: job.id.clone(),
            step: step.name.clone(),
            why,
        }));
    }
    let stop_reason = job.schedule.as_ref().and_then(|schedule| schedule.stop_reason.as_ref());
    rows.extend(stop_reason.map(|reason| ReasonRow {
        job: job.job_id().to_owned(),
        step: String::new(),
        why: format!("the schedule is stopped: {reason}"),
    }));
    if !rows.is_empty() || output.output != Format::Table {
        return Ok(output::print(output.output, &rows)?);
    }
    let mut lines = vec![format!("{}: {} ({})", job.id, job.state, job.tasks)];
    let next_runs = job
        .schedule
        .as_ref()
        .map(|schedule| listing::next_times(job.job_id(), schedule));
    lines.extend(next_runs.map(|times| format!("next runs: {times}")));
    Ok(output::sentences(lines).map(drop)?)
}

fn reasons(step: &StepStatus) -> impl Iterator<Item = String> {
    let dependencies: Vec<&str> = step.dependencies.values().flatten().map(String::as_str).collect();
    let wait = match (step.state, &step.reason) {
        (_, Some(reason)) => Some(reason.clone()),
        (StepState::Blocked, _) => Some(format!("waits for the steps {}", dependencies.join(", "))),
        (StepState::Waiting, _) => Some("waits for an offer; `proffer why jobs` explains the offers".to_owned()),
        _ => None,
    };
    let failures = step.failures.iter();
    let failures = failures.map(|group| format!("{}: {}", group.cause, listing::tasks(group.count)));
    wait.into_iter().chain(failures)
}
