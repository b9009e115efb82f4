//! Tests of the pattern operator without a dataflow: when it emits, what it stores, and what it restores.

mod exhaustive;

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, TimestampMillisecondArray};

use super::{Expressions, FORMAT_VERSION, PatternMatcher};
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
    ttl_ms: Option<i64>,
}

impl Planned {
    fn new(clause: &str) -> Result<Planned, String> {
        let script = format!(
            "CREATE SOURCE t (k BIGINT, id BIGINT, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
             WITH (connector = 'files', path = '/t', bounded = 'true');
             SELECT * FROM t MATCH_RECOGNIZE (PARTITION BY k {clause})"
        );
        let (plan, _) = crate::sql::query(&script).map_err(|error| error.message)?;
        let node = plan.nodes.iter().find(|node| node.kind.pattern().is_some()).unwrap();
        Ok(Planned {
            input: Arc::clone(&plan.nodes[node.inputs[0]].schema),
            output: Arc::clone(&node.schema),
            pattern: node.kind.pattern().unwrap().clone(),
            ttl_ms: None,
        })
    }

    fn operator(&self) -> Box<dyn Operator> {
        let Planned {
            input,
            output,
            pattern,
            ttl_ms,
        } = self;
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
            *ttl_ms,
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
        Ok(Matchers::new(Planned::new(clause)?, count))
    }

    fn new(planned: Planned, count: usize) -> Matchers {
        let (keys, copy) = (vec![planned.pattern.partition.clone()], planned.clone());
        let factory: Factory = Box::new(move || copy.operator());
        let instances = Instances::new(factory, keys, count);
        Matchers { planned, instances }
    }

    fn send(&mut self, events: &[Event]) {
        self.instances.batch(0, &self.planned.batch(events));
    }

    /// Formats an output row, given its values by column name.
    fn row(&self, values: &BTreeMap<&str, String>) -> String {
        let fields = self.planned.output.fields().iter();
        let texts = fields.map(|field| values[field.name().as_str()].as_str());
        texts.collect::<Vec<_>>().join(" ")
    }

    /// Returns the rows since the last call.
    fn take_rows(&mut self) -> Vec<String> {
        let rows = self.instances.rows(0);
        self.instances.forget_output();
        rows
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
fn within_finished_matches_and_the_ttl_bound_the_state_however_many_keys_pass() {
    let numbered = "ORDER BY ts MEASURES MATCH_NUMBER() AS n, PREV(v) AS p ALL ROWS PER MATCH PATTERN (^A+ | B$)";
    let finished = "ORDER BY ts MEASURES COUNT(*) AS n PATTERN (A+? | B) DEFINE A AS v = 1";
    for (clause, ttl_ms) in [(ONES, None), (finished, None), (numbered, Some(1_000))] {
        let planned = Planned {
            ttl_ms,
            ..Planned::new(clause).unwrap()
        };
        let (mut operator, mut output) = (planned.operator(), Output::default());
        let mut sizes = Vec::new();
        for second in 100..160 {
            let events = (second * 100..(second + 1) * 100).map(|key| event(key, 1, key * 10));
            let batch = planned.batch(&events.collect::<Vec<_>>());
            operator.clock(second * 1_000, &mut output).unwrap();
            operator.batch(0, batch, &mut output).unwrap();
            operator.watermark(second * 1_000 + 999, &mut output).unwrap();
            let mut writer = Writer::new(true, 1, 0..KEY_GROUPS);
            operator.snapshot(&mut writer).unwrap();
            sizes.push([
                operator.state_bytes(),
                operator.state_entries(),
                writer.finish().0.len(),
            ]);
        }
        for kind in 0..3 {
            let largest = |sizes: &[[usize; 3]]| sizes.iter().map(|sizes| sizes[kind]).max().unwrap();
            assert!(
                largest(&sizes[20..]) <= largest(&sizes[..20]) * 3 / 2,
                "{clause}: {sizes:?}"
            );
        }
    }
}

#[test]
fn a_delta_has_only_the_new_rows_of_a_key() {
    let mut matchers = Matchers::plan("ORDER BY ts MEASURES SUM(v) AS s PATTERN (A+) DEFINE A AS v > 0", 1).unwrap();
    let events: Vec<Event> = (0..2_000).map(|number| event(1, 1, 2 * number)).collect();
    matchers.send(&events);
    matchers.instances.watermark(1_000);
    matchers.instances.snapshot(true);
    matchers.send(&[event(1, 0, 1_001)]);
    matchers.instances.watermark(1_010);
    matchers.instances.snapshot(false);
    let (is_base, _, bytes) = &matchers.instances.written()[1];
    assert!(!is_base && bytes.len() < 200, "{} bytes", bytes.len());
    matchers.instances.restart(2);
    matchers.instances.watermark(END);
    assert_eq!(matchers.instances.rows(0), ["1 1499 3998", "1 501 1000"]);
}

#[test]
fn the_ttl_ends_the_partition_of_an_idle_key_also_across_restarts() {
    let planned = Planned::new("ORDER BY ts MEASURES MATCH_NUMBER() AS m, COUNT(*) AS n PATTERN (^A+)").unwrap();
    let ttl_ms = Some(10_000);
    let mut matchers = Matchers::new(Planned { ttl_ms, ..planned }, 2);
    let restart = |matchers: &mut Matchers, now_ms: i64| {
        matchers.instances.snapshot(false);
        matchers.instances.restart(3);
        matchers.instances.clock(now_ms);
    };
    matchers.instances.clock(100_000);
    matchers.send(&[event(1, 1, 10), event(1, 1, 20), event(2, 1, 10), event(2, 1, 90)]);
    restart(&mut matchers, 105_000);
    matchers.instances.watermark(50);
    matchers.instances.clock(109_000);
    assert_eq!(matchers.take_rows(), [""; 0]);
    matchers.instances.snapshot(false);
    // The second key has a row that waits for the watermark.
    matchers.instances.clock(113_000);
    assert_eq!(matchers.take_rows(), ["1 1 2 20"]);
    restart(&mut matchers, 114_000);
    matchers.send(&[event(1, 1, 60), event(2, 1, 60)]);
    matchers.instances.watermark(END);
    assert_eq!(matchers.take_rows(), ["1 1 1 60", "2 1 3 90"]);
}

#[test]
fn processing_time_ignores_event_time_and_limits_matches_by_the_clock() {
    let clause = "ORDER BY PROCTIME() MEASURES SUM(v) AS s, LAST(id) AS id PATTERN (A+) WITHIN INTERVAL '1' SECOND \
                  DEFINE A AS v > 0";
    let mut matchers = Matchers::plan(clause, 2).unwrap();
    matchers.instances.clock(5_000);
    matchers.instances.watermark(1_000_000);
    matchers.send(&[event(1, 1, 30), event(1, 2, 20), event(1, 0, 10), event(1, 4, 0)]);
    matchers.instances.clock(5_001);
    assert_eq!(matchers.take_rows(), ["1 3 20 5000"]);
    matchers.instances.snapshot(true);
    matchers.instances.restart(3);
    matchers.instances.clock(6_000);
    matchers.send(&[event(1, 8, 5)]);
    assert_eq!(matchers.take_rows(), [""; 0]);
    matchers.instances.clock(6_001);
    assert_eq!(matchers.take_rows(), ["1 12 5 6000"]);
    assert_eq!(matchers.instances.rows(LATE), [""; 0]);
}

#[test]
fn without_within_only_a_match_that_can_end_at_a_stored_row_holds_the_watermark() {
    let held = |pattern: &str| {
        let clause = format!("ORDER BY ts MEASURES MATCH_ROWTIME() AS at PATTERN {pattern}");
        let mut matchers = Matchers::plan(&clause, 1).unwrap();
        matchers.send(&[event(1, 1, 10), event(1, 1, 20), event(1, 1, 30)]);
        matchers.instances.watermark(100);
        matchers.instances.output_watermark(100)
    };
    assert_eq!(
        ["(A B)", "(A B+ C) DEFINE C AS v = 9", "(A B+)"].map(held),
        [100, 100, 19]
    );
}

#[test]
fn an_attempt_with_too_many_partial_matches_is_abandoned_and_counted() {
    let clause = "ORDER BY ts MEASURES COUNT(*) AS n PATTERN ((A | B)+ C) DEFINE C AS v < 0 AND v > SUM(A.v)";
    let planned = Planned::new(clause).unwrap();
    let (mut operator, mut output) = (planned.operator(), Output::default());
    let events: Vec<Event> = (0..12).map(|ts| event(7, 1 << ts, ts)).collect();
    operator.batch(0, planned.batch(&events), &mut output).unwrap();
    operator.watermark(END, &mut output).unwrap();
    let abandoned: Vec<_> = output
        .warnings
        .iter()
        .map(|warning| (warning.rows, &*warning.first))
        .collect();
    assert_eq!(abandoned, [(1, r#"{"k":7,"ts":"1970-01-01T00:00:00"}"#)]);
}

const RECORDED: &str = "ORDER BY ts, id MEASURES SUM(D.v) AS total PATTERN (D+ U) WITHIN INTERVAL '1' SECOND \
                        DEFINE D AS v < PREV(v), U AS v > PREV(v)";

#[test]
fn state_that_was_recorded_is_read() {
    let path = |version: u8| format!("{}/tests/fixtures/state/pattern-{version}", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("RECORD_STATE").is_some() && !Path::new(&path(FORMAT_VERSION)).exists() {
        let mut matchers = Matchers::plan(RECORDED, 2).unwrap();
        matchers.send(&[event(1, 9, 10), event(1, 7, 20), event(2, 5, 10), event(2, 4, 20)]);
        matchers.instances.watermark(20);
        matchers.instances.snapshot(true);
        matchers.send(&[event(1, 6, 50), event(2, 8, 30)]);
        matchers.instances.watermark(30);
        matchers.instances.snapshot(false);
        fs::write(
            path(FORMAT_VERSION),
            serde_json::to_string(&matchers.instances.written()).unwrap(),
        )
        .unwrap();
    }
    for version in 1..=FORMAT_VERSION {
        check_recorded(
            &serde_json::from_str::<Vec<SnapshotPart>>(&fs::read_to_string(path(version)).unwrap()).unwrap(),
        );
    }
}

fn check_recorded(written: &[SnapshotPart]) {
    // The rows do not depend on the conditions.
    let edited = RECORDED.replace("U AS v > PREV(v)", "U AS v > PREV(v) AND v > 0");
    for (clause, count) in [(RECORDED, 1), (&edited, 3)] {
        let mut matchers = Matchers::plan(clause, 1).unwrap();
        matchers.instances.restore(written, count);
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
