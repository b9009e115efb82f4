//! Typed streams and their stateless operations.

use std::fmt;
use std::marker::PhantomData;
use std::rc::Rc;

use super::destination::Destination;
use super::event_time_check::TimeRequirement;
use super::keyed::Keyed;
use super::nodes::{Node, SharedNodes, Step, StepOutput};
use super::record::{Rows, schema};
use super::side_output::SideOutputs;
use super::stateless::{Filter, FlatMap, Prepare, SelectColumns};
use super::{JobError, Record, Side};
use crate::batch::SchemaRef;
use crate::operators::{Operator, Output};

/// A stream of records, on all workers of a job.
///
/// Closures get records by reference. A numeric field costs nothing unless the closure reads it. String fields are
/// always copied. Operations consume the stream; [`Clone`] it to branch.
#[must_use = "a stream has no effect unless it is consumed"]
pub struct Stream<T> {
    pub(super) nodes: SharedNodes,
    pub(super) output: StepOutput,
    marker: PhantomData<fn() -> T>,
}

impl<T> Clone for Stream<T> {
    fn clone(&self) -> Stream<T> {
        Stream::at(&self.nodes, self.output)
    }
}

impl<T> fmt::Debug for Stream<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Stream").field(&self.output).finish()
    }
}

impl<T> Stream<T> {
    pub(super) fn at(nodes: &SharedNodes, output: StepOutput) -> Stream<T> {
        Stream {
            nodes: Rc::clone(nodes),
            output,
            marker: PhantomData,
        }
    }
}

impl<T: Record> Stream<T> {
    /// Adds a stateless step. `can_reject` is true if the step can reject rows, which become dead letters.
    pub(super) fn stateless<U: Record>(
        &self,
        kind: &'static str,
        can_reject: bool,
        make: impl FnOnce(&str) -> Box<dyn Operator> + 'static,
    ) -> Stream<U> {
        let make = Box::new(make);
        let node = Node::new::<U>(kind, None, &[self.output], Step::Stateless { make, can_reject });
        Stream::at(&self.nodes, self.nodes.borrow_mut().add(node))
    }

    /// Adds the step that computes a `U` from each record for a stateful step: the key, and maybe the event time and
    /// the arguments of aggregates. `schema` starts with the columns of a `U`. Any further columns hold the original
    /// record.
    pub(super) fn prepare<U: Record>(&self, schema: SchemaRef, make: impl FnMut(&T) -> U + 'static) -> Stream<U> {
        let prepare = Prepare::new(make, schema.clone());
        let can_reject = false;
        let prepared = self.stateless("key", can_reject, |_| Box::new(prepare));
        self.nodes.borrow_mut().widen(prepared.output.node, schema);
        prepared
    }

    /// Adds a stateful step, whose input is this stream, partitioned by its first columns, which hold the key `K`.
    pub(super) fn stateful<K: Record, U: Record>(
        &self,
        kind: &'static str,
        side_outputs: Rc<SideOutputs>,
        time_requirement: TimeRequirement,
        make: impl FnOnce(&str) -> Box<dyn Operator> + 'static,
    ) -> Stream<U> {
        let step = Step::Operator {
            make: Box::new(make),
            side_outputs,
            time_requirement,
        };
        let node = Node::keyed::<K>(kind, &[self.output], schema::<U>(), step);
        Stream::at(&self.nodes, self.nodes.borrow_mut().add(node))
    }

    /// Maps each record to a new one.
    pub fn map<U: Record>(self, mut make: impl FnMut(&T) -> U + 'static) -> Stream<U> {
        self.stateless("map", false, |step| {
            let apply = move |row: &T, rows: &mut Rows<U>, _: &mut Output| {
                rows.push(&make(row));
                Ok(())
            };
            Box::new(FlatMap::new(step, apply))
        })
    }

    /// Keeps the records for which `keep` returns true.
    pub fn filter(self, keep: impl FnMut(&T) -> bool + 'static) -> Stream<T> {
        self.stateless("filter", false, |_| {
            Box::new(Filter {
                keep,
                marker: PhantomData,
            })
        })
    }

    /// Maps each record to any number of records: `make` returns an `Option`, a `Vec` or any other iterable.
    pub fn flat_map<U: Record, I: IntoIterator<Item = U>>(self, mut make: impl FnMut(&T) -> I + 'static) -> Stream<U> {
        self.stateless("flat_map", false, |step| {
            let apply = move |row: &T, rows: &mut Rows<U>, output: &mut Output| {
                make(row).into_iter().for_each(|record| rows.emit(&record, 0, output));
                Ok(())
            };
            Box::new(FlatMap::new(step, apply))
        })
    }

    /// Maps each record with a fallible closure. Failed records go to the job's [dead
    /// letters](super::Flow::dead_letters), with the error as the reason.
    pub fn try_map<U: Record, E: fmt::Display>(self, mut make: impl FnMut(&T) -> Result<U, E> + 'static) -> Stream<U> {
        self.stateless("try_map", true, |step| {
            let apply = move |row: &T, rows: &mut Rows<U>, _: &mut Output| {
                rows.push(&make(row).map_err(|error| error.to_string())?);
                Ok(())
            };
            Box::new(FlatMap::new(step, apply))
        })
    }

    /// All records of this stream and another one.
    pub fn union(self, other: Stream<T>) -> Stream<T> {
        let node = Node::new::<T>("union", None, &[self.output, other.output], Step::Union);
        Stream::at(&self.nodes, self.nodes.borrow_mut().add(node))
    }

    /// Partitions the stream by `key`: records with the same key go to the same worker, in order.
    pub fn key_by<K: Record, F: FnMut(&T) -> K + 'static>(self, key: F) -> Keyed<K, T, F> {
        Keyed::new(self, key)
    }

    /// Names the step that produces this stream. The name identifies the step's state across restarts, so the state
    /// survives changes to the rest of the program. Names must be unique.
    pub fn named(self, name: &str) -> Stream<T> {
        self.nodes.borrow_mut().name(self.output.node, name);
        self
    }

    /// Reads a side output of the step that produces this stream, or of the last stateful step before it.
    pub fn side<S: Record>(&self, side: Side<S>) -> Stream<S> {
        let found = self.nodes.borrow().side_outputs(self.output.node);
        let found = found.and_then(|(node, side_outputs)| Some((node, side_outputs.read(side)?)));
        let Some((node, side_port)) = found else {
            self.nodes.borrow_mut().fail(JobError::Side(side.name().to_owned()));
            let empty = self.clone().filter(|_| false);
            return Stream::at(&empty.nodes, empty.output);
        };
        let port = side_port.port;
        let raw = Stream::<S>::at(&self.nodes, StepOutput { node, port });
        if side_port.skip == 0 {
            return raw;
        }
        let select = SelectColumns {
            columns: (side_port.skip..side_port.skip + S::WIDTH).collect(),
            schema: schema::<S>(),
        };
        raw.stateless("late", false, move |_| Box::new(select))
    }

    /// Writes the stream to a sink. `name` identifies the sink's staged data across restarts.
    pub fn sink(self, name: &str, destination: Destination<T>) {
        let mut nodes = self.nodes.borrow_mut();
        match destination.open(name) {
            Ok(open) => {
                nodes.add(Node::new::<T>("sink", Some(name), &[self.output], Step::Sink(open)));
            }
            Err(error) => nodes.fail(error),
        }
    }
}
