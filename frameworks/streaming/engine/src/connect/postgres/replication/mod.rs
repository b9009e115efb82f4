//! The PostgreSQL source: an initial load of a table, and then its changes by logical replication.
//!
//! The source has one split (unit of input), so one worker reads it. A background task reads the database, and passes
//! chunks of rows with their [position](position::Position) through a bounded channel. A *job snapshot* is the stored
//! state of the job, and a *database snapshot* is PostgreSQL's consistent view of the table.
//!
//! 1. A new job checks that its replication slot does not exist, and records the result in a job snapshot. Only then
//!    does it create the slot. So a job never takes over the slot of another job, and always recognizes its own.
//! 2. It loads the table in key order, in the database snapshot that the slot exports.
//! 3. An interrupted load gets a new database snapshot from a temporary slot. It first applies the changes up to that
//!    snapshot, and then continues after the last key. No row ever returns to an earlier version.
//! 4. It follows the slot, and confirms only the WAL positions (LSNs) of committed job snapshots.
//! 5. After [DDL](definition) that may have changed rows without replicating them, it *refreshes*: it gets a database
//!    snapshot as in step 3, and replaces the job's rows in one chunk.
//! 6. If changes may be lost, or the server has another [history], it records that in its position, and stays stopped
//!    until the engine requests a *reload*.

mod changes;
mod config;
mod definition;
mod follow;
#[cfg(fuzzing)]
pub mod fuzzing;
mod halt;
mod history;
mod load;
mod output;
mod pgoutput;
mod position;
mod publication;
mod rows;
mod session;
mod slot;
mod split;
mod table;
mod walsender;

pub(in crate::connect) use self::config::SourceConfig;
