//! Conversion of task status updates to inputs of the plan, the state machine that decides on launches and kills.

use std::net::IpAddr;

use proffer_proto::redact;
use proffer_sdk::Outcome;
use proffer_sdk::proto::v1::task_status::Reason;
use proffer_sdk::proto::v1::{CheckStatusInfo, TaskState, TaskStatus};

use crate::plan::{CheckResults, InstanceId, ObservedState, Plan, TaskUpdate};
use crate::spec::DEFAULT_NETWORK;

/// The exit code of a readiness command that fails, and whose output is a warning.
pub(super) const FAILED_WITH_WARNING: i32 = 198;
/// The exit code of a readiness command that passes, and whose output is a warning.
pub(super) const PASSED_WITH_WARNING: i32 = 199;

/// Returns true if the task was launched with `readiness.warnings`. Other tasks have no special exit codes.
pub(super) fn can_warn(plan: &Plan, task_id: &str) -> bool {
    let slot = InstanceId::from_task_id(task_id).and_then(|instance| plan.slot_of(&instance, task_id));
    slot.and_then(|slot| slot.task.as_ref())
        .is_some_and(|task| task.gates.warnings)
}

/// Converts a status update. Its message is redacted, because the message appears in events and logs, which callers can
/// see without the `read` permission.
pub(super) fn to_task_update(mut status: TaskStatus, can_warn: bool) -> TaskUpdate {
    redact::status(&mut status);
    let state = to_observed_state(&status);
    TaskUpdate {
        state,
        message: match state {
            // The master's answer to a reconciliation describes no progress.
            ObservedState::Starting if status.reason() == Reason::Reconciliation => String::new(),
            ObservedState::Starting => status.message().to_owned(),
            _ => termination_message(&status),
        },
        image: image(&status),
        addresses: addresses(&status),
        checks: CheckResults {
            healthy: status.healthy,
            ready: status
                .check_status
                .as_ref()
                .and_then(|check| succeeded(check, can_warn)),
        },
        task_id: status.task_id.value,
        agent_id: status.agent_id.map(|id| id.value),
    }
}

fn image(status: &TaskStatus) -> Option<String> {
    let mut labels = status.labels.iter().flat_map(|labels| &labels.labels);
    labels.find(|label| label.key == "image_digest")?.value.clone()
}

/// Returns the task's own IP addresses, IPv4 first, in networks where clients connect to it directly and not through
/// host ports.
fn addresses(status: &TaskStatus) -> Vec<IpAddr> {
    let networks = status.container_status.iter().flat_map(|status| &status.network_infos);
    let routed = networks.filter(|network| {
        let is_custom = !network.name().is_empty() && network.name() != DEFAULT_NETWORK;
        is_custom && network.port_mappings.is_empty()
    });
    let texts = routed.flat_map(|network| &network.ip_addresses);
    let mut addresses: Vec<IpAddr> = texts.filter_map(|address| address.ip_address().parse().ok()).collect();
    addresses.sort_by_key(IpAddr::is_ipv6);
    addresses
}

/// Returns true if the task is being killed because its agent is drained.
pub(super) fn is_draining(status: &TaskStatus) -> bool {
    status.reason.is_some() && status.reason() == Reason::AgentDraining
}

fn to_observed_state(status: &TaskStatus) -> ObservedState {
    match (Outcome::of(status), status.state()) {
        (None, TaskState::TaskStaging | TaskState::TaskStarting) => ObservedState::Starting,
        (None, _) => ObservedState::Running,
        // Only this state of a lost task is followed by further updates.
        (Some(_), TaskState::TaskUnreachable) => ObservedState::Unreachable,
        (Some(outcome), _) if outcome.should_repeat() => ObservedState::Lost,
        (Some(_), _) => ObservedState::Ended,
    }
}

/// Returns whether the check passed; `None` if it has no result of a known kind.
pub(super) fn succeeded(check: &CheckStatusInfo, can_warn: bool) -> Option<bool> {
    let command = check.command.as_ref();
    let passes = |code| code == 0 || (can_warn && code == PASSED_WITH_WARNING);
    let command = command.map(|command| command.exit_code.is_some_and(passes));
    let http = check.http.as_ref();
    let http = http.map(|http| http.status_code.is_some_and(|status| (200..400).contains(&status)));
    let tcp = check.tcp.as_ref().map(|tcp| tcp.succeeded == Some(true));
    let grpc = check.grpc.as_ref().map(|grpc| grpc.serving == Some(true));
    command.or(http).or(tcp).or(grpc)
}

/// Describes the termination of a task.
fn termination_message(status: &TaskStatus) -> String {
    match status.message.as_deref().filter(|message| !message.is_empty()) {
        Some(message) => format!("{}: {message}", status.state().as_str_name()),
        None => status.state().as_str_name().to_owned(),
    }
}
