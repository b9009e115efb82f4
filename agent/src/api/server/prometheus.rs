//! The Prometheus endpoint `/metrics`.

use axum::extract::State;
use axum::http::header;
use axum::response::IntoResponse;
use proffer_http::metrics::{CONTENT_TYPE, Metric, Page, process};
use proffer_proto::v1::TaskState;
use tonic::Status;

use super::metrics::CoreMetrics;
use super::{Api, Reply, blocking, error_response};
use crate::launch::launcher::LaunchMetrics;
use crate::monitor::usage::{Workload, WorkloadUsage};
use crate::storage::fetcher;
use crate::storage::sandbox::gc::{self, DiskSpace};

pub(super) async fn get_metrics(State(api): State<Api>) -> Reply {
    let snapshot = api.metrics_snapshot().await.map_err(error_response)?;
    let mut page = Page::default();
    snapshot.write(&mut page, &api.launcher.launches);
    process::write(&mut page);
    Ok(([(header::CONTENT_TYPE, CONTENT_TYPE)], String::from(page)).into_response())
}

#[derive(Default)]
struct MetricsSnapshot {
    core: CoreMetrics,
    fetcher: fetcher::FetcherMetrics,
    images: proffer_images::StoreMetrics,
    /// The number of containers, and their total memory usage.
    containers: (usize, u64),
    /// The CPU time of all containers, in seconds.
    cpu_seconds: f64,
    work_dir: DiskSpace,
    workloads: Vec<(Workload, WorkloadUsage)>,
}

impl Api {
    async fn metrics_snapshot(&self) -> Result<MetricsSnapshot, Status> {
        let core = self.inspect(CoreMetrics::collect).await?;
        let containers = self.containers().await?;
        let memory = containers.iter().filter_map(|(_, used)| used.mem_total_bytes);
        let (launcher, sampler) = (self.launcher.clone(), self.usage_sampler.clone());
        let measure = move || {
            let disk_space = gc::disk_space(launcher.layout.work_dir()).unwrap_or_default();
            let cpu_time = launcher.containerizer.cpu_time().unwrap_or_default();
            (disk_space, cpu_time, sampler.workloads(&launcher))
        };
        let containers = (containers.len(), memory.sum());
        let (work_dir, cpu_time, workloads) = blocking(measure).await?;
        Ok(MetricsSnapshot {
            core,
            fetcher: self.launcher.fetcher.metrics(),
            images: self.launcher.images.metrics(),
            containers,
            cpu_seconds: cpu_time.as_secs_f64(),
            work_dir,
            workloads,
        })
    }
}

impl MetricsSnapshot {
    fn write(&self, page: &mut Page, launches: &LaunchMetrics) {
        let core = &self.core;
        let version = proffer_settings::version::full();
        page.gauge(
            "proffer_agent_build_info",
            "Always 1; the label is the version of the program",
        )
        .by([("version", version)], 1u8);
        page.gauge(
            "proffer_agent_registered",
            "1 if the agent is registered with a master, otherwise 0",
        )
        .is(u8::from(core.is_registered));
        page.gauge(
            "proffer_agent_frameworks",
            "Number of frameworks with tasks on this agent",
        )
        .is(core.frameworks);
        let mut tasks = page.gauge("proffer_agent_tasks", "Number of non-terminal tasks, by state");
        for state in [
            TaskState::TaskStaging,
            TaskState::TaskStarting,
            TaskState::TaskRunning,
            TaskState::TaskKilling,
        ] {
            tasks.by([("state", &label(state))], core.tasks.get(&state).copied().unwrap_or(0));
        }
        let help = "Number of tasks that terminated since the agent started, by state";
        let mut terminated = page.counter("proffer_agent_tasks_ended_total", help);
        for state in [
            TaskState::TaskFinished,
            TaskState::TaskFailed,
            TaskState::TaskKilled,
            TaskState::TaskError,
            TaskState::TaskLost,
            TaskState::TaskDropped,
            TaskState::TaskGone,
        ] {
            terminated.by(
                [("state", &label(state))],
                core.terminated.get(&state).copied().unwrap_or(0),
            );
        }
        let help = "Number of unacknowledged status updates";
        page.gauge("proffer_agent_status_updates_waiting", help)
            .is(core.unacknowledged_updates);
        page.gauge("proffer_agent_containers", "Number of containers")
            .is(self.containers.0);
        self.write_resources(page);
        self.write_workloads(page);
        let help = "Container launch latency from request to process start, including artifact fetching";
        page.histogram("proffer_agent_launch_duration_seconds", help, &launches.durations);
        page.counter(
            "proffer_agent_launch_failures_total",
            "Number of failed container launches",
        )
        .is(launches.failures());
        page.counter(
            "proffer_agent_fetches_total",
            "Number of artifact fetches (one per task), by result",
        )
        .by([("result", "succeeded")], self.fetcher.succeeded)
        .by([("result", "failed")], self.fetcher.failed);
        page.gauge("proffer_agent_images", "Number of cached images")
            .is(self.images.images);
        page.counter("proffer_agent_image_pulls_total", "Number of image pulls, by result")
            .by([("result", "succeeded")], self.images.pulled)
            .by([("result", "failed")], self.images.failed);
        page.counter(
            "proffer_agent_image_pulled_bytes_total",
            "Total size of downloaded image layers",
        )
        .is(self.images.bytes);
        page.counter(
            "proffer_agent_fetched_bytes_total",
            "Total size of downloaded artifacts",
        )
        .is(self.fetcher.bytes);
        page.gauge("proffer_agent_fetch_cache_bytes", "Size of the fetcher cache")
            .is(self.fetcher.cache.bytes);
    }

    fn write_workloads(&self, page: &mut Page) {
        let write = |mut metric: Metric<'_>, value: fn(&WorkloadUsage) -> f64| {
            for (Workload { role, kind, name }, usage) in &self.workloads {
                let labels = [("role", role.as_str()), ("kind", *kind), ("workload", name.as_str())];
                metric.by(labels, value(usage));
            }
        };
        let help = "CPU time used by the tasks of a workload, including terminated ones";
        let cpu_time = page.counter("proffer_agent_workload_cpu_seconds_total", help);
        write(cpu_time, |usage| usage.cpu_usec as f64 / 1e6);
        let help = "Memory used by the tasks of a workload, including their page cache";
        let memory = page.gauge("proffer_agent_workload_memory_bytes", help);
        write(memory, |usage| usage.memory_bytes as f64);
        let help = "Number of tasks of a workload that were killed at their memory limit";
        let kills = page.counter("proffer_agent_workload_oom_kills_total", help);
        write(kills, |usage| usage.oom_kills as f64);
    }

    fn write_resources(&self, page: &mut Page) {
        const MEBIBYTE: f64 = 1_048_576.0;
        let amount = |name: &str| self.core.resources.get(name).copied().unwrap_or_default();
        let (cpus, memory, disk) = (amount("cpus"), amount("mem"), amount("disk"));
        page.gauge("proffer_agent_capacity_cpus", "CPU capacity of the agent")
            .is(cpus.0);
        page.gauge("proffer_agent_allocated_cpus", "CPUs allocated to tasks and executors")
            .is(cpus.1);
        let help = "CPU time used by containers, including terminated ones";
        page.counter("proffer_agent_used_cpu_seconds_total", help)
            .is(self.cpu_seconds);
        page.gauge("proffer_agent_capacity_memory_bytes", "Memory capacity of the agent")
            .is(memory.0 * MEBIBYTE);
        page.gauge(
            "proffer_agent_allocated_memory_bytes",
            "Memory allocated to tasks and executors",
        )
        .is(memory.1 * MEBIBYTE);
        page.gauge("proffer_agent_used_memory_bytes", "Memory used by containers")
            .is(self.containers.1);
        page.gauge("proffer_agent_capacity_disk_bytes", "Disk capacity of the agent")
            .is(disk.0 * MEBIBYTE);
        page.gauge(
            "proffer_agent_allocated_disk_bytes",
            "Disk space allocated to tasks and executors",
        )
        .is(disk.1 * MEBIBYTE);
        page.gauge(
            "proffer_agent_work_dir_size_bytes",
            "Size of the file system that holds the work directory",
        )
        .is(self.work_dir.size_bytes);
        page.gauge(
            "proffer_agent_work_dir_free_bytes",
            "Free space of the file system that holds the work directory",
        )
        .is(self.work_dir.free_bytes);
    }
}

/// `TASK_RUNNING` as `running`.
fn label(state: TaskState) -> String {
    state.as_str_name().trim_start_matches("TASK_").to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_metrics_are_documented() {
        let mut page = Page::default();
        let snapshot = MetricsSnapshot {
            workloads: vec![Default::default()],
            ..MetricsSnapshot::default()
        };
        snapshot.write(&mut page, &LaunchMetrics::default());
        let rows = proffer_http::metrics::table(page.as_str());
        proffer_skip::manual::assert_metrics_are_current("agents", "--lib all_metrics", "agents", &rows);
    }
}
