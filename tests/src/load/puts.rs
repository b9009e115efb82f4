//! Closed-loop write load on a key-value store: each client sends its next put when the last one returns.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_proto::api::state_client::StateClient;
use proffer_proto::state::{Call, Put, answer, call};
use proffer_sdk::State;
use tokio::task::JoinSet;
use tonic::transport::Endpoint;

use crate::credential::{Authenticated, authenticated};

/// The number of connections that the clients share.
const CONNECTIONS: usize = 8;
/// The namespace in the framework state store.
pub const NAMESPACE: &str = "load";

/// One connection to a store.
pub trait Store: Clone + Send + 'static {
    /// Puts one key.
    fn put(&mut self, key: String, value: Vec<u8>) -> impl Future<Output = anyhow::Result<()>> + Send;
}

/// Parameters of the write load.
#[derive(Debug, Clone, Copy)]
pub struct Puts {
    /// The number of concurrent clients.
    pub in_flight: usize,
    /// Each client cycles through its own keys.
    pub keys_per_caller: usize,
    pub value_bytes: usize,
    /// No put starts after this time.
    pub window: Duration,
    /// The maximum number of puts.
    pub count: u64,
}

/// Results of the write load.
#[derive(Debug)]
pub struct PutResults {
    /// The number of completed puts.
    pub count: u64,
    pub per_second: f64,
    pub latencies_ms: Vec<f64>,
}

/// Opens the connections that the clients share.
pub async fn connect(address: &str) -> anyhow::Result<Vec<Authenticated>> {
    let mut channels = Vec::new();
    for _ in 0..CONNECTIONS {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
        let connected = endpoint.connect().await;
        let connected = connected.with_context(|| format!("cannot connect to {address}"))?;
        channels.push(authenticated(connected, address));
    }
    Ok(channels)
}

impl Puts {
    /// Runs the load until every client has its last response.
    pub async fn run<S: Store>(self, connections: &[S]) -> anyhow::Result<PutResults> {
        let began = Instant::now();
        let begun = Arc::new(AtomicU64::new(0));
        let mut callers = JoinSet::new();
        for caller in 0..self.in_flight {
            let mut store = connections[caller % connections.len()].clone();
            let begun = begun.clone();
            callers.spawn(async move {
                let mut latencies_ms = Vec::new();
                while began.elapsed() < self.window && begun.fetch_add(1, Ordering::Relaxed) < self.count {
                    let number = latencies_ms.len();
                    let key = format!("caller-{caller}/{}", number % self.keys_per_caller);
                    let sent = Instant::now();
                    store.put(key, vec![number as u8; self.value_bytes]).await?;
                    latencies_ms.push(sent.elapsed().as_secs_f64() * 1e3);
                }
                anyhow::Ok(latencies_ms)
            });
        }
        let mut latencies_ms = Vec::new();
        while let Some(caller) = callers.join_next().await {
            latencies_ms.extend(caller??);
        }
        let count = latencies_ms.len() as u64;
        Ok(PutResults {
            count,
            per_second: count as f64 / began.elapsed().as_secs_f64(),
            latencies_ms,
        })
    }
}

/// The framework state store through the SDK, which batches calls.
impl Store for State {
    async fn put(&mut self, key: String, value: Vec<u8>) -> anyhow::Result<()> {
        State::put(self, key, value).await?;
        Ok(())
    }
}

/// The framework state store through single gRPC calls.
impl Store for StateClient<Authenticated> {
    async fn put(&mut self, key: String, value: Vec<u8>) -> anyhow::Result<()> {
        let put = Put {
            key,
            value: value.into(),
            expected_version: None,
        };
        let call = Call {
            namespace: NAMESPACE.to_owned(),
            body: Some(call::Body::Put(put)),
        };
        let answer = self.submit(call).await?.into_inner().body;
        ensure!(
            matches!(answer, Some(answer::Body::Done(_))),
            "a put was answered by {answer:?}"
        );
        Ok(())
    }
}
