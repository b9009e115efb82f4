//! Benchmark of a master's launch throughput and offer latency, by number of agents.
//!
//! `cargo bench -p proffer-tests --no-default-features --bench cluster-scale [-- --quick | --agents=N] [--rate=N]
//! [--tasks=N] [--frameworks=N] [--seconds=N] [--spread-percent=N] [--agents-per-connection=N | --tls] [--old-agents]
//! [--program=PATH] [--overload [--factor=N] [--windows=N] [--window-seconds=N]]
//! [--pollers=N [--poll-seconds=N] [--polled=protobuf|page] [--rounds=N]] [--browsers=N [--rounds=N]]
//! [--finished=N [--rounds=N]]`
//!
//! `--program` names another `proffer` binary to run as the master. With `--tls`, each agent has its own certificate
//! and connection, like a real one. With `--old-agents`, agents resend updates on a timer, as those of commit 2a75d4a
//! do. [`overload`] describes `--overload`, and [`history`] describes `--finished`.
//!
//! One master runs as a process with default settings. This process simulates the agents over the real protocol, and
//! runs the schedulers on the SDK, with TLS and an ordinary token. At 1,000, 10,000 and 50,000 agents there are 100,000
//! tasks of 10 s each, so keeping up takes 10,000 launches per second. A launch counts only if its task runs and
//! finishes. The benchmark fails after its results if a task was dropped.
//!
//! Offer latency is the time from an agent's terminal update until a framework receives the freed resources in an
//! offer. The master and the load share the CPUs, so compare the master's CPU time per launch.
//!
//! Pollers request the whole cluster state, by default every 10 s, with GET_STATE or, with `--polled=page`, from
//! `/state`. Windows with and without pollers alternate, which shows their cost in throughput and offer latency. Before
//! that, 20 concurrent requests measure memory, and single requests measure response time. Browsers keep the overview
//! page open, and are compared in the same way. To measure the master's cost alone, choose a `--rate` that leaves some
//! CPU idle.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use measurement::Load;
use overload::Overload;
use pollers::{Endpoint, Polled, Pollers, Polling};
use proffer_tests::load::{Churn, ChurnOptions, Fleet, FleetOptions};
use proffer_tests::pages::Readers;
use proffer_tests::{Cluster, bench};

mod history;
mod measurement;
mod overload;
mod pollers;
mod queue_delay;

/// A fast allocator keeps the load generator's own cost low.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BENCH: &str = "cluster-scale";
const DEADLINE: Duration = Duration::from_secs(300);
/// The resources of one task.
const CPUS: f64 = 0.1;
const MEM_MIB: f64 = 32.0;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The number of concurrent readers in the memory measurement.
const READERS_AT_ONCE: usize = 20;
/// The number of single requests that are timed.
const ANSWERS_ALONE: usize = 7;
/// The pause between them.
const FORGOTTEN: Duration = Duration::from_secs(5);
/// The minimum launch rate while the cluster fills.
const FILL_RATE: usize = 5_000;

/// Parameters of a run.
struct Parameters {
    agents: usize,
    agents_per_connection: usize,
    tls: bool,
    frameworks: usize,
    /// The number of concurrent tasks.
    tasks: usize,
    /// The demand in launches per second. With `overload`, that of the first step.
    rate: usize,
    spread: f64,
    seconds: u64,
    /// The number of clients that poll the whole state.
    pollers: usize,
    poll_seconds: u64,
    polled: Endpoint,
    /// The number of open pages.
    browsers: usize,
    /// The number of finished tasks in the agents' histories.
    finished: usize,
    /// The number of alternations with and without readers.
    rounds: usize,
    overload: Option<Overload>,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let quick = bench::is_quick();
    let tls = bench::has_flag("--tls");
    let only = bench::number::<usize>("--agents=")?;
    let overload = Overload::from_arguments()?;
    let agents = match only {
        Some(agents) => vec![agents],
        None if quick => vec![500],
        None if overload.is_some() => vec![10_000],
        None => vec![1_000, 10_000, 50_000],
    };
    let (tasks, rate, seconds) = match (quick, overload) {
        (true, None) => (5_000, 2_500, 5),
        (true, Some(_)) => (5_000, 2_500, 2),
        (false, None) => (100_000, 10_000, 20),
        (false, Some(_)) => (100_000, 4_000, 10),
    };
    for agents in agents {
        let shape = Parameters {
            agents,
            agents_per_connection: bench::number("--agents-per-connection=")?.unwrap_or(if tls { 1 } else { 100 }),
            tls,
            frameworks: bench::number("--frameworks=")?.unwrap_or(10),
            tasks: bench::number("--tasks=")?.unwrap_or(tasks),
            rate: bench::number("--rate=")?.unwrap_or(rate),
            spread: bench::number::<u32>("--spread-percent=")?.map_or(0.5, |percent| f64::from(percent) / 100.0),
            seconds: bench::number("--seconds=")?.unwrap_or(seconds),
            pollers: bench::number("--pollers=")?.unwrap_or_default(),
            poll_seconds: bench::number("--poll-seconds=")?.unwrap_or(10),
            polled: match (bench::has_flag("--polled=protobuf"), bench::has_flag("--polled=page")) {
                (true, _) => Endpoint::Call("application/x-protobuf"),
                (_, true) => Endpoint::Page,
                _ => Endpoint::Call("application/json"),
            },
            browsers: bench::number("--browsers=")?.unwrap_or_default(),
            finished: bench::number("--finished=")?.unwrap_or_default(),
            rounds: bench::number("--rounds=")?.unwrap_or(3),
            overload,
        };
        shape.run().await?;
    }
    Ok(())
}

impl Parameters {
    async fn run(&self) -> anyhow::Result<()> {
        let mut cluster = Cluster::builder("bench-cluster-scale")
            .masters(1)
            .agents(0)
            .default_offer_patience()
            .program(bench::program())
            .start()
            .await?;
        let master = cluster.master().pid().context("the master runs")?;
        let shares = (self.tasks / self.agents).max(1);
        let idle_mib = bench::resident_mib(master)?;
        // A small cluster is filled soon enough.
        let is_slow = self.rate < FILL_RATE && self.tasks > FILL_RATE;
        let fill_rate = if is_slow { FILL_RATE } else { self.rate };
        let options = FleetOptions {
            agents_per_connection: self.agents_per_connection,
            authority: self.tls.then(|| cluster.authority()).transpose()?,
            cpus: shares as f64 * CPUS,
            mem_mib: shares as f64 * MEM_MIB,
            disk_mib: 0.0,
            remembers: false,
            finished_tasks: self.finished,
            resends: bench::has_flag("--old-agents"),
            // Agents register at the launch rate, so that the initial burst does not distort the result.
            coming: Duration::from_secs_f64(self.tasks as f64 / fill_rate as f64),
            ..FleetOptions::new(cluster.masters(), self.agents)
        };
        let capacity = (self.agents * shares) as u64;
        let mut churn = Churn::start(
            &ChurnOptions {
                masters: cluster.masters(),
                frameworks: self.frameworks,
                cpus: CPUS,
                mem_mib: MEM_MIB,
                life: Duration::from_secs_f64(capacity as f64 / self.rate as f64),
                spread: self.spread,
                old: if is_slow { capacity } else { 0 },
            },
            &options.freed,
        );
        // Agents are spread over all frameworks as they register.
        while churn.subscribed() < self.frameworks {
            churn.pass(POLL_INTERVAL).await?;
        }
        let began = Instant::now();
        let fleet = Fleet::start(&options)?;
        while churn.counts().launched < capacity {
            ensure!(began.elapsed() < DEADLINE, "{:?} after {DEADLINE:?}", churn.counts());
            churn.pass(POLL_INTERVAL).await?;
        }
        fleet.all_attached(DEADLINE).await?;
        let filled = began.elapsed().as_secs_f64();
        self.print("registered_and_filled_s", filled, "s", capacity as usize);
        let mut load = Load {
            name: self.name(),
            master,
            slots: capacity,
            churn,
            fleet,
        };
        match &self.overload {
            Some(overload) => {
                let step = Duration::from_secs(self.seconds);
                overload.run(&mut cluster, &mut load, self.rate as f64, step).await?;
            }
            None => self.measure(&mut cluster, &mut load, idle_mib).await?,
        }
        load.churn.stop();
        tokio::select! {
            drained = load.fleet.all_acknowledged(DEADLINE) => drained?,
            ended = load.churn.pass(DEADLINE * 2) => ended?,
        }
        cluster.stop().await?;
        let dropped = load.churn.counts().dropped;
        ensure!(dropped == 0, "{dropped} tasks were dropped");
        Ok(())
    }

    /// Measures at a constant demand.
    async fn measure(&self, cluster: &mut Cluster, load: &mut Load, idle_mib: f64) -> anyhow::Result<()> {
        // Wait until the tasks of the initial burst have finished.
        load.churn.pass(Duration::from_secs(self.seconds / 2)).await?;
        let mut interval = load.measure(Duration::from_secs(self.seconds)).await?;
        interval.print(&self.name())?;
        let full_mib = bench::resident_mib(load.master)?;
        self.print("master_resident_mib", full_mib - idle_mib, "MiB", 1);
        if self.pollers > 0 {
            self.poll(load, cluster.addresses()).await?;
        }
        if self.finished > 0 {
            history::measure(self, cluster, load).await?;
        }
        if self.browsers > 0 {
            self.browse(load, &cluster.addresses()).await?;
        }
        Ok(())
    }

    /// Alternates windows with and without pollers, and prints their response times and cost.
    async fn poll(&self, load: &mut Load, address: String) -> anyhow::Result<()> {
        let master = load.master;
        let polling = Polling {
            address,
            pollers: self.pollers,
            every: Duration::from_secs(self.poll_seconds),
            asked: self.polled,
        };
        let before_mib = bench::resident_mib(master)?;
        bench::reset_peak_resident(master)?;
        let answers = pollers::at_once(&polling, READERS_AT_ONCE).await?;
        let extra_mib = bench::peak_resident_mib(master)? - before_mib;
        self.print_polled("at_once", &answers)?;
        self.print("at_once_extra_mib", extra_mib, "MiB", answers.len());
        load.churn.pass(FORGOTTEN).await?;
        let mut answers = Vec::new();
        for _ in 0..ANSWERS_ALONE {
            answers.extend(pollers::at_once(&polling, 1).await?);
        }
        self.print_polled("one_reader", &answers)?;
        let (mut alone, mut polled) = (Window::default(), Window::default());
        let mut answers = Vec::new();
        for _ in 0..self.rounds {
            alone.pass(self, load).await?;
            let pollers = Pollers::start(&polling);
            polled.pass(self, load).await?;
            answers.extend(pollers.stop()?);
        }
        self.print_polled("polled", &answers)?;
        let extra_mib = bench::peak_resident_mib(master)? - before_mib;
        self.print("polled_extra_mib", extra_mib, "MiB", answers.len());
        self.compare("polled", &mut alone, &mut polled);
        Ok(())
    }

    /// Alternates windows with and without open overview pages, and prints their cost.
    async fn browse(&self, load: &mut Load, address: &str) -> anyhow::Result<()> {
        let (mut alone, mut watched) = (Window::default(), Window::default());
        for _ in 0..self.rounds {
            alone.pass(self, load).await?;
            let readers = Readers::open(address, "/ui/", self.browsers).await?;
            watched.pass(self, load).await?;
            drop(readers);
        }
        self.compare("watched", &mut alone, &mut watched);
        Ok(())
    }

    /// Prints the cost of readers in throughput, CPU time and offer latency.
    fn compare(&self, name: &str, alone: &mut Window, read: &mut Window) {
        let rate = |window: &Window| window.launches / window.seconds;
        let lost = 1.0 - rate(read) / rate(alone);
        for (name, window) in [("alone", alone), (name, read)] {
            self.print(&format!("launches_per_s_{name}"), rate(window), "1/s", self.rounds);
            let processors = window.master_seconds / window.seconds;
            self.print(&format!("master_processors_{name}"), processors, "1", self.rounds);
            let figure = format!("freed_to_offered_{name}_{}", self.name());
            bench::print_percentiles(BENCH, &figure, "ms", &mut window.offered_ms);
        }
        self.print("launches_lost_percent", lost * 100.0, "%", self.rounds);
    }

    fn print_polled(&self, name: &str, answers: &[Polled]) -> anyhow::Result<()> {
        let longest = answers
            .iter()
            .map(|answer| answer.bytes)
            .max()
            .context("nothing was answered")?;
        let length = longest as f64 / f64::from(1 << 20);
        self.print(&format!("{name}_length_mib"), length, "MiB", answers.len());
        let mut times: Vec<f64> = answers.iter().map(|answer| answer.ms).collect();
        bench::print_percentiles(BENCH, &format!("{}_{name}", self.name()), "ms", &mut times);
        Ok(())
    }

    fn name(&self) -> String {
        format!("{}_agents", self.agents)
    }

    fn print(&self, figure: &str, value: f64, unit: &str, samples: usize) {
        bench::print(BENCH, &format!("{}_{figure}", self.name()), value, unit, samples);
    }
}

/// Totals over all windows of one kind.
#[derive(Default)]
struct Window {
    seconds: f64,
    launches: f64,
    master_seconds: f64,
    offered_ms: Vec<f64>,
}

impl Window {
    async fn pass(&mut self, shape: &Parameters, load: &mut Load) -> anyhow::Result<()> {
        // Long enough for every poller to send a request.
        let seconds = shape.seconds.max(shape.poll_seconds);
        let interval = load.measure(Duration::from_secs(seconds)).await?;
        self.seconds += interval.seconds;
        self.launches += interval.launches;
        self.master_seconds += interval.master_seconds;
        self.offered_ms.extend(interval.offered_ms);
        Ok(())
    }
}
