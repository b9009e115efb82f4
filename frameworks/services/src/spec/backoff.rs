//! The `backoff` field: restart delays.

use proffer_proto::Rejection;
use serde::Serialize;
use serde_json::Value;

use super::fields::{FieldReader, read_milliseconds};
use super::problems::Problems;
use super::values::check_range;

/// The restart backoff of a service.
///
/// The delay is `initial_ms` after the first failure, and is multiplied by `factor` for each further one, up to
/// `max_ms`. An instance that ran for `reset_after_seconds` is restarted at once, and its failure count is reset.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Backoff {
    pub initial_ms: u64,
    pub max_ms: u64,
    pub factor: f64,
    /// The time that an instance must run to count as stable.
    pub reset_after_seconds: f64,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            initial_ms: 500,
            max_ms: 60_000,
            factor: 2.0,
            reset_after_seconds: 10.0,
        }
    }
}

impl Backoff {
    pub(super) fn read(value: Value) -> Result<Self, Problems> {
        let mut fields = FieldReader::new(value)?;
        let defaults = Backoff::default();
        let backoff = Backoff {
            initial_ms: fields
                .nested("initial_ms", read_milliseconds)
                .unwrap_or(defaults.initial_ms),
            max_ms: fields.nested("max_ms", read_milliseconds).unwrap_or(defaults.max_ms),
            factor: fields
                .optional("factor", "a number of at least 1")
                .unwrap_or(defaults.factor),
            reset_after_seconds: fields.seconds("reset_after_seconds", defaults.reset_after_seconds),
        };
        fields.finish(backoff)
    }

    pub(super) fn validate(&self) -> Problems {
        let mut problems = Problems::default();
        if self.max_ms > 86_400_000 {
            problems.push(Rejection::new("max_ms", format!("is {}", self.max_ms), "0 to 86400000"));
        }
        if self.initial_ms > self.max_ms {
            let accepted = format!("0 to max_ms, which is {}", self.max_ms);
            problems.push(Rejection::new(
                "initial_ms",
                format!("is {}", self.initial_ms),
                accepted,
            ));
        }
        problems.push(check_range("factor", self.factor, 1.0, 100.0));
        let reset_after = self.reset_after_seconds;
        problems.push(check_range("reset_after_seconds", reset_after, 0.0, 86_400.0));
        problems
    }
}
