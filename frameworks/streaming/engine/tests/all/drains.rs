//! The drain of sources whose input never pauses.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use proffer_stream_engine::batch::{DataType, Field, RecordBatch, Schema};
use proffer_stream_engine::connect::{self, EndReason, Progress, ReadResult, SourceContext, Split, Waker};

use crate::options::harness::wait;

fn open(options: &[(&str, &str)]) -> Box<dyn Split> {
    let schema = Arc::new(Schema::new(vec![Field::new("text", DataType::Utf8, true)]));
    let options = options
        .iter()
        .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()));
    let context = SourceContext {
        index: 0,
        peers: 1,
        waker: Waker::none(),
    };
    let mut source = connect::open_source(&schema, &options.collect(), &context).unwrap();
    let name = wait("the split", || source.discover().unwrap().splits.pop());
    source.open(&name, None).unwrap()
}

/// Drains a split, and returns the number of its rows. `add_input` runs after each read.
fn drain(split: &mut dyn Split, rows_max: usize, mut add_input: impl FnMut()) -> usize {
    split.drain();
    let mut rows = 0;
    for _ in 0..40 {
        let mut result = ReadResult::default();
        let progress = split.read(rows_max, &mut result).unwrap();
        assert!(result.rejected.is_empty());
        rows += result.batches.iter().map(RecordBatch::num_rows).sum::<usize>();
        if progress != Progress::More {
            assert!(progress == Progress::Waiting || split.end_reason() == EndReason::Drained);
            return rows;
        }
        add_input();
    }
    panic!("the drain has not ended after {rows} rows");
}

fn read_first_row(split: &mut dyn Split) {
    wait("the first row", || {
        let mut result = ReadResult::default();
        split.read(1, &mut result).unwrap();
        result.batches.pop()
    });
}

fn connect_to(path: &Path) -> UnixStream {
    wait("the listener", || UnixStream::connect(path).ok())
}

#[test]
fn a_socket_ends_although_its_sender_is_faster() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let address = format!("unix://{}", path.display());
    let mut split = open(&[("connector", "socket"), ("listen", "true"), ("address", &address)]);
    let mut stream = connect_to(&path);
    let lines = format!("{{\"text\":\"{}\"}}\n", "x".repeat(5_000)).repeat(200);
    let sender = thread::spawn(move || (0..100).try_for_each(|_| stream.write_all(lines.as_bytes())));
    read_first_row(&mut *split);

    let let_the_queue_fill = || thread::sleep(Duration::from_millis(20));
    let_the_queue_fill();
    assert!(drain(&mut *split, 4_096, let_the_queue_fill) > 0);
    drop(split);
    sender.join().unwrap().expect_err("the sender had more");
}

#[test]
fn an_http_source_finishes_its_requests_and_refuses_later_ones() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let address = format!("unix://{}", path.display());
    let mut split = open(&[("connector", "http"), ("format", "csv"), ("address", &address)]);
    let post = || {
        let mut stream = connect_to(&path);
        stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
        let request = b"POST / HTTP/1.1\r\nhost: job\r\ncontent-length: 6\r\n\r\na\nb\nc\n";
        stream.write_all(request).unwrap();
        stream
    };
    let status = |stream: UnixStream| io::read_to_string(stream.take(12)).unwrap().split_off(9);

    let accepted = post();
    read_first_row(&mut *split);
    assert_eq!(drain(&mut *split, 1, || assert_eq!(status(post()), "503")), 2);
    assert_eq!(status(accepted), "200");
}

fn check_growing_file(record: &[u8], options: &[(&str, &str)]) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("input");
    let mut file = fs::File::create(&path).unwrap();
    let mut append = || file.write_all(&record.repeat(3)).unwrap();
    append();
    let mut split = open(&[&[("connector", "files"), ("path", path.to_str().unwrap())], options].concat());
    assert!(drain(&mut *split, 1, append) >= 3);
}

#[test]
fn a_file_of_lines_ends_although_it_grows() {
    check_growing_file(b"a\n", &[("format", "csv")]);
}

#[cfg(feature = "protobuf")]
#[test]
fn a_file_of_frames_ends_although_it_grows() {
    let directory = tempfile::tempdir().unwrap();
    let schema = directory.path().join("a.proto");
    fs::write(&schema, r#"syntax = "proto3"; message A { string text = 1; }"#).unwrap();
    check_growing_file(
        b"\x03\x0a\x01a",
        &[("format", "protobuf"), ("schema", schema.to_str().unwrap())],
    );
}
