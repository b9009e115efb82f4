//! Tests of scalar functions on batches, without a running job.

#[cfg(feature = "postgres")]
mod postgres;
mod time_zones;

use std::sync::Arc;

use arrow_array::cast::AsArray;
use arrow_array::{Array, ArrayRef, BooleanArray, RecordBatch, RecordBatchOptions, StringArray};
use proffer_stream_engine::batch::Schema;
use proffer_stream_engine::expr::{Expr, Value};
use proffer_stream_engine::plan::Kind;
use proffer_stream_engine::sql;
use proptest::prelude::*;

/// Evaluates a query without state over the source `t`, which has these declarations and columns.
fn evaluate(declarations: &str, columns: &[(&str, ArrayRef)], query: &str) -> Result<RecordBatch, String> {
    let plan = sql::plan(&format!(
        "CREATE SOURCE t ({declarations}) WITH (connector = 'files', path = '/in', bounded = TRUE);
         CREATE SINK o WITH (connector = 'blackhole') AS {query}"
    ));
    let plan = plan.map_err(|error| error.message)?;
    let options = RecordBatchOptions::new().with_row_count(Some(columns[0].1.len()));
    let mut batch = RecordBatch::try_from_iter(columns.iter().cloned()).unwrap();
    for node in &plan.nodes {
        let column = |name: &str| Arc::clone(batch.column_by_name(name).unwrap());
        let columns = match &node.kind {
            Kind::Source(_) => node.schema.fields().iter().map(|field| column(field.name())).collect(),
            Kind::Project(exprs) => exprs.iter().map(|expr| expr.try_evaluate(&batch).unwrap()).collect(),
            _ => continue,
        };
        batch = RecordBatch::try_new_with_options(Arc::clone(&node.schema), columns, &options).unwrap();
    }
    Ok(batch)
}

/// Evaluates an expression over the VARCHAR columns `a` and `b`, and returns its text or the planner's error.
fn text_of(expression: &str, a: &str, b: &str) -> Result<String, String> {
    let column = |text: &str| Arc::new(StringArray::from(vec![text])) as ArrayRef;
    let query = format!("SELECT COALESCE(CAST(({expression}) AS VARCHAR), 'NULL') AS r FROM t");
    let batch = evaluate("a VARCHAR, b VARCHAR", &[("a", column(a)), ("b", column(b))], &query)?;
    Ok(batch.column(0).as_string::<i32>().value(0).to_owned())
}

#[test]
fn edge_values_have_results() {
    let difference = "CAST(b AS TIMESTAMP) - CAST(a AS TIMESTAMP)";
    let parts = ["EPOCH", "EPOCH_MS", "DAY", "HOUR", "MINUTE", "SECOND", "MILLISECOND"];
    let parts = parts
        .map(|part| format!("EXTRACT({part} FROM {difference})"))
        .join(", ");
    let parts = format!("ARRAY[{parts}]");
    let (earlier, later) = ("2024-01-01T10:00", "2024-01-03 13:04:05.6");
    let json = r#"{"o": {"x": [1, 2]}}"#;
    let vienna = "CAST(a AS TIMESTAMP) AT TIME ZONE 'Europe/Vienna'";
    for (expression, a, b, expected) in [
        (parts.as_str(), earlier, later, "[183845,183845600,2,3,4,5,600]"),
        (parts.as_str(), later, earlier, "[-183845,-183845600,-2,-3,-4,-5,-600]"),
        ("a ->> 'o'", json, "", r#"{"x": [1, 2]}"#),
        ("a['o'] ->> 'x'", json, "", "[1, 2]"),
        ("LEFT(a, -2) || RIGHT(a, -2)", "hello", "", "helllo"),
        ("LEFT(a, CAST(b AS BIGINT))", "hello", "-9223372036854775808", ""),
        (
            "SUBSTRING(a, CAST(b AS BIGINT))",
            "hello",
            "-9223372036854775808",
            "hello",
        ),
        ("REPEAT(a, CAST(b AS BIGINT))", "", "9223372036854775807", ""),
        (
            "CAST(ARRAY[a] AS ARRAY<TIMESTAMP>)[1]",
            earlier,
            "",
            "2024-01-01 10:00:00.000",
        ),
        (
            "CAST(a AS DATE) + CAST(b AS INT)",
            "1970-01-01",
            "2147483647",
            "+5881580-07-11",
        ),
        (vienna, "9999-12-31 23:59:59.999", "", "10000-01-01 00:59:59.999"),
        (vienna, "+200000-07-01 00:00", "", "200000-07-01 02:00:00.000"),
        ("a LIKE b ESCAPE '!'", "a", "a!", "NULL"),
        ("a LIKE NULL", "a", "", "NULL"),
    ] {
        assert_eq!(text_of(expression, a, b).unwrap(), expected, "{expression} of {a}, {b}");
    }
    let error = text_of(&format!("EXTRACT(MONTH FROM {difference})"), "", "").unwrap_err();
    assert!(error.ends_with("use TIMESTAMPDIFF(MONTH, earlier, later)"), "{error}");
    let remedy = "TIMESTAMPDIFF(MONTH, CAST(a AS TIMESTAMP), CAST(b AS TIMESTAMP))";
    assert_eq!(text_of(remedy, earlier, "2024-03-02").unwrap(), "2");
}

#[test]
fn a_pattern_from_a_column_has_a_bounded_cost() {
    let text = "a".repeat(100_000);
    let many_wildcards = "%a".repeat(5_000) + "b";
    assert_eq!(text_of("a LIKE b", &text, &many_wildcards).unwrap(), "false");
    let long_run = format!("%{}b%", "a".repeat(5_000));
    assert_eq!(text_of("a LIKE b", &text, &long_run).unwrap(), "NULL");
}

#[test]
fn patterns_with_different_escape_characters_are_different_expressions() {
    let schema = Schema::new(vec![proffer_stream_engine::batch::Field::new(
        "a",
        arrow_schema::DataType::Utf8,
        true,
    )]);
    let pattern = Expr::literal(Value::Text("!%".to_owned()));
    let like = |escape| Expr::column(&schema, 0).like(&pattern, escape, false).unwrap();
    assert_ne!(like(None), like(Some('!')));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    #[ignore = "run by .ci/run engine"]
    fn a_pattern_from_a_column_matches_like_a_constant(
        texts in prop::collection::vec("[aAσςΣßẞıİiſs%!\n]{0,4}", 200),
        pattern in "([aσΣßıİIS_\n]|%|%|![%_!a]){0,4}",
        ignore_case: bool,
    ) {
        let patterns: ArrayRef = Arc::new(StringArray::from(vec![pattern.as_str(); texts.len()]));
        let batch = RecordBatch::try_from_iter([("a", Arc::new(StringArray::from(texts)) as ArrayRef), ("b", patterns)])?;
        let matches = |pattern: Expr| -> BooleanArray {
            let like = Expr::column(batch.schema_ref(), 0).like(&pattern, Some('!'), ignore_case).unwrap();
            like.try_evaluate(&batch).unwrap().as_boolean().clone()
        };
        prop_assert_eq!(matches(Expr::column(batch.schema_ref(), 1)), matches(Expr::literal(Value::Text(pattern))));
    }
}
