//! Benchmark of services: scaling from 0 to 1,000 real instances on one machine, replacing a killed instance, and
//! the cost of one more service.
//!
//! `cargo bench -p proffer-tests --bench services-scale [-- --quick | --only=scale | --only=replace | --only=create | --instances=N | --sidecars=N | --kills=N]`
//!
//! Masters, agents and the scheduler run as processes. Scaling is timed from the accepted request until the scheduler
//! reports all instances as running. Replacement is timed from the SIGKILL until the scheduler reports a new instance
//! on the other agent. Both include the latency of the control API.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_tests::http::ask;
use proffer_tests::{Cluster, DEADLINE, bench, scheduler};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

const BENCH: &str = "services-scale";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    bench::print_machine(BENCH);
    let quick = bench::is_quick();
    if bench::wants("scale") {
        let instances = bench::number("--instances=")?.unwrap_or(if quick { 100 } else { 1_000 });
        let sidecars = bench::number("--sidecars=")?.unwrap_or(0);
        scale(instances, sidecars, if quick { 1 } else { 5 }).await?;
    }
    if bench::wants("replace") {
        replace(bench::number("--kills=")?.unwrap_or(if quick { 10 } else { 100 })).await?;
    }
    if bench::wants("create") {
        create(if quick { 60 } else { 300 }).await?;
    }
    Ok(())
}

/// Measures the scheduler's CPU time for one `service run --wait`: the mean of the 20 around the 30th service, and of
/// the 20 around the `last`.
async fn create(last: usize) -> anyhow::Result<()> {
    let mut bench = Bench::start(1, 1).await?;
    let masters = bench.cluster.addresses();
    let token = bench
        .cluster
        .masters()
        .credential()?
        .map(|credential| credential.token());
    let user = proffer_tests::Caller::new("user", &masters, token.as_deref())?;
    let scheduler = bench.services.pid().context("it runs")?;
    let file = bench.cluster.local().directory().join("service.json");
    let spec = |number: usize| {
        let spec = json!({
            "id": format!("s{number}"), "argv": ["/bin/sleep", "1000000"], "cpus": 0.01, "mem": 32,
            "kill_grace_seconds": 1, "update": {"min_ready_seconds": 0},
        });
        spec.to_string()
    };
    let run = async |number: usize| {
        std::fs::write(&file, spec(number))?;
        user.succeed(&["service", "run", &file.to_string_lossy(), "--wait"])
            .await
    };

    let mut count = 0;
    let mut costs = Vec::new();
    for middle in [30, last] {
        for number in count..middle - 11 {
            bench
                .ask("PUT", &format!("/v1/services/s{number}"), &spec(number))
                .await?;
        }
        run(middle - 11).await?;
        count = middle + 10;

        eprintln!("{BENCH}: measuring around service {middle}, in process {scheduler}");
        let before = bench::processor_seconds(scheduler)?;
        for number in middle - 10..count {
            run(number).await?;
        }
        let cost = (bench::processor_seconds(scheduler)? - before) * 1_000.0 / 20.0;
        bench::print(BENCH, &format!("create_service_{middle}_cpu_ms"), cost, "ms", 20);
        costs.push(cost);
    }
    bench::print(BENCH, "create_service_cpu_ratio", costs[1] / costs[0], "x", 20);
    for number in 0..count {
        bench.request("DELETE", &format!("/v1/services/s{number}"), "").await?;
    }
    bench.stop().await
}

/// Measures scaling up from zero.
async fn scale(instances: usize, sidecars: usize, rounds: usize) -> anyhow::Result<()> {
    let mut bench = Bench::start(3, 1).await?;
    bench.put(0, sidecars).await?;
    let mut spans = Vec::new();
    for round in 0..rounds {
        let before = bench.processor_seconds()?;
        bench.scale(instances).await?;
        let begun = Instant::now();
        bench.settled(instances).await?;
        let span = begun.elapsed().as_secs_f64();
        let used = bench.processor_seconds()?.into_iter().zip(before);
        let used: Vec<String> = used
            .map(|((name, after), (_, before))| format!("{name} {:.2} s", after - before))
            .collect();
        eprintln!(
            "{BENCH}: round {round}: {instances} instances after {span:.2} s; processor time of {}",
            used.join(", ")
        );
        spans.push(span);
        bench.scale(0).await?;
        bench.settled(0).await?;
    }
    spans.sort_by(f64::total_cmp);
    let beside = if sidecars == 0 {
        String::new()
    } else {
        format!("_with_{sidecars}")
    };
    let figure = |name: &str| format!("scale_0_to_{instances}{beside}_{name}_s");
    bench::print(BENCH, &figure("best"), spans[0], "s", rounds);
    bench::print(BENCH, &figure("median"), bench::percentile(&spans, 0.5), "s", rounds);
    bench.stop().await
}

/// Measures the replacement of killed instances.
async fn replace(kills: usize) -> anyhow::Result<()> {
    let mut bench = Bench::start(3, 2).await?;
    bench.put(1, 0).await?;
    bench.settled(1).await?;
    let (mut spans, mut moved) = (Vec::new(), 0);
    let mut known = bench.instance(0, "").await?;
    for _ in 0..kills {
        bench.burden(&known.agent).await?;
        let pid = bench.pid(&known.task).await?;
        let begun = Instant::now();
        kill_process(pid, Signal::KILL)?;
        let next = bench.instance(known.index, &known.task).await?;
        spans.push(begun.elapsed().as_secs_f64() * 1_000.0);
        moved += usize::from(next.agent != known.agent);
        known = next;
    }
    eprintln!("{BENCH}: {moved} of {kills} went to the other agent");
    bench::print_percentiles(BENCH, "kill_to_running", "ms", &mut spans);
    bench.stop().await
}

struct Bench {
    cluster: Cluster,
    services: LocalProcess,
    control: String,
    masters: usize,
    agents: usize,
}

/// A running instance, and the watch index at which it was reported.
struct Running {
    task: String,
    agent: String,
    index: u64,
}

impl Bench {
    async fn start(masters: usize, agents: usize) -> anyhow::Result<Self> {
        let builder = Cluster::builder(BENCH).masters(masters).agents(agents);
        let mut cluster = builder.cpus(64.0).mem(128_000).start().await?;
        let addresses = cluster.masters().to_string();
        let (services, control) =
            scheduler::start(scheduler::spec(&mut cluster, &addresses, "services", &["services"])).await?;
        Ok(Self {
            cluster,
            services,
            control,
            masters,
            agents,
        })
    }

    /// Creates a service of a tiny command without restart backoff.
    async fn put(&self, instances: usize, sidecars: usize) -> anyhow::Result<()> {
        let sidecar = |number| json!({"name": format!("beside-{number}"), "argv": ["/bin/sleep", "1000000"], "cpus": 0.01, "mem": 32});
        let spec = json!({
            "sidecars": (0..sidecars).map(sidecar).collect::<Vec<_>>(),
            "id": "web", "argv": ["/bin/sleep", "1000000"], "cpus": 0.01, "mem": 32, "instances": instances,
            "kill_grace_seconds": 1, "backoff": {"initial_ms": 0, "max_ms": 0, "reset_after_seconds": 0},
            "update": {"min_ready_seconds": 0},
        });
        self.ask("PUT", "/v1/services/web", &spec.to_string()).await.map(drop)
    }

    /// Loads an agent, so that the scheduler prefers the other one.
    async fn burden(&self, agent: &str) -> anyhow::Result<()> {
        let spec = json!({
            "id": "ballast", "argv": ["/bin/sleep", "1000000"], "cpus": 1, "mem": 32, "kill_grace_seconds": 1,
            "constraints": [["@agent", "CLUSTER", agent]], "update": {"min_ready_seconds": 0},
        });
        self.ask("PUT", "/v1/services/ballast", &spec.to_string()).await?;
        let begun = Instant::now();
        loop {
            let service = self.ask("GET", "/v1/services/ballast", "").await?;
            let instances = service["instances"].as_array().cloned().unwrap_or_default();
            if instances.len() == 1 && instances[0]["agent_id"] == agent && instances[0]["ready"] == true {
                return Ok(());
            }
            ensure!(begun.elapsed() < TIMEOUT, "no ballast on {agent}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn scale(&self, instances: usize) -> anyhow::Result<()> {
        let body = json!({ "instances": instances }).to_string();
        self.ask("POST", "/v1/services/web/scale", &body).await.map(drop)
    }

    async fn ask(&self, method: &str, path: &str, body: &str) -> anyhow::Result<Value> {
        let (status, answer) = self.request(method, path, body).await?;
        ensure!(matches!(status, 200 | 201), "{method} {path}: {status} {answer}");
        Ok(answer)
    }

    async fn request(&self, method: &str, path: &str, body: &str) -> anyhow::Result<(u16, Value)> {
        ask(&self.cluster.addresses(), &self.control, method, path, body).await
    }

    /// Waits until exactly this many instances run.
    async fn settled(&self, instances: usize) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let service = self.ask("GET", "/v1/services/web", "").await?;
            let known = service["instances"].as_array().map_or(0, Vec::len);
            if service["running"] == instances && known == instances {
                return Ok(());
            }
            ensure!(begun.elapsed() < TIMEOUT, "{} of {instances} run", service["running"]);
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Watches from `index` until the instance runs as a task other than `other`.
    async fn instance(&self, mut index: u64, other: &str) -> anyhow::Result<Running> {
        let begun = Instant::now();
        loop {
            let path = format!("/v1/discovery?service=web&index={index}&wait=30");
            let told = self.ask("GET", &path, "").await?;
            index = told["index"].as_u64().context("it has a number")?;
            let instance = &told["services"]["web"]["instances"][0];
            let text = |field: &str| instance[field].as_str().unwrap_or_default().to_owned();
            let task = text("task_id");
            if !task.is_empty() && task != other {
                let agent = text("agent_id");
                return Ok(Running { task, agent, index });
            }
            ensure!(begun.elapsed() < TIMEOUT, "no other instance than {other}");
        }
    }

    /// The pid of a task.
    async fn pid(&mut self, task: &str) -> anyhow::Result<Pid> {
        for agent in 0..self.agents {
            let answer = self.cluster.agent_client(agent).await?.get_containers().await?;
            let mut containers = answer.containers.into_iter();
            let found = containers.find(|one| one.executor_id.as_ref().is_some_and(|id| id.value == task));
            let pid = found
                .and_then(|one| one.container_status)
                .and_then(|status| status.executor_pid);
            if let Some(pid) = pid.and_then(|pid| Pid::from_raw(pid.cast_signed())) {
                return Ok(pid);
            }
        }
        anyhow::bail!("{task} has no process")
    }

    /// The CPU time of each process so far, in seconds.
    fn processor_seconds(&mut self) -> anyhow::Result<Vec<(String, f64)>> {
        let mut pids = vec![("scheduler".to_owned(), self.services.pid())];
        for agent in 0..self.agents {
            pids.push((format!("agent {agent}"), self.cluster.agent(agent).pid()));
        }
        for master in 0..self.masters {
            pids.push((format!("master {master}"), self.cluster.local().master_at(master).pid()));
        }
        let used = pids.into_iter().map(|(name, pid)| {
            let seconds = bench::processor_seconds(pid.context("it runs")?)?;
            anyhow::Ok((name, seconds))
        });
        used.collect()
    }

    async fn stop(mut self) -> anyhow::Result<()> {
        for id in ["web", "ballast"] {
            self.request("DELETE", &format!("/v1/services/{id}"), "").await?;
        }
        let begun = Instant::now();
        while !self
            .ask("GET", "/v1/services", "")
            .await?
            .as_object()
            .is_none_or(serde_json::Map::is_empty)
        {
            ensure!(begun.elapsed() < TIMEOUT, "the service does not end");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        self.services.signal(Signal::TERM);
        self.services
            .wait(DEADLINE)
            .await
            .context("the scheduler does not end")?;
        self.cluster.stop().await
    }
}
