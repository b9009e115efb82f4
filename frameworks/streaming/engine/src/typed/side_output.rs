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
trait AnyRows: Any {
    fn schema(&self) -> SchemaRef;
    fn take(&mut self) -> Option<RecordBatch>;
}

impl<T: Record> AnyRows for Rows<T> {
    fn schema(&self) -> SchemaRef {
        Rows::schema(self).clone()
    }

    fn take(&mut self) -> Option<RecordBatch> {
        Rows::take(self)
    }
}

/// A side output that has a reader, with its buffered rows.
pub(super) struct NamedOutput {
    name: &'static str,
    rows: Box<dyn AnyRows>,
}

/// The port of the first named side output. It follows the main output and the dead letters.
const FIRST_NAMED_PORT: usize = 2;

/// The side outputs of one step.
pub(super) enum SideOutputs {
    None,
    /// The outputs of a process function: first the dead letters, then each side output that has a reader.
    Named(RefCell<Vec<NamedOutput>>),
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

impl SideOutputs {
    pub(super) fn named() -> SideOutputs {
        SideOutputs::Named(RefCell::default())
    }

    /// Returns true if port 1 carries dead letters.
    pub(super) fn has_dead_letters(&self) -> bool {
        matches!(self, SideOutputs::Named(_))
    }

    pub(super) fn schemas(&self) -> Vec<SchemaRef> {
        match self {
            SideOutputs::None => Vec::new(),
            SideOutputs::Late { schema, .. } => vec![schema.clone()],
            SideOutputs::Named(named) => {
                let named = named.borrow();
                let named = named.iter().map(|named| named.rows.schema());
                std::iter::once(rejected_schema()).chain(named).collect()
            }
        }
    }

    /// Registers a reader of a side output, and returns where its rows are.
    pub(super) fn read<T: Record>(&self, side: Side<T>) -> Option<SidePort> {
        match self {
            SideOutputs::None => None,
            SideOutputs::Late {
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
            SideOutputs::Named(named) => {
                let mut named = named.borrow_mut();
                let index = match named.iter().position(|other| other.name == side.name) {
                    Some(index) => index,
                    None => {
                        named.push(NamedOutput {
                            name: side.name,
                            rows: Box::new(Rows::<T>::new()),
                        });
                        named.len() - 1
                    }
                };
                let (rows, port): (&dyn Any, _) = (&*named[index].rows, FIRST_NAMED_PORT + index);
                rows.is::<Rows<T>>().then_some(SidePort { port, skip: 0 })
            }
        }
    }

    /// Emits a row, if the side output has a reader.
    pub(super) fn emit<T: Record>(&self, side: Side<T>, row: &T, output: &mut Output) {
        let SideOutputs::Named(named) = self else { return };
        for (index, named) in named.borrow_mut().iter_mut().enumerate() {
            let rows: &mut dyn Any = &mut *named.rows;
            if named.name == side.name
                && let Some(rows) = rows.downcast_mut::<Rows<T>>()
            {
                rows.emit(row, FIRST_NAMED_PORT + index, output);
            }
        }
    }

    pub(super) fn flush(&self, output: &mut Output) {
        let SideOutputs::Named(named) = self else { return };
        for (index, named) in named.borrow_mut().iter_mut().enumerate() {
            if let Some(batch) = named.rows.take() {
                output.emit_to(FIRST_NAMED_PORT + index, batch);
            }
        }
    }

    /// The late rows of a window. `input` ends with the columns of a `T` if `side` is read.
    pub(super) fn late<T: Record>(side: Option<Side<T>>, input: SchemaRef) -> SideOutputs {
        SideOutputs::Late {
            prefix_columns: input.fields().len() - if side.is_some() { T::WIDTH } else { 0 },
            schema: input,
            side: side.map(|side| (side.name, TypeId::of::<T>())),
        }
    }
}
