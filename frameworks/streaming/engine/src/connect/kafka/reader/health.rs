//! Health checks of the Kafka consumer: detection of partitions that do not respond, and of slow links.
//!
//! The client library only logs a failed fetch, and keeps using a dead partition leader until its metadata expires.
//! Brokers omit partitions without new records from their responses. So neither an idle partition nor an unreachable
//! one gets a response: both are *silent*. A *probe*, a request for the partition's end offset, distinguishes them.

use std::collections::BTreeSet;
use std::time::Duration;

use krafka::__private::kafka_metadata;
use krafka::KrafkaError;
use tokio::time::{Instant, timeout};

use super::queues::OpenRequest;
use super::{Connection, LATEST, Reader, Start, parse_split};
use crate::connect::kafka::cluster::REQUEST_TIMEOUT;

/// How long a partition may be silent before its end offset is requested.
pub(super) const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const REQUEST_TIMEOUT_MAX: Duration = Duration::from_secs(640);
/// A raised request timeout is reset when fetches have been quick for this long.
const RESET_AFTER: Duration = Duration::from_secs(600);

impl Reader {
    /// Requests the end offsets of silent partitions, and refreshes the metadata where that fails.
    pub(super) async fn probe(&mut self) {
        if Instant::now() < self.next_probe_at {
            return;
        }
        let silent: Vec<String> = {
            let state = self.shared.state();
            let silent = state.queues.iter().filter(|(_, queue)| queue.is_silent(PROBE_INTERVAL));
            silent.map(|(split, _)| split.clone()).collect()
        };
        if silent.is_empty() {
            return;
        }
        let ends = self.connection.offsets(&silent, LATEST).await;
        let mut failed_topics = BTreeSet::new();
        for (split, end) in ends {
            let state = &mut *self.shared.state();
            let Some(queue) = state.queues.get_mut(&split) else {
                continue;
            };
            match (end, queue.position) {
                (Ok(end), Some(position)) if end <= position.next => queue.record_lag(position.next, 0),
                (Ok(_), _) => queue.probe_error = None,
                (Err(error), _) => {
                    queue.probe_error = Some(error.to_string());
                    failed_topics.extend(parse_split(&split).map(|(topic, _)| topic.to_owned()));
                }
            }
        }
        if !failed_topics.is_empty() {
            self.refresh_metadata(&failed_topics).await;
        }
        self.next_probe_at = Instant::now() + PROBE_INTERVAL / 2;
    }

    pub(super) async fn refresh_metadata(&self, topics: &BTreeSet<String>) {
        let topics: Vec<&str> = topics.iter().map(String::as_str).collect();
        let refresh = kafka_metadata(&self.connection.client).force_refresh(Some(&topics));
        let refreshed = timeout(REQUEST_TIMEOUT, refresh).await;
        if let Err(error) = refreshed.unwrap_or_else(|_| Err(KrafkaError::timeout("Metadata"))) {
            tracing::debug!(%error, "failed to refresh Kafka metadata");
        }
    }

    /// Doubles the request timeout after a fetch timed out, if the brokers are reachable.
    ///
    /// The client library limits the total duration of a request, not its idle time. With a fixed timeout, a large
    /// response could never arrive in time over a slow link.
    pub(super) async fn adapt_timeout(&mut self, fetch_time: Duration) {
        let current = self.connection.request_timeout;
        if fetch_time >= REQUEST_TIMEOUT / 2 {
            self.slow_fetch_at = Instant::now();
        }
        let new_timeout = match () {
            () if fetch_time >= current => (current * 2).min(REQUEST_TIMEOUT_MAX),
            () if self.slow_fetch_at.elapsed() >= RESET_AFTER => REQUEST_TIMEOUT,
            () => current,
        };
        if new_timeout == current {
            return;
        }
        self.slow_fetch_at = Instant::now();
        let Ok(connection) = Connection::open(&self.settings, new_timeout).await else {
            return;
        };
        tracing::info!(timeout = ?new_timeout, "changed the Kafka request timeout");
        std::mem::replace(&mut self.connection, connection).close().await;
        self.assigned.clear();
        let state = &mut *self.shared.state();
        for (split, queue) in &mut state.queues {
            queue.paused = false;
            if queue.position.is_some()
                && !queue.has_vanished
                && !state.open_requests.iter().any(|request| request.split == *split)
            {
                state.open_requests.push(OpenRequest {
                    split: split.clone(),
                    end: queue.position.and_then(|position| position.end),
                    position: queue.position.take(),
                    start: Start::Earliest,
                });
            }
        }
    }
}
