//! The `user` isolator: switches to the task's user and groups.

use proffer_shim::plan::Step;

use super::{Error, Isolator, LaunchPlan, capabilities};
use crate::spec::{ContainerSpec, EnforcementNote};

/// `NGROUPS_MAX` of Linux.
const GROUPS_MAX: usize = 65_536;

#[derive(Debug)]
pub(super) struct UserIsolator;

impl Isolator for UserIsolator {
    fn name(&self) -> &'static str {
        "user"
    }

    fn note(&self) -> EnforcementNote {
        EnforcementNote::enforced("user", "the task's user and groups, root only where allowed")
    }

    fn drop_privileges(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        let user = &container.user;
        let rejected = |field, reason: String| Err(Error::Rejected { field, reason });
        if user.uid == 0 && !container.root_allowed {
            return rejected(
                "user",
                "root is not allowed to run tasks on this agent; name another user".into(),
            );
        }
        // The system calls treat -1 as "unchanged".
        if user.uid == u32::MAX || user.gid == u32::MAX || user.groups.contains(&u32::MAX) {
            return rejected("user", format!("{} is not a user or group id", u32::MAX));
        }
        if user.groups.len() > GROUPS_MAX {
            return rejected(
                "user",
                format!("{} groups exceed the limit of {GROUPS_MAX}", user.groups.len()),
            );
        }
        // Converts a host ID to the ID inside the container's user namespace.
        let inner = |id: u32| container.image.as_ref().map_or(id, |image| image.id_in_image(id));
        let groups: Vec<u8> = user
            .groups
            .iter()
            .flat_map(|group| inner(*group).to_le_bytes())
            .collect();
        if container.ids().is_some() {
            plan.privileges.push(&Step::JoinUserNamespace);
            plan.privileges
                .push(&Step::BoundCapabilities(capabilities::image_capabilities(container)));
            plan.privileges.push(&Step::NoNewPrivileges);
        }
        plan.privileges.push(&Step::Credentials {
            uid: inner(user.uid),
            gid: inner(user.gid),
            groups: &groups,
        });
        Ok(())
    }
}
