//! Interval joins and lookup joins of the typed API.

use std::rc::Rc;
use std::time::Duration;

use super::event_time_check::TimeRequirement;
use super::keyed::Keyed;
use super::nodes::{Node, OperatorFactory, Step};
use super::record::schema;
use super::side_output::SideOutputs;
use super::stateless::SelectColumns;
use super::timestamp::millis;
use super::{Key, Record, Stream, Timed, Timestamp};
use crate::batch::SchemaRef;
use crate::operators::join::JoinSpec;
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
        let spec = JoinSpec {
            inputs: [schema::<KeyedAndTimed<K, T>>(), schema::<KeyedAndTimed<K, R>>()],
            schema: output,
            keys: [keys.clone(), keys],
            outer,
            condition: None,
        };
        let join_schema = spec.schema.clone();
        let make: OperatorFactory = Box::new(move |_| Box::new(StreamJoin::new(&spec, Some(bounds), delay_ms)));
        add_join::<K, T, R, _, _>([left, right], join_schema, TimeRequirement::EventTime, make)
    }

    /// Prefixes each record with its key and its event time.
    fn with_key_and_time(self) -> Stream<(K, Timestamp)> {
        let Keyed { stream, mut key, .. } = self;
        stream.prepare(schema::<KeyedAndTimed<K, T>>(), move |row| (key(row), row.time()))
    }
}

impl<K: Key, T: Record, F: FnMut(&T) -> K + 'static> Keyed<K, T, F> {
    /// A lookup join: pairs each arriving record with the latest record of `table` that has the same key, or with
    /// `None`.
    pub fn look_up<R: Record, G: FnMut(&R) -> K + 'static>(self, table: Keyed<K, R, G>) -> Stream<(T, Option<R>)> {
        let (left, right) = (self.with_key(), table.with_key());
        let keys: Vec<usize> = (0..K::WIDTH).collect();
        let spec = JoinSpec {
            inputs: [schema::<(K, T)>(), schema::<(K, R)>()],
            schema: schema::<((K, T), Option<(K, R)>)>(),
            keys: [keys.clone(), keys],
            outer: JoinKind::Left,
            condition: None,
        };
        let join_schema = spec.schema.clone();
        let make: OperatorFactory = Box::new(move |_| Box::new(LookupJoin::new(&spec)));
        add_join::<K, T, R, _, _>([left, right], join_schema, TimeRequirement::LookupJoin, make)
    }
}

/// Adds a join, and a projection to the pair `P` of the left record `L` and the right record `R`. In both inputs, the
/// record follows a `Prefix` that starts with the key `K`.
fn add_join<K: Record, L: Record, R: Record, Prefix: Record, P: Record>(
    [left, right]: [Stream<Prefix>; 2],
    join_schema: SchemaRef,
    time_requirement: TimeRequirement,
    make: OperatorFactory,
) -> Stream<P> {
    let left_columns = Prefix::WIDTH..Prefix::WIDTH + L::WIDTH;
    let right_start = left_columns.end + Prefix::WIDTH;
    let select = SelectColumns {
        columns: left_columns.chain(right_start..right_start + R::WIDTH).collect(),
        schema: schema::<P>(),
    };
    let step = Step::Operator {
        make,
        side_outputs: Rc::new(SideOutputs::None),
        time_requirement,
    };
    let node = Node::keyed::<K>("join", &[left.output, right.output], join_schema, step);
    let pairs: Stream<P> = Stream::at(&left.nodes, left.nodes.borrow_mut().add(node));
    pairs.stateless("pairs", false, move |_| Box::new(select))
}
