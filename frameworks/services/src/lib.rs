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
//! | [`versions`] | pure: what was wanted when, and where one can go back to |
//! | [`plan`] | pure: which instances are missing, which tasks have to end, when to look again |
//! | [`placement`] | pure: which agent an instance goes to, and what the master is told so that it offers that |
//! | [`preview`] | pure: what a change would do, and where instances would go |
//! | `scheduler` | shell: the loop on the SDK, the message of a task, the meaning of an update |
//! | [`store`] | shell: what survives the process |
//! | [`catalogue`] | what runs where, for others |
//! | [`dns`] | the DNS server: the pure `dns::zone` and `dns::message`, and their shell |
//! | [`discovery`] | shell: how clients find instances, with the pure `discovery::directory` |
//! | [`render`] | for clients: files, such as those of proxies, that follow the directory |
//! | `subjects` | what the masters are told, for the web pages |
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
mod refusal;
pub mod render;
mod scheduler;
mod seat;
pub mod spec;
pub mod store;
mod subjects;
pub mod template;
pub mod versions;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use proffer_proto::{Rejection, utc};
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{CallError, Masters, RunError, Sender, program as shell};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

pub use catalogue::{Catalogue, Endpoint, ServiceStatus};
pub use discovery::Directory;
pub use dns::DnsConfig;
pub use preview::Preview;
pub use program::{Args, main_with};
pub use scheduler::{Accepted, ChangeError};
pub use seat::{Handle, Seat, ServicesProgram, listen};
pub use spec::ServiceSpec;
pub use store::{Namespace, Place, StoreError};

use scheduler::{Message, Request};
use versions::{Change, Versions};

/// What a scheduler of services needs to know.
#[derive(Clone, Debug)]
pub struct Config {
    /// The masters of the cluster.
    pub masters: Masters,
    /// Where the scheduler keeps what is to survive it.
    pub state: Place,
    /// The name of the framework.
    pub name: String,
    /// Its role.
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

/// Why a request was not carried out.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// It asks for something invalid.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    /// The change was not made.
    #[error(transparent)]
    Change(ChangeError),
    /// What it asks for could not be kept.
    #[error("cannot save the request")]
    Store(#[from] StoreError),
    /// The masters were asked and did not answer.
    #[error("cannot ask the masters")]
    Masters(#[from] CallError),
    /// The scheduler has ended.
    #[error("the scheduler has ended")]
    Ended,
}

impl From<ChangeError> for RequestError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::Rejected(rejection) => Self::Rejected(rejection),
            other => Self::Change(other),
        }
    }
}

/// Makes requests of a running scheduler. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Remote {
    sender: Sender<Message>,
    catalogue: watch::Receiver<Catalogue>,
    directory: watch::Receiver<discovery::Known>,
    masters: Masters,
    role: String,
    asked: Arc<Asked>,
}

/// What the masters said of the cluster last, for those who ask what instances wait for again and again.
#[derive(Debug, Default)]
pub(crate) struct Asked(tokio::sync::Mutex<Option<(Instant, Arc<preview::Cluster>)>>);

/// How long the masters may take to say what instances wait for.
const ANSWER: Duration = Duration::from_secs(3);

impl Remote {
    /// Makes or changes a service.
    pub async fn put(&self, spec: ServiceSpec) -> Result<Accepted, RequestError> {
        let id = spec.id.clone();
        self.change(&id, Change::Spec(Box::new(spec)), None).await
    }

    /// Changes a service; where a version is expected, only if it has that one. 0 is the version of a service that is not
    /// there.
    pub async fn change(&self, id: &str, change: Change, expected: Option<u64>) -> Result<Accepted, RequestError> {
        self.change_by(None, id, change, expected).await
    }

    /// The same for somebody, whom the versions of the service name.
    pub async fn change_by(
        &self,
        author: Option<String>,
        id: &str,
        change: Change,
        expected: Option<u64>,
    ) -> Result<Accepted, RequestError> {
        if let Change::Spec(spec) = &change {
            spec.validate()?;
        }
        let (answer, answered) = oneshot::channel();
        let request = Request {
            id: id.to_owned(),
            change,
            expected,
            author,
        };
        self.sender
            .send(Message::Change(request, answer))
            .map_err(|_| RequestError::Ended)?;
        Ok(answered.await.map_err(|_| RequestError::Ended)??)
    }

    /// Says what a specification would do, and where new instances would go as things are now.
    pub async fn preview(&self, spec: &ServiceSpec) -> Result<Preview, RequestError> {
        spec.validate()?;
        scheduler::validate_role(spec, &self.role)?;
        let versions = self.versions(&spec.id).await?;
        if let Some(versions) = &versions {
            spec::marathon::same_application(&versions.current.spec, spec)?;
        }
        let mut operator = OperatorClient::new(self.masters.clone());
        let cluster = preview::Cluster {
            // Masters of older versions do not know of loans.
            loans: operator.get_loans().await.map(|loans| loans.agents).unwrap_or_default(),
            ..ask(&mut operator).await?
        };
        let catalogue = self.catalogue.borrow();
        Ok(preview::preview(
            versions.as_ref(),
            spec,
            &catalogue,
            &cluster,
            &self.role,
        ))
    }

    /// One service, with what its instances wait for that are not ready.
    pub async fn explained(&self, id: &str) -> Option<ServiceStatus> {
        let catalogue = self.catalogue();
        let mut status = catalogue.services.get(id)?.clone();
        let now = utc::now();
        let now = u64::try_from(now.as_millis()).unwrap_or_default();
        let cluster = match preview::needs_masters(&status, now) {
            true => self.cluster().await,
            false => Some(Arc::default()),
        };
        if let Some(outage) = &status.outage {
            let waits = format!(
                "{} of {} agents with instances are silent: replacements wait for them",
                outage.silent, outage.agents
            );
            let missing = status.instances.iter_mut().filter(|one| !one.ready || one.silent);
            missing.for_each(|instance| instance.waits_for = Some(waits.clone()));
        } else if let Some(cluster) = cluster {
            let mut waits = preview::waits(&status, &catalogue, &cluster, &self.role, now);
            for instance in &mut status.instances {
                instance.waits_for = waits.remove(&instance.index);
            }
        }
        Some(status)
    }

    /// What the masters say of the cluster, or said a moment ago.
    async fn cluster(&self) -> Option<Arc<preview::Cluster>> {
        let mut asked = self.asked.0.lock().await;
        if let Some((until, cluster)) = &*asked
            && Instant::now() < *until
        {
            return Some(cluster.clone());
        }
        let mut operator = OperatorClient::new(self.masters.clone()).timeout(ANSWER);
        match ask(&mut operator).await {
            Ok(cluster) => {
                let cluster = Arc::new(cluster);
                let until = Instant::now() + scheduler::poll_interval(cluster.agents.len());
                *asked = Some((until, cluster.clone()));
                Some(cluster)
            }
            Err(error) => {
                tracing::debug!(%error, "it is not known what instances wait for");
                None
            }
        }
    }

    /// What is remembered of a service.
    pub async fn versions(&self, id: &str) -> Result<Option<Versions>, RequestError> {
        let (answer, answered) = oneshot::channel();
        self.sender
            .send(Message::Versions(id.to_owned(), answer))
            .map_err(|_| RequestError::Ended)?;
        answered.await.map_err(|_| RequestError::Ended)
    }

    /// Ends a service. Tells whether it was there; its instances take their time to end.
    pub async fn remove(&self, id: &str) -> Result<bool, RequestError> {
        let (answer, answered) = oneshot::channel();
        self.sender
            .send(Message::Remove(id.to_owned(), answer))
            .map_err(|_| RequestError::Ended)?;
        Ok(answered.await.map_err(|_| RequestError::Ended)??)
    }

    /// The catalogue as it is now.
    pub fn catalogue(&self) -> Catalogue {
        self.catalogue.borrow().clone()
    }

    /// The catalogue as it changes.
    pub fn watch(&self) -> watch::Receiver<Catalogue> {
        self.catalogue.clone()
    }

    /// What finders of instances are told, as it changes; nothing before it is known.
    pub fn directory(&self) -> watch::Receiver<Option<Arc<Directory>>> {
        self.directory.clone()
    }

    /// Waits until the catalogue is as wanted; fails when the scheduler ends before.
    pub async fn wait_for(&self, wanted: impl FnMut(&Catalogue) -> bool) -> Result<Catalogue, RequestError> {
        let mut catalogue = self.catalogue.clone();
        let found = catalogue.wait_for(wanted).await.map_err(|_| RequestError::Ended)?;
        Ok(found.clone())
    }
}

async fn ask(operator: &mut OperatorClient) -> Result<preview::Cluster, CallError> {
    Ok(preview::Cluster {
        agents: operator.get_agents().await?.agents,
        quota: operator.get_quota().await?,
        loans: Vec::new(),
    })
}

/// Starts a scheduler. It looks for the leading master from then on; requests may be made at once. Where the masters keep
/// what survives, it first waits until one leads, and until no other scheduler of its name is the active one.
pub async fn run(config: Config) -> Result<Handle, Error> {
    listen(config).await?.lead().await
}
