//! The clock that ages offers. It excludes the time that offers and responses spend queued in the master.
//!
//! To measure that time, the master's I/O loop sends *probes* to itself along the same path as a scheduler's response:
//! through the transport's runtime and the request queue. It sends each probe one interval after the previous one
//! arrived. Each probe advances this clock by that interval, however long the probe took. So the clock follows real
//! time on an idle master, and stops while the master is paused or overloaded.

use std::time::Duration;

use crate::state::config::Config;
use crate::state::time::Timestamp;

/// The number of probes per [`AGE_MIN`], or per `contended_offer_timeout` if that is shorter.
const PROBES: u32 = 20;
/// The minimum age at which an offer may be rescinded for a waiting gang. The clock runs for at least this long after
/// each offer.
pub(crate) const AGE_MIN: Duration = Duration::from_secs(1);

/// A clock that advances only while the master keeps up with its inputs.
#[derive(Debug, Default)]
pub(crate) struct OfferClock {
    reading: Duration,
    /// The reading after which all outstanding offers are old enough, so that no more probes are needed.
    needed_until: Duration,
}

impl OfferClock {
    /// Returns the present reading, and keeps the clock running until an offer made now is older than `age`.
    pub(crate) fn start(&mut self, age: Option<Duration>) -> Duration {
        let until = self.reading.saturating_add(age.unwrap_or_default().max(AGE_MIN));
        self.needed_until = self.needed_until.max(until);
        self.reading
    }

    pub(crate) fn reading(&self) -> Duration {
        self.reading
    }

    /// Counts a probe that has arrived.
    pub(crate) fn advance(&mut self, config: &Config) {
        self.reading += interval(config);
    }

    /// Returns the delay before the next probe, if one is needed.
    pub(crate) fn next_probe(&self, config: &Config) -> Option<Duration> {
        (config.probes && self.reading <= self.needed_until).then(|| interval(config))
    }

    /// Returns true if the clock has advanced by more than `age` from the reading `since`. Always true if probes are
    /// disabled, so that only the caller's real-time check counts.
    pub(crate) fn has_passed(&self, config: &Config, since: Duration, age: Duration) -> bool {
        !config.probes || self.reading.saturating_sub(since) > age
    }
}

/// Returns the earliest time at which the clock can advance.
pub(crate) fn next_reading(config: &Config, now: Timestamp) -> Timestamp {
    now.plus(interval(config))
}

fn interval(config: &Config) -> Duration {
    let shortest = config.contended_offer_timeout.unwrap_or(AGE_MIN).min(AGE_MIN);
    (shortest / PROBES).max(Duration::from_millis(1))
}
