//! PostgreSQL lookup tables, against Debian's server.

use std::collections::BTreeMap;

use serde_json::json;

use super::job::{Job, sorted};
use proffer_test_postgres::Postgres;

const OUT: &str = "CREATE SINK out WITH (connector = 'blackhole') AS";

#[test]
#[ignore = "run by .ci/run databases"]
fn windows_are_complete_despite_kills_of_the_database_and_of_the_job() {
    let Some(mut postgres) = Postgres::builder().tls().password("s3cr3t").start() else {
        return;
    };
    postgres.run(
        "CREATE TABLE shops (id integer PRIMARY KEY, region text);
         INSERT INTO shops SELECT id, 'r' || id % 3 FROM generate_series(0, 8999) AS id",
    );
    let script = format!(
        "CREATE TABLE shops (id BIGINT PRIMARY KEY, region VARCHAR)
         WITH (lookup = 'true', 'table' = 'shops', cache_rows = 100, {});
         CREATE VIEW sales AS SELECT at, region FROM input LEFT JOIN shops ON id = shop;
         {OUT} SELECT window_start, region, COUNT(*) AS n FROM TUMBLE(sales, at, INTERVAL '1' SECOND)
         GROUP BY window_start, window_end, region",
        postgres.options()
    );
    let mut job = Job::new("at TIMESTAMP, shop BIGINT, WATERMARK FOR at AS at", &script);
    let shop = |at: u64| at * 77 % 10_000;
    let sale = |at: u64| format!(r#"{{"at":{at},"shop":{}}}"#, shop(at));
    job.feed((0..10_000).map(sale));
    job.start(2);
    job.wait_for_rows(4 * 9);

    postgres.kill();
    job.feed((10_000..40_000).map(sale));
    assert!(!job.wait_for_problem("Connection refused").contains("s3cr3t"));
    postgres.restart();
    job.wait_for_rows(4 * 39);
    job.assert_recovered();

    postgres.kill();
    job.feed((40_000..50_000).map(sale));
    job.wait_for_problem("Connection refused");
    job.kill();
    postgres.restart();
    job.start(3);
    job.drain();

    let mut counts: BTreeMap<String, u64> = BTreeMap::new();
    for at in 0..50_000 {
        let region = if shop(at) < 9_000 {
            format!("r{}", shop(at) % 3)
        } else {
            "NULL".to_owned()
        };
        *counts.entry(format!("{} {region}", at / 1_000 * 1_000)).or_default() += 1;
    }
    assert_eq!(
        job.rows("out"),
        sorted(counts.iter().map(|(group, count)| format!("{group} {count}")))
    );
    assert_eq!(job.handle.dropped_rows(), []);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_batch_of_composite_keys_is_one_query_with_parameters() {
    let builder = Postgres::builder().setting("shared_preload_libraries=pg_stat_statements");
    let Some(postgres) = builder.setting("timezone=Asia/Tokyo").start() else {
        return;
    };
    postgres.run(
        r#"CREATE EXTENSION pg_stat_statements;
           CREATE SCHEMA shop;
           CREATE TABLE shop."odd ""prices" ("Item" text, since timestamp, price numeric, sizes int[], PRIMARY KEY ("Item", since));
           INSERT INTO shop."odd ""prices" VALUES
               ('''); DROP TABLE x; --', '1970-01-01 00:00:01', 1.5, '{1,2}'),
               ('{a,"b"}', '1970-01-01 00:00:02', 2.25, NULL),
               ('{a,"b"}', '1970-01-01 00:00:03', 3, '{}')"#,
    );
    let script = format!(
        r#"CREATE TABLE prices (price DECIMAL(6, 2), since TIMESTAMP, item VARCHAR, sizes ARRAY<INT>, PRIMARY KEY (item, since))
           WITH (lookup = 'true', 'table' = 'shop."odd ""prices"', {});
           {OUT} SELECT n, item, price, sizes FROM input JOIN prices ON since = at AND item = name"#,
        postgres.options()
    );
    let mut job = Job::new("n INT, name VARCHAR, at TIMESTAMP", &script);
    let keys = [
        ("'); DROP TABLE x; --", 1_000),
        (r#"{a,"b"}"#, 1_000),
        (r#"{a,"b"}"#, 2_000),
        ("\0", 2_000),
        (r#"{a,"b"}"#, 3_000),
    ];
    job.feed(
        (0..)
            .zip(keys)
            .map(|(n, (name, at))| json!({"n": n, "name": name, "at": at}).to_string()),
    );
    job.start(1);
    job.drain();
    let expected = [
        "0 '); DROP TABLE x; -- 1.50 [1, 2]",
        r#"2 {a,"b"} 2.25 NULL"#,
        r#"4 {a,"b"} 3.00 []"#,
    ];
    assert_eq!(job.rows("out"), expected);
    assert_eq!(
        postgres.run("SELECT calls FROM pg_stat_statements WHERE query LIKE 'SELECT k.n%'"),
        "1\n"
    );
}

#[test]
#[ignore = "run by .ci/run databases"]
fn invalid_keys_and_values_are_dead_letters_and_a_wrong_table_is_reported() {
    let Some(postgres) = Postgres::start() else { return };
    let script = format!(
        "CREATE TABLE devices (id VARCHAR PRIMARY KEY, size INT, note VARCHAR)
         WITH (lookup = 'true', 'table' = 'devices', dead_letter = 'dead', {});
         CREATE SINK dead (place VARCHAR, reason VARCHAR) WITH (connector = 'blackhole');
         {OUT} SELECT n, size, note FROM input LEFT JOIN devices ON id = device",
        postgres.options()
    );
    let mut job = Job::new("n INT, device VARCHAR", &script);
    let uuid = |n: u32| format!("0000000A-0000-0000-0000-{n:012}");
    let keys = [uuid(0), "no uuid".to_owned(), uuid(2), uuid(3), uuid(4)];
    job.feed(
        (0..)
            .zip(keys)
            .map(|(n, device)| json!({"n": n, "device": device}).to_string()),
    );
    job.start(1);
    job.wait_for_problem(r#"has no table "devices""#);
    postgres.run(&format!(
        "CREATE TABLE devices (id uuid, size bigint, note text);
         INSERT INTO devices VALUES ('{0}', 1, 'a'), ('{0}', 2, 'b'), ('{1}', 1e12, ''), ('{2}', 3, repeat('x', 2000000))",
        uuid(0),
        uuid(2),
        uuid(3)
    ));
    job.wait_for_problem("has more than one row");
    assert!(job.handle.permanent_problem().is_some());
    postgres.run("DELETE FROM devices WHERE size = 2");
    job.drain();
    assert_eq!(
        job.rows("out"),
        ["0 1 a", "1 NULL NULL", "2 NULL NULL", "3 NULL NULL", "4 NULL NULL"]
    );
    let expected = [
        format!(r#"{{"id":"{}"}} size: not a value of INT"#, uuid(2)),
        format!(r#"{{"id":"{}"}} longer than 1048576 bytes"#, uuid(3)),
        r#"{"id":"no uuid"} the database rejected the key"#.to_owned(),
    ];
    assert_eq!(job.rows("dead"), expected);
}

#[test]
#[ignore = "run by .ci/run databases"]
fn a_chain_of_lookups_behind_an_exchange_resumes_after_backpressure() {
    let Some(postgres) = Postgres::start() else { return };
    let script = format!(
        "CREATE TABLE next (id BIGINT PRIMARY KEY, successor BIGINT) WITH (lookup = 'true', 'table' = 'next', {});
         CREATE VIEW ids AS SELECT DISTINCT n FROM input;
         {OUT} SELECT b.successor FROM ids
         JOIN next AS a ON a.id = n JOIN next AS b ON b.id = a.successor",
        postgres.options()
    );
    let mut job = Job::new("n BIGINT", &script);
    job.feed((0..40_000).map(|n| format!(r#"{{"n":{n}}}"#)));
    job.start(2);
    job.wait("backpressure", |job| job.measures("out.join").rows_in >= 32_768);
    postgres.run("CREATE TABLE next AS SELECT id, id + 1 AS successor FROM generate_series(0, 40000) AS id; CREATE INDEX ON next (id)");
    job.drain();
    assert!(job.rows("out") == sorted((2..40_002).map(|n: u32| n.to_string())));
}
