//! Declarations and tables that the source refuses, each with a reason.

use proffer_stream_engine::sql;

use super::harness::{COLUMNS, Job, SELECT, reset, script};
use proffer_test_postgres::Postgres;

#[test]
#[ignore = "run by .ci/run databases"]
fn invalid_declarations_are_refused_by_the_planner() {
    let options = "connector = 'postgres', host = '127.0.0.1', database = 'd', user = 'u', table = 't'";
    for (declaration, more, expected) in [
        ("TABLE t (id INT PRIMARY KEY)", "", "replication slot"),
        ("TABLE t (id INT PRIMARY KEY)", ", slot = 'a b'", "lower-case letters"),
        ("TABLE t (id INT PRIMARY KEY)", ", slot = 's', bounded = 'true'", "slot"),
        ("SOURCE t (id INT)", ", slot = 's'", "CREATE TABLE with a PRIMARY KEY"),
        (
            "TABLE t (id INT PRIMARY KEY, n INT NOT NULL)",
            ", slot = 's'",
            "cannot be NOT NULL",
        ),
    ] {
        let script = format!(
            "CREATE {declaration} WITH ({options}{more}); CREATE SINK out WITH (connector = 'blackhole') AS SELECT * FROM t"
        );
        let error = sql::plan(&script).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn unsuitable_tables_are_refused_before_a_slot_is_created() {
    let Some(postgres) = Postgres::start() else { return };
    let table = "CREATE TABLE t (id int PRIMARY KEY, name text)";
    let partitioned = format!("{table} PARTITION BY LIST (id); CREATE TABLE p PARTITION OF t DEFAULT");
    for (setup, expected) in [
        ("SELECT 1", "has no table"),
        ("CREATE TABLE t (id int, name text)", "it has no primary key"),
        ("CREATE TABLE t (id int PRIMARY KEY)", "has no column \"name\""),
        (
            "CREATE TABLE t (id int, name text, PRIMARY KEY (id, name))",
            "PRIMARY KEY (id, name)",
        ),
        (
            "CREATE TABLE t (id int PRIMARY KEY DEFERRABLE, name text)",
            "DEFERRABLE",
        ),
        (
            "CREATE TABLE t (id int PRIMARY KEY, name int GENERATED ALWAYS AS (id) STORED)",
            "is generated",
        ),
        (&table.replace("TABLE", "UNLOGGED TABLE"), "it is UNLOGGED"),
        (
            &format!("{partitioned}; ALTER TABLE p SET UNLOGGED"),
            "partition p is UNLOGGED",
        ),
        (
            &format!("{partitioned}; ALTER TABLE p REPLICA IDENTITY NOTHING"),
            "partition p has a replica identity",
        ),
        (
            &format!("{partitioned}; CREATE PUBLICATION t FOR TABLE p"),
            "does not include the table",
        ),
        (
            &format!("{table}; CREATE PUBLICATION t FOR TABLE t (id)"),
            "all columns that the job reads",
        ),
        (
            &format!("{table}; ALTER TABLE t REPLICA IDENTITY NOTHING"),
            "REPLICA IDENTITY NOTHING",
        ),
        (&format!("{table}; CREATE PUBLICATION t"), "does not include the table"),
        (
            &format!("{table}; CREATE PUBLICATION t FOR TABLE t WITH (publish = 'insert')"),
            "must publish",
        ),
        (
            &format!("{table}; CREATE PUBLICATION t FOR TABLE t WHERE (id > 0)"),
            "row filter",
        ),
    ] {
        postgres.run(setup);
        Job::start(script(&postgres, COLUMNS, SELECT), 1).wait_for_trouble(expected);
        assert_eq!(postgres.run("SELECT count(*) FROM pg_replication_slots"), "0\n");
        reset(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn row_security_is_an_error_and_hides_no_rows() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        "CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'a'); CREATE PUBLICATION t FOR TABLE t;
         CREATE ROLE reader LOGIN REPLICATION; GRANT SELECT ON t TO reader; ALTER TABLE t ENABLE ROW LEVEL SECURITY",
    );
    let script = script(&postgres, COLUMNS, SELECT).replace("'user' = 'postgres'", "'user' = 'reader'");
    let job = Job::start(script, 1);
    job.wait_for_trouble("row-level security");
    postgres.run("ALTER ROLE reader BYPASSRLS; UPDATE t SET name = 'b'");
    job.wait_until_equal(&postgres, SELECT);
    postgres.run("INSERT INTO t VALUES (2, 'c')");
    job.wait_until_equal(&postgres, SELECT);
}
