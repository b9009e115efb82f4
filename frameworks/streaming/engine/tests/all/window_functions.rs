//! Window functions and top-N over unbounded input, against the same queries over bounded input.

mod plans;
mod state;

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::plan::{Kind, Plan};
use proffer_stream_engine::sql;

use crate::memory::Memory;
use crate::restarts::Dice;
use crate::sql_run::{graph, run};
use crate::updates::left;

const ROWS: u64 = 2_000;

/// `totals` changes, and has ties and NULLs. `few` is append-only, and has equal rows.
const VIEWS: &str = "
    CREATE VIEW totals AS
    SELECT auction, auction % 7 AS team, COUNT(*) AS bids, NULLIF(SUM(price) % 5, 0) AS points, MAX(ts) AS last
    FROM bid GROUP BY auction HAVING COUNT(*) % 4 <> 0;
    CREATE VIEW few AS SELECT auction % 5 AS team, price % 40 AS points, ts FROM bid WHERE price % 8 = 0;
    CREATE VIEW counts AS
    SELECT auction % 3 AS team, window_start, window_end, window_time, COUNT(*) AS bids
    FROM TUMBLE(bid, ts, INTERVAL '0.002' SECOND) GROUP BY auction % 3, window_start, window_end, window_time;";

const UPDATING: [&str; 16] = [
    "SELECT auction, ROW_NUMBER() OVER w AS a, RANK() OVER w AS b, DENSE_RANK() OVER w AS c, NTILE(3) OVER w AS d,
       PERCENT_RANK() OVER w AS e, CUME_DIST() OVER w AS f
     FROM totals WINDOW w AS (PARTITION BY team ORDER BY points DESC)",
    "SELECT auction, LAG(bids, 2, -1) OVER w AS a, LEAD(points) OVER w AS b, LAG(points) IGNORE NULLS OVER w AS c,
       FIRST_VALUE(points) OVER w AS d, LAST_VALUE(points) OVER w AS e, NTH_VALUE(bids, 2) OVER w AS f
     FROM totals WINDOW w AS (PARTITION BY team ORDER BY bids, auction)",
    "SELECT auction, SUM(bids) OVER (w ROWS BETWEEN 1 PRECEDING AND 2 FOLLOWING) AS a,
       MAX(auction) OVER (w GROUPS BETWEEN 1 FOLLOWING AND UNBOUNDED FOLLOWING) AS b,
       COUNT(DISTINCT points) OVER (w RANGE BETWEEN 2 PRECEDING AND 1 FOLLOWING) AS c,
       STDDEV(bids / 3e0) OVER w AS d, ARRAY_AGG(DISTINCT points) OVER w AS e, MEDIAN(points) OVER w AS f
     FROM totals WINDOW w AS (PARTITION BY team ORDER BY bids)",
    "SELECT auction, COUNT(*) OVER (ORDER BY last RANGE INTERVAL '0.002' SECOND PRECEDING) AS recent FROM totals",
    "SELECT COUNT(*) OVER () AS teams FROM totals",
    "SELECT team, SUM(SUM(bids)) OVER () AS bids, AVG(MAX(points)) OVER (PARTITION BY team % 2) AS points
     FROM totals GROUP BY ROLLUP (team)",
    "SELECT auction, RANK() OVER (PARTITION BY team ORDER BY points) AS place FROM totals QUALIFY place <= 2",
    "SELECT auction FROM totals QUALIFY DENSE_RANK() OVER (ORDER BY points DESC NULLS LAST) < 3",
    "SELECT * FROM (SELECT auction, ROW_NUMBER() OVER (PARTITION BY team ORDER BY bids) AS place FROM totals)
     WHERE place = 2",
    "SELECT * FROM (SELECT auction, ROW_NUMBER() OVER (PARTITION BY team ORDER BY bids) AS place FROM totals)
     WHERE place BETWEEN 2 AND 4",
    "SELECT place, COUNT(*) AS teams
     FROM (SELECT RANK() OVER (PARTITION BY team ORDER BY bids) AS place FROM totals) GROUP BY place",
    "SELECT team, points, RANK() OVER w AS place, SUM(points) OVER w AS total
     FROM few WINDOW w AS (PARTITION BY team ORDER BY points DESC) QUALIFY place <= 15",
    "SELECT team, ts FROM few QUALIFY DENSE_RANK() OVER (PARTITION BY team ORDER BY points) = 2",
    "SELECT team, points FROM few QUALIFY ROW_NUMBER() OVER (PARTITION BY team ORDER BY points) = 12",
    "SELECT team, points, ROW_NUMBER() OVER (PARTITION BY team ORDER BY points) AS place FROM few",
    "SELECT price FROM bid ORDER BY price DESC LIMIT 50",
];

const APPEND_ONLY: [&str; 5] = [
    "SELECT team, window_end, bids - LAG(bids) OVER (PARTITION BY team ORDER BY window_time) AS more,
       SUM(bids) OVER (ORDER BY window_start) AS total FROM counts",
    "SELECT team, window_end, SUM(bids) OVER (
       PARTITION BY team ORDER BY window_start
       RANGE BETWEEN INTERVAL '0.002' SECOND PRECEDING AND INTERVAL '0.004' SECOND FOLLOWING
     ) AS near FROM counts",
    "SELECT team, window_end, RANK() OVER (PARTITION BY window_end ORDER BY bids) AS place,
       MAX(bids) OVER (PARTITION BY team ORDER BY window_time ROWS 2 PRECEDING) AS most FROM counts",
    "SELECT price, COUNT(*) OVER (PARTITION BY price % 300 ORDER BY ts RANGE INTERVAL '0.003' SECOND PRECEDING) AS n
     FROM bid",
    "SELECT price FROM TUMBLE(bid, ts, INTERVAL '0.005' SECOND)
     QUALIFY ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY price) <= 40",
];

fn script(queries: &[&str], options: &str) -> String {
    let sink = |(index, query)| format!("CREATE SINK q{index} WITH (connector = 'blackhole') AS {query};\n");
    format!(
        "CREATE SOURCE bid (auction BIGINT NOT NULL, price BIGINT, ts TIMESTAMP,
           WATERMARK FOR ts AS ts - INTERVAL '0.001' SECOND)
         WITH (connector = 'generator', kind = 'bids', keys = 60, splits = 5, {options}); {VIEWS} {}",
        queries.iter().enumerate().map(sink).collect::<String>()
    )
}

/// Plans queries for an unbounded source, which then ends nevertheless.
fn unbounded_plan(queries: &[&str]) -> Plan {
    let mut plan = sql::plan(&script(queries, "rate = 2500")).unwrap_or_else(|error| panic!("{error}"));
    assert_eq!(plan.endless(), []);
    for node in &mut plan.nodes {
        if let Kind::Source(spec) = &mut node.kind {
            spec.options.insert("rows".to_owned(), ROWS.to_string());
        }
    }
    plan
}

/// Stops a job whenever it has read a random number of rows, and resumes it with a random number of workers. Returns
/// the rows of each sink.
fn run_with_restarts(plan: &Plan, seed: u64) -> BTreeMap<String, Vec<String>> {
    let sinks = plan.nodes.iter().filter(|node| matches!(node.kind, Kind::Sink(_)));
    let memories: BTreeMap<String, Memory> = sinks.map(|node| (node.name.clone(), Memory::default())).collect();
    let (mut dice, store) = (Dice(seed), tempfile::tempdir().unwrap());
    let deadline = Instant::now() + Duration::from_secs(240);
    for stops in 0.. {
        let mut local = Local::new("over", 1 + dice.roll(3) as usize);
        local.settings.epoch = Duration::from_millis(20);
        local.through_bytes = dice.roll(2) == 0;
        local.store = Some(store.path().to_owned());
        let handle = Handle::default();
        let job = {
            let (plan, memories, handle) = (plan.clone(), memories.clone(), handle.clone());
            thread::spawn(move || local.run(move || graph(&plan, &memories), &handle).unwrap())
        };
        // The runs get longer, so that the job also finishes if the stops lose all progress.
        let rows = (200 + dice.roll(300)) * (1 + stops / 4);
        let has_read = || {
            handle
                .metrics()
                .iter()
                .any(|(step, metrics)| step == "bid" && metrics.rows_out >= rows)
        };
        while !job.is_finished() && !has_read() {
            assert!(Instant::now() < deadline, "seed {seed}: the job does not finish");
            thread::park_timeout(Duration::from_millis(2));
        }
        match dice.roll(2) {
            0 => handle.stop_with_savepoint(),
            _ => handle.stop(),
        }
        if job.join().unwrap() == Outcome::Finished {
            break;
        }
    }
    memories
        .into_iter()
        .map(|(sink, memory)| (sink, memory.rows()))
        .collect()
}

fn compare_with_bounded(queries: &[&str], seed: u64, emits_updates: bool) {
    // Planner version 2 computes the functions over window results at the end of the input.
    let version = if emits_updates { 3 } else { 2 };
    let bounded = script(queries, &format!("rows = {ROWS}"));
    let expected = run(&format!("SET planner_version = {version}; {bounded}"), 1);
    let plan = unbounded_plan(queries);
    assert_eq!(plan.explain().contains("emits updates"), emits_updates);
    let found = run_with_restarts(&plan, seed);
    for (index, query) in queries.iter().enumerate() {
        let sink = format!("q{index}");
        let rows = if emits_updates {
            left(&found[&sink])
        } else {
            found[&sink].clone()
        };
        assert!(!rows.is_empty(), "{query}");
        assert_eq!(rows, expected[&sink], "seed {seed}: {query}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn changelogs_equal_the_bounded_results_across_restarts() {
    compare_with_bounded(&UPDATING, 1, true);
}

#[test]
fn append_only_results_equal_the_bounded_ones_across_restarts() {
    compare_with_bounded(&APPEND_ONLY, 1, false);
}

#[test]
#[ignore = "run by .ci/run long"]
fn results_equal_the_bounded_ones_for_many_seeds() {
    for seed in 2..12 {
        compare_with_bounded(&UPDATING, seed, true);
        compare_with_bounded(&APPEND_ONLY, seed, false);
    }
}

#[test]
fn both_zeros_tie_and_a_nan_of_either_sign_sorts_last() {
    let rows = "(SELECT a * b AS x, y FROM (VALUES (0e0, -1e0, 2), (0e0, 1e0, 1), (1e0, 1e0, 3),
        (CAST('Infinity' AS DOUBLE), 0e0, 4), (CAST('NaN' AS DOUBLE), 1e0, 5)) AS t (a, b, y)) AS u";
    for (function, limit) in [("RANK", ""), ("ROW_NUMBER", "QUALIFY place <= 5")] {
        let script = format!(
            "CREATE SINK out WITH (connector = 'blackhole') AS
             SELECT y, {function}() OVER (ORDER BY x, y) AS place FROM {rows} {limit}"
        );
        assert_eq!(crate::sql_run::rows(&script, 1), ["1 1", "2 2", "3 3", "4 4", "5 5"]);
    }
}

#[test]
fn explain_says_that_a_bound_on_rank_keeps_all_ties() {
    for (function, keeps_ties) in [("RANK", true), ("DENSE_RANK", true), ("ROW_NUMBER", false)] {
        let query = format!("SELECT price FROM bid QUALIFY {function}() OVER (ORDER BY price) = 2");
        let plan = sql::plan(&script(&[&query], "rate = 1")).unwrap();
        assert_eq!(plan.explain().contains("keeps all ties"), keeps_ties, "{function}");
    }
}
