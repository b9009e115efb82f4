//! Metrics: for Prometheus at `/metrics`, and under the names of Mesos at `/metrics/snapshot` and by GET_METRICS.
//!
//! They are added up at most once a second, however many ask.

mod prometheus;
mod roles;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::{IntoResponse as _, Json, Response};
use proffer_http::{Refusal, metrics};
use proffer_proto::v1::Metric;
use tokio::sync::{Mutex, oneshot};

use super::{Context, ask, query, rendering};
use crate::driver::{Figures, Request};
use crate::view::place;

const FRESH: Duration = Duration::from_secs(1);

/// The figures that were added up last.
#[derive(Debug, Default)]
pub(super) struct Latest(Mutex<Option<(Instant, Arc<Figures>)>>);

impl Context {
    async fn figures(&self) -> Result<Arc<Figures>, Refusal> {
        let mut latest = self.figures.0.lock().await;
        if let Some((added, figures)) = &*latest
            && added.elapsed() < FRESH
        {
            return Ok(figures.clone());
        }
        let (reply, answered) = oneshot::channel();
        let figures = ask::send(&self.handle, Request::Figures { reply }, answered).await?;
        let figures = Arc::new(place().await.work(|| figures.count()).await?);
        *latest = Some((Instant::now(), figures.clone()));
        Ok(figures)
    }
}

pub(super) async fn page(context: Context) -> Response {
    let figures = context.figures().await;
    query::answered(figures.map(|figures| {
        let page: String = prometheus::page(&context, &figures).into();
        rendering::answer(metrics::CONTENT_TYPE, page)
    }))
}

pub(super) async fn page_for_tools(context: Context) -> Response {
    let figures = context.figures().await;
    query::answered(figures.map(|figures| {
        let metrics: BTreeMap<String, f64> = snapshot::metrics(&context, &figures).collect();
        Json(metrics).into_response()
    }))
}

/// The answer to GET_METRICS.
pub(super) async fn list(context: &Context) -> Result<Vec<Metric>, Refusal> {
    let figures = context.figures().await?;
    let metric = |(name, value)| Metric {
        name,
        value: Some(value),
    };
    Ok(snapshot::metrics(context, &figures).map(metric).collect())
}
