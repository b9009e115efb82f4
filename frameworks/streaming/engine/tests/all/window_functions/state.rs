//! The state of single OVER and top-N steps, with given watermarks and processing times.

use std::sync::Arc;

use arrow_array::{ArrayRef, Int64Array, RecordBatch, TimestampMillisecondArray};
use proffer_stream_engine::dataflow::Body;
use proffer_stream_engine::key::KEY_GROUPS;
use proffer_stream_engine::operators::{Operator, Output};
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::sql;
use proffer_stream_engine::state::{Part, Writer};

use crate::memory::texts;
use crate::restarts::Dice;
use crate::updates::left;

/// A key, a value and an event time.
type Row = (i64, i64, i64);

/// The only stateful step of a query.
struct Step {
    plan: Plan,
    operator: Box<dyn Operator>,
    /// A base, and the deltas after it.
    parts: Vec<Vec<u8>>,
    has_base: bool,
    emitted: Vec<String>,
    late: usize,
}

fn operator(plan: &Plan) -> Box<dyn Operator> {
    let mut vertices = plan.graph().unwrap().into_vertices().into_iter();
    let stateful = vertices.find_map(|vertex| match vertex.body {
        Body::Operator { operators } => operators.into_iter().find(|operator| operator.is_stateful()),
        _ => None,
    });
    stateful.unwrap()
}

impl Step {
    /// The query must use all three columns of `s`. Its windows must be 10 ms long.
    fn new(query: &str) -> Step {
        let script = format!(
            "CREATE SOURCE s (k BIGINT, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
             WITH (connector = 'files', path = '/unused');
             CREATE SINK out WITH (connector = 'blackhole') AS {query}"
        );
        let plan = sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
        Step {
            operator: operator(&plan),
            plan,
            parts: Vec::new(),
            has_base: false,
            emitted: Vec::new(),
            late: 0,
        }
    }

    fn batch(&self, rows: &[Row]) -> RecordBatch {
        let mut nodes = self.plan.nodes.iter();
        let node = nodes.find(|node| matches!(node.kind, Kind::Over { .. } | Kind::TopN { .. } | Kind::Changing(_)));
        let schema = &self.plan.nodes[node.unwrap().inputs[0]].schema;
        let times = |of: fn(i64) -> i64| TimestampMillisecondArray::from_iter_values(rows.iter().map(|row| of(row.2)));
        let columns = schema.fields().iter().map(|field| -> ArrayRef {
            match field.name().as_str() {
                "k" => Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.0))),
                "v" => Arc::new(Int64Array::from_iter_values(rows.iter().map(|row| row.1))),
                "window_start" => Arc::new(times(|time| time / 10 * 10)),
                "window_end" => Arc::new(times(|time| time / 10 * 10 + 10)),
                _ => Arc::new(times(|time| time)),
            }
        });
        RecordBatch::try_new(Arc::clone(schema), columns.collect()).unwrap()
    }

    /// Runs an epoch at a processing time, and takes a snapshot.
    fn epoch(&mut self, seconds: i64, rows: &[Row], watermark: i64) {
        let (mut output, batch) = (Output::default(), self.batch(rows));
        self.operator.clock((1_000 + seconds) * 1_000, &mut output).unwrap();
        self.operator.batch(0, batch, &mut output).unwrap();
        self.operator.watermark(watermark, &mut output).unwrap();
        self.operator.end_epoch(&mut output).unwrap();
        for (port, batch) in output.drain() {
            match port {
                0 => self.emitted.extend(texts(&batch)),
                _ => self.late += batch.num_rows(),
            }
        }
        self.emitted.sort();
        let mut writer = Writer::new(!self.has_base, 1, 0..KEY_GROUPS);
        self.operator.snapshot(&mut writer).unwrap();
        if !std::mem::replace(&mut self.has_base, true) {
            self.parts.clear();
        }
        self.parts.push(writer.finish().0);
    }

    fn restart(&mut self) {
        self.operator = operator(&self.plan);
        for (index, bytes) in self.parts.iter().enumerate() {
            let part = Part::read(index == 0, bytes, &(0..KEY_GROUPS)).unwrap();
            self.operator.restore(&part).unwrap();
        }
        self.has_base = self.operator.continue_snapshot();
    }
}

#[test]
fn a_rank_stores_only_the_first_rows_and_their_ties() {
    for (function, expected) in [("RANK", 4), ("DENSE_RANK", 6)] {
        let mut step = Step::new(&format!(
            "SELECT * FROM s QUALIFY {function}() OVER (PARTITION BY k ORDER BY v DESC) <= 3"
        ));
        for epoch in 0..20 {
            let rows: Vec<Row> = (epoch * 50..(epoch + 1) * 50).map(|id| (1, id / 2, id)).collect();
            step.epoch(0, &rows, epoch);
            if epoch % 7 == 6 {
                step.restart();
            }
            assert_eq!(
                (left(&step.emitted).len(), step.operator.state_entries()),
                (expected, 1 + expected)
            );
        }
    }
}

#[test]
fn only_the_results_that_differ_are_emitted() {
    let mut step = Step::new("SELECT *, LAG(v) OVER (PARTITION BY k ORDER BY v) FROM s");
    step.epoch(0, &[(1, 10, 0), (1, 20, 0), (1, 40, 0), (1, 50, 0)], 1);
    step.emitted.clear();
    step.epoch(0, &[(1, 30, 0)], 2);
    assert_eq!(step.emitted, ["1 30 0 20 1", "1 40 0 20 -1", "1 40 0 30 1"]);
}

#[test]
fn a_window_fires_once_and_counts_its_late_rows_after_a_restart() {
    for function in ["RANK", "ROW_NUMBER"] {
        let mut step = Step::new(&format!(
            "SELECT k, v, ts FROM TUMBLE(s, ts, INTERVAL '0.01' SECOND)
             QUALIFY {function}() OVER (PARTITION BY k, window_start, window_end ORDER BY v) <= 2"
        ));
        step.epoch(0, &[(1, 5, 3)], 0);
        step.epoch(0, &[], 9);
        step.restart();
        step.epoch(0, &[(1, 4, 4), (2, 4, 4), (1, 6, 12)], 19);
        assert_eq!(
            (step.emitted.len(), step.late),
            (2, 2),
            "{function}: {:?}",
            step.emitted
        );
    }
}

#[test]
fn an_expired_partition_emits_its_waiting_rows_and_starts_again() {
    let mut step = Step::new("SELECT *, LEAD(v) OVER (PARTITION BY k ORDER BY ts) FROM s; SET state_ttl = '10 s'");
    step.epoch(0, &[(1, 5, 1), (2, 6, 50)], 1);
    step.restart();
    step.epoch(9, &[], 2);
    assert_eq!(step.emitted, [""; 0]);
    step.epoch(13, &[], 3);
    assert_eq!(step.emitted, ["1 5 1 NULL"]);
    step.restart();
    // The row of key 2 has waited for the watermark, so it has not expired.
    step.epoch(14, &[(1, 7, 51), (1, 8, 52), (2, 9, 53)], 60);
    assert_eq!(step.emitted, ["1 5 1 NULL", "1 7 51 8", "2 6 50 9"]);
}

#[test]
fn a_frame_of_time_keeps_its_rows_in_spite_of_a_ttl() {
    let mut step = Step::new(
        "SELECT *, SUM(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '0.01' SECOND PRECEDING) FROM s;
         SET state_ttl = '1 s'",
    );
    step.epoch(0, &[(1, 5, 1)], 1);
    step.epoch(100, &[], 10);
    step.epoch(200, &[(1, 6, 11)], 11);
    assert_eq!(step.emitted, ["1 5 1 5", "1 6 11 11"]);
    step.epoch(200, &[], 21);
    assert_eq!(step.operator.state_entries(), 0);
}

#[test]
fn a_top_n_expires_the_ttl_after_the_last_row_even_if_that_was_not_stored() {
    for function in ["RANK", "ROW_NUMBER"] {
        let mut step = Step::new(&format!(
            "SELECT * FROM s QUALIFY {function}() OVER (PARTITION BY k ORDER BY v) <= 1; SET state_ttl = '10 s'"
        ));
        step.epoch(0, &[(1, 5, 0), (1, 6, 0)], 1);
        step.epoch(8, &[(1, 7, 0)], 2);
        step.restart();
        step.epoch(15, &[], 3);
        assert_eq!(left(&step.emitted).len(), 1, "{function}");
        step.epoch(21, &[], 4);
        assert_eq!(
            (left(&step.emitted).len(), step.operator.state_entries()),
            (0, 0),
            "{function}"
        );
    }
}

#[test]
fn without_a_limit_each_row_expires_the_ttl_after_its_arrival() {
    let mut step = Step::new("SELECT *, SUM(v) OVER () FROM s; SET state_ttl = '10 s'");
    step.epoch(0, &[(1, 5, 0)], 1);
    step.epoch(8, &[(1, 5, 0), (2, 1, 0)], 2);
    step.restart();
    step.epoch(13, &[], 3);
    assert_eq!(left(&step.emitted), ["1 5 0 6", "2 1 0 6"]);
}

#[test]
fn restarts_change_no_result_while_partitions_expire() {
    for query in [
        "SELECT *, COUNT(DISTINCT v) OVER w, MAX(v) OVER w, LAG(v, 2) OVER w, RANK() OVER w FROM s
         WINDOW w AS (PARTITION BY k ORDER BY ts)",
        "SELECT *, SUM(v) OVER (PARTITION BY k ORDER BY ts ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING) FROM s",
        "SELECT *, SUM(v) OVER (PARTITION BY k ORDER BY ts RANGE INTERVAL '0.02' SECOND PRECEDING) FROM s",
        "SELECT * FROM s QUALIFY ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) <= 33",
        "SELECT * FROM s QUALIFY DENSE_RANK() OVER (PARTITION BY k ORDER BY v) <= 2",
    ] {
        let mut steps = [(); 2].map(|()| Step::new(&format!("{query}; SET state_ttl = '1 s'")));
        let mut dice = Dice(3);
        for epoch in 0..80 {
            let mut roll = |sides: u64| dice.roll(sides) as i64;
            // Keys come and go, and return after they have expired.
            let row = |_| {
                (
                    (epoch / 5 + roll(3) / 2 * roll(4)) % 9,
                    roll(50),
                    epoch * 10 + 1 + roll(30),
                )
            };
            let rows: Vec<Row> = (0..16).map(row).collect();
            steps
                .iter_mut()
                .for_each(|step| step.epoch(epoch, &rows, epoch * 10 + 10));
            match dice.roll(8) {
                0 => steps[1].restart(),
                1 => steps[1].has_base = false,
                _ => {}
            }
        }
        assert_eq!(steps[0].emitted, steps[1].emitted, "{query}");
        assert!(steps[0].emitted.len() > 100 && steps[0].late == 0, "{query}");
    }
}

#[test]
fn the_output_watermark_waits_for_the_last_millisecond_of_a_window() {
    let script = "CREATE SOURCE s (ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '/unused');
        CREATE SINK out WITH (connector = 'blackhole') AS SELECT LAG(COUNT(*)) OVER (ORDER BY window_time)
        FROM TUMBLE(s, ts, INTERVAL '1' HOUR) GROUP BY window_end, window_time";
    let vertices = sql::plan(script).unwrap().graph().unwrap().into_vertices();
    let over = vertices.iter().find(|vertex| vertex.name == "out.over").unwrap();
    assert!(matches!(&over.body, Body::Operator { operators } if operators[0].watermark_delay_ms() == 1));
}

/// Each recording has had the rows (1, 5, 1), (2, 6, 2), (1, 3, 3) and (1, 7, 20), and the watermark 10.
#[test]
fn recorded_state_is_restored() {
    type Parts = Vec<(bool, Option<(u16, u16)>, Vec<u8>)>;
    let running =
        "SELECT *, SUM(v) OVER w, LAG(v) OVER w, RANK() OVER w FROM s WINDOW w AS (PARTITION BY k ORDER BY ts)";
    let totals = ["1 4 15 12 3 3", "1 7 20 19 4 4"];
    for (name, query, expected) in [
        ("over-1", running, &totals[..]),
        ("over-2", running, &totals),
        (
            "over-changes-2",
            "SELECT *, RANK() OVER (PARTITION BY k ORDER BY v) FROM s",
            &["1 4 15 2 1", "1 5 1 2 -1", "1 5 1 3 1", "1 7 20 3 -1", "1 7 20 4 1"],
        ),
        (
            "top-2",
            "SELECT *, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) AS n FROM s QUALIFY n <= 100",
            &["1 4 15 2 1", "1 5 1 2 -1", "1 5 1 3 1", "1 7 20 3 -1", "1 7 20 4 1"],
        ),
        (
            "top-windows-2",
            "SELECT k, v, ts FROM TUMBLE(s, ts, INTERVAL '0.01' SECOND)
             QUALIFY ROW_NUMBER() OVER (PARTITION BY k, window_start, window_end ORDER BY v) <= 100",
            &["1 4 15 10 20", "1 7 20 20 30"],
        ),
    ] {
        let path = format!("{}/tests/fixtures/state/{name}", env!("CARGO_MANIFEST_DIR"));
        let mut step = Step::new(query);
        if std::env::var_os("RECORD_STATE").is_some() && !std::fs::exists(&path).unwrap() {
            step.epoch(0, &[(1, 5, 1), (2, 6, 2)], 1);
            step.epoch(0, &[(1, 3, 3), (1, 7, 20)], 10);
            let parts = step.parts.iter().enumerate();
            let parts: Parts = parts.map(|(index, bytes)| (index == 0, None, bytes.clone())).collect();
            std::fs::write(&path, serde_json::to_string(&parts).unwrap()).unwrap();
        }
        let parts: Parts = serde_json::from_str(&std::fs::read_to_string(&path).unwrap()).unwrap();
        (step.parts, step.emitted) = (parts.into_iter().map(|(.., bytes)| bytes).collect(), Vec::new());
        step.restart();
        step.epoch(0, &[(1, 4, 15)], 30);
        assert_eq!(step.emitted, expected, "{name}");
    }
}
