//! Updates of jobs that mirror PostgreSQL tables.

use std::fs;
use std::path::Path;

use proffer_test_postgres::Postgres;

use super::job::Job;

const TABLES: &str = "
    CREATE TABLE orders (id int PRIMARY KEY, customer int, amount int);
    CREATE TABLE customers (id int PRIMARY KEY, name text);
    INSERT INTO orders SELECT i, i % 4, i FROM generate_series(1, 50) i;
    INSERT INTO customers SELECT i, 'name ' || i FROM generate_series(0, 3) i;
    CREATE TABLE o (id int PRIMARY KEY, v text NOT NULL);
    CREATE TABLE deletes (id int);
    CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO deletes VALUES (OLD.id); RETURN NULL; END';
    CREATE TRIGGER log AFTER DELETE ON o FOR EACH ROW EXECUTE FUNCTION log();";

/// Runs a script whose sink `o` gets these queries, and waits until `o` equals them.
#[track_caller]
fn update(job: &mut Job, postgres: &Postgres, queries: &[&str]) {
    let options = postgres.options();
    let inserts = queries.iter().map(|query| format!("INSERT INTO o {query};"));
    let script = format!(
        "CREATE TABLE orders (id INT PRIMARY KEY, customer INT, amount INT) WITH ({options}, table = 'orders', slot = 'a');
         CREATE TABLE customers (id INT PRIMARY KEY, name VARCHAR) WITH ({options}, table = 'customers', slot = 'b');
         CREATE SINK o (id INT, v VARCHAR) WITH ({options}, table = 'o', key = 'id'); {}",
        inserts.collect::<String>()
    );
    job.start(&script, 1 + script.len() % 3);
    check(job, postgres, queries);
}

#[track_caller]
fn check(job: &mut Job, postgres: &Postgres, queries: &[&str]) {
    let expected = postgres.run(&format!("{} ORDER BY 1", queries.join(" UNION ALL ")));
    job.wait_for(&expected, || postgres.run("TABLE o ORDER BY 1"));
}

fn contains(path: &Path, text: &[u8]) -> bool {
    match fs::read_dir(path) {
        Ok(mut entries) => entries.any(|entry| contains(&entry.unwrap().path(), text)),
        Err(_) => fs::read(path).unwrap().windows(text.len()).any(|window| window == text),
    }
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_keyed_sink_converges_and_never_loses_a_row_that_both_queries_have() {
    let Some(postgres) = Postgres::builder().password("s3cret").start() else {
        return;
    };
    postgres.run(TABLES);
    let mut job = Job::new();
    let copy = "SELECT id, CAST(amount AS VARCHAR) FROM orders";
    let names = "SELECT o.id, c.name FROM orders o JOIN customers c ON o.customer = c.id";
    // These add a column and a table, remove the table, and use its slot again.
    for query in [copy, names, copy, names] {
        update(&mut job, &postgres, &[query]);
        postgres.run("UPDATE orders SET amount = amount + 1; UPDATE customers SET name = name || 'x'");
        check(&mut job, &postgres, &[query]);
    }
    assert_eq!(postgres.run("SELECT count(*) FROM deletes"), "0\n");
    let [high, low] = ["> 30", "< 10"].map(|limit| format!("{copy} WHERE amount {limit}"));
    let sums = "SELECT customer, CAST(SUM(amount) AS VARCHAR) FROM orders GROUP BY customer";
    for queries in [&[&*high][..], &[&high, &low], &[&low], &[sums], &[copy]] {
        update(&mut job, &postgres, queries);
        postgres
            .run("UPDATE orders SET amount = 45 - amount; DELETE FROM orders WHERE id = (SELECT max(id) FROM orders)");
        check(&mut job, &postgres, queries);
    }
    job.kill();
    assert!(contains(job.store.path(), b"CREATE TABLE orders") && !contains(job.store.path(), b"s3cret"));
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_reload_and_an_update_in_one_step_remove_the_rows_that_are_gone() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(TABLES);
    let mut job = Job::new();
    update(&mut job, &postgres, &["SELECT id, CAST(amount AS VARCHAR) FROM orders"]);
    job.kill();
    let is_dropped = "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE NOT active";
    proffer_skip::wait::Wait::up_to(std::time::Duration::from_secs(60)).blocking("a free slot", || {
        postgres.run(is_dropped);
        let slots = postgres.run("SELECT slot_name FROM pg_replication_slots");
        slots.is_empty().then_some(()).ok_or(slots)
    });
    postgres.run("DELETE FROM orders WHERE id > 40");
    job.resume.reloads.insert("orders".to_owned(), 1);
    let doubled = ["SELECT id, CAST(2 * amount AS VARCHAR) FROM orders"];
    update(&mut job, &postgres, &doubled);
    postgres.run("TRUNCATE orders; INSERT INTO orders VALUES (1, 1, 1)");
    check(&mut job, &postgres, &doubled);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_join_with_a_bounded_table_is_rebuilt_and_reloaded_without_consent() {
    let Some(postgres) = Postgres::start() else { return };
    postgres.run(TABLES);
    let options = postgres.options();
    let query = |name: &str| format!("SELECT o.id, {name} AS v FROM orders o JOIN customers c ON o.customer = c.id");
    let script = |name: &str| {
        format!(
            "CREATE TABLE orders (id INT PRIMARY KEY, customer INT) WITH ({options}, table = 'orders', slot = 'a');
             CREATE TABLE customers (id INT PRIMARY KEY, name VARCHAR) WITH ({options}, table = 'customers', bounded = TRUE);
             CREATE SINK o WITH ({options}, table = 'o', key = 'id') AS {}",
            query(name)
        )
    };
    let mut job = Job::new();
    for name in ["c.name", "UPPER(c.name)"] {
        job.start(&script(name), 2);
        check(&mut job, &postgres, &[&query(name)]);
    }
    postgres.run("DELETE FROM customers WHERE id = 1; UPDATE customers SET name = 'other' WHERE id = 2");
    let plan = proffer_stream_engine::sql::plan(&script("UPPER(c.name)")).unwrap();
    assert_eq!(
        proffer_stream_engine::update::check_reload(&plan, "customers", false),
        Ok(())
    );
    job.resume.reloads.insert("customers".to_owned(), 1);
    job.start(&script("UPPER(c.name)"), 1);
    check(&mut job, &postgres, &[&query("UPPER(c.name)")]);
}
