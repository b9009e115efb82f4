//! The program around a scheduler: arguments, logs, signals, and other processes that stand by. Needs the feature `program`.
//!
//! Of all processes with one `--name` one is active, and the others stand by. A [`Program`] says what happens when it is its turn: it
//! reads what earlier processes kept, and makes a scheduler. All else is done here:
//!
//! - [`Args`] are the flags that all scheduler programs have. A program adds its own.
//! - A process stands by until it is the active one: see [`leadership`](crate::leadership). Its control port sends whoever asks to the active process.
//! - The id of the framework is kept, so that the next process takes over the tasks. Where the framework was removed, a new one begins.
//! - SIGTERM and SIGINT end the program, and its tasks go on.
//!
//! ```no_run
//! use clap::Parser;
//! use proffer_sdk::program::{self, Program, Turn};
//! use proffer_sdk::{Context, Driver, Offers, Scheduler};
//!
//! /// Runs a framework that only says what it is offered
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
//!         tracing::info!(offers = offers.len(), "offered");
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
//!     async fn begin(&mut self, turn: &mut Turn) -> Result<(Driver<Looker>, ()), program::Error> {
//!         Ok((Driver::new(Looker, turn.options()), ()))
//!     }
//! }
//!
//! fn main() -> Result<(), program::Error> {
//!     Args::parse().program.run(LookerProgram)
//! }
//! ```
//!
//! `docs/first-framework.md` explains a whole program, which keeps facts of its own.
//!
//! A program that runs within another one, as in tests, does without arguments: [`listen`] gives a [`Standby`], and [`Standby::lead`] a [`Handle`].

mod args;
mod authorization;
mod config;
mod handle;
mod run;
mod standby;
mod term;
mod workload_help;

use std::net::SocketAddr;
use std::path::PathBuf;

pub use args::Args;
pub use config::{Config, namespace};
pub use handle::{Ended, Handle};
pub use run::{main, run, start_logging};
pub use standby::{Standby, listen};
pub use term::{LeadershipTerm, retry_while_unavailable};
pub use workload_help::workload_help;

use crate::driver::{Driver, RunError};
use crate::leadership::LeadershipError;
use crate::scheduler::Scheduler;

/// A scheduler that is ready to run, and what requests are made of it with.
pub type Start<P> = (Driver<<P as Program>::Scheduler>, <P as Program>::Remote);

/// What a process does when it is the active one of its name.
pub trait Program: Sized + Send + 'static {
    /// What decides.
    type Scheduler: Scheduler + 'static;
    /// What others in the process make requests of the scheduler with; `()` where nobody does.
    type Remote: Send + Sync + 'static;
    /// Why it cannot begin, or has ended.
    type Error: From<Error> + Send + 'static;

    /// It is this process's turn: reads what earlier ones kept, and makes the scheduler. An error ends the program.
    fn begin(&mut self, term: &mut LeadershipTerm) -> impl Future<Output = Result<Start<Self>, Self::Error>> + Send;

    /// The scheduler runs, and takes requests.
    fn begun(&mut self, _remote: &Self::Remote) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }

    /// Another process is the active one, and its control port is there; `None` while that is not known. Called again and again.
    fn stand_by(&mut self, _active: Option<&str>) {}

    /// The framework was torn down with all its tasks, at the wish of the scheduler or of [`Handle::teardown`].
    fn torn_down(_scheduler: Self::Scheduler) -> impl Future<Output = Result<(), Self::Error>> + Send {
        async { Ok(()) }
    }
}

/// Why a program did not start, or ended without being asked to.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The process lacks what every program needs.
    #[error("failed to set up the runtime")]
    Start(#[source] std::io::Error),
    /// The control port cannot be had.
    #[error("failed to listen on {address}")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: std::io::Error,
    },
    /// The address of the control port cannot be told.
    #[error("failed to write {}", .path.display())]
    AddressFile {
        /// The file that was to have it.
        path: PathBuf,
        /// Why not.
        source: std::io::Error,
    },
    /// The masters do not say which process is the active one.
    #[error("failed to elect the active scheduler")]
    Leadership(#[from] LeadershipError),
    /// The master does not want the framework.
    #[error("the scheduler cannot run")]
    Run(#[source] RunError),
    /// The framework was removed while no scheduler of it was connected, and its tasks have ended.
    #[error("the framework was removed, because no scheduler was connected for longer than the failover timeout")]
    Removed,
    /// Another process of the same name is the active one now.
    #[error("another scheduler of this name has taken over")]
    Replaced,
    /// A part of the scheduler panicked.
    #[error("the scheduler panicked")]
    Failed(#[source] tokio::task::JoinError),
}

/// The former name of [`Standby`].
#[deprecated(note = "renamed to `Standby`")]
pub type Seat<P> = Standby<P>;

/// The former name of [`LeadershipTerm`].
#[deprecated(note = "renamed to `LeadershipTerm`")]
pub type Turn = LeadershipTerm;

#[deprecated(note = "renamed to `retry_while_unavailable`")]
pub use retry_while_unavailable as insist;
