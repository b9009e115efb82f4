//! Labels that describe a task: its workload, its CPU priority, and its resource usage when it has finished.

use std::time::Duration;

use crate::output_labels::{count, value};
use crate::v1;

/// The workload kind of a service.
pub const SERVICE: &str = "service";
/// The workload kind of a streaming job.
pub const STREAMING_JOB: &str = "job";
/// The workload kind of a batch job.
pub const BATCH_JOB: &str = "batch";

/// The task label whose value `true` marks batch work. Other tasks take a CPU from such a task without waiting for its
/// time slice, as long as it still gets its allocation. Agents before 0.1.4 ignore the label.
pub const BATCH_PRIORITY: &str = "proffer/batch-priority";

/// The label of a terminal status with the container's CPU time in microseconds.
pub const CPU_TIME: &str = "cpu_time_us";
/// The label of a terminal status with the container's peak memory usage in bytes.
pub const MEMORY_PEAK: &str = "memory_peak_bytes";

/// Returns the kind and name of a task's workload, from the labels that the bundled schedulers set.
pub fn workload<'a>(task_id: &str, labels: Option<&'a v1::Labels>) -> Option<(&'static str, &'a str)> {
    workload_with(task_id, |key| value(labels, key))
}

/// Like [`workload`], for labels in another representation.
pub fn workload_with<'a>(task_id: &str, label: impl Fn(&str) -> Option<&'a str>) -> Option<(&'static str, &'a str)> {
    let service = label("service").map(|name| (SERVICE, name));
    let streaming = || Some((STREAMING_JOB, label("streaming.job")?));
    let batch = || {
        let run = label("job").filter(|run| task_id.starts_with(run))?;
        Some((BATCH_JOB, run.split_once('.')?.0))
    };
    service.or_else(streaming).or_else(batch)
}

/// Returns true if a task has the label [`BATCH_PRIORITY`].
pub fn has_batch_priority(labels: Option<&v1::Labels>) -> bool {
    value(labels, BATCH_PRIORITY) == Some("true")
}

/// Returns the CPU time of a terminal status, if the agent could measure it.
pub fn cpu_time(status: &v1::TaskStatus) -> Option<Duration> {
    count(status, CPU_TIME).map(Duration::from_micros)
}

/// Returns the peak memory usage of a terminal status, if the agent could measure it.
pub fn memory_peak_bytes(status: &v1::TaskStatus) -> Option<u64> {
    count(status, MEMORY_PEAK)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_workload_follows_from_the_labels_of_each_scheduler() {
        for (id, key, value, expected) in [
            ("web.0.1f", "service", "web", Some((SERVICE, "web"))),
            (
                "clicks.0.1f",
                "streaming.job",
                "clicks",
                Some((STREAMING_JOB, "clicks")),
            ),
            ("sweep.3.main.7.1", "job", "sweep.3", Some((BATCH_JOB, "sweep"))),
            ("other", "job", "sweep.3", None),
            ("web.0.1f", "team", "web", None),
        ] {
            assert_eq!(workload_with(id, |wanted| (wanted == key).then_some(value)), expected);
        }
    }
}
