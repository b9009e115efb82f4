//! What containers use: together, as the masters are told with the answers to their pings, and each over the last half hour.

mod history;

use std::collections::{BTreeMap, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_proto::link::{RoleUsage, Usage};
use proffer_proto::v1;
use proffer_units::unix_time;
use serde::Serialize;

use crate::container::cgroups::pressure;
use crate::launch::launcher::Launcher;
use crate::spec::ContainerId;

pub(crate) use history::History;

/// Where a container keeps its files, and whose resources it has.
#[derive(Clone, Debug)]
pub(crate) struct Sandbox {
    pub(crate) path: PathBuf,
    /// Empty where nobody says.
    role: String,
}

impl Sandbox {
    pub(crate) fn new<'a>(path: PathBuf, resources: impl IntoIterator<Item = &'a v1::Resource>) -> Self {
        let role = allocation_role(resources).unwrap_or_default().to_owned();
        Self { path, role }
    }
}

/// The role to which resources were offered.
pub(crate) fn allocation_role<'a>(resources: impl IntoIterator<Item = &'a v1::Resource>) -> Option<&'a str> {
    let mut resources = resources.into_iter();
    resources.find_map(|resource| resource.allocation_info.as_ref()?.role.as_deref())
}

/// Measures beside the driver. What it tells is as old as the last question.
#[derive(Clone, Debug, Default)]
pub(crate) struct Meter(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    is_measuring: bool,
    /// When it was measured last, and what it was.
    before: Option<(Instant, Counters)>,
    usage: Option<Usage>,
    past: Past,
}

/// The last half hour.
#[derive(Clone, Debug, Default)]
pub(crate) struct Past {
    /// All containers together.
    pub(crate) together: History<InUse>,
    /// How long the machine waited.
    pub(crate) pressure: History<Waited>,
    /// The containers that are there.
    pub(crate) containers: BTreeMap<ContainerId, History<InUse>>,
}

/// What is in use at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct InUse {
    /// How many processors are busy.
    cpus: f64,
    mem_bytes: u64,
}

/// How much of ten seconds some processes of the machine stood still for want of a resource, in percent.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(crate) struct Waited {
    cpu: f64,
    memory: f64,
    io: f64,
}

type Counters = BTreeMap<ContainerId, Counter>;

/// What a container says of itself.
#[derive(Clone, Debug, Default)]
struct Counter {
    /// How long it has computed, in microseconds.
    cpu_usec: u64,
    mem_bytes: u64,
    disk_bytes: u64,
    role: String,
}

impl Meter {
    /// What was measured last. Begins to measure for the next question.
    pub(crate) fn ask(&self, launcher: &Arc<Launcher>, sandboxes: &HashMap<ContainerId, Sandbox>) -> Option<Usage> {
        let mut state = self.0.lock();
        if !std::mem::replace(&mut state.is_measuring, true) {
            let (meter, launcher, sandboxes) = (self.clone(), Arc::clone(launcher), sandboxes.clone());
            tokio::task::spawn_blocking(move || meter.measure(&launcher, &sandboxes));
        }
        state.usage.clone()
    }

    /// What was measured over the last half hour.
    pub(crate) fn past(&self) -> Past {
        self.0.lock().past.clone()
    }

    fn measure(&self, launcher: &Launcher, sandboxes: &HashMap<ContainerId, Sandbox>) {
        let count = |(container, sandbox): (&ContainerId, &Sandbox)| {
            // One that has just ended uses nothing.
            let own = launcher.containerizer.usage(container).unwrap_or_default();
            let counter = Counter {
                cpu_usec: own.cpu_usec.unwrap_or_default(),
                mem_bytes: own.memory_bytes.unwrap_or_default(),
                disk_bytes: launcher.disk.used(&sandbox.path).ok().flatten().unwrap_or_default(),
                role: sandbox.role.clone(),
            };
            (container.clone(), counter)
        };
        let counters = sandboxes.iter().map(count).collect();
        let at_ms = unix_time::now().as_millis();
        self.0.lock().take(Instant::now(), at_ms as u64, counters, waited());
    }
}

impl State {
    fn take(&mut self, now: Instant, at_ms: u64, counters: Counters, waited: Option<Waited>) {
        self.is_measuring = false;
        let past = &mut self.past;
        past.containers.retain(|container, _| counters.contains_key(container));
        if let Some(waited) = waited {
            past.pressure.push(at_ms, waited);
        }
        if let Some((at, before)) = &self.before {
            let mut sum = Usage::default();
            let mut roles: BTreeMap<&str, RoleUsage> = BTreeMap::new();
            for (container, counter) in &counters {
                let cpus = cpus(before.get(container), counter, now - *at);
                // What a pod uses is what its containers use, and more.
                if container.pod().is_none_or(|pod| !counters.contains_key(&pod)) {
                    sum.cpus += cpus;
                    sum.mem_bytes += counter.mem_bytes;
                    sum.disk_bytes += counter.disk_bytes;
                    let own = roles.entry(&counter.role).or_default();
                    own.cpus += cpus;
                    own.mem_bytes += counter.mem_bytes;
                    own.disk_bytes += counter.disk_bytes;
                }
                let mem_bytes = counter.mem_bytes;
                let own = past.containers.entry(container.clone()).or_default();
                own.push(at_ms, InUse { cpus, mem_bytes });
            }
            sum.roles = roles
                .into_iter()
                .map(|(role, usage)| RoleUsage {
                    role: role.to_owned(),
                    ..usage
                })
                .collect();
            let (cpus, mem_bytes) = (sum.cpus, sum.mem_bytes);
            past.together.push(at_ms, InUse { cpus, mem_bytes });
            self.usage = Some(sum);
        }
        self.before = Some((now, counters));
    }
}

/// How many processors a container kept busy.
fn cpus(before: Option<&Counter>, now: &Counter, span: Duration) -> f64 {
    let before = before.map_or(0, |before| before.cpu_usec);
    let cpus = now.cpu_usec.saturating_sub(before) as f64 / 1e6 / span.as_secs_f64().max(1e-3);
    (cpus * 1000.0).round() / 1000.0
}

/// What the kernel tells of the machine, where it does.
fn waited() -> Option<Waited> {
    let of = |resource: &str| {
        let text = std::fs::read(format!("/proc/pressure/{resource}")).ok()?;
        pressure(&text).map(|pressure| pressure.some_percent)
    };
    Some(Waited {
        cpu: of("cpu")?,
        memory: of("memory")?,
        io: of("io")?,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn counters(of: &[(&str, u64, u64)]) -> Counters {
        let one = |(container, cpu_usec, mem_bytes): &(&str, u64, u64)| {
            let counter = Counter {
                cpu_usec: *cpu_usec,
                mem_bytes: *mem_bytes,
                disk_bytes: 1,
                role: if *container == "a" { "ads" } else { "shop" }.to_owned(),
            };
            (ContainerId((*container).to_owned()), counter)
        };
        of.iter().map(one).collect()
    }

    #[test]
    fn what_a_pod_has_is_counted_once_and_each_container_has_its_own() {
        let (mut state, begin) = (State::default(), Instant::now());
        state.take(
            begin,
            0,
            counters(&[("a", 0, 10), ("pod", 0, 30), ("pod.x", 0, 20)]),
            None,
        );
        assert_eq!(state.usage, None, "nobody knows yet how busy they are");
        let after = counters(&[("a", 5_000_000, 10), ("pod", 10_000_000, 30), ("pod.x", 10_000_000, 20)]);
        let waited = Waited {
            cpu: 1.5,
            memory: 0.0,
            io: 2.0,
        };
        state.take(begin + Duration::from_secs(10), 10_000, after, Some(waited));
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
        let own = &state.past.containers[&ContainerId("pod.x".to_owned())];
        assert_eq!(json!(own), json!([{ "at_ms": 10_000, "cpus": 1.0, "mem_bytes": 20 }]));
        assert_eq!(
            json!(state.past.pressure),
            json!([{ "at_ms": 10_000, "cpu": 1.5, "memory": 0.0, "io": 2.0 }])
        );
        state.take(
            begin + Duration::from_secs(20),
            20_000,
            counters(&[("a", 5_000_000, 10)]),
            None,
        );
        assert_eq!(state.past.containers.len(), 1, "what has ended is forgotten");
    }
}
