//! Chaos test for streaming jobs: kills, pauses and disconnects their processes, fills their disk, and rescales them.
//! The output must equal a batch computation over the whole input.
//!
//! Jobs run one after another. Every second job reads files that grow while it runs, and is then drained. A seed
//! chooses the faults and their timing, but the run itself is not deterministic.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::ops::Range;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_streaming::scheduler::{self, JobPhase, JobStatus};
use proffer_streaming::worker::SNAPSHOT_WRITE;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use rustix::net::Shutdown;
use rustix::process::{Pid, PidfdFlags, PidfdGetfdFlags, Signal, pidfd_getfd, pidfd_open, pidfd_send_signal};
use serde_json::json;
use tokio::task::JoinSet;

use super::database::{self, Database};
use super::{AUCTIONS, SETTLE_DEADLINE, Streams, bid, expected, generator, seen, totals, updating};
use crate::Cluster;
use crate::chaos::SplitMix;
use crate::cluster::Builder;

/// Bids per second.
const RATE: u64 = 20_000;
/// Input size per injected fault.
const BIDS_PER_FAULT: u64 = 10_000;
const INPUT_FILES: u64 = 5;
/// Bids per row of the table that an updating query joins.
const BIDS_PER_LOT: u64 = 50;
/// The file of that table.
const LOTS: &str = "lots";
/// The size of the disk for one job's snapshots and output. Each rescale keeps a savepoint, of up to 5 MB with a pattern.
const DISK: &str = "size=128m";
/// The directory of the snapshots on that disk.
const STORE: &str = "store";

/// Parameters of a chaos run.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    pub seed: u64,
    /// The total number of faults.
    pub blows: usize,
    pub faults_per_job: usize,
    pub masters: usize,
    pub agents: usize,
    pub query: Query,
}

/// The query of a job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// Windowed totals, which are append-only.
    Windows,
    /// Totals without windows, joined with a table. The materialized changelog is compared.
    Updating,
    /// The same totals and a pattern, with the table and the results in PostgreSQL, which is killed too.
    Database,
}

/// Results of a chaos run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Fault counts by kind.
    pub blows: BTreeMap<&'static str, usize>,
    pub jobs: usize,
    pub bids: u64,
    /// Job attempts in total.
    pub attempts: u64,
    /// Expected lines that the output lacks.
    pub lost: usize,
    /// Output lines that are unexpected or duplicated.
    pub doubled: usize,
    /// The downtime after each fault, in milliseconds.
    pub gaps_ms: Vec<f64>,
}

/// The kinds of faults and their weights.
const FAULT_WEIGHTS: [(&str, u64); 9] = [
    ("worker killed", 6),
    ("worker stopped", 1),
    ("agent killed", 2),
    ("scheduler killed", 2),
    ("master killed", 2),
    ("leading master killed", 1),
    ("rescaled", 4),
    ("disk full", 1),
    ("connection cut", 3),
];

/// Runs a chaos campaign.
pub async fn run(cluster: Builder, campaign: Campaign) -> anyhow::Result<(Cluster, Outcome)> {
    // Agents see only mounts that existed when they started.
    let disk = Disk::new()?;
    let mut cluster = cluster
        .masters(campaign.masters)
        .agents(campaign.agents)
        .agent_arg(format!("--writable={}", disk.0.display()))
        .start()
        .await?;
    let database = match campaign.query {
        Query::Database => Some(Database::start(&mut cluster).await?),
        Query::Windows | Query::Updating => None,
    };
    let streams = Streams::start(cluster, campaign.agents, 2, &disk.path(STORE)).await?;
    let mut world = ChaosRun {
        streams,
        campaign,
        chance: SplitMix(campaign.seed),
        disk,
        database,
        later: JoinSet::new(),
        outcome: Outcome::default(),
    };
    let mut left = campaign.blows;
    while left > 0 {
        let blows = left.min(campaign.faults_per_job);
        world.job(blows).await?;
        left -= blows;
    }
    Ok((world.streams.end(), world.outcome))
}

struct ChaosRun {
    streams: Streams,
    campaign: Campaign,
    chance: SplitMix,
    disk: Disk,
    database: Option<Database>,
    /// Faults that end after a delay.
    later: JoinSet<()>,
    outcome: Outcome,
}

impl ChaosRun {
    /// Runs one job, injects faults, and checks its output.
    async fn job(&mut self, blows: usize) -> anyhow::Result<()> {
        self.outcome.jobs += 1;
        let name = format!("job-{}", self.outcome.jobs);
        let bids = BIDS_PER_FAULT * (blows as u64 + 1);
        let out = self.disk.path(&name);
        let input = self.streams.cluster.local().directory().join("input").join(&name);
        // A job that follows a database ends only when it is drained.
        let reads_files = self.outcome.jobs.is_multiple_of(2) || self.database.is_some();
        let source = match reads_files {
            false => generator(Some(bids), RATE),
            true => format!(
                "connector = 'files', path = '{}/*.csv', format = 'csv'",
                input.display()
            ),
        };
        let sql = match (&self.database, self.campaign.query) {
            (Some(database), _) => database.prepare(&source),
            (None, Query::Windows) => totals(&source, &out),
            (None, _) => {
                let lots = input.join(LOTS);
                if !reads_files {
                    fs::create_dir_all(&input)?;
                    fs::write(&lots, lot_lines(0..bids))?;
                }
                let (path, bounded) = (lots.display(), !reads_files);
                let lots = format!("connector = 'files', path = '{path}', format = 'csv', bounded = {bounded}");
                updating::script(&source, &lots, &out)
            }
        };
        let epoch_ms = [50, 100, 200, 500][self.chance.below(4) as usize];
        let mut spec = json!({
            "name": name, "sql": sql, "workers": 1 + self.chance.below(3), "epoch_ms": epoch_ms,
            "cpus": 0.1, "mem": 128, "env": {"PROFFER_FAULTS": self.slow_disk()},
        });
        let mut writers = JoinSet::new();
        if reads_files {
            writers.spawn(write_bids(input.clone(), bids));
        }
        if let Some(database) = &self.database {
            spec["env"][database::PASSWORD_VARIABLE.0] = database::PASSWORD_VARIABLE.1.into();
            let (psql, lots) = (database.server.psql(), bids / BIDS_PER_LOT);
            let interval = Duration::from_millis(AUCTIONS * BIDS_PER_LOT * 1_000 / RATE);
            writers.spawn_blocking(move || database::write_lots(&psql, lots, interval));
        }
        let path = format!("/v1/jobs/{name}");
        self.streams
            .ask("PUT", &format!("{path}?new=true"), &spec.to_string())
            .await?;
        for _ in 0..blows {
            // Half of the faults hit a job that is still recovering.
            if self.chance.below(2) == 0 {
                self.computes(&name).await?;
            }
            tokio::time::sleep(Duration::from_millis(self.chance.below(400))).await;
            self.inject_fault(&name).await?;
        }
        while let Some(written) = writers.join_next().await {
            written??;
        }
        if reads_files {
            self.streams.ask("POST", &format!("{path}/drain"), "").await?;
        }
        self.ended(&name).await?;
        let seen = match &self.database {
            Some(database) => {
                let status = self.streams.ask("GET", &path, "").await?.to_string();
                let shown = status + &self.streams.page(&name).await?;
                database::check_secrecy(&shown, &[self.streams.cluster.local().directory(), &self.disk.0])?;
                database.finish().await?
            }
            None => seen(&out)?,
        };
        self.compare(&name, bids, &seen)?;
        // A removal that timed out is repeated, and may then find no job.
        if let Err(error) = self.streams.ask("DELETE", &path, "").await
            && !error.to_string().contains("status 404")
        {
            return Err(error);
        }
        for directory in [out, input].iter().filter(|directory| directory.exists()) {
            fs::remove_dir_all(directory)?;
        }
        // Snapshots outlive their job. A paused worker may still write, and the next job removes what it leaves.
        for snapshots in fs::read_dir(self.disk.path(STORE))? {
            let _ = fs::remove_dir_all(snapshots?.path());
        }
        Ok(())
    }

    /// A failpoint specification that sometimes delays the snapshot writes of workers.
    fn slow_disk(&mut self) -> String {
        let place = SNAPSHOT_WRITE.0;
        let waits = (0..3).map(|_| (100 + self.chance.below(900), 1 + self.chance.below(40)));
        let waits: Vec<String> = waits.map(|(ms, hit)| format!("{place}=wait({ms})@{hit}")).collect();
        waits.join(";")
    }

    /// Waits until a job is running or has finished.
    async fn computes(&mut self, name: &str) -> anyhow::Result<()> {
        use JobPhase::{Ended, Running};
        let job = self.streams.job(name).await?;
        if job.outcome.is_none() {
            let attempt = job.attempt.as_ref().map_or(0, |attempt| attempt.number);
            let runs = |job: &JobStatus| matches!(job.phase, Running | Ended);
            let job = self.streams.until(name, "it to run", runs).await?;
            let now = job.attempt.as_ref().map_or(0, |attempt| attempt.number);
            if let Some(gap) = job.last_gap_ms.filter(|_| now > attempt) {
                self.outcome.gaps_ms.push(gap as f64);
            }
        }
        Ok(())
    }

    /// Injects one random fault.
    async fn inject_fault(&mut self, name: &str) -> anyhow::Result<()> {
        if let Some(database) = &mut self.database
            && self.chance.below(5) == 0
        {
            *self.outcome.blows.entry("database killed").or_default() += 1;
            database.server.restart();
            return Ok(());
        }
        let all: u64 = FAULT_WEIGHTS.iter().map(|(_, share)| share).sum();
        let mut drawn = self.chance.below(all);
        let blow = FAULT_WEIGHTS.iter().find(|(_, share)| {
            let is_it = drawn < *share;
            drawn = drawn.saturating_sub(*share);
            is_it
        });
        let &(blow, _) = blow.context("shares add up")?;
        *self.outcome.blows.entry(blow).or_default() += 1;
        match blow {
            "worker killed" => self.signal_worker(name, Signal::KILL).await,
            "worker stopped" => self.signal_worker(name, Signal::STOP).await,
            "agent killed" => {
                let number = self.chance.below(self.campaign.agents as u64) as usize;
                self.streams.cluster.restart_agent(number).await
            }
            "scheduler killed" => {
                let number = self.chance.below(2) as usize;
                self.streams.restart_scheduler(number).await
            }
            "master killed" => {
                let number = self.chance.below(self.campaign.masters as u64) as usize;
                self.streams.cluster.local().kill_master(number);
                Ok(self.streams.cluster.local().restart_master(number).await?)
            }
            "leading master killed" => {
                let number = self.streams.cluster.kill_leader().await?;
                Ok(self.streams.cluster.local().restart_master(number).await?)
            }
            "rescaled" => {
                let body = json!({"workers": 1 + self.chance.below(4)}).to_string();
                self.streams
                    .ask("POST", &format!("/v1/jobs/{name}/rescale"), &body)
                    .await?;
                Ok(())
            }
            "disk full" => {
                let time = Duration::from_millis(100 + self.chance.below(1_500));
                let full = self.disk.fill()?;
                self.later.spawn(async move {
                    tokio::time::sleep(time).await;
                    drop(full);
                });
                Ok(())
            }
            _ => self.cut_worker(name).await,
        }
    }

    /// The process of one of the job's workers, if any runs.
    async fn worker(&mut self, name: &str) -> anyhow::Result<Option<Pid>> {
        let workers: Vec<u32> = self.streams.workers(name).await?.into_values().collect();
        if workers.is_empty() {
            return Ok(None);
        }
        let worker = workers[self.chance.below(workers.len() as u64) as usize];
        Ok(Pid::from_raw(worker.cast_signed()))
    }

    async fn signal_worker(&mut self, name: &str, signal: Signal) -> anyhow::Result<()> {
        // The job may have finished meanwhile, here and below.
        let Some(worker) = self.worker(name).await? else {
            return Ok(());
        };
        let Ok(worker) = pidfd_open(worker, PidfdFlags::empty()) else {
            return Ok(());
        };
        let _ = pidfd_send_signal(&worker, signal);
        if signal == Signal::STOP {
            // A worker that resumes late belongs to a superseded attempt.
            let time = Duration::from_millis(self.chance.below(5_000));
            self.later.spawn(async move {
                tokio::time::sleep(time).await;
                let _ = pidfd_send_signal(&worker, Signal::CONT);
            });
        }
        Ok(())
    }

    async fn cut_worker(&mut self, name: &str) -> anyhow::Result<()> {
        let ports = self.ports();
        if let Some(worker) = self.worker(name).await? {
            let sockets = sockets(worker, &ports).unwrap_or_default();
            if !sockets.is_empty() {
                let socket = sockets[self.chance.below(sockets.len() as u64) as usize];
                let _ = cut(worker, socket);
            }
        }
        Ok(())
    }

    /// The ports that workers may have.
    fn ports(&self) -> Vec<(u16, u16)> {
        let agents = 0..self.campaign.agents;
        agents.map(|agent| self.streams.cluster.ports(agent)).collect()
    }

    async fn ended(&mut self, name: &str) -> anyhow::Result<()> {
        let began = Instant::now();
        loop {
            let job = self.streams.job(name).await?;
            match &job.outcome {
                Some(scheduler::Outcome::Finished) => {
                    self.outcome.attempts += job.attempt.map_or(0, |attempt| attempt.number);
                    return Ok(());
                }
                Some(outcome) => anyhow::bail!("{name} ended otherwise: {outcome:?}"),
                None => ensure!(began.elapsed() < SETTLE_DEADLINE, "{name} does not end: {job:#?}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    fn compare(&mut self, name: &str, bids: u64, seen: &[String]) -> anyhow::Result<()> {
        let expected = match self.campaign.query {
            Query::Windows => expected(bids),
            Query::Updating => updating::expected(bids, bids / BIDS_PER_LOT),
            Query::Database => database::expected(bids, bids / BIDS_PER_LOT),
        };
        let mut balance: BTreeMap<&str, i64> = BTreeMap::new();
        for line in seen {
            let (row, count) = match self.campaign.query {
                Query::Windows | Query::Database => (line.as_str(), 1),
                Query::Updating => updating::change(line)?,
            };
            *balance.entry(row).or_default() += count;
        }
        expected.iter().for_each(|line| *balance.entry(line).or_default() -= 1);
        for (line, count) in balance.into_iter().filter(|(_, count)| *count != 0) {
            eprintln!("{name}: {count:+} {line}");
            match count {
                ..0 => self.outcome.lost += count.unsigned_abs() as usize,
                0.. => self.outcome.doubled += count.unsigned_abs() as usize,
            }
        }
        self.outcome.bids += bids;
        Ok(())
    }
}

/// The table rows that belong to these bids.
fn lot_lines(bids: Range<u64>) -> String {
    let lots = (bids.start / BIDS_PER_LOT..bids.end / BIDS_PER_LOT).map(updating::lot);
    lots.map(|(auction, category)| format!("{auction},{category}\n"))
        .collect()
}

/// Writes the generator's bids to files at the generator's rate, and the table next to them.
async fn write_bids(input: PathBuf, bids: u64) -> anyhow::Result<()> {
    fs::create_dir_all(&input)?;
    let name = |file| input.join(format!("{file}.csv"));
    let mut files = (0..INPUT_FILES)
        .map(|file| File::create(name(file)))
        .collect::<io::Result<Vec<_>>>()?;
    let mut lots = File::create(input.join(LOTS))?;
    let began = Instant::now();
    let mut written = 0;
    while written < bids {
        tokio::time::sleep(Duration::from_millis(10)).await;
        let due = (began.elapsed().as_millis() as u64 * RATE / 1_000).min(bids);
        let mut lines = vec![String::new(); files.len()];
        for number in written..due {
            let (auction, price, time) = bid(number);
            lines[(number % INPUT_FILES) as usize] += &format!("{auction},{price},{time}\n");
        }
        for (file, lines) in files.iter_mut().zip(lines) {
            file.write_all(lines.as_bytes())?;
        }
        lots.write_all(lot_lines(written..due).as_bytes())?;
        written = due;
    }
    Ok(())
}

/// The file descriptors of a process's connections on these ports.
fn sockets(process: Pid, ports: &[(u16, u16)]) -> io::Result<Vec<i32>> {
    let process = process.as_raw_nonzero();
    let table = fs::read_to_string(format!("/proc/{process}/net/tcp"))?;
    let port = |address: &str| u16::from_str_radix(address.split_once(':')?.1, 16).ok();
    let is_data = |address: &str| {
        port(address).is_some_and(|port| ports.iter().any(|(first, last)| (*first..=*last).contains(&port)))
    };
    let inodes = table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (local, remote, state) = (fields.get(1)?, fields.get(2)?, fields.get(3)?);
        let is_established = *state == "01";
        (is_established && (is_data(local) || is_data(remote)))
            .then(|| format!("socket:[{}]", fields.get(9).unwrap_or(&"")))
    });
    let inodes: Vec<String> = inodes.collect();
    let mut found = Vec::new();
    for entry in fs::read_dir(format!("/proc/{process}/fd"))? {
        let entry = entry?;
        let is_one =
            fs::read_link(entry.path()).is_ok_and(|target| inodes.iter().any(|inode| target == Path::new(inode)));
        if let Some(descriptor) = entry
            .file_name()
            .to_str()
            .and_then(|name| name.parse().ok())
            .filter(|_| is_one)
        {
            found.push(descriptor);
        }
    }
    Ok(found)
}

/// Shuts down a connection of another process in both directions.
fn cut(process: Pid, socket: i32) -> io::Result<()> {
    let process = pidfd_open(process, PidfdFlags::empty())?;
    let socket = pidfd_getfd(process, socket, PidfdGetfdFlags::empty())?;
    Ok(rustix::net::shutdown(socket, Shutdown::Both)?)
}

/// A small tmpfs for snapshots and output, which a test can fill.
struct Disk(PathBuf);

impl Disk {
    fn new() -> anyhow::Result<Disk> {
        let prefix = format!("proffer-disk-{}-", std::process::id());
        let directory = tempfile::Builder::new().prefix(&prefix).tempdir_in("/var/tmp")?.keep();
        let data = std::ffi::CString::new(DISK)?;
        let mounted = mount("none", &directory, "tmpfs", MountFlags::empty(), Some(data.as_c_str()));
        mounted.with_context(|| format!("mount a disk at {}", directory.display()))?;
        // Workers may run as another user.
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o1777))?;
        Ok(Disk(directory))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Fills the disk until the returned guard is dropped.
    fn fill(&self) -> anyhow::Result<Filler> {
        let filler = Filler(self.path("filler"));
        let mut file = File::create(&filler.0)?;
        let block = vec![0; 1 << 16];
        while file.write_all(&block).is_ok() {}
        while file.write_all(&block[..512]).is_ok() {}
        Ok(filler)
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        let _ = unmount(&self.0, UnmountFlags::DETACH);
        let _ = fs::remove_dir(&self.0);
    }
}

struct Filler(PathBuf);

impl Drop for Filler {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
