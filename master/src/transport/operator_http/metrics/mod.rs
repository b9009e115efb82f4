//! The metrics endpoints: Prometheus at `/metrics`, and Mesos-compatible names at `/metrics/snapshot` and in
//! GET_METRICS.
//!
//! Metrics are computed at most once a second. The work runs at normal thread priority, unlike other expensive reads,
//! so that an overloaded master still reports them. Cluster totals are the same for every caller. Series for single
//! roles and frameworks need the `metrics` permission, or a permission for that role.

mod prometheus;
mod roles;
mod snapshot;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::response::{IntoResponse as _, Json};
use proffer_http::{HttpError, metrics};
use proffer_master_core::access::Permissions;
use proffer_master_core::view::Visibility;
use proffer_proto::access::Right;
use proffer_proto::v1::Metric;
use tokio::sync::Mutex;

use super::{Context, core_requests, query, responses};
use crate::driver::{MasterMetrics, Request};
use crate::view::run_at_normal_priority;

const CACHE_TTL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct Cache(Mutex<Option<(Instant, Arc<MasterMetrics>)>>);

impl Context {
    async fn master_metrics(&self) -> Result<Arc<MasterMetrics>, HttpError> {
        let mut latest = self.master_metrics.0.lock().await;
        if let Some((cached_at, master_metrics)) = &*latest
            && cached_at.elapsed() < CACHE_TTL
        {
            return Ok(master_metrics.clone());
        }
        let master_metrics = core_requests::send(&self.handle, |reply| Request::Metrics { reply }).await?;
        let master_metrics = Arc::new(run_at_normal_priority(|| master_metrics.count()).await?);
        *latest = Some((Instant::now(), master_metrics.clone()));
        Ok(master_metrics)
    }

    fn metrics_visibility(&self) -> Visibility {
        match Permissions::of(&self.handle.access(), &self.caller).has(Right::Metrics) {
            true => Visibility::everything(),
            false => self.visibility(),
        }
    }

    /// Returns the metrics under their Mesos names.
    async fn snapshot(&self) -> Result<Vec<(String, f64)>, HttpError> {
        let (master_metrics, visibility) = (self.master_metrics().await?, self.metrics_visibility());
        let cluster = master_metrics.cluster.iter();
        let mut throttled: Vec<_> = cluster.flat_map(|cluster| &cluster.throttled).collect();
        if !throttled.is_empty() && !visibility.lists_all() {
            let view = self.view().await?;
            throttled.retain(|id| view.framework(id).is_some());
        }
        Ok(snapshot::metrics(self, &master_metrics, &visibility, &throttled))
    }
}

pub(super) async fn page(context: Context) -> query::PageResult {
    let master_metrics = context.master_metrics().await?;
    let page: String = prometheus::page(&context, &master_metrics, &context.metrics_visibility()).into();
    Ok(responses::with_body(metrics::CONTENT_TYPE, page))
}

pub(super) async fn snapshot_page(context: Context) -> query::PageResult {
    Ok(Json(BTreeMap::from_iter(context.snapshot().await?)).into_response())
}

/// Handles GET_METRICS.
pub(super) async fn list(context: &Context) -> Result<Vec<Metric>, HttpError> {
    let metric = |(name, value)| Metric {
        name,
        value: Some(value),
    };
    Ok(context.snapshot().await?.into_iter().map(metric).collect())
}
