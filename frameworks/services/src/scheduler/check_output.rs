//! The output of failed health and readiness checks. Only callers with the `read` permission may see the output. It is
//! therefore kept apart from the rest of an instance's state, which also appears in events and logs.

use std::collections::HashMap;

use proffer_proto::v1::TaskStatus;
use proffer_proto::v1::task_status::Reason;

use super::task_updates::succeeded;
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
    /// The error of the probe, while it fails. It needs only the `list` permission.
    error: Option<String>,
}

impl CheckOutputs {
    /// Records the check output from an update of an instance's current task or sidecar.
    pub(super) fn record(&mut self, plan: &Plan, status: &TaskStatus) {
        let is_check = matches!(
            status.reason(),
            Reason::TaskHealthCheckStatusUpdated | Reason::TaskCheckStatusUpdated
        );
        let data = status
            .data
            .as_ref()
            .filter(|data| !data.is_empty() && !reports_success(status));
        if data.is_none() && !is_check {
            return;
        }
        let Some((instance, main)) = InstanceId::from_group_task_id(&status.task_id.value) else {
            return;
        };
        if plan.slot_of(&instance, main).is_some() {
            let check = self
                .0
                .entry(instance.service)
                .or_default()
                .entry(instance.index)
                .or_default();
            if let Some(data) = data {
                check.output = Some(String::from_utf8_lossy(&data[..data.len().min(BYTES_MAX)]).into_owned());
            }
            let mut redacted = status.clone();
            proffer_proto::redact::status(&mut redacted);
            check.error = redacted
                .message
                .filter(|text| is_check && !text.is_empty() && !reports_success(status));
        }
    }

    pub(super) fn remove(&mut self, service: &str) {
        self.0.remove(service);
    }

    /// Adds the outputs to the instances of a service.
    pub(super) fn attach_to(&self, service: &mut ServiceStatus) {
        if let Some(outputs) = self.0.get(&service.spec.id) {
            for instance in &mut service.instances {
                if let Some(check) = outputs.get(&instance.index) {
                    instance.check_output.clone_from(&check.output);
                    instance.check_error = check.error.clone().filter(|_| !instance.ready);
                }
            }
        }
    }
}

/// Returns true if the update was sent because a check passed.
fn reports_success(status: &TaskStatus) -> bool {
    match status.reason() {
        Reason::TaskHealthCheckStatusUpdated => status.healthy == Some(true),
        Reason::TaskCheckStatusUpdated => status.check_status.as_ref().and_then(succeeded) == Some(true),
        _ => false,
    }
}
