//! `proffer job`: batch and scheduled jobs, through the API of their scheduler.

mod attempts;
mod clean;
mod download;
mod listing;
mod logs;
pub(crate) mod results;
mod retry;
mod spec;
mod tasks;
mod upload;
mod wait;
mod why;

use std::collections::BTreeSet;
use std::process::ExitCode;

use proffer_jobs::Indices;
use proffer_jobs::selection::Selection;
use proffer_jobs::status::{Accepted, Cancelled, CancelledTasks, JobStatus, RunState};
use proffer_proto::roles;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::workload::client::SchedulerClient;
use super::workload::client::change::ChangeId;
use super::workload::flags::{ExitCodeArgs, RemovalArgs, RoleFilter, Verdict, WithinArgs};
use super::workload::{SchedulerArgs, decode, percent_encoded};
use super::{ClusterArgs, FormatArgs, OutputArgs};
use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};
pub(crate) use spec::TaskFlags;
use spec::{LocalJob, SpecArgs};
pub(crate) use why::{default_status, why};

const DEFAULT_FRAMEWORK: &str = "jobs";
const CONTROL_VARIABLE: &str = "PROFFER_JOBS";
const TOO_OLD: &str = "the scheduler of batch jobs is too old for this request; upgrade it";

#[derive(Debug, clap::Subcommand)]
pub(crate) enum JobCommand {
    /// Submit a job from a file or from flags, and print its id.
    Run {
        #[command(flatten)]
        scheduler: JobScheduler,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        request: RequestArgs,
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
        exit_code: ExitCodeArgs,
        #[command(flatten)]
        spec: Box<SpecArgs>,
    },
    /// List schedules and runs.
    Ls {
        #[command(flatten)]
        scheduler: JobScheduler,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        role: RoleFilter,
    },
    /// Show the steps of a run, and its failures by cause and by agent.
    Show {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// List the tasks of a run with their items, states, hosts, attempts, times and peak memory.
    Tasks {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: tasks::TasksArgs,
    },
    /// Print `running`, `success` or `failed`, for a workflow engine that polls a run.
    Status(Target),
    /// Print the specification of a schedule or a run as a job file.
    Spec {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        format: FormatArgs,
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
    /// Delete the outputs of a finished run, and the logs of its failed tasks.
    Clean(Target),
    /// Remove one finished run, or all runs of a job and its schedule, with their outputs.
    ///
    /// With --wait, unfinished runs are cancelled first.
    Rm {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        removal: RemovalArgs,
    },
    /// Wait until a run has finished, and exit with 0 only if all tasks succeeded.
    Wait {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        within: WithinArgs,
    },
    /// Cancel some tasks, one run, or all runs of a job and its schedule.
    Cancel {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        selection: SelectionArgs,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Run again the tasks of a finished run that have not succeeded or have lost their outputs, and all steps after them.
    ///
    /// --index selects other tasks. The flags for resources and code change the steps at which the retry starts. They
    /// also change a run that is still waiting.
    Retry {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        args: Box<retry::RetryArgs>,
    },
    /// Start a run of a schedule now, and print its id.
    Start {
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        wait: WaitArgs,
        #[command(flatten)]
        request: RequestArgs,
    },
    /// Stop a schedule from starting runs.
    Pause(Target),
    /// Let a paused schedule start runs again, from its next time.
    Resume(Target),
    /// Become the owner of a schedule, so that it depends on your permissions.
    TakeOver(Target),
}

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct WaitArgs {
    /// Wait until it has finished, for at most this long, and exit with 0 only if all tasks succeeded.
    #[arg(long, require_equals = true, value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
    wait: Option<u64>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct RequestArgs {
    /// Id that makes this command safe to repeat: with the same id, it takes effect only once.
    #[arg(long, value_name = "ID")]
    request_id: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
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
    /// Name of a job, or one of its runs, such as `nightly.7`. `TEAM/nightly` selects the job of one team.
    job: String,
    #[command(flatten)]
    scheduler: JobScheduler,
}

#[derive(Debug, clap::Args)]
pub(crate) struct SelectionArgs {
    /// Only the tasks of this step.
    #[arg(long, value_name = "NAME")]
    step: Option<String>,
    /// Only the tasks with these indices, such as 7 or 1-10,20.
    #[arg(long, value_name = "RANGES")]
    index: Option<Indices>,
}

impl SelectionArgs {
    fn to_selection(&self) -> Selection {
        Selection {
            step: self.step.clone(),
            indices: self.index.clone(),
        }
    }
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
        require_run(self.status().await?)
    }

    fn with_id(&self, id: &str) -> Self {
        Self {
            job: id.to_owned(),
            scheduler: self.scheduler.clone(),
        }
    }

    async fn spec(&self) -> Result<Map<String, Value>, Failure> {
        self.get("spec").await
    }

    /// Reads a route below the job's.
    async fn get<T: DeserializeOwned>(&self, route: &str) -> Result<T, Failure> {
        let route = format!("{}/{route}", path(&self.job));
        self.or_too_old(self.scheduler.request("GET", &route, None).await).await
    }

    /// Sends a change to a route below the job's.
    async fn post<T: DeserializeOwned>(
        &self,
        route: &str,
        body: Option<Value>,
        request_id: Option<&str>,
    ) -> Result<T, Failure> {
        let route = format!("{}/{route}", path(&self.job));
        let client = SchedulerClient::find(&self.scheduler.args()).await?;
        let id = ChangeId::new(request_id);
        let response = client.change_with_id(&id, "POST", &route, body).await;
        Ok(print_warnings(decode(self.or_too_old(response).await?)?))
    }

    async fn or_too_old<T>(&self, response: Result<T, Failure>) -> Result<T, Failure> {
        match response {
            Err(failure) if failure.kind == FailureKind::NotFound && self.status().await.is_ok() => {
                Err(Failure::failed(TOO_OLD))
            }
            response => response,
        }
    }
}

fn print_warnings<T>(accepted: Accepted<T>) -> T {
    for warning in &accepted.warnings {
        eprintln!("warning: {}", output::printable(warning));
    }
    accepted.result
}

fn require_run(status: JobStatus) -> Result<JobStatus, Failure> {
    match status.state {
        RunState::Scheduled => Err(Failure::not_found(format!("the job `{}` has not run yet", status.name))),
        _ => Ok(status),
    }
}

fn path(id: &str) -> String {
    format!("/v1/jobs/{}", percent_encoded(id))
}

pub(crate) async fn run(command: JobCommand) -> Result<ExitCode, Failure> {
    let result = match command {
        JobCommand::Run {
            scheduler,
            wait,
            request,
            spec,
        } => {
            let id = ChangeId::new(request.request_id.as_deref());
            submit(&scheduler, spec.read(Some(&id.text))?, wait.wait, &id).await
        }
        JobCommand::Plan {
            scheduler,
            format,
            exit_code,
            spec,
        } => return Ok(exit_code.of(plan(&scheduler, spec.read(None)?.spec, format.output).await?)),
        JobCommand::Ls {
            scheduler,
            output,
            role,
        } => {
            let mut jobs: Vec<JobStatus> = scheduler.request("GET", "/v1/jobs", None).await?;
            jobs.retain(|job| role.accepts(&job.role));
            Ok(output::print(output.output, &jobs)?)
        }
        JobCommand::Show { target, output } => listing::show(output.output, &target.status().await?),
        JobCommand::Logs { target, args } => logs::run(&target, &args).await,
        JobCommand::Download { target, args } => download::run(&target, &args).await,
        JobCommand::Clean(target) => clean::run(&target).await,
        JobCommand::Rm { target, removal } => clean::remove(&target, removal.wait).await,
        JobCommand::Wait { target, within } => wait::run(&target, within.within).await,
        JobCommand::Tasks { target, args } => tasks::run(&target, &args).await,
        JobCommand::Status(target) => wait::print_status(&target).await,
        JobCommand::Spec { target, format } => {
            let format = Some(format.output).filter(|format| *format != Format::Table);
            Ok(output::document(format.unwrap_or(Format::Yaml), &target.spec().await?)?)
        }
        JobCommand::Cancel {
            target,
            selection,
            request,
        } => match selection.to_selection() {
            all if all == Selection::default() => cancel(&target, request.request_id.as_deref()).await,
            some => cancel_tasks(&target, &some, request.request_id.as_deref()).await,
        },
        JobCommand::Retry { target, args } => retry::run(&target, &args).await,
        JobCommand::Start { target, wait, request } => {
            let status = target.post("start", None, request.request_id.as_deref()).await?;
            started(&target.scheduler, &status, wait.wait).await
        }
        JobCommand::Pause(target) => change_schedule(&target, "pause").await,
        JobCommand::Resume(target) => change_schedule(&target, "resume").await,
        JobCommand::TakeOver(target) => change_schedule(&target, "take-over").await,
    };
    result.map(|()| ExitCode::SUCCESS)
}

/// Prints the plan of a job. A submission always starts a run, or replaces the schedule.
async fn plan(scheduler: &JobScheduler, spec: Value, format: Format) -> Result<Verdict, Failure> {
    let parsed = proffer_jobs::spec::JobSpec::from_value(spec.clone()).ok();
    let keep_seconds = serde_json::json!(parsed)["keep_results"].as_f64();
    let planned: Accepted<JobStatus> = scheduler.request("POST", "/v1/plan", Some(spec)).await?;
    let has_warnings = !planned.warnings.is_empty();
    let status = print_warnings(planned);
    listing::plan(format, &status)?;
    if let Some(seconds) = keep_seconds {
        let period = proffer_units::format_duration(std::time::Duration::from_secs_f64(seconds));
        eprintln!("note: results are kept for {period} after the run has finished");
    }
    let is_blocked = has_warnings || status.steps.iter().any(|step| step.reason.is_some());
    Ok(if is_blocked { Verdict::Blocked } else { Verdict::Changed })
}

/// The ids of all jobs and runs, for shell completion.
pub(crate) async fn ids(matches: &clap::ArgMatches) -> Option<BTreeSet<String>> {
    let scheduler = <JobScheduler as clap::FromArgMatches>::from_arg_matches(matches).ok()?;
    let client = SchedulerClient::find_registered(&scheduler.args()).await.ok()?;
    let jobs: Vec<JobStatus> = decode(client.request("GET", "/v1/jobs", None).await.ok()?).ok()?;
    Some(
        jobs.into_iter()
            .flat_map(|job| [job.job_id().to_owned(), job.id])
            .collect(),
    )
}

/// The schedules and runs of the default scheduler, if it answers promptly.
#[cfg(feature = "services")]
pub(crate) async fn list(cluster: &ClusterArgs) -> Option<Vec<JobStatus>> {
    let request = async {
        let client = SchedulerClient::find_registered(&JobScheduler::default_of(cluster).args()).await?;
        decode(client.request("GET", "/v1/jobs", None).await?)
    };
    let timeout = std::time::Duration::from_secs(cluster.timeout);
    tokio::time::timeout(timeout, request).await.ok()?.ok()
}

/// Submits the job of `proffer run --detach` or `proffer package run --schedule` to the default scheduler.
pub(crate) async fn submit_command(
    cluster: &ClusterArgs,
    fields: [Value; 2],
    flags: &TaskFlags,
) -> Result<(), Failure> {
    submit(
        &JobScheduler::default_of(cluster),
        flags.to_job(fields)?,
        None,
        &ChangeId::new(None),
    )
    .await
}

async fn submit(
    scheduler: &JobScheduler,
    LocalJob { spec, archive }: LocalJob,
    wait: Option<u64>,
    request_id: &ChangeId,
) -> Result<(), Failure> {
    if wait.is_some() && spec.get("schedule").is_some() {
        return Err(Failure::usage(
            "--wait cannot be combined with a schedule, which never finishes",
        ));
    }
    let client = SchedulerClient::find(&scheduler.args()).await?;
    if let Some(archive) = archive {
        // The plan has the job's role, and rejects a bad job before the transfer.
        match client.change("POST", "/v1/plan", Some(spec.clone())).await {
            // A repetition conflicts with its own run. The submission recognizes it, or repeats the refusal.
            Err(failure) if request_id.is_chosen && failure.kind == FailureKind::Rejected => {}
            plan => upload::send(scheduler, decode::<JobStatus>(plan?)?.role, &archive).await?,
        }
    }
    let previous = find_previous(&client, &spec).await;
    let response = client.change_with_id(request_id, "POST", "/v1/jobs", Some(spec));
    let status: JobStatus = print_warnings(decode(response.await?)?);
    let previous = previous.filter(|previous| previous.role == status.role);
    if let Some(replaced) = previous.and_then(|previous| previous.schedule) {
        let team = match roles::team(&status.role) {
            roles::ANY => String::new(),
            team => format!(" of the team {team}"),
        };
        let cron = output::printable(&replaced.cron);
        eprintln!("replaced the schedule {}{team}, which was `{cron}`", status.name);
    }
    started(scheduler, &status, wait).await
}

/// The job whose schedule a submission may replace. A failure is left for the submission to report.
async fn find_previous(client: &SchedulerClient, spec: &Value) -> Option<JobStatus> {
    let name = spec.get("schedule").and(spec["name"].as_str())?;
    let id = match spec["role"].as_str() {
        Some(role) => format!("{role}/{name}"),
        None => name.to_owned(),
    };
    decode(client.request("GET", &path(&id), None).await.ok()?).ok()
}

/// Prints the id of a new run or schedule.
async fn started(scheduler: &JobScheduler, status: &JobStatus, wait: Option<u64>) -> Result<(), Failure> {
    output::lines([status.id.clone()])?;
    if let (Some(schedule), None) = (&status.schedule, status.run) {
        eprintln!("next runs: {}", listing::next_times(status.job_id(), schedule));
    }
    match wait {
        Some(seconds) => wait::until_finished(scheduler, status, seconds).await,
        None => Ok(()),
    }
}

async fn change_schedule(target: &Target, action: &str) -> Result<(), Failure> {
    let status: JobStatus = target.post(action, None, None).await?;
    if let Some(schedule) = &status.schedule {
        eprintln!("next runs: {}", listing::next_times(status.job_id(), schedule));
    }
    Ok(())
}

async fn cancel_tasks(target: &Target, selection: &Selection, request_id: Option<&str>) -> Result<(), Failure> {
    let CancelledTasks { id, cancelled } = target.post("tasks/cancel", Some(json!(selection)), request_id).await?;
    match cancelled.len() {
        0 => eprintln!("the selected tasks of {id} have already finished"),
        count => eprintln!(
            "cancelled {} of {id} ({})",
            listing::tasks(count),
            cancelled.abridged(listing::RANGES_MAX)
        ),
    }
    Ok(())
}

async fn cancel(target: &Target, request_id: Option<&str>) -> Result<(), Failure> {
    let Cancelled { cancelled } = target.post("cancel", None, request_id).await?;
    if cancelled.is_empty() {
        eprintln!("{} has already finished", target.job);
    }
    for id in cancelled {
        let kind = if id.contains('.') { "run" } else { "schedule" };
        eprintln!("cancelled the {kind} {id}");
    }
    Ok(())
}
