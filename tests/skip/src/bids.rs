//! A reference for the bids of the `generator` connector and their totals. It shares no code with the engine.

use std::collections::BTreeMap;

/// Returns the auction, the price and the time in milliseconds of a bid, for the options `keys` and `splits`.
pub fn bid(keys: u64, splits: u64, number: u64) -> (u64, u64, u64) {
    // SplitMix64.
    let hash = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    let hash = hash ^ (hash >> 31);
    (
        hash % keys,
        1 + ((hash >> 40) & 0xf_ffff),
        number / splits * splits / 100,
    )
}

/// Counts and sums bids by auction and tumbling window. Returns the sorted rows that `row` makes of each auction,
/// window start, count and sum.
pub fn totals<R: Ord>(
    bids: impl Iterator<Item = (u64, u64, u64)>,
    window_ms: u64,
    row: impl Fn(u64, u64, u64, u64) -> R,
) -> Vec<R> {
    let mut windows: BTreeMap<(u64, u64), (u64, u64)> = BTreeMap::new();
    for (auction, price, time) in bids {
        let (count, sum) = windows.entry((auction, time / window_ms * window_ms)).or_default();
        *count += 1;
        *sum += price;
    }
    let rows = windows
        .into_iter()
        .map(|((auction, start), (count, sum))| row(auction, start, count, sum));
    let mut rows: Vec<R> = rows.collect();
    rows.sort();
    rows
}
