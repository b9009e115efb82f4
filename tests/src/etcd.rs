//! The etcd baseline of benchmarks: a three-member cluster and a minimal client.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use tokio::task::JoinSet;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use crate::credential::Authenticated;
use crate::load::puts::{self, PutResults, Puts, Store};
use crate::{bench, until};

const MEMBERS: usize = 3;
const READY_DEADLINE: Duration = Duration::from_secs(30);
const PUT_INTERVAL: Duration = Duration::from_millis(10);

/// `etcdserverpb.PutRequest`
#[derive(Clone, PartialEq, prost::Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

/// `etcdserverpb.PutResponse`
#[derive(Clone, PartialEq, prost::Message)]
struct PutResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
}

/// `etcdserverpb.StatusRequest`
#[derive(Clone, PartialEq, prost::Message)]
struct StatusRequest {}

/// `etcdserverpb.StatusResponse`
#[derive(Clone, PartialEq, prost::Message)]
struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<Header>,
    #[prost(uint64, tag = "4")]
    leader: u64,
}

/// `etcdserverpb.ResponseHeader`
#[derive(Clone, PartialEq, prost::Message)]
struct Header {
    #[prost(uint64, tag = "2")]
    member_id: u64,
    #[prost(int64, tag = "3")]
    revision: i64,
}

/// A running etcd cluster with default settings. Dropping it kills the processes.
#[derive(Debug)]
pub struct Etcd {
    members: Vec<Child>,
    /// The command that starts each member.
    commands: Vec<Command>,
    /// The client address of each member.
    addresses: Vec<String>,
    /// Connections to the first leader.
    connections: Vec<EtcdConnection>,
}

impl Drop for Etcd {
    fn drop(&mut self) {
        for member in &mut self.members {
            // Fails only if it has already exited.
            let _ = member.kill();
            let _ = member.wait();
        }
    }
}

impl Etcd {
    /// Returns `None` if etcd is not installed.
    pub async fn start(directory: &Path) -> anyhow::Result<Option<Self>> {
        let ports = free_ports(2 * MEMBERS)?;
        let (for_callers, for_peers) = ports.split_at(MEMBERS);
        let peer = |index: usize| format!("http://127.0.0.1:{}", for_peers[index]);
        let all: Vec<String> = (0..MEMBERS).map(|index| format!("e{index}={}", peer(index))).collect();
        let mut etcd = Etcd {
            members: Vec::new(),
            commands: Vec::new(),
            addresses: for_callers.iter().map(|port| format!("127.0.0.1:{port}")).collect(),
            connections: Vec::new(),
        };
        for index in 0..MEMBERS {
            let log = std::fs::File::create(directory.join(format!("etcd-{index}.log")))?;
            let url = format!("http://{}", etcd.addresses[index]);
            let mut command = Command::new("etcd");
            command
                .arg(format!("--name=e{index}"))
                .arg(format!(
                    "--data-dir={}",
                    directory.join(format!("etcd-{index}")).display()
                ))
                .arg(format!("--listen-client-urls={url}"))
                .arg(format!("--advertise-client-urls={url}"))
                .arg(format!("--listen-peer-urls={}", peer(index)))
                .arg(format!("--initial-advertise-peer-urls={}", peer(index)))
                .arg(format!("--initial-cluster={}", all.join(",")))
                .args(["--initial-cluster-state=new", "--logger=zap", "--log-level=warn"])
                .env_clear()
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log);
            match command.spawn() {
                Ok(member) => etcd.members.push(member),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
                Err(error) => return Err(error).context("cannot start etcd"),
            }
            etcd.commands.push(command);
        }
        let leader = etcd.leader().await?;
        let channels = puts::connect(&etcd.addresses[leader]).await?;
        etcd.connections = channels.into_iter().map(EtcdConnection).collect();
        Ok(Some(etcd))
    }

    /// Kills the leader with SIGKILL, and returns the time until a put succeeds. Then it restarts that member.
    ///
    /// A follower forwards a put to the dead leader, where it is lost until a timeout of several seconds. So each
    /// survivor gets a new put every 10 ms, and the first success counts. No client of etcd can do much better.
    pub async fn fail_over(&mut self) -> anyhow::Result<Duration> {
        let leader = self.leader().await?;
        let mut survivors = Vec::new();
        for index in (0..MEMBERS).filter(|index| *index != leader) {
            survivors.push(EtcdConnection::open(&self.addresses[index]).await?);
        }
        let killed = Instant::now();
        self.members[leader].kill()?;
        self.members[leader].wait()?;
        let (mut attempts, mut interval) = (JoinSet::new(), tokio::time::interval(PUT_INTERVAL));
        let elapsed = loop {
            ensure!(
                killed.elapsed() < READY_DEADLINE,
                "etcd accepts no put after {READY_DEADLINE:?}"
            );
            tokio::select! {
                Some(put) = attempts.join_next() => if matches!(put, Ok(Ok(()))) {
                    break killed.elapsed();
                },
                _ = interval.tick() => for mut survivor in survivors.iter().cloned() {
                    attempts.spawn(async move { survivor.put("probe".to_owned(), vec![1]).await });
                },
            }
        };
        drop(attempts);
        self.members[leader] = self.commands[leader].spawn().context("cannot restart etcd")?;
        // A member responds to a put once it has applied it, and so has caught up.
        until("the restarted member of etcd", async || {
            let put = async {
                let mut connection = EtcdConnection::open(&self.addresses[leader]).await?;
                connection.put("probe".to_owned(), vec![1]).await
            };
            Ok(put.await.is_ok())
        })
        .await?;
        Ok(elapsed)
    }

    /// Waits until a member leads, and returns its index.
    async fn leader(&self) -> anyhow::Result<usize> {
        let began = Instant::now();
        while began.elapsed() < READY_DEADLINE {
            for (index, address) in self.addresses.iter().enumerate() {
                let Ok(mut connection) = EtcdConnection::open(address).await else {
                    continue;
                };
                let status: anyhow::Result<StatusResponse> = connection
                    .call("/etcdserverpb.Maintenance/Status", StatusRequest {})
                    .await;
                let Ok(status) = status else { continue };
                if status.leader != 0 && status.header.is_some_and(|header| header.member_id == status.leader) {
                    return Ok(index);
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bail!("no member of etcd leads after {READY_DEADLINE:?}")
    }

    pub async fn measure(&self, puts: Puts) -> anyhow::Result<PutResults> {
        puts.run(&self.connections).await
    }

    pub fn resident_mib(&self) -> Vec<f64> {
        let resident = self.members.iter().map(|member| bench::resident_mib(member.id()));
        resident.filter_map(Result::ok).collect()
    }

    /// The total CPU time of all members.
    pub fn processor_seconds(&self) -> anyhow::Result<f64> {
        self.members
            .iter()
            .map(|member| bench::processor_seconds(member.id()))
            .sum()
    }
}

#[derive(Debug, Clone)]
struct EtcdConnection(Authenticated);

impl EtcdConnection {
    async fn open(address: &str) -> anyhow::Result<Self> {
        Ok(Self(puts::connect(address).await?.swap_remove(0)))
    }

    async fn call<Q, A>(&mut self, path: &'static str, request: Q) -> anyhow::Result<A>
    where
        Q: prost::Message + Default + 'static,
        A: prost::Message + Default + 'static,
    {
        let mut grpc = Grpc::new(self.0.clone());
        grpc.ready().await?;
        let path = PathAndQuery::from_static(path);
        let answer = grpc
            .unary(tonic::Request::new(request), path, ProstCodec::default())
            .await?;
        Ok(answer.into_inner())
    }
}

impl Store for EtcdConnection {
    async fn put(&mut self, key: String, value: Vec<u8>) -> anyhow::Result<()> {
        let key = key.into_bytes();
        let _: PutResponse = self.call("/etcdserverpb.KV/Put", PutRequest { key, value }).await?;
        Ok(())
    }
}

/// Ports that were free a moment ago.
fn free_ports(count: usize) -> anyhow::Result<Vec<u16>> {
    let listeners: Vec<_> = (0..count)
        .map(|_| std::net::TcpListener::bind("127.0.0.1:0"))
        .collect::<Result<_, _>>()?;
    let ports = listeners.iter().map(|listener| Ok(listener.local_addr()?.port()));
    ports.collect()
}
