//! Interval joins and lookup joins of the typed API.

use std::rc::Rc;
use std::time::Duration;

use super::event_time_check::TimeRequirement;
use super::keyed::{Keyed, key_columns, stateful};
use super::nodes::{OperatorFactory, Shared, StepOutput};
use super::record::schema;
use super::side_output::Sides;
use super::stateless::{Prepare, SelectColumns};
use super::timestamp::millis;
use super::{Key, Record, Stream, Timed, Timestamp};
use crate::batch::SchemaRef;
use crate::operators::Operator;
use crate::operators::join::Shape;
use crate::operators::join::lookup::LookupJoin;
use crate::operators::join::stream::{StreamJoin, TimeBounds};
use crate::plan::JoinKind;

/// A record, prefixed with its key and its event time.
type KeyedAndTimed<K, T> = (K, Timestamp, T);

impl<K: Key, T: Timed, F: FnMut(&T) -> K + 'static> Keyed<K, T, F> {
    /// An interval join: pairs each record with the other stream's records that have the same key and are at most
    /// `before` earlier or `after` later. A pair is emitted as soon as both records have arrived.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # use proffer_stream_engine::typed::{Record, Stream, Timestamp};
    /// # #[derive(Record)]
    /// # struct Order { id: i64, #[record(event_time)] at: Timestamp }
    /// # #[derive(Record)]
    /// # struct Payment { order: i64, cents: i64, #[record(event_time)] at: Timestamp }
    /// fn paid(orders: Stream<Order>, payments: Stream<Payment>) -> Stream<(Order, Payment)> {
    ///     let payments = payments.key_by(|payment| payment.order);
    ///     orders.key_by(|order| order.id).join(payments, Duration::ZERO, Duration::from_secs(3_600))
    /// }
    /// ```
    pub fn join<R: Timed, G: FnMut(&R) -> K + 'static>(
        self,
        other: Keyed<K, R, G>,
        before: Duration,
        after: Duration,
    ) -> Stream<(T, R)> {
        let output = schema::<(KeyedAndTimed<K, T>, KeyedAndTimed<K, R>)>();
        self.interval_join(other, (before, after), JoinKind::Inner, output)
    }

    /// Like [`Keyed::join`], but also emits each unmatched record, once no match can arrive any more.
    pub fn left_join<R: Timed, G: FnMut(&R) -> K + 'static>(
        self,
        other: Keyed<K, R, G>,
        before: Duration,
        after: Duration,
    ) -> Stream<(T, Option<R>)> {
        let output = schema::<(KeyedAndTimed<K, T>, Option<KeyedAndTimed<K, R>>)>();
        self.interval_join(other, (before, after), JoinKind::Left, output)
    }

    fn interval_join<R: Timed, G: FnMut(&R) -> K + 'static, P: Record>(
        self,
        other: Keyed<K, R, G>,
        (before, after): (Duration, Duration),
        outer: JoinKind,
        output: SchemaRef,
    ) -> Stream<P> {
        let (left, right) = (self.with_key_and_time(), other.with_key_and_time());
        let keys: Vec<usize> = (0..K::WIDTH).collect();
        let bounds = TimeBounds {
            times: [K::WIDTH; 2],
            lower_ms: -millis(before),
            upper_ms: millis(after),
        };
        // A joined pair's event time can be up to `delay_ms` before that of its later record, so the output watermark
        // is delayed by as much.
        let delay_ms = bounds.upper_ms.max(-bounds.lower_ms);
        let shape = Shape {
            inputs: [schema::<KeyedAndTimed<K, T>>(), schema::<KeyedAndTimed<K, R>>()],
            schema: output,
            keys: [keys.clone(), keys],
            outer,
            condition: None,
        };
        let join_schema = shape.schema.clone();
        let join = move || Box::new(StreamJoin::new(&shape, Some(bounds), delay_ms)) as Box<dyn Operator>;
        let skip = K::WIDTH + 1;
        pairs::<K, P>(
            &left.nodes,
            [left.output, right.output],
            [(skip, T::WIDTH), (skip, R::WIDTH)],
            (join_schema, TimeRequirement::Time),
            join,
        )
    }

    /// Prefixes each record with its key and its event time.
    fn with_key_and_time(self) -> Stream<KeyedAndTimed<K, T>> {
        let Keyed { stream, mut key, .. } = self;
        stream.stateless("key", false, move |_| {
            let prepare = move |row: &T| (key(row), row.time());
            Box::new(Prepare::new(prepare, schema::<KeyedAndTimed<K, T>>()))
        })
    }
}

impl<K: Key, T: Record, F: FnMut(&T) -> K + 'static> Keyed<K, T, F> {
    /// A lookup join: pairs each arriving record with the latest record of `table` that has the same key, or with
    /// `None`.
    pub fn look_up<R: Record, G: FnMut(&R) -> K + 'static>(self, table: Keyed<K, R, G>) -> Stream<(T, Option<R>)> {
        let (left, right) = (self.with_key(), table.with_key());
        let keys: Vec<usize> = (0..K::WIDTH).collect();
        let shape = Shape {
            inputs: [schema::<(K, T)>(), schema::<(K, R)>()],
            schema: schema::<((K, T), Option<(K, R)>)>(),
            keys: [keys.clone(), keys],
            outer: JoinKind::Left,
            condition: None,
        };
        let join_schema = shape.schema.clone();
        let join = move || Box::new(LookupJoin::new(&shape)) as Box<dyn Operator>;
        let columns = [(K::WIDTH, T::WIDTH), (K::WIDTH, R::WIDTH)];
        pairs::<K, _>(
            &left.nodes,
            [left.output, right.output],
            columns,
            (join_schema, TimeRequirement::Table),
            join,
        )
    }
}

/// Adds a join, and a projection to the records. Each side is given as the number of columns to skip and to keep.
fn pairs<K: Record, P: Record>(
    nodes: &Shared,
    inputs: [StepOutput; 2],
    [left, right]: [(usize, usize); 2],
    (join_schema, time_requirement): (SchemaRef, TimeRequirement),
    join: impl FnOnce() -> Box<dyn Operator> + 'static,
) -> Stream<P> {
    let right_start = left.0 + left.1 + right.0;
    let select = SelectColumns {
        columns: (left.0..left.0 + left.1)
            .chain(right_start..right_start + right.1)
            .collect(),
        schema: schema::<P>(),
    };
    let inputs = inputs.map(|input| (input, key_columns::<K>())).into();
    let make: OperatorFactory = Box::new(|_| join());
    let pairs: Stream<P> = stateful(
        nodes,
        "join",
        inputs,
        join_schema,
        Rc::new(Sides::Nothing),
        time_requirement,
        make,
    );
    pairs.stateless("pairs", false, move |_| Box::new(select))
}
