//! The causes that stop the source, and the reload that repairs each of them.

use proffer_test_postgres::Postgres;

use super::harness::{Job, NO_READERS, SELECT, follow, reset, wait_for_sql};

const SWITCH: &str = "INSERT INTO t SELECT max(id) + 1 FROM t; SELECT pg_switch_wal()";
const DROP_SLOT: &str = "SELECT pg_drop_replication_slot('t')";

/// Starts a job, kills it, and runs some transactions.
fn killed_before(postgres: &Postgres, transactions: &[&str]) -> Job {
    let mut job = follow(postgres);
    job.kill();
    wait_for_sql(postgres, NO_READERS);
    transactions
        .iter()
        .for_each(|statements| drop(postgres.run(statements)));
    job
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_reload_repairs_every_stop() {
    let Some(postgres) = Postgres::builder().setting("max_slot_wal_keep_size=1MB").start() else {
        return;
    };
    let advance = "SELECT pg_replication_slot_advance('t', pg_current_wal_lsn())";
    for (transactions, expected) in [
        (
            &["ALTER TABLE t DROP COLUMN name, ADD COLUMN name text"][..],
            "column name was replaced",
        ),
        (
            &["DROP TABLE t; CREATE TABLE t (id int PRIMARY KEY, name text)"],
            "the table was replaced",
        ),
        (
            &["ALTER PUBLICATION t DROP TABLE t; ALTER PUBLICATION t ADD TABLE t"],
            "publication was altered",
        ),
        (&["ALTER PUBLICATION t DROP TABLE t"], "publication was altered"),
        (&["DROP PUBLICATION t"], "publication was altered or dropped"),
        (&["INSERT INTO t VALUES (2)", advance], "the slot has advanced to"),
        (&[SWITCH, SWITCH, "CHECKPOINT"], "max_slot_wal_keep_size"),
        (&[DROP_SLOT], "the slot does not exist"),
    ] {
        let mut job = killed_before(&postgres, transactions);
        postgres.run("DELETE FROM t WHERE id = 1; INSERT INTO t (id, name) VALUES (9, 'new')");
        job.restart(1);
        job.wait_until_stopped(expected);
        assert_eq!(job.rows(), ["1 a"]);
        job.check_reload(&postgres);
        wait_for_sql(
            &postgres,
            "SELECT array_agg(slot_name) = '{t}' FROM pg_replication_slots",
        );
        job.kill();
        reset(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_table_that_cannot_be_read_names_the_reload_after_its_repair() {
    let Some(postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    for (damage, expected, repair) in [
        (
            "DROP COLUMN name",
            "has no column \"name\"",
            "ADD COLUMN name text DEFAULT 'b'",
        ),
        (
            "DROP CONSTRAINT t_pkey",
            "it has no primary key",
            "ADD PRIMARY KEY (id)",
        ),
    ] {
        postgres.run(&format!(
            "ALTER TABLE t {damage}; INSERT INTO t (id) SELECT max(id) + 1 FROM t"
        ));
        job.wait_until_stopped(expected);
        postgres.run(&format!("ALTER TABLE t {repair}"));
        job.check_reload(&postgres);
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_column_that_is_renamed_during_a_catalog_check_needs_no_reload() {
    let Some(postgres) = Postgres::start() else { return };
    let job = follow(&postgres);
    // The lock blocks the source after it has read the columns, and before it reads the publication.
    postgres.run(
        "SET statement_timeout = '90s';
         LOCK pg_publication_rel;
         DO $$ BEGIN
             WHILE NOT EXISTS (SELECT FROM pg_locks WHERE relation = 'pg_publication_rel'::regclass AND NOT granted) LOOP
                 PERFORM pg_sleep(0.05);
             END LOOP;
         END $$;
         ALTER TABLE t RENAME name TO title",
    );
    job.wait_until_stopped("has no column \"name\"");
    postgres.run("ALTER TABLE t RENAME title TO name; INSERT INTO t VALUES (2, 'b')");
    job.wait_until_equal(&postgres, SELECT);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn the_slot_of_another_job_is_never_taken() {
    let Some(postgres) = Postgres::start() else { return };
    let mut job = killed_before(&postgres, &[]);
    Job::start(job.script.clone(), 1).wait_for_trouble("replication slot t exists already");
    postgres.run(DROP_SLOT);
    job.restart(1);
    job.wait_until_stopped("the slot does not exist");
    postgres.run("SELECT pg_create_logical_replication_slot('t', 'pgoutput')");
    postgres.run("SELECT pg_create_logical_replication_slot('other', 'pgoutput')");
    postgres.run("UPDATE t SET id = 2");
    let slots = "SELECT slot_name, confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name <> 'free' ORDER BY 1";
    let (before, script) = (postgres.run(slots), job.script.clone());
    for slot in ["t", "other"] {
        job.script = script.replace("slot = 't'", &format!("slot = '{slot}'"));
        job.reload();
        job.wait_for_trouble(&format!("replication slot {slot} exists already"));
    }
    job.script = script.replace("slot = 't'", "slot = 'free'");
    job.check_reload(&postgres);
    wait_for_sql(&postgres, "SELECT count(*) = 3 FROM pg_replication_slots");
    assert_eq!(postgres.run(slots), before);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn reading_fewer_columns_continues_and_reading_more_reloads() {
    let Some(postgres) = Postgres::start() else { return };
    let mut job = follow(&postgres);
    let fewer = job.script.clone();
    let more = fewer.replace("name VARCHAR", "name VARCHAR, n INT");
    job.script = format!("{more}; CREATE SINK other WITH (connector = 'blackhole') AS SELECT id, n FROM t");
    job.restart(1);
    postgres.run("INSERT INTO t VALUES (2, 'b')");
    job.wait_until_equal(&postgres, SELECT);
    job.kill();
    postgres.run("ALTER TABLE t DROP COLUMN n; INSERT INTO t VALUES (3, 'c')");
    job.script = fewer;
    job.restart(1);
    job.wait_until_equal(&postgres, SELECT);
    assert_eq!(job.handle.permanent_problem(), None);
}
