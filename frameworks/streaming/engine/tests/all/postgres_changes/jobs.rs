//! Jobs that follow a table.

use super::harness::{Job, SINK, large, query, script, wait, wait_for_sql};
use crate::restarts::Dice;
use crate::sql_run::rows;
use proffer_test_postgres::Postgres;

#[test]
#[ignore = "run by .ci/run databases"]
fn a_job_equals_its_table_after_kills_of_workers_and_of_the_database() {
    let Some(mut postgres) = Postgres::builder().tls().password("s3cret").start() else {
        return;
    };
    postgres.run(&format!(
        "CREATE TABLE t (id bigint PRIMARY KEY, n int, unread point, body text);
         INSERT INTO t SELECT i, 0, NULL, CASE WHEN i % 10 = 0 THEN {} END FROM generate_series(1, 300) i",
        large("i")
    ));
    let select = "SELECT id, n, md5(body) AS body FROM t";
    let mut job = Job::start(
        script(&postgres, "id BIGINT PRIMARY KEY, n INT, body VARCHAR", select),
        2,
    );
    let mut dice = Dice(1);
    for round in 1..=12 {
        let mut some = || format!("id % 7 = {}", dice.roll(7));
        postgres.run(&format!(
            "UPDATE t SET n = n + 1 WHERE {};
             UPDATE t SET id = id + 1000 * (1::bigint << {round}) WHERE {};
             DELETE FROM t WHERE {} AND n > 1;
             UPDATE t SET body = {} WHERE {} AND id % 5 = 0;
             INSERT INTO t SELECT 300 + {round} * 10 + i, 0, NULL, 'new' FROM generate_series(0, 9) i",
            some(),
            some(),
            some(),
            large("id + n"),
            some()
        ));
        if round % 3 == 0 {
            job.wait_until_equal(&postgres, select);
        }
        if round % 6 == 3 {
            postgres.kill();
            job.wait_for_trouble("failed to connect to PostgreSQL database postgres");
            postgres.restart();
        } else if round % 2 == 0 {
            job.restart(1 + dice.roll(3) as usize);
        }
    }
    postgres.run("UPDATE t SET n = n + 1");
    job.drain();
    assert_eq!(job.rows(), query(&postgres, select));
    assert_eq!(job.handle.permanent_problem(), None);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn unchanged_large_values_survive_updates_of_other_columns_and_of_the_key() {
    let Some(postgres) = Postgres::start() else { return };
    let columns = "id VARCHAR PRIMARY KEY, n INT, body VARCHAR, document VARCHAR, raw BYTES, parts ARRAY<VARCHAR>";
    for identity in ["DEFAULT", "FULL"] {
        let text = large("i");
        postgres.run(&format!(
            "CREATE TABLE {identity}_t (id text PRIMARY KEY, n int, body text, document jsonb, raw bytea, parts text[]);
             ALTER TABLE {identity}_t REPLICA IDENTITY {identity};
             INSERT INTO {identity}_t SELECT i, 0, {text}, to_jsonb({text}), {text}::bytea, ARRAY[{text}]
             FROM generate_series(1, 4) i"
        ));
        // Without the array, no value is queried unless the key changes.
        for (slot, ours, theirs) in [
            ("array", "parts[1]", "parts[1]"),
            ("raw", "raw", "replace(encode(raw, 'base64'), chr(10), '')"),
        ] {
            let select = format!("SELECT id, n, body, document, {ours} AS last FROM t");
            let options = format!("table = '{identity}_t', slot = '{slot}_{}'", identity.to_lowercase());
            let script = script(&postgres, columns, &select).replace("table = 't', slot = 't'", &options);
            let expected = format!("SELECT id, n, body, document, {theirs} FROM {identity}_t");
            let job = Job::start(script, 2);
            job.wait_until_equal(&postgres, &expected);
            for change in [
                "n = n + 1",
                "id = id || 'x'",
                "id = id || 'y'; UPDATE TABLE SET id = id || 'z', n = 7",
            ] {
                postgres.run(&format!("UPDATE TABLE SET {change}").replace("TABLE", &format!("{identity}_t")));
                job.wait_until_equal(&postgres, &expected);
            }
        }
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_stream_is_joined_with_the_loaded_table() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(
        r#"CREATE SCHEMA "a'b"; CREATE TYPE tier AS ENUM ('free', 'paid');
           CREATE TABLE "a'b"."Use""rs" ("Id" int PRIMARY KEY, tier tier);
           INSERT INTO "a'b"."Use""rs" VALUES (1, 'free'), (2, 'paid');
           CREATE TABLE other (id int PRIMARY KEY); CREATE PUBLICATION "all' ""tables" FOR ALL TABLES"#,
    );
    let directory = tempfile::tempdir().unwrap();
    let orders = directory.path().join("orders.json");
    std::fs::write(&orders, "{\"buyer\":1}\n{\"buyer\":2}\n{\"buyer\":3}\n").unwrap();
    let script = format!(
        r#"CREATE TABLE users (id INT PRIMARY KEY, tier VARCHAR)
           WITH ({}, table = '"a''b"."Use""rs"', slot = 'users', publication = 'all'' "tables');
           CREATE SOURCE orders (buyer INT) WITH (connector = 'files', path = '{}', bounded = 'true');
           CREATE SINK out WITH ({SINK}) AS
           SELECT o.buyer, u.tier FROM orders o LEFT JOIN users u ON o.buyer = u.id"#,
        postgres.options(),
        orders.display()
    );
    let mut job = Job::start(script, 2);
    wait(|| (job.rows().len() < 3).then(|| format!("{:?}", job.handle.problems())));
    postgres.run("INSERT INTO other VALUES (1); TRUNCATE other");
    job.drain();
    assert_eq!(job.rows(), ["1 free", "2 paid", "3 NULL"]);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn an_idle_table_retains_no_wal() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1); CREATE TABLE busy (n int)");
    let job = Job::start(script(&postgres, "id INT PRIMARY KEY", "SELECT * FROM t"), 1);
    job.wait_until_equal(&postgres, "TABLE t");
    postgres.run("INSERT INTO busy SELECT generate_series(1, 1000)");
    let lsn = postgres.run("SELECT pg_current_wal_lsn()");
    // A checkpoint logs the running transactions, and the slot can restart only at such a record.
    let released = format!(
        "CHECKPOINT; SELECT restart_lsn >= '{}' FROM pg_replication_slots",
        lsn.trim()
    );
    wait_for_sql(&postgres, &released);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_row_that_cannot_be_decoded_is_a_dead_letter_and_leaves_the_table() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run("CREATE TABLE t (id int PRIMARY KEY, n bigint); INSERT INTO t VALUES (1, 1), (2, 2), (3, 1e10)");
    let job = Job::start(script(&postgres, "id INT PRIMARY KEY, n INT", "SELECT * FROM t"), 1);
    let decodable = "SELECT * FROM t WHERE n < 1e9";
    job.wait_until_equal(&postgres, decodable);
    postgres.run("UPDATE t SET n = 1e10 WHERE id = 1; UPDATE t SET n = 3 WHERE id = 3");
    job.wait_until_equal(&postgres, decodable);
    wait(|| {
        job.handle
            .dropped_rows()
            .iter()
            .all(|loss| loss.rows < 2)
            .then(|| "two dead letters".to_owned())
    });
    let loss = &job.handle.dropped_rows()[0];
    assert_eq!((loss.reason.as_str(), loss.rows), ("n: not a value of INT", 2));
    assert!(
        loss.first.starts_with(r#"table "public"."t" at {"id":"3"}, LSN 0/"#),
        "{loss:?}"
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_rejected_row_gets_its_large_value_when_it_is_repaired() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(&format!(
        "CREATE TABLE t (id int PRIMARY KEY, n bigint, body text);
         INSERT INTO t SELECT i, CASE i WHEN 1 THEN 1e10 ELSE 0 END, {} FROM generate_series(1, 3) i",
        large("i")
    ));
    let select = "SELECT id, n, md5(body) AS body FROM t";
    let mut job = Job::start(script(&postgres, "id INT PRIMARY KEY, n INT, body VARCHAR", select), 1);
    for change in ["SELECT 1", "UPDATE t SET n = 1e10 WHERE id = 2"] {
        postgres.run(change);
        job.wait_until_equal(&postgres, &format!("{select} WHERE n = 0"));
    }
    job.restart(2);
    postgres.run("UPDATE t SET n = 7");
    job.wait_until_equal(&postgres, select);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_bounded_table_is_read_once_without_a_slot() {
    let Some(postgres) = Postgres::builder().setting("wal_level=replica").start() else {
        return;
    };
    postgres.run(
        "CREATE TABLE t (id int PRIMARY KEY, price numeric(6, 2)) PARTITION BY HASH (id);
         CREATE TABLE t0 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 0);
         CREATE TABLE t1 PARTITION OF t FOR VALUES WITH (MODULUS 2, REMAINDER 1);
         INSERT INTO t SELECT i, i / 100.0 FROM generate_series(1, 5000) i",
    );
    for declaration in [
        "TABLE t (id INT PRIMARY KEY, price DECIMAL(6, 2))",
        "SOURCE t (price DECIMAL(6, 2))",
    ] {
        let select = "SELECT count(*) AS n, sum(price) AS total FROM t";
        let script = format!(
            "CREATE {declaration} WITH ({}, table = 't', bounded = 'true');
             CREATE SINK out WITH (connector = 'blackhole') AS {select}",
            postgres.options()
        );
        assert_eq!(rows(&script, 2), query(&postgres, select));
    }
    assert_eq!(postgres.run("SELECT count(*) FROM pg_publication"), "0\n");
}
