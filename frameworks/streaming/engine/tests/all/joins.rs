//! Stream joins and top-N, with any number of workers and random stops.

mod bounded;

use std::collections::BTreeMap;
use std::sync::Arc;

use proffer_stream_engine::batch::{DataType, EVENT_TIME, Field, Schema, SchemaRef};
use proffer_stream_engine::plan::{Descending, JoinKind, Kind, Node, Plan, Window};

use crate::restarts::{Job, all_bids, bids, on_any_number_of_workers, torment};

const KEYS: u64 = 2_000;
const WINDOW: u64 = 20;

/// Concatenates schemas, with all columns nullable.
fn together(schemas: &[&SchemaRef]) -> SchemaRef {
    let fields = schemas.iter().flat_map(|schema| schema.fields().iter());
    let nullable = |field: &Arc<Field>| Field::clone(field).with_nullable(true);
    Arc::new(Schema::new(fields.map(nullable).collect::<Vec<_>>()))
}

/// Each bid, outer-joined with the bids for the same auction 1 to 10 ms later.
const NEAR: Job = Job {
    plan: |rows, rate| {
        let (left, right) = (bids("left", KEYS, rows, rate), bids("right", KEYS, rows, rate));
        let join = Node {
            name: "join".to_owned(),
            inputs: vec![0, 1],
            schema: together(&[&left.schema, &right.schema]),
            event_time: Some(2),
            kind: Kind::IntervalJoin {
                left_keys: vec![0],
                right_keys: vec![0],
                left_time: 2,
                right_time: 2,
                lower_ms: 1,
                upper_ms: 10,
                outer: JoinKind::Full,
                condition: None,
            },
        };
        Plan {
            nodes: vec![left, right, join],
        }
    },
    last: "join",
    expected: |rows| {
        let mut auctions: BTreeMap<u64, Vec<(u64, u64)>> = BTreeMap::new();
        for (auction, price, time) in all_bids(KEYS, rows) {
            auctions.entry(auction).or_default().push((price, time));
        }
        let mut lines = Vec::new();
        for (auction, bids) in auctions {
            let is_near = |left: u64, right: u64| (left + 1..=left + 10).contains(&right);
            for &(price, time) in &bids {
                let one = format!("{auction} {price} {time}");
                let later = bids.iter().filter(|(_, other)| is_near(time, *other));
                let before = lines.len();
                lines.extend(later.map(|(price, time)| format!("{one} {auction} {price} {time}")));
                if lines.len() == before {
                    lines.push(format!("{one} NULL NULL NULL"));
                }
                if !bids.iter().any(|(_, other)| is_near(*other, time)) {
                    lines.push(format!("NULL NULL NULL {one}"));
                }
            }
        }
        lines.sort();
        lines
    },
};

/// A stream of bids in windows of 20 ms: a source node, followed by its window assignment.
fn in_windows(name: &str, place: usize, rows: u64, rate: Option<u64>) -> [Node; 2] {
    let source = bids(name, KEYS, rows, rate);
    let bounds = crate::restarts::schema(&[("window_start", EVENT_TIME), ("window_end", EVENT_TIME)]);
    let assign = Node {
        name: format!("{name} in windows"),
        inputs: vec![place],
        schema: together(&[&source.schema, &bounds]),
        event_time: Some(2),
        kind: Kind::Assign(Window::Tumble {
            time: 2,
            size_ms: WINDOW as i64,
            offset_ms: 0,
        }),
    };
    [source, assign]
}

/// The top two pairs of bids per auction and window: the highest left bid, with the lowest right ones.
const TOP: Job = Job {
    plan: |rows, rate| {
        let [left, left_in] = in_windows("left", 0, rows, rate);
        let [right, right_in] = in_windows("right", 2, rows, rate);
        let both = together(&[&left_in.schema, &right_in.schema]);
        let number = crate::restarts::schema(&[("number", DataType::Int64)]);
        let join = Node {
            name: "join".to_owned(),
            inputs: vec![1, 3],
            schema: Arc::clone(&both),
            event_time: Some(2),
            kind: Kind::WindowJoin {
                left_keys: vec![0],
                right_keys: vec![0],
                left_window: (3, 4),
                right_window: (3, 4),
                outer: JoinKind::Inner,
                condition: None,
            },
        };
        let top = Node {
            name: "top".to_owned(),
            inputs: vec![4],
            schema: together(&[&both, &number]),
            event_time: Some(4),
            kind: Kind::TopN {
                partition: vec![3, 4, 0],
                order: vec![(1, Descending(true)), (6, Descending(false))],
                n: 2,
                window: Some((3, 4)),
                number: true,
            },
        };
        Plan {
            nodes: vec![left, left_in, right, right_in, join, top],
        }
    },
    last: "top",
    expected: |rows| {
        let mut windows: BTreeMap<(u64, u64), Vec<(u64, u64)>> = BTreeMap::new();
        for (auction, price, time) in all_bids(KEYS, rows) {
            let window = (time / WINDOW * WINDOW, auction);
            windows.entry(window).or_default().push((price, time));
        }
        let mut lines = Vec::new();
        for ((start, auction), mut bids) in windows {
            bids.sort_by_key(|(price, _)| std::cmp::Reverse(*price));
            let mut cheapest = bids.clone();
            cheapest.sort_unstable();
            let pairs = bids
                .iter()
                .flat_map(|one| cheapest.iter().map(move |other| (one, other)));
            for (number, ((price, time), (other, at))) in (1..).zip(pairs.take(2)) {
                let end = start + WINDOW;
                let one = format!("{auction} {price} {time} {start} {end}");
                lines.push(format!("{one} {auction} {other} {at} {start} {end} {number}"));
            }
        }
        lines.sort();
        lines
    },
};

#[test]
#[ignore = "run by .ci/run engine"]
fn joins_give_on_any_number_of_workers_what_one_computation_gives() {
    on_any_number_of_workers(&NEAR, 30_000);
    on_any_number_of_workers(&TOP, 30_000);
}

#[test]
#[ignore = "run by .ci/run sql"]
fn joins_that_are_stopped_at_any_moment_lose_and_double_nothing() {
    let stops = (0..2).map(|seed| torment(&NEAR, seed, 30_000, 150_000) + torment(&TOP, seed, 30_000, 150_000));
    let stops: u32 = stops.sum();
    assert!(stops >= 2, "{stops} stops");
}
