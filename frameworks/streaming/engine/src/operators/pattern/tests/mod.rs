//! Tests of the pattern operator without a dataflow: when it emits, what it stores, and what it restores.

mod exhaustive;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};

use super::{Expressions, PatternMatcher};
use crate::batch::{END, RecordBatch, SchemaRef};
use crate::key::KEY_GROUPS;
use crate::operators::aggregate::LATE;
use crate::operators::testing::{Instances, SnapshotPart};
use crate::operators::{Operator, Output};
use crate::plan::Pattern;
use crate::state::{Part, Writer};

#[derive(Debug, Clone, Copy)]
struct Event {
    k: i64,
    id: i64,
    v: Option<i64>,
    ts: i64,
}

fn event(k: i64, v: i64, ts: i64) -> Event {
    let v = Some(v);
    Event { k, id: ts, v, ts }
}

/// A planned pattern over events.
#[derive(Clone)]
struct Planned {
    input: SchemaRef,
    output: SchemaRef,
    pattern: Pattern,
}

impl Planned {
    fn new(clause: &str) -> Result<Planned, String> {
        let script = format!(
            "CREATE SOURCE t (k BIGINT, id BIGINT, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
             WITH (connector = 'files', path = '/t');
             SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k {clause})"
        );
        let (plan, _) = crate::sql::query(&script).map_err(|error| error.message)?;
        let node = plan.nodes.iter().find(|node| node.kind.pattern().is_some()).unwrap();
        Ok(Planned {
            input: Arc::clone(&plan.nodes[node.inputs[0]].schema),
            output: Arc::clone(&node.schema),
            pattern: node.kind.pattern().unwrap().clone(),
        })
    }

    fn operator(&self) -> Box<dyn Operator> {
        let Planned { input, output, pattern } = self;
        let (expressions, rules) = (
            Expressions::new(input, Arc::clone(output), pattern),
            pattern.rules.clone(),
        );
        Box::new(PatternMatcher::new(
            input,
            &pattern.partition,
            pattern.time,
            rules,
            expressions,
        ))
    }

    fn batch(&self, events: &[Event]) -> RecordBatch {
        let column = |name: &str| -> ArrayRef {
            let events = events.iter();
            match name {
                "k" => Arc::new(Int64Array::from_iter_values(events.map(|event| event.k))),
                "id" => Arc::new(Int64Array::from_iter_values(events.map(|event| event.id))),
                "v" => Arc::new(events.map(|event| event.v).collect::<Int64Array>()),
                _ => Arc::new(TimestampMillisecondArray::from_iter_values(
                    events.map(|event| event.ts),
                )),
            }
        };
        let columns = self.input.fields().iter().map(|field| column(field.name()));
        RecordBatch::try_new(Arc::clone(&self.input), columns.collect()).unwrap()
    }
}

type Factory = Box<dyn FnMut() -> Box<dyn Operator>>;

/// The instances of a pattern on several workers.
struct Matchers {
    planned: Planned,
    instances: Instances<Factory>,
}

impl Matchers {
    fn plan(clause: &str, count: usize) -> Result<Matchers, String> {
        let planned = Planned::new(clause)?;
        let (keys, copy) = (vec![planned.pattern.partition.clone()], planned.clone());
        let factory: Factory = Box::new(move || copy.operator());
        let instances = Instances::new(factory, keys, count);
        Ok(Matchers { planned, instances })
    }

    fn send(&mut self, events: &[Event]) {
        self.instances.batch(0, &self.planned.batch(events));
    }

    /// Formats an output row, given its values by column name.
    fn row(&self, values: &BTreeMap<&str, Option<i64>>) -> String {
        let values = self
            .planned
            .output
            .fields()
            .iter()
            .map(|field| values[field.name().as_str()]);
        let texts = values.map(|value| value.map_or("NULL".to_owned(), |value| value.to_string()));
        texts.collect::<Vec<_>>().join(" ")
    }
}

const ONES: &str = "ORDER BY ts MEASURES COUNT(*) AS n PATTERN (A{2,}) WITHIN INTERVAL '1' SECOND DEFINE A AS v = 1";

#[test]
fn a_greedy_match_is_emitted_at_the_next_other_row_at_its_deadline_or_at_the_end() {
    let mut matchers = Matchers::plan(ONES, 1).unwrap();
    matchers.send(&[event(1, 1, 0), event(1, 1, 10), event(1, 1, 20), event(1, 5, 30)]);
    matchers.send(&[event(2, 1, 0), event(2, 1, 10), event(3, 1, 900), event(3, 1, 910)]);
    let mut rows_at = |watermark| {
        matchers.instances.forget_output();
        matchers.instances.watermark(watermark);
        matchers.instances.rows(0)
    };
    assert_eq!(rows_at(29), [""; 0]);
    assert_eq!(rows_at(30), ["1 3 20"]);
    assert_eq!(rows_at(999), [""; 0]);
    assert_eq!(rows_at(1_000), ["2 2 10"]);
    assert_eq!(rows_at(END), ["3 2 910"]);
}

#[test]
fn a_row_behind_the_watermark_is_late_even_after_a_restart() {
    let mut matchers = Matchers::plan(ONES, 1).unwrap();
    matchers.send(&[event(1, 1, 10)]);
    matchers.instances.watermark(20);
    matchers.send(&[event(1, 1, 20)]);
    matchers.instances.snapshot(true);
    matchers.instances.restart(3);
    matchers.send(&[event(1, 1, 15), event(1, 1, 21)]);
    matchers.instances.watermark(END);
    assert_eq!(matchers.instances.rows(LATE), ["1 15 1", "1 20 1"]);
    assert_eq!(matchers.instances.rows(0), ["1 2 21"]);
}

#[test]
fn within_bounds_the_state_however_many_keys_pass() {
    let planned = Planned::new(ONES).unwrap();
    let (mut operator, mut output) = (planned.operator(), Output::default());
    let mut sizes = Vec::new();
    for second in 0..60 {
        let events = (second * 200..(second + 1) * 200).map(|key| event(key, 1, key * 5));
        let batch = planned.batch(&events.collect::<Vec<_>>());
        operator.batch(0, batch, &mut output).unwrap();
        operator.watermark(second * 1_000 + 999, &mut output).unwrap();
        let mut writer = Writer::new(true, 1, 0..KEY_GROUPS);
        operator.snapshot(&mut writer).unwrap();
        sizes.push([operator.state_bytes(), writer.finish().0.len()]);
    }
    for kind in 0..2 {
        let largest = |sizes: &[[usize; 2]]| sizes.iter().map(|sizes| sizes[kind]).max().unwrap();
        assert!(largest(&sizes[10..]) < largest(&sizes[..10]) * 3 / 2, "{sizes:?}");
    }
}

#[test]
fn an_attempt_with_too_many_partial_matches_is_abandoned_with_a_warning() {
    let clause = "ORDER BY ts MEASURES COUNT(*) AS n PATTERN ((A | B)+ C) DEFINE C AS v > SUM(A.v)";
    let planned = Planned::new(clause).unwrap();
    let (mut operator, mut output) = (planned.operator(), Output::default());
    let events: Vec<Event> = (0..10).map(|ts| event(7, 1, ts)).collect();
    operator.batch(0, planned.batch(&events), &mut output).unwrap();
    operator.watermark(END, &mut output).unwrap();
    let abandoned: Vec<&str> = output.warnings.iter().map(|warning| &*warning.first).collect();
    assert_eq!(
        abandoned,
        [
            r#"{"k":7,"ts":"1970-01-01T00:00:00"}"#,
            r#"{"k":7,"ts":"1970-01-01T00:00:00.001"}"#
        ]
    );
}

const RECORDED: &str = "ORDER BY ts, id MEASURES SUM(D.v) AS total PATTERN (D+ U) WITHIN INTERVAL '1' SECOND \
                        DEFINE D AS v < PREV(v), U AS v > PREV(v)";

#[test]
fn state_that_was_recorded_is_read() {
    let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/fixtures/state/pattern-1"));
    if std::env::var_os("RECORD_STATE").is_some() && !path.exists() {
        let mut matchers = Matchers::plan(RECORDED, 2).unwrap();
        matchers.send(&[event(1, 9, 10), event(1, 7, 20), event(2, 5, 10), event(2, 4, 20)]);
        matchers.instances.watermark(20);
        matchers.instances.snapshot(true);
        matchers.send(&[event(1, 6, 50), event(2, 8, 30)]);
        matchers.instances.watermark(30);
        matchers.instances.snapshot(false);
        fs::write(path, serde_json::to_string(&matchers.instances.written()).unwrap()).unwrap();
    }
    let written: Vec<SnapshotPart> = serde_json::from_str(&fs::read_to_string(path).unwrap()).unwrap();
    // The rows do not depend on the conditions.
    let edited = RECORDED.replace("U AS v > PREV(v)", "U AS v > PREV(v) AND v > 0");
    for (clause, count) in [(RECORDED, 1), (&edited, 3)] {
        let mut matchers = Matchers::plan(clause, 1).unwrap();
        matchers.instances.restore(&written, count);
        matchers.send(&[event(1, 8, 60), event(2, 3, 40), event(2, 9, 50), event(2, 0, 30)]);
        matchers.instances.watermark(END);
        assert_eq!(matchers.instances.rows(0), ["1 13 60", "2 3 50"]);
        assert_eq!(matchers.instances.rows(LATE).len(), 1);
    }

    let (is_base, _, bytes) = &written[0];
    let part = Part::read(*is_base, bytes, &(0..KEY_GROUPS)).unwrap();
    let other_column = Planned::new(&RECORDED.replace("SUM(D.v)", "SUM(D.id)")).unwrap();
    let error = other_column.operator().restore(&part).unwrap_err();
    assert!(error.0.contains("the columns that it reads have changed"), "{error}");
}
