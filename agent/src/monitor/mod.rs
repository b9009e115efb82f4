//! Periodic work: health checks, usage sampling, disk checks, garbage collection and network repair.

pub(crate) mod checks;
pub(crate) mod housekeeping;
pub(crate) mod network;
pub(crate) mod usage;
