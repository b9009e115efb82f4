//! The web pages. Every master serves all of them under `/ui/`.
//!
//! The leader writes the pages, because they are about the cluster. Other masters forward requests to it.
//! `proffer-pages` decides what is on a page. This module has the answers that a page is made of, the headers, and the
//! stream that keeps a page up to date. Every read and change is made as the caller.

mod change;
mod files;
mod headers;
mod live;
pub(super) mod login;
mod model;
mod page;
mod turn;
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
use proffer_pages::reader::Reader;
use proffer_pages::site::Theme;
use proffer_proto::access::Grants;

use super::agents::AgentTokens;
use super::operator_http::Context;
use super::operator_http::forward::{FORWARDED_BY, Forwarding};
use super::{identify, pages};

/// What all pages need.
#[derive(Debug, Clone)]
pub(super) struct Site {
    context: Context,
    forwarding: Forwarding,
    agents: AgentTokens,
    latest: Arc<model::Latest>,
    live: Arc<live::Streams>,
}

/// Handlers get the site with the caller of their request in it.
impl FromRequestParts<Site> for Site {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, site: &Site) -> Result<Self, Infallible> {
        Ok(Site {
            context: site.context.of(identify::caller(&parts.extensions)),
            ..site.clone()
        })
    }
}

/// The routes of the pages.
pub(super) fn router(context: Context, forwarding: Forwarding, agents: AgentTokens) -> Router {
    let site = Site {
        context,
        forwarding,
        agents,
        latest: Arc::default(),
        live: Arc::default(),
    };
    let of_cluster = Router::new()
        .route("/ui/", get(page::page))
        .route("/ui/{*page}", get(page::page))
        .route("/ui/live", get(live::stream))
        .route("/ui/do/{verb}", post(change::change).get(page::page))
        .route_layer(from_fn_with_state(site.clone(), at_leader));
    let own = Router::new()
        .route("/ui", get(|| async { Redirect::permanent("/ui/") }))
        .route("/ui/static/{hash}/{name}", get(headers::asset))
        .route("/ui/theme/{name}", get(theme));
    let all = of_cluster.merge(own).method_not_allowed_fallback(pages::wrong_method);
    all.layer(from_fn(headers::secure))
        .route("/", get(root))
        .with_state(site)
}

/// Browsers are sent to the pages. Others are told what there is, as on any path without a page.
async fn root(uri: Uri, headers: HeaderMap) -> Response {
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    match accept.is_some_and(|accept| accept.contains("text/html")) {
        true => Redirect::to("/ui/").into_response(),
        false => pages::unknown(uri, headers).await,
    }
}

/// Lets requests through on the leader, and hands them on elsewhere. Without a leader, the page says so.
async fn at_leader(site: Site, request: Request, next: Next) -> Response {
    let is_handed_on = request.headers().contains_key(&FORWARDED_BY);
    let is_stream = request.uri().path() == "/ui/live";
    let asked = page::Wish::of(&request);
    match site.context.handle.leader() {
        Some(leader) if leader == site.context.me.address => return next.run(request).await,
        Some(leader) if !is_handed_on => {
            // One that leads no more, or not yet, has no page either.
            if let Ok(answer) = site.forwarding.hand_on(&leader, request).await
                && (is_stream || answer.status() != StatusCode::SERVICE_UNAVAILABLE)
            {
                return answer;
            }
        }
        _ => {}
    }
    if is_stream || is_handed_on {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    }
    page::leaderless(&site, &asked).await
}

/// Keeps the colours that somebody chose, and goes back.
async fn theme(uri: Uri) -> Response {
    let theme = Theme::named(uri.path().rsplit('/').next().unwrap_or_default());
    let query = proffer_pages::query::Query::read("", uri.query().unwrap_or_default());
    // Only to pages of this master: an address of another site begins with two slashes, or with its scheme.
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

impl Site {
    /// The caller, with its present permissions.
    fn reader(&self) -> Reader {
        let caller = &self.context.caller;
        Reader {
            name: if caller.is_unknown() {
                String::new()
            } else {
                caller.name().to_owned()
            },
            only_reads: self.context.about.ui_read_only,
            grants: match Permissions::of(&self.context.handle.access(), caller) {
                Permissions::All => None,
                Permissions::Of(principal) => Some(principal.grants.clone()),
                Permissions::Task(_) | Permissions::None => Some(Grants::default()),
            },
        }
    }
}
