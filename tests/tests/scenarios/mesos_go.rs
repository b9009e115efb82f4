//! A framework built with the mesos-go client library (`tests/mesos-go`) runs unmodified.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_tests::{Cluster, DEADLINE, credential, require_isolation};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

const SOURCE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/mesos-go/main.go");
/// Where Debian's package `golang-github-mesos-mesos-go-dev` puts it.
const LIBRARIES: &str = "/usr/share/gocode";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run slow"]
async fn frameworks_of_mesos_go_outlive_a_leader() -> anyhow::Result<()> {
    require_isolation!();
    if !Path::new(LIBRARIES)
        .join("src/github.com/mesos/mesos-go/api/v1")
        .is_dir()
    {
        proffer_skip::skip!("mesos-go is not installed (Debian: golang-go, golang-github-mesos-mesos-go-dev)");
        return Ok(());
    }
    let mut cluster = Cluster::builder("mesos-go").masters(3).start().await?;
    let directory = cluster.local().directory().to_owned();
    let program = directory.join("mesos-go");
    let built = Command::new("go")
        // Since 1.20 Go compiles its standard library too, which is faster without optimization.
        .args(["build", "-gcflags=all=-N -l", "-o"])
        .args([&program, Path::new(SOURCE)])
        .env("GOPATH", LIBRARIES)
        .env("GO111MODULE", "off")
        .env("GOCACHE", concat!(env!("CARGO_TARGET_TMPDIR"), "/go-cache"))
        .output()
        .await?;
    ensure!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));

    let gate = directory.join("gate");
    let command = format!("while ! [ -e {} ]; do sleep 0.05; done", gate.display());
    let master = cluster.masters().addresses()[1].clone();
    let token = credential::token(&master).unwrap_or_default();
    let begin = |encoding: &str| {
        let arguments = [encoding, &master, credential::PRINCIPAL, &token, &command];
        let mut framework = Command::new(&program);
        framework.args(arguments).stdout(Stdio::piped()).kill_on_drop(true);
        framework.spawn()
    };
    let mut frameworks = [begin("protobuf")?, begin("json")?];
    for framework in &mut frameworks {
        timeout(DEADLINE, all_run(framework)).await??;
    }

    // The library keeps the address of the last leader, so that master must return to redirect it.
    let killed = cluster.kill_leader().await?;
    std::fs::write(&gate, "")?;
    cluster.local().restart_master(killed).await?;
    for framework in &mut frameworks {
        let status = timeout(DEADLINE, framework.wait()).await??;
        ensure!(status.success(), "{status}");
    }
    cluster.stop().await
}

async fn all_run(framework: &mut Child) -> anyhow::Result<()> {
    let output = framework.stdout.take().context("its output is not ours")?;
    let line = BufReader::new(output).lines().next_line().await?;
    ensure!(line.as_deref() == Some("all run"), "{line:?}");
    Ok(())
}
