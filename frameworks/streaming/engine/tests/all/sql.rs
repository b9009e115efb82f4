//! Tests of the SQL planner: golden plans, error messages, limits and fuzzing.

use std::fmt::Write;
use std::sync::mpsc;
use std::time::Duration;
use std::{fs, thread};

use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;
use proffer_stream_engine::update::{self, Action};
use proptest::prelude::*;

/// The sources and sinks that the scripts of `sql_plans.txt` and `sql_errors.txt` use.
const TABLES: &str = "
CREATE SOURCE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel VARCHAR, url VARCHAR, date_time TIMESTAMP, extra VARCHAR,
  WATERMARK FOR date_time AS date_time - INTERVAL '4' SECOND
) WITH (connector = 'generator', kind = 'nexmark', table = 'bid', rows = 1000);
CREATE SOURCE auction (
  id BIGINT, seller BIGINT, category BIGINT, date_time TIMESTAMP, expires TIMESTAMP,
  WATERMARK FOR date_time AS date_time - INTERVAL '4' SECOND
) WITH (connector = 'generator', kind = 'nexmark', table = 'auction', rows = 100);
CREATE TABLE person (id BIGINT PRIMARY KEY, name VARCHAR, city VARCHAR)
WITH (connector = 'generator', kind = 'nexmark', table = 'person', rows = 30);
CREATE SINK output WITH (connector = 'blackhole');
CREATE SINK more WITH (connector = 'blackhole');
";

/// Compares the result of each script in a golden file with the text below it. With `UPDATE_PLANS=1` the file is
/// rewritten instead, for review.
pub(crate) fn transcript(file: &str, of: impl Fn(&str) -> String) {
    let path = format!("{}/tests/all/{file}", env!("CARGO_MANIFEST_DIR"));
    let text = fs::read_to_string(&path).unwrap();
    let (mut found, mut wrong) = (String::new(), Vec::new());
    for section in text.split("\n====\n").filter(|section| !section.trim().is_empty()) {
        let section = section.strip_suffix("\n----").unwrap_or(section);
        let (script, expected) = section.split_once("\n----\n").unwrap_or((section, ""));
        let result = of(script.trim());
        if result.trim() != expected.trim() {
            wrong.push(format!("{}\n----\n{}", script.trim(), result.trim_end()));
        }
        let _ = write!(found, "{}\n----\n{}\n====\n", script.trim(), result.trim_end());
    }
    if std::env::var_os("UPDATE_PLANS").is_some() {
        fs::write(&path, found).unwrap();
    } else {
        assert!(
            wrong.is_empty(),
            "{file} says something else than:\n{}",
            wrong.join("\n====\n")
        );
    }
}

#[test]
fn every_plan_keeps_its_state_when_it_is_planned_again() {
    let scripts = include_str!("sql_plans.txt").split("\n====\n");
    let scripts = scripts.map(|section| format!("{TABLES}{}", section.split("\n----").next().unwrap()));
    let plans: Vec<_> = scripts
        .filter_map(|script| sql::plan(&script).ok().zip(sql::plan(&script).ok()))
        .collect();
    assert!(plans.len() > 20);
    for (old, new) in &plans {
        let update = update::compare(old, new);
        assert!(update.steps.iter().all(|step| step.action == Action::Keep), "{update}");
    }
}

#[test]
fn scripts_become_the_plans_that_are_written_down() {
    transcript("sql_plans.txt", |script| {
        sql::explain(&format!("{TABLES}{script}")).unwrap_or_else(|error| error.to_string())
    });
}

#[test]
fn what_is_wrong_is_said_at_its_place_with_what_would_be_accepted() {
    transcript("sql_errors.txt", |script| {
        let script = if script.starts_with("CREATE SOURCE") {
            script.to_owned()
        } else {
            format!("{TABLES}{script}")
        };
        match sql::plan(&script) {
            Ok(plan) => plan.explain(),
            Err(error) => error.to_string(),
        }
    });
}

#[test]
fn the_examples_of_the_reference_are_right() {
    let reference = concat!(
        include_str!("../../../../../docs/reference/streaming/sql.md"),
        include_str!("../../../../../docs/reference/streaming/sql-windows.md"),
        include_str!("../../../../../docs/reference/streaming/sql-groups.md"),
        include_str!("../../../../../docs/reference/streaming/sql-joins.md"),
        include_str!("../../../../../docs/reference/streaming/sql-expressions.md"),
        include_str!("../../../../../docs/reference/streaming/functions.md"),
    );
    #[cfg(feature = "models")]
    let reference = [
        reference,
        include_str!("../../../../../docs/reference/streaming/models.md"),
    ]
    .concat();
    let mut examples = reference
        .split("```sql\n")
        .skip(1)
        .map(|rest| rest.split("```").next().unwrap());
    let tables = examples.next().unwrap();
    let mut count = 0;
    for example in examples {
        sql::plan(&format!("{tables}{example}")).unwrap_or_else(|error| panic!("{error}"));
        count += 1;
    }
    assert!(count > 5, "{count} examples");
}

#[test]
fn what_people_bring_along_is_planned_as_it_is() {
    let page = include_str!("../../../../../docs/reference/streaming/from-others.md");
    let examples = page.split("```sql\n").skip(1);
    for example in examples.map(|rest| rest.split("```").next().unwrap()) {
        sql::plan(example).unwrap_or_else(|error| panic!("{error}"));
    }
}

#[test]
fn steps_keep_their_names_when_another_statement_comes_before_them() {
    let names = |script: &str| {
        let plan = sql::plan(&format!("{TABLES}{script}")).unwrap();
        plan.nodes.into_iter().map(|node| node.name).collect::<Vec<_>>()
    };
    let query = "INSERT INTO output SELECT auction, COUNT(*) FROM TUMBLE(bid, date_time, INTERVAL '1' MINUTE) GROUP BY auction, window_end;";
    let before = names(query);
    let after = names(&format!("{}{query}", query.replace("output", "more")));
    assert!(before.contains(&"output.window".to_owned()), "{before:?}");
    assert!(
        before.iter().all(|name| after.contains(name)),
        "{before:?} and {after:?}"
    );
}

#[test]
fn steps_that_wait_for_an_end_that_never_comes_are_told() {
    let endless = |options: &str| {
        let script = format!(
            "CREATE SOURCE clicks (page VARCHAR, at TIMESTAMP, WATERMARK FOR at AS at) WITH ({options});
             CREATE SINK out WITH (connector = 'blackhole');
             CREATE VIEW pages AS SELECT UPPER(page) AS page, at FROM clicks;
             INSERT INTO out SELECT page, COUNT(*) FROM pages GROUP BY page;
             INSERT INTO out SELECT DISTINCT page, 1 FROM pages;
             INSERT INTO out SELECT page, COUNT(*) FROM TUMBLE(pages, at, INTERVAL '1' HOUR) GROUP BY page, window_end;
             INSERT INTO out SELECT page, 1 FROM pages ORDER BY page LIMIT 3;"
        );
        let found = sql::plan_at_end(&script).unwrap().endless();
        found.into_iter().map(|step| step.to_string()).collect::<Vec<_>>()
    };
    let found = endless("connector = 'files', path = '/clicks'");
    assert_eq!(found.len(), 2, "{found:?}");
    assert!(found[0].starts_with(
        "out.group emits its rows only at the end of the input, but source clicks is unbounded; also group"
    ));
    assert!(found[1].starts_with("out.4.first emits"), "{found:?}");
    assert_eq!(
        endless("connector = 'files', path = '/clicks', bounded = TRUE"),
        Vec::<String>::new()
    );
    assert_eq!(endless("connector = 'generator', rows = 3"), Vec::<String>::new());
}

#[test]
fn windows_over_a_table_without_an_end_change_unless_the_job_was_there_before() {
    let script = |options: &str| {
        format!(
            "CREATE TABLE prices (item VARCHAR PRIMARY KEY, price INT, at TIMESTAMP, WATERMARK FOR at AS at)
             WITH (connector = 'files', path = '/prices'{options});
             CREATE VIEW high AS SELECT UPPER(item) AS item, at FROM prices WHERE price > 9;
             CREATE SINK out WITH (connector = 'files', path = '/counts') AS
             SELECT item, COUNT(*) FROM TUMBLE(high, at, INTERVAL '1' HOUR) GROUP BY item, window_end"
        )
    };
    let refused = sql::plan(&script("")).unwrap_err().to_string();
    assert!(
        refused.contains("over the unbounded source prices produces updates"),
        "{refused}"
    );
    assert!(refused.contains("windows over a table produce updates"), "{refused}");
    let before = sql::plan_accepted(&script("")).unwrap();
    assert!(before.nodes.iter().all(|node| node.name != "prices.latest"));
    assert!(sql::plan(&script(", bounded = TRUE")).is_ok());
}

#[test]
fn a_query_that_goes_on_may_be_a_source_with_dead_letters_as_it_is() {
    let script = "CREATE SOURCE s (n INT) WITH (connector = 'generator', rows = 3, dead_letter = 'bad');
        CREATE SINK bad WITH (connector = 'blackhole'); CREATE SINK copy WITH (connector = 'blackhole') AS SELECT * FROM s;
        SELECT * FROM s";
    let (plan, node) = sql::query(script).unwrap();
    assert_eq!(plan.nodes[node].name, "s");
    assert!(plan.nodes.iter().any(|node| node.name == "s.rejected"));
}

#[test]
#[ignore = "run by .ci/run engine"]
fn what_is_nested_without_end_is_refused() {
    let many = |text: &str| text.repeat(20_000);
    for (before, again, behind) in [
        ("SELECT ", "(", "1"),
        ("SELECT 1", " + 1", " FROM bid"),
        ("SELECT ", "NOT ", "TRUE FROM bid"),
        ("SELECT ", "- ", "1 FROM bid"),
        ("SELECT ", "CASE WHEN TRUE THEN ", "1 FROM bid"),
        ("SELECT ", "ABS(", "1 FROM bid"),
        ("SELECT * FROM bid", " UNION ALL SELECT a, b FROM bid", ""),
        ("", "SELECT * FROM (", "SELECT 1"),
        ("SELECT price", "::INT", " FROM bid"),
        ("SELECT price", " IS NULL", " FROM bid"),
        ("SELECT 1 FROM bid WHERE 1 IN (1", ", 1", ")"),
    ] {
        let script = format!("{TABLES}{before}{}{behind}", many(again));
        let error = sql::plan(&script).unwrap_err().to_string();
        assert!(error.len() < 2_000, "{error}");
    }
}

#[test]
fn views_of_views_do_not_grow_without_end() {
    let mut script = format!("{TABLES}CREATE VIEW v0 AS SELECT price AS x FROM bid;");
    for view in 1..60 {
        let _ = write!(script, "CREATE VIEW v{view} AS SELECT x + x AS x FROM v{};", view - 1);
    }
    script.push_str("INSERT INTO output SELECT x FROM v59");
    let plan = sql::plan(&script).unwrap().explain();
    assert!(plan.len() < 20_000, "{} bytes", plan.len());
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_script_that_expands_past_the_budget_is_refused() {
    let nested = |levels, wrap: &dyn Fn(String) -> String| (0..levels).fold("price".to_owned(), |inner, _| wrap(inner));
    let branches: String = (0..50).map(|n| format!(" WHEN {n} THEN {n}")).collect();
    let select = |expr: String| format!("INSERT INTO output SELECT {expr} AS x FROM bid");
    let list = |item: &str, count| vec![item; count].join(", ");
    let views = |first: &str, next: &str, last: &str| {
        let view = |n: usize| format!("CREATE VIEW v{n} AS SELECT {next} AS x FROM v{};", n - 1);
        let views: String = (1..60).map(view).collect();
        format!("CREATE VIEW v0 AS SELECT {first} AS x FROM bid; {views} INSERT INTO output {last}")
    };
    let folded = "REPEAT('x', 1000000)";
    for (script, limit) in [
        (
            select(nested(4, &|inner| format!("CASE {inner}{branches} END"))),
            "too complex",
        ),
        (
            select(nested(40, &|inner| format!("NULLIF({inner}, 1)"))),
            "too complex",
        ),
        (
            select(nested(22, &|inner| format!("CAST({inner} BETWEEN 1 AND 2 AS INT)"))),
            "too complex",
        ),
        (select(format!("url IN ({})", list(folded, 100))), "too complex"),
        (
            select(format!(
                "CASE url IN ({folded}, '') {} END",
                "WHEN TRUE THEN 1 ".repeat(100)
            )),
            "too complex",
        ),
        (
            select(format!("REGEXP_LIKE(url, '{}')", r"\w".repeat(100_000))),
            "too complex",
        ),
        (
            select(format!("ARRAY[{}]", list("REGEXP_LIKE(url, 'a{9000}')", 100))),
            "too complex",
        ),
        (select(format!("price IN ({})", list("1", 300_000))), "too complex"),
        (views("price", "ROW(x, x)", "SELECT x FROM v59"), "type is too large"),
        (select(list("1", 20_000)), "list is too long"),
        (
            select(format!("price IN (SELECT {})", list("1", 20_000))),
            "list is too long",
        ),
    ] {
        let script = format!("{TABLES}{script}");
        let error = sql::plan(&script).map(drop).expect_err(&script[TABLES.len()..][..80]);
        assert!(error.message.contains(limit), "{error}");
        assert!(error.line >= TABLES.lines().count(), "{error}");
    }
    // Predicate pushdown would double the condition in each view.
    let pushed = views("price", "x + x", "SELECT x FROM v59 WHERE x > 1");
    let plan = sql::plan(&format!("{TABLES}{pushed}")).unwrap_or_else(|error| panic!("{error}"));
    assert!(plan.explain().len() < 50_000);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn large_scripts_fit_the_budget_and_stored_ones_are_exempt() {
    let ids: Vec<String> = (0..20_000).map(|id| id.to_string()).collect();
    let columns: Vec<String> = (0..900).map(|n| format!("price * {n} + bidder AS c{n}")).collect();
    let views: String = (1..10)
        .map(|n| format!("CREATE VIEW v{n} AS SELECT * FROM v{};", n - 1))
        .collect();
    let script = format!(
        "{TABLES}CREATE VIEW v0 AS SELECT {} FROM bid WHERE auction IN ({}); {views} INSERT INTO output SELECT * FROM v9",
        columns.join(",\n        "),
        ids.join(", ")
    );
    sql::plan(&script).unwrap_or_else(|error| panic!("{error}"));
    let constants = vec!["REPEAT('x', 1000000)"; 50].join(", ");
    let stored = format!("{TABLES}INSERT INTO output SELECT url FROM bid WHERE url IN ({constants})");
    assert!(sql::plan(&stored).is_err());
    sql::plan_accepted(&stored).unwrap_or_else(|error| panic!("{error}"));
}

#[test]
fn qualify_is_planned_like_a_filter_around_the_query() {
    let steps = |query: String| {
        let plan = sql::plan(&format!("{TABLES}INSERT INTO output {query}")).unwrap_or_else(|error| panic!("{error}"));
        let steps = plan.nodes.into_iter().map(|node| (node.name, node.kind));
        steps.collect::<Vec<_>>()
    };
    let windows = "TUMBLE(bid, date_time, INTERVAL '1' MINUTE)";
    for (from, window, bound) in [
        ("bid", "PARTITION BY auction ORDER BY date_time DESC", "= 1"),
        ("bid", "PARTITION BY auction ORDER BY PROCTIME()", "= 1"),
        (windows, "PARTITION BY window_start, window_end ORDER BY price", "<= 3"),
    ] {
        let number = format!("ROW_NUMBER() OVER ({window})");
        let numbered = format!("SELECT auction, price, {number} AS n FROM {from}");
        let around = steps(format!("SELECT * FROM ({numbered}) WHERE n {bound}"));
        assert_eq!(steps(format!("{numbered} QUALIFY n {bound}")), around);
        assert_eq!(steps(format!("{numbered} QUALIFY {number} {bound}")), around);
    }
}

#[test]
fn a_clause_that_would_be_ignored_is_refused_unless_the_job_is_stored() {
    let over = "OVER (PARTITION BY auction ORDER BY date_time)";
    let unnest = "UNNEST(SPLIT(url, '/')) AS u(part)";
    for (query, refusal) in [
        (format!("SUM(price) IGNORE NULLS {over} FROM bid"), "IGNORE NULLS"),
        (format!("MAX(price) RESPECT NULLS {over} FROM bid"), "RESPECT NULLS"),
        ("MAX_BY(url, price ORDER BY bidder) FROM bid".to_owned(), "ORDER BY"),
        (
            "ARRAY_AGG(DISTINCT url ORDER BY price) FROM bid".to_owned(),
            "only use the aggregated value",
        ),
        ("COUNT(*) FROM bid GROUP BY 2".to_owned(), "is not in the select list"),
        (
            "SUM(price) OVER (ORDER BY PROCTIME() DESC) FROM bid".to_owned(),
            "cannot be combined with DESC",
        ),
        (format!("LAG(price) FILTER (WHERE price > 1) {over} FROM bid"), "FILTER"),
        (format!("RANK(price) {over} FROM bid"), "arguments"),
        ("UPPER(url) FILTER (WHERE price > 1) FROM bid".to_owned(), "FILTER"),
        ("UPPER(DISTINCT url) FROM bid".to_owned(), "DISTINCT"),
        (
            "FIRST_VALUE(url) WITHIN GROUP (ORDER BY price) FROM bid".to_owned(),
            "WITHIN GROUP",
        ),
        (
            format!("part FROM bid LEFT JOIN {unnest} ON part <> 'a'"),
            "UNNEST only supports",
        ),
        (
            format!("part FROM bid FULL JOIN {unnest} ON TRUE"),
            "UNNEST only supports",
        ),
        (
            format!("part FROM bid JOIN {unnest} USING (url)"),
            "UNNEST only supports",
        ),
    ] {
        let script = format!("{TABLES}INSERT INTO output SELECT {query}");
        let error = sql::plan(&script).map(drop).expect_err(&query);
        assert!(error.message.contains(refusal), "{error}");
        sql::plan_accepted(&script).unwrap_or_else(|error| panic!("{error}"));
    }
}

/// The tokens that the fuzzer inserts.
const WORDS: &[&str] = &[
    "SELECT",
    "FROM",
    "WHERE",
    "GROUP BY",
    "HAVING",
    "ORDER BY",
    "LIMIT",
    "UNION ALL",
    "JOIN",
    "LEFT JOIN",
    "ON",
    "USING",
    "AS",
    "WITH",
    "INSERT INTO",
    "output",
    "CREATE SOURCE",
    "CREATE VIEW",
    "CREATE SINK",
    "EXPLAIN",
    "DISTINCT",
    "AND",
    "OR",
    "NOT",
    "IN",
    "IS NULL",
    "BETWEEN",
    "LIKE",
    "CASE",
    "WHEN",
    "THEN",
    "ELSE",
    "END",
    "CAST",
    "INTERVAL",
    "'10'",
    "SECOND",
    "MONTH",
    "TUMBLE",
    "HOP",
    "SESSION",
    "TABLE",
    "DESCRIPTOR",
    "OVER",
    "PARTITION BY",
    "ROW_NUMBER()",
    "COUNT(*)",
    "MAX(price)",
    "FILTER",
    "WATERMARK FOR",
    "PRIMARY KEY",
    "bid",
    "auction",
    "price",
    "date_time",
    "window_start",
    "window_end",
    "id",
    "x",
    "1",
    "0",
    "-1",
    "9223372036854775807",
    "0.5",
    "1e999",
    "'a'",
    "'%'",
    "NULL",
    "TRUE",
    "(",
    ")",
    "(",
    ")",
    ",",
    ";",
    ".",
    "*",
    "+",
    "-",
    "/",
    "%",
    "=",
    "<",
    ">=",
    "||",
    "::",
    "[",
    "]",
    "'",
    "\"",
    "--",
    "/*",
    "ä",
    "\0",
    "=>",
    "FOR SYSTEM_TIME AS OF",
    "EXTRACT(HOUR FROM date_time)",
    "FLOOR(date_time TO HOUR)",
    "BIGINT",
    "DECIMAL(38, 38)",
];

/// Valid queries for the fuzzer to mutate.
fn queries() -> Vec<String> {
    let text = include_str!("sql_plans.txt");
    text.split("\n====\n")
        .filter_map(|section| Some(section.split_once("\n----\n")?.0.to_owned()))
        .collect()
}

/// A valid query with some tokens mutated, or random tokens.
fn altered(seed: u64) -> String {
    let mut seed = seed;
    let mut roll = |sides: usize| {
        seed = mix(seed.wrapping_add(0x9e37_79b9_7f4a_7c15));
        (seed % sides.max(1) as u64) as usize
    };
    let queries = queries();
    let mut words: Vec<&str> = match roll(8) {
        0 => (0..roll(30)).map(|_| WORDS[roll(WORDS.len())]).collect(),
        _ => queries[roll(queries.len())].split(' ').collect(),
    };
    for _ in 0..roll(5) {
        let place = roll(words.len() + 1);
        match roll(3) {
            0 if place < words.len() => drop(words.remove(place)),
            1 if place < words.len() => words[place] = WORDS[roll(WORDS.len())],
            _ => words.insert(place, WORDS[roll(WORDS.len())]),
        }
    }
    format!("{TABLES}{}", words.join(" "))
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn any_bytes_are_a_script_or_refused(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = sql::plan(&String::from_utf8_lossy(&bytes));
    }

    #[test]
    #[ignore = "run by .ci/run engine"]
    fn any_words_are_a_script_or_refused(seed: u64) {
        for script in (0..10).map(|more| altered(seed.wrapping_add(more))) {
            if let Ok(plan) = sql::plan(&script) {
                // Every plan can be lowered.
                prop_assert!(plan.graph().is_ok(), "{}", script);
            }
        }
    }
}

#[test]
#[ignore = "run by .ci/run long"]
fn what_is_planned_runs_to_its_end() {
    let first = std::env::var("FIRST_SEED").map_or(0, |seed| seed.parse().unwrap());
    let mut jobs = 0;
    for seed in first..first + 20_000 {
        let script = altered(seed);
        let Ok(plan) = sql::plan(&script) else { continue };
        let (tell, told) = mpsc::channel();
        thread::spawn(move || {
            let outcome = Local::new("altered", 1).run(move || plan.graph().unwrap(), &Handle::default());
            let _ = tell.send(outcome.map_err(|error| error.to_string()));
        });
        let outcome = told.recv_timeout(Duration::from_secs(30));
        assert_eq!(
            outcome,
            Ok(Ok(Outcome::Finished)),
            "seed {seed}: {}",
            &script[TABLES.len()..]
        );
        jobs += 1;
    }
    assert!(jobs > 1_000, "{jobs} jobs");
}

/// An upgrade must not fail a running job.
#[test]
fn a_script_that_was_accepted_before_is_planned_though_it_would_be_refused_today() {
    let script = |query: &str| {
        format!(
            "CREATE SOURCE orders (id BIGINT, name VARCHAR, ts TIMESTAMP, WATERMARK FOR ts AS ts) WITH (connector = 'files', path = '/in/o', format = 'json');
             CREATE TABLE customers (id BIGINT, city VARCHAR, PRIMARY KEY (id)) WITH (connector = 'files', path = '/in/c', format = 'json');
             CREATE SINK sink WITH (connector = 'blackhole') AS {query};"
        )
    };
    for query in [
        "SELECT id / (1 / 0) AS none FROM orders",
        "SELECT REGEXP_REPLACE(name, '(a)', '$2') AS name FROM orders",
        "SELECT o.id, c.city FROM orders AS o LEFT JOIN customers FOR SYSTEM_TIME AS OF o.ts AS c ON o.id = c.id",
    ] {
        let script = script(query);
        assert!(sql::plan(&script).is_err(), "{query}");
        let plan = sql::plan_accepted(&script);
        assert!(plan.is_ok(), "{query}: {:?}", plan.err().map(|error| error.to_string()));
    }
}

/// An expression that contains NaN does not equal itself.
#[test]
fn an_over_call_can_be_partitioned_by_an_expression_with_nan() {
    let query = "SELECT SUM(price) OVER (PARTITION BY price + CAST('NaN' AS DOUBLE)) AS total FROM bid";
    let plan = sql::plan(&format!("{TABLES} INSERT INTO output {query};")).unwrap();
    assert_eq!(plan.explain().matches(": over SUM(price)").count(), 1);
}
