//! Tests of the containerizer on this host's kernel. They need root and cgroups, and otherwise print `skipped:
//! <reason>`.
//!
//! The binary is its own payload (see `payload`), so that a static build also runs in a VM that has only a shell.

mod batch_priority;
mod confinement;
mod devices;
mod enter;
mod host;
mod io;
mod isolation;
mod launch;
mod legacy;
mod logs;
mod payload;
mod ports;
mod recovery;
mod usage;
