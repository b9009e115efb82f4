//! Uploads and outputs of jobs, and the flags that `proffer run` shares with them.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer_tests::{Caller, Cluster, Teams, require_isolation, until};
use serde_json::json;

use super::{job, lines, start, until_lines};

/// Creates a directory with the program `run`, and returns its path.
fn project(teams: &Teams, name: &str, script: &str) -> anyhow::Result<String> {
    fs::create_dir(teams.data.join(name))?;
    let program = teams.file(&format!("{name}/run"), &format!("#!/bin/sh\n{script}\n"))?;
    fs::set_permissions(program, fs::Permissions::from_mode(0o700))?;
    Ok(teams.data.join(name).display().to_string())
}

/// Incompressible bytes that span several chunks on every hop.
fn noise() -> Vec<u8> {
    let next = |x: &u64| Some(x.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
    let numbers = std::iter::successors(Some(1), next);
    numbers
        .flat_map(|x| ((x >> 32) as u32).to_le_bytes())
        .take(5 << 20)
        .collect()
}

pub(super) async fn fails(caller: &Caller, args: &[&str], code: i32, expected: &str) -> anyhow::Result<()> {
    let output = caller.run(args).await?;
    ensure!(
        output.code == code && output.stderr.contains(expected),
        "{args:?}: {output:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_directory_reaches_every_task_and_outputs_return_to_their_team() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-files").agents(2).cpus(1.0)).await?;
    let script = r#"mkdir -p out/deep; cat link > "out/deep/a b&$JOB_INDEX"; cp run out
        case $JOB_INDEX in
            1) cp noise result;;
            2) ln -s link result;;
            3) touch result;;
            4) ln -s /etc/passwd result;;
        esac"#;
    let source = project(&teams, "source", script)?;
    let long = format!("{0}/{0}", "ü".repeat(60));
    fs::create_dir_all(format!("{source}/{long}"))?;
    fs::write(format!("{source}/{long}/text"), "hello")?;
    symlink(format!("{long}/text"), format!("{source}/link"))?;
    fs::write(format!("{source}/noise"), noise())?;
    let fields =
        json!({ "upload": "source", "argv": ["./run"], "array": "1-4", "cpus": 1, "outputs": ["out", "result"] });
    let file = job(&teams, "build", fields)?;
    let escapes = "exited with code 0, but the output `result` cannot be read: it leads out of the sandbox";
    fails(&teams.a, &["job", "run", &file, "--wait"], 1, escapes).await?;

    let directory = tempfile::tempdir()?;
    let to = format!("--to={}", directory.path().display());
    teams.a.succeed(&["job", "download", "build", "--index=1", &to]).await?;
    ensure!(fs::read(directory.path().join("1/result"))? == noise());
    ensure!(fs::metadata(directory.path().join("1/out/run"))?.permissions().mode() & 0o100 != 0);
    let incomplete = "1 of the selected tasks did not succeed";
    fails(&teams.a, &["job", "download", "build", &to], 1, incomplete).await?;
    for index in 1..=3 {
        let path = directory.path().join(format!("{index}/out/deep/a b&{index}"));
        assert_eq!(fs::read_to_string(path)?, "hello");
    }
    assert_eq!(fs::read_to_string(directory.path().join("2/result"))?, "hello");
    ensure!(!directory.path().join("4").exists());

    fails(&teams.b, &["job", "download", "build", &to], 4, "no job").await?;
    fails(&teams.lister, &["job", "download", "build", &to], 5, "read").await?;
    let shown = teams.a.json(&["job", "show", "build"]).await?;
    ensure!(shown["upload"].is_string() && teams.lister.json(&["job", "show", "build"]).await?["upload"].is_null());
    teams.stop().await
}

/// Starts a scheduler whose directory is that of the earlier one of this name, or else empty.
async fn start_scheduler(teams: &mut Teams, name: &str, token: &str) -> anyhow::Result<()> {
    let principal = Caller::new(name, &teams.cluster.addresses(), Some(token))?;
    teams.start_scheduler(&principal, &["jobs", "--user=nobody"]).await?;
    Ok(())
}

async fn until_replicated(teams: &Teams, count: usize) -> anyhow::Result<()> {
    let log = teams.schedulers.last().context("a standby")?.log_file();
    until("the uploads to be replicated", async || {
        Ok(fs::read_to_string(&log)?.matches("replicated an upload").count() >= count)
    })
    .await
}

#[tokio::test]
async fn an_upload_survives_a_failover_and_a_lost_one_is_reported_and_restored() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-upload-failover").cpus(2.0)).await?;
    let token = teams.admin.succeed(&["access", "renew", "jobs"]).await?;
    let early = json!({ "command": "echo kept > result", "outputs": ["result"] });
    teams
        .a
        .succeed(&["job", "run", &job(&teams, "early", early)?, "--wait"])
        .await?;
    // It takes all CPUs, so the agent gets no upload before the failover.
    let blocker = json!({ "command": "echo >> data/blocked; exec sleep 1000", "cpus": 2 });
    teams
        .a
        .succeed(&["job", "run", &job(&teams, "blocker", blocker)?])
        .await?;
    until_lines(&teams, "blocked", 1).await?;
    let submit = async |teams: &Teams, name: &str| {
        project(teams, name, &format!("echo {name} >> data/ran"))?;
        let file = job(teams, name, json!({ "upload": name, "argv": ["./run"] }))?;
        teams.a.succeed(&["job", "run", &file]).await
    };
    submit(&teams, "copied").await?;
    start_scheduler(&mut teams, "standby", &token).await?;
    until_replicated(&teams, 1).await?;
    // The standby misses two uploads.
    teams.schedulers.remove(1).kill();
    submit(&teams, "lost").await?;
    let fields = json!({ "upload": "nightly", "argv": ["./run"], "schedule": "@monthly" });
    project(&teams, "nightly", "true")?;
    teams
        .a
        .succeed(&["job", "run", &job(&teams, "nightly", fields)?])
        .await?;
    teams.schedulers.remove(0).kill();
    start_scheduler(&mut teams, "standby", &token).await?;
    teams.a.retry(&["job", "cancel", "blocker"]).await?;

    teams.a.succeed(&["job", "wait", "copied"]).await?;
    let to = format!("--to={}", teams.data.display());
    teams.a.succeed(&["job", "download", "early", &to]).await?;
    assert_eq!(lines(&teams, "result"), ["kept"]);
    fails(
        &teams.a,
        &["job", "wait", "lost"],
        1,
        "the scheduler has lost the upload",
    )
    .await?;
    fails(&teams.a, &["job", "retry", "lost"], 5, "--upload DIR").await?;
    let upload = |name: &str| format!("--upload={}", teams.data.join(name).display());
    teams
        .a
        .succeed(&["job", "retry", "lost", &upload("lost"), "--wait"])
        .await?;
    assert_eq!(lines(&teams, "ran"), ["copied", "lost"]);
    // The first scheduler returns as a standby, and restores the upload of the schedule.
    start_scheduler(&mut teams, "jobs", &token).await?;
    until_replicated(&teams, 1).await?;
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn one_command_gets_an_upload_a_port_or_a_terminal_and_can_be_detached() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-run")).await?;
    let anna = &teams.a;
    let source = project(&teams, "source", "echo $(wc -c < noise) $(id -un) $WORD $PORT1")?;
    fs::write(Path::new(&source).join("noise"), noise())?;
    let args = ["run", "--upload", &source, "-e", "WORD=hi"];
    let output = anna
        .run(&[&args[..], &["--port", "--port", "--", "./run"]].concat())
        .await?;
    let port = output.stdout.trim().strip_prefix("5242880 daemon hi ");
    let port = port.with_context(|| format!("{output:?}"))?;
    ensure!(
        output.code == 0 && output.stderr.contains(&format!(":{port}\n")),
        "{output:?}"
    );
    let fixed = anna.succeed(&["run", "--port", port, "--", "printenv", "PORT"]).await?;
    assert_eq!(fixed.trim(), port);
    let small = [&args[..], &["--resource=disk=4", "--", "./run"]].concat();
    fails(anna, &small, 1, "fetch limit").await?;

    let detach = ["--detach", "--mem-limit=512", "--time-limit=1h", "--", "./run"];
    let id = anna.succeed(&[&args[..], &detach].concat()).await?;
    let logs = anna.succeed(&["job", "logs", id.trim(), "--follow"]).await?;
    assert_eq!(logs, "5242880 daemon hi\n");
    fails(anna, &["run", "-dt", "--", "true"], 2, "cannot be used with").await?;

    let script = "test -t 0 -a -t 1 && read word && echo got $word >&2; exit 7";
    let mut shell = anna.command(&["run", "-it", "--", "sh", "-c", script]);
    shell.stdin(fs::File::open(teams.file("typed", "keys\n")?)?);
    let output = tokio::time::timeout(proffer_tests::DEADLINE, shell.output()).await??;
    ensure!(
        output.status.code() == Some(7) && output.stdout.ends_with(b"got keys\r\n"),
        "{output:?}"
    );
    ensure!(
        anna.succeed(&["run", "-t", "--", "tty"])
            .await?
            .starts_with("/dev/pts/")
    );
    teams.stop().await
}
