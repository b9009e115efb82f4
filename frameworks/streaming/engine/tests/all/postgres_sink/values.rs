//! Tests of types, names and values.

use std::fs;

use proffer_units::random::splitmix;

use super::{Job, run};
use proffer_test_postgres::Postgres;

/// A SQL type, a JSON value of it, a PostgreSQL type, and the value as PostgreSQL prints it.
const VALUES: &[[&str; 4]] = &[
    ["BOOLEAN", "true", "boolean", "t"],
    ["INT", "-2147483648", "integer", "-2147483648"],
    ["INT", "7", "smallint", "7"],
    ["INT", "7", "positive", "7"],
    ["INT", "7", "text", "7"],
    ["BIGINT", "9223372036854775807", "bigint", "9223372036854775807"],
    ["BIGINT", "12", "numeric(4, 1)", "12.0"],
    ["DOUBLE", "0.1", "double precision", "0.1"],
    ["DOUBLE", r#""NaN""#, "real", "NaN"],
    ["DOUBLE", "2.345", "numeric(5, 1)", "2.3"],
    ["DECIMAL(12, 2)", "-0.05", "numeric", "-0.05"],
    ["DECIMAL(12, 2)", "0", "numeric", "0.00"],
    ["VARCHAR", r#""a\\N\t'é😀""#, "text", "a\\N\t'é😀"],
    ["VARCHAR", r#""ab""#, "varchar(2)", "ab"],
    ["VARCHAR", r#""ab""#, "char(3)", "ab "],
    ["VARCHAR", r#""happy""#, "mood", "happy"],
    [
        "VARCHAR",
        r#""A0EEBC999C0B4EF8BB6D6BB9BD380A11""#,
        "uuid",
        "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11",
    ],
    ["VARCHAR", r#""192.0.2.0/24""#, "inet", "192.0.2.0/24"],
    ["VARCHAR", r#""90 minutes""#, "interval", "01:30:00"],
    ["VARCHAR", r#""[1,3]""#, "int4range", "[1,4)"],
    ["MAP<VARCHAR, INT>", r#"{"a":1}"#, "jsonb", r#"{"a": 1}"#],
    ["BYTES", r#""AP8=""#, "bytea", r"\x00ff"],
    [
        "TIMESTAMP",
        r#""1969-12-31T23:59:59.999Z""#,
        "timestamptz",
        "1969-12-31 23:59:59.999+00",
    ],
    [
        "TIMESTAMP",
        r#""2026-07-01T12:00:00Z""#,
        "timestamp",
        "2026-07-01 12:00:00",
    ],
    ["DATE", r#""0001-01-01""#, "date", "0001-01-01"],
    ["TIME", r#""23:59:59.000001""#, "time", "23:59:59.000001"],
    ["ARRAY<INT>", "[1,null,3]", "bigint[]", "{1,NULL,3}"],
    ["ARRAY<INT>", "[]", "integer[]", "{}"],
    ["ARRAY<INT>", "[1,2]", "jsonb", "[1, 2]"],
    ["ARRAY<VARCHAR>", r#"["sad"]"#, "mood[]", "{sad}"],
    ["ARRAY<VARCHAR>", r#"["a,b",""]"#, "varchar(3)[]", r#"{"a,b",""}"#],
    ["ARRAY<DATE>", r#"["2000-02-29"]"#, "date[]", "{2000-02-29}"],
    ["ARRAY<ARRAY<INT>>", "[[1],[2,3]]", "json", "[[1],[2,3]]"],
    [
        "ROW<a INT, b VARCHAR>",
        r#"{"a":1,"b":"\\u0000"}"#,
        "jsonb",
        r#"{"a": 1, "b": "\\u0000"}"#,
    ],
];

/// A script that writes these JSON lines, with these columns, to a sink with these options.
fn script(directory: &tempfile::TempDir, lines: &str, columns: &str, options: &str) -> String {
    let path = directory.path().join("rows.json");
    fs::write(&path, lines).unwrap();
    format!(
        "CREATE SOURCE input ({columns}) WITH (connector = 'files', path = '{}', format = 'json', bounded = true);
         CREATE SINK out WITH ({options}) AS SELECT * FROM input",
        path.display()
    )
}

#[test]
#[ignore = "run by .ci/run databases"]
fn every_type_is_written_to_the_usual_columns() {
    let Some(postgres) = Postgres::start() else { return };
    let list = |field: usize, format: &dyn Fn(usize, &str) -> String| {
        let items: Vec<String> = VALUES
            .iter()
            .enumerate()
            .map(|(index, value)| format(index, value[field]))
            .collect();
        items.join(", ")
    };
    let definition = |index, kind: &str| format!("c{index} {kind}");
    postgres.run(&format!(
        "CREATE TYPE mood AS ENUM ('sad', 'happy'); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
         CREATE TABLE everything (id int GENERATED ALWAYS AS IDENTITY PRIMARY KEY, {}, other int DEFAULT 5);
         ALTER ROLE postgres SET timezone = 'Asia/Tokyo'",
        list(2, &definition)
    ));
    let members = list(1, &|index, json| format!(r#""c{index}": {json}"#));
    let lines = format!("{{\"id\": 1, {members}}}\n{{\"id\": 2}}\n");
    let options = format!("{}, 'table' = 'everything', key = 'id'", postgres.options());
    let directory = tempfile::tempdir().unwrap();
    run(&script(
        &directory,
        &lines,
        &format!("id INT, {}", list(0, &definition)),
        &options,
    ));
    let expected: Vec<&str> = VALUES.iter().map(|value| value[3]).collect();
    assert_eq!(
        postgres.run("SET timezone = 'UTC'; TABLE everything ORDER BY id"),
        format!("1|{}|5\n2{}|5\n", expected.join("|"), "|".repeat(expected.len()))
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn decimals_of_all_scales_equal_their_text() {
    let Some(postgres) = Postgres::start() else { return };
    let scales = [0, 1, 2, 3, 4, 5, 18, 37, 38];
    let list = |item: &dyn Fn(usize) -> String| scales.map(item).join(", ");
    let line = |row: u64| {
        let digit = |index| char::from(b'0' + (splitmix(row * 38 + index) % 14).saturating_sub(4) as u8);
        let digits = format!("{:0>38}", (0..row % 39).map(digit).collect::<String>());
        let member = |scale: usize| {
            let (sign, (whole, fraction)) = (["", "-"][row as usize % 2], digits.split_at(38 - scale));
            format!(r#""d{scale}": "{sign}0{whole}.{fraction}0", "t{scale}": "{sign}0{whole}.{fraction}0""#)
        };
        format!("{{{}}}\n", list(&member))
    };
    postgres.run(&format!(
        "CREATE TABLE numbers ({})",
        list(&|scale| format!("d{scale} numeric, t{scale} numeric"))
    ));
    let columns = list(&|scale| format!("d{scale} DECIMAL(38, {scale}), t{scale} VARCHAR"));
    let (directory, lines) = (tempfile::tempdir().unwrap(), (0..390).map(line).collect::<String>());
    run(&script(
        &directory,
        &lines,
        &columns,
        &format!("{}, 'table' = 'numbers'", postgres.options()),
    ));
    let (sent, parsed) = (list(&|scale| format!("d{scale}")), list(&|scale| format!("t{scale}")));
    assert_eq!(
        postgres.run(&format!("SELECT count(*) FROM numbers WHERE ({sent}) = ({parsed})")),
        "390\n"
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn names_and_values_are_never_sql() {
    let Some(postgres) = Postgres::start() else { return };
    let table = r#""my ""schema"."t""; DROP TABLE bystander; --\.x""#;
    let columns = r#""k"") --'" VARCHAR, "select" VARCHAR, "c0" VARCHAR"#;
    postgres.run(&format!(
        r#"CREATE TABLE bystander (); CREATE SCHEMA "my ""schema"; CREATE TYPE "x""; --" AS ENUM ('$1');
           CREATE TABLE {table} ("k"") --'" text PRIMARY KEY, "Select" text, c0 "x""; --")"#
    ));
    let value = r"'); DROP TABLE bystander; --\.";
    let row = |text: &str| serde_json::json!({"k\") --'": value, "select": text, "c0": "$1"});
    let lines = format!("{}\n{}\n", row("first"), row(value));
    let options = format!(r#"{}, 'table' = '{table}', key = 'k") --'''"#, postgres.options());
    let directory = tempfile::tempdir().unwrap();
    run(&script(&directory, &lines, columns, &options));
    assert_eq!(
        postgres.run(&format!("TABLE bystander; TABLE {table}")),
        format!("{value}|{value}|$1\n")
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_value_that_does_not_fit_is_reported_and_never_truncated() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE DOMAIN short AS varchar(2); CREATE TABLE codes (id int PRIMARY KEY, code short)");
    let options = format!("{}, 'table' = 'codes', key = 'id'", postgres.options());
    let directory = tempfile::tempdir().unwrap();
    let start = |line| Job::start(&script(&directory, line, "id INT, code VARCHAR", &options), 1, None);

    let error = start(r#"{"code": "a"}"#).end().unwrap_err();
    assert!(
        error.contains(r#"{"id":null,"code":"a"}: id is NULL, but it is a key column"#),
        "{error}"
    );

    let job = start(r#"{"id": 1, "code": "abc"}"#);
    job.wait("the failed commit", || job.handle.permanent_problem().is_some());
    assert!(job.handle.permanent_problem().unwrap().1.contains("value too long"));
    postgres.run("ALTER TABLE codes ALTER code TYPE text");
    job.end().unwrap();
    assert_eq!(postgres.run("TABLE codes"), "1|abc\n");
}

/// A PostgreSQL type and a literal of it, a SQL type, and the value after the sink has written it to `text`.
const READ_VALUES: &[[&str; 4]] = &[
    ["boolean", "t", "BOOLEAN", "true"],
    ["smallint", "-2", "BIGINT", "-2"],
    ["bigint", "5", "DECIMAL(4, 1)", "5.0"],
    ["oid", "4294967295", "BIGINT", "4294967295"],
    ["positive", "7", "INT", "7"],
    ["real", "0.1", "DOUBLE", "0.1"],
    ["real", "-Infinity", "DOUBLE", "-Infinity"],
    ["numeric", "NaN", "DOUBLE", "NaN"],
    ["numeric", "-0.00001250", "VARCHAR", "-0.00001250"],
    ["numeric", "1e9", "INT", "1000000000"],
    ["numeric", "12345.675", "DECIMAL(7, 2)", "12345.68"],
    ["mood", "sad", "VARCHAR", "sad"],
    ["citext", "Ab", "VARCHAR", "Ab"],
    ["xml", "<a/>", "VARCHAR", "<a/>"],
    ["inet", "192.0.2.1", "VARCHAR", "192.0.2.1"],
    ["inet", "2001:db8::1/64", "VARCHAR", "2001:db8::1/64"],
    ["cidr", "192.0.2.1", "VARCHAR", "192.0.2.1/32"],
    ["jsonb", r#"{"a": 1, "b": 2}"#, "ROW<a INT>", r#"{"a":1}"#],
    ["bytea", r"\x00ff", "BYTES", r"\x00ff"],
    ["char(3)", "a", "VARCHAR", "a"],
    ["date", "1999-12-31", "TIMESTAMP", "1999-12-31 00:00:00+00"],
    ["timestamp", "-infinity", "VARCHAR", "-infinity"],
    [
        "timestamptz",
        "1999-12-31 23:59:59.9999+01",
        "TIMESTAMP",
        "1999-12-31 22:59:59.999+00",
    ],
    ["time", "24:00", "TIME", "24:00:00"],
    ["timetz", "01:00+02", "TIME", "23:00:00"],
    ["interval", "1 month -29 days 1 second", "BIGINT", "86401000000"],
    ["integer[]", "{}", "ARRAY<INT>", "{}"],
    ["integer[]", "{{1,2},{3,NULL}}", "ARRAY<ARRAY<INT>>", "[[1,2],[3,null]]"],
    ["numeric[]", "{1.5}", "ARRAY<DECIMAL(3, 2)>", "{1.50}"],
    ["mood[]", "{sad}", "ARRAY<VARCHAR>", "{sad}"],
    ["date[]", "{2000-02-29}", "ARRAY<DATE>", "{2000-02-29}"],
];

#[test]
#[ignore = "run by .ci/run databases"]
fn every_readable_type_is_copied_to_another_table() {
    let Some(postgres) = Postgres::start() else { return };
    let list = |item: fn(usize, &[&str; 4]) -> String| {
        let items = READ_VALUES.iter().enumerate().map(|(index, value)| item(index, value));
        items.collect::<Vec<_>>().join(", ")
    };
    postgres.run(&format!(
        "CREATE EXTENSION citext; CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN positive AS int CHECK (VALUE > 0);
         CREATE TABLE input (id int PRIMARY KEY, {}); INSERT INTO input VALUES (1, {}); CREATE TABLE output (id int, {})",
        list(|index, value| format!("c{index} {}", value[0])),
        list(|_, value| format!("'{}'", value[1])),
        list(|index, _| format!("c{index} text")),
    ));
    run(&format!(
        "CREATE TABLE input (id INT PRIMARY KEY, {}) WITH ({options}, table = 'input', bounded = true);
         CREATE SINK output WITH ({options}, table = 'output') AS SELECT * FROM input",
        list(|index, value| format!("c{index} {}", value[2])),
        options = postgres.options()
    ));
    let expected: Vec<&str> = READ_VALUES.iter().map(|value| value[3]).collect();
    assert_eq!(postgres.run("TABLE output"), format!("1|{}\n", expected.join("|")));
}
