//! Mesos-style metrics: GET_METRICS and `/metrics/snapshot`.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::response::IntoResponse;
use proffer_proto::v1;
use proffer_proto::v1::TaskState;
use proffer_units::unix_time;
use tonic::Status;

use super::{Api, Reply, blocking, error_response};
use crate::core::Core;
use crate::core::executors::Phase;
use crate::storage::fetcher;
use crate::storage::sandbox::gc;

pub(super) async fn snapshot(State(api): State<Api>) -> Reply {
    let metrics = api.metrics().await.map_err(error_response)?.into_iter();
    let values: BTreeMap<_, _> = metrics.map(|metric| (metric.name, metric.value)).collect();
    Ok(Json(values).into_response())
}

/// The resources that have metrics.
const RESOURCES: [&str; 4] = ["cpus", "gpus", "mem", "disk"];

#[derive(Debug, Default)]
pub(super) struct CoreMetrics {
    pub(super) is_registered: bool,
    pub(super) frameworks: usize,
    /// Non-terminal tasks, by state.
    pub(super) tasks: BTreeMap<TaskState, usize>,
    /// Tasks terminated since the agent started, by state.
    pub(super) terminated: BTreeMap<TaskState, u64>,
    /// All tasks, including terminal ones with unacknowledged updates.
    pub(super) task_count: usize,
    pub(super) unacknowledged_updates: usize,
    /// The numbers of registering, running and terminating executors. A command task counts as its own executor.
    pub(super) executors: [usize; 3],
    /// The total and the allocated amount of each of [`RESOURCES`].
    pub(super) resources: BTreeMap<&'static str, (f64, f64)>,
}

impl CoreMetrics {
    pub(super) fn collect(core: &Core) -> Self {
        let mut tasks = BTreeMap::new();
        let mut executors = [0; 3];
        let mut allocated = Vec::new();
        for (_, task) in core.tasks().filter(|(_, task)| task.is_alive()) {
            *tasks.entry(task.latest).or_default() += 1;
            allocated.push(&task.info.resources);
            if task.executor.is_none() {
                let phase_index = match task.phase {
                    crate::core::Phase::Running { .. } => 1,
                    crate::core::Phase::Terminating(_) => 2,
                    _ => 0,
                };
                executors[phase_index] += 1;
            }
        }
        for (_, executor) in core.executors() {
            allocated.push(&executor.info.resources);
            let phase_index = match executor.phase {
                Phase::Pod => 1,
                Phase::Terminating(_) => 2,
                _ if executor.is_subscribed() => 1,
                _ => 0,
            };
            executors[phase_index] += 1;
        }
        let total = core.agent_info().resources;
        let amounts = RESOURCES.map(|name| {
            let allocated = allocated.iter().map(|resources| amount(resources, name)).sum();
            (name, (amount(&total, name), allocated))
        });
        Self {
            is_registered: core.is_registered(),
            frameworks: core.frameworks().count(),
            tasks,
            terminated: core.terminated_counts().clone(),
            task_count: core.tasks().count(),
            unacknowledged_updates: core.tasks().map(|(_, task)| task.updates.len()).sum(),
            executors,
            resources: amounts.into(),
        }
    }
}

fn amount(resources: &[v1::Resource], name: &str) -> f64 {
    let matching = resources.iter().filter(|resource| resource.name == name);
    matching
        .filter_map(|resource| resource.scalar.as_ref())
        .map(|scalar| scalar.value)
        .sum()
}

impl Api {
    pub(super) async fn metrics(&self) -> Result<Vec<v1::Metric>, Status> {
        let stats = self.inspect(CoreMetrics::collect).await?;
        let work_dir = self.launcher.layout.work_dir().to_owned();
        let disk_space = blocking(move || gc::disk_space(&work_dir)).await?;
        let mut metrics = core_metrics(&stats);
        let (fetches, images) = (self.launcher.fetcher.metrics(), self.launcher.images.metrics());
        metrics.extend(download_metrics(fetches, images));
        if let Ok(disk_space) = disk_space {
            metrics.push(metric("agent/disk_free_bytes", disk_space.free_bytes as f64));
        }
        let failures = self.launcher.launches.failures();
        metrics.push(metric("slave/container_launch_errors", failures as f64));
        let started = std::time::Duration::try_from_secs_f64(self.start_time).unwrap_or_default();
        let now = unix_time::now();
        metrics.push(metric("slave/uptime_secs", now.saturating_sub(started).as_secs_f64()));
        metrics.extend(host_metrics());
        Ok(metrics)
    }
}

fn metric(name: &str, value: f64) -> v1::Metric {
    v1::Metric {
        name: name.to_owned(),
        value: Some(value),
    }
}

fn core_metrics(stats: &CoreMetrics) -> Vec<v1::Metric> {
    let registered = f64::from(u8::from(stats.is_registered));
    let alive: usize = stats.tasks.values().sum();
    let mut metrics = vec![
        metric("agent/registered", registered),
        metric("agent/tasks_alive", alive as f64),
        metric("agent/tasks_known", stats.task_count as f64),
        metric("agent/updates_unacknowledged", stats.unacknowledged_updates as f64),
        metric("slave/registered", registered),
        metric("slave/frameworks_active", stats.frameworks as f64),
    ];
    let tasks = |name: &str, count: f64| metric(&format!("slave/tasks_{name}"), count);
    for (name, state) in [
        ("staging", TaskState::TaskStaging),
        ("starting", TaskState::TaskStarting),
        ("running", TaskState::TaskRunning),
        ("killing", TaskState::TaskKilling),
    ] {
        metrics.push(tasks(name, stats.tasks.get(&state).copied().unwrap_or(0) as f64));
    }
    for (name, state) in [
        ("finished", TaskState::TaskFinished),
        ("failed", TaskState::TaskFailed),
        ("killed", TaskState::TaskKilled),
        ("lost", TaskState::TaskLost),
        ("error", TaskState::TaskError),
        ("gone", TaskState::TaskGone),
    ] {
        metrics.push(tasks(name, stats.terminated.get(&state).copied().unwrap_or(0) as f64));
    }
    for (name, count) in ["registering", "running", "terminating"].iter().zip(stats.executors) {
        metrics.push(metric(&format!("slave/executors_{name}"), count as f64));
    }
    for (name, (total, used)) in &stats.resources {
        let percent = if *total > 0.0 { used / total } else { 0.0 };
        metrics.push(metric(&format!("slave/{name}_total"), *total));
        metrics.push(metric(&format!("slave/{name}_used"), *used));
        metrics.push(metric(&format!("slave/{name}_percent"), percent));
    }
    metrics
}

fn download_metrics(stats: fetcher::FetcherMetrics, images: proffer_images::StoreMetrics) -> Vec<v1::Metric> {
    let cache = stats.cache;
    [
        ("containerizer/fetcher/task_fetches_running", stats.running),
        ("containerizer/fetcher/task_fetches_succeeded", stats.succeeded),
        ("containerizer/fetcher/task_fetches_failed", stats.failed),
        ("containerizer/fetcher/downloaded_bytes", stats.bytes),
        ("containerizer/fetcher/cache_entries", cache.entries),
        ("containerizer/fetcher/cache_size_used_bytes", cache.bytes),
        ("containerizer/fetcher/cache_size_total_bytes", cache.bytes_max),
        ("agent/images", images.images),
        ("agent/image_layers", images.layers),
        ("agent/image_pulls_running", images.pulling),
        ("agent/image_pulls_succeeded", images.pulled),
        ("agent/image_pulls_failed", images.failed),
        ("agent/image_downloaded_bytes", images.bytes),
    ]
    .map(|(name, value)| metric(name, value as f64))
    .to_vec()
}

/// Returns the host's load, CPUs and memory from `/proc`.
fn host_metrics() -> Vec<v1::Metric> {
    let load = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let load = load.split(' ').filter_map(|number| number.parse().ok());
    let mut metrics: Vec<_> = ["1min", "5min", "15min"]
        .iter()
        .zip(load)
        .map(|(window, load)| metric(&format!("system/load_{window}"), load))
        .collect();
    let cpus = std::thread::available_parallelism();
    metrics.extend(cpus.ok().map(|cpus| metric("system/cpus_total", cpus.get() as f64)));
    let memory = std::fs::read_to_string("/proc/meminfo").unwrap_or_default();
    for (name, field) in [("total", "MemTotal:"), ("free", "MemFree:")] {
        let line = memory.lines().find_map(|line| line.strip_prefix(field));
        let kibibytes = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<f64>().ok());
        metrics.extend(kibibytes.map(|size| metric(&format!("system/mem_{name}_bytes"), size * 1024.0)));
    }
    metrics
}
