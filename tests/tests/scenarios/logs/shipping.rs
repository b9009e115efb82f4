//! Debian's rsyslog stores task output, with the configuration of `docs/reference/cluster/log-shipping.md`.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use proffer_tests::{Teams, require_isolation, until};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::Value;
use tokio::process::{Child, Command};

use super::{expect, spec, start};

const PAGE: &str = include_str!("../../../../docs/reference/cluster/log-shipping.md");
const RSYSLOGD: &str = "/usr/sbin/rsyslogd";

/// Returns the text of the page between two marks, with its paths moved into `root`.
fn excerpt(start: &str, end: &str, root: &Path) -> anyhow::Result<String> {
    let (_, rest) = PAGE.split_once(start).context("the start")?;
    let text = rest.split_once(end).context("the end")?.0.to_owned();
    let moved = |text: String, path: &str| text.replace(path, &format!("{}/", root.display()));
    Ok(["/var/log/", "/var/lib/proffer-logs/", "/run/"]
        .into_iter()
        .fold(text, moved))
}

/// The command line of the page's systemd unit. Its processes are killed on drop.
struct Pipeline(Child);

impl Pipeline {
    fn start(teams: &Teams, root: &Path, token: &str) -> anyhow::Result<Self> {
        let line = excerpt("ExecStart=/bin/sh -c '", "'\n", root)?;
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", &line]).process_group(0);
        shell.env("PATH", format!("{}/bin:/usr/bin:/bin", root.display()));
        shell
            .env("PROFFER_MASTER", &teams.master)
            .env("PROFFER_CREDENTIAL", token);
        Ok(Self(shell.spawn()?))
    }
}

impl Drop for Pipeline {
    fn drop(&mut self) {
        if let Some(group) = self.0.id().and_then(|pid| Pid::from_raw(pid as i32)) {
            let _ = kill_process_group(group, Signal::KILL);
        }
    }
}

/// Returns the stored records of a file that have this message.
fn records(root: &Path, file: &str, message: &str) -> Vec<Value> {
    let text = fs::read_to_string(root.join("proffer").join(file)).unwrap_or_default();
    let records = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
    records.filter(|record| record["message"] == message).collect()
}

#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn rsyslog_stores_output_by_role_and_workload_across_restarts() -> anyhow::Result<()> {
    require_isolation!();
    if !Path::new(RSYSLOGD).exists() || !Path::new("/usr/bin/socat").exists() {
        proffer_skip::skip!("rsyslog or socat is not installed (Debian: rsyslog, socat)");
        return Ok(());
    }
    let mut teams = start("logs-shipping").await?;
    teams.start_services().await?;
    teams.start_jobs().await?;
    let directory = tempfile::tempdir()?;
    let root = directory.path();
    fs::create_dir(root.join("bin"))?;
    std::os::unix::fs::symlink(teams.cluster.program(), root.join("bin/proffer"))?;
    let stored = async |file: &str, message: &str| {
        let is_stored = async || Ok(!records(root, file, message).is_empty());
        until(&format!("a record in {file}"), is_stored).await?;
        anyhow::Ok(records(root, file, message).remove(0))
    };

    let add = excerpt("\nproffer access add", "\n", root)?;
    let token = expect(&teams.admin, &format!("access add{add}"), 0).await?.0;
    fs::write(root.join("rsyslog.conf"), excerpt("```conf\n", "```", root)?)?;
    let mut rsyslog = Command::new(RSYSLOGD);
    rsyslog.args(["-n", "-iNONE", "-f"]).arg(root.join("rsyslog.conf"));
    let _rsyslog = rsyslog.kill_on_drop(true).spawn()?;
    until("rsyslog's socket", async || {
        Ok(root.join("proffer-logs.socket").exists())
    })
    .await?;
    let pipeline = Pipeline::start(&teams, root, token.trim())?;

    let command = r#"echo 'a "quoted" é'; printf '%020000d\n' 0 >&2
        for word in missed last; do until [ -e data/$word ]; do sleep 0.05; done; echo $word; done; exec sleep 1000"#;
    expect(
        &teams.a,
        &format!("service run {}", spec(&teams, "id", "web", command)?),
        0,
    )
    .await?;
    let record = stored("a/web.log", "a \"quoted\" é").await?;
    ensure!(record["role"] == "a" && record["workload"] == "web", "{record}");
    ensure!(record["time"].is_string() && record["stream"] == "stdout", "{record}");
    assert_eq!(stored("a/web.log", &"0".repeat(20_000)).await?["stream"], "stderr");
    expect(&teams.b, "job run --name brief --cpus 0.1 --mem 32MiB -- echo done", 0).await?;
    stored("b/brief.log", "done").await?;

    // Output from the time when the pipeline is down arrives later. Older output is not repeated.
    let later = proffer_units::format_timestamp(SystemTime::UNIX_EPOCH.elapsed()?.as_secs() as i64 + 2);
    let is_past = async || Ok(fs::read_to_string(root.join("cursor")).unwrap_or_default() >= later);
    until("the cursor to advance", is_past).await?;
    drop(pipeline);
    teams.file("missed", "")?;
    let job = "job run --name unseen --cpus 0.1 --mem 32MiB --wait -- echo done";
    expect(&teams.b, job, 0).await?;
    let _pipeline = Pipeline::start(&teams, root, token.trim())?;
    stored("b/unseen.log", "done").await?;
    stored("a/web.log", "missed").await?;

    teams.cluster.agent(0).kill();
    teams.file("last", "")?;
    teams.cluster.restart_master().await?;
    super::until_prints(&teams.a, "tasks --all", "is down").await?;
    teams.cluster.restart_agent(0).await?;
    stored("a/web.log", "last").await?;
    let run = ["run", "--name=once", "--cpus=0.1", "--mem=32MiB", "--", "echo", "alone"];
    teams.b.retry(&run).await?;
    stored("b/run-once.log", "alone").await?;
    assert_eq!(records(root, "a/web.log", "missed").len(), 1);
    assert_eq!(records(root, "a/web.log", "a \"quoted\" é").len(), 1);
    teams.stop().await
}
