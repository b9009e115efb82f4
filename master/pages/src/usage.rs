//! An agent's usage history: container usage and resource pressure over the last 30 minutes.

use std::collections::HashMap;

use serde::Deserialize;

use crate::chart::{Chart, Line, Unit};
use crate::model::{Millis, Task};

/// An agent's usage history. Points are oldest first.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct Usage {
    /// The total of all containers.
    #[serde(default)]
    pub together: Vec<UsageSample>,
    /// The machine's resource pressure; empty if the kernel does not report it.
    #[serde(default)]
    pub pressure: Vec<PressureSample>,
    /// The containers. Each has only its latest sample, except that the container of a requested task has its full
    /// history.
    #[serde(default)]
    pub containers: Vec<Container>,
}

/// A usage sample.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
pub struct UsageSample {
    pub at_ms: Millis,
    /// The CPUs in use.
    pub cpus: f64,
    /// The memory in use.
    pub mem_bytes: u64,
}

/// A pressure sample: the percentage of time, averaged over ten seconds, in which some processes were stalled on a
/// resource.
#[derive(Debug, Clone, Copy, Default, PartialEq, Deserialize)]
pub struct PressureSample {
    pub at_ms: Millis,
    /// Stalled on CPU.
    pub cpu: f64,
    /// Stalled on memory.
    pub memory: f64,
    /// Stalled on I/O.
    pub io: f64,
}

/// The container of a task or an executor.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
pub struct Container {
    pub framework_id: String,
    /// Its task's id; `None` for an executor's container.
    pub task_id: Option<String>,
    /// Its usage samples.
    pub in_use: Vec<UsageSample>,
}

impl UsageSample {
    /// Returns the CPUs in thousandths.
    pub fn cpus(&self) -> u64 {
        (self.cpus.max(0.0) * 1000.0).round() as u64
    }

    /// Returns the memory in thousandths of a MiB.
    pub fn mem(&self) -> u64 {
        u64::try_from((u128::from(self.mem_bytes) * 1000) >> 20).unwrap_or(u64::MAX)
    }
}

impl Usage {
    /// Returns the latest sample of each task, by framework id and task id.
    pub fn by_task(&self) -> HashMap<(&str, &str), UsageSample> {
        let latest = |container: &'_ Container| container.in_use.last().copied();
        let tasks = self.containers.iter().filter_map(|container| {
            let ids = (container.framework_id.as_str(), container.task_id.as_deref()?);
            Some((ids, latest(container)?))
        });
        tasks.collect()
    }

    /// Returns a task's samples.
    pub fn of(&self, task: &Task) -> &[UsageSample] {
        let mut containers = self.containers.iter();
        let matching = containers.find(|container| {
            container.framework_id == task.framework_id && container.task_id.as_deref() == Some(task.id.as_str())
        });
        matching.map_or(&[], |matching| &matching.in_use)
    }
}

/// Renders the CPU and memory charts, each with a line at the allocation.
pub(crate) fn charts(points: &[UsageSample], allocated: (u64, u64), now: Millis) -> [Option<Chart>; 2] {
    let line =
        |value: fn(&UsageSample) -> f64| Line::new("in use", points.iter().map(|point| (point.at_ms, value(point))));
    let mem_bytes = allocated.1 as f64 / 1000.0 * 1_048_576.0;
    [
        Chart::of(
            vec![line(|point| point.cpus)],
            Some(allocated.0 as f64 / 1000.0),
            Unit::Number,
            now,
        ),
        Chart::of(
            vec![line(|point| point.mem_bytes as f64)],
            Some(mem_bytes),
            Unit::Bytes,
            now,
        ),
    ]
}

/// Renders the pressure chart.
pub(crate) fn pressure(points: &[PressureSample], now: Millis) -> Option<Chart> {
    let line = |name, value: fn(&PressureSample) -> f64| {
        Line::new(name, points.iter().map(|point| (point.at_ms, value(point))))
    };
    let lines = vec![
        line("cpu", |point| point.cpu),
        line("memory", |point| point.memory),
        line("disk", |point| point.io),
    ];
    Chart::of(lines, None, Unit::Percent, now)
}
