//! Tests of Avro and Protobuf in topics. Records are written and read by the programs in `peer.py`.

mod avro;
mod peek;
mod protobuf;
mod registry;

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

use krafka::Record;
use proffer_stream_engine::connect::{Progress, ReadResult, SourceContext, Waker, open_source};
use proffer_stream_engine::local::{Handle, Local, LocalError, Outcome};
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::sql;
use serde::de::DeserializeOwned;

use super::broker::{Kafka, wait_for};
use crate::memory::texts;

/// A broker, a registry, and the Python process. That process exits when its standard input closes.
pub(super) struct Peers {
    kafka: Kafka,
    registry: String,
    python: Child,
    output: BufReader<ChildStdout>,
}

impl Drop for Peers {
    fn drop(&mut self) {
        let _ = self.python.wait();
    }
}

impl Peers {
    /// Starts the small registry, unless there is the URL of another one.
    pub(super) fn start(registry: Option<&str>) -> Option<Peers> {
        let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
            proffer_skip::skip!("PROFFER_PYTHON names no Python");
            return None;
        };
        let mut command = Command::new(python);
        command.args([
            "-B",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/kafka/schemas/peer.py"),
        ]);
        let mut python = command
            .env("NO_PROXY", "*")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut peers = Peers {
            kafka: Kafka::start(&[]),
            registry: String::new(),
            output: BufReader::new(python.stdout.take().unwrap()),
            python,
        };
        peers.registry = registry.map_or_else(|| peers.eval("serve()"), str::to_owned);
        peers.eval::<()>(&format!("connect({:?})", peers.registry));
        Some(peers)
    }

    fn eval<T: DeserializeOwned>(&mut self, expression: &str) -> T {
        let input = self.python.stdin.as_mut().unwrap();
        writeln!(input, "{}", serde_json::Value::from(expression)).unwrap();
        let mut line = String::new();
        self.output.read_line(&mut line).unwrap();
        serde_json::from_str(&line).unwrap_or_else(|error| panic!("{expression} returned {line:?}: {error}"))
    }

    /// Evaluates an expression that returns records.
    fn records(&mut self, expression: &str) -> Vec<Vec<u8>> {
        let byte = |hex: &str, at: usize| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
        let record = |hex: String| (0..hex.len()).step_by(2).map(|at| byte(&hex, at)).collect();
        self.eval::<Vec<String>>(expression).into_iter().map(record).collect()
    }

    /// Appends values to a topic with one partition.
    fn produce(&self, topic: &str, values: impl IntoIterator<Item = Vec<u8>>) {
        self.produce_keyed(topic, values.into_iter().map(|value| (None, Some(value))));
    }

    fn produce_keyed(&self, topic: &str, records: impl IntoIterator<Item = (Option<Vec<u8>>, Option<Vec<u8>>)>) {
        self.create(topic);
        self.kafka.write(records.into_iter().map(|(key, value)| {
            let empty = || Record::new(topic, "").without_value();
            let record = value.map_or_else(empty, |value| Record::new(topic, value)).partition(0);
            key.into_iter().fold(record, |record, key| record.key(key))
        }));
    }

    fn create(&self, topic: &str) {
        if self.kafka.broker.next_offset(topic, 0).is_none() {
            self.kafka.broker.create_topic(topic, 1);
        }
    }

    /// The committed keys and values of a topic, as Python lists of hexadecimal strings. Tombstones have no entry.
    fn consume(&self, topic: &str) -> (String, String) {
        let records = self.kafka.committed(topic);
        let list = |parts: Vec<&bytes::Bytes>| {
            let parts: Vec<_> = parts.into_iter().map(|part| format!("{part:02x}")).collect();
            format!("{parts:?}")
        };
        let keys = records.iter().filter_map(|record| record.key.as_ref());
        let values = records.iter().filter_map(|record| record.value.as_ref());
        (list(keys.collect()), list(values.collect()))
    }

    /// The options for a topic, without the registry.
    fn bare(&self, topic: &str, format: &str) -> String {
        let brokers = self.kafka.broker.bootstrap_servers();
        format!("connector = 'kafka', brokers = '{brokers}', topic = '{topic}', format = '{format}'")
    }

    fn with(&self, topic: &str, format: &str) -> String {
        format!("{}, registry = '{}'", self.bare(topic, format), self.registry)
    }

    /// Runs a job that copies JSON rows to a sink with these options.
    fn write(&self, topic: &str, columns: &str, rows: &[&str], sink: &str) -> Result<Outcome, LocalError> {
        let input = format!("{topic}-json");
        self.produce(&input, rows.iter().map(|row| row.as_bytes().to_vec()));
        self.create(topic);
        let source = self.bare(&input, "json");
        run(&format!(
            "CREATE SOURCE s ({columns}) WITH ({source}, end = 'latest'); CREATE SINK out WITH ({sink}) AS SELECT * FROM s"
        ))
    }
}

fn run(script: &str) -> Result<Outcome, LocalError> {
    let plan = sql::plan(script).unwrap();
    Local::new("job", 1).run(move || plan.graph().unwrap(), &Handle::default())
}

/// Reads a topic to its end. Returns the rows in order, and the places and reasons of the dead letters.
fn read(columns: &str, options: &str) -> (Vec<String>, Vec<String>) {
    let script = format!("CREATE SOURCE s ({columns}) WITH ({options}, end = 'latest'); SELECT * FROM s");
    let plan = sql::plan_printed(&script).unwrap_or_else(|error| panic!("{error}"));
    let spec = plan.nodes.iter().find_map(|node| match &node.kind {
        Kind::Source(spec) => Some(spec),
        _ => None,
    });
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = open_source(&spec.unwrap().schema, &spec.unwrap().options, &context).unwrap();
    let mut result = ReadResult::default();
    for name in source.discover().unwrap().splits {
        let mut split = source.open(&name, None).unwrap();
        wait_for("the end", || {
            (split.read(100, &mut result).unwrap() == Progress::End).then_some(())
        });
    }
    let rejected = result
        .rejected
        .iter()
        .map(|rejected| format!("{}: {}", rejected.place, rejected.reason));
    (result.batches.iter().flat_map(texts).collect(), rejected.collect())
}

/// Like [`read`], for a topic without dead letters.
fn read_rows(columns: &str, options: &str) -> Vec<String> {
    let (rows, rejected) = read(columns, options);
    assert_eq!(rejected, [""; 0]);
    rows
}

/// Columns of all types, with a row of values and a row of NULLs in JSON.
const COLUMNS: &str = "b BOOLEAN, i INT, l BIGINT, d DOUBLE, n DECIMAL(20, 2), s VARCHAR, y BYTES, ts TIMESTAMP, \
    day DATE, t TIME, a ARRAY<BIGINT>, r ROW<x DOUBLE, inner_row ROW<ts TIMESTAMP>>";
const ROWS: [&str; 2] = [
    r#"{"b":false,"i":-2147483648,"l":9223372036854775807,"d":0.1,"n":-123456789012345678.91,"s":"é\n","y":"AP8=",
        "ts":-1,"day":"1969-12-31","t":"23:59:59.999999","a":[1,-2],"r":{"x":1.5,"inner_row":{"ts":1000}}}"#,
    r#"{"a":[]}"#,
];

/// The checks that need only the standard API, and so run against any registry.
pub(super) fn check_interoperability(peers: &mut Peers) {
    avro::all_types_are_read(peers);
    avro::references_are_resolved(peers);
    avro::confluent_reads_what_a_sink_writes(peers);
    protobuf::all_types_are_read(peers);
    protobuf::confluent_reads_what_a_sink_writes(peers);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn records_pass_between_jobs_and_confluents_serializers() {
    let Some(mut peers) = Peers::start(None) else { return };
    check_interoperability(&mut peers);
}
