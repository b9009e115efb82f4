//! Keeps open pages up to date: one stream of server-sent events a page, with the parts that have changed, at most once a second.
//!
//! The state is sent and not its history, so a reader that comes back gets every part again. A caller's streams of one page share what was written.
//! A stream ends when its caller's permissions change or its credential ends. The browser then connects again, and is checked again.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use futures_util::future::ready;
use futures_util::stream::unfold;
use futures_util::{Stream, StreamExt as _};
use http::{Extensions, HeaderName, HeaderValue, StatusCode, header};
use proffer_http::Refusal;
use proffer_pages::assets;
use proffer_pages::live::{Part, Sent, event, parts};
use proffer_pages::place::Place;
use proffer_pages::query::Query;
use proffer_pages::reader::Reader;
use proffer_pages::site::Reply;
use proffer_pages::text::clock;
use tokio::sync::{Mutex, OnceCell, OwnedSemaphorePermit, Semaphore};

use super::page::{Wish, extras};
use super::turn::Turn;
use super::{Site, files, model};
use crate::transport::authentication;
use crate::view;

/// More pages are not kept up to date: they say how old they are.
const STREAMS_MAX: usize = 512;
/// Proxies must not collect a stream.
const UNBUFFERED: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The open streams, and what was written for them lately.
#[derive(Debug)]
pub(super) struct Streams {
    places: Arc<Semaphore>,
    written: Mutex<HashMap<String, (Turn, Shared)>>,
}

impl Default for Streams {
    fn default() -> Self {
        Self {
            places: Arc::new(Semaphore::new(STREAMS_MAX)),
            written: Mutex::default(),
        }
    }
}

/// The parts of a page in their order.
type Parts = Vec<Part>;
/// The first reader writes them, and the others wait for that.
type Shared = Arc<OnceCell<Arc<Parts>>>;

/// The stream of a page; its address is in `page`.
pub(super) async fn stream(site: Site, request: Request) -> Response {
    let Ok(place) = site.live.places.clone().try_acquire_owned() else {
        return StatusCode::SERVICE_UNAVAILABLE.into_response();
    };
    let query = Query::read("/ui/live", request.uri().query().unwrap_or_default());
    let page = query.get("page").unwrap_or("/ui/");
    let (path, behind) = page.split_once('?').unwrap_or((page, ""));
    let wish = Wish::at(path, behind, request.headers());
    let admission = Admission::of(&site, request.extensions());
    if let Place::File { framework, id, path } = Place::of(&wish.path) {
        let from = query.get("from").and_then(|from| from.parse().ok()).unwrap_or_default();
        let Ok(model) = site.model().await else {
            return StatusCode::SERVICE_UNAVAILABLE.into_response();
        };
        return match files::follow(&site, &model, &framework, &id, &path, from).await {
            Ok(events) => admission.stream(unfold((events, place), |(mut events, place)| async {
                let event = events.next().await?;
                Some((event, (events, place)))
            })),
            Err(status) => status.into_response(),
        };
    }
    let reading = Reading {
        site,
        wish,
        sent: Sent::default(),
        last: None,
        _place: place,
    };
    admission.stream(unfold(reading, |mut reading| async {
        let events = reading.next().await?;
        Some((events, reading))
    }))
}

/// The permissions and the credential with which a stream began.
struct Admission {
    site: Site,
    reader: Reader,
    ends_ms: Option<i64>,
}

impl Admission {
    fn of(site: &Site, extensions: &Extensions) -> Self {
        Self {
            site: site.clone(),
            reader: site.reader(),
            ends_ms: authentication::owner(extensions).ends_ms,
        }
    }

    fn holds(&self) -> bool {
        self.site.reader() == self.reader && self.ends_ms.is_none_or(|ends| model::now() < ends)
    }

    /// Sends events for as long as it holds.
    fn stream(self, events: impl Stream<Item = Bytes> + Send + 'static) -> Response {
        let headers = [
            (header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream")),
            (UNBUFFERED, HeaderValue::from_static("no")),
        ];
        let events = events.take_while(move |_| ready(self.holds()));
        (headers, Body::from_stream(events.map(Ok::<_, Infallible>))).into_response()
    }
}

/// Tells the time and the version of the pages, by which a browser knows that it is heard.
pub(super) fn beat(out: &mut String) {
    let now = model::now();
    event(out, "beat", &format!("{}\n{}", clock(now, now), assets::hash()));
}

/// A page that somebody has open.
struct Reading {
    site: Site,
    wish: Wish,
    sent: Sent,
    /// When it was sent the last.
    last: Option<Turn>,
    _place: OwnedSemaphorePermit,
}

impl Reading {
    /// What has changed; none where this master leads no more, so that the browser comes back and finds who does.
    async fn next(&mut self) -> Option<Bytes> {
        if let Some(last) = self.last {
            last.over().await;
        }
        self.last = Some(Turn::now());
        if !self.site.context.leads() {
            return None;
        }
        let parts = self.site.parts(&self.wish).await.ok()?;
        let mut out = String::new();
        self.sent.update(&parts, &mut out);
        beat(&mut out);
        Some(out.into())
    }
}

impl Site {
    /// The parts of a page, written at most once a second.
    async fn parts(&self, wish: &Wish) -> Result<Arc<Parts>, Refusal> {
        let mut written = self.live.written.lock().await;
        let turn = Turn::now();
        written.retain(|_, (at, _)| *at == turn);
        let (_, shared) = written
            .entry(wish.key(self))
            .or_insert((turn, Shared::default()))
            .clone();
        drop(written);
        shared.get_or_try_init(|| self.write_parts(wish)).await.cloned()
    }

    async fn write_parts(&self, wish: &Wish) -> Result<Arc<Parts>, Refusal> {
        let place = Place::of(&wish.path);
        let model = self.model_for(&place).await?;
        let extras = extras(self, &model, &place, &wish.query).await;
        let (site, wish) = (self.clone(), wish.clone());
        let write = move || match wish.reply(&site, &model, &extras) {
            Reply::Page(_, html) => parts(&html),
            Reply::Elsewhere(_) => Vec::new(),
        };
        Ok(Arc::new(view::place().await.work(write).await?))
    }
}
