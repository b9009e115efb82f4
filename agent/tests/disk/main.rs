//! Tests of disk limits for sandboxes and persistent volumes, per back end and under an agent.

mod back_ends;
mod executors;
#[path = "../support/mod.rs"]
mod support;
mod tasks;
mod volumes;
