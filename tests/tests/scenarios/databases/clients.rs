//! Minimal clients of etcd and ZooKeeper, which store numbered keys and list them.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::{Buf as _, BufMut as _, Bytes};
use proffer_tests::http::request;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[derive(Clone, Copy, Debug)]
pub(super) enum Database {
    Etcd,
    ZooKeeper,
}

impl Database {
    /// Stores a key through the member at `address`. Success is the database's acknowledgement.
    pub(super) async fn put(self, address: &str, key: u64) -> anyhow::Result<()> {
        match self {
            Self::Etcd => {
                let key = BASE64_STANDARD.encode(format!("k{key}"));
                etcd(address, "put", json!({"key": key, "value": key})).await.map(drop)
            }
            Self::ZooKeeper => {
                let mut create = string(&format!("/k{key}"));
                create.extend(string("data"));
                // One ACL with all permissions for everybody, and the flags of a persistent node.
                create.put_i32(1);
                create.put_i32(31);
                create.extend([string("world"), string("anyone")].concat());
                create.put_i32(0);
                let mut session = Session::open(address).await?;
                session.call(CREATE, &create).await?;
                // The write is acknowledged, whatever happens to the session.
                let _ = session.send_close().await;
                Ok(())
            }
        }
    }

    /// Returns the keys that the member at `address` has, after it has caught up with its leader.
    pub(super) async fn keys(self, address: &str) -> anyhow::Result<BTreeSet<u64>> {
        let mut names = Vec::new();
        match self {
            Self::Etcd => {
                let (first, end) = (BASE64_STANDARD.encode("k"), BASE64_STANDARD.encode("l"));
                let range = etcd(address, "range", json!({"key": first, "range_end": end})).await?;
                for entry in range["kvs"].as_array().into_iter().flatten() {
                    names.push(BASE64_STANDARD.decode(entry["key"].as_str().context("an entry has a key")?)?);
                }
            }
            Self::ZooKeeper => {
                let mut session = Session::open(address).await?;
                session.call(SYNC, &string("/")).await?;
                let without_watch = [string("/"), vec![0]].concat();
                let mut children = session.call(GET_CHILDREN, &without_watch).await?;
                for _ in 0..children.try_get_u32()? {
                    let length = children.try_get_u32()? as usize;
                    names.push(children.split_to(length).to_vec());
                }
            }
        }
        let number = |name: &Vec<u8>| str::from_utf8(name).ok()?.strip_prefix('k')?.parse().ok();
        Ok(names.iter().filter_map(number).collect())
    }
}

async fn etcd(address: &str, call: &str, body: Value) -> anyhow::Result<Value> {
    let (status, response) = request(address, "POST", &format!("/v3/kv/{call}"), &body.to_string()).await?;
    ensure!(status == 200 && response["header"].is_object(), "{status}: {response}");
    Ok(response)
}

// ZooKeeper's operation codes.
const CREATE: i32 = 1;
const GET_CHILDREN: i32 = 8;
const SYNC: i32 = 9;
const CLOSE: i32 = -11;

/// A ZooKeeper session with one request at a time.
struct Session(TcpStream);

impl Session {
    async fn open(address: &str) -> anyhow::Result<Self> {
        let mut session = Self(TcpStream::connect(address).await?);
        // Protocol version, last transaction seen, timeout in milliseconds, session id, and an empty password.
        let mut connect = Vec::new();
        connect.put_i32(0);
        connect.put_i64(0);
        connect.put_i32(10_000);
        connect.put_i64(0);
        connect.put_i32(16);
        connect.put_bytes(0, 16);
        session.send(&connect).await?;
        session.receive().await?;
        Ok(session)
    }

    async fn call(&mut self, operation: i32, body: &[u8]) -> anyhow::Result<Bytes> {
        self.send(&[&header(operation), body].concat()).await?;
        let mut reply = self.receive().await?;
        let (_request, _transaction, error) = (reply.try_get_i32()?, reply.try_get_i64()?, reply.try_get_i32()?);
        ensure!(error == 0, "ZooKeeper returned error {error} for operation {operation}");
        Ok(reply)
    }

    async fn send_close(&mut self) -> std::io::Result<()> {
        self.send(&header(CLOSE)).await
    }

    async fn send(&mut self, frame: &[u8]) -> std::io::Result<()> {
        self.0.write_all(&with_length(frame)).await
    }

    async fn receive(&mut self) -> std::io::Result<Bytes> {
        let mut frame = vec![0; self.0.read_u32().await? as usize];
        self.0.read_exact(&mut frame).await?;
        Ok(frame.into())
    }
}

/// The request id, which is always 1, and the operation.
fn header(operation: i32) -> Vec<u8> {
    [1, operation].map(i32::to_be_bytes).concat()
}

fn string(text: &str) -> Vec<u8> {
    with_length(text.as_bytes())
}

fn with_length(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
