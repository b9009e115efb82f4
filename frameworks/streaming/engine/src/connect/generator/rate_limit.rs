//! Rate limiting for the generator.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use crate::connect::Waker;

/// The interval at which the worker is woken.
const TICK: Duration = Duration::from_micros(500);

/// Computes how many rows one partition (split) of the generator should have produced by now.
#[derive(Debug)]
pub(super) struct RateLimiter {
    start: Instant,
    first_row: u64,
    per_second: f64,
}

impl RateLimiter {
    /// Starts now, at row `first_row` of the split.
    pub(super) fn new(per_second: f64, first_row: u64) -> RateLimiter {
        RateLimiter {
            start: Instant::now(),
            first_row,
            per_second,
        }
    }

    /// The total number of rows that the split should have produced by now.
    pub(super) fn rows_due(&self) -> u64 {
        let due = self.start.elapsed().as_secs_f64() * self.per_second;
        self.first_row.saturating_add(due as u64)
    }
}

/// Wakes a worker at every tick, until it is dropped.
#[derive(Debug)]
pub(super) struct Ticker {
    stopped: Arc<AtomicBool>,
}

impl Ticker {
    pub(super) fn start(waker: Waker) -> Ticker {
        let stopped = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&stopped);
        let tick = move || {
            while !stop_flag.load(Ordering::Relaxed) {
                std::thread::sleep(TICK);
                waker.wake();
            }
        };
        // Without the thread, the worker still polls every 20 ms.
        if let Err(error) = std::thread::Builder::new().name("generator".into()).spawn(tick) {
            tracing::warn!(error = %error, "failed to start the ticker thread of a generator");
        }
        Ticker { stopped }
    }
}

impl Drop for Ticker {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::Relaxed);
    }
}
