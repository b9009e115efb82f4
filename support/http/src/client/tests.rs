use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use super::*;

const SHORT: Duration = Duration::from_millis(50);
const HEAD_END: &str = "\r\n\r\n";

/// Answers the first request with this when it was read up to `end`; returns where, and what was read.
async fn server(end: &'static str, answer: &'static [&'static str], ends: bool) -> (String, JoinHandle<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let mut request = Vec::new();
        while !request.ends_with(end.as_bytes()) {
            request.push(stream.read_u8().await.unwrap());
        }
        for chunk in answer {
            stream.write_all(chunk.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();
            tokio::task::yield_now().await;
        }
        if !ends {
            std::future::pending::<()>().await;
        }
        String::from_utf8(request).unwrap()
    });
    (address, served)
}

#[tokio::test]
async fn a_request_has_what_it_was_given() {
    let answer = &["HTTP/1.1 201 Created\r\ncontent-length: 11\r\n\r\n{\"epoch\":7}"];
    let (address, served) = server("}", answer, true).await;
    let request = Request::new("POST", &address, "/v1/savepoint?now=true").token("secret\n");
    let answer = request.json(&json!({ "mode": "drain" })).send().await.unwrap();
    assert_eq!(answer.status, StatusCode::CREATED);
    assert_eq!(answer.json::<Value>().unwrap()["epoch"], 7);
    assert!(matches!(answer.json::<String>(), Err(ClientError::Unexpected(_))));
    let request = served.await.unwrap();
    for part in [
        "POST /v1/savepoint?now=true HTTP/1.1\r\n",
        &format!("host: {address}\r\n"),
        "authorization: Bearer secret\r\n",
        "connection: close\r\n",
        "content-type: application/json\r\n",
        "\r\n\r\n{\"mode\":\"drain\"}",
    ] {
        assert!(request.contains(part), "{part} in {request}");
    }
}

#[tokio::test]
async fn answers_may_come_in_chunks_or_end_with_the_connection() {
    let chunks = &[
        "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n",
        "3\r\nabc\r\n",
        "2\r\nde\r\n0\r\n\r\n",
    ];
    for (answer, ends) in [(&chunks[..], false), (&["HTTP/1.1 200 OK\r\n\r\n", "abcde"][..], true)] {
        let (address, _served) = server(HEAD_END, answer, ends).await;
        assert_eq!(Request::get(&address, "/").send().await.unwrap().text(), "abcde");
        let (address, _served) = server(HEAD_END, answer, ends).await;
        let mut stream = Request::get(&address, "/").open().await.unwrap();
        let mut read = Vec::new();
        while let Some(chunk) = stream.next().await.unwrap() {
            read.extend_from_slice(&chunk);
        }
        assert_eq!(read, b"abcde");
        let (address, _served) = server(HEAD_END, answer, ends).await;
        let refused = Request::get(&address, "/").body_limit(4).send().await.unwrap_err();
        assert_eq!(refused.to_string(), "the response is larger than 4 bytes");
    }
}

#[tokio::test]
async fn who_refuses_a_long_request_early_is_heard() {
    let answer = &["HTTP/1.1 413 Payload Too Large\r\ncontent-length: 8\r\n\r\ntoo long"];
    let (address, _served) = server("PUT ", answer, true).await;
    let request = Request::new(Method::PUT, &address, "/").json(&"x".repeat(8 << 20));
    let answer = request.send().await.unwrap();
    assert_eq!((answer.status.as_u16(), answer.text().as_str()), (413, "too long"));
}

#[tokio::test]
async fn nobody_is_waited_for_without_a_limit() {
    let (address, _served) = server(
        HEAD_END,
        &["HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n", "abc"],
        false,
    )
    .await;
    let late = Request::get(&address, "/").within(SHORT).send().await.unwrap_err();
    assert_eq!(late.to_string(), "no response within 50ms");
    assert_eq!(io::Error::from(late).kind(), io::ErrorKind::TimedOut);
    let (address, _served) = server(HEAD_END, &[], false).await;
    let late = Request::get(&address, "/").within(SHORT).open().await.unwrap_err();
    assert!(matches!(late, ClientError::NoAnswer(_)), "{late}");

    let (address, _served) = server(HEAD_END, &["HTTP/1.1 200 OK\r\ncontent-length: 9\r\n\r\n", "abc"], true).await;
    let broken = Request::get(&address, "/").send().await.unwrap_err();
    assert!(matches!(broken, ClientError::Broken(_)), "{broken}");
    let (address, _served) = server(HEAD_END, &["SSH-2.0-OpenSSH_9.2\r\n\r\n"], true).await;
    let other = Request::get(&address, "/").send().await.unwrap_err();
    assert!(matches!(other, ClientError::Broken(_)), "{other}");

    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    drop(listener);
    let refused = Request::get(&address, "/").send().await.unwrap_err();
    assert!(refused.to_string().contains("Connection refused"), "{refused}");
}
