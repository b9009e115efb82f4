//! Load on the web pages without browsers: clients that read and discard page update streams.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::ensure;
use proffer_pages::text::encoded;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use crate::credential;

const READ_BYTES: usize = 64 << 10;

/// Open update streams. Dropping this closes them.
#[derive(Debug)]
pub struct Readers {
    bytes: Arc<AtomicU64>,
    _reading: JoinSet<()>,
}

impl Readers {
    /// Opens the update stream of a page `readers` times.
    pub async fn open(master: &str, page: &str, readers: usize) -> anyhow::Result<Self> {
        let bytes: Arc<AtomicU64> = Arc::default();
        let mut reading = JoinSet::new();
        for _ in 0..readers {
            let mut stream = TcpStream::connect(master).await?;
            stream.write_all(Self::request(master, page).as_bytes()).await?;
            let mut read = vec![0; READ_BYTES];
            let first = stream.read(&mut read).await?;
            ensure!(read.starts_with(b"HTTP/1.1 200"), "the page was refused");
            bytes.fetch_add(first as u64, Ordering::Relaxed);
            let bytes = Arc::clone(&bytes);
            reading.spawn(async move {
                while let Ok(more @ 1..) = stream.read(&mut read).await {
                    bytes.fetch_add(more as u64, Ordering::Relaxed);
                }
            });
        }
        Ok(Self {
            bytes,
            _reading: reading,
        })
    }

    /// The HTTP request for a page's update stream.
    pub fn request(master: &str, page: &str) -> String {
        format!(
            "GET /ui/live?page={} HTTP/1.1\r\nhost: {master}\r\nauthorization: Bearer {}\r\n\r\n",
            encoded(page, "/"),
            credential::token(master).unwrap_or_default()
        )
    }

    /// The bytes received so far.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }
}
