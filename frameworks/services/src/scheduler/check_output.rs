//! The output of failed health and readiness checks. Only callers with the `read` permission may see the output. It is
//! therefore kept apart from the rest of an instance's state, which also appears in events and logs.
//!
//! With `warnings`, a readiness command can instead publish its output as a *warning*, by its exit code.

use std::collections::HashMap;

use proffer_proto::internal::checks::LOOPBACK_ONLY;
use proffer_proto::v1::TaskStatus;
use proffer_proto::v1::task_status::Reason;

use super::task_updates::{FAILED_WITH_WARNING, PASSED_WITH_WARNING, can_warn, succeeded};
use crate::catalogue::ServiceStatus;
use crate::plan::{InstanceId, Plan};

/// The size limit of the output that is kept for one instance.
const BYTES_MAX: usize = 1024;

/// The latest output by service and instance index. It outlives the task, because it often explains why the task was
/// killed.
#[derive(Debug, Default)]
pub(super) struct CheckOutputs(HashMap<String, HashMap<u32, FailedCheck>>);

#[derive(Debug, Default)]
struct FailedCheck {
    output: Option<String>,
    /// The main task of the instance at the time of `output`.
    output_task: String,
    /// True if a check of another task has since failed without output.
    is_output_superseded: bool,
    /// The error of the probe, while it fails. It needs only the `list` permission.
    error: Option<String>,
    /// It needs only the `list` permission, and stays until the readiness command exits with 0.
    warning: Option<String>,
    /// The task that listens only on loopback, of a service without a readiness check.
    loopback_task: Option<String>,
}

impl FailedCheck {
    fn record_failure(&mut self, task: &str, output: Option<String>) {
        if output.is_some() {
            (self.output, self.output_task) = (output, task.to_owned());
        }
        self.is_output_superseded = self.output_task != task;
    }

    /// An earlier task's output must not pass for the reason why this one is unready. It may still explain a rollback.
    fn output(&self, is_ready: bool) -> Option<String> {
        self.output.clone().filter(|_| is_ready || !self.is_output_superseded)
    }

    fn record_warning(&mut self, status: &TaskStatus) {
        match exit_code(status) {
            Some(0) => self.warning = None,
            Some(FAILED_WITH_WARNING | PASSED_WITH_WARNING) => {
                // Other updates, such as those that a new scheduler gets, repeat the exit code without the output.
                let output = (status.reason() == Reason::TaskCheckStatusUpdated).then(|| truncated(status.data()));
                let words = output.iter().flat_map(|output| output.split(char::is_control));
                let text = words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ");
                if !text.is_empty() {
                    self.warning = Some(text);
                }
                self.warning
                    .get_or_insert_with(|| "its readiness check reports a warning; see its log".to_owned());
            }
            _ => {}
        }
    }
}

impl CheckOutputs {
    /// Records the check output from an update of an instance's current task or sidecar.
    pub(super) fn record(&mut self, plan: &Plan, status: &TaskStatus) {
        let is_check = matches!(
            status.reason(),
            Reason::TaskHealthCheckStatusUpdated | Reason::TaskCheckStatusUpdated
        );
        let can_warn = can_warn(plan, &status.task_id.value);
        let is_success = reports_success(status, can_warn);
        let data = status.data.as_ref().filter(|data| !data.is_empty() && !is_success);
        let has_warning = can_warn && matches!(exit_code(status), Some(FAILED_WITH_WARNING | PASSED_WITH_WARNING));
        let is_loopback_only = exit_code(status) == Some(LOOPBACK_ONLY);
        if data.is_none() && !is_check && !has_warning && !is_loopback_only {
            return;
        }
        let Some((instance, main)) = InstanceId::from_group_task_id(&status.task_id.value) else {
            return;
        };
        if let Some(slot) = plan.slot_of(&instance, main) {
            let check = self
                .0
                .entry(instance.service)
                .or_default()
                .entry(instance.index)
                .or_default();
            if slot.task.as_ref().is_some_and(|task| !task.gates.readiness) && main == status.task_id.value {
                check.loopback_task = is_loopback_only.then(|| main.to_owned());
                // The check only carries that test, and an older agent may be unable to run its command.
                if status.reason() == Reason::TaskCheckStatusUpdated {
                    return;
                }
            }
            if data.is_some() || is_check && !is_success && status.message.is_some() {
                check.record_failure(main, data.map(|data| truncated(data)));
            }
            if can_warn {
                check.record_warning(status);
            }
            let mut redacted = status.clone();
            proffer_proto::redact::status(&mut redacted);
            check.error = redacted
                .message
                .filter(|text| is_check && !text.is_empty() && !is_success);
        }
    }

    pub(super) fn remove(&mut self, service: &str) {
        self.0.remove(service);
    }

    /// Adds the outputs to the instances of a service.
    pub(super) fn attach_to(&self, service: &mut ServiceStatus) {
        if let Some(outputs) = self.0.get(&service.spec.id) {
            let can_warn = service.spec.readiness.as_ref().is_some_and(|check| check.warnings);
            for instance in &mut service.instances {
                if let Some(check) = outputs.get(&instance.index) {
                    instance.check_output = check.output(instance.ready);
                    instance.check_error = check.error.clone().filter(|_| !instance.ready);
                    instance.warning = check.warning.clone().filter(|_| can_warn);
                    instance.loopback_only = check.loopback_task.is_some() && check.loopback_task == instance.task_id;
                    if instance.loopback_only {
                        instance.warning = Some(format!(
                            "it listens only on loopback, but clients connect to {}; let it listen on {{{{bind_address}}}} or on $HOST",
                            instance.host
                        ));
                    }
                }
            }
        }
    }
}

fn truncated(output: &[u8]) -> String {
    String::from_utf8_lossy(&output[..output.len().min(BYTES_MAX)]).into_owned()
}

/// Returns the last exit code of the readiness command.
fn exit_code(status: &TaskStatus) -> Option<i32> {
    status.check_status.as_ref()?.command.as_ref()?.exit_code
}

/// Returns true if the update was sent because a check passed.
fn reports_success(status: &TaskStatus, can_warn: bool) -> bool {
    match status.reason() {
        Reason::TaskHealthCheckStatusUpdated => status.healthy == Some(true),
        Reason::TaskCheckStatusUpdated => {
            status
                .check_status
                .as_ref()
                .and_then(|check| succeeded(check, can_warn))
                == Some(true)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::{CheckStatusInfo, check_status_info};

    use super::*;

    fn update(exit_code: i32, reason: Reason, output: &str) -> TaskStatus {
        let command = check_status_info::Command {
            exit_code: Some(exit_code),
        };
        TaskStatus {
            reason: Some(reason.into()),
            data: Some(output.into()),
            check_status: Some(CheckStatusInfo {
                command: Some(command),
                ..CheckStatusInfo::default()
            }),
            ..TaskStatus::default()
        }
    }

    #[test]
    fn the_output_of_an_earlier_task_is_hidden_while_another_fails() {
        let (mut check, output) = (FailedCheck::default(), Some("bad setting".to_owned()));
        check.record_failure("new", output.clone());
        check.record_failure("new", None);
        assert_eq!(check.output(false), output);
        check.record_failure("restored", None);
        assert_eq!((check.output(false), check.output(true)), (None, output));
    }

    #[test]
    fn only_the_output_of_a_warning_is_published() {
        let mut check = FailedCheck::default();
        let mut warning_after = |exit_code, reason, output| {
            check.record_warning(&update(exit_code, reason, output));
            check.warning.clone().unwrap_or_default()
        };
        let (readiness, health) = (Reason::TaskCheckStatusUpdated, Reason::TaskHealthCheckStatusUpdated);
        assert_eq!(warning_after(1, readiness, "password"), "");
        assert!(warning_after(199, Reason::Reconciliation, "").ends_with("see its log"));
        assert_eq!(warning_after(199, readiness, "two\nlines\n"), "two lines");
        assert_eq!(warning_after(199, health, "password"), "two lines");
        assert_eq!(warning_after(198, readiness, "rejected"), "rejected");
        assert_eq!(warning_after(1, readiness, "password"), "rejected");
        assert_eq!(warning_after(0, readiness, "fine"), "");
        let passes = |can_warn| [0, 1, 198, 199].map(|code| reports_success(&update(code, readiness, ""), can_warn));
        assert_eq!(passes(true), [true, false, false, true]);
        assert_eq!(passes(false), [true, false, false, false]);
    }
}
