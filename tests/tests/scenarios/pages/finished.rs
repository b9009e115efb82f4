//! Finished tasks and out-of-memory kills on the pages, in events and in metrics. These tests need no browser.

use anyhow::{Context as _, ensure};
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_skip::wait::Wait;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation};

/// Waits until a page has this status and all these texts, and returns it.
async fn page_with(caller: &Caller, address: &str, path: &str, status: u16, texts: &[&str]) -> anyhow::Result<String> {
    let what = format!("{status} and {texts:?} at {path}");
    let wait = Wait::up_to(DEADLINE).every_ms(200);
    let page = wait.until(&what, async || {
        let (found, page) = caller.http("GET", address, path, "").await?;
        let is_complete = found == status && texts.iter().all(|text| page.contains(text));
        Ok(if is_complete {
            Ok(page)
        } else {
            Err(format!("{found} {page}"))
        })
    });
    page.await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_finished_task_outlasts_its_framework_and_the_leader() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("pages-finished").agents(1)).await?;
    let (anna, master) = (teams.a.clone(), teams.master.clone());
    let output = anna
        .run(&["run", "--", "sh", "-c", "echo marker-$((6 * 7)); exit 3"])
        .await?;
    ensure!(output.code == 3, "{output:?}");
    teams.cluster.restart_master().await?;

    let list = page_with(
        &anna,
        &master,
        "/ui/history?state=failed",
        200,
        &["code 3", "/files/stdout"],
    )
    .await?;
    let mut hrefs = list.split('"');
    let task = hrefs
        .find(|href| href.starts_with("/ui/tasks/"))
        .context("a link to the task")?;
    let id = task.rsplit('/').next().context("an id")?;
    let [files, stdout, download] = ["", "stdout", "stdout?download"].map(|path| format!("{task}/files/{path}"));
    page_with(&anna, &master, task, 200, &["marker-42", "code 3", "Ended", "Ran for"]).await?;
    page_with(&anna, &master, &files, 200, &[&stdout]).await?;
    for path in [&stdout, &download, &format!("{stdout}?q=marker")] {
        page_with(&anna, &master, path, 200, &["-42"]).await?;
    }
    page_with(&anna, &master, &format!("/ui/find?q={id}"), 303, &[]).await?;

    for (caller, path, status) in [
        (&teams.lister, task, 200),
        (&teams.lister, &stdout, 403),
        (&teams.lister, &download, 403),
        (&teams.b, task, 404),
        (&teams.b, &download, 404),
    ] {
        let page = page_with(caller, &master, path, status, &[]).await?;
        ensure!(!page.contains("marker"), "{page}");
    }
    let others = page_with(&teams.b, &master, "/ui/history", 200, &["No finished task"]).await?;
    ensure!(!others.contains(id), "{others}");

    teams.cluster.agent(0).kill();
    page_with(&anna, &master, task, 404, &["is down"]).await?;
    teams.cluster.restart_agent(0).await?;
    teams.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_kill_on_one_agent_pauses_no_rollout_and_stays_visible_after_a_drain() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("pages-oom")
        .agents(2)
        .agent_arg("--host-volumes=/var/tmp");
    let mut teams = Teams::start(
        builder
            .master_arg("--agent-ping-interval=1s")
            .master_arg("--agent-ping-misses=60"),
    )
    .await?;
    teams.start_services().await?;
    let (anna, master) = (teams.a.clone(), teams.master.clone());
    // The first agent that gets an instance is the faulty one.
    let spec = format!(
        r#"
id: web
mem: 32
volumes: [{{host: {}, path: data, mode: rw}}]
update: {{min_ready_seconds: 6}}
command: |
  test -e data/faulty || echo "$MESOS_AGENT_ID" > data/faulty
  test "$(cat data/faulty)" = "$MESOS_AGENT_ID" && exec tail /dev/zero
  exec sleep 1000"#,
        teams.data.display()
    );
    anna.succeed(&["service", "run", &teams.file("web.yaml", &spec)?, "--wait", "60"])
        .await?;
    std::fs::write(teams.data.join("faulty"), "none")?;

    let tasks = anna.operator().get_tasks().await?.tasks;
    let running = tasks
        .iter()
        .find(|task| task.state() == TaskState::TaskRunning)
        .context("a running task")?;
    let (framework, healthy) = (&running.framework_id.value, &running.agent_id.value);
    teams.admin.succeed(&["agents", "drain", healthy]).await?;
    let service = links::workload_of_kind("service", framework, "web");
    let shown = [
        "was killed at its memory limit",
        "it exceeded its memory limit",
        ">killed<",
        "Memory in use",
    ];
    page_with(&anna, &master, &service, 200, &shown).await?;
    let status = anna.succeed(&["service", "show", "web"]).await?;
    ensure!(
        status.contains("exited on") && status.contains("out of memory"),
        "{status}"
    );
    let events = anna.succeed(&["events", "--workload", "web"]).await?;
    ensure!(events.matches("task-out-of-memory").count() == 1, "{events}");
    ensure!(
        !events.contains("update-failed") && !events.contains("agent-"),
        "{events}"
    );
    ensure!(!teams.b.succeed(&["events"]).await?.contains("web"));

    let prometheus = teams.admin.add("prometheus", &["--grant=metrics"]).await?;
    let mut metrics = String::new();
    for agent in 0..2 {
        let address = teams.cluster.agent(agent).address(DEADLINE).await?;
        metrics += &page_with(&prometheus, &address, "/metrics", 200, &["workload=\"web\""]).await?;
        ensure!(teams.b.http("GET", &address, "/metrics", "").await?.0 == 401);
    }
    let sum = |name: &str| -> f64 {
        let series = format!("proffer_agent_workload_{name}{{role=\"a\",kind=\"service\",workload=\"web\"}} ");
        metrics
            .lines()
            .filter_map(|line| line.strip_prefix(&series)?.parse::<f64>().ok())
            .sum()
    };
    ensure!(sum("oom_kills_total") == 1.0, "{metrics}");
    ensure!(sum("cpu_seconds_total") > 0.0 && sum("memory_bytes") > 0.0, "{metrics}");
    teams.stop().await
}
