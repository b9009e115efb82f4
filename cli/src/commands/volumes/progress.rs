//! The progress bar of a transfer, on standard error if that is a terminal.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

use proffer_units::format_bytes;

const BAR_WIDTH: u64 = 24;
const DRAW_INTERVAL: Duration = Duration::from_millis(100);
/// Returns to the start of the line, and erases it.
const CLEAR_LINE: &str = "\r\x1b[K";

/// A line that is erased when it is dropped.
pub(super) struct Progress {
    total: Option<u64>,
    bytes: u64,
    started_at: Instant,
    /// `None` without a terminal.
    next_draw: Option<Instant>,
}

impl Progress {
    pub(super) fn new(total: Option<u64>) -> Self {
        let mut progress = Self {
            total,
            bytes: 0,
            started_at: Instant::now(),
            next_draw: io::stderr().is_terminal().then(Instant::now),
        };
        progress.advance(0);
        progress
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn advance(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let now = Instant::now();
        if self
            .next_draw
            .is_some_and(|due| now >= due || Some(self.bytes) == self.total)
        {
            self.next_draw = Some(now + DRAW_INTERVAL);
            let line = line(self.bytes, self.total, now - self.started_at);
            let _ = write!(io::stderr(), "{CLEAR_LINE}{line}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.next_draw.is_some() {
            let _ = write!(io::stderr(), "{CLEAR_LINE}");
        }
    }
}

fn line(bytes: u64, total: Option<u64>, elapsed: Duration) -> String {
    let rate = format_bytes((bytes as f64 / elapsed.max(DRAW_INTERVAL).as_secs_f64()) as u64);
    let Some(total) = total.filter(|total| *total >= bytes.max(1)) else {
        return format!("{}, {rate}/s", format_bytes(bytes));
    };
    let (bar, width) = ("#".repeat((bytes * BAR_WIDTH / total) as usize), BAR_WIDTH as usize);
    let percent = bytes * 100 / total;
    format!("[{bar:<width$}] {percent:>3}% of {}, {rate}/s", format_bytes(total))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_needs_a_total() {
        let line = |total| line(2 << 20, total, Duration::from_secs(2));
        let (rate, total) = (format_bytes(1 << 20), format_bytes(8 << 20));
        assert_eq!(
            line(Some(8 << 20)),
            format!("[######{:18}]  25% of {total}, {rate}/s", "")
        );
        assert_eq!(line(None), format!("{}, {rate}/s", format_bytes(2 << 20)));
        assert_eq!(line(Some(0)), line(None));
    }
}
