//! `proffer demo`: runs a cluster under load, injects failures, and verifies that no request is lost.
//!
//! The demo starts three masters. It deploys a web service, and a second service from an image that it builds. A SQL
//! streaming job follows the web service's access logs. Another role's batch job takes all remaining CPUs. Under load,
//! the demo kills the leading master, an instance and a worker, and tries to bind forbidden ports. Then it compares the
//! counts. Without root it skips the image and the ports.

mod batch;
mod burst;
mod cluster;
mod failover;
mod http;
mod image;
mod job;
mod summary;
mod update_tracker;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use proffer_examples::load::{self, Load};
use proffer_sdk::operator::OperatorClient;
use proffer_services::catalogue::State;
use proffer_streaming::scheduler::Outcome;
use proffer_units::unix_time;
use tokio::signal::unix::{SignalKind, signal};

use crate::commands::FormatOrJsonArgs;
use crate::exit::Failure;
use crate::preflight;
use cluster::DemoCluster;
use job::Job;
use summary::{DemoStep, Summary};

/// Name of the web service under load.
const SERVICE: &str = "web";
/// Timeout of each step.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
/// How often progress is shown.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct DemoArgs {
    /// Number of HTTP requests to send to the service.
    #[arg(long, default_value_t = 20_000, value_parser = clap::value_parser!(u64).range(100..=10_000_000))]
    pub(crate) requests: u64,
    #[command(flatten)]
    format: FormatOrJsonArgs,
    /// Directory for the files of the cluster; they are kept. By default a temporary one.
    #[arg(long, value_name = "PATH")]
    pub(crate) dir: Option<PathBuf>,
    /// Keep the cluster and its service running at the end, until Ctrl-C.
    #[arg(long)]
    pub(crate) keep: bool,
}

/// Runs the demo.
///
/// # Errors
/// The machine lacks a requirement, a step failed, or the counts do not match.
pub(crate) async fn run(args: &DemoArgs) -> Result<(), Failure> {
    preflight::check_unless_rootless()?;
    // From here on, Ctrl-C causes an orderly shutdown.
    let mut interrupts = signal(SignalKind::interrupt())?;
    let mut demo = DemoCluster::start(args.dir.clone()).await?;
    let ui_url = demo.ui_url().await?;
    announce(format!("watch it in a browser: {ui_url}"));
    let result = tokio::select! {
        result = run_scenario(&mut demo, args) => result,
        _ = interrupts.recv() => Err(Failure::failed("interrupted".to_owned())),
    };
    if args.keep && result.is_ok() {
        announce(format!(
            "the cluster and its service keep running: {ui_url}; Ctrl-C stops them"
        ));
        interrupts.recv().await;
    }
    announce("stopping everything");
    let left_behind = demo.tear_down(args.dir.is_none()).await?;
    let mut summary = result?;
    summary.left_behind = left_behind;
    summary.print(args.format.get())?;
    match summary.failed_checks() {
        failed if failed.is_empty() => Ok(()),
        failed => Err(Failure::failed(format!(
            "the demo's checks failed: {}",
            failed.join("; ")
        ))),
    }
}

async fn run_scenario(demo: &mut DemoCluster, args: &DemoArgs) -> Result<Summary, Failure> {
    let mut launch_us = burst::run(demo.masters(), BURST_TASKS).await?;
    announce(format!(
        "{BURST_TASKS} short tasks: each ran, launched within {} µs (p50)",
        summary::percentile(&mut launch_us, 0.5)
    ));
    let addresses = demo.deploy_web().await?;
    let image_service = demo.deploy_image().await?;
    let job = demo.start_job().await?;
    let batch_job = demo.start_batch_job().await?;
    let started = Instant::now();
    let prefix = format!("demo-{}", std::process::id());
    let mut config = load::Config::requests(args.requests, &prefix);
    // At least ten seconds of traffic, so that there are several windows and the failures happen under load.
    config.rate = Some((args.requests as f64 / 10.0).min(5_000.0));
    let load = Load::start(config, addresses);

    progress_until(&load, &job, args.requests / 4).await?;
    let failover_report = failover::kill_leader(demo, &load).await?;
    progress_until(&load, &job, args.requests / 2).await?;
    let killed = kill_instance(demo).await?;
    progress_until(&load, &job, args.requests * 5 / 8).await?;
    let worker_gap_ms = kill_worker(demo, &job).await?;
    progress_until(&load, &job, args.requests * 3 / 4).await?;
    let replacement_ms = wait_for_replacement(demo, &killed).await?;
    let denied = match demo.is_rootless {
        true => Binds::default(),
        false => try_forbidden_ports(demo).await?,
    };
    progress_until(&load, &job, args.requests).await?;
    let report = load.finish().await;
    let elapsed = started.elapsed();
    let batch_tasks = batch_job.cancel().await?;

    announce("the load has finished; draining the streaming job");
    let ended = job.drain().await?;
    let counted = job.counted()?;
    let ids = demo.logged_ids()?;
    let comparison = report.compare(ids.iter().map(String::as_str));
    let catalogue = demo.catalogue();
    launch_us.extend(&catalogue.counts.launch_us);
    Ok(Summary {
        requests_answered: report.answered,
        requests_sent: report.answered + comparison.ambiguous_logged,
        requests_ambiguous: report.ambiguous.len() as u64,
        requests_logged: ids.len() as u64,
        requests_counted: counted.requests,
        logs_agree: comparison.equal(),
        image_bytes: image_service.image_bytes,
        image_ready_ms: image_service.ready_ms,
        image_service_answers: image_service.is_healthy,
        late: counted.late,
        malformed: ended.rejected,
        windows: counted.windows,
        job_outcome: format!("{:?}", ended.outcome),
        job_drained: ended.outcome == Some(Outcome::Finished),
        job_restarts: ended.restarts,
        worker_gap_ms,
        batch_tasks_running: batch_tasks.running,
        batch_tasks_waiting: batch_tasks.waiting,
        batch_tasks_failed: batch_tasks.failed,
        masters: cluster::MASTERS as u64,
        leader_gap_ms: failover_report.api_gap_ms,
        gap_requests_answered: failover_report.requests_answered,
        gap_requests_failed: failover_report.requests_failed,
        gap_tasks_lost: failover_report.tasks_lost,
        gap_updates_lost: failover_report.updates_lost,
        master_back_ms: failover_report.rejoin_ms,
        tasks_launched: (BURST_TASKS + failover::TRACKED_TASKS) as u64
            + catalogue.counts.launched
            + ended.launched
            + batch_tasks.running,
        launch_p50_ms: summary::percentile(&mut launch_us, 0.50) as f64 / 1e3,
        launch_p99_ms: summary::percentile(&mut launch_us, 0.99) as f64 / 1e3,
        restarts: catalogue.counts.restarts,
        replacement_ms,
        denied_binds: denied.denied,
        tried_binds: denied.tried,
        request_p50_ms: report.latency_us(0.50) as f64 / 1e3,
        request_p99_ms: report.latency_us(0.99) as f64 / 1e3,
        requests_per_second: report.answered as f64 / elapsed.as_secs_f64(),
        left_behind: Vec::new(),
        skipped: match demo.is_rootless {
            true => vec![DemoStep::Image, DemoStep::Ports],
            false => Vec::new(),
        },
    })
}

/// Number of short tasks that measure launch latency.
const BURST_TASKS: usize = 50;

/// Prints progress until `answered` requests have completed.
async fn progress_until(load: &Load, job: &Job, answered: u64) -> Result<(), Failure> {
    let mut last_printed = Instant::now();
    let (mut last, mut last_change) = (0, Instant::now());
    loop {
        let progress = load.progress();
        if progress.answered >= answered {
            return Ok(());
        }
        if progress.answered != last {
            (last, last_change) = (progress.answered, Instant::now());
        } else if last_change.elapsed() > STEP_TIMEOUT {
            return Err(Failure::failed(format!(
                "the demo's service answered no request for {STEP_TIMEOUT:?}"
            )));
        }
        if last_printed.elapsed() >= PROGRESS_INTERVAL {
            let (read, window_rows) = job.progress();
            announce(format!(
                "{} requests answered, {read} read by the stream, {window_rows} rows of windows",
                progress.answered
            ));
            last_printed = Instant::now();
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

struct KilledInstance {
    task_id: String,
    index: u32,
    at: Instant,
}

/// Kills the process of an instance, as a crash would.
async fn kill_instance(demo: &mut DemoCluster) -> Result<KilledInstance, Failure> {
    let endpoint = demo
        .web_endpoints()
        .into_iter()
        .next()
        .ok_or_else(|| Failure::failed("no instance of the service is running"))?;
    let (task_id, index) = (endpoint.task_id, endpoint.index);
    kill_task(demo, &format!("instance {index}"), &task_id).await?;
    Ok(KilledInstance {
        task_id,
        index,
        at: Instant::now(),
    })
}

/// Kills a worker process of the streaming job, and returns the downtime in milliseconds.
async fn kill_worker(demo: &mut DemoCluster, job: &Job) -> Result<u64, Failure> {
    let (attempt, task_id) = job.worker()?;
    kill_task(demo, "a worker of the job", &task_id).await?;
    let gap_ms = job.wait_for_restart(attempt).await?;
    announce(format!("the job resumed from its last snapshot after {gap_ms} ms"));
    Ok(gap_ms)
}

/// Kills the process of a task.
async fn kill_task(demo: &mut DemoCluster, what: &str, task_id: &str) -> Result<(), Failure> {
    let mut operator = OperatorClient::new(demo.masters());
    for address in demo.cluster.agent_addresses() {
        let mut agent = operator.agent(address).await.context("connect to an agent")?;
        let containers = agent.get_containers().await.context("list containers")?.containers;
        let container = containers
            .iter()
            .find(|item| item.executor_id.as_ref().is_some_and(|id| id.value == task_id));
        let pid = container
            .and_then(|item| item.container_status.as_ref())
            .and_then(|status| status.executor_pid);
        if let Some(pid) = pid.and_then(|pid| rustix::process::Pid::from_raw(pid.cast_signed())) {
            let number = pid.as_raw_nonzero();
            announce(format!("kill -9 of {what} (task {task_id}, process {number})"));
            return rustix::process::kill_process(pid, rustix::process::Signal::KILL).context("kill the process");
        }
    }
    Err(Failure::failed(format!("no agent has a container of task {task_id}")))
}

/// Waits until the killed instance is replaced, and returns the milliseconds that it took, including backoff.
async fn wait_for_replacement(demo: &DemoCluster, killed: &KilledInstance) -> Result<f64, Failure> {
    let replacement = demo.remote().wait_for(|catalogue| {
        let web = catalogue.services.get(SERVICE);
        let instances = web.into_iter().flat_map(|service| &service.instances);
        instances
            .filter(|instance| instance.index == killed.index && instance.state == State::Running)
            .any(|instance| instance.task_id.as_deref() != Some(&killed.task_id))
    });
    let catalogue = with_timeout("the instance to be replaced", replacement)
        .await?
        .context("wait for the service")?;
    let web = catalogue.services.get(SERVICE);
    let instance = web.and_then(|web| web.instances.iter().find(|instance| instance.index == killed.index));
    let since = instance.and_then(|instance| instance.running_since_ms);
    let elapsed = match since {
        Some(since) => (since as f64 - unix_ms(killed.at)).max(0.0),
        None => killed.at.elapsed().as_secs_f64() * 1e3,
    };
    let task = instance
        .and_then(|instance| instance.task_id.as_deref())
        .unwrap_or_default();
    announce(format!(
        "instance {} was replaced by task {task} after {elapsed:.0} ms",
        killed.index
    ));
    Ok(elapsed)
}

/// Converts an instant to Unix time in milliseconds.
fn unix_ms(instant: Instant) -> f64 {
    (unix_time::now().as_secs_f64() - instant.elapsed().as_secs_f64()) * 1e3
}

/// Binds that were tried and denied.
#[derive(Default)]
struct Binds {
    tried: u64,
    denied: u64,
}

/// Makes every instance try to bind ports that were not allocated to it.
async fn try_forbidden_ports(demo: &DemoCluster) -> Result<Binds, Failure> {
    let endpoints = demo.web_endpoints();
    let mut binds = Binds::default();
    for endpoint in &endpoints {
        for port in [80, 5050, endpoint.port ^ 1] {
            let address = format!("{}:{}", endpoint.host, endpoint.port);
            let response = http::get_json(&address, &format!("/bind?port={port}")).await?;
            binds.tried += 1;
            let errno = response["errno"].as_str().unwrap_or("none");
            binds.denied += u64::from(errno == "EPERM");
            if binds.tried == 1 {
                announce(format!(
                    "instance {} may bind only port {}; binding {port} fails with {errno}",
                    endpoint.index, endpoint.port
                ));
            }
        }
    }
    announce(format!(
        "{} of {} binds outside the allocated ports were denied by the kernel",
        binds.denied, binds.tried
    ));
    Ok(binds)
}

async fn with_timeout<T>(what: &str, future: impl Future<Output = T>) -> Result<T, Failure> {
    tokio::time::timeout(STEP_TIMEOUT, future)
        .await
        .map_err(|_| Failure::failed(format!("timed out after {STEP_TIMEOUT:?} waiting for {what}")))
}

/// Prefixes an error with the action that failed.
trait ErrorContext<T> {
    fn context(self, what: &str) -> Result<T, Failure>;
}

impl<T, E: std::fmt::Display> ErrorContext<T> for Result<T, E> {
    fn context(self, what: &str) -> Result<T, Failure> {
        self.map_err(|error| failed(what, error))
    }
}

fn failed(what: &str, error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("cannot {what}: {error}"))
}

/// Prints progress on standard error; only the summary goes to standard output.
fn announce(text: impl std::fmt::Display) {
    eprintln!("demo: {text}");
}
