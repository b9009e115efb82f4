//! Built-in aggregates of the typed API, which use the engine's accumulators.

use std::fmt;
use std::marker::PhantomData;

use super::Record;
use super::record::schema;
use super::value::{Number, Value};
use crate::plan::{Aggregate, Function};

/// The builder of aggregates over records of type `T`. The closure of
/// [`Windowed::aggregate`](super::Windowed::aggregate) receives it, as in `|of| of.max(|bid| bid.price)`.
pub struct Of<T>(PhantomData<fn() -> T>);

impl<T> fmt::Debug for Of<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Of")
    }
}

/// An aggregate function over the values that a closure returns.
#[derive(Clone, Copy)]
pub struct Computed<F, V, R> {
    function: Function,
    distinct: bool,
    argument: F,
    marker: PhantomData<fn() -> (V, R)>,
}

impl<F, V, R> fmt::Debug for Computed<F, V, R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Computed").field(&self.function).finish()
    }
}

impl<T: Record> Of<T> {
    pub(super) fn new() -> Of<T> {
        Of(PhantomData)
    }

    fn aggregate<V: Record, R, F: FnMut(&T) -> V + 'static>(
        &self,
        function: Function,
        argument: F,
    ) -> Computed<F, V, R> {
        Computed {
            function,
            distinct: false,
            argument,
            marker: PhantomData,
        }
    }

    /// The number of records.
    pub fn count(&self) -> Count {
        Count
    }

    /// The number of distinct values.
    pub fn count_distinct<V: Value, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, i64> {
        Computed {
            distinct: true,
            ..self.aggregate(Function::Count, value)
        }
    }

    /// The sum. An integer sum is `None` if it overflows 64 bits.
    pub fn sum<V: Number, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, V::Sum> {
        self.aggregate(Function::Sum, value)
    }

    /// The minimum.
    pub fn min<V: Value, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, V> {
        self.aggregate(Function::Min, value)
    }

    /// The maximum.
    pub fn max<V: Value, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, V> {
        self.aggregate(Function::Max, value)
    }

    /// The mean.
    pub fn mean<V: Number, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, V::Mean> {
        self.aggregate(Function::Avg, value)
    }

    /// The approximate percentile at a fraction from 0 to 1, accurate to a few percent. `None` if no value is a number.
    pub fn percentile<V: Number, F: FnMut(&T) -> V + 'static>(
        &self,
        fraction: f64,
        value: F,
    ) -> Computed<F, V, Option<f64>> {
        self.aggregate(Function::ApproximatePercentile(fraction.clamp(0.0, 1.0)), value)
    }

    /// The value of the earliest record.
    pub fn first<V: Value, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, V> {
        self.aggregate(Function::FirstValue, value)
    }

    /// The value of the latest record.
    pub fn last<V: Value, F: FnMut(&T) -> V + 'static>(&self, value: F) -> Computed<F, V, V> {
        self.aggregate(Function::LastValue, value)
    }
}

/// The aggregate that counts records.
#[derive(Debug, Clone, Copy)]
pub struct Count;

/// One aggregate, or a tuple of several.
pub trait Aggregates<T>: 'static {
    /// The input values of the aggregates.
    type Arguments: Record;
    /// The results of the aggregates.
    type Results: Record;

    /// Extracts the input values from a record.
    fn arguments(&mut self, record: &T) -> Self::Arguments;
    /// Appends the plan's aggregates, whose input columns start at `first`.
    fn plan(&self, first: usize, aggregates: &mut Vec<Aggregate>);
}

impl<T> Aggregates<T> for Count {
    type Arguments = ();
    type Results = i64;

    #[inline]
    fn arguments(&mut self, _: &T) {}

    fn plan(&self, _: usize, aggregates: &mut Vec<Aggregate>) {
        aggregates.push(plan_aggregate::<i64>(Function::Count, None, false));
    }
}

fn plan_aggregate<R: Record>(function: Function, argument: Option<usize>, distinct: bool) -> Aggregate {
    Aggregate {
        function,
        argument,
        distinct,
        filter: None,
        data_type: schema::<R>().field(0).data_type().clone(),
    }
}

impl<T, V: Record, R: Record, F: FnMut(&T) -> V + 'static> Aggregates<T> for Computed<F, V, R> {
    type Arguments = V;
    type Results = R;

    #[inline]
    fn arguments(&mut self, record: &T) -> V {
        (self.argument)(record)
    }

    fn plan(&self, first: usize, aggregates: &mut Vec<Aggregate>) {
        aggregates.push(plan_aggregate::<R>(self.function, Some(first), self.distinct));
    }
}

macro_rules! impl_aggregates_for_tuple {
    ($($part:ident $index:tt),*) => {
        impl<T, $($part: Aggregates<T>),*> Aggregates<T> for ($($part,)*) {
            type Arguments = ($($part::Arguments,)*);
            type Results = ($($part::Results,)*);

            #[inline]
            fn arguments(&mut self, record: &T) -> Self::Arguments {
                ($(self.$index.arguments(record),)*)
            }

            fn plan(&self, mut first: usize, aggregates: &mut Vec<Aggregate>) {
                $(self.$index.plan(first, aggregates);
                first += $part::Arguments::WIDTH;)*
                let _ = first;
            }
        }
    };
}

impl_aggregates_for_tuple!(A 0);
impl_aggregates_for_tuple!(A 0, B 1);
impl_aggregates_for_tuple!(A 0, B 1, C 2);
impl_aggregates_for_tuple!(A 0, B 1, C 2, D 3);
impl_aggregates_for_tuple!(A 0, B 1, C 2, D 3, E 4);
impl_aggregates_for_tuple!(A 0, B 1, C 2, D 3, E 4, F 5);
