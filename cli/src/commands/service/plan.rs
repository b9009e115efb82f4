//! The text and the verdict of `proffer service plan`.

use proffer_control_api::services::{PlannedStart, Preemption, Preview, QuotaUse};
use proffer_proto::secrets;
use proffer_services::{ServiceSpec, diff};

use super::history::diff_lines;
use super::manifests::{Manifests, merge_failures};
use super::run::warn;
use crate::commands::ClusterArgs;
use crate::commands::secret::is_missing;
use crate::commands::workload::flags::Verdict;
use crate::exit::Failure;
use crate::output;

/// Adds the check of secrets to the plan of a scheduler before 0.1.4.
pub(super) async fn complete_old_plan(cluster: &ClusterArgs, spec: &ServiceSpec, plan: &mut Preview) {
    for name in spec.secrets() {
        let owner = secrets::role_of(name).unwrap_or_default();
        if !proffer_proto::permissions::covers(owner, &plan.role) {
            plan.warnings
                .push(format!("the role {} may not use the secret `{name}`", plan.role));
        } else if owner == plan.role && is_missing(cluster, name).await {
            plan.warnings.push(format!(
                "there is no secret `{name}`; store it with `proffer secret put {name}`"
            ));
        }
    }
    plan.blocked = Some(plan.lacks_room() || !plan.warnings.is_empty());
    if plan.replaced > 0 {
        plan.refusal = plan.warnings.pop();
    }
}

/// Fails if the scheduler would refuse any of the services.
pub(crate) fn check_admitted(manifests: &Manifests, plans: &[Preview]) -> Result<(), Failure> {
    let refusals = manifests.services.iter().zip(plans).filter_map(|(service, plan)| {
        Some(service.describe(Failure::rejected(format!(
            "{}; nothing was changed",
            plan.refusal.as_ref()?
        ))))
    });
    merge_failures(refusals.collect())
}

/// Prints the warnings and the refusals of a dry run.
pub(crate) fn print_obstacles(manifests: &Manifests, plans: &[Preview]) {
    for (service, plan) in manifests.services.iter().zip(plans) {
        let refusal = plan
            .refusal
            .as_ref()
            .map(|refusal| format!("the change would be refused: {refusal}"));
        warn(&service.spec.id, plan.warnings.iter().chain(&refusal));
    }
}

/// The verdict on the plans of several services.
pub(crate) fn joint_verdict(plans: &[Preview]) -> Verdict {
    let verdict = |plan: &Preview| match plan.blocked {
        Some(true) => Verdict::Blocked,
        _ if plan.unchanged => Verdict::Unchanged,
        _ => Verdict::Changed,
    };
    plans.iter().map(verdict).fold(Verdict::Unchanged, Verdict::max)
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
