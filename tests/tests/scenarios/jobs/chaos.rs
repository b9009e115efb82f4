//! Two array jobs, while schedulers, masters and agents are killed with SIGKILL.
//!
//! Each start of a task appends a line to a file, and these lines are the ground truth. Tasks are released in stages, one
//! for each kill, so the jobs outlast the kills. `PROFFER_SEED` chooses the victims, but the run is not deterministic.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::process::Stdio;
use std::time::Instant;

use anyhow::{Context as _, ensure};
use proffer_tests::chaos::SplitMix;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, bench, require_isolation, until};
use serde_json::{Value, json};

use super::{job, lines, start};

const MASTERS: usize = 3;
const AGENTS: usize = 3;

/// The job with one retry, and the job with `at_most_once`.
const AGAIN: &str = "again";
const ONCE: &str = "once";

/// Tasks whose index ends in 3 fail their first attempt, and those whose index ends in 07 fail always.
const OUTCOME: &str = "case $JOB_INDEX.$JOB_ATTEMPT in *3.1|7.*|*07.*) exit 9;; esac";

fn fails(index: usize, attempt: u32) -> bool {
    index % 10 == 3 && attempt == 1 || index % 100 == 7
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn tasks_run_as_their_jobs_allow_during_a_few_kills() -> anyhow::Result<()> {
    run("jobs-chaos-short", 6, 240).await
}

#[tokio::test]
#[ignore = "run by .ci/run long"]
async fn twenty_thousand_tasks_during_200_kills() -> anyhow::Result<()> {
    run("jobs-chaos", 200, 20_000).await
}

async fn run(name: &str, kills: usize, tasks: usize) -> anyhow::Result<()> {
    require_isolation!();
    let seed = std::env::var("PROFFER_SEED").map_or(Ok(1), |seed| seed.parse())?;
    let mut teams = start(Cluster::builder(name).masters(MASTERS).agents(AGENTS)).await?;
    let (_, token) = teams.schedulers[0].spec().environment[0].clone();
    let standby = Caller::new("standby", &teams.cluster.addresses(), Some(&token))?;
    teams.start_scheduler(&standby, &["jobs", "--user=nobody"]).await?;

    let (size, started) = (tasks / 2, Instant::now());
    let stage_size = size / kills;
    let command = format!(
        "echo $JOB_INDEX $JOB_ATTEMPT >> data/$JOB_NAME
         until test -e data/go-$((JOB_INDEX / {stage_size})); do sleep 0.1; done; {OUTCOME}"
    );
    let mut waiters = Vec::new();
    for (job_name, field, value) in [(AGAIN, "retries", json!(1)), (ONCE, "at_most_once", json!(true))] {
        let mut fields = json!({ "command": command, "array": format!("0-{}", size - 1), "parallel": 8 });
        fields[field] = value;
        // Busy masters may hold an election, which leaves the outcome of a submission unknown.
        let file = job(&teams, job_name, fields)?;
        let submitted = teams.a.run(&["job", "run", &file]).await?;
        ensure!(matches!(submitted.code, 0 | 3), "{submitted:?}");
        let exists = async || match teams.a.run(&["job", "show", job_name]).await?.code {
            4 => Ok(teams.a.run(&["job", "run", &file]).await?.code == 0),
            code => Ok(code == 0),
        };
        until("the job to exist", exists).await?;
        let mut waiter = teams.a.command(&["job", "wait", job_name]);
        let log = File::create(teams.data.join(format!("{job_name}.wait")))?;
        waiters.push(waiter.stdout(Stdio::null()).stderr(log).kill_on_drop(true).spawn()?);
    }

    let (mut random, mut killed) = (SplitMix(seed), BTreeMap::new());
    let mut below = |bound: usize| random.below(bound as u64) as usize;
    for stage in 0..kills {
        teams.file(&format!("go-{stage}"), "")?;
        // A quarter of the kills do not wait for the recovery from the previous one.
        if stage == 0 || below(4) > 0 {
            let index = stage * stage_size + below(stage_size / 2);
            let has_reached = |job_name| {
                starts(&teams, job_name)
                    .keys()
                    .next_back()
                    .is_some_and(|last| last.0 >= index)
            };
            until(&format!("task {index}"), async || {
                Ok(has_reached(AGAIN) && has_reached(ONCE))
            })
            .await?;
        }
        let victim = kill(&mut teams, stage % 3, &mut below).await?;
        *killed.entry(victim).or_insert(0_usize) += 1;
    }
    for (waiter, job_name) in waiters.iter_mut().zip([AGAIN, ONCE]) {
        let code = tokio::time::timeout(3 * DEADLINE, waiter.wait()).await??.code();
        let last = lines(&teams, &format!("{job_name}.wait")).pop().unwrap_or_default();
        ensure!(
            code == Some(1) && last.contains(&format!("{job_name}.1 failed after")),
            "{last}"
        );
    }

    let lost = lost_attempts(&teams)?;
    let repeated = check_again(&teams, &status(&teams, AGAIN).await?, size, &lost)?;
    let unknown = check_once(&teams, &status(&teams, ONCE).await?, size, &lost)?;
    for agent in 0..AGENTS {
        let mut client = teams.cluster.agent_client(agent).await?;
        let is_idle = async || Ok(client.get_containers().await?.containers.is_empty());
        until("the last container to stop", is_idle).await?;
    }
    let counts = killed
        .iter()
        .map(|(victim, count)| (format!("killed.{victim}"), *count));
    let outcomes = [
        ("lost", lost.values().sum()),
        ("repeated", repeated),
        ("unknown", unknown),
    ];
    for (what, count) in counts.chain(outcomes.map(|(what, count)| (what.to_owned(), count))) {
        bench::print(name, &format!("{what}.count"), count as f64, "count", tasks);
    }
    bench::print(name, "duration.s", started.elapsed().as_secs_f64(), "s", 1);
    teams.stop().await
}

/// Kills and restarts the active scheduler, a master or an agent. Two in three of the masters are leaders.
async fn kill(teams: &mut Teams, kind: usize, below: &mut impl FnMut(usize) -> usize) -> anyhow::Result<&'static str> {
    match kind {
        0 => {
            let mut active = 0;
            until("an active scheduler", async || {
                active = 1 - active;
                let control = teams.schedulers[active].address(DEADLINE).await?;
                let (_, health) = teams.a.http("GET", &control, "/health", "").await?;
                Ok(serde_json::from_str::<Value>(&health).is_ok_and(|health| health["active"] == true))
            })
            .await?;
            teams.schedulers[active].kill();
            teams.schedulers[active].restart()?;
            Ok("scheduler")
        }
        1 => {
            let leader = teams.cluster.leader().await?;
            let master = if below(3) > 0 { leader } else { (leader + 1) % MASTERS };
            teams.cluster.local().kill_master(master);
            teams.cluster.local().restart_master(master).await?;
            Ok(if master == leader { "leader" } else { "follower" })
        }
        _ => teams.cluster.restart_agent(below(AGENTS)).await.map(|()| "agent"),
    }
}

async fn status(teams: &Teams, job_name: &str) -> anyhow::Result<Value> {
    let text = teams.a.retry(&["job", "show", job_name, "-o", "json"]).await?;
    Ok(serde_json::from_str(&text)?)
}

/// The number of starts of each task, by index and `JOB_ATTEMPT`.
fn starts(teams: &Teams, job_name: &str) -> BTreeMap<(usize, u32), usize> {
    let parse = |line: &String| {
        let (index, attempt) = line.split_once(' ')?;
        Some((index.parse().ok()?, attempt.parse().ok()?))
    };
    let mut counts = BTreeMap::new();
    for start in lines(teams, job_name).iter().filter_map(parse) {
        *counts.entry(start).or_default() += 1;
    }
    counts
}

/// The number of attempts that the schedulers have logged as lost, by job and index.
type Lost = BTreeMap<(String, usize), usize>;

fn lost_attempts(teams: &Teams) -> anyhow::Result<Lost> {
    let mut task_ids = BTreeSet::new();
    for scheduler in &teams.schedulers {
        let log = std::fs::read_to_string(scheduler.log_file())?;
        for line in log.lines().filter(|line| line.contains("a task attempt was lost")) {
            let (_, rest) = line.split_once("task_id=").context("a task id")?;
            task_ids.extend(rest.split(' ').next().map(|id| id.trim_matches('"').to_owned()));
        }
    }
    let mut lost = Lost::new();
    for task_id in task_ids {
        let parts: Vec<&str> = task_id.split('.').collect();
        *lost.entry((parts[0].to_owned(), parts[3].parse()?)).or_default() += 1;
    }
    Ok(lost)
}

/// Each task has made exactly the attempts that its exit codes call for. It has started more often only if an attempt was
/// lost. Returns the number of such starts.
fn check_again(teams: &Teams, status: &Value, size: usize, lost: &Lost) -> anyhow::Result<usize> {
    let (starts, mut repeated) = (starts(teams, AGAIN), 0);
    for index in 0..size {
        let expected: &[u32] = if fails(index, 1) { &[1, 2] } else { &[1] };
        let own = starts.range((index, 0)..(index + 1, 0));
        let attempts: Vec<u32> = own.clone().map(|((_, attempt), _)| *attempt).collect();
        ensure!(attempts == expected, "task {index} made the attempts {attempts:?}");
        let surplus = own.map(|(_, count)| count - 1).sum::<usize>();
        let allowed = lost.get(&(AGAIN.to_owned(), index)).copied().unwrap_or(0);
        ensure!(
            surplus <= allowed,
            "task {index} was repeated {surplus} times, and lost {allowed} times"
        );
        repeated += surplus;
    }
    let failed = (0..size).filter(|index| fails(*index, 2)).count();
    let tasks = &status["tasks"];
    ensure!(
        tasks["failed"] == failed && tasks["succeeded"] == size - failed,
        "{status:#}"
    );
    Ok(repeated)
}

/// No task has started twice. Each has started and is reported with its real outcome, or else is reported as unknown.
/// Returns the number of those.
fn check_once(teams: &Teams, status: &Value, size: usize, lost: &Lost) -> anyhow::Result<usize> {
    let starts = starts(teams, ONCE);
    let twice: Vec<_> = starts
        .iter()
        .filter(|((_, attempt), count)| *attempt > 1 || **count > 1)
        .collect();
    ensure!(twice.is_empty(), "tasks started twice: {twice:?}");
    let is_lost = |index: &usize| lost.contains_key(&(ONCE.to_owned(), *index));
    let missing: Vec<usize> = (0..size)
        .filter(|index| !starts.contains_key(&(*index, 1)) && !is_lost(index))
        .collect();
    ensure!(missing.is_empty(), "tasks never started: {missing:?}; {status:#}");
    let count = |state: &str| status["tasks"][state].as_u64().unwrap_or(0) as usize;
    ensure!(
        count("succeeded") + count("failed") + count("unknown") == size,
        "{status:#}"
    );
    // A scheduler may be killed after it has logged a loss, and its successor may learn the outcome.
    for (state, has_failed) in [("succeeded", false), ("failed", true)] {
        let ran = starts.keys().filter(|(index, _)| fails(*index, 1) == has_failed);
        let certain = ran.clone().filter(|(index, _)| !is_lost(index)).count();
        ensure!((certain..=ran.count()).contains(&count(state)), "{state}: {status:#}");
    }
    Ok(count("unknown"))
}
