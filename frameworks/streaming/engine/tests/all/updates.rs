//! Updating queries without windows against a batch computation over the same rows.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::thread;
use std::time::{Duration, Instant};

use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use crate::memory::Memory;
use crate::restarts::{Dice, all_bids};
use crate::sql_run::{graph, rows, start};

/// Applies a changelog, whose last value is the operation, and returns the sorted result.
pub(crate) fn left(changes: &[String]) -> Vec<String> {
    let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
    for change in changes {
        let (row, operation) = change.rsplit_once(' ').unwrap();
        *counts.entry(row).or_default() += operation.parse::<i64>().unwrap().signum();
    }
    let left = |(row, count): (&str, i64)| {
        assert!((0..=1_000_000).contains(&count), "{row} is there {count} times");
        vec![row.to_owned(); count as usize]
    };
    counts.into_iter().flat_map(left).collect()
}

fn sorted(rows: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut rows: Vec<String> = rows.into_iter().collect();
    rows.sort();
    rows
}

/// The auction, price and time of a bid.
type Bid = (u64, u64, u64);

/// A query over bids, and its expected result for a prefix of them.
struct Query {
    text: &'static str,
    expected: fn(&[Bid]) -> Vec<String>,
}

fn totals(bids: &[Bid]) -> BTreeMap<u64, (u64, u64)> {
    let mut totals: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for (auction, price, _) in bids {
        let (count, sum) = totals.entry(*auction).or_default();
        (*count, *sum) = (*count + 1, *sum + price);
    }
    totals
}

const QUERIES: [Query; 8] = [
    // Global aggregates, over the source and over a changelog.
    Query {
        text: "SELECT bids, COUNT(*), MAX(auction), SUM(total)
               FROM (SELECT auction, COUNT(*) AS bids, SUM(price) AS total FROM bid GROUP BY auction) AS totals GROUP BY bids",
        expected: |bids| {
            let mut counts: BTreeMap<u64, (u64, u64, u64)> = BTreeMap::new();
            for (auction, (count, sum)) in totals(bids) {
                let (auctions, most, total) = counts.entry(count).or_default();
                (*auctions, *most, *total) = (*auctions + 1, auction.max(*most), *total + sum);
            }
            let row = |(count, (auctions, most, total))| format!("{count} {auctions} {most} {total}");
            counts.into_iter().map(row).collect()
        },
    },
    // Top-N per group, and overall.
    Query {
        text: "SELECT auction, price, place FROM (
                 SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS place FROM bid
               ) AS ranked WHERE place <= 2",
        expected: |bids| {
            let mut prices: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
            bids.iter().for_each(|(auction, price, _)| prices.entry(*auction).or_default().push(*price));
            let first = |(auction, mut prices): (u64, Vec<u64>)| {
                prices.sort_unstable_by(|one, other| other.cmp(one));
                let places = (1..).zip(prices.into_iter().take(2));
                places.map(move |(place, price)| format!("{auction} {price} {place}")).collect::<Vec<_>>()
            };
            prices.into_iter().flat_map(first).collect()
        },
    },
    Query {
        text: "SELECT auction, bids FROM (SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction) AS counts
               ORDER BY bids DESC, auction LIMIT 3",
        expected: |bids| {
            let mut counts: Vec<_> = totals(bids).into_iter().map(|(auction, (count, _))| (count, auction)).collect();
            counts.sort_by_key(|(count, auction)| (std::cmp::Reverse(*count), *auction));
            counts.into_iter().take(3).map(|(count, auction)| format!("{auction} {count}")).collect()
        },
    },
    // A join of two changelogs, with unmatched rows.
    Query {
        text: "SELECT a.auction, a.bids, b.most
               FROM (SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction) AS a
               LEFT JOIN (SELECT auction, MAX(price) AS most FROM bid WHERE auction % 3 = 0 GROUP BY auction) AS b
               ON a.auction = b.auction",
        expected: |bids| {
            let most = |auction: u64| match auction % 3 {
                0 => bids.iter().filter(|bid| bid.0 == auction).map(|bid| bid.1).max().unwrap().to_string(),
                _ => "NULL".to_owned(),
            };
            let totals = totals(bids).into_iter();
            totals.map(|(auction, (count, _))| format!("{auction} {count} {}", most(auction))).collect()
        },
    },
    Query {
        text: "SELECT DISTINCT bids FROM (SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction HAVING COUNT(*) > 3) AS counts",
        expected: |bids| {
            let counts: BTreeSet<u64> = totals(bids).into_values().map(|(count, _)| count).collect();
            counts.into_iter().filter(|count| *count > 3).map(|count| count.to_string()).collect()
        },
    },
    // A scalar subquery.
    Query {
        text: "WITH counts AS (SELECT auction, COUNT(*) AS bids FROM bid GROUP BY auction)
               SELECT auction, bids FROM counts WHERE bids = (SELECT MAX(bids) FROM counts)",
        expected: |bids| {
            let totals = totals(bids);
            let most = totals.values().map(|(count, _)| *count).max();
            let first = totals.into_iter().filter(|(_, (count, _))| Some(*count) == most);
            first.map(|(auction, (count, _))| format!("{auction} {count}")).collect()
        },
    },
    // Duplicates that one side has more of.
    Query {
        text: "SELECT price % 5 AS rest FROM bid WHERE auction < 30 EXCEPT ALL SELECT price % 5 FROM bid WHERE auction >= 30",
        expected: |bids| {
            let mut counts: BTreeMap<u64, i64> = BTreeMap::new();
            for (auction, price, _) in bids {
                *counts.entry(price % 5).or_default() += if *auction < 30 { 1 } else { -1 };
            }
            let rows = |(rest, count): (u64, i64)| vec![rest.to_string(); usize::try_from(count).unwrap_or(0)];
            counts.into_iter().flat_map(rows).collect()
        },
    },
    // Windows over a changelog.
    Query {
        text: "SELECT EPOCH_MS(window_start) AS since, COUNT(*), SUM(bids) FROM TUMBLE((
                 SELECT auction, MIN(price) AS least, MAX(ts) AS last, COUNT(*) AS bids FROM bid GROUP BY auction
               ), last, INTERVAL '0.005' SECOND) GROUP BY window_start, window_end",
        expected: |bids| {
            let mut last: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
            for (auction, _, time) in bids {
                let (latest, count) = last.entry(*auction).or_default();
                (*latest, *count) = ((*latest).max(*time), *count + 1);
            }
            let mut windows: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
            for (time, count) in last.into_values() {
                let (auctions, sum) = windows.entry(time / 5 * 5).or_default();
                (*auctions, *sum) = (*auctions + 1, *sum + count);
            }
            windows.into_iter().map(|(since, (auctions, sum))| format!("{since} {auctions} {sum}")).collect()
        },
    },
];

/// A script whose only sink gets every change, for a given number and rate of bids.
fn script(query: &Query, rows: u64, rate: u64) -> String {
    format!(
        "CREATE SOURCE bid (auction BIGINT NOT NULL, price BIGINT, ts TIMESTAMP)
         WITH (connector = 'generator', kind = 'bids', rows = {rows}, keys = 40, splits = 5, rate = {rate});
         CREATE SINK out WITH (connector = 'files', path = '/nowhere', operation = 'op') AS {}",
        query.text
    )
}

/// Stops a job at random times, resumes it with a random number of workers, and checks the result of its whole
/// changelog.
fn torment(query: &Query, seed: u64, rows: u64, rate: u64) -> u32 {
    let plan = sql::plan(&script(query, rows, rate)).unwrap_or_else(|error| panic!("{error}"));
    let bids: Vec<_> = all_bids(40, rows).collect();
    let mut dice = Dice(seed);
    let dir = tempfile::tempdir().unwrap();
    let memory = Memory::default();
    // `EXCEPT ALL` compares all duplicates of a changed row in each epoch, which takes minutes on busy cores.
    let deadline = Instant::now() + Duration::from_secs(600);
    let mut stops = 0;
    loop {
        assert!(Instant::now() < deadline, "seed {seed}: it does not come to an end");
        let mut local = Local::new("updates", 1 + dice.roll(4) as usize);
        local.settings.epoch = Duration::from_millis(10);
        local.through_bytes = dice.roll(2) == 0;
        local.store = Some(dir.path().to_owned());
        let handle = Handle::default();
        let memories = BTreeMap::from([("out".to_owned(), memory.clone())]);
        let stop = {
            // Stop later each time, so that the job also finishes on a loaded machine.
            let at = Duration::from_millis((5 + dice.roll(120)) * u64::from(1 + stops / 4));
            let (handle, with_savepoint) = (handle.clone(), dice.roll(3) == 0);
            thread::spawn(move || {
                // This waits for no condition: it randomizes the time of the stop.
                thread::park_timeout(at);
                match with_savepoint {
                    true => handle.stop_with_savepoint(),
                    false => handle.stop(),
                }
            })
        };
        let plan = plan.clone();
        let started = Instant::now();
        let outcome = local.run(move || graph(&plan, &memories), &handle).unwrap();
        eprintln!("seed {seed}: attempt {stops} took {:.1?}", started.elapsed());
        stop.thread().unpark();
        stop.join().unwrap();
        if outcome == Outcome::Finished {
            let expected = sorted((query.expected)(&bids));
            assert_eq!(
                left(&memory.rows()),
                expected,
                "seed {seed} after {stops} stops: {}",
                query.text
            );
            return stops;
        }
        stops += 1;
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn what_is_left_of_all_changes_is_the_result_whatever_was_stopped() {
    let each = (0..).zip(&QUERIES);
    let stops: u32 = each.map(|(seed, query)| torment(query, seed, 20_000, 100_000)).sum();
    assert!(stops >= 5, "{stops} stops");
}

#[test]
#[ignore = "run by .ci/run long"]
fn a_thousand_stops_of_updating_queries_lose_and_double_nothing() {
    let mut seed = std::env::var("PROFFER_SEED").map_or(100, |seed| seed.parse().unwrap());
    let mut stops = 0;
    while stops < 1_000 {
        stops += torment(&QUERIES[seed as usize % QUERIES.len()], seed, 60_000, 150_000);
        seed += 1;
    }
}

/// A file that is written while a job reads it.
struct Growing {
    directory: tempfile::TempDir,
}

impl Growing {
    fn new(names: &[&str]) -> Growing {
        let directory = tempfile::tempdir().unwrap();
        for name in names {
            fs::write(directory.path().join(name), "").unwrap();
        }
        Growing { directory }
    }

    fn add(&self, name: &str, lines: &[&str]) {
        let mut file = fs::File::options()
            .append(true)
            .open(self.directory.path().join(name))
            .unwrap();
        lines.iter().for_each(|line| writeln!(file, "{line}").unwrap());
    }

    fn script(&self, text: &str) -> String {
        text.replace("${in}", &self.directory.path().display().to_string())
    }
}

#[test]
fn an_endless_source_is_answered_while_it_goes_on() {
    let files = Growing::new(&["sales"]);
    let script = files.script(
        "CREATE SOURCE sales (shop VARCHAR, amount INT) WITH (connector = 'files', path = '${in}/sales');
         CREATE SINK out WITH (connector = 'print') AS SELECT shop, COUNT(*), SUM(amount) FROM sales GROUP BY shop",
    );
    let running = start(&script, 2, None);
    files.add("sales", &[r#"{"shop":"a","amount":2}"#, r#"{"shop":"b","amount":5}"#]);
    running.wait_for("out", 2);
    files.add("sales", &[r#"{"shop":"a","amount":3}"#]);
    running.wait_for("out", 4);
    let told = running.drain();
    assert_eq!(told, ["a 1 2 -2", "a 1 2 1", "a 2 5 2", "b 1 5 1"]);
}

#[test]
fn the_first_row_that_comes_of_a_key_stays() {
    let files = Growing::new(&["visits"]);
    let script = files.script(
        "CREATE SOURCE visits (who VARCHAR, page VARCHAR) WITH (connector = 'files', path = '${in}/visits');
         CREATE SINK out WITH (connector = 'files', path = '/nowhere') AS SELECT who, page FROM (
           SELECT *, ROW_NUMBER() OVER (PARTITION BY who ORDER BY PROCTIME()) AS place FROM visits
         ) AS ranked WHERE place = 1",
    );
    let running = start(&script, 2, None);
    files.add("visits", &[r#"{"who":"a","page":"x"}"#, r#"{"who":"b","page":"y"}"#]);
    running.wait_for("visits", 2);
    files.add("visits", &[r#"{"who":"b","page":"x"}"#, r#"{"who":"c","page":"z"}"#]);
    running.wait_for("visits", 4);
    assert_eq!(running.drain(), ["a x", "b y", "c z"]);
}

#[test]
fn changes_of_a_database_are_followed_by_what_is_computed_of_them() {
    let files = Growing::new(&["customers", "orders"]);
    let script = files.script(
        "CREATE TABLE customers (id INT PRIMARY KEY, city VARCHAR)
         WITH (connector = 'files', path = '${in}/customers', format = 'debezium');
         CREATE SOURCE orders (customer INT, amount INT) WITH (connector = 'files', path = '${in}/orders');
         CREATE SINK out WITH (connector = 'print') AS
         SELECT c.city, COUNT(*), SUM(t.amount)
         FROM customers AS c JOIN (SELECT customer, SUM(amount) AS amount FROM orders GROUP BY customer) AS t ON t.customer = c.id
         GROUP BY c.city;",
    );
    let running = start(&script, 2, None);
    files.add(
        "orders",
        &[
            r#"{"customer":1,"amount":5}"#,
            r#"{"customer":2,"amount":7}"#,
            r#"{"customer":1,"amount":1}"#,
        ],
    );
    files.add(
        "customers",
        &[
            r#"{"op":"r","before":null,"after":{"id":1,"city":"Graz"}}"#,
            r#"{"op":"c","before":null,"after":{"id":2,"city":"Graz"}}"#,
            r#"{"op":"u","before":null,"after":{"id":1,"city":"__debezium_unavailable_value"}}"#,
        ],
    );
    let sum_of = |handle: &Handle| {
        handle
            .metrics()
            .iter()
            .find(|(name, _)| name == "out")
            .map(|(_, out)| out.rows_in)
    };
    running.wait("the sum of a city", |handle| sum_of(handle) >= Some(1));
    files.add(
        "customers",
        &[
            r#"{"op":"u","before":null,"after":{"id":2,"city":"Wels"}}"#,
            r#"{"op":"d","before":{"id":1}}"#,
        ],
    );
    running.wait_for("customers", 5);
    assert_eq!(left(&running.drain()), ["Wels 1 7"]);
}

#[test]
fn where_the_input_ends_rows_come_once_at_its_end() {
    let files = Growing::new(&["left", "right"]);
    files.add("left", &[r#"{"id":1,"k":7}"#, r#"{"id":2,"k":8}"#, r#"{"id":3}"#]);
    files.add(
        "right",
        &[r#"{"k":7,"x":"p"}"#, r#"{"k":7,"x":"q"}"#, r#"{"k":9,"x":"r"}"#],
    );
    let declared = "CREATE SOURCE l (id INT, k INT) WITH (connector = 'files', path = '${in}/left', bounded = TRUE);
        CREATE SOURCE r (k INT, x VARCHAR) WITH (connector = 'files', path = '${in}/right', bounded = TRUE);
        CREATE SINK out WITH (connector = 'files', path = '/nowhere') AS ";
    let run = |query: &str| rows(&files.script(&format!("{declared}{query}")), 2);
    assert_eq!(
        run("SELECT l.id, r.x FROM l LEFT JOIN r ON l.k = r.k"),
        ["1 p", "1 q", "2 NULL", "3 NULL"]
    );
    assert_eq!(
        run("SELECT l.id, r.x FROM l FULL JOIN r ON l.k = r.k AND r.x <> 'p'"),
        ["1 q", "2 NULL", "3 NULL", "NULL p", "NULL r"]
    );
    assert_eq!(
        run("SELECT r.x, COUNT(*) FROM l LEFT JOIN r ON l.k = r.k GROUP BY r.x"),
        ["NULL 2", "p 1", "q 1"]
    );
}

#[test]
fn tables_are_joined_by_any_column_and_with_each_other() {
    let files = Growing::new(&["people", "cities"]);
    files.add(
        "people",
        &[
            r#"{"id":1,"city":5}"#,
            r#"{"id":2,"city":6}"#,
            r#"{"id":1,"city":6}"#,
            r#"{"id":3,"city":9}"#,
        ],
    );
    files.add(
        "cities",
        &[
            r#"{"id":5,"name":"Linz"}"#,
            r#"{"id":6,"name":"Graz"}"#,
            r#"{"id":6,"name":"Wels"}"#,
        ],
    );
    let script = files.script(
        "CREATE TABLE people (id INT PRIMARY KEY, city INT) WITH (connector = 'files', path = '${in}/people', bounded = TRUE);
         CREATE TABLE cities (id INT PRIMARY KEY, name VARCHAR) WITH (connector = 'files', path = '${in}/cities', bounded = TRUE);
         CREATE SINK out WITH (connector = 'files', path = '/nowhere') AS
         SELECT p.id, c.name FROM people AS p LEFT JOIN cities AS c ON p.city = c.id",
    );
    for workers in [1, 3] {
        assert_eq!(rows(&script, workers), ["1 Wels", "2 Wels", "3 NULL"]);
    }
}

/// Returns the planner's error message for a script.
fn refused(query: &str, sink: &str) -> String {
    let script = format!(
        "CREATE SOURCE sales (shop VARCHAR, city VARCHAR, amount INT, at TIMESTAMP, WATERMARK FOR at AS at)
         WITH (connector = 'files', path = '/sales');
         CREATE SINK totals WITH ({sink});
         INSERT INTO totals {query}"
    );
    let error = sql::plan(&script).unwrap_err();
    assert_eq!((error.line, error.column), (4, 22), "{error}");
    error.message
}

#[test]
fn a_sink_that_keeps_its_rows_refuses_those_that_change_and_says_what_to_write() {
    let plain = "connector = 'files', path = '/totals'";
    let message = refused("SELECT shop, COUNT(*) FROM sales GROUP BY shop", plain);
    assert_eq!(
        message,
        "totals requires append-only input, but GROUP BY shop over the unbounded source sales produces updates; also \
         group by a window, such as TUMBLE(ts, INTERVAL '1' MINUTE); or write to a sink that accepts updates: one \
         with operation = 'op', which adds a column with the kind of change, or kafka or postgres with key = 'shop'"
    );
    let message = refused(
        "SELECT a.shop, b.amount FROM sales a LEFT JOIN sales b ON a.city = b.city",
        plain,
    );
    assert!(
        message.contains("a join over the unbounded source") && message.contains("bound the event times"),
        "{message}"
    );
    let message = refused("SELECT shop, amount FROM sales ORDER BY amount LIMIT 3", plain);
    assert!(message.contains("a top-N query"), "{message}");
    let times = "SELECT shop, n, NOW() FROM (SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop) AS t";
    let message = refused(times, "connector = 'print'");
    assert!(message.contains("is non-deterministic"), "{message}");
}

#[cfg(feature = "kafka")]
#[test]
fn a_sink_with_a_key_refuses_a_query_that_has_several_rows_for_one() {
    let kafka = "connector = 'kafka', brokers = 'localhost:1', topic = 'totals', key = 'city'";
    let query = "SELECT shop, MAX(city) AS city, COUNT(*) AS n FROM sales GROUP BY shop";
    let message = refused(query, kafka);
    assert_eq!(
        message,
        "sink `totals` has the key city, but the query may return several rows per key; its rows are unique by shop, \
         so use key = 'shop'"
    );
}

#[test]
fn a_plan_says_which_steps_give_changes_and_grow_without_limit() {
    let script = |ttl: &str| {
        format!(
            "CREATE SOURCE sales (shop VARCHAR, amount INT) WITH (connector = 'files', path = '/sales');
             {ttl}
             CREATE SINK totals WITH (connector = 'print') AS SELECT shop, SUM(amount) AS amount FROM sales GROUP BY shop"
        )
    };
    let group = |script: &str| {
        sql::plan(script)
            .unwrap()
            .explain()
            .lines()
            .nth(2)
            .unwrap()
            .trim()
            .to_owned()
    };
    assert_eq!(
        group(&script("")),
        "totals.group: group by shop: SUM(amount) AS amount (emits updates, unbounded state)"
    );
    assert_eq!(
        group(&script("SET state_ttl = '1 day';")),
        "totals.group: group by shop: SUM(amount) AS amount (emits updates, state TTL 1 d)"
    );
    let error = sql::plan(&script("SET state_ttl = 'long';")).unwrap_err();
    assert!(error.message.contains("'1 day'"), "{error}");
}

/// A job from a release without updating results keeps emitting at the end of its input.
#[test]
fn a_job_of_a_former_version_answers_at_the_end_of_its_input() {
    let script = "CREATE SOURCE sales (shop VARCHAR) WITH (connector = 'files', path = '/sales');
        CREATE SINK totals WITH (connector = 'files', path = '/totals') AS SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop";
    assert!(sql::plan(script).is_err());
    let plan = sql::plan_at_end(script).unwrap();
    assert!(plan.explain().contains("(emitted at the end of the input)"));
    assert_eq!(plan.endless().len(), 1);
}
