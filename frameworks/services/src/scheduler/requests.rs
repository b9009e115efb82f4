//! The part of a request that runs outside the event loop.
//!
//! A change enters the loop twice. The first call drafts its result. The masters are then asked about that draft, and
//! the second call [admits](super::admission) and stores the change.

use std::time::Duration;

use futures_util::future::BoxFuture;
use proffer_sdk::internal::{self, Admission};
use proffer_sdk::state::State;
use proffer_sdk::{Context, Masters, Sender};
use tokio::time::Instant;

use super::admission::{Draft, Facts};
use super::errors::Transient;
use super::secret_changes::{secret_versions_of, secrets_client, watched_secrets};
use super::{Accepted, Message, Request, RequestError, Services};
use crate::versions::Versions;

/// How long a change is tried again after a [`Transient`] obstacle.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

type Reply<'a, T> = BoxFuture<'a, Result<T, RequestError>>;

/// A client of the event loop.
#[derive(Clone, Debug)]
pub(crate) struct Requests {
    pub(crate) sender: Sender<Message>,
    admission: Admission,
    pub(super) secrets: State,
}

impl Requests {
    pub(crate) fn new(sender: Sender<Message>, admission: Admission, masters: Masters) -> Self {
        Self {
            sender,
            admission,
            secrets: secrets_client(masters),
        }
    }

    /// Returns the record of a service, without the visibility filter.
    pub(crate) async fn versions(&self, id: &str) -> Result<Option<Versions>, RequestError> {
        let id = id.to_owned();
        self.read(move |services| Ok(services.versions.get(&id).cloned())).await
    }

    pub(crate) async fn read<T: Send + 'static>(
        &self,
        function: impl FnOnce(&Services) -> Result<T, RequestError> + Send + 'static,
    ) -> Result<T, RequestError> {
        internal::read(&self.sender, function).await
    }

    /// Runs a function in the event loop, and publishes before the reply, so that the caller finds its change.
    pub(crate) async fn write<T: Send + 'static, F>(&self, function: F) -> Result<T, RequestError>
    where
        F: for<'a> FnOnce(&'a mut Services, &'a mut Context<Message>) -> Reply<'a, T> + Send + 'static,
    {
        internal::call(&self.sender, |services: &mut Services, context| {
            Box::pin(async move {
                let result = function(services, context).await;
                services.publish(context);
                result
            })
        })
        .await
    }

    pub(crate) async fn change(&self, request: Request) -> Result<Accepted, RequestError> {
        self.submit(request, |services, context, request, facts| {
            Box::pin(services.change(context, request, facts))
        })
        .await
    }

    /// Gathers the facts for a request, and passes both to `apply` in the event loop.
    pub(crate) async fn submit<T: Send + 'static, F>(&self, request: Request, apply: F) -> Result<T, RequestError>
    where
        F: for<'a> FnOnce(&'a mut Services, &'a mut Context<Message>, Request, Facts) -> Reply<'a, T>,
        F: Clone + Send + 'static,
    {
        let deadline = Instant::now() + RETRY_TIMEOUT;
        loop {
            let request = request.clone();
            let apply = apply.clone();
            let result = match self.gather_facts(request.clone()).await {
                Ok(facts) => {
                    self.write(move |services, context| apply(services, context, request, facts))
                        .await
                }
                Err(error) => Err(error),
            };
            let obstacle = match &result {
                Err(RequestError::Unavailable(cause)) if Instant::now() < deadline => cause.downcast_ref().copied(),
                _ => None,
            };
            match obstacle {
                Some(Transient::NoMaster) => tokio::time::sleep(RETRY_INTERVAL).await,
                Some(Transient::Overtaken) => {}
                None => return result,
            }
        }
    }

    async fn gather_facts(&self, request: Request) -> Result<Facts, RequestError> {
        let caller = request.caller.clone();
        let draft = internal::read(&self.sender, |services: &Services| services.draft(request)).await?;
        let Draft {
            version,
            needs_masters,
            proposal,
        } = draft;
        let mut facts = Facts {
            version: Some(version),
            secret_versions: secret_versions_of(&self.secrets, watched_secrets(&proposal.spec, &proposal.role)).await?,
            ..Facts::default()
        };
        if !needs_masters {
            return Ok(facts);
        }

        let names = proposal.spec.secrets().map(str::to_owned).collect();
        let ((), secrets, cluster) = tokio::join!(
            self.admission.refresh_bounds(),
            self.admission.unusable_secrets(&proposal.role, names),
            self.admission.cluster(),
        );
        match (secrets, cluster) {
            (Ok(secrets), Ok(cluster)) => {
                facts.unusable_secrets = secrets;
                facts.misfit = cluster.and_then(|cluster| proposal.find_misfit(cluster, |role| caller.lists_in(role)));
            }
            _ => facts.is_incomplete = true,
        }
        Ok(facts)
    }
}
