//! A minimal HTTP/1.1 client over a raw socket.

use std::net::SocketAddr;

use anyhow::Context as _;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::common::{PATIENCE, basic};

/// A complete response.
#[derive(Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    head: String,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    /// Returns a header's value. `name` must be lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }

    pub(crate) fn json(&self) -> anyhow::Result<serde_json::Value> {
        let text = String::from_utf8_lossy(&self.body);
        serde_json::from_slice(&self.body).with_context(|| format!("{}: {text}", self.status))
    }

    pub(crate) fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }
}

fn header<'a>(head: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = head.lines().skip(1).filter_map(|line| line.split_once(": "));
    let found = lines.find(|(known, _)| known.eq_ignore_ascii_case(name));
    found.map(|(_, value)| value)
}

/// A response with a chunked body.
#[derive(Debug)]
pub(crate) struct Stream {
    socket: TcpStream,
    pub(crate) status: u16,
    head: String,
    /// Received body bytes that have not been consumed.
    raw: Vec<u8>,
}

impl Stream {
    /// Sends a request, and reads the response headers.
    pub(crate) async fn open(
        address: SocketAddr,
        request: &str,
        headers: &[(&str, &str)],
        body: &[u8],
    ) -> anyhow::Result<Self> {
        let mut socket = TcpStream::connect(address).await?;
        let mut head = format!("{request} HTTP/1.1\r\nconnection: close\r\n");
        if !headers.iter().any(|(name, _)| *name == "host") {
            head += &format!("host: {address}\r\n");
        }
        if !headers.iter().any(|(name, _)| *name == "authorization") {
            head += &format!("authorization: {}\r\n", basic());
        }
        // An empty value omits the header.
        for (name, value) in headers.iter().filter(|(_, value)| !value.is_empty()) {
            head += &format!("{name}: {value}\r\n");
        }
        if !request.starts_with("GET") {
            head += &format!("content-length: {}\r\n", body.len());
        }
        socket.write_all(format!("{head}\r\n").as_bytes()).await?;
        socket.write_all(body).await?;
        let mut raw = Vec::new();
        let end = loop {
            if let Some(end) = raw.windows(4).position(|four| four == b"\r\n\r\n") {
                break end;
            }
            anyhow::ensure!(more(&mut socket, &mut raw).await?, "no answer came");
        };
        let head = String::from_utf8(raw.drain(..end + 4).collect())?;
        let status = head.split(' ').nth(1).context("there is a status")?.parse()?;
        Ok(Self {
            socket,
            status,
            head,
            raw,
        })
    }

    /// Returns a header's value. `name` must be lower case.
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        header(&self.head, name)
    }

    /// Returns the next chunk, or `None` at the end.
    pub(crate) async fn chunk(&mut self) -> anyhow::Result<Option<Vec<u8>>> {
        loop {
            if let Some(line) = self.raw.windows(2).position(|two| two == b"\r\n") {
                let size = usize::from_str_radix(std::str::from_utf8(&self.raw[..line])?, 16)?;
                let whole = line + 2 + size + 2;
                if self.raw.len() >= whole {
                    let chunk = self.raw[line + 2..line + 2 + size].to_vec();
                    self.raw.drain(..whole);
                    return Ok((size > 0).then_some(chunk));
                }
            }
            anyhow::ensure!(
                more(&mut self.socket, &mut self.raw).await?,
                "the body ended in a chunk"
            );
        }
    }

    async fn whole(mut self) -> anyhow::Result<Answer> {
        let mut body = Vec::new();
        if self.header("transfer-encoding") == Some("chunked") {
            while let Some(chunk) = self.chunk().await? {
                body.extend(chunk);
            }
        } else {
            while more(&mut self.socket, &mut self.raw).await? {}
            body = self.raw;
        }
        Ok(Answer {
            status: self.status,
            head: self.head,
            body,
        })
    }
}

async fn more(socket: &mut TcpStream, into: &mut Vec<u8>) -> anyhow::Result<bool> {
    let count = tokio::time::timeout(PATIENCE, socket.read_buf(into)).await;
    Ok(count.context("nothing came in time")?? > 0)
}

/// Sends a request such as `GET /health`.
pub(crate) async fn ask(
    address: SocketAddr,
    request: &str,
    headers: &[(&str, &str)],
    body: &[u8],
) -> anyhow::Result<Answer> {
    Stream::open(address, request, headers, body).await?.whole().await
}

/// Sends a GET request.
pub(crate) async fn get(address: SocketAddr, path: &str) -> anyhow::Result<Answer> {
    ask(address, &format!("GET {path}"), &[], b"").await
}
