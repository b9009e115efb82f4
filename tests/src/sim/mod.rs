//! The deterministic simulator. It runs the real master core, Raft member and agent core against model frameworks,
//! operators and state store clients, with simulated networks, disks and clocks.
//!
//! Everything runs on one thread, from one event queue in virtual time. The seed decides every delay, fault and choice,
//! so it reproduces a failure.
//!
//! - `masters`: machines with disks and clocks, a model of the master's driver, and the network between masters.
//!   Messages are really encoded and decoded, and are delayed, dropped, duplicated and reordered.
//! - `agent`: machines with journals, containers, executors and volumes, and a model of the agent's driver.
//! - `framework`, `volumes`, `state_client`, `watcher`, `operator`: model clients. Their connections, and those of
//!   agents, behave like TCP: messages arrive in order, or the connection breaks and loses those in flight. They search
//!   for the leader as real clients do.
//! - `world`: the event loop, fault injection and message delivery.
//! - [`overload`]: a separate, faultless world with one master that has a finite service rate.
//! - [`checkers`]: the invariants. They see only applied entries and network messages.
//!
//! After a crash, a master recovers from its disk, and a framework from its persisted state. An agent recovers its
//! journal, and its containers unless the machine lost power.

mod agent;
mod campaign;
pub mod checkers;
mod demand;
mod features;
mod framework;
mod invalid_calls;
mod masters;
mod operator;
mod options;
pub mod overload;
mod report;
mod state_client;
mod trace;
mod trace_text;
mod volumes;
mod watcher;
mod wire;
mod world;

use proffer_test_sharing::{queue, rng};

pub use campaign::Campaign;
pub use options::{Options, Planted};
pub use report::{Report, SimFailure};
pub use world::run;
