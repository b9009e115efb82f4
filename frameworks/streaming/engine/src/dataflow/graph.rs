//! The job graph, which is identical on every worker. Its vertices are sources, chains of operators, and sinks.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use super::migration::{Layouts, Migration, Resume};
use super::readiness::Readiness;
use super::watermark::Trigger;
use crate::batch::{RecordBatch, SchemaRef};
use crate::changes;
use crate::connect::{ConnectError, Sink, SinkContext, Source, SourceContext};
use crate::operators::{Operator, OperatorError, Output};
use crate::plan::Plan;

/// The partitioning of an edge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Route {
    /// Forward: rows stay on their worker.
    Here,
    /// Hash exchange: each row goes to the worker that owns the key in these columns. Without columns, all rows go to
    /// one worker.
    ByKey(Vec<usize>),
}

/// An edge into a vertex.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edge {
    /// The index of the upstream vertex.
    pub from: usize,
    /// The output port of the upstream vertex.
    pub port: usize,
    /// The partitioning.
    pub route: Route,
}

impl Edge {
    /// A forward edge from the main output of a vertex.
    pub fn forward(from: usize) -> Edge {
        Edge {
            from,
            port: 0,
            route: Route::Here,
        }
    }

    /// A hash exchange from the main output of a vertex.
    pub fn by_key(from: usize, columns: impl Into<Vec<usize>>) -> Edge {
        Edge {
            from,
            port: 0,
            route: Route::ByKey(columns.into()),
        }
    }
}

/// The watermark strategy of a source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EventTimes {
    /// The event-time column, of type [`crate::batch::EVENT_TIME`] or [`crate::batch::TIMESTAMP_MICROS`].
    pub column: usize,
    /// The allowed out-of-orderness within a split (one file or partition of the source), in milliseconds.
    pub delay_ms: i64,
    /// The idle timeout, after which a split without rows no longer holds back the watermark.
    pub idle: Option<Duration>,
}

/// Opens a source on a worker.
pub type OpenSource = Box<dyn FnOnce(&SourceContext) -> Result<Box<dyn Source>, ConnectError>>;
/// Opens a sink on a worker.
pub type OpenSink = Box<dyn FnOnce(&SinkContext) -> Result<Box<dyn Sink>, ConnectError>>;

/// The kind of a vertex.
pub enum Body {
    /// A source. Its output 0 carries rows. Its output 1 carries the records that failed to decode (dead letters), as
    /// rows of [`super::rejected_schema`].
    Source {
        /// Opens the source.
        open: OpenSource,
        /// Stateless operators that run before event time is extracted. Their output 1 carries dead letters too.
        head: Vec<Box<dyn Operator>>,
        /// The watermark strategy. Its column index refers to the output of `head`.
        event_times: Option<EventTimes>,
        /// Stateless operators that run after event time is extracted.
        tail: Vec<Box<dyn Operator>>,
    },
    /// A chain of operators.
    Operator {
        /// All but the first are stateless, and read the main output of their predecessor.
        operators: Vec<Box<dyn Operator>>,
    },
    /// A sink. If its vertex has outputs, output 1 carries the rows that it rejects, as dead letters.
    Sink {
        /// Opens the sink.
        open: OpenSink,
    },
}

impl Body {
    /// Calls [`Operator::open`] for all operators.
    pub(super) fn open_operators(&mut self) -> Result<(), OperatorError> {
        match self {
            Body::Source { head, tail, .. } => head.iter_mut().chain(tail).try_for_each(|operator| operator.open()),
            Body::Operator { operators } => operators.iter_mut().try_for_each(|operator| operator.open()),
            Body::Sink { .. } => Ok(()),
        }
    }

    /// Returns the operators of a chain that starts with an asynchronous one.
    pub(super) fn async_chain(&mut self) -> Option<&mut Vec<Box<dyn Operator>>> {
        let Body::Operator { operators } = self else {
            return None;
        };
        operators.first_mut()?.as_async().is_some().then_some(operators)
    }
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

/// An operator chain, source or sink, with its inputs and outputs.
#[derive(Debug)]
pub struct Vertex {
    /// The name, unique within the job. It identifies the vertex's state in snapshots.
    pub name: String,
    /// The input edges, by port.
    pub inputs: Vec<Edge>,
    /// The schemas of its outputs.
    pub outputs: Vec<SchemaRef>,
    /// The source, operators or sink.
    pub body: Body,
}

/// The dataflow graph of a job.
#[derive(Debug, Default)]
pub struct Graph {
    pub(crate) vertices: Vec<Vertex>,
    /// The names of the sources that never hold back the watermark.
    pub(crate) without_watermark: HashSet<String>,
    /// The names of the vertices whose second input is a lookup table.
    pub(crate) lookup_joins: HashSet<String>,
    /// The names of the vertices whose state does not depend on the watermark.
    pub(crate) ignoring_watermark: HashSet<String>,
    /// The triggers downstream of each source's watermark. A source without an entry has [`Trigger::ANY`].
    pub(crate) triggers: HashMap<String, Vec<Trigger>>,
    /// The plan that the graph implements, unless the graph has other vertices too.
    pub(crate) plan: Option<Plan>,
    pub(crate) layouts: Layouts,
    pub(crate) resume: Resume,
    pub(crate) migration: Migration,
    pub(crate) readiness: Arc<Readiness>,
}

impl Graph {
    /// Creates an empty graph.
    pub fn new() -> Graph {
        Graph::default()
    }

    /// Adds a vertex after its inputs, and returns its index.
    ///
    /// # Panics
    /// If the name is taken, or an edge refers to a missing output. Both are bugs of the planner.
    pub fn add(&mut self, vertex: Vertex) -> usize {
        assert!(
            self.vertices.iter().all(|other| other.name != vertex.name),
            "duplicate vertex name {}",
            vertex.name
        );
        for edge in &vertex.inputs {
            let outputs = self.vertices.get(edge.from).map_or(0, |from| from.outputs.len());
            assert!(
                edge.port < outputs,
                "{}: an edge refers to a missing output",
                vertex.name
            );
        }
        self.plan = None;
        self.vertices.push(vertex);
        self.vertices.len() - 1
    }

    /// Marks a source without event time as never holding back the watermark. Used for the table of a lookup join.
    pub fn exclude_from_watermark(&mut self, source: &str) {
        self.without_watermark.insert(source.to_owned());
    }

    /// Marks the second input of a vertex as a lookup table. The sources of the first input wait until the table is
    /// read as far as it reached at the start of the job. A source that feeds both inputs does not wait.
    pub fn mark_lookup_join(&mut self, vertex: &str) {
        self.lookup_joins.insert(vertex.to_owned());
    }

    /// Returns, for each vertex, the asynchronous vertices downstream of it.
    pub(super) fn async_consumers(&mut self) -> Vec<BTreeSet<usize>> {
        let mut consumers = vec![BTreeSet::new(); self.vertices.len()];
        for (number, vertex) in self.vertices.iter_mut().enumerate().rev() {
            let mut downstream = consumers[number].clone();
            downstream.extend(vertex.body.async_chain().map(|_| number));
            for edge in &vertex.inputs {
                consumers[edge.from].extend(&downstream);
            }
        }
        consumers
    }

    /// The index of the vertex with this name.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.vertices.iter().position(|vertex| vertex.name == name)
    }

    /// The names of the inputs of each vertex, in vertex order.
    pub fn inputs(&self) -> Vec<Vec<String>> {
        let from = |edge: &Edge| self.vertices[edge.from].name.clone();
        let input_names = |vertex: &Vertex| vertex.inputs.iter().map(from).collect();
        self.vertices.iter().map(input_names).collect()
    }

    /// The vertices, for tests that drive the operators themselves.
    #[doc(hidden)]
    pub fn into_vertices(self) -> Vec<Vertex> {
        self.vertices
    }

    /// The names of all vertices.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.vertices.iter().map(|vertex| &*vertex.name)
    }
}

/// Passes a batch through a chain of stateless operators.
pub(super) fn run_chain(
    operators: &mut [Box<dyn Operator>],
    batch: RecordBatch,
    output: &mut Output,
) -> Result<(), OperatorError> {
    let Some((first, rest)) = operators.split_first_mut().filter(|_| !changes::is_truncation(&batch)) else {
        output.emit(batch);
        return Ok(());
    };
    let mut intermediate = Output::default();
    first.batch(0, batch, &mut intermediate)?;
    output.warnings.append(&mut intermediate.warnings);
    for (port, batch) in intermediate.drain() {
        if port == 0 {
            run_chain(rest, batch, output)?;
        } else {
            output.emit_to(port, batch);
        }
    }
    Ok(())
}
