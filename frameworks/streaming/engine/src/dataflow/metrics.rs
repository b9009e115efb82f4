//! Operator metrics.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::batch::{BEGINNING, END, EventTime};

/// The metrics of one operator on one worker, since the worker started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OperatorMetrics {
    /// Rows received or, for a source, read.
    pub rows_in: u64,
    /// Rows emitted.
    pub rows_out: u64,
    /// Bytes read from the external system.
    pub bytes_in: u64,
    /// Records that failed to decode, rows that were dropped for a reason other than lateness, and numeric overflows.
    pub rejected: u64,
    /// Late rows.
    pub late: u64,
    /// Busy time in microseconds.
    pub busy_us: u64,
    /// The time in microseconds for which backpressure kept a source from reading.
    pub held_back_us: u64,
    /// The approximate memory size of the state.
    pub state_bytes: u64,
    /// The watermark in milliseconds since the Unix epoch. `None` before the first watermark and after the last row.
    pub watermark_ms: Option<i64>,
}

impl OperatorMetrics {
    /// Adds the metrics of the same operator on another worker. The watermark becomes the minimum.
    pub fn add(&mut self, other: &OperatorMetrics) {
        self.rows_in += other.rows_in;
        self.rows_out += other.rows_out;
        self.bytes_in += other.bytes_in;
        self.rejected += other.rejected;
        self.late += other.late;
        self.busy_us += other.busy_us;
        self.held_back_us += other.held_back_us;
        self.state_bytes += other.state_bytes;
        self.watermark_ms = self.watermark_ms.into_iter().chain(other.watermark_ms).min();
    }
}

/// A shared handle to the metrics of one operator.
#[derive(Debug, Clone, Default)]
pub(super) struct Meter(Rc<Cell<OperatorMetrics>>);

impl Meter {
    pub(super) fn update(&self, update: impl FnOnce(&mut OperatorMetrics)) {
        let mut metrics = self.0.get();
        update(&mut metrics);
        self.0.set(metrics);
    }

    /// Reports a watermark, or none before the first and after the last row.
    pub(super) fn set_watermark(&self, watermark: EventTime) {
        self.update(|metrics| {
            metrics.watermark_ms = (watermark > BEGINNING && watermark < END - 1).then_some(watermark)
        });
    }

    /// Adds the time since `started_at` to the busy time.
    pub(super) fn record_busy_time(&self, started_at: Instant) {
        self.update(|metrics| metrics.busy_us += micros(started_at.elapsed()));
    }

    pub(super) fn metrics(&self) -> OperatorMetrics {
        self.0.get()
    }
}

pub(super) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
