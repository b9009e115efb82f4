use std::collections::BTreeMap;

use arrow_array::{ArrayRef, StringArray, TimestampMillisecondArray};
use proptest::prelude::*;

use super::*;
use crate::batch::{EVENT_TIME, Field, Schema};
use crate::operators::testing::{Instances, between};

#[derive(Debug, Clone)]
struct Row {
    start: i64,
    key: Option<i64>,
    value: Option<i64>,
    name: String,
}

fn input_schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("window_start", EVENT_TIME, true),
        Field::new("window_end", EVENT_TIME, true),
        Field::new("key", DataType::Int64, true),
        Field::new("value", DataType::Int64, true),
        Field::new("name", DataType::Utf8, true),
    ]))
}

fn batch(rows: &[Row]) -> RecordBatch {
    let moments = |later: i64| TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| row.start + later));
    let columns: Vec<ArrayRef> = vec![
        Arc::new(moments(0)),
        Arc::new(moments(10)),
        Arc::new(rows.iter().map(|row| row.key).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| row.value).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|row| Some(&*row.name)).collect::<StringArray>()),
    ];
    RecordBatch::try_new(input_schema(), columns).unwrap()
}

/// A top-N by key, ordered by value with NULL last, then by name descending.
fn operator(n: usize, windows: bool) -> Box<dyn Operator> {
    let mut fields = input_schema().fields().to_vec();
    fields.push(Arc::new(Field::new("number", DataType::Int64, false)));
    let order = [(3, Descending(false)), (4, Descending(true))];
    Box::new(TopN::new(
        &input_schema(),
        Arc::new(Schema::new(fields)),
        &[2],
        &order,
        n,
        windows.then_some((0, 1)),
        true,
    ))
}

/// The reference result, computed over all rows at once.
fn expected(rows: &[Row], n: usize, windows: bool) -> Vec<String> {
    let mut partitions: BTreeMap<(i64, Option<i64>), Vec<&Row>> = BTreeMap::new();
    for row in rows {
        let window = if windows { row.start } else { 0 };
        partitions.entry((window, row.key)).or_default().push(row);
    }
    let show = |value: Option<i64>| value.map_or("NULL".to_owned(), |value| value.to_string());
    let mut lines = Vec::new();
    for mut rows in partitions.into_values() {
        rows.sort_by(|one, other| {
            let last = |row: &Row| (row.value.is_none(), row.value);
            let by_name = other.name.cmp(&one.name);
            last(one)
                .cmp(&last(other))
                .then(by_name)
                .then(one.start.cmp(&other.start))
        });
        lines.extend((1..).zip(rows.into_iter().take(n)).map(|(number, row)| {
            let (start, key, value) = (row.start, show(row.key), show(row.value));
            format!("{start} {} {key} {value} {} {number}", start + 10, row.name)
        }));
    }
    lines.sort();
    lines
}

fn row() -> impl Strategy<Value = (i64, Option<i64>, Option<i64>, String)> {
    (
        0_i64..3,
        prop::option::weighted(0.9, 0_i64..6),
        prop::option::weighted(0.9, 0_i64..5),
        "[ab]{1,2}",
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn top_n_matches_the_batch_result_across_restarts(
        n in 0_usize..4,
        windows in any::<bool>(),
        steps in prop::collection::vec((prop::collection::vec(row(), 1..12), 0_i64..2, between()), 1..25),
    ) {
        let mut instances = Instances::new(|| operator(n, windows), vec![vec![2]], 2);
        let (mut all, mut now) = (Vec::new(), 100);
        for (rows, forward, between) in steps {
            now += 10 * forward;
            let row = |(later, key, value, name)| Row { start: now + 10 * later, key, value, name };
            let rows: Vec<Row> = rows.into_iter().map(row).collect();
            instances.batch(0, &batch(&rows));
            all.extend(rows);
            // The last millisecond before the windows that can still get rows.
            instances.between(&between, now - 1);
        }
        instances.watermark(END);
        prop_assert_eq!(instances.rows(0), expected(&all, n, windows));
    }
}

fn rows(rows: &[(i64, i64, i64)]) -> RecordBatch {
    let row = |&(start, key, value): &(i64, i64, i64)| Row {
        start,
        key: Some(key),
        value: Some(value),
        name: "a".to_owned(),
    };
    batch(&rows.iter().map(row).collect::<Vec<_>>())
}

#[test]
fn a_row_for_a_fired_window_is_dropped_after_rescaling() {
    let mut instances = Instances::new(|| operator(1, true), vec![vec![2]], 1);
    instances.batch(0, &rows(&[(0, 1, 5), (0, 1, 4)]));
    instances.snapshot(true);
    instances.watermark(9);
    assert_eq!(instances.rows(0), ["0 10 1 4 a 1"]);
    instances.batch(0, &rows(&[(0, 1, 3)]));
    assert_eq!(instances.rows(LATE), ["0 10 1 3 a"]);
    instances.snapshot(false);
    instances.restart(2);
    instances.batch(0, &rows(&[(0, 1, 2), (10, 1, 2)]));
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["0 10 1 4 a 1", "10 20 1 2 a 1"]);
}

#[test]
fn the_last_row_of_each_key_survives_rescaling() {
    let mut instances = Instances::new(
        || Box::new(TopN::latest(&input_schema(), &[2])) as Box<dyn Operator>,
        vec![vec![2]],
        2,
    );
    instances.batch(0, &rows(&[(0, 1, 5), (0, 2, 4), (0, 1, 9)]));
    instances.snapshot(true);
    instances.batch(0, &rows(&[(0, 2, 7), (0, 3, 1)]));
    instances.snapshot(false);
    instances.restart(3);
    instances.batch(0, &rows(&[(0, 3, 2)]));
    instances.watermark(1_000_000);
    assert_eq!(instances.rows(0), Vec::<String>::new());
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["0 10 1 9 a", "0 10 2 7 a", "0 10 3 2 a"]);
}
