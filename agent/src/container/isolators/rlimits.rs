//! The `rlimits` isolator: applies the `setrlimit(2)` limits that a task requests. For all other resources, the task
//! inherits the limits that the agent was started with.
//!
//! The agent raises its own open file limit, because it holds several descriptors per container. Tasks get the original
//! limit, because a high one hurts programs that close every possible descriptor or use select(2).

use std::sync::OnceLock;

use proffer_shim::plan::Step;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use super::{Error, Isolator, LaunchPlan};
use crate::spec::{ContainerSpec, EnforcementNote, ResourceLimit};

/// `CAP_SYS_RESOURCE`, which may raise hard limits.
const SYS_RESOURCE: u64 = 1 << 24;
/// The system-wide ceiling of the open file limit.
const OPEN_FILES_MAX: &str = "/proc/sys/fs/nr_open";

/// The resource limits, by their names in the v1 API.
pub(crate) const RLIMITS: [(&str, Resource); 16] = [
    ("RLMT_AS", Resource::As),
    ("RLMT_CORE", Resource::Core),
    ("RLMT_CPU", Resource::Cpu),
    ("RLMT_DATA", Resource::Data),
    ("RLMT_FSIZE", Resource::Fsize),
    ("RLMT_LOCKS", Resource::Locks),
    ("RLMT_MEMLOCK", Resource::Memlock),
    ("RLMT_MSGQUEUE", Resource::Msgqueue),
    ("RLMT_NICE", Resource::Nice),
    ("RLMT_NOFILE", Resource::Nofile),
    ("RLMT_NPROC", Resource::Nproc),
    ("RLMT_RSS", Resource::Rss),
    ("RLMT_RTPRIO", Resource::Rtprio),
    ("RLMT_RTTIME", Resource::Rttime),
    ("RLMT_SIGPENDING", Resource::Sigpending),
    ("RLMT_STACK", Resource::Stack),
];

#[derive(Debug)]
pub(super) struct RlimitsIsolator {
    /// True if the agent may raise hard limits.
    may_raise: bool,
    /// The default open file limit of tasks.
    open_files: ResourceLimit,
}

impl RlimitsIsolator {
    pub(super) fn new() -> Self {
        RlimitsIsolator {
            may_raise: may_raise(),
            open_files: raise_open_files(),
        }
    }

    fn check(&self, limit: &ResourceLimit) -> Result<(), String> {
        let Some((name, resource)) = RLIMITS.iter().find(|(_, resource)| *resource as u32 == limit.resource) else {
            return Err(format!("{} is not a known resource limit", limit.resource));
        };
        if limit.soft > limit.hard {
            return Err(format!("{name}: the soft limit must not be above the hard one"));
        }
        let maximum = hard_limit_max(*resource, self.may_raise);
        if limit.hard > maximum {
            return Err(format!(
                "{name}: the hard limit must be at most {maximum} on this agent"
            ));
        }
        Ok(())
    }
}

impl Isolator for RlimitsIsolator {
    fn name(&self) -> &'static str {
        "rlimits"
    }

    fn note(&self) -> EnforcementNote {
        let text = match self.may_raise {
            true => "setrlimit: the task's limits, or else those that the agent was started with",
            false => "setrlimit: the task's limits, up to the agent's own hard limits (it lacks CAP_SYS_RESOURCE)",
        };
        EnforcementNote::enforced("rlimits", text)
    }

    fn drop_privileges(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        let requested = &container.confinement.rlimits;
        for limit in requested {
            self.check(limit)
                .map_err(|reason| Error::rejected("rlimit_info", reason))?;
        }
        let sets_open_files = requested.iter().any(|limit| limit.resource == Resource::Nofile as u32);
        for limit in requested.iter().chain((!sets_open_files).then_some(&self.open_files)) {
            plan.privileges.push(&Step::ResourceLimit {
                resource: limit.resource,
                soft: limit.soft,
                hard: limit.hard,
            });
        }
        Ok(())
    }
}

/// Returns the highest hard limit that the agent can give a task.
pub(crate) fn settable_rlimit_max(resource: Resource) -> u64 {
    hard_limit_max(resource, may_raise())
}

fn may_raise() -> bool {
    super::capabilities::agent_capabilities().permitted & SYS_RESOURCE != 0
}

fn hard_limit_max(resource: Resource, may_raise: bool) -> u64 {
    if !may_raise {
        getrlimit(resource).maximum.unwrap_or(u64::MAX)
    } else if resource == Resource::Nofile {
        let text = std::fs::read_to_string(OPEN_FILES_MAX).ok();
        text.and_then(|text| text.trim().parse().ok()).unwrap_or(u64::MAX)
    } else {
        u64::MAX
    }
}

/// Raises the agent's open file limit to the hard limit, once, and returns the original limit.
pub(crate) fn raise_open_files() -> ResourceLimit {
    static ORIGINAL: OnceLock<ResourceLimit> = OnceLock::new();
    *ORIGINAL.get_or_init(|| {
        let original = getrlimit(Resource::Nofile);
        let raised = Rlimit {
            current: original.maximum,
            maximum: original.maximum,
        };
        if let Err(error) = setrlimit(Resource::Nofile, raised) {
            tracing::warn!(%error, "failed to raise the agent's open file limit");
        }
        ResourceLimit {
            resource: Resource::Nofile as u32,
            soft: original.current.unwrap_or(u64::MAX),
            hard: original.maximum.unwrap_or(u64::MAX),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_that_cannot_be_set_is_named_with_what_can() {
        let limit = |soft, hard| ResourceLimit {
            resource: Resource::Nofile as u32,
            soft,
            hard,
        };
        let isolator = RlimitsIsolator {
            may_raise: false,
            open_files: raise_open_files(),
        };
        let own = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        assert_eq!(isolator.check(&limit(5, own)), Ok(()));
        assert!(
            isolator
                .check(&limit(6, 5))
                .unwrap_err()
                .contains("RLMT_NOFILE: the soft")
        );
        if own < u64::MAX {
            let refused = isolator.check(&limit(5, own + 1)).unwrap_err();
            assert!(refused.contains(&format!("at most {own}")), "{refused}");
        }
        let raising = RlimitsIsolator {
            may_raise: true,
            ..isolator
        };
        assert!(raising.check(&limit(5, u64::MAX)).unwrap_err().contains("RLMT_NOFILE"));
    }
}
