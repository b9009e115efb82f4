//! Tests of the generator source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow_array::cast::AsArray;
use arrow_array::types::{Int64Type, TimestampMillisecondType};

use super::*;
use crate::batch::{DataType, EVENT_TIME, Field, ROWS_MAX, RecordBatch, Schema};
use crate::connect::{Waker, check_source, open_source};

fn schema(columns: &[(&str, DataType)]) -> SchemaRef {
    let field = |(name, data_type): &(&str, DataType)| Field::new(*name, data_type.clone(), false);
    Arc::new(Schema::new(columns.iter().map(field).collect::<Vec<_>>()))
}

fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    [("connector", "generator")].iter().chain(pairs).map(owned).collect()
}

fn open(schema: &SchemaRef, pairs: &[(&str, &str)], waker: Waker) -> Box<dyn Source> {
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker,
    };
    open_source(schema, &options(pairs), &context).unwrap()
}

fn read_split(source: &mut dyn Source, split: &str, position: Option<&[u8]>) -> Vec<RecordBatch> {
    let mut split = source.open(split, position).unwrap();
    let mut intake = ReadResult::default();
    while split.read(ROWS_MAX, &mut intake).unwrap() == Progress::More {}
    assert_eq!(split.read(ROWS_MAX, &mut intake).unwrap(), Progress::End);
    intake.batches
}

fn numbers(batches: &[RecordBatch], name: &str) -> Vec<i64> {
    let column = |batch: &RecordBatch| {
        batch
            .column_by_name(name)
            .unwrap()
            .as_primitive::<Int64Type>()
            .values()
            .to_vec()
    };
    batches.iter().flat_map(column).collect()
}

fn bids() -> SchemaRef {
    schema(&[
        ("ts", EVENT_TIME),
        ("auction", DataType::Int64),
        ("bidder", DataType::Int64),
        ("price", DataType::Int64),
    ])
}

#[test]
fn bids_are_those_of_the_definition_in_every_split() {
    let mut source = open(
        &bids(),
        &[("kind", "bids"), ("rows", "10001"), ("splits", "3")],
        Waker::none(),
    );
    let found = source.discover().unwrap();
    assert_eq!((found.splits.len(), found.complete), (3, true));
    let mut total = 0;
    for split in 0..3_u64 {
        let batches = read_split(source.as_mut(), &split.to_string(), None);
        let (auctions, bidders) = (numbers(&batches, "auction"), numbers(&batches, "bidder"));
        let prices = numbers(&batches, "price");
        for i in 0..auctions.len() {
            let hash = proffer_units::random::splitmix(split + i as u64 * 3);
            assert_eq!(auctions[i], (hash % 10_000) as i64);
            assert_eq!(bidders[i], ((hash >> 20) & 0xffff) as i64);
            assert_eq!(prices[i], 1 + ((hash >> 40) & 0xf_ffff) as i64);
        }
        let times = batches[0].column(0).as_primitive::<TimestampMillisecondType>();
        assert_eq!(times.value(1_000), 30);
        total += auctions.len();
    }
    assert_eq!(total, 10_001);
}

#[test]
fn a_split_resumes_at_its_position() {
    let pairs = [("kind", "bids"), ("rows", "10000"), ("splits", "2")];
    let mut source = open(&bids(), &pairs, Waker::none());
    let whole = numbers(&read_split(source.as_mut(), "1", None), "auction");
    let mut first = source.open("1", None).unwrap();
    let mut intake = ReadResult::default();
    first.read(77, &mut intake).unwrap();
    let mut parts = numbers(&intake.batches, "auction");
    parts.extend(numbers(
        &read_split(source.as_mut(), "1", Some(&first.position())),
        "auction",
    ));
    assert_eq!(parts, whole);
}

#[test]
fn only_declared_columns_are_generated() {
    let schema = schema(&[("price", DataType::Int64)]);
    let mut source = open(&schema, &[("kind", "bids"), ("rows", "5")], Waker::none());
    let batches = read_split(source.as_mut(), "0", None);
    assert_eq!((batches[0].num_columns(), batches[0].num_rows()), (1, 5));
}

#[test]
fn a_rate_holds_rows_back_and_wakes_for_more() {
    let (sender, woken) = std::sync::mpsc::channel();
    let waker = Waker::new(move || sender.send(()).unwrap_or(()));
    let schema = schema(&[("auction", DataType::Int64), ("emitted", DataType::Int64)]);
    let start = Instant::now();
    let mut source = open(&schema, &[("kind", "bids"), ("rows", "200"), ("rate", "2000")], waker);
    let mut split = source.open("0", None).unwrap();
    let mut intake = ReadResult::default();
    while split.read(ROWS_MAX, &mut intake).unwrap() != Progress::End {
        woken.recv_timeout(Duration::from_secs(10)).unwrap();
    }
    assert!(
        start.elapsed() >= Duration::from_millis(100),
        "200 rows at 2000 a second take 100 ms"
    );
    let emitted = numbers(&intake.batches, "emitted");
    assert_eq!(emitted.len(), 200);
    assert!(emitted.is_sorted() && emitted[0] > 0);
}

fn nexmark(table: &str, columns: &[(&str, DataType)], rows: &str) -> Vec<RecordBatch> {
    let pairs = [("kind", "nexmark"), ("table", table), ("rows", rows)];
    let mut source = open(&schema(columns), &pairs, Waker::none());
    read_split(source.as_mut(), "0", None)
}

#[test]
fn nexmark_bids_refer_to_existing_or_imminent_ids() {
    let bids = nexmark(
        "bid",
        &[
            ("auction", DataType::Int64),
            ("bidder", DataType::Int64),
            ("price", DataType::Int64),
            ("channel", DataType::Utf8),
            ("url", DataType::Utf8),
            ("date_time", EVENT_TIME),
            ("extra", DataType::Utf8),
        ],
        "46000",
    );
    let auctions = numbers(&nexmark("auction", &[("id", DataType::Int64)], "3000"), "id");
    assert_eq!(auctions, (1_000..4_000).collect::<Vec<_>>());
    let named = numbers(&bids, "auction");
    assert!(named.iter().all(|auction| (1_000..4_000 + 10).contains(auction)));
    let hot = named.iter().filter(|auction| *auction % 100 == 0).count();
    assert!(
        (20_000..27_000).contains(&hot),
        "about half of the bids are for hot auctions: {hot}"
    );
    assert!(
        numbers(&bids, "bidder")
            .iter()
            .all(|bidder| (1_000..2_011).contains(bidder))
    );
    assert!(
        numbers(&bids, "price")
            .iter()
            .all(|price| (100..=100_000_000).contains(price))
    );
}

#[test]
fn nexmark_auctions_and_persons_have_all_their_columns() {
    let auctions = nexmark(
        "auction",
        &[
            ("id", DataType::Int64),
            ("item_name", DataType::Utf8),
            ("description", DataType::Utf8),
            ("initial_bid", DataType::Int64),
            ("reserve", DataType::Int64),
            ("date_time", EVENT_TIME),
            ("expires", EVENT_TIME),
            ("seller", DataType::Int64),
            ("category", DataType::Int64),
            ("extra", DataType::Utf8),
        ],
        "3000",
    );
    let time = |name: &str| {
        auctions[0]
            .column_by_name(name)
            .unwrap()
            .as_primitive::<TimestampMillisecondType>()
            .clone()
    };
    let (opens, expires) = (time("date_time"), time("expires"));
    assert!((0..opens.len()).all(|row| opens.value(row) < expires.value(row)));
    assert!(
        numbers(&auctions, "category")
            .iter()
            .all(|category| (10..15).contains(category))
    );
    let (initial, reserve) = (numbers(&auctions, "initial_bid"), numbers(&auctions, "reserve"));
    assert!(initial.iter().zip(&reserve).all(|(initial, reserve)| initial < reserve));
    let text = |name| (name, DataType::Utf8);
    let columns = ["name", "email_address", "credit_card", "city", "state", "extra"].map(text);
    let persons = nexmark("person", &columns, "10");
    let cards = persons[0].column_by_name("credit_card").unwrap().as_string::<i32>();
    assert!(cards.iter().flatten().all(|card| card.len() == 19));
}

#[test]
fn any_schema_can_be_filled() {
    let schema = schema(&[
        ("id", DataType::Int32),
        ("score", DataType::Float64),
        ("name", DataType::Utf8),
        ("good", DataType::Boolean),
        ("day", DataType::Date32),
        ("amount", DataType::Decimal128(10, 2)),
        ("ts", EVENT_TIME),
    ]);
    let pairs = [
        ("rows", "1000"),
        ("fields.id.kind", "sequence"),
        ("fields.id.start", "10"),
        ("fields.score.min", "-2"),
        ("fields.name.length", "3"),
        ("fields.ts.kind", "now"),
    ];
    let mut source = open(&schema, &pairs, Waker::none());
    let batches = read_split(source.as_mut(), "0", None);
    let ids = batches[0]
        .column(0)
        .as_primitive::<arrow_array::types::Int32Type>()
        .values()
        .to_vec();
    assert_eq!(ids, (10..1_010).collect::<Vec<_>>());
    let scores = batches[0].column(1).as_primitive::<arrow_array::types::Float64Type>();
    assert!(scores.values().iter().all(|score| (-2.0..1.0).contains(score)));
    assert!(
        batches[0]
            .column(2)
            .as_string::<i32>()
            .iter()
            .flatten()
            .all(|name| name.len() == 3)
    );
}

#[test]
fn invalid_options_are_rejected_with_the_accepted_values() {
    for (pairs, key) in [
        (&[("kind", "dreams")][..], "kind"),
        (&[("kind", "bids"), ("splits", "0")], "splits"),
        (&[("kind", "bids"), ("keys", "0")], "keys"),
        (&[("kind", "bids"), ("rate", "-1")], "rate"),
        (&[("kind", "nexmark"), ("table", "chair")], "table"),
        (&[("kind", "nexmark"), ("table", "person")], "ts"),
        (&[("fields.nobody.kind", "random")], "fields.nobody.kind"),
        (&[("fields.price.kind", "now")], "fields.price.kind"),
        (
            &[("fields.price.min", "1"), ("fields.price.max", "0")],
            "fields.price.max",
        ),
    ] {
        assert_eq!(check_source(&bids(), &options(pairs)).unwrap_err().key, key);
    }
}

/// Prints the cost of a million rows. Run it in a release build with `--ignored --nocapture`.
#[test]
#[ignore = "run by .ci/run measure"]
fn cost_of_bids() {
    let rows = 200_000_000_u64;
    let text = rows.to_string();
    for schema in [bids(), schema(&[("auction", DataType::Int64), ("ts", EVENT_TIME)])] {
        let mut source = open(&schema, &[("kind", "bids"), ("rows", &text)], Waker::none());
        let mut split = source.open("0", None).unwrap();
        let mut intake = ReadResult::default();
        let start = cpu_seconds();
        while split.read(ROWS_MAX, &mut intake).unwrap() != Progress::End {
            intake.batches.clear();
        }
        let cost = cpu_seconds() - start;
        let per_million = cost / (rows as f64 / 1e6);
        eprintln!(
            "{} columns: {per_million:.5} CPU seconds per million, {:.0} M rows/s",
            schema.fields().len(),
            1.0 / per_million
        );
    }
}

fn cpu_seconds() -> f64 {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    time.tv_sec as f64 + time.tv_nsec as f64 / 1e9
}
