//! Command line of the simulator: runs one seed with a trace, a range of seeds, or seeds without end.
//!
//! - `cargo run -p proffer-tests --bin proffer-harness -- sim --seed 17 --trace`
//! - `cargo run --release -p proffer-tests --bin proffer-harness -- sim --from 0 --seeds 100000`
//! - `cargo run --release -p proffer-tests --bin proffer-harness -- sim --forever`

use std::process::ExitCode;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use proffer_tests::sim::{Campaign, Options, Planted, run};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run this seed only.
    #[arg(long)]
    seed: Option<u64>,
    /// Print the trace to standard error. Needs --seed.
    #[arg(long)]
    trace: bool,
    /// The first seed of a campaign. With --forever, the default derives from the time of day.
    #[arg(long)]
    from: Option<u64>,
    /// Number of seeds in a campaign.
    #[arg(long, default_value_t = 1_000)]
    seeds: u64,
    /// Run until interrupted, and report progress periodically.
    #[arg(long)]
    forever: bool,
    /// Number of seeds that run in parallel.
    #[arg(long, default_value_t = 2)]
    threads: usize,
    /// Initial number of masters. By default the seed chooses 3 or 5.
    #[arg(long)]
    masters: Option<usize>,
    /// Number of agents.
    #[arg(long, default_value_t = Options::default().agents)]
    agents: usize,
    /// Number of model frameworks.
    #[arg(long, default_value_t = Options::default().frameworks)]
    frameworks: usize,
    /// Number of tasks that each framework must finish.
    #[arg(long, default_value_t = Options::default().tasks)]
    tasks: u64,
    /// Number of clients of the framework state store.
    #[arg(long, default_value_t = Options::default().state_clients)]
    state_clients: usize,
    /// Number of calls that each client must complete.
    #[arg(long, default_value_t = Options::default().state_calls)]
    state_calls: u64,
    /// Duration of the fault phase, in virtual milliseconds.
    #[arg(long, default_value_t = Options::default().faults_ms)]
    faults_ms: u64,
    /// Inject only one fault: the leader refuses one follower's connections.
    #[arg(long)]
    only_refused_link: bool,
    /// Inject a known bug, to see which checker detects it.
    #[arg(long, value_parser = planted)]
    planted: Option<Planted>,
}

fn planted(name: &str) -> Result<Planted, String> {
    let known: Vec<&str> = Planted::ALL.iter().map(|(name, _)| *name).collect();
    let found = Planted::ALL.iter().find(|(known, _)| *known == name);
    found
        .map(|(_, planted)| *planted)
        .ok_or_else(|| format!("there are {}", known.join(", ")))
}

pub(crate) fn main(args: &Args) -> ExitCode {
    let options = Options {
        masters: args.masters,
        agents: args.agents,
        frameworks: args.frameworks,
        tasks: args.tasks,
        state_clients: args.state_clients,
        state_calls: args.state_calls,
        faults_ms: args.faults_ms,
        only_refused_link: args.only_refused_link,
        planted: args.planted,
        print: args.trace,
        ..Options::default()
    };
    match args.seed {
        Some(seed) => one(seed, &options),
        None => many(args, &options),
    }
}

fn one(seed: u64, options: &Options) -> ExitCode {
    match run(seed, options) {
        Ok(report) => {
            eprintln!("{report}trace hash {:016x}, violations 0", report.trace_hash);
            ExitCode::SUCCESS
        }
        Err(failure) => {
            eprintln!("{failure}");
            ExitCode::FAILURE
        }
    }
}

fn many(args: &Args, options: &Options) -> ExitCode {
    let begun = Instant::now();
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let from = args
        .from
        .unwrap_or(if args.forever { since.as_secs() << 20 } else { 0 });
    let mut campaign = Campaign::default();
    let mut next = from;
    while args.forever || next < from + args.seeds {
        let count = if args.forever { 1_000 } else { args.seeds };
        let part = Campaign::run(next..next + count, options, args.threads, |failure| {
            eprintln!(
                "seed {}: {}: {}",
                failure.seed, failure.violation.checker, failure.violation.what
            );
        });
        campaign.add(&part);
        next += count;
        eprintln!(
            "{}violations {}, in {} s\n",
            campaign.report,
            campaign.violations,
            begun.elapsed().as_secs()
        );
    }
    ExitCode::from(u8::from(campaign.violations > 0))
}
