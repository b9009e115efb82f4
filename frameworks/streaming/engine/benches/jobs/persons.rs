//! The input and graph of `q8`. Of every four events, one is a new person, and three are auctions by one of the last
//! thousand persons. Both are deduplicated within 10 s windows, and joined on the seller.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, TimestampMillisecondArray};
use proffer_stream_engine::batch::{DataType, EVENT_TIME, SchemaRef};
use proffer_stream_engine::connect::{ConnectError, Discovered, Progress, ReadResult, Source, Split};
use proffer_stream_engine::dataflow::{Body, Edge, EventTimes, Graph, Vertex, rejected_schema};
use proffer_stream_engine::key::hash_number;
use proffer_stream_engine::operators::aggregate::WindowAggregate;
use proffer_stream_engine::operators::join::JoinSpec;
use proffer_stream_engine::operators::join::window::WindowJoin;
use proffer_stream_engine::plan::{JoinKind, Window};

use super::schema;

/// Events per millisecond.
const RATE: u64 = 100;

/// A source of persons, or of auctions with their seller.
#[derive(Debug, Clone)]
struct Table {
    persons: bool,
    events: u64,
    splits: u64,
}

impl Source for Table {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered {
            splits: (0..self.splits).map(|split| split.to_string()).collect(),
            complete: true,
        })
    }

    fn open(&mut self, split: &str, _: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        Ok(Box::new(Rows {
            table: self.clone(),
            next: split.parse().expect("splits are numbers"),
        }))
    }
}

/// A split: every nth group of four events.
#[derive(Debug)]
struct Rows {
    table: Table,
    next: u64,
}

impl Split for Rows {
    fn read(&mut self, rows_max: usize, intake: &mut ReadResult) -> Result<Progress, ConnectError> {
        let Table {
            persons,
            events,
            splits,
        } = self.table;
        let (mut ids, mut times) = (Vec::with_capacity(rows_max), Vec::with_capacity(rows_max));
        while ids.len() + 3 <= rows_max && self.next * 4 < events {
            let person = self.next;
            let time = (person * 4 / RATE) as i64;
            if persons {
                ids.push(person as i64);
            } else {
                let seller = |event: u64| person as i64 - (hash_number(event) % 1_000) as i64;
                ids.extend((person * 4 + 1..person * 4 + 4).map(seller));
            }
            times.resize(ids.len(), time);
            self.next += splits;
        }
        if ids.is_empty() {
            return Ok(Progress::End);
        }
        let columns: Vec<ArrayRef> = vec![
            Arc::new(Int64Array::from(ids)),
            Arc::new(TimestampMillisecondArray::from(times)),
        ];
        intake
            .batches
            .push(RecordBatch::try_new(rows(), columns).expect("they are of this schema"));
        Ok(Progress::More)
    }

    fn position(&self) -> Vec<u8> {
        Vec::new()
    }
}

fn rows() -> SchemaRef {
    schema(&[("id", DataType::Int64), ("ts", EVENT_TIME)])
}

/// Returns the graph and its result vertex.
pub(super) fn graph(events: u64, splits: u64) -> (Graph, usize) {
    let mut graph = Graph::new();
    let distinct = schema(&[
        ("id", DataType::Int64),
        ("window_start", EVENT_TIME),
        ("window_end", EVENT_TIME),
    ]);
    let mut side = |name: &str, persons: bool| {
        let table = Table {
            persons,
            events,
            splits,
        };
        let source = graph.add(Vertex {
            name: name.to_owned(),
            inputs: vec![],
            outputs: vec![rows(), rejected_schema()],
            body: Body::Source {
                open: Box::new(move |_| Ok(Box::new(table))),
                head: vec![],
                event_times: Some(EventTimes {
                    column: 1,
                    delay_ms: 4_000,
                    idle: None,
                }),
                tail: vec![],
            },
        });
        let window = Window::Tumble {
            time: 1,
            size_ms: 10_000,
            offset_ms: 0,
        };
        let aggregate = WindowAggregate::new(&rows(), Arc::clone(&distinct), window, &[0], &[], 0);
        graph.add(Vertex {
            name: format!("distinct {name}"),
            inputs: vec![Edge::by_key(source, [0])],
            outputs: vec![Arc::clone(&distinct), rows()],
            body: Body::Operator {
                operators: vec![Box::new(aggregate)],
            },
        })
    };
    let (persons, auctions) = (side("persons", true), side("auctions", false));
    let fields = [distinct.fields().to_vec(), distinct.fields().to_vec()].concat();
    let pairs = Arc::new(proffer_stream_engine::batch::Schema::new(fields));
    let shape = JoinSpec {
        inputs: [Arc::clone(&distinct), distinct],
        schema: Arc::clone(&pairs),
        keys: [vec![0], vec![0]],
        outer: JoinKind::Inner,
        condition: None,
    };
    let join = graph.add(Vertex {
        name: "join".to_owned(),
        inputs: vec![Edge::by_key(persons, [0]), Edge::by_key(auctions, [0])],
        outputs: vec![pairs],
        body: Body::Operator {
            operators: vec![Box::new(WindowJoin::new(&shape, [(1, 2); 2]))],
        },
    });
    (graph, join)
}
