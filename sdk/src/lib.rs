//! The SDK for writing Proffer frameworks.
//!
//! The masters offer the agents' free resources to a framework's scheduler, which decides what to run on them. Most
//! frameworks need only these names:
//!
//! | Name | Purpose |
//! |---|---|
//! | [`Scheduler`] | your handlers for offers and results |
//! | [`Context`] | what a handler can do: launch, kill, state its demand, stop |
//! | [`Task`] | a command and its resources |
//! | [`Demand`] | the tasks that still need resources |
//! | [`Offers`] | free resources of agents |
//! | [`Matcher`](offers::Matcher) | finds a place for a task on those offers |
//! | [`Attempts`](attempts::Attempts) | launches that the SDK stores, and follows through crashes and lost agents |
//! | [`Outcome`] | how a task ended, and whether its work should run again |
//! | [`FencedStore`](fenced_store::FencedStore) | your own state, stored on the masters |
//! | [`Driver`] | keeps a scheduler subscribed, and calls its handlers |
#![cfg_attr(
    feature = "program",
    doc = " | [`Program`](program::Program) | flags, logs, signals and standbys; needs the feature `program` |"
)]
#![cfg_attr(
    not(feature = "program"),
    doc = " | `program::Program` | flags, logs, signals and standbys; needs the feature `program` |"
)]
//! | [`LocalCluster`](testing::LocalCluster) | a real cluster for your tests |
//!
//! # A complete framework
//!
//! This framework keeps three web servers running on three different agents. You can kill it, and start it again on any
//! host: the servers keep running. It replaces a server that exits, or whose agent is drained or lost. It needs the
//! feature `program`, and the crates `anyhow` and `tracing`.
//!
#![cfg_attr(feature = "program", doc = concat!("```no_run\n", include_str!("../examples/web_servers.rs"), "```"))]
#![cfg_attr(not(feature = "program"), doc = concat!("```ignore\n", include_str!("../examples/web_servers.rs"), "```"))]
//!
//! # Further parts
//!
//! | To | Use |
//! |---|---|
//! | run tasks that are not plain commands | [`executor`] |
//! | reserve resources, and create persistent volumes | [`operations`] |
//! | launch tasks together | [`pod`], [`gang`] |
//! | choose agents, and delay restarts | [`offer_constraints`], [`agent_avoidance`], [`restart_backoff`] |
//! | explain why a task waits | [`wait_reason`], [`unschedulable`] |
//! | send files to a task | [`upload`] |
//! | serve requests, also of several teams | [`http_api`], [`Caller`], [`Roles`], [`Publisher`] |
//! | call the operator APIs | [`operator`] |
//! | run a scheduler without `Program` | [`run`], [`Options`], [`state`], [`leadership`], [`restore`] |
//! | handle one subscription yourself | [`connect`], [`Events`], [`Calls`] |
//!
//! The SDK re-exports the crates whose types appear in its interface, such as [`proto`], [`tokio`] and [`axum`]. The
//! manual's guides "Write a framework" and "Test a framework" go through a whole program.

#![warn(missing_docs)]

pub mod agent_avoidance;
pub mod attempts;
mod batch;
mod batched_calls;
mod call_backlog;
mod caller;
mod calls;
pub mod clock;
mod cluster_channel;
mod connection;
mod credential;
mod demand_tracker;
mod deprecated;
mod driver;
pub mod executor;
pub mod fenced_store;
mod forwarded_requests;
mod framework;
mod framework_id_store;
pub mod gang;
mod gzip;
pub mod http_api;
#[cfg(test)]
#[path = "../../tests/imports.rs"]
mod imports;
#[doc(hidden)]
pub mod internal;
mod leader_connection;
pub mod leadership;
mod master_group;
mod masters;
mod messages;
pub mod offer_constraints;
mod offer_gate;
pub mod offers;
pub mod operations;
pub mod operator;
pub mod outcome;
mod outgoing_calls;
mod platform;
pub mod pod;
#[cfg(feature = "program")]
pub mod program;
mod publisher;
mod reconcile;
pub mod restart_backoff;
pub mod restore;
mod roles;
mod scheduler;
pub mod state;
mod state_calls;
mod state_directory;
pub mod task;
mod tasks;
pub mod testing;
pub mod unschedulable;
pub mod upload;
pub mod wait_reason;
mod write_cache;
#[cfg(feature = "yaml")]
pub mod yaml;

pub use attempts::{EndedAttempt, HandlerResult};
pub use caller::{Caller, Forbidden, HIDDEN, RunAs};
pub use calls::{CallError, Calls, STREAM_ID_METADATA};
pub use cluster_channel::MasterChannel;
pub use connection::{Disconnected, Events, SubscribeRejected, connect, connect_with};
pub use credential::{CREDENTIAL_VARIABLE, Credential, InvalidCredential};
pub use demand_tracker::{Demand, RequestOptions};
#[allow(deprecated)]
pub use deprecated::{Asker, Line, hide_contents, wishes};
pub use driver::{Driver, RunError, run};
pub use framework::Framework;
pub use gang::Gang;
pub use masters::{DEFAULT_PORT, DifferentClusters, InvalidMasters, LEADER_METADATA, Masters, Unreachable};
pub use messages::Sender;
pub use outcome::Outcome;
pub use platform::host_name;
pub use pod::Pod;
pub use proffer_proto as proto;
pub use publisher::Publisher;
pub use roles::Roles;
pub use scheduler::{Context, Offers, Options, Scheduler, Stopper};
pub use state::State;
pub use task::Task;
pub use tasks::{KnownTask, TaskTable, is_over, is_terminal};

// These crates' types appear in the SDK's interface. The re-exports give users matching versions without extra
// dependencies.
#[cfg(feature = "program")]
pub use clap;
pub use {axum, bytes, futures_util, prost, tokio, tonic};
