//! The CPU priority of batch containers.
//!
//! A batch container normally *yields*: its cgroup has `cpu.idle`, so another container that wakes up takes the CPU at
//! once. The kernel gives every such cgroup the same minimal weight (`sched_group_set_idle`), so busy neighbours can
//! starve it, and batch containers lose their proportions. The agent therefore measures each container's [`Delay`], and
//! restores its normal weight while that is too large.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_errors::with_causes;

use super::cpu::PERIOD_USEC;
use super::host_cpu::HostCpuSample;
use super::{Controller, Cpu, Error, Unified};
use crate::spec::{ContainerId, Pressure, Resources, Usage};

/// The part of its allocation that a container may lose in the long run.
const LOSS_TOLERATED: f64 = 0.02;
/// The delay up to which a container yields. It covers the error of samples that cut through quota periods.
const YIELD_DELAY_SECONDS_MAX: f64 = 0.2;
/// The cap on the delay, so that a container yields again at most 25 s after an overload.
const DELAY_SECONDS_MAX: f64 = YIELD_DELAY_SECONDS_MAX + BatchPriority::INTERVAL.as_secs_f64();
/// The availability below which a host counts as busy. Unused allocations usually cover a smaller shortage.
const BUSY_HOST_AVAILABILITY: f64 = 0.9;

/// The owner of the CPU weights of running containers.
#[derive(Debug)]
pub struct BatchPriority {
    cpu: Arc<Cpu>,
    /// The source of the measurements. Without it, no container yields.
    unified: Option<Arc<Unified>>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    containers: BTreeMap<ContainerId, BatchContainer>,
    /// The containers' mean delay. New ones start with it, or each short task would starve until its first sample.
    mean_delay: Delay,
    host_sample: Option<HostCpuSample>,
    is_stopped: bool,
}

#[derive(Debug)]
struct BatchContainer {
    /// The normal weight, which is also the allocation to protect. Revocable CPUs hardly count.
    weight_thousandths: u64,
    is_yielding: bool,
    delay: Delay,
    sample: Sample,
}

/// The time that a container has lost by waiting for a CPU, beyond [`LOSS_TOLERATED`].
#[derive(Clone, Copy, Debug, Default)]
struct Delay {
    seconds: f64,
}

#[derive(Debug)]
struct Sample {
    at: Instant,
    usage: Usage,
}

impl BatchPriority {
    /// The time between calls of [`Self::adjust`].
    pub const INTERVAL: Duration = Duration::from_millis(500);

    pub(super) fn new(cpu: Arc<Cpu>, unified: Option<Arc<Unified>>) -> Self {
        Self {
            cpu,
            unified,
            state: Mutex::default(),
        }
    }

    /// Sets the weight of a resized or recovered container or pod. One that has become batch work yields from the next
    /// [`Self::adjust`].
    pub fn update(&self, id: &ContainerId, resources: &Resources) -> Result<(), Error> {
        self.set_resources(id, resources, false)
    }

    /// Like [`Self::update`], but the container yields at once. Call it after the container's setup, which holds kernel
    /// locks that other launches need.
    pub(crate) fn start(&self, id: &ContainerId, resources: &Resources) {
        warn_on_error(id, self.set_resources(id, resources, true));
    }

    pub(crate) fn forget(&self, id: &ContainerId) {
        self.state.lock().containers.remove(id);
    }

    /// Measures each batch container, and decides whether it yields. Blocks.
    pub fn adjust(&self, offered_cpus: f64) {
        let ids = Vec::from_iter(self.state.lock().containers.keys().cloned());
        let availability = self.measure_availability(offered_cpus);
        // A pod's own counters miss the throttling of its members, so it follows the member with the largest delay.
        let mut pod_delays: BTreeMap<ContainerId, Delay> = BTreeMap::new();

        // In reverse order, members precede their pod. Launches can take the lock between two containers.
        for id in ids.iter().rev() {
            let mut state = self.state.lock();
            let Some(container) = state.containers.get_mut(id) else {
                continue;
            };
            let sample = self.sample(id);
            let lost_seconds = sample.lost_seconds(&container.sample, container.weight_thousandths, availability);
            let own_delay = container.delay.after(sample.at - container.sample.at, lost_seconds);
            container.delay = pod_delays.remove(id).unwrap_or(own_delay);
            container.sample = sample;

            if let Some(pod) = id.pod() {
                let pod_delay = pod_delays.entry(pod).or_default();
                pod_delay.seconds = pod_delay.seconds.max(container.delay.seconds);
            }
            let should_yield = container.delay.allows_yielding();
            if should_yield != container.is_yielding {
                tracing::debug!(container_id = %id, should_yield, "changing the priority of a batch container");
                warn_on_error(id, self.set_yielding(id, container, should_yield));
            }
        }
        self.state.lock().update_mean_delay();
    }

    /// Restores all normal weights, because nothing detects starvation while the agent is down.
    pub(crate) fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        for (id, container) in std::mem::take(&mut state.containers) {
            warn_on_error(&id, self.cpu.restore_weight(&id, container.weight_thousandths));
        }
    }

    fn set_resources(&self, id: &ContainerId, resources: &Resources, is_new: bool) -> Result<(), Error> {
        let weight_thousandths = resources.weight_thousandths();
        let mut state = self.state.lock();
        if !resources.is_batch || state.is_stopped || self.unified.is_none() {
            state.containers.remove(id);
            return self.cpu.restore_weight(id, weight_thousandths);
        }

        let mut container = state.containers.remove(id).unwrap_or_else(|| BatchContainer {
            weight_thousandths,
            is_yielding: false,
            delay: state.mean_delay,
            sample: if is_new {
                Sample::of_new_cgroup()
            } else {
                self.sample(id)
            },
        });
        container.weight_thousandths = weight_thousandths;
        let should_yield = container.is_yielding || (is_new && container.delay.allows_yielding());
        let result = self.set_yielding(id, &mut container, should_yield);
        state.containers.insert(id.clone(), container);
        result
    }

    fn set_yielding(&self, id: &ContainerId, container: &mut BatchContainer, should_yield: bool) -> Result<(), Error> {
        if should_yield {
            // Recorded even after a failure, which is then reported only once. A failed restore is retried.
            container.is_yielding = true;
            return self.cpu.set_idle(id, container.weight_thousandths);
        }
        self.cpu.restore_weight(id, container.weight_thousandths)?;
        container.is_yielding = false;
        Ok(())
    }

    /// Returns the [`HostCpuSample::availability`] since the last call, or 1 unless the host was busy.
    fn measure_availability(&self, offered_cpus: f64) -> f64 {
        let sample = self.unified.as_deref().and_then(HostCpuSample::read);
        let earlier = std::mem::replace(&mut self.state.lock().host_sample, sample);
        sample
            .zip(earlier)
            .map(|(sample, earlier)| sample.availability(earlier, offered_cpus))
            .filter(|availability| *availability < BUSY_HOST_AVAILABILITY)
            .unwrap_or(1.0)
    }

    /// Reads the CPU statistics. Those that cannot be read stay `None`, which counts as starvation.
    fn sample(&self, id: &ContainerId) -> Sample {
        let mut usage = Usage::default();
        let unified = self
            .unified
            .iter()
            .map(|unified| (unified.hierarchy(), Unified::stat_files()));
        for (hierarchy, files) in unified.chain([(self.cpu.hierarchy(), self.cpu.stat_files())]) {
            for (file, parse) in files.iter().filter(|(file, _)| file.starts_with("cpu.")) {
                parse(hierarchy.read(id, file).unwrap_or_default().as_bytes(), &mut usage);
            }
        }
        Sample {
            at: Instant::now(),
            usage,
        }
    }
}

impl State {
    fn update_mean_delay(&mut self) {
        if self.containers.is_empty() {
            self.mean_delay = self.mean_delay.after(BatchPriority::INTERVAL, 0.0);
            return;
        }
        let delays = self.containers.values().map(|container| container.delay.seconds);
        self.mean_delay.seconds = delays.sum::<f64>() / self.containers.len() as f64;
    }
}

impl Delay {
    fn after(self, elapsed: Duration, lost_seconds: f64) -> Delay {
        let seconds = self.seconds + lost_seconds - LOSS_TOLERATED * elapsed.as_secs_f64();
        Delay {
            seconds: seconds.clamp(0.0, DELAY_SECONDS_MAX),
        }
    }

    fn allows_yielding(self) -> bool {
        self.seconds <= YIELD_DELAY_SECONDS_MAX
    }
}

impl Sample {
    /// Saves a short task the reads of three files. The container's setup counts towards its first interval.
    fn of_new_cgroup() -> Self {
        let usage = Usage {
            cpu_usec: Some(0),
            cpu_throttled_usec: Some(0),
            cpu_periods_throttled: Some(0),
            cpu_pressure: Some(Pressure::default()),
            ..Usage::default()
        };
        Sample {
            at: Instant::now(),
            usage,
        }
    }

    /// Returns the time since `earlier` for which the container wanted its allocation and did not get it. The result is
    /// negative if it got more.
    fn lost_seconds(&self, earlier: &Sample, allocation_thousandths: u64, availability: f64) -> f64 {
        let seconds = |counter_usec: fn(&Usage) -> Option<u64>| {
            let growth = counter_usec(&self.usage)?.saturating_sub(counter_usec(&earlier.usage)?);
            Some(Duration::from_micros(growth).as_secs_f64())
        };
        let elapsed = (self.at - earlier.at).as_secs_f64();
        let cpus = allocation_thousandths.max(1) as f64 / 1000.0;
        let used = seconds(|usage| usage.cpu_usec).unwrap_or_default() / cpus;
        if used >= elapsed {
            return elapsed - used;
        }
        // Weights act only among containers, so they cannot regain what the host's other processes have taken.
        let unused = (elapsed - used / availability).max(0.0);

        // Without pressure stall information, a container that sleeps looks like one that waits.
        let stalled = seconds(|usage| Some(usage.cpu_pressure?.full_usec)).unwrap_or(elapsed);
        // Stalls include throttling by the container's own quota. The kernel sums the throttled time over all CPUs.
        let throttled = seconds(|usage| usage.cpu_throttled_usec).unwrap_or_default();
        let throttled_max = seconds(|usage| Some(usage.cpu_periods_throttled? * PERIOD_USEC)).unwrap_or_default();
        let waited = (stalled - throttled.min(throttled_max)).max(0.0);
        unused.min(waited)
    }
}

fn warn_on_error(id: &ContainerId, result: Result<(), Error>) {
    if let Err(error) = result {
        tracing::warn!(container_id = %id, error = with_causes(&error), "failed to change the CPU priority");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::Pressure;

    /// Returns the milliseconds that a container of half a CPU has lost in one second.
    fn lost_ms(used_ms: u64, stalled_ms: Option<u64>, throttled_ms: u64, throttled_periods: u64) -> f64 {
        lost_ms_on_host(1.0, used_ms, stalled_ms, throttled_ms, throttled_periods)
    }

    fn lost_ms_on_host(
        availability: f64,
        used_ms: u64,
        stalled_ms: Option<u64>,
        throttled_ms: u64,
        throttled_periods: u64,
    ) -> f64 {
        let start = Instant::now();
        let sample = |second: u64| Sample {
            at: start + Duration::from_secs(second),
            usage: Usage {
                cpu_usec: Some(second * used_ms * 1000),
                cpu_throttled_usec: Some(second * throttled_ms * 1000),
                cpu_periods_throttled: Some(second * throttled_periods),
                cpu_pressure: stalled_ms.map(|stalled_ms| Pressure {
                    full_usec: second * stalled_ms * 1000,
                    ..Pressure::default()
                }),
                ..Usage::default()
            },
        };
        (sample(2).lost_seconds(&sample(1), 500, availability) * 1000.0).round()
    }

    #[test]
    fn only_waiting_below_the_allocation_is_a_loss() {
        assert_eq!(lost_ms(0, Some(0), 0, 0), 0.0, "asleep");
        assert_eq!(lost_ms(500, Some(500), 100, 10), 0.0, "waits, but gets its allocation");
        assert_eq!(lost_ms(250, Some(250), 250, 5), 0.0, "throttled, then asleep");
        assert_eq!(lost_ms(100, Some(900), 0, 0), 800.0, "starved");
        assert_eq!(
            lost_ms(250, Some(950), 3600, 5),
            450.0,
            "throttled on 8 CPUs, then starved"
        );
        assert_eq!(lost_ms(750, Some(250), 0, 0), -500.0, "bursts");
    }

    #[test]
    fn on_a_busy_host_a_container_keeps_its_proportion() {
        let lost = [125, 250, 400].map(|used_ms| lost_ms_on_host(0.5, used_ms, Some(1000 - used_ms), 0, 0));
        assert_eq!(lost, [500.0, 0.0, 0.0]);
    }

    #[test]
    fn without_pressure_any_unused_allocation_is_a_loss() {
        assert_eq!(lost_ms(0, None, 0, 0), 1000.0);
        assert_eq!(lost_ms(500, None, 500, 10), 0.0);
    }

    #[test]
    fn no_pattern_of_bursts_takes_more_than_the_tolerated_loss() {
        const INTERVALS: u32 = 2000;
        for period in [1, 2, 7, 49, 50, 51, 120] {
            for strength in [0.05, 0.3, 1.0] {
                let mut delay = Delay::default();
                let mut lost_intervals = 0.0;
                for interval in 0..INTERVALS {
                    let is_starved = delay.allows_yielding() && interval % period <= period / 3;
                    let loss = if is_starved { strength } else { 0.0 };
                    lost_intervals += loss;
                    delay = delay.after(BatchPriority::INTERVAL, loss * BatchPriority::INTERVAL.as_secs_f64());
                }
                assert!(lost_intervals / f64::from(INTERVALS) < 0.021, "{period}, {strength}");
            }
        }
    }

    #[test]
    fn a_container_yields_again_after_a_long_overload() {
        let delay = Delay::default().after(Duration::from_secs(3600), 1800.0);
        assert!(!delay.after(Duration::from_secs(24), 0.0).allows_yielding());
        assert!(delay.after(Duration::from_secs(26), 0.0).allows_yielding());
    }
}
