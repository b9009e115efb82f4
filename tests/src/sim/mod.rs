//! The deterministic simulator: groups of real masters (the real core, the real raft members) and real agents (their core) among
//! model frameworks, operators and clients of the frameworks' state, under a seeded network, seeded disks and clocks.
//!
//! Everything runs on one thread, over one queue of events in the order of virtual time. A seed decides every delay,
//! fault and choice, so the seed of a failure replays it.
//!
//! - `masters`: a machine with its disk and clock; the process on it, which does what the real driver does between core
//!   and member; the network between masters. Messages are encoded and decoded as in reality, and are delayed, lost,
//!   repeated and overtaken.
//! - `agent`: a machine with its journal, containers, executors and volumes; the agent on it, which does what the real driver does.
//! - `framework`, `volumes`, `state_client`, `watcher`, `operator`: the models around them.
//! - The links of both to masters behave as TCP streams do: messages of one direction arrive in order or the link breaks, and
//!   what was in flight is lost. They look for the leader as real ones do.
//! - `world`: the queue, the faults, and who hears what.
//! - [`checkers`]: what must hold. They see only what a member tells and what goes over the wires.
//!
//! A crashed master returns with what its disk holds, a crashed agent with its journal and containers, or without containers where
//! its machine lost its power, and a crashed framework with what it wrote down.

mod agent;
mod campaign;
pub mod checkers;
mod features;
mod framework;
mod masters;
mod nonsense;
mod operator;
mod options;
mod queue;
mod report;
mod rng;
mod state_client;
mod trace;
mod trace_text;
mod volumes;
mod watcher;
mod wire;
mod world;

pub use campaign::Campaign;
pub use options::{Options, Planted};
pub use report::{Report, SimFailure};
pub use world::run;
