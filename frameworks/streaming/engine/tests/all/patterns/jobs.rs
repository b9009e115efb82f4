//! Whole jobs with patterns, in SQL and in Rust.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_stream_engine::plan::Plan;
use proffer_stream_engine::sql;
use proffer_stream_engine::typed::{
    Collected, Destination, Job, JobError, Match, Origin, Pattern, Record, Side, Skip, Timestamp, Window,
};

use crate::restarts::{self, all_bids, on_any_number_of_workers, torment};

const KEYS: u64 = 500;
const WITHIN_MS: u64 = 20;

const REBOUNDS: restarts::Job = restarts::Job {
    plan,
    last: "query.pattern",
    expected,
};

fn plan(rows: u64, rate: Option<u64>) -> Plan {
    let rate = rate.map_or(String::new(), |rate| format!(", rate = {rate}"));
    let script = format!(
        "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '0.04' SECOND)
         WITH (connector = 'generator', kind = 'bids', rows = {rows}, splits = 5, keys = {KEYS}{rate});
         SELECT * FROM bid MATCH_RECOGNIZE (
           PARTITION BY auction ORDER BY ts, price MEASURES S.price AS top, COUNT(D.*) AS falls, U.ts AS ts
           PATTERN (S D+ U) WITHIN INTERVAL '0.{WITHIN_MS:03}' SECOND
           DEFINE D AS price < PREV(price), U AS price > S.price)"
    );
    sql::query(&script).unwrap().0
}

fn expected(rows: u64) -> Vec<String> {
    let mut auctions: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
    for (auction, price, time) in all_bids(KEYS, rows) {
        auctions.entry(auction).or_default().push((time, price));
    }
    let mut found = Vec::new();
    for (auction, mut bids) in auctions {
        bids.sort_unstable();
        let mut rest = &bids[..];
        while let Some(&(start, top)) = rest.first() {
            let falls = rest.windows(2).take_while(|pair| pair[1].1 < pair[0].1).count();
            match rest.get(falls + 1) {
                Some(&(time, price)) if falls > 0 && price > top && time - start <= WITHIN_MS => {
                    found.push(format!("{auction} {top} {falls} {time}"));
                    rest = &rest[falls + 2..];
                }
                _ => rest = &rest[1..],
            }
        }
    }
    assert!(found.len() as u64 > rows / 20);
    found.sort();
    found
}

#[test]
fn any_number_of_workers_finds_the_matches_of_a_batch_computation() {
    on_any_number_of_workers(&REBOUNDS, 20_000);
}

#[test]
#[ignore = "run by .ci/run engine"]
fn stops_and_rescaling_lose_and_double_no_match() {
    let stops: u32 = (0..3).map(|seed| torment(&REBOUNDS, seed, 20_000, 50_000)).sum();
    assert!(stops >= 3, "{stops} stops");
}

/// Numbers the runs of bids whose price is above that of their predecessor, and the bids of each run.
const RISES: restarts::Job = restarts::Job {
    plan: |rows, rate| {
        let rate = rate.map_or(String::new(), |rate| format!(", rate = {rate}"));
        let script = format!(
            "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '0.04' SECOND)
             WITH (connector = 'generator', kind = 'bids', rows = {rows}, splits = 5, keys = {KEYS}{rate});
             SELECT * FROM bid MATCH_RECOGNIZE (
               PARTITION BY auction ORDER BY ts, price MEASURES MATCH_NUMBER() AS m, COUNT(*) AS n
               ALL ROWS PER MATCH PATTERN (U+) DEFINE U AS price > PREV(price))"
        );
        sql::query(&script).unwrap().0
    },
    last: "query.pattern",
    expected: |rows| {
        let mut bids: Vec<_> = (all_bids(KEYS, rows).map(|(auction, price, time)| (auction, time, price))).collect();
        bids.sort_unstable();
        let mut found = Vec::new();
        for bids in bids.chunk_by(|one, other| one.0 == other.0) {
            let rises = bids.chunk_by(|one, next| next.2 > one.2).filter(|run| run.len() > 1);
            for (number, run) in (1..).zip(rises) {
                let rows = run.iter().enumerate().skip(1);
                found.extend(rows.map(|(n, (auction, time, price))| format!("{auction} {time} {price} {number} {n}")));
            }
        }
        found.sort();
        found
    },
};

#[test]
#[ignore = "run by .ci/run engine"]
fn stops_and_rescaling_keep_the_numbers_and_all_rows_of_matches() {
    assert!(torment(&RISES, 0, 10_000, 25_000) > 0);
}

#[derive(Debug, Clone, Record)]
struct Tick {
    symbol: String,
    price: i64,
    #[record(event_time)]
    at: Timestamp,
}

/// Runs a pattern over one price per second, which arrive in reverse order. Returns the prices of each match.
fn prices(pattern: fn() -> Pattern<Tick>, skip: Skip, prices: &'static [i64]) -> Result<Vec<String>, JobError> {
    let found = Collected::new();
    let into = found.clone();
    let job = Job::new("ticks", move |flow| {
        let tick = |(second, price): (usize, &i64)| Tick {
            symbol: "a".to_owned(),
            price: *price,
            at: Timestamp::from_secs(second as i64),
        };
        let ticks = Origin::rows(prices.iter().enumerate().rev().map(tick));
        flow.source("ticks", ticks.disorder(Duration::from_secs(60)))
            .key_by(|tick| tick.symbol.clone())
            .matches(pattern())
            .skip(skip)
            .select(|symbol, found| {
                found
                    .all()
                    .fold(symbol.clone(), |text, tick| format!("{text} {}", tick.price))
            })
            .sink("found", Destination::collect(&into));
    });
    job.graph()?;
    job.run(2).unwrap();
    Ok(found.sorted())
}

fn dip() -> Pattern<Tick> {
    let moves = |name, direction| {
        Pattern::with_previous(name, move |tick: &Tick, previous| {
            previous.is_some_and(|previous| (tick.price - previous.price).signum() == direction)
        })
    };
    Pattern::any("start")
        .then(moves("down", -1).repeat(1..))
        .then(moves("up", 1).repeat(1..))
}

#[test]
fn patterns_in_rust_have_the_skips_of_sql() {
    let with = |skip| prices(dip, skip, &[12, 17, 13, 11, 15, 18, 16, 19]).unwrap();
    let [first, second, third] = ["a 17 13 11 15 18", "a 13 11 15 18", "a 18 16 19"];
    assert_eq!(with(Skip::PastLast), [first]);
    assert_eq!(with(Skip::ToNext), [second, first, third]);
    assert_eq!(with(Skip::ToFirst("down")), [second, first, third]);
    assert_eq!(with(Skip::ToLast("up")), [first, third]);
}

#[test]
fn patterns_in_rust_have_alternatives_reluctant_quantifiers_and_conditions_on_the_match() {
    let budget = || {
        let fits = |tick: &Tick, found: &Match<'_, Tick>| {
            found.records("a").map(|tick| tick.price).sum::<i64>() + tick.price < 12
        };
        Pattern::with_match("a", fits).repeat(1..).then(Pattern::any("b"))
    };
    assert_eq!(
        prices(budget, Skip::PastLast, &[4, 5, 6, 3, 9]).unwrap(),
        ["a 3 9", "a 4 5 6"]
    );
    let extremes = || {
        let is = |name, price| Pattern::when(name, move |tick: &Tick| tick.price == price);
        is("low", 1).or(is("high", 9)).repeat_reluctantly(2..4)
    };
    assert_eq!(
        prices(extremes, Skip::PastLast, &[1, 9, 1, 5, 9, 9]).unwrap(),
        ["a 1 9", "a 9 9"]
    );
}

#[test]
fn an_invalid_pattern_in_rust_is_rejected_before_the_job_runs() {
    let message = |pattern, skip| prices(pattern, skip, &[]).unwrap_err().to_string();
    assert!(message(|| Pattern::any("a").repeat(..), Skip::PastLast).contains("without any row"));
    assert!(message(dip, Skip::ToFirst("start")).contains("cannot skip to the first row"));
    assert!(message(dip, Skip::ToLast("flat")).contains("no variable `flat`"));
}

#[test]
fn late_records_go_to_their_side_output() {
    const LATE: Side<Tick> = Side::named("late");
    let late = Collected::new();
    let into = late.clone();
    let job = Job::new("late", move |flow| {
        let tick = |price: i64| Tick {
            symbol: "a".to_owned(),
            price,
            at: Timestamp::from_secs(price),
        };
        let pairs = flow
            .source("ticks", Origin::rows((1..30_000).chain([-7]).map(tick)))
            .key_by(|tick| tick.symbol.clone())
            .matches(Pattern::any("pair").repeat(2..=2))
            .late(LATE)
            .select(|symbol, _| symbol.clone());
        let prices = pairs.side(LATE).map(|tick| tick.price);
        prices.sink("late", Destination::collect(&into));
    });
    job.run(1).unwrap();
    assert_eq!(late.sorted(), [-7]);
}

#[test]
fn a_window_after_a_pattern_in_rust_misses_no_match() {
    let counts = Collected::new();
    let into = counts.clone();
    let job = Job::new("pairs", move |flow| {
        let tick = |number: i64| Tick {
            symbol: (number % 50).to_string(),
            price: number,
            at: Timestamp::from_millis(number),
        };
        flow.source("ticks", Origin::rows((0..20_000).map(tick)))
            .key_by(|tick| tick.symbol.clone())
            .matches(Pattern::any("run").repeat(1..))
            .within(Duration::from_millis(950))
            .select(|_, found| found.first("run").unwrap())
            .key_by(|_| 0_i64)
            .window(Window::tumbling(Duration::from_secs(2)))
            .count()
            .map(|window| window.value)
            .sink("counts", Destination::collect(&into));
    });
    job.run(2).unwrap();
    assert_eq!(counts.sorted(), [100; 10]);
}
