//! Size limits for tasks, executors and ACCEPT calls.
//!
//! A task's *metadata* is its name, labels, discovery, container and health check. Listings show it, and the agent
//! sends it with every registration. An executor's metadata is its whole `ExecutorInfo`. Metadata is *large* if it
//! exceeds `SMALL_METADATA_BYTES_MAX`. Only large metadata counts towards an agent's limit, so that one framework
//! cannot keep the ordinary tasks of other frameworks off the agent.

use proffer_proto::internal::secret_template;
use proffer_proto::internal::shares::{Tenant, Usage};
use proffer_proto::limits::{DESCRIPTION_BYTES_MAX, SMALL_METADATA_BYTES_MAX, check_size};
use proffer_proto::permissions::covers;
use proffer_proto::v1::scheduler::call::Accept;
use proffer_proto::{Rejection, secrets, v1};
use prost::Message as _;

use crate::calls::LeaderState;
use crate::state::slots::{AgentSlot, FrameworkSlot};
use crate::state::step::Step;

/// The limit for all large metadata on one agent: half the size limit of a registration.
const AGENT_METADATA_BYTES_MAX: usize = 32 << 20;
/// The limit for the secret values that one ACCEPT refers to, counted per reference. They are sent to the agent with
/// the tasks.
const SECRETS_BYTES_MAX: usize = 32 << 20;
/// The limit for the copies of `FrameworkInfo` that one ACCEPT sends to its agent.
const FRAMEWORK_INFO_COPIES_BYTES_MAX: usize = 64 << 20;

/// Returns `bytes` if that size counts as large metadata, and otherwise 0.
fn large_bytes(bytes: usize) -> usize {
    if bytes > SMALL_METADATA_BYTES_MAX { bytes } else { 0 }
}

fn metadata(info: &v1::TaskInfo) -> v1::Task {
    let mut task = v1::Task {
        name: info.name.clone(),
        labels: info.labels.clone(),
        discovery: info.discovery.clone(),
        container: info.container.clone(),
        health_check: info.health_check.clone(),
        ..v1::Task::default()
    };
    secrets::hide_in_task(&mut task);
    task
}

/// Checks the size of a task, and returns the number of bytes that it adds to its agent's large metadata.
pub(super) fn check_task(info: &v1::TaskInfo) -> Result<usize, Rejection> {
    match large_bytes(check_size(info, "a task", DESCRIPTION_BYTES_MAX)?) {
        0 => Ok(0),
        _ => Ok(large_bytes(metadata(info).encoded_len())),
    }
}

/// Checks the size of a task in a gang (tasks that are launched together or not at all). The task's agent is not known
/// yet, so its metadata must be small.
pub(super) fn check_member(info: &v1::TaskInfo) -> Result<(), Rejection> {
    match check_task(info)? {
        0 => Ok(()),
        _ => check_size(&metadata(info), "a gang member's metadata", SMALL_METADATA_BYTES_MAX).map(drop),
    }
}

/// Checks the size of an executor, and returns the number of bytes that it adds to its agent's large metadata when it
/// starts.
pub(super) fn check_executor(info: &v1::ExecutorInfo) -> Result<usize, Rejection> {
    check_size(info, "an executor", DESCRIPTION_BYTES_MAX).map(large_bytes)
}

/// Checks that the team of `role` has room for `added` bytes of large metadata on an agent.
pub(super) fn check_agent_total(
    leader: &mut LeaderState,
    step: &Step<'_>,
    agent: AgentSlot,
    role: &str,
    added: usize,
) -> Result<(), Rejection> {
    if added == 0 {
        return Ok(());
    }
    let agent = &leader.agents[agent];
    let tasks = agent.tasks.iter().map(|slot| &leader.tasks[*slot]);
    let tasks = tasks.map(|task| {
        (
            &leader.framework_roles[task.framework_role].role,
            task.record.stored().len(),
        )
    });
    let executors = agent.executors.values();
    let executors = executors.map(|executor| (&executor.role, executor.info.encoded_len()));
    let mut usage = Usage::default();
    for (role, bytes) in tasks.chain(executors).filter(|(_, bytes)| large_bytes(*bytes) > 0) {
        usage.add(&Tenant::of_role(role), bytes as u64);
    }
    let checked = usage.check(AGENT_METADATA_BYTES_MAX as u64, &Tenant::of_role(role), added as u64);
    checked.map_err(|exceeded| {
        let problem = format!(
            "has {added} bytes of metadata (name, labels, discovery, container, health check, executor), and \
             {exceeded} bytes on this agent"
        );
        let accepted = format!(
            "a share of at most {} MiB on one agent, or at most {} KiB for a task",
            AGENT_METADATA_BYTES_MAX >> 20,
            SMALL_METADATA_BYTES_MAX >> 10
        );
        let rejection = Rejection::new("", problem, accepted);
        let (limit, refusal) = ("the large metadata of an agent", rejection.to_string());
        leader.at_share.note(step.now, &exceeded.tenant, limit, &refusal);
        rejection
    })
}

/// Checks the size of the data that the master adds to an ACCEPT's messages to the agent.
pub(super) fn check_accept(
    leader: &LeaderState,
    step: &Step<'_>,
    framework: FrameworkSlot,
    accept: &mut Accept,
) -> Result<(), Rejection> {
    check_framework_info_copies(&leader.frameworks[framework].info, accept)?;
    check_secrets(leader, step, framework, accept)
}

/// Limits the total size of the `FrameworkInfo` copies. Each message to the agent carries one copy, and there is a
/// message for each operation and for each change of executor within an operation.
fn check_framework_info_copies(info: &v1::FrameworkInfo, accept: &Accept) -> Result<(), Rejection> {
    let launches = accept.operations.iter().flat_map(|operation| &operation.launch);
    let tasks = launches.flat_map(|launch| &launch.task_infos);
    let messages = accept.operations.len() + tasks.filter(|task| task.executor.is_some()).count();
    if messages <= 1 || messages * info.encoded_len() <= FRAMEWORK_INFO_COPIES_BYTES_MAX {
        return Ok(());
    }
    let problem = format!(
        "contain {messages} operations and tasks with an executor, and each carries the {} bytes of \
         `framework_info`",
        info.encoded_len()
    );
    let accepted = format!(
        "at most {} MiB in all; launch fewer at a time",
        FRAMEWORK_INFO_COPIES_BYTES_MAX >> 20
    );
    Err(Rejection::new("accept.operations", problem, accepted))
}

/// Limits the total size of the secrets that the tasks refer to. Secrets of other roles do not count, because the tasks
/// that use them are rejected later.
fn check_secrets(
    leader: &LeaderState,
    step: &Step<'_>,
    framework: FrameworkSlot,
    accept: &mut Accept,
) -> Result<(), Rejection> {
    let roles = &leader.frameworks[framework].framework_roles;
    let is_accessible =
        |name: &str| secrets::role_of(name).is_some_and(|owner| roles.keys().any(|role| covers(owner, role)));
    let mut total = 0;
    let mut add = |secret: &mut v1::Secret| {
        for (name, encoding) in secret_template::references(secret).filter(|(name, _)| is_accessible(name)) {
            let entry = step.registry.state.get(secrets::NAMESPACE, &name);
            total += entry.map_or(0, |entry| entry.value.len()) * encoding.growth_max();
        }
    };
    for operation in &mut accept.operations {
        for task in operation.launch.iter_mut().flat_map(|launch| &mut launch.task_infos) {
            secrets::in_task(task, &mut add);
        }
        if let Some(group) = &mut operation.launch_group {
            secrets::in_executor(&mut group.executor, &mut add);
            for task in &mut group.task_group.tasks {
                secrets::in_task(task, &mut add);
            }
        }
    }
    for task in accept.gang.iter_mut().flat_map(|gang| &mut gang.members) {
        secrets::in_task(task, &mut add);
    }
    if total <= SECRETS_BYTES_MAX {
        return Ok(());
    }
    let problem = format!("refers to secrets of {total} bytes in all");
    let accepted = format!("at most {} MiB; launch fewer tasks at a time", SECRETS_BYTES_MAX >> 20);
    Err(Rejection::new("accept", problem, accepted))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_a_large_framework_are_limited() {
        let framework = |bytes| v1::FrameworkInfo {
            name: "n".repeat(bytes),
            ..Default::default()
        };
        let accept = Accept {
            operations: vec![v1::offer::Operation::default(); 10_000],
            ..Default::default()
        };
        assert_eq!(check_framework_info_copies(&framework(4_000), &accept), Ok(()));
        let rejection = check_framework_info_copies(&framework(400_000), &accept).unwrap_err();
        assert_eq!(rejection.field, "accept.operations");
    }

    #[test]
    fn a_gang_member_may_have_large_data_but_no_large_metadata() {
        let mut info = v1::TaskInfo {
            data: Some(vec![0; 1 << 20]),
            ..Default::default()
        };
        assert_eq!(check_member(&info), Ok(()));
        info.name = "n".repeat(100_000);
        assert_eq!(check_member(&info).unwrap_err().field, "name");
    }
}
