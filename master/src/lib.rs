//! The master: transport, raft driver and storage around the core.
//!
//! | module | job |
//! |---|---|
//! | `program`, [`server`], [`config`] | put everything together, as the settings say |
//! | [`transport`] | decodes calls, hands them to the driver, encodes answers |
//! | [`driver`] | the loop that owns the core and the raft member |
//! | [`log`], [`log::snapshots`] | what a master may not forget |
//! | [`applied`] | what saves work at the next start |
//! | [`peers`], [`formation`] | the other masters, and how a group begins |
//! | [`view`] | answers those who read |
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
pub mod secrets;
pub mod server;
pub mod stream_queue;
pub mod transport;
pub mod view;
pub mod work_directory;

pub use config::{Args, Config};
pub use program::main_with;
pub use server::Server;
