//! DDL and TRUNCATE that the source follows without a reload.

use proffer_test_postgres::Postgres;

use super::harness::{COLUMNS, Job, SELECT, follow, large, reset, script, wait_until_confirmed};

/// Runs each statement in a transaction of its own while the job is down, so that no catalog check comes between them.
fn check_while_down(job: &mut Job, postgres: &Postgres, select: &str, statements: &str) {
    job.kill();
    statements
        .split(';')
        .for_each(|statement| drop(postgres.run(statement)));
    job.restart(2);
    job.wait_until_equal(postgres, select);
    assert_eq!(job.handle.permanent_problem(), None, "{statements}");
}

#[test]
#[ignore = "run by .ci/run databases"]
fn harmless_ddl_and_widening_emit_no_changes() {
    let Some(postgres) = Postgres::start() else { return };
    let job = follow(&postgres);
    postgres.run("INSERT INTO t VALUES (0, 'untouched', 0)");
    for ddl in [
        "ALTER TABLE t DROP COLUMN n",
        "ALTER TABLE t ALTER COLUMN name SET DEFAULT 'x', ADD COLUMN extra float DEFAULT random()",
        "ALTER TABLE t ALTER COLUMN name TYPE text",
        "ALTER TABLE t ALTER COLUMN id TYPE bigint",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "VACUUM FULL t",
    ] {
        postgres.run(ddl);
        postgres.run("UPDATE t SET id = id + 1, name = name || 'x' WHERE id > 0");
        job.wait_until_equal(&postgres, SELECT);
    }
    assert_eq!(job.handle.problems(), []);
    assert_eq!(
        job.changes()
            .iter()
            .filter(|(row, _)| row.contains("untouched"))
            .count(),
        1
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn rewritten_values_and_renamed_labels_are_read_again() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        "CREATE TYPE tier AS ENUM ('free', 'paid'); CREATE DOMAIN plan AS tier;
         CREATE TABLE t (id int PRIMARY KEY, tier plan); INSERT INTO t VALUES (1, 'free'), (2, 'paid');
         ALTER TABLE t ADD COLUMN v int NOT NULL DEFAULT 5",
    );
    let select = "SELECT id, tier, v FROM t";
    let mut job = Job::start(
        script(&postgres, "id BIGINT PRIMARY KEY, tier VARCHAR, v BIGINT", select),
        2,
    );
    job.wait_until_equal(&postgres, select);
    // No change follows this one, so only the periodic check finds it.
    postgres.run("ALTER TABLE t ALTER COLUMN v TYPE int USING v * 100");
    job.wait_until_equal(&postgres, select);
    for statements in [
        "INSERT INTO t VALUES (3, 'free'); ALTER TABLE t ALTER COLUMN id TYPE bigint USING id + 1e10",
        "ALTER TABLE t ALTER COLUMN v TYPE text; UPDATE t SET v = '7'; ALTER TABLE t ALTER COLUMN v TYPE int USING 8",
        "ALTER TYPE tier RENAME VALUE 'free' TO 'basic'",
        "ALTER TYPE tier RENAME VALUE 'paid' TO 'pro'; INSERT INTO t VALUES (4, 'pro'); \
         ALTER TYPE tier RENAME VALUE 'pro' TO 'paid'",
        "ALTER TABLE t RENAME v TO w; DELETE FROM t WHERE id > 9; ALTER TABLE t RENAME w TO v",
    ] {
        check_while_down(&mut job, &postgres, select, statements);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn changes_while_the_table_was_not_published_are_read_again() {
    let Some(postgres) = Postgres::start() else { return };
    let write = "DELETE FROM t WHERE id = 1; INSERT INTO t VALUES (2, 'b')";
    for (tables, before, after) in [
        ("ALL TABLES", "ALTER TABLE t SET UNLOGGED", "ALTER TABLE t SET LOGGED"),
        (
            "TABLES IN SCHEMA public",
            "ALTER PUBLICATION t DROP TABLES IN SCHEMA public",
            "ALTER PUBLICATION t ADD TABLES IN SCHEMA public",
        ),
        (
            "TABLES IN SCHEMA public",
            "CREATE SCHEMA other; ALTER DATABASE postgres SET search_path = public, other; ALTER TABLE t SET SCHEMA other",
            "ALTER TABLE t SET SCHEMA public",
        ),
        (
            "ALL TABLES WITH (publish_via_partition_root)",
            "CREATE TABLE root (LIKE t) PARTITION BY LIST (id); ALTER TABLE root ATTACH PARTITION t DEFAULT",
            "ALTER TABLE root DETACH PARTITION t",
        ),
    ] {
        postgres.run(&format!(
            "CREATE TABLE t (id int PRIMARY KEY, name text); INSERT INTO t VALUES (1, 'a');
             CREATE PUBLICATION t FOR {tables}"
        ));
        let mut job = Job::start(script(&postgres, COLUMNS, SELECT), 2);
        job.wait_until_equal(&postgres, SELECT);
        check_while_down(&mut job, &postgres, SELECT, &format!("{before}; {write}; {after}"));
        job.kill();
        reset(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_partitioned_table_is_one_table() {
    let Some(postgres) = Postgres::start() else { return };
    for publication in ["", "CREATE PUBLICATION t FOR TABLE t WITH (publish_via_partition_root)"] {
        postgres.run(&format!(
            "CREATE TABLE t (id int PRIMARY KEY, name text) PARTITION BY RANGE (id);
             CREATE TABLE a PARTITION OF t FOR VALUES FROM (0) TO (10);
             CREATE TABLE b PARTITION OF t FOR VALUES FROM (10) TO (20) PARTITION BY LIST (id);
             CREATE TABLE b1 PARTITION OF b DEFAULT;
             CREATE TABLE c (name text, id int PRIMARY KEY); INSERT INTO c VALUES ('c', 21), ('c', 22);
             INSERT INTO t VALUES (1, {}), (2, 'a'), (12, 'b'); {publication}",
            large("1")
        ));
        let mut job = Job::start(script(&postgres, COLUMNS, SELECT), 2);
        for statements in [
            "SELECT 1",
            "UPDATE t SET id = 11 WHERE id = 1",
            "ALTER TABLE t ATTACH PARTITION c FOR VALUES FROM (20) TO (30); UPDATE t SET id = 23 WHERE id = 2",
            "UPDATE t SET name = 'changed' WHERE id = 21; DELETE FROM t WHERE id = 22; INSERT INTO t VALUES (3, 'a')",
            "TRUNCATE a; INSERT INTO t VALUES (4, 'a')",
            "CREATE TABLE d PARTITION OF t DEFAULT; INSERT INTO t VALUES (40, 'd')",
        ] {
            postgres.run(statements);
            job.wait_until_equal(&postgres, SELECT);
        }
        for statements in [
            "ALTER TABLE t DETACH PARTITION b; DELETE FROM b WHERE id = 12; \
             ALTER TABLE t ATTACH PARTITION b FOR VALUES FROM (10) TO (20)",
            "ALTER TABLE t DETACH PARTITION c",
            "DROP TABLE d",
            "CREATE TABLE d PARTITION OF t DEFAULT; INSERT INTO t VALUES (41, 'd'); DROP TABLE d; \
             INSERT INTO t VALUES (5, 'a')",
            "TRUNCATE t; INSERT INTO t VALUES (6, 'a')",
        ] {
            check_while_down(&mut job, &postgres, SELECT, statements);
        }
        job.kill();
        reset(&postgres);
        postgres.run("DROP TABLE c");
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn truncate_deletes_the_earlier_rows_unless_it_stops_the_source_or_is_ignored() {
    let Some(postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    let script = job.script.clone();
    let with = |mode| script.replace("slot = 't'", &format!("slot = 't', on_truncate = '{mode}'"));
    postgres.run("INSERT INTO t VALUES (2, 'b'); TRUNCATE t; INSERT INTO t VALUES (1, 'c')");
    job.wait_until_equal(&postgres, SELECT);
    postgres.run("TRUNCATE t");
    job.wait_until_equal(&postgres, SELECT);
    wait_until_confirmed(&postgres);

    job.script = with("stop");
    job.restart(1);
    postgres.run("INSERT INTO t VALUES (2, 'b'); TRUNCATE t; INSERT INTO t VALUES (3, 'c')");
    job.wait_until_stopped("it was truncated at 0/");
    job.wait_until_equal(&postgres, "VALUES (2, 'b')");
    job.script = with("ignore");
    job.restart(1);
    job.wait_until_equal(&postgres, "VALUES (2, 'b'), (3, 'c')");
    postgres.run("ALTER TABLE t ALTER COLUMN name TYPE text USING upper(name); INSERT INTO t VALUES (4, 'd')");
    job.wait_until_equal(&postgres, "VALUES (2, 'b'), (3, 'C'), (4, 'd')");

    job.script = with("stop");
    job.restart(1);
    postgres.run("TRUNCATE t; INSERT INTO t VALUES (5, 'e')");
    job.wait_until_stopped("it was truncated at 0/");
    job.check_reload(&postgres);
}
