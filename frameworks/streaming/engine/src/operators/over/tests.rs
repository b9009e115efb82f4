use std::collections::{BTreeMap, BTreeSet};

use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;
use crate::batch::{EVENT_TIME, Field, Schema};
use crate::operators::testing::{Instances, between};
use crate::plan::{Bound, Frame, Function, OverFunction};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    time: i64,
    key: i64,
    value: i64,
    id: i64,
}

fn input_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("time", EVENT_TIME, true),
        Field::new("key", DataType::Int64, true),
        Field::new("value", DataType::Int64, true),
        Field::new("id", DataType::Int64, true),
    ]))
}

fn batch(rows: &[Row]) -> RecordBatch {
    let numbers = |of: fn(&Row) -> i64| Arc::new(Int64Array::from_iter_values(rows.iter().map(of))) as ArrayRef;
    let times = TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| row.time));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(times),
        numbers(|row| row.key),
        numbers(|row| row.value),
        numbers(|row| row.id),
    ];
    RecordBatch::try_new(input_schema(), columns).unwrap()
}

fn call(function: OverFunction) -> OverCall {
    OverCall {
        function,
        argument: Some(2),
        default: None,
        data_type: DataType::Int64,
    }
}

fn operator(due: OverTrigger, lead: bool) -> Box<dyn Operator> {
    let sum = |frame| call(OverFunction::Aggregate(Function::Sum, frame));
    let mut calls = vec![
        call(OverFunction::Number),
        call(OverFunction::Rank),
        call(OverFunction::Shift(2)),
    ];
    calls.extend(match lead {
        true => vec![call(OverFunction::Shift(-1))],
        false => vec![
            sum(Frame::Before { peers: true }),
            sum(Frame::Rows(1)),
            sum(Frame::Span { ms: 7, time: 0 }),
        ],
    });
    let mut fields = input_schema().fields().to_vec();
    let made = (0..calls.len()).map(|place| Arc::new(Field::new(format!("c{place}"), DataType::Int64, true)));
    fields.extend(made);
    let schema = Arc::new(Schema::new(fields));
    let order = [(0, Descending(false))];
    Box::new(Over::new(&input_schema(), schema, &[1], &order, due, &calls))
}

/// The reference result, computed over all rows at once.
fn expected(rows: &[Row], lead: bool) -> Vec<String> {
    let mut partitions: BTreeMap<i64, Vec<Row>> = BTreeMap::new();
    rows.iter()
        .for_each(|row| partitions.entry(row.key).or_default().push(*row));
    let mut lines = Vec::new();
    for mut rows in partitions.into_values() {
        rows.sort_unstable();
        let show = |row: Option<&Row>| row.map_or("NULL".to_owned(), |row| row.value.to_string());
        for (place, row) in rows.iter().enumerate() {
            let sum = |of: &dyn Fn(usize, &Row) -> bool| -> i64 {
                let of = rows.iter().enumerate().filter(|(place, row)| of(*place, row));
                of.map(|(_, row)| row.value).sum()
            };
            let rank = 1 + rows.iter().filter(|other| other.time < row.time).count();
            let mut line = format!(
                "{} {} {} {} {} {rank} {}",
                row.time,
                row.key,
                row.value,
                row.id,
                place + 1,
                show(place.checked_sub(2).map(|before| &rows[before])),
            );
            line.push_str(&match lead {
                true => format!(" {}", show(rows.get(place + 1))),
                false => format!(
                    " {} {} {}",
                    sum(&|_, other| other.time <= row.time),
                    sum(&|other, _| other <= place && other + 1 >= place),
                    sum(&|_, other| other.time <= row.time && other.time >= row.time - 7),
                ),
            });
            lines.push(line);
        }
    }
    lines.sort();
    lines
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn each_row_sees_its_preceding_rows_across_restarts(
        at_end in any::<bool>(),
        lead in any::<bool>(),
        steps in prop::collection::vec((prop::collection::vec((0_i64..20, 0_i64..4, 0_i64..5), 1..12), 0_i64..10, between()), 1..20),
    ) {
        let due = if at_end { OverTrigger::End } else { OverTrigger::Time(0) };
        let mut instances = Instances::new(|| operator(due, lead), vec![vec![1]], 2);
        let (mut all, mut now) = (Vec::new(), 100);
        for (rows, forward, between) in steps {
            now += forward;
            let first = all.len() as i64;
            let row = |(id, (later, key, value))| Row { time: now + later, key, value, id };
            let rows: Vec<Row> = (first..).zip(rows).map(row).collect();
            instances.batch(0, &batch(&rows));
            all.extend(rows);
            instances.between(&between, now - 1);
        }
        instances.watermark(END);
        prop_assert_eq!(instances.rows(0), expected(&all, lead));
    }
}

fn bound() -> impl Strategy<Value = Bound> {
    prop_oneof![
        Just(Bound::Unbounded),
        (-3_i64..4).prop_map(Bound::Rows),
        (-2_i64..3).prop_map(Bound::Groups),
        (-9_i64..10).prop_map(Bound::Range),
    ]
}

/// SUM and LAST_VALUE over a frame.
fn framed(due: OverTrigger, start: Bound, end: Bound) -> Box<dyn Operator> {
    let frame = Frame::Between { start, end, key: 0 };
    let calls = [Function::Sum, Function::LastValue].map(|function| call(OverFunction::Aggregate(function, frame)));
    let mut fields = input_schema().fields().to_vec();
    fields.extend(["sum", "last"].map(|name| Arc::new(Field::new(name, DataType::Int64, true))));
    let (schema, order) = (Arc::new(Schema::new(fields)), [(0, Descending(false))]);
    Box::new(Over::new(&input_schema(), schema, &[1], &order, due, &calls))
}

fn expected_in_frames(all: &[Row], start: Bound, end: Bound) -> Vec<String> {
    let line = |row: &Row| {
        let rows = || all.iter().filter(|other| other.key == row.key);
        let number = |of: &Row| rows().filter(|other| *other < of).count() as i64;
        let group = |of: &Row| {
            let times: BTreeSet<i64> = rows().map(|other| other.time).collect();
            times.range(..of.time).count() as i64
        };
        // The distance of another row past a bound.
        let behind = |other: &Row, bound| match bound {
            Bound::Rows(distance) => number(other) - number(row) - distance,
            Bound::Groups(distance) => group(other) - group(row) - distance,
            Bound::Range(distance) => other.time - row.time - distance,
            _ => 0,
        };
        let frame: Vec<&Row> = rows()
            .filter(|other| behind(other, start) >= 0 && behind(other, end) <= 0)
            .collect();
        let results = frame.iter().max().map_or("NULL NULL".to_owned(), |last| {
            format!("{} {}", frame.iter().map(|row| row.value).sum::<i64>(), last.value)
        });
        format!("{} {} {} {} {results}", row.time, row.key, row.value, row.id)
    };
    let mut lines: Vec<String> = all.iter().map(line).collect();
    lines.sort();
    lines
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(100)
    })]

    #[test]
    fn any_frame_has_its_rows_across_restarts(
        (start, end) in (bound(), bound()),
        steps in prop::collection::vec((prop::collection::vec((0_i64..12, 0_i64..2, 0_i64..5), 0..6), 0_i64..8, between()), 1..10),
    ) {
        let due = if end == Bound::Unbounded { OverTrigger::End } else { OverTrigger::Time(0) };
        let mut instances = Instances::new(|| framed(due, start, end), vec![vec![1]], 2);
        let (mut all, mut now) = (Vec::new(), 100);
        for (rows, forward, between) in steps {
            now += forward;
            let row = |(id, (later, key, value))| Row { time: now + later, key, value, id };
            let rows: Vec<Row> = (all.len() as i64..).zip(rows).map(row).collect();
            instances.batch(0, &batch(&rows));
            all.extend(rows);
            instances.between(&between, now - 1);
        }
        // A frame that ends by time needs only a watermark.
        instances.watermark(if matches!(end, Bound::Range(_)) { now + 30 } else { END });
        prop_assert_eq!(instances.rows(0), expected_in_frames(&all, start, end));
    }
}

#[test]
fn without_event_time_rows_keep_their_arrival_order() {
    let mut instances = Instances::new(|| operator(OverTrigger::Arrival, false), vec![vec![1]], 1);
    let row = |time, value| Row {
        time,
        key: 1,
        value,
        id: 0,
    };
    instances.batch(0, &batch(&[row(5, 1), row(2, 7)]));
    assert_eq!(instances.rows(0).len(), 2);
    instances.batch(0, &batch(&[row(3, 2)]));
    assert!(
        instances.rows(0)[1].starts_with("3 1 2 0 3 3 1 10 9"),
        "{:?}",
        instances.rows(0)
    );
}
