//! The queries that the benchmark for Flink adds to those of the Nexmark paper.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;

use proffer_stream_engine::batch::DataType;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::sql;

use super::{AUCTIONS, BIDS, Bid, TABLES, check, options};
use crate::sql_run::{generated, texts};

/// The day of all events.
const DAY: &str = "2015-07-15";

/// The channel and the URL of each bid.
static ORIGINS: LazyLock<Vec<(String, String)>> = LazyLock::new(|| {
    let columns = [("channel", DataType::Utf8), ("url", DataType::Utf8)];
    let batch = generated(&columns, &options("bid", "18400"));
    texts(&batch, "channel").into_iter().zip(texts(&batch, "url")).collect()
});

fn grouped<K: Ord>(key: impl Fn(usize, &Bid) -> K) -> BTreeMap<K, Vec<Bid>> {
    let mut groups: BTreeMap<K, Vec<Bid>> = BTreeMap::new();
    for (row, bid) in BIDS.iter().enumerate() {
        groups.entry(key(row, bid)).or_default().push(*bid);
    }
    groups
}

/// Counts of bids, of different bidders and of different auctions: of all bids, and of the dear ones.
const COUNTS: &str = "
    COUNT(*), COUNT(*) FILTER (WHERE price >= 10000),
    COUNT(DISTINCT bidder), COUNT(DISTINCT bidder) FILTER (WHERE price >= 10000),
    COUNT(DISTINCT auction), COUNT(DISTINCT auction) FILTER (WHERE price >= 10000)";

fn counts(bids: &[Bid]) -> String {
    let dear: Vec<Bid> = bids.iter().copied().filter(|bid| bid.price >= 10_000).collect();
    let different = |of: fn(&Bid) -> i64| {
        let count = |bids: &[Bid]| bids.iter().map(of).collect::<BTreeSet<i64>>().len();
        format!("{} {}", count(bids), count(&dear))
    };
    let (bidders, auctions) = (different(|bid| bid.bidder), different(|bid| bid.auction));
    format!("{} {} {bidders} {auctions}", bids.len(), dear.len())
}

#[test]
fn q9_finds_the_winning_bid_of_each_auction() {
    let bids = grouped(|_, bid| bid.auction);
    let winners = AUCTIONS.iter().filter_map(|auction| {
        let bids = bids.get(&auction.id)?.iter();
        let open = bids.filter(|bid| (auction.time..=auction.expires).contains(&bid.time));
        let best = open.min_by_key(|bid| (Reverse(bid.price), bid.time))?;
        Some(format!(
            "{} {} {} {}",
            auction.id, auction.seller, best.price, best.time
        ))
    });
    check(
        "INSERT INTO output SELECT id, seller, price, placed FROM (
           SELECT a.*, b.price, b.date_time AS placed, ROW_NUMBER() OVER (PARTITION BY a.id ORDER BY b.price DESC, b.date_time) AS n
           FROM auction a, bid b WHERE b.auction = a.id AND b.date_time BETWEEN a.date_time AND a.expires
         ) WHERE n <= 1",
        winners,
    );
}

/// The lines of the files below a directory, each behind the path of its own directory.
fn lines(directory: &Path, path: &str, found: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if name.starts_with(['.', '_']) {
            continue;
        }
        if entry.path().is_dir() {
            lines(&entry.path(), &format!("{path}{name}/"), found);
        } else {
            let text = fs::read_to_string(entry.path()).unwrap();
            found.extend(text.lines().map(|line| format!("{path} {line}")));
        }
    }
}

#[test]
fn q10_writes_bids_to_directories_by_time() {
    let directory = tempfile::tempdir().unwrap();
    let script = format!(
        "{TABLES}
         CREATE TABLE log (auction BIGINT, price BIGINT, dt STRING, sec STRING) PARTITIONED BY (dt, sec) WITH (
           'connector' = 'filesystem', 'path' = 'file://{}/', 'format' = 'csv', 'sink.partition-commit.delay' = '1 min',
           'sink.rolling-policy.rollover-interval' = '1min');
         INSERT INTO log SELECT auction, price, DATE_FORMAT(date_time, 'yyyy-MM-dd'), DATE_FORMAT(date_time, 'ss') FROM bid",
        directory.path().display()
    );
    let plan = sql::plan(&script).unwrap();
    let outcome = Local::new("q10", 2).run(move || plan.graph().unwrap(), &Handle::default());
    assert_eq!(outcome.unwrap(), Outcome::Finished);
    let mut found = Vec::new();
    lines(directory.path(), "", &mut found);
    let line = |bid: &Bid| {
        let (auction, price, second) = (bid.auction, bid.price, bid.time / 1_000 % 60);
        format!("dt={DAY}/sec={second:02}/ {auction},{price},{DAY},{second:02}")
    };
    let mut expected: Vec<String> = BIDS.iter().map(line).collect();
    found.sort();
    expected.sort();
    assert_eq!((found.first(), found.len()), (expected.first(), expected.len()));
    assert!(found == expected);
}

#[test]
fn q13_joins_bids_with_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let keys: Vec<String> = (0..50).map(|key| format!("{key},name-{key}\n")).collect();
    fs::write(&file, keys.concat()).unwrap();
    let query = format!(
        "CREATE TABLE names (key BIGINT, `value` VARCHAR)
         WITH ('connector.type' = 'filesystem', 'connector.path' = 'file://{}', 'format.type' = 'csv');
         INSERT INTO output SELECT b.auction, b.price, n.`value`
         FROM (SELECT *, PROCTIME() AS p_time FROM bid) b JOIN names FOR SYSTEM_TIME AS OF b.p_time AS n ON n.key = MOD(b.auction, 100)",
        file.path().display()
    );
    let named = BIDS.iter().filter(|bid| bid.auction % 100 < 50);
    check(
        &query,
        named.map(|bid| format!("{} {} name-{}", bid.auction, bid.price, bid.auction % 100)),
    );
}

#[test]
fn q15_counts_the_bids_of_each_day() {
    check(
        &format!(
            "INSERT INTO output SELECT DATE_FORMAT(date_time, 'yyyy-MM-dd') AS `day`, {COUNTS}
             FROM bid GROUP BY DATE_FORMAT(date_time, 'yyyy-MM-dd')"
        ),
        [format!("{DAY} {}", counts(&BIDS))],
    );
}

#[test]
fn q16_counts_the_bids_of_each_channel() {
    let channels = grouped(|row, _| &ORIGINS[row].0);
    check(
        &format!(
            "INSERT INTO output SELECT channel, MAX(DATE_FORMAT(date_time, 'HH:mm')), {COUNTS}
             FROM bid GROUP BY channel, DATE_FORMAT(date_time, 'yyyy-MM-dd')"
        ),
        channels
            .iter()
            .map(|(channel, bids)| format!("{channel} 00:00 {}", counts(bids))),
    );
}

#[test]
fn q17_sums_up_the_prices_of_each_auction() {
    let rows = grouped(|_, bid| bid.auction).into_iter().map(|(auction, bids)| {
        let prices = || bids.iter().map(|bid| bid.price);
        let (least, most, sum) = (prices().min().unwrap(), prices().max().unwrap(), prices().sum::<i64>());
        format!("{auction} {least} {most} {} {sum}", sum / bids.len() as i64)
    });
    check(
        "CREATE TABLE prices (auction BIGINT, least BIGINT, most BIGINT, mean BIGINT, total BIGINT) WITH ('connector' = 'blackhole');
         INSERT INTO prices SELECT auction, MIN(price), MAX(price), AVG(price), SUM(price)
         FROM bid GROUP BY auction, DATE_FORMAT(date_time, 'yyyy-MM-dd')",
        rows,
    );
}

#[test]
fn q18_finds_the_last_bid_of_each_bidder_in_each_auction() {
    let pairs = grouped(|_, bid| (bid.bidder, bid.auction)).into_iter();
    check(
        "INSERT INTO output SELECT bidder, auction, date_time
         FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY bidder, auction ORDER BY date_time DESC) AS n FROM bid) WHERE n <= 1",
        pairs.map(|((bidder, auction), bids)| {
            format!("{bidder} {auction} {}", bids.iter().map(|bid| bid.time).max().unwrap())
        }),
    );
}

#[test]
fn q19_finds_the_ten_highest_bids_of_each_auction() {
    let rows = grouped(|_, bid| bid.auction)
        .into_iter()
        .flat_map(|(auction, mut bids)| {
            bids.sort_by_key(|bid| Reverse(bid.price));
            (1..=10)
                .zip(bids)
                .map(move |(place, bid)| format!("{auction} {} {place}", bid.price))
        });
    check(
        "INSERT INTO output SELECT auction, price, n
         FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY auction ORDER BY price DESC) AS n FROM bid) WHERE n <= 10",
        rows,
    );
}

#[test]
fn q20_adds_the_auction_to_the_bids_of_one_category() {
    let chosen = AUCTIONS.iter().filter(|auction| auction.category == 10);
    let sellers: BTreeMap<i64, i64> = chosen.map(|auction| (auction.id, auction.seller)).collect();
    let row = |bid: &Bid| Some(format!("{} {} {}", bid.auction, bid.price, sellers.get(&bid.auction)?));
    check(
        "INSERT INTO output SELECT auction, price, seller FROM bid AS b INNER JOIN auction AS a ON a.id = b.auction WHERE a.category = 10",
        BIDS.iter().filter_map(row),
    );
}

#[test]
fn q21_finds_the_id_of_each_channel() {
    let id = |(channel, url): &(String, String)| match &**channel {
        "Apple" => Some("0".to_owned()),
        _ => Some(url.split_once("&channel_id=")?.1.to_owned()),
    };
    check(
        "INSERT INTO output
         SELECT CASE WHEN LOWER(channel) = 'apple' THEN '0' ELSE REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2) END
         FROM bid WHERE LOWER(channel) IN ('apple') OR REGEXP_EXTRACT(url, '(&|^)channel_id=([^&]*)', 2) IS NOT NULL",
        ORIGINS.iter().filter_map(id),
    );
}

#[test]
fn q22_splits_urls_into_directories() {
    let parts = |(_, url): &(String, String)| url.split('/').skip(3).take(2).collect::<Vec<_>>().join(" ");
    check(
        "INSERT INTO output SELECT SPLIT_INDEX(url, '/', 3) AS first, SPLIT_INDEX(url, '/', 4) AS second FROM bid",
        ORIGINS.iter().map(parts),
    );
}
