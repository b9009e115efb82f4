//! Jobs of the typed API against a batch computation, with random stops.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use proffer_stream_engine::connect::{self, ConnectError, Discovered, Progress, ReadResult, Source, Split};
use proffer_stream_engine::key::mix;
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::typed::{
    Collected, Context, Destination, InWindow, Job, JobError, Origin, Process, Record, Side, Stream, Timer, Timestamp,
    Window, batches, records, schema,
};
use proptest::prelude::*;

#[derive(Debug, Clone, PartialEq, Record)]
struct Inner {
    number: i32,
    #[record(name = "word")]
    text: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Record)]
struct Everything {
    id: i64,
    share: f64,
    is: bool,
    #[record(event_time)]
    at: Timestamp,
    name: String,
    perhaps: Option<i64>,
    inner: Inner,
    pair: (Option<bool>, Option<f64>),
    both: Option<(i32, String)>,
}

fn everything() -> impl Strategy<Value = Everything> {
    let inner = (any::<i32>(), any::<Option<String>>()).prop_map(|(number, text)| Inner { number, text });
    let plain = (any::<i64>(), -1e9..1e9, any::<bool>(), any::<i64>(), ".*");
    let parts = (
        any::<Option<i64>>(),
        inner,
        any::<(Option<bool>, Option<i32>)>(),
        any::<Option<(i32, String)>>(),
    );
    (plain, parts).prop_map(|((id, share, is, at, name), (perhaps, inner, pair, both))| Everything {
        id,
        share,
        is,
        at: Timestamp::from_millis(at),
        name,
        perhaps,
        inner,
        pair: (pair.0, pair.1.map(f64::from)),
        both,
    })
}

proptest! {
    #[test]
    #[ignore = "run by .ci/run engine"]
    fn records_become_columns_and_records_again(given in prop::collection::vec(everything(), 0..20)) {
        let batches = batches(given.clone());
        let back: Vec<Everything> = batches.iter().flat_map(records::<Everything>).collect();
        prop_assert_eq!(&back, &given);
        let mut bytes = Vec::new();
        given.iter().for_each(|record| record.put(&mut bytes));
        let mut reader = proffer_stream_engine::state::codec::Reader(&bytes);
        for record in &given {
            let read = Everything::get(&mut reader);
            prop_assert_eq!(read.as_ref(), Some(record));
        }
        prop_assert!(reader.is_empty());
    }
}

#[test]
fn columns_are_called_as_their_fields_are() {
    let schema = schema::<Everything>();
    let names: Vec<_> = schema
        .fields()
        .iter()
        .map(|field| (&**field.name(), field.is_nullable()))
        .collect();
    let expected = [
        ("id", false),
        ("share", false),
        ("is", false),
        ("at", false),
        ("name", false),
        ("perhaps", true),
        ("inner_number", false),
        ("inner_word", true),
        ("pair_0", true),
        ("pair_1", true),
        ("both_0", true),
        ("both_1", true),
    ];
    assert_eq!(names, expected);
    assert_eq!(Everything::event_time(), Some(3));
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Record)]
struct Reading {
    sensor: i64,
    value: i64,
    #[record(event_time)]
    at: Timestamp,
}

fn reading(sensor: i64, value: i64, at: i64) -> Reading {
    let at = Timestamp::from_millis(at);
    Reading { sensor, value, at }
}

fn in_window<V>(key: i64, (start, end): (i64, i64), value: V) -> InWindow<i64, V> {
    let (start, end) = (Timestamp::from_millis(start), Timestamp::from_millis(end));
    InWindow { key, start, end, value }
}

/// Groups records by key and by windows that start at multiples of `slide`.
fn hops(readings: &[Reading], size: i64, slide: i64) -> BTreeMap<(i64, i64), Vec<&Reading>> {
    let mut windows: BTreeMap<(i64, i64), Vec<&Reading>> = BTreeMap::new();
    for reading in readings {
        let at = reading.at.millis();
        let mut start = at.div_euclid(slide) * slide;
        while start + size > at {
            windows.entry((reading.sensor, start)).or_default().push(reading);
            start -= slide;
        }
    }
    windows
}

/// Groups the records of each key into sessions with this `gap`.
fn sessions(readings: &[Reading], gap: i64) -> Vec<Vec<&Reading>> {
    let mut sorted: Vec<&Reading> = readings.iter().collect();
    sorted.sort_by_key(|reading| (reading.sensor, reading.at));
    let together =
        |one: &&Reading, other: &&Reading| one.sensor == other.sensor && other.at.millis() - one.at.millis() <= gap;
    sorted.chunk_by(together).map(<[_]>::to_vec).collect()
}

fn sum(readings: &[&Reading]) -> i64 {
    readings.iter().map(|reading| reading.value).sum()
}

type Aggregated = (i64, Option<i64>, i64);

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]
    #[test]
    fn windows_hold_what_is_computed_over_all_records_at_once(
        given in prop::collection::vec((0_i64..5, 0_i64..100, -300_i64..300), 1..80),
        workers in 1_usize..4,
    ) {
        let given: Vec<Reading> = given.into_iter().map(|(sensor, value, at)| reading(sensor, value, at)).collect();
        let aggregated = Collected::<InWindow<i64, Aggregated>>::new();
        let folded = Collected::<InWindow<i64, i64>>::new();
        let greatest = Collected::<InWindow<i64, Reading>>::new();
        let (apart, counted) = (Collected::<InWindow<i64, i64>>::new(), Collected::<InWindow<i64, i64>>::new());
        let job = Job::new("windows", {
            let (given, aggregated, folded) = (given.clone(), aggregated.clone(), folded.clone());
            let (greatest, apart, counted) = (greatest.clone(), apart.clone(), counted.clone());
            move |flow| {
                let millis = Duration::from_millis;
                let origin = Origin::rows(given.clone()).disorder(millis(600));
                let readings = flow.source("readings", origin);
                let windowed = |window| readings.clone().key_by(|reading| reading.sensor).window(window);
                windowed(Window::tumbling(millis(100)))
                    .aggregate(|of| (of.count(), of.sum(|reading| reading.value), of.max(|reading| reading.value)))
                    .sink("aggregated", Destination::collect(&aggregated));
                let add = |sum: &mut i64, reading: &Reading| *sum += reading.value;
                let merge = |sum: &mut i64, other: &i64| *sum += *other;
                windowed(Window::hopping(millis(100), millis(40)))
                    .fold(add, merge, |sum| *sum)
                    .sink("folded", Destination::collect(&folded));
                windowed(Window::session(millis(20)))
                    .reduce(|one, other| one.max(other).clone())
                    .sink("greatest", Destination::collect(&greatest));
                windowed(Window::session(millis(20)))
                    .fold(add, merge, |sum| *sum)
                    .sink("apart", Destination::collect(&apart));
                windowed(Window::session(millis(20))).count().sink("counted", Destination::collect(&counted));
            }
        });
        job.run(workers).unwrap();

        let expected = hops(&given, 100, 100).into_iter().map(|((key, start), rows)| {
            let greatest = rows.iter().map(|row| row.value).max().unwrap();
            in_window(key, (start, start + 100), (rows.len() as i64, Some(sum(&rows)), greatest))
        });
        prop_assert_eq!(aggregated.sorted(), expected.collect::<Vec<_>>());
        let expected = hops(&given, 100, 40);
        let expected = expected.into_iter().map(|((key, start), rows)| in_window(key, (start, start + 100), sum(&rows)));
        prop_assert_eq!(folded.sorted(), expected.collect::<Vec<_>>());
        let all = sessions(&given, 20);
        let bounds = |rows: &[&Reading]| (rows[0].at.millis(), rows[rows.len() - 1].at.millis() + 20);
        let expected = all.iter().map(|rows| in_window(rows[0].sensor, bounds(rows), sum(rows)));
        prop_assert_eq!(apart.sorted(), expected.collect::<Vec<_>>());
        let expected = all.iter().map(|rows| in_window(rows[0].sensor, bounds(rows), rows.len() as i64));
        prop_assert_eq!(counted.sorted(), expected.collect::<Vec<_>>());
        let greatest_of = |rows: &[&Reading]| (*rows.iter().max().unwrap()).clone();
        let expected = all.iter().map(|rows| in_window(rows[0].sensor, bounds(rows), greatest_of(rows)));
        prop_assert_eq!(greatest.sorted(), expected.collect::<Vec<_>>());
    }
}

/// Stops a job at random times and resumes it with a random number of workers, until it finishes. Returns the number of
/// stops.
fn torment(job: &Job, seed: u64) -> u32 {
    let mut state = seed;
    let mut roll = move |sides: u64| {
        state = mix(state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        state % sides
    };
    let dir = tempfile::tempdir().unwrap();
    let deadline = Instant::now() + Duration::from_secs(120);
    for stops in 0.. {
        assert!(Instant::now() < deadline, "seed {seed}: it does not come to an end");
        let mut local = Local::new(job.name(), 1 + roll(4) as usize);
        local.settings.epoch = Duration::from_millis(10);
        local.through_bytes = roll(2) == 0;
        local.store = Some(dir.path().to_owned());
        let handle = Handle::default();
        let stop = {
            // Stop later each time, so that the job also finishes on a loaded machine.
            let at = (5 + roll(120)) * u64::from(1 + stops / 4);
            let (handle, at) = (handle.clone(), Duration::from_millis(at));
            thread::spawn(move || {
                // This waits for no condition: it randomizes the time of the stop.
                thread::park_timeout(at);
                handle.stop();
            })
        };
        let outcome = job.run_in(local, &handle).unwrap();
        stop.thread().unpark();
        stop.join().unwrap();
        if outcome == Outcome::Finished {
            return stops;
        }
    }
    unreachable!("it runs until it has finished")
}

#[derive(Debug, Clone, Record)]
struct Bid {
    auction: i64,
    price: i64,
    #[record(event_time)]
    ts: Timestamp,
}

const GAP: Duration = Duration::from_millis(12);
const CHEAP: Side<(i64, Timestamp)> = Side::named("cheap");

/// Emits the number of bids for an auction after a period without bids.
struct Pauses;

impl Process<i64, Bid> for Pauses {
    type State = BTreeMap<Timestamp, i64>;
    type Output = (i64, Timestamp, i64);

    fn record(&mut self, bid: &Bid, seen: &mut Self::State, context: &mut Context<'_, i64, Self::Output>) {
        *seen.entry(bid.ts).or_default() += 1;
        context.set(Timer::Event(bid.ts + GAP));
        if bid.price < 1_000 {
            context.emit_to(CHEAP, &(bid.price, bid.ts));
        }
    }

    fn timer(&mut self, timer: Timer, seen: &mut Self::State, context: &mut Context<'_, i64, Self::Output>) {
        let Timer::Event(now) = timer else { return };
        let last = now - GAP;
        // The watermark has passed: check that no bid came after `last`.
        if seen.range(last..=now).nth(1).is_none() {
            let later = seen.split_off(&(last + Duration::from_millis(1)));
            context.emit(&(*context.key(), last, seen.values().sum()));
            *seen = later;
        }
        if seen.is_empty() {
            context.forget();
        }
    }
}

#[test]
#[ignore = "run by .ci/run engine"]
fn state_and_timers_outlive_stops_at_any_moment_with_any_number_of_workers() {
    const ROWS: u64 = 40_000;
    let mut stops = 0;
    for seed in 0..4 {
        let (pauses, cheap) = (Collected::new(), Collected::new());
        let job = Job::new("pauses", {
            let (pauses, cheap) = (pauses.clone(), cheap.clone());
            move |flow| {
                let origin = Origin::<Bid>::connector("generator")
                    .with("kind", "bids")
                    .with("rows", ROWS);
                let origin = origin.with("splits", 5).with("keys", 1_000).with("rate", 150_000);
                let counts = flow
                    .source("bids", origin.disorder(Duration::from_millis(40)))
                    .key_by(|bid| bid.auction)
                    .process(Pauses);
                counts.side(CHEAP).sink("cheap", Destination::collect(&cheap));
                counts.sink("pauses", Destination::collect(&pauses));
            }
        });
        stops += torment(&job, seed);

        let (mut expected, mut expected_cheap) = (Vec::new(), Vec::new());
        let mut bids: BTreeMap<i64, Vec<i64>> = BTreeMap::new();
        for n in 0..ROWS {
            let hash = mix(n.wrapping_add(0x9e37_79b9_7f4a_7c15));
            let (price, ts) = (1 + ((hash >> 40) & 0xf_ffff) as i64, (n / 5 * 5 / 100) as i64);
            bids.entry((hash % 1_000) as i64).or_default().push(ts);
            if price < 1_000 {
                expected_cheap.push((price, Timestamp::from_millis(ts)));
            }
        }
        for (auction, mut times) in bids {
            times.sort_unstable();
            for run in times.chunk_by(|one, other| other - one <= GAP.as_millis() as i64) {
                let last = Timestamp::from_millis(run[run.len() - 1]);
                expected.push((auction, last, run.len() as i64));
            }
        }
        expected_cheap.sort_unstable();
        assert_eq!(pauses.sorted(), expected, "seed {seed}");
        assert_eq!(cheap.sorted(), expected_cheap, "seed {seed}");
    }
    assert!(stops >= 4, "{stops} stops");
}

/// Emits each record only after the earlier ones were processed, so that a late record is always late.
#[derive(Debug)]
struct OneAfterTheOther {
    left: Vec<(usize, Reading)>,
    heard: Collected<InWindow<i64, i64>>,
}

impl Source for OneAfterTheOther {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        Ok(Discovered {
            splits: vec!["0".to_owned()],
            complete: true,
        })
    }

    fn open(&mut self, _: &str, _: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let left = std::mem::take(&mut self.left);
        let heard = self.heard.clone();
        Ok(Box::new(OneAfterTheOther { left, heard }))
    }
}

impl Split for OneAfterTheOther {
    fn read(&mut self, _: usize, intake: &mut ReadResult) -> Result<Progress, ConnectError> {
        match self.left.first() {
            None => Ok(Progress::End),
            Some((results, _)) if self.heard.sorted().len() < *results => Ok(Progress::Waiting),
            Some(_) => {
                intake.batches.extend(batches([self.left.remove(0).1]));
                Ok(Progress::More)
            }
        }
    }

    fn position(&self) -> Vec<u8> {
        vec![1]
    }
}

#[test]
fn late_records_come_out_at_their_own_side() {
    const LATE: Side<Reading> = Side::named("late");
    let (counts, folded, late) = (Collected::new(), Collected::new(), Collected::new());
    let job = Job::new("late", {
        let (counts, folded, late) = (counts.clone(), folded.clone(), late.clone());
        move |flow| {
            let heard = counts.clone();
            let origin = Origin::custom(move |_| {
                let left = vec![(0, reading(1, 1, 5)), (0, reading(1, 2, 30)), (1, reading(1, 3, 7))];
                Ok(Box::new(OneAfterTheOther { left, heard }) as Box<dyn connect::Source>)
            });
            let readings = flow.source("readings", origin.disorder(Duration::ZERO));
            let windowed = |readings: Stream<Reading>| {
                let keyed = readings.key_by(|reading| reading.sensor);
                keyed.window(Window::tumbling(Duration::from_millis(10))).late(LATE)
            };
            let counted = windowed(readings.clone()).count();
            let sums = windowed(readings).fold(
                |sum: &mut i64, row| *sum += row.value,
                |sum, other| *sum += other,
                |sum| *sum,
            );
            counted
                .side(LATE)
                .union(sums.side(LATE))
                .sink("late", Destination::collect(&late));
            counted.sink("counts", Destination::collect(&counts));
            sums.sink("sums", Destination::collect(&folded));
        }
    });
    let mut local = Local::new("late", 1);
    local.settings.epoch = Duration::from_millis(5);
    job.run_in(local, &Handle::default()).unwrap();
    assert_eq!(counts.sorted(), [in_window(1, (0, 10), 1), in_window(1, (30, 40), 1)]);
    assert_eq!(folded.sorted(), [in_window(1, (0, 10), 1), in_window(1, (30, 40), 2)]);
    assert_eq!(late.sorted(), [reading(1, 3, 7), reading(1, 3, 7)]);
}

#[test]
fn what_cannot_be_used_is_told_with_the_reason() {
    let (good, letters) = (Collected::new(), Collected::new());
    let job = Job::new("numbers", {
        let (good, letters) = (good.clone(), letters.clone());
        move |flow| {
            let words = ["1", "two", "3", "\"4\""].map(|word| (word.to_owned(), 7));
            flow.source("words", Origin::rows(words))
                .try_map(|(word, _)| word.parse::<i64>())
                .named("parse")
                .filter(|number| *number > 1)
                .sink("good", Destination::collect(&good));
            flow.dead_letters()
                .map(|letter| (letter.source.clone(), letter.reason.clone(), letter.record.clone()))
                .sink("letters", Destination::collect(&letters));
        }
    });
    job.run(2).unwrap();
    assert_eq!(good.sorted(), [3]);
    let letter = |record: &str| {
        (
            "parse".to_owned(),
            "invalid digit found in string".to_owned(),
            record.to_owned(),
        )
    };
    assert_eq!(
        letters.sorted(),
        [letter(r#"{"0":"\"4\"","1":7}"#), letter(r#"{"0":"two","1":7}"#)]
    );
}

#[test]
fn timers_of_the_clock_wake_a_key_that_nothing_comes_for() {
    struct Echo;
    impl Process<i64, (i64, i64)> for Echo {
        type State = i64;
        type Output = i64;

        fn record(&mut self, record: &(i64, i64), state: &mut i64, context: &mut Context<'_, i64, i64>) {
            *state = record.1;
            context.set(Timer::Clock(context.now() + Duration::from_millis(20)));
        }

        fn timer(&mut self, _: Timer, state: &mut i64, context: &mut Context<'_, i64, i64>) {
            context.emit(state);
        }
    }
    let heard = Collected::new();
    let job = Job::new("echo", {
        let heard = heard.clone();
        move |flow| {
            // The numbers arrive at once. The generator's one row per second keeps the job running.
            let numbers = flow.source("numbers", Origin::rows([(1, 5), (2, 6)]));
            let slow = Origin::<(i64, i64)>::custom(|context| {
                let options = [("connector", "generator"), ("rate", "1"), ("kind", "sequence")];
                let options = options.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
                connect::open_source(&schema::<(i64, i64)>(), &options, context)
            });
            let nothing = flow.source("slow", slow).filter(|_| false);
            let echoes = numbers.union(nothing).key_by(|(key, _)| *key).process(Echo);
            echoes.sink("heard", Destination::collect(&heard));
        }
    });
    let mut local = Local::new("echo", 2);
    local.settings.epoch = Duration::from_millis(10);
    let handle = Handle::default();
    let running = {
        let (job, handle) = (job.clone(), handle.clone());
        thread::spawn(move || job.run_in(local, &handle))
    };
    let deadline = Instant::now() + Duration::from_secs(30);
    while heard.sorted().len() < 2 {
        assert!(Instant::now() < deadline, "nobody was woken");
        thread::yield_now();
    }
    handle.stop();
    assert_eq!(running.join().unwrap().unwrap(), Outcome::Stopped);
    assert_eq!(heard.sorted(), [5, 6]);
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Record)]
struct Top {
    auction: i64,
    window_start: Timestamp,
    bids: i64,
    price: i64,
}

#[test]
fn the_same_is_computed_in_sql_and_in_rust() {
    let (queried, programmed) = (Collected::<Top>::new(), Collected::<Top>::new());
    let job = Job::new("both", {
        let (queried, programmed) = (queried.clone(), programmed.clone());
        move |flow| {
            let script = "
                CREATE SOURCE bid (
                  auction BIGINT, price BIGINT, ts TIMESTAMP, WATERMARK FOR ts AS ts - INTERVAL '1' SECOND
                ) WITH (connector = 'generator', kind = 'bids', rows = 20000, keys = 37, splits = 3);
                SELECT MAX(price) AS price, COUNT(*) AS bids, window_start, auction
                FROM TABLE(TUMBLE(TABLE bid, DESCRIPTOR(ts), INTERVAL '0.1' SECOND))
                WHERE price > 1000 GROUP BY auction, window_start, window_end";
            flow.query("sql", script)
                .sink("queried", Destination::collect(&queried));
            let origin = Origin::<Bid>::connector("generator")
                .with("kind", "bids")
                .with("rows", 20_000);
            flow.source("bids", origin.with("keys", 37).with("splits", 3))
                .filter(|bid| bid.price > 1_000)
                .key_by(|bid| bid.auction)
                .window(Window::tumbling(Duration::from_millis(100)))
                .aggregate(|of| (of.count(), of.max(|bid| bid.price)))
                .map(|top| Top {
                    auction: top.key,
                    window_start: top.start,
                    bids: top.value.0,
                    price: top.value.1,
                })
                .sink("programmed", Destination::collect(&programmed));
        }
    });
    job.run(2).unwrap();
    assert!(queried.sorted().len() > 37);
    assert_eq!(queried.sorted(), programmed.sorted());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, ..ProptestConfig::default() })]
    #[test]
    fn joins_pair_what_is_near_and_has_the_same_key(
        left in prop::collection::vec((0_i64..4, 0_i64..60), 0..30),
        right in prop::collection::vec((0_i64..4, 0_i64..60), 0..30),
        workers in 1_usize..4,
    ) {
        let numbered = |rows: &[(i64, i64)]| -> Vec<Reading> {
            (0..).zip(rows).map(|(number, (key, at))| reading(*key, number, *at)).collect()
        };
        let (left, right) = (numbered(&left), numbered(&right));
        let (inner, outer) = (Collected::new(), Collected::new());
        let job = Job::new("join", {
            let (left, right, inner, outer) = (left.clone(), right.clone(), inner.clone(), outer.clone());
            move |flow| {
                let millis = Duration::from_millis;
                let left = flow.source("left", Origin::rows(left.clone()));
                let right = flow.source("right", Origin::rows(right.clone()));
                let keyed = |readings: &Stream<Reading>| readings.clone().key_by(|reading| reading.sensor);
                keyed(&left).join(keyed(&right), millis(5), millis(10)).sink("inner", Destination::collect(&inner));
                let pairs = keyed(&left).left_join(keyed(&right), millis(5), millis(10));
                pairs.sink("outer", Destination::collect(&outer));
            }
        });
        job.run(workers).unwrap();
        let (mut pairs, mut all) = (Vec::new(), Vec::new());
        for left in &left {
            let near = |right: &&Reading| {
                right.sensor == left.sensor && (-5..=10).contains(&(right.at.millis() - left.at.millis()))
            };
            let partners: Vec<_> = right.iter().filter(near).map(|right| (left.clone(), right.clone())).collect();
            all.extend(partners.iter().cloned().map(|(left, right)| (left, Some(right))));
            if partners.is_empty() {
                all.push((left.clone(), None));
            }
            pairs.extend(partners);
        }
        pairs.sort();
        all.sort();
        prop_assert_eq!(inner.sorted(), pairs);
        prop_assert_eq!(outer.sorted(), all);
    }
}

#[test]
fn a_table_is_looked_up_in_and_holds_up_no_window() {
    let (counts, found) = (Collected::new(), Collected::new());
    let job = Job::new("look up", {
        let (counts, found) = (counts.clone(), found.clone());
        move |flow| {
            // The table is unbounded, so a window that waited for it would never close.
            let table = Origin::splits(["names"], |_: &str, position: Option<i64>| {
                Ok((position.unwrap_or(0)..).map(|number| ((number % 3, format!("name {}", number % 3)), number + 1)))
            });
            let names = flow.source("names", table).key_by(|(number, _)| *number);
            let origin = Origin::<Bid>::connector("generator")
                .with("kind", "bids")
                .with("rate", 100_000);
            let named = flow.source("bids", origin).key_by(|bid| bid.auction % 4).look_up(names);
            let named = named.map(|(bid, name)| {
                (
                    Reading {
                        sensor: bid.auction % 4,
                        value: 0,
                        at: bid.ts,
                    },
                    name.clone(),
                )
            });
            named.clone().sink("found", Destination::collect(&found));
            let readings = named.map(|(reading, _)| reading.clone());
            let window = Window::tumbling(Duration::from_millis(10));
            readings
                .key_by(|reading| reading.sensor)
                .window(window)
                .count()
                .sink("counts", Destination::collect(&counts));
        }
    });
    let mut local = Local::new("look up", 2);
    local.settings.epoch = Duration::from_millis(10);
    let handle = Handle::default();
    let running = {
        let handle = handle.clone();
        thread::spawn(move || job.run_in(local, &handle))
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    while counts.sorted().is_empty() {
        assert!(Instant::now() < deadline, "no window was over");
        thread::yield_now();
    }
    handle.stop();
    running.join().unwrap().unwrap();
    let found: Vec<(Reading, Option<(i64, String)>)> = found.sorted();
    assert!(!found.is_empty());
    for (reading, name) in found {
        let expected = (reading.sensor, format!("name {}", reading.sensor));
        assert!(name.is_none_or(|name| name == expected && reading.sensor < 3));
    }
}

#[test]
fn lines_have_a_time_when_they_are_records() {
    let parsed = |line: &(String,)| -> Result<Reading, std::num::ParseIntError> {
        let at = line.0.parse()?;
        Ok(reading(1, 0, at))
    };
    let counts = Collected::new();
    let job = Job::new("lines", {
        let counts = counts.clone();
        move |flow| {
            // The input is unbounded, so only the watermark closes a window.
            let lines = Origin::splits(["lines"], |_: &str, position: Option<i64>| {
                let line = |number: i64| {
                    if number % 7 == 3 {
                        "?".to_owned()
                    } else {
                        number.to_string()
                    }
                };
                Ok((position.unwrap_or(0)..).map(move |number| ((line(number),), number + 1)))
            });
            flow.source("lines", lines.disorder(Duration::ZERO))
                .filter(|(line,)| !line.is_empty())
                .try_map(parsed)
                .key_by(|reading| reading.sensor)
                .window(Window::tumbling(Duration::from_millis(7_000)))
                .count()
                .sink("counts", Destination::collect(&counts));
        }
    });
    let mut local = Local::new("lines", 1);
    local.settings.epoch = Duration::from_millis(10);
    let handle = Handle::default();
    let running = {
        let handle = handle.clone();
        thread::spawn(move || job.run_in(local, &handle))
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    while counts.sorted().is_empty() {
        assert!(Instant::now() < deadline, "no window was over");
        thread::yield_now();
    }
    handle.drain();
    assert_eq!(running.join().unwrap().unwrap(), Outcome::Finished);
    assert_eq!(counts.sorted()[0], in_window(1, (0, 7_000), 6_000));

    let shared = Job::new("shared", move |flow| {
        let lines = flow.source("lines", Origin::rows([("1".to_owned(),)]));
        lines.clone().sink("lines again", Destination::connector("blackhole"));
        let readings = lines.try_map(parsed).key_by(|reading| reading.sensor);
        readings
            .window(Window::tumbling(GAP))
            .count()
            .sink("counts", Destination::connector("blackhole"));
    });
    let error = shared.graph().unwrap_err().to_string();
    assert!(
        error.starts_with("lines/count requires event time, but the records of lines have none"),
        "{error}"
    );
}

#[test]
fn a_record_that_could_not_be_written_comes_again_and_no_other() {
    let written = Arc::new(Mutex::new(Vec::new()));
    let job = Job::new("each", {
        let written = Arc::clone(&written);
        move |flow| {
            let (written, mut failures) = (Arc::clone(&written), 3);
            let write = move |number: &i64| {
                if *number == 2 && failures > 0 {
                    failures -= 1;
                    return Err("the other side is busy".into());
                }
                written.lock().unwrap().push(*number);
                Ok(())
            };
            flow.source("numbers", Origin::rows([1, 2, 3]))
                .sink("each", Destination::each(write));
        }
    });
    job.run(1).unwrap();
    assert_eq!(*written.lock().unwrap(), [1, 2, 3]);
}

#[test]
fn a_program_that_is_no_job_is_refused_with_what_is_wrong() {
    let refused =
        |build: fn(&proffer_stream_engine::typed::Flow)| Job::new("job", build).graph().unwrap_err().to_string();
    assert_eq!(
        refused(|flow| drop(flow.source("bids", Origin::<Bid>::connector("generator").with("splits", 0)))),
        "bids: splits: expected an integer from 1 to 4096"
    );
    assert_eq!(
        refused(|flow| drop(flow.source("bids", Origin::rows([1_i64]).with("rate", 5)))),
        "bids: rate: expected no options, because only built-in connectors have them"
    );
    assert_eq!(
        refused(|flow| {
            let numbers = flow.source("numbers", Origin::rows([1_i64]));
            numbers.sink("numbers", Destination::connector("blackhole"));
        }),
        "the step name `numbers` is used more than once"
    );
    assert_eq!(
        refused(|flow| {
            let bids = "CREATE SOURCE bid (auction INT) WITH (connector = 'generator'); SELECT auction FROM bid";
            drop(flow.query::<Top>("top", bids));
        }),
        "top: column `auction` has type INT, but the record expects BIGINT; use CAST"
    );
    let window = Job::new("job", |flow| {
        let readings = flow.source("readings", Origin::rows([reading(1, 1, 1)]));
        let windowed = readings
            .key_by(|reading| reading.sensor)
            .window(Window::tumbling(Duration::ZERO));
        drop(windowed.count());
    });
    assert!(matches!(window.graph(), Err(JobError::Window(_))));
    let late = Job::new("job", |flow| {
        let readings = flow
            .source("readings", Origin::rows([reading(1, 1, 1)]))
            .key_by(|reading| reading.sensor);
        drop(readings.window(Window::session(GAP)).lateness(GAP).count());
    });
    assert!(matches!(late.graph(), Err(JobError::Window(_))));
    let side = Job::new("job", |flow| {
        drop(flow.source("numbers", Origin::rows([1_i64])).side(CHEAP))
    });
    assert!(matches!(side.graph(), Err(JobError::Side(_))));
}

#[test]
fn steps_without_state_come_and_go_and_names_stay() {
    let names = |more: bool| {
        let job = Job::new("job", move |flow| {
            let mut bids = flow.source("bids", Origin::<Bid>::connector("generator"));
            if more {
                bids = bids.filter(|bid| bid.price > 1).map(Clone::clone);
            }
            let counts = bids.key_by(|bid| bid.auction).window(Window::tumbling(GAP)).count();
            let again = counts
                .key_by(|count| count.key)
                .window(Window::tumbling(GAP * 2))
                .count();
            again.sink("nowhere", Destination::connector("blackhole"));
        });
        job.graph().unwrap().names().map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(names(false), ["bids", "bids/count", "bids/count/count", "nowhere"]);
    assert_eq!(names(true), names(false));
}
