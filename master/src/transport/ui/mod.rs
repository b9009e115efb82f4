//! The web UI, which every master serves under `/ui/`.
//!
//! The leader renders the pages, and followers forward requests to it. `proffer-pages` defines their content. This
//! module fetches the data, sets the headers and streams live updates. Every read and change runs with the caller's
//! permissions.

mod actions;
mod cache;
mod files;
mod headers;
mod history;
mod live;
pub(super) mod login;
mod model;
mod page;
mod stream_limit;
mod tick;
mod usage;

use std::convert::Infallible;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRequestParts, Request};
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::{get, post};
use http::request::Parts;
use http::{HeaderMap, StatusCode, Uri, header};
use proffer_master_core::access::Permissions;
use proffer_pages::site::Theme;
use proffer_pages::viewer::Viewer;
use proffer_proto::access::Grants;

use super::agent_tokens::AgentTokens;
use super::operator_http::Context;
use super::operator_http::forward::{FORWARDED_BY, Forwarding};
use super::{authentication, error_responses};

/// The state that all UI handlers share.
#[derive(Debug, Clone)]
pub(super) struct UiState {
    context: Context,
    forwarding: Forwarding,
    agents: AgentTokens,
    cache: Arc<model::ModelCache>,
    live: Arc<live::Streams>,
    history: Arc<history::Caches>,
    usage: Arc<usage::UsageCache>,
}

/// Gives a handler a copy of the shared state that acts with the permissions of the request's caller.
impl FromRequestParts<UiState> for UiState {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, site: &UiState) -> Result<Self, Infallible> {
        Ok(UiState {
            context: site.context.with_caller(authentication::caller(&parts.extensions)),
            ..site.clone()
        })
    }
}

/// Returns the routes of the web UI.
pub(super) fn router(context: Context, forwarding: Forwarding, agents: AgentTokens) -> Router {
    let site = UiState {
        context,
        forwarding,
        agents,
        cache: Arc::default(),
        live: Arc::default(),
        history: Arc::default(),
        usage: Arc::default(),
    };
    let forwarded = Router::new()
        .route("/ui/", get(page::page))
        .route("/ui/{*page}", get(page::page))
        .route("/ui/live", get(live::stream))
        .route("/ui/do/{verb}", post(actions::change).get(page::page))
        .route_layer(from_fn_with_state(site.clone(), at_leader));
    let local = Router::new()
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .route("/ui/static/{hash}/{name}", get(headers::asset))
        .route("/ui/theme/{name}", get(theme));
    let all = forwarded
        .merge(local)
        .method_not_allowed_fallback(error_responses::wrong_method);
    all.layer(from_fn(headers::secure))
        .route("/", get(root))
        .with_state(site)
}

/// Redirects browsers to the UI. Other clients get the usual 404, which lists the main paths.
async fn root(uri: Uri, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    match accept.is_some_and(|accept| accept.contains("text/html")) {
        true => Redirect::to("/ui/").into_response(),
        false => error_responses::unknown(uri, headers).await,
    }
}

/// Middleware that passes requests through on the leader and forwards them on a follower. Without a leader, it shows a
/// page that reports the missing leader.
async fn at_leader(site: UiState, request: Request, next: Next) -> Response {
    let is_forwarded = request.headers().contains_key(&FORWARDED_BY);
    let is_stream = request.uri().path() == "/ui/live";
    let page_request = page::PageRequest::of(&request);
    match site.context.handle.leader() {
        Some(leader) if leader == site.context.me.address => return next.run(request).await,
        Some(leader) if !is_forwarded => {
            // A master that is no longer or not yet the leader returns 503.
            if let Ok(response) = site.forwarding.forward(&leader, request).await
                && (is_stream || response.status() != StatusCode::SERVICE_UNAVAILABLE)
            {
                return response;
            }
        }
        _ => {}
    }
    if is_stream || is_forwarded {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    page::leaderless(&site, &page_request).await
}

/// Stores the chosen theme in a cookie, and redirects back.
async fn theme(uri: Uri) -> Response {
    let theme = Theme::named(uri.path().rsplit('/').next().unwrap_or_default());
    let query = proffer_pages::query::Query::read("", uri.query().unwrap_or_default());
    // Redirect only within the UI. An external URL starts with two slashes or a scheme.
    let back = query
        .get("back")
        .filter(|back| back.starts_with("/ui/") && !back.contains(char::is_control));
    let cookie = format!(
        "{}={}; Path=/ui; Max-Age=31536000; SameSite=Lax; HttpOnly",
        Theme::COOKIE,
        theme.name()
    );
    ([(header::SET_COOKIE, cookie)], Redirect::to(back.unwrap_or("/ui/"))).into_response()
}

impl UiState {
    /// Returns the caller with its current permissions.
    fn viewer(&self) -> Viewer {
        let caller = &self.context.caller;
        Viewer {
            name: if caller.is_unknown() {
                String::new()
            } else {
                caller.name().to_owned()
            },
            read_only: self.context.description.ui_read_only,
            grants: match Permissions::of(&self.context.handle.access(), caller) {
                Permissions::All => None,
                Permissions::Of(principal) => Some(principal.grants.clone()),
                Permissions::Task(_) | Permissions::None => Some(Grants::default()),
            },
        }
    }
}
