//! A machine certificate authorizes only the gRPC services of its kind of machine.

use anyhow::ensure;
use proffer_identity::Machine;
use proffer_proto::api::masters_client::MastersClient;
use proffer_proto::api::operator_client::OperatorClient;
use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::internal::api::raft_client::RaftClient;
use proffer_proto::internal::raft::Envelope;
use proffer_proto::masters::ListMasters;
use proffer_proto::v1;
use proffer_tests::Cluster;
use tonic::{Code, Status};

use super::{authority, channel};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_agent_s_certificate_opens_nothing_but_the_link_of_agents() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("services-of-machines")
        .as_administrator()
        .agents(0)
        .start()
        .await?;
    let authority = authority(&mut cluster)?;
    let address = cluster.local().master_address().to_owned();
    let agent = authority.issue_credential(&Machine::new_agent(authority.pin()));
    let channel_of_agent = channel(&address, &authority, &agent).await?;
    let refused = |status: Result<(), Status>| match status {
        Err(status) => ensure_refused(&status),
        Ok(()) => Err(anyhow::anyhow!("it is let in")),
    };
    // The rejection arrives although the request stream never ends, so the master does not read it.
    let endless = futures_util::stream::pending::<Envelope>();
    refused(
        RaftClient::new(channel_of_agent.clone())
            .deliver(endless)
            .await
            .map(drop),
    )?;
    let call = v1::master::Call::default();
    refused(
        OperatorClient::new(channel_of_agent.clone())
            .submit(call)
            .await
            .map(drop),
    )?;
    let call = v1::scheduler::Call::default();
    refused(
        SchedulerClient::new(channel_of_agent.clone())
            .submit(call)
            .await
            .map(drop),
    )?;
    refused(
        MastersClient::new(channel_of_agent)
            .list(ListMasters {})
            .await
            .map(drop),
    )?;

    let master = authority.issue_credential(&Machine::Master { member: 7 });
    let channel_of_master = channel(&address, &authority, &master).await?;
    MastersClient::new(channel_of_master).list(ListMasters {}).await?;
    cluster.stop().await
}

fn ensure_refused(status: &Status) -> anyhow::Result<()> {
    let is_refused = status.code() == Code::PermissionDenied && status.message().contains("agent certificate");
    ensure!(is_refused, "{status:?}");
    Ok(())
}
