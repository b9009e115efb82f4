//! `GET /v1/discovery`: the discovery directory (services and their instance addresses) as a snapshot, a long poll or a
//! stream of server-sent events. `GET /v1/discovery/prometheus` has the same instances as scrape targets.
//!
//! A watcher (a client of a long poll or a stream) gets the latest state, not every change. So a slow client costs only
//! the memory of one response. It is disconnected if it reads nothing for [`WRITE_TIMEOUT`].

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::sse::{Event, KeepAlive};
use axum::response::{IntoResponse, Response, Sse};
use axum::{Json, Router, routing::get};
use futures_util::stream::{self, Stream};
use proffer_proto::Rejection;
use proffer_proto::internal::shares::{Tenant, limit_for_share};
use proffer_proto::permissions::ALL;
use proffer_sdk::http_api::{error_response, rejected};
use proffer_sdk::internal::{Permit, Permits, tenant_of};
use proffer_sdk::{Caller, Publisher};
use tokio::sync::watch;

use super::{Directory, LatestDirectory, View, prometheus};

/// The maximum number of concurrent watchers in each of the two pools.
const WATCHERS_MAX: u64 = limit_for_share(1_024);

/// The default long-poll timeout, in seconds.
const WAIT_SECONDS_DEFAULT: f64 = 60.0;

/// The maximum long-poll timeout, in seconds.
const WAIT_SECONDS_MAX: f64 = 600.0;

/// The keep-alive interval of an idle event stream.
const KEEP_ALIVE: Duration = Duration::from_secs(15);

/// The write timeout of a connection.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

const RECONCILING: &str = "the scheduler has just started and is still reconciling its instances; retry shortly";

#[derive(Clone)]
struct HandlerState {
    latest: watch::Receiver<LatestDirectory>,
    /// The watchers of proxies, which list all roles and belong to no team. Teams cannot use up this pool.
    proxy_watchers: Arc<Permits>,
    other_watchers: Arc<Permits>,
    publisher: Publisher,
}

impl HandlerState {
    fn admit_watcher(&self, caller: &Caller) -> Result<Permit, String> {
        let is_unauthenticated = caller.name().is_none() && !caller.runs_in(ALL);
        let tenant = tenant_of(caller);
        let is_proxy = caller.lists_in(ALL) && !is_unauthenticated && !matches!(tenant, Tenant::Team(_));
        let pool = if is_proxy {
            &self.proxy_watchers
        } else {
            &self.other_watchers
        };
        pool.try_acquire(&tenant, 1).map_err(|exceeded| {
            let refusal = format!("too many watchers: {exceeded}; close some, or retry later");
            self.publisher.report_share(&tenant.name(), pool.name(), &refusal);
            refusal
        })
    }
}

fn watcher_pool() -> Arc<Permits> {
    Permits::new("the discovery watchers", WATCHERS_MAX)
}

pub(crate) fn router(latest: watch::Receiver<LatestDirectory>, publisher: Publisher) -> Router {
    Router::new()
        .route("/v1/discovery", get(discovery))
        .route("/v1/discovery/prometheus", get(prometheus_targets))
        .with_state(HandlerState {
            latest,
            proxy_watchers: watcher_pool(),
            other_watchers: watcher_pool(),
            publisher,
        })
}

/// A parsed discovery request.
#[derive(Clone, Debug, Default, PartialEq)]
struct DiscoveryRequest {
    /// The requested services; `None` for all.
    services: Option<Vec<String>>,
    /// Include instances that are not ready.
    all: bool,
    /// The change index of the last response that the client has seen.
    index: Option<u64>,
    /// The long-poll timeout.
    wait: Duration,
    /// The caller, if it may list only some roles.
    restricted_caller: Option<Caller>,
}

impl DiscoveryRequest {
    fn parse(query: &BTreeMap<String, String>) -> Result<Self, Rejection> {
        let mut request = Self {
            wait: Duration::from_secs_f64(WAIT_SECONDS_DEFAULT),
            ..Self::default()
        };
        for (name, value) in query {
            let invalid = |accepted: &str| Rejection::new(name, format!("is {value:?}"), accepted);
            match name.as_str() {
                "service" => request.services = Some(value.split(',').map(str::to_owned).collect()),
                "all" => request.all = value.parse().map_err(|_| invalid("true or false"))?,
                "index" => {
                    request.index = Some(value.parse().map_err(|_| invalid("the index of an earlier response"))?)
                }
                "wait" => {
                    let seconds = value
                        .parse()
                        .ok()
                        .filter(|seconds| (0.0..=WAIT_SECONDS_MAX).contains(seconds));
                    let accepted = format!("seconds from 0 to {WAIT_SECONDS_MAX}");
                    request.wait = Duration::from_secs_f64(seconds.ok_or_else(|| invalid(&accepted))?);
                }
                _ => {
                    return Err(Rejection::new(
                        name,
                        "is an unknown parameter",
                        "service, all, index and wait",
                    ));
                }
            }
        }
        Ok(request)
    }

    fn view<'a>(&self, directory: &'a Directory) -> Cow<'a, View> {
        let view = if self.all { &directory.all } else { &directory.ready };
        match &self.restricted_caller {
            Some(caller) => Cow::Owned(view.filter_roles(|role| caller.lists_in(role))),
            None => Cow::Borrowed(view),
        }
    }

    /// Returns true if the client has not seen the current change index. A lower index also counts as a change: indices
    /// start at the Unix time, so they drop if the scheduler restarts after the clock was set back.
    fn has_changed(&self, latest: &LatestDirectory) -> bool {
        let services = self.services.as_deref();
        let index = latest.as_ref().map(|latest| self.view(latest).index_of(services));
        index.is_some_and(|index| self.index != Some(index))
    }

    fn render(&self, directory: &Directory) -> (u64, String) {
        let (view, services) = (self.view(directory), self.services.as_deref());
        (view.index_of(services), view.json(services))
    }
}

async fn discovery(
    State(state): State<HandlerState>,
    Query(query): Query<BTreeMap<String, String>>,
    caller: Caller,
    headers: HeaderMap,
) -> Response {
    let request = match DiscoveryRequest::parse(&query) {
        Ok(request) => DiscoveryRequest {
            restricted_caller: Some(caller.clone()).filter(|caller| !caller.lists_in(ALL)),
            ..request
        },
        Err(rejection) => return rejected(&rejection),
    };
    let permit = match state.admit_watcher(&caller) {
        Ok(permit) => permit,
        Err(refusal) => return unavailable(&refusal),
    };
    let accept = headers.get(header::ACCEPT).and_then(|accept| accept.to_str().ok());
    if accept.is_some_and(|accept| accept.contains("text/event-stream")) {
        let last_event_id = headers
            .get("last-event-id")
            .and_then(|id| id.to_str().ok()?.parse().ok());
        let request = DiscoveryRequest {
            index: last_event_id.or(request.index),
            ..request
        };
        let keep_alive = KeepAlive::new().interval(KEEP_ALIVE);
        return Sse::new(events(state.latest, request, permit))
            .keep_alive(keep_alive)
            .into_response();
    }
    let mut latest = state.latest;
    let wait = if request.index.is_some() {
        request.wait
    } else {
        Duration::ZERO
    };
    // On timeout, respond with the current state.
    let _ = tokio::time::timeout(wait, latest.wait_for(|latest| request.has_changed(latest))).await;
    let directory = latest.borrow().clone();
    match directory {
        Some(directory) => {
            let content_type = [(header::CONTENT_TYPE, "application/json")];
            (content_type, request.render(&directory).1).into_response()
        }
        None => unavailable(RECONCILING),
    }
}

async fn prometheus_targets(
    State(state): State<HandlerState>,
    Query(mut query): Query<BTreeMap<String, String>>,
    caller: Caller,
) -> Response {
    let services = query.remove("service");
    if let Some(name) = query.keys().next() {
        return rejected(&Rejection::new(name, "is an unknown parameter", "service"));
    }
    // Prometheus keeps its targets after an error, and would drop them for an empty list.
    let Some(directory) = state.latest.borrow().clone() else {
        return unavailable(RECONCILING);
    };
    let requested: Option<BTreeSet<&str>> = services.as_ref().map(|ids| ids.split(',').collect());
    let listed = directory.all.services.iter().filter(|(id, entry)| {
        caller.lists_in(&entry.role) && requested.as_ref().is_none_or(|ids| ids.contains(id.as_str()))
    });
    let groups = listed.flat_map(|(id, entry)| prometheus::target_groups(id, entry));
    Json(groups.collect::<Vec<_>>()).into_response()
}

/// Streams the current state, then the latest state whenever it has changed since the previous event was sent.
fn events(
    latest: watch::Receiver<LatestDirectory>,
    request: DiscoveryRequest,
    permit: Permit,
) -> impl Stream<Item = Result<Event, Infallible>> {
    stream::unfold((latest, request, permit), async |(mut latest, mut request, permit)| {
        let directory = latest
            .wait_for(|latest| request.has_changed(latest))
            .await
            .ok()?
            .clone();
        let (index, json) = request.render(directory.as_deref()?);
        request.index = Some(index);
        let event = Event::default().event("state").id(index.to_string()).data(json);
        Some((Ok(event), (latest, request, permit)))
    })
}

fn unavailable(reason: &str) -> Response {
    let retry = [(header::RETRY_AFTER, "1")];
    (retry, error_response(StatusCode::SERVICE_UNAVAILABLE, reason)).into_response()
}

#[cfg(test)]
mod tests;
