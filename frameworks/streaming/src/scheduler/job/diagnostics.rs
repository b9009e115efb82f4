//! The diagnostics that a job's workers report, and the warning about their memory.

use proffer_units::format_bytes;

use super::Job;
use crate::diagnostics::{Diagnostics, MemoryNeed};
use crate::scheduler::state_size;

/// The fraction of its memory limit from which a worker's need is a warning. The alert `job-memory` has the same.
pub(super) const MEMORY_WARNING_RATIO: f64 = 0.75;

impl Job {
    pub(super) fn limit_bytes(&self) -> u64 {
        state_size::limit_bytes(&self.record, &self.options)
    }

    pub(in crate::scheduler) fn on_diagnostics(&mut self, attempt: u64, diagnostics: Diagnostics) {
        let limit_bytes = self.limit_bytes();
        if let Some(active) = self.active_mut(attempt) {
            active.memory_limit_bytes.get_or_insert(limit_bytes);
            self.diagnostics = diagnostics;
        }
    }

    /// The diagnostics of the latest attempt. Only its dropped rows outlast it.
    pub(in crate::scheduler) fn diagnostics(&self) -> Diagnostics {
        match self.active() {
            Some(_) => self.diagnostics.clone(),
            None => Diagnostics {
                dropped_rows: self.diagnostics.dropped_rows.clone(),
                ..Diagnostics::default()
            },
        }
    }

    /// The highest memory need of a worker, and its limit.
    fn memory(&self) -> Option<(&MemoryNeed, u64)> {
        let need = self.diagnostics.memory_need.as_ref();
        need.zip(self.active()?.memory_limit_bytes)
    }

    pub(in crate::scheduler) fn memory_ratio(&self) -> Option<f64> {
        self.memory().map(|(need, limit)| need.bytes as f64 / limit as f64)
    }

    /// The warning that a worker is close to its memory limit. It has only names and sizes.
    pub(in crate::scheduler) fn memory_warning(&self) -> Option<String> {
        self.memory_ratio().filter(|ratio| *ratio >= MEMORY_WARNING_RATIO)?;
        let (need, limit) = self.memory()?;
        Some(format!(
            "worker {} needs up to {} of memory, and is killed at {}: {}",
            need.worker,
            format_bytes(need.bytes),
            format_bytes(limit),
            self.memory_advice()
        ))
    }

    /// The step that fills a worker's memory, and the remedy.
    pub(in crate::scheduler) fn memory_advice(&self) -> String {
        let need = self.diagnostics.memory_need.as_ref();
        let state = format_bytes(need.map_or(self.rollout.state_bytes, |need| need.state_bytes));
        let cause = match need.map(|need| (&need.vertex, need.is_growing)) {
            Some((Some(step), true)) => format!("step {step} has {state} of state, and is growing"),
            Some((Some(step), false)) => format!("its largest step, {step}, has {state} of state"),
            Some((None, _)) => "little of that is state".to_owned(),
            None => format!("the job was starting, with {state} of state"),
        };

        let bytes = self
            .memory()
            .map_or(self.limit_bytes(), |(need, limit)| need.bytes.max(limit));
        let mebibytes = bytes.saturating_mul(2).div_ceil(64 << 20) * 64;
        let update = format!("proffer stream update FILE --name {} --keep-flags", self.record.name());
        let remedy = match self.options.resources(self.record.spec()).limits.mem {
            Some(_) => format!("set `limits.mem` to {mebibytes}MiB, and run `{update}`"),
            None => format!("run `{update} --mem {mebibytes}MiB`"),
        };
        format!("{cause}; to give it more, {remedy}")
    }
}
