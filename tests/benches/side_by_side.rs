//! Benchmark of a web service and a streaming job, alone and beside another team's batch tasks that burn all other CPUs.
//!
//! `cargo bench -p proffer-tests --bench side-by-side [-- --quick | --rounds=N | --only=latency | --latency-sensitive]`
//!
//! A master, three schedulers and one agent with this machine's CPUs run as processes. Each round has a phase in the
//! otherwise empty cluster, and one in the full cluster. A phase measures the service's latency, and then the time from
//! `kill -9` of the instance and of the worker to their successors. A figure is the median of the rounds.
//!
//! `--only=latency` kills nothing. With `--latency-sensitive`, the batch job opts out of batch priority.
//! `cargo test --workspace --bench side-by-side` runs the debug build.

use std::fs::File;
use std::io::{BufRead, BufReader, BufWriter, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_skip::wait::Wait;
use proffer_streaming::scheduler::{JobPhase, JobStatus};
use proffer_tests::{Cluster, Teams, bench, cluster};
use proffer_units::random::SplitMix64;
use proffer_units::unix_time;
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use serde_json::json;

const BENCH: &str = "side-by-side";
const SERVICE: &str = "web";
const STREAM: &str = "totals";
const BATCH: &str = "burn";
/// All tasks have this size, so a waiting batch task fits wherever another task was killed.
const TASK_CPUS: f64 = 0.25;
const REQUEST_CPU_MICROSECONDS: u64 = 500;
const MEAN_PAUSE: Duration = Duration::from_millis(4);
/// The input of the streaming job. The client appends a line for each request.
const LOG: &str = "requests.log";
/// About 40 lines. A worker of the debug build that wakes up for each line uses its whole quota.
const LOG_BUFFER_BYTES: usize = 1024;
/// After this time, an instance or a worker restarts without backoff.
const PHASE: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_secs(30);
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(2);

struct SideBySide {
    teams: Teams,
    /// The control addresses of the schedulers.
    services: String,
    streaming: String,
    /// The number of batch tasks that fill the agent.
    batch_tasks: usize,
}

#[derive(serde::Deserialize)]
struct Endpoint {
    task_id: String,
    port: u16,
}

#[derive(Debug, Default)]
struct Phase {
    latency_p50_ms: f64,
    latency_p99_ms: f64,
    /// The CPU time of the batch tasks, relative to their allocation.
    batch_cpu_ratio: f64,
    instance_successor_ms: f64,
    worker_successor_ms: f64,
}

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let rounds: usize = bench::number("--rounds=")?.unwrap_or(if bench::is_quick() { 1 } else { 5 });
    ensure!(rounds > 0, "--rounds must be at least 1");
    let mut cluster = SideBySide::start().await?;
    let mut alone = Vec::new();
    let mut beside_batch = Vec::new();
    for round in 0..rounds {
        alone.push(cluster.measure(round).await.context("in the empty cluster")?);
        eprintln!("{BENCH}: alone: {:.2?}", alone[round]);
        cluster.start_batch().await?;
        beside_batch.push(cluster.measure(round).await.context("in the full cluster")?);
        eprintln!("{BENCH}: beside batch tasks: {:.2?}", beside_batch[round]);
        cluster.cancel_batch().await?;
    }
    let outputs = std::fs::read_dir(cluster.teams.data.join("totals"))?;
    ensure!(outputs.count() > 0, "the streaming job has written nothing");

    let compare = |figure: &str, value: fn(&Phase) -> f64| {
        let alone = median(&alone, value);
        let beside_batch = median(&beside_batch, value);
        bench::print(BENCH, &format!("{figure}_alone_ms"), alone, "ms", rounds);
        bench::print(BENCH, &format!("{figure}_beside_batch_ms"), beside_batch, "ms", rounds);
        bench::print(BENCH, &format!("{figure}_ratio"), beside_batch / alone, "1", rounds);
    };
    compare("latency_p50", |phase| phase.latency_p50_ms);
    compare("latency_p99", |phase| phase.latency_p99_ms);
    let batch_cpu = median(&beside_batch, |phase| phase.batch_cpu_ratio);
    bench::print(BENCH, "batch_cpu_to_allocation_ratio", batch_cpu, "1", rounds);
    if bench::wants("successors") {
        compare("instance_successor", |phase| phase.instance_successor_ms);
        compare("worker_successor", |phase| phase.worker_successor_ms);
    }
    cluster.teams.stop().await
}

impl SideBySide {
    async fn start() -> anyhow::Result<Self> {
        let cores = std::thread::available_parallelism()?.get();
        let builder = Cluster::builder(BENCH).cpus(cores as f64).mem(1024 * cores as u64);
        let mut teams = Teams::start(builder.default_offer_patience()).await?;
        let services = teams.start_services().await?;
        let streaming = teams.start_streaming().await?;
        teams.start_jobs().await?;

        let probe = cluster::built("proffer-probe")?;
        let service = json!({
            "id": SERVICE, "cpus": TASK_CPUS, "mem": 64, "ports": [{ "name": "http" }],
            "command": format!("exec {} serve $PORT_HTTP {REQUEST_CPU_MICROSECONDS}", probe.display()),
        });
        let file = teams.file("service.json", &service.to_string())?;
        teams.a.succeed(&["service", "run", &file]).await?;

        let log = teams.file(LOG, "")?;
        let data = teams.data.display();
        let sql = format!(
            "CREATE SOURCE requests (
               ts_ms BIGINT, at AS TO_TIMESTAMP_LTZ(ts_ms, 3), WATERMARK FOR at AS at - INTERVAL '1' SECOND
             ) WITH (connector = 'files', path = '{log}', format = 'json');
             CREATE SINK totals WITH (connector = 'files', path = '{data}/totals', format = 'json') AS
             SELECT window_start, COUNT(*) AS requests
             FROM TUMBLE(requests, at, INTERVAL '1' SECOND) GROUP BY window_start, window_end;"
        );
        let stream = json!({ "name": STREAM, "sql": sql, "workers": 1, "cpus": TASK_CPUS, "mem": 128 });
        let path = format!("/v1/jobs/{STREAM}");
        let (status, body) = teams.a.http("PUT", &streaming, &path, &stream.to_string()).await?;
        ensure!(status < 300, "PUT {path}: status {status}: {body}");
        Ok(Self {
            teams,
            services,
            streaming,
            batch_tasks: (cores as f64 / TASK_CPUS) as usize - 2,
        })
    }

    async fn start_batch(&mut self) -> anyhow::Result<()> {
        // `ulimit` bounds the loop without a time limit that the master could plan with.
        let job = json!({
            "name": BATCH, "array": format!("1-{}", self.batch_tasks + 1000), "cpus": TASK_CPUS, "mem": 16,
            "command": "ulimit -t 60; while :; do :; done", "latency_sensitive": bench::has_flag("--latency-sensitive"),
        });
        let file = self.teams.file("batch.json", &job.to_string())?;
        self.teams.b.succeed(&["job", "run", &file]).await?;
        self.wait_for_batch_tasks(self.batch_tasks).await
    }

    async fn cancel_batch(&mut self) -> anyhow::Result<()> {
        self.teams.b.succeed(&["job", "cancel", BATCH]).await?;
        self.wait_for_batch_tasks(0).await
    }

    async fn wait_for_batch_tasks(&mut self, count: usize) -> anyhow::Result<()> {
        let poll = async || Ok(self.pids(BATCH).await?.len() == count);
        WAIT.every_ms(100).until(&format!("{count} batch tasks"), poll).await
    }

    async fn measure(&mut self, round: usize) -> anyhow::Result<Phase> {
        let instance = self.serving_instance(None).await?;
        let attempt = self.running_attempt(0).await?;
        let batch_pids = self.pids(BATCH).await?;
        let batch_seconds =
            || -> anyhow::Result<f64> { batch_pids.iter().copied().map(bench::processor_seconds).sum() };

        let started = Instant::now();
        let seconds_before = batch_seconds()?;
        let port = instance.port;
        let log = File::options().append(true).open(self.teams.data.join(LOG))?;
        // The thread gets real-time priority, so it must not be one of the runtime's.
        let client = std::thread::spawn(move || sorted_latencies_ms(port, round as u64, log));
        let latencies = client.join().expect("the client does not panic")?;
        let allocated_seconds = self.batch_tasks as f64 * TASK_CPUS * started.elapsed().as_secs_f64();
        let mut phase = Phase {
            latency_p50_ms: bench::percentile(&latencies, 0.5),
            latency_p99_ms: bench::percentile(&latencies, 0.99),
            batch_cpu_ratio: (batch_seconds()? - seconds_before) / allocated_seconds,
            ..Phase::default()
        };

        if bench::wants("successors") {
            let killed = self.kill(SERVICE).await?;
            self.serving_instance(Some(&instance.task_id)).await?;
            phase.instance_successor_ms = milliseconds_since(killed);

            let killed = self.kill(STREAM).await?;
            self.running_attempt(attempt).await?;
            phase.worker_successor_ms = milliseconds_since(killed);
        }
        Ok(phase)
    }

    /// Waits until an instance other than the killed one answers a request.
    async fn serving_instance(&self, killed_task: Option<&str>) -> anyhow::Result<Endpoint> {
        let is_serving = |endpoint: &Endpoint| {
            Some(endpoint.task_id.as_str()) != killed_task
                && connect(endpoint.port).is_ok_and(|mut connection| request(&mut connection).is_ok())
        };
        let poll = async || {
            let endpoints: Vec<Endpoint> = self.get(&self.services, "/v1/endpoints").await?;
            Ok(endpoints.into_iter().find(is_serving))
        };
        WAIT.until("a new instance of the service", poll).await
    }

    /// Waits until a later attempt of the streaming job runs, and returns its number.
    async fn running_attempt(&self, after: u64) -> anyhow::Result<u64> {
        let poll = async || {
            let job: JobStatus = self.get(&self.streaming, &format!("/v1/jobs/{STREAM}")).await?;
            let number = job.attempt.map(|attempt| attempt.number);
            Ok(number.filter(|number| *number > after && job.phase == JobPhase::Running))
        };
        WAIT.until("a new worker of the streaming job", poll).await
    }

    async fn get<T: DeserializeOwned>(&self, control: &str, path: &str) -> anyhow::Result<T> {
        let (status, body) = self.teams.a.http("GET", control, path, "").await?;
        ensure!(status == 200, "GET {path}: status {status}: {body}");
        Ok(serde_json::from_str(&body)?)
    }

    /// Kills a workload's only task, and returns the time of the signal.
    async fn kill(&mut self, workload: &str) -> anyhow::Result<Instant> {
        let pid = self.pids(workload).await?.pop();
        let pid = pid.and_then(|pid| Pid::from_raw(pid.cast_signed()));
        let killed = Instant::now();
        kill_process(pid.with_context(|| format!("{workload} has no task"))?, Signal::KILL)?;
        Ok(killed)
    }

    async fn pids(&mut self, workload: &str) -> anyhow::Result<Vec<u32>> {
        let mut agent = self.teams.cluster.agent_client(0).await?;
        let containers = agent.get_containers().await?.containers.into_iter();
        let pids = containers.filter_map(|container| {
            let is_wanted = container.executor_id?.value.starts_with(workload);
            container.container_status?.executor_pid.filter(|_| is_wanted)
        });
        Ok(pids.collect())
    }
}

/// Sends requests with exponentially distributed pauses. With real-time priority, the calling thread never waits for a
/// CPU, like a client on another machine.
fn sorted_latencies_ms(port: u16, seed: u64, log: File) -> anyhow::Result<Vec<f64>> {
    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    let status = Command::new("chrt").args(["--fifo", "--pid", "1", &thread]).status();
    ensure!(
        status.context("cannot run chrt")?.success(),
        "failed to give the client real-time priority"
    );

    let mut connection = connect(port)?;
    let mut log = BufWriter::with_capacity(LOG_BUFFER_BYTES, log);
    let mut random = SplitMix64::new(seed);
    let mut latencies = Vec::new();
    let deadline = Instant::now() + if bench::is_quick() { PHASE / 4 } else { PHASE };
    while Instant::now() < deadline {
        let uniform = (random.next_u64() % 10_000 + 1) as f64 / 10_000.0;
        std::thread::sleep(MEAN_PAUSE.mul_f64(uniform.ln().abs()));
        let sent = Instant::now();
        request(&mut connection)?;
        latencies.push(milliseconds_since(sent));
        log.write_all(format!("{{\"ts_ms\":{}}}\n", unix_time::now().as_millis()).as_bytes())?;
    }
    latencies.sort_by(f64::total_cmp);
    Ok(latencies)
}

fn connect(port: u16) -> std::io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(BufReader::new(stream))
}

fn request(connection: &mut BufReader<TcpStream>) -> anyhow::Result<()> {
    connection.get_mut().write_all(b"GET / HTTP/1.1\r\nHost: web\r\n\r\n")?;
    let mut lines = connection.lines().map_while(Result::ok);
    ensure!(lines.any(|line| line.is_empty()), "the service did not respond");
    Ok(())
}

fn median(phases: &[Phase], value: fn(&Phase) -> f64) -> f64 {
    bench::median(&Vec::from_iter(phases.iter().map(value)))
}

fn milliseconds_since(start: Instant) -> f64 {
    start.elapsed().as_secs_f64() * 1e3
}
