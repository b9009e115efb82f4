//! An S3 server for tests. Each test has its own bucket, behind its own proxy that can simulate an outage.

use std::cell::Cell;
use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::thread;

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::files::reader::{Options, options};

pub(super) const SECRET: &str = "secret-of-someone";

type LazyServer = LazyLock<Option<Mutex<Server>>>;

static MOTO: LazyServer = LazyLock::new(|| Server::start(None).map(Mutex::new));
static SEAWEEDFS: LazyServer = LazyLock::new(|| {
    let Some(program) = std::env::var_os("PROFFER_SEAWEEDFS").filter(|path| Path::new(path).exists()) else {
        match Command::new("micromamba").arg("--version").output() {
            Ok(_) => proffer_skip::skip!("PROFFER_SEAWEEDFS names no program"),
            Err(_) => proffer_skip::skip!("SeaweedFS is installed only with micromamba"),
        }
        return None;
    };
    Server::start(Some(program)).map(Mutex::new)
});

thread_local! {
    static SERVER: Cell<&'static LazyServer> = const { Cell::new(&MOTO) };
}

/// Runs a test with its buckets in SeaweedFS.
pub(super) fn on_seaweedfs(test: fn()) {
    let previous = SERVER.replace(&SEAWEEDFS);
    test();
    SERVER.set(previous);
}

/// `store.py`, which exits when this process closes its input.
struct Server {
    process: Child,
    output: BufReader<ChildStdout>,
    address: SocketAddr,
}

impl Server {
    fn start(seaweedfs: Option<OsString>) -> Option<Server> {
        let Some(python) = std::env::var_os("PROFFER_PYTHON") else {
            proffer_skip::skip!("PROFFER_PYTHON names no Python with moto");
            return None;
        };
        let mut command = Command::new(python);
        command.arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/s3_files/store.py"));
        command.args(seaweedfs);
        let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let mut output = BufReader::new(process.stdout.take().unwrap());
        let address: SocketAddr = read_result(&mut output);
        assert!(address.ip().is_loopback());
        Some(Server {
            process,
            output,
            address,
        })
    }
}

fn read_result<T: DeserializeOwned>(output: &mut BufReader<ChildStdout>) -> T {
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    serde_json::from_str(&line).expect("store.py has failed")
}

#[derive(Default)]
pub(super) struct Proxy {
    is_down: AtomicBool,
    /// The beginning of each piece of data that a client sent, in lower case.
    requests: Mutex<Vec<String>>,
}

impl Proxy {
    fn forward(&self, mut from: TcpStream, mut to: TcpStream, is_request: bool) {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if is_request {
                let head = String::from_utf8_lossy(&buffer[..length.min(1500)]);
                self.requests.lock().push(head.to_ascii_lowercase());
            }
            if self.is_down.load(Ordering::SeqCst) || to.write_all(&buffer[..length]).is_err() {
                break;
            }
        }
        let _ = (from.shutdown(Shutdown::Both), to.shutdown(Shutdown::Both));
    }

    /// While the store is down, every connection is closed as soon as it carries a request or a response.
    pub(super) fn set_down(&self, is_down: bool) {
        self.is_down.store(is_down, Ordering::SeqCst);
    }

    /// The number of requests that contain `text`.
    pub(super) fn count(&self, text: &str) -> usize {
        self.requests.lock().iter().filter(|head| head.contains(text)).count()
    }
}

pub(super) struct Bucket {
    pub(super) name: String,
    pub(super) proxy: Arc<Proxy>,
    endpoint: String,
}

impl Bucket {
    pub(super) fn create() -> Option<Bucket> {
        let server = SERVER.get().as_ref()?.lock().address;
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Bucket {
            name: format!("test-{}", uuid::Uuid::new_v4()),
            proxy: Arc::default(),
            endpoint: format!("http://{}", listener.local_addr().unwrap()),
        };
        let proxy = Arc::clone(&bucket.proxy);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(server).unwrap();
                let clone = |stream: &TcpStream| stream.try_clone().unwrap();
                for (from, to, is_request) in [(clone(&client), clone(&server), true), (server, client, false)] {
                    let proxy = Arc::clone(&proxy);
                    let _ = to.set_nodelay(true);
                    thread::spawn(move || proxy.forward(from, to, is_request));
                }
            }
        });
        bucket.call::<Value>("create", &[]);
        Some(bucket)
    }

    /// Runs a command of `store.py`, which bypasses the proxy.
    pub(super) fn call<T: DeserializeOwned>(&self, command: &str, arguments: &[&str]) -> T {
        let server = &mut *SERVER.get().as_ref().unwrap().lock();
        let line = Value::from([&[command, &self.name], arguments].concat());
        writeln!(server.process.stdin.as_mut().unwrap(), "{line}").unwrap();
        read_result(&mut server.output)
    }

    pub(super) fn put(&self, key: &str, bytes: impl AsRef<[u8]>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, bytes).unwrap();
        self.call::<Value>("put", &[key, file.path().to_str().unwrap()]);
    }

    pub(super) fn delete(&self, key: &str) {
        self.call::<Value>("delete", &[key]);
    }

    /// The keys that start with `prefix`.
    pub(super) fn keys(&self, prefix: &str) -> Vec<String> {
        let keys: Vec<String> = self.call("keys", &[]);
        keys.into_iter().filter(|key| key.starts_with(prefix)).collect()
    }

    /// The options of a source or sink. They always have the endpoint and the keys, so no other host is contacted.
    pub(super) fn options(&self, path: &str, more: &[(&str, &str)]) -> Options {
        let path = format!("s3://{}/{path}", self.name);
        let store = [
            ("path", path.as_str()),
            ("s3.endpoint", &self.endpoint),
            ("s3.access_key_id", "someone"),
            ("s3.secret_access_key", SECRET),
        ];
        options(&[&store, more].concat())
    }

    /// [`Bucket::options`] as the content of a `WITH` clause.
    pub(super) fn with(&self, path: &str, more: &[(&str, &str)]) -> String {
        let options = self.options(path, more).into_iter();
        let options: Vec<_> = options.map(|(key, value)| format!("'{key}' = '{value}'")).collect();
        options.join(", ")
    }
}
