//! The replay of jobs through `proffer job` on a local cluster. Each task appends its start and end to a file.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use proffer_test_sharing::metrics::Metrics;
use proffer_test_sharing::replay::Replay;
use proffer_test_sharing::scenario::Job;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, bench};
use serde_json::json;

/// Runs the jobs, and returns them with their measured submit and run times.
pub(crate) async fn replay(replay: Replay, planned: &[Job]) -> anyhow::Result<(Vec<Job>, Metrics)> {
    let builder = Cluster::builder("bench-sharing")
        .agents(replay.agents as usize)
        .cpus(replay.cpus.into())
        .mem(65_536)
        .default_offer_patience()
        .program(bench::program())
        .agent_arg("--host-volumes=/var/tmp");
    let mut teams = Teams::start(builder).await?;
    teams.start_jobs().await?;
    let roles = (0..replay.roles).map(|role| format!("--role=r{role}"));
    let flags: Vec<String> = roles.chain(["--user=nobody".to_owned()]).collect();
    let flags: Vec<&str> = flags.iter().map(String::as_str).collect();
    let user = teams.admin.add("replay", &flags).await?;

    let (began, mut jobs) = (tokio::time::Instant::now(), planned.to_vec());
    for (index, job) in jobs.iter_mut().enumerate() {
        tokio::time::sleep_until(began + Duration::from_millis(job.submit_ms)).await;
        job.submit_ms = SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis() as u64;
        submit(&teams, &user, index, job).await?;
    }
    let mut starts = Vec::new();
    for (spans, job) in wait_for_spans(&teams, planned).await?.iter().zip(&mut jobs) {
        let start = spans.iter().map(|(start, _)| *start).min().context("no task")?;
        job.run_ms = spans.iter().map(|(_, end)| *end).max().context("no task")? - start;
        starts.push(start);
    }
    teams.stop().await?;
    let metrics = Metrics::new(&jobs, &starts, replay.capacity());
    Ok((jobs, metrics))
}

async fn submit(teams: &Teams, user: &Caller, index: usize, job: &Job) -> anyhow::Result<()> {
    let seconds = job.run_ms as f64 / 1000.0;
    let script = format!("start=$EPOCHREALTIME; sleep {seconds}; echo {index} $start $EPOCHREALTIME >> data/spans");
    let mut spec = json!({
        "name": format!("j{index}"),
        "role": job.role,
        "cpus": job.cpus,
        "mem": 64,
        "time_limit": job.limit_ms.map(|limit| format!("{limit}ms")),
        "argv": ["bash", "-c", script],
        "volumes": [{ "host": teams.data, "path": "data", "mode": "rw" }],
    });
    if job.members > 1 {
        spec["gang"] = job.members.into();
    }
    let file = teams.file("job.json", &spec.to_string())?;
    user.succeed(&["job", "run", &file]).await.map(drop)
}

/// Returns the start and end of each task of each job, in Unix milliseconds.
async fn wait_for_spans(teams: &Teams, jobs: &[Job]) -> anyhow::Result<Vec<Vec<(u64, u64)>>> {
    let timeout = DEADLINE + Duration::from_millis(jobs.iter().map(|job| job.run_ms).max().unwrap_or_default());
    let (mut progress, mut progress_at) = (0, Instant::now());
    loop {
        tokio::time::sleep(Duration::from_secs(1)).await;
        let text = std::fs::read_to_string(teams.data.join("spans")).unwrap_or_default();
        let mut spans = vec![Vec::new(); jobs.len()];
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            let numbers: Result<Vec<f64>, _> = line.split_whitespace().map(str::parse).collect();
            let Ok(&[index, start, end]) = numbers.as_deref() else {
                anyhow::bail!("a task reported {line:?}");
            };
            spans[index as usize].push(((start * 1000.0) as u64, (end * 1000.0) as u64));
        }
        let is_unfinished = |index: &usize| spans[*index].len() < jobs[*index].members as usize;
        let unfinished: Vec<usize> = (0..jobs.len()).filter(is_unfinished).collect();
        if unfinished.is_empty() {
            return Ok(spans);
        }
        if text.len() > progress {
            (progress, progress_at) = (text.len(), Instant::now());
        }
        ensure!(
            progress_at.elapsed() < timeout,
            "these jobs failed or never started: {unfinished:?}"
        );
    }
}
