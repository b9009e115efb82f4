//! One member of the raft group, as a state machine without I/O.
//!
//! [`Member`] owns the `RawNode` of raft-rs. Ticks, messages, proposals and finished writes go in. [`Outcome`]s come
//! out of [`Member::ready`], in the order in which they must be carried out. Time is counted in ticks, and chance comes
//! from a seed, so a run can be replayed.
//!
//! The disk is asynchronous. The member hands out a [`Write`] and goes on. What depends on it follows when
//! [`Member::written`] says that it is durable:
//!
//! - A leader's entries leave for the others beside its own write. They are committed when any majority has them. The
//!   application hears of them when this member's own disk has them, too. So what it builds on them is never ahead of
//!   the log.
//! - Votes, acknowledgements and everything else that a follower says wait for the writes before them.
//! - A leader's messages wait for the write of its term, if it leads before that is durable. This happens to a master
//!   that votes alone.
//! - A snapshot of the leader is reported ([`Outcome::Restored`]) when it is durable. Until then the member stands for
//!   no election.
//! - Nothing waits for a write that need not be synced.

mod config;
mod election_timeout;
mod last_contact;
mod logger;
mod member;
mod membership;
mod membership_change;
mod memory_storage;
mod message_validation;
mod output;
mod pending_writes;
mod proposals;
mod reads;
mod ready;
mod recovery;
mod snapshot;
mod status;
mod wire;

#[cfg(feature = "planted-bugs")]
pub use config::PlantedBug;
pub use config::Settings;
pub use member::{Error, Member, Start};
pub use membership::{GroupChange, GroupRefusal};
pub use output::{Outcome, Write};
pub use snapshot::{Mark, Position, bootstrap, position};
pub use status::{Progress, Role, Status};
pub use wire::{Refusal, decode, encode};

pub use raft::eraftpb;

#[cfg(test)]
mod tests;
