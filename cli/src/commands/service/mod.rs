//! `proffer service`: manages services.
//!
//! Commands that need a cluster call the control API of the services scheduler, which they find through the masters.

pub(super) mod apply;
mod claims;
mod generated;
mod history;
mod instance;
pub(super) mod listing;
mod local;
pub(super) mod manifests;
mod moves;
pub(super) mod plan;
mod removal;
mod render;
pub(crate) mod rollout;
mod run;
mod scaling;
mod update;
mod versions;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

use proffer_control_api::services::ServiceStatus;
use proffer_services::ServiceSpec;
use serde_json::{Value, json};

use crate::commands::exec::{self, ProgramArgs};
use crate::commands::logs::LogOptions;
use crate::commands::session::TargetArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::{ExitCodeArgs, RemovalArgs, RoleFilter, WithinArgs};
use crate::commands::workload::instances::{IndexArgs, InstanceSelector, Instances, SidecarArgs};
use crate::commands::workload::{SchedulerArgs, decode, logs, percent_encoded, unexpected};
use crate::commands::{ClusterArgs, FormatArgs, OutputArgs};
use crate::exit::Failure;
use crate::output::Format;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ServiceCommand {
    /// Create or change services from a file or a directory.
    Run {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        #[command(flatten)]
        manifests: apply::ManifestArgs,
        #[command(flatten)]
        change: ChangeArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Show what a file or a directory would change, without changing it.
    Plan {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        manifests: apply::ManifestArgs,
        #[command(flatten)]
        exit_code: ExitCodeArgs,
    },
    /// List services.
    Ls {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        #[command(flatten)]
        output: OutputArgs,
        #[command(flatten)]
        role: RoleFilter,
    },
    /// Show a service and its instances.
    Show(ShowArgs),
    /// List the versions of a service.
    Versions(ShowArgs),
    /// Print the specification of a service, as YAML by default, in a form that `run` accepts.
    Inspect(OnScheduler<history::InspectArgs>),
    /// Compare two versions of a service.
    Diff(OnScheduler<history::DiffArgs>),
    /// Print the generated values of a service, such as its password. Needs `run` for its role.
    Generated(OnScheduler<generated::GeneratedArgs>),
    /// Change individual fields of a service, or replace its specification from a file.
    Update(OnScheduler<update::UpdateArgs>),
    /// Print the output of one instance or of all instances.
    Logs {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Service (`web`) or instance (`web.2`).
        #[arg(value_name = "ID[.N]")]
        instance: InstanceSelector,
        #[command(flatten)]
        index: IndexArgs,
        #[command(flatten)]
        sidecar: SidecarArgs,
        #[command(flatten)]
        options: LogOptions,
    },
    /// Wait until the current version of a service is rolled out and ready.
    Wait {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Id of the service.
        id: String,
        /// Fail if another version replaces this one.
        #[arg(long, value_name = "VERSION")]
        for_version: Option<u64>,
        #[command(flatten)]
        within: WithinArgs,
    },
    /// Run a program in the container of an instance.
    Exec {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Instance, such as `web.2`, or a service with a single instance.
        #[arg(value_name = "ID.N")]
        instance: InstanceSelector,
        #[command(flatten)]
        sidecar: SidecarArgs,
        /// File with the agent's token; by default the agent's own token file, which root can read on that machine.
        #[arg(long, env = "PROFFER_TOKEN_FILE", value_name = "FILE")]
        token_file: Option<PathBuf>,
        #[command(flatten)]
        program: ProgramArgs,
    },
    /// Change the number of instances.
    Scale {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Id of the service.
        id: String,
        /// Number of instances.
        instances: u32,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Restart one instance, or all instances with a rolling update.
    Restart {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Service (`web`) or instance (`web.2`).
        #[arg(value_name = "ID[.N]")]
        instance: InstanceSelector,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Replace one instance with one that has empty volumes, possibly on another agent.
    Replace(OnScheduler<instance::ReplaceArgs>),
    /// Move one instance with its volumes to another agent.
    Move(OnScheduler<moves::MoveArgs>),
    /// Roll back to an earlier version.
    Rollback {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Id of the service.
        id: String,
        /// Version to roll back to; by default the latest one that differs.
        #[arg(value_name = "VERSION")]
        to: Option<u64>,
        #[command(flatten)]
        change: ChangeArgs,
    },
    /// Stop and delete a service.
    Rm {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Id of the service.
        id: String,
        #[command(flatten)]
        removal: RemovalArgs,
    },
    /// Delete a service, as `rm` does. To stop it for a while, scale it to 0.
    #[command(hide = true)]
    Stop {
        #[command(flatten)]
        scheduler: SchedulerArgs,
        /// Id of the service.
        id: String,
    },
    /// List, grant and release the host names, listeners, service names and fixed ports that roles hold.
    #[command(subcommand)]
    Claims(claims::ClaimsCommand),
    /// Let a service resolve the address of a service of another role. Needs `list` for that role.
    Link(OnScheduler<claims::LinkArgs>),
    /// Render a template with the addresses of instances, such as a proxy configuration.
    Render(OnScheduler<render::RenderArgs>),
    /// Print a built-in template: `haproxy` or `nginx`.
    Template {
        /// Name of the template.
        name: String,
    },
    /// Print the JSON schema of service specifications.
    Schema(FormatArgs),
    /// Check specifications, and print them with all defaults, as JSON by default.
    Check {
        #[command(flatten)]
        format: FormatArgs,
        /// File in YAML or JSON, or a directory of such files; `-` reads standard input.
        #[arg(value_name = "PATH")]
        file: PathBuf,
    },
    /// Convert Marathon applications to specifications, and list settings that are not supported.
    Convert {
        #[command(flatten)]
        format: FormatArgs,
        /// File with Marathon applications: one, a group, a list or an API response; `-` reads standard input.
        file: PathBuf,
        /// Write each specification to `ID.json` in this directory.
        #[arg(long, value_name = "DIR", conflicts_with = "output")]
        into: Option<PathBuf>,
    },
}

/// The arguments of a command, and the scheduler that it is sent to.
#[derive(Debug, clap::Args)]
pub(crate) struct OnScheduler<A: clap::Args> {
    #[command(flatten)]
    pub(super) scheduler: SchedulerArgs,
    #[command(flatten)]
    pub(super) args: A,
}

#[derive(Debug, clap::Args)]
pub(crate) struct ShowArgs {
    #[command(flatten)]
    scheduler: SchedulerArgs,
    #[command(flatten)]
    output: OutputArgs,
    /// Id of the service.
    id: String,
}

/// The role of a service.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct RoleArgs {
    /// Role of the service, overriding the file. By default an existing service keeps its role, and a new one gets your
    /// only role, or else the scheduler's.
    #[arg(long, value_name = "ROLE")]
    role: Option<String>,
}

impl RoleArgs {
    fn apply(&self, mut spec: ServiceSpec) -> ServiceSpec {
        spec.role = self.role.clone().or(spec.role);
        spec
    }
}

/// Options of a change to a service.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct ChangeArgs {
    /// Change the service only if it has this version; 0 means that it must not exist.
    #[arg(long, value_name = "VERSION")]
    if_version: Option<u64>,
    /// Wait until the affected instances are ready, for at most this long, such as 90s or 5m.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
    wait: Option<u64>,
}

pub(crate) async fn run(command: ServiceCommand) -> Result<ExitCode, Failure> {
    let result = match command {
        // `exec` returns the exit code of its program.
        ServiceCommand::Exec {
            scheduler,
            instance,
            sidecar,
            token_file,
            program,
        } => return exec_in(&scheduler, &instance, &sidecar, token_file, &program).await,
        ServiceCommand::Update(OnScheduler { scheduler, args }) => {
            update::run(&SchedulerClient::find(&scheduler).await?, &args).await
        }
        ServiceCommand::Logs {
            scheduler,
            instance,
            index,
            sidecar,
            options,
        } => logs::run(&scheduler, &index.apply(instance)?, &sidecar, &options).await,
        ServiceCommand::Wait {
            scheduler,
            id,
            for_version,
            within,
        } => {
            let client = SchedulerClient::find(&scheduler).await?;
            let rollout = for_version.map_or_else(
                || rollout::Rollout::latest(&id),
                |version| rollout::Rollout::new(&id, version),
            );
            rollout::wait(&client, vec![rollout], Some(within.within)).await
        }
        ServiceCommand::Run {
            scheduler,
            manifests,
            change,
            format,
        } => apply::run(&scheduler, &manifests, &change, format.output).await,
        ServiceCommand::Plan {
            scheduler,
            output,
            manifests,
            exit_code,
        } => return Ok(exit_code.of(apply::plan(&scheduler, &manifests, output.output).await?)),
        ServiceCommand::Inspect(OnScheduler { scheduler, args }) => history::inspect(&scheduler, &args).await,
        ServiceCommand::Diff(OnScheduler { scheduler, args }) => history::diff(&scheduler, &args).await,
        ServiceCommand::Generated(OnScheduler { scheduler, args }) => generated::run(&scheduler, &args).await,
        ServiceCommand::Ls {
            scheduler,
            output,
            role,
        } => {
            let mut services = all(&SchedulerClient::find(&scheduler).await?).await?;
            services.retain(|_, service| role.accepts(&service.role));
            listing::services(&output, &services)
        }
        ServiceCommand::Show(ShowArgs { scheduler, output, id }) => {
            listing::instances(&output, &status(&SchedulerClient::find(&scheduler).await?, &id).await?)
        }
        ServiceCommand::Versions(ShowArgs { scheduler, output, id }) => versions::print(
            &output,
            &versions::of(&SchedulerClient::find(&scheduler).await?, &id).await?,
        ),
        ServiceCommand::Scale {
            scheduler,
            id,
            instances,
            change,
        } => {
            let client = SchedulerClient::find(&scheduler).await?;
            let body = json!({ "instances": instances });
            run::change(&client, &id, "POST", "/scale", Some(body), &change).await
        }
        ServiceCommand::Restart {
            scheduler,
            instance,
            change,
        } => {
            let client = SchedulerClient::find(&scheduler).await?;
            match instance.index {
                Some(index) => instance::restart(&client, &instance.service, index, &change).await,
                None => run::change(&client, &instance.service, "POST", "/restart", None, &change).await,
            }
        }
        ServiceCommand::Replace(OnScheduler { scheduler, args }) => {
            instance::replace(&SchedulerClient::find(&scheduler).await?, &args).await
        }
        ServiceCommand::Move(OnScheduler { scheduler, args }) => moves::run(&scheduler, &args).await,
        ServiceCommand::Rollback {
            scheduler,
            id,
            to,
            change,
        } => roll_back(&SchedulerClient::find(&scheduler).await?, &id, to, &change).await,
        ServiceCommand::Rm { scheduler, id, removal } => removal::rm(&scheduler, &id, removal.wait).await,
        ServiceCommand::Stop { scheduler, id } => removal::stop(&scheduler, &id).await,
        ServiceCommand::Claims(command) => claims::run(command).await,
        ServiceCommand::Link(OnScheduler { scheduler, args }) => claims::link(&scheduler, &args).await,
        ServiceCommand::Render(OnScheduler { scheduler, args }) => render::run(&scheduler, &args).await,
        ServiceCommand::Template { name } => render::show(&name),
        ServiceCommand::Schema(format) => local::schema(format.output),
        ServiceCommand::Check { format, file } => local::check(&file, format.output),
        ServiceCommand::Convert { format, file, into } => local::convert(&file, into.as_deref(), format.output),
    };
    result.map(|()| ExitCode::SUCCESS)
}

async fn roll_back(client: &SchedulerClient, id: &str, to: Option<u64>, args: &ChangeArgs) -> Result<(), Failure> {
    let wanted = async || status(client, id).await.ok().map(|service| service.wanted);
    let before = wanted().await;
    let change = run::Change {
        id,
        method: "POST",
        path_suffix: "/rollback".to_owned(),
        body: to.map(|version| json!({ "version": version })),
        if_version: args.if_version,
    };
    let rollout = change.submit(client, Format::Table).await?;
    if let Some((before, after)) = before.zip(wanted().await).filter(|(before, after)| before != after) {
        eprintln!(
            "{id}: warning: that version has {after} instances; `proffer service scale {id} {before}` returns to {before}"
        );
    }
    rollout::wait(client, vec![rollout], args.wait).await
}

/// The path of a service in the scheduler's API.
pub(super) fn path(id: &str) -> String {
    format!("/v1/services/{}", percent_encoded(id))
}

pub(super) async fn status(client: &SchedulerClient, id: &str) -> Result<ServiceStatus, Failure> {
    ServiceStatus::from_value(client.request("GET", &path(id), None).await?).map_err(unexpected)
}

/// Returns the services that the caller may list, by id.
pub(crate) async fn all(client: &SchedulerClient) -> Result<BTreeMap<String, ServiceStatus>, Failure> {
    let services: BTreeMap<String, Value> = decode(client.request("GET", "/v1/services", None).await?)?;
    let parse = |(id, service)| Ok((id, ServiceStatus::from_value(service).map_err(unexpected)?));
    services.into_iter().map(parse).collect()
}

/// Shows what the instances of a service wait for.
pub(crate) async fn why(cluster: &ClusterArgs, output: &OutputArgs, id: &str) -> Result<(), Failure> {
    listing::why(output, &default_status(cluster, id).await?)
}

/// Asks the default scheduler for a service.
pub(crate) async fn default_status(cluster: &ClusterArgs, id: &str) -> Result<ServiceStatus, Failure> {
    let scheduler = SchedulerArgs {
        cluster: cluster.clone(),
        framework: "services".to_owned(),
        control: std::env::var("PROFFER_SERVICES").ok(),
        program: "proffer services",
        noun: "service",
    };
    let client = SchedulerClient::find_registered(&scheduler).await?;
    status(&client, id).await
}

async fn exec_in(
    scheduler: &SchedulerArgs,
    selector: &InstanceSelector,
    sidecar: &SidecarArgs,
    token_file: Option<PathBuf>,
    program: &ProgramArgs,
) -> Result<ExitCode, Failure> {
    let instances = Instances {
        scheduler,
        selector,
        sidecar,
    };
    let task = instances.only_task().await?.task;
    let target = TargetArgs {
        task: task.task_id.value.clone(),
        framework: Some(task.framework_id.value.clone()),
        token_file,
    };
    exec::run_in(&scheduler.cluster, &target, program).await
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_name_stays_one_segment_of_the_path() {
        assert_eq!(super::path("web-2"), "/v1/services/web-2");
        assert_eq!(super::path("a/../b?c#é"), "/v1/services/a%2F%2E%2E%2Fb%3Fc%23%C3%A9");
    }
}
