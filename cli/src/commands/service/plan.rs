//! The text and the verdict of `proffer service plan`.

use std::collections::BTreeSet;

use proffer_control_api::services::{PlannedStart, Preemption, Preview, QuotaUse};
use proffer_proto::permissions::ALL;
use proffer_proto::{roles, secrets};
use proffer_services::diff;

use super::history::diff_lines;
use super::manifests::{Manifests, Service};
use crate::commands::ClusterArgs;
use crate::commands::secret::is_missing;
use crate::commands::workload::flags::Verdict;
use crate::exit::Failure;
use crate::output;

/// Describes a secret that would fail the launches.
async fn check_secret(cluster: &ClusterArgs, role: &str, name: &str) -> Result<(), String> {
    match secrets::role_of(name) {
        Some(owner) if owner != ALL && !roles::is_within(role, owner) => {
            Err(format!("the role {role} may not use the secret `{name}`"))
        }
        // The caller may be unable to list the secrets of a parent role.
        Some(owner) if owner == role && is_missing(cluster, name).await => Err(format!(
            "there is no secret `{name}`; store it with `proffer secret put {name}`"
        )),
        _ => Ok(()),
    }
}

/// A secret that would fail the launches of a service.
pub(crate) struct UnusableSecret {
    service: String,
    pub(crate) name: String,
    pub(crate) problem: String,
}

pub(crate) async fn unusable_secrets(
    cluster: &ClusterArgs,
    manifests: &Manifests,
    plans: &[Preview],
) -> Vec<UnusableSecret> {
    let mut unusable = Vec::new();
    for (Service { spec, .. }, plan) in manifests.services.iter().zip(plans) {
        for name in BTreeSet::from_iter(spec.secrets()) {
            if let Err(problem) = check_secret(cluster, &plan.role, name).await {
                let (service, name) = (spec.id.clone(), name.to_owned());
                unusable.push(UnusableSecret { service, name, problem });
            }
        }
    }
    unusable
}

pub(crate) fn warn_of(secrets: &[UnusableSecret]) {
    for secret in secrets {
        eprintln!("{}: warning: {}", secret.service, secret.problem);
    }
}

/// The verdict on the plans of several services.
pub(crate) fn joint_verdict(plans: &[Preview], secrets: &[UnusableSecret]) -> Verdict {
    let blocked = secrets.iter().map(|_| Verdict::Blocked);
    plans
        .iter()
        .map(verdict)
        .chain(blocked)
        .fold(Verdict::Unchanged, Verdict::max)
}

pub(crate) fn verdict(plan: &Preview) -> Verdict {
    match plan.unchanged {
        true => Verdict::Unchanged,
        false if plan.unplaceable > 0 || plan.quota.iter().any(|quota| quota.beyond_limit) => Verdict::Blocked,
        false => Verdict::Changed,
    }
}

pub(crate) fn print(id: &str, plan: &Preview) -> Result<(), Failure> {
    let mut text = vec![match plan.version {
        Some(version) => format!("{id} has version {version}"),
        None => format!("{id} is new"),
    }];
    text.extend((!plan.role.is_empty()).then(|| format!("role {}", plan.role)));
    text.extend(plan.unchanged.then(|| "unchanged".to_owned()));
    let differences = plan
        .differences
        .iter()
        .filter(|difference| !difference.field.is_empty());
    text.extend(differences.flat_map(diff::details).flat_map(|diff| diff_lines(&diff)));
    if plan.replaced != 0 {
        text.push(format!(
            "replaces {} instances; at least {} stay ready",
            plan.replaced, plan.min_ready
        ));
    }
    let start = |PlannedStart { index, agent_id, host }: &_| format!("starts {id}.{index} on {host} ({agent_id})");
    text.extend(plan.starts.iter().map(start));
    text.extend(match (plan.unplaceable, &plan.unplaceable_reason) {
        (0, reason) => reason.as_ref().map(|reason| format!("starts no instance: {reason}")),
        (count, Some(reason)) => Some(format!("cannot place {count} instances now: {reason}")),
        (count, None) => Some(format!("cannot place {count} instances now")),
    });
    let quotas = plan
        .quota
        .iter()
        .filter(|quota| quota.additional > 0.0 || quota.beyond_limit);
    text.extend(quotas.map(describe_quota));
    text.extend(plan.preemptions.iter().map(describe_preemption));
    text.extend(plan.removed_indices.iter().map(|index| format!("stops {id}.{index}")));
    output::sentences(text)?;
    Ok(())
}

fn describe_quota(quota: &QuotaUse) -> String {
    let QuotaUse {
        role,
        resource,
        used,
        additional,
        ..
    } = quota;
    let of_limit = quota
        .limit
        .map(|limit| format!(" of at most {limit}"))
        .unwrap_or_default();
    let over_limit = if quota.beyond_limit {
        ", which exceeds the limit"
    } else {
        ""
    };
    format!("adds {additional:?} {resource} to the role {role}, which uses {used:?}{of_limit}{over_limit}")
}

fn describe_preemption(Preemption { host, tasks, .. }: &Preemption) -> String {
    match tasks.is_empty() {
        true => format!("preempts revocable resources on {host}"),
        false => format!("preempts revocable tasks on {host}: {}", tasks.join(", ")),
    }
}
