//! Lowering: translates the nodes of a logical plan to the vertices of a dataflow graph, which hold the operators.
//! Stateless nodes are chained into the vertex that feeds them, so batches pass through them without a channel.

mod changing;
mod deletions;
mod lookup;
pub(crate) mod merge;
mod migration;
pub(crate) mod partition_order;
pub(crate) mod preview;
mod triggers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

pub(crate) use self::migration::{Role, Roles};
use crate::batch::SchemaRef;
use crate::connect;
use crate::dataflow::{Body, Edge, EventTimes, Graph, Route, Vertex, rejected_schema};
use crate::expr::Expr;
use crate::format::Columns;
use crate::operators::Operator;
use crate::operators::aggregate::{LATE, WindowAggregate};
use crate::operators::join::JoinSpec;
use crate::operators::join::lookup::LookupJoin;
use crate::operators::join::stream::{StreamJoin, TimeBounds};
use crate::operators::join::temporal::TemporalJoin;
use crate::operators::join::window::{WindowJoin, route};
use crate::operators::over::Over;
use crate::operators::over::updating::UpdatingOver;
use crate::operators::session::SessionAggregate;
use crate::operators::stateless::{Assign, Compute, Filter, Project, Union};
use crate::operators::top::TopN;
use crate::operators::unnest::Unnest;
use crate::operators::upsert::UpsertMaterializer;
use crate::options::table::all::IDLE_MS;
use crate::plan::{
    JoinKind, Kind, LowerError, Node, OverSettings, OverTrigger, Plan, SinkSpec, SourceSpec, Window, any_join,
};

/// The output port of a source or sink for its dead letters.
const REJECTED_PORT: usize = 1;

impl Plan {
    /// Builds the dataflow graph, which is the same on every worker. Does no I/O.
    ///
    /// # Errors
    /// A connector rejects its options, or a node has no operator.
    pub fn graph(&self) -> Result<Graph, LowerError> {
        // If another planner version wrote the job's state, use that version's plan, which matches the state.
        if let Some(plan) = crate::planner::replanned(self, &crate::connect::BuiltinConnectors) {
            return plan.graph();
        }
        let mut graph = self.lower(&Roles::new())?;
        graph.layouts = self.layouts();
        graph.plan = Some(self.clone());
        Ok(graph)
    }

    /// Builds the graph of a plan in which some nodes have a role in a migration.
    pub(crate) fn lower(&self, roles: &Roles) -> Result<Graph, LowerError> {
        let mut lowering = Lowering {
            plan: self,
            roles,
            vertices: Vec::new(),
            outputs_by_node: HashMap::new(),
            tables: HashMap::new(),
        };
        for index in self.lowering_order() {
            lowering.node_in_role(index)?;
        }
        let mut graph = Graph::new();
        graph.triggers = self.triggers();
        graph.ignoring_watermark = self.nodes_without_trigger();
        for vertex in lowering.vertices {
            graph.add(vertex);
        }
        for node in &self.nodes {
            if let Kind::TableJoin { .. } | Kind::VersionJoin { .. } = &node.kind {
                graph.mark_lookup_join(&node.name);
            }
            let Kind::Source(spec) = &node.kind else { continue };
            if spec.watermark.is_none() && !spec.primary_key.is_empty() {
                graph.exclude_from_watermark(&node.name);
            }
            if partition_order::applies_to(spec) {
                graph
                    .ignoring_watermark
                    .insert(partition_order::vertex_name(&node.name));
            }
        }
        Ok(graph)
    }
}

/// The vertex and port at which a node's rows are emitted.
#[derive(Debug, Clone, Copy)]
struct OutputPort {
    vertex: usize,
    port: usize,
}

struct Lowering<'a> {
    plan: &'a Plan,
    roles: &'a Roles,
    vertices: Vec<Vertex>,
    outputs_by_node: HashMap<usize, OutputPort>,
    /// For each source whose records can delete rows: its vertex, and the column that marks a deletion.
    tables: HashMap<usize, (usize, usize)>,
}

impl Lowering<'_> {
    fn node(&mut self, index: usize) -> Result<(), LowerError> {
        let node = &self.plan.nodes[index];
        if self.lookup(index, node)? {
            return Ok(());
        }
        let plan = self.plan;
        let input_schema = |port: usize| &plan.nodes[node.inputs[port]].schema;
        let schema = Arc::clone(&node.schema);
        match &node.kind {
            Kind::Source(spec) => self.source(index, node, spec)?,
            Kind::Sink(spec) => self.sink(index, node, spec)?,
            Kind::Filter(expr) => self.stateless(index, node, Box::new(Filter(expr.clone()))),
            Kind::Project(exprs) => self.stateless(index, node, Box::new(Project::new(exprs.clone(), schema))),
            Kind::Assign(window) => {
                let assign = assign(window, schema).ok_or_else(|| LowerError::NotYet {
                    node: node.name.clone(),
                    what: "window assignment other than TUMBLE and HOP",
                })?;
                self.stateless(index, node, Box::new(assign));
            }
            Kind::Over {
                partition,
                order,
                due,
                calls,
            } => {
                let (input, settings) = (input_schema(0), OverSettings::of(node));
                let over: Box<dyn Operator> = if node.emits_changelog() {
                    Box::new(UpdatingOver::new(input, schema, partition, order, calls, settings))
                } else {
                    let over = Over::new(input, schema, partition, order, *due, calls);
                    Box::new(
                        over.with_ttl(settings.ttl_ms)
                            .after_windows(self.follows_windows(index)),
                    )
                };
                self.keyed(index, node, partition, over);
            }
            Kind::Unnest {
                column,
                kept,
                outer,
                number,
            } => {
                let unnest = Unnest::new(*column, kept, *outer, *number, schema);
                self.stateless(index, node, Box::new(unnest));
            }
            Kind::Union => self.vertex(
                index,
                node,
                vec![Route::Here; node.inputs.len()],
                Box::new(Union(schema)),
                &[],
            ),
            Kind::Aggregate {
                window,
                keys,
                aggregates,
                lateness_ms,
                ..
            } => {
                let input = input_schema(0);
                let aggregate: Box<dyn Operator> = match *window {
                    Window::Session { time, gap_ms } => {
                        Box::new(SessionAggregate::new(input, schema, time, gap_ms, keys, aggregates))
                    }
                    window => Box::new(WindowAggregate::new(
                        input,
                        schema,
                        window,
                        keys,
                        aggregates,
                        *lateness_ms,
                    )),
                };
                let routes = vec![Route::ByKey(keys.clone())];
                self.vertex(index, node, routes, aggregate, &[Arc::clone(input)]);
            }
            Kind::Late => {
                let OutputPort { vertex, .. } = self.outputs_by_node[&node.inputs[0]];
                self.outputs_by_node.insert(index, OutputPort { vertex, port: LATE });
            }
            Kind::Rejected => {
                let input = node.inputs[0];
                // The rows of a table may leave through a later vertex than its dead letters.
                let named = self
                    .vertices
                    .iter()
                    .position(|vertex| vertex.name == plan.nodes[input].name);
                let vertex = named.unwrap_or_else(|| self.outputs_by_node[&input].vertex);
                let port = REJECTED_PORT;
                self.outputs_by_node.insert(index, OutputPort { vertex, port });
            }
            any_join!(_, _, _, _) => {
                let (join, [left_keys, right_keys]) = self.join(node);
                let left = self.edge(node.inputs[0], Route::ByKey(left_keys));
                let versions = self.versions_input(node, &right_keys);
                let right = versions.unwrap_or_else(|| self.edge(node.inputs[1], Route::ByKey(right_keys)));
                self.add(index, operator_vertex(node, vec![left, right], vec![join]));
            }
            Kind::TopN {
                partition,
                order,
                n,
                window,
                number,
            } => {
                let top = TopN::new(input_schema(0), schema, partition, order, *n, *window, *number);
                self.keyed(index, node, partition, Box::new(top));
            }
            Kind::Changing(changing) => self.changelog_node(index, node, changing),
            Kind::Latest { keys } => self.keyed(index, node, keys, Box::new(UpsertMaterializer::new(schema, keys))),
        }
        Ok(())
    }

    /// Returns true if a node upstream of `index` emits its rows at the ends of windows.
    fn follows_windows(&self, index: usize) -> bool {
        let mut follows: Vec<bool> = Vec::with_capacity(index + 1);
        for node in &self.plan.nodes[..=index] {
            let is_windowed = node.kind.windowed_inputs() > 0
                || matches!(
                    node.kind,
                    Kind::Over {
                        due: OverTrigger::Window(_),
                        ..
                    }
                );
            follows.push(is_windowed || node.inputs.iter().any(|input| follows.get(*input) == Some(&true)));
        }
        follows[index]
    }

    /// Counts the consumers of a node's main output.
    fn consumer_count(&self, index: usize) -> usize {
        let reads_main_output = |node: &&Node| !matches!(node.kind, Kind::Late | Kind::Rejected);
        let consumers = self.plan.nodes.iter().filter(reads_main_output);
        let inputs = consumers.flat_map(|node| &node.inputs);
        inputs.filter(|input| **input == index).count()
    }

    fn edge(&self, input: usize, route: Route) -> Edge {
        let OutputPort { vertex, port } = self.outputs_by_node[&input];
        Edge {
            from: vertex,
            port,
            route,
        }
    }

    /// Adds a stateless operator. It is chained into its input's vertex if it is the only consumer.
    fn stateless(&mut self, index: usize, node: &Node, operator: Box<dyn Operator>) {
        let input = node.inputs[0];
        let OutputPort { vertex, port } = self.outputs_by_node[&input];
        if port > 0 || self.consumer_count(input) > 1 {
            return self.vertex(index, node, vec![Route::Here], operator, &[]);
        }
        let target = &mut self.vertices[vertex];
        match &mut target.body {
            Body::Source { tail, .. } => tail.push(operator),
            Body::Operator { operators } => operators.push(operator),
            Body::Sink { .. } => unreachable!("a sink has no output"),
        }
        target.outputs[0] = Arc::clone(&node.schema);
        self.outputs_by_node.insert(index, OutputPort { vertex, port: 0 });
    }

    /// Adds an operator whose one input is partitioned by the columns `key`.
    fn keyed(&mut self, index: usize, node: &Node, key: &[usize], operator: Box<dyn Operator>) {
        self.vertex(index, node, vec![Route::ByKey(key.to_vec())], operator, &[]);
    }

    /// Adds an operator as a vertex of its own, with one route for each input of the node.
    fn vertex(
        &mut self,
        index: usize,
        node: &Node,
        routes: Vec<Route>,
        operator: Box<dyn Operator>,
        side_outputs: &[SchemaRef],
    ) {
        let inputs = node.inputs.iter().zip(routes);
        let inputs = inputs.map(|(input, route)| self.edge(*input, route)).collect();
        let mut vertex = operator_vertex(node, inputs, vec![operator]);
        vertex.outputs.extend_from_slice(side_outputs);
        self.add(index, vertex);
    }

    fn add(&mut self, index: usize, vertex: Vertex) {
        self.vertices.push(vertex);
        let vertex = self.vertices.len() - 1;
        self.outputs_by_node.insert(index, OutputPort { vertex, port: 0 });
    }

    fn spec_of_join(&self, node: &Node) -> JoinSpec {
        let any_join!(left_keys, right_keys, outer, condition) = &node.kind else {
            unreachable!("the caller matched a join")
        };
        self.join_spec(node, [left_keys, right_keys], *outer, condition.as_ref())
    }

    fn join_spec(&self, node: &Node, keys: [&[usize]; 2], outer: JoinKind, condition: Option<&Expr>) -> JoinSpec {
        JoinSpec {
            inputs: [0, 1].map(|port| Arc::clone(&self.plan.nodes[node.inputs[port]].schema)),
            schema: Arc::clone(&node.schema),
            keys: keys.map(<[usize]>::to_vec),
            outer,
            condition: condition.cloned(),
        }
    }

    /// Returns the join operator, and the partitioning columns of each side.
    fn join(&self, node: &Node) -> (Box<dyn Operator>, [Vec<usize>; 2]) {
        let mut spec = self.spec_of_join(node);
        match &node.kind {
            Kind::IntervalJoin {
                left_time,
                right_time,
                lower_ms,
                upper_ms,
                ..
            } => {
                let bounds = TimeBounds {
                    times: [*left_time, *right_time],
                    lower_ms: *lower_ms,
                    upper_ms: *upper_ms,
                };
                let join = StreamJoin::new(&spec, Some(bounds), node.watermark_delay_ms());
                (Box::new(join), spec.keys)
            }
            Kind::WindowJoin {
                left_window,
                right_window,
                ..
            } => {
                let windows = [*left_window, *right_window];
                let routes = [0, 1].map(|side| route(&spec.keys[side], windows[side]));
                (Box::new(WindowJoin::new(&spec, windows)), routes)
            }
            Kind::TableJoin { .. } => (Box::new(LookupJoin::new(&spec)), spec.keys),
            Kind::VersionJoin {
                left_time, right_time, ..
            } => {
                let join = TemporalJoin::new(&spec, [*left_time, *right_time]);
                (Box::new(join), spec.keys)
            }
            _ => {
                spec.outer = JoinKind::Inner;
                (Box::new(StreamJoin::new(&spec, None, 0)), spec.keys)
            }
        }
    }

    fn source(&mut self, index: usize, node: &Node, spec: &SourceSpec) -> Result<(), LowerError> {
        let options_error = |source| LowerError::Options {
            name: spec.name.clone(),
            source,
        };
        let mut options = spec.options.clone();
        let idle = options
            .remove(IDLE_MS.name)
            .map(|text| IDLE_MS.parse(&text).map(Duration::from_millis));
        let idle = idle.transpose().map_err(options_error)?;
        let columns = Columns::new(&spec.schema, &spec.used);
        connect::check_source(&columns, &options).map_err(options_error)?;
        let deletes = spec.may_delete(&node.schema).then_some(spec.used.len());
        let (columns, schema, mut head) = match deletes {
            Some(_) => deletions::records(spec, &node.schema),
            None => (columns, Arc::clone(&node.schema), Vec::new()),
        };
        let is_ordered = partition_order::applies_to(spec);
        let (columns, read_schema) = if is_ordered {
            partition_order::with_origin(spec, &columns, &schema)
        } else {
            (columns, Arc::clone(&schema))
        };
        // Internal columns come before the computed ones.
        let internal = read_schema.fields().len() - node.schema.fields().len();
        let shift = |column: usize| {
            if column < spec.used.len() {
                column
            } else {
                column + internal
            }
        };
        let exprs: Vec<_> = spec.computed.iter().map(|(_, expr)| expr.remap(&shift)).collect();
        if !exprs.is_empty() {
            head.push(Box::new(Compute::new(exprs, &read_schema)));
        }
        let event_times = spec.watermark.map(|watermark| EventTimes {
            column: shift(watermark.column),
            delay_ms: watermark.delay_ms,
            idle,
        });
        let vertex = Vertex {
            name: node.name.clone(),
            inputs: Vec::new(),
            outputs: vec![read_schema, rejected_schema()],
            body: Body::Source {
                open: Box::new(move |context| connect::open_source(&columns, &options, context)),
                head,
                event_times,
                tail: Vec::new(),
            },
        };
        self.add(index, vertex);
        if is_ordered {
            let keys = spec.primary_key.iter().copied().map(shift).collect();
            self.order_partitions(index, spec, keys, &schema);
        }
        if let Some(deletes) = deletes {
            self.tables.insert(index, (self.vertices.len() - 1, deletes));
            if self.consumer_count(index) > self.deletion_consumer_count(index) {
                self.drop_deletes(index, node, &schema, deletes);
            }
        }
        Ok(())
    }

    fn sink(&mut self, index: usize, node: &Node, spec: &SinkSpec) -> Result<(), LowerError> {
        connect::check_sink(&spec.schema, &spec.options).map_err(|source| LowerError::Options {
            name: spec.name.clone(),
            source,
        })?;
        let (schema, options) = (Arc::clone(&spec.schema), spec.options.clone());
        let is_dead_letters = |other: &Node| other.kind == Kind::Rejected && other.inputs == [index];
        let mut inputs = self.sink_inputs(node, spec);
        inputs.extend(self.stale_keys_input(spec));
        let vertex = Vertex {
            name: node.name.clone(),
            inputs,
            outputs: match self.plan.nodes.iter().any(is_dead_letters) {
                true => vec![rejected_schema(); REJECTED_PORT + 1],
                false => Vec::new(),
            },
            body: Body::Sink {
                open: Box::new(move |context| connect::open_sink(&schema, &options, context)),
            },
        };
        self.add(index, vertex);
        Ok(())
    }
}

/// Builds a vertex with the name and the output schema of a node.
fn operator_vertex(node: &Node, inputs: Vec<Edge>, operators: Vec<Box<dyn Operator>>) -> Vertex {
    Vertex {
        name: node.name.clone(),
        inputs,
        outputs: vec![Arc::clone(&node.schema)],
        body: Body::Operator { operators },
    }
}

fn assign(window: &Window, schema: SchemaRef) -> Option<Assign> {
    match *window {
        Window::Tumble {
            time,
            size_ms,
            offset_ms,
        } => Some(Assign::new(time, size_ms, size_ms, offset_ms, schema)),
        Window::Hop {
            time,
            size_ms,
            slide_ms,
        } => Some(Assign::new(time, size_ms, slide_ms, 0, schema)),
        Window::Session { .. } | Window::Processing { .. } | Window::Global | Window::All => None,
    }
}

/// Probes a source with the columns and options that its vertex would have.
pub(crate) fn probe_source(node: &Node, spec: &SourceSpec) -> Result<Option<String>, connect::ConnectError> {
    let mut options = spec.options.clone();
    options.remove(IDLE_MS.name);
    if spec.may_delete(&node.schema) {
        return connect::probe_source(&deletions::records(spec, &node.schema).0, &options);
    }
    connect::probe_source(&Columns::new(&spec.schema, &spec.used), &options)
}
