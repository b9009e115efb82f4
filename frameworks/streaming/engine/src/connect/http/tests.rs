use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use arrow_array::{ArrayRef, Int64Array};

use crate::batch::{DataType, Field, RecordBatch, Schema, SchemaRef};
use crate::connect::{ReadResult, Sink, SinkContext, SourceContext, Split, Waker, open_sink, open_source};

const DEADLINE: Duration = Duration::from_secs(20);

fn schema() -> SchemaRef {
    Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]))
}

fn options(pairs: &[(&str, &str)]) -> BTreeMap<String, String> {
    let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
    [("connector", "http")].iter().chain(pairs).map(owned).collect()
}

fn split(path: &Path, pairs: &[(&str, &str)]) -> Box<dyn Split> {
    let address = format!("unix://{}", path.display());
    let mut all = options(pairs);
    all.insert("address".into(), address);
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = open_source(&schema(), &all, &context).unwrap();
    let splits = source.discover().unwrap().splits;
    source.open(&splits[0], None).unwrap()
}

/// Posts on a new connection, and returns the status.
fn post(path: &Path, request: &str) -> thread::JoinHandle<String> {
    let begun = Instant::now();
    let mut stream = loop {
        match UnixStream::connect(path) {
            Ok(stream) => break stream,
            Err(error) => assert!(begun.elapsed() < DEADLINE, "{error}"),
        }
        thread::yield_now();
    };
    stream.set_read_timeout(Some(DEADLINE)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    thread::spawn(move || {
        let line = BufReader::new(stream).lines().next().unwrap().unwrap();
        line.split(' ').nth(1).unwrap().to_owned()
    })
}

fn records(body: &str) -> String {
    format!(
        "POST /any HTTP/1.1\r\nhost: here\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Reads until `count` rows and rejected records have arrived.
fn read(split: &mut dyn Split, count: usize) -> usize {
    let (mut rows, mut rejected) = (0, 0);
    let begun = Instant::now();
    while rows + rejected < count {
        assert!(begun.elapsed() < DEADLINE, "{rows} {rejected}");
        let mut intake = ReadResult::default();
        split.read(2, &mut intake).unwrap();
        rows += intake.batches.iter().map(RecordBatch::num_rows).sum::<usize>();
        rejected += intake.rejected.len();
        thread::yield_now();
    }
    rows
}

#[test]
fn requests_are_acknowledged_on_read_and_invalid_ones_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    let mut split = split(&path, &[("body_bytes_max", "100")]);
    let taken = post(&path, &records("{\"n\":1}\n{\"n\":2}\nno\n{\"n\":3}"));
    assert_eq!(read(&mut *split, 4), 3);
    assert_eq!(taken.join().unwrap(), "200");
    let array = post(&path, &records("[{\"n\":4},\n {\"n\":5}]"));
    assert_eq!(read(&mut *split, 2), 2);
    assert_eq!(array.join().unwrap(), "200");
    for (request, status) in [
        ("GET / HTTP/1.1\r\nhost: here\r\n\r\n", "405"),
        ("POST / HTTP/1.1\r\nhost: here\r\ncontent-length: 101\r\n\r\n", "413"),
        (
            "POST / HTTP/1.1\r\nhost: here\r\ncontent-encoding: br\r\ncontent-length: 0\r\n\r\n",
            "415",
        ),
        ("nonsense\r\n\r\n", "400"),
    ] {
        assert_eq!(post(&path, request).join().unwrap(), status, "{request}");
    }
}

#[test]
fn acknowledgement_can_wait_for_a_commit_and_a_full_queue_rejects() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("in");
    let pairs = [
        ("answer", "committed"),
        ("body_bytes_max", "1024"),
        ("queue_bytes_max", "1024"),
        ("wait_ms", "10"),
    ];
    let mut split = split(&path, &pairs);
    // The queue holds only one of them until it is read.
    let mut posts = [1, 2].map(|n| post(&path, &records(&format!("{{\"n\":{n}}}\n"))));
    let begun = Instant::now();
    while posts.iter().all(|post| !post.is_finished()) {
        assert!(begun.elapsed() < DEADLINE);
        thread::yield_now();
    }
    posts.sort_by_key(|post| !post.is_finished());
    let [refused, first] = posts;
    assert_eq!(refused.join().unwrap(), "503");
    assert_eq!(read(&mut *split, 1), 1);
    let one = split.position();
    let second = post(&path, &records("{\"n\":3}\n"));
    assert_eq!(read(&mut *split, 1), 1);
    let two = split.position();
    split.committed(&one);
    assert_eq!(first.join().unwrap(), "200");
    assert!(!second.is_finished());
    split.committed(&two);
    assert_eq!(second.join().unwrap(), "200");
}

/// Serves one request with `status`, and returns its headers and body.
fn serve(stream: &mut BufReader<std::net::TcpStream>, status: &str) -> (Vec<String>, String) {
    let mut headers = Vec::new();
    loop {
        let mut line = String::new();
        stream.read_line(&mut line).unwrap();
        match line.trim_end() {
            "" => break,
            line => headers.push(line.to_owned()),
        }
    }
    let length = headers.iter().find_map(|line| line.strip_prefix("content-length: "));
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body).unwrap();
    write!(stream.get_mut(), "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").unwrap();
    (headers, String::from_utf8(body).unwrap())
}

#[test]
fn a_batch_is_retried_until_accepted_and_carries_its_epoch() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://ignored:too@{}/in?a=b", listener.local_addr().unwrap());
    let context = SinkContext {
        job: "job".to_owned(),
        attempt: 3,
        sink: "out".to_owned(),
        index: 1,
        peers: 2,
        restored: 7,
    };
    let all = options(&[("url", &url), ("headers.authorization", "Bearer x")]);
    let mut sink: Box<dyn Sink> = open_sink(&schema(), &all, &context).unwrap();
    let column: ArrayRef = Arc::new(Int64Array::from(vec![1, 2]));
    let batch = RecordBatch::try_new(schema(), vec![column]).unwrap();
    sink.write(&batch).unwrap();
    assert!(sink.prepare(9).is_err());
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    serve(&mut stream, "500 Oh No");
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    let asked = Instant::now();
    serve(&mut stream, "429 Later\r\nretry-after: 1");
    let mut stream = BufReader::new(listener.accept().unwrap().0);
    assert!(asked.elapsed().as_secs() >= 1, "it came earlier than it was asked to");
    let (headers, body) = serve(&mut stream, "204 No Content");
    assert_eq!(body, "{\"n\":1}\n{\"n\":2}\n");
    for header in [
        "POST /in?a=b HTTP/1.1",
        "authorization: Bearer x",
        "content-type: application/x-ndjson",
        "proffer-attempt: 3",
        "proffer-restored-epoch: 7",
        "proffer-epoch: 8",
        "proffer-batch: 1",
    ] {
        assert!(headers.iter().any(|line| line == header), "{header}: {headers:?}");
    }
    let begun = Instant::now();
    while let Err(error) = sink.prepare(9) {
        assert!(begun.elapsed() < DEADLINE, "{error}");
        thread::yield_now();
    }
    // The connection is reused.
    sink.write(&batch).unwrap();
    let (headers, _) = serve(&mut stream, "200 OK");
    assert!(headers.iter().any(|line| line == "proffer-epoch: 10"), "{headers:?}");
}
