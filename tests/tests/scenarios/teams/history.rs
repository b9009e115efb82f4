//! Finished tasks: the search, and access to their sandboxes by their stored role.

use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use proffer_proto::v1::{ExecutorId, TaskState};
use proffer_sdk::operator::{AgentClient, AgentTokens, MissingReason, SandboxState, TaskPage, TaskQuery, TaskRecord};
use proffer_sdk::{CallError, Framework};
use proffer_tests::load::{Fleet, FleetOptions, TASKS_PER_WORKLOAD, finished_task};
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, TestFramework, require_isolation, until};
use rustix::process::Signal;
use serde_json::Value;

fn by_id(id: &str) -> TaskQuery {
    let mut query = TaskQuery::default();
    query.id = Some(id.to_owned());
    query
}

/// Repeats a search until its page meets the condition.
async fn search_until(caller: &Caller, id: &str, holds: impl Fn(&TaskPage) -> bool) -> anyhow::Result<TaskPage> {
    let (mut operator, mut page) = (caller.operator(), TaskPage::default());
    let waited = until("the search's result", async || {
        page = operator.search_tasks(&by_id(id)).await?;
        Ok(holds(&page))
    });
    waited.await.with_context(|| format!("{id}: {page:?}"))?;
    Ok(page)
}

/// Repeats a search until every agent has answered in time, which a busy machine does not guarantee.
async fn without_timeouts(mut search: impl AsyncFnMut() -> Result<TaskPage, CallError>) -> anyhow::Result<TaskPage> {
    let mut page = TaskPage::default();
    let waited = until("a search without timeouts", async || {
        page = search().await?;
        Ok(page
            .missing_agents
            .iter()
            .all(|agent| agent.reason != MissingReason::TimedOut))
    });
    waited.await.with_context(|| format!("{:?}", page.missing_agents))?;
    Ok(page)
}

/// Waits until the task's agent reports it as finished.
async fn finished(caller: &Caller, id: &str) -> anyhow::Result<TaskRecord> {
    let is_readable = |record: &TaskRecord| record.ended_at.is_some() && record.sandbox == SandboxState::Available;
    let page = search_until(
        caller,
        id,
        |page| matches!(&page.tasks[..], [only] if is_readable(only)),
    );
    Ok(page.await?.tasks.remove(0))
}

async fn stdout(caller: &Caller, record: &TaskRecord) -> anyhow::Result<String> {
    let (task, address) = (&record.task, record.agent_address.as_deref().context("an address")?);
    let tokens = AgentTokens::new(&caller.masters(), task.agent_id.clone());
    let tokens = tokens.within(&task.framework_id, &ExecutorId::from(task.task_id.as_str()));
    let mut agent = AgentClient::connect_with(address, tokens).await?;
    let file = agent
        .read_file(&format!("{}/stdout", record.sandbox_path), 0, None)
        .await?;
    Ok(String::from_utf8(file.data)?)
}

/// Launches a task in a role, and waits for a state.
async fn run(framework: &mut TestFramework, role: &str, id: &str, line: &str, state: TaskState) -> anyhow::Result<()> {
    loop {
        let offer = framework.next_offer().await?;
        if offer.allocation_info.as_ref().is_some_and(|info| info.role() == role) {
            let task = crate::shell(line).with_id(id).label("service", "web");
            let task = framework.launch(offer, task).await?;
            return framework.wait_for(&task, state).await.map(drop);
        }
        framework.decline(offer, 0.1).await?;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_finished_task_is_found_and_read_by_its_role_while_its_sandbox_exists() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("finished-tasks").masters(1).agents(1)).await?;
    let (admin, anna, bert, lister) = (
        teams.admin.clone(),
        teams.a.clone(),
        teams.b.clone(),
        teams.lister.clone(),
    );
    let owner = admin.add("olga", &["--grant=run=a", "--grant=run=b"]).await?;
    let info = Framework::new("nightly").user("nobody").roles(["a", "b"]).build();
    let mut framework = TestFramework::subscribe(owner.masters(), info).await?;
    run(
        &mut framework,
        "a",
        "crash",
        "echo apple; exit 3",
        TaskState::TaskFailed,
    )
    .await?;
    run(
        &mut framework,
        "b",
        "server",
        "echo pear; sleep 1000",
        TaskState::TaskRunning,
    )
    .await?;
    let active = bert.operator().search_tasks(&by_id("server")).await?.tasks;
    ensure!(matches!(&active[..], [only] if only.ended_at.is_none()), "{active:?}");
    ensure!(active[0].sandbox == SandboxState::Available && active[0].agent_address.is_some());

    // A task that exits while its agent is down has the time of its exit.
    let go = teams.data.join("go");
    let line = format!("until [ -e {} ]; do sleep 0.05; done", go.display());
    run(&mut framework, "a", "unseen", &line, TaskState::TaskRunning).await?;
    let container = framework
        .updates()
        .last()
        .and_then(|status| status.container_status.clone()?.container_id);
    let exit = format!("run/containers/{}/exit", container.context("a container")?.value);
    let exit = teams.cluster.agent(0).spec().directory.join(exit);
    teams.cluster.agent(0).kill();
    std::fs::write(go, "")?;
    until("the exit file", async || Ok(exit.exists())).await?;
    let restarted_at = SystemTime::now();
    teams.cluster.agent(0).restart()?;
    let unseen = finished(&anna, "unseen").await?;
    ensure!(
        unseen.ended_at <= Some(restarted_at) && unseen.cpu_time().is_some(),
        "{unseen:?}"
    );

    // The framework is removed, and nothing remembers it but the agent's disk.
    admin.operator().teardown(framework.id().clone()).await?;
    ensure!(finished(&bert, "server").await?.task.state() == TaskState::TaskKilled);
    teams.cluster.restart_agent(0).await?;
    teams.cluster.restart_master().await?;
    let crash = finished(&anna, "crash").await?;
    ensure!(
        crash.status().and_then(|status| status.exit_status) == Some(3 << 8),
        "{crash:?}"
    );
    ensure!(crash.role.as_deref() == Some("a") && crash.framework_name.as_deref() == Some("nightly"));
    ensure!(crash.workload() == Some(("service", "web")) && crash.hostname.is_some());
    ensure!(
        crash.started_at.is_some() && crash.started_at < crash.ended_at,
        "{crash:?}"
    );
    ensure!(
        crash.cpu_time().is_some() && crash.memory_peak_bytes() > Some(0),
        "{crash:?}"
    );
    for reader in [&anna, &owner, &admin] {
        ensure!(stdout(reader, &finished(reader, "crash").await?).await? == "apple\n");
    }
    ensure!(bert.operator().search_tasks(&by_id("crash")).await?.tasks.is_empty());
    ensure!(stdout(&bert, &crash).await.is_err());
    let denied = stdout(&lister, &finished(&lister, "crash").await?).await.err();
    ensure!(format!("{denied:?}").contains("lena"), "{denied:?}");

    // A frozen agent and a stopped one are named.
    let is_missing = |reason| move |page: &TaskPage| page.missing_agents.iter().any(|agent| agent.reason == reason);
    teams.cluster.agent(0).signal(Signal::STOP);
    search_until(&anna, "crash", is_missing(MissingReason::TimedOut)).await?;
    teams.cluster.agent(0).kill();
    search_until(&anna, "crash", is_missing(MissingReason::Down)).await?;

    // The agent comes back with a new id.
    admin.operator().mark_agent_gone(crash.task.agent_id.clone()).await?;
    teams.cluster.expect_error("the master rejected this agent");
    let work = teams.cluster.local().agent_work_directory(0);
    std::fs::remove_file(work.join("certificate"))?;
    let token = admin.succeed(&["access", "join", "--token"]).await?;
    let args = &mut teams.cluster.agent(0).spec_mut().args;
    args.retain(|arg| !arg.starts_with("--join-token"));
    args.push(format!("--join-token={}", token.trim()));
    teams.cluster.agent(0).restart()?;
    let moved = finished(&anna, "crash").await?;
    ensure!(moved.task.agent_id != crash.task.agent_id && stdout(&anna, &moved).await? == "apple\n");

    let sandboxes = work.join("sandboxes");
    let task = sandboxes.join(crash.task.framework_id.as_str()).join("crash");
    std::fs::rename(&task, sandboxes.with_file_name("collected")).with_context(|| task.display().to_string())?;
    let page = anna.operator().search_tasks(&by_id("crash")).await?;
    ensure!(page.tasks[0].sandbox == SandboxState::Collected, "{page:?}");
    teams.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn the_leader_merges_the_histories_of_many_agents() -> anyhow::Result<()> {
    const FINISHED: usize = 2_000;
    let mut teams = Teams::start(Cluster::builder("task-search").masters(3).agents(0)).await?;
    let masters = teams.cluster.masters();
    let fleet = |agents, finished_tasks| {
        Fleet::start(&FleetOptions {
            finished_tasks,
            ..FleetOptions::new(masters.clone(), agents)
        })
    };
    let (many, too_old) = (fleet(50, FINISHED)?, fleet(1, 0)?);
    many.all_attached(DEADLINE).await?;
    too_old.all_attached(DEADLINE).await?;
    let id = |number: usize| finished_task(number).task.task_id.value;
    let ids = |page: &TaskPage| Vec::from_iter(page.tasks.iter().map(|record| record.task.task_id.value.clone()));

    let mut query = TaskQuery::default();
    let all = without_timeouts(async || teams.admin.operator().search_all_tasks(&query, usize::MAX).await).await?;
    let missing = &all.missing_agents[..];
    ensure!(
        matches!(missing, [agent] if agent.reason == MissingReason::TooOld),
        "{missing:?}"
    );
    ensure!(ids(&all) == Vec::from_iter((0..FINISHED).rev().map(id)) && all.next_page_token.is_none());
    // Half of the agents have all tasks of this role, so they are asked again.
    query.limit = Some(200);
    let page = without_timeouts(async || teams.a.operator().search_tasks(&query).await).await?;
    ensure!(ids(&page) == Vec::from_iter((0..FINISHED).step_by(2).rev().take(200).map(id)));
    query.agent_id = Some(page.tasks[0].task.agent_id.clone());
    let page = without_timeouts(async || teams.a.operator().search_tasks(&query).await).await?;
    ensure!(page.tasks.len() == FINISHED / 50 && page.missing_agents.is_empty() && page.next_page_token.is_none());

    let follower = (teams.cluster.leader().await? + 1) % 3;
    let follower = teams
        .cluster
        .addresses()
        .split(',')
        .nth(follower)
        .context("an address")?
        .to_owned();
    let anna = teams.a.clone();
    let get = async |query: &str| anna.http("GET", &follower, &format!("/tasks/search?{query}"), "").await;
    let (status, body) = get("workload=service-3&state=TASK_FAILED&label=service=service-3&since=1").await?;
    let page: Value = serde_json::from_str(&body)?;
    ensure!(
        status == 200 && page["tasks"].as_array().map(Vec::len) == Some(TASKS_PER_WORKLOAD / 2),
        "{body}"
    );
    ensure!(page["tasks"][0]["sandbox"] == "available" && page["missing_agents"][0]["reason"] == "too_old");
    for (query, field) in [
        ("limit=0", "limit"),
        ("state=failed", "state"),
        ("page_token=x", "page_token"),
        ("job=x", "job"),
    ] {
        let (status, body) = get(query).await?;
        ensure!(status == 400 && body.contains(field), "{query}: {status} {body}");
    }

    many.begin_round();
    teams.cluster.kill_leader().await?;
    many.all_back(DEADLINE).await?;
    let page = without_timeouts(async || anna.operator().search_tasks(&by_id(&id(2))).await).await?;
    ensure!(ids(&page) == [id(2)]);
    teams.stop().await
}
