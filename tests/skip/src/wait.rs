//! Polling for a condition with a timeout.

use std::time::{Duration, Instant};

const PAUSE_MAX: Duration = Duration::from_millis(250);

/// The timeout of a wait, and the interval between its polls.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    timeout: Duration,
    interval: Duration,
}

/// The result of one poll: a `bool`, an `Option`, or a `Result` whose error describes the current state.
pub trait Polled {
    type Value;

    /// Returns the awaited value, or else the state that a timeout reports.
    fn ready(self) -> Result<Self::Value, String>;
}

impl Wait {
    /// A wait that polls every 5 ms.
    pub const fn up_to(timeout: Duration) -> Wait {
        let interval = Duration::from_millis(5);
        Wait { timeout, interval }
    }

    /// Sets the interval between polls.
    pub const fn every_ms(self, interval_ms: u64) -> Wait {
        let interval = Duration::from_millis(interval_ms);
        Wait { interval, ..self }
    }

    /// Blocks until `poll` is ready. Unparking the thread triggers the next poll early.
    ///
    /// # Panics
    /// On timeout, with the last state.
    #[track_caller]
    pub fn blocking<P: Polled>(self, what: &str, mut poll: impl FnMut() -> P) -> P::Value {
        let deadline = Instant::now() + self.timeout;
        loop {
            let started = Instant::now();
            match poll().ready() {
                Ok(value) => return value,
                Err(state) => assert!(Instant::now() < deadline, "{}", self.timed_out(what, &state)),
            }
            std::thread::park_timeout(self.pause(started));
        }
    }

    /// Waits until `poll` is ready, and fails as soon as it fails. A timeout cancels a running poll, and reports the
    /// last state.
    #[cfg(feature = "async")]
    pub async fn until<P: Polled>(
        self,
        what: &str,
        mut poll: impl AsyncFnMut() -> anyhow::Result<P>,
    ) -> anyhow::Result<P::Value> {
        let mut last = String::new();
        let polling = async {
            loop {
                let started = Instant::now();
                match poll().await?.ready() {
                    Ok(value) => return anyhow::Ok(value),
                    Err(state) => last = state,
                }
                tokio::time::sleep(self.pause(started)).await;
            }
        };
        let result = tokio::time::timeout(self.timeout, polling).await;
        result.map_err(|_| anyhow::Error::msg(self.timed_out(what, &last)))?
    }

    /// The pause after a poll. A costly poll, such as a command, leaves most of the CPU to the processes that it waits for.
    fn pause(self, started: Instant) -> Duration {
        (2 * started.elapsed()).min(PAUSE_MAX).max(self.interval)
    }

    fn timed_out(self, what: &str, state: &str) -> String {
        let separator = if state.is_empty() { "" } else { "; last seen: " };
        format!(
            "timed out after {:?} waiting for: {what}{separator}{state}",
            self.timeout
        )
    }
}

impl Polled for bool {
    type Value = ();

    fn ready(self) -> Result<(), String> {
        self.then_some(()).ready()
    }
}

impl<T> Polled for Option<T> {
    type Value = T;

    fn ready(self) -> Result<T, String> {
        self.ok_or_else(String::new)
    }
}

impl<T> Polled for Result<T, String> {
    type Value = T;

    fn ready(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "waiting for: three rows; last seen: two rows")]
    fn a_timeout_reports_the_last_state() {
        Wait::up_to(Duration::ZERO).blocking("three rows", || Err::<(), _>("two rows".to_owned()));
    }
}
