//! The bundled framework for long-running services: keeps the desired number of instances of each service running.
//!
//! [`run`] starts the scheduler in the current process and returns a [`Handle`]. [`main_with`] is the entry point of
//! the program. *Pure* modules make the decisions: they do no I/O, and take the time and random seeds as arguments. The
//! rest is an ordinary SDK scheduler that carries the decisions out.
//!
//! | module | contents |
//! |---|---|
//! | [`agent_metadata`] | pure: the host name and attributes of an agent |
//! | [`spec`] | pure: the service specification, its validation and its JSON schema |
//! | [`placeholders`] | pure: `{{name}}` placeholders in commands, variables and files |
//! | [`generated`] | random values that a service keeps, such as passwords |
//! | [`proxy_labels`] | pure: the host names and listeners that labels claim, and the order of claims |
//! | [`claims`] | pure: the roles that hold host names, listeners, service names and fixed ports |
//! | [`versions`] | pure: version history and rollback |
//! | [`diff`] | pure: the comparison of two specifications |
//! | [`per_agent`] | pure: the assignment of instance indices to agents for `instances: per-agent` |
//! | [`autoscaler`] | pure: the number of instances that a load calls for |
//! | [`plan`] | pure: the reconciliation state machine: launches, kills, restarts and rolling updates |
//! | [`placement`] | pure: the choice of an agent |
//! | [`inventory`] | pure: the volumes that agents have, and their comparison with the scheduler's records |
//! | `fit` | pure: whether instances could fit in an idle cluster |
//! | [`preview`] | pure: the dry run of a change |
//! | `scheduler` | the SDK event loop: offers, task updates and change requests |
//! | [`store`] | persistent state |
//! | [`catalogue`] | the status of all services and instances |
//! | `visibility` | pure: filters the catalogue and versions by the caller's permissions |
//! | [`dns`] | the DNS server |
//! | [`discovery`] | the directory of instance addresses |
//! | [`proxy_config`] | client side: generates proxy configurations and other files from the directory |
//! | `web_ui` | the data that the masters' web UI shows |
//! | `remote` | a handle for requests to a running scheduler |
//! | `http_api` | the HTTP API |
//! | `startup` | activation and standby |
//! | `program` | command-line arguments |

mod action_locks;
pub mod agent_metadata;
pub mod autoscaler;
pub mod catalogue;
pub mod claims;
pub mod diff;
pub mod discovery;
pub mod dns;
mod fit;
pub mod generated;
mod http_api;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod inventory;
mod metrics;
pub mod per_agent;
pub mod placeholders;
pub mod placement;
pub mod plan;
mod platform;
pub mod preview;
mod program;
mod prometheus_labels;
pub mod proxy_config;
pub mod proxy_labels;
mod remote;
mod scheduler;
pub mod spec;
mod startup;
pub mod store;
mod tracked_map;
pub mod versions;
mod visibility;
mod web_ui;

use std::path::PathBuf;

use proffer_proto::Rejection;
use proffer_sdk::{Masters, program as shell};

pub use catalogue::{Catalogue, Endpoint, ServiceStatus};
pub use discovery::Directory;
pub use dns::DnsConfig;
pub use preview::Preview;
pub use proffer_sdk::internal::RequestError;
pub use program::{Args, main_with};
pub use remote::Remote;
pub use scheduler::{Accepted, InstanceAccepted, InstanceChange};
pub use spec::ServiceSpec;
pub use startup::{Handle, ServicesProgram, Standby, listen};
pub use store::{Namespace, StateLocation, StoreError};

/// The configuration of the services scheduler.
#[derive(Clone, Debug)]
pub struct Config {
    /// The settings that all schedulers share. The role and user are defaults for services.
    pub program: shell::Config,
    /// The location of the persistent state.
    pub state: StateLocation,
    /// The DNS server, if enabled.
    pub dns: Option<DnsConfig>,
}

impl Config {
    /// The default configuration, with the state in a local directory.
    pub fn new(masters: Masters, state_dir: impl Into<PathBuf>) -> Self {
        Self::with_state(
            shell::Config::new(masters, "services"),
            StateLocation::Directory(state_dir.into()),
        )
    }

    /// The default configuration, with the state stored by the masters under the framework's name.
    pub fn replicated(masters: Masters, name: &str) -> Self {
        Self::with_state(shell::Config::new(masters, name), StateLocation::replicated(name))
    }

    fn with_state(mut program: shell::Config, state: StateLocation) -> Self {
        program.is_shared = true;
        match &state {
            StateLocation::Directory(_) => program.takes_turns = false,
            StateLocation::Masters(namespace) => program.namespace = namespace.to_string(),
        }
        Self {
            program,
            state,
            dns: None,
        }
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
    /// An initial service could not be created.
    #[error(transparent)]
    Request(#[from] RequestError),
    /// The scheduler process failed to start, or stopped unexpectedly.
    #[error(transparent)]
    Program(#[from] shell::Error),
}

/// Starts a scheduler, which accepts requests at once and connects to the leading master in the background. If the
/// masters store the state, this first waits for a leading master, and until no other scheduler with the same name is
/// active.
pub async fn run(config: Config) -> Result<Handle, Error> {
    listen(config).await?.lead().await
}
