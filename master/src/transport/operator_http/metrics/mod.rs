//! Metrics: for Prometheus at `/metrics`, and under the names of Mesos at `/metrics/snapshot` and by GET_METRICS.
//!
//! They are added up at most once a second, however many ask. Sums over the cluster are the same for every caller. Series of single
//! roles and frameworks need the permission `metrics`, or else one for that role.

mod prometheus;
mod roles;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::{IntoResponse as _, Json, Response};
use proffer_http::{Refusal, metrics};
use proffer_master_core::access::Permissions;
use proffer_master_core::view::Visibility;
use proffer_proto::access::Right;
use proffer_proto::v1::Metric;
use tokio::sync::{Mutex, oneshot};

use super::{Context, ask, query, rendering};
use crate::driver::{MasterMetrics, Request};
use crate::view::place;

const FRESH: Duration = Duration::from_secs(1);

/// The figures that were added up last.
#[derive(Debug, Default)]
pub(super) struct Latest(Mutex<Option<(Instant, Arc<MasterMetrics>)>>);

impl Context {
    async fn figures(&self) -> Result<Arc<MasterMetrics>, Refusal> {
        let mut latest = self.figures.0.lock().await;
        if let Some((added, figures)) = &*latest
            && added.elapsed() < FRESH
        {
            return Ok(figures.clone());
        }
        let (reply, answered) = oneshot::channel();
        let figures = ask::send(&self.handle, Request::Metrics { reply }, answered).await?;
        let figures = Arc::new(place().await.work(|| figures.count()).await?);
        *latest = Some((Instant::now(), figures.clone()));
        Ok(figures)
    }

    fn metrics_visibility(&self) -> Visibility {
        match Permissions::of(&self.handle.access(), &self.caller).has(Right::Metrics) {
            true => Visibility::everything(),
            false => self.visibility(),
        }
    }

    /// The metrics under the names of Mesos.
    async fn snapshot(&self) -> Result<Vec<(String, f64)>, Refusal> {
        let (figures, visibility) = (self.figures().await?, self.metrics_visibility());
        let cluster = figures.cluster.iter();
        let mut held_back: Vec<_> = cluster.flat_map(|cluster| &cluster.held_back).collect();
        if !held_back.is_empty() && !visibility.lists_all() {
            let view = self.view().await?;
            held_back.retain(|id| view.framework(id).is_some());
        }
        Ok(snapshot::metrics(self, &figures, &visibility, &held_back))
    }
}

pub(super) async fn page(context: Context) -> Response {
    let figures = context.figures().await;
    query::answered(figures.map(|figures| {
        let page: String = prometheus::page(&context, &figures, &context.metrics_visibility()).into();
        rendering::answer(metrics::CONTENT_TYPE, page)
    }))
}

pub(super) async fn page_for_tools(context: Context) -> Response {
    let metrics = context.snapshot().await;
    query::answered(metrics.map(|metrics| Json(BTreeMap::from_iter(metrics)).into_response()))
}

/// The answer to GET_METRICS.
pub(super) async fn list(context: &Context) -> Result<Vec<Metric>, Refusal> {
    let metric = |(name, value)| Metric {
        name,
        value: Some(value),
    };
    Ok(context.snapshot().await?.into_iter().map(metric).collect())
}
