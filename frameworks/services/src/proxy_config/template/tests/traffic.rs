//! Requests through the real nginx and HAProxy, configured by the built-in templates.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::process::Child;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use tempfile::TempDir;

use super::*;

const DEADLINE: Duration = Duration::from_secs(60);

/// A proxy in front of two instances of one service.
struct Proxy {
    process: Child,
    directory: TempDir,
    /// While it is set, the instances close connections without an answer.
    overloaded: Arc<AtomicBool>,
}

impl Proxy {
    fn start(name: &str, params: &[(&str, &str)]) -> Option<Self> {
        let (directory, overloaded) = (tempfile::tempdir().unwrap(), Arc::new(AtomicBool::new(false)));
        let at = directory.path().display();
        let instances = [0, 1].map(
            |index| json!({"index": index, "address": "127.0.0.1", "ports": {"http": instance(overloaded.clone())}}),
        );
        let web = json!({"labels": {"proxy.http.host": "web.test"}, "ports": ["http"], "instances": instances});
        let params = params.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let mut params: BTreeMap<String, String> = params.collect();
        let scheme = if name == "nginx" { "unix:" } else { "unix@" };
        params.insert("http".into(), format!("{scheme}{at}/socket"));
        let template = Template::open(name, params).unwrap();
        let mut text = template.render(&json!({"services": {"web": web}})).unwrap();
        let mut arguments = format!("-db -f {at}/conf");
        if name == "nginx" {
            text = format!(
                "daemon off; master_process off; pid {at}/pid; events {{}}\n\
                 http {{ access_log off; client_body_temp_path {at}/body;\n{text}}}\n"
            );
            arguments = format!("-p {at} -e {at}/error.log -c {at}/conf");
        }
        std::fs::write(directory.path().join("conf"), text).unwrap();
        match Command::new(name).args(arguments.split(' ')).spawn() {
            Ok(process) => Some(Self {
                process,
                directory,
                overloaded,
            }),
            Err(error) => {
                assert_eq!(error.kind(), io::ErrorKind::NotFound);
                proffer_skip::skip!("no {name} here");
                None
            }
        }
    }

    /// Sends a request. Returns the response head in lower case, and the connection.
    fn request(&mut self, line: &str, headers: &str, body: &[u8]) -> (String, BufReader<UnixStream>) {
        let began = Instant::now();
        let mut stream = loop {
            if let Ok(stream) = UnixStream::connect(self.directory.path().join("socket")) {
                break stream;
            }
            assert!(self.process.try_wait().unwrap().is_none() && began.elapsed() < DEADLINE);
            std::thread::sleep(Duration::from_millis(10));
        };
        stream.set_read_timeout(Some(DEADLINE)).unwrap();
        write!(stream, "{line} HTTP/1.1\r\nHost: web.test\r\n{headers}\r\n").unwrap();
        // A proxy that refuses the body may close the connection before it is sent.
        let _ = stream.write_all(body);
        let mut stream = BufReader::new(stream);
        (head(&mut stream).unwrap(), stream)
    }

    fn upload(&mut self) -> String {
        self.request("POST /", "Content-Length: 2000000\r\n", &vec![b'x'; 2_000_000])
            .0
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn head(stream: &mut impl BufRead) -> io::Result<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && stream.read_line(&mut head)? > 0 {}
    Ok(head.to_lowercase())
}

/// Starts an instance, and returns its port.
fn instance(overloaded: Arc<AtomicBool>) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            if !overloaded.load(Ordering::SeqCst) {
                std::thread::spawn(move || serve(&stream));
            }
        }
    });
    port
}

/// Echoes after an upgrade at `/chat`. Otherwise answers with the number of bytes that it received.
fn serve(mut stream: &TcpStream) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let head = head(&mut reader)?;
    let upgrade = [
        "get /chat?room=a%20b ",
        "upgrade: websocket\r\n",
        "connection: upgrade\r\n",
    ];
    if upgrade.iter().all(|part| head.contains(part)) {
        let accept = "Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";
        let headers = format!("Upgrade: websocket\r\nConnection: Upgrade\r\n{accept}\r\n");
        write!(stream, "HTTP/1.1 101 Switching Protocols\r\n{headers}\r\n")?;
        return io::copy(&mut reader, &mut stream).map(drop);
    }
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let length = length.map_or(0, |length| length.parse().unwrap());
    let received = io::copy(&mut reader.take(length), &mut io::sink())?;
    write!(
        stream,
        "HTTP/1.1 200 OK\r\nReceived: {received}\r\nContent-Length: 0\r\n\r\n"
    )
}

#[test]
fn websockets_and_uploads_reach_the_instance() {
    for (name, _) in BUILT_IN {
        let Some(mut proxy) = Proxy::start(name, &[]) else {
            continue;
        };
        let headers = "Upgrade: websocket\r\nConnection: keep-alive, Upgrade\r\n\
                       Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n";
        let (head, mut stream) = proxy.request("GET /chat?room=a%20b", headers, b"");
        assert!(head.starts_with("http/1.1 101"), "{name}: {head}");
        stream.get_mut().write_all(b"ping").unwrap();
        let mut echo = [0; 4];
        stream.read_exact(&mut echo).unwrap();
        assert_eq!(&echo, b"ping", "{name}");
        let head = proxy.upload();
        assert!(head.contains("received: 2000000\r\n"), "{name}: {head}");
    }
}

#[test]
fn nginx_limits_uploads_on_request() {
    let Some(mut proxy) = Proxy::start("nginx", &[("max_body_size", "1m")]) else {
        return;
    };
    assert!(proxy.upload().starts_with("http/1.1 413"));
}

#[test]
fn nginx_serves_again_as_soon_as_an_overload_is_over() {
    let Some(mut proxy) = Proxy::start("nginx", &[("fail_timeout", "1h")]) else {
        return;
    };
    for (overloaded, status) in [(true, "502"), (true, "502"), (false, "200")] {
        proxy.overloaded.store(overloaded, Ordering::SeqCst);
        let (head, _) = proxy.request("GET /", "", b"");
        assert!(head.starts_with(&format!("http/1.1 {status}")), "{head}");
    }
}
