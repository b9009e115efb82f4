//! The lock of a package's action through the loss of the scheduler.

use std::process::Stdio;

use anyhow::ensure;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};

const PACKAGE: &str = "
name: store
description: A backup that hangs the first time
connect: none
actions:
  backup:
    description: saves the date
    backup: write
    steps: |
      - {service: store, command: 'test -e mark || { touch mark; sleep 1000; }; date', save: date}
";
const SERVICE: &str = "{id: store, command: sleep 1000, cpus: 0.1, mem: 64, update: {min_ready_seconds: 0}}";

async fn start_successor(teams: &mut Teams) -> anyhow::Result<String> {
    let token = teams.admin.succeed(&["access", "renew", "services"]).await?;
    let principal = Caller::new("successor", &teams.cluster.addresses(), Some(&token))?;
    teams.start_scheduler(&principal, &["services", "--user=nobody"]).await
}

#[tokio::test]
#[ignore = "run by .ci/run services"]
async fn a_lock_survives_a_failover_and_an_action_without_it_stops() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("action-locks")).await?;
    let control = teams.start_services().await?;
    let anna = teams.a.clone();
    let package = teams.data.join("store");
    std::fs::create_dir(&package)?;
    std::fs::write(package.join("package.yaml"), PACKAGE)?;
    std::fs::write(package.join("store.yaml"), SERVICE)?;
    anna.succeed(&["package", "install", &package.to_string_lossy(), "--wait=60"])
        .await?;

    let lock = async |control: &str, method: &str, rest: &str| {
        let path = format!("/v1/services/store/locks/{rest}");
        anyhow::Ok(anna.http(method, control, &path, "").await?.0)
    };
    assert_eq!(lock(&control, "PUT", "1?action=restore&exclusive=true").await?, 204);
    teams.schedulers.remove(0).kill();
    let control = start_successor(&mut teams).await?;
    until("the takeover", async || {
        Ok(anna.http("GET", &control, "/health", "").await?.0 == 200)
    })
    .await?;
    assert_eq!(lock(&control, "PUT", "2?action=backup").await?, 409);
    assert_eq!(lock(&control, "DELETE", "1").await?, 204);

    let location = format!("--to={}/backups", teams.data.display());
    let backup = ["package", "run", "store", "backup", &location];
    let reader = teams.admin.add("rita", &["--grant=read=a", "--grant=exec=a"]).await?;

    let running = anna
        .command(&backup)
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let has_begun = ["service", "exec", "store", "--", "test", "-e", "mark"];
    until("the step", async || Ok(anna.run(&has_begun).await?.code == 0)).await?;
    teams.schedulers.remove(0).kill();
    let stopped = tokio::time::timeout(2 * DEADLINE, running.wait_with_output()).await??;
    let errors = String::from_utf8_lossy(&stopped.stderr);
    for expected in ["has not renewed the lock", "no backup was written", "run it again"] {
        ensure!(
            stopped.status.code() == Some(1) && errors.contains(expected),
            "{errors}"
        );
    }

    let control = start_successor(&mut teams).await?;
    anna.retry(&["service", "wait", "store"]).await?;
    let repeated = tokio::time::timeout(2 * DEADLINE, anna.command(&backup).output()).await??;
    ensure!(repeated.status.success(), "{repeated:?}");

    // A caller without `run` can make backups too, and respects the lock.
    reader.succeed(&backup).await?;
    assert_eq!(lock(&control, "PUT", "3?action=restore&exclusive=true").await?, 204);
    let check = "/v1/services/store/locks/4?action=backup";
    assert_eq!(reader.http("GET", &control, check, "").await?.0, 409);
    teams.stop().await
}
