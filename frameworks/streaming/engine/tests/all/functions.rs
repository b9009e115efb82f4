//! Tests of CREATE FUNCTION and of functions that a program registers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_stream_engine::arrow_array::cast::AsArray;
use proffer_stream_engine::arrow_array::types::Int64Type;
use proffer_stream_engine::arrow_array::{ArrayRef, Int32Array, Int64Array};
use proffer_stream_engine::batch::DataType;
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::sql::{self, FunctionError, PlanVersion, ScalarFunction};
use proptest::prelude::*;

use crate::memory::Memory;
use crate::sql_run::graph;

const NUMBERS: &str = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 4);";

/// Runs a script with the sink `o`, and calls `poll` until it ends. Returns the sorted rows, or the job's error.
pub(crate) fn try_rows(
    script: &str,
    workers: usize,
    store: Option<&Path>,
    poll: impl Fn(&Handle),
) -> Result<Vec<String>, String> {
    let plan = sql::plan(script).unwrap_or_else(|error| panic!("{error}"));
    let (memory, handle) = (Memory::default(), Handle::default());
    let memories = BTreeMap::from([("o".to_owned(), memory.clone())]);
    let mut local = Local::new("functions", workers);
    local.settings.epoch = Duration::from_millis(20);
    local.store = store.map(Path::to_owned);
    let job = {
        let handle = handle.clone();
        thread::spawn(move || local.run(move || graph(&plan, &memories), &handle))
    };
    let deadline = Instant::now() + Duration::from_secs(120);
    while !job.is_finished() {
        assert!(Instant::now() < deadline, "timed out: {:?}", handle.metrics());
        poll(&handle);
        thread::park_timeout(Duration::from_millis(2));
    }
    job.join().unwrap().map_err(|error| error.to_string())?;
    Ok(memory.rows())
}

/// Returns the planner's error message for an invalid script.
pub(crate) fn refusal(script: &str) -> String {
    match sql::plan(script) {
        Ok(plan) => panic!("{script} was accepted:\n{}", plan.explain()),
        Err(error) => error.message,
    }
}

fn script(functions: &str, query: &str) -> String {
    format!("{NUMBERS} {functions} CREATE SINK o WITH (connector = 'blackhole') AS {query}")
}

fn rows(functions: &str, query: &str) -> Vec<String> {
    try_rows(&script(functions, query), 2, None, |_| ()).unwrap()
}

fn unary(name: &str, body: fn(&Int64Array) -> Result<ArrayRef, FunctionError>) -> ScalarFunction {
    let body = move |arguments: &[ArrayRef], _| body(arguments[0].as_primitive());
    ScalarFunction::new(name, [DataType::Int64], DataType::Int64, body)
}

fn squares(numbers: &Int64Array) -> Result<ArrayRef, FunctionError> {
    Ok(Arc::new(numbers.unary::<_, Int64Type>(|number| number * number)))
}

#[test]
fn a_function_computes_with_the_types_of_its_parameters() {
    let functions = "
        CREATE FUNCTION half(x DOUBLE) RETURNS DOUBLE RETURN x / 2;
        CREATE FUNCTION minus(n BIGINT, m BIGINT) AS (n - m);
        CREATE OR REPLACE FUNCTION label(n BIGINT) RETURNS VARCHAR LANGUAGE SQL
        RETURN CASE WHEN n IS NULL THEN 'none' WHEN half(n) > 1 THEN 'large' ELSE 'small' END;
        CREATE FUNCTION answer() RETURNS DOUBLE RETURN 42;";
    let query = "SELECT n, HALF(n) AS a, minus(10, n) AS b, label(NULLIF(n, 1)) AS c, answer() AS d FROM s";
    assert_eq!(
        rows(functions, query),
        [
            "0 0.0 10 small 42.0",
            "1 0.5 9 none 42.0",
            "2 1.0 8 small 42.0",
            "3 1.5 7 large 42.0"
        ]
    );
}

#[test]
fn a_function_can_be_called_in_every_clause() {
    let odd = "CREATE FUNCTION odd(n BIGINT) RETURNS BIGINT RETURN n % 2;";
    for (query, expected) in [
        (
            "SELECT odd(n) AS k, odd(SUM(n) + MAX(odd(n))) AS v FROM s GROUP BY odd(n)",
            &["0 0", "1 1"][..],
        ),
        (
            "SELECT a.n, b.n AS m FROM s AS a JOIN s AS b ON a.n = odd(b.n) WHERE odd(a.n) = 1",
            &["1 1", "1 3"],
        ),
        (
            "SELECT n FROM s WHERE EXISTS (SELECT 1 FROM s AS t WHERE odd(t.n) = s.n)",
            &["0", "1"],
        ),
        ("SELECT v FROM (VALUES (odd(7))) AS t (v)", &["1"]),
    ] {
        assert_eq!(rows(odd, query), expected, "{query}");
    }
}

#[test]
fn an_argument_has_one_value_and_each_call_has_its_own_random_values() {
    let functions = "
        CREATE FUNCTION same(x VARCHAR) RETURN x = x;
        CREATE FUNCTION token() RETURN UUID();
        CREATE FUNCTION tokens() RETURN token() || ' ' || token();";
    let rows = rows(
        functions,
        "SELECT tokens() AS a, tokens() AS b, same(UUID()) AS c FROM s WHERE same(token())",
    );
    let values: BTreeSet<&str> = rows.iter().flat_map(|row| row.split(' ')).collect();
    assert_eq!(values.len(), 4 * 4 + 1, "{rows:?}");
    assert!(values.contains("true"), "{rows:?}");
}

#[test]
fn an_invalid_function_or_call_is_refused() {
    for (functions, expected) in [
        ("f(x INT) RETURN f(x)", "F cannot call itself"),
        (
            "f(x INT) RETURN g(x); CREATE FUNCTION g(x INT) RETURN f(x)",
            "unknown function G",
        ),
        ("f(x INT) RETURN n", "unknown column `n`; available: x"),
        ("f(x INT, X INT) RETURN 1", "parameter `X` is declared more than once"),
        (
            "f() RETURN 1; CREATE FUNCTION F() RETURN 2",
            "function `F` is declared more than once",
        ),
        (
            "f(x DOUBLE) RETURNS INT RETURN x",
            "returns INT, but its body has type DOUBLE",
        ),
        ("f(x INT) RETURN NULL", "cannot return type NULL"),
        ("f(x INT) RETURN SUM(x)", "SUM"),
        ("f(x INT) RETURN (SELECT 1)", "subquer"),
        ("f(x INT) RETURN TUMBLE_START(x)", "cannot use window bounds"),
        ("f(x INT) RETURNS VARCHAR AS 'SELECT x'", "an expression without quotes"),
        ("f AS 'com.example.F'", "expected parameters"),
        ("lower(x INT) RETURN x", "LOWER is a built-in function"),
        ("max(x INT) RETURN x", "MAX is a built-in function"),
        ("predict(x INT) RETURN x", "PREDICT is a built-in function"),
        ("f(x INT) RETURN x", "F expects INT here, found BIGINT; use CAST"),
        ("f() RETURN 1", "wrong number of arguments for F: expected 0, found 1"),
    ] {
        let error = refusal(&script(
            &format!("CREATE FUNCTION {functions};"),
            "SELECT f(n) AS v FROM s",
        ));
        assert!(error.contains(expected), "{functions}: {error}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn functions_that_double_at_each_level_are_refused() {
    let chain = |first: &str, body: &str, levels: usize| {
        let level = |level: usize| {
            let body = body.replace('g', &format!("f{}", level - 1));
            format!("CREATE FUNCTION f{level}(x BIGINT) RETURN {body};")
        };
        format!("CREATE FUNCTION f0(x BIGINT) RETURN {first};") + &(1..=levels).map(level).collect::<String>()
    };
    for (first, body) in [("x + 1", "g(x) + g(x)"), ("x + 1", "g(g(x))"), ("x * x", "g(g(x))")] {
        let error = refusal(&script(&chain(first, body, 60), "SELECT n FROM s"));
        assert!(error.contains("too large when inlined"), "{error}");
    }
    // Each of these calls is within the limit, but together they exceed the budget of the script.
    let calls: Vec<String> = (0..500)
        .map(|number| format!("f11(n + {number}) AS c{number}"))
        .collect();
    let error = refusal(&script(
        &chain("x", "g(x) + g(x)", 11),
        &format!("SELECT {} FROM s", calls.join(", ")),
    ));
    assert!(error.contains("script is too complex"), "{error}");
    let deepest = chain("x + 1", "g(x) + 1", 248);
    assert_eq!(
        rows(&deepest, "SELECT f248(n) AS v FROM s"),
        ["249", "250", "251", "252"]
    );
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_damaged_declaration_is_planned_or_refused_at_a_position(edits in prop::collection::vec((0..99_usize, 0..99_usize), 1..4)) {
        let mut words: Vec<&str> = "CREATE MODEL m ( x DOUBLE , y INT ) RETURNS ARRAY < DOUBLE > WITH ( path = 'm' ) ; \
             CREATE FUNCTION f ( x BIGINT ) RETURNS DOUBLE RETURN PREDICT ( m , x , 1 ) [ 1 ] ;"
            .split(' ')
            .collect();
        for (target, source) in edits {
            let target = target % words.len();
            words[target] = words.get(source).copied().unwrap_or_default();
        }
        if let Err(error) = sql::plan(&script(&format!("\n{}", words.join(" ")), "SELECT f(n) AS v FROM s")) {
            prop_assert_eq!(error.line, 2, "{}", error);
        }
    }
}

#[test]
fn a_registered_function_gets_whole_columns_with_their_nulls() {
    sql::register_function(unary("square", squares)).unwrap();
    let seven =
        |_: &[ArrayRef], rows| -> Result<ArrayRef, FunctionError> { Ok(Arc::new(Int32Array::from(vec![7; rows]))) };
    sql::register_function(ScalarFunction::new("seven", [], DataType::Int32, seven)).unwrap();
    let query = "SELECT n, SQUARE(NULLIF(n, 2)) AS a, square(seven()) AS b, cube_of(n) AS c FROM s WHERE square(n) > 0";
    let cube = "CREATE FUNCTION cube_of(x BIGINT) RETURN x * square(x);";
    assert_eq!(rows(cube, query), ["1 1 49 1", "2 NULL 49 8", "3 9 49 27"]);
    assert_eq!(rows("", "SELECT v FROM (VALUES (square(3))) AS t (v)"), ["9"]);
    let own = "CREATE FUNCTION square(x BIGINT) RETURN -x;";
    assert_eq!(rows(own, "SELECT square(n) AS v FROM s WHERE n = 3"), ["-3"]);
}

#[test]
fn an_error_a_panic_or_a_wrong_result_fails_the_job() {
    for (function, expected) in [
        (unary("fails", |_| Err("no licence".into())), "no licence"),
        (unary("panics", |_| panic!("a bug")), "panicked: a bug"),
        (
            unary("short", |numbers| Ok(Arc::new(numbers.slice(0, 0)))),
            "wrong result length: found 0 values, expected",
        ),
        (
            unary("narrow", |numbers| Ok(Arc::new(Int32Array::new_null(numbers.len())))),
            "wrong result type: expected Int64, found Int32",
        ),
    ] {
        let callee = function.to_string();
        let name = callee.split('`').nth(1).unwrap();
        sql::register_function(function.deterministic()).unwrap();
        for query in [
            format!("SELECT COALESCE({name}(1), 0) AS v FROM s"),
            format!("SELECT n FROM s WHERE {name}(n) > 0"),
            format!("SELECT a.n FROM s AS a JOIN s AS b ON a.n = b.n AND {name}(a.n + b.n) > 0"),
        ] {
            let error = try_rows(&script("", &query), 1, None, |_| ()).unwrap_err();
            assert!(error.contains(&format!("{callee}: {expected}")), "{query}: {error}");
        }
    }
}

#[test]
fn a_pattern_can_call_functions_and_fails_with_them() {
    sql::register_function(unary("pattern_square", squares)).unwrap();
    sql::register_function(unary("pattern_fails", |_| Err("no licence".into()))).unwrap();
    let matches = |define: &str, measure: &str| {
        let declarations = format!(
            "CREATE SOURCE t (n BIGINT, at AS TO_TIMESTAMP_LTZ(n, 0), WATERMARK FOR at AS at - INTERVAL '1' MINUTE)
             WITH (connector = 'generator', kind = 'sequence', rows = 4);
             CREATE FUNCTION f(x BIGINT) RETURN pattern_{define}(x);"
        );
        let query = format!(
            "SELECT v FROM t MATCH_RECOGNIZE (ORDER BY at MEASURES pattern_{measure}(B.n) AS v
             PATTERN (A B) WITHIN INTERVAL '1' MINUTE DEFINE B AS f(B.n) - f(A.n) = 5) AS m"
        );
        try_rows(&script(&declarations, &query), 1, None, |_| ())
    };
    assert_eq!(matches("square", "square").unwrap(), ["9"]);
    assert!(matches("fails", "square").unwrap_err().contains("no licence"));
    assert!(matches("square", "fails").unwrap_err().contains("no licence"));
}

#[test]
fn only_a_deterministic_function_can_be_applied_to_a_changelog() {
    sql::register_function(unary("unsure", squares)).unwrap();
    sql::register_function(unary("sure", squares).deterministic()).unwrap();
    let counts = |name: &str| script("", &format!("SELECT {name}(COUNT(*)) AS v FROM s")).replace(", rows = 4", "");
    assert!(sql::plan(&counts("sure")).is_ok());
    let error = refusal(&counts("unsure"));
    assert!(error.contains("`unsure` is not registered as deterministic"), "{error}");
}

#[test]
fn a_script_with_functions_is_planned_again_for_state_of_an_older_version() {
    sql::register_function(unary("replanned", squares)).unwrap();
    let plan = sql::plan(&script(
        "CREATE FUNCTION f(x BIGINT) RETURN replanned(x);",
        "SELECT f(n) AS v FROM s",
    ))
    .unwrap();
    let (graph, version) = sql::with_version(Some(PlanVersion::V1), || plan.graph()).unwrap();
    assert!(graph.is_ok());
    assert_eq!(version, PlanVersion::V1);
}

#[test]
fn an_invalid_registration_is_refused() {
    sql::register_function(unary("taken", squares)).unwrap();
    let unsigned = ScalarFunction::new("unsigned", [DataType::UInt8], DataType::Int64, |_, _| {
        Err("unused".into())
    });
    for (function, expected) in [
        (unary("TAKEN", squares), "is already registered"),
        (unary("abs", squares), "ABS is a built-in function"),
        (unary("a b", squares), "invalid function name"),
        (unsigned, "UInt8, which represents no SQL type"),
    ] {
        let error = sql::register_function(function).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}
