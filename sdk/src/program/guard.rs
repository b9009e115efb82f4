//! Who may make requests at the control port. In a closed cluster callers need a credential there, as at the masters.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use axum::extract::connect_info::ConnectInfo;
use axum::extract::{Request, State};
use axum::http::{HeaderValue, Method, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::{Json, Router};
use proffer_proto::access::{Me, Right};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use crate::calls::CallError;
use crate::credential::Credential;
use crate::masters::Masters;
use crate::operator::AccessClient;
use crate::requests::{Asker, covers};

/// How often the masters are asked whether the cluster is closed.
const INTERVAL: Duration = Duration::from_secs(5);
/// How long they may take.
const ANSWER: Duration = Duration::from_secs(2);
/// For so long a credential is not checked again.
const CHECKED: Duration = Duration::from_secs(1);
const CHECKED_MAX: usize = 1000;

const WITHOUT_CREDENTIAL: &str = "this call needs a credential. Make it through the masters, for example with `proffer service` or `proffer stream`; \
                                  on the scheduler's machine a token in `Authorization: Bearer` does, too";

/// Lets requests through that may be made.
#[derive(Clone, Debug)]
pub(super) struct Guard(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    masters: Masters,
    role: String,
    /// Paths that need no credential on this host, with those below them.
    open: Vec<&'static str>,
    /// Nor from other hosts.
    opens_to_hosts: bool,
    is_closed: watch::Sender<bool>,
    /// Whether a master has said so once.
    has_heard: AtomicBool,
    checked: Mutex<HashMap<String, (Instant, Me)>>,
}

impl Guard {
    /// Asks the masters whether the cluster is closed. Where they do not say it in time, a credential of this process means that it is.
    pub(super) async fn new(masters: Masters, role: String, open: Vec<&'static str>, opens_to_hosts: bool) -> Self {
        let guard = Self(Arc::new(Shared {
            is_closed: watch::Sender::new(matches!(masters.credential(), Ok(Some(_)))),
            has_heard: AtomicBool::new(false),
            masters,
            role,
            open,
            opens_to_hosts,
            checked: Mutex::default(),
        }));
        guard.look().await;
        guard
    }

    async fn look(&self) {
        let mut access = AccessClient::new(self.0.masters.clone()).timeout(ANSWER);
        let is_closed = match access.whoami().await {
            Ok(me) => {
                self.0.has_heard.store(true, Ordering::Relaxed);
                me.closed
            }
            // Older masters know no credentials. Others refuse a process without one when the cluster is closed.
            Err(CallError::Rejected(_)) => self.0.has_heard.load(Ordering::Relaxed),
            Err(_) => return,
        };
        self.0.is_closed.send_replace(is_closed);
    }

    /// Keeps up with what the masters say.
    pub(super) async fn follow(self) {
        loop {
            sleep(INTERVAL).await;
            self.look().await;
        }
    }

    pub(super) fn before(&self, router: Router) -> Router {
        router.layer(from_fn_with_state(self.clone(), check))
    }

    /// Whether a request needs no credential.
    fn is_open(&self, request: &Request) -> bool {
        let path = request.uri().path();
        let is_at = |open: &&'static str| {
            let rest = path.strip_prefix(open);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let peer = peer.map(|ConnectInfo(address)| *address);
        let is_near = peer.is_some_and(|peer| peer.ip().to_canonical().is_loopback());
        path == "/health" || (is_near || self.0.opens_to_hosts) && self.0.open.iter().any(is_at)
    }

    /// Whose credential it is.
    async fn identify(&self, shown: &HeaderValue) -> Result<Me, (StatusCode, String)> {
        let refused = |why: String| (StatusCode::UNAUTHORIZED, why);
        let token = shown.to_str().ok().and_then(|shown| shown.strip_prefix("Bearer "));
        // `@` would name a file of this host.
        let token = token.map(str::trim).filter(|token| token.starts_with("pfr_"));
        let token = token.ok_or_else(|| refused("this credential is not accepted".to_owned()))?;
        let checked = || self.0.checked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((at, me)) = checked().get(token)
            && at.elapsed() < CHECKED
        {
            return Ok(me.clone());
        }
        let credential = Credential::read(token).map_err(|error| refused(error.to_string()))?;
        let masters = self.0.masters.clone().with_credential(Some(credential));
        let me = AccessClient::new(masters).timeout(ANSWER).whoami().await;
        let me = me.map_err(|error| match error {
            CallError::Rejected(why) => refused(why),
            error => (StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
        })?;
        let mut checked = checked();
        checked.retain(|_, (at, _)| at.elapsed() < CHECKED);
        if checked.len() < CHECKED_MAX {
            checked.insert(token.to_owned(), (Instant::now(), me.clone()));
        }
        Ok(me)
    }

    fn permit(&self, method: &Method, path: &str, me: Me) -> Result<Asker, (StatusCode, String)> {
        let role = &self.0.role;
        let roles = |right: Right| {
            let grants = me.grants.rights.iter().filter(|grant| grant.right() == right);
            grants.flat_map(|grant| grant.roles.iter().cloned()).collect::<Vec<_>>()
        };
        let runs = roles(Right::Run);
        let name = me.name.clone().unwrap_or_default();
        let right = match *method {
            Method::GET | Method::HEAD => Right::List,
            _ => Right::Run,
        };
        let scrapes = path == "/metrics" && me.grants.rights.iter().any(|grant| grant.right() == Right::Metrics);
        if !(covers(&runs, role) || right == Right::List && (scrapes || covers(&roles(right), role))) {
            let right = right.as_str_name().to_ascii_lowercase();
            let why = format!(
                "{name} may not {right} the role {role}; an administrator can run \"proffer access grant {name} {right} {role}\""
            );
            return Err((StatusCode::FORBIDDEN, why));
        }
        Ok(Asker {
            reads: covers(&runs, role) || covers(&roles(Right::Read), role),
            name: Some(name),
            roles: runs,
        })
    }
}

async fn check(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    if !*guard.0.is_closed.borrow() || guard.is_open(&request) {
        return next.run(request).await;
    }
    let refuse = |(status, why): (StatusCode, String)| (status, Json(json!({ "error": why }))).into_response();
    let Some(shown) = request.headers().get(header::AUTHORIZATION).cloned() else {
        return refuse((StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL.to_owned()));
    };
    let me = guard.identify(&shown).await;
    match me.and_then(|me| guard.permit(request.method(), request.uri().path(), me)) {
        Ok(asker) => {
            request.extensions_mut().insert(asker);
            next.run(request).await
        }
        Err(refusal) => refuse(refusal),
    }
}
