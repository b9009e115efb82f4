//! Tests of ordering across the driver's queues, of batching, and of `/status`.

use proffer_master::Server;
use proffer_proto::calls::{Calls, NumberedCall};
use proffer_proto::internal::link::agent_message::Body;
use proffer_proto::internal::link::{AgentMessage, ExecutorMessage, master_message};
use proffer_proto::v1::Filters;
use proffer_proto::v1::scheduler::{Call, Event, call, event};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Streaming};

use crate::agent_link::{heard, register};
use crate::cluster::Cluster;
use crate::common::{PATIENCE, config, framework, link, master, next, scheduler, subscribed};
use crate::plain::get;

/// Returns the next event that is not a heartbeat.
async fn next_event(events: &mut Streaming<Event>) -> anyhow::Result<Event> {
    loop {
        let event = next(events).await?.ok_or_else(|| anyhow::anyhow!("the stream ended"))?;
        if event.r#type() != event::Type::Heartbeat {
            return Ok(event);
        }
    }
}

#[tokio::test]
async fn a_flood_from_an_agent_arrives_in_order_and_before_its_disconnection() -> anyhow::Result<()> {
    const MESSAGES: u32 = 2000;
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut framework = subscribed(&mut scheduler(&server).await?, framework("first", 60.0)).await?;
    let (to_master, outgoing) = mpsc::channel(MESSAGES as usize);
    let _stream = link(&server).await?.attach(ReceiverStream::new(outgoing)).await?;
    to_master.send(register(None)).await?;
    assert_eq!(next_event(&mut framework.events).await?.r#type(), event::Type::Offers);

    for number in 0..MESSAGES {
        let body = Some(Body::ExecutorMessage(ExecutorMessage {
            framework_id: framework.id.clone(),
            executor_id: "e1".into(),
            data: number.to_be_bytes().into(),
        }));
        to_master.send(AgentMessage { body }).await?;
    }
    drop(to_master);
    for number in 0..MESSAGES {
        let message = next_event(&mut framework.events).await?.message;
        assert_eq!(message.map(|message| message.data), Some(number.to_be_bytes().into()));
    }
    assert_eq!(next_event(&mut framework.events).await?.r#type(), event::Type::Rescind);
    server.stop().await
}

/// The end of the stream uses a queue that is served before the registrations.
#[tokio::test]
async fn the_end_of_a_stream_does_not_overtake_its_registration() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let response = link(&server).await?.attach(tokio_stream::once(register(None))).await?;
    let mut messages = response.into_inner();
    let end = async {
        while messages.message().await?.is_some() {}
        anyhow::Ok(())
    };
    tokio::time::timeout(PATIENCE, end).await??;
    server.stop().await
}

#[tokio::test]
async fn a_batch_of_calls_is_followed_by_one_allocation() -> anyhow::Result<()> {
    const AGENTS: usize = 10;
    let directory = tempfile::tempdir()?;
    let mut config = config(directory.path())?;
    config.core.contended_offer_timeout = None;
    let server = Server::start(config).await?;
    let mut client = scheduler(&server).await?;
    let mut first = subscribed(&mut client, framework("first", 60.0)).await?;
    let (mut agents, mut calls) = (Vec::new(), Vec::new());
    for number in 0..AGENTS as u64 {
        let (to_master, outgoing) = mpsc::channel(1);
        let response = link(&server).await?.attach(ReceiverStream::new(outgoing)).await?;
        let mut messages = response.into_inner();
        to_master.send(register(None)).await?;
        assert!(matches!(
            heard(&mut messages).await?,
            master_message::Body::Registered(_)
        ));
        agents.push((to_master, messages));
        let offers = next_event(&mut first.events).await?.offers.unwrap_or_default().offers;
        let decline = call::Decline {
            offer_ids: offers.into_iter().map(|offer| offer.id).collect(),
            filters: Some(Filters {
                refuse_seconds: Some(3600.0),
            }),
        };
        let call = Call {
            framework_id: Some(first.id.clone()),
            r#type: Some(call::Type::Decline as i32),
            decline: Some(decline),
            ..Call::default()
        };
        calls.push(NumberedCall { number, call });
    }
    let mut second = subscribed(&mut client, framework("second", 60.0)).await?;
    let mut request = Request::new(tokio_stream::once(Calls { calls }));
    request
        .metadata_mut()
        .insert("mesos-stream-id", first.stream_id.parse()?);
    let _answers = client.submit_many(request).await?;
    let offers = next_event(&mut second.events).await?.offers.unwrap_or_default().offers;
    assert_eq!(offers.len(), AGENTS);
    server.stop().await
}

#[tokio::test]
async fn the_master_reports_its_findings() -> anyhow::Result<()> {
    let cluster = Cluster::start().await?;
    let report = get(cluster.address(), "/status?ignore=agent-away&ignore=space-low%3Dstate").await?;
    let report = report.json()?;
    assert_eq!(report["title"], "The cluster is healthy");
    assert_eq!(report["summary"], "The agent is connected, and 1 task is running.");
    let refused = get(cluster.address(), "/status?ignore=nothing").await?;
    assert_eq!(refused.status, 400);
    assert!(refused.text().contains("master-overloaded"), "{}", refused.text());
    cluster.stop().await
}
