//! Tests of watermark alignment: a source that is far ahead pauses, and only for a backlog.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use arrow_array::{BinaryArray, TimestampMillisecondArray};
use proffer_skip::wait::Wait;
use proffer_stream_engine::batch::{DataType, EVENT_TIME, RecordBatch, SchemaRef};
use proffer_stream_engine::connect::{ConnectError, Discovered, Progress, ReadResult, Source, Split};
use proffer_stream_engine::dataflow::{Body, Edge, EventTimes, Graph, Vertex, rejected_schema};
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::operators::{Operator, OperatorError, Output};

use crate::{restarts, sql_run};

const ROWS: usize = 1_024;
/// More batches than any lead.
const MANY: i64 = 100;
const FUTURE: i64 = 4_000_000_000_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Mode {
    Backlog,
    /// A backlog in which each batch has one row far in the future.
    Outliers,
    /// A backlog whose event time does not advance.
    Stuck,
    /// At its end after each batch.
    Live,
    Idle,
    Failing,
    Ended,
}

/// A split whose event time advances by `step_ms` with each batch of 200 KB.
#[derive(Debug, Clone)]
struct Feed {
    name: &'static str,
    step_ms: i64,
    mode: Arc<Mutex<Mode>>,
    batches: Arc<AtomicI64>,
    payload: Arc<BinaryArray>,
}

impl Feed {
    fn new(name: &'static str, step_ms: i64, mode: Mode) -> Feed {
        Feed {
            name,
            step_ms,
            mode: Arc::new(Mutex::new(mode)),
            batches: Arc::default(),
            payload: Arc::new(BinaryArray::from_iter_values(vec![[0; 200]; ROWS])),
        }
    }

    fn set(&self, mode: Mode) {
        *self.mode.lock().unwrap() = mode;
    }

    fn batches(&self) -> i64 {
        self.batches.load(Ordering::Relaxed)
    }

    fn reads_on(&self) {
        let target = self.batches() + MANY;
        until(&format!("split {} to read on", self.name), || self.batches() >= target);
    }
}

fn schema() -> SchemaRef {
    restarts::schema(&[("at", EVENT_TIME), ("payload", DataType::Binary)])
}

impl Split for Feed {
    fn read(&mut self, _: usize, result: &mut ReadResult) -> Result<Progress, ConnectError> {
        let mode = *self.mode.lock().unwrap();
        let number = match mode {
            Mode::Idle => return Ok(Progress::Waiting),
            Mode::Failing => return Err(ConnectError::retriable("failed to read", "it is down")),
            Mode::Ended => return Ok(Progress::End),
            Mode::Stuck => self.batches(),
            Mode::Backlog | Mode::Outliers | Mode::Live => self.batches.fetch_add(1, Ordering::Relaxed),
        };
        // The latency of a disk.
        thread::sleep(Duration::from_millis(2));
        let mut times = vec![number * self.step_ms; ROWS];
        if mode == Mode::Outliers {
            times[ROWS - 1] = FUTURE;
        }
        let times = Arc::new(TimestampMillisecondArray::from(times));
        let batch = RecordBatch::try_new(schema(), vec![times, self.payload.clone()]);
        // A live split may have much at once.
        let copies = if mode == Mode::Live { 6 } else { 1 };
        result.batches.extend(vec![batch.unwrap(); copies]);
        Ok(if mode == Mode::Live {
            Progress::Waiting
        } else {
            Progress::More
        })
    }

    fn position(&self) -> Vec<u8> {
        Vec::new()
    }

    fn drain(&mut self) {
        self.set(Mode::Ended);
    }
}

#[derive(Debug, Clone)]
struct Feeds(Vec<Feed>);

impl Source for Feeds {
    fn discover(&mut self) -> Result<Discovered, ConnectError> {
        let splits = self.0.iter().map(|feed| feed.name.to_owned()).collect();
        Ok(Discovered { splits, complete: true })
    }

    fn open(&mut self, split: &str, _: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        Ok(Box::new(self.0.iter().find(|feed| feed.name == split).unwrap().clone()))
    }
}

/// An operator that claims to keep every batch of this worker.
#[derive(Debug)]
struct Buffer(usize);

impl Operator for Buffer {
    fn batch(&mut self, _: usize, batch: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        self.0 += batch.get_array_memory_size();
        Ok(())
    }

    fn is_stateful(&self) -> bool {
        true
    }

    fn state_bytes(&self) -> usize {
        self.0
    }
}

fn until(what: &str, mut is_true: impl FnMut() -> bool) {
    let wait = Wait::up_to(Duration::from_secs(60)).every_ms(5);
    wait.blocking(what, || is_true().then_some(()).ok_or_else(String::new));
}

struct Job {
    handle: Handle,
    thread: JoinHandle<Outcome>,
}

impl Job {
    /// Starts a job in which all sources feed one operator. With two workers, splits `0` and `1` are on different ones.
    fn start(sources: &[(&'static str, &[&Feed])], workers: usize) -> Job {
        let owned = |(name, feeds): &(&'static str, &[&Feed])| (*name, Feeds(feeds.iter().copied().cloned().collect()));
        let sources: Vec<_> = sources.iter().map(owned).collect();
        let graph = move || {
            let mut graph = Graph::new();
            let add = |(name, feeds): (&str, Feeds)| {
                let event_times = EventTimes {
                    column: 0,
                    delay_ms: 0,
                    idle: None,
                };
                Edge::forward(graph.add(Vertex {
                    name: name.to_owned(),
                    inputs: vec![],
                    outputs: vec![schema(), rejected_schema()],
                    body: Body::Source {
                        open: Box::new(move |_| Ok(Box::new(feeds))),
                        head: vec![],
                        event_times: Some(event_times),
                        tail: vec![],
                    },
                }))
            };
            let inputs = sources.iter().cloned().map(add).collect();
            let operators: Vec<Box<dyn Operator>> = vec![Box::new(Buffer(0))];
            graph.add(Vertex {
                name: "buffer".to_owned(),
                inputs,
                outputs: vec![schema()],
                body: Body::Operator { operators },
            });
            graph
        };
        let (mut local, handle) = (Local::new("aligned", workers), Handle::default());
        local.settings.epoch = Duration::from_millis(50);
        let thread = {
            let handle = handle.clone();
            thread::spawn(move || local.run(graph, &handle).unwrap())
        };
        Job { handle, thread }
    }

    /// Waits until only `source` is paused, and checks that `ahead` stands still while `behind` is read.
    fn pauses(&self, source: &str, ahead: &Feed, behind: &Feed) -> String {
        let mut text = None;
        until("a pause", || {
            text = self.handle.paused_sources().remove(source);
            text.is_some()
        });
        let (before, epoch) = (ahead.batches(), self.handle.committed());
        behind.reads_on();
        until("a commit", || self.handle.committed() > epoch);
        assert_eq!(ahead.batches(), before);
        assert_eq!(self.handle.paused_sources().len(), 1);
        assert_eq!(self.handle.problems(), []);
        text.unwrap()
    }

    fn ends(self, outcome: Outcome) {
        until("the end", || self.thread.is_finished());
        assert_eq!(self.thread.join().unwrap(), outcome);
    }
}

fn feeds(ahead: Mode, behind: Mode) -> (Feed, Feed) {
    (Feed::new("0", 3_600_000, ahead), Feed::new("1", 1, behind))
}

#[test]
#[ignore = "run by .ci/run engine"]
fn a_source_waits_for_a_backlog_and_for_nothing_else() {
    thread::scope(|scope| {
        for (workers, modes) in [
            (1, &[Mode::Live, Mode::Failing, Mode::Stuck][..]),
            (2, &[Mode::Idle, Mode::Ended]),
        ] {
            for &mode in modes {
                scope.spawn(move || {
                    let (ahead, behind) = feeds(Mode::Backlog, Mode::Backlog);
                    let job = Job::start(&[("ahead", &[&ahead]), ("behind", &[&behind])], workers);
                    let text = job.pauses("ahead", &ahead, &behind);
                    assert_eq!(text, "waits for source behind to catch up in event time");
                    behind.set(mode);
                    ahead.reads_on();
                    until("the end of the pause", || job.handle.paused_sources().is_empty());
                    job.handle.stop();
                    job.ends(Outcome::Stopped);
                });
            }
        }
    });
}

#[test]
#[ignore = "run by .ci/run engine"]
fn the_splits_of_a_source_are_aligned_despite_outliers_and_can_be_drained_or_stopped() {
    for (workers, outcome) in [(1, Outcome::Stopped), (2, Outcome::Finished)] {
        let (ahead, behind) = feeds(Mode::Backlog, Mode::Outliers);
        let job = Job::start(&[("both", &[&ahead, &behind])], workers);
        assert!(job.pauses("both", &ahead, &behind).contains("partitions"));
        match outcome {
            Outcome::Stopped => job.handle.stop_with_savepoint(),
            Outcome::Finished => job.handle.drain(),
        }
        job.ends(outcome);
    }
}

#[test]
fn a_live_source_never_pauses() {
    for workers in [1, 2] {
        let (ahead, behind) = feeds(Mode::Live, Mode::Backlog);
        let job = Job::start(&[("ahead", &[&ahead]), ("behind", &[&behind])], workers);
        ahead.reads_on();
        assert!(job.handle.paused_sources().is_empty());
        job.handle.drain();
        job.ends(Outcome::Finished);
    }
}

/// The slow source needs 1,000 rows for the time of one row of the fast one, and feeds a second sink.
#[test]
fn joins_and_windows_over_a_backlog_keep_their_state_small() {
    let source = |name: &str, step: u64| {
        format!(
            "CREATE SOURCE {name} (k BIGINT, at TIMESTAMP, WATERMARK FOR at AS at) WITH (connector = 'generator',
             'fields.k.max' = 999, 'fields.at.kind' = 'sequence', 'fields.at.step' = {step});"
        )
    };
    let sources = source("fast", 1_000) + &source("slow", 1);
    for query in [
        "SELECT s.k FROM fast AS f JOIN slow AS s ON f.k = s.k AND s.at BETWEEN f.at AND f.at + INTERVAL '1' SECOND",
        "SELECT COUNT(*) AS n FROM TUMBLE(both, at, INTERVAL '1' HOUR) WHERE k < 900 GROUP BY k, window_end",
    ] {
        let script = format!(
            "{sources} CREATE VIEW both AS SELECT * FROM fast UNION ALL SELECT * FROM slow;
             CREATE SINK out WITH (connector = 'blackhole') AS {query};
             CREATE SINK rare WITH (connector = 'blackhole') AS SELECT k FROM fast WHERE k < 0;"
        );
        let running = sql_run::start(&script, 1, None);
        running.wait("a pause", |handle| handle.paused_sources().contains_key("fast"));
        let metrics = running.handle.metrics();
        let rows = |name: &str| metrics.iter().find(|(step, _)| step == name).unwrap().1.rows_in;
        assert!(rows("fast") < 100_000 + rows("slow") / 1_000, "{metrics:?}");
        assert!(metrics.iter().all(|(_, metrics)| metrics.late == 0), "{metrics:?}");
        assert!(!running.drain().is_empty());
    }
}
