//! The metrics under their Mesos names.
//!
//! A cluster metric that Mesos lacks has the prefix `proffer/`.

use proffer_master_core::metrics::ClusterMetrics as Cluster;
use proffer_master_core::view::Visibility;
use proffer_pages::model::Master;
use proffer_pages::model_builder::metric;
use proffer_proto::v1::{FrameworkId, TaskState};
use proffer_units::unix_time;
use tokio::time::Instant;

use crate::driver::MasterMetrics;
use crate::transport::operator_http::Context;

type Named = (String, f64);

/// Returns all metrics. As in Mesos, the cluster metrics are 0 on a follower.
pub(super) fn metrics(
    context: &Context,
    master_metrics: &MasterMetrics,
    visibility: &Visibility,
    throttled: &[&FrameworkId],
) -> Vec<Named> {
    let empty = Cluster::default();
    let cluster = master_metrics.cluster.as_ref().unwrap_or(&empty);
    let now = unix_time::now();
    let mut metrics = vec![
        ("elected", f64::from(u8::from(context.is_leader()))),
        ("uptime_secs", now.as_secs_f64() - context.description.started),
        ("event_queue_messages", master_metrics.waiting.agents as f64),
        ("event_queue_http_requests", context.handle.queued_requests() as f64),
        ("outstanding_offers", cluster.offers as f64),
        ("tasks_launched", cluster.tasks_launched as f64),
    ];
    let agents = cluster.agents;
    metrics.extend([
        ("slaves_active", agents.connected as f64),
        ("slaves_connected", agents.connected as f64),
        ("slaves_inactive", agents.disconnected as f64),
        ("slaves_disconnected", agents.disconnected as f64),
        ("slaves_unreachable", agents.unreachable as f64),
    ]);
    let frameworks = cluster.frameworks;
    let disconnected = frameworks.disconnected + frameworks.recovered;
    metrics.extend([
        ("frameworks_active", frameworks.connected as f64),
        ("frameworks_connected", frameworks.connected as f64),
        ("frameworks_inactive", disconnected as f64),
        ("frameworks_disconnected", disconnected as f64),
    ]);
    let prefixed = metrics
        .into_iter()
        .map(|(name, value)| (format!("master/{name}"), value));
    prefixed
        .chain(tasks(cluster))
        .chain(resources(cluster))
        .chain(extensions(cluster, visibility, throttled))
        .chain(queue_delays(context))
        .chain([last_backup(context)])
        .chain(unhealthy_masters(master_metrics))
        .chain(free_space(master_metrics))
        .collect()
}

fn last_backup(context: &Context) -> Named {
    let time = context.handle.last_backup().map_or(-1, unix_time::milliseconds);
    (metric::LAST_BACKUP.to_owned(), time as f64)
}

/// For each request queue with a persistent ("standing") delay, returns the delay and how long it has lasted.
fn queue_delays(context: &Context) -> Vec<Named> {
    let mut metrics = Vec::new();
    for (queue, delay) in context.handle.queue_delays() {
        if let Some(standing) = delay.standing(Instant::now()) {
            metrics.push((metric::queue_delay(queue), standing.delay.as_millis() as f64));
            metrics.push((metric::queue_delayed_for(queue), standing.duration().as_millis() as f64));
        }
    }
    metrics
}

/// Returns for how long each master has lagged, or has had a stalled disk.
fn unhealthy_masters(master_metrics: &MasterMetrics) -> impl Iterator<Item = Named> {
    let durations = master_metrics.unhealthy.iter().flat_map(|member| {
        [
            (Master::behind_metric(member.id), member.behind_for),
            (Master::disk_stalled_metric(member.id), member.disk_stalled_for),
        ]
    });
    durations.filter_map(|(name, duration)| Some((name, duration?.as_millis() as f64)))
}

fn free_space(master_metrics: &MasterMetrics) -> impl Iterator<Item = Named> {
    master_metrics.free_space.iter().flat_map(|(id, free)| {
        [
            (Master::disk_free_metric(*id), free.bytes as f64),
            (Master::disk_low_metric(*id), f64::from(free.is_low)),
        ]
    })
}

fn tasks(cluster: &Cluster) -> Vec<Named> {
    let states = (0..=13).filter_map(|number| TaskState::try_from(number).ok());
    let metric = |state: TaskState| {
        let counts = if state.is_terminal() {
            &cluster.tasks_ended
        } else {
            &cluster.tasks
        };
        let name = super::prometheus::label(state);
        let count = counts.get(&state).copied().unwrap_or_default();
        (format!("master/tasks_{name}"), count as f64)
    };
    states.map(metric).collect()
}

/// Returns the metrics that Mesos lacks. The web UI and `proffer status` use them.
fn extensions(cluster: &Cluster, visibility: &Visibility, throttled: &[&FrameworkId]) -> Vec<Named> {
    let waiting = cluster
        .roles
        .iter()
        .filter(|(role, metrics_of_role)| metrics_of_role.waiting > 0 && visibility.knows(role));
    let waiting = waiting.map(|(role, metrics_of_role)| (metric::waiting(role), metrics_of_role.waiting as f64));
    let throttled = throttled.iter().map(|id| (metric::throttled(&id.value), 1.0));
    let unresponsive = cluster.unresponsive.iter();
    let unresponsive = unresponsive.map(|(id, since)| (metric::silent_since(&id.value), since.0 as f64));
    let state = [
        (metric::TIME.to_owned(), cluster.at.0 as f64),
        (metric::STATE_BYTES.to_owned(), cluster.state_bytes as f64),
        (metric::STATE_BYTES_MAX.to_owned(), cluster.state_bytes_max as f64),
    ];
    waiting.chain(throttled).chain(unresponsive).chain(state).collect()
}

fn resources(cluster: &Cluster) -> Vec<Named> {
    let mut metrics = Vec::new();
    for name in ["cpus", "gpus", "mem", "disk"] {
        let total = cluster.capacity.get(name).copied().unwrap_or_default() as f64 / 1000.0;
        let of_role = cluster.roles.values().filter_map(|role| role.allocated.get(name));
        let used = of_role.sum::<u64>() as f64 / 1000.0;
        let part = if total > 0.0 { used / total } else { 0.0 };
        metrics.push((format!("master/{name}_total"), total));
        metrics.push((format!("master/{name}_used"), used));
        metrics.push((format!("master/{name}_percent"), part));
    }
    metrics
}
