//! Tests of disk limits for sandboxes and persistent volumes, per back end and under an agent.

mod back_ends;
mod executors;
mod lost_volumes;
mod tasks;
mod volumes;
