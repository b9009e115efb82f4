//! The plans of window functions over unbounded input, and the detection of steps that never emit.

use proffer_stream_engine::plan::{ChangelogNode, Kind, Plan, Step};
use proffer_stream_engine::sql;
use proffer_stream_engine::update::{self, Action};

const SOURCES: &str = "
    CREATE SOURCE s (k BIGINT, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '/s');
    CREATE SOURCE r (k BIGINT, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '/r');
    CREATE TABLE t (k BIGINT PRIMARY KEY, v BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts)
    WITH (connector = 'files', path = '/t');";
const CHANGES: &str = "connector = 'files', path = '/out', operation = 'op'";
const APPEND_ONLY: &str = "connector = 'files', path = '/out'";
const TOP: &str = "SELECT k, v FROM s QUALIFY RANK() OVER (PARTITION BY k ORDER BY v) <= 3";

fn script(sink: &str, query: &str) -> String {
    format!("{SOURCES} CREATE SINK out WITH ({sink}) AS {query}")
}

fn plan(sink: &str, query: &str) -> Plan {
    sql::plan(&script(sink, query)).unwrap_or_else(|error| panic!("{error}"))
}

fn refusal(sink: &str, query: &str) -> String {
    sql::plan(&script(sink, query)).unwrap_err().message
}

fn blocked(plan: &Plan) -> Vec<String> {
    plan.endless().iter().map(ToString::to_string).collect()
}

#[test]
fn a_rank_is_limited_only_if_nothing_reads_the_later_rows() {
    let ranked = "WITH ranked AS (SELECT k, v, DENSE_RANK() OVER (PARTITION BY k ORDER BY v) AS place FROM s)";
    for (query, limit) in [
        ("SELECT k FROM ranked WHERE place BETWEEN 2 AND 4 AND v > 0", Some(4)),
        ("SELECT k FROM ranked WHERE 3 > place", Some(2)),
        (
            "SELECT k FROM ranked WHERE place = 1 UNION ALL SELECT v FROM ranked WHERE place <= 5",
            Some(5),
        ),
        (
            "SELECT k FROM ranked WHERE place = 1 UNION ALL SELECT v FROM ranked",
            None,
        ),
        ("SELECT k FROM ranked WHERE place = 1 OR v = 0", None),
        ("SELECT k FROM ranked WHERE place > 1", None),
        ("SELECT k, COUNT(*) OVER () AS n FROM ranked QUALIFY place = 1", None),
    ] {
        let text = plan(CHANGES, &format!("{ranked} {query}")).explain();
        let found = text
            .split_once("up to DENSE_RANK ")
            .map(|(_, rest)| rest[..1].parse().unwrap());
        assert_eq!(found, limit, "{text}");
    }
}

#[test]
fn earlier_planner_versions_keep_their_steps() {
    let query = "SELECT LAG(n) OVER (ORDER BY window_time) AS n FROM (
        SELECT window_time, COUNT(*) AS n FROM TUMBLE(s, ts, INTERVAL '1' HOUR) GROUP BY window_end, window_time)";
    for query in [TOP, query] {
        let old = plan(APPEND_ONLY, &format!("{query}; SET planner_version = 2"));
        assert!(blocked(&old)[0].starts_with("out.over emits its rows only at the end"));
        assert_eq!(plan(CHANGES, query).endless(), []);
    }
    let running = "SELECT SUM(v) OVER (PARTITION BY k ORDER BY ts) AS n FROM s; SET state_ttl = '1 day'";
    assert!(
        plan(APPEND_ONLY, running)
            .explain()
            .contains("per k by ts (state TTL 1 d)")
    );
    let old = plan(APPEND_ONLY, &format!("{running}; SET planner_version = 2"));
    assert!(old.explain().contains("per k by ts (unbounded state)"));
}

#[test]
fn an_update_keeps_the_state_for_another_ttl_and_rebuilds_it_for_another_limit() {
    let keeps_all = |old: &str, new: &str| {
        let update = update::compare(&plan(CHANGES, old), &plan(CHANGES, new));
        update.steps.iter().all(|step| step.action == Action::Keep)
    };
    assert!(keeps_all(TOP, &format!("{TOP}; SET state_ttl = '1 day'")));
    assert!(!keeps_all(TOP, &TOP.replace('3', "4")));
    let over_table = TOP.replace("FROM s", "FROM t");
    let update = update::compare(
        &plan(CHANGES, &over_table),
        &plan(CHANGES, &over_table.replace('3', "4")),
    );
    let over = update.steps.iter().find(|step| step.name == "out.over-changes");
    assert_eq!(over.map(|step| step.action), Some(Action::Rebuild), "{update}");
}

#[test]
fn the_remedies_of_refusals_work() {
    let message = refusal(APPEND_ONLY, TOP);
    assert!(
        message.contains("but OVER over the unbounded source s produces updates"),
        "{message}"
    );
    assert!(message.contains("operation = 'op'"), "{message}");
    plan(CHANGES, TOP);
    plan(APPEND_ONLY, &TOP.replace("BY v", "BY ts"));
    let windowed = TOP.replace("FROM s", "FROM TUMBLE(s, ts, INTERVAL '1' HOUR)");
    plan(APPEND_ONLY, &windowed.replace("BY k", "BY window_start, window_end"));

    let numbered = "SELECT k, v, ROW_NUMBER() OVER (PARTITION BY k ORDER BY v) AS place FROM s";
    assert!(refusal(APPEND_ONLY, numbered).ends_with("key = 'k, place'"));
    plan(
        "connector = 'kafka', brokers = 'unused:9092', topic = 'out', key = 'k, place'",
        numbered,
    );

    let second = format!("SELECT k, v FROM ({numbered}) WHERE place = 2 AND v > 0");
    assert!(refusal(APPEND_ONLY, &second).ends_with("key = 'k'"));
    plan(
        "connector = 'kafka', brokers = 'unused:9092', topic = 'out', key = 'k'",
        &second,
    );

    let by_arrival = "SELECT LAG(v) OVER (ORDER BY PROCTIME()) AS v FROM t";
    assert!(refusal(CHANGES, by_arrival).ends_with("order by a column"));
    plan(CHANGES, &by_arrival.replace("PROCTIME()", "ts"));
}

#[test]
fn another_sink_is_not_suggested_if_a_step_needs_append_only_rows() {
    let query = "SELECT COUNT(*) AS n FROM (SELECT k, COUNT(*) AS n FROM s GROUP BY k)
                 GROUP BY TUMBLE(PROCTIME(), INTERVAL '1' HOUR)";
    let message = refusal(CHANGES, query);
    assert!(
        message.contains("requires append-only input") && !message.contains("operation"),
        "{message}"
    );
}

#[test]
fn a_step_that_waits_for_a_watermark_needs_one_from_each_source() {
    for query in [
        "SELECT COUNT(*) AS n FROM s GROUP BY TUMBLE(ts, INTERVAL '1' HOUR)",
        "SELECT COUNT(*) AS n FROM s GROUP BY SESSION(ts, INTERVAL '1' HOUR)",
        "SELECT SUM(v) OVER (ORDER BY ts) AS n FROM (SELECT * FROM r UNION ALL SELECT * FROM s)",
        "SELECT v FROM TUMBLE(s, ts, INTERVAL '1' HOUR)
         QUALIFY ROW_NUMBER() OVER (PARTITION BY window_end ORDER BY v) = 1",
        "SELECT r.v FROM r LEFT JOIN s ON r.k = s.k AND s.ts BETWEEN r.ts AND r.ts + INTERVAL '1' HOUR",
        "SELECT r.v FROM TUMBLE(r, ts, INTERVAL '1' HOUR) AS r JOIN TUMBLE(s, ts, INTERVAL '1' HOUR) AS s
         ON r.k = s.k AND r.window_start = s.window_start AND r.window_end = s.window_end",
        "SELECT t.v FROM s JOIN t FOR SYSTEM_TIME AS OF s.ts ON s.k = t.k",
        "SELECT COUNT(*) AS n FROM s JOIN t ON s.k = t.k GROUP BY TUMBLE(s.ts, INTERVAL '1' HOUR)",
        "SELECT * FROM s MATCH_RECOGNIZE (ORDER BY ts MEASURES A.v AS v PATTERN (A B) DEFINE B AS v > 0)",
    ] {
        let mut plan = plan(APPEND_ONLY, query);
        assert_eq!(plan.endless(), [], "{query}");
        for node in plan.nodes.iter_mut().filter(|node| node.name == "s") {
            let Kind::Source(spec) = &mut node.kind else { continue };
            spec.watermark = None;
        }
        let found = blocked(&plan);
        let remedy = "source s is unbounded; declare the event time of the source with WATERMARK FOR";
        assert!(found.len() == 1 && found[0].ends_with(remedy), "{query}: {found:?}");
    }
}

#[test]
fn final_rows_and_joins_that_wait_need_a_bounded_source() {
    let at_end = sql::plan_at_end(&script(
        APPEND_ONLY,
        "SELECT DISTINCT v FROM t; SET planner_version = 2",
    ))
    .unwrap();
    assert!(
        blocked(&at_end)[0].starts_with("t.latest emits"),
        "{:?}",
        blocked(&at_end)
    );

    let counts = "CREATE VIEW counts AS SELECT k, COUNT(*) AS n FROM b GROUP BY k;
                  CREATE SINK changes WITH (connector = 'files', path = '/changes', operation = 'op')
                  AS SELECT * FROM counts;";
    for (statements, query) in [
        (counts, "SELECT * FROM counts"),
        ("", "SELECT s.v FROM s LEFT JOIN b ON s.k = b.k"),
    ] {
        let mut plan = sql::plan(&format!(
            "{SOURCES} CREATE SOURCE b (k BIGINT) WITH (connector = 'files', path = '/b', bounded = TRUE);
             {statements} CREATE SINK out WITH ({APPEND_ONLY}) AS {query}"
        ))
        .unwrap();
        assert_eq!(plan.endless(), []);
        let mut waiting = Vec::new();
        for node in &mut plan.nodes {
            match &mut node.kind {
                Kind::Source(spec) => drop(spec.options.remove("bounded")),
                Kind::Changing(ChangelogNode {
                    step: Step::Settle | Step::BoundedJoin { .. },
                    ..
                }) => {
                    waiting.push((node.name.clone(), "b".to_owned()));
                }
                _ => {}
            }
        }
        let found: Vec<_> = plan
            .endless()
            .into_iter()
            .map(|node| (node.step, node.source))
            .collect();
        assert_eq!((found.len(), found), (1, waiting));
    }
}
