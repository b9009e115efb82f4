//! The `namespaces` isolator: private pid and IPC namespaces, so a task cannot see or signal other processes.
//!
//! The container's supervisor is process 1 of the container's pid namespace. In a container with an image, the program
//! gets a second pid namespace inside that one, in which the program itself is process 1. A shell command line gets no
//! second namespace.

use super::{Error, Isolator, LaunchPlan};
use crate::spec::{ContainerSpec, EnforcementNote};

#[derive(Debug)]
pub(super) struct NamespacesIsolator;

impl Isolator for NamespacesIsolator {
    fn name(&self) -> &'static str {
        "namespaces"
    }

    fn note(&self) -> EnforcementNote {
        EnforcementNote::enforced("namespaces", "pid and ipc namespaces")
    }

    fn prepare(&self, container: &ContainerSpec, plan: &mut LaunchPlan) -> Result<(), Error> {
        plan.pid_namespace = true;
        plan.clone_flags |= libc::CLONE_NEWIPC as u64;
        if container.image.as_ref().is_some_and(|image| image.is_pid_1) {
            plan.clone_flags |= libc::CLONE_NEWPID as u64;
        }
        Ok(())
    }
}
