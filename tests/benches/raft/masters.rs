//! The three masters of the Raft benchmark.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use anyhow::Context as _;
use proffer_proto::api::state_client::StateClient;
use proffer_sdk::State;
use proffer_tests::credential::{self, Authenticated};
use proffer_tests::load::puts::{self, PutResults, Puts};
use proffer_tests::{Cluster, bench};
use serde::Deserialize;

/// The log's framing overhead per entry.
const ENTRY_FRAMING_BYTES: f64 = 26.0;

/// The running masters and their clients.
pub(crate) struct Masters {
    cluster: Cluster,
    leader: String,
    /// One connection that all clients share, as in a scheduler.
    state: [State; 1],
    connections: Vec<StateClient<Authenticated>>,
}

/// The client API to use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ClientKind {
    /// The SDK, which batches calls.
    Sdk,
    /// Single gRPC calls, over as many connections as etcd gets.
    Alone,
}

/// Write counters of a log since its master started.
#[derive(Debug, Clone, Copy, Deserialize)]
pub(crate) struct Log {
    syncs: f64,
    entries: f64,
    bytes: f64,
}

/// The records that share one sync.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batch {
    pub(crate) records: usize,
    pub(crate) record_bytes: usize,
}

impl Masters {
    pub(crate) async fn start() -> anyhow::Result<Self> {
        let mut cluster = Cluster::builder("bench-raft").masters(3).agents(0).start().await?;
        let leader = cluster.leader().await?;
        let leader = cluster.local().master_addresses()[leader].clone();
        let connections = puts::connect(&leader).await?;
        Ok(Masters {
            state: [State::of(credential::masters(&leader)?, puts::NAMESPACE)],
            connections: connections.into_iter().map(StateClient::new).collect(),
            cluster,
            leader,
        })
    }

    pub(crate) async fn measure(&self, way: ClientKind, puts: Puts) -> anyhow::Result<PutResults> {
        match way {
            ClientKind::Sdk => puts.run(&self.state).await,
            ClientKind::Alone => puts.run(&self.connections).await,
        }
    }

    /// The write counters of the leader's log.
    pub(crate) fn log(&self) -> anyhow::Result<Log> {
        let mut stream = TcpStream::connect(&self.leader)?;
        let token = credential::token(&self.leader).unwrap_or_default();
        let request = format!(
            "GET /health HTTP/1.1\r\nhost: leader\r\nauthorization: Bearer {token}\r\nconnection: close\r\n\r\n"
        );
        stream.write_all(request.as_bytes())?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer)?;
        let (_, body) = answer.split_once("\r\n\r\n").context("an answer has a body")?;
        let mut health: serde_json::Value = serde_json::from_str(body)?;
        Ok(serde_json::from_value(health["log"].take())?)
    }

    pub(crate) fn resident_mib(&mut self) -> anyhow::Result<Vec<f64>> {
        self.pids()?.into_iter().map(bench::resident_mib).collect()
    }

    /// The total CPU time of all masters.
    pub(crate) fn processor_seconds(&mut self) -> anyhow::Result<f64> {
        self.pids()?.into_iter().map(bench::processor_seconds).sum()
    }

    fn pids(&mut self) -> anyhow::Result<Vec<u32>> {
        let local = self.cluster.local();
        let pids = (0..3).map(|index| local.master_at(index).pid().context("the master runs"));
        pids.collect()
    }

    pub(crate) async fn stop(self) -> anyhow::Result<()> {
        self.cluster.stop().await
    }
}

impl Log {
    /// The mean batch since an earlier reading.
    pub(crate) fn batch_since(self, earlier: Log) -> Batch {
        let entries = (self.entries - earlier.entries).max(1.0);
        let records = entries / (self.syncs - earlier.syncs).max(1.0);
        let record_bytes = (self.bytes - earlier.bytes) / entries + ENTRY_FRAMING_BYTES;
        Batch {
            records: (records.round() as usize).max(1),
            record_bytes: record_bytes.round() as usize,
        }
    }
}
