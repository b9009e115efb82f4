use std::collections::BTreeMap;

use arrow_array::{Int64Array, StringArray};
use proptest::prelude::*;

use super::*;
use crate::batch::{DataType, END, EVENT_TIME, Field, Schema};
use crate::operators::testing::{Instances, between};
use crate::plan::Function;

#[derive(Debug, Clone)]
struct Row {
    time: i64,
    key: Option<i64>,
    value: Option<i64>,
}

fn input_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("time", EVENT_TIME, true),
        Field::new("key", DataType::Utf8, true),
        Field::new("value", DataType::Int64, true),
    ]))
}

fn batch(rows: &[Row]) -> RecordBatch {
    let times = rows
        .iter()
        .map(|row| Some(row.time))
        .collect::<TimestampMillisecondArray>();
    let keys = rows.iter().map(|row| row.key.map(|key| format!("k{key}")));
    let values = rows.iter().map(|row| row.value).collect::<Int64Array>();
    let columns: Vec<ArrayRef> = vec![
        Arc::new(times),
        Arc::new(keys.collect::<StringArray>()),
        Arc::new(values),
    ];
    RecordBatch::try_new(input_schema(), columns).unwrap()
}

fn rows(rows: &[(i64, i64, i64)]) -> RecordBatch {
    let row = |&(time, key, value): &(i64, i64, i64)| Row {
        time,
        key: Some(key),
        value: Some(value),
    };
    batch(&rows.iter().map(row).collect::<Vec<_>>())
}

fn operator(gap_ms: i64) -> Box<dyn Operator> {
    let aggregate = |function, argument: Option<usize>, distinct| Aggregate {
        function,
        argument,
        distinct,
        filter: None,
        data_type: DataType::Int64,
    };
    let aggregates = [
        aggregate(Function::Count, None, false),
        aggregate(Function::Sum, Some(2), false),
        aggregate(Function::Max, Some(2), false),
        aggregate(Function::Count, Some(2), true),
    ];
    let mut fields = vec![Field::new("key", DataType::Utf8, true)];
    fields.extend(["window_start", "window_end"].map(|name| Field::new(name, EVENT_TIME, false)));
    fields.extend((0..4).map(|at| Field::new(format!("a{at}"), DataType::Int64, true)));
    let schema = Arc::new(Schema::new(fields));
    Box::new(SessionAggregate::new(
        &input_schema(),
        schema,
        0,
        gap_ms,
        &[1],
        &aggregates,
    ))
}

fn instances(gap_ms: i64, count: usize) -> Instances<impl FnMut() -> Box<dyn Operator>> {
    Instances::new(move || operator(gap_ms), vec![vec![1]], count)
}

fn show(value: Option<i64>) -> String {
    value.map_or("NULL".to_owned(), |value| value.to_string())
}

fn session_line(key: Option<i64>, rows: &[&Row], gap: i64) -> String {
    let some: Vec<i64> = rows.iter().filter_map(|row| row.value).collect();
    let distinct: std::collections::BTreeSet<_> = some.iter().collect();
    format!(
        "{} {} {} {} {} {} {}",
        key.map_or("NULL".to_owned(), |key| format!("k{key}")),
        rows[0].time,
        rows[rows.len() - 1].time + gap,
        rows.len(),
        show((!some.is_empty()).then(|| some.iter().sum())),
        show(some.iter().max().copied()),
        distinct.len()
    )
}

/// The reference result, computed over all rows at once.
fn expected(rows: &[Row], gap: i64) -> Vec<String> {
    let mut keys: BTreeMap<Option<i64>, Vec<&Row>> = BTreeMap::new();
    for row in rows {
        keys.entry(row.key).or_default().push(row);
    }
    let mut lines = Vec::new();
    for (key, mut rows) in keys {
        rows.sort_by_key(|row| row.time);
        for session in rows.chunk_by(|one, next| next.time - one.time <= gap) {
            lines.push(session_line(key, session, gap));
        }
    }
    lines.sort();
    lines
}

fn row() -> impl Strategy<Value = (i64, Option<i64>, Option<i64>)> {
    (
        -15_i64..=15,
        prop::option::weighted(0.9, 0_i64..12),
        prop::option::weighted(0.9, -3_i64..100),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Rows are at most 30 ms out of order, and the watermark lags by as much, so none is late.
    #[test]
    fn sessions_match_the_batch_result_across_restarts(
        gap in 1_i64..60,
        steps in prop::collection::vec((prop::collection::vec(row(), 1..12), 0_i64..40, between()), 1..25),
    ) {
        let mut instances = instances(gap, 2);
        let (mut all, mut now) = (Vec::new(), 100);
        for (rows, forward, between) in steps {
            now += forward;
            let rows: Vec<Row> = rows
                .into_iter()
                .map(|(jitter, key, value)| Row { time: now + jitter, key, value })
                .collect();
            instances.batch(0, &batch(&rows));
            all.extend(rows);
            instances.between(&between, now - 16);
        }
        instances.watermark(END);
        prop_assert_eq!(instances.rows(0), expected(&all, gap));
        prop_assert_eq!(instances.rows(LATE), Vec::<String>::new());
    }
}

#[test]
fn a_row_merges_two_sessions() {
    let mut instances = instances(10, 1);
    instances.batch(0, &rows(&[(0, 1, 1), (15, 1, 2), (50, 1, 7)]));
    instances.watermark(8);
    instances.batch(0, &rows(&[(9, 1, 4), (9, 2, 5)]));
    instances.watermark(23);
    assert_eq!(instances.rows(0), ["k2 9 19 1 5 5 1"]);
    instances.watermark(24);
    assert_eq!(instances.rows(0).len(), 1);
    instances.watermark(25);
    assert_eq!(instances.rows(0), ["k1 0 25 3 7 4 3", "k2 9 19 1 5 5 1"]);
    instances.watermark(END);
    assert_eq!(instances.rows(0).len(), 3);
}

#[test]
fn a_row_is_late_unless_its_session_is_still_open() {
    let mut instances = instances(10, 1);
    instances.batch(0, &rows(&[(0, 1, 1), (12, 2, 1)]));
    instances.watermark(21);
    assert_eq!(instances.rows(0), ["k1 0 10 1 1 1 1"]);
    instances.batch(0, &rows(&[(11, 1, 1), (5, 2, 1), (12, 3, 1)]));
    assert_eq!(instances.rows(LATE), ["11 k1 1"]);
    instances.watermark(END);
    let given = ["k1 0 10 1 1 1 1", "k2 5 22 2 2 1 1", "k3 12 22 1 1 1 1"];
    assert_eq!(instances.rows(0), given);
}

#[test]
fn results_are_not_repeated_after_a_restart() {
    let mut instances = instances(10, 2);
    let keys: Vec<(i64, i64, i64)> = (0..40).map(|key| (5, key, 1)).collect();
    instances.batch(0, &rows(&keys));
    instances.snapshot(true);
    instances.watermark_of(0, 20);
    let first = instances.rows(0).len();
    assert!(0 < first && first < 40);
    instances.snapshot(false);
    instances.restart(3);
    instances.batch(0, &rows(&keys));
    assert_eq!(instances.rows(LATE).len(), first);
    instances.watermark(END);
    assert_eq!(instances.rows(0).len(), 40);
}

#[test]
fn rows_that_are_one_gap_apart_are_one_session_however_far_the_watermark_is_between_them() {
    let mut instances = instances(10, 1);
    instances.batch(0, &rows(&[(0, 1, 1)]));
    // The next row is not late: the watermark only rules out times up to 9.
    instances.watermark(9);
    instances.batch(0, &rows(&[(10, 1, 2), (21, 1, 4)]));
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["k1 0 20 2 3 2 2", "k1 21 31 1 4 4 1"]);
}

/// Restores a snapshot from a version that treated such rows as two sessions.
#[test]
fn separately_stored_sessions_are_restored_and_extended() {
    let mut instances = Instances::new(
        {
            let mut gaps = [9, 10].into_iter();
            move || operator(gaps.next().unwrap_or(10))
        },
        vec![vec![1]],
        1,
    );
    instances.batch(0, &rows(&[(0, 1, 1), (10, 1, 2), (50, 1, 3)]));
    instances.snapshot(true);
    instances.restart(1);
    instances.batch(0, &rows(&[(5, 1, 4), (60, 1, 5)]));
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["k1 0 20 3 7 4 3", "k1 50 70 2 8 5 2"]);
}

#[test]
fn keys_without_sessions_are_dropped() {
    let mut operator = operator(10);
    let mut output = Output::default();
    for round in 0..100 {
        let keys: Vec<(i64, i64, i64)> = (0..1_000).map(|key| (round * 100, round * 1_000 + key, 1)).collect();
        operator.batch(0, rows(&keys), &mut output).unwrap();
        operator.watermark(round * 100 + 50, &mut output).unwrap();
    }
    let given: usize = output.drain().map(|(_, batch)| batch.num_rows()).sum();
    assert_eq!(given, 100_000);
    assert!(operator.state_bytes() < 2_000_000, "{}", operator.state_bytes());
}
