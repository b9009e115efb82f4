//! Agent identity: the masters reject cloned agents, impostors, and agents that are marked gone.

use anyhow::{Context as _, ensure};
use proffer_identity::Machine;
use proffer_proto::internal::api::agent_link_client::AgentLinkClient;
use proffer_proto::internal::link::{AgentMessage, Register, agent_message, master_message};
use proffer_proto::v1::{AgentInfo, TaskState};
use proffer_sdk::operator::AccessClient;
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use tokio::net::TcpListener;

use super::{ExtraAgent, authority, channel, copy_all, wait_for_agents};
use crate::shell;

/// Registers with this agent id from another boot, and returns the master's response.
async fn register(channel: tonic::transport::Channel, info: AgentInfo) -> anyhow::Result<Option<master_message::Body>> {
    let register = Register {
        protocol: 1,
        agent: info,
        version: "test".to_owned(),
        boot_id: Some("another boot".to_owned()),
        ..Register::default()
    };
    let first = AgentMessage {
        body: Some(agent_message::Body::Register(register)),
    };
    let outgoing = futures_util::StreamExt::chain(futures_util::stream::iter([first]), futures_util::stream::pending());
    let mut answers = AgentLinkClient::new(channel).attach(outgoing).await?.into_inner();
    let answer = tokio::time::timeout(DEADLINE, answers.message()).await??;
    Ok(answer.and_then(|answer| answer.body))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nobody_else_registers_as_an_agent_that_has_a_certificate() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("impostors").as_administrator().start().await?;
    let mut framework = cluster.framework("impostors").await?;
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;

    let authority = authority(&mut cluster)?;
    let address = cluster.local().master_address().to_owned();
    let info = cluster.operator().get_agents().await?.agents.remove(0).agent_info;
    let message = |answer: Option<master_message::Body>| match answer {
        Some(master_message::Body::Rejected(rejected)) => Ok(rejected.message),
        other => Err(anyhow::anyhow!("it is not refused: {other:?}")),
    };

    // Another machine of the cluster, and one without a certificate.
    let other = authority.issue_credential(&Machine::new_agent(authority.pin()));
    let refused = register(channel(&address, &authority, &other).await?, info.clone()).await?;
    let refused = message(refused)?;
    ensure!(refused.contains("another certificate"), "{refused}");
    AccessClient::new(cluster.masters()).close(true).await?;
    let plain = tonic::transport::Endpoint::from_shared(format!("http://{address}"))?;
    let refused = register(plain.connect().await?, info.clone()).await;
    let refused = refused.err().context("it is let in")?.to_string();
    ensure!(refused.contains("this call needs a credential"), "{refused}");

    // A copy of the agent's own work directory, on another machine.
    let certificate = cluster.local().agent_work_directory(0).join("certificate");
    let copied = proffer_identity::Credential::from_pem(&std::fs::read_to_string(certificate)?)?;
    let channel = channel(&address, &authority, &copied).await?;
    let attempt = async || register(channel.clone(), info.clone()).await.unwrap_or_default();
    crate::until("the master's verdict", async || Ok(attempt().await.is_some())).await?;
    let refused = message(attempt().await)?;
    ensure!(
        refused.contains("this work directory is a copy of agent") && refused.contains("127.0.0.1"),
        "{refused}"
    );

    // None of them disturbed the agent.
    ensure!(
        framework
            .updates()
            .iter()
            .all(|update| update.state() != TaskState::TaskLost)
    );
    framework.kill(&task, None).await?;
    framework.wait_for(&task, TaskState::TaskKilled).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_that_is_gone_stays_outside() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("gone-agent").as_administrator().start().await?;
    let masters = cluster.masters().to_string();
    wait_for_agents(&mut cluster, 1).await?;
    let agents = cluster.operator().get_agents().await?.agents;
    let id = agents[0].agent_info.id.clone().unwrap_or_default().value;
    crate::succeed(&masters, &["agents", "gone", &id]).await?;
    let log = cluster.agent(0).log_file();
    crate::until("the agent to be refused", async || {
        Ok(std::fs::read_to_string(&log)?.contains("this machine's certificate was revoked"))
    })
    .await?;
    ensure!(cluster.operator().get_agents().await?.agents.is_empty());
    cluster.expect_error("rejected this agent");
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn an_agent_with_a_certificate_never_speaks_without_tls() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("no-downgrade").as_administrator().start().await?;
    wait_for_agents(&mut cluster, 1).await?;
    let work = cluster.local().agent_work_directory(0);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let directory = cluster.local().directory().join("downgraded/work");
    copy_all(&work, &directory)?;
    let agent = ExtraAgent::start(&mut cluster, "downgraded", &address, "").await?;
    // The agent reconnects after each response, and behaves the same.
    for _ in 0..3 {
        let (stream, _) = tokio::time::timeout(DEADLINE, listener.accept()).await??;
        let mut first = [0];
        tokio::time::timeout(DEADLINE, stream.peek(&mut first)).await??;
        ensure!(first[0] == 0x16, "it speaks without TLS: {first:?}");
        stream.writable().await?;
        stream.try_write(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n")?;
    }
    agent.stop().await;
    cluster.stop().await
}
