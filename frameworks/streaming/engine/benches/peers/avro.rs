//! Avro records from Apache Kafka, counted by key, beside Flink.
//!
//! Both engines read the same topic in the Confluent wire format, with two threads and a snapshot every second. They
//! count in event-time windows, which Flink pre-aggregates, and write CSV files. The broker's time is not counted. Flink
//! is warmed up first, so its figure excludes the start of the JVM and most compilation.

use std::fs;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::thread;

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use proffer_test_kafka::Kafka;

use crate::flink::Flink;
use crate::pattern::lines;

const ROWS: f64 = 4e6;
const KEYS: u64 = 10_000;
const PARTITIONS: usize = 4;
const COLUMNS: &str = "auction BIGINT, bidder BIGINT, price BIGINT, channel VARCHAR, ts TIMESTAMP(3),
    WATERMARK FOR ts AS ts - INTERVAL '4' SECOND";
const QUERY: &str = "SELECT auction, COUNT(*) AS bids FROM TABLE(TUMBLE(TABLE bids, DESCRIPTOR(ts), INTERVAL '1' DAY))
    GROUP BY auction, window_start, window_end";

struct Servers {
    kafka: Kafka,
    registry: String,
}

pub(crate) fn run(scale: f64) {
    let Some(kafka) = Kafka::builder().start() else { return };
    let servers = Servers {
        kafka,
        registry: start_registry(),
    };
    let directory = tempfile::tempdir().unwrap();
    let path = |name: &str| directory.path().join(name);
    let rows = (ROWS * scale) as u64;
    servers.produce("bids", rows);
    let ours = servers.count(&path("ours"), &path("snapshots"));
    let counts = lines(&path("ours"));
    let counted = counts
        .iter()
        .map(|line| line.split_once(',').unwrap().1.parse::<u64>().unwrap());
    assert_eq!(counted.sum::<u64>(), rows);
    let per_million = |seconds: f64| seconds / (rows as f64 / 1e6);
    println!("{rows} records, {KEYS} keys, {PARTITIONS} partitions");
    println!("proffer  {:7.3} CPU s per M records", per_million(ours));
    let (flink, jars) = match Flink::find().and_then(|flink| Ok((flink, servers.flink_jars()?))) {
        Ok(found) => found,
        Err(reason) => return println!("skipped Flink: {reason}"),
    };
    servers.produce("warm-up", rows / 4);
    let scripts = [("warm-up", "warm"), ("bids", "theirs")];
    let scripts = scripts.map(|(topic, output)| servers.flink_script(topic, &path(output)));
    let theirs = flink.run(&scripts, &jars)[1].processor_seconds;
    assert!(counts == lines(&path("theirs")), "Flink has other counts");
    println!("Flink    {:7.3} CPU s per M records", per_million(theirs));
    println!("ratio    {:7.3} (aim: at most 0.1)", ours / theirs);
}

impl Servers {
    fn options(&self, topic: &str) -> String {
        let (brokers, registry) = (self.kafka.bootstrap(), &self.registry);
        format!(
            "connector = 'kafka', brokers = '{brokers}', topic = '{topic}', format = 'avro', registry = '{registry}'"
        )
    }

    fn produce(&self, topic: &str, rows: u64) {
        self.kafka.create_topic(topic, PARTITIONS);
        let script = format!(
            "CREATE SOURCE bids (auction BIGINT, bidder BIGINT, price BIGINT, ts TIMESTAMP)
             WITH (connector = 'generator', kind = 'bids', rows = {rows}, keys = {KEYS});
             CREATE SINK records WITH ({}, key = 'auction', guarantee = 'at-least-once') AS
             SELECT auction, bidder, price, 'channel-' || CAST(bidder % 100 AS VARCHAR) AS channel, ts FROM bids",
            self.options(topic)
        );
        execute(Local::new("produce", 1), &script);
    }

    /// Returns the CPU seconds.
    fn count(&self, output: &Path, store: &Path) -> f64 {
        let script = format!(
            "CREATE SOURCE bids ({COLUMNS}) WITH ({}, end = 'latest');
             CREATE SINK counts WITH (connector = 'files', path = '{}', format = 'csv') AS {QUERY}",
            self.options("bids"),
            output.display()
        );
        let mut local = Local::new("count", 2);
        local.store = Some(store.to_owned());
        let before = crate::processor_seconds();
        execute(local, &script);
        crate::processor_seconds() - before
    }

    fn flink_jars(&self) -> Result<Vec<PathBuf>, String> {
        let jars = fs::read_dir(self.kafka.avro_path().join("flink"));
        let jars = jars.map_err(|_| "its connectors are missing: run tests/kafka/fetch-jars --avro")?;
        Ok(jars.map(|entry| entry.unwrap().path()).collect())
    }

    fn flink_script(&self, topic: &str, output: &Path) -> String {
        format!(
            "CREATE TABLE bids ({COLUMNS}) WITH ('connector' = 'kafka', 'properties.bootstrap.servers' = '{}',
               'topic' = '{topic}', 'scan.startup.mode' = 'earliest-offset', 'scan.bounded.mode' = 'latest-offset',
               'format' = 'avro-confluent', 'avro-confluent.url' = '{}');
             CREATE TABLE counts (auction BIGINT, bids BIGINT)
             WITH ('connector' = 'filesystem', 'path' = '{}', 'format' = 'csv');
             INSERT INTO counts {QUERY};",
            self.kafka.bootstrap(),
            self.registry,
            output.display()
        )
    }
}

fn execute(local: Local, script: &str) {
    let plan = sql::plan(script).unwrap_or_else(|error| panic!("{error}"));
    let outcome = local.run(move || plan.graph().unwrap(), &Handle::default()).unwrap();
    assert_eq!(outcome, Outcome::Finished);
}

/// Starts a registry for one schema, which each engine fetches once. Returns its URL.
fn start_registry() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let schema = OnceLock::new();
    thread::spawn(move || {
        listener
            .incoming()
            .for_each(|stream| respond(&stream.unwrap(), &schema).unwrap())
    });
    url
}

fn respond(mut stream: &TcpStream, schema: &OnceLock<String>) -> io::Result<()> {
    let mut request = BufReader::new(stream);
    let head = request
        .by_ref()
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty());
    let length = head.filter_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
    let length = length.max().unwrap_or(0);
    let body = io::read_to_string(request.take(length))?;
    let stored = schema.get_or_init(|| body);
    let response = if length > 0 { r#"{"id":1}"# } else { stored };
    let head = format!(
        "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: {}",
        response.len()
    );
    stream.write_all(format!("{head}\r\n\r\n{response}").as_bytes())
}
