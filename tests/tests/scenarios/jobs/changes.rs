//! The admission of batch jobs, and requests that are repeated.

use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, require_isolation, until};
use serde_json::json;

use super::failover::replace_scheduler;
use super::{job, lines, start};

fn words(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

/// Runs the command in a message that begins with these words.
async fn run_remedy(caller: &Caller, message: &str, start: &str) -> anyhow::Result<()> {
    let remedy = message.split('`').find(|part| part.starts_with(start));
    let remedy = remedy.with_context(|| format!("no `{start}` in {message}"))?;
    let mut command = caller.command(&words(&remedy.replace('\'', ""))[1..]);
    let value = Stdio::from(std::fs::File::open(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"))?);
    ensure!(command.stdin(value).status().await?.success(), "{remedy}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run jobs"]
async fn submissions_and_cancels_take_effect_once_through_failovers() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-once").masters(3)).await?;
    let anna = teams.a.clone();
    let rounds = AtomicUsize::new(0);
    let repetitions = AtomicUsize::new(0);
    let is_over = AtomicBool::new(false);
    let client = async |name: &str| {
        for number in (1..).take_while(|_| !is_over.load(Relaxed)) {
            let submitted = anna
                .run(&["job", "run", "--name", name, "--cpus=512", "--", "true"])
                .await?;
            ensure!(submitted.stdout == format!("{name}.{number}\n"), "{submitted:?}");
            let cancelled = anna.run(&["job", "cancel", name]).await?;
            let expected = format!("cancelled the run {name}.{number}\n");
            ensure!(cancelled.stderr.ends_with(&expected), "{cancelled:?}");
            let errors = submitted.stderr + &cancelled.stderr;
            repetitions.fetch_add(errors.matches("repeating the request").count(), Relaxed);
            rounds.fetch_add(1, Relaxed);
        }
        Ok(())
    };
    let progress = async || {
        let wanted = rounds.load(Relaxed) + 5;
        until("more rounds", async || Ok(rounds.load(Relaxed) >= wanted)).await
    };
    let faults = async {
        progress().await?;
        teams.cluster.kill_leader().await?;
        progress().await?;
        // Only a fault during a request proves anything.
        let before = repetitions.load(Relaxed);
        while repetitions.load(Relaxed) == before {
            replace_scheduler(&mut teams).await?;
            progress().await?;
        }
        is_over.store(true, Relaxed);
        anyhow::Ok(())
    };
    tokio::try_join!(client("one"), client("two"), client("three"), client("four"), faults)?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn the_next_scheduler_recognizes_the_ids_of_a_script() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-ids")).await?;
    let failing = job(&teams, "bad", json!({ "command": "echo x >> data/bad; false" }))?;
    let yearly = job(&teams, "rare", json!({ "command": "true", "schedule": "0 0 29 2 *" }))?;
    teams.a.succeed(&["job", "run", &yearly]).await?;
    let script = [
        ("job cancel rare --request-id=1".to_owned(), 0),
        (format!("job run {yearly} --request-id=2"), 0),
        ("job start rare --wait --request-id=3".to_owned(), 0),
        (format!("job run {failing} --wait --request-id=4"), 1),
        ("job retry bad --wait --request-id=5".to_owned(), 1),
        ("job run --wait --request-id=6 -- true".to_owned(), 0),
    ];
    let run_script = async |anna: &Caller| {
        let mut printed = String::new();
        for (line, code) in &script {
            let output = anna.run(&words(line)).await?;
            ensure!(output.code == *code, "{line}: {output:?}");
            printed += &output.stdout;
        }
        Ok((printed, anna.json(&["job", "ls"]).await?))
    };
    let first = run_script(&teams.a).await?;
    replace_scheduler(&mut teams).await?;
    assert_eq!(run_script(&teams.a).await?, first);
    assert_eq!(lines(&teams, "bad").len(), 2);

    let shown = teams.a.json(&["job", "show", "bad"]).await?;
    for verdict in [&shown["verdict"], &shown["changes"][0], &shown["changes"][1]] {
        assert_eq!(verdict["state"], "failed", "{shown}");
    }
    let other = words("job run --request-id=6 -- false");
    let reused = teams.a.run(&other).await?;
    ensure!(
        reused.code == 5 && reused.stderr.contains("a different request"),
        "{reused:?}"
    );
    teams.b.succeed(&other).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_mistake_warns_a_new_job_and_spares_a_working_schedule() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-admission")).await?;
    let anna = &teams.a;
    let file = job(&teams, "rare", json!({ "command": "true", "schedule": "0 0 29 2 *" }))?;
    for (mistake, cause) in [
        ("--secret=KEY=a/typo", "no secret `a/typo`"),
        ("--secret=KEY=b/key", "may not use"),
        ("--env=DB={{service.db.sql}}", "service.db"),
        ("--mem=900GiB", "no agent is that large"),
        ("--attribute=rack=none", "rack"),
    ] {
        anna.succeed(&["job", "run", &file]).await?;
        let before = anna.succeed(&["job", "spec", "rare"]).await?;
        let planned = anna.run(&["job", "plan", &file, mistake]).await?;
        let refused = anna.run(&["job", "run", &file, mistake]).await?;
        ensure!(refused.code == 5 && refused.stderr.contains(cause), "{refused:?}");
        assert_eq!(planned.stderr, refused.stderr);
        assert_eq!(anna.succeed(&["job", "spec", "rare"]).await?, before);

        run_remedy(anna, &refused.stderr, "proffer job cancel").await?;
        let warned = anna.run(&["job", "run", &file, mistake]).await?;
        ensure!(warned.code == 0 && warned.stderr.contains(cause), "{warned:?}");
    }
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_removed_secret_is_reported_with_its_users() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-secret")).await?;
    teams.start_services().await?;
    let anna = &teams.a;
    let env = json!({ "KEY": "{{secret.a/key}}" });
    let file = job(
        &teams,
        "rare",
        json!({ "command": "true", "schedule": "0 0 29 2 *", "env": env }),
    )?;
    let warned = anna.run(&["job", "run", &file]).await?;
    run_remedy(anna, &warned.stderr, "proffer secret put").await?;
    let service = json!({ "id": "shop", "command": "sleep 1000", "cpus": 0.1, "mem": 32, "env": env });
    anna.succeed(&[
        "service",
        "run",
        &teams.file("shop.json", &service.to_string())?,
        "--wait",
    ])
    .await?;
    until("both workloads", async || {
        Ok(anna.operator().get_subjects().await?.len() == 2)
    })
    .await?;

    let removed = anna.run(&["secret", "rm", "a/key"]).await?;
    for user in ["the batch job rare uses", "the service shop uses"] {
        ensure!(removed.code == 0 && removed.stderr.contains(user), "{removed:?}");
    }
    let findings = async |caller: &Caller| {
        let status = caller.run(&["status"]).await?.stdout;
        anyhow::Ok(status.matches("There is no secret").count())
    };
    until("two findings", async || Ok(findings(anna).await? == 2)).await?;
    assert_eq!(findings(&teams.b).await?, 0);

    let failed = anna.run(&["job", "start", "rare", "--wait"]).await?;
    ensure!(failed.code == 1 && !failed.stderr.contains("accept."), "{failed:?}");
    run_remedy(anna, &failed.stderr, "proffer secret put").await?;
    anna.succeed(&["job", "start", "rare", "--wait"]).await?;
    until("no finding", async || Ok(findings(anna).await? == 0)).await?;
    teams.stop().await
}
