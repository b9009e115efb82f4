//! The container runtime: cgroups, isolators, devices, isolator modules, images, networks, and the containerizer that combines them.

mod assembler;
pub(crate) mod cdi;
pub mod cgroups;
pub(crate) mod channel;
pub mod containerizer;
pub mod edits;
pub(crate) mod images;
pub(crate) mod inventory;
pub mod isolators;
pub(crate) mod modules;
pub(crate) mod networks;
pub(crate) mod private_ports;
pub(crate) mod shell;
pub(crate) mod users;
