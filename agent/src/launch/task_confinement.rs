//! Conversion of a task's `linux_info` and `rlimit_info` to a [`Confinement`]: the capabilities, seccomp setting and
//! resource limits of its container. Does no I/O.

use proffer_proto::internal::task_privileges::allowed_capabilities;
use proffer_proto::v1;
use proffer_proto::v1::linux_info::IpcMode;

use crate::container::isolators::RLIMITS;
use crate::core::LaunchFailure;
use crate::launch::failure::{invalid, unauthorized};
use crate::spec::{CAPABILITY_ENUM_BASE, Confinement, Policy, ResourceLimit};

/// Returns the confinement that a task requests.
pub(crate) fn from_task(task: &v1::TaskInfo, policy: &Policy) -> Result<Confinement, LaunchFailure> {
    let Some(container) = &task.container else {
        return Ok(Confinement::default());
    };
    if container.docker.as_ref().is_some_and(|docker| docker.privileged()) && !policy.drop_privileged {
        return Err(unauthorized(
            "container.docker.privileged: is not supported; request capabilities in `linux_info`, or start the agent with \
             --drop-privileged to run the task without privileges"
                .into(),
        ));
    }
    let mut confinement = match &container.linux_info {
        Some(linux) => privileges(linux, policy)?,
        None => Confinement::default(),
    };
    for limit in container.rlimit_info.iter().flat_map(|info| &info.rlimits) {
        let limit = resource_limit(limit).map_err(invalid)?;
        if confinement.rlimits.iter().any(|other| other.resource == limit.resource) {
            return Err(invalid("container.rlimit_info: a limit is given twice".into()));
        }
        confinement.rlimits.push(limit);
    }
    Ok(confinement)
}

/// Rejects an rlimit above `--max-rlimits`.
pub(crate) fn check_maximums(confinement: &Confinement, policy: &Policy) -> Result<(), LaunchFailure> {
    for (name, max) in &policy.rlimits_max {
        let resource = RLIMITS
            .iter()
            .find_map(|(other, resource)| (other == name).then_some(*resource as u32));
        if confinement
            .rlimits
            .iter()
            .any(|limit| Some(limit.resource) == resource && limit.hard > *max)
        {
            return Err(unauthorized(format!(
                "container.rlimit_info: {name} may be at most {max} on this agent (--max-rlimits)"
            )));
        }
    }
    Ok(())
}

/// Rejects a capability that the agent's `attributes` allow only for other roles.
pub(crate) fn check_role(
    confinement: &Confinement,
    attributes: &[v1::Attribute],
    role: &str,
) -> Result<(), LaunchFailure> {
    let mask = |role| {
        allowed_capabilities(attributes, role).fold(0_u64, |mask, capability| {
            mask | 1 << (i32::from(capability) - CAPABILITY_ENUM_BASE)
        })
    };
    let denied = confinement.bounding & mask(None) & !mask(Some(role));
    if denied != 0 {
        return Err(unauthorized(format!(
            "container.linux_info: this agent does not allow {} for the role {role} (--allow-capabilities)",
            Policy::names(denied)
        )));
    }
    Ok(())
}

fn privileges(linux: &v1::LinuxInfo, policy: &Policy) -> Result<Confinement, LaunchFailure> {
    let unsupported = [
        (linux.share_pid_namespace == Some(true), "share_pid_namespace"),
        (linux.ipc_mode == Some(IpcMode::ShareParent.into()), "ipc_mode"),
        (linux.shm_size.is_some(), "shm_size"),
    ];
    if let Some((_, field)) = unsupported.iter().find(|(set, _)| *set) {
        return Err(invalid(format!(
            "container.linux_info.{field}: not supported yet; leave it unset"
        )));
    }
    // The deprecated `capability_info` is the old name of `effective_capabilities`.
    #[allow(deprecated)]
    let effective = linux.effective_capabilities.as_ref().or(linux.capability_info.as_ref());
    let effective = effective.map(|info| capability_mask("effective_capabilities", info));
    let bounding = linux.bounding_capabilities.as_ref();
    let bounding = bounding.map(|info| capability_mask("bounding_capabilities", info));
    let effective = effective.transpose().map_err(invalid)?.unwrap_or(0);
    let bounding = bounding.transpose().map_err(invalid)?.unwrap_or(effective);
    if effective & !bounding != 0 {
        return Err(invalid(format!(
            "container.linux_info.effective_capabilities: {} is missing in bounding_capabilities",
            Policy::names(effective & !bounding)
        )));
    }
    let denied = bounding & !policy.capabilities;
    if denied != 0 {
        return Err(unauthorized(format!(
            "container.linux_info: {} is not allowed for tasks of this agent, which allows {} \
             (--allow-capabilities)",
            Policy::names(denied),
            Policy::names(policy.capabilities)
        )));
    }
    let seccomp = linux.seccomp.clone().unwrap_or_default();
    if seccomp.profile_name.is_some() {
        return Err(invalid(
            "container.linux_info.seccomp.profile_name: profiles are not supported; leave it unset".into(),
        ));
    }
    let unconfined = seccomp.unconfined();
    if unconfined && !policy.unconfined {
        return Err(unauthorized(
            "container.linux_info.seccomp.unconfined: tasks of this agent may not be unconfined; leave it unset, or start \
             the agent with --allow-unconfined-tasks"
                .into(),
        ));
    }
    Ok(Confinement {
        effective,
        bounding,
        unconfined,
        ..Confinement::default()
    })
}

fn capability_mask(field: &str, info: &v1::CapabilityInfo) -> Result<u64, String> {
    info.capabilities.iter().try_fold(0, |capability_mask, capability| {
        match u32::try_from(capability - CAPABILITY_ENUM_BASE) {
            Ok(number @ 0..64) => Ok(capability_mask | 1 << number),
            _ => Err(format!(
                "container.linux_info.{field}: {capability} is not a capability"
            )),
        }
    })
}

fn resource_limit(limit: &v1::r_limit_info::RLimit) -> Result<ResourceLimit, String> {
    let kind = limit.r#type();
    let Some((_, resource)) = RLIMITS.iter().find(|(name, _)| *name == kind.as_str_name()) else {
        return Err("container.rlimit_info: `type` must be one of RLMT_AS to RLMT_STACK".into());
    };
    let resource = *resource as u32;
    match (limit.soft, limit.hard) {
        (Some(soft), Some(hard)) if soft <= hard => Ok(ResourceLimit { resource, soft, hard }),
        (None, None) => Ok(ResourceLimit {
            resource,
            soft: u64::MAX,
            hard: u64::MAX,
        }),
        _ => Err(format!(
            "container.rlimit_info: {}: set both limits, with `soft` not above `hard`, or neither for no limit",
            kind.as_str_name()
        )),
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::capability_info::Capability;
    use proffer_proto::v1::r_limit_info::r_limit::Type;
    use rustix::process::Resource;

    use super::*;

    #[test]
    fn a_privileged_container_is_rejected_or_gets_no_privileges() {
        let container = v1::ContainerInfo {
            docker: Some(v1::container_info::DockerInfo {
                privileged: Some(true),
                ..Default::default()
            }),
            ..Default::default()
        };
        let task = v1::TaskInfo {
            container: Some(Box::new(container)),
            ..Default::default()
        };
        let rejection = from_task(&task, &Policy::default()).unwrap_err();
        assert!(rejection.message.contains("--drop-privileged"), "{}", rejection.message);
        let policy = Policy {
            drop_privileged: true,
            capabilities: u64::MAX,
            unconfined: true,
            ..Policy::default()
        };
        assert_eq!(from_task(&task, &policy).unwrap(), Confinement::default());
    }
    use crate::core::FailureKind;

    fn ask(container: v1::ContainerInfo, policy: &Policy) -> Result<Confinement, (FailureKind, String)> {
        let task = v1::TaskInfo {
            container: Some(Box::new(container)),
            ..Default::default()
        };
        from_task(&task, policy).map_err(|failure| (failure.kind, failure.message))
    }

    fn linux(linux_info: v1::LinuxInfo) -> v1::ContainerInfo {
        v1::ContainerInfo {
            linux_info: Some(linux_info),
            ..Default::default()
        }
    }

    fn capabilities(list: &[Capability]) -> Option<v1::CapabilityInfo> {
        Some(v1::CapabilityInfo {
            capabilities: list.iter().map(|capability| i32::from(*capability)).collect(),
        })
    }

    #[test]
    fn capabilities_are_those_that_the_operator_allows() {
        let policy = Policy {
            capabilities: 1 << 13 | 1 << 12,
            ..Policy::default()
        };
        let info = v1::LinuxInfo {
            effective_capabilities: capabilities(&[Capability::NetRaw]),
            bounding_capabilities: capabilities(&[Capability::NetRaw, Capability::NetAdmin]),
            ..Default::default()
        };
        let asked = ask(linux(info.clone()), &policy).unwrap();
        assert_eq!((asked.effective, asked.bounding), (1 << 13, 1 << 13 | 1 << 12));
        let (kind, message) = ask(linux(info), &Policy::default()).unwrap_err();
        assert_eq!(kind, FailureKind::Unauthorized);
        assert!(
            message.contains("NET_ADMIN, NET_RAW is not allowed for tasks"),
            "{message}"
        );
        let info = v1::LinuxInfo {
            effective_capabilities: capabilities(&[Capability::NetRaw]),
            bounding_capabilities: capabilities(&[Capability::NetAdmin]),
            ..Default::default()
        };
        let (kind, message) = ask(linux(info), &policy).unwrap_err();
        assert_eq!(kind, FailureKind::Invalid);
        assert!(message.contains("NET_RAW is missing"), "{message}");
    }

    #[test]
    fn the_bounds_apply_to_every_framework() {
        let attributes = [crate::container::networks::set(
            "allow-capabilities",
            vec!["NET_RAW=a".into()],
        )];
        let raw_sockets = Confinement {
            bounding: 1 << 13,
            ..Confinement::default()
        };
        assert!(check_role(&raw_sockets, &attributes, "a/web").is_ok());
        assert!(check_role(&raw_sockets, &attributes, "b").is_err());

        let mut unlimited = v1::r_limit_info::RLimit::default();
        unlimited.set_type(Type::RlmtCore);
        let container = v1::ContainerInfo {
            rlimit_info: Some(v1::RLimitInfo {
                rlimits: vec![unlimited],
            }),
            ..Default::default()
        };
        let policy = Policy {
            rlimits_max: vec![("RLMT_CORE", 0)],
            ..Policy::default()
        };
        let core_dumps = ask(container, &policy).unwrap();
        assert!(check_maximums(&core_dumps, &policy).is_err());
        assert!(check_maximums(&core_dumps, &Policy::default()).is_ok());
    }

    #[test]
    fn nobody_is_unconfined_who_may_not_be() {
        let info = v1::LinuxInfo {
            seccomp: Some(v1::SeccompInfo {
                unconfined: Some(true),
                ..Default::default()
            }),
            ..Default::default()
        };
        let (kind, message) = ask(linux(info.clone()), &Policy::default()).unwrap_err();
        assert_eq!(kind, FailureKind::Unauthorized);
        assert!(message.contains("--allow-unconfined-tasks"), "{message}");
        let policy = Policy {
            unconfined: true,
            ..Policy::default()
        };
        assert!(ask(linux(info), &policy).unwrap().unconfined);
    }

    #[test]
    fn limits_are_both_or_neither() {
        let limit = |soft, hard| {
            let mut limit = v1::r_limit_info::RLimit {
                soft,
                hard,
                ..Default::default()
            };
            limit.set_type(Type::RlmtNofile);
            limit
        };
        let parse = |rlimits: Vec<_>| {
            let container = v1::ContainerInfo {
                rlimit_info: Some(v1::RLimitInfo { rlimits }),
                ..Default::default()
            };
            ask(container, &Policy::default()).map(|confinement| confinement.rlimits)
        };
        let expected = |soft, hard| ResourceLimit {
            resource: Resource::Nofile as u32,
            soft,
            hard,
        };
        assert_eq!(parse(vec![limit(Some(1), Some(2))]).unwrap(), [expected(1, 2)]);
        assert_eq!(parse(vec![limit(None, None)]).unwrap(), [expected(u64::MAX, u64::MAX)]);
        for bad in [limit(Some(3), Some(2)), limit(Some(1), None), limit(None, Some(1))] {
            assert!(parse(vec![bad]).unwrap_err().1.contains("RLMT_NOFILE"));
        }
        assert!(parse(vec![limit(None, None), limit(None, None)]).is_err());
        assert!(parse(vec![v1::r_limit_info::RLimit::default()]).is_err());
    }
}
