//! HTTP lookup tables and the HTTPS sink, against Flask.

use serde_json::json;

use super::job::{Job, sorted};
use super::service::{Service, TOKEN};

const OUT: &str = "CREATE SINK out WITH (connector = 'blackhole') AS";
const NAMES: &str = "SELECT n, name FROM input LEFT JOIN users ON users.id = input.id";

fn users(options: &str) -> String {
    format!(
        "CREATE TABLE users (name VARCHAR, id BIGINT PRIMARY KEY, tags ARRAY<INT>) WITH (lookup = 'true', {options});"
    )
}

fn names_job(options: &str) -> Job {
    Job::new("n BIGINT, id BIGINT", &format!("{} {OUT} {NAMES}", users(options)))
}

fn event(n: u64) -> String {
    json!({"n": n, "id": n % 40}).to_string()
}

fn name(n: u64) -> Option<String> {
    (n % 10 != 9).then(|| format!("user {}", n % 40))
}

fn named(count: u64) -> Vec<String> {
    sorted((0..count).map(|n| format!("{n} {}", name(n).as_deref().unwrap_or("NULL"))))
}

#[test]
fn rows_keep_their_order_on_the_way_to_an_https_sink_and_each_key_is_requested_once() {
    let Some(service) = Service::start() else { return };
    let table = users(&format!(
        "{}, concurrency = 4, cache_ttl_ms = 3600000",
        service.options("/users/{id}")
    ));
    let script = format!(
        "{table} CREATE SINK out WITH ({}) AS {NAMES}",
        service.options("/events")
    );
    let mut job = Job::new("n BIGINT, id BIGINT", &script);
    job.feed((0..10_000).map(event));
    job.feed([r#"{"n": 10000}"#]);
    job.start(1);
    job.drain();
    let received = service.read("events");
    let received: Vec<serde_json::Value> = received.lines().map(|line| line.parse().unwrap()).collect();
    let expected = (0..10_000).map(|n| json!({"n": n, "name": name(n)}));
    let expected: Vec<_> = expected.chain([json!({"n": 10_000, "name": null})]).collect();
    assert!(received == expected, "{} rows", received.len());
    assert_eq!(service.read("requests").matches("/users/").count(), 40);
    // The sink has one request of its own.
    assert!(service.requests().into_iter().all(|concurrency| concurrency <= 4 + 1));
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_cache_is_limited_by_its_ttl_and_its_rows() {
    let Some(service) = Service::start() else { return };
    // The keys 1, 2, 2, 1. A cache of one row has lost the key 1 by the end.
    for (options, requests) in [
        ("cache_ttl_ms = 3600000", 2),
        ("cache_ttl_ms = 3600000, cache_rows = 1", 3),
        ("cache_ttl_ms = 1", 4),
    ] {
        service.write("requests", "");
        let mut job = names_job(&format!("{}, {options}", service.options("/users/{id}")));
        job.start(1);
        for (count, n) in (1..).zip([1, 2, 42, 41]) {
            job.feed([event(n)]);
            job.wait_for_rows(count);
            // The start of an epoch and its commit are more than a millisecond apart.
            let committed = job.handle.committed();
            job.wait("another epoch", |job| job.handle.committed() > committed + 1);
        }
        assert_eq!(job.rows("out"), ["1 user 1", "2 user 2", "41 user 1", "42 user 2"]);
        assert_eq!(service.requests().len(), requests, "{options}");
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn outages_and_restarts_lose_and_repeat_no_row() {
    let Some(mut service) = Service::start() else { return };
    let mut job = names_job(&format!(
        "{}, cache_rows = 0, concurrency = 4",
        service.options("/users/{id}?key=hidden")
    ));
    job.feed((0..20).map(event));
    job.start(2);
    job.wait_for_rows(20);

    service.write("overloaded", "");
    job.feed((20..40).map(event));
    let problem = job.wait_for_problem("503 Service Unavailable");
    assert!(
        problem.starts_with(r#"failed to look up {"id":"#) && !problem.contains("hidden"),
        "{problem}"
    );
    service.remove("overloaded");
    job.wait_for_rows(40);
    job.assert_recovered();

    service.kill();
    job.feed((40..60).map(event));
    job.wait_for_problem("Connection refused");
    job.kill();
    assert_eq!(job.rows("out"), named(40));
    service.restart();
    job.start(3);
    job.wait_for_rows(60);

    service.write("token", "Bearer rotated");
    job.feed((60..80).map(event));
    assert!(!job.wait_for_problem("401 Unauthorized").contains(TOKEN));
    service.write("client_token", "Bearer rotated");
    job.drain();
    assert_eq!(job.rows("out"), named(80));
}

#[test]
fn a_stalled_service_times_out_and_stops_the_source() {
    let Some(service) = Service::start() else { return };
    service.write("stalled", "");
    let script = format!(
        "{} CREATE SOURCE bids (auction BIGINT) WITH (connector = 'generator', kind = 'bids');
         {OUT} SELECT name FROM bids JOIN users ON id = auction % 3",
        users(&format!("{}, timeout_ms = 200", service.options("/users/{id}")))
    );
    let mut job = Job::new("n BIGINT", &script);
    job.start(1);
    job.wait_for_problem("the request timed out after 200 ms");
    job.wait("a full join", |job| job.measures("out.join").rows_in >= 1_024);
    let before = job.measures("bids");
    job.wait("more polls of the source", |job| {
        job.measures("bids").busy_us > before.busy_us
    });
    assert_eq!(job.measures("bids").rows_in, before.rows_in);
    assert_eq!(job.measures("out.join").rows_out, 0);
}

#[test]
fn keys_reach_the_service_unchanged() {
    let Some(service) = Service::start() else { return };
    let script = format!(
        "CREATE TABLE echo (segment VARCHAR, text VARCHAR, seen VARCHAR, PRIMARY KEY (text, segment))
         WITH (lookup = 'true', dead_letter = 'dead', {});
         CREATE TABLE model (country VARCHAR, amount DOUBLE, score DOUBLE, seen VARCHAR, PRIMARY KEY (country, amount))
         WITH (lookup = 'true', method = 'POST', {});
         CREATE SINK dead (reason VARCHAR) WITH (connector = 'blackhole');
         {OUT} SELECT echo.seen, model.seen AS posted, score FROM input
         JOIN echo ON segment = a AND text = b JOIN model ON country = b AND amount = x",
        service.options("/echo/{segment}"),
        service.options("/score"),
    );
    let mut job = Job::new("a VARCHAR, b VARCHAR, x DOUBLE", &script);
    let valid = [("a b?c#d", "x&admin=1"), ("é%41+", "\"\r\n/../"), ("...", "")];
    let invalid = ["", ".", "..", "../users/1", "a\\b"].map(|segment| (segment, "b"));
    job.feed(
        valid
            .iter()
            .chain(&invalid)
            .map(|(a, b)| json!({"a": a, "b": b, "x": 1.25}).to_string()),
    );
    job.start(1);
    job.drain();
    assert_eq!(
        job.rows("out"),
        sorted(valid.map(|(a, b)| format!("{a}|{b}|1 {b} 2.5")))
    );
    assert_eq!(job.rows("dead"), ["the key is not a valid segment of a URL path"; 5]);
    assert_eq!(service.requests().len(), 2 * valid.len());
}

#[test]
fn unusable_responses_are_dead_letters_of_all_joins() {
    let Some(service) = Service::start() else { return };
    let script = format!(
        "CREATE TABLE responses (kind VARCHAR PRIMARY KEY, n INT)
         WITH (lookup = 'true', dead_letter = 'dead', record_bytes_max = 10000, {});
         CREATE SINK dead (source VARCHAR, place VARCHAR, reason VARCHAR) WITH (connector = 'blackhole');
         {OUT} SELECT kind, n FROM input LEFT JOIN responses USING (kind);
         CREATE SINK known WITH (connector = 'blackhole') AS
         SELECT responses.kind FROM input JOIN responses ON responses.kind = input.kind WHERE input.kind < 'i'",
        service.options("/responses/{kind}"),
    );
    let mut job = Job::new("kind VARCHAR", &script);
    let kinds = ["empty", "endless", "html", "mistyped", "refused", "valid"];
    job.feed(kinds.map(|kind| json!({"kind": kind}).to_string()));
    job.start(2);
    job.drain();
    let expected = [
        "empty NULL",
        "endless NULL",
        "html NULL",
        "mistyped NULL",
        "refused NULL",
        "valid 1",
    ];
    assert_eq!(job.rows("out"), expected);
    assert!(job.rows("known").is_empty());
    let expected = [
        r#"responses {"kind":"endless"} longer than 10000 bytes"#,
        r#"responses {"kind":"endless"} longer than 10000 bytes"#,
        r#"responses {"kind":"html"} not JSON"#,
        r#"responses {"kind":"html"} not JSON"#,
        r#"responses {"kind":"mistyped"} n: not a value of INT"#,
        r#"responses {"kind":"refused"} the server responded with 422 Unprocessable Entity"#,
    ];
    assert_eq!(job.rows("dead"), expected);
    assert_eq!(job.handle.dropped_rows().iter().map(|loss| loss.rows).sum::<u64>(), 6);
}

#[test]
fn views_conditions_and_the_order_of_the_tables_work_as_with_a_stored_table() {
    let Some(service) = Service::start() else { return };
    let script = format!(
        "{} CREATE VIEW even AS SELECT id, UPPER(name) AS name FROM users WHERE id % 2 = 0;
         {OUT} SELECT n, name FROM input LEFT JOIN even ON even.id = input.id AND n < 4;
         CREATE SINK swapped WITH (connector = 'blackhole') AS
         SELECT n, tags FROM users JOIN input ON users.id = input.id + 5 WHERE name <> 'user 7';
         CREATE SINK flink WITH (connector = 'blackhole') AS
         SELECT n FROM input JOIN users FOR SYSTEM_TIME AS OF PROCTIME() AS u ON u.id = input.id + 8",
        users(&service.options("/users/{id}"))
    );
    let mut job = Job::new("n BIGINT, id INT", &script);
    job.feed((1..5).map(event));
    job.start(1);
    job.drain();
    assert_eq!(job.rows("out"), ["1 NULL", "2 USER 2", "3 NULL", "4 NULL"]);
    assert_eq!(job.rows("swapped"), ["1 [6, 7]", "3 [8, 9]"]);
    assert_eq!(job.rows("flink"), ["2", "3", "4"]);
}

#[test]
fn an_untrusted_certificate_and_a_missing_credential_are_explained() {
    let Some(service) = Service::start() else { return };
    let untrusted = format!("connector = 'http', url = '{}'", service.url("/events"));
    let sink = |options: &str| {
        Job::new(
            "n BIGINT",
            &format!("CREATE SINK out WITH ({options}) AS SELECT n FROM input"),
        )
    };
    for mut job in [names_job(&untrusted), sink(&untrusted)] {
        job.feed([event(1)]);
        job.start(1);
        assert!(job.wait_for_problem("is not trusted").contains("tls.ca"));
    }
    let unset = format!("{untrusted}, 'headers_env.authorization' = 'PROFFER_TEST_UNSET'");
    for mut job in [names_job(&unset), sink(&unset)] {
        job.start(1);
        let error = job.join().unwrap_err().to_string();
        assert!(error.contains("PROFFER_TEST_UNSET, which is not set"), "{error}");
    }
    assert!(service.requests().is_empty());
}

#[test]
fn a_header_can_come_from_a_variable() {
    let Some(service) = Service::start() else { return };
    // A test cannot set a variable safely, so the token is one that every process has.
    service.write("token", std::env::var("PATH").unwrap());
    let options = service.options("/users/{id}");
    let (options, _) = options.split_once("'headers_file").unwrap();
    let mut job = names_job(&format!("{options} 'headers_env.authorization' = 'PATH'"));
    job.feed([event(1)]);
    job.start(1);
    job.drain();
    assert_eq!(job.rows("out"), ["1 user 1"]);
}
