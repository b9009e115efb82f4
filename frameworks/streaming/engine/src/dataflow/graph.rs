//! The operators of a job and the edges between them, the same on every worker.

use std::collections::{HashMap, HashSet};
use std::fmt;
use std::time::Duration;

use super::watermark::Trigger;
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{ConnectError, Sink, SinkContext, Source, SourceContext};
use crate::operator::{Fault, Operator, Output};

/// Where the rows of an edge go.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// They stay on their worker.
    Here,
    /// To the owner of their key, which these columns make. Without columns all rows have the same owner.
    ByKey(Vec<usize>),
}

/// An edge into a vertex.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edge {
    /// The vertex whose rows these are.
    pub from: usize,
    /// Which of its outputs.
    pub port: usize,
    /// Where the rows go.
    pub route: Route,
}

impl Edge {
    /// The rows of a vertex's main output, on their worker.
    pub fn here(from: usize) -> Edge {
        Edge {
            from,
            port: 0,
            route: Route::Here,
        }
    }

    /// The rows of a vertex's main output, at the owners of their keys.
    pub fn by_key(from: usize, columns: impl Into<Vec<usize>>) -> Edge {
        Edge {
            from,
            port: 0,
            route: Route::ByKey(columns.into()),
        }
    }
}

/// Where event time is in the rows of a source, and how far they may be out of order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventTimes {
    /// The column, of the type [`crate::batch::EVENT_TIME`].
    pub column: usize,
    /// How much earlier than the latest row of its split a row may be without being late, in milliseconds.
    pub delay_ms: i64,
    /// After how long without rows a split holds back nothing any more; never, where there is none.
    pub idle: Option<Duration>,
}

/// Opens a source on a worker.
pub type OpenSource = Box<dyn FnOnce(&SourceContext) -> Result<Box<dyn Source>, ConnectError>>;
/// Opens a sink on a worker.
pub type OpenSink = Box<dyn FnOnce(&SinkContext) -> Result<Box<dyn Sink>, ConnectError>>;

/// What a vertex does.
pub enum Body {
    /// Reads rows. Its output 1 has what could not be read, as rows of [`super::rejected_schema`].
    Source {
        /// Opens the source.
        open: OpenSource,
        /// What is done to its rows before their event time is looked at: operators without state. What they give out at
        /// output 1 is rejected, too.
        head: Vec<Box<dyn Operator>>,
        /// Where event time is, in the rows behind `head`.
        event_times: Option<EventTimes>,
        /// What is done to its rows then: operators without state.
        tail: Vec<Box<dyn Operator>>,
    },
    /// Computes.
    Operator {
        /// The operator, or, where another one comes first, those behind it have no state and see its main output.
        operators: Vec<Box<dyn Operator>>,
    },
    /// Writes rows.
    Sink {
        /// Opens the sink.
        open: OpenSink,
    },
}

impl fmt::Debug for Body {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Body::Source { head, tail, .. } => f.debug_tuple("Source").field(head).field(tail).finish(),
            Body::Operator { operators } => f.debug_tuple("Operator").field(operators).finish(),
            Body::Sink { .. } => f.write_str("Sink"),
        }
    }
}

/// An operator, a source or a sink, with what flows into it and out of it.
#[derive(Debug)]
pub struct Vertex {
    /// Its name, by which its state is found again: unique within the job.
    pub name: String,
    /// Where its rows come from; each edge is a port.
    pub inputs: Vec<Edge>,
    /// The schemas of its outputs.
    pub outputs: Vec<SchemaRef>,
    /// What it does.
    pub body: Body,
}

/// A whole job.
#[derive(Debug, Default)]
pub struct Graph {
    pub(crate) vertices: Vec<Vertex>,
    pub(crate) timeless: HashSet<String>,
    pub(crate) look_ups: HashSet<String>,
    /// What waits for the watermark of each source. One without an entry has [`Trigger::ANY`].
    pub(crate) triggers: HashMap<String, Vec<Trigger>>,
}

impl Graph {
    /// A graph with nothing in it.
    pub fn new() -> Graph {
        Graph::default()
    }

    /// Adds a vertex, whose inputs are there already, and returns its number.
    ///
    /// # Panics
    /// If there is a vertex of that name, or an edge comes from nowhere: both are mistakes of whoever plans.
    pub fn add(&mut self, vertex: Vertex) -> usize {
        assert!(
            self.vertices.iter().all(|other| other.name != vertex.name),
            "there is a vertex {} already",
            vertex.name
        );
        for edge in &vertex.inputs {
            let outputs = self.vertices.get(edge.from).map_or(0, |from| from.outputs.len());
            assert!(edge.port < outputs, "{}: an edge comes from nowhere", vertex.name);
        }
        self.vertices.push(vertex);
        self.vertices.len() - 1
    }

    /// Makes the rows of a source hold up no watermark, though they have no event time: those of a table, which the stream that
    /// it is joined with does not wait for.
    pub fn hold_up_nothing(&mut self, source: &str) {
        self.timeless.insert(source.to_owned());
    }

    /// Makes the second input of a vertex a table: the sources of the first one begin when all was read that the table had when
    /// the job began. A source that flows into both inputs does not wait.
    pub fn look_up(&mut self, vertex: &str) {
        self.look_ups.insert(vertex.to_owned());
    }

    /// The number of a vertex.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.vertices.iter().position(|vertex| vertex.name == name)
    }

    /// The names of the vertices whose rows each vertex reads, in the order of the vertices.
    pub fn inputs(&self) -> Vec<Vec<String>> {
        let from = |edge: &Edge| self.vertices[edge.from].name.clone();
        let of = |vertex: &Vertex| vertex.inputs.iter().map(from).collect();
        self.vertices.iter().map(of).collect()
    }

    /// The names of all vertices.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.vertices.iter().map(|vertex| &*vertex.name)
    }
}

/// Passes batches through operators without state.
pub(super) fn pass(operators: &mut [Box<dyn Operator>], batch: RecordBatch, output: &mut Output) -> Result<(), Fault> {
    let Some((first, rest)) = operators.split_first_mut() else {
        output.give(batch);
        return Ok(());
    };
    let mut between = Output::default();
    first.batch(0, batch, &mut between)?;
    for (port, batch) in between.drain() {
        if port == 0 {
            pass(rest, batch, output)?;
        } else {
            output.give_at(port, batch);
        }
    }
    Ok(())
}
