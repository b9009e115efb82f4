use std::collections::BTreeMap;

use arrow_array::{Int64Array, StringArray};
use proptest::prelude::*;

use super::*;
use crate::batch::{DataType, EVENT_TIME, Field, Schema};
use crate::operators::testing::{Instances, TestAction, between};
use crate::plan::Function;

#[derive(Debug, Clone)]
struct Row {
    time: i64,
    key: Option<i64>,
    value: Option<i64>,
}

fn input_schema(text: bool) -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("time", EVENT_TIME, true),
        Field::new("key", if text { DataType::Utf8 } else { DataType::Int64 }, true),
        Field::new("value", DataType::Int64, true),
    ]))
}

fn batch(rows: &[Row], text: bool) -> RecordBatch {
    let keys: ArrayRef = if text {
        Arc::new(
            rows.iter()
                .map(|row| row.key.map(|key| format!("k{key}")))
                .collect::<StringArray>(),
        )
    } else {
        Arc::new(rows.iter().map(|row| row.key).collect::<Int64Array>())
    };
    let times = rows
        .iter()
        .map(|row| Some(row.time))
        .collect::<TimestampMillisecondArray>();
    let values = rows.iter().map(|row| row.value).collect::<Int64Array>();
    RecordBatch::try_new(input_schema(text), vec![Arc::new(times), keys, Arc::new(values)]).unwrap()
}

fn aggregates() -> Vec<Aggregate> {
    let aggregate = |function, argument: Option<usize>| Aggregate {
        function,
        argument,
        distinct: false,
        filter: None,
        data_type: DataType::Int64,
    };
    vec![
        aggregate(Function::Count, None),
        aggregate(Function::Count, Some(2)),
        aggregate(Function::Sum, Some(2)),
        aggregate(Function::Min, Some(2)),
        aggregate(Function::Max, Some(2)),
        Aggregate {
            distinct: true,
            ..aggregate(Function::Count, Some(2))
        },
    ]
}

fn output_schema(text: bool) -> SchemaRef {
    let key = if text { DataType::Utf8 } else { DataType::Int64 };
    let mut fields = vec![Field::new("key", key, true)];
    fields.extend(["window_start", "window_end"].map(|name| Field::new(name, EVENT_TIME, false)));
    fields.extend((0..6).map(|at| Field::new(format!("a{at}"), DataType::Int64, true)));
    Arc::new(Schema::new(fields))
}

fn operator(window: Window, text: bool, lateness_ms: i64) -> Box<dyn Operator> {
    let schema = output_schema(text);
    let keys = [1];
    Box::new(WindowAggregate::new(
        &input_schema(text),
        schema,
        window,
        &keys,
        &aggregates(),
        lateness_ms,
    ))
}

fn slices_of(window: Window) -> Slices {
    match window {
        Window::Tumble { size_ms, offset_ms, .. } => Slices::tumble(size_ms, offset_ms),
        Window::Hop { size_ms, slide_ms, .. } => Slices::hop(size_ms, slide_ms),
        _ => unreachable!("the tests have no others"),
    }
}

/// The reference result, computed over all rows at once.
fn expected(rows: &[Row], window: Window, text: bool) -> Vec<String> {
    let slices = slices_of(window);
    let mut groups: BTreeMap<(i64, Option<i64>), Vec<Option<i64>>> = BTreeMap::new();
    for row in rows {
        for start in slices.windows_of(slices.slice_of(row.time)) {
            groups.entry((start, row.key)).or_default().push(row.value);
        }
    }
    let show = |value: Option<i64>| value.map_or("NULL".to_owned(), |value| value.to_string());
    let lines = groups.into_iter().map(|((start, key), values)| {
        let some: Vec<i64> = values.iter().copied().flatten().collect();
        let sum = (!some.is_empty()).then(|| some.iter().sum());
        let distinct: BTreeSet<_> = some.iter().collect();
        let key = match key {
            Some(key) if text => format!("k{key}"),
            key => show(key),
        };
        format!(
            "{key} {start} {} {} {} {} {} {} {}",
            slices.end_of_window(start),
            values.len(),
            some.len(),
            show(sum),
            show(some.iter().min().copied()),
            show(some.iter().max().copied()),
            distinct.len()
        )
    });
    let mut lines: Vec<_> = lines.collect();
    lines.sort();
    lines
}

fn window() -> impl Strategy<Value = Window> {
    prop_oneof![
        (1_i64..50, 0_i64..50).prop_map(|(size, offset)| Window::Tumble {
            time: 0,
            size_ms: size,
            offset_ms: offset % size,
        }),
        (1_i64..50, 1_i64..60).prop_map(|(size, slide)| Window::Hop {
            time: 0,
            size_ms: size,
            slide_ms: slide,
        }),
    ]
}

fn row() -> impl Strategy<Value = (i64, Option<i64>, Option<i64>)> {
    (
        -5_i64..=5,
        prop::option::weighted(0.9, 0_i64..20),
        prop::option::weighted(0.9, -3_i64..100),
    )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Rows are at most 10 ms out of order, and the watermark lags by as much, so none is late.
    #[test]
    #[ignore = "run by .ci/run engine"]
    fn windows_match_the_batch_result_across_restarts(
        window in window(),
        text in any::<bool>(),
        steps in prop::collection::vec((prop::collection::vec(row(), 1..12), 0_i64..30, between()), 1..25),
    ) {
        let mut instances = Instances::new(|| operator(window, text, 0), vec![vec![1]], 2);
        let (mut all, mut now) = (Vec::new(), 100);
        for (rows, forward, between) in steps {
            now += forward;
            let rows: Vec<Row> = rows
                .into_iter()
                .map(|(jitter, key, value)| Row { time: now + jitter, key, value })
                .collect();
            instances.batch(0, &batch(&rows, text));
            all.extend(rows);
            instances.between(&between, now - 6);
        }
        instances.watermark(END);
        prop_assert_eq!(instances.rows(0), expected(&all, window, text));
        prop_assert_eq!(instances.rows(LATE), Vec::<String>::new());
    }
}

/// The main operators, with a combiner on each worker in front of them.
struct Combined<F> {
    first: Vec<Box<dyn Operator>>,
    owners: Instances<F>,
}

impl<F: FnMut() -> Box<dyn Operator>> Combined<F> {
    fn new(mut make: F, workers: usize) -> Combined<F> {
        let combiner = |_| {
            make()
                .combiner()
                .expect("these aggregates can be put together")
                .operator
        };
        Combined {
            first: (0..workers).map(combiner).collect(),
            owners: Instances::new(make, vec![vec![1], vec![0]], workers),
        }
    }

    fn first(&mut self, index: usize, work: impl FnOnce(&mut dyn Operator, &mut Output) -> Result<(), OperatorError>) {
        let mut output = Output::default();
        work(&mut *self.first[index], &mut output).unwrap();
        for (port, batch) in output.drain() {
            self.owners.batch(port, &batch);
        }
    }

    fn end_epoch(&mut self) {
        (0..self.first.len()).for_each(|index| self.first(index, |first, output| first.end_epoch(output)));
    }

    fn watermark(&mut self, watermark: EventTime) {
        (0..self.first.len()).for_each(|index| self.first(index, |first, output| first.watermark(watermark, output)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Like the test above, but most rows are pre-aggregated.
    #[test]
    #[ignore = "run by .ci/run engine"]
    fn pre_aggregation_gives_the_same_results(
        window in window(),
        text in any::<bool>(),
        keys in prop_oneof![Just(1), Just(3), Just(20)],
        steps in prop::collection::vec((0_usize..3, prop::collection::vec(row(), 1..40), 0_i64..30, between()), 1..25),
    ) {
        let mut combined = Combined::new(|| operator(window, text, 0), 3);
        let (mut all, mut now) = (Vec::new(), 100);
        for (worker, rows, forward, between) in steps {
            now += forward;
            let rows: Vec<Row> = rows
                .into_iter()
                .map(|(jitter, key, value)| Row { time: now + jitter, key: key.map(|key| key % keys), value })
                .collect();
            combined.first(worker, |first, output| first.batch(0, batch(&rows, text), output));
            all.extend(rows);
            match between {
                TestAction::Ahead(ahead) => {
                    combined.first(ahead % 3, |first, output| first.watermark(now - 6, output));
                    continue;
                }
                TestAction::Nothing => combined.watermark(now - 6),
                TestAction::Snapshot(_) | TestAction::Restart(_) => combined.end_epoch(),
            }
            combined.owners.between(&between, now - 6);
        }
        combined.watermark(END);
        combined.owners.watermark(END);
        prop_assert_eq!(combined.owners.rows(0), expected(&all, window, text));
        prop_assert_eq!(combined.owners.rows(LATE), Vec::<String>::new());
    }
}

#[test]
fn the_combiner_emits_one_row_per_group() {
    let mut first = operator(TEN, false, 0).combiner().unwrap().operator;
    let mut output = Output::default();
    let many: Vec<(i64, i64, i64)> = (0..1000).map(|n| (n % 20, n % 5, n)).collect();
    first.batch(0, rows(&many), &mut output).unwrap();
    assert_eq!(output.drain().count(), 0);
    first.watermark(9, &mut output).unwrap();
    first.end_epoch(&mut output).unwrap();
    let given: Vec<_> = output.drain().map(|(port, batch)| (port, batch.num_rows())).collect();
    assert_eq!(given, [(PARTIALS_PORT, 5), (PARTIALS_PORT, 5)]);
}

#[test]
fn the_combiner_is_bypassed_when_keys_rarely_repeat() {
    let mut first = operator(TEN, false, 0).combiner().unwrap().operator;
    let mut output = Output::default();
    let mut emit = |keys: std::ops::Range<i64>| {
        let many: Vec<(i64, i64, i64)> = keys.map(|key| (5, key, 1)).collect();
        first.batch(0, rows(&many), &mut output).unwrap();
        let given = output.drain();
        given.map(|(port, batch)| (port, batch.num_rows())).collect::<Vec<_>>()
    };
    assert_eq!(emit(0..200_000), []);
    let all = emit(200_000..300_000);
    assert!(all.iter().all(|(port, _)| *port == PARTIALS_PORT), "{all:?}");
    assert_eq!(all.iter().map(|(_, rows)| rows).sum::<usize>(), 300_000);
    assert_eq!(emit(0..10), [(0, 10)]);
}

/// Only the owner of a key knows whether its window has fired, so possibly late rows must reach it unchanged.
#[test]
fn late_rows_pass_the_combiner_unchanged() {
    let mut combined = Combined::new(|| operator(TEN, false, 0), 1);
    combined.first(0, |first, output| first.batch(0, rows(&[(5, 1, 1), (6, 1, 2)]), output));
    combined.watermark(9);
    combined.owners.watermark(9);
    combined.first(0, |first, output| {
        first.batch(0, rows(&[(7, 1, 1), (12, 1, 1)]), output)
    });
    combined.watermark(END);
    combined.owners.watermark(END);
    assert_eq!(combined.owners.rows(0), ["1 0 10 2 2 3 1 2 2", "1 10 20 1 1 1 1 1 1"]);
    assert_eq!(combined.owners.rows(LATE), ["7 1 1"]);
}

fn rows(rows: &[(i64, i64, i64)]) -> RecordBatch {
    let row = |&(time, key, value): &(i64, i64, i64)| Row {
        time,
        key: Some(key),
        value: Some(value),
    };
    batch(&rows.iter().map(row).collect::<Vec<_>>(), false)
}

const TEN: Window = Window::Tumble {
    time: 0,
    size_ms: 10,
    offset_ms: 0,
};

#[test]
fn a_row_for_a_fired_window_is_late() {
    let mut instances = Instances::new(|| operator(TEN, false, 0), vec![vec![1]], 1);
    instances.batch(0, &rows(&[(5, 1, 1)]));
    instances.watermark(8);
    assert_eq!(instances.rows(0), Vec::<String>::new());
    instances.batch(0, &rows(&[(6, 1, 1)]));
    instances.watermark(9);
    instances.batch(0, &rows(&[(7, 1, 1), (12, 1, 1)]));
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["1 0 10 2 2 2 1 1 1", "1 10 20 1 1 1 1 1 1"]);
    assert_eq!(instances.rows(LATE), ["7 1 1"]);
}

#[test]
fn allowed_lateness_refires_a_window() {
    let mut instances = Instances::new(|| operator(TEN, false, 5), vec![vec![1]], 1);
    instances.batch(0, &rows(&[(5, 1, 1), (5, 2, 7)]));
    instances.watermark(13);
    instances.batch(0, &rows(&[(7, 1, 4)]));
    instances.watermark(14);
    instances.batch(0, &rows(&[(8, 1, 9)]));
    instances.watermark(END);
    let given = ["1 0 10 1 1 1 1 1 1", "1 0 10 2 2 5 1 4 2", "2 0 10 1 1 7 7 7 1"];
    assert_eq!(instances.rows(0), given);
    assert_eq!(instances.rows(LATE), ["8 1 9"]);
}

#[test]
fn allowed_lateness_refires_all_fired_hopping_windows() {
    let hop = Window::Hop {
        time: 0,
        size_ms: 20,
        slide_ms: 10,
    };
    let mut instances = Instances::new(|| operator(hop, false, 100), vec![vec![1]], 1);
    instances.batch(0, &rows(&[(5, 1, 1), (15, 1, 2), (15, 2, 2)]));
    instances.watermark(19);
    instances.batch(0, &rows(&[(6, 1, 4)]));
    let given = [
        "1 -10 10 1 1 1 1 1 1",
        "1 -10 10 2 2 5 1 4 2",
        "1 0 20 2 2 3 1 2 2",
        "1 0 20 3 3 7 1 4 3",
        "2 0 20 1 1 2 2 2 1",
    ];
    assert_eq!(instances.rows(0), given);
}

#[test]
fn an_expired_hopping_window_does_not_refire() {
    let hop = Window::Hop {
        time: 0,
        size_ms: 20,
        slide_ms: 10,
    };
    let mut instances = Instances::new(|| operator(hop, false, 5), vec![vec![1]], 1);
    instances.batch(0, &rows(&[(5, 1, 1), (15, 1, 2)]));
    instances.watermark(30);
    instances.forget_output();
    instances.batch(0, &rows(&[(16, 1, 4)]));
    assert_eq!(instances.rows(0), ["1 10 30 2 2 6 2 4 2"]);
}

/// A restored operator starts with a lower watermark than the one that fired the windows.
#[test]
fn results_are_not_repeated_after_a_restart() {
    let mut instances = Instances::new(|| operator(TEN, false, 0), vec![vec![1]], 2);
    let keys: Vec<(i64, i64, i64)> = (0..40).map(|key| (5, key, 1)).collect();
    instances.batch(0, &rows(&keys));
    instances.watermark_of(0, 20);
    let first = instances.rows(0).len();
    assert!(0 < first && first < 40);
    instances.snapshot(true);
    instances.restart(3);
    let late: Vec<(i64, i64, i64)> = (0..40).map(|key| (6, key, 1)).collect();
    instances.batch(0, &rows(&late));
    assert_eq!(instances.rows(LATE).len(), first);
    instances.watermark(END);
    assert_eq!(instances.rows(0).len(), 40);
}

#[test]
fn without_a_window_groups_come_at_the_end_and_distinct_rows_at_once() {
    let schema = Arc::new(Schema::new(vec![
        Field::new("key", DataType::Int64, true),
        Field::new("n", DataType::Int64, true),
    ]));
    let count = &aggregates()[..1];
    let make = || -> Box<dyn Operator> {
        Box::new(WindowAggregate::new(
            &input_schema(false),
            Arc::clone(&schema),
            Window::Global,
            &[1],
            count,
            0,
        ))
    };
    let mut instances = Instances::new(make, vec![vec![1]], 2);
    instances.batch(0, &rows(&[(5, 1, 1), (900, 2, 1), (3, 1, 1)]));
    instances.watermark(10_000);
    instances.snapshot(true);
    instances.restart(1);
    instances.batch(0, &rows(&[(5, 1, 1)]));
    assert_eq!(instances.rows(0), Vec::<String>::new());
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["1 3", "2 1"]);
    instances.snapshot(false);
    instances.restart(3);
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["1 3", "2 1"]);

    let schema = Arc::new(Schema::new(vec![Field::new("key", DataType::Int64, true)]));
    let make = || -> Box<dyn Operator> {
        let input = input_schema(false);
        Box::new(WindowAggregate::new(
            &input,
            Arc::clone(&schema),
            Window::Global,
            &[1],
            &[],
            0,
        ))
    };
    let mut instances = Instances::new(make, vec![vec![1]], 1);
    instances.batch(0, &rows(&[(5, 1, 1), (900, 2, 1), (3, 1, 1)]));
    assert_eq!(instances.rows(0), ["1", "2"]);
    instances.snapshot(true);
    instances.restart(2);
    instances.batch(0, &rows(&[(5, 1, 1), (900, 3, 1)]));
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["1", "2", "3"]);
}

#[test]
fn processing_time_windows_fire_at_their_end() {
    let window = Window::Processing { size_ms: 1_000 };
    let mut operator = operator(window, false, 0);
    let mut output = Output::default();
    assert_eq!(operator.clock(5_400, &mut output), Ok(Some(6_000)));
    operator.batch(0, rows(&[(1, 1, 1), (7, 1, 1)]), &mut output).unwrap();
    assert_eq!(operator.clock(5_999, &mut output), Ok(Some(6_000)));
    assert!(output.is_empty());
    assert_eq!(operator.clock(6_003, &mut output), Ok(Some(7_000)));
    let given: Vec<_> = output
        .drain()
        .flat_map(|(_, batch)| crate::operators::rows_of(&batch))
        .collect();
    assert_eq!(given, ["1 5000 6000 2 2 2 1 1 1"]);
    operator.batch(0, rows(&[(1, 1, 1)]), &mut output).unwrap();
    operator.watermark(END, &mut output).unwrap();
    assert_eq!(output.drain().count(), 1);
}
