//! The launch path, from a `TaskInfo` to a running container.

mod failure;
pub(crate) mod launcher;
pub(crate) mod persistent_volumes;
pub(crate) mod task_confinement;
pub(crate) mod task_environment;
pub(crate) mod task_spec;
pub(crate) mod task_volumes;
