//! The records that a topic accepts. A record that a broker rejects aborts its whole transaction, so a sink with dead
//! letters checks each record before it is sent.

use bytes::Bytes;
use krafka::admin::{ConfigResource, DescribeConfigsOptions};

use super::cluster::{Client, REQUEST_TIMEOUT};

/// Kafka's default of `max.message.bytes`.
const BATCH_BYTES_DEFAULT: usize = 1_048_588;
/// The size of the producer's buffer.
const BATCH_BYTES_MAX: usize = 32 << 20;
/// An upper bound of the headers of a batch and its only record.
const OVERHEAD_BYTES: usize = 128;

#[derive(Debug, Clone, Copy)]
pub(super) struct TopicLimits {
    /// The maximum size of a key and its value.
    pub(super) record_bytes_max: usize,
    is_compacted: bool,
}

impl TopicLimits {
    /// Assumes Kafka's defaults if the brokers refuse to describe the topic.
    pub(super) async fn read(kafka: &Client, topic: &str) -> krafka::Result<TopicLimits> {
        let (admin, resource) = (
            kafka.admin().default_api_timeout(REQUEST_TIMEOUT),
            ConfigResource::topic(topic),
        );
        let described = admin
            .describe_configs([resource.clone()], DescribeConfigsOptions::default())
            .await;
        let entries = match described.and_then(|mut all| all.remove(&resource).unwrap_or(Ok(Vec::new()))) {
            Err(error) if error.is_retriable() => return Err(error),
            entries => entries.unwrap_or_default(),
        };
        let value = |name: &str| entries.iter().find(|entry| entry.name == name)?.value.as_deref();
        let batch_bytes = value("max.message.bytes").and_then(|text| text.parse().ok());
        let batch_bytes = batch_bytes.unwrap_or(BATCH_BYTES_DEFAULT).min(BATCH_BYTES_MAX);
        Ok(TopicLimits {
            // Compression can enlarge a record slightly.
            record_bytes_max: batch_bytes.saturating_sub(OVERHEAD_BYTES + batch_bytes / 1_000),
            is_compacted: value("cleanup.policy").is_some_and(|policy| policy.contains("compact")),
        })
    }

    /// Returns the reason why the topic would reject a record.
    pub(super) fn violation(self, key: Option<&Bytes>, value: Option<&Bytes>) -> Option<String> {
        let limit = self.record_bytes_max;
        if key.map_or(0, Bytes::len) + value.map_or(0, Bytes::len) > limit {
            return Some(format!(
                "the record is larger than the {limit} bytes that max.message.bytes allows"
            ));
        }
        (key.is_none() && self.is_compacted).then(|| "the record has no key, but the topic is compacted".to_owned())
    }
}
