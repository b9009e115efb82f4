//! Executors against a scripted agent.

use std::time::Duration;

use proffer_proto::v1::TaskState::*;
use proffer_proto::v1::executor::event::Subscribed;
use proffer_proto::v1::executor::{call, event};
use proffer_proto::v1::{KillPolicy, TaskId, TaskInfo, TaskState, TaskStatus};
use proffer_sdk::executor::{Context, Executor, Options, RunError, run};
use proffer_sdk::testing::FakeAgent;
use tokio::sync::mpsc;
use tonic::Status;

/// An executor that records its events. Its tasks run until they are killed.
struct Teller {
    told: mpsc::UnboundedSender<String>,
}

impl Executor for Teller {
    type Message = TaskId;

    async fn registered(&mut self, _: &mut Context<TaskId>, subscribed: &Subscribed) {
        self.tell(format!("registered {}", subscribed.executor_info.executor_id));
    }

    async fn reregistered(&mut self, _: &mut Context<TaskId>) {
        self.tell("reregistered".into());
    }

    async fn launch(&mut self, context: &mut Context<TaskId>, task: TaskInfo) {
        self.tell(format!("launch {}", task.task_id));
        context.running(&task.task_id);
        // A name such as `TASK_FINISHED 100` requests an update with that many bytes of data.
        if let Some((state, bytes)) = task.name.split_once(' ') {
            context.update(TaskStatus {
                data: Some(vec![0; bytes.parse().unwrap()]),
                ..context.status(&task.task_id, TaskState::from_str_name(state).unwrap())
            });
        }
        if task.data() == b"ends" {
            context.sender().send(task.task_id).expect("the run goes on");
        }
    }

    async fn kill(&mut self, context: &mut Context<TaskId>, task_id: TaskId, _: Option<KillPolicy>) {
        self.tell(format!("kill {task_id}"));
        context.killed(&task_id);
    }

    async fn framework_message(&mut self, context: &mut Context<TaskId>, data: Vec<u8>) {
        context.message(data);
    }

    async fn message(&mut self, context: &mut Context<TaskId>, task_id: TaskId) {
        context.finished(&task_id);
    }

    async fn disconnected(&mut self, _: &mut Context<TaskId>) {
        self.tell("disconnected".into());
    }
}

impl Teller {
    fn tell(&self, text: String) {
        self.told.send(text).expect("the test listens");
    }
}

type Told = mpsc::UnboundedReceiver<String>;
type Running = tokio::task::JoinHandle<Result<Teller, RunError>>;

fn start(options: Options) -> (Running, Told) {
    let (told, hears) = mpsc::unbounded_channel();
    (tokio::spawn(run(Teller { told }, options)), hears)
}

async fn expect(told: &mut Told, text: &str) {
    let heard = tokio::time::timeout(Duration::from_secs(20), told.recv()).await;
    assert_eq!(heard.expect("in time").as_deref(), Some(text));
}

fn task(id: &str, data: &str) -> TaskInfo {
    TaskInfo {
        task_id: id.into(),
        data: Some(data.into()),
        ..Default::default()
    }
}

#[tokio::test]
async fn tasks_run_end_and_are_killed() {
    let mut agent = FakeAgent::start().await;
    let (running, mut told) = start(agent.options());
    agent.subscribed().await;
    expect(&mut told, "registered executor-1").await;
    agent.launch_group(vec![task("a", "ends"), task("b", "")]);
    agent.launch(task("b", ""));
    expect(&mut told, "launch a").await;
    expect(&mut told, "launch b").await;
    for (id, state) in [("a", TaskRunning), ("b", TaskRunning), ("a", TaskFinished)] {
        let status = agent.update().await;
        assert_eq!((status.task_id.value.as_str(), status.state()), (id, state));
        assert_eq!(status.executor_id, Some("executor-1".into()));
        assert!(status.timestamp.is_some());
        agent.acknowledge(&status);
    }
    agent.kill("a", None);
    agent.kill("b", None);
    expect(&mut told, "kill b").await;
    let killed = agent.update().await;
    assert_eq!(killed.state(), TaskKilled);
    agent.acknowledge(&killed);
    agent.message("hello");
    assert_eq!(agent.data().await, b"hello");

    // Shutdown kills the remaining tasks and waits for the acknowledgements.
    agent.launch(task("c", ""));
    let status = agent.update().await;
    agent.acknowledge(&status);
    agent.shut_down();
    let killed = agent.update().await;
    assert_eq!((killed.task_id.value.as_str(), killed.state()), ("c", TaskKilled));
    assert!(!running.is_finished());
    agent.acknowledge(&killed);
    running.await.unwrap().unwrap();
}

#[tokio::test]
async fn what_was_not_acknowledged_is_said_to_the_next_agent() {
    let mut agent = FakeAgent::start().await;
    let (running, mut told) = start(agent.options());
    let first = agent.subscribed().await;
    assert_eq!(first, call::Subscribe::default());
    expect(&mut told, "registered executor-1").await;
    agent.launch(task("a", ""));
    agent.launch(task("b", "ends"));
    let mut said: Vec<TaskStatus> = Vec::new();
    for _ in 0..3 {
        said.push(agent.update().await);
    }
    agent.acknowledge(&said[0]);
    // Events are ordered, so this response proves that the acknowledgement was handled.
    agent.message("heard?");
    agent.data().await;
    agent.go_offline(Status::unavailable("restarting"));
    expect(&mut told, "launch a").await;
    expect(&mut told, "launch b").await;
    expect(&mut told, "disconnected").await;
    agent.go_online();
    let again = agent.subscribed().await;
    let updates: Vec<_> = again
        .unacknowledged_updates
        .iter()
        .map(|update| &update.status)
        .collect();
    assert_eq!(updates, [&said[1], &said[2]]);
    let tasks: Vec<_> = again
        .unacknowledged_tasks
        .iter()
        .map(|task| &task.task_id.value)
        .collect();
    assert_eq!(tasks, ["b"]);
    expect(&mut told, "reregistered").await;
    agent.acknowledge(&said[1]);
    agent.acknowledge(&said[2]);
    agent.message("heard?");
    agent.data().await;
    agent.go_offline(Status::unavailable("restarting"));
    agent.go_online();
    assert_eq!(agent.subscribed().await, call::Subscribe::default());
    running.abort();
}

#[tokio::test]
async fn an_executor_ends_without_its_agent() {
    let mut agent = FakeAgent::start().await;
    let (running, _told) = start(agent.options());
    agent.subscribed().await;
    agent.send(event_error("no more"));
    assert_eq!(running.await.unwrap().err(), Some(RunError::Ended("no more".into())));

    let mut options = agent.options();
    options.token = "wrong".into();
    let (running, _told) = start(options);
    assert!(matches!(running.await.unwrap().err(), Some(RunError::Refused(_))));

    let mut options = agent.options();
    options.recovery_timeout = Duration::from_millis(300);
    let (running, _told) = start(options);
    agent.subscribed().await;
    agent.go_offline(Status::unavailable("gone for good"));
    assert!(matches!(running.await.unwrap().err(), Some(RunError::AgentLost(_))));
}

#[tokio::test]
async fn large_tasks_and_results_do_not_prevent_a_resubscription() {
    let mut agent = FakeAgent::start().await;
    let (running, _told) = start(agent.options());
    agent.subscribed().await;
    let large = |id| TaskInfo {
        name: "TASK_FINISHED 1500000".into(),
        ..task(id, &"x".repeat(2 << 20))
    };
    agent.launch_group(["a", "b", "c"].map(large).into());
    let mut sent = Vec::new();
    for _ in 0..6 {
        sent.push(agent.update().await);
    }
    agent.go_offline(Status::unavailable("restarting"));
    agent.go_online();
    let again = agent.subscribed().await;
    assert_eq!(again.unacknowledged_tasks.len(), 3);
    let mut resent = Vec::from_iter(again.unacknowledged_updates.into_iter().map(|update| update.status));
    while resent.len() < sent.len() {
        resent.push(agent.update().await);
    }
    assert!(resent == sent);
    running.abort();
}

#[tokio::test]
async fn an_oversized_update_fails_only_its_task() {
    let mut agent = FakeAgent::start().await;
    let (running, mut told) = start(agent.options());
    agent.subscribed().await;
    for (id, name, limit) in [
        ("a", "TASK_FINISHED 5000000", "4 MiB"),
        ("b", "TASK_RUNNING 5000000", "4 MiB"),
        // Like older agents, this one applies the limit to the whole call.
        ("c", "TASK_FINISHED 4194240", "4194304"),
    ] {
        agent.launch(TaskInfo {
            name: name.into(),
            ..task(id, "")
        });
        assert_eq!(agent.update().await.state(), TaskRunning);
        let failed = agent.update().await;
        assert_eq!((failed.task_id.as_str(), failed.state()), (id, TaskFailed));
        assert!(failed.message().contains(limit), "{}", failed.message());
    }
    for event in ["registered executor-1", "launch a", "launch b", "kill b", "launch c"] {
        expect(&mut told, event).await;
    }
    running.abort();
}

fn event_error(message: &str) -> proffer_proto::v1::executor::Event {
    proffer_proto::v1::executor::Event {
        r#type: Some(event::Type::Error.into()),
        error: Some(event::Error {
            message: message.into(),
        }),
        ..Default::default()
    }
}
