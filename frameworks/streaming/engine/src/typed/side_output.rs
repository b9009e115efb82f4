//! Side outputs: additional outputs of a step, each identified and typed by a [`Side`].

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;

use super::Record;
use super::record::Rows;
use crate::batch::{RecordBatch, SchemaRef};
use crate::dataflow::rejected_schema;
use crate::operators::Output;
use crate::operators::aggregate::LATE;

/// A side output of a step. [`Context::emit_to`](super::Context::emit_to) and [`Windowed::late`](super::Windowed::late)
/// write to it, and [`Stream::side`](super::Stream::side) reads it.
///
/// ```
/// use proffer_stream_engine::typed::Side;
/// const DECLINED: Side<String> = Side::named("declined");
/// ```
pub struct Side<T> {
    name: &'static str,
    marker: PhantomData<fn() -> T>,
}

impl<T> Side<T> {
    /// Creates a side output. The name distinguishes it from others of the same step.
    pub const fn named(name: &'static str) -> Side<T> {
        Side {
            name,
            marker: PhantomData,
        }
    }

    pub(super) fn name(self) -> &'static str {
        self.name
    }
}

impl<T> Clone for Side<T> {
    fn clone(&self) -> Side<T> {
        *self
    }
}

impl<T> Copy for Side<T> {}

impl<T> fmt::Debug for Side<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Side").field(&self.name).finish()
    }
}

/// A type-erased batch builder.
trait AnyRows {
    fn schema(&self) -> SchemaRef;
    fn take(&mut self) -> Option<RecordBatch>;
    fn as_any(&mut self) -> &mut dyn Any;
}

impl<T: Record> AnyRows for Rows<T> {
    fn schema(&self) -> SchemaRef {
        Rows::schema(self).clone()
    }

    fn take(&mut self) -> Option<RecordBatch> {
        Rows::take(self)
    }

    fn as_any(&mut self) -> &mut dyn Any {
        self
    }
}

pub(super) struct Named {
    name: &'static str,
    rows: Box<dyn AnyRows>,
}

/// The side outputs of one step.
pub(super) enum Sides {
    Nothing,
    /// The outputs of a process function: first the dead letters, then each side output that has a reader.
    Named(RefCell<Vec<Named>>),
    /// The late rows of a window. Each row starts with `prefix_columns` columns for the key, the time and the
    /// aggregates' arguments. The original record's columns follow if the job reads the side output.
    Late {
        schema: SchemaRef,
        side: Option<(&'static str, TypeId)>,
        prefix_columns: usize,
    },
}

/// The port and columns of a side output.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SidePort {
    pub(super) port: usize,
    /// The number of leading columns to skip to reach the record's columns.
    pub(super) skip: usize,
}

impl Sides {
    pub(super) fn named() -> Sides {
        Sides::Named(RefCell::default())
    }

    /// Returns true if port 1 carries dead letters.
    pub(super) fn has_dead_letters(&self) -> bool {
        matches!(self, Sides::Named(_))
    }

    pub(super) fn schemas(&self) -> Vec<SchemaRef> {
        match self {
            Sides::Nothing => Vec::new(),
            Sides::Late { schema, .. } => vec![schema.clone()],
            Sides::Named(named) => {
                let named = named.borrow();
                let named = named.iter().map(|named| named.rows.schema());
                std::iter::once(rejected_schema()).chain(named).collect()
            }
        }
    }

    /// Registers a reader of a side output, and returns where its rows are.
    pub(super) fn read<T: Record>(&self, side: Side<T>) -> Option<SidePort> {
        match self {
            Sides::Nothing => None,
            Sides::Late {
                side: late,
                prefix_columns,
                ..
            } => {
                let port = SidePort {
                    port: LATE,
                    skip: *prefix_columns,
                };
                (*late == Some((side.name, TypeId::of::<T>()))).then_some(port)
            }
            Sides::Named(named) => {
                let mut named = named.borrow_mut();
                let index = match named.iter().position(|other| other.name == side.name) {
                    Some(index) => index,
                    None => {
                        named.push(Named {
                            name: side.name,
                            rows: Box::new(Rows::<T>::new()),
                        });
                        named.len() - 1
                    }
                };
                named[index].rows.as_any().is::<Rows<T>>().then_some(SidePort {
                    port: 2 + index,
                    skip: 0,
                })
            }
        }
    }

    /// Emits a row, if the side output has a reader.
    pub(super) fn emit<T: Record>(&self, side: Side<T>, row: &T, output: &mut Output) {
        let Sides::Named(named) = self else { return };
        for (index, named) in named.borrow_mut().iter_mut().enumerate() {
            if named.name != side.name {
                continue;
            }
            if let Some(rows) = named.rows.as_any().downcast_mut::<Rows<T>>() {
                rows.emit(row, 2 + index, output);
            }
        }
    }

    pub(super) fn flush(&self, output: &mut Output) {
        let Sides::Named(named) = self else { return };
        for (index, named) in named.borrow_mut().iter_mut().enumerate() {
            named
                .rows
                .take()
                .into_iter()
                .for_each(|batch| output.emit_to(2 + index, batch));
        }
    }
}

impl Sides {
    /// The late rows of a window. `input` ends with the columns of a `T` if `side` is read.
    pub(super) fn late<T: Record>(side: Option<Side<T>>, input: SchemaRef) -> Sides {
        Sides::Late {
            prefix_columns: input.fields().len() - if side.is_some() { T::WIDTH } else { 0 },
            schema: input,
            side: side.map(|side| (side.name, TypeId::of::<T>())),
        }
    }
}
