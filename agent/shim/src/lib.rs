//! The interface between the agent and the shim, the program that starts and supervises a container. It consists of the
//! launch plan that the agent sends, the status files that the shim writes, and safe wrappers for system calls that no
//! other crate offers.
//!
//! This is the only crate with `unsafe`. The code that the shim uses does not allocate.

pub mod bpf;
pub mod btrfs;
pub mod cgroup;
pub mod ext4;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod landlock;
pub mod loopback;
pub mod namespace;
pub mod pidfd;
pub mod plan;
pub mod quota;
pub mod record;
pub mod seccomp;
pub mod time_index;
