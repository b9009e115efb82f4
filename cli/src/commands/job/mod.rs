//! `proffer job`: batch and scheduled jobs, through the API of their scheduler.

mod download;
mod listing;
mod logs;
mod spec;
mod upload;
mod wait;
mod why;

use std::path::{Path, PathBuf};

use proffer_jobs::status::{JobStatus, RunState};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::archive::Archive;
use super::workload::{SchedulerArgs, percent_encoded};
use super::{ClusterArgs, FormatArgs, OutputArgs};
use crate::exit::Failure;
use crate::output;
pub(crate) use spec::TaskFlags;
use spec::{LocalJob, SpecArgs};
pub(crate) use why::why;

const DEFAULT_FRAMEWORK: &str = "jobs";
const CONTROL_VARIABLE: &str = "PROFFER_JOBS";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum JobCommand {
    /// Submit a job from a file or from flags, and print its id.
    Run {
        #[command(flatten)]
        scheduler: JobScheduler,
        /// Wait until it has finished, and exit with 0 only if all tasks succeeded.
        #[arg(long)]
        wait: bool,
        #[command(flatten)]
        spec: Box<SpecArgs>,
    },
    /// Check a job, and show its steps and times without submitting it.
    Plan {
        #[command(flatten)]
        scheduler: JobScheduler,
        #[command(flatten)]
        format: FormatArgs,
        #[command(flatten)]
        spec: Box<SpecArgs>,
    },
    /// List schedules and runs.
    Ls {
        #[command(flatten)]
        scheduler: JobScheduler,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show the steps of a run, and its failures by cause and by agent.
    Show {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print the output of the tasks of a run.
    Logs {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: logs::LogsArgs,
    },
    /// Copy the declared outputs of the tasks of a run.
    Download {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: download::DownloadArgs,
    },
    /// Wait until a run has finished, and exit with 0 only if all tasks succeeded.
    Wait(Target),
    /// Cancel one run, or all runs of a job and its schedule.
    Cancel(Target),
    /// Run the failed, cancelled and skipped tasks of a finished run.
    Retry {
        #[command(flatten)]
        target: Target,
        /// Wait until it has finished, and exit with 0 only if all tasks succeeded.
        #[arg(long)]
        wait: bool,
        /// Send the run's upload again, if the scheduler has lost it. The contents must be the same.
        #[arg(long, value_name = "DIR")]
        upload: Option<PathBuf>,
    },
}

#[derive(Debug, clap::Args)]
pub(crate) struct JobScheduler {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Name or id of the scheduler's framework.
    #[arg(long, default_value = DEFAULT_FRAMEWORK, value_name = "NAME")]
    framework: String,
    /// Address of the scheduler's control API; by default requests go through the masters.
    #[arg(long, env = CONTROL_VARIABLE, value_name = "HOST:PORT")]
    control: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// Name of a job, or one of its runs, such as `nightly.7`.
    job: String,
    #[command(flatten)]
    scheduler: JobScheduler,
}

impl JobScheduler {
    /// Selects the default scheduler, for commands without its flags.
    fn default_of(cluster: &ClusterArgs) -> Self {
        Self {
            cluster: cluster.clone(),
            framework: DEFAULT_FRAMEWORK.to_owned(),
            control: std::env::var(CONTROL_VARIABLE).ok(),
        }
    }

    fn args(&self) -> SchedulerArgs {
        SchedulerArgs {
            cluster: self.cluster.clone(),
            framework: self.framework.clone(),
            control: self.control.clone(),
            program: "proffer jobs",
            noun: "job",
        }
    }

    async fn request<T: DeserializeOwned>(&self, method: &str, path: &str, body: Option<Value>) -> Result<T, Failure> {
        decode(self.args().request(method, path, body).await?)
    }
}

impl Target {
    async fn status(&self) -> Result<JobStatus, Failure> {
        self.scheduler.request("GET", &path(&self.job), None).await
    }

    /// The status of the run. Fails for a schedule that has none yet.
    async fn run_status(&self) -> Result<JobStatus, Failure> {
        let status = self.status().await?;
        match status.state {
            RunState::Scheduled => Err(Failure::not_found(format!("the job `{}` has not run yet", status.name))),
            _ => Ok(status),
        }
    }

    async fn post<T: DeserializeOwned>(&self, action: &str) -> Result<T, Failure> {
        self.scheduler
            .request("POST", &format!("{}/{action}", path(&self.job)), None)
            .await
    }
}

fn path(id: &str) -> String {
    format!("/v1/jobs/{}", percent_encoded(id))
}

fn decode<T: DeserializeOwned>(response: Value) -> Result<T, Failure> {
    serde_json::from_value(response)
        .map_err(|error| Failure::failed(format!("unexpected response from the scheduler: {error}")))
}

pub(crate) async fn run(command: JobCommand) -> Result<(), Failure> {
    match command {
        JobCommand::Run { scheduler, wait, spec } => submit(&scheduler, spec.read()?, wait).await,
        JobCommand::Plan {
            scheduler,
            format,
            spec,
        } => {
            let status = scheduler.request("POST", "/v1/plan", Some(spec.read()?.spec)).await?;
            listing::plan(format.output, &status)
        }
        JobCommand::Ls { scheduler, output } => {
            let jobs: Vec<JobStatus> = scheduler.request("GET", "/v1/jobs", None).await?;
            Ok(output::print(output.output, &jobs)?)
        }
        JobCommand::Show { target, output } => listing::show(output.output, &target.status().await?),
        JobCommand::Logs { target, args } => logs::run(&target, &args).await,
        JobCommand::Download { target, args } => download::run(&target, &args).await,
        JobCommand::Wait(target) => wait::until_finished(&target.scheduler, &target.run_status().await?).await,
        JobCommand::Cancel(target) => cancel(&target).await,
        JobCommand::Retry { target, wait, upload } => {
            if let Some(directory) = upload {
                restore_upload(&target, &directory).await?;
            }
            let status: JobStatus = target.post("retry").await?;
            eprintln!("retrying {}: {}", status.id, status.tasks);
            match wait {
                true => wait::until_finished(&target.scheduler, &status).await,
                false => Ok(()),
            }
        }
    }
}

/// Submits the job of `proffer run --detach` to the default scheduler.
pub(crate) async fn submit_command(
    cluster: &ClusterArgs,
    fields: [Value; 2],
    flags: &TaskFlags,
) -> Result<(), Failure> {
    submit(&JobScheduler::default_of(cluster), flags.to_job(fields)?, false).await
}

async fn submit(scheduler: &JobScheduler, LocalJob { spec, archive }: LocalJob, wait: bool) -> Result<(), Failure> {
    if wait && spec.get("schedule").is_some() {
        return Err(Failure::usage(
            "--wait cannot be combined with a schedule, which never finishes",
        ));
    }
    if let Some(archive) = archive {
        // The plan has the job's role, and rejects a bad job before the transfer.
        let plan: JobStatus = scheduler.request("POST", "/v1/plan", Some(spec.clone())).await?;
        upload::send(scheduler, plan.role, &archive).await?;
    }
    let status: JobStatus = scheduler.request("POST", "/v1/jobs", Some(spec)).await?;
    output::lines([status.id.clone()])?;
    if let Some(schedule) = &status.schedule {
        eprintln!("next runs: {}", listing::next_times(schedule));
    }
    match wait {
        true => wait::until_finished(scheduler, &status).await,
        false => Ok(()),
    }
}

async fn restore_upload(target: &Target, directory: &Path) -> Result<(), Failure> {
    let (status, archive) = (target.run_status().await?, Archive::create(directory)?);
    if status.upload.as_ref() != Some(&archive.checksum) {
        return Err(Failure::rejected(format!(
            "{} differs from the upload of {}; to run changed files, submit the job again",
            directory.display(),
            status.id
        )));
    }
    upload::send(&target.scheduler, status.role, &archive).await
}

async fn cancel(target: &Target) -> Result<(), Failure> {
    #[derive(serde::Deserialize)]
    struct Response {
        cancelled: Vec<String>,
    }
    let Response { cancelled } = target.post("cancel").await?;
    if cancelled.is_empty() {
        eprintln!("{} has already finished", target.job);
    }
    for id in cancelled {
        let kind = if id.contains('.') { "run" } else { "schedule" };
        eprintln!("cancelled the {kind} {id}");
    }
    Ok(())
}
