//! The agent runs the tasks of frameworks in containers, reports to the leading master, and recovers its tasks after a restart.
//!
//! [`core`] is a state machine without I/O, and `driver` is the event loop that executes its effects. `link` is the
//! connection to the master. The other modules are grouped by subject. `agent/ARCHITECTURE.md` explains how they work
//! together.

mod agent;
mod api;
mod auth;
pub mod config;
pub mod container;
pub mod core;
mod dns;
mod driver;
mod event;
pub mod faults;
#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
mod launch;
mod link;
mod logging;
mod monitor;
mod shares;
pub mod spec;
pub mod storage;

pub use agent::{Error, NOT_ENFORCED_FILE, Stop, main_with, run};
pub use config::{Args, Config};
#[cfg(fuzzing)]
pub use storage::fetcher::fuzzing;
