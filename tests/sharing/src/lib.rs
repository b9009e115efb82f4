//! A simulation of fair sharing in virtual time.
//!
//! A [`Scenario`](scenario::Scenario) lists agents, roles and jobs. [`world::run`] drives the master's real state machine
//! through it, with model agents and frameworks, and returns a [`History`](history::History) of what they observed.
//! Metrics and checkers read only that history. All times are milliseconds from the start of the scenario.

pub mod arrival;
pub mod checkers;
pub mod full_cluster;
pub mod generator;
pub mod history;
pub mod large_cluster;
pub mod metrics;
pub mod queue;
pub mod random_scenario;
pub mod reference;
pub mod replay;
pub mod rng;
pub mod scenario;
pub mod swf;
#[cfg(test)]
mod tests;
pub mod world;
