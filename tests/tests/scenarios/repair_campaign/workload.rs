//! The workload: clients that write to every kind of store without pause, and remember what was acknowledged.
//!
//! Each write is also a probe. Keys are consecutive numbers, so a range of keys is a period of time.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::{Value, json};

use super::cluster::Cluster;
use super::health::Outage;
use super::retry;

/// Redis syncs each write before it replies, and starts without complaint on an empty volume.
const DATABASE: &str = "
id: db
command: exec redis-server --port $PORT_CLIENT --protected-mode no --dir data --save '' --appendonly yes --appendfsync always
cpus: 0.2
mem: 64
ports: [{name: client}]
volumes: [{persistent: {size: 32}, path: data}]
partition: keep
readiness: {tcp: {port: client}}";
const ETCD: &str = include_str!("../../../../examples/databases/etcd.yaml");
/// Replaces the example's `argv`, so that an operator can give variables to one member.
const ETCD_COMMAND: &str =
    "command: set -a; file=/srv/out/etcd-{{instance}}.env; test ! -e $file || . $file; exec etcd";
const SHORT_WAITS: &str = "update: {min_ready_seconds: 0}\nbackoff: {max_ms: 2000, reset_after_seconds: 5}";
const STREAM: &str = "
CREATE SOURCE source (n BIGINT) WITH (connector = 'files', path = '/srv/out/input.json');
CREATE SINK sink WITH (connector = 'files', path = '/srv/out/numbers', format = 'json') AS SELECT n FROM source;";

const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// After this time a batch job counts as a failed probe. It must still run eventually.
const LAUNCH_TIMEOUT: Duration = Duration::from_secs(5);

/// A client of the workload.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    /// Writes to the masters' store of framework state.
    Registry,
    /// Submits batch jobs, each of which creates a file.
    Launch,
    /// Writes to the single-copy database.
    Database,
    /// Writes to the members of etcd in turn.
    Etcd,
    /// Appends to the input of the streaming job, and reads the rows that it has committed.
    Stream,
    /// Reads the database's volume with `proffer service exec`.
    Exec,
}

impl Probe {
    pub(super) const ALL: [Self; 6] = [
        Self::Registry,
        Self::Launch,
        Self::Database,
        Self::Etcd,
        Self::Stream,
        Self::Exec,
    ];

    pub(super) fn interval(self) -> Duration {
        Duration::from_millis(match self {
            Self::Database | Self::Etcd | Self::Stream => 200,
            Self::Registry => 1500,
            Self::Launch | Self::Exec => 5000,
        })
    }
}

/// The history of one client.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    pub(super) next_key: u64,
    pub(super) acknowledged: BTreeSet<u64>,
    /// The keys that an action has destroyed on purpose.
    destroyed: Vec<Range<u64>>,
    /// The start of the latest attempt that has succeeded.
    pub(super) succeeded: Option<Instant>,
    /// The attempts that have failed since then.
    pub(super) failing: Option<Outage>,
}

#[derive(Debug, Default)]
pub(super) struct Workload {
    ledgers: [Mutex<Ledger>; Probe::ALL.len()],
    /// The last known addresses of each service. Clients use them while the scheduler is down.
    addresses: Mutex<BTreeMap<&'static str, Vec<SocketAddr>>>,
    /// The number of times that the streaming job has committed each row.
    rows: Mutex<BTreeMap<u64, u32>>,
}

impl Workload {
    pub(super) fn deploy(cluster: &Cluster) -> anyhow::Result<()> {
        let home = cluster.machines.directory.join("client/root");
        fs::write(home.join("db.yaml"), format!("{DATABASE}\n{SHORT_WAITS}"))?;
        let etcd = ETCD.replace("argv: [etcd]", ETCD_COMMAND);
        fs::write(home.join("etcd.yaml"), format!("{etcd}\n{SHORT_WAITS}"))?;
        fs::write(home.join("numbers.sql"), STREAM)?;
        cluster.operate("touch /srv/out/input.json; proffer service run db.yaml; proffer service run etcd.yaml")?;
        cluster.operate("proffer stream run numbers.sql --workers 1 --cpus 0.2 --mem 256 --epoch-ms 500 --detach")?;
        Ok(())
    }

    /// Lets another role's endless batch tasks take all CPUs that are not guaranteed to the workload, now or later.
    pub(super) fn fill(cluster: &Cluster) -> anyhow::Result<()> {
        cluster.operate(
            "proffer quota set web --guarantee 'cpus:1.5;mem:2048'
            proffer job run --name backlog --role lab --array 1-5000 --cpus 0.5 --mem 32 --time-limit 8h -- sleep 28000",
        )?;
        Ok(())
    }

    /// Makes room for a move, which is refused if its target is full.
    pub(super) fn with_room<T>(cluster: &Cluster, body: impl FnOnce() -> anyhow::Result<T>) -> anyhow::Result<T> {
        cluster.operate("proffer job cancel backlog; while proffer tasks | grep -q backlog; do sleep 0.2; done")?;
        let result = body()?;
        Self::fill(cluster)?;
        Ok(result)
    }

    pub(super) fn ledger(&self, probe: Probe) -> MutexGuard<'_, Ledger> {
        self.ledgers[probe as usize].lock().unwrap()
    }

    /// A key that is above all acknowledged ones, and not above any that is in flight.
    pub(super) fn mark(&self, probe: Probe) -> u64 {
        self.ledger(probe).acknowledged.last().map_or(0, |last| last + 1)
    }

    /// Allows the loss of the writes from `mark` until now.
    pub(super) fn destroy_since(&self, probe: Probe, mark: u64) {
        let mut ledger = self.ledger(probe);
        let keys = mark..ledger.next_key;
        ledger.destroyed.push(keys);
    }

    /// Gives the clients the addresses of the services. Fails unless all instances are ready.
    pub(super) fn discover(&self, cluster: &Cluster) -> anyhow::Result<()> {
        for (service, count) in [("db", 1), ("etcd", 3)] {
            let addresses = cluster.ready_addresses(service, count)?;
            self.addresses.lock().unwrap().insert(service, addresses);
        }
        Ok(())
    }

    fn addresses(&self, service: &str) -> anyhow::Result<Vec<SocketAddr>> {
        let known = self.addresses.lock().unwrap().get(service).cloned();
        known.with_context(|| format!("{service} has no address yet"))
    }

    /// Makes one attempt, and records its result.
    pub(super) fn probe(&self, cluster: &Cluster, probe: Probe) {
        let started = Instant::now();
        let key = {
            let mut ledger = self.ledger(probe);
            ledger.next_key += 1;
            ledger.next_key - 1
        };
        let result = self.attempt(cluster, probe, key);
        let mut ledger = self.ledger(probe);
        match result {
            Ok(()) => (ledger.succeeded, ledger.failing) = (Some(started), None),
            Err(error) => {
                let outage = ledger.failing.get_or_insert_with(|| Outage::new(started));
                (outage.latest_attempt, outage.error) = (started, format!("{error:#}"));
            }
        }
    }

    fn attempt(&self, cluster: &Cluster, probe: Probe, key: u64) -> anyhow::Result<()> {
        let acknowledge = || self.ledger(probe).acknowledged.insert(key);
        match probe {
            Probe::Registry => drop(cluster.query(&format!("proffer state put campaign {key} value"))?),
            Probe::Database => {
                let reply = redis(self.addresses("db")?[0], &format!("SADD keys {key}"))?;
                ensure!(reply.starts_with(":1\r\n"), "{reply}");
            }
            Probe::Etcd => {
                let mut members = self.addresses("etcd")?;
                let first = key as usize % members.len();
                members.rotate_left(first);
                let key = BASE64_STANDARD.encode(key.to_string());
                let put = |member: &SocketAddr| etcd(*member, "put", &json!({"key": key, "value": key}));
                put(&members[0]).or_else(|_| put(&members[1]))?;
            }
            Probe::Launch => {
                let flags = "--cpus 0.1 --mem 32 --retries 10 --retry-delay 100ms";
                cluster.query(&format!(
                    "proffer job run --name batch-{key} {flags} -- touch /srv/out/batch/{key}"
                ))?;
                acknowledge();
                let (file, submitted) = (cluster.output(&format!("batch/{key}")), Instant::now());
                let is_over = || file.exists() || submitted.elapsed() > LAUNCH_TIMEOUT;
                retry("the job", || is_over().then_some(()).context("it has not run"))?;
                ensure!(file.exists(), "the job batch-{key} has not run");
            }
            Probe::Stream => {
                let mut input = fs::File::options().append(true).open(cluster.output("input.json"))?;
                input.write_all(format!("{}\n", json!({"n": key})).as_bytes())?;
                return self.consume_rows(cluster);
            }
            Probe::Exec => {
                return cluster
                    .query("proffer service exec db -- ls data/appendonlydir")
                    .map(drop);
            }
        }
        acknowledge();
        Ok(())
    }

    /// Reads and removes the committed files. Fails if there is none.
    fn consume_rows(&self, cluster: &Cluster) -> anyhow::Result<()> {
        let mut files = Vec::new();
        for entry in fs::read_dir(cluster.output("numbers"))? {
            let path = entry?.path();
            files.extend(path.extension().is_some_and(|end| end == "json").then_some(path));
        }
        ensure!(!files.is_empty(), "the job has committed no new rows");
        for file in files {
            for line in fs::read_to_string(&file)?.lines() {
                let row = serde_json::from_str::<Value>(line)?["n"]
                    .as_u64()
                    .context("a row has a number")?;
                *self.rows.lock().unwrap().entry(row).or_default() += 1;
                self.ledger(Probe::Stream).acknowledged.insert(row);
            }
            fs::remove_file(file)?;
        }
        Ok(())
    }

    /// Checks that every store has all acknowledged writes that no action has destroyed.
    pub(super) fn verify(&self, cluster: &Cluster) -> anyhow::Result<()> {
        self.verify_store(Probe::Registry, || {
            let entries = cluster.list("proffer state ls campaign")?;
            Ok(numbers(entries.iter().filter_map(|entry| entry["key"].as_str())))
        })?;
        let database = self.addresses("db")?[0];
        self.verify_store(Probe::Database, || {
            let reply = redis(database, "SMEMBERS keys")?;
            ensure!(reply.starts_with('*') && reply.ends_with("+OK\r\n"), "{reply}");
            Ok(numbers(reply.lines()))
        })?;
        for member in self.addresses("etcd")? {
            let verified = self.verify_store(Probe::Etcd, || etcd_keys(member));
            verified.with_context(|| format!("on the member at {member}"))?;
        }
        // Jobs and rows may still be on their way.
        let jobs = self.expected(Probe::Launch);
        retry("every acknowledged batch job", || {
            let files = fs::read_dir(cluster.output("batch"))?.flatten();
            let names: Vec<String> = files.map(|file| file.file_name().display().to_string()).collect();
            ensure_present(Probe::Launch, &jobs, &numbers(names.iter().map(String::as_str)))
        })?;
        let rows = (0..self.mark(Probe::Stream)).collect();
        retry("a stream without gaps", || {
            ensure_present(Probe::Stream, &rows, &self.ledger(Probe::Stream).acknowledged)
        })?;
        match self.rows.lock().unwrap().iter().find(|(_, count)| **count > 1) {
            Some((row, count)) => bail!("the streaming job has committed the row {row} {count} times"),
            None => Ok(()),
        }
    }

    fn verify_store(&self, probe: Probe, read: impl Fn() -> anyhow::Result<BTreeSet<u64>>) -> anyhow::Result<()> {
        let expected = self.expected(probe);
        ensure_present(probe, &expected, &retry(&format!("the keys of {probe:?}"), read)?)
    }

    fn expected(&self, probe: Probe) -> BTreeSet<u64> {
        let ledger = self.ledger(probe);
        let is_kept = |key: &u64| !ledger.destroyed.iter().any(|range| range.contains(key));
        ledger.acknowledged.iter().copied().filter(is_kept).collect()
    }
}

fn ensure_present(probe: Probe, expected: &BTreeSet<u64>, present: &BTreeSet<u64>) -> anyhow::Result<()> {
    let lost: Vec<&u64> = expected.difference(present).collect();
    match (lost.first(), lost.last()) {
        (Some(first), Some(last)) => bail!(
            "{probe:?} lacks {} acknowledged keys, from {first} to {last}",
            lost.len()
        ),
        _ => Ok(()),
    }
}

fn numbers<'a>(texts: impl Iterator<Item = &'a str>) -> BTreeSet<u64> {
    texts.filter_map(|text| text.parse().ok()).collect()
}

/// Sends a request, and reads until the server closes the connection.
fn exchange(address: SocketAddr, request: &str) -> anyhow::Result<String> {
    let mut connection = TcpStream::connect_timeout(&address, REQUEST_TIMEOUT)?;
    connection.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    connection.write_all(request.as_bytes())?;
    let mut reply = String::new();
    connection.read_to_string(&mut reply)?;
    Ok(reply)
}

fn redis(address: SocketAddr, command: &str) -> anyhow::Result<String> {
    exchange(address, &format!("{command}\r\nQUIT\r\n"))
}

fn etcd(member: SocketAddr, call: &str, body: &Value) -> anyhow::Result<Value> {
    let body = body.to_string();
    let request = format!(
        "POST /v3/kv/{call} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let reply = exchange(member, &request)?;
    let response: Value = serde_json::from_str(reply.split_once("\r\n\r\n").context("no HTTP response")?.1)?;
    ensure!(response["header"].is_object(), "{response}");
    Ok(response)
}

fn etcd_keys(member: SocketAddr) -> anyhow::Result<BTreeSet<u64>> {
    let (first, end) = (BASE64_STANDARD.encode("0"), BASE64_STANDARD.encode(":"));
    let range = etcd(
        member,
        "range",
        &json!({"key": first, "range_end": end, "keys_only": true}),
    )?;
    let entries = range["kvs"].as_array().into_iter().flatten();
    let keys = entries.filter_map(|entry| String::from_utf8(BASE64_STANDARD.decode(entry["key"].as_str()?).ok()?).ok());
    Ok(keys.filter_map(|key| key.parse().ok()).collect())
}
