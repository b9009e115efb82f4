//! The time that requests wait in the master's queues, from its metrics.

use std::collections::BTreeMap;

use anyhow::ensure;
use proffer_tests::Caller;

const HISTOGRAM: &str = "proffer_master_queue_delay_seconds";

/// The totals of each queue. A master of commit 2a75d4a reports none.
#[derive(Default)]
pub(crate) struct QueueDelays(BTreeMap<String, Total>);

#[derive(Clone, Copy, Default)]
struct Total {
    seconds: f64,
    count: f64,
}

impl QueueDelays {
    pub(crate) async fn scrape(caller: &Caller, master: &str) -> anyhow::Result<Self> {
        let (status, text) = caller.http("GET", master, "/metrics", "").await?;
        ensure!(
            status == 200,
            "failed to read the master's metrics: status {status}: {text}"
        );
        let mut delays = QueueDelays::default();
        let samples = text
            .lines()
            .filter_map(|line| line.strip_prefix(HISTOGRAM)?.rsplit_once(' '));
        for (name, value) in samples {
            let queue = name.split('"').nth(1).unwrap_or("all");
            if name.starts_with("_sum") {
                delays.0.entry(queue.to_owned()).or_default().seconds = value.parse()?;
            } else if name.starts_with("_count") {
                delays.0.entry(queue.to_owned()).or_default().count = value.parse()?;
            }
        }
        Ok(delays)
    }

    /// The mean delay in seconds of each queue that was used since an earlier scrape.
    pub(crate) fn means_since(&self, earlier: &Self) -> impl Iterator<Item = (&str, f64)> {
        self.0.iter().filter_map(|(queue, total)| {
            let before = earlier.0.get(queue).copied().unwrap_or_default();
            let count = total.count - before.count;
            (count > 0.0).then(|| (queue.as_str(), (total.seconds - before.seconds) / count))
        })
    }
}
