//! Validation of tasks.

use std::collections::BTreeMap;

use proffer_proto::resources::{Resources, Scalar};
use proffer_proto::v1::{self, value};
use proffer_proto::{Rejection, ids};

use super::health_checks;
use crate::calls::authorization::has_image;
use crate::calls::operations;

/// The agent, role and resources that a task is launched on.
pub(super) struct LaunchTarget<'a> {
    pub(super) agent: &'a v1::AgentId,
    pub(super) role: &'a str,
    /// The remaining offered resources, without an allocation role.
    pub(super) remaining: &'a Resources,
}

/// Validates a task and returns its resources, without an allocation role.
///
/// # Errors
/// The task is invalid. The rejection names the field by its path within the task.
pub(super) fn check_task(info: &v1::TaskInfo, target: &LaunchTarget<'_>) -> Result<Resources, Rejection> {
    ids::check_chosen(&info.task_id.value, "task_id.value")?;
    if info.agent_id != *target.agent {
        let problem = format!("is {:?}", info.agent_id.value);
        let accepted = format!("{:?}, the agent of the offers", target.agent.value);
        return Err(Rejection::new("agent_id.value", problem, accepted));
    }
    if let Some(container) = &info.container {
        check_container(container).map_err(|rejection| rejection.within("container"))?;
    }
    check_durations(info)?;
    if let Some(check) = &info.health_check {
        health_checks::validate_health_check(check).map_err(|rejection| rejection.within("health_check"))?;
    }
    if let Some(check) = &info.check {
        health_checks::validate_check(check).map_err(|rejection| rejection.within("check"))?;
    }
    let resources = check_resources(info, target)?;
    check_limits(&info.limits, &resources)?;
    Ok(resources)
}

/// Checks that a standalone task has either a valid command or an executor.
pub(super) fn check_command_or_executor(info: &v1::TaskInfo) -> Result<(), Rejection> {
    match (&info.command, &info.executor) {
        (Some(command), None) => {
            check_main_command(command, info.container.as_deref()).map_err(|rejection| rejection.within("command"))
        }
        (None, Some(_)) => Ok(()),
        (Some(_), Some(_)) => {
            let accepted = "either `command` or `executor`";
            Err(Rejection::new("executor", "is set together with `command`", accepted))
        }
        (None, None) => Err(Rejection::new(
            "command",
            "is missing, and so is `executor`",
            "exactly one of them",
        )),
    }
}

/// Validates a container's main command. The command may be empty if the container has an image, because the image has
/// a default command.
pub(super) fn check_main_command(
    command: &v1::CommandInfo,
    container: Option<&v1::ContainerInfo>,
) -> Result<(), Rejection> {
    let is_empty = command.value.as_deref().unwrap_or_default().is_empty();
    match is_empty && has_image(container) {
        true => check_command_strings(command),
        false => check_command(command),
    }
}

pub(super) fn check_command(command: &v1::CommandInfo) -> Result<(), Rejection> {
    let empty = command.value.as_deref().unwrap_or_default().is_empty();
    if empty && command.shell() {
        return Err(Rejection::new("value", "is empty", "the command line for the shell"));
    }
    if empty && command.arguments.is_empty() {
        let accepted = "the path of the program, because `shell` is false";
        return Err(Rejection::new("value", "is empty", accepted));
    }
    check_command_strings(command)
}

fn check_command_strings(command: &v1::CommandInfo) -> Result<(), Rejection> {
    let texts = command.value.iter().chain(&command.arguments);
    if texts.into_iter().any(|text| text.contains('\0')) {
        let field = if command.value.as_deref().is_some_and(|value| value.contains('\0')) {
            "value"
        } else {
            "arguments"
        };
        return Err(Rejection::new(field, "contains a NUL character", "text without NUL"));
    }
    let variables = command.environment.as_ref().map_or(&[][..], |list| &list.variables);
    for (index, variable) in variables.iter().enumerate() {
        let field = |part: &str| format!("environment.variables[{index}].{part}");
        if variable.name.is_empty() || variable.name.contains(['=', '\0']) {
            let problem = format!("is {:?}", variable.name);
            let accepted = "a non-empty name without `=` or NUL";
            return Err(Rejection::new(field("name"), problem, accepted));
        }
        if variable.value.as_deref().is_some_and(|value| value.contains('\0')) {
            return Err(Rejection::new(
                field("value"),
                "contains a NUL character",
                "text without NUL",
            ));
        }
        // Authorization has already checked that the referenced secret exists.
        if proffer_proto::secrets::is_reference(variable) {
            continue;
        }
        if let Err(problem) = proffer_proto::secrets::variable(variable) {
            let accepted =
                "a `value`, or the type SECRET with a `secret` of the type REFERENCE, or VALUE with text without NUL";
            let field = format!("environment.variables[{index}]");
            return Err(Rejection::new(field, format!("is invalid: `{problem}`"), accepted));
        }
    }
    Ok(())
}

pub(super) fn check_container(container: &v1::ContainerInfo) -> Result<(), Rejection> {
    if let Some(index) = container.volumes.iter().position(|volume| volume.image.is_some()) {
        let accepted = "host, sandbox or secret volumes; only the container itself may have an image";
        return Err(Rejection::new(
            format!("volumes[{index}].image"),
            "is not supported yet",
            accepted,
        ));
    }
    // The agent validates the image itself.
    match (container.r#type(), &container.docker) {
        (v1::container_info::Type::Docker, None) => Err(Rejection::new(
            "type",
            "is DOCKER, but `docker` is not set",
            "`docker` with an `image`",
        )),
        (v1::container_info::Type::Mesos, Some(_)) => Err(Rejection::new(
            "type",
            "is MESOS, but `docker` is set",
            "DOCKER, or an image in `mesos`",
        )),
        _ => Ok(()),
    }
}

fn check_durations(info: &v1::TaskInfo) -> Result<(), Rejection> {
    let grace = info
        .kill_policy
        .as_ref()
        .and_then(|policy| policy.grace_period.as_ref());
    check_duration(grace, "kill_policy.grace_period.nanoseconds")?;
    check_duration(info.max_completion_time.as_ref(), "max_completion_time.nanoseconds")
}

/// Checks that a duration is not negative.
pub(crate) fn check_duration(duration: Option<&v1::DurationInfo>, field: &str) -> Result<(), Rejection> {
    match duration {
        Some(duration) if duration.nanoseconds < 0 => {
            let problem = format!("is negative ({})", duration.nanoseconds);
            Err(Rejection::new(field, problem, "nanoseconds, 0 or more"))
        }
        _ => Ok(()),
    }
}

/// Parses resources, checks that none is allocated to another role, and strips the allocation role.
pub(super) fn parse_allocated(wire: &[v1::Resource], own_role: &str) -> Result<Resources, Rejection> {
    let resources = Resources::from_wire(wire).map_err(|rejection| rejection.within("resources"))?;
    for entry in &resources {
        operations::check_mount(entry).map_err(|rejection| rejection.within("resources"))?;
    }
    let is_foreign = |role: &&str| *role != own_role;
    let roles = resources.iter().filter_map(|entry| entry.key().allocation_role());
    if let Some(role) = roles.into_iter().find(is_foreign) {
        let problem = format!("are allocated to the role {role:?}");
        let accepted = format!("resources of the offers, which are allocated to {own_role:?}");
        return Err(Rejection::new("resources", problem, accepted));
    }
    Ok(resources.unallocate())
}

fn check_resources(info: &v1::TaskInfo, target: &LaunchTarget<'_>) -> Result<Resources, Rejection> {
    let resources = parse_allocated(&info.resources, target.role)?;
    if resources.cpus().is_zero() && resources.mem().is_zero() {
        let problem = "contain neither `cpus` nor `mem`";
        return Err(Rejection::new(
            "resources",
            problem,
            "a positive amount of at least one of them",
        ));
    }
    if !target.remaining.contains(&resources) {
        let problem = format!("are {resources}, which exceeds the remaining offered resources");
        return Err(Rejection::new(
            "resources",
            problem,
            format!("at most {}", target.remaining),
        ));
    }
    let non_revocable = resources.non_revocable();
    let has_non_revocable = |name: &str| non_revocable.iter().any(|entry| entry.name() == name);
    if let Some(mixed) = resources
        .revocable()
        .iter()
        .find(|entry| has_non_revocable(entry.name()))
    {
        let problem = format!("contain both revocable and non-revocable {0}", mixed.name());
        return Err(Rejection::new(
            "resources",
            problem,
            "only one of the two for each resource",
        ));
    }
    Ok(resources)
}

fn check_limits(limits: &BTreeMap<String, value::Scalar>, resources: &Resources) -> Result<(), Rejection> {
    for (name, limit) in limits {
        let field = format!("limits[{name:?}]");
        if name != "cpus" && name != "mem" {
            let problem = "is set";
            return Err(Rejection::new(field, problem, "limits of `cpus` and `mem` only"));
        }
        if limit.value == f64::INFINITY {
            continue;
        }
        let amount = Scalar::from_f64(limit.value).map_err(|rejection| rejection.within(format!("{field}.value")))?;
        let requested = resources.scalar(name);
        if amount < requested {
            let problem = format!("is {amount}, less than the {requested} that the task requests");
            return Err(Rejection::new(
                field,
                problem,
                format!("{requested} or more, or Infinity"),
            ));
        }
    }
    Ok(())
}
