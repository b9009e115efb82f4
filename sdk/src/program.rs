//! A complete scheduler binary: flags, logging, signals and standbys. Requires the feature `program`.
//!
//! Of all processes with the same `--name`, one is active and the others are standbys. Each serves an HTTP API on its
//! *control port*. A [`Program`] defines what a process does when it is elected: it loads the stored state and creates
//! a scheduler. This module does the rest:
//!
//! - [`Args`] defines the flags common to all schedulers. A program can add its own.
//! - A process waits on standby until it is elected, and its control port redirects to the active process. See
//!   [`leadership`](crate::leadership).
//! - The framework id is stored, so that the next process takes over the tasks. If the framework was removed, a new one
//!   is registered.
//! - The control port also serves TLS, with a certificate from the masters.
//! - SIGTERM and SIGINT stop the program and leave its tasks running.
//!
//! ```no_run
//! use proffer_sdk::clap::{self, Parser};
//! use proffer_sdk::program::{self, Program, LeadershipTerm};
//! use proffer_sdk::{Context, Driver, Offers, Scheduler};
//!
//! /// Runs a framework that counts its offers
//! #[derive(Parser)]
//! #[command(name = "looker", version)]
//! struct Args {
//!     #[command(flatten)]
//!     program: program::Args,
//! }
//!
//! struct Looker;
//!
//! impl Scheduler for Looker {
//!     type Message = ();
//!
//!     async fn offers(&mut self, _: &mut Context<()>, offers: Offers) {
//!         println!("{} offers", offers.len());
//!     }
//! }
//!
//! struct LookerProgram;
//!
//! impl Program for LookerProgram {
//!     type Scheduler = Looker;
//!     type Remote = ();
//!     type Error = program::Error;
//!
//!     async fn begin(&mut self, term: &mut LeadershipTerm) -> Result<(Driver<Looker>, ()), program::Error> {
//!         Ok((Driver::new(Looker, term.options()), ()))
//!     }
//! }
//!
//! fn main() -> Result<(), program::Error> {
//!     Args::parse().program.run(LookerProgram)
//! }
//! ```
//!
//! `docs/guides/write-a-framework.md` walks through a complete program with its own state.
//!
//! To embed a program in another one, such as a test, skip the flags: [`listen`] returns a [`Standby`], and
//! [`Standby::lead`] returns a [`Handle`].

mod args;
mod audit;
mod authorization;
mod config;
mod control_tls;
mod handle;
mod heartbeat;
mod peer_user;
mod request_limits;
mod run;
mod standby;
mod term;
mod workload_help;

use std::net::SocketAddr;
use std::path::PathBuf;

pub use args::Args;
pub use config::{AllowPlaintext, Config, namespace};
pub use handle::{Ended, Handle};
pub use run::{main, run, start_logging};
pub use standby::{Standby, listen};
pub use term::{LeadershipTerm, retry_while_unavailable};
pub use workload_help::workload_help;

#[allow(deprecated)]
pub use crate::deprecated::{Seat, Turn, insist};
use crate::driver::{Driver, RunError};
use crate::leadership::LeadershipError;
use crate::masters::DifferentClusters;
use crate::scheduler::Scheduler;

/// A scheduler that is ready to run, and the handle for sending requests to it.
pub type Start<P> = (Driver<<P as Program>::Scheduler>, <P as Program>::Remote);

/// The hooks that a scheduler program implements.
pub trait Program: Sized + Send + 'static {
    /// The scheduler.
    type Scheduler: Scheduler + 'static;
    /// A handle through which the rest of the process talks to the scheduler, or `()` if none is needed.
    type Remote: Send + Sync + 'static;
    /// The program's error type.
    type Error: From<Error> + Send + 'static;

    /// Called when this process is elected. Loads the stored state and creates the scheduler. An error ends the
    /// program.
    ///
    /// It may take any time, and may block: another thread renews the lease meanwhile. If the lease is lost all the
    /// same, the result is dropped and the process returns to standby.
    fn begin(&mut self, term: &mut LeadershipTerm) -> impl Future<Output = Result<Start<Self>, Self::Error>> + Send;

    /// Called once the scheduler is running and accepts requests.
    fn begun(&mut self, _remote: &Self::Remote) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }

    /// Called repeatedly while on standby, with the active process's control address if it is known.
    fn stand_by(&mut self, _active: Option<&str>) {}

    /// Called after the framework and its tasks were torn down, by the scheduler or by [`Handle::teardown`].
    fn torn_down(_scheduler: Self::Scheduler) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }
}

/// The reason that a program failed to start or ended unexpectedly.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The runtime could not be set up.
    #[error("failed to set up the async runtime or the signal handlers")]
    Start(#[source] std::io::Error),
    /// The control port could not be bound.
    #[error("failed to listen on {address}")]
    Listen {
        /// The address of the control port.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The address file could not be written.
    #[error("failed to write {}", .path.display())]
    AddressFile {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        source: std::io::Error,
    },
    /// The list of masters names two clusters.
    #[error(transparent)]
    DifferentClusters(DifferentClusters),
    /// The leader election failed.
    #[error("failed to elect the active scheduler")]
    Leadership(#[from] LeadershipError),
    /// The master rejected or ended the subscription.
    #[error("failed to run the scheduler")]
    Run(#[source] RunError),
    /// The framework and its tasks were removed while no scheduler was connected.
    #[error("the framework was removed, because no scheduler was connected for longer than the failover timeout")]
    Removed,
    /// Another process with the same name has taken over.
    #[error("another scheduler of this name has taken over")]
    Replaced,
    /// The scheduler panicked.
    #[error("the scheduler panicked")]
    Failed(#[source] tokio::task::JoinError),
}
