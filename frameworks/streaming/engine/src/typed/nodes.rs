//! The steps of a typed job, and their translation to a dataflow graph. A [`Node`] is one step: a source, an operation
//! or a sink. A *vertex* of the graph is one step, together with the stateless steps that are chained to it.
//!
//! A vertex has the name of its first step, and that name identifies its state. The default name of a step is
//! `<nearest named or stateful step upstream>/<kind>`, as in `bids/count`. So stateless steps do not affect names.

use std::cell::RefCell;
use std::collections::{HashMap, HashSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::JobError;
use super::event_time_check::{self, TimeRequirement};
use super::query::PlannedQuery;
use super::side_output::SideOutputs;
use crate::batch::SchemaRef;
use crate::dataflow::{Body, Edge, EventTimes, Graph, OpenSink, OpenSource, Route, Vertex, rejected_schema};
use crate::operators::Operator;
use crate::operators::stateless::Union;

/// The output port for dead letters, on sources and on all operators except windows.
pub(super) const DEAD_LETTER_PORT: usize = 1;

/// Creates an operator, given the name of its step.
pub(super) type OperatorFactory = Box<dyn FnOnce(&str) -> Box<dyn Operator>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct StepOutput {
    pub(super) node: usize,
    pub(super) port: usize,
}

pub(super) struct Node {
    /// The kind of step, which is part of generated names.
    pub(super) kind: &'static str,
    /// The name that the user gave the step.
    pub(super) name: Option<String>,
    pub(super) inputs: Vec<(StepOutput, Route)>,
    /// The output schema. Unused for a sink.
    pub(super) schema: SchemaRef,
    /// The output column with the event time.
    pub(super) event_time: Option<usize>,
    /// The implementation of the step.
    pub(super) step: Step,
}

impl Node {
    /// A step that emits records of type `T`, and reads its inputs on the same worker.
    pub(super) fn new<T: super::Record>(
        kind: &'static str,
        name: Option<&str>,
        inputs: &[StepOutput],
        step: Step,
    ) -> Node {
        Node {
            kind,
            name: name.map(str::to_owned),
            inputs: inputs.iter().map(|input| (*input, Route::Here)).collect(),
            schema: super::schema::<T>(),
            event_time: T::event_time(),
            step,
        }
    }

    /// A step whose inputs start with the columns of the key `K`, and are partitioned by it.
    pub(super) fn keyed<K: super::Record>(
        kind: &'static str,
        inputs: &[StepOutput],
        schema: SchemaRef,
        step: Step,
    ) -> Node {
        let route = Route::ByKey((0..K::WIDTH).collect());
        Node {
            kind,
            name: None,
            inputs: inputs.iter().map(|input| (*input, route.clone())).collect(),
            schema,
            event_time: None,
            step,
        }
    }
}

pub(super) enum Step {
    Source {
        open: OpenSource,
        settings: TimeSettings,
        /// Creates the operator that checks the source's batches against the record type's schema.
        check: OperatorFactory,
    },
    /// Processes each batch independently. It has one input, on the same worker.
    Stateless {
        make: OperatorFactory,
        /// True if the step can emit dead letters.
        can_reject: bool,
    },
    /// A step with state, or with several inputs.
    Operator {
        make: OperatorFactory,
        side_outputs: Rc<SideOutputs>,
        time_requirement: TimeRequirement,
    },
    Union,
    Query(PlannedQuery),
    Sink(OpenSink),
    /// The union of the dead letters of all earlier sources and operators.
    DeadLetters,
}

/// The out-of-orderness and the idle timeout of a source.
#[derive(Debug, Clone, Copy)]
pub(super) struct TimeSettings {
    pub(super) disorder_ms: i64,
    pub(super) idle: Option<Duration>,
}

impl TimeSettings {
    fn for_column(self, column: usize) -> EventTimes {
        EventTimes {
            column,
            delay_ms: self.disorder_ms,
            idle: self.idle,
        }
    }
}

#[derive(Default)]
pub(super) struct Nodes {
    nodes: Vec<Node>,
    dead_letters: Option<usize>,
    /// The first error in the job definition.
    pub(super) error: Option<JobError>,
}

/// The steps, shared by all streams of a job.
pub(super) type SharedNodes = Rc<RefCell<Nodes>>;

impl Nodes {
    pub(super) fn add(&mut self, node: Node) -> StepOutput {
        self.nodes.push(node);
        StepOutput {
            node: self.nodes.len() - 1,
            port: 0,
        }
    }

    pub(super) fn name(&mut self, node: usize, name: &str) {
        self.nodes[node].name = Some(name.to_owned());
    }

    /// Replaces a step's schema by one with more columns than its stream's record type.
    pub(super) fn widen(&mut self, node: usize, schema: SchemaRef) {
        self.nodes[node].schema = schema;
    }

    pub(super) fn fail(&mut self, error: JobError) {
        self.error.get_or_insert(error);
    }

    pub(super) fn dead_letters(&mut self) -> StepOutput {
        if let Some(node) = self.dead_letters {
            return StepOutput { node, port: 0 };
        }
        self.dead_letters = Some(self.nodes.len());
        self.add(Node {
            kind: "dead letters",
            name: None,
            inputs: Vec::new(),
            schema: rejected_schema(),
            event_time: None,
            step: Step::DeadLetters,
        })
    }

    /// Returns the side outputs of a step or, if it is stateless, of the stateful step before it.
    pub(super) fn side_outputs(&self, mut node: usize) -> Option<(usize, Rc<SideOutputs>)> {
        loop {
            match &self.nodes[node].step {
                Step::Operator { side_outputs, .. } => return Some((node, Rc::clone(side_outputs))),
                Step::Stateless { .. } => node = self.nodes[node].inputs[0].0.node,
                _ => return None,
            }
        }
    }

    fn names(&self) -> Result<Vec<String>, JobError> {
        let mut used: HashSet<String> = HashSet::new();
        for name in self.nodes.iter().filter_map(|node| node.name.as_ref()) {
            if !used.insert(name.clone()) {
                return Err(JobError::Name(name.clone()));
            }
        }
        let (mut names, mut prefixes): (Vec<String>, Vec<String>) = (Vec::new(), Vec::new());
        for node in &self.nodes {
            let previous = node.inputs.first().map(|(input, _)| &*prefixes[input.node]);
            let name = node.name.clone().unwrap_or_else(|| {
                let base = previous.map_or(node.kind.to_owned(), |previous| format!("{previous}/{}", node.kind));
                let mut candidates =
                    std::iter::once(base.clone()).chain((2..).map(|number| format!("{base} {number}")));
                candidates.find(|name| !used.contains(name)).unwrap_or_default()
            });
            used.insert(name.clone());
            let inherits_prefix = node.name.is_none() && matches!(node.step, Step::Stateless { .. });
            let prefix = previous.filter(|_| inherits_prefix).unwrap_or(&name).to_owned();
            prefixes.push(prefix);
            names.push(name);
        }
        Ok(names)
    }

    /// Orders the steps so that all producers of dead letters come before their consumers.
    fn order(&self) -> Vec<usize> {
        let mut is_downstream = vec![false; self.nodes.len()];
        for (index, node) in self.nodes.iter().enumerate() {
            is_downstream[index] =
                Some(index) == self.dead_letters || node.inputs.iter().any(|(input, _)| is_downstream[input.node]);
        }
        let (later, base): (Vec<usize>, Vec<usize>) = (0..self.nodes.len()).partition(|&index| is_downstream[index]);
        base.into_iter().chain(later).collect()
    }

    pub(super) fn graph(self) -> Result<Graph, JobError> {
        if let Some(error) = &self.error {
            return Err(error.clone());
        }
        let (names, order) = (self.names()?, self.order());
        let mut lowering = Lowering {
            vertex_of: vec![usize::MAX; self.nodes.len()],
            ..Lowering::default()
        };
        for (input, _) in self.nodes.iter().flat_map(|node| &node.inputs) {
            *lowering.consumers.entry(*input).or_default() += 1;
        }
        let mut nodes: Vec<Option<Node>> = self.nodes.into_iter().map(Some).collect();
        for index in order {
            let node = nodes[index]
                .take()
                .expect("each step of a job is added to the graph once");
            lowering.node(index, node, &names[index]);
        }
        let vertices: Vec<Vertex> = lowering.vertices.into_iter().map(|(vertex, _)| vertex).collect();
        let mut used = HashSet::new();
        if let Some(duplicate) = vertices.iter().find(|vertex| !used.insert(&*vertex.name)) {
            return Err(JobError::Name(duplicate.name.clone()));
        }
        let tables =
            event_time_check::check_event_times(&vertices, &lowering.time_requirements, &lowering.without_watermark)?;
        let mut graph = Graph::new();
        graph.layouts = lowering.layouts;
        for (vertex, requirement) in &lowering.time_requirements {
            if *requirement == TimeRequirement::LookupJoin {
                graph.mark_lookup_join(&vertices[*vertex].name);
            }
        }
        lowering
            .lookup_joins
            .iter()
            .for_each(|vertex| graph.mark_lookup_join(vertex));
        for source in tables.iter().chain(&lowering.without_watermark) {
            graph.exclude_from_watermark(source);
        }
        for vertex in vertices {
            graph.add(vertex);
        }
        Ok(graph)
    }
}

/// The state of the translation from steps to vertices.
#[derive(Default)]
struct Lowering {
    /// Each vertex, and whether its port [`DEAD_LETTER_PORT`] carries dead letters.
    vertices: Vec<(Vertex, bool)>,
    vertex_of: Vec<usize>,
    consumers: HashMap<StepOutput, usize>,
    /// The event time settings of each source vertex.
    time_settings: HashMap<usize, TimeSettings>,
    time_requirements: Vec<(usize, TimeRequirement)>,
    /// The lookup tables of SQL queries, which do not hold back the watermark.
    without_watermark: HashSet<String>,
    layouts: crate::dataflow::Layouts,
    /// The lookup joins of queries.
    lookup_joins: Vec<String>,
}

impl Lowering {
    fn node(&mut self, index: usize, node: Node, name: &str) {
        let edges = node.inputs.iter().map(|(input, route)| Edge {
            from: self.vertex_of[input.node],
            port: input.port,
            route: route.clone(),
        });
        let mut inputs: Vec<Edge> = edges.collect();
        let (mut outputs, mut has_dead_letters) = (vec![Arc::clone(&node.schema)], false);
        let body = match node.step {
            Step::Source { open, settings, check } => {
                self.time_settings.insert(self.vertices.len(), settings);
                outputs.push(rejected_schema());
                has_dead_letters = true;
                Body::Source {
                    open,
                    head: vec![check(name)],
                    event_times: node.event_time.map(|column| settings.for_column(column)),
                    tail: Vec::new(),
                }
            }
            Step::Stateless { make, can_reject } => {
                let (input, output) = (node.inputs[0].0, (&node.schema, node.event_time));
                let Some(operator) = self.fuse(index, input, output, make(name), can_reject) else {
                    return;
                };
                has_dead_letters = can_reject;
                outputs.extend(can_reject.then(rejected_schema));
                single_operator(operator)
            }
            Step::Operator {
                make,
                side_outputs,
                time_requirement,
            } => {
                self.time_requirements.push((self.vertices.len(), time_requirement));
                has_dead_letters = side_outputs.has_dead_letters();
                outputs.extend(side_outputs.schemas());
                single_operator(make(name))
            }
            Step::Query(planned) => return self.query(index, planned),
            Step::Union => single_operator(Box::new(Union(Arc::clone(&node.schema)))),
            Step::Sink(open) => {
                outputs.clear();
                Body::Sink { open }
            }
            Step::DeadLetters => {
                let producers = (0..self.vertices.len()).filter(|vertex| self.vertices[*vertex].1);
                let edge = |from| Edge {
                    port: DEAD_LETTER_PORT,
                    ..Edge::forward(from)
                };
                inputs = producers.map(edge).collect();
                single_operator(Box::new(Union(rejected_schema())))
            }
        };
        let vertex = Vertex {
            name: name.to_owned(),
            inputs,
            outputs,
            body,
        };
        self.vertex_of[index] = self.vertices.len();
        self.vertices.push((vertex, has_dead_letters));
    }

    fn query(&mut self, index: usize, planned: PlannedQuery) {
        let previous = self.vertices.len();
        self.without_watermark.extend(planned.without_watermark);
        self.lookup_joins.extend(planned.lookup_joins);
        self.layouts.extend(planned.layouts);
        for mut vertex in planned.vertices {
            vertex.inputs.iter_mut().for_each(|edge| edge.from += previous);
            let is_source = matches!(vertex.body, Body::Source { .. });
            self.vertices.push((vertex, is_source));
        }
        self.vertex_of[index] = previous + planned.result_edge.from;
    }

    /// Chains an operator into its input's vertex if it is the only consumer. Otherwise returns the operator.
    fn fuse(
        &mut self,
        index: usize,
        input: StepOutput,
        (schema, event_time): (&SchemaRef, Option<usize>),
        operator: Box<dyn Operator>,
        can_reject: bool,
    ) -> Option<Box<dyn Operator>> {
        let number = self.vertex_of[input.node];
        let (vertex, has_dead_letters) = &mut self.vertices[number];
        let can_emit_dead_letters = !can_reject || *has_dead_letters || vertex.outputs.len() == DEAD_LETTER_PORT;
        if input.port > 0 || self.consumers[&input] > 1 || !can_emit_dead_letters {
            return Some(operator);
        }
        if can_reject && !*has_dead_letters {
            vertex.outputs.push(rejected_schema());
            *has_dead_letters = true;
        }
        match &mut vertex.body {
            // This step is the first to provide an event time, so watermarks are generated after it.
            Body::Source {
                head,
                event_times: event_times @ None,
                tail,
                ..
            } if event_time.is_some() && self.time_settings.contains_key(&number) => {
                head.append(tail);
                head.push(operator);
                *event_times = event_time.map(|column| self.time_settings[&number].for_column(column));
            }
            Body::Source { tail, .. } => tail.push(operator),
            Body::Operator { operators } => operators.push(operator),
            Body::Sink { .. } => unreachable!("a sink has no output"),
        }
        vertex.outputs[0] = Arc::clone(schema);
        self.vertex_of[index] = number;
        None
    }
}

fn single_operator(operator: Box<dyn Operator>) -> Body {
    Body::Operator {
        operators: vec![operator],
    }
}
