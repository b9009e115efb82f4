//! The in-process client of a running scheduler, with the permissions of a caller.

mod move_source;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use proffer_control_api::changes::{ChangeState, Verdict};
use proffer_control_api::services::StateChange;
use proffer_proto::access::Right;
use proffer_proto::permissions::ALL;
use proffer_sdk::internal::{Permit, Permits, RequestError, RequestId};
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::wait_reason::ClusterSnapshot;
use proffer_sdk::{Caller, Masters, Publisher};
use proffer_units::unix_time;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::action_locks::Installation;
use crate::catalogue::{ActionKind, Catalogue, PendingAction, ServiceStatus};
use crate::claims::{Claim, ListedClaim};
use crate::discovery::{self, Directory};
use crate::plan::{InstanceId, StopCause};
use crate::preview::{self, Preview, Scope};
use crate::scheduler::installation_names::installation_of;
use crate::scheduler::{
    self, Accepted, ClaimChange, InstanceAccepted, InstanceChange, MoveAction, MoveOutcome, Request, Requests,
    unknown_service,
};
use crate::spec::ServiceSpec;
use crate::versions::{Change, Versions};

/// A handle for requests to a running scheduler. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Remote {
    pub(crate) requests: Requests,
    permits: Arc<Permits>,
    catalogue: watch::Receiver<Catalogue>,
    directory: watch::Receiver<discovery::LatestDirectory>,
    masters: Masters,
    pub(crate) publisher: Publisher,
    role: String,
    cluster_cache: Arc<ClusterCache>,
    /// The caller whose permissions limit every request.
    caller: Caller,
}

/// The last cluster snapshot and its expiry time. The cache saves requests to the masters when clients poll a service
/// with pending instances.
#[derive(Debug, Default)]
struct ClusterCache(tokio::sync::Mutex<Option<(Instant, Arc<preview::Cluster>)>>);

/// The timeout for fetching a cluster snapshot.
const CLUSTER_TIMEOUT: Duration = Duration::from_secs(3);

/// The number of changes and dry runs that are checked at once.
const CHANGES_MAX: u64 = 32;

impl Remote {
    /// Creates a handle with all permissions. `role` is the scheduler's default role.
    pub(crate) fn new(
        requests: Requests,
        catalogue: watch::Receiver<Catalogue>,
        directory: watch::Receiver<discovery::LatestDirectory>,
        masters: Masters,
        publisher: Publisher,
        role: String,
    ) -> Self {
        Self {
            requests,
            permits: Permits::new("the changes of services", CHANGES_MAX),
            catalogue,
            directory,
            masters,
            publisher,
            role,
            cluster_cache: Arc::default(),
            caller: Caller::unrestricted(),
        }
    }

    /// Returns a handle that makes requests with the permissions of `caller`. Subscriptions such as
    /// [`watch`](Self::watch) are not filtered by those permissions.
    pub(crate) fn on_behalf_of(&self, caller: Caller) -> Self {
        Self { caller, ..self.clone() }
    }

    async fn permit(&self) -> Result<Permit, RequestError> {
        self.permits.acquire(&self.caller, &self.publisher).await
    }

    /// Creates an unconditional request of the caller.
    pub(crate) fn request(&self, id: &str, change: Change) -> Request {
        Request {
            caller: self.caller.clone(),
            request_id: Some(RequestId::random()),
            ..Request::automatic(id, change)
        }
    }

    fn scope<'a>(&self, role: &'a str) -> Scope<'a> {
        Scope::new(role, |role| self.caller.lists_in(role))
    }

    /// Creates or updates a service.
    pub async fn put(&self, spec: ServiceSpec) -> Result<Accepted, RequestError> {
        let id = spec.id.clone();
        self.change(&id, Change::Spec(Box::new(spec)), None).await
    }

    /// Changes a service. With `expected`, it does so only at that version; 0 means that the service must not exist.
    pub async fn change(&self, id: &str, change: Change, expected: Option<u64>) -> Result<Accepted, RequestError> {
        self.change_by(None, id, change, expected).await
    }

    /// Like [`Self::change`], and records an author in the version history.
    pub async fn change_by(
        &self,
        author: Option<String>,
        id: &str,
        change: Change,
        expected: Option<u64>,
    ) -> Result<Accepted, RequestError> {
        self.submit(Request {
            author,
            expected,
            ..self.request(id, change)
        })
        .await
    }

    pub(crate) async fn submit(&self, request: Request) -> Result<Accepted, RequestError> {
        let _permit = self.permit().await?;
        if let Change::Spec(spec) = &request.change {
            spec.validate()?;
        }
        self.requests.change(request).await
    }

    /// Requests the restart or replacement of one instance. `expected` is as in [`Self::change`].
    pub async fn change_instance(
        &self,
        instance: &InstanceId,
        change: InstanceChange,
        expected: Option<u64>,
    ) -> Result<InstanceAccepted, RequestError> {
        let request = Request {
            expected,
            ..self.request(&instance.service, Change::Restart)
        };
        self.submit_for_instance(request, instance.index, change).await
    }

    pub(crate) async fn submit_for_instance(
        &self,
        request: Request,
        index: u32,
        change: InstanceChange,
    ) -> Result<InstanceAccepted, RequestError> {
        let _permit = self.permit().await?;
        let submitted = self.requests.submit(request, move |services, context, request, facts| {
            Box::pin(services.change_instance(context, request, facts, index, change))
        });
        submitted.await
    }

    /// Begins the move of an instance to an agent, or does nothing if it has begun or finished.
    pub(crate) async fn begin_move(&self, instance: &InstanceId, agent_id: &str) -> Result<(), RequestError> {
        let catalogue = self.catalogue();
        let status = catalogue.services.get(&instance.service);
        let status = status.ok_or_else(|| unknown_service(&instance.service))?;
        self.caller.require(Right::Run, &status.role)?;
        let cluster = self
            .fetch_cluster(&mut OperatorClient::new(self.masters.clone()))
            .await?;
        let agent = preview::check_move(status, instance.index, agent_id, &catalogue, &cluster)?;
        self.change_move(instance, MoveAction::Begin(agent)).await.map(drop)
    }

    /// Switches an instance to the target of its move.
    pub(crate) async fn commit_move(&self, instance: &InstanceId, id: String) -> Result<(), RequestError> {
        self.change_move(instance, MoveAction::Commit(id)).await.map(drop)
    }

    /// Cancels a move. Without `destroy_volumes`, fails if the target may have the only copy of the data.
    pub(crate) async fn cancel_move(&self, instance: &InstanceId, destroy_volumes: bool) -> Result<(), RequestError> {
        let cancel = |is_confirmed| self.change_move(instance, MoveAction::Cancel { is_confirmed });
        if let MoveOutcome::Unconfirmed(source) = cancel(destroy_volumes).await? {
            move_source::check(&self.masters, &source, source.role_or(&self.role)).await?;
            cancel(true).await?;
        }
        Ok(())
    }

    async fn change_move(&self, instance: &InstanceId, action: MoveAction) -> Result<MoveOutcome, RequestError> {
        let _permit = self.permit().await?;
        let request = self.request(&instance.service, Change::Restart);
        let index = instance.index;
        // A move can be cancelled after its service is gone, and then there is nothing to admit.
        if matches!(action, MoveAction::Cancel { .. }) {
            let cancelled = self.requests.write(move |services, context| {
                Box::pin(services.move_instance(context, request, Default::default(), index, action))
            });
            return cancelled.await;
        }
        let submitted = self.requests.submit(request, move |services, context, request, facts| {
            Box::pin(services.move_instance(context, request, facts, index, action))
        });
        submitted.await
    }

    /// Performs a dry run of a specification.
    pub async fn preview(&self, spec: &ServiceSpec) -> Result<Preview, RequestError> {
        spec.validate()?;
        self.dry_run(self.request(&spec.id, Change::Spec(Box::new(spec.clone()))))
            .await
    }

    pub(crate) async fn dry_run(&self, request: Request) -> Result<Preview, RequestError> {
        let _permit = self.permit().await?;
        let reviewed = self.requests.submit(request, |services, context, request, facts| {
            Box::pin(async move { services.review(context, &request, facts).await })
        });
        let mut review = reviewed.await?;
        if let Some(before) = &mut review.before {
            before.secrets_changed_in = review.after.secrets_changed_in;
        }

        let spec = &review.after.current.spec;
        let mut operator = OperatorClient::new(self.masters.clone());
        let cluster = preview::Cluster {
            // Older masters do not support this call.
            revocable: operator.get_loans().await.map(|loans| loans.agents).unwrap_or_default(),
            ..self.fetch_cluster(&mut operator).await?
        };
        let scope = self.scope(spec.role_or(&self.role));
        let mut preview = preview::preview(review.before.as_ref(), spec, &self.catalogue(), &cluster, scope);
        preview.blocked = Some(review.refusal.is_some() || review.lacks_secrets || preview.lacks_room());
        preview.refusal = review.refusal.map(|refusal| refusal.to_string());
        preview.warnings = review.warnings;
        if !self.caller.lists_in(ALL) {
            preview
                .preemptions
                .iter_mut()
                .for_each(|preemption| preemption.tasks.clear());
        }
        Ok(preview)
    }

    /// Returns a service's status, with the reason for each instance that is not ready.
    pub async fn status_with_reasons(&self, id: &str) -> Option<ServiceStatus> {
        let catalogue = self.catalogue.borrow().visible_around(&self.caller, id);
        let mut status = catalogue.services.get(id)?.clone();
        let now = unix_time::now();
        let now = u64::try_from(now.as_millis()).unwrap_or_default();
        let cluster = match preview::needs_masters(&status, now) {
            true => self.cluster().await,
            false => Some(Arc::default()),
        };
        if let Some(outage) = &status.outage {
            let reasons = format!(
                "{} of {} agents with instances are unresponsive; replacements are postponed until they return",
                outage.silent, outage.agents
            );
            let missing = status
                .instances
                .iter_mut()
                .filter(|instance| (!instance.ready || instance.silent) && instance.held.is_none());
            missing.for_each(|instance| instance.pending_reason = Some(reasons.clone()));
        } else if let Some(cluster) = cluster {
            let mut reasons = preview::pending_reasons(&status, &catalogue, &cluster, self.scope(&status.role), now);
            for instance in &mut status.instances {
                instance.pending_reason = reasons.remove(&instance.index).or(instance.pending_reason.take());
            }
        }
        // A client that waits for a pending service will ask again anyway, unless it sees a rollback.
        let is_pending = status.verdicts.verdict.as_ref().is_some_and(Verdict::is_pending);
        if (!is_pending || status.update.rollback_reason.is_some())
            && !status.spec.watched_secrets().is_empty()
            && let Some(reason) = self.pending_secret_restart(&status).await
        {
            status.verdicts.verdict = Some(Verdict::new(ChangeState::Pending, &reason));
            status.pending.push(PendingAction {
                index: None,
                kind: ActionKind::Stop(StopCause::Restart),
                reason,
                output: None,
            });
        }
        status.explain_pending_actions();
        Some(status)
    }

    /// Describes a restart for a changed secret that the status does not show yet. A client that stores a secret and then
    /// waits for the service must not return before the scheduler's next poll.
    async fn pending_secret_restart(&self, status: &ServiceStatus) -> Option<String> {
        let versions = self.requests.versions(&status.spec.id).await.ok().flatten()?;
        let reason = match self.requests.has_changed_secret(&versions).await {
            Ok(false) if versions.current.version == status.version => return None,
            Ok(false) => "it has just been changed",
            Ok(true) => "a secret has changed, so its instances are about to restart",
            Err(_) => "the masters have not confirmed that its secrets are unchanged",
        };
        Some(reason.to_owned())
    }

    async fn fetch_cluster(&self, operator: &mut OperatorClient) -> Result<preview::Cluster, RequestError> {
        let framework_id = self.catalogue.borrow().framework_id.clone().map(Into::into);
        let snapshot = ClusterSnapshot::fetch(operator, framework_id.as_ref()).await;
        Ok(preview::Cluster {
            snapshot: snapshot
                .map_err(|error| RequestError::unavailable(format!("failed to query the masters: {error}")))?,
            revocable: Vec::new(),
        })
    }

    /// Returns a recent snapshot of the cluster.
    async fn cluster(&self) -> Option<Arc<preview::Cluster>> {
        let mut cluster_cache = self.cluster_cache.0.lock().await;
        if let Some((until, cluster)) = &*cluster_cache
            && Instant::now() < *until
        {
            return Some(cluster.clone());
        }
        let mut operator = OperatorClient::new(self.masters.clone()).timeout(CLUSTER_TIMEOUT);
        match self.fetch_cluster(&mut operator).await {
            Ok(cluster) => {
                let cluster = Arc::new(cluster);
                let until = Instant::now() + scheduler::poll_interval(cluster.snapshot.agents.len());
                *cluster_cache = Some((until, cluster.clone()));
                Some(cluster)
            }
            Err(error) => {
                tracing::debug!(%error, "failed to fetch the cluster state that explains pending instances");
                None
            }
        }
    }

    /// Returns the version history of a service.
    pub async fn versions(&self, id: &str) -> Result<Option<Versions>, RequestError> {
        let versions = self.requests.versions(id).await?;
        Ok(versions.and_then(|versions| versions.visible_to(&self.caller, &self.role)))
    }

    /// Returns true if the caller gets this specification without its commands, variables and files.
    pub(crate) fn redacts(&self, spec: &ServiceSpec) -> bool {
        !self.caller.reads_in(spec.role_or(&self.role))
    }

    /// Returns the generated values of a service by name, or `None` if the caller may not list it. Needs `run`.
    pub async fn generated(&self, id: &str) -> Result<Option<BTreeMap<String, String>>, RequestError> {
        let Some(versions) = self.requests.versions(id).await? else {
            return Ok(None);
        };
        let role = versions.current.spec.role_or(&self.role);
        if !self.caller.lists_in(role) {
            return Ok(None);
        }
        self.caller.require(Right::Run, role)?;
        Ok(Some(versions.generated.reveal()))
    }

    /// Returns the installation of a service, if the caller has this permission for it. Another service is one by itself.
    pub(crate) fn installation_to_lock(&self, id: &str, right: Right) -> Result<Installation, RequestError> {
        let catalogue = self.catalogue.borrow();
        let service = catalogue.services.get(id);
        let service = service.filter(|service| self.caller.lists_in(&service.role));
        let service = service.ok_or_else(|| unknown_service(id))?;
        self.caller.require(right, &service.role)?;
        let name = installation_of(&service.spec).unwrap_or(id);
        if right == Right::Run {
            self.caller.record_change(name, &service.role);
        }
        Ok((service.role.clone(), name.to_owned()))
    }

    /// Removes a service, and returns false if it did not exist. Its instances stop asynchronously.
    pub async fn remove(&self, id: &str) -> Result<bool, RequestError> {
        let caller = self.caller.clone();
        let id = id.to_owned();
        let removed = self
            .requests
            .write(|services, context| Box::pin(async move { services.remove(context, &caller, id).await }));
        match removed.await {
            Err(RequestError::NotFound { .. }) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Lists the claims of the roles that the caller may list.
    pub(crate) fn claims(&self) -> Vec<ListedClaim> {
        let claims = self.catalogue.borrow().claims.clone();
        claims.list(|role| self.caller.lists_in(role))
    }

    /// Returns the routes that the change has displaced, and the kept claims that a grant has overridden.
    pub(crate) async fn change_claim(
        &self,
        claim: Claim,
        change: ClaimChange,
    ) -> Result<Vec<ListedClaim>, RequestError> {
        let caller = self.caller.clone();
        self.requests
            .write(|services, context| {
                Box::pin(async move { services.change_claim(context, &caller, claim, change).await })
            })
            .await
    }

    /// Lets a service resolve its references to `target` in the current role of that service, which is returned.
    pub(crate) async fn link(&self, id: String, target: String) -> Result<String, RequestError> {
        let caller = self.caller.clone();
        self.requests
            .write(|services, context| Box::pin(async move { services.link(context, &caller, id, target).await }))
            .await
    }

    /// Records the report of a package's action.
    pub async fn change_live_state(&self, id: String, change: StateChange) -> Result<(), RequestError> {
        let caller = self.caller.clone();
        self.requests
            .write(|services, context| {
                Box::pin(async move { services.change_live_state(context, &caller, &id, change).await })
            })
            .await
    }

    /// The current catalogue, filtered for the caller.
    pub fn catalogue(&self) -> Catalogue {
        self.catalogue.borrow().visible_to(&self.caller)
    }

    /// Returns true if the scheduler is subscribed to a master.
    pub(crate) fn is_connected(&self) -> bool {
        self.catalogue.borrow().connected
    }

    /// Subscribes to the catalogue.
    pub fn watch(&self) -> watch::Receiver<Catalogue> {
        self.catalogue.clone()
    }

    /// Subscribes to the discovery directory, which is `None` until it is first published.
    pub fn directory(&self) -> watch::Receiver<Option<Arc<Directory>>> {
        self.directory.clone()
    }

    /// Waits until the catalogue satisfies `predicate`. Fails if the scheduler stops first.
    pub async fn wait_for(&self, predicate: impl FnMut(&Catalogue) -> bool) -> Result<Catalogue, RequestError> {
        let mut catalogue = self.catalogue.clone();
        let found = catalogue.wait_for(predicate).await.map_err(|_| RequestError::Stopped)?;
        Ok(found.clone())
    }
}
