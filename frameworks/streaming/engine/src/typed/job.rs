//! The definition of a job in the typed API.

use std::fmt;
use std::sync::Arc;

use super::nodes::{Node, SharedNodes, Step, StepOutput};
use super::query;
use super::record::schema;
use super::stateless::CheckSchema;
use super::{DeadLetter, Origin, Record, Stream};
use crate::connect::OptionError;
use crate::dataflow::Graph;
use crate::local::{Handle, Local, LocalError, Outcome};

/// An invalid job definition, found before anything runs.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum JobError {
    /// A source or sink has invalid options.
    #[error("{name}: {source}")]
    Options {
        /// The name of the source or sink.
        name: String,
        /// The invalid option.
        source: OptionError,
    },
    /// Two steps have the same name.
    #[error("the step name `{0}` is used more than once")]
    Name(String),
    /// A query or a pattern is invalid, or the columns of a query do not match the record type.
    #[error("{name}: {what}")]
    Query {
        /// The name of the query, or `pattern`.
        name: String,
        /// The problem and its position.
        what: String,
    },
    /// A step needs event time, but its source has none.
    #[error(
        "{step} requires event time, but the records of {source_name} have none; put #[record(event_time)] on a field. \
         Alternatively, convert to records with such a field: call map or try_map directly after the source, before \
         the stream is cloned"
    )]
    Time {
        /// The step.
        step: String,
        /// The source.
        source_name: String,
    },
    /// A window definition is invalid.
    #[error("{0}")]
    Window(&'static str),
    /// The job reads a side output that the step does not have, or reads it with the wrong record type.
    #[error(
        "{0}: the step has no side output of this name and type; create one with Windowed::late or Context::emit_to"
    )]
    Side(String),
}

/// The error of running a job.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// The job definition is invalid.
    #[error(transparent)]
    Job(#[from] JobError),
    /// The job failed while running.
    #[error(transparent)]
    Local(#[from] LocalError),
}

/// A streaming job that is written in Rust.
///
/// ```
/// use std::time::Duration;
/// use proffer_stream_engine::typed::{Collected, Destination, Job, Origin, Record, Timestamp, Window};
///
/// #[derive(Record)]
/// struct Bid {
///     auction: i64,
///     #[record(event_time)]
///     ts: Timestamp,
/// }
///
/// let counts = Collected::new();
/// let into = counts.clone();
/// let job = Job::new("bids", move |flow| {
///     flow.source("bids", Origin::<Bid>::connector("generator").with("kind", "bids").with("rows", 1_000))
///         .key_by(|bid| bid.auction % 2)
///         .window(Window::tumbling(Duration::from_secs(10)))
///         .count()
///         .map(|count| (count.key, count.start, count.value))
///         .sink("counts", Destination::collect(&into));
/// });
/// job.run(2)?;
/// let bids: i64 = counts.sorted().iter().map(|(_, _, bids)| bids).sum();
/// assert_eq!(bids, 1_000);
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone)]
pub struct Job {
    name: String,
    build: Arc<dyn Fn(&Flow) + Send + Sync>,
}

impl fmt::Debug for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Job").field(&self.name).finish()
    }
}

impl Job {
    /// Creates a job whose steps `build` defines. `build` is called on each worker and after each restart, and must
    /// define the same steps every time. Data that can change must come from a source.
    pub fn new(name: impl Into<String>, build: impl Fn(&Flow) + Send + Sync + 'static) -> Job {
        Job {
            name: name.into(),
            build: Arc::new(build),
        }
    }

    /// The job's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Builds the dataflow graph, which is the same on every worker. Does no I/O.
    pub fn graph(&self) -> Result<Graph, JobError> {
        let flow = Flow {
            nodes: SharedNodes::default(),
        };
        (self.build)(&flow);
        let nodes = std::mem::take(&mut *flow.nodes.borrow_mut());
        nodes.graph()
    }

    /// Runs the job in this process on `workers` threads, without snapshots, until its input ends.
    pub fn run(&self, workers: usize) -> Result<Outcome, RunError> {
        self.run_in(Local::new(&*self.name, workers), &Handle::default())
    }

    /// Runs the job in this process with the settings of `local`, until its input ends or it is stopped.
    pub fn run_in(&self, local: Local, handle: &Handle) -> Result<Outcome, RunError> {
        self.graph()?;
        let job = self.clone();
        let graph = move || {
            job.graph()
                .expect("the job was validated above and its builder is deterministic")
        };
        Ok(local.run(graph, handle)?)
    }
}

/// The builder that creates the source streams of a job.
pub struct Flow {
    nodes: SharedNodes,
}

impl fmt::Debug for Flow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Flow")
    }
}

impl Flow {
    /// Adds a source. `name` identifies its read position across restarts.
    pub fn source<T: Record>(&self, name: &str, origin: Origin<T>) -> Stream<T> {
        let opened = origin.open(name);
        let mut nodes = self.nodes.borrow_mut();
        let step = match opened {
            Ok((open, settings)) => Step::Source {
                open,
                settings,
                check: Box::new(|_| Box::new(CheckSchema(schema::<T>()))),
            },
            Err(error) => {
                nodes.fail(error);
                Step::Union
            }
        };
        let output = nodes.add(Node::new::<T>("source", Some(name), &[], step));
        drop(nodes);
        Stream::at(&self.nodes, output)
    }

    /// Adds a SQL query. The script declares its sources and ends with a SELECT, whose columns are matched to the
    /// record's fields by name. A row with NULL in a field that is not an `Option` goes to the dead letters. The
    /// query's steps are prefixed with `name`.
    pub fn query<T: Record>(&self, name: &str, script: &str) -> Stream<T> {
        let mut nodes = self.nodes.borrow_mut();
        let (port, step, mapping) = match query::plan::<T>(name, script) {
            Ok((planned, mapping)) => (planned.result_edge.port, Step::Query(planned), Some(mapping)),
            Err(error) => {
                nodes.fail(error);
                (0, Step::Union, None)
            }
        };
        let StepOutput { node, .. } = nodes.add(Node::new::<T>("query", Some(name), &[], step));
        drop(nodes);
        let rows: Stream<T> = Stream::at(&self.nodes, StepOutput { node, port });
        match mapping {
            Some(mapping) => rows.stateless("rows", true, |step| mapping.operator(step)),
            None => rows,
        }
    }

    /// The records that any source could not decode, or that any step rejected. Rejections by steps downstream of this
    /// stream are not fed back into it.
    pub fn dead_letters(&self) -> Stream<DeadLetter> {
        let output = self.nodes.borrow_mut().dead_letters();
        Stream::at(&self.nodes, output)
    }
}
