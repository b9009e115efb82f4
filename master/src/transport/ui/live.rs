//! Live updates of the web UI. Each open page has a stream of server-sent events, which delivers the changed fragments
//! at most once a second.
//!
//! The stream carries state, not history, so a client that reconnects gets all fragments again. A caller's streams of
//! the same page share the rendering. A stream ends when the caller's permissions change; the
//! browser then reconnects and is authorized again.
//!
//! A fragment is a section of a page that is replaced as a whole.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::ready;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt as _};
use http::{HeaderName, HeaderValue, StatusCode, header};
use proffer_http::HttpError;
use proffer_master_core::SharedLimit;
use proffer_pages::live::{Fragment, SentFragments, event, parts};
use proffer_pages::query::Query;
use proffer_pages::route::PageRoute;
use proffer_pages::site::Reply;
use proffer_pages::text::clock;
use proffer_pages::viewer::Viewer;
use proffer_pages::{Extras, assets};
use proffer_proto::internal::shares::limit_for_share;
use tokio::sync::{Mutex, OnceCell};

use super::page::{PageRequest, extras};
use super::stream_limit::{StreamLimit, StreamPermit};
use super::tick::Tick;
use super::{UiState, files, history, model};

/// The maximum number of open update streams. A page that gets no stream shows the age of its data instead.
const STREAMS: SharedLimit = SharedLimit {
    name: "the live pages",
    max: limit_for_share(512),
    remedy: "close other pages",
};
/// Disables buffering in reverse proxies.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The stream limit and the cache of recent renderings.
#[derive(Debug)]
pub(super) struct Streams {
    limit: StreamLimit,
    rendered: Mutex<HashMap<String, (Tick, SharedFragments)>>,
}

impl Default for Streams {
    fn default() -> Self {
        Self {
            limit: StreamLimit::new(STREAMS),
            rendered: Mutex::default(),
        }
    }
}

/// The fragments of a page, in order.
type Fragments = Vec<Fragment>;
/// The first client renders the page, and the others wait for it.
type SharedFragments = Arc<OnceCell<Arc<Fragments>>>;

/// Handles `/ui/live`. The `page` parameter is the page's URL.
pub(super) async fn stream(site: UiState, request: Request) -> Response {
    let permit = match site.live.limit.open(&site.context) {
        Ok(permit) => permit,
        Err(refusal) => return refusal.into_response(),
    };
    let query = Query::read("/ui/live", request.uri().query().unwrap_or_default());
    let page = query.get("page").unwrap_or("/ui/");
    let (path, page_query) = page.split_once('?').unwrap_or((page, ""));
    let page_request = PageRequest::at(path, page_query, request.headers());
    let authorization = StreamAuthorization::of(&site);
    let route = PageRoute::of(&page_request.path);
    if let PageRoute::File { framework, id, path } = &route {
        let from = query.get("from").and_then(|from| from.parse().ok()).unwrap_or_default();
        let Ok(model) = site.model().await else {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        };
        let found = Extras {
            finished: history::finished_tasks(&site, &model, &route, "").await,
            ..Extras::default()
        };
        let Some(task) = found.task(&model, framework, id) else {
            return StatusCode::NOT_FOUND.into_response();
        };
        return match files::follow(&site, &model, task, path, from).await {
            Ok(events) => authorization.stream(unfold((events, permit), |(mut events, permit)| async {
                let event = events.next().await?;
                Some((event, (events, permit)))
            })),
            Err(status) => status.into_response(),
        };
    }
    let live_page = LivePage {
        site,
        page_request,
        sent: SentFragments::default(),
        last: None,
        _permit: permit,
    };
    authorization.stream(unfold(live_page, |mut live_page| async {
        let events = live_page.next().await?;
        Some((events, live_page))
    }))
}

/// The permissions with which a stream started.
struct StreamAuthorization {
    site: UiState,
    viewer: Viewer,
}

impl StreamAuthorization {
    fn of(site: &UiState) -> Self {
        Self {
            site: site.clone(),
            viewer: site.viewer(),
        }
    }

    fn is_valid(&self) -> bool {
        self.site.viewer() == self.viewer
    }

    /// Sends events while the authorization is valid.
    fn stream(self, events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
        let headers = [
            (header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream")),
            (UNBUFFERED, HeaderValue::from_static("no")),
        ];
        let events = events.take_while(move |_| ready(self.is_valid()));
        (headers, Body::from_stream(events.map(Ok::<_, Infallible>))).into_response()
    }
}

/// Appends a heartbeat with the time and the asset version, which tells the browser that it is connected.
pub(super) fn heartbeat(out: &mut String) {
    let now = model::now();
    event(out, "beat", &format!("{}\n{}", clock(now, now), assets::hash()));
}

/// An open page.
struct LivePage {
    site: UiState,
    page_request: PageRequest,
    sent: SentFragments,
    /// The tick of the last update.
    last: Option<Tick>,
    _permit: StreamPermit,
}

impl LivePage {
    /// Returns the changed fragments. Returns `None` after losing leadership, so that the browser reconnects through
    /// the new leader.
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(last) = self.last {
            last.wait_for_next().await;
        }
        self.last = Some(Tick::now());
        if !self.site.context.is_leader() {
            return None;
        }
        let parts = self.site.fragments(&self.page_request).await.ok()?;
        let mut out = String::new();
        self.sent.update(&parts, &mut out);
        heartbeat(&mut out);
        Some(out.into())
    }
}

impl UiState {
    /// Returns the fragments of a page, rendered at most once a second.
    async fn fragments(&self, page_request: &PageRequest) -> Result<Arc<Fragments>, HttpError> {
        let mut rendered = self.live.rendered.lock().await;
        let tick = Tick::now();
        rendered.retain(|_, (at, _)| *at == tick);
        let (_, shared) = rendered
            .entry(page_request.key(self))
            .or_insert((tick, SharedFragments::default()))
            .clone();
        drop(rendered);
        shared
            .get_or_try_init(|| self.render_fragments(page_request))
            .await
            .cloned()
    }

    async fn render_fragments(&self, page_request: &PageRequest) -> Result<Arc<Fragments>, HttpError> {
        let route = PageRoute::of(&page_request.path);
        let model = self.model_for(&route).await?;
        let extras = extras(self, &model, &route, &page_request.query).await;
        let (site, page_request) = (self.clone(), page_request.clone());
        let render = move || match page_request.reply(&site, &model, &extras) {
            Reply::Page(_, html) => parts(&html),
            Reply::Redirect(_) => Vec::new(),
        };
        Ok(Arc::new(self.context.reader_permit().await.run(render).await?))
    }
}
