//! The finding for a published workload whose secret does not exist. Only the masters see the secrets of all roles.

use proffer_proto::internal::workload_secrets;
use proffer_proto::permissions::{covers, shell_word};
use proffer_proto::secrets::role_of;
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::scheduler::subject::Condition;

use crate::state::registry::RegistrySnapshot;

/// Adds a missing secret to the reason of the workload's finding, or else makes it a finding.
pub(super) fn report(registry: &RegistrySnapshot, workload: &mut Subject) {
    // Released clients reject a kind of finding that they do not know.
    let finding = match workload.kind.as_str() {
        "service" => "service-warning",
        "job" => "job-restarts",
        "batch" => "batch-stopped",
        _ => return,
    };
    // A team must not learn which secrets another one has.
    let is_for_role = |name: &str| role_of(name).is_some_and(|owner| covers(owner, workload.role()));
    let mut names = workload_secrets::declared(workload).into_iter();
    let Some(name) = names.find(|name| is_for_role(name) && !registry.has_secret(name)) else {
        return;
    };

    let word = shell_word(&name);
    let reason = format!("There is no secret `{name}`; store it with `proffer secret put {word}`.");
    if matches!(workload.condition(), Condition::Troubled | Condition::Bad) && workload.finding.is_some() {
        workload.reason = Some(format!("{reason} {}", workload.reason()).trim_end().to_owned());
        return;
    }
    workload.set_condition(Condition::Troubled);
    workload.finding = Some(finding.to_owned());
    workload.text = Some(format!("{} cannot start new tasks.", workload.name));
    workload.reason = Some(reason);
}
