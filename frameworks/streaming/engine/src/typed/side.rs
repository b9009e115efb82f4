//! Further outputs of a step: each is named by a [`Side`], which says what its rows are.

use std::any::{Any, TypeId};
use std::cell::RefCell;
use std::fmt;
use std::marker::PhantomData;

use super::Record;
use super::record::Rows;
use crate::batch::{RecordBatch, SchemaRef};
use crate::dataflow::rejected_schema;
use crate::operator::Output;
use crate::operators::aggregate::LATE;

/// A further output of a step, beside its main one: given rows by [`Context::give_to`](super::Context::give_to) or
/// [`Windowed::late`](super::Windowed::late), and read by [`Stream::side`](super::Stream::side).
///
/// ```
/// use proffer_stream_engine::typed::Side;
/// const DECLINED: Side<String> = Side::named("declined");
/// ```
pub struct Side<T> {
    name: &'static str,
    of: PhantomData<fn() -> T>,
}

impl<T> Side<T> {
    /// An output that is told from others of its step by this name.
    pub const fn named(name: &'static str) -> Side<T> {
        Side { name, of: PhantomData }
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

/// Rows of some type that become a batch.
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

/// The further outputs of one step.
pub(super) enum Sides {
    /// None.
    Nothing,
    /// Those of [`Context`](super::Context): what is rejected, then every one that somebody reads.
    Named(RefCell<Vec<Named>>),
    /// The late rows of a window: columns that were made for it, and then, where that is wanted, those of the row.
    Late {
        schema: SchemaRef,
        side: Option<(&'static str, TypeId)>,
        made: usize,
    },
}

/// Where the rows of a side are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct SidePlace {
    pub(super) port: usize,
    /// So many columns before its own.
    pub(super) skip: usize,
}

impl Sides {
    pub(super) fn named() -> Sides {
        Sides::Named(RefCell::default())
    }

    /// Whether output 1 has what is rejected.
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

    /// Finds a side, which is there from now on.
    pub(super) fn read<T: Record>(&self, side: Side<T>) -> Option<SidePlace> {
        match self {
            Sides::Nothing => None,
            Sides::Late { side: late, made, .. } => {
                let place = SidePlace {
                    port: LATE,
                    skip: *made,
                };
                (*late == Some((side.name, TypeId::of::<T>()))).then_some(place)
            }
            Sides::Named(named) => {
                let mut named = named.borrow_mut();
                let place = match named.iter().position(|other| other.name == side.name) {
                    Some(place) => place,
                    None => {
                        named.push(Named {
                            name: side.name,
                            rows: Box::new(Rows::<T>::new()),
                        });
                        named.len() - 1
                    }
                };
                named[place].rows.as_any().is::<Rows<T>>().then_some(SidePlace {
                    port: 2 + place,
                    skip: 0,
                })
            }
        }
    }

    /// Gives a row out, if anybody reads the side.
    pub(super) fn give<T: Record>(&self, side: Side<T>, row: &T, output: &mut Output) {
        let Sides::Named(named) = self else { return };
        for (place, named) in named.borrow_mut().iter_mut().enumerate() {
            if named.name != side.name {
                continue;
            }
            if let Some(rows) = named.rows.as_any().downcast_mut::<Rows<T>>() {
                rows.push(row);
                if rows.is_full() {
                    rows.take()
                        .into_iter()
                        .for_each(|batch| output.give_at(2 + place, batch));
                }
            }
        }
    }

    /// Gives out what is left.
    pub(super) fn flush(&self, output: &mut Output) {
        let Sides::Named(named) = self else { return };
        for (place, named) in named.borrow_mut().iter_mut().enumerate() {
            named
                .rows
                .take()
                .into_iter()
                .for_each(|batch| output.give_at(2 + place, batch));
        }
    }
}

impl Sides {
    /// The late rows of a window, which has `made` columns of its own before those of a `T`, if `side` is read.
    pub(super) fn late<T: Record>(side: Option<Side<T>>, input: SchemaRef) -> Sides {
        Sides::Late {
            made: input.fields().len() - if side.is_some() { T::WIDTH } else { 0 },
            schema: input,
            side: side.map(|side| (side.name, TypeId::of::<T>())),
        }
    }
}
