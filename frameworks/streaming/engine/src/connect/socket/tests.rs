use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use arrow_array::cast::AsArray;
use arrow_array::types::Int64Type;
use arrow_array::{ArrayRef, Int64Array};
use proffer_skip::wait::Wait;

use crate::batch::{DataType, Field, RecordBatch, Schema, SchemaRef};
use crate::connect::{
    ConnectError, Progress, ReadResult, Sink, SinkContext, SourceContext, Split, Waker, open_sink, open_source,
};

const DEADLINE: Duration = Duration::from_secs(20);

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]))
}

fn options(path: &Path, pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let address = format!("unix://{}", path.display());
    let all = [("connector", "socket"), ("address", &address)];
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    all.iter().chain(pairs).map(owned).collect()
}

fn split(path: &Path, pairs: &[(&str, &str)]) -> Box<dyn Split> {
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = open_source(&schema(), &options(path, pairs), &context).unwrap();
    let splits = source.discover().unwrap().splits;
    source.open(&splits[0], None).unwrap()
}

/// Reads until `count` rows have arrived, or the split ends.
fn read(split: &mut dyn Split, count: usize) -> (Vec<i64>, Vec<String>) {
    let (mut numbers, mut rejected) = (Vec::new(), Vec::new());
    let begun = Instant::now();
    while numbers.len() < count {
        assert!(begun.elapsed() < DEADLINE, "{numbers:?} {rejected:?}");
        let mut intake = ReadResult::default();
        let progress = split.read(7, &mut intake);
        for batch in &intake.batches {
            numbers.extend(batch.column(0).as_primitive::<Int64Type>().values());
        }
        rejected.extend(intake.rejected.into_iter().map(|rejected| rejected.reason));
        match progress {
            Ok(Progress::End) => break,
            Ok(Progress::More) => {}
            Ok(Progress::Waiting) | Err(_) => std::thread::yield_now(),
        }
    }
    (numbers, rejected)
}

fn connect(path: &Path) -> UnixStream {
    let begun = Instant::now();
    loop {
        match UnixStream::connect(path) {
            Ok(stream) => return stream,
            Err(error) => assert!(begun.elapsed() < DEADLINE, "{error}"),
        }
        std::thread::yield_now();
    }
}

#[test]
fn lines_of_all_connections_are_read_though_they_come_in_pieces() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    let mut split = split(&path, &[("listen", "true")]);
    let (mut one, mut two) = (connect(&path), connect(&path));
    one.write_all(b"{\"n\":1}\n{\"n\"").unwrap();
    two.write_all(b"{\"n\":2}\nno\n{\"n\":3}").unwrap();
    let (mut numbers, mut rejected) = read(&mut *split, 2);
    one.write_all(b":4}\n").unwrap();
    drop(two);
    let (more, others) = read(&mut *split, 2);
    numbers.extend(more);
    rejected.extend(others);
    numbers.sort_unstable();
    assert_eq!(numbers, [1, 2, 3, 4]);
    assert_eq!(rejected, ["not JSON"]);
}

#[test]
fn a_bounded_source_ends_with_its_connection_and_reports_connect_errors() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out");
    let mut split = split(&path, &[("bounded", "true"), ("format", "csv"), ("header", "true")]);
    let begun = Instant::now();
    let error = loop {
        match split.read(1, &mut ReadResult::default()) {
            Err(error) => break error,
            Ok(progress) => assert!(progress == Progress::Waiting && begun.elapsed() < DEADLINE),
        }
    };
    assert!(matches!(&error, ConnectError::Again { what, .. } if what.contains("failed to connect to unix:///")));
    let listener = UnixListener::bind(&path).unwrap();
    let (mut stream, _) = listener.accept().unwrap();
    let lines: String = (0..100).map(|n| format!("x,{n}\n")).collect();
    stream.write_all(format!("m,n\n{lines}").as_bytes()).unwrap();
    drop(stream);
    assert_eq!(read(&mut *split, usize::MAX).0, (0..100).collect::<Vec<_>>());
}

fn batch(n: i64) -> RecordBatch {
    let column: ArrayRef = Arc::new(Int64Array::from(vec![n]));
    RecordBatch::try_new(schema(), vec![column]).unwrap()
}

/// Retries a busy sink, as a worker does.
fn until_done<T>(mut what: impl FnMut() -> Result<T, ConnectError>) -> T {
    let poll = || what().map_err(|error| error.to_string());
    Wait::up_to(DEADLINE).every_ms(0).blocking("the sink", poll)
}

#[test]
fn a_sink_waits_for_a_listener_and_reconnects() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("out");
    let context = SinkContext {
        job: "job".to_owned(),
        attempt: 1,
        sink: "out".to_owned(),
        index: 0,
        peers: 1,
        restored: 0,
    };
    let mut sink: Box<dyn Sink> = open_sink(&schema(), &options(&path, &[]), &context).unwrap();
    // The queue accepts a few batches, but there is no listener.
    let refused = (0..1_000).find(|n| sink.write(&batch(*n)).is_err()).unwrap();
    assert!(refused > 0 && sink.prepare(1).is_err());
    let listener = UnixListener::bind(&path).unwrap();
    let (stream, _) = listener.accept().unwrap();
    let mut lines = BufReader::new(stream).lines();
    for n in 0..refused {
        assert_eq!(lines.next().unwrap().unwrap(), format!("{{\"n\":{n}}}"));
    }
    assert_eq!(until_done(|| sink.prepare(1)), None);
    drop(lines);
    until_done(|| sink.write(&batch(refused)));
    let (stream, _) = listener.accept().unwrap();
    let line = BufReader::new(stream).lines().next().unwrap().unwrap();
    assert_eq!(line, format!("{{\"n\":{refused}}}"));
}
