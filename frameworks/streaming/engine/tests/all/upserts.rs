//! Upserts against their final rows: tables, directly and behind views, and windows with lateness.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::io::Write as _;
use std::path::Path;

use proffer_stream_engine::local::Handle;
use serde_json::json;

use crate::restarts::Dice;
use crate::sql_run::{run, start};
use crate::updates::left;

/// `{c}` is the table of customers, or a view of it.
const QUERIES: [&str; 19] = [
    "SELECT o.id, c.city, c.score FROM orders o JOIN {c} c ON o.customer = c.id",
    "SELECT o.id, c.city, c.score FROM orders o LEFT JOIN {c} c ON o.customer = c.id AND c.score < o.amount",
    "SELECT o.id, c.city FROM {c} c JOIN orders o ON o.customer = c.id",
    "SELECT o.id, c.city, c.score FROM orders o FULL JOIN {c} c ON o.customer = c.id",
    "SELECT o.id, c.city FROM orders o JOIN {c} c ON o.amount = c.score",
    "SELECT a.id, b.id AS other FROM {c} a JOIN {c} b ON a.score = b.id",
    "SELECT g.n, c.city FROM (SELECT customer, COUNT(*) AS n FROM orders GROUP BY customer) g JOIN {c} c ON g.customer = c.id",
    "SELECT g.city, c.city AS other FROM (SELECT city, MIN(id) AS id FROM {c} c GROUP BY city) g JOIN {c} c ON g.id = c.id",
    "SELECT id FROM orders WHERE customer IN (SELECT id FROM {c} c)",
    "SELECT id FROM orders WHERE amount IN (SELECT score FROM {c} c)",
    "SELECT id FROM orders o WHERE NOT EXISTS (SELECT 1 FROM {c} c WHERE c.id = o.customer AND c.score > 4)",
    "SELECT id, city FROM {c} c WHERE EXISTS (SELECT 1 FROM orders o WHERE o.amount = c.score)",
    "SELECT city, COUNT(*), SUM(score) FROM {c} c GROUP BY city",
    "SELECT DISTINCT city, score FROM {c} c",
    "SELECT id, city FROM {c} c ORDER BY score DESC, id LIMIT 3",
    "SELECT id, SUM(score) OVER (PARTITION BY city ORDER BY id) AS total FROM {c} c",
    "SELECT amount FROM orders EXCEPT SELECT score FROM {c} c",
    "SELECT u.n, o.id FROM (SELECT score AS n FROM {c} c UNION ALL SELECT id FROM {c} c) u JOIN orders o ON o.id = u.n",
    "SELECT u.part, o.id FROM {c} c CROSS JOIN UNNEST(SPLIT(c.city, ' ')) AS u(part) JOIN orders o ON o.amount = c.score",
];

/// The replacements for `{c}`.
const WRAPPERS: [&str; 5] = [
    "customers",
    "renamed",
    "(SELECT * FROM customers WHERE score <> 3 AND city <> 'Bad Ischl')",
    "(SELECT id, COALESCE(UPPER(city), 'none') AS city, 7 AS score FROM customers)",
    "(WITH some AS (SELECT id, city, score + score + score + score + score + score - 5 * score AS score FROM renamed)
      SELECT * FROM some WHERE score > 1)",
];

const VIEWS: &str = "CREATE VIEW turned (points, place, number) AS SELECT score, city, id FROM customers;
                     CREATE VIEW renamed AS SELECT number AS id, place AS city, points AS score FROM turned;";

fn append(path: &Path, records: impl IntoIterator<Item = serde_json::Value>) {
    let text: String = records.into_iter().map(|record| record.to_string() + "\n").collect();
    let mut file = fs::File::options().create(true).append(true).open(path).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

/// Writes orders, and the customers as Debezium's changes, as plain upserts and as final rows.
fn write_tables(directory: &Path) {
    let (mut dice, mut rows) = (Dice(36), BTreeMap::new());
    let (mut changes, mut upserts) = (Vec::new(), Vec::new());
    for _ in 0..90 {
        let id = dice.roll(14);
        if dice.roll(5) == 0 {
            rows.remove(&id);
            changes.push(json!({"op": "d", "before": {"id": id}}));
            continue;
        }
        let city = ["Linz", "Graz", "Bad Ischl"][dice.roll(3) as usize];
        let mut row = json!({"id": id, "city": city, "score": dice.roll(9)});
        let mut after = row.clone();
        if let Some(old) = rows.get::<u64>(&id).filter(|_| dice.roll(2) == 0) {
            row["city"] = serde_json::Value::clone(old)["city"].take();
            after["city"] = "__debezium_unavailable_value".into();
        }
        changes.push(json!({"op": "u", "after": after}));
        upserts.push(row.clone());
        rows.insert(id, row);
    }
    upserts.retain(|row| rows.contains_key(&row["id"].as_u64().unwrap()));
    append(&directory.join("changes.json"), changes);
    append(&directory.join("upserts.json"), upserts);
    append(&directory.join("final.json"), rows.into_values());
    let order = |id| json!({"id": id, "customer": dice.roll(16), "amount": dice.roll(9)});
    append(&directory.join("orders.json"), (0..30).map(order));
}

/// One sink for each query. A last column `x` distinguishes plain rows from changes, which end with their operation.
fn sinks(queries: impl IntoIterator<Item = String>, options: &str) -> String {
    (0..).zip(queries).fold(String::new(), |mut script, (number, query)| {
        let sink = format!("CREATE SINK q{number:02} WITH ({options})");
        writeln!(script, "{sink} AS SELECT *, 'x' AS x FROM ({query}) AS q;").unwrap();
        script
    })
}

/// The final rows of each sink.
fn results(sinks: BTreeMap<String, Vec<String>>) -> Vec<Vec<String>> {
    let result = |rows: Vec<String>| match rows.iter().all(|row| row.ends_with(" x")) {
        true => rows,
        false => left(&rows),
    };
    sinks.into_values().map(result).collect()
}

const ROWS: &str = "connector = 'blackhole'";
const CHANGES: &str = "connector = 'files', path = '/nowhere', operation = 'op'";

#[test]
#[ignore = "run by .ci/run engine"]
fn a_table_gives_the_result_of_its_final_rows_however_it_is_wrapped() {
    let directory = tempfile::tempdir().unwrap();
    write_tables(directory.path());
    let file = |name: &str| {
        format!(
            "connector = 'files', path = '{}/{name}.json', bounded = TRUE",
            directory.path().display()
        )
    };
    let orders = format!(
        "CREATE SOURCE orders (id INT, customer INT, amount INT) WITH ({});",
        file("orders")
    );
    let table = |options: String| {
        format!("CREATE TABLE customers (id INT PRIMARY KEY, city VARCHAR, score INT) WITH ({options});")
    };
    let source = format!(
        "CREATE SOURCE customers (id INT, city VARCHAR, score INT) WITH ({});",
        file("final")
    );
    let debezium = table(file("changes") + ", format = 'debezium'");
    let plain = table(file("upserts"));
    for wrapper in WRAPPERS {
        let result = |customers: &str, sink: &str, workers: usize| {
            let sinks = sinks(QUERIES.map(|query| query.replace("{c}", wrapper)), sink);
            results(run(&format!("{orders} {customers} {VIEWS} {sinks}"), workers))
        };
        let expected = result(&source, ROWS, 1);
        for (customers, sink, workers) in [(&debezium, ROWS, 3), (&debezium, CHANGES, 1), (&plain, ROWS, 1)] {
            for ((query, found), expected) in QUERIES.iter().zip(result(customers, sink, workers)).zip(&expected) {
                assert!(!expected.is_empty(), "{query}\n{wrapper}");
                assert_eq!(&found, expected, "{query}\n{wrapper}\n{customers}\n{sink}");
            }
        }
    }
}

/// `w` has the windows of each page.
const OVER_WINDOWS: [&str; 7] = [
    "SELECT page, window_end, n FROM w WHERE n < 3",
    "SELECT page, SUM(n) FROM w WHERE n < 4 GROUP BY page",
    "SELECT window_end, MAX(n), COUNT(*) FROM w GROUP BY window_start, window_end",
    "SELECT window_end, SUM(n) FROM TUMBLE(w, window_time, INTERVAL '20' SECOND) GROUP BY window_start, window_end",
    "SELECT page, window_end FROM (
       SELECT *, ROW_NUMBER() OVER (PARTITION BY window_start, window_end ORDER BY n DESC, page) AS place FROM w
     ) AS ranked WHERE place = 1",
    "SELECT a.page, a.n, b.page AS other FROM w a JOIN w b ON a.window_start = b.window_start AND a.window_end = b.window_end AND a.n = b.n",
    "SELECT a.page, a.n, v.at FROM w a JOIN visits v ON a.page = v.page AND v.at BETWEEN a.window_end AND a.window_end + INTERVAL '5' SECOND",
];

fn visits(path: &Path, delay_s: u32, window: &str) -> String {
    format!(
        "CREATE SOURCE visits (page VARCHAR, at TIMESTAMP, WATERMARK FOR at AS at - INTERVAL '{delay_s}' SECOND)
         WITH (connector = 'files', path = '{}');
         CREATE VIEW w AS SELECT page, window_start, window_end, window_time, COUNT(*) AS n FROM {window}
         GROUP BY page, window_start, window_end, window_time;",
        path.display()
    )
}

fn visit((page, second): (&str, u64)) -> serde_json::Value {
    json!({"page": page, "at": second * 1_000})
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_corrected_row_of_a_window_replaces_the_first() {
    let in_time = [("a", 1), ("a", 2), ("b", 3), ("a", 12), ("b", 14), ("c", 45)];
    let late = [[("b", 4), ("a", 5), ("c", 6)], [("b", 7), ("b", 8), ("a", 22)]];
    for (window, workers) in [
        ("TUMBLE(visits, at, INTERVAL '10' SECOND{})", 1),
        ("HOP(visits, at, INTERVAL '5' SECOND, INTERVAL '10' SECOND{})", 3),
    ] {
        let (directory, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let path = directory.path().join("visits.json");
        let script = visits(&path, 0, &window.replace("{}", ", lateness => INTERVAL '1' MINUTE"))
            + &sinks(OVER_WINDOWS.map(str::to_owned), CHANGES);
        append(&path, in_time.map(visit));
        let running = start(&script, workers, Some(store.path()));
        let window_has = |handle: &Handle, rows_in: u64| {
            let mut measures = handle.metrics().into_iter();
            measures.any(|(name, measures)| name == "w.window" && measures.rows_in == rows_in && measures.rows_out > 0)
        };
        running.wait("the first windows", |handle| window_has(handle, 6));
        for (rows_in, late) in [9, 12].into_iter().zip(late) {
            append(&path, late.map(visit));
            running.wait("the late rows", |handle| window_has(handle, rows_in));
        }
        running.handle.drain();
        let found = results(running.end());
        // With a watermark that is delayed enough, no rows are late.
        let script = visits(&path, 60, &window.replace("{}", "")).replace(".json'", ".json', bounded = TRUE")
            + &sinks(OVER_WINDOWS.map(str::to_owned), ROWS);
        for ((query, found), expected) in OVER_WINDOWS.iter().zip(found).zip(results(run(&script, 1))) {
            assert!(!expected.is_empty(), "{query}");
            assert_eq!(found, expected, "{query}\n{window}");
        }
    }
}

#[test]
fn a_plain_sink_gets_each_row_of_a_window_while_another_gets_updates() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("visits.json");
    let window = "TUMBLE(visits, at, INTERVAL '10' SECOND, lateness => INTERVAL '1' MINUTE, late => dropped)";
    let script = format!(
        "CREATE SINK dropped (page VARCHAR) WITH ({ROWS}); {}
         CREATE SINK plain WITH ({ROWS}) AS SELECT page, n FROM w WHERE page = 'a' AND NOW() > window_end;
         CREATE SINK updates WITH ({CHANGES}) AS SELECT page, window_end, n FROM w WHERE page = 'a';",
        visits(&path, 0, window)
    );
    append(&path, [("a", 101), ("b", 125)].map(visit));
    let running = start(&script, 1, None);
    running.wait_for("updates", 1);
    append(&path, [("a", 102), ("c", 3)].map(visit));
    running.wait_for("updates", 3);
    running.wait_for("dropped", 1);
    running.handle.drain();
    let found = running.end();
    assert_eq!(found["plain"], ["a 1", "a 2"]);
    assert_eq!(found["updates"], ["a 110000 1 -2", "a 110000 1 1", "a 110000 2 2"]);
    assert_eq!(found["dropped"], ["c"]);
}

#[test]
#[cfg(feature = "kafka")]
fn a_kafka_sink_with_the_key_of_a_filtered_table_is_told_deletions() {
    let retracts = |query: &str| {
        let script = format!(
            "CREATE TABLE t (id INT PRIMARY KEY, n INT) WITH (connector = 'files', path = '/nowhere');
             CREATE SINK out WITH (connector = 'kafka', brokers = 'localhost:9092', topic = 'out', key = 'id') AS {query}"
        );
        let plan = proffer_stream_engine::sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
        plan.nodes[plan.nodes.last().unwrap().inputs[0]].emits_changelog()
    };
    assert!(retracts("SELECT id, n FROM t WHERE n > 0"));
    assert!(!retracts("SELECT id, n FROM t"));
    assert!(!retracts("SELECT n AS id FROM t WHERE n > 0"));
}
