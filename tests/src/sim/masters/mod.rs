//! Simulated masters: machines with disks and clocks, their processes, and the network between them.

pub(crate) mod disk;
mod entries;
mod machine;
mod network;
mod process;

pub(crate) use entries::decode;
pub(crate) use machine::Machine;
pub(crate) use network::Network;
pub(crate) use process::{LeaderHint, MembershipRequest, Output, Process};
