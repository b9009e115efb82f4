//! The agent runs the tasks of frameworks in containers, outlives its own restarts, and reports to the leading master.
//!
//! [`core`] decides, and `driver` carries out. [`checkpoint`] remembers, and [`containerizer`] isolates. `link` speaks
//! with the master, and `server` with operators. `agent/ARCHITECTURE.md` explains how they work together.

mod access;
mod agent;
mod beneath;
mod caller;
pub mod cgroups;
pub mod checkpoint;
mod checks;
pub mod config;
pub mod container;
pub mod containerizer;
pub mod core;
pub mod disk;
mod driver;
mod event;
mod executor_api;
pub mod faults;
mod fetcher;
mod file_modes;
mod identity;
mod images;
#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
pub mod isolators;
mod launcher;
mod link;
mod lock;
mod logging;
mod mesos_paths;
mod networks;
mod persistent_volumes;
mod port;
mod sandbox;
mod server;
mod sessions;
mod shell;
mod statistics;
mod task_confinement;
mod task_container;
mod task_environment;
mod task_volumes;
mod upkeep;
mod usage;
mod users;

pub use agent::{Error, Stop, main_with, run};
pub use config::{Args, Config};
pub use link::search;
