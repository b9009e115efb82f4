//! The bundled framework for services: keeps a number of instances of a command running.
//!
//! [`run`] starts the scheduler within a process and returns a [`Handle`]. [`main_with`] is the program around it.
//! *Pure* modules decide: time and chance are arguments, and they read and write nothing. The *shell* is an ordinary
//! scheduler on the SDK, which carries out what was decided.
//!
//! | module | what it holds |
//! |---|---|
//! | [`machine`] | pure: where an instance runs |
//! | [`spec`] | pure: what users write, a file for each part, and its JSON schema |
//! | [`template`] | pure: what an instance is told about itself and the others |
//! | [`proxy_labels`] | pure: the host names and listeners that labels claim, and which claim came first |
//! | [`versions`] | pure: what was wanted when, and where one can go back to |
//! | [`plan`] | pure: which instances are missing, which tasks have to end, when to look again |
//! | [`placement`] | pure: which agent an instance goes to, and what the master is told so that it offers that |
//! | [`preview`] | pure: what a change would do, and where instances would go |
//! | `scheduler` | shell: the loop on the SDK, the message of a task, the meaning of an update |
//! | [`store`] | shell: what survives the process |
//! | [`catalogue`] | what runs where, for others |
//! | `visibility` | pure: what a caller may see of the catalogue and of versions |
//! | [`dns`] | the DNS server: the pure `dns::zone` and `dns::message`, and their shell |
//! | [`discovery`] | shell: how clients find instances, with the pure `discovery::directory` |
//! | [`render`] | for clients: files, such as those of proxies, that follow the directory |
//! | `subjects` | what the masters are told, for the web pages |
//! | `remote` | shell: requests to a running scheduler, on behalf of a caller |
//! | `control`, `refusal` | shell: the HTTP API |
//! | `seat` | shell: what a scheduler does when it is active, and while another one is |
//! | `program` | shell: arguments |

pub mod catalogue;
mod control;
pub mod discovery;
pub mod dns;
#[cfg(test)]
#[path = "../../../tests/imports.rs"]
mod imports;
pub mod machine;
mod metrics;
pub mod placement;
pub mod plan;
pub mod preview;
mod program;
pub mod proxy_labels;
mod refusal;
mod remote;
pub mod render;
mod scheduler;
mod seat;
pub mod spec;
pub mod store;
mod subjects;
pub mod template;
pub mod versions;
mod visibility;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_sdk::{Masters, RunError, program as shell};

pub use catalogue::{Catalogue, Endpoint, ServiceStatus};
pub use discovery::Directory;
pub use dns::DnsConfig;
pub use preview::Preview;
pub use program::{Args, main_with};
pub use remote::{Remote, RequestError};
pub use scheduler::{Accepted, ChangeError};
pub use seat::{Handle, Seat, ServicesProgram, listen};
pub use spec::ServiceSpec;
pub use store::{Namespace, Place, StoreError};

/// What a scheduler of services needs to know.
#[derive(Clone, Debug)]
pub struct Config {
    /// The masters of the cluster.
    pub masters: Masters,
    /// Where the scheduler keeps what is to survive it.
    pub state: Place,
    /// The name of the framework.
    pub name: String,
    /// The role of services that name none.
    pub role: String,
    /// The user as whom instances run unless their service names one; the user of this process where absent.
    pub user: Option<String>,
    /// How long instances outlive their scheduler.
    pub failover_timeout: Duration,
    /// Where the control port listens.
    pub control: SocketAddr,
    /// The DNS server, where there is to be one.
    pub dns: Option<DnsConfig>,
    /// Whether other hosts may find instances without a credential in a closed cluster, as this one may.
    pub open_discovery: bool,
}

impl Config {
    /// The defaults, with what survives in a directory: a control port that the kernel chooses, on this host alone.
    pub fn new(masters: Masters, state_dir: impl Into<PathBuf>) -> Self {
        Self::kept(masters, Place::Directory(state_dir.into()))
    }

    /// The same with what survives kept by the masters, under the framework's name.
    pub fn replicated(masters: Masters, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::kept(masters, Place::Masters(shell::namespace("services/", name).into()))
        }
    }

    /// What the shell around the scheduler needs to know of it.
    fn program(&self) -> shell::Config {
        let mut config = shell::Config::new(self.masters.clone(), &self.name);
        config.role.clone_from(&self.role);
        config.user.clone_from(&self.user);
        config.failover_timeout = self.failover_timeout;
        config.control = self.control;
        config.is_shared = true;
        config.opens_to_hosts = self.open_discovery;
        match &self.state {
            Place::Directory(_) => config.takes_turns = false,
            Place::Masters(namespace) => config.namespace = namespace.to_string(),
        }
        config
    }

    fn kept(masters: Masters, state: Place) -> Self {
        Self {
            masters,
            state,
            name: "services".to_owned(),
            role: "*".to_owned(),
            user: None,
            failover_timeout: Duration::from_secs(7 * 24 * 3600),
            control: SocketAddr::from(([127, 0, 0, 1], 0)),
            dns: None,
            open_discovery: false,
        }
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
    /// A service that the scheduler was to begin with was not made.
    #[error(transparent)]
    Request(#[from] RequestError),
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

/// Starts a scheduler. It looks for the leading master from then on; requests may be made at once. Where the masters keep
/// what survives, it first waits until one leads, and until no other scheduler of its name is the active one.
pub async fn run(config: Config) -> Result<Handle, Error> {
    listen(config).await?.lead().await
}
