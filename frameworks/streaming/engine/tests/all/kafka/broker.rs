//! An in-process broker with test helpers.

use std::collections::BTreeMap;
use std::time::Duration;

use krafka::testing::FakeBroker;
use krafka::{ConsumerRecord, Record};
use proffer_skip::wait::Wait;
use tokio::runtime::Runtime;

/// A single-broker cluster.
pub(super) struct Kafka {
    pub(super) broker: FakeBroker,
    pub(super) runtime: Runtime,
}

impl Kafka {
    /// Starts it with (topic, partition count) pairs.
    pub(super) fn start(topics: &[(&str, i32)]) -> Kafka {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let broker = runtime.block_on(FakeBroker::start()).unwrap();
        for (topic, partitions) in topics {
            broker.create_topic(topic, *partitions);
        }
        Kafka { broker, runtime }
    }

    /// Connector options for this broker, plus `others`.
    pub(super) fn options(&self, others: &[(&str, &str)]) -> BTreeMap<String, String> {
        options_at(self.broker.bootstrap_servers(), others)
    }

    /// Writes records, and waits until they are stored. Tolerates broker outages.
    pub(super) fn write(&self, records: impl IntoIterator<Item = Record>) {
        let connected = || self.runtime.block_on(self.broker.kafka().connect()).ok();
        let kafka = wait_for("a connection", connected);
        self.runtime.block_on(async {
            let producer = kafka.producer().batch_size(4 << 10).build().await.unwrap();
            for record in records {
                drop(producer.enqueue(record).await.unwrap());
            }
            producer.close().await.unwrap();
        });
    }

    /// The records that a `read_committed` consumer sees.
    pub(super) fn committed(&self, topic: &str) -> Vec<ConsumerRecord> {
        self.broker.committed_records(topic).unwrap()
    }

    /// Returns true if an open transaction blocks the consumers of a topic.
    pub(super) fn is_held_back(&self, topic: &str) -> bool {
        let held_back = |partition| {
            let end = self.broker.next_offset(topic, partition)?;
            Some(self.broker.last_stable_offset(topic, partition)? < end)
        };
        (0..).map_while(held_back).any(|held_back| held_back)
    }
}

/// Connector options for `brokers`, plus `others`.
pub(super) fn options_at(brokers: String, others: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    let mut options: BTreeMap<_, _> = others.iter().map(owned).collect();
    options.insert("connector".to_owned(), "kafka".to_owned());
    options.entry("brokers".to_owned()).or_insert(brokers);
    options
}

/// Polls until `look` returns a value.
#[track_caller]
pub(super) fn wait_for<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    Wait::up_to(Duration::from_secs(120)).every_ms(1).blocking(what, look)
}
