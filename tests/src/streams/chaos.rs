//! A campaign against streaming jobs: while they read, what they need is killed, stopped, cut off and filled up, and they are
//! rescaled. In the end their output has to be that of a computation over the whole input, line by line.
//!
//! One job follows the other; every second one reads files that are written meanwhile, and is drained. What is done, and when,
//! comes from a seed; what the machine makes of it does not.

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

use super::{SETTLE_DEADLINE, Streams, bid, expected, generator, seen, totals, updating};
use crate::Cluster;
use crate::chaos::Chance;
use crate::cluster::Builder;

/// How many bids a second there are.
const RATE: u64 = 20_000;
/// How many bids there are for each thing that is done to a job.
const BIDS_PER_BLOW: u64 = 10_000;
/// In so many files.
const INPUT_FILES: u64 = 5;
/// How many bids there are for each row of the table of an updating query.
const BIDS_PER_LOT: u64 = 50;
/// The file of that table.
const LOTS: &str = "lots";
/// How much room the snapshots and the output have.
const DISK: &str = "size=48m";

/// What is done.
#[derive(Clone, Copy, Debug)]
pub struct Campaign {
    /// Where chance begins.
    pub seed: u64,
    /// How often something is done to a job.
    pub blows: usize,
    /// To one job.
    pub blows_per_job: usize,
    /// How many masters there are.
    pub masters: usize,
    /// How many agents there are.
    pub agents: usize,
    /// What the jobs compute.
    pub query: Query,
}

/// What a job computes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Query {
    /// Totals by windows, whose rows stay as they are.
    Windows,
    /// Totals without windows, joined with a table. What is left of all changes counts.
    Updating,
}

/// What became of it.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// What was done, and how often.
    pub blows: BTreeMap<&'static str, usize>,
    /// How many jobs there were.
    pub jobs: usize,
    /// How many bids they read.
    pub bids: u64,
    /// How many attempts they took.
    pub attempts: u64,
    /// Lines that a computation over the whole input has and the output has not.
    pub lost: usize,
    /// Lines that the output has and the computation has not, or once more than it.
    pub doubled: usize,
    /// For how long jobs did not compute that had been hit, in milliseconds.
    pub gaps_ms: Vec<f64>,
}

/// What may be done, and how often of all.
const BLOWS: [(&str, u64); 9] = [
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

/// Carries a campaign out.
pub async fn run(cluster: Builder, campaign: Campaign) -> anyhow::Result<(Cluster, Outcome)> {
    // Agents see what was mounted before they started.
    let disk = Disk::new()?;
    let cluster = cluster
        .masters(campaign.masters)
        .agents(campaign.agents)
        .agent_arg(format!("--writable={}", disk.0.display()))
        .start()
        .await?;
    let streams = Streams::start(cluster, campaign.agents, 2, &disk.path("store")).await?;
    let mut world = World {
        streams,
        campaign,
        chance: Chance(campaign.seed),
        disk,
        later: JoinSet::new(),
        outcome: Outcome::default(),
    };
    let mut left = campaign.blows;
    while left > 0 {
        let blows = left.min(campaign.blows_per_job);
        world.job(blows).await?;
        left -= blows;
    }
    Ok((world.streams.end(), world.outcome))
}

struct World {
    streams: Streams,
    campaign: Campaign,
    chance: Chance,
    disk: Disk,
    /// What ends by itself after a while.
    later: JoinSet<()>,
    outcome: Outcome,
}

impl World {
    /// Runs one job, strikes so many blows, and compares.
    async fn job(&mut self, blows: usize) -> anyhow::Result<()> {
        self.outcome.jobs += 1;
        let name = format!("job-{}", self.outcome.jobs);
        let bids = BIDS_PER_BLOW * (blows as u64 + 1);
        let out = self.disk.path(&name);
        let input = self.streams.cluster.local().directory().join("input").join(&name);
        let reads_files = self.outcome.jobs.is_multiple_of(2);
        let source = match reads_files {
            false => generator(Some(bids), RATE),
            true => format!(
                "connector = 'files', path = '{}/*.csv', format = 'csv'",
                input.display()
            ),
        };
        let sql = match self.campaign.query {
            Query::Windows => totals(&source, &out),
            Query::Updating => {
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
        let spec = json!({
            "name": name, "sql": sql, "workers": 1 + self.chance.below(3), "epoch_ms": epoch_ms,
            "cpus": 0.1, "mem": 128, "env": {"PROFFER_FAULTS": self.slow_disk()},
        });
        let writing = reads_files.then(|| tokio::spawn(write_bids(input.clone(), bids)));
        let path = format!("/v1/jobs/{name}");
        self.streams
            .ask("PUT", &format!("{path}?new=true"), &spec.to_string())
            .await?;
        for _ in 0..blows {
            // Half of them hit a job that has just come back, or has not yet.
            if self.chance.below(2) == 0 {
                self.computes(&name).await?;
            }
            tokio::time::sleep(Duration::from_millis(self.chance.below(400))).await;
            self.strike(&name).await?;
        }
        if let Some(writing) = writing {
            writing.await??;
            self.streams.ask("POST", &format!("{path}/drain"), "").await?;
        }
        self.ended(&name).await?;
        self.compare(&name, bids, &out)?;
        self.streams.ask("DELETE", &path, "").await?;
        fs::remove_dir_all(&out)?;
        if input.exists() {
            fs::remove_dir_all(&input)?;
        }
        Ok(())
    }

    /// Faults of workers: writing a snapshot takes long now and then.
    fn slow_disk(&mut self) -> String {
        let place = SNAPSHOT_WRITE.0;
        let waits = (0..3).map(|_| (100 + self.chance.below(900), 1 + self.chance.below(40)));
        let waits: Vec<String> = waits.map(|(ms, hit)| format!("{place}=wait({ms})@{hit}")).collect();
        waits.join(";")
    }

    /// Waits until a job computes, or has ended.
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

    /// Does something to a job, or to what it needs.
    async fn strike(&mut self, name: &str) -> anyhow::Result<()> {
        let all: u64 = BLOWS.iter().map(|(_, share)| share).sum();
        let mut drawn = self.chance.below(all);
        let blow = BLOWS.iter().find(|(_, share)| {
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
        // It may have ended by itself meanwhile, and so it may below.
        let Some(worker) = self.worker(name).await? else {
            return Ok(());
        };
        let Ok(worker) = pidfd_open(worker, PidfdFlags::empty()) else {
            return Ok(());
        };
        let _ = pidfd_send_signal(&worker, signal);
        if signal == Signal::STOP {
            // Who wakes up late belongs to an attempt that is over.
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

    fn compare(&mut self, name: &str, bids: u64, out: &Path) -> anyhow::Result<()> {
        let seen = seen(out)?;
        let expected = match self.campaign.query {
            Query::Windows => expected(bids),
            Query::Updating => updating::expected(bids, bids / BIDS_PER_LOT),
        };
        let mut balance: BTreeMap<&str, i64> = BTreeMap::new();
        for line in &seen {
            let (row, count) = match self.campaign.query {
                Query::Windows => (line.as_str(), 1),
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

/// The rows of the table that come with these bids.
fn lot_lines(bids: Range<u64>) -> String {
    let lots = (bids.start / BIDS_PER_LOT..bids.end / BIDS_PER_LOT).map(updating::lot);
    lots.map(|(auction, category)| format!("{auction},{category}\n"))
        .collect()
}

/// Writes the bids that a generator would make into files, at the same rate, and the table beside them.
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

/// The connections of a process at these ports, as its descriptors.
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

/// Ends a connection of another process for both sides.
fn cut(process: Pid, socket: i32) -> io::Result<()> {
    let process = pidfd_open(process, PidfdFlags::empty())?;
    let socket = pidfd_getfd(process, socket, PidfdGetfdFlags::empty())?;
    Ok(rustix::net::shutdown(socket, Shutdown::Both)?)
}

/// A small disk in memory for the snapshots and the output, which can be filled up.
struct Disk(PathBuf);

impl Disk {
    fn new() -> anyhow::Result<Disk> {
        let prefix = format!("proffer-disk-{}-", std::process::id());
        let directory = tempfile::Builder::new().prefix(&prefix).tempdir_in("/var/tmp")?.keep();
        let data = std::ffi::CString::new(DISK)?;
        let mounted = mount("none", &directory, "tmpfs", MountFlags::empty(), Some(data.as_c_str()));
        mounted.with_context(|| format!("mount a disk at {}", directory.display()))?;
        // Workers may run as somebody else.
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o1777))?;
        Ok(Disk(directory))
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Leaves no room until what is returned is dropped.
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
