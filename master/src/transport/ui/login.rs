//! Login and logout of the web UI.
//!
//! A user logs in with a token, or with a single-use code from `proffer open`, and gets a session cookie.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use axum::body::to_bytes;
use axum::extract::{Request, State};
use axum::middleware::from_fn;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use axum::{Extension, Router};
use http::header::{self, HeaderMap, HeaderValue};
use http::{Extensions, StatusCode, Uri};
use proffer_http::HttpError;
use proffer_identity::{Authority, Token};
use proffer_pages::query::Query;
use proffer_pages::site::{self, Theme};
use proffer_pages::text::encoded;

use super::headers;
use crate::access::audit::RejectionReason;
use crate::access::login_codes::{LoginCodes, LoginUser};
use crate::access::{credentials, session};
use crate::driver::Handle;
use crate::transport::authentication;
use crate::transport::client_certificate::Peer;

/// The path of the login page.
pub(in crate::transport) const PAGE: &str = "/ui/login";
const LOG_IN: &str = "/ui/do/log-in";
const LOG_OUT: &str = "/ui/do/log-out";
const FORM_BYTES_MAX: usize = 4 << 10;
const CODE_REJECTED: &str = "This login link has expired or was already used. Run `proffer open` for a new one.";

#[derive(Debug, Clone)]
struct Login {
    handle: Handle,
    authority: Option<Arc<Authority>>,
    codes: LoginCodes,
}

/// A session cookie.
struct Cookie {
    name: String,
    value: String,
    lifetime: Duration,
}

/// Returns the login routes. Every master serves them without forwarding to the leader.
pub(in crate::transport) fn router(handle: Handle, authority: Option<Arc<Authority>>, codes: LoginCodes) -> Router {
    Router::new()
        .route(PAGE, get(page))
        .route(LOG_IN, post(log_in))
        .route(LOG_OUT, post(log_out))
        .layer(from_fn(headers::secure))
        .with_state(Login {
            handle,
            authority,
            codes,
        })
}

/// Returns true for the paths that need no permission: login, logout and static assets.
pub(in crate::transport) fn is_public_path(path: &str) -> bool {
    [PAGE, LOG_IN, LOG_OUT].contains(&path) || path.starts_with("/ui/static/")
}

/// Redirects an unauthenticated browser to the login page.
pub(in crate::transport) fn redirect_to_login(uri: &Uri, headers: &HeaderMap) -> Option<Response> {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    let is_page = uri.path() == "/" || uri.path() == "/ui" || uri.path().starts_with("/ui/");
    if !is_page || !accept.is_some_and(|accept| accept.contains("text/html")) {
        return None;
    }
    let back = uri.path_and_query().map_or("/ui/", |path| path.as_str());
    Some(Redirect::to(&format!("{PAGE}?back={}", encoded(back, "/"))).into_response())
}

/// Returns the login form, with the reason, to a caller who may not see any page.
pub(in crate::transport) fn forbidden(headers: &HeaderMap, rejection: &HttpError) -> Response {
    let page = headers::secured(render_form(headers, "", &rejection.text));
    (
        rejection.status,
        Extension(RejectionReason(rejection.text.clone())),
        page,
    )
        .into_response()
}

async fn page(State(login): State<Login>, request: Request) -> Response {
    let (uri, headers) = (request.uri(), request.headers());
    // Never show the token form over plaintext. The same port serves TLS.
    let peer = request.extensions().get::<Peer>();
    let is_plaintext = peer.is_some_and(|peer| !peer.is_encrypted && !peer.address.ip().to_canonical().is_loopback());
    let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
    if let Some(host) = host.filter(|_| is_plaintext) {
        let path = uri.path_and_query().map_or(PAGE, |path| path.as_str());
        return Redirect::to(&format!("https://{host}{path}")).into_response();
    }
    let query = Query::read(PAGE, uri.query().unwrap_or_default());
    let back = query.get("back").unwrap_or_default();
    let Some(code) = query.get("code") else {
        return render_form(headers, back, "");
    };
    let to = Some(back).filter(|back| is_ui_path(back)).unwrap_or("/ui/");
    let user = login.codes.redeem(code, Instant::now());
    let address = browser_address(request.extensions(), headers);
    match user.and_then(|user| login.start_session(user, address, SystemTime::now())) {
        Some(cookie) => cookie.set_and_redirect(to, uses_tls(request.extensions(), headers)),
        // The browser may have prefetched the link and be logged in already. If authentication is optional, no login is
        // needed.
        None if !authentication::caller(request.extensions()).is_unknown() || !login.handle.access().is_closed() => {
            Redirect::to(to).into_response()
        }
        None => login_failed(headers, back, CODE_REJECTED),
    }
}

fn login_failed(headers: &HeaderMap, back: &str, reason: &str) -> Response {
    let mut response = render_form(headers, back, reason);
    *response.status_mut() = StatusCode::UNAUTHORIZED;
    response
}

fn render_form(headers: &HeaderMap, back: &str, rejection: &str) -> Response {
    let cookies = headers.get(header::COOKIE).and_then(|cookies| cookies.to_str().ok());
    let html = site::login(cookies.map_or(Theme::System, Theme::from_cookie), back, rejection);
    headers::compressed(headers, "text/html; charset=utf-8", html.as_bytes())
}

async fn log_in(State(login): State<Login>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(form) = to_bytes(body, FORM_BYTES_MAX).await else {
        return StatusCode::PAYLOAD_TOO_LARGE.into_response();
    };
    let form = Query::read(LOG_IN, &String::from_utf8_lossy(&form));
    let back = form.get("back").filter(|back| is_ui_path(back)).unwrap_or("/ui/");
    let address = browser_address(&head.extensions, &head.headers);
    match login.log_in_with_token(form.get("token").unwrap_or_default(), address, SystemTime::now()) {
        Ok(cookie) => cookie.set_and_redirect(back, uses_tls(&head.extensions, &head.headers)),
        Err(rejection) => login_failed(&head.headers, back, &rejection),
    }
}

async fn log_out(State(login): State<Login>, request: Request) -> Response {
    let Some(authority) = &login.authority else {
        return Redirect::to(PAGE).into_response();
    };
    let expired = Cookie {
        name: session::cookie_name(authority),
        value: String::new(),
        lifetime: Duration::ZERO,
    };
    expired.set_and_redirect(PAGE, uses_tls(request.extensions(), request.headers()))
}

/// Returns true for a URL of this UI, which prevents open redirects after login.
fn is_ui_path(back: &str) -> bool {
    back.starts_with("/ui/")
        && !back.starts_with(LOG_IN)
        && back.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'\\')
}

/// Returns true if the browser uses TLS, to this master or to a proxy in front of it. Its cookie must then be `Secure`,
/// or the browser would send it in clear to other ports of that host name.
fn uses_tls(extensions: &Extensions, headers: &HeaderMap) -> bool {
    let is_https = |name| {
        headers
            .get(name)
            .is_some_and(|value| value.as_bytes().starts_with(b"https"))
    };
    extensions.get::<Peer>().is_some_and(|peer| peer.is_encrypted)
        || is_https("origin")
        || is_https("x-forwarded-proto")
}

/// Returns the browser's address. It is unknown behind a proxy or a tunnel, whose next request may have another source.
fn browser_address(extensions: &Extensions, headers: &HeaderMap) -> Option<IpAddr> {
    let proxy_headers = ["forwarded", "x-forwarded-for", "x-forwarded-proto"];
    let is_proxied = proxy_headers.iter().any(|name| headers.contains_key(*name));
    let source = extensions.get::<Peer>()?.address.ip();
    (!is_proxied && !source.is_loopback()).then_some(source)
}

impl Cookie {
    /// Sets the cookie and redirects to `page`.
    fn set_and_redirect(self, page: &str, is_encrypted: bool) -> Response {
        let secure = if is_encrypted { "; Secure" } else { "" };
        let Self { name, value, lifetime } = self;
        let age = lifetime.as_secs();
        let cookie = format!("{name}={value}; Path=/ui/; HttpOnly; SameSite=Lax; Max-Age={age}{secure}");
        // Masters of 0.1.3 set the cookie for all paths, and that one would outlast a logout.
        let removal = format!("{name}=; Path=/; Max-Age=0{secure}");
        let mut response = Redirect::to(page).into_response();
        for cookie in [cookie, removal].into_iter().flat_map(HeaderValue::try_from) {
            response.headers_mut().append(header::SET_COOKIE, cookie);
        }
        response
    }
}

impl Login {
    /// Starts a session for a token.
    fn log_in_with_token(&self, token: &str, address: Option<IpAddr>, now: SystemTime) -> Result<Cookie, String> {
        let authority = self
            .authority
            .as_deref()
            .ok_or("This cluster has no key, so it has no tokens.")?;
        let token: Token = token
            .trim()
            .parse()
            .map_err(|_| credentials::CredentialError::Unknown.to_string())?;
        let owner = credentials::authenticate(&token, &self.handle.access(), Some(authority), now);
        let owner = owner.map_err(|rejection| rejection.to_string())?;
        let user = LoginUser { owner, token: token.id };
        Ok(self
            .start_session(user, address, now)
            .ok_or("Task tokens cannot log in.")?)
    }

    /// Starts a session. Returns `None` for a task, or without a cluster key.
    fn start_session(&self, user: LoginUser, address: Option<IpAddr>, now: SystemTime) -> Option<Cookie> {
        let authority = self.authority.as_deref()?;
        let (value, lifetime) = session::start_session(authority, user, address, now)?;
        let name = session::cookie_name(authority);
        Some(Cookie { name, value, lifetime })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cookie_is_secure_behind_a_proxy_with_tls() {
        for (name, value, expected) in [
            ("origin", "https://proffer.example", true),
            ("x-forwarded-proto", "https", true),
            ("origin", "http://localhost:5050", false),
        ] {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), HeaderValue::from_static(value))]);
            assert_eq!(uses_tls(&Extensions::new(), &headers), expected, "{value}");
        }
    }

    #[test]
    fn nobody_is_sent_to_another_site() {
        for (back, own) in [
            ("/ui/agents?state=silent", true),
            ("//evil.example", false),
            ("https://evil.example", false),
            ("/ui/\\evil.example", false),
            ("/ui/do/log-in", false),
        ] {
            assert_eq!(is_ui_path(back), own, "{back}");
        }
    }
}
