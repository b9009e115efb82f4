//! The soak test: a cluster of real processes under a steady load, whose use of memory, file descriptors and disk must
//! level off.

mod growth;
mod usage;
mod workload;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, copy_for_all};
use tempfile::TempDir;

use crate::{Caller, Cluster, bench, cluster, credential, scheduler};
use usage::{Monitored, RESOURCES};
use workload::Workload;

const SAMPLES_MAX: u32 = 720;
const SAMPLE_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The number of samples that are printed.
const ROWS: u32 = 24;
/// By default, sandboxes accumulate for days. All other retention limits keep their defaults.
const GC_DELAY: &str = "--gc-delay=1min";

/// A running soak test.
#[derive(Debug)]
pub struct Soak {
    workload: Workload,
    schedulers: Vec<LocalProcess>,
    cluster: Cluster,
    monitored: Vec<Monitored>,
    began: Instant,
    interval: Duration,
    samples_wanted: u32,
    samples_taken: u32,
    /// Holds a copy of the program, which a later build cannot replace, and the workload's specifications.
    _files: TempDir,
}

impl Soak {
    /// Starts a master, an agent, the bundled schedulers and the workload.
    pub async fn start(name: &str, duration: Duration) -> anyhow::Result<Self> {
        let interval = (duration / SAMPLES_MAX).max(SAMPLE_INTERVAL_MIN);
        let samples_wanted = duration.div_duration_f64(interval).round() as u32;
        ensure!(samples_wanted >= ROWS, "{duration:?} is too short for {ROWS} samples");
        let files = tempfile::Builder::new()
            .prefix("proffer-soak-")
            .tempdir_in("/var/tmp")?;
        let program = files.path().join("bin/proffer");
        copy_for_all(&cluster::built("proffer-under-test")?, &program)?;
        let mut cluster = Cluster::builder(name)
            .program(Some(program.clone()))
            .default_offer_patience()
            .role(workload::PARENT_ROLE)
            .cpus(8.0)
            .mem(8192)
            .agent_arg(GC_DELAY)
            .start()
            .await?;
        // Snapshots belong to the user, and outlive their jobs. They do not count as the scheduler's disk use.
        let store = cluster.local().directory().join("store");
        let uploads = cluster.local().directory().join("jobs/work");
        let schedulers = vec![
            start_scheduler(&mut cluster, "services", None).await?,
            start_scheduler(&mut cluster, "jobs", Some(format!("--work-dir={}", uploads.display()))).await?,
            start_scheduler(&mut cluster, "streaming", Some(format!("--store={}", store.display()))).await?,
        ];
        let mut monitored = vec![
            Monitored::new("master", cluster.master())?,
            Monitored::new("agent", cluster.agent(0))?,
        ];
        for scheduler in &schedulers {
            monitored.push(Monitored::new(&scheduler.spec().name, scheduler)?);
        }
        let masters = cluster.addresses();
        let user = Caller::new(credential::PRINCIPAL, &masters, credential::token(&masters).as_deref())?;
        let workload = Workload::start(user.with_program(program), files.path()).await?;
        print_header(&monitored);
        Ok(Soak {
            workload,
            schedulers,
            cluster,
            monitored,
            began: Instant::now(),
            interval,
            samples_wanted,
            samples_taken: 0,
            _files: files,
        })
    }

    /// The directory whose size counts as the disk use of a process.
    pub fn directory(&mut self, process: &str) -> PathBuf {
        self.cluster.local().directory().join(process)
    }

    /// The directory of the agent's records of finished tasks.
    pub fn history(&mut self) -> PathBuf {
        usage::history(self.cluster.agent(0))
    }

    /// The directory of the master's registry cache.
    pub fn registry_cache(&mut self) -> PathBuf {
        usage::registry_cache(self.cluster.master())
    }

    /// Runs until the next sample. Returns false after the last one. Fails if a process exits or the workload fails.
    pub async fn sample(&mut self) -> anyhow::Result<bool> {
        self.workload.pass(self.interval).await?;
        // Histories fill with the rounds and not with time, so busy cores need a longer warm-up.
        let ends_warm_up = self.samples_taken == self.samples_wanted / 3;
        while ends_warm_up && !self.workload.has_completed(self.interval * self.samples_taken) {
            self.workload.pass(self.interval).await?;
        }
        for monitored in &mut self.monitored {
            let sampled = monitored.sample();
            sampled.with_context(|| format!("failed to sample the process `{}`", monitored.name))?;
        }
        self.samples_taken += 1;
        if self.samples_taken.is_multiple_of(self.samples_wanted / ROWS) {
            let cells: String = self.monitored.iter().map(Monitored::latest).collect();
            println!(
                "{:>7} {:>7}{cells}",
                self.began.elapsed().as_secs(),
                self.workload.tasks()
            );
        }
        Ok(self.samples_taken < self.samples_wanted)
    }

    /// Prints the results and stops the cluster. Returns the series that still grow, such as `agent disk`.
    pub async fn finish(mut self) -> anyhow::Result<Vec<String>> {
        let mut growing = Vec::new();
        for monitored in &self.monitored {
            for (resource, series) in RESOURCES.iter().zip(&monitored.series) {
                let name = format!("{} {}", monitored.name, resource.name);
                let growth = resource.growth(series).context("there are too few samples")?;
                println!("{name:<22}{growth}");
                if !growth.levels_off() {
                    growing.push(name);
                }
            }
            let cores = bench::processor_seconds(monitored.pid)? / self.began.elapsed().as_secs_f64();
            println!("{:<22}{cores:.3} cores", format!("{} CPU", monitored.name));
        }
        let history_mib_max = usage::history_mib_max(self.workload.tasks());
        let limited = [
            ("agent history", self.history(), history_mib_max),
            ("registry cache", self.registry_cache(), usage::REGISTRY_CACHE_MIB_MAX),
        ];
        for (name, directory, limit) in limited {
            let size =
                usage::allocated_mib(&directory, &[]).with_context(|| format!("failed to measure the {name}"))?;
            println!("{name:<22}{size:.1}, limit {limit:.1}");
            if size > limit {
                growing.push(name.to_owned());
            }
        }
        self.workload.finish().await?;
        drop(self.schedulers);
        self.cluster.stop().await?;
        Ok(growing)
    }
}

async fn start_scheduler(cluster: &mut Cluster, name: &str, option: Option<String>) -> anyhow::Result<LocalProcess> {
    let args: Vec<&str> = [name].into_iter().chain(option.as_deref()).collect();
    let masters = cluster.addresses();
    Ok(scheduler::start(scheduler::spec(cluster, &masters, name, &args))
        .await?
        .0)
}

fn print_header(monitored: &[Monitored]) {
    let names = monitored.iter().map(|process| format!(" | {:<17}", process.name));
    println!("{:15}{}", "", names.collect::<String>());
    let columns = format!(" | {:>6} {:>3} {:>6}", "memory", "fds", "disk");
    println!("{:>7} {:>7}{}", "seconds", "tasks", columns.repeat(monitored.len()));
}
