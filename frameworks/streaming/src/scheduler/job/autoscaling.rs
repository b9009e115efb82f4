//! The autoscaler's decision for a job: the workers that its load needs, within those that its state needs.

use proffer_control_api::changes::ChangeState;

use super::Job;
use super::diagnostics::MEMORY_WARNING_RATIO;
use crate::report::Phase;
use crate::scheduler::record::Millis;
use crate::scheduler::scaling::Scaler;
use crate::scheduler::state_size::PEAK_FACTOR;

/// The fraction of its memory limit that a worker may need after a rescale. It is below the warning, which adds workers.
const MEMORY_TARGET_RATIO: f64 = 0.65;
/// The least time between two decisions, which admission may refuse.
const DECISION_INTERVAL_MS: Millis = 10_000;
/// The time without autoscaling after a rescale was rolled back.
const ROLLBACK_BACKOFF_MS: Millis = 3_600_000;

impl Job {
    /// Returns the number of workers to rescale to. It follows each status report.
    pub(in crate::scheduler) fn autoscale(&mut self, now: Millis) -> Option<usize> {
        if self.is_migrating() {
            // A migration keeps any number of workers busy, and a rescale would repeat it. The cooldown starts after it.
            self.scaler = Scaler::default();
            return None;
        }
        let workers = self
            .active()
            .filter(|active| active.stopping.is_none())?
            .placements
            .len();
        let spec = self.record.spec();
        let most = spec.max_workers();
        let for_memory = (spec.min_workers()..most)
            .find(|count| self.has_memory_on(*count, workers))
            .unwrap_or(most);

        let status = self.status.as_deref().filter(|status| status.phase == Phase::Running)?;
        let least = for_memory.min(workers).max(spec.min_workers());
        let for_load = self.scaler.decide(now, status, workers, (least, most));
        let for_pressure = (for_memory > workers && self.has_memory_pressure()).then_some(for_memory);
        let wanted = for_load
            .max(for_pressure)
            .filter(|wanted| *wanted != self.record.workers)?;

        let latest = self
            .rollout
            .changes
            .iter()
            .next_back()
            .filter(|change| change.automatic);
        let failed = latest.filter(|change| change.verdict.state == ChangeState::RolledBack);
        let is_backing_off = failed.is_some_and(|change| now < change.at_ms + ROLLBACK_BACKOFF_MS);
        let is_on_trial = self.rollout.trial.is_some() && !(self.has_published() && self.runs_current_program());
        if is_backing_off || is_on_trial || now < self.next_autoscale_at {
            return None;
        }
        self.next_autoscale_at = now + DECISION_INTERVAL_MS;
        Some(wanted)
    }

    /// Returns true if the fullest of the present `workers` would have enough memory as one of `count`.
    fn has_memory_on(&self, count: usize, workers: usize) -> bool {
        let peak_bytes = PEAK_FACTOR as f64 * self.rollout.state_bytes as f64;
        let of_state = |count: usize| peak_bytes / count as f64;
        let reported = self.diagnostics.memory_need.as_ref();
        let besides_state = reported.map_or(0.0, |need| (need.bytes as f64 - of_state(workers)).max(0.0));
        let limit = self.limit_bytes() as f64;
        // A small state does not keep workers that are full of something else.
        let is_negligible = of_state(count) < limit / 100.0;
        is_negligible || besides_state + of_state(count) <= MEMORY_TARGET_RATIO * limit
    }

    /// Returns true if a worker is close to its limit, and mostly because of state, which more workers would divide.
    fn has_memory_pressure(&self) -> bool {
        let state_bytes = self.rollout.state_bytes / self.placements().len().max(1) as u64;
        let need = self.diagnostics.memory_need.as_ref();
        self.memory_ratio().is_some_and(|ratio| ratio >= MEMORY_WARNING_RATIO)
            && need.is_some_and(|need| state_bytes.saturating_mul(PEAK_FACTOR) >= need.bytes / 2)
    }
}
