//! Attempts that the driver stores, follows and acknowledges.

use std::time::Duration;

use proffer_sdk::offers::Matcher;
use proffer_sdk::outcome::Interruption;
use proffer_sdk::program::{Config, Ended, Handle, LeadershipTerm, Program, Start, listen};
use proffer_sdk::proto::v1::scheduler::call;
use proffer_sdk::proto::v1::task_status::Reason;
use proffer_sdk::proto::v1::{TaskId, TaskState, TaskStatus};
use proffer_sdk::testing::{self, FakeMaster};
use proffer_sdk::{Context, Driver, EndedAttempt, HandlerResult, Offers, Outcome, Scheduler, Sender, State, Task};
use tokio::sync::{mpsc, oneshot};

const TIMEOUT: Duration = Duration::from_secs(30);
const RECORD: &str = "sdk-attempts/key/work";

type Reply = oneshot::Sender<HandlerResult>;

/// Tries to launch an attempt on every offer, and lets the test answer its results. A message kills a task.
#[derive(Clone)]
struct Worker {
    key: &'static str,
    grace: Duration,
    results: mpsc::UnboundedSender<(EndedAttempt, Reply)>,
}

impl Scheduler for Worker {
    type Message = TaskId;

    async fn offers(&mut self, context: &mut Context<TaskId>, offers: Offers) {
        let task = Task::command("work", "true").cpus(1.0);
        context.launch_attempt(self.key, Matcher::new(&offers).place(task.shape()).unwrap(), task);
    }

    async fn update(&mut self, context: &mut Context<TaskId>, status: TaskStatus) {
        if status.task_id.value == "step-down" {
            context.step_down();
        }
    }

    async fn attempt_ended(&mut self, context: &mut Context<TaskId>, ended: &EndedAttempt) -> HandlerResult {
        assert_eq!(context.attempt(&ended.key), None);
        let (reply, answer) = oneshot::channel();
        self.results.send((ended.clone(), reply))?;
        answer.await?
    }

    async fn message(&mut self, context: &mut Context<TaskId>, task_id: TaskId) {
        context.kill(&task_id);
    }
}

impl Program for Worker {
    type Scheduler = Self;
    type Remote = Sender<TaskId>;
    type Error = anyhow::Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> anyhow::Result<Start<Self>> {
        let (attempts, entries) = term.load(&[]).await?;
        assert!(entries.is_empty(), "the SDK's keys are hidden");
        let options = term.options().reconcile_timeout(Duration::ZERO);
        let driver = Driver::new(self.clone(), options).with_attempts(attempts.lost_after(self.grace));
        let sender = driver.sender();
        Ok((driver, sender))
    }
}

struct World {
    master: FakeMaster,
    state: State,
    worker: Worker,
    results: mpsc::UnboundedReceiver<(EndedAttempt, Reply)>,
}

impl World {
    async fn new(grace: Duration) -> Self {
        let master = FakeMaster::start().await;
        let (sender, results) = mpsc::unbounded_channel();
        Self {
            state: State::of(master.masters(), "worker"),
            worker: Worker {
                key: "work",
                grace,
                results: sender,
            },
            master,
            results,
        }
    }

    /// Starts a process. Dropping the handle kills it.
    async fn start(&mut self) -> anyhow::Result<Handle<Worker>> {
        let mut config = Config::new(self.master.masters(), "worker");
        config.takes_turns = false;
        let handle = listen(config, self.worker.clone()).await?.lead().await?;
        self.master.subscribe().await;
        self.round_trip().await;
        Ok(handle)
    }

    /// Returns once the driver has handled all earlier events. Fails if it has acknowledged one of them.
    async fn round_trip(&mut self) {
        self.send(&"other".into(), TaskState::TaskRunning);
        assert_eq!(self.master.acknowledge().await.task_id.value, "other");
    }

    fn offer(&self) {
        self.master
            .offers(vec![testing::offer("o1", "a1", 1.0, 64.0, 31000..=31000)]);
    }

    async fn launch(&mut self) -> TaskId {
        self.offer();
        let launch = self.master.accept().await.operations.remove(0).launch;
        launch.unwrap().task_infos.remove(0).task_id
    }

    async fn assert_declines(&mut self) {
        self.offer();
        self.master.decline().await;
        assert!(self.master.calls_so_far(call::Type::Accept).is_empty());
    }

    fn send(&self, task_id: &TaskId, state: TaskState) -> TaskStatus {
        let status = testing::status(task_id, "a1", state);
        self.master.update(status.clone());
        status
    }

    async fn result(&mut self) -> (EndedAttempt, Reply) {
        tokio::time::timeout(TIMEOUT, self.results.recv())
            .await
            .unwrap()
            .unwrap()
    }

    async fn accept_result(&mut self) -> EndedAttempt {
        let (ended, reply) = self.result().await;
        reply.send(Ok(())).unwrap();
        ended
    }

    async fn is_stored(&self) -> bool {
        self.state.get(RECORD).await.unwrap().is_some()
    }
}

#[tokio::test]
async fn a_successor_knows_a_launch_of_which_the_master_reports_nothing() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    let first = world.start().await?;
    let task_id = world.launch().await;
    drop(first);

    world.master.recover(true);
    let _second = world.start().await?;
    world.assert_declines().await;
    while !world
        .master
        .reconcile()
        .await
        .tasks
        .iter()
        .any(|task| task.task_id == task_id)
    {}
    Ok(())
}

#[tokio::test]
async fn a_result_is_acknowledged_only_after_its_handler_succeeds() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    let _process = world.start().await?;
    let task_id = world.launch().await;
    let status = world.send(&task_id, TaskState::TaskFinished);
    // The agent repeats the update.
    world.master.update(status.clone());
    world.offer();
    world.result().await.1.send(Err("the database is down".into())).unwrap();

    let (ended, reply) = world.result().await;
    assert_eq!(ended.status, status);
    assert!(world.is_stored().await);
    assert!(world.master.calls_so_far(call::Type::Acknowledge).is_empty());
    assert!(world.master.calls_so_far(call::Type::Accept).is_empty());

    reply.send(Ok(())).unwrap();
    assert_eq!(Some(world.master.acknowledge().await.uuid), status.uuid);
    assert!(!world.is_stored().await);
    Ok(())
}

#[tokio::test]
async fn a_lost_task_is_given_up_and_a_later_process_kills_it_when_it_returns() -> anyhow::Result<()> {
    let mut world = World::new(Duration::from_millis(50)).await;
    let first = world.start().await?;
    let lost = world.launch().await;
    world.master.update(TaskStatus {
        uuid: None,
        ..testing::status(&lost, "a1", TaskState::TaskUnreachable)
    });
    assert_eq!(world.accept_result().await.outcome, Outcome::Lost);
    assert_eq!(world.master.kill().await.task_id, lost);
    let replacement = world.launch().await;
    drop(first);

    let _second = world.start().await?;
    world.send(&lost, TaskState::TaskRunning);
    assert_eq!(world.master.kill().await.task_id, lost);
    world.send(&lost, TaskState::TaskKilled);
    world.send(&replacement, TaskState::TaskFinished);
    assert_eq!(world.accept_result().await.status.task_id, replacement);
    Ok(())
}

#[tokio::test]
async fn a_task_that_returns_within_the_grace_period_continues() -> anyhow::Result<()> {
    for grace in [Duration::from_secs(3600), Duration::MAX] {
        let mut world = World::new(grace).await;
        let _process = world.start().await?;
        let task_id = world.launch().await;
        for state in [
            TaskState::TaskUnreachable,
            TaskState::TaskUnknown,
            TaskState::TaskRunning,
        ] {
            world.send(&task_id, state);
            world.assert_declines().await;
        }
        assert!(world.master.calls_so_far(call::Type::Kill).is_empty());

        world.send(&task_id, TaskState::TaskGoneByOperator);
        assert_eq!(world.accept_result().await.outcome, Outcome::Lost);
    }
    Ok(())
}

#[tokio::test]
async fn a_drain_interrupts_an_attempt_unless_the_scheduler_is_killing_it() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    let process = world.start().await?;
    for expected in [Outcome::Interrupted(Interruption::Drain), Outcome::Killed] {
        let task_id = world.launch().await;
        if expected == Outcome::Killed {
            process.remote().send(task_id.clone()).unwrap();
            world.master.kill().await;
        }
        let mut status = testing::status(&task_id, "a1", TaskState::TaskKilled);
        status.set_reason(Reason::AgentDraining);
        world.master.update(status);
        assert_eq!(world.accept_result().await.outcome, expected);
    }
    Ok(())
}

#[tokio::test]
async fn an_attempt_that_cannot_be_stored_is_not_launched() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    let process = world.start().await?;
    world.master.refuse_state(tonic::Status::invalid_argument("no room"));
    world.assert_declines().await;
    let ended = world.accept_result().await;
    assert_eq!(ended.outcome, Outcome::NeverRan);
    assert!(ended.to_string().contains("no room"), "{ended}");
    world.launch().await;
    process.teardown().await?;
    assert!(!world.is_stored().await);

    world.worker.key = "two\nlines";
    let _process = world.start().await?;
    world.assert_declines().await;
    assert_eq!(world.accept_result().await.outcome, Outcome::Invalid);
    Ok(())
}

#[tokio::test]
async fn a_replaced_process_leaves_its_update_to_the_successor() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    let mut fenced = world.start().await?;
    let task_id = world.launch().await;
    proffer_sdk::leadership::claim(&world.state, RECORD).await?;
    world.send(&task_id, TaskState::TaskFinished);
    world.accept_result().await;
    assert!(matches!(
        tokio::time::timeout(TIMEOUT, fenced.ended()).await?,
        Ended::Replaced(_)
    ));
    assert!(world.is_stored().await);

    let mut stepping_down = world.start().await?;
    world.send(&"step-down".into(), TaskState::TaskFinished);
    assert!(matches!(stepping_down.ended().await, Ended::Replaced(_)));
    assert!(world.master.calls_so_far(call::Type::Acknowledge).is_empty());
    Ok(())
}

#[tokio::test]
async fn attempts_and_the_framework_id_are_stored_again_after_a_restore() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    let _process = world.start().await?;
    world.launch().await;
    for key in world.state.keys("").await? {
        world.state.delete(key.name).await?;
    }
    world.master.break_stream();
    world.master.subscribe().await;
    world.round_trip().await;
    assert!(world.is_stored().await);
    assert!(world.state.get("framework-id").await?.is_some());
    Ok(())
}

#[tokio::test]
async fn format_1_opens_and_a_newer_one_is_refused() -> anyhow::Result<()> {
    let mut world = World::new(Duration::ZERO).await;
    for line in include_str!("../fixtures/attempts-1.txt").lines() {
        let (key, value) = line.split_once(' ').unwrap();
        world.state.put(key, value).await?;
    }
    let process = world.start().await?;
    world.send(&"work-5f0c2a9e41d7.attempt".into(), TaskState::TaskFinished);
    assert_eq!(world.accept_result().await.key, "work");
    process.stop().await?;

    world.state.put("sdk-attempts/format", "2").await?;
    let error = world.start().await.err().unwrap();
    assert!(error.to_string().contains("newer SDK"), "{error}");
    Ok(())
}
