//! The situations. Each leaves the cluster as it found it, apart from the scheduler's workload.

use std::pin::Pin;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use proffer_proto::v1::TaskState;
use proffer_proto::v1::master::response::explain::reason;
use proffer_sdk::State;
use proffer_sdk::leadership::LEADER;
use proffer_tests::until;
use rustix::process::Signal;
use serde_json::json;

use super::schedulers::{Connection, Kind, Scheduler, Server};
use super::{AGENT_CPUS, BACKLOG, Bench, HOSTS, SLEEP, SWEEP};

type Situation = for<'a> fn(&'a mut Bench, &'a mut Scheduler) -> Pin<Box<dyn Future<Output = anyhow::Result<()>> + 'a>>;

macro_rules! situations {
    ($($name:ident),+) => {
        &[$((stringify!($name), |bench, scheduler| Box::pin($name(bench, scheduler)))),+]
    };
}

pub(super) const SITUATIONS: &[(&str, Situation)] = situations![
    runs_on_an_agent_with_gpus,
    starts_at_once_and_asks_for_nothing_when_idle,
    avoids_a_maintenance_window,
    names_a_quota_limit,
    leaves_a_drained_agent,
    retries_elsewhere,
    does_not_starve_beside_small_tasks,
    returns_after_a_crash_in_a_full_cluster,
    cannot_write_once_replaced
];

async fn runs_on_an_agent_with_gpus(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    scheduler.submit(SLEEP, json!({"gpus": 1})).await?;
    bench.running(scheduler.role(), |agent| agent == 0).await.map(drop)
}

/// A busy machine delays a launch, and a command likewise. But a scheduler that asks once a second cannot
/// launch several tasks in a row quickly.
async fn starts_at_once_and_asks_for_nothing_when_idle(
    bench: &mut Bench,
    scheduler: &mut Scheduler,
) -> anyhow::Result<()> {
    let (role, mut delays, mut quick_in_a_row) = (scheduler.role(), Vec::new(), 0);
    for _ in 0..30 {
        until("the role to be suppressed", async || {
            let claims = bench
                .operator
                .get_mut()
                .explain(None, Some(role.to_owned()))
                .await?
                .claims;
            let mut reasons = claims.iter().flat_map(|claim| &claim.reasons);
            Ok(reasons.any(|reason| reason.kind() == reason::Kind::Suppressed))
        })
        .await?;
        if quick_in_a_row == 3 {
            return Ok(());
        }
        let asked = Instant::now();
        bench.administer("quota ls").await?;
        let limit = Duration::from_millis(300) + 5 * asked.elapsed();
        let submitted = Instant::now();
        scheduler.submit(SLEEP, json!({})).await?;
        until("a launch", async || {
            Ok(bench.tasks(role).await?.iter().any(|task| !task.state().is_terminal()))
        })
        .await?;
        quick_in_a_row = if submitted.elapsed() < limit {
            quick_in_a_row + 1
        } else {
            0
        };
        delays.push(submitted.elapsed());
        bench.remove(scheduler).await?;
    }
    bail!("the launches took {delays:.1?}")
}

/// Each agent has its turn, so that the scheduler's own order of agents cannot decide.
async fn avoids_a_maintenance_window(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    for host in HOSTS {
        bench
            .administer(&format!("maintenance schedule {host} --in 30 --for 3600"))
            .await?;
        scheduler.submit(SLEEP, json!({})).await?;
        let chosen = bench.running(scheduler.role(), |_| true).await;
        bench.administer(&format!("maintenance unschedule {host}")).await?;
        ensure!(HOSTS[chosen?] != host, "its task runs on {host}");
        bench.remove(scheduler).await?;
    }
    Ok(())
}

async fn names_a_quota_limit(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    let (role, mut status) = (scheduler.role(), String::new());
    bench.administer(&format!("quota set {role} --limit cpus:0.5")).await?;
    scheduler.submit(SLEEP, json!({"cpus": 1})).await?;
    let named = until("the reason", async || {
        status = scheduler.status().await?;
        Ok(status.contains(&format!("the quota of role {role} has 0.5 cpus")))
    })
    .await;
    bench.administer(&format!("quota rm {role}")).await?;
    named.context(status)?;
    bench.running(role, |_| true).await.map(drop)
}

/// Services and pools replace a task before it stops. A batch task or a streaming attempt must not run twice.
async fn leaves_a_drained_agent(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    let role = scheduler.role();
    scheduler.submit(SLEEP, json!({})).await?;
    let drained = bench.running(role, |_| true).await?;
    bench.administer(&format!("agents drain {}", HOSTS[drained])).await?;
    let moved = bench.running(role, |agent| agent != drained).await;
    bench
        .administer(&format!("agents reactivate {}", HOSTS[drained]))
        .await?;
    moved?;
    let mut tasks = bench.tasks(role).await?;
    let time = |task: &proffer_proto::v1::Task| task.statuses.last().and_then(|status| status.timestamp);
    tasks.sort_by(|a, b| time(a).unwrap_or_default().total_cmp(&time(b).unwrap_or_default()));
    let replaces_first = tasks.last().context("a task")?.state().is_terminal();
    let expected = matches!(scheduler.kind, Kind::Services | Kind::Pool);
    ensure!(replaces_first == expected, "it replaces first: {replaces_first}");
    Ok(())
}

async fn retries_elsewhere(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    let role = scheduler.role();
    for (faulty, host) in HOSTS.into_iter().enumerate() {
        let before = bench.agents_of(role, TaskState::TaskFailed).await?.len();
        // The path of the sandbox has the agent's index.
        let line = format!("case $PWD in */agent-{faulty}/*) exit 1;; esac; {SLEEP}");
        scheduler.submit(&line, json!({})).await?;
        bench.running(role, |agent| agent != faulty).await?;
        let failures = bench.agents_of(role, TaskState::TaskFailed).await?.len() - before;
        ensure!(failures <= 1, "{failures} tasks failed on {host}");
        bench.remove(scheduler).await?;
    }
    Ok(())
}

/// The task needs a whole agent, and the small tasks of an agent do not finish at the same time.
async fn does_not_starve_beside_small_tasks(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    let mut variants = vec![json!({"cpus": AGENT_CPUS})];
    if scheduler.kind == Kind::Services {
        let volumes = json!([{"persistent": {"size": 8}, "path": "data"}]);
        variants.push(json!({"cpus": AGENT_CPUS, "volumes": volumes, "persistence": {"scale_down": "delete"}}));
    }
    let sweeper = Server::start(&mut bench.cluster, Kind::Jobs, SWEEP, SWEEP).await?;
    let sweep = json!({"cpus": AGENT_CPUS / 4.0, "array": "1-100000"});
    let line = "exec sleep 0.$((JOB_INDEX % 5 + 3))7";
    let submit = async || Ok(sweeper.submit(SWEEP, line, &sweep).await.is_ok());
    until("the sweep to be accepted", submit).await?;
    let mut result = Ok(());
    for fields in variants {
        // On busy cores, all eight short tasks are hardly ever running at the same moment.
        until("small tasks on both agents", async || {
            let agents = bench.agents_of(SWEEP, TaskState::TaskRunning).await?;
            Ok(agents.contains(&0) && agents.contains(&1))
        })
        .await?;
        scheduler.submit(SLEEP, fields.clone()).await?;
        let started = bench.running(scheduler.role(), |_| true).await;
        result = result.and(started.map(drop).context(fields));
        bench.remove(scheduler).await?;
    }
    sweeper.remove(SWEEP).await?;
    bench.terminated(SWEEP).await?;
    sweeper.stop().await?;
    result
}

/// A service or a streaming job keeps its place by default. Batch jobs and pools need a guarantee.
async fn returns_after_a_crash_in_a_full_cluster(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    let role = scheduler.role();
    let quota = match scheduler.kind {
        Kind::Services | Kind::Streaming => "--limit",
        Kind::Jobs | Kind::Pool => "--guarantee",
    };
    bench.administer(&format!("quota set {role} {quota} cpus:1")).await?;
    scheduler.submit(SLEEP, json!({"cpus": 1})).await?;
    bench.running(role, |_| true).await?;
    bench.backlog.submit_backlog("filler", 1.0).await?;
    bench.until_running(BACKLOG, HOSTS.len() + 3).await?;

    let running = async || {
        let mut tasks = bench.tasks(role).await?.into_iter();
        anyhow::Ok(
            tasks
                .find(|task| task.state() == TaskState::TaskRunning)
                .map(|task| task.task_id),
        )
    };
    let old = running().await?.context("a task")?;
    bench.administer(&format!("kill {old}")).await?;
    let returned = until("a successor", async || {
        Ok(running().await?.is_some_and(|new| new != old))
    })
    .await;
    bench.backlog.remove("filler").await?;
    bench.administer(&format!("quota rm {role}")).await?;
    returned
}

/// The scheduler is paused while another takes over, and finds a request waiting when it continues.
async fn cannot_write_once_replaced(bench: &mut Bench, scheduler: &mut Scheduler) -> anyhow::Result<()> {
    let role = scheduler.role();
    let Connection::Http(server) = &mut scheduler.connection else {
        return Ok(());
    };
    let state = State::of(bench.cluster.masters(), format!("{role}/{role}"));
    server.process.signal(Signal::STOP);
    // This spares the wait for the lease to expire.
    state.get(LEADER).await?.context("a lease")?;
    state.delete(LEADER).await?;
    let successor = Server::start(&mut bench.cluster, scheduler.kind, role, &format!("{role}-successor")).await?;
    let replaced = std::mem::replace(&mut **server, successor);
    let pid = replaced
        .process
        .pid()
        .and_then(|pid| rustix::process::Pid::from_raw(pid as i32));
    let fields = json!({});
    let resume = async {
        tokio::task::yield_now().await;
        anyhow::Ok(rustix::process::kill_process(pid.context("a process")?, Signal::CONT)?)
    };
    let (submitted, resumed) = tokio::join!(replaced.submit("stale", SLEEP, &fields), resume);
    resumed?;
    replaced.stop().await?;
    ensure!(submitted.is_err(), "it accepted a change");
    let keys = state.keys("").await?;
    ensure!(keys.iter().all(|key| !key.name.contains("stale")), "{keys:?}");
    scheduler.submit(SLEEP, fields).await?;
    bench.running(role, |_| true).await.map(drop)
}
