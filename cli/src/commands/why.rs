//! `proffer why`: explains why a framework, role, service or job is not getting resources.
//!
//! The masters answer with a list of `Claim`s, each an explanation for one framework in one of its roles. Each claim
//! groups the agents by the reason why their resources are not offered to that framework.

mod same_name;

use std::time::Duration;

use proffer_pages::text::plain;
use proffer_proto::v1::TimeInfo;
use proffer_proto::v1::master::response::explain::{Claim, Reason};
use proffer_units::unix_time;
use serde::Serialize;

use self::same_name::Explained;
use super::resources::{self, ResourcesField};
use super::{ClusterArgs, OrFail, OutputArgs, frameworks, warn_incomplete};
use crate::exit::{Failure, FailureKind};
use crate::output::{self, columns, dash_if_empty};

/// Arguments of `proffer why`.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct WhyArgs {
    /// Framework (id, unique prefix of the id, or name), role, service, streaming job or batch job.
    #[arg(value_name = "FRAMEWORK|ROLE|SERVICE|JOB")]
    target: String,
    /// Explain only this role of the framework.
    #[arg(long)]
    role: Option<String>,
}

#[derive(Debug, Serialize)]
struct ReasonRow {
    role: String,
    framework: String,
    framework_id: String,
    /// The reason's name in the API.
    reason: &'static str,
    agents: u32,
    /// The most resources that are free on a single agent, among the agents to which the reason applies.
    largest: ResourcesField,
    largest_agent_id: Option<String>,
    /// Seconds until the first of the offer filters expires.
    seconds: Option<f64>,
    /// The reason as a sentence.
    detail: String,
}

columns!(row: ReasonRow {
    "ROLE" => row.role,
    "FRAMEWORK" => row.framework,
    "AGENTS" => row.agents,
    "LARGEST" => dash_if_empty(row.largest.to_string()),
    "WHY" => row.detail,
} optional ["LARGEST"]);

pub(crate) async fn run(cluster: &ClusterArgs, output: &OutputArgs, args: &WhyArgs) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let listed = operator.get_frameworks().await.or_fail(cluster)?;
    // Whole names come before prefixes: in some clusters, every framework id begins with a name such as `db`.
    let mut framework = frameworks::find_exact(&listed, &args.target)?;
    if framework.is_none() {
        let roles = operator.get_roles().await.or_fail(cluster)?;
        if !roles.iter().any(|role| role.name == args.target) {
            framework = match workload(cluster, output, &args.target).await {
                Err(failure) if failure.kind != FailureKind::Failed => {
                    Some(frameworks::find(&listed, &args.target)?.ok_or(failure)?)
                }
                explained => {
                    same_name::mention(cluster, &args.target, explained?).await;
                    return Ok(());
                }
            };
        }
    }
    let role = match &framework {
        Some(_) => args.role.clone(),
        None => Some(args.target.clone()),
    };
    let explained = operator.explain(framework, role).await.or_fail(cluster)?;
    let rows: Vec<ReasonRow> = explained.claims.iter().flat_map(rows).collect();
    output::print(output.output, &rows)?;
    warn_incomplete(&operator);
    for claim in &explained.claims {
        if let Some(seconds) = claim.last_until.and_then(seconds_until) {
            eprintln!(
                "{} ({}) held offers that others needed, so it is served last for {seconds:.0} s",
                plain(&claim.framework_name),
                plain(&claim.role)
            );
        }
    }
    if let Some(omitted) = explained.omitted {
        eprintln!("{omitted} more frameworks of the role are not shown; name one to see it");
    }
    same_name::mention(cluster, &args.target, Explained::Claims).await;
    Ok(())
}

/// Explains the service with this name, or else the streaming job, or else the batch job or run.
#[cfg_attr(
    not(any(feature = "services", feature = "jobs", feature = "streaming")),
    expect(unused_variables)
)]
async fn workload(cluster: &ClusterArgs, output: &OutputArgs, name: &str) -> Result<Explained, Failure> {
    let text = format!(
        "no framework, role, service or job is named `{name}`; see `proffer frameworks`, `proffer roles`, `proffer service ls`, \
         `proffer stream ls` and `proffer job ls`"
    );
    let unknown = Failure::not_found(text);
    #[cfg(feature = "jobs")]
    if name.contains('/') {
        return match super::job::why(cluster, output, name).await {
            Err(failure) if failure.kind == FailureKind::NotFound => Err(unknown),
            explained => explained.map(|()| Explained::BatchJob),
        };
    }
    if !is_workload_name(name) {
        return Err(unknown);
    }
    // If one scheduler could not be asked, and no other knows the name, report that error
    // instead of "not found".
    #[cfg(feature = "services")]
    let unknown = match super::service::why(cluster, output, name).await {
        Err(failure) if failure.kind == FailureKind::NotFound => unknown,
        Err(failure) if failure.kind != FailureKind::Failed => failure,
        explained => return explained.map(|()| Explained::Service),
    };
    #[cfg(feature = "streaming")]
    let unknown = match super::stream::why(cluster, output, name).await {
        Err(failure) if failure.kind == FailureKind::NotFound => unknown,
        Err(failure) if failure.kind != FailureKind::Failed => failure,
        explained => return explained.map(|()| Explained::StreamingJob),
    };
    #[cfg(feature = "jobs")]
    match super::job::why(cluster, output, name).await {
        Err(failure) if failure.kind == FailureKind::NotFound => {}
        explained => return explained.map(|()| Explained::BatchJob),
    }
    Err(unknown)
}

/// Returns false for a name that no service or job can have, and that would not be safe in the path of a URL.
fn is_workload_name(name: &str) -> bool {
    let is_word = |word: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c));
    name.split('.').all(is_word)
}

fn rows(claim: &Claim) -> Vec<ReasonRow> {
    let row = |reason: &Reason| ReasonRow {
        role: claim.role.clone(),
        framework: claim.framework_name.clone(),
        framework_id: claim.framework_id.value.clone(),
        reason: reason.kind().as_str_name(),
        agents: reason.agents,
        largest: resources::field(&reason.largest),
        largest_agent_id: reason.largest_agent_id.as_ref().map(|id| id.value.clone()),
        seconds: reason.until.and_then(seconds_until),
        detail: detail(reason),
    };
    claim.reasons.iter().map(row).collect()
}

pub(super) fn seconds_until(time: TimeInfo) -> Option<f64> {
    let since_epoch = Duration::from_nanos(time.nanoseconds.try_into().ok()?);
    Some(since_epoch.saturating_sub(unix_time::now()).as_secs_f64())
}

/// Describes a reason as a sentence.
pub(super) fn detail(reason: &Reason) -> String {
    proffer_pages::explain::detail(reason, unix_time::milliseconds(unix_time::now()))
}
