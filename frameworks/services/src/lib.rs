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

use std::path::PathBuf;

use proffer_proto::Rejection;
use proffer_sdk::{Masters, program as shell};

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
    /// The settings that all schedulers share. The role and user are defaults for services.
    pub program: shell::Config,
    /// The location of the persistent state.
    pub state: Place,
    /// The DNS server, if enabled.
    pub dns: Option<DnsConfig>,
}

impl Config {
    /// The default configuration, with the state in a local directory.
    pub fn new(masters: Masters, state_dir: impl Into<PathBuf>) -> Self {
        Self::with_state(
            shell::Config::new(masters, "services"),
            Place::Directory(state_dir.into()),
        )
    }

    /// The default configuration, with the state stored by the masters under the framework's name.
    pub fn replicated(masters: Masters, name: &str) -> Self {
        Self::with_state(shell::Config::new(masters, name), Place::replicated(name))
    }

    fn with_state(mut program: shell::Config, state: Place) -> Self {
        program.is_shared = true;
        match &state {
            Place::Directory(_) => program.takes_turns = false,
            Place::Masters(namespace) => program.namespace = namespace.to_string(),
        }
        Self {
            program,
            state,
            dns: None,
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
    /// The scheduler process failed to start, or stopped unexpectedly.
    #[error(transparent)]
    Program(#[from] shell::Error),
}

/// Starts a scheduler. It looks for the leading master from then on; requests may be made at once. Where the masters keep
/// what survives, it first waits until one leads, and until no other scheduler of its name is the active one.
pub async fn run(config: Config) -> Result<Handle, Error> {
    listen(config).await?.lead().await
}
