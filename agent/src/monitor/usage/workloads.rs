//! CPU time and memory by workload, for Prometheus.
//!
//! The number of series is bounded, and no counter falls while its series exists. So a container stays in the series
//! that it joined at its start, and adds to a counter only what it has used since it was last read.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use proffer_proto::internal::shares::{Usage, limit_for_share};

use crate::shares::team;
use crate::spec::{ContainerId, Exit};

/// The number of workloads of a single team with series of their own.
const WORKLOADS_MAX: usize = 200;
/// The time for which a series outlasts its last container, so that its final value is scraped.
const RETENTION: Duration = Duration::from_secs(10 * 60);
/// The `workload` label of the series that sums the remaining workloads.
const OTHERS: &str = "other workloads";

/// The labels of a series. `kind` and `name` are empty for the containers of a role that belong to no workload.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Workload {
    pub(crate) role: String,
    pub(crate) kind: &'static str,
    pub(crate) name: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct WorkloadUsage {
    pub(crate) cpu_usec: u64,
    pub(crate) memory_bytes: u64,
    pub(crate) oom_kills: u64,
}

#[derive(Debug, Default)]
pub(super) struct Workloads {
    series: BTreeMap<Workload, Series>,
    /// The series of each running container, and the CPU time of its last reading.
    containers: HashMap<ContainerId, (Workload, u64)>,
    /// The CPU time that recovered containers had used before this process started. Counting it would make the restart
    /// of an agent look like a burst of load.
    baselines: HashMap<ContainerId, u64>,
}

#[derive(Debug, Default)]
struct Series {
    /// The counters. Memory is summed for each scrape.
    usage: WorkloadUsage,
    containers: usize,
    last_exit: Option<Instant>,
}

impl Workloads {
    pub(super) fn with_baselines(baselines: HashMap<ContainerId, u64>) -> Self {
        Self {
            baselines,
            ..Self::default()
        }
    }

    pub(super) fn record_start(&mut self, now: Instant, container: &ContainerId, mut workload: Workload) {
        if self.containers.contains_key(container) {
            return;
        }
        if !self.series.contains_key(&workload) {
            self.expire(now);
            let mut usage = Usage::default();
            for series in self
                .series
                .keys()
                .filter(|series| series.name != OTHERS || !series.kind.is_empty())
            {
                usage.add(&team(Some(&series.role)), 1);
            }
            let limit = limit_for_share(WORKLOADS_MAX as u64);
            if usage.check(limit, &team(Some(&workload.role)), 1).is_err() {
                workload = Workload {
                    name: OTHERS.to_owned(),
                    ..Workload::default()
                };
            }
        }
        self.series.entry(workload.clone()).or_default().containers += 1;
        let baseline = self.baselines.remove(container).unwrap_or_default();
        self.containers.insert(container.clone(), (workload, baseline));
    }

    pub(super) fn record_exit(&mut self, now: Instant, container: &ContainerId, exit: &Exit) {
        if let Some(series) = self.count(container, exit.cpu_usec.unwrap_or_default()) {
            series.usage.oom_kills += u64::from(exit.oom.is_some());
            series.containers -= 1;
            series.last_exit = Some(now);
        }
        self.containers.remove(container);
    }

    pub(super) fn containers(&self) -> Vec<ContainerId> {
        self.containers.keys().cloned().collect()
    }

    /// Adds readings of CPU time and memory, and returns the usage of every series.
    pub(super) fn scrape(
        &mut self,
        now: Instant,
        readings: &[(ContainerId, u64, u64)],
    ) -> Vec<(Workload, WorkloadUsage)> {
        self.expire(now);
        self.series
            .values_mut()
            .for_each(|series| series.usage.memory_bytes = 0);
        for (container, cpu_usec, memory_bytes) in readings {
            if let Some(series) = self.count(container, *cpu_usec) {
                series.usage.memory_bytes += memory_bytes;
            }
        }
        let series = self.series.iter();
        series
            .map(|(workload, series)| (workload.clone(), series.usage))
            .collect()
    }

    /// Counts a running container's CPU time, and returns its series. A failed or outdated reading adds nothing.
    fn count(&mut self, container: &ContainerId, cpu_usec: u64) -> Option<&mut Series> {
        let (workload, counted) = self.containers.get_mut(container)?;
        let series = self.series.get_mut(workload)?;
        series.usage.cpu_usec += cpu_usec.saturating_sub(*counted);
        *counted = cpu_usec.max(*counted);
        Some(series)
    }

    fn expire(&mut self, now: Instant) {
        let is_recent = |exit: Instant| now.saturating_duration_since(exit) < RETENTION;
        self.series
            .retain(|_, series| series.containers > 0 || series.last_exit.is_some_and(is_recent));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Oom;

    fn id(name: &str) -> ContainerId {
        ContainerId(name.to_owned())
    }

    fn service(name: &str) -> Workload {
        Workload {
            role: "shop".to_owned(),
            kind: "service",
            name: name.to_owned(),
        }
    }

    fn exit(cpu_usec: Option<u64>) -> Exit {
        Exit {
            cpu_usec,
            ..Exit::default()
        }
    }

    #[test]
    fn cpu_time_never_falls_and_includes_tasks_that_no_scrape_saw() {
        let (mut workloads, now) = (
            Workloads::with_baselines([(id("recovered"), 9_000)].into()),
            Instant::now(),
        );
        let scrape = |workloads: &mut Workloads, readings: &[(ContainerId, u64, u64)]| {
            let (_, usage) = workloads.scrape(now, readings)[0];
            (usage.cpu_usec, usage.memory_bytes, usage.oom_kills)
        };
        for container in ["recovered", "long", "short"] {
            workloads.record_start(now, &id(container), service("web"));
        }
        workloads.record_exit(now, &id("short"), &exit(Some(5)));
        let readings = [(id("recovered"), 9_010, 1), (id("long"), 100, 2)];
        assert_eq!(scrape(&mut workloads, &readings), (115, 3, 0));
        // A reading fails while its container exits.
        assert_eq!(scrape(&mut workloads, &[(id("long"), 0, 0)]), (115, 0, 0));
        let oom = Some(Oom {
            limit_bytes: 2,
            used_bytes: 2,
        });
        workloads.record_exit(now, &id("long"), &Exit { oom, ..exit(Some(150)) });
        workloads.record_exit(now, &id("recovered"), &exit(None));
        assert_eq!(scrape(&mut workloads, &readings), (165, 0, 1));
        assert_eq!(workloads.scrape(now + RETENTION, &[]), []);
    }

    #[test]
    fn workloads_beyond_the_limit_share_a_series_until_others_expire() {
        let (mut workloads, now) = (Workloads::default(), Instant::now());
        for number in 0..3 * WORKLOADS_MAX {
            workloads.record_start(now, &id("c"), service(&number.to_string()));
            workloads.record_exit(now, &id("c"), &exit(Some(1)));
        }
        let series = workloads.scrape(now, &[]);
        assert_eq!((series.len(), &*series[0].0.name), (WORKLOADS_MAX + 1, OTHERS));
        assert_eq!(series[0].1.cpu_usec, 2 * WORKLOADS_MAX as u64);
        let mut of_another_team = service("web");
        of_another_team.role = "ads".to_owned();
        workloads.record_start(now, &id("other"), of_another_team);
        workloads.record_exit(now, &id("other"), &exit(None));
        assert_eq!(workloads.scrape(now, &[]).len(), WORKLOADS_MAX + 2);
        workloads.record_start(now + RETENTION, &id("c"), service("new"));
        let series = workloads.scrape(now + RETENTION, &[]);
        assert_eq!(series, [(service("new"), WorkloadUsage::default())]);
    }
}
