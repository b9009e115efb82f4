//! The test job and a batch reference for it. It counts and sums bids by auction and 100 ms window of event time, into
//! files that become visible when their epoch commits.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMillisecondType};
use proffer_skip::bids::{bid, totals};
use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, RecordBatch, Schema, SchemaRef};
use proffer_stream_engine::connect::{ConnectError, Sink, SinkContext};
use proffer_stream_engine::dataflow::{Body, Edge, Graph, Vertex};
use proffer_stream_engine::plan::{Aggregate, Function, Kind, Node, Plan, SourceSpec, Watermark, Window};
use serde::{Deserialize, Serialize};

const SPLITS: u64 = 5;
const KEYS: u64 = 37;

/// The job's parameters.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Bids {
    /// The number of bids; unbounded by default.
    pub(crate) rows: Option<u64>,
    /// Bids per second; unlimited by default.
    pub(crate) rate: Option<u64>,
    /// The output directory.
    pub(crate) out: PathBuf,
}

impl Bids {
    pub(crate) fn graph(&self) -> Graph {
        let mut graph = self.plan().graph().unwrap();
        let out = self.out.clone();
        graph.add(Vertex {
            name: "files".to_owned(),
            inputs: vec![Edge::forward(graph.find("window").unwrap())],
            outputs: vec![],
            body: Body::Sink {
                open: Box::new(move |context| Ok(Box::new(Files::open(out, context)?))),
            },
        });
        graph
    }

    fn plan(&self) -> Plan {
        let bids = schema(&[
            ("auction", DataType::Int64),
            ("price", DataType::Int64),
            ("ts", EVENT_TIME),
        ]);
        let mut options: BTreeMap<String, String> = [
            ("connector", "generator".to_owned()),
            ("kind", "bids".to_owned()),
            ("splits", SPLITS.to_string()),
            ("keys", KEYS.to_string()),
        ]
        .map(|(key, value)| (key.to_owned(), value))
        .into();
        options.extend(self.rows.map(|rows| ("rows".to_owned(), rows.to_string())));
        options.extend(self.rate.map(|rate| ("rate".to_owned(), rate.to_string())));
        let source = SourceSpec {
            name: "bid".to_owned(),
            options,
            schema: Arc::clone(&bids),
            used: vec![0, 1, 2],
            computed: vec![],
            watermark: Some(Watermark {
                column: 2,
                delay_ms: 40,
            }),
            primary_key: vec![],
        };
        let aggregate = |function, argument| Aggregate {
            function,
            argument,
            distinct: false,
            filter: None,
            data_type: DataType::Int64,
        };
        let window = Kind::Aggregate {
            window: Window::Tumble {
                time: 2,
                size_ms: 100,
                offset_ms: 0,
            },
            keys: vec![0],
            aggregates: vec![aggregate(Function::Count, None), aggregate(Function::Sum, Some(1))],
            lateness_ms: 0,
            late: false,
        };
        let counts = schema(&[
            ("auction", DataType::Int64),
            ("window_start", EVENT_TIME),
            ("window_end", EVENT_TIME),
            ("bids", DataType::Int64),
            ("sum", DataType::Int64),
        ]);
        let node = |name: &str, inputs, schema, kind| Node {
            name: name.to_owned(),
            inputs,
            schema,
            event_time: Some(2),
            kind,
        };
        Plan {
            nodes: vec![
                node("bid", vec![], bids, Kind::Source(source)),
                node("window", vec![0], counts, window),
            ],
        }
    }
}

fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
    let fields = columns
        .iter()
        .map(|(name, kind)| Field::new(*name, kind.clone(), false));
    Arc::new(Schema::new(fields.collect::<Vec<_>>()))
}

/// The expected output for `rows` bids, sorted.
pub(crate) fn expected(rows: u64) -> Vec<String> {
    expected_by(100, rows)
}

/// Like [`expected`], with another window size in milliseconds.
pub(crate) fn expected_by(size: u64, rows: u64) -> Vec<String> {
    let bids = (0..rows).map(|number| bid(KEYS, SPLITS, number));
    totals(bids, size, |auction, start, count, sum| {
        format!("{auction} {start} {count} {sum}")
    })
}

/// The committed rows, sorted.
pub(crate) fn rows(out: &Path) -> Vec<String> {
    let Ok(files) = fs::read_dir(out.join("seen")) else {
        return Vec::new();
    };
    let texts = files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap());
    let mut rows: Vec<String> = texts
        .flat_map(|text| text.lines().map(str::to_owned).collect::<Vec<_>>())
        .collect();
    rows.sort();
    rows
}

/// A SQL script that counts bids by auction and second into CSV files.
pub(crate) fn sql(rows: u64, out: &Path) -> String {
    let out = out.display();
    format!(
        "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND)
         WITH (connector = 'generator', kind = 'bids', splits = {SPLITS}, keys = {KEYS}, rows = {rows});
         CREATE SINK totals WITH (connector = 'files', path = '{out}', format = 'csv') AS
         SELECT auction, window_start, COUNT(*) AS bids, SUM(price) AS total
         FROM TUMBLE(bid, ts, INTERVAL '1' SECOND) GROUP BY auction, window_start, window_end;"
    )
}

/// The rows of complete CSV files, sorted.
pub(crate) fn csv_rows(out: &Path) -> Vec<String> {
    let names = fs::read_dir(out).unwrap().map(|file| file.unwrap().path());
    let whole = names.filter(|path| path.extension().is_some_and(|kind| kind == "csv"));
    let text: String = whole.map(|path| fs::read_to_string(path).unwrap()).collect();
    let mut rows: Vec<String> = text.lines().map(|line| line.replace(',', " ")).collect();
    rows.sort();
    rows
}

/// The total of the rows' bid counts.
pub(crate) fn bids(rows: &[String]) -> u64 {
    let counts = rows.iter().map(|row| row.split(' ').nth(2).unwrap());
    counts.map(|count| count.parse::<u64>().unwrap()).sum()
}

#[derive(Debug)]
struct Files {
    out: PathBuf,
    name: String,
    rows: String,
}

impl Files {
    fn open(out: PathBuf, context: &SinkContext) -> Result<Files, ConnectError> {
        for directory in ["staged", "seen"] {
            let made = fs::create_dir_all(out.join(directory));
            made.map_err(|error| ConnectError::permanent("cannot make a directory", error))?;
        }
        Ok(Files {
            out,
            name: format!("{}-{}", context.attempt, context.index),
            rows: String::new(),
        })
    }
}

impl Sink for Files {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        while self.out.join("hang").exists() {
            std::thread::sleep(std::time::Duration::from_millis(10));
        }
        let number = |column: usize| batch.column(column).as_primitive::<Int64Type>().values();
        let start = batch.column(1).as_primitive::<TimestampMillisecondType>().values();
        for row in 0..batch.num_rows() {
            let (auction, count, sum) = (number(0)[row], number(3)[row], number(4)[row]);
            self.rows.push_str(&format!("{auction} {} {count} {sum}\n", start[row]));
        }
        Ok(())
    }

    fn prepare(&mut self, epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        if self.rows.is_empty() {
            return Ok(None);
        }
        let name = format!("{epoch}-{}", self.name);
        fs::write(self.out.join("staged").join(&name), std::mem::take(&mut self.rows))
            .map_err(|error| ConnectError::retriable("cannot stage a file", error))?;
        Ok(Some(name.into_bytes()))
    }

    fn commit(&mut self, handle: &[u8]) -> Result<(), ConnectError> {
        let name = std::str::from_utf8(handle).unwrap();
        let seen = self.out.join("seen").join(name);
        match fs::rename(self.out.join("staged").join(name), &seen) {
            Err(error) if error.kind() == io::ErrorKind::NotFound && seen.exists() => Ok(()),
            renamed => renamed.map_err(|error| ConnectError::retriable("cannot show a file", error)),
        }
    }
}
