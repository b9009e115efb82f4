//! Sources of the typed API.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use super::nodes::TimeSettings;
use super::record::{Rows, batches, schema};
use super::timestamp::millis;
use super::{JobError, Record, State};
use crate::batch::RecordBatch;
use crate::connect::{
    self, ConnectError, Discovered, EndReason, OptionError, Progress, ReadResult, Source, SourceContext, Split,
};
use crate::dataflow::OpenSource;

/// A source of records, with its bound on out-of-orderness.
///
/// Watermarks are generated from the `#[record(event_time)]` field of the source's record type. If that type has no
/// such field, a stateless step such as `map` can convert the records to a type that has one. Watermarks are then
/// generated after the first such step.
pub struct Origin<T> {
    from: Endpoint<OpenSource>,
    disorder: Duration,
    idle: Option<Duration>,
    marker: PhantomData<fn() -> T>,
}

impl<T> fmt::Debug for Origin<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.from.debug("Origin", f)
    }
}

/// The implementation of a source or sink. `Open` is the function that opens a custom one.
pub(super) enum Endpoint<Open> {
    Connector(BTreeMap<String, String>),
    /// A custom source or sink. It accepts no options, so setting one stores an error here.
    Custom(Open, Option<OptionError>),
}

impl<Open> Endpoint<Open> {
    pub(super) fn connector(name: &str) -> Self {
        Endpoint::Connector([("connector".to_owned(), name.to_owned())].into())
    }

    pub(super) fn set_option(&mut self, key: &str, value: String) {
        let expected = "no options, because only built-in connectors have them";
        match self {
            Endpoint::Connector(options) => drop(options.insert(key.to_owned(), value)),
            Endpoint::Custom(_, error) => *error = Some(OptionError::new(key, expected)),
        }
    }

    /// Returns the function that opens the endpoint `name`. `connector` validates options, and builds that function.
    pub(super) fn into_open(
        self,
        name: &str,
        connector: impl FnOnce(BTreeMap<String, String>) -> Result<Open, OptionError>,
    ) -> Result<Open, JobError> {
        let open = match self {
            Endpoint::Connector(options) => connector(options),
            Endpoint::Custom(open, error) => error.map_or(Ok(open), Err),
        };
        let name = name.to_owned();
        open.map_err(|source| JobError::Options { name, source })
    }

    pub(super) fn debug(&self, type_name: &str, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Endpoint::Connector(options) => f.debug_tuple(type_name).field(options).finish(),
            Endpoint::Custom(..) => f.write_str(type_name),
        }
    }
}

impl<T: Record> Origin<T> {
    fn new(from: Endpoint<OpenSource>) -> Origin<T> {
        Origin {
            from,
            disorder: Duration::from_secs(1),
            idle: None,
            marker: PhantomData,
        }
    }

    /// A built-in connector, as in SQL's `WITH (connector = '...')`. Its records have the columns of a `T`.
    pub fn connector(name: &str) -> Origin<T> {
        Origin::new(Endpoint::connector(name))
    }

    /// Sets a connector option, as in SQL.
    pub fn with(mut self, key: &str, value: impl ToString) -> Origin<T> {
        self.from.set_option(key, value.to_string());
        self
    }

    /// Sets the maximum out-of-orderness: how much older than the newest record of its file or partition a record may
    /// be without being late. Results are delayed by this much. The default is 1 s.
    pub fn disorder(self, disorder: Duration) -> Origin<T> {
        Origin { disorder, ..self }
    }

    /// Sets the idle timeout, after which a silent file or partition no longer holds back the watermark. By default
    /// there is none.
    pub fn idle_after(self, idle: Duration) -> Origin<T> {
        Origin {
            idle: Some(idle),
            ..self
        }
    }

    /// A source of in-memory records, for tests and examples.
    pub fn rows(records: impl IntoIterator<Item = T>) -> Origin<T> {
        let batches = batches(records);
        Origin::splits(["rows"], move |_: &str, position: Option<u64>| {
            let read = position.unwrap_or(0);
            let remaining = batches.clone().into_iter().zip(1_u64..).skip(read as usize);
            Ok(Batches(remaining))
        })
    }

    /// A source of named splits, such as files or partitions, each read by one worker at a time. `open` gets a split's
    /// name and the position to resume from, if any. It returns an iterator over the records, each paired with the
    /// position after it. Resuming from positions makes the source exactly-once.
    ///
    /// The source stops reading when the job is drained. The iterator must not block: to wait for data, implement
    /// [`Source`] and use [`Origin::custom`].
    ///
    /// ```
    /// # use proffer_stream_engine::typed::{Origin, Record};
    /// #[derive(Record)]
    /// struct Square { of: i64, is: i64 }
    ///
    /// let squares = Origin::splits(["0", "1"], |split: &str, position: Option<i64>| {
    ///     let split: i64 = split.parse()?;
    ///     let numbers = (position.unwrap_or(0)..1_000).map(move |number| (2 * number + split, number + 1));
    ///     Ok(numbers.map(|(of, behind)| (Square { of, is: of * of }, behind)))
    /// });
    /// # let _ = squares;
    /// ```
    pub fn splits<P, I>(
        names: impl IntoIterator<Item = impl Into<String>>,
        open: impl FnMut(&str, Option<P>) -> Result<I, Box<dyn std::error::Error + Send + Sync>> + Send + 'static,
    ) -> Origin<T>
    where
        P: State + Send,
        I: Records<T, P> + Send + 'static,
    {
        let splits = Splits {
            names: names.into_iter().map(Into::into).collect(),
            open,
            marker: PhantomData::<fn() -> (T, P)>,
        };
        Origin::custom(move |_| Ok(Box::new(splits)))
    }

    /// A custom source whose batches have the columns of a `T`. [`batches`](super::batches) builds such batches.
    pub fn custom(open: impl FnOnce(&SourceContext) -> Result<Box<dyn Source>, ConnectError> + 'static) -> Origin<T> {
        Origin::new(Endpoint::Custom(Box::new(open), None))
    }

    pub(super) fn open(self, name: &str) -> Result<(OpenSource, TimeSettings), JobError> {
        let schema = schema::<T>();
        let open = self.from.into_open(name, |options| {
            connect::check_source(&schema, &options)?;
            Ok(Box::new(move |context| {
                connect::open_source(&schema, &options, context)
            }))
        })?;
        let settings = TimeSettings {
            disorder_ms: millis(self.disorder),
            idle: self.idle,
        };
        Ok((open, settings))
    }
}

/// The records of a split. Implemented for any iterator of records with the position after each.
pub trait Records<T, P> {
    /// True if all records already exist, so that a drained job reads them to the end.
    const WHOLE: bool = false;

    /// Returns true if the split is known to be infinite.
    fn is_endless(&self) -> bool {
        false
    }

    /// Reads up to about `rows_max` records. Returns the position after them, or `None` at the end.
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Option<P>;
}

impl<T: Record, P, I: Iterator<Item = (T, P)>> Records<T, P> for I {
    fn is_endless(&self) -> bool {
        self.size_hint().0 == usize::MAX
    }

    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Option<P> {
        let (mut rows, mut position) = (Rows::new(), None);
        for (record, next_position) in self.take(rows_max) {
            rows.push(&record);
            position = Some(next_position);
            if rows.is_full() {
                break;
            }
        }
        result.batches.extend(rows.take());
        position
    }
}

/// In-memory batches, each with its number from 1.
struct Batches<I>(I);

impl<T, I: Iterator<Item = (RecordBatch, u64)>> Records<T, u64> for Batches<I> {
    const WHOLE: bool = true;

    fn read(&mut self, _: usize, result: &mut ReadResult) -> Option<u64> {
        let (batch, next_position) = self.0.next()?;
        result.batches.push(batch);
        Some(next_position)
    }
}

struct Splits<F, O> {
    names: Vec<String>,
    open: F,
    marker: PhantomData<O>,
}

impl<F, O> fmt::Debug for Splits<F, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Splits").field(&self.names).finish()
    }
}

impl<T, P, I, F> Source for Splits<F, fn() -> (T, P)>
where
    T: 'static,
    P: State + Send,
    I: Records<T, P> + Send + 'static,
    F: FnMut(&str, Option<P>) -> Result<I, Box<dyn std::error::Error + Send + Sync>> + Send,
{
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered {
            splits: self.names.clone(),
            complete: true,
        })
    }

    fn open(&mut self, split: &str, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let read = |position| {
            P::get(position).map_err(|error| {
                ConnectError::permanent(format!("failed to decode the stored position in split {split}"), error)
            })
        };
        let records = (self.open)(split, position.map(read).transpose()?);
        Ok(Box::new(IteratorSplit {
            records: records
                .map_err(|error| ConnectError::retriable(format!("failed to open split {split}"), error))?,
            position: position.map(<[u8]>::to_vec).unwrap_or_default(),
            drained: false,
            marker: PhantomData::<fn() -> (T, P)>,
        }))
    }
}

struct IteratorSplit<I, O> {
    records: I,
    position: Vec<u8>,
    drained: bool,
    marker: PhantomData<O>,
}

impl<I, O> fmt::Debug for IteratorSplit<I, O> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Reading").field(&self.position).finish()
    }
}

impl<T, P: State, I: Records<T, P> + Send> Split for IteratorSplit<I, fn() -> (T, P)> {
    fn read(&mut self, rows_max: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        if self.drained {
            return Ok(Progress::End);
        }
        let Some(position) = self.records.read(rows_max, result) else {
            return Ok(Progress::End);
        };
        self.position.clear();
        position
            .put(&mut self.position)
            .map_err(|error| ConnectError::permanent("failed to encode the position of a split", error))?;
        Ok(Progress::More)
    }

    fn has_caught_up(&self) -> bool {
        self.records.is_endless()
    }

    fn end_reason(&self) -> EndReason {
        EndReason::drained_if(self.drained)
    }

    fn drain(&mut self) {
        self.drained = !I::WHOLE;
    }

    fn position(&self) -> Vec<u8> {
        self.position.clone()
    }
}
