//! Tests that one scenario produces the same events over gRPC, JSON and protobuf.

use proffer_master::Server;
use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::v1::TaskState;
use proffer_proto::v1::scheduler::{Call, Event};
use serde_json::{Value, json};

use super::agent::Agent;
use super::calls::{launch, task};
use super::client::{JSON, PROTOBUF};
use super::scheduler::{Scheduler, framework, subscribe};
use crate::common::{Line, master, next, on_stream, scheduler};

/// The client that runs the scenario.
enum Player {
    Http(Box<Scheduler>),
    Grpc {
        client: Box<SchedulerClient<Line>>,
        events: Box<tonic::Streaming<Event>>,
        stream_id: String,
        id: Value,
    },
}

impl Player {
    async fn grpc(server: &Server) -> anyhow::Result<Self> {
        let mut client = scheduler(server).await?;
        let call: Call = serde_json::from_value(subscribe(&framework("same")))?;
        let response = client.subscribe(call).await?;
        let stream_id = response.metadata().get("mesos-stream-id");
        let stream_id = stream_id.and_then(|id| id.to_str().ok()).unwrap_or_default().to_owned();
        let mut player = Self::Grpc {
            client: Box::new(client),
            events: Box::new(response.into_inner()),
            stream_id,
            id: Value::Null,
        };
        let subscribed = player.until("SUBSCRIBED").await?;
        if let Self::Grpc { id, .. } = &mut player {
            *id = subscribed["subscribed"]["framework_id"].clone();
        }
        Ok(player)
    }

    fn id(&self) -> &Value {
        match self {
            Self::Http(scheduler) => &scheduler.id,
            Self::Grpc { id, .. } => id,
        }
    }

    async fn until(&mut self, kind: &str) -> anyhow::Result<Value> {
        match self {
            Self::Http(scheduler) => scheduler.until(kind).await,
            Self::Grpc { events, .. } => loop {
                let event = next(events).await?.ok_or_else(|| anyhow::anyhow!("the stream ended"))?;
                let event = serde_json::to_value(event)?;
                if event["type"] == kind {
                    return Ok(event);
                }
            },
        }
    }

    async fn call(&mut self, kind: &str, payload: Value) -> anyhow::Result<()> {
        let call = json!({"type": kind, "framework_id": self.id(), kind.to_lowercase(): payload});
        match self {
            Self::Http(scheduler) => {
                let answer = scheduler.send(&call).await?;
                anyhow::ensure!(answer.status() == 202, "{}", answer.text());
            }
            Self::Grpc { client, stream_id, .. } => {
                let call: Call = serde_json::from_value(call)?;
                client.submit(on_stream(stream_id, call)).await?;
            }
        }
        Ok(())
    }
}

/// Runs the scenario, and returns its events without the fields that differ between runs.
async fn play(server: &Server, agent: &mut Agent, mut player: Player) -> anyhow::Result<Vec<Value>> {
    let id = player.id()["value"].as_str().unwrap_or_default().to_owned();
    let offers = player.until("OFFERS").await?;
    let offer = offers["offers"]["offers"][0].clone();
    player.call("ACCEPT", launch(&offer, &[task(&offer, "t1")])).await?;
    agent.launched().await?;
    agent.update(&id, "t1", TaskState::TaskRunning, 1).await?;
    let running = player.until("UPDATE").await?;
    player
        .call("RECONCILE", json!({"tasks": [{"task_id": {"value": "t1"}}]}))
        .await?;
    let reconciled = player.until("UPDATE").await?;
    agent.update(&id, "t1", TaskState::TaskFinished, 2).await?;
    let finished = player.until("UPDATE").await?;
    let mut info = framework("same");
    info["id"] = player.id().clone();
    // Another scheduler takes over.
    let successor = Scheduler::subscribe(server, &info).await?;
    let error = player.until("ERROR").await?;
    successor.accepted("TEARDOWN", Value::Null).await?;
    agent.heard().await?;
    let mut events = vec![offers, running, reconciled, finished, error];
    for event in &mut events {
        let text = event.to_string().replace(&id, "FRAMEWORK");
        *event = serde_json::from_str(&text)?;
        if let Some(status) = event.pointer_mut("/update/status") {
            status["timestamp"] = Value::Null;
        }
        if let Some(offer) = event.pointer_mut("/offers/offers/0") {
            for varying in ["id", "deadline", "patient_until"] {
                offer[varying] = Value::Null;
            }
        }
    }
    Ok(events)
}

#[tokio::test]
async fn the_events_of_one_scenario_are_the_same_over_grpc_json_and_protobuf() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let mut agent = Agent::start(&server, "agent1").await?;
    let grpc = Player::grpc(&server).await?;
    let expected = play(&server, &mut agent, grpc).await?;
    for media_type in [JSON, PROTOBUF] {
        let scheduler = Scheduler::subscribe_by(&server, &framework("same"), media_type).await?;
        let events = play(&server, &mut agent, Player::Http(Box::new(scheduler))).await?;
        assert_eq!(events, expected, "{media_type}");
    }
    server.stop().await
}

#[tokio::test]
async fn a_volume_of_an_image_is_refused_over_grpc_json_and_protobuf() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let server = master(directory.path()).await?;
    let _agent = Agent::start(&server, "agent1").await?;
    let volume = json!({"container_path": "data", "mode": "RO",
        "image": {"type": "DOCKER", "docker": {"name": "debian"}}});
    let refused = async |mut player: Player| {
        let offers = player.until("OFFERS").await?;
        let offer = &offers["offers"]["offers"][0];
        let mut task = task(offer, "t1");
        task["container"] = json!({"type": "MESOS", "volumes": [volume]});
        player.call("ACCEPT", launch(offer, &[task])).await?;
        let status = player.until("UPDATE").await?["update"]["status"].clone();
        assert_eq!(status["state"], "TASK_ERROR", "{status}");
        let message = status["message"].as_str().unwrap_or_default();
        assert!(
            message.contains("container.volumes[0].image` is not supported yet"),
            "{message}"
        );
        anyhow::Ok(())
    };
    refused(Player::grpc(&server).await?).await?;
    for media_type in [JSON, PROTOBUF] {
        let scheduler = Scheduler::subscribe_by(&server, &framework("same"), media_type).await?;
        refused(Player::Http(Box::new(scheduler))).await?;
    }
    server.stop().await
}
