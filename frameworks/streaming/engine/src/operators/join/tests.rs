use std::sync::Arc;

use arrow_array::{BooleanArray, Int64Array, RecordBatch, StringArray, TimestampMillisecondArray};
use proptest::prelude::*;

use super::lookup::LookupJoin;
use super::stream::{StreamJoin, TimeBounds};
use super::temporal::TemporalJoin;
use super::window::{self, WindowJoin};
use super::*;
use crate::batch::{DataType, END, EVENT_TIME, Field, Schema};
use crate::changes;
use crate::operators::testing::{Instances, SnapshotPart, between};
use crate::operators::{Operator, Output};

/// A row of either side, assigned to a 10 ms window.
#[derive(Debug, Clone, Copy)]
struct Row {
    time: i64,
    key: Option<i64>,
    id: usize,
    ok: Option<bool>,
}

const OK: usize = 4;
const WINDOW: (usize, usize) = (5, 6);
const COLUMNS: usize = 7;

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![
        Field::new("time", EVENT_TIME, true),
        Field::new("key", DataType::Int64, true),
        Field::new("name", DataType::Utf8, true),
        Field::new("id", DataType::Int64, true),
        Field::new("ok", DataType::Boolean, true),
        Field::new("window_start", EVENT_TIME, true),
        Field::new("window_end", EVENT_TIME, true),
    ]))
}

fn start(row: &Row) -> i64 {
    row.time.div_euclid(10) * 10
}

fn batch(rows: &[Row]) -> RecordBatch {
    let times = |time: fn(&Row) -> i64| Arc::new(TimestampMillisecondArray::from_iter_values(rows.iter().map(time)));
    let name = |row: &Row| row.key.map(|key| format!("k{key}"));
    let columns: Vec<arrow_array::ArrayRef> = vec![
        times(|row| row.time),
        Arc::new(rows.iter().map(|row| row.key).collect::<Int64Array>()),
        Arc::new(rows.iter().map(name).collect::<StringArray>()),
        Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.id as i64))),
        Arc::new(rows.iter().map(|row| row.ok).collect::<BooleanArray>()),
        times(start),
        times(|row| start(row) + 10),
    ];
    RecordBatch::try_new(schema(), columns).unwrap()
}

fn text(row: Option<&Row>) -> String {
    let Some(row) = row else {
        return ["NULL"; COLUMNS].join(" ");
    };
    let key = row.key.map_or("NULL NULL".to_owned(), |key| format!("{key} k{key}"));
    let ok = row.ok.map_or("NULL".to_owned(), |ok| ok.to_string());
    let start = start(row);
    format!("{} {key} {} {ok} {start} {}", row.time, row.id, start + 10)
}

/// A join on `keys`. With `condition`, the right row must also be `ok`.
fn spec(keys: &[usize], outer: JoinKind, condition: bool) -> JoinSpec {
    let fields = [schema().fields().to_vec(), schema().fields().to_vec()].concat();
    let schema_of_pairs = Arc::new(Schema::new(fields));
    JoinSpec {
        inputs: [schema(), schema()],
        keys: [keys.to_vec(), keys.to_vec()],
        outer,
        condition: condition.then(|| Expr::column(&schema_of_pairs, COLUMNS + OK)),
        schema: schema_of_pairs,
    }
}

/// The reference result, computed over all rows at once.
fn expected(sides: &[Vec<Row>; 2], spec: &JoinSpec, time_bounds: impl Fn(&Row, &Row) -> bool) -> Vec<String> {
    let [left, right] = sides;
    let mut lines = Vec::new();
    let mut matched = [vec![false; left.len()], vec![false; right.len()]];
    for (at, one) in left.iter().enumerate() {
        for (beside, other) in right.iter().enumerate() {
            let equal = spec.keys[0].is_empty() || (one.key.is_some() && one.key == other.key);
            if equal && time_bounds(one, other) && (spec.condition.is_none() || other.ok == Some(true)) {
                lines.push(format!("{} {}", text(Some(one)), text(Some(other))));
                (matched[0][at], matched[1][beside]) = (true, true);
            }
        }
    }
    for (side, rows) in sides.iter().enumerate().filter(|(side, _)| spec.is_outer(*side)) {
        for (row, _) in rows.iter().zip(&matched[side]).filter(|(_, matched)| !**matched) {
            let both = if side == 0 {
                [Some(row), None]
            } else {
                [None, Some(row)]
            };
            lines.push(both.map(text).join(" "));
        }
    }
    lines.sort();
    lines
}

fn keys() -> impl Strategy<Value = Vec<usize>> {
    prop_oneof![Just(vec![1]), Just(vec![2]), Just(vec![2, 1]), Just(vec![])]
}

fn outer() -> impl Strategy<Value = JoinKind> {
    prop_oneof![
        Just(JoinKind::Inner),
        Just(JoinKind::Left),
        Just(JoinKind::Right),
        Just(JoinKind::Full)
    ]
}

type Step = (
    usize,
    Vec<(i64, Option<i64>, Option<bool>)>,
    i64,
    crate::operators::testing::TestAction,
);

/// Random steps: rows of one side at most 10 ms out of order, a time advance, and an action.
fn steps() -> impl Strategy<Value = Vec<Step>> {
    let row = (
        -5_i64..=5,
        prop::option::weighted(0.9, 0_i64..8),
        prop::option::weighted(0.9, any::<bool>()),
    );
    let step = (0_usize..2, prop::collection::vec(row, 1..12), 0_i64..15, between());
    prop::collection::vec(step, 1..30)
}

/// Drives the operator through the steps, without late rows, and returns the input rows of both sides.
fn drive<F: FnMut() -> Box<dyn Operator>>(instances: &mut Instances<F>, steps: Vec<Step>) -> [Vec<Row>; 2] {
    let mut sides = [Vec::new(), Vec::new()];
    let mut now = 100;
    for (side, rows, forward, between) in steps {
        now += forward;
        let first = sides[side].len();
        let row = |(at, (jitter, key, ok)): (usize, (i64, Option<i64>, Option<bool>))| Row {
            time: now + jitter,
            key,
            id: first + at,
            ok,
        };
        sides[side].extend(rows.into_iter().enumerate().map(row));
        instances.batch(side, &batch(&sides[side][first..]));
        instances.between(&between, now - 6);
    }
    instances.watermark(END);
    sides
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn an_interval_join_matches_the_batch_result_across_restarts(
        keys in keys(),
        outer in outer(),
        condition in any::<bool>(),
        lower in -20_i64..20,
        width in 0_i64..30,
        steps in steps(),
    ) {
        let spec = spec(&keys, outer, condition);
        let time_bounds = TimeBounds { times: [0, 0], lower_ms: lower, upper_ms: lower + width };
        let make = || -> Box<dyn Operator> { Box::new(StreamJoin::new(&spec, Some(time_bounds), 0)) };
        let mut instances = Instances::new(make, vec![keys.clone(), keys], 2);
        let sides = drive(&mut instances, steps);
        let is_near = |one: &Row, other: &Row| (lower..=lower + width).contains(&(other.time - one.time));
        prop_assert_eq!(instances.rows(0), expected(&sides, &spec, is_near));
    }

    #[test]
    fn a_stream_join_matches_the_batch_result_across_restarts(
        keys in keys(),
        condition in any::<bool>(),
        steps in steps(),
    ) {
        let spec = spec(&keys, JoinKind::Inner, condition);
        let make = || -> Box<dyn Operator> { Box::new(StreamJoin::new(&spec, None, 0)) };
        let mut instances = Instances::new(make, vec![keys.clone(), keys], 2);
        let sides = drive(&mut instances, steps);
        prop_assert_eq!(instances.rows(0), expected(&sides, &spec, |_, _| true));
    }

    #[test]
    fn a_window_join_matches_the_batch_result_across_restarts(
        keys in keys(),
        outer in outer(),
        condition in any::<bool>(),
        steps in steps(),
    ) {
        let spec = spec(&keys, outer, condition);
        let make = || -> Box<dyn Operator> { Box::new(WindowJoin::new(&spec, [WINDOW; 2])) };
        let mut instances = Instances::new(make, vec![window::route(&keys, WINDOW); 2], 2);
        let sides = drive(&mut instances, steps);
        prop_assert_eq!(instances.rows(0), expected(&sides, &spec, |one, other| start(one) == start(other)));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// The reference is a map of the table's current rows by key.
    #[test]
    fn a_lookup_join_sees_the_current_table_across_restarts(
        keys in keys(),
        left in any::<bool>(),
        condition in any::<bool>(),
        deletes in any::<bool>(),
        steps in steps(),
    ) {
        let spec = spec(&keys, if left { JoinKind::Left } else { JoinKind::Inner }, condition);
        let make = || -> Box<dyn Operator> {
            let join = LookupJoin::new(&spec);
            Box::new(if deletes { join.with_deletes(COLUMNS) } else { join })
        };
        let mut instances = Instances::new(make, vec![keys.clone(), keys.clone()], 2);
        let (mut table, mut lines, mut id) = (std::collections::HashMap::new(), Vec::new(), 0);
        for (side, rows, _, between) in steps {
            let row = |(at, (time, key, ok)): (usize, (i64, Option<i64>, Option<bool>))| Row { time, key, id: id + at, ok };
            let rows: Vec<Row> = rows.into_iter().enumerate().map(row).collect();
            id += rows.len();
            let mut batch = batch(&rows);
            if deletes && side == 1 {
                batch = with_deletes(&batch, &rows);
            }
            instances.batch(side, &batch);
            instances.between(&between, 0);
            for row in rows {
                // Without a key, the table has one row.
                let key = if keys.is_empty() { Some(None) } else { row.key.map(Some) };
                if side == 1 {
                    match key {
                        Some(key) if deletes && row.ok == Some(false) => drop(table.remove(&key)),
                        Some(key) => drop(table.insert(key, row)),
                        None => {}
                    }
                    continue;
                }
                let found = key.and_then(|key| table.get(&key)).filter(|found| !condition || found.ok == Some(true));
                if found.is_some() || left {
                    lines.push([Some(&row), found].map(text).join(" "));
                }
            }
        }
        lines.sort();
        prop_assert_eq!(instances.rows(0), lines);
    }
}

/// Adds a deletion flag to the rows that are not `ok`.
fn with_deletes(batch: &RecordBatch, rows: &[Row]) -> RecordBatch {
    let deletes: BooleanArray = rows.iter().map(|row| Some(row.ok == Some(false))).collect();
    let mut fields = batch.schema().fields().to_vec();
    fields.push(Arc::new(Field::new("deletes", DataType::Boolean, false)));
    let columns = [batch.columns(), &[Arc::new(deletes)]].concat();
    RecordBatch::try_new(Arc::new(Schema::new(fields)), columns).unwrap()
}

#[test]
fn a_table_frees_deleted_keys() {
    let mut operator = LookupJoin::new(&spec(&[1], JoinKind::Inner, false)).with_deletes(COLUMNS);
    for round in 0..200 {
        let row = |key: i64, ok: bool| Row {
            time: 0,
            key: Some(round * 1_000 + key),
            id: 0,
            ok: Some(ok),
        };
        for ok in [true, false] {
            let rows: Vec<Row> = (0..1_000).map(|key| row(key, ok)).collect();
            operator
                .batch(1, with_deletes(&batch(&rows), &rows), &mut Output::default())
                .unwrap();
        }
        let mut writer = crate::state::Writer::new(false, 1, 0..crate::key::KEY_GROUPS);
        operator.snapshot(&mut writer).unwrap();
    }
    assert!(operator.state_bytes() < 8_000_000, "{}", operator.state_bytes());
}

#[test]
fn a_table_frees_replaced_rows() {
    let mut operator = LookupJoin::new(&spec(&[1], JoinKind::Inner, false));
    let mut output = Output::default();
    for round in 0..100 {
        let table: Vec<(i64, i64)> = (0..1_000).map(|key| (round, key)).collect();
        operator.batch(1, rows(&table), &mut output).unwrap();
    }
    assert!(operator.state_bytes() < 5_000_000, "{}", operator.state_bytes());
    operator.batch(0, rows(&[(7, 0), (8, 999)]), &mut output).unwrap();
    let given: Vec<String> = output
        .drain()
        .flat_map(|(_, batch)| crate::operators::rows_of(&batch))
        .collect();
    assert!(given[0].starts_with("7 0 ") && given[0].contains(" 99 0 "), "{given:?}");
    assert!(
        given[1].starts_with("8 999 ") && given[1].contains(" 99 999 "),
        "{given:?}"
    );
}

fn rows(times: &[(i64, i64)]) -> RecordBatch {
    let row = |&(time, key): &(i64, i64)| Row {
        time,
        key: Some(key),
        id: 0,
        ok: None,
    };
    batch(&times.iter().map(row).collect::<Vec<_>>())
}

/// The left and right times of the emitted pairs.
fn times<F: FnMut() -> Box<dyn Operator>>(instances: &Instances<F>) -> Vec<String> {
    let both = |line: String| {
        let words: Vec<&str> = line.split(' ').collect();
        format!("{} {}", words[0], words[COLUMNS])
    };
    instances.rows(0).into_iter().map(both).collect()
}

/// An interval join in which the right row is up to 10 ms after the left one.
fn ten_later(outer: JoinKind) -> Instances<impl FnMut() -> Box<dyn Operator>> {
    let spec = spec(&[1], outer, false);
    let time_bounds = TimeBounds {
        times: [0, 0],
        lower_ms: 0,
        upper_ms: 10,
    };
    let make = move || -> Box<dyn Operator> { Box::new(StreamJoin::new(&spec, Some(time_bounds), 10)) };
    Instances::new(make, vec![vec![1]; 2], 1)
}

#[test]
fn a_late_row_matches_buffered_rows() {
    let mut instances = ten_later(JoinKind::Full);
    instances.batch(0, &rows(&[(0, 1), (5, 1)]));
    instances.watermark(12);
    assert_eq!(times(&instances), ["0 NULL"]);
    // The first left row has expired, the second has not. None of these right rows is buffered.
    instances.batch(1, &rows(&[(7, 1), (3, 1), (6, 2)]));
    assert_eq!(times(&instances), ["0 NULL", "5 7", "NULL 3", "NULL 6"]);
    // A late left row is buffered while it can match a row that is not late.
    instances.batch(0, &rows(&[(4, 3), (2, 3)]));
    instances.batch(1, &rows(&[(13, 3)]));
    instances.watermark(END);
    let all = ["0 NULL", "2 NULL", "4 13", "5 7", "NULL 3", "NULL 6"];
    assert_eq!(times(&instances), all);
}

#[test]
fn an_unmatched_row_is_emitted_once_after_rescaling() {
    let mut instances = ten_later(JoinKind::Left);
    instances.batch(0, &rows(&[(0, 1), (5, 1), (5, 2)]));
    instances.snapshot(true);
    instances.batch(1, &rows(&[(11, 2)]));
    instances.watermark(12);
    instances.snapshot(false);
    instances.restart(3);
    instances.watermark(END);
    assert_eq!(times(&instances), ["0 NULL", "5 NULL", "5 11"]);
}

#[test]
fn a_row_for_a_fired_window_is_dropped() {
    let spec = spec(&[1], JoinKind::Full, false);
    let make = || -> Box<dyn Operator> { Box::new(WindowJoin::new(&spec, [WINDOW; 2])) };
    let mut instances = Instances::new(make, vec![vec![1]; 2], 1);
    instances.batch(0, &rows(&[(0, 1)]));
    instances.watermark(8);
    instances.batch(1, &rows(&[(2, 1)]));
    assert_eq!(times(&instances), Vec::<String>::new());
    instances.watermark(9);
    instances.batch(1, &rows(&[(3, 1), (10, 1)]));
    instances.watermark(END);
    assert_eq!(times(&instances), ["0 2", "NULL 10"]);
}

#[test]
fn expired_rows_are_evicted_even_after_a_live_row() {
    let spec = spec(&[1], JoinKind::Inner, false);
    let time_bounds = TimeBounds {
        times: [0, 0],
        lower_ms: 0,
        upper_ms: 10,
    };
    let mut operator = StreamJoin::new(&spec, Some(time_bounds), 10);
    let mut output = Output::default();
    operator.batch(0, rows(&[(1_000_000, 5)]), &mut output).unwrap();
    let mut most = 0;
    for round in 0..200 {
        let left: Vec<(i64, i64)> = (0..1_000).map(|key| (round * 10, key)).collect();
        operator.batch(0, rows(&left), &mut output).unwrap();
        operator.batch(1, rows(&[(round * 10 + 5, 7)]), &mut output).unwrap();
        operator.watermark(round * 10 + 9, &mut output).unwrap();
        most = most.max(operator.state_bytes());
    }
    operator.batch(1, rows(&[(1_000_010, 5)]), &mut output).unwrap();
    let given: usize = output.drain().map(|(_, batch)| batch.num_rows()).sum();
    assert_eq!(given, 201);
    assert!(most < 5_000_000, "{most}");
}

#[test]
fn versioned_state_that_was_recorded_is_read() {
    let mut spec = spec(&[1], JoinKind::Left, false);
    spec.inputs[1] = changes::with(&spec.inputs[1]);
    let make = || Box::new(TemporalJoin::new(&spec, [0, 0])) as Box<dyn Operator>;
    let row = |time: i64| Row {
        time,
        key: Some(1),
        id: time as usize,
        ok: Some(true),
    };
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/state/versions-2");
    if std::env::var_os("RECORD_STATE").is_some() && !std::fs::exists(path).unwrap() {
        let mut columns = batch(&[row(10), row(20), row(30)]).columns().to_vec();
        let operations = vec![changes::INSERT, changes::DELETE, changes::INSERT];
        columns.push(Arc::new(arrow_array::Int8Array::from(operations)));
        let mut recorded = Instances::new(make, vec![vec![1], vec![1]], 2);
        recorded.batch(1, &RecordBatch::try_new(Arc::clone(&spec.inputs[1]), columns).unwrap());
        recorded.snapshot(true);
        std::fs::write(path, serde_json::to_string(&recorded.written()).unwrap()).unwrap();
    }
    let written: Vec<SnapshotPart> = serde_json::from_str(&std::fs::read_to_string(path).unwrap()).unwrap();
    let mut instances = Instances::new(make, vec![vec![1], vec![1]], 1);
    instances.restore(&written, 3);
    instances.batch(0, &batch(&[row(15), row(25), row(35)]));
    instances.watermark(END);
    let pair =
        |(time, version): (i64, Option<i64>)| format!("{} {}", text(Some(&row(time))), text(version.map(row).as_ref()));
    let mut expected = [(15, Some(10)), (25, None), (35, Some(30))].map(pair);
    expected.sort();
    assert_eq!(instances.rows(0), expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn a_row_matches_the_version_at_its_event_time(
        outer in prop_oneof![Just(JoinKind::Inner), Just(JoinKind::Left)],
        condition in any::<bool>(),
        steps in prop::collection::vec((any::<bool>(), prop::collection::vec((0_i64..20, 0_i64..4, any::<bool>()), 1..9), 0_i64..10, between()), 1..25),
    ) {
        let spec = spec(&[1], outer, condition);
        let made = spec.clone();
        let make = move || Box::new(TemporalJoin::new(&made, [0, 0])) as Box<dyn Operator>;
        let mut instances = Instances::new(make, vec![vec![1], vec![1]], 2);
        let (mut sides, mut now, mut id) = ([Vec::new(), Vec::new()], 100, 0);
        for (right, rows, forward, between) in steps {
            now += forward;
            let rows: Vec<Row> = rows.into_iter().map(|(later, key, ok)| {
                id += 1;
                Row { time: now + later, key: Some(key), id, ok: Some(ok) }
            }).collect();
            instances.batch(usize::from(right), &batch(&rows));
            sides[usize::from(right)].extend(rows);
            instances.between(&between, now - 1);
        }
        instances.watermark(END);
        let [left, right] = sides;
        let mut expected = Vec::new();
        for row in &left {
            // Of versions with the same time, the last arrival wins.
            let versions = right.iter().filter(|version| version.key == row.key && version.time <= row.time);
            let version = versions.max_by_key(|version| (version.time, version.id));
            let version = version.filter(|version| !condition || version.ok == Some(true));
            if version.is_some() || outer == JoinKind::Left {
                expected.push(format!("{} {}", text(Some(row)), text(version)));
            }
        }
        expected.sort();
        prop_assert_eq!(instances.rows(0), expected);
    }
}

#[test]
fn an_interval_join_counts_every_late_row() {
    for outer in [JoinKind::Inner, JoinKind::Full] {
        let time_bounds = TimeBounds {
            times: [0, 0],
            lower_ms: 0,
            upper_ms: 10,
        };
        let mut join = StreamJoin::new(&spec(&[1], outer, false), Some(time_bounds), 0);
        let mut output = Output::default();
        join.batch(0, rows(&[(50, 1), (95, 2)]), &mut output).unwrap();
        join.watermark(100, &mut output).unwrap();
        join.batch(1, rows(&[(55, 1), (56, 1), (99, 2), (101, 3)]), &mut output)
            .unwrap();
        let counts = output.warnings.iter().map(|warning| (warning.reason, warning.rows));
        let partly = "late, and joined only with the rows that were still stored";
        assert_eq!(counts.collect::<Vec<_>>(), [("late", 2), (partly, 1)]);
    }
}

#[test]
fn a_probe_of_an_interval_join_skips_the_rows_of_other_times() {
    let mut buffer = buffer::JoinBuffer::with_interval(10, 10, false);
    let times: Vec<i64> = (0..4_000).collect();
    let stored: Vec<(i64, i64)> = times.iter().map(|time| (*time, 1)).collect();
    buffer.push(rows(&stored), &[7; 4_000], Some(&times)).unwrap();
    let newest = buffer.newest(7, buffer.slice_of(2_000));
    let chain = std::iter::successors(Some(newest), |row| {
        buffer.contains(*row).then(|| buffer.link(*row).older)
    });
    assert_eq!(chain.take_while(|row| buffer.contains(*row)).count(), 16);
}

#[test]
fn rows_that_wait_for_the_choice_of_a_build_side_count_as_state() {
    let spec = spec(&[1], JoinKind::Inner, false);
    let mut join = super::deferred::DeferredJoin::new(StreamJoin::with_bounded(&spec, [true; 2]));
    let row = Row {
        time: 0,
        key: Some(1),
        id: 0,
        ok: None,
    };
    let empty = join.state_bytes();
    join.batch(0, batch(&[row; 1_000]), &mut Output::default()).unwrap();
    assert!(join.state_bytes() >= empty + 1_000 * 5 * size_of::<i64>());
}
