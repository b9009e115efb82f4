//! An application of several services: from its directory to its versions and its output.

use std::fs;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::credential::environment;
use proffer_tests::{Cluster, DEADLINE, cluster, require_isolation};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};

use super::Services;
use crate::{proffer, succeed, until};

const SERVICES: &str = "\
id: web
command: cat app.conf >&2; echo $INSTANCE started; exec sleep 100000
instances: 2
files: [{path: app.conf, source: conf/app.conf}]
update: {min_ready_seconds: 0}
---
id: worker
command: exec sleep 100000
update: {min_ready_seconds: 0}
";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run services"]
async fn a_directory_is_run_inspected_compared_and_followed() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("service-manifests").start().await?;
    let services = Services::start(&mut cluster).await?;
    let master = cluster.addresses();
    let files = tempfile::tempdir()?;
    let path = |name: &str| files.path().join(name).display().to_string();
    let service = async |arguments: &[&str]| anyhow::Ok(succeed(&master, &[&["service"], arguments].concat()).await?.0);
    let failing = async |arguments: &[&str], code: i32| {
        let output = proffer(&master, &[&["service"], arguments].concat()).await?;
        ensure!(output.status.code() == Some(code), "{arguments:?}: {output:?}");
        Ok(String::from_utf8(output.stderr)?)
    };
    let app = path("app");
    fs::create_dir_all(path("app/conf"))?;
    fs::write(path("app/a.yaml"), SERVICES)?;
    fs::write(path("app/conf/app.conf"), "name={{service}}\nstep=1\n")?;

    // Only the scheduler can tell that the role of this service cannot have volumes.
    let db = "{id: db, command: x, role: '*', volumes: [{path: data, persistent: {size: 8}}]}";
    fs::write(path("app/b.yaml"), db)?;
    let error = failing(&["run", &app], 5).await?;
    ensure!(error.contains("b.yaml: service `db`: "), "{error}");
    ensure!(service(&["ls", "-o", "jsonl"]).await?.is_empty());
    fs::remove_file(path("app/b.yaml"))?;

    let plans: Value = serde_json::from_str(&service(&["plan", &app, "-o", "json"]).await?)?;
    ensure!(plans[0]["id"] == "web" && plans[1]["id"] == "worker", "{plans}");
    let ran = service(&["run", &app, "--wait", "60"]).await?;
    ensure!(
        ran.contains("web: 2 of 2 ready") && ran.contains("worker: 1 of 1 ready"),
        "{ran}"
    );
    until("both streams of an instance", async || {
        let (output, errors) = succeed(&master, &["service", "logs", "web"]).await?;
        Ok(output.contains("web.1 | web.1 started") && errors.contains("web.1 | name=web\n"))
    })
    .await?;

    fs::write(path("printed.yaml"), service(&["inspect", "web"]).await?)?;
    fs::write(path("app/conf/app.conf"), "name={{service}}\nstep=2\n")?;
    service(&["update", "web", &app]).await?;
    let diff = service(&["diff", "web"]).await?;
    ensure!(
        diff.contains("version 1 -> 2") && diff.contains("    -step=1\n    +step=2\n"),
        "{diff}"
    );
    service(&["run", &path("printed.yaml")]).await?;
    let diff = service(&["diff", "web", "1"]).await?;
    ensure!(diff == "web: version 1 -> 3: no differences\n", "{diff}");
    ensure!(service(&["inspect", "web", "2"]).await?.contains("step=2"));

    // One service that fails does not end the wait for the other.
    fs::write(
        path("two.yaml"),
        "[{id: big, command: x, cpus: 999}, {id: huge, command: x, cpus: 999}]",
    )?;
    let error = failing(&["run", &path("two.yaml"), "--wait", "0"], 1).await?;
    ensure!(
        error.contains("big: not done") && error.contains("huge: not done"),
        "{error}"
    );

    follows_every_task(&mut cluster, &services).await?;
    services.stop().await?;
    cluster.stop().await
}

/// Follows a service from before its first task, through a crash and a restart of the agent.
async fn follows_every_task(cluster: &mut Cluster, services: &Services) -> anyhow::Result<()> {
    let put = async |instances: u32, command: &str| {
        let spec = serde_json::json!({"id": "late", "instances": instances, "command": command});
        services.put("late", &spec).await
    };
    put(0, "true").await?;
    let mut follower = tokio::process::Command::new(cluster::built("proffer-under-test")?)
        .envs(environment(&cluster.addresses()))
        .args(["service", "logs", "late", "--follow"])
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut output = BufReader::new(follower.stdout.take().context("it is piped")?).lines();
    let mut errors = BufReader::new(follower.stderr.take().context("it is piped")?).lines();
    let notice = tokio::time::timeout(DEADLINE, errors.next_line()).await??;
    ensure!(
        notice.as_ref().is_some_and(|line| line.contains("waiting for one")),
        "{notice:?}"
    );
    let mut next_with = async |text: &str| loop {
        let line = tokio::time::timeout(DEADLINE, output.next_line()).await??;
        if let Some(rest) = line
            .context("the follower has ended")?
            .strip_prefix(&format!("late.0 | {text} "))
        {
            return anyhow::Ok(rest.to_owned());
        }
    };
    put(1, "echo crash {{task}}; exit 1").await?;
    ensure!(next_with("crash").await? != next_with("crash").await?);
    put(1, "while :; do echo tick $(date +%s%N); sleep 0.2; done").await?;
    next_with("tick").await?;
    cluster.restart_agent(0).await?;
    let restarted = std::time::UNIX_EPOCH.elapsed()?.as_nanos();
    while next_with("tick").await?.parse::<u128>()? < restarted {}
    Ok(follower.kill().await?)
}
