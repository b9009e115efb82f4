//! Benchmark of a streaming job under load: row latency, snapshot time of large state, and the cost of encryption.
//!
//! `cargo bench -p proffer-tests --bench streaming-load [-- --quick | --only=latency|state|encryption]`
//!
//! Masters, an agent, a scheduler and the job's two workers run as processes. The workers run this program.
//!
//! - `latency`: 100,000 rows per second pass through a keyed stateful operator, with a snapshot every second. It
//!   measures source-to-sink latency of the rows that cross between the processes.
//! - `state`: 10 million keys of 100 bytes each, of which some thousands change per second.
//! - `encryption`: half of all rows cross between the processes at full speed. It measures the slowdown when the
//!   workers appear to be on different hosts, and so use TLS.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_stream_engine::key::mix;
use proffer_stream_engine::typed::{Destination, Job, Origin, Record};
use proffer_streaming::scheduler::JobStatus;
use proffer_tests::streams::Streams;
use proffer_tests::{Cluster, bench};
use serde_json::json;

const BENCH: &str = "streaming-load";
const WORKERS: usize = 2;
const LATENCY: &str = "--latency=";
const STATE: &str = "--state=";
const EXCHANGE: &str = "--exchange=";

/// Rows per second.
const RATE: u64 = 100_000;
const KEYS: i64 = 10_000;
/// The number of latency samples per worker.
const SAMPLES: usize = 500_000;
/// The number of initial rows that are ignored, because connections and caches are cold.
const WARM_UP: usize = 100_000;

/// The number of keys in the state.
const REMEMBERED: u64 = 10_000_000;
const BYTES: usize = 100;
const CHANGES: u64 = 20_000;
/// The memory of a worker that holds this state.
const WORKER_MIB: u64 = 6_000;
/// The number of snapshots measured after all keys are loaded.
const SNAPSHOTS: usize = 20;

/// The number of rows per round of the encryption measurement.
const EXCHANGED: u64 = 40_000_000;
const ROUNDS: usize = 3;
/// The advertised addresses of the agent. From 127.0.0.1, the second looks like another host.
const HOSTS: [&str; 2] = ["127.0.0.1", "127.0.0.9"];

fn main() -> ExitCode {
    let argument = |name: &str| std::env::args().find_map(|argument| argument.strip_prefix(name).map(str::to_owned));
    if let Some(out) = argument(LATENCY) {
        return proffer_streaming::main(latency(out.into()));
    }
    if let Some(keys) = argument(STATE) {
        return proffer_streaming::main(state(keys.parse().unwrap_or(REMEMBERED)));
    }
    if let Some(rows) = argument(EXCHANGE) {
        return proffer_streaming::main(exchange(rows.parse().unwrap_or(EXCHANGED)));
    }
    let runtime = tokio::runtime::Runtime::new().expect("a runtime starts");
    match runtime.block_on(measure()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("{BENCH}: {error:#}");
            ExitCode::FAILURE
        }
    }
}

#[derive(Debug, Record)]
struct Number {
    number: i64,
}

#[derive(Debug, Record)]
struct Sent {
    key: i64,
    by: i64,
    at_ns: i64,
}

fn now_ns() -> i64 {
    bench::monotonic_nanos().cast_signed()
}

fn numbers(rate: Option<u64>, rows: Option<u64>) -> Origin<Number> {
    let mut origin = Origin::connector("generator")
        .with("kind", "sequence")
        .with("splits", WORKERS);
    if let Some(rate) = rate {
        origin = origin.with("rate", rate);
    }
    match rows {
        Some(rows) => origin.with("rows", rows),
        None => origin,
    }
}

/// A job that writes row latencies, in nanoseconds, to one file per process under `out`.
fn latency(out: PathBuf) -> Job {
    Job::new("latency", move |flow| {
        // Both workers may have the same pid, each in its own namespace.
        let here = mix(now_ns().cast_unsigned()).cast_signed();
        let (mut seen, mut late) = (0, Vec::with_capacity(SAMPLES));
        let file = out.join(here.to_string());
        flow.source("numbers", numbers(Some(RATE), None))
            .map(move |row| Sent {
                key: mix(row.number.cast_unsigned()).cast_signed() % KEYS,
                by: here,
                at_ns: now_ns(),
            })
            .key_by(|sent| sent.key)
            .scan(|rows: &mut u64, sent| {
                *rows += 1;
                Some(Sent { ..*sent })
            })
            .sink(
                "latency",
                Destination::each(move |sent: &Sent| {
                    if sent.by != here && late.len() < SAMPLES {
                        seen += 1;
                        if seen > WARM_UP {
                            late.push(now_ns() - sent.at_ns);
                        }
                        if late.len() == SAMPLES {
                            write(&file, &late)?;
                        }
                    }
                    Ok(())
                }),
            );
    })
}

fn write(file: &Path, samples: &[i64]) -> std::io::Result<()> {
    let new = file.with_extension("new");
    let mut writer = std::io::BufWriter::new(std::fs::File::create(&new)?);
    for sample in samples {
        writeln!(writer, "{sample}")?;
    }
    writer.flush()?;
    std::fs::rename(&new, file)
}

/// A job that stores state for all keys, and then keeps changing a few.
fn state(keys: u64) -> Job {
    Job::new("state", move |flow| {
        let all = flow.source("all", numbers(None, Some(keys)));
        let some = flow
            .source("some", numbers(Some(CHANGES), None))
            .map(move |row| Number {
                number: (mix(row.number.cast_unsigned()) % keys).cast_signed(),
            });
        all.union(some)
            .key_by(|row| row.number)
            .scan(|text: &mut String, row| {
                *text = format!("{:0BYTES$}", row.number);
                None::<Number>
            })
            .named("remembered")
            .sink("nowhere", Destination::connector("blackhole"));
    })
}

/// A job that shuffles each row by its key.
fn exchange(rows: u64) -> Job {
    Job::new("exchange", move |flow| {
        flow.source("numbers", numbers(None, Some(rows)))
            .map(|row| Sent {
                key: mix(row.number.cast_unsigned()).cast_signed() % KEYS,
                by: row.number,
                at_ns: row.number,
            })
            .key_by(|sent| sent.key)
            .scan(|last: &mut i64, sent| {
                *last = sent.at_ns;
                None::<Number>
            })
            .sink("nowhere", Destination::connector("blackhole"));
    })
}

async fn measure() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let directory = tempfile::tempdir_in("/var/tmp")?;
    if bench::wants("encryption") {
        measure_encryption(directory.path()).await?;
    }
    if !bench::wants("latency") && !bench::wants("state") {
        return Ok(());
    }
    let writable = format!("--writable={}", directory.path().display());
    let cluster = Cluster::builder(BENCH)
        .agent_arg(writable)
        .mem(WORKERS as u64 * (WORKER_MIB + 100))
        .start()
        .await?;
    let streams = Streams::start(cluster, 1, 1, &directory.path().join("store")).await?;
    if bench::wants("latency") {
        let out = directory.path().join("latency");
        std::fs::create_dir(&out)?;
        measure_latency(&streams, &out).await?;
    }
    if bench::wants("state") {
        measure_state(&streams).await?;
    }
    streams.end().stop().await
}

async fn begin(streams: &Streams, name: &str, argument: String, mem: u64) -> anyhow::Result<()> {
    let program = std::env::current_exe()?;
    let spec = json!({
        "name": name, "program": [program, argument], "workers": WORKERS, "cpus": 1.0, "mem": mem, "epoch_ms": 1_000,
    });
    streams
        .ask("PUT", &format!("/v1/jobs/{name}?new=true"), &spec.to_string())
        .await?;
    streams.running_after(name, 0).await?;
    Ok(())
}

async fn end(streams: &Streams, name: &str) -> anyhow::Result<()> {
    streams.ask("DELETE", &format!("/v1/jobs/{name}"), "").await?;
    Ok(())
}

async fn measure_latency(streams: &Streams, out: &Path) -> anyhow::Result<()> {
    begin(streams, "latency", format!("{LATENCY}{}", out.display()), 256).await?;
    let files = || -> anyhow::Result<Vec<PathBuf>> {
        let files = std::fs::read_dir(out)?.map(|entry| Ok(entry?.path()));
        let files = files.collect::<anyhow::Result<Vec<_>>>()?;
        Ok(files.into_iter().filter(|file| file.extension().is_none()).collect())
    };
    while files()?.len() < WORKERS {
        let job = streams.job("latency").await?;
        ensure!(job.restarts == 0 && job.outcome.is_none(), "{job:#?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
    end(streams, "latency").await?;
    let mut samples = Vec::with_capacity(WORKERS * SAMPLES);
    for file in files()? {
        for line in std::fs::read_to_string(file)?.lines() {
            samples.push(line.parse::<f64>()? / 1e6);
        }
    }
    bench::print_percentiles(BENCH, "latency_at_100000_rows_a_second", "ms", &mut samples);
    Ok(())
}

async fn measure_state(streams: &Streams) -> anyhow::Result<()> {
    let keys = if bench::is_quick() {
        REMEMBERED / 100
    } else {
        REMEMBERED
    };
    begin(streams, "state", format!("{STATE}{keys}"), WORKER_MIB).await?;
    let all = |job: &JobStatus| {
        let mut vertices = job.report.iter().flat_map(|report| &report.vertices);
        vertices.any(|vertex| vertex.name == "all" && vertex.rows_in == keys)
    };
    let newest = |job: &JobStatus| job.report.as_ref().and_then(|report| report.snapshot);
    let job = streams.until("state", "all keys to be read", all).await?;
    // Skip the snapshots that still contain the initial load.
    let (mut epoch, mut took, mut new, mut bytes) = (job.committed + 3, Vec::new(), Vec::new(), 0.0);
    while took.len() < SNAPSHOTS {
        let later = |job: &JobStatus| newest(job).is_some_and(|snapshot| snapshot.epoch > epoch);
        let job = streams.until("state", "a snapshot", later).await?;
        let snapshot = newest(&job).context("it has one")?;
        epoch = snapshot.epoch;
        took.push(snapshot.took_ms as f64);
        new.push(snapshot.new_bytes as f64 / 1e6);
        bytes = snapshot.bytes as f64 / 1e6;
    }
    bench::print(BENCH, "snapshot_of_all_state_mb", bytes, "MB", took.len());
    bench::print_percentiles(BENCH, "snapshot_new_state", "mb", &mut new);
    bench::print_percentiles(BENCH, "snapshot_took", "ms", &mut took);
    end(streams, "state").await
}

async fn measure_encryption(directory: &Path) -> anyhow::Result<()> {
    let rows = if bench::is_quick() { EXCHANGED / 20 } else { EXCHANGED };
    let mut seconds = [const { Vec::new() }; HOSTS.len()];
    for round in 0..ROUNDS {
        for (host, seconds) in HOSTS.iter().zip(&mut seconds) {
            let cluster = Cluster::builder(BENCH).agent_arg(format!("--hostname={host}"));
            let cluster = cluster.agent_arg(format!("--writable={}", directory.display()));
            let store = directory.join(format!("{host}-{round}"));
            let streams = Streams::start(cluster.start().await?, 1, 1, &store).await?;
            begin(&streams, "exchange", format!("{EXCHANGE}{rows}"), 256).await?;
            let begun = Instant::now();
            let has_ended = |job: &JobStatus| job.outcome.is_some();
            streams.until("exchange", "its end", has_ended).await?;
            seconds.push(begun.elapsed().as_secs_f64());
            streams.end().stop().await?;
        }
    }
    let [plain, encrypted] = seconds.map(|mut seconds| {
        seconds.sort_by(f64::total_cmp);
        bench::percentile(&seconds, 0.5)
    });
    bench::print(BENCH, "exchange", plain, "s", ROUNDS);
    bench::print(BENCH, "exchange_encrypted_ratio", encrypted / plain, "x", ROUNDS);
    Ok(())
}
