//! Calls of Kafka's Java clients, which run in one JVM for the life of the cluster (`java/Clients.java`).

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdout, Stdio};

use serde_json::{Value, from_value, json};

use crate::java::{Java, Process};
use crate::{Kafka, wait_for};

/// A record whose key and value are text.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    /// The partition. Without one, the Java producer chooses.
    pub partition: Option<i32>,
    /// The key.
    pub key: Option<String>,
    /// The value, or `None` for a tombstone.
    pub value: Option<String>,
}

impl Record {
    /// Returns a record without a key.
    pub fn new(value: impl Into<String>) -> Record {
        Record {
            value: Some(value.into()),
            ..Record::default()
        }
    }
}

#[derive(Debug)]
pub(crate) struct Clients {
    process: Process,
    answers: BufReader<ChildStdout>,
}

impl Clients {
    pub(crate) fn start(java: &Java, bootstrap: &str, directory: &Path) -> Clients {
        let log = directory.join("clients.log");
        let mut process = java.spawn_with_output(&["Clients", bootstrap], Stdio::piped(), &log);
        let answers = BufReader::new(process.child.stdout.take().unwrap());
        Clients { process, answers }
    }

    fn call(&mut self, call: &Value) -> Result<Value, String> {
        self.process.assert_running();
        let input = self.process.child.stdin.as_mut().unwrap();
        input.write_all(format!("{call}\n").as_bytes()).unwrap();
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        let mut answer: Value = serde_json::from_str(&line).expect("the Java clients answer");
        match answer["error"].as_str() {
            Some(error) => Err(format!("{} failed: {error}", call["call"])),
            None => Ok(answer["ok"].take()),
        }
    }
}

impl Kafka {
    /// Creates a topic, and waits until its partitions have leaders.
    pub fn create_topic(&self, topic: &str, partitions: usize) {
        self.create_topic_with(topic, partitions, &[]);
    }

    /// Creates a topic with settings such as `cleanup.policy`.
    pub fn create_topic_with(&self, topic: &str, partitions: usize, config: &[(&str, &str)]) {
        self.call(&json!({"call": "create_topic", "topic": topic, "number": partitions, "config": object(config)}));
        self.leaders(topic);
    }

    /// Deletes a topic.
    pub fn delete_topic(&self, topic: &str) {
        self.call(&json!({"call": "delete_topic", "topic": topic}));
    }

    /// Raises the number of partitions of a topic.
    pub fn set_partitions(&self, topic: &str, partitions: usize) {
        self.call(&json!({"call": "set_partitions", "topic": topic, "number": partitions}));
        wait_for("new partitions", || {
            (self.leaders(topic).len() == partitions).then_some(())
        });
    }

    /// Deletes the records of a partition before an offset, as retention does.
    pub fn delete_records(&self, topic: &str, partition: i32, before: i64) {
        self.call(&json!({"call": "delete_records", "topic": topic, "number": partition, "before": before}));
    }

    /// Waits until each partition of a topic has a leader, and returns the leaders.
    pub fn leaders(&self, topic: &str) -> Vec<usize> {
        let call = json!({"call": "leaders", "topic": topic});
        wait_for("leaders", || from_value(self.retry(&call)).ok())
    }

    /// Moves the leadership of each partition of a topic to another broker.
    pub fn move_leaders(&self, topic: &str) {
        let before = self.leaders(topic);
        self.retry(&json!({"call": "rotate_replicas", "topic": topic}));
        wait_for("other leaders", || {
            self.retry(&json!({"call": "elect_leaders", "topic": topic}));
            let moved = self.leaders(topic).iter().zip(&before).all(|(new, old)| new != old);
            moved.then_some(())
        });
    }

    /// Sets the feature `transaction.version`: 1 as in Kafka 3, or 2 (KIP-890).
    pub fn set_transaction_version(&self, version: u8) {
        let call = json!({"call": "set_transaction_version", "number": version});
        wait_for("the transaction version", || (self.call(&call) == true).then_some(()));
    }

    /// Returns all transactional ids, each with whether its transaction is open.
    pub fn transactions(&self) -> BTreeMap<String, bool> {
        from_value(self.retry(&json!({"call": "transactions"}))).unwrap()
    }

    /// Returns the transactional ids that have an open transaction.
    pub fn open_transactions(&self) -> Vec<String> {
        let transactions = self.transactions().into_iter();
        transactions.filter_map(|(id, is_open)| is_open.then_some(id)).collect()
    }

    /// Fences all transactional ids. As after their expiry, no commit can be repeated.
    pub fn forget_transactions(&self) {
        self.retry(&json!({"call": "fence_producers"}));
    }

    /// Allows a user an operation such as `READ` on the resources of a type, such as `TOPIC`, that have a prefix.
    pub fn allow(&self, user: &str, operation: &str, resource: &str, prefix: &str) {
        let call =
            json!({"call": "allow", "user": user, "operation": operation, "resource": resource, "prefix": prefix});
        wait_for("the permission", || (self.call(&call) == true).then_some(()));
    }

    /// Returns the committed offsets of a consumer group by `topic/partition`.
    pub fn group_offsets(&self, group: &str) -> BTreeMap<String, i64> {
        from_value(self.retry(&json!({"call": "group_offsets", "group": group}))).unwrap()
    }

    /// Writes records with the Java producer, and returns the partition of each.
    pub fn produce(&self, topic: &str, records: impl IntoIterator<Item = Record>) -> Vec<i32> {
        self.produce_with(topic, records, &[])
    }

    /// Writes records with settings of the producer. With a `transactional.id`, they are one committed transaction.
    pub fn produce_with(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = Record>,
        config: &[(&str, &str)],
    ) -> Vec<i32> {
        from_value(self.call(&produce_call(topic, records, config))).unwrap()
    }

    /// Writes records in a transaction, and aborts it.
    pub fn produce_aborted(&self, topic: &str, records: impl IntoIterator<Item = Record>) {
        let mut call = produce_call(topic, records, &[("transactional.id", "aborted")]);
        call["abort"] = true.into();
        self.call(&call);
    }

    /// Returns all records that the Java consumer reads from a topic with `read_committed`. Waits for the topic to
    /// exist.
    pub fn consume(&self, topic: &str) -> Vec<Record> {
        let records: Vec<(_, _, _)> = from_value(self.retry(&json!({"call": "consume", "topic": topic}))).unwrap();
        let record = |(partition, key, value)| Record { partition, key, value };
        records.into_iter().map(record).collect()
    }

    pub(crate) fn live_brokers(&self) -> Option<usize> {
        from_value(self.try_call(&json!({"call": "brokers"})).ok()?).ok()
    }

    fn try_call(&self, call: &Value) -> Result<Value, String> {
        self.clients.lock().unwrap().call(call)
    }

    fn call(&self, call: &Value) -> Value {
        self.try_call(call).unwrap_or_else(|error| panic!("{error}"))
    }

    /// Repeats an idempotent call until it succeeds.
    fn retry(&self, call: &Value) -> Value {
        let attempt = || self.try_call(call).inspect_err(|error| eprintln!("{error}")).ok();
        wait_for(&call.to_string(), attempt)
    }
}

fn produce_call(topic: &str, records: impl IntoIterator<Item = Record>, config: &[(&str, &str)]) -> Value {
    let fields = |record: Record| json!([record.partition, record.key, record.value]);
    let records: Value = records.into_iter().map(fields).collect();
    json!({"call": "produce", "topic": topic, "records": records, "config": object(config)})
}

fn object(pairs: &[(&str, &str)]) -> Value {
    pairs.iter().copied().collect()
}
