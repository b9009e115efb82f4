//! Master failover loses no task, status update or id.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_http::tls::Connector;
use proffer_identity::client;
use proffer_proto::v1::{FrameworkId, TaskId, TaskState, TaskStatus};
use proffer_sdk::offers::Matcher;
use proffer_sdk::{Context, Framework, Masters, Offers, Options, Scheduler, Sender, Task};
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation};
use rustix::process::Signal;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::{shell, until};

/// An event that the scheduler passes to the test.
#[derive(Debug)]
enum SchedulerEvent {
    Registered(FrameworkId),
    Again,
    Update(Box<TaskStatus>),
}

/// A scheduler that launches the test's tasks, and has no failover logic of its own.
struct PlainScheduler {
    wanted: Vec<Task>,
    tell: mpsc::UnboundedSender<(SchedulerEvent, Sender<Task>)>,
}

impl PlainScheduler {
    fn tell(&self, context: &Context<Task>, heard: SchedulerEvent) {
        // The test may have ended.
        let _ = self.tell.send((heard, context.sender()));
    }
}

impl Scheduler for PlainScheduler {
    type Message = Task;

    async fn registered(&mut self, context: &mut Context<Task>, id: &FrameworkId) {
        self.tell(context, SchedulerEvent::Registered(id.clone()));
    }

    async fn reregistered(&mut self, context: &mut Context<Task>) {
        self.tell(context, SchedulerEvent::Again);
    }

    async fn offers(&mut self, context: &mut Context<Task>, offers: Offers) {
        let mut matcher = Matcher::new(&offers);
        while let Some(task) = self.wanted.pop() {
            let Some(place) = matcher.place(task.shape()) else {
                self.wanted.push(task);
                return;
            };
            context.launch(place, task);
        }
    }

    async fn message(&mut self, context: &mut Context<Task>, task: Task) {
        self.wanted.push(task);
        context.revive();
    }

    async fn update(&mut self, context: &mut Context<Task>, status: TaskStatus) {
        self.tell(context, SchedulerEvent::Update(Box::new(status)));
    }
}

/// The test's handle to a [`PlainScheduler`] scheduler.
pub(crate) struct SchedulerHandle {
    id: FrameworkId,
    sender: Sender<Task>,
    heard: mpsc::UnboundedReceiver<(SchedulerEvent, Sender<Task>)>,
    /// Every state of every task, in order.
    pub(crate) states: BTreeMap<TaskId, Vec<TaskState>>,
    /// The terminal update of every task, as sent by its agent.
    pub(crate) ends: BTreeMap<TaskId, TaskStatus>,
    again: usize,
    running: JoinHandle<()>,
}

impl SchedulerHandle {
    pub(crate) async fn start(masters: Masters, name: &str) -> anyhow::Result<Self> {
        let (tell, mut heard) = mpsc::unbounded_channel();
        let plain = PlainScheduler {
            wanted: Vec::new(),
            tell,
        };
        let running = proffer_sdk::run(plain, Options::new(masters, Framework::new(name)));
        let running = tokio::spawn(async move { drop(running.await) });
        let first = tokio::time::timeout(DEADLINE, heard.recv()).await?;
        let Some((SchedulerEvent::Registered(id), sender)) = first else {
            anyhow::bail!("the first news is {first:?}");
        };
        Ok(SchedulerHandle {
            id,
            sender,
            heard,
            states: BTreeMap::new(),
            ends: BTreeMap::new(),
            again: 0,
            running,
        })
    }

    /// Queues a task for the next offer.
    pub(crate) fn want(&self, task: Task) -> anyhow::Result<TaskId> {
        let id = task.id().clone();
        let sent = self.sender.send(task);
        sent.map_err(|_| anyhow::anyhow!("the scheduler has ended"))?;
        Ok(id)
    }

    pub(crate) async fn launch(&mut self, task: Task) -> anyhow::Result<TaskId> {
        let id = self.want(task)?;
        self.until(|playing| playing.last(&id) == Some(TaskState::TaskRunning))
            .await?;
        Ok(id)
    }

    pub(crate) fn last(&self, task: &TaskId) -> Option<TaskState> {
        self.states.get(task).and_then(|states| states.last()).copied()
    }

    pub(crate) async fn until(&mut self, holds: impl Fn(&Self) -> bool) -> anyhow::Result<()> {
        while !holds(self) {
            let heard = tokio::time::timeout(DEADLINE, self.heard.recv()).await;
            let heard = heard.with_context(|| format!("nothing more is heard after {:?}", self.states))?;
            match heard.context("the scheduler has ended")?.0 {
                SchedulerEvent::Registered(id) => anyhow::bail!("registered a second time, as {id}"),
                SchedulerEvent::Again => self.again += 1,
                // Only reconciliation reports this state, and the reconciliation of a new subscription may overlap the
                // next launch.
                SchedulerEvent::Update(status) if status.state() == TaskState::TaskStaging => {}
                SchedulerEvent::Update(status) => {
                    let states = self.states.entry(status.task_id.clone()).or_default();
                    states.push(status.state());
                    // Reconciliation updates have no uuid.
                    if status.uuid.is_some() && proffer_sdk::is_terminal(status.state()) {
                        self.ends.insert(status.task_id.clone(), *status);
                    }
                }
            }
        }
        Ok(())
    }
}

impl Drop for SchedulerHandle {
    fn drop(&mut self) {
        self.running.abort();
    }
}

/// The container ids of the first agent, which change if a task is restarted.
async fn containers(cluster: &mut Cluster) -> anyhow::Result<Vec<String>> {
    let containers = cluster.agent_client(0).await?.get_containers().await?.containers;
    let mut ids: Vec<_> = containers
        .into_iter()
        .map(|container| container.container_id.value)
        .collect();
    ids.sort();
    Ok(ids)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_killed_leader_costs_no_task_no_update_and_no_id() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("leader").masters(3).start().await?;
    let mut framework = SchedulerHandle::start(cluster.masters(), "leader").await?;
    let long = framework.launch(shell("sleep 1000").with_id("long")).await?;
    let gate = cluster.local().directory().join("gate");
    let line = format!("while ! [ -e {0} ]; do sleep 0.05; done; rm {0}", gate.display());
    let short = framework.launch(shell(&line).with_id("short")).await?;
    let before = containers(&mut cluster).await?;

    // The followers are paused, so that the task finishes while there is no leader. The agent must keep the update.
    let killed = cluster.leader().await?;
    let followers = [(killed + 1) % 3, (killed + 2) % 3];
    for follower in followers {
        cluster.local().master_at(follower).signal(Signal::STOP);
    }
    cluster.local().kill_master(killed);
    std::fs::write(&gate, "")?;
    until("the short task's last command", async || Ok(!gate.exists())).await?;
    for follower in followers {
        cluster.local().master_at(follower).signal(Signal::CONT);
    }
    framework
        .until(|playing| playing.last(&short) == Some(TaskState::TaskFinished))
        .await?;
    framework.until(|playing| playing.again == 1).await?;
    ensure!(cluster.leader().await? != killed);
    let third = framework.launch(shell("sleep 1000").with_id("third")).await?;

    let after = containers(&mut cluster).await?;
    ensure!(
        before.iter().filter(|id| after.contains(id)).count() == 1,
        "{before:?} {after:?}"
    );
    ensure!(framework.states[&short] == [TaskState::TaskRunning, TaskState::TaskFinished]);
    ensure!(
        framework.states[&long] == [TaskState::TaskRunning],
        "{:?}",
        framework.states
    );
    ensure!(framework.states[&third] == [TaskState::TaskRunning]);
    let known = cluster.operator().get_frameworks().await?.frameworks;
    ensure!(
        known.len() == 1 && known[0].framework_info.id.as_ref() == Some(&framework.id),
        "{known:?}"
    );

    cluster.local().restart_master(killed).await?;
    cluster.caught_up().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn nobody_notices_that_a_follower_is_killed() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("follower").masters(3).start().await?;
    let mut framework = cluster.framework("follower").await?;
    let offer = framework.next_offer().await?;
    let first = framework.launch(offer, shell("sleep 1000")).await?;
    framework.wait_for(&first, TaskState::TaskRunning).await?;

    let leader = cluster.leader().await?;
    let follower = (leader + 1) % 3;
    cluster.local().kill_master(follower);
    // Still in the first subscription, because this framework never resubscribes.
    let offer = framework.next_offer().await?;
    let second = framework.launch(offer, shell("true")).await?;
    framework.wait_for(&second, TaskState::TaskFinished).await?;
    ensure!(cluster.leader().await? == leader);

    cluster.local().restart_master(follower).await?;
    cluster.caught_up().await?;
    ensure!(
        cluster.leader().await? == leader,
        "a returning follower must not disturb"
    );
    framework.kill(&first, None).await?;
    framework.wait_for(&first, TaskState::TaskKilled).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn tasks_outlive_all_masters() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("all-masters").masters(3).start().await?;
    let mut framework = SchedulerHandle::start(cluster.masters(), "all-masters").await?;
    let task = framework.launch(shell("sleep 1000").with_id("lasting")).await?;
    let before = containers(&mut cluster).await?;
    for index in 0..3 {
        cluster.local().kill_master(index);
    }
    for index in 0..3 {
        cluster.local().restart_master(index).await?;
    }
    framework.until(|playing| playing.again == 1).await?;
    let second = framework.launch(shell("sleep 1000").with_id("second")).await?;
    ensure!(
        framework.states[&task] == [TaskState::TaskRunning],
        "{:?}",
        framework.states
    );
    ensure!(framework.states[&second] == [TaskState::TaskRunning]);
    let after = containers(&mut cluster).await?;
    ensure!(before.iter().all(|id| after.contains(id)), "{before:?} {after:?}");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn failover_deadlines_outlive_the_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("deadlines")
        .masters(3)
        .agents(0)
        .master_arg("--framework-resubscribe-timeout=500ms")
        .start()
        .await?;
    let patient = Framework::new("patient")
        .failover_timeout(Duration::from_secs(3600))
        .build();
    let patient = TestFramework::subscribe(cluster.masters(), patient).await?;
    let hasty = Framework::new("hasty").failover_timeout(Duration::from_secs(3)).build();
    let hasty = TestFramework::subscribe(cluster.masters(), hasty).await?;
    let (patient_info, hasty_info) = (patient.info().clone(), hasty.info().clone());
    drop((patient, hasty));
    let mut operator = cluster.operator();
    until("both to be disconnected", async || {
        let known = operator.get_frameworks().await?.frameworks;
        Ok(known.iter().all(|framework| !framework.connected))
    })
    .await?;

    let killed = cluster.kill_leader().await?;
    cluster.leader().await?;
    let mut operator = cluster.operator();
    until("the hasty one to be removed", async || {
        let frameworks = operator.get_frameworks().await?;
        let completed = frameworks.completed_frameworks.iter();
        let names: Vec<_> = completed
            .map(|framework| framework.framework_info.name.clone())
            .collect();
        ensure!(!names.contains(&"patient".to_owned()), "removed long before its time");
        Ok(names == ["hasty"])
    })
    .await?;
    let back = TestFramework::subscribe(cluster.masters(), patient_info.clone()).await?;
    ensure!(Some(back.id()) == patient_info.id.as_ref());
    let refused = TestFramework::subscribe(cluster.masters(), hasty_info).await;
    let refused = refused.expect_err("its id is used up").to_string();
    ensure!(refused.contains("removed"), "{refused}");
    cluster.local().restart_master(killed).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn only_the_leader_shakes_hands_with_who_wants_the_leader() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("failover-handshakes")
        .masters(3)
        .agents(0)
        .start()
        .await?;
    let settings = client::settings(cluster.authority()?.pin(), None);
    let masters = cluster.local().master_addresses().to_vec();
    let who_shakes_hands = async |connector: Connector| {
        let mut who = Vec::new();
        for (index, master) in masters.iter().enumerate() {
            let opened = connector.open(&format!("http://{master}").parse()?).await;
            who.extend(opened.ok().map(|_| index));
        }
        anyhow::Ok(who)
    };
    ensure!(who_shakes_hands(Connector::to_masters(settings.clone())).await? == [0, 1, 2]);
    // On a busy machine the leader may change meanwhile.
    crate::until("the leader alone to shake hands", async || {
        let who = who_shakes_hands(Connector::to_masters(client::for_leader(&settings))).await?;
        Ok(who == [cluster.leader().await?])
    })
    .await?;
    cluster.stop().await
}
