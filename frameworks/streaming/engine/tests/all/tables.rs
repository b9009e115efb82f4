//! Lookup joins, whose tables are loaded before the stream starts.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use crate::sql_run::{rows, start};

/// Writes orders and their users, who each have a name and one of three cities.
fn write(directory: &Path, orders: u64, users: u64) {
    let text = |count: u64, line: &dyn Fn(u64) -> String| {
        (0..count).fold(String::new(), |mut text, n| {
            writeln!(text, "{}", line(n)).unwrap();
            text
        })
    };
    let order = |n: u64| format!("{{\"id\":{n},\"user\":{}}}", n % users);
    let user = |n: u64| format!("{{\"id\":{n},\"name\":\"user {n}\",\"city\":{}}}", n % 3);
    let city = |n: u64| format!("{{\"id\":{n},\"name\":\"city {n}\"}}");
    fs::write(directory.join("orders.json"), text(orders, &order)).unwrap();
    fs::write(directory.join("users.json"), text(users, &user)).unwrap();
    fs::write(directory.join("cities.json"), text(3, &city)).unwrap();
}

/// The declarations, with extra options for the orders and for the tables.
fn declared(directory: &Path, orders: &str, tables: &str) -> String {
    let directory = directory.display();
    format!(
        "CREATE SOURCE orders (id BIGINT, user BIGINT) WITH (connector = 'files', path = '{directory}/orders.json'{orders});
         CREATE TABLE users (id BIGINT PRIMARY KEY, name VARCHAR, city BIGINT)
         WITH (connector = 'files', path = '{directory}/users.json'{tables});
         CREATE TABLE cities (id BIGINT PRIMARY KEY, name VARCHAR)
         WITH (connector = 'files', path = '{directory}/cities.json'{tables});
         CREATE SINK out WITH (connector = 'blackhole') AS "
    )
}

const NAMES: &str = "SELECT o.id, u.name FROM orders o JOIN users u ON o.user = u.id";
const BOUNDED: &str = ", bounded = TRUE";

fn names(orders: u64, users: u64) -> Vec<String> {
    let mut rows: Vec<String> = (0..orders).map(|n| format!("{n} user {}", n % users)).collect();
    rows.sort();
    rows
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_stream_begins_when_its_tables_were_read() {
    let dir = tempfile::tempdir().unwrap();
    for (orders, users) in [(2, 2), (20_000, 1_000), (10, 30_000)] {
        write(dir.path(), orders, users);
        for workers in [1, 3] {
            let script = declared(dir.path(), BOUNDED, BOUNDED) + NAMES;
            assert!(
                rows(&script, workers) == names(orders, users),
                "{orders} orders, {workers} workers"
            );
            // An unbounded table is first read up to its end at startup.
            let script = declared(dir.path(), "", "") + NAMES;
            let running = start(&script, workers, None);
            running.wait_for("out.join", orders);
            assert!(
                running.drain() == names(orders, users),
                "{orders} orders, {workers} workers"
            );
        }
    }
}

#[test]
fn a_stream_waits_for_all_of_its_tables() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 3_000, 900);
    let script = declared(dir.path(), BOUNDED, BOUNDED)
        + "SELECT o.id, c.name FROM orders o JOIN users u ON o.user = u.id JOIN cities c ON u.city = c.id";
    let mut expected: Vec<String> = (0..3_000).map(|n| format!("{n} city {}", n % 900 % 3)).collect();
    expected.sort();
    assert!(rows(&script, 2) == expected);
}

#[test]
fn a_table_that_is_looked_up_in_itself_does_not_wait_for_itself() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 1, 10);
    let script = declared(dir.path(), BOUNDED, BOUNDED)
        + "SELECT a.id, b.name FROM (SELECT id, city FROM users) AS a LEFT JOIN users AS b ON a.city = b.id";
    assert_eq!(rows(&script, 2).len(), 10);
}

#[test]
fn an_empty_table_is_no_reason_to_wait_and_a_missing_one_is_told() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path(), 5, 1);
    fs::write(dir.path().join("users.json"), "").unwrap();
    let script =
        declared(dir.path(), BOUNDED, BOUNDED) + "SELECT o.id, u.name FROM orders o LEFT JOIN users u ON o.user = u.id";
    assert_eq!(rows(&script, 2), ["0 NULL", "1 NULL", "2 NULL", "3 NULL", "4 NULL"]);
    for tables in [BOUNDED, ""] {
        let users = dir.path().join("users.json");
        fs::remove_file(&users).unwrap();
        let running = start(&(declared(dir.path(), BOUNDED, tables) + NAMES), 2, None);
        running.wait("what is waited for", |handle| {
            let told = |(step, trouble): &(String, Option<String>)| {
                step == "orders" && trouble.as_ref().is_some_and(|text| text.contains("lookup table users"))
            };
            handle.problems().iter().any(told)
        });
        fs::write(&users, "{\"id\":0,\"name\":\"Ada\"}\n").unwrap();
        running.wait_for("out.join", 5);
        assert_eq!(running.drain(), ["0 Ada", "1 Ada", "2 Ada", "3 Ada", "4 Ada"]);
    }
}

#[test]
fn a_job_that_is_stopped_while_it_reads_its_table_goes_on_with_that() {
    let (dir, store) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    write(dir.path(), 1_000, 100);
    fs::remove_file(dir.path().join("cities.json")).unwrap();
    let script = declared(dir.path(), BOUNDED, BOUNDED)
        + "SELECT o.id, u.name, c.name AS city FROM orders o JOIN users u ON o.user = u.id JOIN cities c ON u.city = c.id";
    let running = start(&script, 2, Some(store.path()));
    running.wait_for("users", 100);
    running.wait("a snapshot", |handle| handle.committed() > 2);
    running.stop();
    write(dir.path(), 1_000, 100);
    let found = start(&script, 3, Some(store.path())).end();
    assert_eq!(found["out"].len(), 1_000);
    // After a restart, the stream does not wait for a table that was already loaded.
    let script = declared(dir.path(), "", "") + NAMES;
    let store = tempfile::tempdir().unwrap();
    let running = start(&script, 1, Some(store.path()));
    running.wait_for_commits("out", 1_000);
    let committed = running.handle.committed();
    // The restart gets a new sink, so wait until no snapshot in flight can have a handle of this one.
    running.wait("a snapshot of all", |handle| handle.committed() > committed + 12);
    running.stop();
    fs::remove_file(dir.path().join("users.json")).unwrap();
    let mut orders = fs::File::options()
        .append(true)
        .open(dir.path().join("orders.json"))
        .unwrap();
    std::io::Write::write_all(&mut orders, b"{\"id\":1000,\"user\":7}\n").unwrap();
    let running = start(&script, 2, Some(store.path()));
    running.wait_for("out.join", 1);
    assert!(running.drain().contains(&"1000 user 7".to_owned()));
}
