//! The streaming scheduler. [`run`] starts it in the current process, and [`main_with`] is the entry point of the
//! program. A *pure* module does no I/O. Worker 0 of a job reports the status of the whole job.
//!
//! | module | contents |
//! |---|---|
//! | [`spec`], `definition`, `worker_options`, [`script`] | pure: the job specification and its validation |
//! | [`record`], `stored_job` | pure: the persistent record of a job |
//! | `lineage`, `review` | pure: the scripts that wrote a job's snapshots; the effect of a change on its state |
//! | [`job`], [`failures`], [`scaling`] | pure: the job state machine, restarts and autoscaling |
//! | `placement` | pure: the choice of offers, and the agents to avoid |
//! | `task_updates`, `worker` | status updates; worker tasks and the client of worker 0 |
//! | `event_loop`, `launching`, `supervision`, `monitors` | the SDK event loop and its Tokio tasks |
//! | `request`, `change` | a request to change a job, and its released form |
//! | `control`, `draft`, `rollback` | the path of a change; pure: its result; the return from a failed one |
//! | `admission`, `connector_changes`, `state_size` | the checks of a change, while the old version runs |
//! | `demand`, `wait_reasons` | gang requests and held offers; the reasons why jobs wait |
//! | `cleanup` | tasks that end the transactions of cancelled and failed jobs |
//! | `permissions`, `shares`, `redact` | authorization, the teams' shares, and redaction |
//! | `store` | persistent state |
//! | [`catalogue`], `http_api`, `metrics` | the status of all jobs, and the HTTP API |
//! | `web_ui`, `audit_events` | the data that the masters' web UI and `proffer events` show |
//! | `startup`, `program` | activation and standby; command-line arguments |
//! | `aliases` | clear names for released variants and fields |
//! | [`silence`], [`shortfall`] | deprecated |

mod admission;
mod aliases;
mod audit_events;
pub mod catalogue;
mod change;
mod cleanup;
mod connector_changes;
mod control;
mod definition;
mod demand;
mod draft;
mod event_loop;
pub mod failures;
mod http_api;
pub mod job;
mod launching;
mod lineage;
mod metrics;
mod monitors;
mod permissions;
mod placement;
mod program;
pub mod record;
mod redact;
mod releases;
mod request;
mod response;
mod restores;
mod review;
mod rollback;
pub mod scaling;
pub mod script;
mod shares;
pub mod shortfall;
pub mod silence;
pub mod spec;
mod startup;
mod state_host;
mod state_size;
mod store;
mod stored_job;
mod supervision;
mod task_updates;
mod wait_reasons;
mod web_ui;
mod worker;
mod worker_connection;
mod worker_options;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use proffer_sdk::proto::Rejection;
use proffer_sdk::{Masters, RunError, program as shell};

pub use self::catalogue::{Catalogue, JobStatus};
pub use self::change::{Accepted, Change, ChangeError};
pub use self::definition::JobDefinition;
pub use self::job::JobPhase;
pub use self::program::{Args, main_with};
pub use self::record::Outcome;
pub use self::response::JobResponse;
pub use self::spec::JobSpec;
pub use self::startup::{Handle, Remote, SchedulerStopped, Standby, StreamingProgram, listen};
pub use self::store::StoreError;
pub use self::worker::{AskError, WorkerClient};
#[allow(deprecated)]
pub use crate::deprecated::{Contact, HasEnded};

/// The default framework name.
pub const NAME: &str = "streaming";

/// The default snapshot store.
pub const STORE: &str = "/var/tmp/proffer-streams";

/// The configuration of the streaming scheduler.
#[derive(Clone, Debug)]
pub struct Config {
    /// The masters of the cluster.
    pub masters: Masters,
    /// The framework name. The masters store its state under `streaming/<name>`.
    pub name: String,
    /// The default role for jobs, unless the caller has only one role.
    pub role: String,
    /// The default Unix user for workers; this process's user if `None`.
    pub user: Option<String>,
    /// The time for which workers keep running without a scheduler.
    pub failover_timeout: Duration,
    /// The address of the control port.
    pub control: SocketAddr,
    /// The default snapshot store for jobs.
    pub store: String,
    /// The command line of SQL workers. The program must exist on every agent.
    pub worker: Vec<String>,
}

impl Config {
    /// The default configuration, with a loopback control port that the kernel chooses. Workers run this process's
    /// executable.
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

    /// The scheduler's namespace in the masters' state.
    pub fn namespace(&self) -> String {
        shell::namespace("streaming/", &self.name)
    }

    /// The settings that all schedulers share.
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

/// A failure to start, or an unexpected stop.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The persistent state could not be read or written.
    #[error("failed to load the scheduler's stored state")]
    Store(#[from] StoreError),
    /// The configuration is invalid.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The control port could not be bound.
    #[error("failed to listen at {address}")]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The cause.
        source: std::io::Error,
    },
    /// The master rejected the framework.
    #[error("failed to run the scheduler")]
    Run(#[source] RunError),
    /// Another scheduler with the same name is now active.
    #[error("another scheduler with this name has taken over")]
    Replaced,
    /// A part of the scheduler panicked.
    #[error("the scheduler panicked")]
    Failed(#[source] tokio::task::JoinError),
    /// Another failure of the scheduler process.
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

/// Starts a scheduler. It first waits for a leading master, and until no other scheduler with the same name is active.
///
/// # Errors
/// The control port cannot be bound, or the masters' state is unavailable.
pub async fn run(config: Config) -> Result<Handle, Error> {
    listen(config).await?.lead().await
}
