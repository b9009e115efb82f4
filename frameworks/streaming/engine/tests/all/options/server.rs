//! An HTTP server on loopback that records its requests.

use std::fs;
use std::io::{self, BufRead as _, BufReader, Read, Write};
use std::net::TcpListener;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::SystemTime;

use proffer_identity::{Authority, Machine, provider};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub(crate) struct Server {
    pub(crate) url: String,
    requests: mpsc::Receiver<String>,
}

impl Server {
    /// Answers every request with this status and body.
    pub(crate) fn start(status: u16, body: &str, tls: Option<Arc<ServerConfig>>) -> Server {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let scheme = if tls.is_some() { "https" } else { "http" };
        let url = format!("{scheme}://{}", listener.local_addr().unwrap());
        let length = body.len();
        let response = format!("HTTP/1.1 {status} X\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
        let (sender, requests) = mpsc::channel();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let _ = match tls.clone() {
                    Some(tls) => serve(
                        StreamOwned::new(ServerConnection::new(tls).unwrap(), stream),
                        &response,
                        &sender,
                    ),
                    None => serve(stream, &response, &sender),
                };
            }
        });
        Server { url, requests }
    }

    /// Takes the requests so far, and returns the first line of their heads that starts with `prefix`.
    pub(crate) fn take_line(&self, prefix: &str) -> String {
        let mut lines = Vec::from_iter(self.requests.try_iter()).into_iter();
        lines.find(|line| line.starts_with(prefix)).unwrap_or_default()
    }
}

fn serve(stream: impl Read + Write, response: &str, requests: &mpsc::Sender<String>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut length = 0;
    for line in stream.by_ref().lines() {
        let line = line?;
        if line.is_empty() {
            break;
        }
        if let Some(value) = line.to_lowercase().strip_prefix("content-length: ") {
            length = value.parse().unwrap();
        }
        let _ = requests.send(line);
    }
    stream.read_exact(&mut vec![0; length])?;
    stream.get_mut().write_all(response.as_bytes())?;
    stream.get_mut().flush()
}

/// Requires a client certificate. Writes the files `ca` and `client`.
pub(crate) fn mutual_tls(directory: &Path) -> Arc<ServerConfig> {
    let authority = Authority::generate();
    let client = authority.issue_credential(&Machine::new_agent(authority.pin()));
    fs::write(directory.join("ca"), authority.certificate_pem()).unwrap();
    fs::write(directory.join("client"), client.to_pem()).unwrap();

    let own = authority
        .issue_host_credential(&["127.0.0.1".to_owned()], SystemTime::now())
        .to_pem();
    let chain = CertificateDer::pem_slice_iter(own.as_bytes()).map(Result::unwrap);
    let mut roots = rustls::RootCertStore::empty();
    roots.add(authority.certificate().clone()).unwrap();
    let clients = WebPkiClientVerifier::builder_with_provider(roots.into(), provider());
    let config = ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(chain.collect(), PrivateKeyDer::from_pem_slice(own.as_bytes()).unwrap());
    Arc::new(config.unwrap())
}
