//! The `capabilities` isolator: a task has only the Linux capabilities that it requests and the operator allows, and
//! cannot gain others.

use proffer_shim::plan::Step;

use super::{Config, Error, Isolator, LaunchPlan};
use crate::spec::{ContainerSpec, EnforcementNote, Policy};

#[derive(Debug)]
pub(super) struct CapabilitiesIsolator {
    allowed: u64,
}

impl CapabilitiesIsolator {
    pub(super) fn new(config: &Config) -> Result<Self, Error> {
        let allowed = config.policy.capabilities;
        let agent = agent_capabilities();
        let missing = allowed & !(agent.permitted & agent.bounding);
        if missing != 0 {
            return Err(Error::unenforceable(
                "capabilities",
                format!("the agent itself does not have {}", Policy::names(missing)),
            ));
        }
        Ok(CapabilitiesIsolator { allowed })
    }
}

impl Isolator for CapabilitiesIsolator {
    fn name(&self) -> &'static str {
        "capabilities"
    }

    fn note(&self) -> EnforcementNote {
        let text = match self.allowed {
            0 => "no_new_privs, an empty bounding set".into(),
            allowed => format!(
                "no_new_privs, a bounding set of the capabilities that a task requests, out of {}",
                Policy::names(allowed)
            ),
        };
        EnforcementNote::enforced("capabilities", text)
    }

    fn bounding_set(&self) -> Option<u64> {
        Some(self.allowed)
    }

    fn drop_privileges(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        let confinement = &container.confinement;
        let requested = confinement.effective | confinement.bounding;
        if requested & !self.allowed != 0 {
            let reason = format!(
                "{} is not allowed for tasks of this agent; it allows {}",
                Policy::names(requested & !self.allowed),
                Policy::names(self.allowed)
            );
            return Err(Error::rejected("linux_info", reason));
        }
        plan.privileges.push(&Step::BoundCapabilities(requested));
        plan.privileges.push(&Step::NoNewPrivileges);
        let effective = match container.ids() {
            Some(_) => image_capabilities(container),
            None => confinement.effective,
        };
        plan.confinement.push(&Step::Capabilities(effective));
        Ok(())
    }
}

/// The capabilities of the root user in a container with an image (capabilities(7)): CHOWN, DAC_OVERRIDE, FOWNER,
/// FSETID, KILL, SETGID, SETUID, SETPCAP, NET_BIND_SERVICE, SYS_CHROOT, SETFCAP. They apply only within the container's
/// user namespace.
const IMAGE_ROOT_CAPABILITIES: u64 = 0b11 | 0b1_1111 << 3 | 1 << 8 | 1 << 10 | 1 << 18 | 1 << 31;

/// Returns the effective capabilities of a container that has an image and runs in a user namespace.
pub(super) fn image_capabilities(container: &ContainerSpec) -> u64 {
    let is_root = container
        .image
        .as_ref()
        .is_some_and(|image| image.id_in_image(container.user.uid) == 0);
    container.confinement.effective | if is_root { IMAGE_ROOT_CAPABILITIES } else { 0 }
}

/// The agent's own capabilities.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AgentCapabilities {
    pub(super) permitted: u64,
    pub(super) bounding: u64,
}

pub(super) fn agent_capabilities() -> AgentCapabilities {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let set = |name: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(name))?;
        u64::from_str_radix(line.trim(), 16).ok()
    };
    AgentCapabilities {
        permitted: set("CapPrm:").unwrap_or_default(),
        bounding: set("CapBnd:").unwrap_or_default(),
    }
}
