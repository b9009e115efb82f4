//! End-to-end tests with real workers. The test acts as the master and the agent.

use std::collections::{BTreeMap, HashMap};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use proffer_sdk::proto::secrets;
use proffer_sdk::proto::v1::scheduler::call;
use proffer_sdk::proto::v1::task_status::Reason;
use proffer_sdk::proto::v1::{TaskId, TaskInfo, TaskState};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_skip::wait::Wait;
use proffer_streaming::scheduler::{self, Change, Config, Handle, JobPhase, JobSpec, JobStatus, Outcome};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

const DEADLINE: Duration = Duration::from_secs(90);
/// The number of splits of the source.
const SPLITS: u64 = 4;

/// A single agent, whose host name is a unique loopback address.
struct Agent {
    master: FakeMaster,
    host: String,
    offers: u32,
    tasks: HashMap<String, Running>,
    /// Gang members that wait for other tasks to exit.
    waiting: Vec<TaskInfo>,
    /// If set, the next task gets SIGSTOP right after its launch.
    stops_next: bool,
}

struct Running {
    task_id: TaskId,
    port: u16,
    child: Child,
}

impl Agent {
    async fn start() -> Agent {
        static NEXT: AtomicU8 = AtomicU8::new(100);
        let (pid, number) = (std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        Agent {
            master: FakeMaster::start().await,
            host: format!("127.{}.{}.{number}", 1 + (pid >> 8) % 254, pid & 255),
            offers: 0,
            tasks: HashMap::new(),
            waiting: Vec::new(),
            stops_next: false,
        }
    }

    /// Offers the free ports.
    fn offer(&mut self) {
        self.offers += 1;
        let taken = self.tasks.values().map(|running| running.port).max();
        let first = taken.map_or(9_000, |taken| taken + 1);
        let id = format!("o{}", self.offers);
        self.master
            .offers(vec![testing::offer(&id, &self.host, 8.0, 8192.0, first..=first + 9)]);
    }

    /// Handles the framework's pending calls and reports task states.
    fn step(&mut self) {
        for kill in self.master.calls_so_far(call::Type::Kill) {
            if let Some(running) = self.tasks.get_mut(&kill.kill.unwrap().task_id.value) {
                running.child.kill().unwrap();
            }
        }
        let ended = self.tasks.values_mut().filter_map(|running| {
            let status = running.child.try_wait().unwrap()?;
            Some((running.task_id.clone(), status))
        });
        for (task_id, status) in ended.collect::<Vec<_>>() {
            self.tasks.remove(&task_id.value);
            match (status.code(), status.signal()) {
                (Some(0), _) => self.update(&task_id, TaskState::TaskFinished, ""),
                (Some(code), _) => self.update(&task_id, TaskState::TaskFailed, &format!("exited with code {code}")),
                (None, signal) => {
                    let message = format!("ended by signal {} (SIG)", signal.unwrap_or_default());
                    self.update(&task_id, TaskState::TaskFailed, &message);
                }
            }
        }
        for accept in self.master.calls_so_far(call::Type::Accept) {
            self.waiting.extend(accept.accept.unwrap().gang.unwrap().members);
        }
        // A gang starts completely or not at all.
        let is_free = |task: &TaskInfo| self.tasks.values().all(|running| running.port != port_of(task));
        if self.waiting.iter().all(is_free) {
            std::mem::take(&mut self.waiting)
                .into_iter()
                .for_each(|task| self.launch(task));
        }
        if !self.master.calls_so_far(call::Type::Revive).is_empty() {
            self.offer();
        }
    }

    fn launch(&mut self, task: TaskInfo) {
        let port = port_of(&task);
        let command = task.command.unwrap();
        let variables = command.environment.unwrap().variables;
        let child = Command::new(command.value.unwrap())
            .args(&command.arguments[1..])
            .envs(
                variables
                    .iter()
                    .map(|variable| (variable.name.as_str(), secrets::variable(variable).unwrap())),
            )
            .env("PROFFER_STREAM_LOG_LEVEL", "error")
            .stdin(Stdio::null())
            .spawn()
            .unwrap();
        if std::mem::take(&mut self.stops_next) {
            kill_process(Pid::from_child(&child), Signal::STOP).unwrap();
        }
        let task_id = task.task_id.clone();
        let running = Running { task_id, port, child };
        self.tasks.insert(task.task_id.value.clone(), running);
        self.update(&task.task_id, TaskState::TaskRunning, "");
    }

    fn update(&self, task_id: &TaskId, state: TaskState, message: &str) {
        let mut status = testing::status(task_id, &self.host, state);
        status.message = Some(message.to_owned());
        if state == TaskState::TaskFailed {
            status.set_reason(Reason::CommandExecutorFailed);
        }
        self.master.update(status);
    }

    fn signal_one(&self, signal: Signal) {
        let running = self.tasks.values().next().expect("a worker runs");
        kill_process(Pid::from_child(&running.child), signal).unwrap();
    }
}

fn port_of(task: &TaskInfo) -> u16 {
    let ports = task.resources.iter().find(|resource| resource.name == "ports").unwrap();
    ports.ranges.as_ref().unwrap().range[0].begin as u16
}

impl Drop for Agent {
    fn drop(&mut self) {
        for running in self.tasks.values_mut() {
            let _ = running.child.kill();
            let _ = running.child.wait();
        }
    }
}

/// A job that writes numbers to files, and its agent.
struct Scene {
    directory: tempfile::TempDir,
    agent: Agent,
    handle: Option<Handle>,
}

impl Scene {
    async fn start(more: &str) -> Scene {
        let agent = Agent::start().await;
        let directory = tempfile::tempdir().unwrap();
        let mut scene = Scene {
            directory,
            agent,
            handle: None,
        };
        scene.start_scheduler().await;
        let text = format!("{{name: numbers, epoch_ms: 100, sql: {:?}, {more}}}", scene.script("n"));
        let spec = JobSpec::from_yaml(&text).unwrap();
        scene.change(Change::Run(Box::new(spec))).await;
        scene
    }

    async fn start_scheduler(&mut self) {
        let config = Config {
            store: self.directory.path().join("store").display().to_string(),
            worker: vec![env!("CARGO_BIN_EXE_proffer-stream-worker").to_owned()],
            ..Config::new(self.agent.master.masters())
        };
        self.handle = Some(scheduler::run(config).await.unwrap());
    }

    fn script(&self, select: &str) -> String {
        let out = self.directory.path().join("out").display().to_string();
        format!(
            "CREATE SOURCE source (n BIGINT) WITH (connector = 'generator', kind = 'sequence', rate = 8000, splits = {SPLITS}); \
             CREATE SINK sink WITH (connector = 'files', path = '{out}', format = 'json'); \
             INSERT INTO sink SELECT {select} FROM source;"
        )
    }

    async fn change(&self, change: Change) {
        let remote = self.handle.as_ref().unwrap().remote();
        remote.change("numbers", change).await.unwrap().unwrap();
    }

    fn status(&self) -> Option<JobStatus> {
        let catalogue = self.handle.as_ref()?.remote().catalogue();
        catalogue.jobs.get("numbers").map(|job| JobStatus::clone(job))
    }

    async fn until(&mut self, what: &str, holds: impl Fn(&JobStatus) -> bool) -> JobStatus {
        let poll = async || {
            self.agent.step();
            let status = self.status();
            if let Some(status) = status.as_ref().filter(|status| holds(status)) {
                return Ok(Ok(status.clone()));
            }
            let failed = status
                .as_ref()
                .is_some_and(|status| matches!(status.outcome, Some(Outcome::Failed(_))));
            assert!(!failed, "the job failed before {what}: {status:#?}");
            Ok(Err(format!("{status:#?}")))
        };
        Wait::up_to(DEADLINE).every_ms(2).until(what, poll).await.unwrap()
    }

    /// Waits until a later attempt runs and has committed.
    async fn until_running_after(&mut self, attempt: u64) -> JobStatus {
        let is_later = |job: &JobStatus| job.attempt.as_ref().is_some_and(|one| one.number > attempt);
        let status = self
            .until("the job to run", |job| job.phase == JobPhase::Running && is_later(job))
            .await;
        let committed = status.committed;
        self.until("a snapshot", |job| job.committed > committed).await;
        status
    }

    /// Drains the job and verifies every number.
    async fn drain(mut self) {
        self.change(Change::Drain).await;
        let status = self.until("the end", |job| job.outcome.is_some()).await;
        assert_eq!(status.outcome, Some(Outcome::Finished));
        let mut splits: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
        for number in numbers(&self.directory.path().join("out")) {
            splits.entry(number % SPLITS).or_default().push(number / SPLITS);
        }
        assert_eq!(splits.len() as u64, SPLITS);
        for (split, mut rows) in splits {
            rows.sort_unstable();
            let wrong = rows.iter().enumerate().find(|(index, row)| *index as u64 != **row);
            assert_eq!(wrong, None, "of split {split} something is missing or double");
        }
    }
}

/// The numbers in all committed files, including duplicates.
fn numbers(directory: &Path) -> Vec<u64> {
    let mut numbers = Vec::new();
    for entry in std::fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if !path.file_name().unwrap().to_string_lossy().starts_with('.') {
            let text = std::fs::read_to_string(&path).unwrap();
            let rows = text.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
            numbers.extend(rows.map(|row| row["n"].as_u64().unwrap()));
        }
    }
    numbers
}

#[tokio::test]
async fn output_is_exactly_once_across_kills_and_rescaling() {
    // Restarts are counted, and a busy machine may take long to start workers of a debug build.
    let mut scene = Scene::start("workers: 2, silence_ms: 20000").await;
    scene.until_running_after(0).await;
    for attempt in 1..=2 {
        scene.agent.signal_one(Signal::KILL);
        let status = scene.until_running_after(attempt).await;
        assert_eq!(status.restarts, attempt);
        eprintln!("gap after kill -9: {:?} ms", status.last_gap_ms);
    }
    scene.change(Change::Rescale(3)).await;
    let status = scene.until_running_after(3).await;
    assert_eq!((status.workers(), status.restarts), (3, 2));
    eprintln!("gap of a rescale: {:?} ms", status.last_gap_ms);
    scene.change(Change::Rescale(1)).await;
    assert_eq!(scene.until_running_after(4).await.workers(), 1);
    scene.drain().await;
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn a_job_goes_on_without_its_scheduler_and_with_another_script() {
    let mut scene = Scene::start("workers: 2, silence_ms: 5000").await;
    let before = scene.until_running_after(0).await;
    drop(scene.handle.take());
    scene.start_scheduler().await;
    let after = scene
        .until("the job to be known", |job| job.phase == JobPhase::Running)
        .await;
    assert_eq!(after.attempt, before.attempt);
    let mut spec = after.versions.spec.clone();
    spec.sql = Some(scene.script("n, n * 2 AS twice"));
    scene.change(Change::Update(Box::new(spec))).await;
    scene.until_running_after(1).await;
    // A hung worker is detected.
    scene.agent.signal_one(Signal::STOP);
    let status = scene.until_running_after(2).await;
    assert_eq!(status.restarts, 1);
    scene.drain().await;
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn a_pause_of_the_scheduler_restarts_nothing_and_a_savepoint_still_goes_back() {
    let mut scene = Scene::start("silence_ms: 1000").await;
    let before = scene.until_running_after(0).await;
    scene.until("a report", |job| job.report.is_some()).await;
    // Block the runtime of the scheduler and the master for longer than the worker timeout.
    std::thread::sleep(Duration::from_millis(3_300));
    let committed = scene.status().unwrap().committed;
    let after = scene.until("snapshots", |job| job.committed > committed + 8).await;
    assert_eq!((&after.attempt, after.restarts), (&before.attempt, before.restarts));

    // The commit records in the store do not override the user's choice.
    scene.change(Change::Stop).await;
    let stopped = scene.until("the end", |job| job.outcome.is_some()).await;
    let savepoint = stopped.savepoints[0].epoch;
    scene.change(Change::Restart(None)).await;
    scene.until("snapshots", |job| job.committed > savepoint + 8).await;
    scene.change(Change::Restart(Some(savepoint))).await;
    scene.until("the savepoint", |job| job.committed == savepoint).await;
    let resumed = scene.until("a snapshot", |job| job.committed > savepoint).await;
    assert!(!resumed.last_failure.unwrap_or_default().contains("backup"));
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn a_worker_that_is_stopped_before_it_connects_is_replaced() {
    let mut scene = Scene::start("workers: 2, silence_ms: 1500").await;
    scene.agent.stops_next = true;
    let status = scene.until_running_after(1).await;
    let failure = status.last_failure.as_deref().unwrap_or_default();
    assert!(failure.contains("have not connected"), "{failure}");
    scene.drain().await;
}
