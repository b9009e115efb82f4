//! Authenticated access to agents while the cluster has no leader.

use std::process::Stdio;
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use proffer_proto::v1::TaskState;
use proffer_sdk::Framework;
use proffer_sdk::operator::AccessClient;
use proffer_tests::cluster::built;
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

use super::permissions::{add, administrator_file};
use super::wait_for_agents;
use crate::{proffer_as, shell};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_log_is_followed_while_no_master_leads() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("followed").as_administrator().start().await?;
    wait_for_agents(&mut cluster, 1).await?;
    let administrator = administrator_file(&mut cluster);
    let masters = cluster.masters();
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let anna = add(&masters, &administrator, &["anna", "--grant=list=*", "--grant=read=*"]).await?;
    access.close(true).await?;
    let mut framework = TestFramework::subscribe(masters.clone(), Framework::new("clock").user("").build()).await?;
    let offer = framework.next_offer().await?;
    let line = "while :; do date +%s%N; sleep 0.1; done";
    let task = framework.launch(offer, shell(line)).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    let id = task.task_id.value.as_str();
    let mut following = Command::new(built("proffer-under-test")?)
        .args(["logs", "--follow", id])
        .env("PROFFER_MASTER", masters.to_string())
        .env("PROFFER_CREDENTIAL", &anna)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(following.stdout.take().context("it is piped")?).lines();
    let mut written_after = async |moment: u128| {
        let reading = async {
            while let Some(line) = lines.next_line().await? {
                if line.parse::<u128>()? > moment {
                    return anyhow::Ok(());
                }
            }
            anyhow::bail!("the command has ended")
        };
        tokio::time::timeout(DEADLINE, reading).await?
    };
    written_after(0).await?;
    cluster.master().kill();
    written_after(SystemTime::UNIX_EPOCH.elapsed()?.as_nanos()).await?;
    let refused = proffer_as(&masters.to_string(), &anna, &["logs", "--timeout=1", id]).await?;
    let text = String::from_utf8_lossy(&refused.stderr);
    ensure!(
        refused.status.code() == Some(3) && text.contains("the task's agent cannot be found"),
        "{refused:?}"
    );

    // The log ends with the task, not because a new leader does not know the task yet.
    cluster.restart_master().await?;
    written_after(SystemTime::UNIX_EPOCH.elapsed()?.as_nanos()).await?;
    wait_for_agents(&mut cluster, 1).await?;
    cluster
        .operator()
        .kill_task(framework.id().clone(), task.task_id.clone())
        .await?;
    ensure!(written_after(u128::MAX).await.is_err());
    let status = tokio::time::timeout(DEADLINE, following.wait()).await??;
    ensure!(status.success(), "{status}");
    cluster.stop().await
}
