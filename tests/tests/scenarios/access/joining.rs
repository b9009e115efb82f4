//! Agents join with a token.

use std::time::{Duration, SystemTime};

use anyhow::ensure;
use proffer_identity::{Authority, JoinToken, Kind};
use proffer_proto::v1::AgentId;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;

use super::{ExtraAgent, agent_token, authority, runs_a_task, wait_for_agents};
use crate::succeed;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_joins_with_the_printed_line_and_runs_tasks() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("join-line")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let masters = cluster.masters().to_string();
    let key = cluster.local().master_work_directory(0).join("cluster.key");
    let key = format!("--key={}", key.display());
    let (line, _) = succeed(&masters, &["access", "join", &key]).await?;
    let token = line
        .strip_prefix("PROFFER_CREDENTIAL=")
        .and_then(|line| line.split_once(' '));
    let (token, command) = token.ok_or_else(|| anyhow::anyhow!("{line}"))?;
    ensure!(command.trim() == format!("proffer agent --master {masters}"), "{line}");

    // With the whitespace that an editor or a terminal adds.
    let pasted = format!(" {}\n{}\r\n", &token[..30], &token[30..]);
    let mut agent = ExtraAgent::start(&mut cluster, "joins", &masters, &pasted).await?;
    wait_for_agents(&mut cluster, 1).await?;
    runs_a_task(&mut cluster, "join-line").await?;

    // The agent stores its certificate, and no longer needs the token.
    ensure!(agent.certificate().exists());
    agent.process.kill();
    agent.process.spec_mut().environment[0].1 = "@/gone".to_owned();
    agent.process.restart()?;
    agent.process.address(DEADLINE).await?;
    wait_for_agents(&mut cluster, 1).await?;
    runs_a_task(&mut cluster, "join-line").await?;
    agent.stop().await;
    cluster.stop().await
}

/// The ids of the active agents.
async fn ids(cluster: &mut Cluster) -> anyhow::Result<Vec<Option<AgentId>>> {
    let agents = cluster.operator().get_agents().await?.agents;
    let active = agents.into_iter().filter(|agent| agent.active);
    Ok(active.map(|agent| agent.agent_info.id).collect())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_lost_its_work_directory_joins_again_as_a_new_one() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("join-again")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let masters = cluster.masters().to_string();
    let token = agent_token(&authority(&mut cluster)?);
    let mut agent = ExtraAgent::start(&mut cluster, "lost", &masters, &token).await?;
    wait_for_agents(&mut cluster, 1).await?;
    let before = ids(&mut cluster).await?;
    agent.process.kill();
    std::fs::remove_dir_all(&agent.work)?;
    agent.process.restart()?;
    crate::until("the agent under a new id", async || {
        let now = ids(&mut cluster).await?;
        Ok(now.len() == 1 && now != before)
    })
    .await?;
    agent.stop().await;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn tokens_that_are_no_good_are_refused_by_name() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("bad-tokens")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let masters = cluster.masters().to_string();
    let authority = authority(&mut cluster)?;

    let ended = SystemTime::UNIX_EPOCH + Duration::from_secs(86_400);
    let ended = JoinToken::new(Kind::Agent, Some(ended), None)
        .sign(&authority)
        .to_string();
    let agent = ExtraAgent::start(&mut cluster, "ended", &masters, &ended).await?;
    agent
        .wait_for_log("this join token expired at 1970-01-02T00:00:00Z")
        .await?;
    ensure!(!agent.certificate().exists());

    let once = JoinToken::new(Kind::Agent, None, Some(1)).sign(&authority).to_string();
    let first = ExtraAgent::start(&mut cluster, "once", &masters, &once).await?;
    wait_for_agents(&mut cluster, 1).await?;
    let second = ExtraAgent::start(&mut cluster, "twice", &masters, &once).await?;
    second.wait_for_log("this join token is used up or revoked").await?;

    // A mistyped token fails immediately.
    let good = agent_token(&authority);
    let of_master = JoinToken::new(Kind::Master, None, Some(1)).sign(&authority).to_string();
    for (name, token, expected) in [
        ("truncated", &good[..60], "the token is truncated"),
        ("of-master", &*of_master, "this token is for masters, not for agents"),
    ] {
        let mut refused = ExtraAgent::spawn(&mut cluster, name, &masters, token)?;
        let status = refused.process.wait(DEADLINE).await;
        ensure!(status.is_some_and(|status| !status.success()), "{status:?}");
        refused.wait_for_log(expected).await?;
        ensure!(!refused.log().contains(token), "the log has the token");
        cluster.expect_error("--join-token");
    }
    for agent in [agent, first, second] {
        agent.stop().await;
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_token_goes_to_no_other_cluster() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("other-cluster")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let masters = cluster.masters().to_string();
    let token = agent_token(&Authority::generate());
    let agent = ExtraAgent::start(&mut cluster, "elsewhere", &masters, &token).await?;
    agent
        .wait_for_log("the server does not belong to this credential's cluster: the address is wrong, or the credential is for another cluster. Nothing was sent")
        .await?;

    // Record what a fake master receives.
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let fooled = ExtraAgent::start(&mut cluster, "fooled", &address, &token).await?;
    let (mut stream, _) = tokio::time::timeout(DEADLINE, listener.accept()).await??;
    let mut heard = vec![0; 4096];
    let count = tokio::time::timeout(DEADLINE, stream.read(&mut heard)).await??;
    ensure!(heard[0] == 0x16, "it speaks TLS from the first byte");
    let heard = String::from_utf8_lossy(&heard[..count]).into_owned();
    ensure!(!heard.contains("pfr_") && !heard.contains(&token[token.len() - 20..]));
    agent.stop().await;
    fooled.stop().await;
    cluster.stop().await
}
