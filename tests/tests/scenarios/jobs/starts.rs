//! Runs whose tasks cannot start.

use anyhow::Context as _;
use proffer_tests::{Cluster, require_isolation};
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use serde_json::json;

use super::files::fails;
use super::results::until_shown;
use super::{job, lines, start};

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn tasks_wait_for_an_agent_that_is_short_of_descriptors() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = start(Cluster::builder("jobs-descriptors")).await?;
    let pid = teams.cluster.agent(0).pid().context("a running agent")?;
    let descriptors = format!("/proc/{pid}/fd");
    let open_files = || std::fs::read_dir(&descriptors).map(|open| open.count() as u64);
    let limit = open_files()? + 140;
    let pid = Pid::from_raw(pid.try_into()?).context("a pid")?;
    prlimit(
        Some(pid),
        Resource::Nofile,
        Rlimit {
            current: Some(limit),
            maximum: Some(limit),
        },
    )?;

    let command = "echo $JOB_INDEX >> data/started; until [ -e data/go ]; do sleep 0.5; done";
    let fields = json!({ "command": command, "array": "1-60", "cpus": 0.01, "mem": 8, "at_most_once": true });
    teams.a.succeed(&["job", "run", &job(&teams, "many", fields)?]).await?;
    until_shown(&teams.a, "many", "open files").await?;
    // Statistics take a dozen files for each container, which must not stay open at the cost of later launches.
    teams.a.succeed(&["stats", "--interval=0"]).await?;
    let open = open_files()?;
    assert!(open + 20 < limit, "{open} of {limit} files are open");
    teams.file("go", "")?;
    teams.a.succeed(&["job", "wait", "many"]).await?;
    assert_eq!(lines(&teams, "started").len(), 60);
    teams.stop().await
}

#[tokio::test]
#[ignore = "run by .ci/run jobs"]
async fn a_run_that_fits_no_agent_is_corrected_while_it_waits() -> anyhow::Result<()> {
    require_isolation!();
    let teams = start(Cluster::builder("jobs-corrected")).await?;
    let anna = &teams.a;
    let script = teams.file("large.sh", "#!/bin/sh\n#SBATCH --array=1-10\n")?;
    fails(
        anna,
        &["job", "run", &script, "--name=large", "--cpus=512"],
        0,
        "ignored: #SBATCH --array=1-10",
    )
    .await?;
    anna.succeed(&["job", "retry", "large.1", "--cpus=0.1", "--priority=5", "--wait=30"])
        .await?;

    let schedule = |cpus| ["job", "run", "--name=rare", "--schedule=0 0 29 2 *", cpus, "--", "true"];
    anna.succeed(&schedule("--cpus=512")).await?;
    anna.succeed(&["job", "start", "rare"]).await?;
    anna.succeed(&["job", "retry", "rare.1", "--cpus=256"]).await?;
    fails(anna, &schedule("--cpus=128"), 0, "`proffer job cancel rare.1`").await?;
    anna.succeed(&["job", "cancel", "rare.1"]).await?;
    anna.succeed(&["job", "start", "rare"]).await?;
    anna.succeed(&schedule("--cpus=0.1")).await?;
    anna.succeed(&["job", "wait", "rare.2", "--within=30"]).await?;
    teams.stop().await
}
