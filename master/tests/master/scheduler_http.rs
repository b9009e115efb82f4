//! Tests of the v1 scheduler API over HTTP, with a raw socket client.

mod agent;
mod calls;
mod client;
mod events;
mod failover;
mod forms;
mod half_open;
mod large;
mod refusals;
mod same;
mod scheduler;
mod slow_reader;
mod tolerance;
