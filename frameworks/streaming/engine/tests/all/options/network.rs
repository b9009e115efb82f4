//! The options of the connectors `http` and `socket`.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::{env, fs};

use super::harness::{Job, check, read_while, wait, write};
use super::server::{Server, mutual_tls};

fn connect(path: &Path) -> UnixStream {
    wait("the listener", || UnixStream::connect(path).ok())
}

/// Posts the line `12`, and returns the status.
fn post(path: &Path) -> String {
    let mut stream = connect(path);
    stream
        .write_all(b"POST / HTTP/1.1\r\nhost: job\r\ncontent-length: 3\r\n\r\n12\n")
        .unwrap();
    io::read_to_string(stream.take(12)).unwrap().split_off(9)
}

#[test]
fn the_options_of_an_http_sink_shape_its_requests() {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path().display();
    let server = Server::start(200, "", Some(mutual_tls(directory.path())));
    let send = |options: &str, prefix: &str| {
        write("n", &format!("connector = 'http' {options}")).map(|()| server.take_line(prefix))
    };
    let url = format!("url = '{}/rows'", server.url);
    let tls = format!("tls.ca = '{root}/ca', tls.certificate = '{root}/client', tls.key = '{root}/client'");
    let request = "POST /rows HTTP/1.1";
    check("http/url", &url, request, |option| {
        send(&format!(", {tls} {option}"), "POST")
    });
    check("tls/tls.ca tls/tls.certificate tls/tls.key", &tls, request, |option| {
        send(&format!(", {url} {option}"), "POST")
    });

    fs::write(directory.path().join("token"), "b\n").unwrap();
    let header = |option: &str| send(&format!(", {url}, {tls} {option}"), "x:");
    check("http/headers.", "headers.x = 'a'", "x: a", header);
    check(
        "http/headers_file.",
        &format!("headers_file.x = '{root}/token'"),
        "x: b",
        header,
    );
    check(
        "http/headers_env.",
        "headers_env.x = 'PATH'",
        &format!("x: {}", env::var("PATH").unwrap()),
        header,
    );
}

#[test]
fn a_lookup_uses_its_method() {
    let server = Server::start(200, r#"{"a":1}"#, None);
    let request = |option: &str| {
        let script = format!(
            "CREATE SOURCE s (n INT) WITH (connector = 'generator', kind = 'sequence', rows = 1);
             CREATE TABLE t (n INT PRIMARY KEY, a INT) WITH (connector = 'http', url = '{}/t' {option});
             CREATE SINK o WITH (connector = 'blackhole') AS SELECT a FROM s JOIN t ON s.n = t.n",
            server.url
        );
        Job::start(&script, 1)?.finish().map(|()| server.take_line(""))
    };
    check("lookup/lookup", "lookup = true", "GET /t?n=0 HTTP/1.1", request);
    check("lookup/method", "method = 'POST'", "POST /t HTTP/1.1", |option| {
        request(&format!(", lookup = true {option}"))
    });
}

#[test]
fn an_http_source_refuses_a_large_request() {
    check("http_source/body_bytes_max", "body_bytes_max = 2", "413 []", |option| {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("socket");
        let source = format!(
            "connector = 'http', format = 'csv', address = 'unix://{}' {option}",
            path.display()
        );
        let mut status = String::new();
        let rows = read_while("n INT", &source, |job| {
            status = post(&path);
            job.drain()
        })?;
        Ok(format!("{status} [{rows}]"))
    });
}

#[test]
fn a_committed_answer_follows_the_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let source = format!(
        "connector = 'http', format = 'csv', address = 'unix://{}'",
        path.display()
    );
    let rows = read_while("n INT", &format!("{source}, answer = 'committed'"), |job| {
        for _ in 0..3 {
            let before = job.handle.committed();
            assert_eq!(post(&path), "200");
            assert!(job.handle.committed() > before);
        }
        job.drain()
    });
    assert_eq!(rows.unwrap(), "12 12 12");
}

#[test]
fn a_listening_socket_ends_with_its_first_connection() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    check(
        "socket_source/address",
        &format!("address = 'unix://{}'", path.display()),
        "7",
        |option| {
            let source = format!("connector = 'socket', format = 'csv', listen = true, bounded = true {option}");
            read_while("n INT", &source, |job| {
                connect(&path).write_all(b"7\n").unwrap();
                job.finish()
            })
        },
    );
}

#[test]
fn a_socket_sink_connects_to_its_address() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("socket");
    let listener = UnixListener::bind(&path).unwrap();
    check(
        "socket_sink/address",
        &format!("address = 'unix://{}'", path.display()),
        "0\n1\n",
        |option| {
            write("n", &format!("connector = 'socket', format = 'csv' {option}"))?;
            Ok(io::read_to_string(listener.accept().unwrap().0.take(4)).unwrap())
        },
    );
}
