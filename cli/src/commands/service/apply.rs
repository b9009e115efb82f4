//! `proffer service run` and `plan`: apply the services of a file or a directory, or preview the changes.

use std::path::PathBuf;

use proffer_control_api::services::Preview;
use serde::Serialize;
use serde_json::{Value, json};

use super::manifests::{Manifests, Service, merge_failures};
use super::rollout::{Rollout, wait};
use super::run::Change;
use super::{ChangeArgs, RoleArgs, path, plan};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::flags::Verdict;
use crate::commands::workload::{SchedulerArgs, decode};
use crate::exit::{Failure, FailureKind};
use crate::output::{self, Format};

/// How long `run` without `--wait` waits for services that others depend on.
const STAGE_TIMEOUT_SECONDS: u64 = 600;

/// The number of other services that a request names, which keeps its URL short. The referenced ones come first.
const COMPANIONS_MAX: usize = 24;

/// The services to apply.
#[derive(Debug, clap::Args)]
pub(crate) struct ManifestArgs {
    /// File with services or Marathon applications, or a directory of such files; `-` reads standard input.
    #[arg(value_name = "PATH")]
    file: PathBuf,
    #[command(flatten)]
    role: RoleArgs,
}

impl ManifestArgs {
    fn read(&self) -> Result<Manifests, Failure> {
        let mut manifests = Manifests::read(&self.file)?;
        for service in &mut manifests.services {
            service.spec = self.role.apply(service.spec.clone());
        }
        Ok(manifests)
    }
}

/// Submits the services in order. If there are several, a dry run comes first, so that nothing changes if the scheduler
/// would reject one of them. Services are grouped into *stages* by their dependencies, and each stage must be ready
/// before the next is submitted.
pub(super) async fn run(
    scheduler: &SchedulerArgs,
    args: &ManifestArgs,
    change: &ChangeArgs,
    format: Format,
) -> Result<(), Failure> {
    let manifests = args.read()?;
    let services = &manifests.services[..];
    if services.len() > 1 && change.if_version.is_some_and(|version| version != 0) {
        let text = "--if-version needs a single service; with several, only 0 is accepted";
        return Err(Failure::usage(text));
    }
    let client = SchedulerClient::find(scheduler).await?;
    if let [service] = services {
        let rollout = put(service, services, change.if_version)?
            .submit(&client, format)
            .await?;
        return wait(&client, vec![rollout], change.wait).await;
    }
    let plans = dry_run(&client, &manifests).await?;
    if change.if_version.is_some() {
        let existing = services.iter().zip(&plans).filter(|(_, plan)| plan.version.is_some());
        let conflict = |(service, _): (&Service, _)| service.describe(Failure::rejected("already exists"));
        merge_failures(existing.map(conflict).collect())?;
    }
    plan::check_admitted(&manifests, &plans)?;
    let mut remaining = services;
    for stage in services.chunk_by(|left, right| left.stage == right.stage) {
        remaining = &remaining[stage.len()..];
        let timeout = change.wait.or((!remaining.is_empty()).then_some(STAGE_TIMEOUT_SECONDS));
        let deployed = match submit_each(&client, stage, services, format, |_| change.if_version).await {
            Ok(rollouts) => wait(&client, rollouts, timeout).await,
            Err(failure) => Err(failure),
        };
        deployed.or_else(|failure| with_skipped(failure, remaining))?;
    }
    Ok(())
}

/// Fails with `failure`, and a line for each service that was not submitted because of it.
fn with_skipped(failure: Failure, skipped: &[Service]) -> Result<(), Failure> {
    let skipped = skipped
        .iter()
        .map(|service| service.describe(Failure::failed("was not submitted")));
    merge_failures([failure].into_iter().chain(skipped).collect())
}

/// Submits some of `all` services in order, each only if it has the version that `if_version` returns for its id.
pub(crate) async fn submit_each(
    client: &SchedulerClient,
    services: &[Service],
    all: &[Service],
    format: Format,
    if_version: impl Fn(&str) -> Option<u64>,
) -> Result<Vec<Rollout>, Failure> {
    let mut rollouts = Vec::new();
    for (index, service) in services.iter().enumerate() {
        match put(service, all, if_version(&service.spec.id))?
            .submit(client, format)
            .await
        {
            Ok(rollout) => rollouts.push(rollout),
            Err(failure) => with_skipped(service.describe(failure), &services[index + 1..])?,
        }
    }
    Ok(rollouts)
}

/// Prints the plan of each service. Each plan assumes that the other services do not change.
pub(super) async fn plan(scheduler: &SchedulerArgs, args: &ManifestArgs, format: Format) -> Result<Verdict, Failure> {
    let manifests = args.read()?;
    let plans = dry_run(&SchedulerClient::find(scheduler).await?, &manifests).await?;
    match (format, manifests.single()) {
        (Format::Table, _) => {
            let mut services = manifests.services.iter().zip(&plans);
            services.try_for_each(|(service, plan)| plan::print(&service.spec.id, plan))?;
        }
        (_, Some(_)) => output::document(format, &json!(plans[0]))?,
        (_, None) => output::document(format, &plan_documents(&manifests, &plans))?,
    }
    plan::print_obstacles(&manifests, &plans);
    Ok(plan::joint_verdict(&plans))
}

/// The plans with the ids of their services.
pub(crate) fn plan_documents(manifests: &Manifests, plans: &[Preview]) -> Vec<Value> {
    #[derive(Serialize)]
    struct Named<'a> {
        id: &'a str,
        #[serde(flatten)]
        plan: &'a Preview,
    }
    let services = manifests.services.iter().zip(plans);
    services
        .map(|(service, plan)| {
            json!(Named {
                id: &service.spec.id,
                plan
            })
        })
        .collect()
}

/// Returns the plan of each service, or all rejections.
pub(crate) async fn dry_run(client: &SchedulerClient, manifests: &Manifests) -> Result<Vec<Preview>, Failure> {
    let (mut plans, mut rejections) = (Vec::new(), Vec::new());
    for service in &manifests.services {
        let path = format!(
            "{}/plan{}",
            path(&service.spec.id),
            companions(service, &manifests.services)
        );
        match client
            .change("POST", &path, Some(body(service)?))
            .await
            .and_then(decode::<Preview>)
        {
            Ok(mut plan) => {
                if plan.blocked.is_none() {
                    plan::complete_old_plan(&client.scheduler().cluster, &service.spec, &mut plan).await;
                }
                plans.push(plan);
            }
            Err(failure) if failure.kind == FailureKind::Rejected && manifests.services.len() > 1 => {
                rejections.push(service.describe(failure));
            }
            Err(failure) => return Err(failure),
        }
    }
    merge_failures(rejections).map(|()| plans)
}

/// The query that names the services whose submitted versions agree with this one on the ports that they refer to. The
/// scheduler knows only their stored versions.
fn companions(service: &Service, all: &[Service]) -> String {
    let agrees = |user: &Service, target: &Service| {
        let references = user.spec.references().services;
        let mut named = references.iter().filter(|named| named.service == target.spec.id);
        named.all(|named| target.spec.ports.iter().any(|port| port.name == named.port))
    };
    let others = all
        .iter()
        .filter(|other| other.spec.id != service.spec.id && agrees(service, other) && agrees(other, service));
    let mut others: Vec<&Service> = others.collect();
    let targets = service.spec.references().services;
    others.sort_by_key(|other| targets.iter().all(|named| named.service != other.spec.id));
    let ids: Vec<&str> = others
        .iter()
        .map(|other| other.spec.id.as_str())
        .take(COMPANIONS_MAX)
        .collect();
    if ids.is_empty() {
        return String::new();
    }
    format!("?with={}", ids.join(","))
}

fn put<'a>(service: &'a Service, all: &[Service], if_version: Option<u64>) -> Result<Change<'a>, Failure> {
    Ok(Change {
        id: &service.spec.id,
        method: "PUT",
        path_suffix: companions(service, all),
        body: Some(body(service)?),
        if_version,
    })
}

fn body(service: &Service) -> Result<Value, Failure> {
    Ok(serde_json::to_value(&service.spec).map_err(anyhow::Error::from)?)
}
