//! `proffer stream`: manages streaming jobs.
//!
//! Commands that need a cluster call the control API of the streaming scheduler, which they find through the masters.

mod follow;
mod listing;
mod local;
mod migration;
mod partitions;
mod resets;
mod spec;
mod summary;
mod top;

use std::process::ExitCode;

use proffer_streaming::assignment::Savepoint;
use proffer_streaming::scheduler::JobResponse;
use serde_json::{Value, json};

use crate::commands::logs::LogOptions;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::{ExitCodeArgs, RemovalArgs, RoleFilter, WithinArgs};
use crate::commands::workload::instances::{IndexArgs, InstanceSelector, Instances, SidecarArgs};
use crate::commands::workload::{SchedulerArgs, decode, logs};
use crate::commands::{ClusterArgs, FormatArgs, OutputArgs};
use crate::exit::Failure;
use crate::output::{self, Format};
use migration::{MigrationArgs, UpdateArgs};
use spec::SpecArgs;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum StreamCommand {
    /// Run a job, and show its progress until it ends.
    Run {
        #[command(flatten)]
        target: StreamingArgs,
        #[command(flatten)]
        spec: SpecArgs,
        /// Return as soon as the job is accepted.
        #[arg(long, short)]
        detach: bool,
        /// Return once the job has published a snapshot with all its workers, or fail after this long, such as 90s or 5m.
        #[arg(long, conflicts_with = "detach", value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
        wait: Option<u64>,
    },
    /// Show the query plan of a script, and what an update would do to a job of that name. Needs no cluster.
    Plan {
        #[command(flatten)]
        target: StreamingArgs,
        #[command(flatten)]
        update: UpdateArgs,
        #[command(flatten)]
        format: FormatArgs,
        #[command(flatten)]
        exit_code: ExitCodeArgs,
    },
    /// Print the statement that declares a file or a Kafka topic as a source, with its columns.
    Peek {
        /// Text, CSV, JSON, Parquet or Avro file, or `kafka://HOST:PORT/TOPIC`.
        #[arg(value_name = "FILE|TOPIC")]
        input: std::path::PathBuf,
        /// Option of a topic's source, such as `registry=URL`; can be repeated.
        #[arg(long = "option", value_name = "NAME=VALUE", value_parser = crate::commands::name_and_value)]
        options: Vec<(String, String)>,
    },
    /// Run a script in this process, without a cluster.
    Try(local::TryArgs),
    /// List jobs.
    Ls {
        #[command(flatten)]
        target: StreamingArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        role: RoleFilter,
    },
    /// Show a job: workers, snapshots, problems and the last failure.
    Show {
        #[command(flatten)]
        job: ShowArgs,
        /// List the position and the watermark of each partition or file instead.
        #[arg(long)]
        partitions: bool,
    },
    /// Print the output of one worker or of all workers of a job.
    Logs {
        #[command(flatten)]
        target: StreamingArgs,
        /// Job (`clicks`) or worker (`clicks.2`).
        #[arg(value_name = "NAME[.N]")]
        worker: InstanceSelector,
        #[command(flatten)]
        index: IndexArgs,
        #[command(flatten)]
        options: LogOptions,
    },
    /// Wait until a job's latest change is done, or the job has ended.
    Wait {
        #[command(flatten)]
        target: StreamingArgs,
        /// Name of the job.
        name: String,
        #[command(flatten)]
        within: WithinArgs,
    },
    /// Show live metrics for each step of a job.
    Top {
        #[command(flatten)]
        target: StreamingArgs,
        #[command(flatten)]
        output: OutputArgs,
        /// Name of the job; by default all jobs.
        name: Option<String>,
    },
    /// Change the number of workers. The job continues from a savepoint.
    Rescale {
        #[command(flatten)]
        target: StreamingArgs,
        /// Name of the job.
        name: String,
        /// Number of workers.
        workers: usize,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Take a savepoint of a job.
    Savepoint {
        #[command(flatten)]
        target: StreamingArgs,
        #[command(flatten)]
        format: FormatArgs,
        /// Name of the job.
        name: String,
    },
    /// List the savepoints of a job.
    Savepoints(ShowArgs),
    /// Restart a job from its latest snapshot, also after it failed or was stopped.
    Restart {
        #[command(flatten)]
        target: StreamingArgs,
        /// Name of the job.
        name: String,
        /// Start from the savepoint of this epoch instead.
        #[arg(long, value_name = "EPOCH")]
        savepoint: Option<u64>,
        #[command(flatten)]
        args: MigrationArgs,
    },
    /// Change a job. Unchanged steps keep their state, and others are rebuilt from its tables.
    Update {
        #[command(flatten)]
        target: StreamingArgs,
        #[command(flatten)]
        update: UpdateArgs,
        #[command(flatten)]
        args: MigrationArgs,
    },
    /// Load tables of a job again, and send the changes to its sinks. A stopped or failed job is restarted.
    Reload {
        #[command(flatten)]
        target: StreamingArgs,
        /// Name of the job.
        name: String,
        /// Names of the tables, as the script declares them.
        #[arg(required = true, value_name = "TABLE")]
        tables: Vec<String>,
        #[command(flatten)]
        args: MigrationArgs,
    },
    /// Move the read positions of a source, or reset its watermark. A stopped or failed job is restarted.
    Reset(partitions::ResetArgs),
    /// Process the input that is available now, then finish the job.
    Drain(StopArgs),
    /// Take a savepoint and stop a job; `restart` resumes it.
    Stop(StopArgs),
    /// Cancel a job immediately. Committed results are kept, and `restart` resumes from them.
    Cancel {
        #[command(flatten)]
        target: StreamingArgs,
        /// Name of the job.
        name: String,
        /// Also delete the job, as `rm` does.
        #[arg(long)]
        forget: bool,
    },
    /// Cancel and delete a job.
    Rm {
        #[command(flatten)]
        target: StreamingArgs,
        /// Name of the job.
        name: String,
        #[command(flatten)]
        removal: RemovalArgs,
    },
}

/// Selects the streaming scheduler.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct StreamingArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
    /// Name or id of the scheduler's framework.
    #[arg(long, default_value = "streaming", value_name = "NAME")]
    framework: String,
    /// Address of the scheduler's control API; by default the masters are asked for it.
    #[arg(long, env = "PROFFER_STREAMING", value_name = "HOST:PORT")]
    control: Option<String>,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    target: StreamingArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// Name of the job.
    name: String,
}

#[derive(Debug, clap::Args)]
pub(crate) struct StopArgs {
    #[command(flatten)]
    target: StreamingArgs,
    /// Name of the job.
    name: String,
    #[command(flatten)]
    wait: WaitArgs,
}

/// Option to wait for a change.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct WaitArgs {
    /// Wait until the change is done, for at most this long, such as 90s or 5m.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
    wait: Option<u64>,
}

impl StreamingArgs {
    pub(crate) fn scheduler(&self) -> SchedulerArgs {
        SchedulerArgs {
            cluster: self.cluster.clone(),
            framework: self.framework.clone(),
            control: self.control.clone(),
            program: "proffer streaming",
            noun: "job",
        }
    }

    async fn find(&self) -> Result<SchedulerClient, Failure> {
        SchedulerClient::find(&self.scheduler()).await
    }

    async fn job(&self, name: &str) -> Result<Value, Failure> {
        self.scheduler().request("GET", &job_path(name), None).await
    }
}

pub(crate) async fn run(command: StreamCommand) -> Result<ExitCode, Failure> {
    let result = match command {
        StreamCommand::Run {
            target,
            spec,
            detach,
            wait,
        } => {
            let job = spec.read()?;
            let client = target.find().await?;
            let path = format!("{}?new=true", job_path(&job.spec.name));
            let accepted = decode(client.change("PUT", &path, Some(json!(job))).await?)?;
            if detach || wait.is_some() {
                follow::wait_for_change(&client, &job.spec.name, &accepted, wait).await
            } else {
                accepted.review.print_warnings();
                follow::wait_for_end(&client, &job.spec.name).await
            }
        }
        StreamCommand::Plan {
            target,
            update,
            format,
            exit_code,
        } => {
            let verdict = migration::plan(&target, &update, format.output, exit_code.detailed_exitcode).await?;
            return Ok(exit_code.of(verdict));
        }
        StreamCommand::Peek { input, options } => local::peek(&input, &options),
        StreamCommand::Try(args) => local::run(&args).await,
        StreamCommand::Ls { target, output, role } => {
            let all = target.scheduler().request("GET", "/v1/jobs", None).await?;
            listing::jobs(&output, all, &role)
        }
        StreamCommand::Show { job, partitions } => {
            let show = if partitions { partitions::list } else { listing::job };
            show(&job.output, &job.target.job(&job.name).await?)
        }
        StreamCommand::Reset(args) => partitions::reset(&args).await,
        StreamCommand::Logs {
            target,
            worker,
            index,
            options,
        } => {
            logs::run(
                &target.scheduler(),
                &index.apply(worker)?,
                &SidecarArgs::default(),
                &options,
            )
            .await
        }
        StreamCommand::Wait { target, name, within } => {
            follow::wait_for_verdict(&target.find().await?, &name, None, within.within).await
        }
        StreamCommand::Top { target, output, name } => top::run(&target.find().await?, &output, name.as_deref()).await,
        StreamCommand::Savepoints(ShowArgs { target, output, name }) => {
            listing::savepoints(&output, &target.job(&name).await?)
        }
        StreamCommand::Savepoint { target, format, name } => {
            let client = target.find().await?;
            let path = format!("{}/savepoint", job_path(&name));
            let savepoint = client
                .request_with_timeout(follow::SAVEPOINT_TIMEOUT, "POST", &path, None)
                .await?;
            match format.output {
                Format::Table => listing::print(&format!(
                    "{name}: savepoint {}\n",
                    decode::<Savepoint>(savepoint)?.epoch
                )),
                format => Ok(output::document(format, &savepoint)?),
            }
        }
        StreamCommand::Rescale {
            target,
            name,
            workers,
            wait,
        } => change(&target, &name, "rescale", Some(json!({ "workers": workers })), &wait).await,
        StreamCommand::Restart {
            target,
            name,
            savepoint,
            args,
        } => migration::restart(&target, &name, savepoint, &args).await,
        StreamCommand::Update { target, update, args } => migration::update(&target, &update, &args).await,
        StreamCommand::Reload {
            target,
            name,
            tables,
            args,
        } => migration::reload(&target, &name, &tables, &args).await,
        StreamCommand::Drain(StopArgs { target, name, wait }) => change(&target, &name, "drain", None, &wait).await,
        StreamCommand::Stop(StopArgs { target, name, wait }) => change(&target, &name, "stop", None, &wait).await,
        StreamCommand::Cancel { target, name, forget } => {
            let (method, suffix) = if forget { ("DELETE", "") } else { ("POST", "/cancel") };
            let path = job_path(&name) + suffix;
            target.find().await?.change(method, &path, None).await.map(drop)
        }
        StreamCommand::Rm { target, name, removal } => remove(&target.scheduler(), name, removal.wait).await,
    };
    result.map(|()| ExitCode::SUCCESS)
}

async fn remove(scheduler: &SchedulerArgs, name: String, timeout: Option<u64>) -> Result<(), Failure> {
    SchedulerClient::find(scheduler)
        .await?
        .change("DELETE", &job_path(&name), None)
        .await?;
    listing::print(&format!("{name}: removed\n"))?;
    let Some(seconds) = timeout else { return Ok(()) };
    let (selector, sidecar) = (
        &InstanceSelector {
            service: name,
            index: None,
        },
        &SidecarArgs::default(),
    );
    Instances {
        scheduler,
        selector,
        sidecar,
    }
    .await_stop(seconds)
    .await
}

async fn status(client: &SchedulerClient, name: &str) -> Result<JobResponse, Failure> {
    listing::read(&client.request("GET", &job_path(name), None).await?)
}

/// Shows what a job waits for.
pub(crate) async fn why(cluster: &ClusterArgs, output: &OutputArgs, name: &str) -> Result<(), Failure> {
    listing::why(output, &default_status(cluster, name).await?)
}

/// Asks the default scheduler for a job.
pub(crate) async fn default_status(cluster: &ClusterArgs, name: &str) -> Result<JobResponse, Failure> {
    let target = StreamingArgs {
        cluster: cluster.clone(),
        framework: proffer_streaming::scheduler::NAME.to_owned(),
        control: std::env::var("PROFFER_STREAMING").ok(),
    };
    let client = SchedulerClient::find_registered(&target.scheduler()).await?;
    status(&client, name).await
}

/// The path of a job in the scheduler's API. The name is percent-encoded, so that it cannot name another route or job.
fn job_path(name: &str) -> String {
    format!("/v1/jobs/{}", crate::commands::workload::percent_encoded(name))
}

async fn change(
    target: &StreamingArgs,
    name: &str,
    action: &str,
    body: Option<Value>,
    wait: &WaitArgs,
) -> Result<(), Failure> {
    let client = target.find().await?;
    let accepted = decode(
        client
            .change("POST", &format!("{}/{action}", job_path(name)), body)
            .await?,
    )?;
    follow::wait_for_change(&client, name, &accepted, wait.wait).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_stays_one_segment_of_the_path() {
        assert_eq!(job_path("clicks_2-b"), "/v1/jobs/clicks_2-b");
        assert_eq!(job_path("a/../b?c#é "), "/v1/jobs/a%2F%2E%2E%2Fb%3Fc%23%C3%A9%20");
    }
}
