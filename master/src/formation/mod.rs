//! Bootstrap: forming a new group of masters, or joining an existing one.
//!
//! [`Formation`] checks, without I/O, that all initial masters are present and agree, and picks the coordinator: the
//! master that creates the cluster. [`form`] and [`join`] do the I/O before the master's event loop starts. Each
//! decision is durable ([`crate::work_directory`]) before it is announced, and each step is idempotent, so a master can
//! crash at any point and resume:
//!
//! ```text
//! every master    generates and syncs its id, then keeps sending handshakes to the others
//! the coordinator once all are present and agree: creates the cluster, syncs it, announces it
//! the others      receive the announcement, sync it, acknowledge it
//! every member    repeats the announcement to any initial member that still has no cluster
//! ```

mod blocker;
mod fetch_key;
mod form;
mod founding;
mod join;
mod rival_group;
mod state_machine;
#[cfg(test)]
mod tests;

pub use blocker::Blocker;
pub use fetch_key::{TokenRejected, fetch_key};
pub use form::{BootstrapHandle, PeerCall, announce, form};
pub use founding::check;
pub(crate) use join::handshake;
pub use join::join;
pub use rival_group::RivalGroup;
pub use state_machine::{Effect, Formation, Input};
