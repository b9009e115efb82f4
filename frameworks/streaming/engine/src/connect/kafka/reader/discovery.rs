//! Partition discovery of the Kafka consumer: added, deleted and recreated partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use krafka::admin::{DescribeTopicsOptions, ListTopicsOptions};
use proffer_errors::with_causes;
use tokio::time::Instant;

use super::queues::{FetchError, FinalDiscovery, Listing};
use super::{
    RECREATED, Reader, Topics, deleted_message, parse_split, recreated_message, restart_from_earliest, split_name,
};
use crate::connect::ConnectError;
use crate::connect::kafka::cluster::{classify_error, is_unknown_topic};

/// The pause between discoveries for which the watermark waits: the minimum, and a multiple of a discovery's duration.
const PAUSE_MIN: Duration = Duration::from_millis(200);
const PAUSE_FACTOR: u32 = 10;

impl Reader {
    pub(super) async fn discover_if_due(&mut self) {
        let now = Instant::now();
        let is_final = self.shared.state().final_discovery == FinalDiscovery::Requested;
        let is_awaited = now >= self.discover_early_at && std::mem::take(&mut self.shared.state().is_listing_awaited);
        if !is_final && !is_awaited && now < self.discover_at {
            return;
        }

        let discovered = self.discover().await;
        self.discover_at = Instant::now() + self.settings.discovery_interval;
        self.discover_early_at = Instant::now() + PAUSE_MIN.max(now.elapsed() * PAUSE_FACTOR);
        let state = &mut *self.shared.state();
        if is_final && discovered.is_ok() {
            state.final_discovery = FinalDiscovery::Done;
        }
        state.listing.error = discovered.err().map(|error| with_causes(&error));
    }

    /// Returns the splits whose topic was recreated, which invalidates their offsets.
    pub(super) async fn find_recreated(&mut self) -> BTreeSet<String> {
        let (mut splits, mut topics) = (BTreeSet::new(), BTreeSet::new());
        for (split, queue) in &self.shared.state().queues {
            if let (Some((topic, _)), Some(position)) = (parse_split(split), &queue.position)
                && !self.connection.is_current_topic(topic, position)
            {
                splits.insert(split.clone());
                topics.extend((!queue.paused).then(|| topic.to_owned()));
            }
        }
        if !topics.is_empty() {
            // Either the consumer's metadata or the last discovery is stale.
            self.refresh_metadata(&topics).await;
            self.discover_at = Instant::now();
        }
        splits
    }

    /// Discovers the current partitions.
    pub(super) async fn discover(&mut self) -> Result<(), ConnectError> {
        let started_at = std::time::Instant::now();
        let topics = match &self.settings.topics {
            Topics::Named(names) => names.clone(),
            Topics::Matching(_) => {
                let names = self.connection.admin.list_topics(ListTopicsOptions::default()).await;
                let mut names = names.map_err(|error| classify_error("failed to list Kafka topics", error))?;
                names.retain(|name| self.settings.topics.contains(name));
                names
            }
        };
        let mut missing = Vec::new();
        let mut topic_ids = BTreeMap::new();
        if !topics.is_empty() {
            let described = self
                .connection
                .admin
                .describe_topics(&topics, DescribeTopicsOptions::default())
                .await;
            for (topic, described) in
                described.map_err(|error| classify_error("failed to describe Kafka topics", error))?
            {
                match described {
                    Ok(described) => {
                        for part in &described.partitions {
                            topic_ids.insert(split_name(&topic, part.partition), described.topic_id);
                        }
                    }
                    Err(error) if is_unknown_topic(&error) => missing.push(topic),
                    Err(error) => return Err(classify_error(format!("failed to describe Kafka topic {topic}"), error)),
                }
            }
        }

        let brokers = self.settings.cluster.brokers();
        let missing = missing
            .iter()
            .min()
            .filter(|_| matches!(self.settings.topics, Topics::Named(_)));
        self.shared.state().listing = Listing {
            splits: topic_ids.keys().cloned().collect(),
            missing: missing.map(|topic| format!("topic {topic} does not exist in Kafka at {brokers}")),
            started_at: Some(started_at),
            error: None,
        };
        self.topic_ids = topic_ids;
        self.check_topics();
        Ok(())
    }

    /// Checks each open partition against the last discovery, for deleted and recreated topics.
    fn check_topics(&mut self) {
        let state = &mut *self.shared.state();
        state.open_requests.append(&mut self.failed_opens);
        for (split, queue) in &mut state.queues {
            let Some(position) = queue.position.filter(|_| !queue.has_vanished) else {
                continue;
            };
            queue.topic_error = match self.topic_ids.get(split) {
                Some(id) if position.belongs_to(id) => None,
                Some(_) if self.settings.skip_lost => {
                    queue.position = None;
                    queue.end_reported_at = None;
                    state.open_requests.push(restart_from_earliest(split, None, RECREATED));
                    None
                }
                Some(_) => Some(FetchError::Permanent(recreated_message(split))),
                None if self.settings.skip_lost => {
                    queue.has_vanished = true;
                    None
                }
                None => Some(FetchError::Permanent(deleted_message(split))),
            };
        }
        self.shared.waker.wake();
    }
}
