//! Version numbers, and the upgrade of a cluster with credentials and batch jobs.

use anyhow::{Context as _, ensure};
use proffer_proto::v1::master::{Call, call};
use proffer_sdk::operator::OperatorClient;
use proffer_settings::version;
use proffer_tests::cluster::{built, released, upgrade};
use proffer_tests::{Cluster, Teams, require_isolation, until};
use serde_json::{Value, json};
use tokio::process::Command;

/// The version that this build prints.
async fn printed_version() -> anyhow::Result<String> {
    let output = Command::new(built("proffer-under-test")?).arg("--version").output();
    let text = String::from_utf8(output.await?.stdout)?;
    Ok(text.trim().strip_prefix("proffer ").context("a version")?.to_owned())
}

async fn mixed_versions(teams: &Teams) -> anyhow::Result<Option<Value>> {
    let report: Value = serde_json::from_str(&teams.a.retry(&["status", "--json"]).await?)?;
    let mut findings = report["findings"].as_array().context("findings")?.iter();
    Ok(findings.find(|finding| finding["kind"] == "mixed-versions").cloned())
}

#[tokio::test]
async fn commands_show_the_version_and_the_commit() -> anyhow::Result<()> {
    let printed = printed_version().await?;
    let (number, commit) = printed.split_once('+').unwrap_or((&printed, ""));
    assert_eq!(number, version::NUMBER);
    let is_checkout = std::path::Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../.git")).exists();
    let kind = Command::new("git").args(["cat-file", "-t", "HEAD"]).output().await;
    if is_checkout && kind.is_ok_and(|kind| kind.status.success()) {
        let kind = Command::new("git").args(["cat-file", "-t", commit]).output().await?;
        assert_eq!(kind.stdout, b"commit\n", "{printed}");
    }
    let mut teams = Teams::start(Cluster::builder("versions")).await?;
    for command in [&["masters", "ls"][..], &["agents"]] {
        let table = teams.a.succeed(command).await?;
        ensure!(table.contains("VERSION") && table.contains(&printed), "{table}");
    }
    assert_eq!(mixed_versions(&teams).await?, None);
    // Mesos clients parse the number.
    let call = Call {
        r#type: Some(call::Type::GetVersion.into()),
        ..Call::default()
    };
    let response = OperatorClient::new(teams.cluster.masters()).submit(call).await?;
    let info = response.get_version.context("a version")?.version_info;
    assert_eq!((info.version.as_str(), info.git_sha()), (number, commit));
    teams.stop().await
}

/// `tests/upgrade-from-release` runs this with the releases that have batch jobs. Otherwise this build stands in.
#[tokio::test]
#[ignore = "run by .ci/run frameworks"]
async fn a_batch_job_and_its_owner_s_token_survive_an_upgrade() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("upgrade-jobs").agent_arg("--host-volumes=/var/tmp");
    let mut teams = Teams::start(builder.program(released())).await?;
    teams.start_jobs().await?;
    let job = json!({
        "name": "across", "array": "1-6", "parallel": 2, "cpus": 0.1, "mem": 32,
        "volumes": [{ "host": teams.data, "path": "data", "mode": "rw" }],
        "command": "echo $JOB_INDEX >> data/started; until test -e data/go; do sleep 0.1; done",
    });
    let file = teams.file("across.json", &job.to_string())?;
    teams.a.succeed(&["job", "run", &file]).await?;
    let log = teams.data.join("started");
    let started = || std::fs::read_to_string(&log).unwrap_or_default().lines().count();
    until("two tasks to start", async || Ok(started() == 2)).await?;

    upgrade(teams.cluster.master()).await?;
    if released().is_some() {
        until("the finding", async || Ok(mixed_versions(&teams).await?.is_some())).await?;
        let finding = mixed_versions(&teams).await?.context("a finding")?;
        let reason = finding["reason"].as_str().unwrap_or_default();
        let master = format!("{} on 1 master", printed_version().await?);
        ensure!(reason.contains(&master) && reason.contains(" on 1 agent"), "{reason}");
    }
    upgrade(teams.cluster.agent(0)).await?;
    upgrade(&mut teams.schedulers[0]).await?;
    until("one version", async || Ok(mixed_versions(&teams).await?.is_none())).await?;

    std::fs::write(teams.data.join("go"), "")?;
    teams.a.retry(&["job", "wait", "across"]).await?;
    assert_eq!(started(), 6, "each task ran once");
    teams.stop().await
}
