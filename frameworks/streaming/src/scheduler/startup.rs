//! Activation of the streaming scheduler, and its in-process client.

use std::sync::Arc;
use std::time::Duration;

use proffer_sdk::internal::{self, RequestError};
use proffer_sdk::program::{self, AllowPlaintext, LeadershipTerm, Program, retry_while_unavailable};
use proffer_sdk::restore::WriteCache;
use proffer_sdk::{Driver, Options, Publisher, Sender};
use tokio::sync::watch;

use super::catalogue::{Catalogue, Published};
use super::change::{Accepted, Change, ChangeError};
use super::control::Control;
use super::event_loop::{Message, Streaming, TICK};
use super::http_api;
use super::monitors::is_network_store;
use super::request::{Request, Reviewed};
use super::store::Store;
use super::worker::WorkerClient;
use super::{Config, Error, web_ui};

/// A standby scheduler that can become active. Its control port redirects to the active one.
pub type Standby = program::Standby<StreamingProgram>;

/// A running scheduler. Dropping it stops the scheduler like `kill -9`: its jobs keep running.
pub type Handle = program::Handle<StreamingProgram>;

/// The [`Program`] of the streaming scheduler.
#[derive(Debug)]
pub struct StreamingProgram {
    config: Config,
    /// The values that this process wrote during its earlier periods as the active scheduler. If the masters are
    /// restored from a backup, the lost values are written again from this cache.
    cache: WriteCache,
}

/// Opens the control port. [`Standby::lead`] then starts the scheduler.
///
/// # Errors
/// The control port cannot be bound, or the snapshot store is invalid.
pub async fn listen(config: Config) -> Result<Standby, Error> {
    listen_with(config, None).await
}

/// Like [`listen`], with the setting that the released [`Config`] lacks.
pub(super) async fn listen_with(config: Config, allow_plaintext: Option<AllowPlaintext>) -> Result<Standby, Error> {
    super::spec::validate_store(&config.store)?;
    let program = StreamingProgram {
        config: config.clone(),
        cache: WriteCache::default(),
    };
    let mut config = config.program();
    config.allow_plaintext = allow_plaintext;
    Ok(program::listen(config, program).await?)
}

impl Program for StreamingProgram {
    type Scheduler = Streaming;
    type Remote = Remote;
    type Error = Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> Result<(Driver<Streaming>, Remote), Error> {
        let open = || {
            let (fence, cache) = (term.fence().clone(), self.cache.clone());
            Store::open(term.state().clone(), fence, cache)
        };
        let (store, mut recovered) = retry_while_unavailable(open).await?;
        tracing::info!(jobs = recovered.jobs.len(), "this scheduler is now active");
        if term.is_new_framework() {
            tracing::warn!(
                "the framework was removed; registering a new one and restarting all jobs from their snapshots"
            );
            store.forget_framework().await?;
            recovered.framework_id = None;
        }
        let framework = term.framework();
        let framework_id = recovered.framework_id.clone();
        let capacity = term.state().capacity().await;
        let (catalogue_tx, catalogue) = watch::channel(Published::default());
        let (mut streaming, known_tasks) =
            Streaming::new(self.config.clone(), framework, store, capacity, recovered, catalogue_tx);
        streaming.requires_tls = term.requires_tls();
        streaming.has_network_store = is_network_store(self.config.store.clone().into()).await;
        let in_use = streaming.roles_in_use();
        let framework = streaming.roles.reset(in_use.iter().map(String::as_str));
        let mut options = Options::new(term.masters().clone(), framework)
            .framework_id(framework_id.map(Into::into))
            .known_tasks(known_tasks)
            // Every task is stored before its launch, so reconciliation need not wait for unknown tasks.
            .reconcile_timeout(Duration::ZERO)
            .tick(TICK);
        // Start with all roles suppressed. A role is revived when one of its jobs needs resources.
        options.suppressed_roles = streaming.roles.subscribed().iter().cloned().collect();
        let control = streaming.control.clone();
        let fenced_store = streaming.store.fenced_store();
        let driver = Driver::new(streaming, options).with_restores(fenced_store);
        let sender = driver.sender();
        term.spawn(web_ui::follow(
            catalogue.clone(),
            driver.publisher(),
            self.config.role.clone(),
        ));
        let remote = Remote {
            control,
            publisher: driver.publisher(),
            sender,
            catalogue,
        };
        term.answer(http_api::router(remote.clone(), self.config.role.clone()));
        Ok((driver, remote))
    }

    async fn torn_down(streaming: Streaming) -> Result<(), Error> {
        Ok(streaming.delete_state().await?)
    }
}

/// A handle for requests to a running scheduler. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Remote {
    control: Control,
    publisher: Publisher,
    sender: Sender<Message>,
    pub(super) catalogue: watch::Receiver<Published>,
}

// The released type has these auto traits. A panic cannot leave the shared state half written.
impl std::panic::UnwindSafe for Remote {}
impl std::panic::RefUnwindSafe for Remote {}

/// The scheduler has stopped.
#[derive(Debug, thiserror::Error)]
#[error("the scheduler has stopped")]
pub struct SchedulerStopped;

impl Remote {
    /// Changes a job, with all permissions.
    ///
    /// # Errors
    /// The outer error means that the scheduler has stopped, the inner one that the change failed.
    pub async fn change(&self, name: &str, change: Change) -> Result<Result<Accepted, ChangeError>, SchedulerStopped> {
        let error = match self.submit(Request::new(name, change.into())).await {
            Ok(reviewed) => return Ok(Ok(reviewed.accepted)),
            Err(RequestError::Stopped) => return Err(SchedulerStopped),
            Err(RequestError::Rejected(rejection)) => ChangeError::Rejected(rejection),
            Err(RequestError::NotFound { .. }) => ChangeError::Unknown(name.to_owned()),
            Err(RequestError::Unavailable(cause)) => match cause.downcast() {
                Ok(error) => ChangeError::Store(*error),
                Err(other) => ChangeError::Conflict(other.to_string()),
            },
            Err(other) => ChangeError::Conflict(other.to_string()),
        };
        Ok(Err(error))
    }

    pub(super) async fn submit(&self, request: Request) -> Result<Reviewed, RequestError> {
        self.control.submit(&self.sender, &self.publisher, request).await
    }

    /// The address and token of worker 0, if the job has an attempt.
    ///
    /// # Errors
    /// The scheduler has stopped.
    pub async fn contact(&self, name: &str) -> Result<Option<WorkerClient>, SchedulerStopped> {
        let name = name.to_owned();
        let client = internal::read(&self.sender, move |streaming: &Streaming| {
            Ok(streaming.coordinator_client(&name))
        });
        client.await.map_err(|_| SchedulerStopped)
    }

    /// The current catalogue.
    pub fn catalogue(&self) -> Arc<Catalogue> {
        Arc::new(self.catalogue.borrow().to_catalogue())
    }

    /// Waits until the catalogue satisfies `predicate`.
    ///
    /// # Errors
    /// The scheduler stopped first.
    pub async fn wait_for(
        &self,
        mut predicate: impl FnMut(&Catalogue) -> bool,
    ) -> Result<Arc<Catalogue>, SchedulerStopped> {
        let mut catalogue = self.catalogue.clone();
        let found = catalogue
            .wait_for(|published| predicate(&published.to_catalogue()))
            .await;
        found
            .map(|found| Arc::new(found.to_catalogue()))
            .map_err(|_| SchedulerStopped)
    }
}
