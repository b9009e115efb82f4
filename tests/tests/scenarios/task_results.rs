//! Exit codes and `data` reach the scheduler through elections and restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer_proto::v1::{CommandInfo, ExecutorInfo, Offer, TaskId, TaskInfo, TaskState, TaskStatus, executor_info};
use proffer_sdk::offers::Matcher;
use proffer_sdk::operator::TaskQuery;
use proffer_sdk::{Framework, Task};
use proffer_tests::cluster::built;
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation, until};

use crate::shell;

const TASKS_PER_ELECTION: u8 = 16;

/// Returns a task of the harness's `result-executor`.
fn returning(bytes: usize, when: &str) -> anyhow::Result<Task> {
    let executor = ExecutorInfo {
        r#type: Some(executor_info::Type::Custom.into()),
        executor_id: "results".into(),
        command: Some(CommandInfo {
            value: Some(format!("exec {} result-executor", built("proffer-harness")?.display())),
            ..CommandInfo::default()
        }),
        ..ExecutorInfo::default()
    };
    Ok(Task::on_executor("result", executor, format!("{bytes} {when}"))
        .cpus(0.1)
        .mem(32.0))
}

pub(crate) async fn subscribe(cluster: &mut Cluster) -> anyhow::Result<TestFramework> {
    let mut info = Framework::new("durable").build();
    info.failover_timeout = Some(3600.0);
    TestFramework::subscribe(cluster.masters(), info).await
}

fn place_all(offer: &Offer, tasks: Vec<Task>) -> anyhow::Result<Vec<TaskInfo>> {
    let mut matcher = Matcher::new([offer]);
    let place = |task: Task| {
        let placement = matcher.place(task.shape()).context("the offer is too small")?;
        Ok(task.at(&placement))
    };
    tasks.into_iter().map(place).collect()
}

/// The results exceed the limits of an executor's call, of a registration and of a scheduler's event queue.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn many_large_results_survive_restarts_of_agent_master_and_scheduler() -> anyhow::Result<()> {
    large_results_survive_restarts(30, 4_000_000).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_survive_restarts_and_an_oversized_one_fails_alone() -> anyhow::Result<()> {
    large_results_survive_restarts(3, 1_500_000).await
}

async fn large_results_survive_restarts(count: usize, bytes: usize) -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder(&format!("large-results-{count}"))
        .cpus(8.0)
        .mem(4096)
        .start()
        .await?;
    let mut framework = subscribe(&mut cluster).await?;
    let mut tasks = vec![
        returning(0, "3600000")?.mem(1024.0),
        returning(5_000_000, "disconnected")?,
    ];
    for _ in 0..count {
        tasks.push(returning(bytes, "disconnected")?);
    }
    let offer = framework.next_offer().await?;
    let tasks = place_all(&offer, tasks)?;
    framework.launch_infos(&offer, tasks.clone()).await?;
    for task in &tasks {
        framework.wait_for(task, TaskState::TaskRunning).await?;
    }
    let info = framework.info().clone();
    drop(framework);

    let mut operator = cluster.operator();
    let mut have_terminated = async || {
        let tasks = operator.get_tasks().await?.tasks;
        anyhow::Ok(tasks.iter().filter(|task| task.state().is_terminal()).count() > count)
    };
    cluster.restart_agent(0).await?;
    until("the results in the journal", &mut have_terminated).await?;
    cluster.restart_agent(0).await?;
    cluster.restart_master().await?;
    until("the agent's registration", &mut have_terminated).await?;
    // The agent's response to a search follows its updates on the same stream.
    until("the results at the master", async || {
        let page = operator.search_all_tasks(&TaskQuery::default(), 1).await?;
        Ok(page.missing_agents.is_empty())
    })
    .await?;

    let mut framework = TestFramework::subscribe(cluster.masters(), info).await?;
    let oversized = framework.wait_for(&tasks[1], TaskState::TaskFailed).await?;
    ensure!(oversized.message().contains("4 MiB"), "{}", oversized.message());
    for task in &tasks[2..] {
        let status = framework.wait_for(task, TaskState::TaskFinished).await?;
        ensure!(status.data() == vec![b'r'; bytes], "{} bytes", status.data().len());
    }
    framework.kill(&tasks[0], None).await?;
    framework.wait_for(&tasks[0], TaskState::TaskKilled).await?;
    cluster.stop().await
}

/// The tasks of one election. An odd number is a task's exit code, and an even one the size of its `data`.
#[derive(Default)]
struct Round {
    open: BTreeMap<TaskId, (u8, TaskInfo)>,
    started: BTreeSet<TaskId>,
    results: usize,
}

impl Round {
    async fn launch(&mut self, framework: &mut TestFramework) -> anyhow::Result<()> {
        let task = |number: u8| {
            // The tasks terminate before, during and after the election.
            let delay_ms = u32::from(number) * 60;
            if number.is_multiple_of(2) {
                return returning(number.into(), &delay_ms.to_string());
            }
            Ok(shell(&format!("sleep 0.{delay_ms:03}; exit {number}"))
                .cpus(0.1)
                .mem(32.0))
        };
        let offer = framework.next_offer_of(2.0, 1024.0).await?;
        let tasks = place_all(&offer, (1..=TASKS_PER_ELECTION).map(task).collect::<Result<_, _>>()?)?;
        for (number, task) in (1..).zip(&tasks) {
            self.open.insert(task.task_id.clone(), (number, task.clone()));
        }
        framework.launch_infos(&offer, tasks.clone()).await?;
        for task in &tasks {
            framework.wait_for(task, TaskState::TaskRunning).await?;
        }
        Ok(())
    }

    async fn reconcile(&self, framework: &mut TestFramework) -> anyhow::Result<()> {
        let open = self.open.values();
        let open = open.map(|(_, task)| (task.task_id.clone(), Some(task.agent_id.clone())));
        framework.calls().reconcile(open.collect()).await?;
        framework.listen_for(Duration::from_millis(2)).await
    }

    /// Checks the first terminal status of each task.
    fn check(&mut self, updates: &[TaskStatus]) -> anyhow::Result<()> {
        for status in updates {
            if status.uuid.is_some() {
                self.started.insert(status.task_id.clone());
            }
            if !status.state().is_terminal() {
                continue;
            }
            let Some((number, _)) = self.open.remove(&status.task_id) else {
                continue;
            };
            if status.state() == TaskState::TaskGone && !self.started.contains(&status.task_id) {
                // The launch was lost in an unplanned election.
                continue;
            }
            let is_intact = if number.is_multiple_of(2) {
                status.data() == vec![b'r'; number.into()]
            } else {
                status.exit_status == Some(i32::from(number) << 8)
            };
            ensure!(
                is_intact && status.uuid.is_some(),
                "task {number} lost its result: {status:?}"
            );
            self.results += 1;
        }
        Ok(())
    }
}

async fn elections_lose_no_result(elections: usize) -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder(&format!("election-results-{elections}"))
        .masters(3)
        .agents(2);
    let mut cluster = builder.cpus(8.0).mem(4096).start().await?;
    let mut framework = subscribe(&mut cluster).await?;
    let mut results = 0;
    for _ in 0..elections {
        cluster.caught_up().await?;
        let mut round = Round::default();
        if let Err(error) = round.launch(&mut framework).await {
            eprintln!("a launch was interrupted: {error:#}");
        }
        let killed = cluster.kill_leader().await?;
        round.check(framework.updates())?;
        framework = framework.fail_over().await?;

        let deadline = Instant::now() + DEADLINE;
        while !round.open.is_empty() {
            ensure!(Instant::now() < deadline, "no result of {:?}", round.open.keys());
            let seen = framework.updates().len();
            let reconciled = round.reconcile(&mut framework).await;
            round.check(&framework.updates()[seen..])?;
            if reconciled.is_err() {
                framework = framework.fail_over().await?;
            }
        }
        results += round.results;
        cluster.local().restart_master(killed).await?;
    }
    eprintln!("{results} results were intact in {elections} elections");
    ensure!(
        results * 2 > elections * usize::from(TASKS_PER_ELECTION),
        "too few tasks ran"
    );
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_elections_lose_no_exit_code_or_data() -> anyhow::Result<()> {
    elections_lose_no_result(3).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run slow"]
async fn a_hundred_elections_lose_no_exit_code_or_data() -> anyhow::Result<()> {
    elections_lose_no_result(100).await
}
