//! The framework that runs streaming jobs: [`run`] starts it within a process, [`main_with`] is the program around it.
//!
//! | module | what it holds |
//! |---|---|
//! | [`spec`], [`script`] | pure: what users write, and whether it can be carried out |
//! | [`record`] | pure: what is kept of a job |
//! | [`job`], [`failures`], [`scaling`] | pure: what has to happen next to a job |
//! | [`silence`], [`shortfall`] | pure: agents that are left out for a while; why a job finds no places |
//! | `task_updates`, `worker` | what an update means; the tasks of workers, and how worker 0 is asked |
//! | `framework`, `launching`, `attend`, `change` | shell: the loop on the SDK |
//! | `cleanup` | shell: tasks that end the transactions of cancelled and failed jobs |
//! | `permissions`, `roles` | shell: authorization of changes; the roles of the framework |
//! | `store`, `follow` | shell: what survives the process, also where masters lose it, and what workers write beside it |
//! | [`catalogue`] | what runs where, as others see it |
//! | `subjects` | what the masters are told, for the web pages |
//! | `seat`, `program` | shell: what happens at a turn; arguments |

pub mod catalogue;
mod change;
mod cleanup;
mod event_loop;
pub mod failures;
mod http_api;
pub mod job;
mod launching;
mod metrics;
mod monitors;
mod permissions;
mod program;
pub mod record;
mod redact;
mod reports;
mod roles;
pub mod scaling;
pub mod script;
mod seat;
pub mod shortfall;
pub mod silence;
pub mod spec;
mod store;
mod subjects;
mod supervision;
mod task_updates;
mod worker;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use proffer_sdk::proto::Rejection;
use proffer_sdk::{Masters, RunError, program as shell};

pub use self::catalogue::{Catalogue, JobStatus};
pub use self::change::{Accepted, Change, ChangeError};
pub use self::job::JobPhase;
pub(crate) use self::permissions::Refusal;
pub use self::program::{Args, main_with};
pub use self::record::Outcome;
pub use self::seat::{Handle, HasEnded, Remote, Standby, StreamingProgram, listen};
pub use self::spec::JobSpec;
pub use self::store::StoreError;
pub use self::worker::{AskError, Contact};

/// The name of the framework unless it is given another one.
pub const NAME: &str = "streaming";

/// Where snapshots are unless a job or the scheduler says otherwise.
pub const STORE: &str = "/var/tmp/proffer-streams";

/// What a scheduler of jobs needs to know.
#[derive(Clone, Debug)]
pub struct Config {
    /// The masters of the cluster.
    pub masters: Masters,
    /// The name of the framework; the masters keep its state under `streaming/<name>`.
    pub name: String,
    /// The role of jobs that name none, unless their caller has only one role.
    pub role: String,
    /// The user as whom workers run unless their job names one; the user of this process where absent.
    pub user: Option<String>,
    /// How long workers outlive their scheduler.
    pub failover_timeout: Duration,
    /// Where the control port listens.
    pub control: SocketAddr,
    /// Where the snapshots are of jobs that do not say.
    pub store: String,
    /// The program that the workers of SQL jobs run, with its arguments; it is to be on every agent.
    pub worker: Vec<String>,
}

impl Config {
    /// The defaults, with a control port that the kernel chooses, on this host alone. Workers run the program of this process.
    pub fn new(masters: Masters) -> Self {
        let program = std::env::current_exe().unwrap_or_else(|_| PathBuf::from("proffer"));
        Self {
            masters,
            name: NAME.to_owned(),
            role: "*".to_owned(),
            user: None,
            failover_timeout: Duration::from_secs(7 * 24 * 3600),
            control: SocketAddr::from(([127, 0, 0, 1], 0)),
            store: STORE.to_owned(),
            worker: worker::command(&program),
        }
    }

    /// The namespace of the masters' state in which everything is kept.
    pub fn namespace(&self) -> String {
        shell::namespace("streaming/", &self.name)
    }

    /// What the shell around the scheduler needs to know of it.
    fn program(&self) -> shell::Config {
        let mut config = shell::Config::new(self.masters.clone(), &self.name);
        config.role.clone_from(&self.role);
        config.user.clone_from(&self.user);
        config.failover_timeout = self.failover_timeout;
        config.control = self.control;
        config.namespace = self.namespace();
        config.is_shared = true;
        config
    }
}

/// Why a scheduler did not start, or ended without being asked to.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// What survives cannot be kept, or found.
    #[error("cannot read the state of an earlier scheduler")]
    Store(#[from] StoreError),
    /// Something in the configuration is not accepted.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The control port cannot be had.
    #[error("cannot listen at {address}")]
    Listen {
        /// Where.
        address: SocketAddr,
        /// Why not.
        source: std::io::Error,
    },
    /// The master does not want it.
    #[error("the scheduler cannot run")]
    Run(#[source] RunError),
    /// Another scheduler of the same name is the active one now.
    #[error("another scheduler of this name has taken over")]
    Replaced,
    /// A part of the scheduler panicked.
    #[error("the scheduler failed")]
    Failed(#[source] tokio::task::JoinError),
    /// The program cannot start, or has ended, for another reason.
    #[error(transparent)]
    Program(shell::Error),
}

impl From<shell::Error> for Error {
    fn from(error: shell::Error) -> Self {
        match error {
            shell::Error::Listen { address, source } => Error::Listen { address, source },
            shell::Error::Run(error) => Error::Run(error),
            shell::Error::Replaced => Error::Replaced,
            shell::Error::Failed(error) => Error::Failed(error),
            other => Error::Program(other),
        }
    }
}

/// Starts a scheduler. It first waits until a master leads, and until no other scheduler of its name is the active one.
///
/// # Errors
/// The control port cannot be had, or the masters keep no state.
pub async fn run(config: Config) -> Result<Handle, Error> {
    listen(config).await?.lead().await
}
