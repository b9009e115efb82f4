//! Tests of upsert materialization against a map, across snapshots and restarts.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, StringArray};
use proptest::prelude::*;

use super::*;
use crate::batch::{DataType, Field, Schema};
use crate::format::toast_placeholder::PLACEHOLDER;
use crate::operators::final_rows::FinalRows;
use crate::operators::testing::{Instances, TestAction, between};
use crate::operators::top::TopN;
use crate::operators::top::updating::{TopSelection, UpdatingTop};

/// A key and its text, or None for a deletion.
type Record = (i64, Option<&'static str>);

fn plain(nullable: bool) -> SchemaRef {
    let fields = vec![
        Field::new("id", DataType::Int64, false),
        Field::new("text", DataType::Utf8, nullable),
    ];
    Arc::new(Schema::new(fields))
}

fn batch(records: &[Record]) -> RecordBatch {
    batch_of(&plain(true), records)
}

fn batch_of(schema: &SchemaRef, records: &[Record]) -> RecordBatch {
    let columns: Vec<ArrayRef> = vec![
        Arc::new(Int64Array::from_iter_values(records.iter().map(|(key, _)| *key))),
        Arc::new(records.iter().map(|(_, text)| *text).collect::<StringArray>()),
    ];
    let operations = records.iter().map(|(_, text)| text.map_or(DELETE, |_| INSERT));
    changes::batch(&changes::with(schema), columns, operations.collect()).unwrap()
}

fn instances(retracts: bool) -> Instances<impl FnMut() -> Box<dyn Operator>> {
    let schema = if retracts {
        changes::with(&plain(true))
    } else {
        plain(true)
    };
    let make = move || Box::new(UpsertMaterializer::new(Arc::clone(&schema), &[0])) as Box<dyn Operator>;
    Instances::new(make, vec![vec![0]], 2)
}

fn epochs() -> impl Strategy<Value = Vec<(Vec<Record>, TestAction)>> {
    let text = prop::sample::select(vec![None, Some("a"), Some("b"), Some(PLACEHOLDER)]);
    prop::collection::vec((prop::collection::vec((0_i64..6, text), 1..12), between()), 1..8)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn changes_and_final_rows_are_those_of_a_map(epochs in epochs(), retracts: bool) {
        let (mut instances, mut map) = (instances(retracts), BTreeMap::new());
        let rows = |map: &BTreeMap<i64, &str>| map.iter().map(|(key, text)| format!("{key} {text}")).collect::<Vec<_>>();
        for (records, between) in epochs {
            for (key, text) in &records {
                match text {
                    None => drop(map.remove(key)),
                    Some(PLACEHOLDER) => drop(map.entry(*key).or_insert("NULL")),
                    Some(text) => drop(map.insert(*key, *text)),
                }
            }
            records.chunks(5).for_each(|records| instances.batch(0, &batch(records)));
            instances.end_epoch();
            instances.between(&between, 0);
            prop_assert_eq!(instances.materialized(), if retracts { rows(&map) } else { Vec::new() });
        }
        for _ in 0..2 {
            instances.watermark(END);
            instances.end_epoch();
            prop_assert_eq!(instances.materialized(), rows(&map));
            instances.between(&TestAction::Restart(3), 0);
        }
    }
}

#[test]
fn replaced_rows_and_deleted_keys_are_freed() {
    let mut latest = UpsertMaterializer::new(changes::with(&plain(true)), &[0]);
    let mut sizes = Vec::new();
    for round in 0..24 {
        let keys = |round: i64| round * 2_000..(round + 1) * 2_000;
        let records = keys(round - 1)
            .map(|key| (key, None))
            .chain(keys(round).map(|key| (key, Some("a"))));
        let mut output = Output::default();
        latest
            .batch(0, batch(&records.collect::<Vec<_>>()), &mut output)
            .unwrap();
        latest.end_epoch(&mut output).unwrap();
        let changes: usize = output.drain().map(|(_, batch)| batch.num_rows()).sum();
        assert_eq!(changes, if round == 0 { 2_000 } else { 4_000 });
        latest
            .snapshot(&mut Writer::new(false, 1, crate::key::owned(0, 1)))
            .unwrap();
        sizes.push(latest.rows.all_slots().len());
    }
    assert!(sizes.iter().all(|keys| *keys < 20_000), "{sizes:?}");
}

#[test]
fn an_unknown_value_is_a_warning_or_fails_a_not_null_column() {
    let records = [(1, Some("a")), (1, Some(PLACEHOLDER)), (2, Some(PLACEHOLDER))];
    let mut output = Output::default();
    let mut apply = |schema: SchemaRef| {
        UpsertMaterializer::new(Arc::clone(&schema), &[0]).batch(0, batch_of(&schema, &records), &mut output)
    };
    apply(plain(true)).unwrap();
    let fault = apply(plain(false)).unwrap_err().0;
    assert!(
        fault.starts_with("column text of {\"id\":2} is NOT NULL") && fault.contains("REPLICA IDENTITY FULL"),
        "{fault}"
    );
    let warnings: Vec<_> = output
        .warnings
        .iter()
        .map(|warning| (warning.rows, &*warning.first))
        .collect();
    assert_eq!(warnings, [(1, "{\"id\":2}")]);
}

/// Earlier releases stored last rows in the formats of the two top-N operators.
#[test]
fn the_state_of_earlier_releases_is_read() {
    let rows = changes::split(batch(&[(1, Some("a")), (2, Some("b"))])).0;
    let at_end = || Box::new(TopN::new(&plain(true), plain(true), &[0], &[], 1, None, false)) as Box<dyn Operator>;
    let updating = || -> Box<dyn Operator> {
        let schema = changes::with(&plain(true));
        Box::new(UpdatingTop::new(
            &plain(true),
            schema,
            &[0],
            &[],
            TopSelection::First(1),
            false,
            None,
        ))
    };
    let written = |make: &dyn Fn() -> Box<dyn Operator>, has_ended: bool| {
        let mut old = Instances::new(make, vec![vec![0]], 3);
        old.batch(0, &rows);
        old.end_epoch();
        old.snapshot(true);
        if has_ended {
            old.watermark(END);
            old.snapshot(false);
        }
        old.written()
    };
    for (written, retracts, records, expected) in [
        (written(&at_end, false), false, &[(1, None)][..], &["2 b"][..]),
        (written(&at_end, true), false, &[], &[]),
        (written(&at_end, false), true, &[(1, Some("c"))], &["1 c 1", "2 b 1"]),
        (
            written(&updating, false),
            true,
            &[(1, None), (2, Some(PLACEHOLDER))],
            &["1 a -1"],
        ),
    ] {
        let mut new = instances(retracts);
        new.restore(&written, 2);
        new.batch(0, &batch(records));
        new.watermark(END);
        new.end_epoch();
        assert_eq!(new.rows(0), expected);
    }
}

#[test]
fn final_rows_are_not_repeated_after_a_restart() {
    let make = || Box::new(FinalRows::new(plain(true), vec![0])) as Box<dyn Operator>;
    let mut instances = Instances::new(make, vec![vec![0]], 1);
    instances.batch(0, &batch(&[(1, Some("a"))]));
    instances.snapshot(true);
    instances.watermark(END);
    instances.between(&TestAction::Restart(2), 0);
    instances.watermark(END);
    assert_eq!(instances.rows(0), ["1 a"]);
}
