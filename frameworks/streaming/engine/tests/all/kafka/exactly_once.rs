//! Exactly-once tests from topic to topic, with repeated stops, broken connections and broker outages.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use krafka::Record;
use krafka::testing::{ApiKey, Control};
use proffer_skip::bids;
use proffer_stream_engine::batch::{DataType, EVENT_TIME};
use proffer_stream_engine::local::{Handle, Local};
use proffer_stream_engine::plan::{Aggregate, Function, Kind, Node, Plan, SinkSpec, SourceSpec, Watermark, Window};

use super::broker::Kafka;
use crate::restarts::{Dice, schema};

const PARTITIONS: u64 = 5;
const KEYS: u64 = 37;

/// A bid: auction, price, and event time in milliseconds.
fn bid(number: u64) -> (u64, u64, u64) {
    let (auction, price, _) = bids::bid(KEYS, 1, number);
    (auction, price, number / 10)
}

fn record(number: u64, (auction, price, time): (u64, u64, u64)) -> Record {
    let text = format!(r#"{{"auction":{auction},"price":{price},"ts":{time}}}"#);
    Record::new("bids", text).partition((number % PARTITIONS) as i32)
}

/// Writes bids gradually, and then one to each partition that closes all earlier windows.
fn write_bids(kafka: &Kafka, count: u64) {
    for first in (0..count).step_by(500) {
        kafka.write((first..count.min(first + 500)).map(|number| record(number, bid(number))));
        // This wait only paces the input, to keep the job busy.
        thread::park_timeout(Duration::from_millis(30));
    }
    kafka.write((0..PARTITIONS).map(|partition| record(partition, (0, 0, count))));
}

/// Counts bids and sums prices, by auction and 100 ms of event time.
fn plan(kafka: &Kafka) -> Plan {
    let bids = schema(&[
        ("auction", DataType::Int64),
        ("price", DataType::Int64),
        ("ts", EVENT_TIME),
    ]);
    let counts = schema(&[
        ("auction", DataType::Int64),
        ("window_start", EVENT_TIME),
        ("window_end", EVENT_TIME),
        ("bids", DataType::Int64),
        ("sum", DataType::Int64),
    ]);
    let aggregate = |function, argument| Aggregate {
        function,
        argument,
        distinct: false,
        filter: None,
        data_type: DataType::Int64,
    };
    let source = SourceSpec {
        name: "bid".to_owned(),
        options: kafka.options(&[("topic", "bids"), ("buffer_bytes", "65536")]),
        schema: Arc::clone(&bids),
        used: vec![0, 1, 2],
        computed: vec![],
        watermark: Some(Watermark { column: 2, delay_ms: 1 }),
        primary_key: vec![],
    };
    let sink = SinkSpec {
        name: "count".to_owned(),
        options: kafka.options(&[("topic", "counts"), ("key", "auction")]),
        schema: Arc::clone(&counts),
    };
    let node = |name: &str, inputs, schema, event_time, kind| Node {
        name: name.to_owned(),
        inputs,
        schema,
        event_time,
        kind,
    };
    let window = Kind::Aggregate {
        window: Window::Tumble {
            time: 2,
            size_ms: 100,
            offset_ms: 0,
        },
        keys: vec![0],
        aggregates: vec![aggregate(Function::Count, None), aggregate(Function::Sum, Some(1))],
        lateness_ms: 0,
        late: false,
    };
    Plan {
        nodes: vec![
            node("bid", vec![], bids, Some(2), Kind::Source(source)),
            node("window", vec![0], Arc::clone(&counts), Some(2), window),
            node("count", vec![1], counts, Some(2), Kind::Sink(sink)),
        ],
    }
}

/// The reference result for all closed windows.
fn expected(count: u64) -> Vec<String> {
    bids::totals((0..count).map(bid), 100, |auction, start, bids, sum| {
        let end = start + 100;
        format!(r#"{{"auction":{auction},"window_start":{start},"window_end":{end},"bids":{bids},"sum":{sum}}}"#)
    })
}

/// Injects a fault, and clears it after a while.
fn break_something(kafka: &Kafka, dice: &mut Dice) {
    let lost = || Control::ApplyThen(Box::new(Control::Disconnect));
    match dice.roll(6) {
        0 => kafka.broker.on_once(ApiKey::EndTxn, move |_| lost()),
        1 => kafka.broker.on_once(ApiKey::Produce, move |_| lost()),
        2 => kafka.broker.on_once(ApiKey::Fetch, |_| Control::Disconnect),
        3 => {
            kafka.broker.crash(0);
            // This wait only randomizes the length of the outage.
            thread::park_timeout(Duration::from_millis(dice.roll(30)));
            kafka.broker.restart(0);
        }
        _ => {}
    }
}

/// Stops the job at random times, and resumes it with a random number of workers, until all results are committed.
fn torment(seed: u64, count: u64, transaction_version: i16) -> u32 {
    let mut dice = Dice(seed);
    let kafka = Arc::new(Kafka::start(&[("bids", PARTITIONS as i32), ("counts", 3)]));
    kafka.broker.set_transaction_version(transaction_version);
    let writer = {
        let kafka = Arc::clone(&kafka);
        thread::spawn(move || write_bids(&kafka, count))
    };
    let expected = expected(count);
    let all = expected.len();
    let dir = tempfile::tempdir().unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    let mut stops = 0;
    while kafka.committed("counts").len() < all {
        assert!(
            Instant::now() < deadline,
            "seed {seed}: results are missing after {stops} stops"
        );
        let mut local = Local::new("bids", 1 + dice.roll(3) as usize);
        local.settings.epoch = Duration::from_millis(10);
        local.settings.credit_bytes = 16 << 10;
        local.store = Some(dir.path().to_owned());
        let (handle, ended) = (Handle::default(), Arc::new(AtomicBool::new(false)));
        let stop = {
            let (kafka, handle, ended) = (Arc::clone(&kafka), handle.clone(), Arc::clone(&ended));
            let mut dice = Dice(dice.roll(u64::MAX));
            thread::spawn(move || {
                let pause = |ms| thread::park_timeout(Duration::from_millis(ms));
                // Stop sometimes during start-up, and otherwise after some commits.
                let commits = if dice.roll(5) == 0 { 0 } else { 1 + dice.roll(10) };
                for _ in 0..commits {
                    let last = handle.committed();
                    while handle.committed() == last && !ended.load(Ordering::Relaxed) {
                        pause(1);
                    }
                }
                break_something(&kafka, &mut dice);
                // This wait only randomizes the time of the stop.
                pause(dice.roll(20));
                handle.kill();
            })
        };
        let plan = plan(&kafka);
        // A broker outage during start-up ends the attempt, like a stop.
        let started = Instant::now();
        let error = local.run(move || plan.graph().unwrap(), &handle).err();
        eprintln!(
            "seed {seed}: attempt {stops} took {:.1?}; error: {error:?}",
            started.elapsed()
        );
        ended.store(true, Ordering::Relaxed);
        stop.join().unwrap();
        stops += 1;
    }
    writer.join().unwrap();
    let written = kafka.committed("bids").len() as u64;
    assert_eq!(
        written,
        count + PARTITIONS,
        "seed {seed}: the test itself has written something twice"
    );
    let records = kafka.committed("counts");
    let mut rows: Vec<_> = records
        .iter()
        .map(|record| record.value_str().unwrap().to_owned())
        .collect();
    rows.sort();
    assert_eq!(rows, expected, "seed {seed} after {stops} stops");
    let mut places = BTreeMap::new();
    for record in &records {
        let place = places.entry(record.key_str().unwrap()).or_insert(record.partition);
        assert_eq!(*place, record.partition, "a key is in one partition");
    }
    stops
}

#[test]
#[ignore = "run by .ci/run engine"]
fn each_result_is_seen_once_whatever_is_stopped_and_broken() {
    let stops: u32 = [(0, 1), (1, 2), (2, 1)]
        .map(|(seed, transaction_version)| torment(seed, 10_000, transaction_version))
        .iter()
        .sum();
    assert!(stops >= 6, "{stops} stops");
}

#[test]
#[ignore = "run by .ci/run long"]
fn hundreds_of_stops_lose_and_double_nothing() {
    let mut seed = std::env::var("PROFFER_SEED").map_or(100, |seed| seed.parse().unwrap());
    let mut stops = 0;
    while stops < 300 {
        stops += torment(seed, 20_000, 1 + (seed % 2) as i16);
        seed += 1;
    }
}
