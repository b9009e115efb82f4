//! Tables, slots and DDL that the source cannot follow. Each stops it with a reason.

use proffer_stream_engine::sql;

use super::harness::{Job, script, wait_for_sql};
use proffer_test_postgres::Postgres;

const COLUMNS: &str = "id INT PRIMARY KEY, name VARCHAR";
const SELECT: &str = "SELECT id, name FROM t";
const NO_READERS: &str = "SELECT count(*) = 0 FROM pg_replication_slots WHERE active";

/// Creates the table `t`, and starts a job that has loaded it.
fn follow(postgres: &Postgres) -> Job {
    postgres.run("CREATE TABLE t (id int PRIMARY KEY, name varchar(9), n int); INSERT INTO t VALUES (1, 'a', 0)");
    let job = Job::start(script(postgres, COLUMNS, SELECT), 1);
    job.wait_until_equal(postgres, SELECT);
    job
}

fn reset(postgres: &Postgres) {
    wait_for_sql(postgres, NO_READERS);
    postgres.run("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots");
    postgres.run("DROP TABLE IF EXISTS t; DROP PUBLICATION IF EXISTS t");
}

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
            "CREATE TABLE t (id int PRIMARY KEY, name point)",
            "point, which is not supported",
        ),
        (
            "CREATE TABLE t (id int PRIMARY KEY, name int GENERATED ALWAYS AS (id) STORED)",
            "is generated",
        ),
        (&format!("{table} PARTITION BY HASH (id)"), "it is partitioned"),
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
fn harmless_ddl_is_followed() {
    let Some(postgres) = Postgres::start() else { return };
    let job = follow(&postgres);
    for ddl in [
        "ALTER TABLE t DROP COLUMN n",
        "ALTER TABLE t ADD COLUMN extra float DEFAULT random()",
        "ALTER TABLE t ALTER COLUMN name TYPE text",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "VACUUM FULL t",
    ] {
        postgres.run(ddl);
        postgres.run("UPDATE t SET id = id + 1, name = name || 'x'");
        job.wait_until_equal(&postgres, SELECT);
    }
    assert_eq!(job.handle.problems(), []);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn ddl_that_changes_rows_without_replicating_them_stops_the_source() {
    let Some(postgres) = Postgres::start() else { return };
    for (ddl, expected) in [
        ("ALTER TABLE t DROP COLUMN name", "has no column \"name\""),
        (
            "ALTER TABLE t DROP COLUMN name, ADD COLUMN name text",
            "column name was replaced",
        ),
        (
            "ALTER TABLE t ALTER COLUMN name TYPE int USING 5",
            "column name has changed its type",
        ),
        (
            "ALTER TABLE t ALTER COLUMN name TYPE varchar(9) USING upper(name)",
            "its values were rewritten",
        ),
        (
            "ALTER PUBLICATION t DROP TABLE t; ALTER PUBLICATION t ADD TABLE t",
            "publication was altered",
        ),
        // The stream has no message for this one.
        (
            "DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, name text)",
            "publication",
        ),
    ] {
        let mut job = follow(&postgres);
        postgres.run(&format!("{ddl}; INSERT INTO t (id) VALUES (2)"));
        job.wait_for_trouble(expected);
        job.restart(1);
        job.wait_for_trouble(expected);
        assert!(job.handle.permanent_problem().is_some());
        assert_eq!(job.rows(), ["1 a"]);
        job.kill();
        reset(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn truncate_stops_the_source_unless_it_is_ignored() {
    let Some(postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    postgres.run("INSERT INTO t VALUES (2, 'b'); TRUNCATE t; INSERT INTO t VALUES (3, 'c')");
    job.wait_for_trouble("it was truncated at 0/");
    job.wait_until_equal(&postgres, "VALUES (1, 'a'), (2, 'b')");
    job.script = job.script.replace("slot = 't'", "slot = 't', on_truncate = 'ignore'");
    job.restart(1);
    job.wait_until_equal(&postgres, "VALUES (1, 'a'), (2, 'b'), (3, 'c')");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_slot_that_lacks_changes_or_belongs_to_another_job_is_refused() {
    let Some(postgres) = Postgres::builder().setting("max_slot_wal_keep_size=1MB").start() else {
        return;
    };
    let mut job = follow(&postgres);
    job.kill();
    Job::start(job.script.clone(), 1).wait_for_trouble("replication slot t exists already");
    let switch = "INSERT INTO t SELECT max(id) + 1 FROM t; SELECT pg_switch_wal()";
    for (statements, expected) in [
        (
            &[switch, "SELECT pg_replication_slot_advance('t', pg_current_wal_lsn())"][..],
            "the slot has advanced to",
        ),
        (&[switch, switch, "CHECKPOINT"], "max_slot_wal_keep_size"),
        (&["SELECT pg_drop_replication_slot('t')"], "the slot does not exist"),
    ] {
        wait_for_sql(&postgres, NO_READERS);
        statements.iter().for_each(|statement| drop(postgres.run(statement)));
        job.restart(1);
        job.wait_for_trouble(expected);
        job.kill();
        assert_eq!(job.rows(), ["1 a"]);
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
