//! Service discovery: the addresses of ready instances, for HTTP and DNS clients.
//!
//! ```text
//!  catalogue --> publisher (resolves hosts) ----> directory (pure, indexed)  --> http: long poll, server-sent events
//!                                                                           \-> dns: A, AAAA, SRV
//! ```
//!
//! The directory omits what clients do not need, so it changes less often than the catalogue, and each change gets an
//! index. It is first published when all instances from a previous scheduler are reconciled, or after a timeout.
//! Otherwise a restarted scheduler would briefly report no instances.

pub mod directory;
pub(crate) mod http;
mod mirror;
mod publisher;

pub use directory::{Directory, Entry, InstanceEntry, View};
pub(crate) use mirror::mirror;
pub(crate) use publisher::{LatestDirectory, follow};

#[cfg(test)]
mod tests;
