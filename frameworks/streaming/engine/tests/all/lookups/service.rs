//! The Flask service of `service.py`, with TLS, on a loopback address.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::{env, fs};

use tempfile::TempDir;

pub(super) const TOKEN: &str = "Bearer s3cr3t";

pub(super) struct Service {
    python: PathBuf,
    /// An address of this service alone, so that its port stays free while it is down.
    host: Ipv4Addr,
    port: u16,
    server: Option<Child>,
    directory: TempDir,
}

impl Service {
    /// Returns `None`, and reports a skipped test, without Python.
    pub(super) fn start() -> Option<Service> {
        static SERVICES: AtomicU8 = AtomicU8::new(0);
        let Some(python) = env::var_os("PROFFER_PYTHON") else {
            proffer_skip::skip!("PROFFER_PYTHON names no Python");
            return None;
        };
        let [.., high, low] = std::process::id().to_be_bytes();
        let mut service = Service {
            python: python.into(),
            host: Ipv4Addr::new(127, 96 + SERVICES.fetch_add(1, Ordering::Relaxed) % 32, high, low),
            port: 0,
            server: None,
            directory: tempfile::tempdir().unwrap(),
        };
        let certified = rcgen::generate_simple_self_signed([service.host.to_string()]).unwrap();
        service.write("certificate.der", certified.cert.der());
        service.write("key.der", certified.signing_key.serialize_der());
        service.write("token", TOKEN);
        service.write("client_token", format!("{TOKEN}\n"));
        service.restart();
        Some(service)
    }

    pub(super) fn restart(&mut self) {
        let mut command = Command::new(&self.python);
        command.args([
            "-B",
            concat!(env!("CARGO_MANIFEST_DIR"), "/tests/all/lookups/service.py"),
        ]);
        command.arg(self.directory.path());
        command.args([self.host.to_string(), self.port.to_string()]);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        command.stderr(fs::File::create(self.path("log")).unwrap());
        let stdout = self.server.insert(command.spawn().unwrap()).stdout.take().unwrap();
        let port = BufReader::new(stdout).lines().next();
        let port = port.unwrap_or_else(|| panic!("the service did not start: {}", self.read("log")));
        self.port = port.unwrap().parse().unwrap();
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ = server.kill();
            let _ = server.wait();
        }
    }

    pub(super) fn url(&self, path: &str) -> String {
        format!("https://{}:{}{path}", self.host, self.port)
    }

    /// The connector options that reach a path of the service.
    pub(super) fn options(&self, path: &str) -> String {
        format!(
            "connector = 'http', url = '{}', 'tls.ca' = '{}', 'headers_file.authorization' = '{}'",
            self.url(path),
            self.path("certificate.pem").display(),
            self.path("client_token").display()
        )
    }

    /// For each request so far, the number of requests that were in progress.
    pub(super) fn requests(&self) -> Vec<usize> {
        let concurrency = |line: &str| line.split(' ').next().unwrap().parse().unwrap();
        self.read("requests").lines().map(concurrency).collect()
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn read(&self, name: &str) -> String {
        fs::read_to_string(self.path(name)).unwrap_or_default()
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.path(name), content).unwrap();
    }

    pub(super) fn remove(&self, name: &str) {
        fs::remove_file(self.path(name)).unwrap();
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.kill();
    }
}
