//! The injection of each standard fault, and the conditions under which the framework has recovered from it.

use std::time::{Duration, Instant};

use proffer_proto::v1::{AgentId, Task, TaskState};

use super::StandardFaults;
use super::view::View;
use crate::operator::OperatorClient;
use crate::testing::local_cluster::{TIMEOUT, Wait};
use crate::testing::{Fault, LocalCluster, LocalClusterError};

/// The time that a scheduler gets for a reaction that the masters cannot observe.
const REACTION_TIME: Duration = Duration::from_secs(2);
/// How often a fault is injected while it misses, because its tasks finished just before.
const ATTEMPTS_MAX: usize = 5;
const KEEP_TASKS_RUNNING: &str = "tasks must run until `faults_over_file` exists";

type Result<T> = std::result::Result<T, LocalClusterError>;

pub(super) struct Injector<'a> {
    settings: &'a StandardFaults<'a>,
    cluster: &'a mut LocalCluster,
    operator: OperatorClient,
    /// The index of the scheduler that must be alive.
    scheduler: usize,
    /// A deactivated agent. It has room for replacements even if the workload fills all others.
    spare: Option<usize>,
}

/// The agent that a fault hits.
struct Target {
    index: usize,
    id: AgentId,
}

#[derive(PartialEq)]
enum Impact {
    Hit,
    Missed,
}

impl<'a> Injector<'a> {
    /// Starts the scheduler, and waits until a task runs.
    pub(super) async fn start(settings: &'a StandardFaults<'a>, cluster: &'a mut LocalCluster) -> Result<Self> {
        // An earlier run on this cluster may have left it.
        let _ = std::fs::remove_file(cluster.faults_over_file());
        let last_agent = cluster.agent_ids().len() - 1;
        let mut injector = Injector {
            settings,
            operator: cluster.operator(),
            cluster,
            scheduler: 0,
            spare: None,
        };
        if !settings.waits_for_agents {
            injector.make_spare(last_agent).await?;
        }
        injector.scheduler = injector.cluster.start_scheduler(settings.command)?;
        injector.wait_until_steady().await?;
        Ok(injector)
    }

    /// Injects a fault while tasks run, and waits until the framework has recovered.
    pub(super) async fn inject(&mut self, fault: Fault) -> Result<()> {
        for _ in 0..ATTEMPTS_MAX {
            let before = self.wait_until_steady().await?;
            let target = self.choose_target(&before)?;
            let mut impact = Impact::Hit;
            match fault {
                Fault::SchedulerKill => self.kill_scheduler(&before).await?,
                Fault::Takeover => self.take_over(&before).await?,
                Fault::Election => self.kill_leader().await?,
                Fault::AgentRestart => self.restart_agent(&before, &target).await?,
                Fault::LostAgent => impact = self.lose_agent(&target).await?,
                Fault::Drain => impact = self.drain(&before, &target).await?,
            }
            if impact == Impact::Hit {
                return self.wait_until_steady().await.map(drop);
            }
        }
        Err(self
            .cluster
            .failure(format!("it hit no running task; {KEEP_TASKS_RUNNING}")))
    }

    /// Lets the workload finish, and returns the index of its scheduler.
    pub(super) async fn finish(mut self) -> Result<usize> {
        self.release_spare().await?;
        let path = self.cluster.faults_over_file();
        std::fs::write(&path, "").map_err(|source| LocalClusterError::Log { path, source })?;
        if self.settings.is_endless {
            return Ok(self.scheduler);
        }

        let wait = Wait::new(
            "the scheduler to exit after the faults (see `StandardFaults::endless`)",
            self.settings.timeout,
        );
        loop {
            match self.cluster.scheduler(self.scheduler).exit_status() {
                None => wait.tick(self.cluster).await?,
                Some(status) if status.success() => break,
                Some(status) => return Err(self.scheduler_failure(&format!("failed ({status}) after the faults"))),
            }
        }
        let wait = Wait::new("the tasks of the finished scheduler to stop", self.settings.timeout);
        while self.view().await?.active().next().is_some() {
            wait.tick(self.cluster).await?;
        }
        Ok(self.scheduler)
    }

    async fn kill_scheduler(&mut self, before: &View) -> Result<()> {
        self.cluster.scheduler(self.scheduler).restart().await?;
        self.wait_for_new_subscription(before).await
    }

    /// Pausing the first scheduler makes a standby take over, and does not hinder a program without an election.
    async fn take_over(&mut self, before: &View) -> Result<()> {
        let replaced = self.scheduler;
        self.cluster.scheduler(replaced).pause();
        self.scheduler = self.cluster.start_scheduler(self.settings.command)?;
        self.wait_for_new_subscription(before).await?;

        // It still believes that it is active, and gets the chance to do harm.
        self.cluster.scheduler(replaced).resume();
        let resumed_at = Instant::now();
        let wait = Wait::new("the replaced scheduler", TIMEOUT);
        while resumed_at.elapsed() < REACTION_TIME && self.cluster.scheduler(replaced).exit_status().is_none() {
            wait.tick(self.cluster).await?;
        }
        self.cluster.scheduler(replaced).kill();
        Ok(())
    }

    async fn kill_leader(&mut self) -> Result<()> {
        let leader = self.cluster.leader().await?;
        self.cluster.master(leader).kill();
        // A smaller group has no quorum until the master is back.
        if self.cluster.masters().addresses().len() >= 3 {
            self.cluster.leader().await?;
        }
        self.cluster.master(leader).restart().await
    }

    async fn restart_agent(&mut self, before: &View, target: &Target) -> Result<()> {
        self.cluster.agent(target.index).restart().await?;
        let has_registered = |view: &View| view.registered_at(&target.id) != before.registered_at(&target.id);
        self.wait_for_cluster("the agent to register", has_registered)
            .await
            .map(drop)
    }

    async fn lose_agent(&mut self, target: &Target) -> Result<Impact> {
        self.cluster.agent(target.index).pause();
        let before = self.view().await?;
        let is_back = |view: &View| view.registered_at(&target.id).is_some();
        let unreachable = self
            .wait_for_cluster("the agent to become unreachable", |view| !is_back(view))
            .await?;
        // An update may have been in flight when the agent was paused.
        let was_hit = |task: &&Task| task.agent_id == target.id && !unreachable.has_finished(task);
        let hit: Vec<&Task> = before.running().filter(was_hit).collect();
        let movable: Vec<&Task> = hit.iter().copied().filter(|task| self.is_movable(task)).collect();

        // A new task may be other work than a replacement, so it does not prove that the grace period has passed.
        tokio::time::sleep(self.settings.lost_after + REACTION_TIME).await;
        if !movable.is_empty() {
            self.release_spare().await?;
            self.wait_for_replacement(&before).await?;
        }
        if !hit.is_empty() && movable.len() == hit.len() {
            self.make_spare(target.index).await?;
        }

        self.cluster.agent(target.index).resume();
        self.wait_for_cluster("the agent to return", is_back).await?;
        // The scheduler may keep either copy of a task.
        let has_no_duplicates = |view: &View| {
            let was_lost =
                |task: &&Task| task.agent_id == target.id && movable.iter().any(|lost| lost.task_id == task.task_id);
            let is_killed_replacement =
                |task: &&Task| task.agent_id != target.id && task.state() == TaskState::TaskKilled;
            view.active().filter(was_lost).count() <= view.launched_since(&before).filter(is_killed_replacement).count()
        };
        self.wait_for(
            "the scheduler to kill the lost tasks, which have returned",
            has_no_duplicates,
        )
        .await?;
        Ok(if hit.is_empty() { Impact::Missed } else { Impact::Hit })
    }

    async fn drain(&mut self, before: &View, target: &Target) -> Result<Impact> {
        self.release_spare().await?;
        self.cluster.drain(target.index).await?;
        let drained = self.view().await?;
        let was_hit = |task: &&Task| task.agent_id == target.id && !drained.has_finished(task);
        let hit: Vec<&Task> = before.running().filter(was_hit).collect();

        if hit.iter().all(|task| self.is_movable(task)) {
            self.spare = Some(target.index);
        } else {
            self.cluster.reactivate(target.index).await?;
        }
        if hit.is_empty() {
            return Ok(Impact::Missed);
        }
        self.wait_for_replacement(before).await?;
        Ok(Impact::Hit)
    }

    fn choose_target(&mut self, steady: &View) -> Result<Target> {
        let id = steady
            .oldest_running()
            .expect("a task runs in a steady cluster")
            .agent_id
            .clone();
        let index = self.cluster.agent_ids().iter().position(|known| *known == id);
        let index = index.ok_or_else(|| {
            self.cluster
                .failure(format!("the cluster did not start the agent {id}"))
        })?;
        Ok(Target { index, id })
    }

    fn is_movable(&self, task: &Task) -> bool {
        let mut disks = task.resources.iter().filter_map(|resource| resource.disk.as_ref());
        !self.settings.waits_for_agents && disks.all(|disk| disk.persistence.is_none())
    }

    async fn make_spare(&mut self, agent: usize) -> Result<()> {
        self.spare = Some(agent);
        let id = self.cluster.agent_ids()[agent].clone();
        self.cluster.check_call(self.operator.deactivate_agent(id).await)
    }

    async fn release_spare(&mut self) -> Result<()> {
        match self.spare.take() {
            Some(agent) => self.cluster.reactivate(agent).await,
            None => Ok(()),
        }
    }

    /// Waits until all agents and the scheduler are connected, and a task runs.
    async fn wait_until_steady(&mut self) -> Result<View> {
        let agents = self.cluster.agent_ids().to_vec();
        let has_all_agents = |view: &View| agents.iter().all(|id| view.registered_at(id).is_some());
        self.wait_for_cluster("the agents to register", has_all_agents).await?;
        self.wait_for("the scheduler to subscribe", |view| !view.subscriptions().is_empty())
            .await?;
        self.wait_for("the tasks of an earlier framework id to stop", |view| {
            !view.has_orphans()
        })
        .await?;
        let what = format!("a running task ({KEEP_TASKS_RUNNING})");
        self.wait_for(&what, |view| view.running().next().is_some()).await
    }

    async fn wait_for_new_subscription(&mut self, before: &View) -> Result<()> {
        let old = before.subscriptions();
        let has_new = |view: &View| {
            view.subscriptions()
                .iter()
                .any(|subscription| !old.contains(subscription))
        };
        self.wait_for("the new scheduler to subscribe", has_new).await.map(drop)
    }

    async fn wait_for_replacement(&mut self, before: &View) -> Result<()> {
        let has_started = |task: &Task| matches!(task.state(), TaskState::TaskRunning | TaskState::TaskFinished);
        let is_replaced = |view: &View| view.launched_since(before).any(has_started);
        self.wait_for("the scheduler to replace the agent's tasks", is_replaced)
            .await
            .map(drop)
    }

    /// Waits for a condition that depends on the framework.
    async fn wait_for(&mut self, what: &str, holds: impl Fn(&View) -> bool) -> Result<View> {
        self.poll(Wait::new(what, self.settings.timeout), holds).await
    }

    /// Waits for a condition that depends only on masters and agents.
    async fn wait_for_cluster(&mut self, what: &str, holds: impl Fn(&View) -> bool) -> Result<View> {
        self.poll(Wait::new(what, TIMEOUT), holds).await
    }

    async fn poll(&mut self, wait: Wait<'_>, holds: impl Fn(&View) -> bool) -> Result<View> {
        loop {
            let view = self.view().await?;
            if let Some(status) = self.cluster.scheduler(self.scheduler).exit_status() {
                let what = format!("exited ({status}) before the faults were over; {KEEP_TASKS_RUNNING}");
                return Err(self.scheduler_failure(&what));
            }
            if holds(&view) {
                return Ok(view);
            }
            wait.tick(self.cluster).await?;
        }
    }

    async fn view(&mut self) -> Result<View> {
        self.cluster.check_call(self.operator.get_state().await).map(View::new)
    }

    /// Prints the end of the scheduler's log, because the files of a CI machine may be inaccessible.
    fn scheduler_failure(&mut self, what: &str) -> LocalClusterError {
        eprintln!(
            "the end of the scheduler's log:\n{}",
            self.cluster.scheduler(self.scheduler).log_tail()
        );
        self.cluster.failure(format!("scheduler-{} {what}", self.scheduler))
    }
}
