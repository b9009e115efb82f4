//! A job whose rows change while it runs: totals of auctions, joined with a table of their categories, and summed by category.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail};

use super::{AUCTIONS, bid};

const CATEGORIES: u64 = 7;

/// The job. Bids come from `source` and the table from `lots`, both the options of a connector. Changes go into files below `out`.
pub(super) fn script(source: &str, lots: &str, out: &Path) -> String {
    let out = out.display();
    format!(
        "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP) WITH ({source});
         CREATE TABLE lots (auction BIGINT PRIMARY KEY, category BIGINT) WITH ({lots});
         CREATE SINK totals WITH (connector = 'files', path = '{out}', format = 'csv', operation = 'op') AS
         SELECT lots.category, COUNT(*) AS auctions, SUM(each.bids) AS bids, MAX(each.total) AS most
         FROM (SELECT auction, COUNT(*) AS bids, SUM(price) AS total FROM bid GROUP BY auction) AS each
         JOIN lots ON lots.auction = each.auction GROUP BY lots.category;"
    )
}

/// A row of the table: an auction and its category. Later rows replace earlier ones, so auctions move between categories.
pub(super) fn lot(number: u64) -> (u64, u64) {
    (number % AUCTIONS, bid(number).1 % CATEGORIES)
}

/// The result over so many bids and rows of the table, computed over all of them at once.
pub(super) fn expected(bids: u64, lots: u64) -> Vec<String> {
    let mut auctions: BTreeMap<u64, (u64, u64)> = BTreeMap::new();
    for (auction, price, _) in (0..bids).map(bid) {
        let (count, total) = auctions.entry(auction).or_default();
        (*count, *total) = (*count + 1, *total + price);
    }
    let table: BTreeMap<u64, u64> = (0..lots).map(lot).collect();
    let mut categories: BTreeMap<u64, (u64, u64, u64)> = BTreeMap::new();
    for (auction, category) in table {
        if let Some((count, total)) = auctions.get(&auction) {
            let (auctions, bids, most) = categories.entry(category).or_default();
            (*auctions, *bids, *most) = (*auctions + 1, *bids + count, *total.max(most));
        }
    }
    let row = |(category, (auctions, bids, most))| format!("{category},{auctions},{bids},{most}");
    categories.into_iter().map(row).collect()
}

/// The row of a line of the output, and 1 if it comes or -1 if it goes.
pub(super) fn change(line: &str) -> anyhow::Result<(&str, i64)> {
    match line.rsplit_once(',').context("a change has several columns")? {
        (row, "insert" | "update_after") => Ok((row, 1)),
        (row, "delete" | "update_before") => Ok((row, -1)),
        _ => bail!("{line:?} is no change"),
    }
}
