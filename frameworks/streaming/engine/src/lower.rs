//! Lowering: translates the nodes of a logical plan to the vertices of a dataflow graph, which hold the operators.
//! Stateless nodes are chained into the vertex that feeds them, so batches pass through them without a channel.

mod changing;
mod deletions;
mod lookup;
mod triggers;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use crate::batch::SchemaRef;
use crate::connect::{self, OptionError};
use crate::dataflow::{Body, Edge, EventTimes, Graph, Route, Vertex, rejected_schema};
use crate::format::Columns;
use crate::operators::Operator;
use crate::operators::aggregate::{LATE, WindowAggregate};
use crate::operators::join::Shape;
use crate::operators::join::lookup::LookupJoin;
use crate::operators::join::stream::{StreamJoin, TimeBounds};
use crate::operators::join::temporal::TemporalJoin;
use crate::operators::join::window::{WindowJoin, route};
use crate::operators::over::Over;
use crate::operators::session::SessionAggregate;
use crate::operators::stateless::{Assign, Compute, Filter, Project, Union};
use crate::operators::top::TopN;
use crate::operators::unnest::Unnest;
use crate::operators::upsert::UpsertMaterializer;
use crate::plan::{JoinKind, Kind, LowerError, Node, Plan, SinkSpec, SourceSpec, Window, any_join};

/// The output port of a source for records that could not be decoded.
const REJECTED_PORT: usize = 1;

/// The source option for the idle timeout. The dataflow handles it, not the connector.
const IDLE_OPTION: &str = "idle_ms";

impl Plan {
    /// Builds the dataflow graph, which is the same on every worker. Does no I/O.
    ///
    /// # Errors
    /// A connector rejects its options, or a node has no operator.
    pub fn graph(&self) -> Result<Graph, LowerError> {
        if let Some(plan) = crate::planner::replanned(self, &crate::connect::BuiltinConnectors) {
            return plan.graph();
        }
        let mut lowering = Lowering {
            plan: self,
            vertices: Vec::new(),
            outputs_by_node: HashMap::new(),
            tables: HashMap::new(),
        };
        for index in self.lowering_order() {
            lowering.node(index)?;
        }
        let mut graph = Graph::new();
        graph.triggers = self.triggers();
        for vertex in lowering.vertices {
            graph.add(vertex);
        }
        for node in &self.nodes {
            if let Kind::TableJoin { .. } | Kind::VersionJoin { .. } = &node.kind {
                graph.look_up(&node.name);
            }
            if let Kind::Source(spec) = &node.kind
                && spec.watermark.is_none()
                && !spec.primary_key.is_empty()
            {
                graph.hold_up_nothing(&node.name);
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
        let unsupported = |feature| {
            Err(LowerError::NotYet {
                node: node.name.clone(),
                what: feature,
            })
        };
        match &node.kind {
            Kind::Source(spec) => self.source(index, node, spec)?,
            Kind::Sink(spec) => self.sink(node, spec)?,
            Kind::Filter(expr) => self.stateless(index, node, Box::new(Filter(expr.clone()))),
            Kind::Project(exprs) => {
                let project = Project::new(exprs.clone(), Arc::clone(&node.schema));
                self.stateless(index, node, Box::new(project));
            }
            Kind::Assign(window) => match assign(window, &node.schema) {
                Some(assign) => self.stateless(index, node, Box::new(assign)),
                None => return unsupported("window assignment other than TUMBLE and HOP"),
            },
            Kind::Over {
                partition,
                order,
                due,
                calls,
            } => {
                let input = &self.plan.nodes[node.inputs[0]].schema;
                let over = Over::new(input, Arc::clone(&node.schema), partition, order, *due, calls);
                let routes = vec![Route::ByKey(partition.clone())];
                self.vertex(index, node, routes, Box::new(over), &[]);
            }
            Kind::Unnest {
                column,
                kept,
                outer,
                number,
            } => {
                let unnest = Unnest::new(*column, kept, *outer, *number, Arc::clone(&node.schema));
                self.stateless(index, node, Box::new(unnest));
            }
            Kind::Union => {
                let union = Box::new(Union(Arc::clone(&node.schema)));
                self.vertex(index, node, vec![Route::Here; node.inputs.len()], union, &[]);
            }
            Kind::Aggregate { keys, .. } => {
                let input = &self.plan.nodes[node.inputs[0]].schema;
                let aggregate = aggregate(node, input);
                self.vertex(
                    index,
                    node,
                    vec![Route::ByKey(keys.clone())],
                    aggregate,
                    &[Arc::clone(input)],
                );
            }
            Kind::Late => {
                let OutputPort { vertex, .. } = self.outputs_by_node[&node.inputs[0]];
                self.outputs_by_node.insert(index, OutputPort { vertex, port: LATE });
            }
            Kind::Rejected => {
                let input = node.inputs[0];
                let vertex = match self.tables.get(&input) {
                    Some((vertex, _)) => *vertex,
                    None => self.outputs_by_node[&input].vertex,
                };
                self.outputs_by_node.insert(
                    index,
                    OutputPort {
                        vertex,
                        port: REJECTED_PORT,
                    },
                );
            }
            any_join!(_, _, _, _) => {
                let (join, routes) = self.join(node);
                self.vertex(index, node, routes.map(Route::ByKey).into(), join, &[]);
            }
            Kind::TopN {
                partition,
                order,
                n,
                window,
                number,
            } => {
                let input = &self.plan.nodes[node.inputs[0]].schema;
                let schema = Arc::clone(&node.schema);
                let top = TopN::new(input, schema, partition, order, *n, *window, *number);
                let routes = vec![Route::ByKey(partition.clone())];
                self.vertex(index, node, routes, Box::new(top), &[]);
            }
            Kind::Changing(changing) => self.changing(index, node, changing),
            Kind::Latest { keys } => {
                let latest = Box::new(UpsertMaterializer::new(Arc::clone(&node.schema), keys));
                self.vertex(index, node, vec![Route::ByKey(keys.clone())], latest, &[]);
            }
        }
        Ok(())
    }

    /// Counts the consumers of a node's main output.
    fn consumer_count(&self, index: usize) -> usize {
        let reads_main_output = |node: &&Node| !matches!(node.kind, Kind::Late | Kind::Rejected);
        let inputs = self
            .plan
            .nodes
            .iter()
            .filter(reads_main_output)
            .flat_map(|node| &node.inputs);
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

    fn vertex(
        &mut self,
        index: usize,
        node: &Node,
        routes: Vec<Route>,
        operator: Box<dyn Operator>,
        side_outputs: &[SchemaRef],
    ) {
        let inputs = node.inputs.iter().zip(routes);
        let mut outputs = vec![Arc::clone(&node.schema)];
        outputs.extend(side_outputs.iter().cloned());
        let vertex = Vertex {
            name: node.name.clone(),
            inputs: inputs.map(|(input, route)| self.edge(*input, route)).collect(),
            outputs,
            body: Body::Operator {
                operators: vec![operator],
            },
        };
        self.add(index, vertex);
    }

    fn add(&mut self, index: usize, vertex: Vertex) {
        self.vertices.push(vertex);
        let vertex = self.vertices.len() - 1;
        self.outputs_by_node.insert(index, OutputPort { vertex, port: 0 });
    }

    fn join_shape(&self, node: &Node) -> Shape {
        let input = |port: usize| Arc::clone(&self.plan.nodes[node.inputs[port]].schema);
        let any_join!(left_keys, right_keys, outer, condition) = &node.kind else {
            unreachable!("the caller matched a join")
        };
        Shape {
            inputs: [input(0), input(1)],
            schema: Arc::clone(&node.schema),
            keys: [left_keys.clone(), right_keys.clone()],
            outer: *outer,
            condition: condition.clone(),
        }
    }

    /// Returns the join operator, and the partitioning columns of each side.
    fn join(&self, node: &Node) -> (Box<dyn Operator>, [Vec<usize>; 2]) {
        let mut shape = self.join_shape(node);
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
                let join = StreamJoin::new(&shape, Some(bounds), node.watermark_delay_ms());
                (Box::new(join), shape.keys)
            }
            Kind::WindowJoin {
                left_window,
                right_window,
                ..
            } => {
                let join = WindowJoin::new(&shape, [*left_window, *right_window]);
                let routes = [
                    route(&shape.keys[0], *left_window),
                    route(&shape.keys[1], *right_window),
                ];
                (Box::new(join), routes)
            }
            Kind::TableJoin { .. } => (Box::new(LookupJoin::new(&shape)), shape.keys),
            Kind::VersionJoin {
                left_time, right_time, ..
            } => {
                let join = TemporalJoin::new(&shape, [*left_time, *right_time]);
                (Box::new(join), shape.keys)
            }
            _ => {
                shape.outer = JoinKind::Inner;
                (Box::new(StreamJoin::new(&shape, None, 0)), shape.keys)
            }
        }
    }

    fn source(&mut self, index: usize, node: &Node, spec: &SourceSpec) -> Result<(), LowerError> {
        let options_error = |source| LowerError::Options {
            name: spec.name.clone(),
            source,
        };
        let mut options = spec.options.clone();
        let idle = options.remove(IDLE_OPTION).map(|text| {
            let expected = || OptionError::new(IDLE_OPTION, "a number of milliseconds");
            text.parse().map(Duration::from_millis).map_err(|_| expected())
        });
        let idle = idle.transpose().map_err(options_error)?;
        let columns = Columns::new(&spec.schema, &spec.used);
        connect::check_source(&columns, &options).map_err(options_error)?;
        let deletes = spec.may_delete(&node.schema).then_some(spec.used.len());
        let shift = |column: usize| column + usize::from(deletes.is_some_and(|deletes| column >= deletes));
        let (columns, schema, mut head) = match deletes {
            Some(_) => deletions::records(spec, &node.schema),
            None => (columns, Arc::clone(&node.schema), Vec::new()),
        };
        let exprs: Vec<_> = spec.computed.iter().map(|(_, expr)| expr.remap(&shift)).collect();
        if !exprs.is_empty() {
            head.push(Box::new(Compute::new(exprs, &schema)));
        }
        let event_times = spec.watermark.map(|watermark| EventTimes {
            column: shift(watermark.column),
            delay_ms: watermark.delay_ms,
            idle,
        });
        let vertex = Vertex {
            name: node.name.clone(),
            inputs: Vec::new(),
            outputs: vec![Arc::clone(&schema), rejected_schema()],
            body: Body::Source {
                open: Box::new(move |context| connect::open_source(&columns, &options, context)),
                head,
                event_times,
                tail: Vec::new(),
            },
        };
        self.add(index, vertex);
        if let Some(deletes) = deletes {
            self.tables.insert(index, (self.vertices.len() - 1, deletes));
            if self.consumer_count(index) > self.deletion_readers(index) {
                self.drop_deletes(index, node, &schema, deletes);
            }
        }
        Ok(())
    }

    fn sink(&mut self, node: &Node, spec: &SinkSpec) -> Result<(), LowerError> {
        connect::check_sink(&spec.schema, &spec.options).map_err(|source| LowerError::Options {
            name: spec.name.clone(),
            source,
        })?;
        let (schema, options) = (Arc::clone(&spec.schema), spec.options.clone());
        let route = || crate::capabilities::routing_key(&spec.schema, &spec.options).map_or(Route::Here, Route::ByKey);
        let inputs = node.inputs.iter().map(|input| self.edge(*input, route())).collect();
        self.vertices.push(Vertex {
            name: node.name.clone(),
            inputs,
            outputs: Vec::new(),
            body: Body::Sink {
                open: Box::new(move |context| connect::open_sink(&schema, &options, context)),
            },
        });
        Ok(())
    }
}

fn assign(window: &Window, schema: &SchemaRef) -> Option<Assign> {
    let schema = Arc::clone(schema);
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

fn aggregate(node: &Node, input: &SchemaRef) -> Box<dyn Operator> {
    let Kind::Aggregate {
        window,
        keys,
        aggregates,
        lateness_ms,
        ..
    } = &node.kind
    else {
        unreachable!("the caller matched an aggregate")
    };
    let schema = Arc::clone(&node.schema);
    match *window {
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
    }
}
