//! Termination of open requests, such as streams and long polls, whose caller is no longer authorized.
//!
//! Every request is authorized again each second, until its response is complete. So no handler needs code for the
//! expiry of a credential.
//!
//! The administrator's token is exempt. It is replaced daily, and its holder could issue a permanent token anyway.

use std::future::{pending, ready};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use axum::body::Body;
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use futures_util::StreamExt as _;
use http::header::{AUTHORIZATION, CONTENT_TYPE, WWW_AUTHENTICATE};
use http::{Extensions, StatusCode, Uri};
use parking_lot::Mutex;
use proffer_http::guard::is_grpc;
use proffer_http::{HttpError, revocation};
use proffer_master_core::{Access, Caller};
use proffer_proto::internal::revocation::{PERMISSIONS_CHANGED, is_narrowed};
use tonic::{Code, Status};

use super::{error_responses, status};
use crate::access::credentials::{CallerIdentity, CredentialError, check_token, milliseconds};
use crate::driver::Handle;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const SESSION_EXPIRED: &str = "the session has expired; log in again";

/// Authorizes a caller as far as the path allows.
type PathCheck = fn(&Handle, &Caller, &str) -> Result<(), HttpError>;

/// A request extension with the id of the latest token on the request's gRPC connection. A client presents a renewed
/// token there, so that its streams outlive the earlier token.
#[derive(Debug, Clone, Default)]
pub(super) struct LatestToken(Arc<Mutex<Vec<u8>>>);

/// The authorization of a request in progress. It is also an extension of that request.
#[derive(Clone)]
pub(super) struct OpenRequest {
    handle: Handle,
    /// The permissions at the last check.
    access: Arc<Access>,
    owner: CallerIdentity,
    latest_token: Option<LatestToken>,
    /// True if the caller has no token, and so at most a session cookie.
    is_session: bool,
    /// Set by [`mark_self_checked`].
    is_self_checked: Arc<AtomicBool>,
    uri: Uri,
    check_path: PathCheck,
}

impl OpenRequest {
    pub(super) fn new(
        handle: Handle,
        access: Arc<Access>,
        owner: CallerIdentity,
        request: &Request,
        check_path: PathCheck,
    ) -> Self {
        let latest_token = request.extensions().get::<LatestToken>();
        let latest_token = latest_token.filter(|_| is_grpc(request.headers())).cloned();
        if let (Some(LatestToken(latest)), Some(id)) = (&latest_token, &owner.token_id) {
            latest.lock().clone_from(id);
        }
        Self {
            handle,
            access,
            owner,
            latest_token,
            is_session: !request.headers().contains_key(AUTHORIZATION),
            is_self_checked: Arc::default(),
            uri: request.uri().clone(),
            check_path,
        }
    }

    /// Handles the request for as long as it is authorized.
    pub(super) async fn run(self, mut request: Request, next: Next) -> Response {
        let (is_grpc, has_token) = (is_grpc(request.headers()), self.owner.token_id.is_some());
        request.extensions_mut().insert(self.clone());
        match revocation::run(next.run(request), self.revoked()).await {
            // A new leader may apply a principal's removal after this request was authenticated.
            Ok(response) if is_grpc && has_token && response.headers().contains_key(WWW_AUTHENTICATE) => {
                Status::unauthenticated(CredentialError::Unknown.to_string()).into_http()
            }
            // A live page has no end that a truncation could pass for, and its browser reconnects.
            Ok(response) if is_event_stream(&response) => {
                response.map(|body| Body::from_stream(body.into_data_stream().take_while(|chunk| ready(chunk.is_ok()))))
            }
            Ok(response) => response,
            Err(refusal) if is_grpc => refusal.into_http(),
            Err(refusal) => {
                let status = match refusal.code() {
                    Code::Unauthenticated => StatusCode::UNAUTHORIZED,
                    Code::PermissionDenied => StatusCode::FORBIDDEN,
                    _ => StatusCode::SERVICE_UNAVAILABLE,
                };
                error_responses::rejected(&HttpError::new(status, refusal.message()))
            }
        }
    }

    async fn revoked(mut self) -> Status {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Err(refusal) = self.check() {
                let (caller, path) = (self.owner.caller.name(), self.uri.path());
                tracing::info!(caller, path, reason = refusal.message(), "terminated an open request");
                return refusal;
            }
        }
    }

    fn check(&mut self) -> Result<(), Status> {
        let (access, now) = (self.handle.access(), SystemTime::now());
        let before = std::mem::replace(&mut self.access, access.clone());
        let (caller, path) = (&self.owner.caller, self.uri.path());
        if self.is_session && self.owner.ends_ms.is_some_and(|expiry| expiry <= milliseconds(now)) {
            return Err(Status::unauthenticated(SESSION_EXPIRED));
        }
        if let Some(id) = &self.owner.token_id
            && let Err(error) = check_token(&access, caller.name(), id, now)
        {
            let is_valid = |latest: &LatestToken| check_token(&access, caller.name(), &latest.0.lock(), now).is_ok();
            if !self.latest_token.as_ref().is_some_and(is_valid) {
                return Err(Status::unauthenticated(error.to_string()));
            }
        }
        if Arc::ptr_eq(&before, &access) {
            return Ok(());
        }
        (self.check_path)(&self.handle, caller, path).map_err(|rejection| status::from_http_error(&rejection))?;
        let is_self_checked = self.is_self_checked.load(Ordering::Relaxed);
        match before.principal(caller.name()).zip(access.principal(caller.name())) {
            Some((before, after)) if !is_self_checked && is_narrowed(&before.grants, &after.grants) => {
                Err(Status::unavailable(PERMISSIONS_CHANGED))
            }
            _ => Ok(()),
        }
    }
}

/// Lets a request survive the loss of an unrelated permission, because it does not depend on it or because the state
/// machine closes it. A needless disconnection could cost a scheduler its tasks.
pub(super) fn mark_self_checked(extensions: &Extensions) {
    if let Some(open) = extensions.get::<OpenRequest>() {
        open.is_self_checked.store(true, Ordering::Relaxed);
    }
}

/// Waits for the revocation of a request, for work that continues while the client reads no responses.
pub(super) async fn revoked(extensions: &Extensions) -> Status {
    match extensions.get::<OpenRequest>() {
        Some(open) => open.clone().revoked().await,
        None => pending().await,
    }
}

fn is_event_stream(response: &Response) -> bool {
    let content_type = response.headers().get(CONTENT_TYPE);
    content_type.is_some_and(|value| value == "text/event-stream")
}
