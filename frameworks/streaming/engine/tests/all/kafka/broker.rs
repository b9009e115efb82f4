//! A broker, and what the tests do to it.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use krafka::testing::FakeBroker;
use krafka::{ConsumerRecord, Record};
use tokio::runtime::Runtime;

/// A Kafka of one broker.
pub(super) struct Kafka {
    pub(super) broker: FakeBroker,
    pub(super) runtime: Runtime,
}

impl Kafka {
    /// With topics, each of so many partitions.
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

    /// The options of a source or a sink here, and others.
    pub(super) fn options(&self, others: &[(&str, &str)]) -> BTreeMap<String, String> {
        options_at(self.broker.bootstrap_servers(), others)
    }

    /// Writes records, and waits until they are there. The broker may be away meanwhile.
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

    /// What a reader of committed records sees of a topic.
    pub(super) fn committed(&self, topic: &str) -> Vec<ConsumerRecord> {
        self.broker.committed_records(topic).unwrap()
    }

    /// Whether a transaction is open that holds back the readers of a topic.
    pub(super) fn is_held_back(&self, topic: &str) -> bool {
        let held_back = |partition| {
            let end = self.broker.next_offset(topic, partition)?;
            Some(self.broker.last_stable_offset(topic, partition)? < end)
        };
        (0..).map_while(held_back).any(|held_back| held_back)
    }
}

/// The options of a source or a sink at some brokers, and others.
pub(super) fn options_at(brokers: String, others: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    let mut options: BTreeMap<_, _> = others.iter().map(owned).collect();
    options.insert("connector".to_owned(), "kafka".to_owned());
    options.entry("brokers".to_owned()).or_insert(brokers);
    options
}

/// Waits until something is there.
pub(super) fn wait_for<T>(what: &str, mut look: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(120);
    loop {
        if let Some(found) = look() {
            return found;
        }
        assert!(Instant::now() < deadline, "{what} did not come");
        thread::yield_now();
        thread::park_timeout(Duration::from_millis(1));
    }
}
