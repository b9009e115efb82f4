//! Tests of the changelog operators against a batch computation over the live rows at the end of each epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch};
use proptest::prelude::*;

use crate::batch::{DataType, END, Field, Schema, SchemaRef};
use crate::changes::{self, DELETE, INSERT};
use crate::expr::{Comparison, Expr};
use crate::operators::Operator;
use crate::operators::aggregate::WindowAggregate;
use crate::operators::aggregate::updating::UpdatingAggregate;
use crate::operators::deduplicate::FirstRows;
use crate::operators::final_rows::FinalRows;
use crate::operators::join::JoinSpec;
use crate::operators::join::updating::UpdatingJoin;
use crate::operators::testing::{Instances, SnapshotPart};
use crate::operators::top::TopN;
use crate::operators::top::updating::{TopSelection, UpdatingTop};
use crate::plan::{Aggregate, Descending, Function, JoinKind, Window};

/// A key and a value.
type Row = (Option<i64>, Option<i64>);

fn schema(names: &[&str], changes: bool) -> SchemaRef {
    let fields = names.iter().map(|name| Field::new(*name, DataType::Int64, true));
    let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
    if changes { changes::with(&schema) } else { schema }
}

fn input(changes: bool) -> SchemaRef {
    schema(&["k", "v"], changes)
}

fn batch(rows: &[(Row, i8)], changes: bool) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(rows.iter().map(|((key, _), _)| *key).collect::<Int64Array>()),
        Arc::new(rows.iter().map(|((_, value), _)| *value).collect::<Int64Array>()),
    ];
    match changes {
        true => changes::batch(
            &input(true),
            columns,
            rows.iter().map(|(_, operation)| *operation).collect(),
        )
        .unwrap(),
        false => RecordBatch::try_new(input(false), columns).unwrap(),
    }
}

fn show(value: Option<i64>) -> String {
    value.map_or("NULL".to_owned(), |value| value.to_string())
}

/// A random epoch: new rows (some retracted within the epoch), retractions of earlier rows, and a following action.
#[derive(Debug, Clone)]
struct Epoch {
    side: usize,
    rows: Vec<(Row, bool)>,
    gone: Vec<prop::sample::Index>,
    restart: Option<(bool, usize)>,
}

fn epochs() -> impl Strategy<Value = Vec<Epoch>> {
    let row = (
        prop::option::weighted(0.9, 0_i64..5),
        prop::option::weighted(0.8, 0_i64..4),
    );
    let restart = prop::option::weighted(0.3, (any::<bool>(), 1_usize..4));
    let epoch = (
        0_usize..2,
        prop::collection::vec((row, prop::bool::weighted(0.2)), 0..8),
        prop::collection::vec(any::<prop::sample::Index>(), 0..4),
        restart,
    );
    let epoch = epoch.prop_map(|(side, rows, gone, restart)| Epoch {
        side,
        rows,
        gone,
        restart,
    });
    prop::collection::vec(epoch, 1..12)
}

/// Drives an operator through epochs, and compares its materialized output with the reference result.
fn check<F: FnMut() -> Box<dyn Operator>>(
    make: F,
    keys: &[Vec<usize>],
    changes: [bool; 2],
    epochs: Vec<Epoch>,
    expected: impl Fn(&[Vec<Row>; 2]) -> Vec<String>,
) -> Result<(), TestCaseError> {
    let mut instances = Instances::new(make, keys.to_vec(), 2);
    let mut there: [Vec<Row>; 2] = [Vec::new(), Vec::new()];
    for epoch in epochs {
        let side = epoch.side % keys.len();
        let rows = &mut there[side];
        let mut told: Vec<(Row, i8)> = Vec::new();
        if changes[side] {
            for gone in epoch.gone {
                if !rows.is_empty() {
                    told.push((rows.swap_remove(gone.index(rows.len())), DELETE));
                }
            }
        }
        for (row, goes) in epoch.rows {
            if changes[side] && goes {
                // The retraction arrives before its insertion.
                told.push((row, DELETE));
            } else {
                rows.push(row);
            }
            told.push((row, INSERT));
        }
        for told in told.chunks(3) {
            instances.batch(side, &batch(told, changes[side]));
        }
        instances.end_epoch();
        let mut wanted = expected(&there);
        wanted.sort();
        prop_assert_eq!(instances.materialized(), wanted);
        match epoch.restart {
            Some((base, workers)) => {
                instances.snapshot(base);
                instances.restart(workers);
            }
            None => instances.snapshot(false),
        }
    }
    Ok(())
}

fn aggregate(function: Function, argument: Option<usize>, distinct: bool) -> Aggregate {
    Aggregate {
        function,
        argument,
        distinct,
        filter: None,
        data_type: DataType::Int64,
    }
}

fn aggregates() -> Vec<Aggregate> {
    vec![
        aggregate(Function::Count, None, false),
        aggregate(Function::Count, Some(1), false),
        aggregate(Function::Sum, Some(1), false),
        aggregate(Function::Min, Some(1), false),
        aggregate(Function::Max, Some(1), false),
        aggregate(Function::Count, Some(1), true),
    ]
}

const RESULTS: [&str; 7] = ["k", "rows", "values", "sum", "least", "most", "different"];

fn group(changes: bool, all: bool, ttl_ms: Option<i64>) -> Box<dyn Operator> {
    let (keys, names) = if all {
        (vec![], &RESULTS[1..])
    } else {
        (vec![0], &RESULTS[..])
    };
    let schema = schema(names, true);
    Box::new(UpdatingAggregate::new(
        &input(changes),
        schema,
        &keys,
        &aggregates(),
        all,
        ttl_ms,
    ))
}

fn results(rows: &[Option<i64>]) -> String {
    let values: Vec<i64> = rows.iter().copied().flatten().collect();
    let sum = (!values.is_empty()).then(|| values.iter().sum());
    let (least, most) = (values.iter().min().copied(), values.iter().max().copied());
    let different = values.iter().collect::<BTreeSet<_>>().len();
    let numbers = format!("{} {} {}", rows.len(), values.len(), show(sum));
    format!("{numbers} {} {} {different}", show(least), show(most))
}

fn by_key(rows: &[Row]) -> BTreeMap<Option<i64>, Vec<Option<i64>>> {
    let mut groups: BTreeMap<_, Vec<_>> = BTreeMap::new();
    rows.iter()
        .for_each(|(key, value)| groups.entry(*key).or_default().push(*value));
    groups
}

fn top(changes: bool, n: usize, number: bool) -> Box<dyn Operator> {
    let schema = schema(if number { &["k", "v", "place"] } else { &["k", "v"] }, true);
    let (order, which) = ([(1, Descending(true))], TopSelection::First(n));
    Box::new(UpdatingTop::new(
        &input(changes),
        schema,
        &[0],
        &order,
        which,
        number,
        None,
    ))
}

/// A join on the key, with or without a condition.
fn spec(outer: JoinKind, changes: [bool; 2], condition: bool) -> JoinSpec {
    let schema = schema(&["k", "v", "k2", "v2"], true);
    let less = Expr::compare(
        Comparison::LessEqual,
        Expr::column(&schema, 1),
        Expr::column(&schema, 3),
    );
    JoinSpec {
        inputs: changes.map(input),
        keys: [vec![0], vec![0]],
        outer,
        condition: condition.then(|| less.unwrap()),
        schema,
    }
}

fn pairs([left, right]: &[Vec<Row>; 2], outer: JoinKind, condition: bool) -> Vec<String> {
    let text = |(key, value): &Row| format!("{} {}", show(*key), show(*value));
    let is_pair = |one: &Row, other: &Row| {
        let holds = !condition || one.1.zip(other.1).is_some_and(|(one, other)| one <= other);
        one.0.is_some() && one.0 == other.0 && holds
    };
    let mut lines = Vec::new();
    for one in left {
        let partners = right.iter().filter(|other| is_pair(one, other));
        lines.extend(partners.map(|other| format!("{} {}", text(one), text(other))));
        if matches!(outer, JoinKind::Left | JoinKind::Full) && !right.iter().any(|other| is_pair(one, other)) {
            lines.push(format!("{} NULL NULL", text(one)));
        }
    }
    if matches!(outer, JoinKind::Right | JoinKind::Full) {
        let alone = right.iter().filter(|other| !left.iter().any(|one| is_pair(one, other)));
        lines.extend(alone.map(|other| format!("NULL NULL {}", text(other))));
    }
    lines
}

fn outer() -> impl Strategy<Value = JoinKind> {
    prop_oneof![
        Just(JoinKind::Inner),
        Just(JoinKind::Left),
        Just(JoinKind::Right),
        Just(JoinKind::Full)
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn groups_match_the_current_rows(changes in any::<bool>(), all in any::<bool>(), epochs in epochs()) {
        let keys = if all { vec![] } else { vec![0] };
        check(|| group(changes, all, None), &[keys], [changes; 2], epochs, |[rows, _]| match all {
            true => vec![results(&rows.iter().map(|(_, value)| *value).collect::<Vec<_>>())],
            false => by_key(rows).iter().map(|(key, rows)| format!("{} {}", show(*key), results(rows))).collect(),
        })?;
    }

    #[test]
    fn top_n_matches_the_current_rows(
        changes in any::<bool>(), n in 1_usize..4, number in any::<bool>(), epochs in epochs(),
    ) {
        check(|| top(changes, n, number), &[vec![0]], [changes; 2], epochs, |[rows, _]| {
            let first = |(key, mut values): (Option<i64>, Vec<Option<i64>>)| {
                // NULL first, then descending.
                values.sort_by_key(|value| (value.is_some(), value.map(|value| -value)));
                let line = move |(place, value): (usize, Option<i64>)| match number {
                    true => format!("{} {} {place}", show(key), show(value)),
                    false => format!("{} {}", show(key), show(value)),
                };
                (1..).zip(values.into_iter().take(n)).map(line).collect::<Vec<_>>()
            };
            by_key(rows).into_iter().flat_map(first).collect()
        })?;
    }

    #[test]
    fn join_pairs_match_the_current_rows(
        changes in any::<[bool; 2]>(), outer in outer(), condition in any::<bool>(), epochs in epochs(),
    ) {
        let make = || -> Box<dyn Operator> { Box::new(UpdatingJoin::new(&spec(outer, changes, condition), [None; 2])) };
        check(make, &[vec![0], vec![0]], changes, epochs, |sides| pairs(sides, outer, condition))?;
    }
}

fn rows(rows: &[(i64, i64)]) -> RecordBatch {
    let rows: Vec<(Row, i8)> = rows
        .iter()
        .map(|(key, value)| ((Some(*key), Some(*value)), INSERT))
        .collect();
    batch(&rows, false)
}

#[test]
fn only_changed_groups_emit_an_update() {
    let mut instances = Instances::new(|| group(true, false, None), vec![vec![0]], 1);
    instances.batch(0, &batch(&[((Some(1), Some(5)), INSERT)], true));
    instances.end_epoch();
    assert_eq!(instances.rows(0), ["1 1 1 5 5 5 1 1"]);
    instances.snapshot(true);
    instances.batch(
        0,
        &batch(&[((Some(1), Some(5)), DELETE), ((Some(1), Some(5)), INSERT)], true),
    );
    instances.end_epoch();
    assert_eq!(instances.rows(0).len(), 1);
    instances.snapshot(false);
    instances.batch(0, &batch(&[((Some(1), Some(7)), INSERT)], true));
    instances.end_epoch();
    assert_eq!(
        instances.rows(0),
        ["1 1 1 5 5 5 1 -1", "1 1 1 5 5 5 1 1", "1 2 2 12 5 7 2 1"]
    );
}

#[test]
fn idle_groups_expire_and_restart_empty() {
    let mut instances = Instances::new(|| group(false, false, Some(10_000)), vec![vec![0]], 2);
    let mut at = |second: i64, values: &[(i64, i64)], restart: bool| {
        instances.clock(1_000_000 + second * 1_000);
        instances.batch(0, &rows(values));
        instances.end_epoch();
        instances.snapshot(false);
        if restart {
            instances.restart(3);
        }
        instances.materialized()
    };
    assert_eq!(at(0, &[(1, 5), (2, 6)], false), ["1 1 1 5 5 5 1", "2 1 1 6 6 6 1"]);
    assert_eq!(at(5, &[(1, 5)], true), ["1 2 2 10 5 5 1", "2 1 1 6 6 6 1"]);
    assert_eq!(at(13, &[], false), ["1 2 2 10 5 5 1"]);
    assert_eq!(at(14, &[], true), ["1 2 2 10 5 5 1"]);
    assert_eq!(at(19, &[], true), Vec::<String>::new());
    assert_eq!(at(20, &[(1, 7)], false), ["1 1 1 7 7 7 1"]);
}

#[test]
fn a_first_row_is_emitted_once_until_its_key_expires() {
    let make = || -> Box<dyn Operator> {
        Box::new(FirstRows::new(
            &input(false),
            input(false),
            &[0],
            vec![0, 1],
            false,
            Some(10_000),
        ))
    };
    let mut instances = Instances::new(make, vec![vec![0]], 2);
    let mut at = |second: i64, values: &[(i64, i64)]| {
        instances.forget_output();
        instances.clock(1_000_000 + second * 1_000);
        instances.batch(0, &rows(values));
        instances.end_epoch();
        instances.snapshot(false);
        instances.restart(2);
        instances.rows(0)
    };
    assert_eq!(at(0, &[(1, 5), (1, 6), (2, 7)]), ["1 5", "2 7"]);
    assert_eq!(at(8, &[(1, 7), (3, 1)]), ["3 1"]);
    assert_eq!(at(14, &[]), Vec::<String>::new());
    assert_eq!(at(15, &[(1, 8), (3, 2)]), ["1 8"]);
}

#[test]
fn expired_join_rows_retract_their_pairs_unless_append_only() {
    for outer in [JoinKind::Inner, JoinKind::Left] {
        let make = || -> Box<dyn Operator> {
            let mut spec = spec(outer, [false; 2], false);
            if outer == JoinKind::Inner {
                spec.schema = changes::without(&spec.schema);
            }
            Box::new(UpdatingJoin::new(&spec, [Some(10_000); 2]))
        };
        let mut instances = Instances::new(make, vec![vec![0], vec![0]], 2);
        let mut at = |second: i64, side: usize, values: &[(i64, i64)]| {
            instances.clock(1_000_000 + second * 1_000);
            instances.batch(side, &rows(values));
            instances.end_epoch();
            instances.snapshot(false);
            instances.restart(2);
            instances.materialized()
        };
        assert_eq!(at(0, 0, &[(1, 5)]).len(), usize::from(outer == JoinKind::Left));
        assert_eq!(at(5, 1, &[(1, 6)]), ["1 5 1 6"]);
        at(13, 1, &[]);
        let (pairs, left) = (at(14, 1, &[(1, 7)]), outer == JoinKind::Left);
        assert_eq!(pairs, if left { vec![] } else { vec!["1 5 1 6"] });
    }
}

#[test]
fn the_last_row_of_each_key_replaces_the_one_before_and_may_be_deleted() {
    let make = || -> Box<dyn Operator> {
        let schema = input(true);
        Box::new(UpdatingTop::new(
            &input(true),
            schema,
            &[0],
            &[],
            TopSelection::Last,
            false,
            None,
        ))
    };
    let mut instances = Instances::new(make, vec![vec![0]], 2);
    let mut epoch = |told: &[(i64, i64, i8)]| {
        instances.forget_output();
        let told: Vec<(Row, i8)> = told
            .iter()
            .map(|(key, value, told)| ((Some(*key), Some(*value)), *told))
            .collect();
        instances.batch(0, &batch(&told, true));
        instances.end_epoch();
        instances.snapshot(false);
        instances.restart(2);
        instances.rows(0)
    };
    assert_eq!(
        epoch(&[(1, 5, 1), (1, 6, 1), (1, 0, -1), (2, 0, -1)]),
        Vec::<String>::new()
    );
    assert_eq!(epoch(&[(1, 5, 1), (2, 3, 1)]), ["1 5 1", "2 3 1"]);
    assert_eq!(epoch(&[(1, 6, 1), (2, 3, 1)]), ["1 5 -1", "1 6 1"]);
    assert_eq!(epoch(&[(1, 0, -1), (1, 9, -1), (3, 0, -1)]), ["1 6 -1"]);
}

#[test]
fn final_rows_are_emitted_at_the_end() {
    let make = || -> Box<dyn Operator> { Box::new(FinalRows::new(input(false), vec![0])) };
    let mut instances = Instances::new(make, vec![vec![0]], 2);
    let row = |value: i64, operation: i8| ((Some(1), Some(value)), operation);
    instances.batch(
        0,
        &batch(
            &[
                row(5, INSERT),
                row(5, INSERT),
                row(6, DELETE),
                row(6, INSERT),
                row(7, INSERT),
            ],
            true,
        ),
    );
    instances.snapshot(false);
    instances.batch(0, &batch(&[row(7, DELETE), row(8, INSERT)], true));
    instances.snapshot(false);
    instances.restart(3);
    assert_eq!(instances.rows(0), Vec::<String>::new());
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["1 5", "1 5", "1 8"]);
}

/// State from a version that emitted only at the end of the input is first emitted in full, and then as changes.
#[test]
fn state_of_operators_that_emitted_only_at_the_end_is_restored() {
    let names: Vec<&str> = RESULTS.to_vec();
    let old_group = || -> Box<dyn Operator> {
        let schema = schema(&names, false);
        Box::new(WindowAggregate::new(
            &input(false),
            schema,
            Window::Global,
            &[0],
            &aggregates(),
            0,
        ))
    };
    let old_top = || -> Box<dyn Operator> {
        Box::new(TopN::new(
            &input(false),
            input(false),
            &[0],
            &[(1, Descending(true))],
            1,
            None,
            false,
        ))
    };
    let taken_over = |old: &dyn Fn() -> Box<dyn Operator>, new: &dyn Fn() -> Box<dyn Operator>| {
        let mut before = Instances::new(old, vec![vec![0]], 2);
        before.batch(0, &rows(&[(1, 5), (2, 6)]));
        before.snapshot(true);
        before.batch(0, &rows(&[(1, 7)]));
        before.snapshot(false);
        let mut after = Instances::new(new, vec![vec![0]], 1);
        after.restore(&before.written(), 2);
        after.batch(0, &rows(&[(2, 1)]));
        after.end_epoch();
        let first = after.rows(0);
        after.snapshot(false);
        after.forget_output();
        after.batch(0, &rows(&[(1, 9)]));
        after.end_epoch();
        [first, after.rows(0)]
    };
    assert_eq!(
        taken_over(&old_group, &|| group(false, false, None)),
        [
            vec!["1 2 2 12 5 7 2 1", "2 2 2 7 1 6 2 1"],
            vec!["1 2 2 12 5 7 2 -1", "1 3 3 21 5 9 3 1"]
        ]
    );
    assert_eq!(
        taken_over(&old_top, &|| top(false, 1, false)),
        [vec!["1 7 1", "2 6 1"], vec!["1 7 -1", "1 9 1"]]
    );
}

/// Every later version must read the recorded state. `RECORD_STATE=1` records missing fixtures, and never overwrites
/// one.
#[test]
fn state_that_was_recorded_is_read() {
    type Make = Box<dyn Fn() -> Box<dyn Operator>>;
    let joined = |outer, changes| -> Make {
        Box::new(move || Box::new(UpdatingJoin::new(&spec(outer, changes, false), [None; 2])))
    };
    let steps: Vec<(&str, Make, [bool; 2], Vec<String>)> = vec![
        (
            "group-1",
            Box::new(|| group(false, false, None)),
            [false; 2],
            vec!["1 3 3 9 1 5 3".into(), "2 1 1 6 6 6 1".into()],
        ),
        (
            "group-changes-1",
            Box::new(|| group(true, false, None)),
            [true; 2],
            vec!["1 2 2 4 1 3 2".into(), "2 1 1 6 6 6 1".into()],
        ),
        (
            "top-1",
            Box::new(|| top(false, 1, false)),
            [false; 2],
            vec!["1 5".into(), "2 6".into()],
        ),
        (
            "top-changes-1",
            Box::new(|| top(true, 1, false)),
            [true; 2],
            vec!["1 3".into(), "2 6".into()],
        ),
        (
            "join-1",
            joined(JoinKind::Left, [false; 2]),
            [false; 2],
            vec![
                "1 1 1 9".into(),
                "1 3 1 9".into(),
                "1 5 1 9".into(),
                "2 6 NULL NULL".into(),
            ],
        ),
        (
            "join-changes-1",
            joined(JoinKind::Left, [true, false]),
            [true, false],
            vec!["1 1 1 9".into(), "1 3 1 9".into(), "2 6 NULL NULL".into()],
        ),
        (
            "settled-1",
            Box::new(|| Box::new(FinalRows::new(input(false), vec![0]))),
            [true; 2],
            vec!["1 1".into(), "1 3".into(), "2 6".into()],
        ),
        (
            "first-1",
            Box::new(|| {
                Box::new(FirstRows::new(
                    &input(false),
                    input(false),
                    &[0],
                    vec![0, 1],
                    false,
                    None,
                ))
            }),
            [false; 2],
            vec!["3 1".into()],
        ),
    ];
    let row = |key: i64, value: i64, operation: i8| ((Some(key), Some(value)), operation);
    for (name, make, changes, expected) in steps {
        let path = PathBuf::from(format!("{}/tests/fixtures/state/{name}", env!("CARGO_MANIFEST_DIR")));
        let keys = vec![vec![0], vec![0]];
        if std::env::var_os("RECORD_STATE").is_some() && !path.exists() {
            let mut recorded = Instances::new(&make, keys.clone(), 2);
            recorded.batch(
                0,
                &batch(&[row(1, 5, INSERT), row(2, 6, INSERT), row(1, 3, INSERT)], changes[0]),
            );
            recorded.end_epoch();
            recorded.snapshot(true);
            if changes[0] {
                recorded.batch(0, &batch(&[row(1, 5, DELETE)], true));
            }
            recorded.end_epoch();
            recorded.snapshot(false);
            let text = serde_json::to_string(&recorded.written()).unwrap();
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, text).unwrap();
        }
        let written: Vec<SnapshotPart> = serde_json::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
        let mut instances = Instances::new(&make, keys, 1);
        instances.restore(&written, 3);
        let more = if name.starts_with("first") {
            [row(1, 1, INSERT), row(3, 1, INSERT)]
        } else {
            [row(1, 1, INSERT); 2]
        };
        let count = if name.starts_with("first") { 2 } else { 1 };
        instances.batch(0, &batch(&more[..count], changes[0]));
        if name.starts_with("join") {
            instances.batch(1, &batch(&[row(1, 9, INSERT)], changes[1]));
        }
        instances.end_epoch();
        instances.watermark(END);
        // The rows that the operators had emitted when the fixtures were recorded.
        let before: &[&str] = match name {
            "group-1" => &["1 2 2 8 3 5 2", "2 1 1 6 6 6 1"],
            "group-changes-1" => &["1 1 1 3 3 3 1", "2 1 1 6 6 6 1"],
            "top-1" => &["1 5", "2 6"],
            "top-changes-1" => &["1 3", "2 6"],
            "join-1" => &["1 3 NULL NULL", "1 5 NULL NULL", "2 6 NULL NULL"],
            "join-changes-1" => &["1 3 NULL NULL", "2 6 NULL NULL"],
            _ => &[],
        };
        assert_eq!(instances.materialized_after(before), expected, "{name}");
    }
}
