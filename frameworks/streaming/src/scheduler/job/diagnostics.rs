//! The diagnostics that a job's workers report, and the warning about their memory.

use proffer_units::format_bytes;

use super::Job;
use crate::diagnostics::{Diagnostics, MemoryNeed};

/// The fraction of its memory limit from which a worker's need is a warning. The alert `job-memory` has the same.
const MEMORY_WARNING_RATIO: f64 = 0.75;

impl Job {
    pub(in crate::scheduler) fn on_diagnostics(&mut self, attempt: u64, diagnostics: Diagnostics) {
        let resources = self.options.resources(self.record.spec());
        let limit_bytes = (resources.limits.mem.unwrap_or(resources.mem) * f64::from(1 << 20)) as u64;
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
        let state = format_bytes(need.state_bytes);
        let cause = match (&need.vertex, need.is_growing) {
            (Some(step), true) => format!("step {step} has {state} of state, and is growing"),
            (Some(step), false) => format!("its largest step, {step}, has {state} of state"),
            (None, _) => "little of that is state".to_owned(),
        };
        let mebibytes = (2 * limit.max(need.bytes)).div_ceil(64 << 20) * 64;
        // An update replaces the whole specification, and would otherwise reset the number of workers.
        let spec = self.record.spec();
        let mut update = format!("proffer stream update FILE --workers {}", spec.workers);
        for (flag, workers) in [("min", spec.workers_min), ("max", spec.workers_max)] {
            update.extend(workers.map(|workers| format!(" --workers-{flag} {workers}")));
        }
        let update = format!("{update} --cpus {}", spec.cpus);
        let remedy = match self.options.resources(spec).limits.mem {
            Some(_) => format!("set `limits.mem` to {mebibytes}MiB, and run `{update}`"),
            None => format!("run `{update} --mem {mebibytes}MiB`"),
        };
        Some(format!(
            "worker {} needs up to {} of memory, and is killed at {}: {cause}; to give it more, {remedy} with the \
             job's other flags",
            need.worker,
            format_bytes(need.bytes),
            format_bytes(limit)
        ))
    }
}
