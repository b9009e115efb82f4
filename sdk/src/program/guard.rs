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
use proffer_proto::access::{Grant, Grants, Me, Right};
use proffer_proto::permissions::{ALL, Scope, refusal};
use serde_json::json;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::Config;
use crate::asker::Asker;
use crate::calls::CallError;
use crate::credential::Credential;
use crate::operator::AccessClient;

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
    config: Config,
    /// Paths that need no credential on this host, with those below them.
    open: Vec<&'static str>,
    is_closed: watch::Sender<bool>,
    /// Whether a master has said so once.
    has_heard: AtomicBool,
    checked: Mutex<HashMap<String, (Instant, Me)>>,
}

impl Guard {
    /// Asks the masters whether the cluster is closed. Where they do not say it in time, a credential of this process means that it is.
    pub(super) async fn new(config: Config, open: Vec<&'static str>) -> Self {
        let guard = Self(Arc::new(Shared {
            is_closed: watch::Sender::new(matches!(config.masters.credential(), Ok(Some(_)))),
            has_heard: AtomicBool::new(false),
            config,
            open,
            checked: Mutex::default(),
        }));
        guard.look().await;
        guard
    }

    async fn look(&self) {
        let mut access = AccessClient::new(self.0.config.masters.clone()).timeout(ANSWER);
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
        path == "/health" || (is_near || self.0.config.opens_to_hosts) && self.0.open.iter().any(is_at)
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
        let masters = self.0.config.masters.clone().with_credential(Some(credential));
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
        let Config { role, is_shared, .. } = &self.0.config;
        let name = me.name.unwrap_or_default();
        if path == "/metrics" && method.is_safe() && me.grants.has(Right::Metrics) {
            return Ok(lister(Some(name)));
        }
        let own_role = [role.as_str()];
        let scope = match is_shared {
            true => Scope::Shared(&[ALL]),
            false => Scope::Roles(&own_role),
        };
        let admitted = me.grants.admit(method.as_str(), scope);
        admitted.map_err(|denied| (StatusCode::FORBIDDEN, refusal(&name, denied.right, Some(role))))?;
        let mut asker = Asker::new(name, me.grants);
        asker.reads |= !is_shared && asker.reads_in(role);
        Ok(asker)
    }
}

/// The caller of metrics and of open paths, who may list every role and do nothing else.
fn lister(name: Option<String>) -> Asker {
    let list_all = Grant {
        right: Right::List.into(),
        roles: vec![ALL.to_owned()],
    };
    let grants = Grants {
        rights: vec![list_all],
        ..Grants::default()
    };
    Asker {
        name,
        grants,
        reads: false,
    }
}

async fn check(State(guard): State<Guard>, mut request: Request, next: Next) -> Response {
    if !*guard.0.is_closed.borrow() {
        return next.run(request).await;
    }
    if guard.is_open(&request) {
        // Handlers of other schedulers expect no caller at an open path.
        if guard.0.config.is_shared {
            request.extensions_mut().insert(lister(None));
        }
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
