//! Validation of the label that makes a port private. An older agent would ignore it, and leave the port open.

use proffer_proto::internal::private_ports::{self, LABEL};
use proffer_proto::{Rejection, v1};

/// Checks the labels of a task or an executor for an agent.
pub(super) fn check(labels: Option<&v1::Labels>, agent: &v1::AgentInfo) -> Result<(), Rejection> {
    if private_ports::policies(labels)?.is_empty() || private_ports::host(&agent.attributes).is_some() {
        return Ok(());
    }
    let problem = format!("is set, but the agent {} cannot enforce private ports", agent.hostname);
    let accepted = format!("an agent with the attribute `{}`", private_ports::ATTRIBUTE);
    Err(Rejection::new(format!("labels[{LABEL:?}]"), problem, accepted))
}

/// Rejects the label on a task that has an executor or belongs to a gang.
pub(super) fn check_absent(task: &v1::TaskInfo) -> Result<(), Rejection> {
    if private_ports::policies(task.labels.as_ref())?.is_empty() {
        return Ok(());
    }
    let accepted = "the label on an executor, or on a task that has none and is not in a gang";
    Err(Rejection::new(format!("labels[{LABEL:?}]"), "is set", accepted))
}
