//! Agents' reports that an instance tried to bind a port that is not allocated to it, or that a private port has
//! refused a connection from or to it.

use std::collections::HashMap;

use proffer_proto::internal::private_ports::refusals;
use proffer_proto::v1::TaskStatus;
use proffer_sdk::is_over;

use crate::catalogue::ServiceStatus;

/// The latest report by task id. The report of a main task also covers its sidecars, which share its ports. An entry is
/// removed when its task terminates. After a failure, the instance's last exit includes the report.
#[derive(Debug, Default)]
pub(super) struct RefusedBinds(HashMap<String, String>);

impl RefusedBinds {
    pub(super) fn record(&mut self, status: &TaskStatus) {
        if is_over(status.state()) {
            self.0.remove(&status.task_id.value);
        } else if let Some(report) = refusals(status.labels.as_ref()) {
            self.0.insert(status.task_id.value.clone(), report);
        }
    }

    /// Adds the reports to the instances of a service.
    pub(super) fn attach_to(&self, service: &mut ServiceStatus) {
        if self.0.is_empty() {
            return;
        }
        for instance in &mut service.instances {
            instance.refused_binds = instance.task_id.as_ref().and_then(|id| self.0.get(id)).cloned();
        }
    }
}
