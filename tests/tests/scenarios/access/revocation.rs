//! A revocation survives a leader failover.

use anyhow::{Context as _, ensure};
use proffer_proto::v1::{AgentId, TaskState};
use proffer_sdk::Framework;
use proffer_sdk::operator::{AccessClient, OperatorClient};
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation};

use super::permissions::{add, administrator_file, with_token};
use super::wait_for_agents;
use crate::{shell, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_revocation_holds_when_the_leader_is_killed_right_after_its_answer() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("revocation")
        .as_administrator()
        .masters(3)
        .agents(2)
        .start()
        .await?;
    wait_for_agents(&mut cluster, 2).await?;
    let administrator = administrator_file(&mut cluster);
    let masters = cluster.masters();
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let token = add(&masters, &administrator, &["services", "--role=web"]).await?;
    access.close(true).await?;
    let services = with_token(&masters, &token)?;
    let info = Framework::new("web").user("").role("web").build();
    let mut framework = TestFramework::subscribe(services.clone(), info).await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("exec sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    let leader = cluster.leader().await?;
    access.remove("services").await?;
    cluster.local().kill_master(leader);
    // Its stream ends, and it cannot resubscribe. Its task keeps running.
    let ended = framework.wait_for_error().await;
    ensure!(ended.is_err(), "the stream goes on: {ended:?}");
    let refused = OperatorClient::new(services).timeout(DEADLINE).get_agents().await;
    let refused = refused.err().context("it is answered")?.to_string();
    ensure!(refused.contains("this credential is not accepted"), "{refused}");
    until("the task at the new leader", async || {
        let tasks = cluster.operator().get_tasks().await?.tasks;
        Ok(tasks.len() == 1 && tasks[0].state() == TaskState::TaskRunning)
    })
    .await?;

    cluster.local().restart_master(leader).await?;
    cluster.caught_up().await?;
    wait_for_agents(&mut cluster, 2).await?;
    let idle = index_of_other(&mut cluster, &task.agent_id).await?;
    let leader = cluster.leader().await?;
    cluster.operator().mark_agent_gone(idle.1).await?;
    cluster.local().kill_master(leader);
    let log = cluster.agent(idle.0).log_file();
    until("the agent to be refused", async || {
        Ok(std::fs::read_to_string(&log)?.contains("this machine's certificate was revoked"))
    })
    .await?;
    wait_for_agents(&mut cluster, 1).await?;
    cluster.local().restart_master(leader).await?;
    cluster.expect_error("rejected this agent");
    cluster.stop().await
}

/// The index and id of the other agent.
async fn index_of_other(cluster: &mut Cluster, one: &AgentId) -> anyhow::Result<(usize, AgentId)> {
    let agents = cluster.operator().get_agents().await?.agents;
    let mut others = agents.into_iter().map(|agent| agent.agent_info);
    let other = others
        .find(|agent| agent.id.as_ref() != Some(one))
        .context("two agents")?;
    let address = format!("{}:{}", other.hostname, other.port());
    let addresses = cluster.local().agent_addresses();
    let index = addresses.iter().position(|known| *known == address);
    Ok((
        index.context("it is one of the cluster's")?,
        other.id.context("it has an id")?,
    ))
}
