//! The isolators and cgroups that a rootless agent can use on this host.

use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use proffer_shim::plan::PROBE_ARGUMENT;

use super::starter::retry_while_busy;
use super::{Config, Error};
use crate::container::cgroups::{self, Mounted};
use crate::container::isolators;
use crate::spec::EnforcementNote;

/// The isolators that need a user namespace. A rootless agent uses either all of them or none.
const IN_USER_NAMESPACE: [&str; 3] = ["namespaces", "filesystem", "capabilities"];

/// The features that the host grants to an unprivileged agent.
#[derive(Debug)]
pub(super) struct Host {
    /// The delegated cgroups.
    pub(super) cgroups: Mounted,
    /// The controllers of the delegated cgroups.
    controllers: Vec<&'static str>,
    /// The reason why user namespaces are unavailable. `None` if they work.
    user_namespace_error: Option<String>,
}

impl Host {
    pub(super) fn probe(shim: &Path, config: &Config) -> Self {
        let cgroups = cgroups::delegated();
        let mut controllers = cgroups.v2.as_deref().map_or_else(Vec::new, cgroups::enable_controllers);
        let in_v1 = |name: &&str| cgroups.v1.iter().any(|(other, _)| other == name);
        controllers.extend(["cpu", "memory", "pids"].into_iter().filter(in_v1));
        let is_enabled = |name: &&str| config.isolation.iter().any(|other| other == name);
        let user_namespace_error = match IN_USER_NAMESPACE.iter().all(is_enabled) {
            true => (probe_namespaces(shim).err())
                .map(|error| format!("this user cannot set up containers in a user namespace: {error}")),
            false => Some(format!(
                "without root, {} work only together",
                IN_USER_NAMESPACE.join(", ")
            )),
        };
        Host {
            cgroups,
            controllers,
            user_namespace_error,
        }
    }

    pub(super) fn has_user_namespaces(&self) -> bool {
        self.user_namespace_error.is_none()
    }

    /// Removes the unavailable isolators from `config`, and returns a note for each. Fails if the operator explicitly
    /// requested an unavailable isolator.
    pub(super) fn remove_unavailable_isolators(&self, config: &mut Config) -> Result<Vec<EnforcementNote>, Error> {
        let mut missing = Vec::new();
        for isolator in isolators::ISOLATORS.iter().copied() {
            let Some(reason) = self.unavailability(isolator) else {
                continue;
            };
            if config.policy.explicit_isolators && config.isolation.iter().any(|name| name == isolator) {
                return Err(Error::Isolation(isolators::Error::Unenforceable { isolator, reason }));
            }
            config.isolation.retain(|name| name != isolator);
            missing.push(EnforcementNote::unenforced(isolator, reason));
        }
        if !self.has_user_namespaces() {
            // Without a user namespace, volumes are symlinks instead of mounts, so their host paths must be writable.
            let policy = &mut config.policy;
            let work_dir = config.fallback_shim_dir.parent().map(Path::to_owned);
            let sources = policy.host_volumes.iter().chain(&policy.docker_volumes).cloned();
            policy.writable.extend(sources.chain(work_dir));
        }
        Ok(missing)
    }

    fn unavailability(&self, isolator: &str) -> Option<String> {
        match isolator {
            "cpu" | "memory" | "pids" if self.controllers.contains(&isolator) => None,
            "cpu" | "memory" | "pids" => Some("no cgroup with this controller is delegated to the agent's user".into()),
            "ports" | "devices" | "network" | "io" => Some("it needs root".into()),
            "user" => Some("all tasks run as the agent's user".into()),
            _ if IN_USER_NAMESPACE.contains(&isolator) => self.user_namespace_error.clone(),
            _ => None,
        }
    }
}

fn probe_namespaces(shim: &Path) -> io::Result<()> {
    let mut command = Command::new(shim);
    command.arg(PROBE_ARGUMENT).env_clear().stdin(Stdio::null());
    match retry_while_busy(|| command.status())?.code() {
        Some(0) => Ok(()),
        Some(errno) => Err(io::Error::from_raw_os_error(errno)),
        None => Err(io::ErrorKind::PermissionDenied.into()),
    }
}
