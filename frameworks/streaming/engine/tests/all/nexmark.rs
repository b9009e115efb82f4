//! The queries of the Nexmark benchmark in SQL, each against the same computed over all rows at once.

mod extended;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;
use std::time::{SystemTime, UNIX_EPOCH};

use proffer_stream_engine::batch::{DataType, EVENT_TIME};

use crate::sql_run::{generated, numbers, rows, run, texts};

/// 20 seconds of event time.
const TABLES: &str = "
CREATE SOURCE person (
  id BIGINT, name VARCHAR, email_address VARCHAR, city VARCHAR, state VARCHAR, date_time TIMESTAMP,
  WATERMARK FOR date_time AS date_time - INTERVAL '1' SECOND
) WITH (connector = 'generator', kind = 'nexmark', table = 'person', event_rate = 1000, rows = 400, splits = 2);
CREATE SOURCE auction (
  id BIGINT, item_name VARCHAR, initial_bid BIGINT, seller BIGINT, category BIGINT, date_time TIMESTAMP, expires TIMESTAMP,
  WATERMARK FOR date_time AS date_time - INTERVAL '1' SECOND
) WITH (connector = 'generator', kind = 'nexmark', table = 'auction', event_rate = 1000, rows = 1200, splits = 2);
CREATE SOURCE bid (
  auction BIGINT, bidder BIGINT, price BIGINT, channel VARCHAR, url VARCHAR, date_time TIMESTAMP, extra VARCHAR,
  WATERMARK FOR date_time AS date_time - INTERVAL '1' SECOND
) WITH (connector = 'generator', kind = 'nexmark', table = 'bid', event_rate = 1000, rows = 18400, splits = 3);
CREATE SINK output WITH (connector = 'blackhole');
";

#[derive(Debug, Clone)]
struct Person {
    id: i64,
    name: String,
    city: String,
    state: String,
    time: i64,
}

#[derive(Debug, Clone, Copy)]
struct Auction {
    id: i64,
    seller: i64,
    category: i64,
    time: i64,
    expires: i64,
}

#[derive(Debug, Clone, Copy)]
struct Bid {
    auction: i64,
    bidder: i64,
    price: i64,
    time: i64,
}

fn options(table: &'static str, rows: &'static str) -> [(&'static str, &'static str); 5] {
    [
        ("connector", "generator"),
        ("kind", "nexmark"),
        ("table", table),
        ("event_rate", "1000"),
        ("rows", rows),
    ]
}

static PERSONS: LazyLock<Vec<Person>> = LazyLock::new(|| {
    let text = DataType::Utf8;
    let columns = [
        ("id", DataType::Int64),
        ("name", text.clone()),
        ("city", text.clone()),
        ("state", text),
        ("date_time", EVENT_TIME),
    ];
    let batch = generated(&columns, &options("person", "400"));
    let (ids, times) = (numbers(&batch, "id"), numbers(&batch, "date_time"));
    let (names, cities, states) = (texts(&batch, "name"), texts(&batch, "city"), texts(&batch, "state"));
    let person = |row: usize| Person {
        id: ids[row],
        name: names[row].clone(),
        city: cities[row].clone(),
        state: states[row].clone(),
        time: times[row],
    };
    (0..batch.num_rows()).map(person).collect()
});

static AUCTIONS: LazyLock<Vec<Auction>> = LazyLock::new(|| {
    let number = DataType::Int64;
    let columns = [
        ("id", number.clone()),
        ("seller", number.clone()),
        ("category", number),
        ("date_time", EVENT_TIME),
        ("expires", EVENT_TIME),
    ];
    let batch = generated(&columns, &options("auction", "1200"));
    let [ids, sellers, categories, times, ends] = columns.map(|(name, _)| numbers(&batch, name));
    let auction = |row: usize| Auction {
        id: ids[row],
        seller: sellers[row],
        category: categories[row],
        time: times[row],
        expires: ends[row],
    };
    (0..batch.num_rows()).map(auction).collect()
});

static BIDS: LazyLock<Vec<Bid>> = LazyLock::new(|| {
    let number = DataType::Int64;
    let columns = [
        ("auction", number.clone()),
        ("bidder", number.clone()),
        ("price", number),
        ("date_time", EVENT_TIME),
    ];
    let batch = generated(&columns, &options("bid", "18400"));
    let [auctions, bidders, prices, times] = columns.map(|(name, _)| numbers(&batch, name));
    let bid = |row: usize| Bid {
        auction: auctions[row],
        bidder: bidders[row],
        price: prices[row],
        time: times[row],
    };
    (0..batch.num_rows()).map(bid).collect()
});

/// Compares what a query gives with what it should.
#[track_caller]
fn check(query: &str, expected: impl IntoIterator<Item = String>) {
    let mut expected: Vec<String> = expected.into_iter().collect();
    expected.sort();
    assert!(!expected.is_empty(), "the query is of nothing");
    let found = rows(&format!("{TABLES}{query}"), 2);
    assert_eq!(
        found.len(),
        expected.len(),
        "{:?} and {:?}",
        found.first(),
        expected.first()
    );
    for (found, expected) in found.iter().zip(&expected) {
        assert_eq!(found, expected);
    }
}

fn window(time: i64) -> i64 {
    time - time.rem_euclid(10_000)
}

#[test]
fn q0_passes_bids_through() {
    check(
        "INSERT INTO output SELECT auction, bidder, price, date_time FROM bid",
        BIDS.iter()
            .map(|bid| format!("{} {} {} {}", bid.auction, bid.bidder, bid.price, bid.time)),
    );
}

#[test]
fn q1_converts_currencies() {
    let euros = |price: i64| format!("{}.{:03}", price * 908 / 1_000, price * 908 % 1_000);
    check(
        "INSERT INTO output SELECT auction, bidder, 0.908 * price AS price, date_time FROM bid",
        BIDS.iter()
            .map(|bid| format!("{} {} {} {}", bid.auction, bid.bidder, euros(bid.price), bid.time)),
    );
}

#[test]
fn q2_selects_bids() {
    check(
        "INSERT INTO output SELECT auction, price FROM bid WHERE MOD(auction, 123) = 0",
        BIDS.iter()
            .filter(|bid| bid.auction % 123 == 0)
            .map(|bid| format!("{} {}", bid.auction, bid.price)),
    );
}

#[test]
fn q3_suggests_what_is_sold_near_by() {
    let near = |person: &&Person| ["OR", "ID", "CA"].contains(&person.state.as_str());
    let pairs = PERSONS.iter().filter(near).flat_map(|person| {
        let sold = AUCTIONS
            .iter()
            .filter(|auction| auction.seller == person.id && auction.category == 10);
        sold.map(|auction| format!("{} {} {} {}", person.name, person.city, person.state, auction.id))
    });
    check(
        "INSERT INTO output
         SELECT P.name, P.city, P.state, A.id
         FROM auction AS A INNER JOIN person AS P ON A.seller = P.id
         WHERE A.category = 10 AND (P.state = 'OR' OR P.state = 'ID' OR P.state = 'CA')",
        pairs,
    );
}

/// The highest bid while each auction was open.
fn winning() -> Vec<(Auction, i64)> {
    let mut bids: BTreeMap<i64, Vec<&Bid>> = BTreeMap::new();
    BIDS.iter()
        .for_each(|bid| bids.entry(bid.auction).or_default().push(bid));
    let highest = |auction: &Auction| {
        let bids = bids.get(&auction.id)?.iter();
        let price = bids
            .filter(|bid| (auction.time..=auction.expires).contains(&bid.time))
            .map(|bid| bid.price)
            .max()?;
        Some((*auction, price))
    };
    AUCTIONS.iter().filter_map(highest).collect()
}

fn rounded_mean(values: &[i64]) -> f64 {
    let mean = values.iter().sum::<i64>() as f64 / values.len() as f64;
    (mean * 1_000.0).round() / 1_000.0
}

#[test]
fn q4_averages_the_final_prices_of_categories() {
    let mut categories: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    for (auction, price) in winning() {
        categories.entry(auction.category).or_default().push(price);
    }
    check(
        "CREATE TABLE means (category BIGINT, exact DOUBLE, whole BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO means
         SELECT Q.category, ROUND(AVG(Q.final), 3), AVG(Q.final)
         FROM (
           SELECT MAX(B.price) AS final, A.category
           FROM auction A, bid B
           WHERE A.id = B.auction AND B.date_time BETWEEN A.date_time AND A.expires
           GROUP BY A.id, A.category
         ) Q
         GROUP BY Q.category",
        categories.iter().map(|(category, prices)| {
            let whole = prices.iter().sum::<i64>() / prices.len() as i64;
            format!("{category} {:?} {whole}", rounded_mean(prices))
        }),
    );
}

#[test]
fn q5_finds_the_auctions_with_the_most_bids() {
    let mut windows: BTreeMap<i64, BTreeMap<i64, i64>> = BTreeMap::new();
    for bid in BIDS.iter() {
        let last = bid.time - bid.time.rem_euclid(2_000);
        for start in (0..5).map(|back| last - back * 2_000) {
            *windows.entry(start).or_default().entry(bid.auction).or_default() += 1;
        }
    }
    let hot = windows.values().flat_map(|auctions| {
        let most = *auctions.values().max().unwrap();
        auctions
            .iter()
            .filter(move |(_, count)| **count == most)
            .map(|(auction, count)| format!("{auction} {count}"))
    });
    check(
        "INSERT INTO output
         SELECT AuctionBids.auction, AuctionBids.num
         FROM (
           SELECT auction, count(*) AS num, window_start AS starttime, window_end AS endtime
           FROM TABLE(HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
           GROUP BY auction, window_start, window_end
         ) AS AuctionBids
         JOIN (
           SELECT max(CountBids.num) AS maxn, CountBids.starttime, CountBids.endtime
           FROM (
             SELECT count(*) AS num, window_start AS starttime, window_end AS endtime
             FROM TABLE(HOP(TABLE bid, DESCRIPTOR(date_time), INTERVAL '2' SECOND, INTERVAL '10' SECOND))
             GROUP BY auction, window_start, window_end
           ) AS CountBids
           GROUP BY CountBids.starttime, CountBids.endtime
         ) AS MaxBids
         ON AuctionBids.starttime = MaxBids.starttime AND AuctionBids.endtime = MaxBids.endtime
           AND AuctionBids.num >= MaxBids.maxn",
        hot.collect::<Vec<_>>(),
    );
}

#[test]
fn q6_averages_what_sellers_had_for_their_last_ten_auctions() {
    let mut sellers: BTreeMap<i64, Vec<(i64, i64, i64)>> = BTreeMap::new();
    for (auction, price) in winning() {
        sellers
            .entry(auction.seller)
            .or_default()
            .push((auction.expires, auction.id, price));
    }
    let means = sellers.iter().map(|(seller, sold)| {
        let mut sold = sold.clone();
        sold.sort_unstable();
        let last: Vec<i64> = sold.iter().rev().take(10).map(|(_, _, price)| *price).collect();
        format!("{seller} {:?}", rounded_mean(&last))
    });
    check(
        "INSERT INTO output
         SELECT seller, ROUND(AVG(final), 3)
         FROM (
           SELECT seller, final, ROW_NUMBER() OVER (PARTITION BY seller ORDER BY expires DESC, id DESC) AS place
           FROM (
             SELECT A.id, A.seller, A.expires, MAX(B.price) AS final
             FROM auction A, bid B
             WHERE A.id = B.auction AND B.date_time BETWEEN A.date_time AND A.expires
             GROUP BY A.id, A.seller, A.expires
           ) AS Winning
         ) AS Sold
         WHERE place <= 10
         GROUP BY seller",
        means,
    );
}

#[test]
fn q7_finds_the_highest_bid_of_each_window() {
    let mut highest: BTreeMap<i64, i64> = BTreeMap::new();
    for bid in BIDS.iter() {
        let price = highest.entry(window(bid.time) + 10_000).or_default();
        *price = bid.price.max(*price);
    }
    let pairs = highest.iter().flat_map(|(end, price)| {
        let near = BIDS
            .iter()
            .filter(move |bid| bid.price == *price && (end - 10_000..=*end).contains(&bid.time));
        near.map(|bid| format!("{} {} {} {}", bid.auction, bid.price, bid.bidder, bid.time))
    });
    check(
        "INSERT INTO output
         SELECT B.auction, B.price, B.bidder, B.date_time
         FROM bid B
         JOIN (
           SELECT MAX(price) AS maxprice, window_end AS date_time
           FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
           GROUP BY window_start, window_end
         ) B1
         ON B.price = B1.maxprice
         WHERE B.date_time BETWEEN B1.date_time - INTERVAL '10' SECOND AND B1.date_time",
        pairs.collect::<Vec<_>>(),
    );
}

#[test]
fn q8_finds_new_persons_who_sell_at_once() {
    let sold: BTreeSet<(i64, i64)> = AUCTIONS
        .iter()
        .map(|auction| (auction.seller, window(auction.time)))
        .collect();
    let new = PERSONS
        .iter()
        .filter(|person| sold.contains(&(person.id, window(person.time))));
    check(
        "INSERT INTO output
         SELECT P.id, P.name, P.starttime
         FROM (
           SELECT id, name, window_start AS starttime, window_end AS endtime
           FROM TABLE(TUMBLE(TABLE person, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
           GROUP BY id, name, window_start, window_end
         ) P
         JOIN (
           SELECT seller, window_start AS starttime, window_end AS endtime
           FROM TABLE(TUMBLE(TABLE auction, DESCRIPTOR(date_time), INTERVAL '10' SECOND))
           GROUP BY seller, window_start, window_end
         ) A
         ON P.id = A.seller AND P.starttime = A.starttime AND P.endtime = A.endtime",
        new.map(|person| format!("{} {} {}", person.id, person.name, window(person.time))),
    );
}

#[test]
fn q11_counts_the_bids_of_sessions() {
    let mut bidders: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
    BIDS.iter()
        .for_each(|bid| bidders.entry(bid.bidder).or_default().push(bid.time));
    let mut sessions = Vec::new();
    for (bidder, mut times) in bidders {
        times.sort_unstable();
        for session in times.chunk_by(|one, next| next - one <= 500) {
            let (first, last) = (session[0], session[session.len() - 1]);
            sessions.push(format!("{bidder} {} {first} {}", session.len(), last + 500));
        }
    }
    check(
        "INSERT INTO output
         SELECT B.bidder, count(*) AS bid_count, SESSION_START(B.date_time, INTERVAL '0.5' SECOND) AS starttime,
           SESSION_END(B.date_time, INTERVAL '0.5' SECOND) AS endtime
         FROM bid B
         GROUP BY B.bidder, SESSION(B.date_time, INTERVAL '0.5' SECOND)",
        sessions,
    );
}

#[test]
fn q12_counts_bids_by_the_wall_clock() {
    let mut bidders: BTreeMap<i64, i64> = BTreeMap::new();
    BIDS.iter().for_each(|bid| *bidders.entry(bid.bidder).or_default() += 1);
    let query = "
        CREATE VIEW arrived AS SELECT *, PROCTIME() AS p_time FROM bid;
        INSERT INTO output
        SELECT bidder, count(*) AS bid_count, window_start, window_end
        FROM TABLE(TUMBLE(TABLE arrived, DESCRIPTOR(p_time), INTERVAL '10' SECOND))
        GROUP BY bidder, window_start, window_end";
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
    let begun = now();
    let found = run(&format!("{TABLES}{query}"), 2).remove("output").unwrap();
    let windows = window(begun)..=window(now());
    // Into which windows the bids fall is chance; all of them are in one.
    let mut counted: BTreeMap<i64, i64> = BTreeMap::new();
    for row in found {
        let row: Vec<i64> = row.split(' ').map(|value| value.parse().unwrap()).collect();
        assert_eq!((row[2] % 10_000, row[3] - row[2]), (0, 10_000));
        assert!(windows.contains(&row[2]), "{row:?} is outside of {windows:?}");
        *counted.entry(row[0]).or_default() += row[1];
    }
    assert_eq!(counted, bidders);
}
