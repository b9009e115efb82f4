//! Periodic work: health checks and other commands in tasks, usage sampling, disk checks, garbage collection,
//! network repair, device discovery and CPU priorities.

pub(crate) mod batch_priority;
pub(crate) mod checks;
pub(crate) mod commands;
pub(crate) mod discovery;
pub(crate) mod housekeeping;
pub(crate) mod network;
pub(crate) mod refused_binds;
pub(crate) mod usage;
