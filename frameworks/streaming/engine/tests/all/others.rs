//! Against programs of other authors, where these are installed: the mock cluster of librdkafka, and the broker Tansu.
//!
//! `PROFFER_PYTHON` names a Python that has librdkafka. Without it the tests say that they were skipped. `PROFFER_TANSU` names Tansu's program.

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use serde_json::{Value, json};

use crate::sql_run::rows;

/// A server, which does what it is told.
struct Server {
    process: Child,
    orders: Option<ChildStdin>,
    answers: BufReader<ChildStdout>,
    address: String,
}

impl Server {
    /// None where it is not installed.
    fn start(kind: &str) -> Option<Server> {
        let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
            proffer_skip::skip!("PROFFER_PYTHON names no Python with confluent-kafka");
            return None;
        };
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/others.py");
        let mut command = Command::new(python);
        command
            .args([script, kind])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        let mut process = command.spawn().unwrap();
        let mut server = Server {
            orders: process.stdin.take(),
            answers: BufReader::new(process.stdout.take().unwrap()),
            process,
            address: String::new(),
        };
        server.address = server.answer();
        Some(server)
    }

    fn answer(&mut self) -> String {
        let mut line = String::new();
        self.answers.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "the server has ended");
        line.trim().to_owned()
    }

    fn ask(&mut self, order: &Value) -> Value {
        writeln!(self.orders.as_ref().unwrap(), "{order}").unwrap();
        serde_json::from_str(&self.answer()).unwrap()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // It ends with its input.
        self.orders = None;
        let _ = self.process.wait();
    }
}

#[test]
fn topics_of_the_mock_cluster_are_read() {
    check_read("kafka");
}

#[test]
fn rows_are_written_to_the_mock_cluster_with_transactions_and_without() {
    check_written("kafka", "at-least-once");
    check_written("kafka", "exactly-once");
}

#[test]
#[ignore = "Tansu takes minutes to build"]
fn topics_of_tansu_are_read() {
    check_read("tansu");
}

/// It does not offer `EndTxn`.
#[test]
#[ignore = "Tansu takes minutes to build"]
fn rows_are_written_to_tansu_without_transactions() {
    check_written("tansu", "at-least-once");
}

/// A job reads what librdkafka has written.
fn check_read(kind: &str) {
    let Some(mut kafka) = Server::start(kind) else {
        return;
    };
    let written: Vec<Value> = (0..1_000).map(|id| json!({"id": id, "n": id % 7})).collect();
    assert_eq!(kafka.ask(&json!({"topic": "orders", "write": written})), json!(0));
    let source = format!(
        "CREATE TABLE orders (id BIGINT, n BIGINT) WITH ('connector' = 'kafka', 'topic' = 'orders', 'format' = 'json',
           'properties.bootstrap.servers' = '{}', 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset');",
        kafka.address
    );
    let script =
        format!("{source} CREATE SINK sums WITH (connector = 'blackhole') AS SELECT COUNT(*), SUM(n) FROM orders;");
    let sum: i64 = (0..1_000).map(|id| id % 7).sum();
    assert_eq!(rows(&script, 2), [format!("1000 {sum}")]);
}

/// librdkafka reads with `read_committed` what a job has written.
fn check_written(kind: &str, guarantee: &str) {
    let Some(mut kafka) = Server::start(kind) else {
        return;
    };
    // The topic is made by whoever writes to it first.
    let first = json!({"topic": "totals", "write": [{"id": -1}]});
    assert_eq!(kafka.ask(&first), json!(0));
    let script = format!(
        "CREATE SOURCE numbers (id BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 500);
         CREATE SINK totals WITH (connector = 'kafka', brokers = '{}', topic = 'totals', key = 'id', guarantee = '{guarantee}')
         AS SELECT id FROM numbers;",
        kafka.address
    );
    let plan = sql::plan(&script).unwrap();
    let ended = Local::new("others", 2).run(move || plan.graph().unwrap(), &Handle::default());
    assert_eq!(ended.unwrap(), Outcome::Finished);
    let found = kafka.ask(&json!({"topic": "totals", "read": 501}));
    let mut found: Vec<i64> = found
        .as_array()
        .unwrap()
        .iter()
        .map(|row| row["id"].as_i64().unwrap())
        .collect();
    found.sort_unstable();
    assert_eq!(found, (-1..500).collect::<Vec<_>>());
}
