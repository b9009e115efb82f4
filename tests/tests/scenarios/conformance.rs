//! The conformance suite: every bundled scheduler meets the same situations, on one cluster of two agents.
//!
//! Each scheduler runs one task with the same fields in a role of its own. The masters' task list shows the outcome.
//! Meanwhile another role's endless batch tasks run on both agents, and thousands wait. They leave the room that a new
//! task needs. In the situation that fills the cluster, and in [`full_cluster`], they leave none.

mod full_cluster;
mod pool_client;
mod schedulers;
mod situations;
mod streaming_gangs;
mod task_fields;

use anyhow::{Context as _, ensure};
use proffer::local::AgentOptions;
use proffer_proto::v1::{Task, TaskState};
use proffer_sdk::operator::OperatorClient;
use proffer_tests::{Cluster, require_isolation, until};
use tokio::sync::Mutex;

use self::schedulers::{KINDS, Kind, Scheduler, Server};
use self::situations::SITUATIONS;
use crate::administer;

/// The host names of the agents. The first has a GPU. Schedulers connect to them, so they are loopback addresses.
const HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];
/// The CPUs of an agent that remain beside its task of the backlog.
const AGENT_CPUS: f64 = 2.0;
const BACKLOG_CPUS: f64 = 3.0;
/// The role of the endless batch tasks.
const BACKLOG: &str = "backlog";
const SLEEP: &str = "exec sleep 1000";
/// The role of the small tasks that compete with a large one.
const SWEEP: &str = "sweep";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn every_scheduler_handles_every_situation() -> anyhow::Result<()> {
    require_isolation!();
    let mut bench = Bench::start().await?;
    let mut schedulers = Vec::new();
    for kind in KINDS {
        schedulers.push(Scheduler::start(&mut bench.cluster, kind).await?);
    }
    let mut failures = Vec::new();
    for (name, situation) in SITUATIONS {
        for scheduler in &mut schedulers {
            let (started, role) = (std::time::Instant::now(), scheduler.role());
            bench.until_running(BACKLOG, HOSTS.len()).await?;
            if let Err(error) = situation(&mut bench, scheduler).await {
                eprintln!("{role} {name}: {error:#}");
                failures.push(format!("{role} {name}"));
            }
            bench.remove(scheduler).await.with_context(|| failures.join("\n"))?;
            eprintln!("{role} {name}: {:.1?}", started.elapsed());
        }
    }
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    for scheduler in schedulers {
        scheduler.stop().await?;
    }
    bench.backlog.stop().await?;
    bench.cluster.stop().await
}

/// The cluster, as an operator sees it.
struct Bench {
    cluster: Cluster,
    masters: String,
    operator: Mutex<OperatorClient>,
    /// The agent ids, in the order of [`HOSTS`].
    agents: Vec<String>,
    backlog: Server,
}

impl Bench {
    async fn start() -> anyhow::Result<Self> {
        let builder = Cluster::builder("conformance").agents(0).role(SWEEP).role(BACKLOG);
        let builder = KINDS.iter().fold(builder, |builder, kind| builder.role(kind.role()));
        let mut cluster = builder.default_offer_patience().start().await?;
        let (mut operator, mut agents) = (cluster.operator(), Vec::new());
        for (index, host) in HOSTS.into_iter().enumerate() {
            let (first, last) = (
                proffer_tests::cluster::free_port()?,
                proffer_tests::cluster::free_port()?,
            );
            let mut args = vec![format!("--hostname={host}"), "--allow-root-tasks".to_owned()];
            args.extend((index == 0).then(|| "--devices=gpus=/dev/full".to_owned()));
            let ports = format!("[{first}-{first},{last}-{last}]");
            let options = AgentOptions {
                resources: Some(format!(
                    "cpus:{};mem:1024;disk:1024;ports:{ports}",
                    AGENT_CPUS + BACKLOG_CPUS
                )),
                args,
                ..AgentOptions::default()
            };
            cluster.local().add_agent(options).await?;
            until("the agent to register", async || {
                let infos = operator
                    .get_agents()
                    .await?
                    .agents
                    .into_iter()
                    .map(|agent| agent.agent_info);
                let id = infos.filter(|info| info.hostname == host).find_map(|info| info.id);
                agents.extend(id.map(|id| id.value));
                Ok(agents.len() > index)
            })
            .await?;
        }
        let backlog = Server::start(&mut cluster, Kind::Jobs, BACKLOG, BACKLOG).await?;
        backlog.submit_backlog(BACKLOG, BACKLOG_CPUS).await?;
        Ok(Self {
            backlog,
            masters: cluster.addresses(),
            cluster,
            operator: Mutex::new(operator),
            agents,
        })
    }

    async fn administer(&self, line: &str) -> anyhow::Result<()> {
        administer(&self.masters, &line.split(' ').collect::<Vec<_>>())
            .await
            .map(drop)
    }

    /// The tasks of a role that the masters know, including terminated ones.
    async fn tasks(&self, role: &str) -> anyhow::Result<Vec<Task>> {
        let listed = self.operator.lock().await.get_tasks().await?;
        let has_role = |task: &Task| {
            let mut allocations = task
                .resources
                .iter()
                .filter_map(|resource| resource.allocation_info.as_ref());
            allocations.any(|allocation| allocation.role() == role)
        };
        Ok(listed
            .tasks
            .into_iter()
            .chain(listed.completed_tasks)
            .filter(has_role)
            .collect())
    }

    /// The index of the agent of each task of a role in this state.
    async fn agents_of(&self, role: &str, state: TaskState) -> anyhow::Result<Vec<usize>> {
        let tasks = self.tasks(role).await?.into_iter().filter(|task| task.state() == state);
        let index = |task: Task| self.agents.iter().position(|id| *id == task.agent_id.value);
        Ok(tasks.filter_map(index).collect())
    }

    /// Waits until a task of the role runs on an agent that `is_wanted` accepts, and returns that agent.
    async fn running(&self, role: &str, is_wanted: impl Fn(usize) -> bool) -> anyhow::Result<usize> {
        let mut found = None;
        until("a running task", async || {
            let agents = self.agents_of(role, TaskState::TaskRunning).await?;
            found = agents.into_iter().find(|agent| is_wanted(*agent));
            Ok(found.is_some())
        })
        .await?;
        found.context("an agent")
    }

    async fn until_running(&self, role: &str, count: usize) -> anyhow::Result<()> {
        until(&format!("{count} running tasks of {role}"), async || {
            Ok(self.agents_of(role, TaskState::TaskRunning).await?.len() == count)
        })
        .await
    }

    /// Removes a scheduler's workload, and waits until its tasks have terminated.
    async fn remove(&self, scheduler: &mut Scheduler) -> anyhow::Result<()> {
        scheduler.remove().await?;
        self.terminated(scheduler.role()).await
    }

    async fn terminated(&self, role: &str) -> anyhow::Result<()> {
        until(&format!("the tasks of {role} to terminate"), async || {
            Ok(self.tasks(role).await?.iter().all(|task| task.state().is_terminal()))
        })
        .await
    }
}
