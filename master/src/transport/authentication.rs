//! Authentication middleware. If the cluster requires authentication, it rejects unauthenticated requests before their
//! body is read.
//!
//! Authorization happens where the call is handled: in the master's state machine (the core), or through [`permit`] for
//! calls that do not reach the core.
//!
//! A machine is a master or an agent that presents a client certificate. A closed cluster is one that requires
//! authentication.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::SystemTime;

use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Json, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, HeaderMap, HeaderValue, WWW_AUTHENTICATE};
use http::{Extensions, StatusCode};
use proffer_http::HttpError;
use proffer_http::guard::is_grpc;
use proffer_identity::{Authority, Token};
use proffer_master_core::Caller;
use proffer_master_core::access::{self, METHODS, Permissions, RequiredPermission, WITHOUT_CREDENTIAL, method, permit};
use proffer_proto::access::Right;
use proffer_proto::metadata::CLUSTER;
use serde_json::json;
use tonic::Status;

use super::client_certificate::Peer;
use super::operator_http::forward::FORWARDED_FOR;
use super::plaintext::PlaintextPolicy;
use super::revocation::OpenRequest;
use super::ui::login;
use super::{error_responses, status};
use crate::access::audit::Audit;
use crate::access::credentials::{self, CallerIdentity, authenticate};
use crate::access::session;
use crate::access::unauthenticated::UnauthenticatedCallers;
use crate::driver::Handle;

/// The prefix of tokens. Any other credential belongs to another system, and is ignored if authentication is optional.
const TOKEN_PREFIX: &str = "pfr_";
/// The error for an unauthenticated scheduler. Some Mesos clients send credentials only in the body of SUBSCRIBE, where
/// both Mesos and Proffer ignore them.
const SCHEDULER_WITHOUT_CREDENTIAL: &str = "this call needs a credential: send the name and the token from \"proffer access add\" \
 with every call, by HTTP Basic authentication. `credentials` in the body of SUBSCRIBE are not read. Many clients take them \
 from ~/.netrc, or from a master's address of the form NAME:TOKEN@HOST:PORT";

const WITHOUT_REGISTRY: &str = "this master is still joining its group, and cannot check the credential yet; try again";

/// The middleware's state.
#[derive(Debug, Clone)]
pub(super) struct Authentication {
    pub(super) handle: Handle,
    pub(super) authority: Option<Arc<Authority>>,
    pub(super) unauthenticated_callers: UnauthenticatedCallers,
    pub(super) audit: Audit,
    pub(super) plaintext: PlaintextPolicy,
}

/// Returns the owner of a request's credential.
pub(super) fn owner(extensions: &Extensions) -> CallerIdentity {
    let owner = extensions.get::<CallerIdentity>().cloned();
    owner.unwrap_or_else(|| CallerIdentity::permanent(Caller::default()))
}

/// Returns the caller of a request.
pub(super) fn caller(extensions: &Extensions) -> Caller {
    owner(extensions).caller
}

/// Authorizes a call that does not reach the core.
pub(super) fn check(handle: &Handle, caller: &Caller, required: RequiredPermission) -> Result<(), HttpError> {
    permit(&handle.access(), caller, required).map_err(|rejection| match rejection {
        access::AuthError::Unauthenticated => HttpError::new(StatusCode::UNAUTHORIZED, WITHOUT_CREDENTIAL),
        access::AuthError::Forbidden(reason) => HttpError::new(StatusCode::FORBIDDEN, reason),
    })
}

/// Authenticates a request, and rejects it if its caller may not use the path.
pub(super) async fn authenticate_request(
    State(state): State<Authentication>,
    mut request: Request,
    next: Next,
) -> Response {
    let peer = request.extensions().get::<Peer>().cloned();
    let (address, is_machine) = match &peer {
        Some(peer) => (Some(peer.address.ip()), peer.machine.is_some()),
        None => (None, false),
    };
    // Read before the access rules, which the driver publishes first.
    let has_registry = state.handle.has_registry();
    let access = state.handle.access();
    if peer
        .as_ref()
        .is_some_and(|peer| !state.plaintext.allows(peer, access.is_closed()))
        && !is_health_check(request.uri().path())
    {
        return state.plaintext.reject(&request);
    }
    let source = address.filter(|_| !is_machine);
    let owner = match state.authenticate_headers(request.uri().path(), request.headers(), source, access.is_closed()) {
        Ok(Some(owner)) => owner,
        Ok(None) => CallerIdentity::permanent(Caller::Unknown(address)),
        // A rejection is final for the caller: a scheduler exits.
        Err(_) if !has_registry => return unavailable(request.headers(), WITHOUT_REGISTRY),
        Err(rejection) => {
            state.audit.count_unauthenticated();
            return unauthorized(request.headers(), &rejection.to_string());
        }
    };
    if owner.caller.is_unknown() && access.is_closed() && !is_machine {
        return match method(request.uri().path()) {
            // The join token is in the request body. The cluster id is not revealed before it is checked.
            Some(RequiredPermission::Public) => {
                request.headers_mut().remove(CLUSTER);
                let mut response = next.run(request).await;
                response.headers_mut().remove(CLUSTER);
                response
            }
            _ if login::is_public_path(request.uri().path()) => {
                let mut response = next.run(request).await;
                response.headers_mut().remove(CLUSTER);
                response
            }
            _ if is_health_check(request.uri().path()) => without_details(next.run(request).await),
            _ => login::redirect_to_login(request.uri(), request.headers()).unwrap_or_else(|| {
                state.audit.count_unauthenticated();
                match request.uri().path().ends_with("/api/v1/scheduler") {
                    true => unauthorized(request.headers(), SCHEDULER_WITHOUT_CREDENTIAL),
                    false => unauthorized(request.headers(), WITHOUT_CREDENTIAL),
                }
            }),
        };
    }
    let path = request.uri().path();
    if let (Caller::Unknown(Some(address)), false) = (&owner.caller, is_machine)
        && let Some(label) = caller_label(path)
    {
        state.unauthenticated_callers.record(label, *address);
    }
    let (uri, caller) = (request.uri().clone(), owner.caller.clone());
    // A master that forwards a request reports the client's address.
    let forwarded_for = request.headers().get(FORWARDED_FOR).filter(|_| is_machine).cloned();
    let client_address = move || match forwarded_for
        .as_ref()
        .and_then(|forwarded_for| forwarded_for.to_str().ok())
    {
        Some(forwarded_for) => forwarded_for.to_owned(),
        None => peer.map_or_else(String::new, |peer| peer.address.ip().to_string()),
    };
    let handler = async {
        let is_plaintext = request
            .extensions()
            .get::<Peer>()
            .is_some_and(|peer| !peer.is_encrypted);
        // A machine's certificate determines what it may call.
        if is_machine && owner.caller.is_unknown() {
            request.extensions_mut().insert(owner);
            return next.run(request).await;
        }
        if let Err(rejection) = check_path(&state.handle, &owner.caller, request.uri().path()) {
            return match is_grpc(request.headers()) {
                true => status::from_http_error(&rejection).into_http(),
                false if is_page(request.uri().path()) => login::forbidden(request.headers(), &rejection),
                false => error_responses::rejected(&rejection),
            };
        }
        let requires_authentication = access.is_closed();
        let open = OpenRequest::new(state.handle.clone(), access, owner.clone(), &request, check_path);
        request.extensions_mut().insert(owner);
        let response = open.run(request, next).await;
        match is_plaintext && response.status().is_redirection() {
            true => state.plaintext.secure_redirect(response, requires_authentication).await,
            false => response,
        }
    };
    state
        .audit
        .record_request(&caller, client_address, uri.path(), handler)
        .await
}

/// Returns the label of an unauthenticated request in `access status`. The core tracks schedulers and agents itself.
fn caller_label(path: &str) -> Option<&'static str> {
    let Some((name, required, _)) = METHODS.iter().find(|(method_path, ..)| *method_path == path) else {
        let is_known = is_health_check(path) || path.ends_with("/api/v1/scheduler");
        return (!is_known).then_some("requests over HTTP");
    };
    match required {
        // It accompanies the calls that identify the client.
        _ if path == "/proffer.api.v1.Membership/Watch" => None,
        RequiredPermission::Master => Some("a master without the cluster's key"),
        RequiredPermission::Agent
        | RequiredPermission::Run
        | RequiredPermission::Stream
        | RequiredPermission::Public => None,
        _ => Some(name.trim_start_matches("/proffer.api.v1.")),
    }
}

/// Authorizes a request as far as its path allows.
fn check_path(handle: &Handle, caller: &Caller, path: &str) -> Result<(), HttpError> {
    let route = path.strip_prefix("/master").unwrap_or(path);
    let required = match method(path) {
        Some(RequiredPermission::Master | RequiredPermission::Agent) => return check_machine_only_call(handle, caller),
        // Only a caller who may run frameworks can have a scheduler's event stream.
        Some(RequiredPermission::Stream) => RequiredPermission::Run,
        Some(required) => required,
        None if is_health_check(path) || route.starts_with("/api/") => RequiredPermission::Public,
        None if matches!(route, "/metrics" | "/metrics/snapshot") => RequiredPermission::Metrics,
        None if matches!(route, "/version" | "/redirect" | "/openapi.json") => RequiredPermission::Authenticated,
        None if path.starts_with("/schedulers/") => RequiredPermission::Authenticated,
        None if login::is_public_path(path) => RequiredPermission::Public,
        None => RequiredPermission::AnyRole(Right::List),
    };
    check(handle, caller, required)
}

/// Authorizes a machine-only call without a certificate. Only a full administrator may make such a call, because an
/// administrator could issue a certificate anyway.
fn check_machine_only_call(handle: &Handle, caller: &Caller) -> Result<(), HttpError> {
    let access = handle.access();
    match Permissions::of(&access, caller) {
        Permissions::All => Ok(()),
        _ => {
            let name = caller.name();
            let reason = format!("this call is only for masters and agents, and {name} is neither");
            Err(HttpError::new(StatusCode::FORBIDDEN, reason))
        }
    }
}

fn is_page(path: &str) -> bool {
    path == "/ui" || path.starts_with("/ui/")
}

impl Authentication {
    /// Authenticates the request's credential. Returns `None` if it has none.
    fn authenticate_headers(
        &self,
        path: &str,
        headers: &HeaderMap,
        source: Option<IpAddr>,
        requires_authentication: bool,
    ) -> Result<Option<CallerIdentity>, credentials::CredentialError> {
        let Some(header) = headers.get(AUTHORIZATION) else {
            // Cookies are accepted only for the web UI, because browsers send them automatically.
            let authority = self.authority.as_deref().filter(|_| path.starts_with("/ui/"));
            let session =
                |authority| session::owner(authority, &self.handle.access(), headers, source, SystemTime::now());
            return Ok(authority.and_then(session));
        };
        let presented_secret = presented_secret(header).unwrap_or_default();
        if !presented_secret.trim_start().starts_with(TOKEN_PREFIX) && !requires_authentication {
            return Ok(None);
        }
        let token: Token = presented_secret
            .parse()
            .map_err(|_| credentials::CredentialError::Unknown)?;
        authenticate(
            &token,
            &self.handle.access(),
            self.authority.as_deref(),
            SystemTime::now(),
        )
        .map(Some)
    }
}

/// Returns the request's token.
pub(super) fn token(headers: &HeaderMap) -> Option<Token> {
    presented_secret(headers.get(AUTHORIZATION)?)?.parse().ok()
}

/// Returns the `Bearer` token, or the `Basic` password.
fn presented_secret(header: &HeaderValue) -> Option<String> {
    let (scheme, rest) = header.to_str().ok()?.split_once(' ')?;
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(rest.to_owned());
    }
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = String::from_utf8(STANDARD.decode(rest.trim()).ok()?).ok()?;
    let (_, password) = decoded.split_once(':')?;
    Some(password.to_owned())
}

/// Returns true for the health checks of load balancers and systemd, which have no credential.
fn is_health_check(path: &str) -> bool {
    let path = path.strip_prefix("/master").unwrap_or(path);
    matches!(path, "/health" | "/livez" | "/readyz")
}

/// Reduces a health response to its status.
fn without_details(response: Response) -> Response {
    let status = response.status();
    (status, Json(json!({ "healthy": status.is_success() }))).into_response()
}

fn unavailable(headers: &HeaderMap, text: &str) -> Response {
    match is_grpc(headers) {
        true => Status::unavailable(text).into_http(),
        false => error_responses::rejected(&HttpError::new(StatusCode::SERVICE_UNAVAILABLE, text)),
    }
}

fn unauthorized(headers: &HeaderMap, text: &str) -> Response {
    if is_grpc(headers) {
        return Status::unauthenticated(text).into_http();
    }
    let mut response = error_responses::rejected(&HttpError::new(StatusCode::UNAUTHORIZED, text));
    let scheme = HeaderValue::from_static("Basic realm=\"proffer\"");
    response.headers_mut().insert(WWW_AUTHENTICATE, scheme);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_comes_as_bearer_or_as_a_password() {
        let header = |text: &str| HeaderValue::from_str(text).unwrap();
        let basic = |text: &str| header(&format!("Basic {}", STANDARD.encode(text)));
        assert_eq!(presented_secret(&header("Bearer pfr_a")).unwrap(), "pfr_a");
        assert_eq!(presented_secret(&header("bearer  pfr_a ")).unwrap().trim(), "pfr_a");
        assert_eq!(presented_secret(&basic("anna:pfr_a")).unwrap(), "pfr_a");
        for other in [header("Digest a"), header("Basic ???"), basic("anna"), header("pfr_a")] {
            assert_eq!(presented_secret(&other), None);
        }
    }

    #[test]
    fn strangers_see_whether_a_master_is_well() {
        for (path, may) in [
            ("/health", true),
            ("/master/readyz", true),
            ("/version", false),
            ("/healthz", false),
        ] {
            assert_eq!(is_health_check(path), may, "{path}");
        }
    }
}
