//! Requests to a running scheduler, on behalf of a caller.

use std::sync::Arc;
use std::time::Duration;

use proffer_proto::Rejection;
use proffer_proto::permissions::ALL;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{Asker, CallError, Masters, Sender};
use proffer_units::unix_time;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;

use crate::catalogue::{Catalogue, ServiceStatus};
use crate::discovery::{self, Directory};
use crate::preview::{self, Preview, Scope};
use crate::scheduler::{self, Accepted, ChangeError, Message, Request};
use crate::spec::ServiceSpec;
use crate::store::StoreError;
use crate::versions::{Change, Versions};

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
    directory: watch::Receiver<discovery::LatestDirectory>,
    masters: Masters,
    role: String,
    asked: Arc<Asked>,
    /// The caller whose permissions limit every request.
    asker: Asker,
}

/// What the masters said of the cluster last, for those who ask what instances wait for again and again.
#[derive(Debug, Default)]
struct Asked(tokio::sync::Mutex<Option<(Instant, Arc<preview::Cluster>)>>);

/// How long the masters may take to say what instances wait for.
const ANSWER: Duration = Duration::from_secs(3);

/// How long a change waits for a subscription, and the time between its attempts.
const SUBSCRIPTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY: Duration = Duration::from_millis(100);

impl Remote {
    /// Makes requests without a limit on permissions. `role` is the scheduler's.
    pub(crate) fn new(
        sender: Sender<Message>,
        catalogue: watch::Receiver<Catalogue>,
        directory: watch::Receiver<discovery::LatestDirectory>,
        masters: Masters,
        role: String,
    ) -> Self {
        Self {
            sender,
            catalogue,
            directory,
            masters,
            role,
            asked: Arc::default(),
            asker: Asker::unrestricted(),
        }
    }

    /// Makes requests with the permissions of a caller. Only the subscriptions, such as [`watch`](Self::watch), stay unfiltered.
    pub(crate) fn on_behalf_of(&self, asker: Asker) -> Self {
        Self { asker, ..self.clone() }
    }

    /// Sends a message, and waits for its answer.
    async fn call<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> Result<T, RequestError> {
        let (answer, answered) = oneshot::channel();
        self.sender.send(message(answer)).map_err(|_| RequestError::Ended)?;
        answered.await.map_err(|_| RequestError::Ended)
    }

    /// The same for a message that needs authorization. A scheduler that has just started or lost its master cannot authorize yet.
    async fn call_authorized<T>(
        &self,
        message: impl Fn(oneshot::Sender<Result<T, ChangeError>>) -> Message,
    ) -> Result<T, RequestError> {
        let deadline = Instant::now() + SUBSCRIPTION_TIMEOUT;
        loop {
            match self.call(&message).await? {
                Err(ChangeError::NoMaster) if Instant::now() < deadline => {}
                result => return Ok(result?),
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn scope<'a>(&self, role: &'a str) -> Scope<'a> {
        Scope::new(role, |role| self.asker.lists_in(role))
    }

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
        let request = || Request {
            id: id.to_owned(),
            change: change.clone(),
            expected,
            author: author.clone(),
            asker: self.asker.clone(),
        };
        self.call_authorized(|answer| Message::Change(request(), answer)).await
    }

    /// Says what a specification would do, and where new instances would go as things are now.
    pub async fn preview(&self, spec: &ServiceSpec) -> Result<Preview, RequestError> {
        spec.validate()?;
        let admit = |answer| Message::Admit(self.asker.clone(), Box::new(spec.clone()), answer);
        let (Change::Spec(spec), versions) = self.call_authorized(admit).await? else {
            unreachable!("admission keeps the kind of a change")
        };
        let mut operator = OperatorClient::new(self.masters.clone());
        let cluster = preview::Cluster {
            // Masters of older versions do not know of loans.
            loans: operator.get_loans().await.map(|loans| loans.agents).unwrap_or_default(),
            ..ask(&mut operator).await?
        };
        let scope = self.scope(spec.role_or(&self.role));
        let mut preview = preview::preview(versions.as_ref(), &spec, &self.catalogue(), &cluster, scope);
        if !self.asker.lists_in(ALL) {
            preview.recalls.iter_mut().for_each(|recall| recall.tasks.clear());
        }
        Ok(preview)
    }

    /// One service, with what its instances wait for that are not ready.
    pub async fn explained(&self, id: &str) -> Option<ServiceStatus> {
        let catalogue = self.catalogue();
        let mut status = catalogue.services.get(id)?.clone();
        let now = unix_time::now();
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
            let mut waits = preview::waits(&status, &catalogue, &cluster, self.scope(&status.role), now);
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
        let versions = self.call(|answer| Message::Versions(id.to_owned(), answer)).await?;
        Ok(versions.and_then(|versions| versions.seen_by(&self.asker, &self.role)))
    }

    /// Ends a service. Tells whether it was there; its instances take their time to end.
    pub async fn remove(&self, id: &str) -> Result<bool, RequestError> {
        let remove = |answer| Message::Remove(self.asker.clone(), id.to_owned(), answer);
        match self.call(remove).await? {
            Ok(()) => Ok(true),
            Err(ChangeError::Unknown(_)) => Ok(false),
            Err(ChangeError::Store(error)) => Err(error.into()),
            Err(error) => Err(error.into()),
        }
    }

    /// The catalogue as it is now.
    pub fn catalogue(&self) -> Catalogue {
        self.catalogue.borrow().seen_by(&self.asker)
    }

    /// Whether the scheduler is subscribed.
    pub(crate) fn is_connected(&self) -> bool {
        self.catalogue.borrow().connected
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
