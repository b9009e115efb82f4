//! The scheduler against a scripted master, without real workers. The test responds for worker 0 and writes its commit
//! entries.

mod demand;
mod updates;
mod verdicts;
mod warnings;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::State as Shared;
use axum::http::StatusCode;
use axum::routing::{get, post};
use axum::{Json, Router};
use proffer_sdk::State;
use proffer_sdk::program;
use proffer_sdk::proto::v1::scheduler::call;
use proffer_sdk::proto::v1::task_status::Reason;
use proffer_sdk::proto::v1::{Offer, TaskInfo, TaskState};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_streaming::assignment::{
    ASSIGNMENT_VARIABLE, Assignment, CommitEntry, Ended, Program, Savepoint, VertexTotals, snapshot_key,
};
use proffer_streaming::report::{Phase, Status, Stop, StopRequest, WorkerError, worker_error_key};
use proffer_streaming::scheduler::{
    self, Change, ChangeError, Config, Handle, JobPhase, JobSpec, JobStatus, Outcome, Remote,
};

const HOST: &str = "127.0.0.1";
const TIMEOUT: Duration = Duration::from_secs(20);

/// A fake worker 0 for all attempts.
#[derive(Clone, Default)]
struct Worker {
    /// The attempt that it reports as running.
    attempt: Arc<Mutex<u64>>,
    committed: Arc<Mutex<u64>>,
    stops: Arc<Mutex<Vec<Stop>>>,
    /// Further fields of its status.
    diagnostics: Arc<Mutex<serde_json::Map<String, serde_json::Value>>>,
}

impl Worker {
    /// Listens, and returns its port.
    async fn start(&self) -> u16 {
        let listener = tokio::net::TcpListener::bind((HOST, 0)).await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let status = async |Shared(worker): Shared<Worker>| match *worker.attempt.lock().unwrap() {
            0 => Err(StatusCode::SERVICE_UNAVAILABLE),
            attempt => {
                let mut fields = worker.diagnostics.lock().unwrap().clone();
                let status = serde_json::json!(Status {
                    committed: *worker.committed.lock().unwrap(),
                    ..running(attempt)
                });
                fields.extend(status.as_object().unwrap().clone());
                Ok(Json(fields))
            }
        };
        let stop = async |Shared(worker): Shared<Worker>, Json(request): Json<StopRequest>| {
            worker.stops.lock().unwrap().push(request.mode);
            StatusCode::ACCEPTED
        };
        let router = Router::new()
            .route("/v1/status", get(status))
            .route("/v1/stop", post(stop))
            .with_state(self.clone());
        tokio::spawn(async move { axum::serve(listener, router).await });
        port
    }

    fn runs(&self, attempt: u64) {
        *self.attempt.lock().unwrap() = attempt;
    }
}

/// A port that drops connection attempts, like a partitioned host.
struct SilentPort {
    port: u16,
    _listener: tokio::net::TcpListener,
    _waiting: Vec<tokio::net::TcpStream>,
}

impl SilentPort {
    /// Linux drops connection attempts when the accept queue is full.
    async fn open() -> SilentPort {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let listener = socket.listen(0).unwrap();
        let address = listener.local_addr().unwrap();
        let mut waiting = Vec::new();
        let connect = || tokio::time::timeout(Duration::from_millis(200), tokio::net::TcpStream::connect(address));
        while let Ok(stream) = connect().await {
            waiting.push(stream.unwrap());
        }
        SilentPort {
            port: address.port(),
            _listener: listener,
            _waiting: waiting,
        }
    }
}

fn running(attempt: u64) -> Status {
    Status {
        job: "clicks".to_owned(),
        attempt,
        index: 0,
        phase: Phase::Running,
        workers: 2,
        alive: 2,
        epoch: 1,
        committed: 0,
        committed_age_ms: 0,
        snapshot: None,
        savepoints: Vec::new(),
        vertices: Vec::new(),
        troubles: Vec::new(),
        memory_bytes: 0,
    }
}

struct Cluster {
    master: FakeMaster,
    handle: Option<Handle>,
    worker: Worker,
    port: u16,
    offers: u32,
}

impl Cluster {
    async fn start() -> Cluster {
        Self::start_on(FakeMaster::start().await).await
    }

    /// Starts with a master that knows no gang requests.
    async fn with_older_master() -> Cluster {
        let master = FakeMaster::start().await;
        master.set_version("0.1.2");
        Self::start_on(master).await
    }

    async fn start_on(mut master: FakeMaster) -> Cluster {
        let worker = Worker::default();
        let port = worker.start().await;
        let handle = scheduler::run(Config::new(master.masters())).await.unwrap();
        let subscribe = master.subscribe().await;
        assert_eq!(subscribe.framework_info.name, "streaming");
        Cluster {
            master,
            handle: Some(handle),
            worker,
            port,
            offers: 0,
        }
    }

    /// Kills the scheduler, and starts another one.
    async fn fail_over(&mut self) {
        // Dropping the handle acts like `kill -9`. The next scheduler finds the old control port closed.
        drop(self.handle.take());
        self.handle = Some(scheduler::run(Config::new(self.master.masters())).await.unwrap());
        self.master.subscribe().await;
    }

    fn remote(&self) -> &Remote {
        self.handle.as_ref().unwrap().remote()
    }

    fn state(&self) -> State {
        State::of(self.master.masters(), "streaming/streaming")
    }

    /// Submits a job and offers an agent with capacity for `room` workers.
    async fn run(&mut self, spec: &str, room: u16) -> Vec<TaskInfo> {
        self.change(Change::Run(Box::new(JobSpec::from_yaml(spec).unwrap())))
            .await
            .unwrap();
        self.offer(room).await;
        self.launched().await
    }

    async fn change(&self, change: Change) -> Result<scheduler::Accepted, ChangeError> {
        self.remote().change("clicks", change).await.unwrap()
    }

    /// Waits for a request for offers, then offers an agent.
    async fn offer(&mut self, workers: u16) {
        self.master.call(call::Type::Revive).await;
        self.offer_now(workers, 0);
    }

    /// Like [`Self::offer`], with different ports for additional workers.
    async fn offer_more(&mut self, workers: u16) {
        self.master.call(call::Type::Revive).await;
        self.offer_now(workers, 100);
    }

    fn offer_now(&mut self, workers: u16, above: u16) {
        self.offers += 1;
        let (id, workers_of) = (format!("o{}", self.offers), f64::from(workers));
        let (cpus, mem) = (0.5 * workers_of, 256.0 * workers_of);
        let first = self.port - above;
        let ports = first..=first + workers - 1;
        self.master.offers(vec![testing::offer(&id, HOST, cpus, mem, ports)]);
    }

    /// The members of the next gang.
    async fn launched(&mut self) -> Vec<TaskInfo> {
        let accept = self.master.accept().await;
        accept.gang.unwrap().members
    }

    /// Like [`Self::launched`], and repeats the offer whenever it is declined, as a master does.
    async fn launched_on(&mut self, offer: Offer) -> Vec<TaskInfo> {
        self.master.offers(vec![offer.clone()]);
        let launched = async {
            loop {
                if let Ok(members) = tokio::time::timeout(Duration::from_millis(50), self.launched()).await {
                    return members;
                }
                let declines = self.master.calls_so_far(call::Type::Decline).into_iter();
                let mut declined = declines.filter_map(|call| call.decline);
                if declined.any(|decline| decline.offer_ids.contains(&offer.id)) {
                    self.master.offers(vec![offer.clone()]);
                }
            }
        };
        tokio::time::timeout(TIMEOUT, launched).await.expect("a launch")
    }

    fn update(&self, task: &TaskInfo, state: TaskState, message: &str) {
        let mut status = testing::status(&task.task_id, HOST, state);
        status.message = Some(message.to_owned());
        if state == TaskState::TaskFailed {
            status.set_reason(Reason::CommandExecutorFailed);
        }
        self.master.update(status);
    }

    async fn wait(&self, what: &str, holds: impl Fn(&JobStatus) -> bool) -> JobStatus {
        let remote = self.remote();
        let waiting = remote.wait_for(|catalogue| catalogue.jobs.get("clicks").is_some_and(|job| holds(job)));
        match tokio::time::timeout(TIMEOUT, waiting).await {
            Ok(found) => JobStatus::clone(&found.unwrap().jobs["clicks"]),
            Err(_) => panic!(
                "waited for {what} in vain: {:#?}",
                remote.catalogue().jobs.get("clicks")
            ),
        }
    }

    /// Waits until the workers of an attempt run.
    async fn until_running(&self, tasks: &[TaskInfo], attempt: u64) -> JobStatus {
        for task in tasks {
            self.update(task, TaskState::TaskRunning, "");
        }
        self.worker.runs(attempt);
        let is_running = |job: &JobStatus| {
            let number = job.attempt.as_ref().map(|attempt| attempt.number);
            job.phase == JobPhase::Running && number == Some(attempt)
        };
        self.wait("the job to run", is_running).await
    }

    /// The id of the job.
    async fn id(&self) -> String {
        let entry = self.state().get("job/clicks").await.unwrap().unwrap();
        let stored: serde_json::Value = serde_json::from_slice(&entry.value).unwrap();
        stored["id"].as_str().unwrap_or("clicks").to_owned()
    }

    /// Updates the commit entry as worker 0 would.
    async fn write(&self, change: impl FnOnce(&mut CommitEntry)) {
        let (state, key) = (self.state(), snapshot_key(&self.id().await));
        let entry = state.get(&key).await.unwrap().unwrap();
        let mut current: CommitEntry = serde_json::from_slice(&entry.value).unwrap();
        change(&mut current);
        let value = serde_json::to_vec(&current).unwrap();
        assert!(
            state
                .compare_and_set(&key, entry.version, value)
                .await
                .unwrap()
                .is_done()
        );
    }
}

fn assignment(task: &TaskInfo) -> Assignment {
    secret_variable(task, ASSIGNMENT_VARIABLE)
}

fn secret_variable<T: serde::de::DeserializeOwned>(task: &TaskInfo, name: &str) -> T {
    let variables = &task.command.as_ref().unwrap().environment.as_ref().unwrap().variables;
    let text = variables.iter().find(|variable| variable.name == name).unwrap();
    assert_eq!(text.value, None, "it holds a token or a script");
    serde_json::from_slice(&text.secret.as_ref().unwrap().value.as_ref().unwrap().data).unwrap()
}

const CLICKS: &str = "{name: clicks, program: [./clicks, --fast], workers: 2}";

#[tokio::test]
async fn a_job_is_launched_whole_and_its_workers_know_each_other() {
    let mut cluster = Cluster::with_older_master().await;
    cluster
        .change(Change::Run(Box::new(JobSpec::from_yaml(CLICKS).unwrap())))
        .await
        .unwrap();
    cluster.offer(1).await;
    cluster.wait("it to wait", |job| job.waits_for.is_some()).await;
    // A second offer provides enough capacity.
    cluster.offer_now(2, 100);
    let accept = cluster.master.accept().await;
    let tasks = accept.gang.unwrap().members;
    assert_eq!(tasks.len(), 2);
    let told: Vec<Assignment> = tasks.iter().map(assignment).collect();
    assert_eq!(told[0].peers.len(), 2);
    assert_eq!(told[0].peers, told[1].peers);
    assert_eq!((told[0].index, told[1].index, told[0].attempt), (0, 1, 1));
    assert_eq!(tasks[0].command.as_ref().unwrap().arguments, ["./clicks", "--fast"]);
    let entry = cluster.state().get(snapshot_key(&told[0].job)).await.unwrap().unwrap();
    assert_eq!(entry.version, told[0].version);
    assert_eq!(
        serde_json::from_slice::<CommitEntry>(&entry.value).unwrap(),
        told[0].begin
    );
    let job = cluster.until_running(&tasks, 1).await;
    assert_eq!((job.workers(), job.restarts, job.waits_for), (2, 0, None));
    cluster.master.call(call::Type::Suppress).await;
}

#[tokio::test]
async fn a_killed_worker_restarts_the_job_in_place_without_new_offers() {
    let mut cluster = Cluster::start().await;
    let first = cluster.run(CLICKS, 2).await;
    cluster.until_running(&first, 1).await;
    cluster.write(|current| current.epoch = 7).await;

    cluster.update(&first[1], TaskState::TaskFailed, "ended by signal 9 (SIGKILL)");
    let kill = cluster.master.kill().await;
    assert_eq!(kill.task_id, first[0].task_id);
    assert_eq!(kill.kill_policy.unwrap().grace_period.unwrap().nanoseconds, 0);
    let gang = cluster.master.accept().await.gang.unwrap();
    assert!(
        gang.max_wait.unwrap().nanoseconds > 0,
        "the old tasks have to end first"
    );
    let second = gang.members;
    for (old, new) in first.iter().zip(&second) {
        assert_eq!((&old.agent_id, &old.resources), (&new.agent_id, &new.resources));
        assert_ne!(assignment(old).token, assignment(new).token);
    }
    let told = assignment(&second[0]);
    assert_eq!((told.attempt, told.begin.epoch), (2, 7));
    let job = cluster.until_running(&second, 2).await;
    assert_eq!(job.restarts, 1);
    assert!(job.last_gap_ms.is_some());
    assert!(
        job.last_failure
            .unwrap()
            .starts_with("worker 1: TASK_FAILED: ended by signal 9")
    );
    // A lost task is killed when it reappears.
    cluster.update(&first[0], TaskState::TaskRunning, "");
    assert_eq!(cluster.master.kill().await.task_id, first[0].task_id);
}

#[tokio::test]
async fn a_lost_agent_is_replaced_with_fewer_workers_if_capacity_is_short() {
    let mut cluster = Cluster::start().await;
    let first = cluster
        .run("{name: clicks, program: [./clicks], workers: 2, workers_min: 1}", 2)
        .await;
    cluster.until_running(&first, 1).await;
    cluster.update(&first[0], TaskState::TaskUnreachable, "");
    cluster.master.call(call::Type::Revive).await;
    let one = testing::offer("one", HOST, 0.5, 256.0, cluster.port..=cluster.port);
    let second = cluster.launched_on(one).await;
    assert_eq!((second.len(), assignment(&second[0]).attempt), (1, 2));
    let job = cluster.until_running(&second, 2).await;
    assert_eq!((job.workers(), job.workers_wanted), (1, 2));
    // It scales up as soon as there is capacity.
    cluster.offer_more(1).await;
    cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    cluster.write(|current| current.ended = Some(Ended::Savepoint)).await;
    assert_eq!(cluster.launched().await.len(), 2);
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn an_unconfirmed_launch_moves_to_another_agent() {
    let mut cluster = Cluster::start().await;
    let silent = SilentPort::open().await;
    let spec = Box::new(JobSpec::from_yaml("{name: clicks, program: [./clicks]}").unwrap());
    cluster.change(Change::Run(spec)).await.unwrap();
    let port = silent.port;
    let lost = |id: &str| testing::offer(id, HOST, 64.0, 65_536.0, port..=port);
    cluster.master.call(call::Type::Revive).await;
    cluster.master.offers(vec![lost("o1")]);
    let first = cluster.launched().await;
    assert_eq!(cluster.master.kill().await.task_id, first[0].task_id);
    // The masters offer both agents, and the lost one has more capacity.
    cluster.master.call(call::Type::Revive).await;
    let other = testing::offer("o3", "127.0.0.2", 1.0, 1_024.0, cluster.port..=cluster.port);
    cluster.master.offers(vec![lost("o2"), other]);
    let second = cluster.launched().await;
    assert_eq!(second[0].agent_id.value, "127.0.0.2");
    let job = cluster.wait("the second attempt", |job| job.restarts == 1).await;
    let why = job.last_failure.unwrap();
    assert!(why.contains("has not started after"), "{why}");

    // The agent is reused if there is no other.
    let unreachable = testing::status(&second[0].task_id, "127.0.0.2", TaskState::TaskUnreachable);
    cluster.master.update(unreachable);
    cluster.master.call(call::Type::Revive).await;
    assert_eq!(cluster.launched_on(lost("o4")).await[0].agent_id.value, HOST);
}

#[tokio::test]
async fn insufficient_offers_of_an_older_master_are_declined_with_a_short_filter() {
    let mut cluster = Cluster::with_older_master().await;
    let spec = Box::new(JobSpec::from_yaml(CLICKS).unwrap());
    cluster.change(Change::Run(spec)).await.unwrap();
    cluster.offer(1).await;
    let filters = cluster.master.decline().await.filters.unwrap();
    assert_eq!(filters.refuse_seconds, Some(0.4));
}

#[tokio::test]
async fn jobs_go_on_in_a_new_framework_where_the_old_one_was_removed() {
    let mut cluster = Cluster::start().await;
    let first = cluster.run(CLICKS, 2).await;
    cluster.until_running(&first, 1).await;
    cluster.write(|current| current.epoch = 7).await;
    drop(cluster.handle.take());
    let removed = "`framework_id` is \"framework-1\": Framework has been removed; accepted: the id of another one";
    let removed = tonic::Status::invalid_argument(removed);
    cluster.master.refuse(call::Type::Subscribe, removed);
    let mut refused = scheduler::run(Config::new(cluster.master.masters())).await.unwrap();
    let program::Ended::Removed(seat) = refused.ended().await else {
        panic!("the framework is still there");
    };
    cluster.handle = Some(seat.lead().await.unwrap());
    assert_eq!(cluster.master.subscribe().await.framework_info.id, None);
    cluster.offer(2).await;
    let second = cluster.launched().await;
    let told = assignment(&second[0]);
    assert_eq!((told.attempt, told.begin.epoch), (2, 7));
    cluster.until_running(&second, 2).await;
    cluster.change(Change::Cancel).await.unwrap();
    let id = cluster.state().get("framework-id").await.unwrap().unwrap();
    assert_eq!(id.value, "framework-2");
}

#[tokio::test]
async fn a_job_does_not_notice_that_its_scheduler_is_killed() {
    let mut cluster = Cluster::start().await;
    let first = cluster.run(CLICKS, 2).await;
    cluster.until_running(&first, 1).await;
    cluster.fail_over().await;
    let job = cluster.until_running(&first, 1).await;
    assert_eq!((job.workers(), job.restarts), (2, 0));
    assert!(cluster.master.calls_so_far(call::Type::Accept).is_empty());
    assert!(cluster.master.calls_so_far(call::Type::Kill).is_empty());
    // The next scheduler handles the failure.
    cluster.update(&first[0], TaskState::TaskFailed, "exited with code 75");
    assert_eq!(cluster.master.kill().await.task_id, first[1].task_id);
    assert_eq!(assignment(&cluster.launched().await[0]).attempt, 2);
}

#[tokio::test]
async fn an_ended_job_that_waits_to_start_again_outlives_its_scheduler() {
    let savepoint = Savepoint {
        epoch: 9,
        manifest: "clicks/attempt-1/9.json".to_owned(),
        at_ms: 1,
    };
    let run = Change::Run(Box::new(JobSpec::from_yaml(CLICKS).unwrap()));
    for (ended, start, epoch) in [(Ended::Finished, run, 0), (Ended::Savepoint, Change::Restart(None), 9)] {
        let mut cluster = Cluster::start().await;
        let first = cluster.run(CLICKS, 2).await;
        cluster.until_running(&first, 1).await;
        if ended == Ended::Savepoint {
            cluster.change(Change::Stop).await.unwrap();
        }
        cluster
            .write(|current| {
                (current.epoch, current.manifest) = (savepoint.epoch, Some(savepoint.manifest.clone()));
                current.savepoints.push(savepoint.clone());
                current.ended = Some(ended);
            })
            .await;
        cluster.wait("its end", |job| job.phase == JobPhase::Ended).await;
        cluster.change(start).await.unwrap();

        cluster.fail_over().await;
        let offer = testing::offer("again", HOST, 1.0, 512.0, cluster.port..=cluster.port + 1);
        let told = assignment(&cluster.launched_on(offer).await[0]);
        assert_eq!((told.attempt, told.begin.epoch), (2, epoch), "{ended:?}");
        assert_eq!(told.begin.savepoints, std::slice::from_ref(&savepoint), "{ended:?}");
    }
}

#[tokio::test]
async fn a_job_scales_up_after_a_savepoint_when_there_is_capacity() {
    let mut cluster = Cluster::start().await;
    let first = cluster.run(CLICKS, 2).await;
    cluster.until_running(&first, 1).await;
    cluster.change(Change::Rescale(3)).await.unwrap();
    // A worker's resources are not reused until its termination is reported.
    cluster.offer(1).await;
    cluster.offer_now(1, 100);
    let job = cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    assert_eq!(job.workers_wanted, 3);
    let stopped = async {
        while cluster.worker.stops.lock().unwrap().is_empty() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, stopped).await.unwrap();
    assert_eq!(cluster.worker.stops.lock().unwrap()[0], Stop::Savepoint);
    let savepoint = Savepoint {
        epoch: 9,
        manifest: "clicks/attempt-1/9.json".to_owned(),
        at_ms: 1,
    };
    let made = savepoint.clone();
    cluster.write(|current| current.savepoints.push(made)).await;
    cluster.wait("the savepoint", |job| !job.savepoints.is_empty()).await;
    // The savepoint taken for the stop is not kept once the job resumes.
    let last = Savepoint {
        epoch: 11,
        manifest: "clicks/attempt-1/11.json".to_owned(),
        at_ms: 2,
    };
    cluster
        .write(|current| {
            (current.epoch, current.manifest) = (last.epoch, Some(last.manifest.clone()));
            current.savepoints.push(last);
        })
        .await;
    cluster
        .wait("the last savepoint", |job| job.savepoints.len() == 2)
        .await;
    cluster.write(|current| current.ended = Some(Ended::Savepoint)).await;
    let second = cluster.launched().await;
    let told = assignment(&second[2]);
    assert_eq!(
        (second.len(), told.attempt, told.begin.epoch, told.begin.ended),
        (3, 2, 11, None)
    );
    assert!(!told.peers[..2].contains(&told.peers[2]), "{:?}", told.peers);
    let job = cluster.until_running(&second, 2).await;
    assert_eq!((job.workers(), job.restarts, job.savepoints), (3, 0, vec![savepoint]));

    // Scaling down needs no offers.
    cluster.change(Change::Rescale(1)).await.unwrap();
    cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    cluster.write(|current| current.ended = Some(Ended::Savepoint)).await;
    let third = cluster.launched().await;
    assert_eq!(third.len(), 1);
    cluster.until_running(&third, 3).await;

    // A restart from a savepoint ignores later progress.
    let refused = cluster.change(Change::Restart(Some(8))).await.unwrap_err().to_string();
    assert_eq!(refused, "`savepoint` is 8; accepted: the epoch of a savepoint: 9");
    cluster.write(|current| current.epoch = 20).await;
    cluster.change(Change::Restart(Some(9))).await.unwrap();
    let told = assignment(&cluster.launched().await[0]);
    assert_eq!((told.attempt, told.begin.epoch), (5, 9), "the fence has taken a number");
    assert_eq!(told.begin.manifest.unwrap(), "clicks/attempt-1/9.json");
}

#[tokio::test]
async fn a_job_ends_on_end_of_input_stop_or_fatal_error() {
    let mut cluster = Cluster::start().await;
    let first = cluster.run(CLICKS, 2).await;
    cluster.until_running(&first, 1).await;
    let again = Change::Run(Box::new(JobSpec::from_yaml(CLICKS).unwrap()));
    let refused = cluster.change(again.clone()).await.unwrap_err().to_string();
    assert!(refused.starts_with("`clicks` is already running"), "{refused}");

    cluster.change(Change::Drain).await.unwrap();
    cluster.wait("it to drain", |job| job.phase == JobPhase::Draining).await;
    let total = VertexTotals {
        name: "source".to_owned(),
        rows_in: 60_003,
        ..VertexTotals::default()
    };
    cluster
        .write(|current| {
            (current.epoch, current.ended) = (u64::MAX, Some(Ended::Finished));
            current.totals.push(total);
        })
        .await;
    let job = cluster.wait("the end", |job| job.outcome.is_some()).await;
    assert_eq!(job.outcome, Some(Outcome::Finished));
    // The count is final, not the one from the last poll of worker 0.
    assert_eq!(job.report.unwrap().vertices[0].rows_in, 60_003);
    assert!(
        cluster.change(Change::Restart(None)).await.is_err(),
        "there is nothing left to do"
    );

    cluster.change(again.clone()).await.unwrap();
    cluster.offer(2).await;
    let second = cluster.launched().await;
    let told = assignment(&second[0]);
    assert_eq!(
        (told.attempt, told.begin.epoch, told.begin.ended),
        (2, 0, None),
        "from nothing"
    );
    cluster.until_running(&second, 2).await;
    cluster.change(Change::Stop).await.unwrap();
    cluster.wait("it to stop", |job| job.phase == JobPhase::Stopping).await;
    cluster
        .write(|current| (current.epoch, current.ended) = (5, Some(Ended::Savepoint)))
        .await;
    let job = cluster.wait("the end", |job| job.outcome.is_some()).await;
    assert_eq!(job.outcome, Some(Outcome::Stopped));

    cluster.change(Change::Restart(None)).await.unwrap();
    cluster.offer(2).await;
    let third = cluster.launched().await;
    assert_eq!(assignment(&third[0]).begin.epoch, 5);
    // The report of a lost peer arrives first.
    cluster.update(&third[0], TaskState::TaskFailed, "exited with code 75");
    let fourth = cluster.launched().await;
    let words = WorkerError {
        attempt: 3,
        worker: 1,
        code: 65,
        text: "line 1, column 8: no column `x`".to_owned(),
        at_ms: 1,
    };
    let value = serde_json::to_vec(&words).unwrap();
    cluster.state().put(worker_error_key(&told.job), value).await.unwrap();
    let job = cluster.wait("the end", |job| job.outcome.is_some()).await;
    let reason = "worker 1: line 1, column 8: no column `x`".to_owned();
    assert_eq!(job.outcome, Some(Outcome::Failed(reason)));
    while cluster.master.kill().await.task_id != fourth[1].task_id {}

    cluster.change(Change::Forget).await.unwrap();
    assert!(
        cluster
            .state()
            .keys("")
            .await
            .unwrap()
            .iter()
            .all(|key| !key.name.contains("clicks"))
    );
}

#[tokio::test]
#[ignore = "run by .ci/run streaming"]
async fn a_job_that_keeps_failing_is_given_up() {
    let mut cluster = Cluster::start().await;
    let spec = "{name: clicks, program: [./clicks], restart: {failures_max: 3, backoff_ms: 1, backoff_max_ms: 1}}";
    let mut tasks = cluster.run(spec, 1).await;
    for attempt in 1..=3 {
        assert_eq!(assignment(&tasks[0]).attempt, attempt);
        cluster.update(&tasks[0], TaskState::TaskFailed, "exited with code 71");
        if attempt < 3 {
            // The only agent is the last resort.
            cluster.master.call(call::Type::Revive).await;
            let offer = testing::offer(
                &format!("again-{attempt}"),
                HOST,
                0.5,
                256.0,
                cluster.port..=cluster.port,
            );
            tasks = cluster.launched_on(offer).await;
        }
    }
    let job = cluster.wait("the end", |job| job.outcome.is_some()).await;
    let Some(Outcome::Failed(reason)) = job.outcome else {
        panic!("{:?}", job.outcome)
    };
    assert!(
        reason.starts_with("3 consecutive attempts failed; the last: worker 0"),
        "{reason}"
    );
}

/// The entries of a stopped job, in the format of release 2a75d4a.
const RELEASED_JOB: [(&str, &str); 2] = [
    (
        "job/clicks",
        r#"{"version":1,"at_ms":1,"program_version":1,"updates":true,"spec":{"name":"clicks","program":["./clicks"],"workers":1,
        "cpus":0.5,"mem":256.0,"epoch_ms":1000,"restart":{"failures_max":5,"backoff_ms":100,"backoff_max_ms":10000},"silence_ms":3000},
        "history":[],"workers":1,"wish":"stop","begin":null,"attempt":{"number":1,"program_version":1,"token":"t","at_ms":1,"workers":
        [{"task_id":"clicks.0.1-0a1b2c3d","agent_id":"a","host":"a","port":31000}],"over":false},"restarts":0,"last_failure":null,
        "last_gap_ms":null,"outcome":"stopped","ended_ms":2}"#,
    ),
    (
        "snapshot/clicks",
        r#"{"attempt":1,"epoch":9,"manifest":"clicks/attempt-1/9.json","savepoints":[{"epoch":9,"manifest":"clicks/attempt-1/9.json",
        "at_ms":2}],"ended":"savepoint"}"#,
    ),
];

#[tokio::test]
async fn a_released_job_keeps_its_id_and_shares_nothing_with_a_successor() {
    let mut cluster = Cluster::start().await;
    for (key, value) in RELEASED_JOB {
        cluster.state().put(key, value.to_owned()).await.unwrap();
    }
    cluster.fail_over().await;
    let spec = "{name: clicks, program: [./clicks]}";
    let update = Change::Update(Box::new(JobSpec::from_yaml(spec).unwrap()));
    cluster.change(update).await.unwrap();
    cluster.offer(1).await;
    let told = assignment(&cluster.launched().await[0]);
    assert_eq!(
        (&*told.job, &*told.store, told.attempt),
        ("clicks", scheduler::STORE, 2)
    );
    assert_eq!(told.begin.manifest.unwrap(), "clicks/attempt-1/9.json");
    assert_eq!(told.begin.savepoints.len(), 1);

    cluster.change(Change::Forget).await.unwrap();
    cluster.master.call(call::Type::Suppress).await;
    let tasks = cluster.run(spec, 1).await;
    let told = assignment(&tasks[0]);
    assert!(
        told.job.starts_with("clicks.") && told.begin.manifest.is_none(),
        "{told:?}"
    );
    // The workers of the removed job still have a token for its keys.
    let (key, value) = RELEASED_JOB[1];
    cluster.state().put(key, value.to_owned()).await.unwrap();
    cluster.write(|current| current.epoch = 3).await;
    let job = cluster.wait("its own snapshot", |job| job.committed == 3).await;
    assert_eq!((job.phase, job.savepoints.len()), (JobPhase::Running, 0));
}

#[tokio::test]
async fn a_job_keeps_the_planner_version_of_its_state() {
    const SCRIPT: &str = "CREATE SOURCE s (n BIGINT) WITH (connector = 'generator', kind = 'sequence');
                          CREATE SINK o WITH (connector = 'blackhole') AS SELECT n FROM s;";
    let mut cluster = Cluster::start().await;
    for (key, value) in RELEASED_JOB {
        let value = value.replace(r#""program":["./clicks"]"#, &format!(r#""sql":{SCRIPT:?}"#));
        cluster.state().put(key, value).await.unwrap();
    }
    cluster.fail_over().await;
    cluster.wait("its savepoint", |job| !job.savepoints.is_empty()).await;
    let spec = |script: &str| Box::new(JobSpec::sql("clicks", script));
    let pinned = format!("{SCRIPT}\n;SET planner_version = 3;");
    let refusal = cluster.change(Change::Update(spec(&pinned))).await.unwrap_err();
    assert!(refusal.to_string().contains("state has planner version 1"), "{refusal}");
    let changes = [
        (Change::Update(spec(SCRIPT)), SCRIPT),
        (Change::Run(spec(SCRIPT)), &pinned),
        (Change::Update(spec(SCRIPT)), &pinned),
        (Change::Restart(Some(9)), SCRIPT),
    ];
    for (change, script) in changes {
        cluster.change(change).await.unwrap();
        cluster.offer(1).await;
        let program = assignment(&cluster.launched().await[0]).program;
        assert_eq!(program, Program::UpdatingSql(script.to_owned()));
        cluster.change(Change::Cancel).await.unwrap();
        cluster.master.call(call::Type::Suppress).await;
    }
}

#[tokio::test]
async fn the_last_hundred_jobs_that_ended_are_kept_for_each_role() {
    let cluster = Cluster::start().await;
    let names: Vec<String> = (100..204).map(|number| format!("job-{number}")).collect();
    for (index, name) in names.iter().enumerate() {
        let role = if index == 1 { "other" } else { "web" };
        let spec = JobSpec::from_yaml(&format!("{{name: {name}, role: {role}, program: [./job]}}")).unwrap();
        // The oldest job keeps running, and a stopped job does not count.
        let end = if index == 2 { Change::Stop } else { Change::Cancel };
        let changes = [Some(Change::Run(Box::new(spec))), (index > 0).then_some(end)];
        for change in changes.into_iter().flatten() {
            cluster.remote().change(name, change).await.unwrap().unwrap();
        }
    }
    let kept = || names[..3].iter().chain(&names[4..]);
    let waiting = cluster.remote().wait_for(|catalogue| catalogue.jobs.keys().eq(kept()));
    tokio::time::timeout(TIMEOUT, waiting).await.unwrap().unwrap();
}
