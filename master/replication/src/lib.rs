//! One member of the masters' Raft consensus group, as a state machine without I/O.
//!
//! [`Member`] owns the `RawNode` of raft-rs. Its inputs are ticks, messages, proposals and completed writes.
//! [`Member::drive`] returns [`Outcome`]s, in the order in which they must be carried out. Time is counted in ticks and
//! randomness comes from a seed, so a run can be replayed. An entry is *delivered* when it is returned to the
//! application as [`Outcome::Committed`].
//!
//! Disk writes are asynchronous. The member emits a [`Write`] and continues. Anything that depends on the write waits
//! until [`Member::written`] reports it as durable:
//!
//! - A leader sends entries in parallel with its own write. The entries are committed when any majority has them, but
//!   the application gets them only when the local disk has them too, so the application's state is never ahead of the
//!   local log.
//! - Votes, acknowledgements and all other follower messages wait for earlier writes.
//! - A leader's messages wait until its term is durable. This matters for a sole voter, which wins the election before
//!   its new term is on disk.
//! - A snapshot from the leader is reported ([`Outcome::Restored`]) once it is durable. Until then the member does not
//!   campaign.
//! - Nothing waits for a write that needs no sync.

mod config;
mod data_loss;
mod election_timeout;
mod lag;
mod last_contact;
mod logger;
mod member;
mod membership;
mod memory_storage;
mod message_validation;
mod output;
mod pending_writes;
mod proposals;
mod reads;
mod snapshot;
mod wire;

pub use config::{PlantedBug, Settings};
pub use data_loss::DataLoss;
pub use member::{Error, Member, Progress, Role, Start, Status};
pub use membership::{GroupChange, GroupChangeError};
pub use output::{Outcome, Write};
pub use snapshot::{Position, SnapshotPosition, bootstrap, position};
pub use wire::{MessageError, decode, encode};

pub use raft::eraftpb;

#[cfg(test)]
#[allow(clippy::disallowed_methods, clippy::disallowed_types)]
#[path = "../../../tests/imports.rs"]
mod imports;
#[cfg(test)]
mod tests;
