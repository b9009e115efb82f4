//! Tests of changelogs that are written to a compacted topic.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use krafka::Record;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use super::broker::{Kafka, wait_for};
use crate::sql_run::start;
use crate::updates::left;

#[test]
fn a_topic_has_the_last_row_of_each_key_and_none_of_those_that_went() {
    let kafka = Kafka::start(&[("sales", 2), ("totals", 3)]);
    let brokers = kafka.broker.bootstrap_servers();
    let script = format!(
        "CREATE SOURCE sales (shop VARCHAR, amount INT) WITH (connector = 'kafka', brokers = '{brokers}', topic = 'sales');
         CREATE SINK totals WITH (connector = 'kafka', brokers = '{brokers}', topic = 'totals', key = 'shop') AS
         SELECT shop, SUM(amount) AS total FROM sales GROUP BY shop HAVING SUM(amount) < 10"
    );
    let plan = sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
    let mut local = Local::new("totals", 2);
    local.settings.epoch = Duration::from_millis(20);
    let handle = Handle::default();
    let job = {
        let handle = handle.clone();
        thread::spawn(move || local.run(move || plan.graph().unwrap(), &handle).unwrap())
    };
    let sale = |shop: &str, amount: i64| Record::new("sales", format!(r#"{{"shop":"{shop}","amount":{amount}}}"#));
    // The table that a consumer builds from the last record of each key.
    let table = || {
        let mut rows = BTreeMap::new();
        for record in kafka.committed("totals") {
            let key = record.key_str().unwrap().to_owned();
            match record.value_str() {
                Some(value) => drop(rows.insert(key, value.to_owned())),
                None => drop(rows.remove(&key)),
            }
        }
        rows.into_values().collect::<Vec<_>>()
    };
    kafka.write([sale("a", 2), sale("b", 5)]);
    let both = [r#"{"shop":"a","total":2}"#, r#"{"shop":"b","total":5}"#];
    wait_for("both shops", || (table() == both).then_some(()));
    kafka.write([sale("a", 3), sale("b", 7)]);
    let one = [r#"{"shop":"a","total":5}"#];
    wait_for("the shop that is left", || (table() == one).then_some(()));
    assert!(kafka.committed("totals").iter().any(|record| record.value.is_none()));
    handle.drain();
    assert_eq!(job.join().unwrap(), Outcome::Finished);
}

#[test]
fn a_row_that_is_deleted_from_a_table_is_taken_out_of_what_was_counted() {
    let kafka = Kafka::start(&[("users", 1)]);
    let brokers = kafka.broker.bootstrap_servers();
    let script = format!(
        "CREATE TABLE users (kafka_key VARCHAR PRIMARY KEY, city VARCHAR)
         WITH (connector = 'kafka', brokers = '{brokers}', topic = 'users');
         CREATE SINK out WITH (connector = 'print') AS SELECT city, COUNT(*) AS users FROM users GROUP BY city"
    );
    let user = |key: &'static str, city: &str| Record::new("users", format!(r#"{{"city":"{city}"}}"#)).key(key);
    let running = start(&script, 2, None);
    kafka.write([user("a", "Graz"), user("b", "Graz")]);
    running.wait_for("out", 1);
    kafka.write([Record::new("users", "").key("b").without_value(), user("c", "Wels")]);
    running.wait_for("users", 4);
    assert_eq!(left(&running.drain()), ["Graz 1", "Wels 1"]);
}
