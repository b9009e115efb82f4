//! Service discovery: the addresses of ready instances, for HTTP and DNS clients.
//!
//! ```text
//!  catalogue --> publisher (resolves hosts) ----> directory (pure, indexed)  --> http: long poll, server-sent events
//!                                                                           \-> dns: A, AAAA, SRV
//! ```
//!
//! The *directory* is the part of the catalogue (the status of all services) that clients need. It changes less often
//! than the catalogue, and each change gets an increasing index. After a restart, the scheduler publishes the directory
//! only when the master has confirmed the state of all existing instances, or after a timeout. Otherwise it would
//! briefly report no instances.

pub mod directory;
pub(crate) mod http;
mod mirror;
mod prometheus;
mod publisher;

pub use directory::{Directory, Entry, InstanceEntry, View};
pub(crate) use mirror::mirror;
pub(crate) use publisher::{LatestDirectory, follow};

#[cfg(test)]
mod tests;
