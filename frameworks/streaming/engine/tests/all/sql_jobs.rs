//! SQL jobs against a batch computation over the same rows.

use std::collections::{BTreeMap, BTreeSet};

use proffer_stream_engine::key::mix;

use crate::sql_run::{rows, run};

const ROWS: u64 = 20_000;

/// Bids over 200 ms of event time, 100 per millisecond, for 50 auctions.
fn tables() -> String {
    format!(
        "CREATE SOURCE bid (
           auction BIGINT NOT NULL, bidder BIGINT, price BIGINT, ts TIMESTAMP,
           WATERMARK FOR ts AS ts - INTERVAL '0.02' SECOND
         ) WITH (connector = 'generator', kind = 'bids', rows = {ROWS}, keys = 50, splits = 3);
         CREATE SINK output WITH (connector = 'blackhole');
         CREATE SINK more WITH (connector = 'blackhole');"
    )
}

/// Auction, bidder, price and time.
fn bids() -> Vec<(u64, u64, u64, u64)> {
    let bid = |n: u64| {
        let hash = mix(n.wrapping_add(0x9e37_79b9_7f4a_7c15));
        (
            hash % 50,
            (hash >> 20) & 0xffff,
            1 + ((hash >> 40) & 0xf_ffff),
            n / 3 * 3 / 100,
        )
    };
    (0..ROWS).map(bid).collect()
}

fn sorted(rows: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut rows: Vec<String> = rows.into_iter().collect();
    rows.sort();
    rows
}

#[test]
fn the_first_rows_of_windows_are_those_of_each_window() {
    let mut windows: BTreeMap<(u64, u64), BTreeSet<(u64, u64)>> = BTreeMap::new();
    for (auction, bidder, price, time) in bids() {
        windows.entry((auction, time / 50)).or_default().insert((price, bidder));
    }
    let first = windows.iter().flat_map(|((auction, window), bids)| {
        let highest = bids.iter().rev().take(3).enumerate();
        highest.map(move |(place, (price, _))| format!("{auction} {} {price} {}", window * 50 + 50, place + 1))
    });
    let found = rows(
        &format!(
            "{}INSERT INTO output
             SELECT auction, window_end, price, place
             FROM (
               SELECT *, ROW_NUMBER() OVER (PARTITION BY auction, window_start, window_end ORDER BY price DESC) AS place
               FROM TUMBLE(bid, ts, INTERVAL '0.05' SECOND)
             ) AS ranked
             WHERE place <= 3",
            tables()
        ),
        2,
    );
    assert_eq!(found, sorted(first));
}

#[test]
fn what_is_written_to_several_sinks_is_of_the_same_rows() {
    let found = run(
        &format!(
            "{}CREATE VIEW high AS SELECT auction, price, price / 1000 AS thousands FROM bid WHERE price > 500000;
             INSERT INTO output SELECT DISTINCT auction, thousands FROM high WHERE thousands % 100 = 7;
             INSERT INTO output (thousands, auction) SELECT -1, auction FROM high WHERE price % 1000 = 0;
             INSERT INTO more
             SELECT COUNT(*) AS rows, SUM(thousands), MIN(price), COUNT(DISTINCT auction), SUM(price * 0.908), MAX(price * -0.5)
             FROM high;",
            tables()
        ),
        2,
    );
    let high: Vec<_> = bids().into_iter().filter(|(_, _, price, _)| *price > 500_000).collect();
    let thousands: BTreeSet<(u64, u64)> = high
        .iter()
        .map(|(auction, _, price, _)| (*auction, price / 1_000))
        .collect();
    let some = thousands.iter().filter(|(_, thousands)| thousands % 100 == 7);
    let round = high.iter().filter(|(_, _, price, _)| price % 1_000 == 0);
    let expected = some.map(|(auction, thousands)| format!("{auction} {thousands}"));
    let expected = expected.chain(round.map(|(auction, ..)| format!("{auction} -1")));
    assert_eq!(found["output"], sorted(expected));
    let sum: u64 = high.iter().map(|(_, _, price, _)| price / 1_000).sum();
    let least = high.iter().map(|(_, _, price, _)| *price).min().unwrap();
    let euros: u64 = high.iter().map(|(_, _, price, _)| price * 908).sum();
    let (euros, half) = (
        format!("{}.{:03}", euros / 1_000, euros % 1_000),
        format!("-{}.{}", least / 2, least % 2 * 5),
    );
    assert_eq!(
        found["more"],
        [format!("{} {sum} {least} 50 {euros} {half}", high.len())]
    );
}

#[test]
fn a_row_is_counted_in_its_window_or_late() {
    // Times are further out of order than the watermark allows. A row is only late if the watermark advanced before it,
    // so the source is rate-limited: a fast machine would otherwise read all rows at once.
    let found = run(
        "CREATE SOURCE wild (
           n BIGINT, ts AS TO_TIMESTAMP_LTZ(n + n * 7919 % 5000, 3), WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
         ) WITH (connector = 'generator', kind = 'sequence', rows = 30000, rate = 50000);
         CREATE SINK counts WITH (connector = 'blackhole');
         CREATE SINK late (ts TIMESTAMP, n BIGINT) WITH (connector = 'blackhole');
         INSERT INTO counts
         SELECT window_start, COUNT(*) AS n, SUM(n) AS sum FROM TUMBLE(wild, ts, INTERVAL '0.1' SECOND, late => late)
         GROUP BY window_start, window_end",
        1,
    );
    let number = |row: &String, place: usize| row.split(' ').nth(place).unwrap().parse::<i64>().unwrap();
    let (late, counts) = (&found["late"], &found["counts"]);
    assert!(
        !late.is_empty() && counts.len() > 100,
        "{} late, {} windows",
        late.len(),
        counts.len()
    );
    let counted: i64 = counts.iter().map(|row| number(row, 1)).sum();
    assert_eq!(counted + late.len() as i64, 30_000);
    let sum: i64 = counts
        .iter()
        .map(|row| number(row, 2))
        .chain(late.iter().map(|row| number(row, 1)))
        .sum();
    assert_eq!(sum, (0..30_000).sum::<i64>());
    for row in late {
        let n = number(row, 1);
        assert_eq!(number(row, 0), n + n * 7_919 % 5_000);
    }
}

#[test]
fn what_cannot_be_read_goes_to_the_dead_letters() {
    let dir = tempfile::tempdir().unwrap();
    let lines = r#"{"id": 1, "price": 2.5}
{"id": "two", "price": 3}
no record
{"id": 3, "price": 7.25, "more": [1, 2]}
"#;
    std::fs::write(dir.path().join("orders.json"), lines).unwrap();
    let found = run(
        &format!(
            "CREATE SOURCE orders (id BIGINT, price DECIMAL(10, 2))
             WITH (connector = 'files', path = '{}/*.json', bounded = TRUE, dead_letter = 'unread');
             CREATE SINK unread (record VARCHAR, reason VARCHAR) WITH (connector = 'blackhole');
             CREATE SINK doubled WITH (connector = 'blackhole') AS SELECT id, price * 2 AS price FROM orders",
            dir.path().display()
        ),
        2,
    );
    assert_eq!(found["doubled"], ["1 5.00", "3 14.50"]);
    let unread = [
        "no record not JSON",
        "{\"id\": \"two\", \"price\": 3} id: not a value of BIGINT",
    ];
    assert_eq!(found["unread"], unread);
}
