//! The SDK for writing Proffer frameworks.
//!
//! The master offers the agents' free resources to a framework's scheduler, which decides what to run on them. The SDK
//! has two levels:
//!
//! * [`run`] drives a [`Scheduler`]. It finds the leader among the configured [`Masters`], and resubscribes with the
//!   same id after a disconnection. It deduplicates status updates, and acknowledges them after the scheduler has
//!   handled them. It reconciles all known tasks after each subscription, and after a failover holds offers back until
//!   the scheduler knows its tasks. It also declares the scheduler's [`Demand`], retries kills and declines unused offers.
//! * [`connect`] returns the raw [`Events`] and typed [`Calls`] of one subscription.
//!
//! | Module | Purpose |
//! |---|---|
//! | [`offers`] | placing tasks on offers |
//! | [`state`] | storing a framework's state on the masters |
//! | [`restore`] | repairing that state after the masters are restored from a backup |
//! | [`wait_reason`], [`unschedulable`] | explaining why a task waits |
//! | [`restart_backoff`] | delaying restarts of failed tasks |
//! | [`upload`] | sending an archive to the agent of a task |
//! | [`testing`] | testing a framework with a fake master or a local cluster |
//! | `program` (feature `program`) | a complete scheduler binary: flags, logging, signals and standbys |
//! | [`http_api`] | error responses and CSRF protection for a scheduler's HTTP API |
//! | [`leadership`] | leader election among a framework's schedulers |
//! | [`executor`] | custom executors, for tasks that are not plain commands |
//! | [`operator`] | clients for the operator APIs |
//!
//! The SDK re-exports the crates whose types appear in its interface, such as [`tonic`] and [`axum`].
//! `docs/reference/frameworks/README.md` explains the model.
//!
//! # A complete framework
//!
//! This framework keeps three web servers running on three different agents, on any free ports. Its id is stored on the
//! masters under the name `web`, so you can kill the scheduler and restart it on any host. It learns about its tasks
//! before it receives offers, and the tasks keep running.
//!
//! ```no_run
//! use std::collections::HashMap;
//! use std::time::Duration;
//!
//! use proffer_sdk::offers::{Matcher, Strategy};
//! use proffer_sdk::proto::v1::{AgentId, FrameworkId, TaskId, TaskStatus};
//! use proffer_sdk::{Context, Demand, Framework, Offers, Options, RequestOptions, Scheduler, Task, is_over, run};
//!
//! const INSTANCES: usize = 3;
//!
//! fn server() -> Task {
//!     Task::command("web", "exec python3 -m http.server $PORT_HTTP")
//!         .cpus(0.5)
//!         .mem(64.0)
//!         .port("http")
//!         .strategy("web", Strategy::Unique)
//!         .kill_grace(Duration::from_secs(3))
//!         .long_running()
//! }
//!
//! #[derive(Default)]
//! struct Web {
//!     running: HashMap<TaskId, AgentId>,
//! }
//!
//! impl Web {
//!     fn declare_demand(&self, context: &mut Context<()>) {
//!         let missing = INSTANCES.saturating_sub(self.running.len()) as u32;
//!         let (mut demand, mut options) = (Demand::new(), RequestOptions::default());
//!         options.avoid = self.running.values().cloned().collect();
//!         demand.add_with(context.role(), server().shape(), missing, options);
//!         context.set_demand(demand);
//!     }
//! }
//!
//! impl Scheduler for Web {
//!     type Message = ();
//!
//!     async fn registered(&mut self, context: &mut Context<()>, _: &FrameworkId) {
//!         self.declare_demand(context);
//!     }
//!
//!     async fn offers(&mut self, context: &mut Context<()>, offers: Offers) {
//!         let mut matcher = Matcher::new(&offers);
//!         for agent_id in self.running.values() {
//!             matcher.running("web", agent_id);
//!         }
//!         while self.running.len() < INSTANCES && let Some(place) = matcher.place(server().shape()) {
//!             let agent_id = place.agent_id.clone();
//!             self.running.insert(context.launch(place, server()), agent_id);
//!         }
//!         self.declare_demand(context);
//!     }
//!
//!     async fn update(&mut self, context: &mut Context<()>, status: TaskStatus) {
//!         if is_over(status.state()) {
//!             self.running.remove(&status.task_id);
//!         } else if let Some(agent_id) = status.agent_id {
//!             // Perhaps a task of an earlier process.
//!             self.running.insert(status.task_id, agent_id);
//!         }
//!         self.declare_demand(context);
//!     }
//! }
//!
//! #[tokio::main]
//! async fn main() -> anyhow::Result<()> {
//!     // Tasks run as the user of this process unless `Framework::user` says otherwise; agents refuse root.
//!     let framework = Framework::new("web").failover_timeout(Duration::from_secs(3600));
//!     let masters = "10.0.0.1:5050,10.0.0.2:5050,10.0.0.3:5050".parse()?;
//!     run(Web::default(), Options::new(masters, framework).keep_id("web")).await?;
//!     Ok(())
//! }
//! ```

#![warn(missing_docs)]

pub mod agent_avoidance;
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
pub mod task;
mod tasks;
pub mod testing;
pub mod unschedulable;
pub mod upload;
pub mod wait_reason;
#[cfg(feature = "yaml")]
pub mod yaml;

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
pub use masters::{DEFAULT_PORT, InvalidMasters, LEADER_METADATA, Masters, Unreachable};
pub use messages::Sender;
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
