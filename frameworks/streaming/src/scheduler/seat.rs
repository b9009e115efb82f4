//! What a scheduler does at its turn, and how requests reach it.

use std::sync::Arc;
use std::time::Duration;

use proffer_sdk::program::{self, LeadershipTerm, Program, retry_while_unavailable};
use proffer_sdk::restore::WriteCache;
use proffer_sdk::{Caller, Driver, Options, Sender};
use tokio::sync::{oneshot, watch};

use super::catalogue::Catalogue;
use super::change::{Accepted, Change, ChangeError};
use super::event_loop::{Message, Streaming, TICK};
use super::http_api;
use super::permissions::Refusal;
use super::store::Store;
use super::worker::Contact;
use super::{Config, Error, subjects};

/// A scheduler that may become the active one. Its control port tells who is so meanwhile.
pub type Standby = program::Standby<StreamingProgram>;

/// A running scheduler. Dropping it ends the scheduler like `kill -9` does: its jobs go on.
pub type Handle = program::Handle<StreamingProgram>;

/// The program around the scheduler of streaming jobs.
#[derive(Debug)]
pub struct StreamingProgram {
    config: Config,
    /// What it wrote when it was the active one.
    cache: WriteCache,
}

/// Begins to listen; [`Standby::lead`] makes a scheduler of it.
///
/// # Errors
/// The control port cannot be had, or the place of snapshots is none.
pub async fn listen(config: Config) -> Result<Standby, Error> {
    super::spec::validate_store(&config.store)?;
    let program = StreamingProgram {
        config: config.clone(),
        cache: WriteCache::default(),
    };
    Ok(program::listen(config.program(), program).await?)
}

impl Program for StreamingProgram {
    type Scheduler = Streaming;
    type Remote = Remote;
    type Error = Error;

    async fn begin(&mut self, turn: &mut LeadershipTerm) -> Result<(Driver<Streaming>, Remote), Error> {
        let open = || {
            let (fence, cache) = (turn.fence().clone(), self.cache.clone());
            Store::open(turn.state().clone(), fence, cache)
        };
        let (store, mut recovered) = retry_while_unavailable(open).await?;
        tracing::info!(jobs = recovered.jobs.len(), "this scheduler is the active one");
        if turn.is_new_framework() {
            tracing::warn!("the framework was removed: begins a new one, with all jobs from their snapshots");
            store.forget_framework().await?;
            recovered.framework_id = None;
        }
        let framework = turn.framework();
        let framework_id = recovered.framework_id.clone();
        let (published, catalogue) = watch::channel(Arc::default());
        let (mut streaming, known) = Streaming::new(self.config.clone(), framework, store, recovered, published);
        let mut options = Options::new(turn.masters().clone(), streaming.description())
            .framework_id(framework_id.map(Into::into))
            .known_tasks(known)
            // They are kept before they are launched.
            .reconcile_patience(Duration::ZERO)
            .tick(TICK);
        // Offers are wanted as soon as a job has no place.
        options.suppressed_roles = streaming.roles.subscribed().iter().cloned().collect();
        let driver = Driver::new(streaming, options);
        let sender = driver.sender();
        turn.spawn(subjects::follow(
            catalogue.clone(),
            driver.publisher(),
            self.config.role.clone(),
        ));
        let remote = Remote { sender, catalogue };
        turn.answer(http_api::router(remote.clone(), self.config.role.clone()));
        Ok((driver, remote))
    }

    async fn torn_down(streaming: Streaming) -> Result<(), Error> {
        Ok(streaming.forget_all().await?)
    }
}

/// Makes requests of a running scheduler. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Remote {
    sender: Sender<Message>,
    catalogue: watch::Receiver<Arc<Catalogue>>,
}

/// The scheduler has ended.
#[derive(Debug, thiserror::Error)]
#[error("the scheduler has ended")]
pub struct HasEnded;

impl Remote {
    /// Changes a job, with all permissions.
    ///
    /// # Errors
    /// The scheduler has ended; within, why the change was not made.
    pub async fn change(&self, name: &str, change: Change) -> Result<Result<Accepted, ChangeError>, HasEnded> {
        let changed = self.change_as(Caller::unrestricted(), name, change).await?;
        Ok(changed.map_err(|refusal| match refusal {
            Refusal::Change(error) => error,
            refusal => ChangeError::Conflict(refusal.to_string()),
        }))
    }

    /// Changes a job, if the caller may.
    pub(crate) async fn change_as(
        &self,
        asker: Caller,
        name: &str,
        change: Change,
    ) -> Result<Result<Accepted, Refusal>, HasEnded> {
        let (answer, answered) = oneshot::channel();
        let name = name.to_owned();
        self.send(Message::Change {
            name,
            change,
            asker,
            answer,
        })?;
        answered.await.map_err(|_| HasEnded)
    }

    /// Where worker 0 of a job is, where the job has workers.
    ///
    /// # Errors
    /// The scheduler has ended.
    pub async fn contact(&self, name: &str) -> Result<Option<Contact>, HasEnded> {
        let (answer, answered) = oneshot::channel();
        self.send(Message::Contact(name.to_owned(), answer))?;
        answered.await.map_err(|_| HasEnded)
    }

    /// All jobs as they are now.
    pub fn catalogue(&self) -> Arc<Catalogue> {
        Arc::clone(&self.catalogue.borrow())
    }

    /// Waits until the jobs are as wanted.
    ///
    /// # Errors
    /// The scheduler has ended before.
    pub async fn wait_for(&self, mut wanted: impl FnMut(&Catalogue) -> bool) -> Result<Arc<Catalogue>, HasEnded> {
        let mut catalogue = self.catalogue.clone();
        let found = catalogue.wait_for(|catalogue| wanted(catalogue)).await;
        found.map(|found| Arc::clone(&found)).map_err(|_| HasEnded)
    }

    fn send(&self, message: Message) -> Result<(), HasEnded> {
        self.sender.send(message).map_err(|_| HasEnded)
    }
}
