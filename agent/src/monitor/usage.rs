//! Sampling of resource usage: the totals that the agent reports to the master in its reply to each ping, and 30
//! minutes of history per container, and the totals of each workload.

mod history;
mod workloads;

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_proto::internal::link::{RoleUsage, Usage};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::{task_labels, v1};
use proffer_units::unix_time;
use serde::Serialize;

use crate::container::cgroups::pressure;
use crate::core::{Core, TaskName};
use crate::launch::launcher::Launcher;
use crate::launch::task_spec::allocation_role;
use crate::shares::{remove_from_largest, team};
use crate::spec::{ContainerId, Exit};

pub(crate) use history::History;
use workloads::Workloads;
pub(crate) use workloads::{Workload, WorkloadUsage};

/// The number of finished tasks whose history is kept.
const FINISHED_MAX: usize = 200;
/// Any framework can set the labels that name a workload, so longer names are cut.
const NAME_CHARS_MAX: usize = 128;

#[derive(Clone, Debug)]
pub(crate) struct Sandbox {
    pub(crate) path: PathBuf,
    /// The role to which the container's resources are allocated; empty if unknown.
    pub(crate) role: String,
}

impl Sandbox {
    pub(crate) fn new<'a>(path: PathBuf, resources: impl IntoIterator<Item = &'a v1::Resource>) -> Self {
        let role = allocation_role(resources).unwrap_or_default().to_owned();
        Self { path, role }
    }
}

/// Samples usage on a background thread. Each poll returns the sample that the previous poll started.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageSampler(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_measuring: bool,
    /// The time and the counters of the last sample.
    previous: Option<(Instant, Counters)>,
    usage: Option<Usage>,
    history: UsageHistory,
    workloads: Workloads,
    /// The task of each running container.
    tasks: HashMap<ContainerId, (Tenant, TaskName)>,
    /// The history of the tasks that finished last, oldest first.
    finished: VecDeque<(Tenant, (TaskName, History<UsageSample>))>,
}

/// The history of the last 30 minutes.
#[derive(Clone, Debug, Default)]
pub(crate) struct UsageHistory {
    /// The total of all containers.
    pub(crate) total: History<UsageSample>,
    /// The host's pressure.
    pub(crate) pressure: History<HostPressure>,
    /// The history of each existing container.
    pub(crate) containers: BTreeMap<ContainerId, History<UsageSample>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct UsageSample {
    /// The number of busy CPUs.
    cpus: f64,
    mem_bytes: u64,
}

/// The host's pressure stall information (PSI): the `some avg10` percentages.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct HostPressure {
    cpu: f64,
    memory: f64,
    io: f64,
}

type Counters = BTreeMap<ContainerId, Counter>;

/// The raw counters of a container.
#[derive(Clone, Debug, Default)]
struct Counter {
    cpu_usec: u64,
    mem_bytes: u64,
    disk_bytes: u64,
    role: String,
}

impl UsageSampler {
    /// Creates a sampler for an agent that has recovered these containers.
    pub(crate) fn recover<'a>(launcher: &Launcher, containers: impl Iterator<Item = &'a ContainerId>) -> Self {
        let baseline = |id: &ContainerId| Some((id.clone(), launcher.containerizer.usage(id).ok()?.cpu_usec?));
        Self(Arc::new(Mutex::new(State {
            workloads: Workloads::with_baselines(containers.filter_map(baseline).collect()),
            ..State::default()
        })))
    }

    /// Records that the container of a task or a custom executor runs.
    pub(crate) fn record_start(&self, core: &Core, container: &ContainerId) {
        let (mut state, mut workload) = (self.0.lock(), Workload::default());
        if let Some((name, task)) = core.task_in(container) {
            let (kind, workload_name) =
                task_labels::workload(&name.task, task.info.labels.as_ref()).unwrap_or_default();
            workload.role = allocation_role(&task.info.resources).unwrap_or_default().to_owned();
            (workload.kind, workload.name) = (kind, workload_name.chars().take(NAME_CHARS_MAX).collect());
            state
                .tasks
                .insert(container.clone(), (team(Some(&workload.role)), name.clone()));
        } else if let Some((_, _, shares)) = core.executor_of(container) {
            let resources = shares.iter().flat_map(|share| &share.resources);
            workload.role = allocation_role(resources).unwrap_or_default().to_owned();
        }
        state.workloads.record_start(Instant::now(), container, workload);
    }

    pub(crate) fn record_exit(&self, container: &ContainerId, exit: &Exit) {
        let at_ms = unix_time::now().as_millis() as u64;
        self.0.lock().record_exit(Instant::now(), at_ms, container, exit);
    }

    /// Reads all containers, and returns the usage of each workload. Blocks.
    pub(crate) fn workloads(&self, launcher: &Launcher) -> Vec<(Workload, WorkloadUsage)> {
        let read = |container: ContainerId| {
            let usage = launcher.containerizer.usage(&container).unwrap_or_default();
            let (cpu_usec, memory_bytes) = (usage.cpu_usec, usage.memory_bytes);
            (
                container,
                cpu_usec.unwrap_or_default(),
                memory_bytes.unwrap_or_default(),
            )
        };
        let containers = self.0.lock().workloads.containers();
        let readings: Vec<_> = containers.into_iter().map(read).collect();
        self.0.lock().workloads.scrape(Instant::now(), &readings)
    }

    /// Returns the history of a task that has finished recently.
    pub(crate) fn finished(&self, framework: &str, task: &str) -> Option<History<UsageSample>> {
        let state = self.0.lock();
        let mut finished = state.finished.iter().map(|(_, finished)| finished);
        let found = finished.rfind(|(name, _)| name.framework == framework && name.task == task);
        found.map(|(_, history)| history.clone())
    }

    /// Returns the last sample, and starts taking the next.
    pub(crate) fn poll(&self, launcher: &Arc<Launcher>, sandboxes: &HashMap<ContainerId, Sandbox>) -> Option<Usage> {
        let mut state = self.0.lock();
        if !std::mem::replace(&mut state.is_measuring, true) {
            let (usage_sampler, launcher, sandboxes) = (self.clone(), Arc::clone(launcher), sandboxes.clone());
            tokio::task::spawn_blocking(move || usage_sampler.measure(&launcher, &sandboxes));
        }
        state.usage.clone()
    }

    pub(crate) fn history(&self) -> UsageHistory {
        self.0.lock().history.clone()
    }

    fn measure(&self, launcher: &Launcher, sandboxes: &HashMap<ContainerId, Sandbox>) {
        let count = |(container, sandbox): (&ContainerId, &Sandbox)| {
            // A container that has just exited counts as zero.
            let usage = launcher.containerizer.usage(container).unwrap_or_default();
            let counter = Counter {
                cpu_usec: usage.cpu_usec.unwrap_or_default(),
                mem_bytes: usage.memory_bytes.unwrap_or_default(),
                disk_bytes: launcher.disk.used(&sandbox.path).ok().flatten().unwrap_or_default(),
                role: sandbox.role.clone(),
            };
            (container.clone(), counter)
        };
        let counters = sandboxes.iter().map(count).collect();
        let at_ms = unix_time::now().as_millis();
        self.0
            .lock()
            .record_sample(Instant::now(), at_ms as u64, counters, read_host_pressure());
    }
}

impl State {
    fn record_exit(&mut self, now: Instant, at_ms: u64, container: &ContainerId, exit: &Exit) {
        self.workloads.record_exit(now, container, exit);
        let (task, history) = (self.tasks.remove(container), self.history.containers.remove(container));
        let Some(((team, task), mut history)) = task.zip(history) else {
            return;
        };
        // Memory often reaches the limit between two samples.
        if let Some((oom, last)) = exit.oom.zip(history.last()) {
            let mem_bytes = oom.used_bytes;
            history.push(at_ms, UsageSample { mem_bytes, ..last });
        }
        self.finished.push_back((team, (task, history)));
        if self.finished.len() > FINISHED_MAX {
            remove_from_largest(&mut self.finished);
        }
    }

    fn record_sample(&mut self, now: Instant, at_ms: u64, counters: Counters, host_pressure: Option<HostPressure>) {
        self.is_measuring = false;
        let history = &mut self.history;
        history
            .containers
            .retain(|container, _| counters.contains_key(container));
        if let Some(host_pressure) = host_pressure {
            history.pressure.push(at_ms, host_pressure);
        }
        if let Some((at, previous)) = &self.previous {
            let mut sum = Usage::default();
            let mut roles: BTreeMap<&str, RoleUsage> = BTreeMap::new();
            for (container, counter) in &counters {
                let cpus = cpus(previous.get(container), counter, now - *at);
                // A pod's usage already includes its containers.
                if container.pod().is_none_or(|pod| !counters.contains_key(&pod)) {
                    sum.cpus += cpus;
                    sum.mem_bytes += counter.mem_bytes;
                    sum.disk_bytes += counter.disk_bytes;
                    let entry = roles.entry(&counter.role).or_default();
                    entry.cpus += cpus;
                    entry.mem_bytes += counter.mem_bytes;
                    entry.disk_bytes += counter.disk_bytes;
                }
                let mem_bytes = counter.mem_bytes;
                let entry = history.containers.entry(container.clone()).or_default();
                entry.push(at_ms, UsageSample { cpus, mem_bytes });
            }
            sum.roles = roles
                .into_iter()
                .map(|(role, usage)| RoleUsage {
                    role: role.to_owned(),
                    ..usage
                })
                .collect();
            let (cpus, mem_bytes) = (sum.cpus, sum.mem_bytes);
            history.total.push(at_ms, UsageSample { cpus, mem_bytes });
            self.usage = Some(sum);
        }
        self.previous = Some((now, counters));
    }
}

/// Returns a container's average number of busy CPUs.
fn cpus(previous: Option<&Counter>, now: &Counter, elapsed: Duration) -> f64 {
    let previous = previous.map_or(0, |previous| previous.cpu_usec);
    let cpus = now.cpu_usec.saturating_sub(previous) as f64 / 1e6 / elapsed.as_secs_f64().max(1e-3);
    (cpus * 1000.0).round() / 1000.0
}

/// Reads the host's pressure, if the kernel reports it.
fn read_host_pressure() -> Option<HostPressure> {
    let read = |resource: &str| {
        let text = std::fs::read(format!("/proc/pressure/{resource}")).ok()?;
        pressure(&text).map(|pressure| pressure.some_percent)
    };
    Some(HostPressure {
        cpu: read("cpu")?,
        memory: read("memory")?,
        io: read("io")?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn counters(read: &[(&str, u64, u64)]) -> Counters {
        let one = |(container, cpu_usec, mem_bytes): &(&str, u64, u64)| {
            let counter = Counter {
                cpu_usec: *cpu_usec,
                mem_bytes: *mem_bytes,
                disk_bytes: 1,
                role: if *container == "a" { "ads" } else { "shop" }.to_owned(),
            };
            (ContainerId((*container).to_owned()), counter)
        };
        read.iter().map(one).collect()
    }

    #[test]
    fn what_a_pod_has_is_counted_once_and_each_container_has_its_own() {
        let (mut state, begin) = (State::default(), Instant::now());
        state.record_sample(
            begin,
            0,
            counters(&[("a", 0, 10), ("pod", 0, 30), ("pod.x", 0, 20)]),
            None,
        );
        assert_eq!(state.usage, None, "nobody knows yet how busy they are");
        let after = counters(&[("a", 5_000_000, 10), ("pod", 10_000_000, 30), ("pod.x", 10_000_000, 20)]);
        let host_pressure = HostPressure {
            cpu: 1.5,
            memory: 0.0,
            io: 2.0,
        };
        state.record_sample(begin + Duration::from_secs(10), 10_000, after, Some(host_pressure));
        let of_role = |role: &str, cpus, mem_bytes| RoleUsage {
            role: role.to_owned(),
            cpus,
            mem_bytes,
            disk_bytes: 1,
        };
        let expected = Usage {
            cpus: 1.5,
            mem_bytes: 40,
            disk_bytes: 2,
            roles: vec![of_role("ads", 0.5, 10), of_role("shop", 1.0, 30)],
        };
        assert_eq!(state.usage, Some(expected));
        let entry = &state.history.containers[&ContainerId("pod.x".to_owned())];
        assert_eq!(json!(entry), json!([{ "at_ms": 10_000, "cpus": 1.0, "mem_bytes": 20 }]));
        assert_eq!(
            json!(state.history.pressure),
            json!([{ "at_ms": 10_000, "cpu": 1.5, "memory": 0.0, "io": 2.0 }])
        );
        state.record_sample(
            begin + Duration::from_secs(20),
            20_000,
            counters(&[("a", 5_000_000, 10)]),
            None,
        );
        assert_eq!(state.history.containers.len(), 1, "what has ended is forgotten");
    }

    #[test]
    fn the_history_of_a_killed_task_is_kept_and_ends_at_its_peak() {
        let (mut state, begin, container) = (State::default(), Instant::now(), ContainerId("a".to_owned()));
        let (framework, task) = ("f".to_owned(), "t".to_owned());
        state
            .tasks
            .insert(container.clone(), (team(None), TaskName { framework, task }));
        for at_ms in [0, 10_000] {
            state.record_sample(begin, at_ms, counters(&[("a", 0, 10)]), None);
        }
        let oom = Some(crate::spec::Oom {
            limit_bytes: 64,
            used_bytes: 64,
        });
        state.record_exit(begin, 12_000, &container, &Exit { oom, ..Exit::default() });
        state.record_sample(begin, 20_000, counters(&[]), None);
        let history = json!(UsageSampler(Arc::new(Mutex::new(state))).finished("f", "t"));
        assert_eq!([&history[0]["mem_bytes"], &history[1]["mem_bytes"]], [10, 64]);
    }
}
