//! Tests that values are unchanged on their way from a table through a job to another table.

use std::path::Path;
use std::sync::Arc;

use arrow_array::cast::AsArray as _;
use proffer_stream_engine::batch::{DataType, Field, Schema};
use proffer_stream_engine::connect::{Progress, ReadResult, SourceContext, Waker, open_source};
use proffer_stream_engine::local::Outcome;
use proffer_test_kafka::wait_for;
use proffer_test_postgres::{PgBouncer, Postgres};

use super::{Job, run};

const USER_TYPES: &str = r#"
    CREATE EXTENSION citext; CREATE EXTENSION hstore; CREATE EXTENSION ltree; CREATE EXTENSION cube;
    CREATE EXTENSION isn; CREATE EXTENSION seg; CREATE SCHEMA "odd schema";
    CREATE TYPE "odd schema".mood AS ENUM ('sad', 'NULL', '');
    CREATE TYPE pair AS (at timestamptz, spans interval[], price money);
    CREATE TYPE floatrange AS RANGE (subtype = float8);
    CREATE DOMAIN code AS char(3); CREATE DOMAIN codes AS code[]; CREATE DOMAIN feeling AS "odd schema".mood"#;

/// Types and their edge values. The test adds NULL, and an array of each type.
#[rustfmt::skip]
const TYPES: &[(&str, &[&str])] = &[
    ("boolean", &["t", "f"]),
    ("smallint", &["-32768"]),
    ("integer", &["2147483647"]),
    ("bigint", &["-9223372036854775808"]),
    ("real", &["0.1", "1e-45", "3.4028235e38", "NaN", "-0"]),
    ("float8", &["0.30000000000000004", "5e-324", "-Infinity", "-0"]),
    ("numeric", &["1.000", "1e-200", "1e200", "NaN", "-Infinity"]),
    ("money", &["-92233720368547758.08", "1234.56"]),
    ("text", &["", " a ", "NULL", "\\N\t\n'\"{},é😀"]),
    ("varchar(3)", &["a  "]),
    ("char(3)", &["", " a", "a\t"]),
    ("\"char\"", &["a", "\\303", ""]),
    ("name", &["a b"]),
    ("bytea", &["", "\\x005c27ff"]),
    ("date", &["4714-11-24 BC", "5874897-12-31", "0001-02-03", "infinity"]),
    ("timestamp", &["294276-12-31 23:59:59.999999", "0044-03-15 12:00 BC", "-infinity"]),
    ("timestamptz", &["2026-03-01 12:00:00.000001+01", "1850-01-02 00:00+00", "infinity"]),
    ("time", &["24:00", "00:00:00.000001"]),
    ("timetz", &["01:00:00.5+05:30:15", "24:00-15:59"]),
    ("interval", &["90 minutes", "-1 day +1 hour", "-1 year -2 days -3 us", "1 month -30 days", "178000000 years"]),
    ("uuid", &["A0EEBC999C0B4EF8BB6D6BB9BD380A11"]),
    ("json", &[r#" {"a": 1, "a": 1.0e0} "#, "null", r#""\u0000""#]),
    ("jsonb", &[r#"{"a": [1.50, null]}"#, "null", r#""a""#]),
    ("jsonpath", &["strict $.a[*] ? (@ > 1)"]),
    ("xml", &["<a b='c'/>", "text <a/> <b/>"]),
    ("inet", &["192.0.2.1", "::1.2.3.4/120"]),
    ("cidr", &["192.0.2.0/24"]),
    ("macaddr", &["08:00:2b:01:02:03"]),
    ("macaddr8", &["08:00:2b:01:02:03:04:05"]),
    ("bit(3)", &["010"]),
    ("varbit", &["", "000000001"]),
    ("point", &["(0.30000000000000004,NaN)"]),
    ("line", &["{1,0.1,-3}"]),
    ("lseg", &["[(0,0),(1,0.1)]"]),
    ("box", &["(1,1),(0,0)", "(2,2),(0,0)"]),
    ("path", &["[(0,0),(1,1)]", "((0,0),(1,1))"]),
    ("polygon", &["((0,0),(1,1),(1,0))"]),
    ("circle", &["<(0,0),0.30000000000000004>"]),
    ("tsvector", &["", "'a b':1A,2 'c''d'"]),
    ("tsquery", &["!a & (b:* <2> c)"]),
    ("int4range", &["empty", "(,)", "[1,3]"]),
    ("int8range", &["[1,)"]),
    ("numrange", &["(1.0,1.50]"]),
    ("daterange", &["[2026-01-02,infinity]"]),
    ("tsrange", &["[2026-01-02 03:04:05.000006,)"]),
    ("tstzrange", &["[2026-01-02 03:04:05.000006+07,)"]),
    ("int4multirange", &["{}", "{[1,2),[5,)}"]),
    ("int8multirange", &["{(,1)}"]),
    ("nummultirange", &["{[1.0,2]}"]),
    ("datemultirange", &["{[2026-01-02,)}"]),
    ("tsmultirange", &["{[2026-01-02,)}"]),
    ("tstzmultirange", &["{[2026-01-02,)}"]),
    ("oid", &["4294967295"]),
    ("tid", &["(1,2)"]),
    ("xid", &["7"]),
    ("xid8", &["18446744073709551615"]),
    ("cid", &["7"]),
    ("pg_lsn", &["16/B374D848"]),
    ("pg_snapshot", &["10:20:10,14"]),
    ("txid_snapshot", &["10:20:"]),
    ("int2vector", &["1 2"]),
    ("oidvector", &["1 2"]),
    ("refcursor", &["a"]),
    ("aclitem", &["postgres=r/postgres"]),
    ("regclass", &["pg_class"]),
    ("regtype", &["pair"]),
    ("citext", &["Ab"]),
    ("hstore", &["", r#"a=>NULL, "b\"c"=>"NULL""#]),
    ("ltree", &["", "a.b"]),
    ("cube", &["(1,0.30000000000000004),(3,4)"]),
    ("isbn13", &["978-0-393-04002-9"]),
    ("seg", &["1.50 .. 2"]),
    ("\"odd schema\".mood", &["sad", "NULL", ""]),
    ("pair", &["(,,)", r#"("2026-01-02 03:04:05.000006+07","{-1 day +1 hour}",1.50)"#]),
    ("floatrange", &["[0.30000000000000004,1)"]),
    ("code", &["a"]),
    ("codes", &["{a,NULL}"]),
    ("feeling", &["sad"]),
    ("integer[]", &["{}", "{{1,2},{3,NULL}}", "[-1:0][5:5]={{1},{2}}", "{{{{{{1}}}}}}"]),
];

/// The built-in base, range and multirange types that no column of the table `input` has. It ignores the types of
/// statistics and parse trees, which accept no input, and the other aliases of `oid`.
const UNTESTED_TYPES: &str = "
    SELECT typname FROM pg_type t
    WHERE typnamespace = 'pg_catalog'::regnamespace AND typtype IN ('b', 'r', 'm') AND typname !~ '^(_|reg|gts)'
        AND typcategory <> 'Z' AND oid NOT IN (SELECT atttypid FROM pg_attribute WHERE attrelid = 'input'::regclass)";

/// Roles whose settings change or break the text of values, each in another way.
const ROLES: &str = "
    CREATE ROLE reader LOGIN SUPERUSER; CREATE ROLE writer LOGIN SUPERUSER;
    ALTER ROLE reader SET DateStyle = 'SQL, DMY'; ALTER ROLE writer SET DateStyle = 'Postgres, YMD';
    ALTER ROLE reader SET IntervalStyle = 'sql_standard'; ALTER ROLE writer SET IntervalStyle = 'iso_8601';
    ALTER ROLE reader SET TimeZone = 'Asia/Kolkata'; ALTER ROLE writer SET TimeZone = 'America/St_Johns';
    ALTER ROLE reader SET extra_float_digits = -5; ALTER ROLE reader SET bytea_output = 'escape';
    ALTER ROLE reader SET standard_conforming_strings = off;
    ALTER ROLE writer SET array_nulls = off; ALTER ROLE writer SET xmloption = 'document'";

const PATHS: [&str; 3] = ["captured", "bounded", "looked_up"];

fn options(postgres: &Postgres, user: &str) -> String {
    let options = postgres.options();
    assert!(options.contains("'user' = 'postgres'"));
    options.replace("'user' = 'postgres'", &format!("'user' = '{user}'"))
}

/// Copies the table `input` by the initial load, by replication, by a bounded read and by lookups, and compares each
/// copy with it. `columns` declares its columns after `id`.
fn check_copies(postgres: &Postgres, columns: &str) {
    let (reader, writer) = (options(postgres, "reader"), options(postgres, "writer"));
    let declare = |name: &str, option: &str| {
        postgres.run(&format!("CREATE TABLE {name} (LIKE input, PRIMARY KEY (id))"));
        format!(
            "CREATE TABLE {name}_input (id INT PRIMARY KEY, {columns}) WITH ({reader}, table = 'input', {option});
             CREATE SINK {name} WITH ({writer}, table = '{name}', key = 'id') AS"
        )
    };
    let wait_for_rows = |job: &Job| {
        let query = "SELECT (SELECT count(*) FROM captured) = count(*) FROM input";
        job.wait("the copy", || {
            assert_eq!(job.handle.permanent_problem(), None);
            assert_eq!(job.handle.dropped_rows(), []);
            postgres.run(query) == "t\n"
        });
    };
    let job = Job::start(
        &format!("{} SELECT * FROM captured_input", declare(PATHS[0], "slot = 's'")),
        1,
        None,
    );
    wait_for_rows(&job);
    postgres
        .run("CREATE TEMPORARY TABLE more AS TABLE input; UPDATE more SET id = id + 100; INSERT INTO input TABLE more");
    wait_for_rows(&job);
    job.kill();
    run(&format!(
        "{} SELECT * FROM bounded_input; {} SELECT l.* FROM bounded_input b JOIN looked_up_input l ON l.id = b.id",
        declare(PATHS[1], "bounded = true"),
        declare(PATHS[2], "lookup = true"),
    ));
    let expected = postgres.run("TABLE input ORDER BY id");
    for path in PATHS {
        let nulls = |table| postgres.run(&format!("SELECT t::text FROM {table} t ORDER BY id"));
        let found = postgres.run(&format!("TABLE {path} ORDER BY id"));
        let difference = found
            .split('|')
            .zip(expected.split('|'))
            .find(|(found, expected)| found != expected);
        assert_eq!(difference, None, "{path}");
        assert!(nulls(path) == nulls("input"), "{path}");
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn every_type_survives_as_varchar() {
    let Some(postgres) = Postgres::start() else { return };
    let list = |item: &dyn Fn(usize, &str, &[&str]) -> String| {
        let items = TYPES.iter().enumerate();
        let items: Vec<String> = items.map(|(index, (name, values))| item(index, name, values)).collect();
        items.join(", ")
    };
    let columns = list(&|index, name, _| format!("c{index} {name}, a{index} {name}[]"));
    postgres.run(&format!(
        "{USER_TYPES}; {ROLES}; CREATE TABLE input (id int PRIMARY KEY, {columns})"
    ));
    assert_eq!(postgres.run(UNTESTED_TYPES), "");
    for row in 0..=TYPES.iter().map(|(_, values)| values.len()).max().unwrap() {
        let values = list(&|_, name, values| match values.get(row) {
            None => "NULL, NULL".to_owned(),
            Some(value) if name.ends_with("[]") || name.ends_with("2vector") || name == "oidvector" => {
                format!("$q${value}$q$, NULL")
            }
            Some(value) => format!("$q${value}$q$, ARRAY[$q${value}$q$::{name}, NULL::{name}]"),
        });
        postgres.run(&format!("INSERT INTO input VALUES ({row}, {values})"));
    }
    check_copies(
        &postgres,
        &list(&|index, _, _| format!("c{index} VARCHAR, a{index} VARCHAR")),
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn values_survive_in_their_own_types() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        r#"{ROLES};
        CREATE TABLE input (
            id int PRIMARY KEY, r real, f float8, n numeric(38, 10), b bytea, d date, t time, plain timestamp,
            zoned timestamptz, stamps timestamptz[], boxes box[], documents jsonb[], blobs bytea[], flags boolean[]
        );
        INSERT INTO input VALUES
            (1, 0.1, 0.30000000000000004, -1e-10, '\x005cff', '0044-03-15 BC', '24:00', '1969-12-31 23:59:59.999999',
                '2026-03-01 12:00:00.000001+01', '{{"1850-01-02 00:00:00.000001+00",NULL}}',
                '{{(1,1),(0,0);(2,2),(0,0)}}', '{{"\"a\"","null",NULL}}', '{{"\\x00",""}}', '{{t,f}}'),
            (2, 'NaN', '-0', 1e27, '', '5874897-12-31', '00:00:00.000001', '4714-11-24 00:00 BC',
                '200000-01-01 00:00:00.000001+00', '{{}}', NULL, NULL, NULL, NULL)"#
    ));
    check_copies(
        &postgres,
        "r DOUBLE, f DOUBLE, n DECIMAL(38, 10), b BYTES, d DATE, t TIME, plain TIMESTAMP(6), zoned TIMESTAMP(6),
         stamps ARRAY<TIMESTAMP(6)>, boxes ARRAY<VARCHAR>, documents ARRAY<VARCHAR>, blobs ARRAY<BYTES>,
         flags ARRAY<BOOLEAN>",
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn money_is_independent_of_the_locale() {
    if !Path::new("/usr/lib/locale/ja_JP.utf8").exists() {
        return proffer_skip::skip!("no locale ja_JP.utf8 in /usr/lib/locale");
    }
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        "{ROLES}; ALTER ROLE reader SET lc_monetary = 'ja_JP.utf8'; ALTER ROLE writer SET lc_monetary = 'ja_JP.utf8';
         CREATE TABLE input (id int PRIMARY KEY, price money); INSERT INTO input VALUES (1, 1234.56);
         CREATE TABLE prices (price money, other money)"
    ));
    check_copies(&postgres, "price VARCHAR");

    let script = |columns: &str| {
        format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1);
             CREATE SINK prices WITH ({}, table = 'prices') AS SELECT {columns} FROM s",
            options(&postgres, "writer")
        )
    };
    let error = Job::start(&script("500 AS price, '5' AS other"), 1, None)
        .end()
        .unwrap_err();
    assert!(
        error.contains("column price cannot be written as a number; cast it to VARCHAR"),
        "{error}"
    );
    run(&script("CAST(1 AS VARCHAR) AS price, '5' AS other"));
    run(&script("500 AS price"));
    let yen = "SET lc_monetary = 'ja_JP.utf8'; SELECT price::numeric FROM prices ORDER BY 1";
    assert_eq!(postgres.run(yen), "100\n500\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_key_that_would_lose_precision_is_an_error() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        "CREATE TABLE input (at timestamptz, n numeric, PRIMARY KEY (at, n)); CREATE TABLE output (LIKE input INCLUDING ALL);
         INSERT INTO input VALUES ('2026-03-01 12:00:00.001', 1.5)",
    );
    let options = postgres.options();
    let script = |at: &str, n: &str, option: &str| {
        format!(
            "CREATE TABLE input (at {at}, n {n}, PRIMARY KEY (at, n)) WITH ({options}, table = 'input', {option});
             CREATE SINK output WITH ({options}, table = 'output', key = 'at, n') AS SELECT * FROM input"
        )
    };
    let error = |job: Job| {
        job.wait("the error", || job.handle.permanent_problem().is_some());
        let (_, problem) = job.handle.permanent_problem().unwrap();
        job.handle.kill();
        drop(job.end());
        problem
    };
    let job = Job::start(&script("TIMESTAMP", "DECIMAL(5, 1)", "slot = 's'"), 1, None);
    job.wait("the exact key", || !postgres.run("TABLE output").is_empty());
    postgres.run("INSERT INTO input VALUES ('2026-03-01 12:00:00.0011', 1.5), ('2026-03-01 12:00:00.001', 1.51)");
    let problem = error(job);
    let remedy = "would lose precision as TIMESTAMP, so two rows could become one; declare column at as TIMESTAMP(6)";
    assert!(
        problem.contains(&format!(r#"{{"at":"2026-03-01 12:00:00.0011+00"}} {remedy}"#)),
        "{problem}"
    );
    let problem = error(Job::start(
        &script("TIMESTAMP(6)", "DECIMAL(5, 1)", "bounded = true"),
        1,
        None,
    ));
    assert!(
        problem.contains("declare column n as a DECIMAL with all its digits, or VARCHAR"),
        "{problem}"
    );

    for (at, n) in [("TIMESTAMP(6)", "DECIMAL(5, 2)"), ("VARCHAR", "VARCHAR")] {
        postgres.run("TRUNCATE output");
        run(&script(at, n, "bounded = true"));
        assert_eq!(postgres.run("SELECT count(*) FROM input NATURAL JOIN output"), "3\n");
    }
    // A SOURCE has no key, so its rows stay distinct.
    run(&format!(
        "CREATE SOURCE input (at TIMESTAMP) WITH ({options}, table = 'input', bounded = true);
         CREATE SINK output WITH (connector = 'blackhole') AS SELECT * FROM input"
    ));
}

#[test]
#[ignore = "run by .ci/run databases"]
fn the_sink_rejects_a_key_that_the_table_would_round() {
    let Some(postgres) = Postgres::start() else { return };
    let start = |name: &str, key: &str| {
        let script = format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 1);
             CREATE SINK output WITH ({}, table = '{name}', key = 'k') AS SELECT {key} AS k FROM s",
            postgres.options()
        );
        Job::start(&script, 1, None)
    };
    let timestamp = |fraction: &str| format!("CAST('2026-03-01 12:00:00.{fraction}' AS TIMESTAMP(6))");
    for (name, column, exact, rounded) in [
        ("a", "numeric(5, 1)", "1.50", "1.51"),
        ("b", "real", "CAST(0.1 AS DOUBLE)", "CAST(0.1000000001 AS DOUBLE)"),
        ("c", "timestamp(3)", &timestamp("001"), &timestamp("0011")),
        ("d", "time(0)", "'12:00:00'", "'12:00:00.1'"),
    ] {
        postgres.run(&format!("CREATE TABLE {name} (k {column} PRIMARY KEY)"));
        assert_eq!(start(name, exact).end(), Ok(Outcome::Finished));
        let job = start(name, rounded);
        job.wait("the error", || job.handle.permanent_problem().is_some());
        let (_, problem) = job.handle.permanent_problem().unwrap();
        assert!(
            problem.contains("would lose precision: round it, or widen the column"),
            "{problem}"
        );
        let wider = column.split('(').next().unwrap().replace("real", "float8");
        postgres.run(&format!("ALTER TABLE {name} ALTER k TYPE {wider}"));
        assert_eq!(job.end(), Ok(Outcome::Finished));
        assert_eq!(postgres.run(&format!("SELECT count(*) FROM {name}")), "2\n");
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_job_of_an_earlier_planner_version_keeps_its_spelling() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        "CREATE TABLE input (code char(3) PRIMARY KEY, at timestamptz, tags text[]);
         CREATE TABLE output (code text PRIMARY KEY, at text, tags text);
         INSERT INTO input VALUES ('a', '2026-03-01 12:00:00.0011', '{x}')",
    );
    let (options, store) = (postgres.options(), tempfile::tempdir().unwrap());
    let script = |setting: &str, option: &str| {
        format!(
            "{setting} CREATE TABLE input (code VARCHAR PRIMARY KEY, at VARCHAR, tags VARCHAR)
             WITH ({options}, table = 'input', {option});
             CREATE SINK output WITH ({options}, table = 'output', key = 'code') AS SELECT * FROM input"
        )
    };
    let wait_for_output = |job: Job, rows: &str| {
        job.wait(rows, || postgres.run("TABLE output") == rows);
        job.kill();
    };
    let version_2 = "SET planner_version = 2;";
    let job = Job::start(&script(version_2, "slot = 's'"), 1, Some(store.path()));
    wait_for_output(job, "a  |2026-03-01T12:00:00.001Z|[\"x\"]\n");
    postgres.run("UPDATE input SET tags = '{y}'");
    let job = Job::start(&script("", "slot = 's'"), 1, Some(store.path()));
    wait_for_output(job, "a  |2026-03-01T12:00:00.001Z|[\"y\"]\n");

    postgres.run("TRUNCATE output");
    let job = Job::start(&script(version_2, "bounded = true, conversion = 'exact'"), 1, None);
    assert_eq!(job.end(), Ok(Outcome::Finished));
    assert_eq!(postgres.run("TABLE output"), "a|2026-03-01 12:00:00.0011+00|{y}\n");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn reads_lookups_and_writes_leave_nothing_behind_in_a_pooler() {
    let Some(postgres) = Postgres::builder().setting("timezone=Asia/Tokyo").start() else {
        return;
    };
    let Some(pooler) = PgBouncer::start(&postgres) else {
        return;
    };
    postgres.run(
        "CREATE TYPE kind AS ENUM ('customer', 'product');
         CREATE TABLE orders AS SELECT id, 'product'::kind AS kind, (id / 10.0)::real AS weight, md5(id::text)::uuid::text AS buyer
         FROM generate_series(1, 10000) id;
         ALTER TABLE orders ADD PRIMARY KEY (id);
         CREATE TABLE customers AS SELECT buyer::uuid AS id, 'customer'::kind AS kind FROM orders;
         CREATE TABLE products AS SELECT weight, kind FROM orders;
         CREATE INDEX ON customers (id); CREATE INDEX ON products (weight);
         UPDATE orders SET buyer = 'no uuid' WHERE id = 5000;
         CREATE TABLE output (id int PRIMARY KEY, ordered kind, customer kind, product kind)",
    );
    let options = pooler.options();
    run(&format!(
        "CREATE SOURCE orders (id INT, kind VARCHAR, weight DOUBLE, buyer VARCHAR)
         WITH ({options}, table = 'orders', bounded = true);
         CREATE TABLE customers (id VARCHAR PRIMARY KEY, kind VARCHAR) WITH ({options}, table = 'customers', lookup = true);
         CREATE TABLE products (weight DOUBLE PRIMARY KEY, kind VARCHAR) WITH ({options}, table = 'products', lookup = true);
         CREATE SINK output WITH ({options}, table = 'output', key = 'id') AS
         SELECT o.id, o.kind AS ordered, c.kind AS customer, p.kind AS product FROM orders o
         LEFT JOIN customers c ON c.id = o.buyer LEFT JOIN products p ON p.weight = o.weight"
    ));
    assert_eq!(
        postgres.run("SELECT ordered, customer, product, count(*) FROM output GROUP BY 1, 2, 3 ORDER BY 4"),
        "product||product|1\nproduct|customer|product|9999\n"
    );
    assert_eq!(pooler.leftovers(), "");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn large_values_survive_updates_of_other_columns_and_of_the_key() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        r"{ROLES}; CREATE TYPE pair AS (at timestamptz, name text);
        CREATE TYPE mood AS ENUM ('sad'); CREATE DOMAIN feeling AS mood;
        CREATE TABLE input (
            k pair, n int, b bytea, hex bytea, a text[], list text[], v tsvector, f feeling DEFAULT 'sad',
            PRIMARY KEY (k, f)
        );
        CREATE TABLE output (LIKE input INCLUDING ALL);
        INSERT INTO input
        SELECT (now(), '''\')::pair, 0, t::bytea, t::bytea, ARRAY[t], ARRAY[t], to_tsvector('simple', t)
        FROM (SELECT string_agg(md5(n::text), ' ') AS t FROM generate_series(1, 500) n) large"
    ));
    // An ARRAY has no placeholder, so the source queries the table for each update.
    for (slot, list) in [("queried", "ARRAY<VARCHAR>"), ("kept", "VARCHAR")] {
        let script = format!(
            "CREATE TABLE input (k VARCHAR, n INT, b BYTES, hex VARCHAR, a VARCHAR, list {list}, v VARCHAR, f VARCHAR,
                 PRIMARY KEY (k, f))
             WITH ({}, table = 'input', slot = '{slot}');
             CREATE SINK output WITH ({}, table = 'output', key = 'k, f') AS SELECT * FROM input",
            options(&postgres, "reader"),
            options(&postgres, "writer")
        );
        postgres.run("TRUNCATE output");
        let job = Job::start(&script, 1, None);
        for change in ["SELECT", "UPDATE input SET n = n + 1", "UPDATE input SET k.at = now()"] {
            postgres.run(change);
            job.wait(change, || postgres.run("TABLE output") == postgres.run("TABLE input"));
        }
        job.kill();
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_load_of_release_0_1_2_resumes_with_its_spelling() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        "{ROLES}; CREATE TABLE input (at timestamptz PRIMARY KEY);
         INSERT INTO input VALUES ('2000-01-01 00:00:00.000001'), ('2000-01-01 00:00:00.002')"
    ));
    let position = postgres.run(
        r#"SELECT format('{"version":1,"lsn":0,"changes":0,"load":{"after":[[0,0,0,0,0,0,0,1]]},
               "definition":{"table":%s,"file":%s,"key":["at"],"publication":null,
               "columns":{"at":{"number":1,"type_oid":1184,"modifier":-1,"xmin":%s}}}}',
               attrelid, pg_relation_filenode(attrelid), xmin)
           FROM pg_attribute WHERE attrelid = 'input'::regclass AND attnum = 1"#,
    );
    let own = [("user", "reader"), ("table", "input"), ("bounded", "true")].map(|(key, value)| (key, value.to_owned()));
    let options = postgres.option_pairs().into_iter().chain(own);
    let options = options.map(|(key, value)| (key.to_owned(), value)).collect();
    let schema = Arc::new(Schema::new(vec![Field::new("at", DataType::Utf8, true)]));
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = open_source(&schema, &options, &context).unwrap();
    let mut split = source.open("table", Some(position.as_bytes())).unwrap();
    let mut result = ReadResult::default();
    wait_for("the end", || {
        (split.read(10, &mut result).unwrap() == Progress::End).then_some(())
    });
    let rows: Vec<_> = result.batches[0].column(0).as_string::<i32>().iter().collect();
    assert_eq!(rows, [Some("2000-01-01T00:00:00.002Z")]);
}
