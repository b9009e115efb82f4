//! Replacing a lost cluster key: agents re-register with their ids, and their tasks keep running.

use anyhow::{Context as _, ensure};
use proffer_identity::Authority;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, DEADLINE, require_isolation};

use super::secrets::put;
use super::{agent_token, wait_for_agents};
use crate::{shell, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tasks_outlive_the_key_of_their_cluster() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("new-key").as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    put(&masters, "all/password", "swordfish").await?;
    let mut framework = cluster.framework("new-key").await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    // The master refuses to start with a missing or different key.
    let work = cluster.local().master_work_directory(0);
    let (key, old) = (work.join("cluster.key"), work.join("cluster.key.old"));
    cluster.master().kill();
    // The secret is two rotations old, as in a restored backup.
    std::fs::write(&old, Authority::generate().to_pem() + &std::fs::read_to_string(&key)?)?;
    std::fs::remove_file(&key)?;
    let staged = work.join("cluster.key.next");
    std::fs::write(&staged, Authority::generate().to_pem())?;
    let authority = Authority::generate();
    for (new, refusal) in [(None, "is missing"), (Some(authority.to_pem()), "is not the key")] {
        if let Some(new) = new {
            std::fs::write(&key, new)?;
        }
        cluster.master().restart()?;
        let status = cluster.master().wait(DEADLINE).await.context("it was started")?;
        let log = cluster.master().log_tail();
        ensure!(!status.success() && log.contains(refusal), "{status}: {log}");
    }
    cluster.expect_error("cluster.key");
    cluster.master().spec_mut().args.push("--new-key".to_owned());
    cluster.master().restart()?;
    cluster.master().address(DEADLINE).await?;
    ensure!(
        !staged.exists(),
        "a key that the earlier one has handed out still waits"
    );

    let token = agent_token(&authority);
    let variable = ("PROFFER_CREDENTIAL".to_owned(), token);
    cluster.agent(0).spec_mut().environment.push(variable);
    cluster.restart_agent(0).await?;
    wait_for_agents(&mut cluster, 1).await?;
    let agents = cluster.operator().get_agents().await?.agents;
    ensure!(
        agents[0].agent_info.id.as_ref() == Some(&task.agent_id),
        "it is another agent"
    );
    let mut framework = framework.fail_over().await?;
    let known = vec![(task.task_id.clone(), Some(task.agent_id.clone()))];
    framework.calls().reconcile(known).await?;
    let status = framework.wait_for_reconciliation(&task.task_id).await?;
    ensure!(status.state() == TaskState::TaskRunning, "{status:?}");

    // The master has re-encrypted the secret.
    let log = cluster.master().log_file();
    until("no secret to need the earlier key", async || {
        Ok(std::fs::read_to_string(&log)?.contains("no secret uses the previous cluster key"))
    })
    .await?;
    std::fs::remove_file(old)?;
    let offer = framework.next_offer().await?;
    let line = "test \"$PASSWORD\" = swordfish";
    let told = framework
        .launch(offer, shell(line).secret("PASSWORD", "all/password"))
        .await?;
    framework.wait_for(&told, TaskState::TaskFinished).await?;
    cluster.stop().await
}
