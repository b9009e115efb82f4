//! The recovery of a framework after the masters were restored from a backup.
//!
//! A restore loses every write since the backup. A scheduler process that starts afterwards compares its state with the
//! agents' tasks: see [`Restore`].
//!
//! A scheduler process that keeps running during the restore still has
//! that data in memory, and can write it again. The versions of the keys reveal what was lost: a single counter numbers
//! all writes, and restored masters continue counting far above any earlier version. Therefore:
//!
//! - If a key is missing, or has a lower version than the scheduler last wrote, that write was lost.
//! - A scheduler that becomes active *claims* its keys by rewriting them (see [`claim`](crate::leadership::claim)). If
//!   such a key has a higher version than any that this process wrote, another scheduler has been active in the
//!   meantime. The repair must not undo that scheduler's writes.
//!
//! [`WriteCache`] records each write and does the repair. A [`FencedStore`](crate::fenced_store::FencedStore) calls it
//! for you.

mod comparison;
mod lost_secrets;

pub use self::comparison::Restore;
pub use crate::write_cache::{KeyVersions, WriteCache};
