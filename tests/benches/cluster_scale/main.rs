//! How many launches a second a master sustains, how long a freed share of an agent waits until it is offered, and how both grow
//! with the number of agents.
//!
//! `cargo bench -p proffer-tests --bench cluster-scale [-- --quick | --agents=N] [--rate=N] [--tasks=N] [--frameworks=N] [--seconds=N]
//! [--spread-percent=N] [--agents-per-connection=N | --tls] [--program=PATH] [--pollers=N [--poll-seconds=N] [--polled=protobuf|page] [--rounds=N]]
//! [--browsers=N [--rounds=N]]`,
//! where the path is that of another build of `proffer-under-test`, to compare masters in turn. With `--tls` each agent has a
//! certificate and a connection of its own, as real ones have.
//!
//! One master is a process, with a durable registry. The agents are simulated by this process over the real protocol; the
//! frameworks are in this process too and speak the real scheduler API. Every agent is full of tasks that end after a while: at
//! 1,000, 10,000 and 50,000 agents there are 100,000 tasks of 10 s, so that 10,000 have to be launched every second if the master
//! and its load keep up. Each launch is a task that runs and finishes, and both updates are acknowledged.
//!
//! The offer latency is the span from when an agent says that a task's share is free to when a framework has the OFFERS event
//! that holds the share. Master and load share the processors, so the processor time that the master takes for a launch is
//! the figure to compare.
//!
//! Pollers ask for the state of the whole cluster, each every 10 s if nothing else is said. They come and go in turn, so that it is
//! seen what they cost: in launches, and in the time that a freed share waits. Before them twenty ask at once,
//! which tells how much memory that takes, and then one alone. `--polled=page` asks for `/state`, and not by GET_STATE. Browsers have the overview of the web
//! pages open, and are compared in the same way. A `--rate` that leaves some of the processors free tells what readers cost the master.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use pollers::{Asked, Polled, Pollers, Polling};
use proffer_tests::load::{Churn, ChurnOptions, Counts, Fleet, FleetOptions};
use proffer_tests::pages::Readers;
use proffer_tests::{Cluster, bench};

mod pollers;

/// What a load of many small messages spends on memory is not what is measured.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const BENCH: &str = "cluster-scale";
const DEADLINE: Duration = Duration::from_secs(300);
/// What one task asks for.
const CPUS: f64 = 0.1;
const MEM_MIB: f64 = 32.0;
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// So many readers ask at once when their memory is measured.
const READERS_AT_ONCE: usize = 20;
/// So often one reader asks alone: too seldom for the master to keep an answer for the next.
const ANSWERS_ALONE: usize = 7;
/// After so long the master has forgotten what was asked.
const FORGOTTEN: Duration = Duration::from_secs(5);
/// Where fewer launches a second are asked for, the cluster is still filled so fast.
const FILL_RATE: usize = 5_000;

/// What is run.
struct Shape {
    agents: usize,
    agents_per_connection: usize,
    tls: bool,
    frameworks: usize,
    /// All that can run at a time.
    tasks: usize,
    /// Launches a second, if master and load keep up.
    rate: usize,
    spread: f64,
    seconds: u64,
    /// How many clients poll the whole state, every how many seconds, and as what.
    pollers: usize,
    poll_seconds: u64,
    polled: Asked,
    /// How many open pages there are.
    browsers: usize,
    /// So often they come and go.
    rounds: usize,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let quick = bench::is_quick();
    let tls = bench::has_flag("--tls");
    let only = bench::number::<usize>("--agents=")?;
    let agents = match only {
        Some(agents) => vec![agents],
        None if quick => vec![500],
        None => vec![1_000, 10_000, 50_000],
    };
    let (tasks, rate, seconds) = if quick {
        (5_000, 2_500, 5)
    } else {
        (100_000, 10_000, 20)
    };
    for agents in agents {
        let shape = Shape {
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
                (true, _) => Asked::Call("application/x-protobuf"),
                (_, true) => Asked::Page,
                _ => Asked::Call("application/json"),
            },
            browsers: bench::number("--browsers=")?.unwrap_or_default(),
            rounds: bench::number("--rounds=")?.unwrap_or(3),
        };
        shape.run().await?;
    }
    Ok(())
}

/// What was used up to some moment.
struct Mark {
    at: Instant,
    counts: Counts,
    master_seconds: f64,
    load_seconds: f64,
}

impl Shape {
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
            // No faster than launches are to go on, or the rush is what is measured.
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
        // The agents are divided among all frameworks as they come.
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
        // Until those tasks have ended that were launched in the rush.
        churn.pass(Duration::from_secs(self.seconds / 2)).await?;
        let before = mark(master, &churn)?;
        drop(churn.take_offered_ms());
        churn.pass(Duration::from_secs(self.seconds)).await?;
        let after = mark(master, &churn)?;
        let mut offered_ms = churn.take_offered_ms();
        let full_mib = bench::resident_mib(master)?;
        self.print_rates(&before, &after);
        ensure!(!offered_ms.is_empty(), "nothing was offered");
        let figure = format!("freed_to_offered_{}", self.name());
        bench::print_percentiles(BENCH, &figure, "ms", &mut offered_ms);
        self.print("master_resident_mib", full_mib - idle_mib, "MiB", 1);
        if self.pollers > 0 {
            let address = cluster.local().master_addresses()[0].clone();
            self.poll(master, address, &mut churn).await?;
        }
        if self.browsers > 0 {
            self.browse(master, &mut churn, cluster.local().master_address())
                .await?;
        }
        churn.stop();
        let drained = fleet.all_acknowledged(DEADLINE);
        tokio::select! {
            drained = drained => drained?,
            ended = churn.pass(DEADLINE) => ended?,
        }
        cluster.stop().await
    }

    /// Lets pollers come and go, and prints what they get and what they cost.
    async fn poll(&self, master: u32, address: String, churn: &mut Churn) -> anyhow::Result<()> {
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
        churn.pass(FORGOTTEN).await?;
        let mut answers = Vec::new();
        for _ in 0..ANSWERS_ALONE {
            answers.extend(pollers::at_once(&polling, 1).await?);
        }
        self.print_polled("one_reader", &answers)?;
        let (mut alone, mut polled) = (Window::default(), Window::default());
        let mut answers = Vec::new();
        for _ in 0..self.rounds {
            alone.pass(self, master, churn).await?;
            let pollers = Pollers::start(&polling);
            polled.pass(self, master, churn).await?;
            answers.extend(pollers.stop()?);
        }
        self.print_polled("polled", &answers)?;
        let extra_mib = bench::peak_resident_mib(master)? - before_mib;
        self.print("polled_extra_mib", extra_mib, "MiB", answers.len());
        self.compare("polled", &mut alone, &mut polled);
        Ok(())
    }

    /// Lets people open the overview and close it again, and prints what that costs.
    async fn browse(&self, master: u32, churn: &mut Churn, address: &str) -> anyhow::Result<()> {
        let (mut alone, mut watched) = (Window::default(), Window::default());
        for _ in 0..self.rounds {
            alone.pass(self, master, churn).await?;
            let readers = Readers::open(address, "/ui/", self.browsers).await?;
            watched.pass(self, master, churn).await?;
            drop(readers);
        }
        self.compare("watched", &mut alone, &mut watched);
        Ok(())
    }

    /// Prints what readers cost: in launches, in processor time, and in the time that a freed share waits.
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

    fn print_rates(&self, before: &Mark, after: &Mark) {
        let seconds = (after.at - before.at).as_secs_f64();
        let since = |count: fn(&Counts) -> u64| (count(&after.counts) - count(&before.counts)) as f64;
        let launches = since(|counts| counts.launched);
        let samples = launches as usize;
        self.print("launches_per_s", launches / seconds, "1/s", samples);
        let updates = since(|counts| counts.acknowledged) / seconds;
        self.print("updates_acknowledged_per_s", updates, "1/s", samples);
        let heard = since(|counts| counts.updates) / seconds;
        self.print("updates_heard_per_s", heard, "1/s", samples);
        let per_accept = launches / since(|counts| counts.accepts).max(1.0);
        self.print("launches_per_accept", per_accept, "1", samples);
        let master = after.master_seconds - before.master_seconds;
        let load = after.load_seconds - before.load_seconds;
        self.print("master_processors", master / seconds, "1", samples);
        self.print("load_processors", load / seconds, "1", samples);
        self.print("master_us_per_launch", master * 1e6 / launches, "us", samples);
        self.print("load_us_per_launch", load * 1e6 / launches, "us", samples);
    }

    fn name(&self) -> String {
        format!("{}_agents", self.agents)
    }

    fn print(&self, figure: &str, value: f64, unit: &str, samples: usize) {
        bench::print(BENCH, &format!("{}_{figure}", self.name()), value, unit, samples);
    }
}

/// What happened in all windows of one kind.
#[derive(Default)]
struct Window {
    seconds: f64,
    launches: f64,
    master_seconds: f64,
    offered_ms: Vec<f64>,
}

impl Window {
    async fn pass(&mut self, shape: &Shape, master: u32, churn: &mut Churn) -> anyhow::Result<()> {
        drop(churn.take_offered_ms());
        let before = mark(master, churn)?;
        // Long enough that each poller has had its turn.
        let seconds = shape.seconds.max(shape.poll_seconds);
        churn.pass(Duration::from_secs(seconds)).await?;
        let after = mark(master, churn)?;
        self.seconds += (after.at - before.at).as_secs_f64();
        self.launches += (after.counts.launched - before.counts.launched) as f64;
        self.master_seconds += after.master_seconds - before.master_seconds;
        self.offered_ms.extend(churn.take_offered_ms());
        Ok(())
    }
}

fn mark(master: u32, churn: &Churn) -> anyhow::Result<Mark> {
    Ok(Mark {
        at: Instant::now(),
        counts: churn.counts(),
        master_seconds: bench::processor_seconds(master)?,
        load_seconds: bench::processor_seconds(std::process::id())?,
    })
}
