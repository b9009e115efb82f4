//! Tests of what all sinks share: dead letters, the merge of several INSERTs, and backpressure.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpListener;
use std::path::Path;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use proffer_skip::wait::Wait;
use proffer_stream_engine::batch::RecordBatch;
use proffer_stream_engine::connect::{ConnectError, Sink};
use proffer_stream_engine::dataflow::{Body, Edge, Vertex};
use proffer_stream_engine::local::{Handle, Local, Outcome};
use proffer_stream_engine::operators::{Operator, OperatorError, Output};
use proffer_stream_engine::sql;

/// Declares the sink `letters`, which writes to a directory.
pub(crate) fn letters_sink(directory: &Path) -> String {
    format!(
        "CREATE SINK letters (source VARCHAR, reason VARCHAR, record VARCHAR) WITH (connector = 'files', path = '{}')",
        directory.display()
    )
}

/// The sorted dead letters that [`letters_sink`] has published.
pub(crate) fn letters(directory: &Path) -> Vec<String> {
    let mut letters = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.extension().is_some_and(|extension| extension == "json") {
            for line in std::fs::read_to_string(path).unwrap().lines() {
                let letter: serde_json::Value = serde_json::from_str(line).unwrap();
                letters.push(
                    ["source", "reason", "record"]
                        .map(|name| letter[name].as_str().unwrap())
                        .join(" | "),
                );
            }
        }
    }
    letters.sort();
    letters
}

/// Runs a bounded script with its own sinks.
pub(crate) fn run(script: &str) -> Result<Handle, String> {
    let (plan, handle) = (
        sql::plan(script).unwrap_or_else(|error| panic!("{error}")),
        Handle::default(),
    );
    let outcome = Local::new("job", 2).run(move || plan.graph().unwrap(), &handle);
    assert_eq!(outcome.map_err(|error| error.to_string())?, Outcome::Finished);
    Ok(handle)
}

#[test]
fn an_http_sink_isolates_the_rows_that_the_server_rejects() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, accepted)) = (listener.local_addr().unwrap(), mpsc::channel());
    thread::spawn(move || {
        for stream in listener.incoming() {
            let mut stream = BufReader::new(stream.unwrap());
            let lines = (&mut stream).lines().map(Result::unwrap);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let length = head.iter().find_map(|line| line.strip_prefix("content-length: "));
            let mut body = String::new();
            (&mut stream)
                .take(length.unwrap().parse().unwrap())
                .read_to_string(&mut body)
                .unwrap();
            let status = if body.contains('7') { 422 } else { 204 };
            if status == 204 {
                sender.send(body).unwrap();
            }
            let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: 0\r\n\r\n");
            stream.get_mut().write_all(response.as_bytes()).unwrap();
        }
    });
    let directory = tempfile::tempdir().unwrap();
    let handle = run(&format!(
        "CREATE SOURCE numbers (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rows = 20);
         CREATE SINK hook WITH (connector = 'http', url = 'http://{address}/', dead_letter = 'letters') AS SELECT * FROM numbers;
         {}",
        letters_sink(directory.path())
    ))
    .unwrap();
    let letter = |n| format!("hook | the server responded with 422 Unprocessable Entity | {{\"n\":{n}}}");
    assert_eq!(letters(directory.path()), [letter(17), letter(7)]);
    assert_eq!(accepted.try_iter().collect::<String>().lines().count(), 18);
    let metrics = handle.metrics();
    assert_eq!(metrics.iter().find(|(name, _)| name == "hook").unwrap().1.rejected, 2);
    assert_eq!(handle.dropped_rows().iter().map(|rows| rows.rows).sum::<u64>(), 2);
}

#[test]
fn the_sink_for_dead_letters_must_exist_and_have_none() {
    for (target, expected) in [("nowhere", "nowhere"), ("out", "has the option dead_letter itself")] {
        let script = format!("CREATE SINK out WITH (connector = 'print', dead_letter = '{target}') AS SELECT 1 AS n");
        let error = sql::plan(&script).unwrap_err().message;
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn the_dead_letters_of_a_changelog_are_append_only() {
    let plan = sql::plan(&format!(
        "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
         CREATE SINK out WITH (connector = 'print', dead_letter = 'letters') AS SELECT n, COUNT(*) AS c FROM s GROUP BY n;
         {}",
        letters_sink(Path::new("/srv/letters"))
    ));
    assert!(plan.unwrap().graph().unwrap().find("letters").is_some());
}

#[cfg(feature = "kafka")]
#[test]
fn only_several_inserts_with_a_changelog_are_merged() {
    let (rows, groups) = ("SELECT n, n FROM s", "SELECT n, COUNT(*) FROM s GROUP BY n");
    for (queries, is_merged) in [(&[rows, rows][..], false), (&[groups], false), (&[rows, groups], true)] {
        let inserts: String = queries
            .iter()
            .map(|query| format!("INSERT INTO out {query};"))
            .collect();
        let plan = sql::plan(&format!(
            "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
             CREATE SINK out (k BIGINT, v BIGINT) WITH (connector = 'kafka', brokers = '127.0.0.1:1', topic = 't', key = 'k');
             {inserts}"
        ));
        assert_eq!(plan.unwrap().graph().unwrap().find("out.merged").is_some(), is_merged);
    }
}

/// A sink that accepts no rows while it has an uncommitted epoch.
#[derive(Debug, Default)]
struct OneEpochSink {
    uncommitted: usize,
}

impl Sink for OneEpochSink {
    fn write(&mut self, _: &RecordBatch) -> Result<(), ConnectError> {
        (self.uncommitted == 0).then_some(()).ok_or(ConnectError::Busy)
    }

    fn prepare(&mut self, _: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        self.uncommitted += 1;
        Ok(Some(Vec::new()))
    }

    fn commit(&mut self, _: &[u8]) -> Result<(), ConnectError> {
        self.uncommitted -= 1;
        Ok(())
    }
}

/// An operator that needs 50 ms, and so many activations, to end each epoch.
#[derive(Debug, Default)]
struct SlowToEnd(Option<Instant>);

impl Operator for SlowToEnd {
    fn batch(&mut self, _: usize, _: RecordBatch, _: &mut Output) -> Result<(), OperatorError> {
        Ok(())
    }

    fn end_epoch(&mut self, _: &mut Output) -> Result<(), OperatorError> {
        self.0.get_or_insert_with(Instant::now);
        self.0.take_if(|since| since.elapsed() > Duration::from_millis(50));
        Ok(())
    }

    fn is_ending(&self) -> bool {
        self.0.is_some()
    }

    fn is_stateful(&self) -> bool {
        true
    }
}

#[test]
fn backpressure_does_not_stop_the_epoch_that_a_sink_waits_for() {
    let graph = || {
        let script = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 10000);
                      CREATE SINK out WITH (connector = 'blackhole') AS SELECT * FROM s";
        let mut graph = sql::plan(script).unwrap().graph().unwrap();
        let operators: Vec<Box<dyn Operator>> = vec![Box::new(SlowToEnd::default())];
        let open = Box::new(|_: &_| Ok(Box::new(OneEpochSink::default()) as Box<dyn Sink>));
        for (name, body) in [("slow", Body::Operator { operators }), ("sink", Body::Sink { open })] {
            let inputs = vec![Edge::forward(graph.find("s").unwrap())];
            let (name, outputs) = (name.to_owned(), Vec::new());
            graph.add(Vertex {
                name,
                inputs,
                outputs,
                body,
            });
        }
        graph
    };
    let (mut local, handle) = (Local::new("job", 1), Handle::default());
    local.settings.epoch = Duration::from_millis(20);
    let control = handle.clone();
    let job = thread::spawn(move || local.run(graph, &control).unwrap());
    Wait::up_to(Duration::from_secs(60)).blocking("ten epochs", || (handle.committed() >= 10).then_some(()));
    handle.kill();
    job.join().unwrap();
}
