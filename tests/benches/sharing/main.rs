//! Benchmark of fair sharing: replays a job log, compares the result with simulated EASY backfilling and FCFS, and
//! measures how soon a new role gets its share, and what mixed demand costs the master of a large cluster.
//!
//! `cargo bench -p proffer-tests --bench sharing [-- --quick | --swf=FILE | --cluster | --only=replay|arrival|scale]`
//!
//! By default the master's core runs in virtual time. With `--cluster`, the log is replayed through `proffer job` on a
//! local cluster with default settings, and the tasks sleep. That needs root.
//!
//! | option | default | meaning |
//! |---|---|---|
//! | `--swf=FILE` | a generated log | a log in the Standard Workload Format |
//! | `--seed=N`, `--seeds=N` | 1; 6, or 1 with `--cluster` | the first seed of the generated logs, and their number |
//! | `--skip=N`, `--jobs=N` | 0, 400 | the stretch of the log |
//! | `--agents=N`, `--cpus=N` | 8, 16 | the agents, and the CPUs of each; `scale` has 1,000 agents, or 100 with `--quick` |
//! | `--roles=N` | 1, then 3 | the number of roles among which the users are divided |
//! | `--compression=N` | 1, or 2,400 with `--cluster` | the seconds of the log in one second of the replay |
//! | `--program=PATH` | this build | another `proffer` binary for the cluster |
//!
//! With several logs, each result is the mean of theirs.

mod cluster;

use std::num::{NonZeroU16, NonZeroU32, NonZeroUsize};
use std::time::Instant;

use anyhow::{Context as _, anyhow, ensure};
use proffer_test_sharing::arrival::{ARRIVALS, TASK_MS};
use proffer_test_sharing::metrics::Metrics;
use proffer_test_sharing::reference::Policy;
use proffer_test_sharing::replay::Replay;
use proffer_test_sharing::swf::{self, Record};
use proffer_test_sharing::{generator, large_cluster, scenario::Job};
use proffer_tests::bench;

const BENCH: &str = "sharing";

/// The schedules of one log.
struct Comparison {
    proffer: Metrics,
    easy: Metrics,
    fcfs: Metrics,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let is_real = bench::has_flag("--cluster");
    if bench::wants("replay") {
        let compression = match (is_real, bench::is_quick()) {
            (false, _) => 1,
            (true, false) => 2400,
            (true, true) => 24_000,
        };
        let size = |option| anyhow::Ok(bench::number::<NonZeroU16>(option)?.map(|size| u32::from(size.get())));
        let usual = Replay::default();
        let replay = Replay {
            agents: size("--agents=")?.unwrap_or(usual.agents),
            cpus: size("--cpus=")?.unwrap_or(usual.cpus),
            compression: bench::number("--compression=")?.map_or(compression, NonZeroU32::get),
            ..usual
        };
        let logs = logs(replay, is_real)?;
        let roles = bench::number::<NonZeroUsize>("--roles=")?;
        for roles in roles.map_or(vec![1, 3], |roles| vec![roles.get()]) {
            replay_all(Replay { roles, ..replay }, &logs, is_real).await?;
        }
    }
    if bench::wants("arrival") && !is_real {
        arrivals()?;
    }
    if bench::wants("scale") && !is_real {
        scale(bench::number("--agents=")?.unwrap_or(if bench::is_quick() { 100 } else { 1000 }))?;
    }
    Ok(())
}

fn logs(replay: Replay, is_real: bool) -> anyhow::Result<Vec<Vec<Record>>> {
    let usual = if bench::is_quick() && is_real { 20 } else { 400 };
    let jobs = bench::number("--jobs=")?.map_or(usual, NonZeroUsize::get);
    let skip: usize = bench::number("--skip=")?.unwrap_or(0);
    let logs = match bench::text("--swf=") {
        Some(path) => {
            let bytes = std::fs::read(&path).with_context(|| format!("failed to read {path}"))?;
            let records = swf::parse(&String::from_utf8_lossy(&bytes));
            vec![records.map_err(|problem| anyhow!("{path}: {problem}"))?]
        }
        None => {
            let usual = if is_real || bench::is_quick() { 1 } else { 6 };
            let count = bench::number("--seeds=")?.map_or(usual, NonZeroUsize::get);
            let seeds = (bench::number("--seed=")?.unwrap_or(1)..).take(count);
            Vec::from_iter(seeds.map(|seed| generator::generate(seed, skip + jobs, replay.capacity())))
        }
    };
    let stretch = |mut log: Vec<Record>| {
        let (all, capacity) = (log.len(), replay.capacity());
        log.retain(|record| record.cpus <= capacity);
        let fitting = log.len();
        ensure!(
            fitting > skip,
            "no job is left: {fitting} of {all} fit {capacity} CPUs, and --skip is {skip}"
        );
        if fitting < all {
            eprintln!(
                "{BENCH}: omitted {} of {all} jobs, which need more than {capacity} CPUs",
                all - fitting
            );
        }
        Ok(log.into_iter().skip(skip).take(jobs).collect())
    };
    logs.into_iter().map(stretch).collect()
}

async fn replay_all(replay: Replay, logs: &[Vec<Record>], is_real: bool) -> anyhow::Result<()> {
    let mut comparisons = Vec::new();
    for log in logs {
        let (began, planned) = (Instant::now(), replay.jobs(log));
        let (jobs, proffer): (Vec<Job>, _) = if is_real {
            cluster::replay(replay, &planned).await?
        } else {
            let metrics = replay.simulate(&planned).map_err(anyhow::Error::msg)?;
            (planned, metrics)
        };
        let days = (log[log.len() - 1].submit_seconds - log[0].submit_seconds) / 86_400.0;
        let seconds = began.elapsed().as_secs_f64();
        eprintln!("{BENCH}: {} jobs of {days:.1} days took {seconds:.1} s", jobs.len());
        comparisons.push(Comparison {
            proffer,
            easy: replay.reference(Policy::Easy, &jobs),
            fcfs: replay.reference(Policy::Fcfs, &jobs),
        });
    }
    let print = |name: &str, unit: &str, value: &dyn Fn(&Comparison) -> f64| {
        let mean = comparisons.iter().map(value).sum::<f64>() / comparisons.len() as f64;
        let name = format!("roles_{}_{name}", replay.roles);
        bench::print(BENCH, &name, mean, unit, comparisons.len());
    };
    print("utilisation", "1", &|all| all.proffer.utilisation);
    print("easy_utilisation", "1", &|all| all.easy.utilisation);
    print("fcfs_utilisation", "1", &|all| all.fcfs.utilisation);
    print("wait_mean_s", "s", &|all| all.proffer.wait_mean_ms / 1000.0);
    let ratios = |all: &Comparison| all.proffer.relative_to(&all.easy);
    print("utilisation_to_easy", "1", &|all| ratios(all).utilisation);
    print("wait_mean_to_easy", "1", &|all| ratios(all).wait_mean);
    print("wait_p95_to_easy", "1", &|all| ratios(all).wait_p95);
    print("widest_wait_max_to_easy", "1", &|all| ratios(all).widest_wait_max);
    Ok(())
}

fn arrivals() -> anyhow::Result<()> {
    let seeds = if bench::is_quick() { 1 } else { 3 };
    for arrival in ARRIVALS {
        let mut longest_ms = 0;
        for seed in 1..=seeds {
            let time = arrival.time_to_share_ms(seed).map_err(anyhow::Error::msg)?;
            let time = time.with_context(|| format!("{}, seed {seed}: the new role starves", arrival.name))?;
            longest_ms = longest_ms.max(time);
        }
        let (name, lengths) = (arrival.name, longest_ms as f64 / TASK_MS as f64);
        let name = format!("arrival_{name}_max_task_lengths");
        bench::print(BENCH, &name, lengths, "task lengths", seeds as usize);
    }
    Ok(())
}

fn scale(agents: u32) -> anyhow::Result<()> {
    let outcome = large_cluster::run(agents).map_err(anyhow::Error::msg)?;
    for (name, value, unit) in [
        ("utilisation", outcome.utilisation, "1"),
        ("least_share", outcome.least_share, "1"),
        ("master_cores", outcome.master_cores, "cores"),
        ("slowest_step_ms", outcome.slowest_step.as_secs_f64() * 1e3, "ms"),
    ] {
        bench::print(BENCH, &format!("scale_{agents}_{name}"), value, unit, 1);
    }
    Ok(())
}
