//! The container runtime: cgroups, isolators, images, networks, and the containerizer that combines them.

pub mod cgroups;
pub(crate) mod channel;
pub mod containerizer;
pub(crate) mod images;
pub mod isolators;
pub(crate) mod networks;
pub(crate) mod shell;
pub(crate) mod users;
