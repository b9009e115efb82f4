//! The master: networking, raft and storage around the core, which is the state machine in `proffer-master-core`.
//!
//! | module | purpose |
//! |---|---|
//! | `program`, [`server`], [`config`] | settings and startup |
//! | [`transport`] | gRPC and HTTP handlers, and the web UI |
//! | [`driver`] | the event loop that owns the core and the raft member |
//! | [`log`], [`log::snapshots`] | the write-ahead log and snapshots |
//! | [`applied`] | the registry cache, which speeds up startup |
//! | [`peers`], [`formation`] | connections to other masters, and group bootstrap |
//! | [`view`] | streamed responses to read requests |
//!
//! `master/ARCHITECTURE.md` explains how they work together.

pub mod access;
pub mod applied;
pub mod backup;
pub mod clock;
pub mod config;
pub mod driver;
pub mod encoded_event;
mod fatal;
pub mod faults;
pub mod formation;
#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
pub mod log;
mod logging;
pub mod peers;
mod program;
pub mod reply_queue;
mod scheduler_roster;
pub mod secrets;
pub mod server;
mod team_lanes;
pub mod transport;
pub mod view;
pub mod work_directory;

pub use config::{Args, Config};
pub use program::main_with;
pub use server::Server;
