//! Authentication and authorization of requests at the control port, where a scheduler serves its HTTP API directly.
//! The masters apply the same rules to the requests that they forward to the scheduler.
//!
//! The masters' `whoami` call returns a `Me` message: the name and permissions of a token's principal, and whether the
//! cluster requires authentication (its field `closed`). The guard makes that call with a caller's token to identify
//! the caller, and with the scheduler's own token to learn the scheduler's roles.

mod revocation;

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::connect_info::ConnectInfo;
use axum::extract::{Request, State};
use axum::http::{Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use parking_lot::Mutex;
use proffer_proto::access::{Grant, Grants, Me, Right};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::permissions::{ADMINISTRATOR, ALL, NotForwarded, Recipient, is_shared, refusal};
use proffer_proto::v1::FrameworkInfo;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::audit::AuditEvent;
use super::request_limits::{RequestLimits, tenant_of_address};
use super::{Config, peer_user};
use crate::caller::{AtOpenPath, Caller};
use crate::calls::CallError;
use crate::credential::Credential;
use crate::http_api::error_response;
use crate::operator::AccessClient;
use crate::publisher::Publisher;

/// How often to ask the masters whether the cluster requires authentication.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CREDENTIAL_CACHE_TTL: Duration = Duration::from_secs(1);
const CREDENTIAL_CACHE_ENTRIES_MAX: usize = 1000;

const WITHOUT_CREDENTIAL: &str = "this call needs a credential. Send it through the masters, for example with `proffer service` or `proffer \
 stream`, or pass a token in `Authorization: Bearer`, from another host over https://";

/// The middleware that checks each request at the control port.
#[derive(Clone, Debug)]
pub(super) struct Guard(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    config: Config,
    /// The path prefixes that callers on this host may use without a credential.
    open_paths: Vec<&'static str>,
    framework: watch::Receiver<FrameworkInfo>,
    publisher: Publisher,
    cluster: watch::Sender<ClusterAccess>,
    /// For each recently seen token: the time of the lookup, and the token's principal.
    credential_cache: Mutex<HashMap<String, (Instant, Me)>>,
    requests: RequestLimits,
    /// The requests whose token the masters are checking, by address.
    lookups: RequestLimits,
}

/// The cluster's access settings and this scheduler's roles, as the masters last reported them.
#[derive(Debug)]
struct ClusterAccess {
    requires_authentication: bool,
    /// False if the masters run an old release that has no authentication.
    supports_credentials: bool,
    /// The roles in which this scheduler may run tasks, because its principal has the permission `run` for them.
    granted_roles: Vec<String>,
}

impl Guard {
    /// Creates the guard. Until the masters respond, it requires authentication if this process itself has a
    /// credential.
    pub(super) fn new(
        config: Config,
        open_paths: Vec<&'static str>,
        framework: watch::Receiver<FrameworkInfo>,
        publisher: Publisher,
    ) -> Self {
        let has_credential = matches!(config.masters.credential(), Ok(Some(_)));
        Self(Arc::new(Shared {
            cluster: watch::Sender::new(ClusterAccess {
                requires_authentication: has_credential,
                supports_credentials: has_credential,
                granted_roles: vec![ALL.to_owned()],
            }),
            config,
            open_paths,
            framework,
            publisher,
            credential_cache: Mutex::default(),
            requests: RequestLimits::default(),
            lookups: RequestLimits::default(),
        }))
    }

    /// Asks the masters whether the cluster requires authentication, and in which roles this scheduler may run tasks.
    pub(super) async fn refresh(&self) {
        let mut access = AccessClient::new(self.0.config.masters.clone()).timeout(REQUEST_TIMEOUT);
        match access.whoami().await {
            Ok(identity) => self.update_cluster(&identity),
            // Old masters reject the call because they do not know it. Newer masters reject it only if the cluster
            // requires authentication or this scheduler's token is revoked.
            Err(CallError::Rejected(_)) => {
                self.0
                    .cluster
                    .send_modify(|cluster| cluster.requires_authentication = cluster.supports_credentials);
            }
            Err(_) => {}
        }
    }

    fn update_cluster(&self, identity: &Me) {
        self.0.cluster.send_replace(ClusterAccess {
            requires_authentication: identity.closed,
            supports_credentials: true,
            granted_roles: identity.grants.roles(Right::Run).map(str::to_owned).collect(),
        });
    }

    pub(super) async fn refresh_periodically(self) {
        loop {
            sleep(REFRESH_INTERVAL).await;
            self.refresh().await;
        }
    }

    pub(super) fn protect(&self, router: Router) -> Router {
        router.layer(from_fn_with_state(self.clone(), check))
    }

    /// Runs a request's handler within the tenant's share.
    async fn run(&self, tenant: Tenant, request: Request, next: Next) -> Response {
        match self.0.requests.admit(&tenant, &request) {
            Ok(_permit) => next.run(request).await,
            Err(refusal) => {
                (self.0.publisher).report_share(&tenant.name(), refusal.limit, &refusal.text);
                error_response(StatusCode::TOO_MANY_REQUESTS, &refusal.text)
            }
        }
    }

    /// Returns true if a request needs no credential.
    fn is_open_path(&self, request: &Request) -> bool {
        let path = request.uri().path();
        let is_under = |prefix: &&'static str| {
            let rest = path.strip_prefix(prefix);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let peer = peer.map(|ConnectInfo(address)| *address);
        let is_local = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
        let config = &self.0.config;
        let is_admitted = || match config.own_user_only {
            true => is_local && peer.is_some_and(|peer| peer_user::is_own(peer, config.control.port())),
            false => is_local || config.opens_to_hosts,
        };
        path == "/health" || self.0.open_paths.iter().any(is_under) && is_admitted()
    }

    /// Resolves a token to its principal, through the masters.
    async fn identify(&self, token: &str) -> Result<Me, (StatusCode, String)> {
        let unauthorized = |reason: String| (StatusCode::UNAUTHORIZED, reason);
        if let Some((at, identity)) = self.0.credential_cache.lock().get(token)
            && at.elapsed() < CREDENTIAL_CACHE_TTL
        {
            return Ok(identity.clone());
        }
        let credential = Credential::read(token).map_err(|error| unauthorized(error.to_string()))?;
        let masters = self.0.config.masters.clone().with_credential(Some(credential));
        let identity = AccessClient::new(masters).timeout(REQUEST_TIMEOUT).whoami().await;
        let identity = identity.map_err(|error| match error {
            CallError::Rejected(reason) => unauthorized(reason),
            error => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        })?;
        let mut credential_cache = self.0.credential_cache.lock();
        credential_cache.retain(|_, (at, _)| at.elapsed() < CREDENTIAL_CACHE_TTL);
        if credential_cache.len() < CREDENTIAL_CACHE_ENTRIES_MAX {
            credential_cache.insert(token.to_owned(), (Instant::now(), identity.clone()));
        }
        Ok(identity)
    }

    fn authorize(&self, method: &Method, path: &str, identity: &Me) -> Result<Caller, (StatusCode, String)> {
        let name = identity.name.as_deref().filter(|name| *name != ADMINISTRATOR);
        let subject_role = self.0.publisher.role_at(path);
        let (framework, cluster) = (self.0.framework.borrow(), self.0.cluster.borrow());
        let served: Vec<&str> = cluster.granted_roles.iter().map(String::as_str).collect();
        let recipient = Recipient {
            framework: &framework,
            served: &served,
            subject_role: subject_role.as_deref(),
        };
        if path == "/metrics" && method.is_safe() && identity.grants.has(Right::Metrics) {
            return Ok(list_only_caller(name.map(str::to_owned)));
        }
        let reason = match identity.grants.forward(name, method.as_str(), recipient) {
            Ok(ask) => return Ok(Caller::from_request_event(&ask)),
            Err(NotForwarded::Forbidden(reason)) => reason,
            // The masters would pretend that the scheduler does not exist, but its own port cannot.
            Err(NotForwarded::Hidden) => {
                let right = if method.is_safe() { Right::List } else { Right::Run };
                let role = served.first().copied().filter(|_| is_shared(&framework));
                refusal(name.unwrap_or_default(), right, role.or(Some(&self.0.config.role)))
            }
        };
        Err((StatusCode::FORBIDDEN, reason))
    }
}

/// Returns the request's Proffer token. Any other value is ignored, because `@` would read a local file.
fn token(request: &Request) -> Option<String> {
    let header_value = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?;
    let token = header_value.strip_prefix("Bearer ")?.trim();
    token.starts_with("pfr_").then(|| token.to_owned())
}

/// Returns the caller for metrics and open paths, who may list every role and do nothing else.
fn list_only_caller(name: Option<String>) -> Caller {
    let list_all = Grant {
        right: Right::List.into(),
        roles: vec![ALL.to_owned()],
    };
    let grants = Grants {
        rights: vec![list_all],
        ..Grants::default()
    };
    Caller {
        name,
        grants,
        ..Caller::default()
    }
}

async fn check(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    let requires_authentication = guard.0.cluster.borrow().requires_authentication;
    if guard.is_open_path(&request) {
        // Handlers of unshared schedulers expect no `Caller` extension at an open path.
        if requires_authentication && is_shared(&guard.0.framework.borrow()) {
            request.extensions_mut().insert(list_only_caller(None));
        } else if requires_authentication {
            request.extensions_mut().insert(AtOpenPath(list_only_caller(None)));
        }
        return guard.run(tenant_of_address(&request), request, next).await;
    }
    let config = &guard.0.config;
    // As at the masters, a token restricts its caller even if the cluster does not require authentication.
    let token = match token(&request) {
        Some(token) => token,
        None if !requires_authentication => {
            if !request.method().is_safe() {
                request.extensions_mut().insert(Caller::unrestricted());
            }
            let event = AuditEvent::start(config, None, None, &request);
            let response = guard.run(tenant_of_address(&request), request, next).await;
            return event.finish(response).await;
        }
        None if request.headers().contains_key(header::AUTHORIZATION) => {
            return error_response(StatusCode::UNAUTHORIZED, "this credential is not accepted");
        }
        None => return error_response(StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL),
    };
    // Without its body, which is not read yet.
    let lookup = match guard.0.lookups.admit(&tenant_of_address(&request), &Request::default()) {
        Ok(permit) => permit,
        Err(refusal) => return error_response(StatusCode::TOO_MANY_REQUESTS, &refusal.text),
    };
    let identity = match guard.identify(&token).await {
        Ok(identity) => identity,
        Err((status, reason)) => return error_response(status, &reason),
    };
    drop(lookup);
    let tenant = Tenant::of_caller(identity.name.as_deref(), &identity.grants);
    let authorized = guard.authorize(request.method(), request.uri().path(), &identity);
    let authorized = authorized.map(|caller| drop(request.extensions_mut().insert(caller)));
    let event = AuditEvent::start(config, Some(&token), identity.name.as_deref(), &request);
    let response = match authorized {
        Ok(()) => revocation::run(guard.clone(), token, identity.grants, guard.run(tenant, request, next)).await,
        Err((status, reason)) => error_response(status, &reason),
    };
    event.finish(response).await
}

#[cfg(test)]
mod tests;
