//! The clock is paused in these tests, so their hours take no time.

use std::net::Ipv4Addr;

use http::StatusCode;
use http_body_util::BodyExt as _;
use hyper::client::conn::http2;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::time::{Instant, sleep, timeout};

use super::*;
use crate::pending_connections::PendingConnections;

const DAY: Duration = Duration::from_secs(24 * 3600);
const LARGE_BYTES: usize = 1 << 20;
const GET: &[u8] = b"GET / HTTP/1.1\r\nhost: here\r\n\r\n";
const POST: &[u8] = b"POST / HTTP/1.1\r\nhost: here\r\ncontent-length: 0\r\n\r\n";
/// The preface and an empty SETTINGS frame.
const HTTP2: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
/// A HEADERS frame without END_HEADERS.
const UNFINISHED_HEADERS: &[u8] = b"\0\0\x01\x01\0\0\0\0\x01\x82";
const PING: &[u8] = b"\0\0\x08\x06\0\0\0\0\0pingping";

/// A body whose only bytes come after a day.
fn late_body() -> Body {
    Body::from_stream(futures_util::stream::once(async {
        sleep(DAY).await;
        Ok::<_, Infallible>("late")
    }))
}

async fn handle(request: Request<Body>) -> Response<Body> {
    let (status, body) = match request.uri().path() {
        "/stream" => (StatusCode::OK, late_body()),
        "/large" => (StatusCode::OK, vec![b'x'; LARGE_BYTES].into()),
        "/refused" => (StatusCode::UNAUTHORIZED, "done".into()),
        _ => match body::read(request.into_body(), 1024).await {
            Ok(_) => (StatusCode::OK, "done".into()),
            Err(refusal) => (refusal.status, refusal.text.into()),
        },
    };
    Response::builder().status(status).body(body).unwrap()
}

fn connect_among(pending_connections: &PendingConnections) -> DuplexStream {
    let (client, server) = tokio::io::duplex(4096);
    let place = pending_connections.enter(Ipv4Addr::LOCALHOST.into());
    tokio::spawn(async move { serve(&Builder::new(TokioExecutor::new()), server, place, handle, pending()).await });
    client
}

fn connect() -> DuplexStream {
    connect_among(&PendingConnections::default())
}

async fn ask(client: &mut DuplexStream, request: &[u8]) {
    client.write_all(request).await.unwrap();
    let mut answer = Vec::new();
    while !answer.ends_with(b"done") {
        assert_ne!(client.read_buf(&mut answer).await.unwrap(), 0, "closed");
    }
}

/// The seconds until the server closes the connection, and what it sent.
async fn closed_after(mut client: impl AsyncRead + Unpin) -> (u64, String) {
    let (start, mut received) = (Instant::now(), Vec::new());
    let closed = timeout(2 * DAY, client.read_to_end(&mut received)).await;
    closed.expect("the connection stays open").unwrap();
    (start.elapsed().as_secs(), String::from_utf8_lossy(&received).into())
}

#[tokio::test(start_paused = true)]
async fn a_connection_without_a_whole_head_is_closed() {
    let headers = [HTTP2, UNFINISHED_HEADERS].concat();
    for sent in [&b""[..], b"P", b"GET / HTTP/1.1\r\n", HTTP2, &headers] {
        let mut client = connect();
        client.write_all(sent).await.unwrap();
        let (seconds, _) = closed_after(client).await;
        assert!((25..=30).contains(&seconds), "{sent:?}: {seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn dripping_does_not_extend_a_timeout() {
    let endless = b"POST / HTTP/1.1\r\nhost: here\r\ntransfer-encoding: chunked\r\n\r\n";
    let second_head = [POST, b"GET /"].concat();
    for (first, drip, expected, answer) in [
        (&b"GET /"[..], &b"a"[..], 25..=30, ""),
        (&second_head, b"a", 25..=35, "HTTP/1.1 200"),
        (HTTP2, PING, 25..=30, ""),
        (endless, b"1\r\na\r\n", 60..=61, "HTTP/1.1 408"),
    ] {
        let (reader, mut writer) = tokio::io::split(connect());
        writer.write_all(first).await.unwrap();
        tokio::spawn(async move {
            sleep(Duration::from_millis(700)).await;
            while writer.write_all(drip).await.is_ok() {
                sleep(Duration::from_secs(1)).await;
            }
        });
        let (seconds, received) = closed_after(reader).await;
        assert!(expected.contains(&seconds), "{first:?}: {seconds} s");
        assert!(received.starts_with(answer), "{received}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_stays_longer_after_a_successful_call() {
    let refused = b"POST /refused HTTP/1.1\r\nhost: here\r\ncontent-length: 0\r\n\r\n";
    for (request, idle) in [(GET, 120), (refused, 120), (POST, 3600)] {
        let mut client = connect();
        ask(&mut client, request).await;
        sleep(Duration::from_secs(idle - 1)).await;
        ask(&mut client, request).await;
        let (seconds, _) = closed_after(client).await;
        assert!((idle..=idle + 10).contains(&seconds), "{seconds} s");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_reader_gets_its_whole_response() {
    let mut client = connect();
    let request = b"GET /large HTTP/1.1\r\nhost: here\r\n\r\n";
    client.write_all(request).await.unwrap();
    let mut received = 0;
    while received <= LARGE_BYTES {
        sleep(Duration::from_secs(10)).await;
        let count = client.read(&mut [0; 4096]).await.unwrap();
        assert_ne!(count, 0, "closed after {received} bytes");
        received += count;
    }
}

#[tokio::test(start_paused = true)]
async fn streams_have_no_timeout_but_other_bodies_do() {
    let handshake = http2::handshake(TokioExecutor::new(), TokioIo::new(connect()));
    let (mut sender, connection) = handshake.await.unwrap();
    let connection = tokio::spawn(connection);
    for (path, content_type, expected) in [
        ("/stream", "", "late"),
        ("/proffer.api.v1.AgentLink/Attach", "application/grpc", "done"),
        ("/api/v1", "application/recordio", "done"),
        ("/proffer.api.v1.Scheduler/Submit", "application/grpc", "60 seconds"),
        ("/v1/services", "application/recordio", "60 seconds"),
    ] {
        let request = Request::post(format!("http://here{path}")).header("content-type", content_type);
        let body = if path == "/stream" { Body::empty() } else { late_body() };
        let response = sender.send_request(request.body(body).unwrap()).await.unwrap();
        let text = response.into_body().collect().await.unwrap().to_bytes();
        assert!(text.ends_with(expected.as_bytes()), "{path}: {text:?}");
    }
    let start = Instant::now();
    timeout(2 * DAY, connection).await.unwrap().unwrap().ok();
    assert!(start.elapsed() >= API_IDLE_TIMEOUT && sender.is_closed());
}

#[tokio::test(start_paused = true)]
async fn a_connection_is_a_newcomer_until_its_first_request() {
    let pending_connections = PendingConnections::default();
    let (mut served, mut waiting) = (connect_among(&pending_connections), connect_among(&pending_connections));
    ask(&mut served, GET).await;
    waiting.write_all(b"GET /").await.unwrap();
    let address = Ipv4Addr::LOCALHOST.into();
    let _flood: Vec<PendingSlot> = (0..5_000).map(|_| pending_connections.enter(address)).collect();
    assert_eq!(closed_after(waiting).await.0, 0);
    ask(&mut served, GET).await;
}
