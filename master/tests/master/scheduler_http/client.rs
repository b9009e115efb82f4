//! An HTTP/1.1 client over a raw socket, which exposes the exact bytes and chunks.

use std::net::SocketAddr;

use anyhow::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::{PATIENCE, basic};

pub(super) const JSON: &str = "application/json";
pub(super) const PROTOBUF: &str = "application/x-protobuf";
pub(super) const PATH: &str = "/api/v1/scheduler";

/// The status and headers of a response.
#[derive(Debug)]
pub(super) struct Head {
    pub(super) status: u16,
    headers: Vec<(String, String)>,
}

impl Head {
    /// Returns a header's value. `name` must have the capitalization that Mesos uses.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        let found = self.headers.iter().find(|(known, _)| known == name);
        found.map(|(_, value)| value.as_str())
    }
}

/// A response with its whole body.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) head: Head,
    pub(super) body: Vec<u8>,
}

impl Answer {
    pub(super) fn status(&self) -> u16 {
        self.head.status
    }

    pub(super) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

/// A connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) socket: TcpStream,
    /// Received bytes that have not been consumed.
    raw: Vec<u8>,
}

impl Connection {
    pub(super) async fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        Ok(Self {
            socket,
            raw: Vec::new(),
        })
    }

    /// Writes a POST with a `Content-Length`.
    pub(super) async fn post(&mut self, path: &str, headers: &[(&str, &str)], body: &[u8]) -> anyhow::Result<()> {
        let mut head = format!(
            "POST {path} HTTP/1.1\r\nHost: master\r\nAuthorization: {}\r\nContent-Length: {}\r\n",
            basic(),
            body.len()
        );
        for (name, value) in headers {
            head += &format!("{name}: {value}\r\n");
        }
        self.write(format!("{head}\r\n").as_bytes()).await?;
        self.write(body).await
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        Ok(self.socket.write_all(bytes).await?)
    }

    pub(super) async fn head(&mut self) -> anyhow::Result<Head> {
        let end = loop {
            if let Some(end) = self.raw.windows(4).position(|four| four == b"\r\n\r\n") {
                break end;
            }
            anyhow::ensure!(self.more().await?, "no answer came");
        };
        let text = String::from_utf8(self.raw.drain(..end + 4).collect())?;
        let status = text.split(' ').nth(1).context("there is a status")?.parse()?;
        let headers = text.lines().skip(1).filter_map(|line| line.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Ok(Head {
            status,
            headers: headers.collect(),
        })
    }

    /// Returns the next body chunk, or `None` at the end.
    pub(super) async fn chunk(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        let line = loop {
            if let Some(line) = self.raw.windows(2).position(|two| two == b"\r\n") {
                break line;
            }
            anyhow::ensure!(self.more().await?, "the body breaks off");
        };
        let size = usize::from_str_radix(std::str::from_utf8(&self.raw[..line])?, 16)?;
        self.raw.drain(..line + 2);
        while self.raw.len() < size + 2 {
            anyhow::ensure!(self.more().await?, "the body breaks off");
        }
        let chunk: Vec<u8> = self.raw.drain(..size).collect();
        let end: Vec<u8> = self.raw.drain(..2).collect();
        anyhow::ensure!(end == b"\r\n", "a chunk ends with a line feed");
        Ok((size > 0).then_some(chunk))
    }

    /// Reads a complete response.
    pub(super) async fn answer(&mut self) -> anyhow::Result<Answer> {
        let head = self.head().await?;
        let mut body = Vec::new();
        if head.header("Transfer-Encoding") == Some("chunked") {
            while let Some(chunk) = self.chunk().await? {
                body.extend(chunk);
            }
        } else {
            let length = head.header("Content-Length").unwrap_or("0").parse()?;
            while self.raw.len() < length {
                anyhow::ensure!(self.more().await?, "the body breaks off");
            }
            body = self.raw.drain(..length).collect();
        }
        Ok(Answer { head, body })
    }

    async fn more(&mut self) -> anyhow::Result<bool> {
        let count = tokio::time::timeout(PATIENCE, self.socket.read_buf(&mut self.raw)).await;
        Ok(count.context("nothing came in time")?? > 0)
    }
}

/// Sends a POST on a new connection.
pub(super) async fn post(address: SocketAddr, headers: &[(&str, &str)], body: &[u8]) -> anyhow::Result<Answer> {
    let mut connection = Connection::open(address).await?;
    connection.post(PATH, headers, body).await?;
    connection.answer().await
}
