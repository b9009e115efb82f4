//! Single-threaded tests of a group: scripted and randomized.

pub(crate) mod cluster;
mod data_loss;
mod disk;
mod early_election;
mod elections;
mod fence;
mod histories;
mod invalid_messages;
mod membership;
mod persistence;
mod pitfalls;
#[cfg(debug_assertions)]
mod planted_bugs;
mod progress;
mod reads;
mod replication;
mod snapshots;
mod unchecked;
