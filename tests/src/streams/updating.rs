//! An updating query for tests: totals by auction, joined with a table of categories, and summed by category.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context as _, bail};

use super::{AUCTIONS, bid};

const CATEGORIES: u64 = 7;

pub(super) const QUERY: &str = "
    SELECT lots.category, COUNT(*) AS auctions, SUM(each.bids) AS bids, MAX(each.total) AS most
    FROM (SELECT auction, COUNT(*) AS bids, SUM(price) AS total FROM bid GROUP BY auction) AS each
    JOIN lots ON lots.auction = each.auction GROUP BY lots.category";

/// The job's SQL. `source` and `lots` have the connector options of the bids and the table. The changelog goes to files
/// under `out`.
pub(super) fn script(source: &str, lots: &str, out: &Path) -> String {
    let out = out.display();
    format!(
        "CREATE SOURCE bid (auction BIGINT, price BIGINT, ts TIMESTAMP) WITH ({source});
         CREATE TABLE lots (auction BIGINT PRIMARY KEY, category BIGINT) WITH ({lots});
         CREATE SINK totals WITH (connector = 'files', path = '{out}', format = 'csv', operation = 'op') AS {QUERY};"
    )
}

/// A row of the table: an auction and its category. Later rows replace earlier ones, so auctions move between categories.
pub(super) fn lot(number: u64) -> (u64, u64) {
    (number % AUCTIONS, bid(number).1 % CATEGORIES)
}

/// The expected result for these numbers of bids and table rows.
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

/// Parses a changelog line into its row and 1 for an insertion or -1 for a retraction.
pub(super) fn change(line: &str) -> anyhow::Result<(&str, i64)> {
    match line.rsplit_once(',').context("a change has several columns")? {
        (row, "insert" | "update_after") => Ok((row, 1)),
        (row, "delete" | "update_before") => Ok((row, -1)),
        _ => bail!("{line:?} is no change"),
    }
}
