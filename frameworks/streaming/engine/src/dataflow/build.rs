//! Translates a job's [`Graph`] into a dataflow of the `timely` library. Auxiliary dataflows carry backpressure
//! acknowledgements, the activity and watermark of each source, and the updates of watermark alignment.

use std::cell::{OnceCell, RefCell};
use std::collections::HashSet;
use std::rc::Rc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_errors::with_causes;
use timely::ExchangeData;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::{DistributorPact, Exchange, ParallelizationContract, Pipeline};
use timely::dataflow::operators::Capability;
use timely::dataflow::operators::core::unordered_input::UnorderedInput;
use timely::dataflow::operators::generic::builder_rc::OperatorBuilder;
use timely::dataflow::operators::generic::operator::Operator as _;
use timely::dataflow::{Scope, Stream};
use timely::progress::frontier::MutableAntichain;
use timely::worker::Worker;

use super::Settings;
use super::async_stage::AsyncStage;
use super::backpressure::{Credit, Gate};
use super::batch_message::{self, BatchMessage};
use super::context::{PendingCommits, WorkerContext};
use super::exchange::HashExchange;
use super::graph::{Body, Edge, Graph, Route, Vertex};
use super::sink::SinkOperator;
use super::source::SourceVertex;
use super::source_dependencies::SourceDependencies;
use super::source_progress::{ProgressBoard, ProgressUpdate};
use super::stage::{Emitter, Stage};
use super::timestamp::{Time, min_frontier};
use crate::batch::RecordBatch;
use crate::changes;
use crate::connect::{SourceContext, Waker};
use crate::operators::Operator;

/// Wakes a source.
pub(super) type Activate = Box<dyn Fn()>;
/// The polling interval for an operator that is blocked on external I/O.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_millis(5);

type BatchStream<'scope> = Stream<'scope, Time, BatchMessage>;

/// Builds an auxiliary dataflow, in which all messages have the same timestamp. Returns the function that sends a message
/// to the worker with the index `target(message)`, which passes it to `receive`.
fn side_channel<T: ExchangeData + Clone>(
    worker: &mut Worker,
    name: &str,
    target: fn(&T) -> u64,
    receive: impl Fn(T) + 'static,
) -> Box<dyn Fn(T)> {
    let (handle, capability) = worker.dataflow::<u64, _, _>(|scope| {
        let (input, stream) = scope.new_unordered_input::<CapacityContainerBuilder<Vec<T>>>();
        stream.sink(Exchange::new(target), name, move |(input, _)| {
            input.for_each(|_, messages: &mut Vec<T>| messages.drain(..).for_each(&receive));
        });
        input
    });
    let handle = RefCell::new(handle);
    Box::new(move |message| handle.borrow_mut().activate().session(&capability).give(message))
}

/// Builds the channel on which workers acknowledge the bytes that they have received, which returns backpressure credit
/// to the sender. Call the result with the index of the sending worker and the number of bytes.
pub(super) fn acknowledgements(worker: &mut Worker, credit: Rc<Credit>, credit_bytes: u64) -> Rc<dyn Fn(u32, u64)> {
    let to_sender = |(origin, _): &(u32, u64)| u64::from(*origin);
    let send = side_channel(worker, "credit", to_sender, move |(_, bytes)| {
        credit.acknowledged(bytes)
    });
    // Send acknowledgements in batches, but never withhold so much credit that a sender blocks forever.
    let min_batch_bytes = credit_bytes / (4 * worker.peers() as u64);
    let unacknowledged = RefCell::new(vec![0; worker.peers()]);
    Rc::new(move |origin, bytes| {
        let unacknowledged = &mut unacknowledged.borrow_mut()[origin as usize];
        *unacknowledged += bytes;
        if *unacknowledged >= min_batch_bytes {
            send((origin, std::mem::take(unacknowledged)));
        }
    })
}

/// Builds the channel on which workers exchange the progress of their sources.
pub(super) fn source_progress(worker: &mut Worker, dependencies: Vec<SourceDependencies>) -> Rc<ProgressBoard> {
    let board: Rc<OnceCell<Rc<ProgressBoard>>> = Rc::default();
    let receiver = Rc::clone(&board);
    let receive = move |update| receiver.get().iter().for_each(|board| board.receive(update));
    let send = side_channel(worker, "progress", |update: &ProgressUpdate| update.to as u64, receive);
    Rc::clone(board.get_or_init(|| Rc::new(ProgressBoard::new(worker.index(), worker.peers(), dependencies, send))))
}

/// Builds the job's dataflow on this worker. Returns the activators of its sources.
pub(super) fn build(
    worker: &mut Worker,
    mut graph: Graph,
    settings: &Settings,
    shared: &WorkerContext,
) -> Result<Vec<Activate>, String> {
    batch_message::register(changes::truncation().schema_ref());
    for vertex in &mut graph.vertices {
        vertex.outputs.iter().for_each(batch_message::register);
        let opened = vertex.body.open_operators();
        opened.map_err(|error| format!("{}: {error}", vertex.name))?;
    }
    let async_consumers = graph.async_consumers();
    let gates: Vec<Rc<Gate>> = graph.vertices.iter().map(|_| Rc::default()).collect();
    worker.dataflow_named::<Time, _, _>(&settings.job, |scope| {
        let mut activators = Vec::new();
        let mut streams: Vec<Vec<BatchStream<'_>>> = Vec::new();
        let edges = graph.vertices.iter().flat_map(|vertex| &vertex.inputs);
        let has_side_consumer: HashSet<usize> = edges.filter(|edge| edge.port > 0).map(|edge| edge.from).collect();
        for (number, mut vertex) in graph.vertices.into_iter().enumerate() {
            let name = vertex.name.clone();
            let downstream_gates = async_consumers[number]
                .iter()
                .map(|consumer| Rc::clone(&gates[*consumer]));
            let shared = &WorkerContext {
                gates: downstream_gates.collect(),
                ..shared.clone()
            };
            let added = if let Some(operators) = vertex.body.async_chain().map(std::mem::take) {
                add_async_stage(scope, &vertex, operators, &gates[number], &streams, shared)
            } else if has_side_consumer.contains(&number) {
                add_vertex(scope, vertex, &streams, settings, shared, &mut activators)
            } else {
                add_combined(scope, vertex, &streams, settings, shared, &mut activators)
            };
            streams.push(added.map_err(|reason| format!("{name}: {reason}"))?);
        }
        Ok(activators)
    })
}

/// Adds a vertex whose side outputs are unused. If its rows come from several workers and its operator has a combiner
/// (a local pre-aggregation), the combiner is inserted before the exchange.
fn add_combined<'scope>(
    scope: Scope<'scope, Time>,
    mut vertex: Vertex,
    streams: &[Vec<BatchStream<'scope>>],
    settings: &Settings,
    shared: &WorkerContext,
    activators: &mut Vec<Activate>,
) -> Result<Vec<BatchStream<'scope>>, String> {
    let combiner = match (&vertex.body, &vertex.inputs[..]) {
        (Body::Operator { operators }, [_]) if shared.peers > 1 => operators.first().and_then(|first| first.combiner()),
        _ => None,
    };
    let Some(combiner) = combiner else {
        return add_vertex(scope, vertex, streams, settings, shared, activators);
    };
    batch_message::register(&combiner.schema);
    let edge = vertex.inputs.remove(0);
    let local_edge = Edge {
        route: Route::Here,
        ..edge
    };
    let name = format!("{}/combined", vertex.name);
    let combined = add_stage(scope, name, &[local_edge], 2, streams, vec![combiner.operator], shared)?;
    vertex.inputs = [edge.route, Route::ByKey(combiner.keys)]
        .into_iter()
        .enumerate()
        .map(|(port, route)| Edge { from: 0, port, route })
        .collect();
    add_vertex(scope, vertex, &[combined], settings, shared, activators)
}

fn add_vertex<'scope>(
    scope: Scope<'scope, Time>,
    vertex: Vertex,
    streams: &[Vec<BatchStream<'scope>>],
    settings: &Settings,
    shared: &WorkerContext,
    activators: &mut Vec<Activate>,
) -> Result<Vec<BatchStream<'scope>>, String> {
    let Vertex {
        name,
        inputs,
        outputs,
        body,
    } = vertex;
    match body {
        Body::Source {
            open,
            head,
            event_times,
            tail,
        } => {
            let builder = OperatorBuilder::new(name.clone(), scope);
            subscribe_to_gates(scope, &builder, shared);
            let waker = waker(scope, &builder);
            let context = SourceContext {
                index: shared.index,
                peers: shared.peers,
                waker,
            };
            let source = match open(&context) {
                Ok(source) => source,
                Err(error) => return abort_build(builder, with_causes(&error)),
            };
            let source = match SourceVertex::new(name, source, head, event_times, tail, shared.clone()) {
                Ok(source) => Rc::new(RefCell::new(source)),
                Err(reason) => return abort_build(builder, reason),
            };
            shared.sources.borrow_mut().push(Rc::clone(&source));
            let (streams, activate) = add_source(scope, builder, source);
            activators.push(activate);
            Ok(streams)
        }
        Body::Operator { operators } => add_stage(scope, name, &inputs, outputs.len(), streams, operators, shared),
        Body::Sink { open } => {
            let context = shared.sink_context(&name, settings);
            let sink = open(&context).map_err(|error| with_causes(&error))?;
            let pending = Rc::new(RefCell::new(PendingCommits {
                name: name.clone(),
                sink,
                handles: Vec::new(),
                is_failing: false,
            }));
            shared.sinks.borrow_mut().push(Rc::clone(&pending));
            let operator = Box::new(SinkOperator::new(pending, !outputs.is_empty(), shared.clone()));
            add_stage(scope, name, &inputs, outputs.len(), streams, vec![operator], shared)
        }
    }
}

/// Fails the construction of an operator. Timely requires every builder to be completed, so this builds an empty one.
fn abort_build<T>(builder: OperatorBuilder<'_, Time>, reason: String) -> Result<T, String> {
    builder.build(|_| |_: &[MutableAntichain<Time>]| {});
    Err(reason)
}

/// Creates a waker that activates the operator from any thread.
fn waker(scope: Scope<'_, Time>, builder: &OperatorBuilder<'_, Time>) -> Waker {
    let activator = scope
        .worker()
        .sync_activator_for(builder.operator_info().address.to_vec());
    // The activator is not `Sync`.
    let activator = Mutex::new(activator);
    Waker::new(move || {
        let _ = activator.lock().activate();
    })
}

/// Makes the operator resume as soon as an asynchronous operator downstream accepts batches again.
fn subscribe_to_gates(scope: Scope<'_, Time>, builder: &OperatorBuilder<'_, Time>, shared: &WorkerContext) {
    let activator = scope.activator_for(builder.operator_info().address);
    shared.gates.iter().for_each(|gate| gate.subscribe(&activator));
}

fn add_source<'scope>(
    scope: Scope<'scope, Time>,
    mut builder: OperatorBuilder<'scope, Time>,
    source: Rc<RefCell<SourceVertex>>,
) -> (Vec<BatchStream<'scope>>, Activate) {
    let (mut rows, rows_stream) = builder.new_output::<BatchMessage>();
    let (mut rejected, rejected_stream) = builder.new_output::<BatchMessage>();
    let address = builder.operator_info().address;
    let activator = scope.activator_for(Rc::clone(&address));
    builder.build(move |capabilities| {
        let mut capability: Option<[Capability<Time>; 2]> = capabilities.try_into().ok();
        move |_| {
            let delay = {
                let mut rows = rows.activate();
                let mut rejected = rejected.activate();
                let mut give = |capabilities: &[Capability<Time>; 2], port: usize, batch: RecordBatch| {
                    let mut message = BatchMessage::new(batch);
                    match port {
                        0 => rows.give(&capabilities[0], &mut message),
                        _ => rejected.give(&capabilities[1], &mut message),
                    }
                };
                source.borrow_mut().poll(&mut capability, &mut give)
            };
            match delay {
                Some(Duration::ZERO) => activator.activate(),
                Some(delay) => activator.activate_after(delay),
                None => {}
            }
        }
    });
    let activator = scope.activator_for(address);
    (
        vec![rows_stream, rejected_stream],
        Box::new(move || activator.activate()),
    )
}

type InputReader = Box<dyn FnMut(&mut dyn FnMut(Time, BatchMessage))>;

fn add_input<'scope>(
    builder: &mut OperatorBuilder<'scope, Time>,
    edge: &Edge,
    streams: &[Vec<BatchStream<'scope>>],
    shared: &WorkerContext,
) -> InputReader {
    let stream = streams[edge.from][edge.port].clone();
    match &edge.route {
        Route::Here => input_reader(builder, stream, Pipeline),
        Route::ByKey(columns) => {
            let (columns, index, credit) = (columns.clone(), shared.index, Rc::clone(&shared.credit));
            let pact = DistributorPact(move |peers| HashExchange::new(columns, index, peers, credit));
            input_reader(builder, stream, pact)
        }
    }
}

fn input_reader<'scope>(
    builder: &mut OperatorBuilder<'scope, Time>,
    stream: BatchStream<'scope>,
    pact: impl ParallelizationContract<Time, BatchMessage>,
) -> InputReader {
    let mut input = builder.new_input(stream, pact);
    Box::new(move |on_message| {
        // Each message has exactly one timestamp, that of its capability.
        input.for_each(|capability, message| {
            on_message(*capability.stamp().expect_singleton(), std::mem::take(message))
        });
    })
}

fn add_stage<'scope>(
    scope: Scope<'scope, Time>,
    name: String,
    inputs: &[Edge],
    outputs: usize,
    streams: &[Vec<BatchStream<'scope>>],
    operators: Vec<Box<dyn Operator>>,
    shared: &WorkerContext,
) -> Result<Vec<BatchStream<'scope>>, String> {
    let mut builder = OperatorBuilder::new(name.clone(), scope);
    let mut input_readers: Vec<InputReader> = inputs
        .iter()
        .map(|edge| add_input(&mut builder, edge, streams, shared))
        .collect();
    let (mut output_handles, streams): (Vec<_>, Vec<_>) =
        (0..outputs).map(|_| builder.new_output::<BatchMessage>()).unzip();
    let activator = scope.activator_for(builder.operator_info().address);
    subscribe_to_gates(scope, &builder, shared);
    let is_ordered = matches!(inputs, [edge] if shared.peers == 1 || edge.route == Route::Here);
    let mut stage = match Stage::new(name, operators, is_ordered, shared.clone()) {
        Ok(stage) => stage,
        Err(reason) => return abort_build(builder, reason),
    };
    // Rescheduling keeps the operator alive while it is blocked on external I/O, even if its inputs have ended.
    builder.build_reschedule(move |mut capabilities| {
        let mut open = true;
        move |frontiers| {
            if !open {
                return false;
            }
            if stage.must_wait() {
                activator.activate_after(BLOCKED_POLL_INTERVAL);
                return true;
            }
            let mut sessions: Vec<_> = output_handles.iter_mut().map(|handle| handle.activate()).collect();
            let mut emitter = Emitter {
                capabilities: &mut capabilities,
                emit: &mut |capability, port, batch| sessions[port].give(capability, &mut BatchMessage::new(batch)),
            };
            stage.clock(&mut emitter);
            for (port, read_input) in input_readers.iter_mut().enumerate() {
                read_input(&mut |time, message| stage.receive_batch(port, time, message, &mut emitter));
            }
            open = stage.advance(frontiers, &mut emitter);
            if !open {
                capabilities.clear();
            } else if stage.is_blocked() || stage.awaits_commit() {
                activator.activate_after(BLOCKED_POLL_INTERVAL);
            } else if stage.is_ending() || stage.has_backlog() {
                activator.activate();
            } else if let Some(delay) = stage.timer_delay() {
                activator.activate_after(delay);
            }
            open
        }
    });
    Ok(streams)
}

/// Adds a chain that starts with an asynchronous operator. Its input stays on the worker.
fn add_async_stage<'scope>(
    scope: Scope<'scope, Time>,
    vertex: &Vertex,
    operators: Vec<Box<dyn Operator>>,
    gate: &Rc<Gate>,
    streams: &[Vec<BatchStream<'scope>>],
    shared: &WorkerContext,
) -> Result<Vec<BatchStream<'scope>>, String> {
    let [edge @ Edge { route: Route::Here, .. }] = &vertex.inputs[..] else {
        return Err("an asynchronous operator must have one input, without an exchange".to_owned());
    };
    let mut builder = OperatorBuilder::new(vertex.name.clone(), scope);
    let mut input = builder.new_input(streams[edge.from][edge.port].clone(), Pipeline);
    let (mut output_handles, streams): (Vec<_>, Vec<_>) = (0..2).map(|_| builder.new_output::<BatchMessage>()).unzip();
    let activator = scope.activator_for(builder.operator_info().address);
    subscribe_to_gates(scope, &builder, shared);
    let (waker, blocked) = (waker(scope, &builder), Rc::clone(&shared.blocked));
    let mut stage = match AsyncStage::new(vertex.name.clone(), operators, Rc::clone(gate), waker, shared.clone()) {
        Ok(stage) => stage,
        Err(error) => return abort_build(builder, error.to_string()),
    };
    builder.build(move |_| {
        move |frontiers| {
            input.for_each(|capability, message: &mut BatchMessage| {
                let time = *capability.stamp().expect_singleton();
                if let Some(batch) = message.take().filter(|batch| !changes::is_truncation(batch)) {
                    stage.receive_batch([0, 1].map(|port| capability.delayed(&time, port)), batch);
                }
            });
            let mut sessions: Vec<_> = output_handles.iter_mut().map(|handle| handle.activate()).collect();
            stage.poll(min_frontier(frontiers).watermark, &mut |capability, port, batch| {
                sessions[port].give(capability, &mut BatchMessage::new(batch));
            });
            if blocked.get() > 0 {
                activator.activate_after(BLOCKED_POLL_INTERVAL);
            }
        }
    });
    Ok(streams)
}
